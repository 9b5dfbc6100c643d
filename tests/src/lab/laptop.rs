//! The laptop is the lab machine that stays outside the mesh. Its user `ann` is not root. She logs
//! in to the servers as `dev`, who may use `sudo`.

use std::path::Path;
use std::process::Command;

use super::{Lab, LabServer};
use crate::binaries::{ExitOutput, run};
use crate::package::uncompressed_package;

/// Name of the laptop in a lab, and in the guide.
pub const LAPTOP: &str = "laptop";

/// Directory of the project, in which the user's commands run.
pub const PROJECT: &str = "/home/ann/shop";

impl Lab {
    /// Installs baton on the laptop alone, and lets its user log in to all other machines, whose
    /// host keys she knows.
    #[track_caller]
    pub fn set_up_laptop(&self, package: &Path) -> &LabServer {
        let laptop = &self[LAPTOP];
        laptop.install_package(package);
        laptop.output(&format!("useradd -m -s /bin/bash ann && install -d -o ann {PROJECT}"));
        laptop
            .run_as_user("mkdir ~/.ssh && ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519")
            .assert_code(0);
        self.servers()
            .iter()
            .filter(|it| it.name != LAPTOP)
            .for_each(|it| self.authorize_laptop(it));
        laptop.put_file("/etc/ssh/ssh_config.d/lab.conf", "KexAlgorithms curve25519-sha256\n");
        laptop
    }

    /// Like [`Lab::set_up_laptop`], and also preinstalls the package on these servers. Installing
    /// it through `baton init` would take more CPU time than the rest of most tests.
    #[track_caller]
    pub fn set_up_laptop_with_servers(&self, servers: &[&str]) -> &LabServer {
        let package = uncompressed_package();
        for server in servers.iter().map(|name| &self[*name]) {
            server.install_package(&package);
            server.output("rm *.deb");
        }
        self.set_up_laptop(&package)
    }

    /// Creates the login `dev` on a server for the laptop's user, and adds the server's host key to
    /// her known hosts.
    #[track_caller]
    pub fn authorize_laptop(&self, server: &LabServer) {
        let laptop = &self[LAPTOP];
        server.output("useradd -m -s /bin/bash -p '*' dev && echo 'dev ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/dev && systemctl enable --now ssh");
        server.put_file(
            "/home/dev/.ssh/authorized_keys",
            laptop.output("cat /home/ann/.ssh/id_ed25519.pub") + "\n",
        );
        let key = server.output("cat /etc/ssh/ssh_host_ed25519_key.pub");
        laptop.output(&format!("echo '{} {key}' >>/home/ann/.ssh/known_hosts", server.name));
    }
}

impl LabServer {
    /// Returns the command that runs a line as the laptop's user, in the project.
    pub fn user_command(&self, line: &str) -> Command {
        let user = [
            "setpriv",
            "--reuid=ann",
            "--regid=ann",
            "--init-groups",
            "--reset-env",
            "env",
            "--chdir",
            PROJECT,
            "bash",
            "--login",
            "-c",
            line,
        ];
        self.command(&user).expect("the laptop is on")
    }

    /// Runs a line as the laptop's user.
    pub fn run_as_user(&self, line: &str) -> ExitOutput {
        let output = run(&mut self.user_command(line));
        eprintln!("$ {line}\n{}{}", output.stdout, output.stderr);
        output
    }

    /// Writes a file of the project.
    #[track_caller]
    pub fn put_in_project(&self, path: &str, contents: &str) {
        self.put_file(&format!("{PROJECT}/{path}"), contents);
        self.output(&format!("chown -R ann: {PROJECT}"));
    }
}
