//! Runs a real HAProxy in front of the services of a mesh, and collects its request log.

mod log;

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, setpriority_process};

use crate::binaries::find_installed;
use crate::mesh::{TestMesh, TestMeshNode, wait};
use crate::ports::free_port;

pub use log::LogSummary;

/// HAProxy process that ends when this value is dropped.
pub struct Haproxy {
    pub frontend_port: u16,
    pub config: PathBuf,
    dir: PathBuf,
    log: log::Log,
    process: Option<Child>,
}

/// Priority of HAProxy, which only root can set. Its single thread competes with one thread for
/// each open request and each probed port. At equal priority, each waiting request would further
/// reduce its CPU time.
const NICENESS: i32 = -15;

/// Returns the path of HAProxy. Skips the calling test if it is not installed.
pub fn find() -> Option<PathBuf> {
    find_installed("haproxy")
}

/// Returns the configuration without the backend. Each request has one try (`retries 0`, no
/// redispatch), so that a service that stops too early causes a failed request. Idle connections of
/// clients stay open, because closing one could collide with the next request on it. Probes, which
/// speak HTTP/1.0, are no part of the load and are not logged.
fn base_config(front: u16, log: &log::Log, socket: &Path) -> String {
    format!(
        "global\n  maxconn 4000\n  nbthread 1\n  log 127.0.0.1:{} format raw local0\n\
         \x20 stats socket {} mode 600 level admin\n\
         defaults\n  mode http\n  log global\n  log-format \"{}\"\n  option dontlognull\n\
         \x20 retries 0\n  no option redispatch\n  timeout connect 2s\n  timeout client 1h\n\
         \x20 timeout server 30s\n  timeout http-keep-alive 1h\n\
         frontend front\n  bind 127.0.0.1:{front}\n  http-request set-log-level silent if HTTP_1.0\n  default_backend web\n",
        log.port(),
        socket.display(),
        log::LOG_FORMAT,
    )
}

impl Haproxy {
    /// Prepares HAProxy in its own directory, with a frontend and no backend yet.
    pub(crate) fn prepare(dir: PathBuf) -> Self {
        std::fs::create_dir(&dir).unwrap();
        let (front, log, config) = (free_port(), log::Log::open(), dir.join("haproxy.cfg"));
        std::fs::write(&config, base_config(front, &log, &dir.join("haproxy.sock"))).unwrap();
        Self { frontend_port: front, config, dir, log, process: None }
    }

    /// Writes the backend with `baton lb`. Then `change` may adapt the configuration.
    pub(crate) fn configure(&self, mesh: &TestMesh, change: impl Fn(String) -> String) {
        wait("every agent's port is known", || {
            let output = mesh.cli(0, &["lb", "haproxy", "-g", "web"]);
            (output.stdout.matches("agent-port").count()
                == mesh.nodes.iter().flat_map(TestMeshNode::ports).count())
            .then_some(())
        });
        let config = self.config.to_str().unwrap();
        let apply = ["lb", "haproxy", "-g", "web", "--reload", "true", "--apply", config];
        mesh.cli(0, &apply).assert_code(0);
        let text = std::fs::read_to_string(&self.config).unwrap();
        std::fs::write(&self.config, change(text)).unwrap();
    }

    /// Starts `program` with the current configuration.
    pub(crate) fn run(&mut self, program: &Path) {
        let out = std::fs::File::create(self.dir.join("haproxy.log")).unwrap();
        let mut command = Command::new(program);
        command.arg("-db").arg("-f").arg(&self.config);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(out);
        let process = self.process.insert(command.spawn().unwrap());
        if let Err(error) = setpriority_process(Some(Pid::from_child(process)), NICENESS) {
            eprintln!(
                "HAProxy has no priority, so requests may time out on a busy machine: {error}"
            );
        }
    }

    /// Stops HAProxy, and starts `program` with the current configuration.
    pub fn restart(&mut self, program: &Path) {
        if let Some(mut process) = self.process.take() {
            process.kill().unwrap();
            process.wait().unwrap();
        }
        self.run(program);
        wait("HAProxy listens", || TcpStream::connect(("127.0.0.1", self.frontend_port)).ok());
    }

    /// Starts HAProxy in front of all services of a mesh with agent-checks, and waits until it
    /// sends requests to each. No node monitors it. Its checks run more often than `baton lb`
    /// configures, so that a [`Balancer::Unmonitored`](crate::mesh::BalancerMode::Unmonitored) mesh
    /// needs only a short drain delay.
    pub fn start_unmonitored(program: &Path, mesh: &TestMesh) -> Self {
        let mut haproxy = Self::prepare(mesh.dir().join("haproxy"));
        haproxy.configure(mesh, |text| {
            let often = "inter 500ms fall 2 rise 1 agent-inter 200ms";
            let changed = text.replace("inter 1s fall 3 rise 2 agent-inter 500ms", often);
            assert!(changed.contains(often), "{text}");
            changed
        });
        haproxy.run(program);
        haproxy.wait_until_all_up(mesh);
        haproxy
    }

    /// Waits until HAProxy sends requests to every node's service.
    pub(crate) fn wait_until_all_up(&self, mesh: &TestMesh) {
        for node in &mesh.nodes {
            wait("HAProxy sends to it", || (self.state(&node.name) == "UP 100").then_some(()));
            let second = format!("{}:2", node.name);
            let is_idle = || node.second_port.is_none() || self.state(&second) == "DOWN (agent) 0";
            wait("HAProxy leaves its second slot alone", || is_idle().then_some(()));
        }
    }

    /// Returns the directory of HAProxy's files.
    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(crate) fn socket(&self) -> PathBuf {
        self.dir.join("haproxy.sock")
    }

    /// Sends a command to the stats socket, and returns the response.
    pub fn send_command(&self, command: &str) -> String {
        let mut response = String::new();
        if let Ok(mut stream) = UnixStream::connect(self.socket()) {
            stream.write_all(format!("{command}\n").as_bytes()).unwrap();
            stream.read_to_string(&mut response).unwrap();
        }
        response
    }

    /// Returns a server's state and weight, such as `UP 100`.
    pub fn state(&self, server: &str) -> String {
        self.columns(server, [17, 18]).join(" ")
    }

    fn columns<const N: usize>(&self, server: &str, indexes: [usize; N]) -> [String; N] {
        let table = self.send_command("show stat web 4 -1");
        let line = table.lines().find(|line| line.split(',').nth(1) == Some(server));
        let fields: Vec<_> = line.unwrap_or_default().split(',').collect();
        indexes.map(|at| fields.get(at).copied().unwrap_or_default().to_owned())
    }

    /// Waits until the log is quiet, and returns a summary of the lines since the last call.
    pub fn take_log_summary(&self) -> LogSummary {
        self.log.take()
    }
}

impl Drop for Haproxy {
    fn drop(&mut self) {
        if let Some(process) = &mut self.process {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}
