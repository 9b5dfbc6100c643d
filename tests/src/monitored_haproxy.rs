//! Runs a real HAProxy that `baton lb` configures, and a witness node on the same host that
//! monitors HAProxy's state.

use std::path::Path;
use std::process::{Child, Command, Stdio};

use crate::binaries::{ExitOutput, baton, run};
use crate::haproxy::Haproxy;
use crate::mesh::{TestMesh, wait};
use crate::ports::free_port;

/// HAProxy, and the witness `lb` that monitors it. Dropping this value stops both.
pub struct MonitoredHaproxy {
    pub haproxy: Haproxy,
    witness: Option<Child>,
}

impl MonitoredHaproxy {
    /// Starts `program` in front of a mesh with agents. `baton lb` configures it, and `change` may
    /// adapt the configuration.
    pub fn start(program: &Path, mesh: &TestMesh, change: impl Fn(String) -> String) -> Self {
        let haproxy = Haproxy::prepare(mesh.dir().join("lb"));
        let mut balancer = Self { haproxy, witness: None };
        balancer.join(mesh);
        wait("the witness is known to read it", || {
            let status = mesh.json(0, "status")?;
            let web = status["groups"].as_array()?.iter().find(|it| it["name"] == "web")?;
            (web["watchers"].as_array()?.iter().any(|it| it == "lb")).then_some(())
        });
        balancer.haproxy.configure(mesh, change);
        balancer.haproxy.run(program);
        balancer.haproxy.wait_until_all_up(mesh);
        balancer
    }

    fn join(&mut self, mesh: &TestMesh) {
        let token = mesh.cli(0, &["token", "--address", &mesh.address(0)]).assert_code(0);
        let token_file = self.haproxy.dir().join("token");
        std::fs::write(&token_file, token.stdout).unwrap();
        let text = format!(
            "data_dir = \"{dir}\"\nname = \"lb\"\nlisten = \"127.0.0.1:{port}\"\nagent_check = \"off\"\n\
             witness = true\ntoken_file = {token_file:?}\n\
             [balancer]\nhaproxy = \"{socket}\"\ngroups = [\"web\"]\n",
            dir = self.haproxy.dir().display(),
            socket = self.haproxy.socket().display(),
            port = free_port(),
        );
        std::fs::write(self.haproxy.dir().join("baton.toml"), text).unwrap();
        self.start_witness();
    }

    pub fn start_witness(&mut self) {
        let dir = self.haproxy.dir();
        let log = std::fs::File::options().create(true).append(true).open(dir.join("log"));
        let mut command = Command::new(baton());
        command.arg("daemon").arg("--config").arg(dir.join("baton.toml"));
        let command = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log.unwrap());
        self.witness = Some(command.spawn().unwrap());
    }

    /// Kills the witness. HAProxy keeps running.
    pub fn kill_witness(&mut self) {
        if let Some(mut witness) = self.witness.take() {
            witness.kill().unwrap();
            witness.wait().unwrap();
        }
    }

    /// Runs a command against the witness.
    pub fn cli(&self, arguments: &[&str]) -> ExitOutput {
        run(Command::new(baton()).args(arguments).arg("--data-dir").arg(self.haproxy.dir()))
    }
}

impl Drop for MonitoredHaproxy {
    fn drop(&mut self) {
        self.kill_witness();
    }
}
