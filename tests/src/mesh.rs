//! Starts and controls a mesh of real node processes on this machine, in a temporary directory.
//!
//! Tests identify a node by its index in [`TestMesh::nodes`]. Node 0 is named `n1` and founds the
//! mesh. All nodes are in the group `web`, whose service is `testd`.

use std::io::Write as _;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::binaries::{ExitOutput, baton, run, testd_binary};
use crate::ports::free_port;
use crate::processes::{NodeProcess, argument, find_processes, kill_all};

/// Time limit for everything that a test waits for.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Config line that turns the web page off, because all nodes would try to bind the same port.
const WEB_PAGE_OFF: &str = "web_listen = \"off\"\n";

#[derive(Clone, Copy, Debug)]
pub struct MeshOptions<'a> {
    /// Number of nodes, all in group `web`.
    pub nodes: usize,
    /// Cap of the group.
    pub max_unavailable: &'a str,
    /// IP address on which the nodes listen for each other.
    pub address: &'a str,
    /// How long a service must be ready to count as available.
    pub min_healthy: &'a str,
    /// Load balancer in front of the services.
    pub balancer: BalancerMode,
    /// Percentage of the users that a canary gets first; `None` for rolling rollouts.
    pub canary: Option<u8>,
    /// Whether each node has a second port.
    pub side_by_side: bool,
    pub binary: &'a Path,
    /// Name of the deliberate bug to enable in the daemons. Only `baton-broken` has such bugs.
    pub mutant: Option<&'a str>,
}

impl Default for MeshOptions<'_> {
    fn default() -> Self {
        Self {
            nodes: 4,
            max_unavailable: "1",
            address: "127.0.0.1",
            min_healthy: "1s",
            balancer: BalancerMode::None,
            canary: None,
            side_by_side: false,
            binary: baton(),
            mutant: None,
        }
    }
}

/// Load balancer in front of a mesh's services.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BalancerMode {
    /// No balancer. The nodes' agent-checks are off.
    None,
    /// HAProxy whose state no node reads: [`crate::haproxy::Haproxy::start_unmonitored`].
    Unmonitored,
    /// HAProxy whose state a witness reads: [`crate::monitored_haproxy::MonitoredHaproxy`].
    Monitored,
}

impl BalancerMode {
    /// Returns the drain settings of a service. Where no node reads HAProxy, the delay covers the
    /// intervals of the health check and the agent-check, and a margin, as everything shares one
    /// machine.
    const fn drain_settings(self) -> &'static str {
        match self {
            Self::None | Self::Monitored => "",
            Self::Unmonitored => {
                "[drain]\nlisten = \"127.0.0.1:${port}\"\nbalancer_delay = \"1s\"\n"
            }
        }
    }
}

#[derive(Debug)]
pub struct TestMeshNode {
    pub name: String,
    pub service_port: u16,
    /// Port of the second slot, if there is one.
    pub second_port: Option<u16>,
    /// Port on which the node answers HAProxy's agent-check, if there is a balancer.
    pub agent_port: Option<u16>,
    dir: PathBuf,
    daemon: Option<Child>,
}

impl TestMeshNode {
    /// Returns the port of each slot.
    pub fn ports(&self) -> impl Iterator<Item = u16> + use<> {
        [self.service_port].into_iter().chain(self.second_port)
    }

    /// Returns the version of each instance that is ready.
    pub fn versions(&self) -> Vec<String> {
        self.ports().filter_map(crate::prober::probe).collect()
    }
}

/// Running mesh. Dropping it ends all of its processes.
pub struct TestMesh {
    /// Nodes of the mesh. The first one has founded it.
    pub nodes: Vec<TestMeshNode>,
    binary: PathBuf,
    mutant: Option<String>,
    balancer: BalancerMode,
    listen_on: String,
    side_by_side: bool,
    token: String,
    /// Key with which every node but the founder signs operator commands.
    operator_key: String,
    /// Recovery key that `baton init` printed.
    pub recovery_key: String,
    dir: tempfile::TempDir,
}

/// Calls `poll` until it returns a value. Panics after [`WAIT_TIMEOUT`].
#[track_caller]
pub fn wait<T>(what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let begun = Instant::now();
    while begun.elapsed() < WAIT_TIMEOUT {
        if let Some(value) = poll() {
            return value;
        }
        // Most polls start a process, which takes 10 ms of CPU time from the daemons under test.
        let pause = begun.elapsed() / 8;
        std::thread::sleep(pause.clamp(Duration::from_millis(50), Duration::from_millis(250)));
    }
    panic!("not within {WAIT_TIMEOUT:?}: {what}");
}

/// Writes a file that only its owner can read.
fn write_private(path: &Path, text: &str) {
    let mut options = std::fs::File::options();
    let mut file = options.create_new(true).write(true).mode(0o600).open(path).unwrap();
    file.write_all(text.as_bytes()).unwrap();
}

impl TestMesh {
    /// Starts a mesh of `nodes` nodes in group `web`, and waits until all have joined and enough of
    /// them vote.
    pub fn start(nodes: usize, max_unavailable: &str) -> Self {
        Self::start_with(MeshOptions { nodes, max_unavailable, ..MeshOptions::default() })
    }

    /// Starts a mesh with these settings, and waits until all nodes have joined and enough of them
    /// vote.
    pub fn start_with(options: MeshOptions<'_>) -> Self {
        let count = options.nodes;
        let dir = tempfile::Builder::new().prefix("bt-").tempdir_in("/tmp").unwrap();
        let mut mesh = Self {
            nodes: Vec::new(),
            binary: options.binary.to_owned(),
            mutant: options.mutant.map(str::to_owned),
            balancer: options.balancer,
            listen_on: options.address.to_owned(),
            side_by_side: options.side_by_side,
            token: String::new(),
            operator_key: String::new(),
            recovery_key: String::new(),
            dir,
        };
        let founder_port = free_port();
        let founder_dir = mesh.dir.path().join("n1");
        let mut init = Command::new(options.binary);
        init.args(["init", "test", "-o", "json", "--data-dir"]).arg(&founder_dir);
        let founded: Value = serde_json::from_str(&run(&mut init).assert_code(0).stdout).unwrap();
        founded["recovery_key"].as_str().unwrap().clone_into(&mut mesh.recovery_key);
        mesh.configure_node(founder_port);
        mesh.start_daemon(0);
        let address = format!("{}:{founder_port}", options.address);
        mesh.token = wait("a token", || {
            let token = mesh.cli(0, &["token", "--uses", "99", "--address", &address]);
            (token.code == 0).then(|| token.stdout.trim().to_owned())
        });
        let create = ["key", "new", "tests", "--all-groups"];
        mesh.operator_key = mesh.cli(0, &create).assert_code(0).stdout;
        for index in 1..count {
            mesh.configure_node(free_port());
            mesh.start_daemon(index);
        }
        let voters = if count >= 7 {
            5
        } else if count >= 3 {
            3
        } else {
            1
        };
        wait("members and voters", || {
            let status = mesh.json(0, "status")?;
            let enough = status["members"] == count && status["voters"].as_array()?.len() == voters;
            let web = status["groups"].as_array()?.iter().find(|it| it["name"] == "web")?;
            (enough && web["members"] == count).then_some(())
        });
        let (healthy, cap) = (options.min_healthy, options.max_unavailable);
        let policy = ["--min-healthy", healthy, "--max-unavailable", cap];
        mesh.cli(0, &[&["group", "set", "web"], &policy[..]].concat()).assert_code(0);
        if let Some(share) = options.canary {
            let policy =
                ["--strategy", "canary", "--stages", &format!("{share},100"), "--soak", "3s"];
            mesh.cli(0, &[&["group", "set", "web"], &policy[..]].concat()).assert_code(0);
        }
        mesh
    }

    /// Creates a new join token on a node. Nodes that are added later use it.
    pub fn renew_token(&mut self, index: usize, options: &[&str]) {
        let args = [&["token", "--uses", "99"], options].concat();
        self.token = self.cli(index, &args).assert_code(0).stdout.trim().to_owned();
    }

    /// Starts one more node, which joins by its config alone, and returns its index.
    pub fn add_node(&mut self) -> usize {
        self.add_node_with(|_| {})
    }

    /// Like [`Self::add_node`], after `prepare` has changed the new data directory.
    pub fn add_node_with(&mut self, prepare: impl FnOnce(&Path)) -> usize {
        self.configure_node(free_port());
        let index = self.nodes.len() - 1;
        prepare(self.data_dir(index));
        self.start_daemon(index);
        index
    }

    fn configure_node(&mut self, port: u16) {
        let number = self.nodes.len() + 1;
        let (name, service_port) = (format!("n{number}"), free_port());
        let listen = format!("{}:{port}", self.listen_on);
        let agent_port = (self.balancer != BalancerMode::None).then(free_port);
        let agent = agent_port.map_or("off".to_owned(), |port| format!("127.0.0.1:{port}"));
        let dir = self.dir.path().join(&name);
        std::fs::create_dir_all(&dir).unwrap();
        if number > 1 {
            write_private(&dir.join("signing.key"), &self.operator_key);
        }
        let token_file = dir.join("token");
        if number > 1 {
            write_private(&token_file, &self.token);
        }
        let text = format!(
            "data_dir = \"{}\"\nname = \"{name}\"\nlisten = \"{listen}\"\nagent_check = \"{agent}\"\n\
             {WEB_PAGE_OFF}token_file = {token_file:?}\n[groups.web]\nvars = {{ port = \"{service_port}\" }}\n",
            dir.display()
        );
        let second_port = self.side_by_side.then(free_port);
        let second = second_port.map(|port| format!("second_port = {port}\n")).unwrap_or_default();
        std::fs::write(dir.join("baton.toml"), text + &second).unwrap();
        self.nodes.push(TestMeshNode {
            name,
            service_port,
            second_port,
            agent_port,
            dir,
            daemon: None,
        });
    }

    /// Returns the directory of all files.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub fn data_dir(&self, index: usize) -> &Path {
        &self.nodes[index].dir
    }

    /// Returns the address on which a node listens for the others.
    pub fn address(&self, index: usize) -> String {
        let config = std::fs::read_to_string(self.data_dir(index).join("baton.toml")).unwrap();
        let listen = config.lines().find_map(|line| line.strip_prefix("listen = ")).unwrap();
        listen.trim_matches('"').to_owned()
    }

    /// Returns the ports of all services.
    pub fn ports(&self) -> Vec<u16> {
        self.nodes.iter().map(|node| node.service_port).collect()
    }

    pub fn start_daemon(&mut self, index: usize) {
        let mut program = Command::new(&self.binary);
        self.launch(index, &mut program);
    }

    /// Starts a node's daemon, which freezes at the named failpoint. Only the tests of
    /// `baton-broken` can use this, because cargo builds that binary only for them.
    pub fn start_with_failpoint(&mut self, index: usize, failpoint: &str) {
        let program = baton().with_file_name("baton-broken");
        self.launch(index, Command::new(program).env("BATON_FAILPOINT", failpoint));
    }

    /// Runs a second daemon of a node, in the foreground.
    pub fn run_in_foreground(&self, index: usize) -> ExitOutput {
        let config = self.nodes[index].dir.join("baton.toml");
        run(Command::new(baton()).arg("daemon").arg("--config").arg(config))
    }

    /// Starts a node's daemon with `program`, a command that runs `baton` with the arguments added
    /// here.
    pub fn launch(&mut self, index: usize, program: &mut Command) {
        let node = &mut self.nodes[index];
        let log = std::fs::File::options().create(true).append(true).open(node.dir.join("log"));
        let daemon = program
            .arg("daemon")
            .arg("--config")
            .arg(node.dir.join("baton.toml"))
            .envs(self.mutant.as_ref().map(|name| ("BATON_MUTANT", name)))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log.unwrap())
            .spawn()
            .unwrap();
        node.daemon = Some(daemon);
    }

    /// Adds tables to the configuration of a node, and restarts its daemon.
    pub fn add_config(&mut self, index: usize, tables: &str) {
        let path = self.data_dir(index).join("baton.toml");
        let text = std::fs::read_to_string(&path).unwrap();
        self.reconfigure(index, &format!("{text}\n{tables}"));
    }

    /// Adds keys at the top of the configuration of a node, and restarts its daemon.
    pub fn add_keys(&mut self, index: usize, keys: &str) {
        let text = std::fs::read_to_string(self.data_dir(index).join("baton.toml")).unwrap();
        self.reconfigure(index, &format!("{keys}\n{}", text.replace(WEB_PAGE_OFF, "")));
    }

    fn reconfigure(&mut self, index: usize, text: &str) {
        std::fs::write(self.data_dir(index).join("baton.toml"), text).unwrap();
        self.kill_daemon(index);
        self.start_daemon(index);
        self.settle();
    }

    /// Kills the daemon of a node. Its shim and its service keep running.
    pub fn kill_daemon(&mut self, index: usize) {
        if let Some(mut daemon) = self.nodes[index].daemon.take() {
            daemon.kill().unwrap();
            daemon.wait().unwrap();
        }
    }

    /// Deletes everything on a node's disk except its config.
    pub fn wipe(&self, index: usize) {
        let dir = &self.nodes[index].dir;
        let config = std::fs::read(dir.join("baton.toml")).unwrap();
        std::fs::remove_dir_all(dir).unwrap();
        std::fs::create_dir(dir).unwrap();
        std::fs::write(dir.join("baton.toml"), config).unwrap();
        write_private(&dir.join("token"), &self.token);
    }

    pub fn daemon_pid(&self, index: usize) -> Pid {
        Pid::from_child(self.nodes[index].daemon.as_ref().unwrap())
    }

    /// Returns whether a node's daemon is stopped, as at a failpoint.
    pub fn is_frozen(&self, index: usize) -> bool {
        let pid = self.daemon_pid(index).as_raw_nonzero();
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        // The state follows the name, which is in parentheses and may contain anything (proc(5)).
        stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('T'))
    }

    /// Stops a node's daemon without ending it.
    pub fn freeze(&self, index: usize) {
        kill_process(self.daemon_pid(index), Signal::STOP).unwrap();
    }

    /// Resumes a frozen daemon.
    pub fn thaw(&self, index: usize) {
        kill_process(self.daemon_pid(index), Signal::CONT).unwrap();
    }

    /// Kills only the shim of a node's service.
    pub fn kill_shim(&self, index: usize) {
        // The process that becomes the service also starts as `shim`, but with other arguments.
        let is_shim = |pid: &u32| argument(*pid, 1) == "shim" && argument(*pid, 2) == "--dir";
        let mut shims = find_processes(&self.nodes[index].dir);
        shims.retain(is_shim);
        assert!(!shims.is_empty(), "{} has no shim", self.nodes[index].name);
        kill_all(&shims);
    }

    /// Returns the process id of a node's service.
    pub fn service_pid(&self, index: usize) -> u32 {
        let all = find_processes(&self.nodes[index].dir).into_iter();
        let services: Vec<_> = all.filter(|pid| argument(*pid, 0).ends_with("/testd")).collect();
        let [service] = services.as_slice() else { panic!("{services:?}") };
        *service
    }

    /// Returns all processes of a node: its daemon, its shim, its service.
    pub fn processes(&self, index: usize) -> Vec<NodeProcess> {
        find_processes(&self.nodes[index].dir)
            .into_iter()
            .filter_map(NodeProcess::from_pid)
            .collect()
    }

    /// Kills all processes of a node, such as its service and its shim.
    pub fn kill_all_processes(&self, index: usize) {
        kill_all(&find_processes(&self.nodes[index].dir));
    }

    /// Returns a `baton` command that talks to a node.
    pub fn command(&self, index: usize, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.binary);
        command.args(arguments).arg("--data-dir").arg(&self.nodes[index].dir);
        command
    }

    /// Returns a shell that runs a command line as if on a node's server. [`TestMesh::dir`] is its
    /// home and its working directory.
    pub fn shell(&self, index: usize, line: &str) -> Command {
        let system = std::env::var_os("PATH").unwrap_or_default();
        let local_dirs = [self.dir().join("bin"), baton().parent().unwrap().to_owned()];
        let path =
            std::env::join_paths(local_dirs.into_iter().chain(std::env::split_paths(&system)));
        let mut shell = Command::new("sh");
        shell.args(["-c", line]).current_dir(self.dir()).env("PATH", path.unwrap());
        shell.env("HOME", self.dir()).env("BATON_DATA_DIR", self.data_dir(index));
        shell
    }

    /// Adds a script that [`TestMesh::shell`] runs instead of the system's command of that name.
    pub fn add_fake_command(&self, name: &str, script: &str) {
        let path = self.dir().join("bin").join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, script).unwrap();
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755)).unwrap();
    }

    /// Runs a `baton` command against a node.
    pub fn cli(&self, index: usize, arguments: &[&str]) -> ExitOutput {
        run(&mut self.command(index, arguments))
    }

    /// Returns the JSON output of a command; `None` if it fails.
    pub fn json(&self, index: usize, command: &str) -> Option<Value> {
        let args: Vec<_> = command.split(' ').chain(["-o", "json"]).collect();
        let output = self.cli(index, &args);
        (output.code == 0).then(|| serde_json::from_str(&output.stdout).ok())?
    }

    /// Waits until every node is connected to all others and knows the leader.
    pub fn settle(&self) {
        let all = self.nodes.len();
        for index in 0..all {
            wait("the mesh is whole", || {
                let status = self.json(index, "status")?;
                // A witness on a balancer's host also counts as connected.
                (status["connected"].as_u64()? >= all as u64 && status["leader"].is_string())
                    .then_some(())
            });
        }
    }

    pub fn is_voter(&self, index: usize) -> bool {
        let voters = wait("the voters", || self.json(0, "status")?["voters"].as_array().cloned());
        voters.contains(&self.nodes[index].name.clone().into())
    }

    pub fn leader(&self) -> usize {
        let leader = wait("a leader", || {
            let up = self.nodes.iter().position(|node| node.daemon.is_some())?;
            let status = self.json(up, "status")?;
            status["leader"].as_str().map(str::to_owned)
        });
        self.nodes.iter().position(|node| node.name == leader).unwrap()
    }

    /// Returns the index of a node that holds a permit.
    pub fn holder(&self, from: usize) -> usize {
        let name = wait("a permit", || {
            let permits = self.json(from, "permit list")?;
            permits.as_array()?.first()?["node"].as_str().map(str::to_owned)
        });
        self.nodes.iter().position(|node| node.name == name).unwrap()
    }

    /// Waits until the group's rollout is blocked, and returns the reason. `index` is the node to
    /// query.
    pub fn wait_for_blocker(&self, index: usize) -> String {
        wait("it says what blocks it", || {
            let view = self.json(index, "rollout show -g web")?;
            view["reason"].as_str().filter(|_| view["phase"] == "blocked").map(str::to_owned)
        })
    }

    /// Writes the source directory of a release, and returns its path.
    ///
    /// `mode` selects how `testd` behaves. It is empty, `unready`, `crash`, `slow`, `leak`,
    /// `errors`, `mute`, `calm` or `drained`. With `drained`, the drain waits for every open
    /// connection. All modes but `calm` are probed ten times a second.
    pub fn release(&self, version: &str, mode: &str) -> String {
        let source = self.dir.path().join(format!("source-{version}"));
        std::fs::create_dir_all(&source).unwrap();
        let testd = testd_binary();
        // A good release must not miss its deadline on a busy machine.
        let deadline =
            if ["", "calm", "drained", "errors", "slow"].contains(&mode) { "15s" } else { "4s" };
        let spec = format!(
            "service = \"web\"\n[run]\ncommand = [\"{}\", \"${{port}}\"]\nstop_timeout = \"2s\"\n\
             [ready]\nhttp = \"http://127.0.0.1:${{port}}/ready\"\ndeadline = \"{deadline}\"\n{}{}",
            testd.display(),
            // The default interval is 1 s.
            if mode == "calm" { "" } else { "interval = \"100ms\"\n" },
            self.balancer.drain_settings(),
        );
        let drain = match mode {
            "drained" => "[drain]\nlisten = \"127.0.0.1:${port}\"\ntimeout = \"5m\"\n",
            _ => "",
        };
        std::fs::write(source.join("baton.toml"), spec + drain).unwrap();
        std::fs::write(source.join("VERSION"), version).unwrap();
        std::fs::write(source.join("MODE"), mode).unwrap();
        std::fs::write(source.join("data"), vec![b'x'; 300_000]).unwrap();
        source.to_str().unwrap().to_owned()
    }

    /// Writes the directory of a good release with this `[drain]` table.
    pub fn release_with_drain(&self, version: &str, drain: &str) -> String {
        let source = self.release(version, "");
        let path = Path::new(&source).join("baton.toml");
        let spec = std::fs::read_to_string(&path).unwrap();
        std::fs::write(path, spec.split("[drain]").next().unwrap().to_owned() + drain).unwrap();
        source
    }

    /// Deploys a good release, and asserts that every service runs it.
    pub fn deploy(&self, version: &str) {
        self.deploy_with_mode(version, "");
    }

    /// Like [`TestMesh::deploy`], for a release of this mode.
    pub fn deploy_with_mode(&self, version: &str, mode: &str) {
        let source = self.release(version, mode);
        self.cli(0, &["deploy", &source, "-g", "web", "--version", version]).assert_code(0);
        self.assert_version(version);
    }

    /// Asserts that every service reports this version.
    #[track_caller]
    pub fn assert_version(&self, version: &str) {
        for node in &self.nodes {
            assert_eq!(node.versions(), [version], "{}", node.name);
        }
    }
}

impl Drop for TestMesh {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for node in &self.nodes {
                let log = std::fs::read_to_string(node.dir.join("log")).unwrap_or_default();
                let tail: Vec<_> = log.lines().rev().take(15).collect();
                eprintln!("--- {}", node.name);
                for line in tail.into_iter().rev() {
                    eprintln!("{line}");
                }
            }
        }
        for index in 0..self.nodes.len() {
            self.kill_daemon(index);
        }
        // Shims and services outlive daemons on purpose.
        kill_all(&find_processes(self.dir.path()));
    }
}
