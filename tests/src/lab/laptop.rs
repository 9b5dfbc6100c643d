//! Machine of a lab that stays outside the mesh. Its user `ann` is not root, and logs in to the servers as `dev`, who may use `sudo`.

use std::path::Path;
use std::process::Command;

use super::{Lab, Server};
use crate::programs::{Ended, run};

/// Name of the laptop in a lab, and in the guide.
pub const LAPTOP: &str = "laptop";

/// Directory of the project, in which the user's commands run.
pub const PROJECT: &str = "/home/ann/shop";

impl Lab {
    /// Installs baton on the laptop alone, and lets its user log in to all other machines, whose host keys she knows.
    #[track_caller]
    pub fn set_up_laptop(&self, package: &Path) -> &Server {
        let laptop = &self[LAPTOP];
        laptop.install_package(package);
        laptop.output(&format!("useradd -m -s /bin/bash ann && install -d -o ann {PROJECT}"));
        let public = laptop.typed("mkdir ~/.ssh && ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519 && cat ~/.ssh/id_ed25519.pub").code(0).stdout;
        let mut known = String::new();
        for server in self.servers().iter().filter(|it| it.name != LAPTOP) {
            server.output("useradd -m -s /bin/bash -p '*' dev && echo 'dev ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/dev && systemctl start ssh");
            server.put_file("/home/dev/.ssh/authorized_keys", &public);
            known.push_str(&format!(
                "{} {}\n",
                server.name,
                server.output("cat /etc/ssh/ssh_host_ed25519_key.pub")
            ));
        }
        laptop.put_file("/home/ann/.ssh/known_hosts", known);
        laptop.put_file("/etc/ssh/ssh_config.d/lab.conf", "KexAlgorithms curve25519-sha256\n");
        laptop
    }
}

impl Server {
    /// Returns the command that runs a line as the laptop's user, in the project.
    pub fn typing(&self, line: &str) -> Command {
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
    pub fn typed(&self, line: &str) -> Ended {
        let ended = run(&mut self.typing(line));
        eprintln!("$ {line}\n{}{}", ended.stdout, ended.stderr);
        ended
    }

    /// Writes a file of the project.
    #[track_caller]
    pub fn put_in_project(&self, path: &str, contents: &str) {
        self.put_file(&format!("{PROJECT}/{path}"), contents);
        self.output(&format!("chown -R ann: {PROJECT}"));
    }
}
