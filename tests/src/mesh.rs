//! Mesh of real node processes on this machine, in a directory of its own.

use std::io::Write as _;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::ports::free_port;
use crate::processes::{Process, kill_all, processes_of, word};
use crate::programs::{Ended, baton, run, service};

/// Time limit for everything that a test waits for.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// Line of each configuration. All nodes would want the same port for their web page.
const NO_PAGE: &str = "web_listen = \"off\"\n";

/// Settings of a mesh.
#[derive(Clone, Copy, Debug)]
pub struct Plan<'a> {
    /// Number of nodes, all in group `web`.
    pub nodes: usize,
    /// Cap of the group.
    pub max_unavailable: &'a str,
    /// IP address on which the nodes listen for each other.
    pub address: &'a str,
    /// How long a service must be ready to count as available.
    pub min_healthy: &'a str,
    /// Load balancer in front of the services.
    pub balancer: Balancer,
    /// Percentage of the users that a canary gets first; `None` for rolling rollouts.
    pub canary: Option<u8>,
    /// Whether each node has a second port.
    pub side_by_side: bool,
    /// The program under test.
    pub program: &'a Path,
    /// Name of the deliberate mistake that the daemons make, if the program knows any.
    pub mutant: Option<&'a str>,
}

impl Default for Plan<'_> {
    fn default() -> Self {
        Self {
            nodes: 4,
            max_unavailable: "1",
            address: "127.0.0.1",
            min_healthy: "1s",
            balancer: Balancer::None,
            canary: None,
            side_by_side: false,
            program: baton(),
            mutant: None,
        }
    }
}

/// Load balancer in front of a mesh's services.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Balancer {
    /// No balancer: the agents are off.
    None,
    /// HAProxy that no node reads: [`crate::haproxy::Haproxy::unread`].
    Unread,
    /// HAProxy that a witness reads: [`crate::watched::Watched`].
    Read,
}

impl Balancer {
    /// Returns the drain settings of a service. Where no node reads HAProxy, the delay covers the intervals of the
    /// health check and the agent-check, and a margin, as everything shares one machine.
    const fn drain(self) -> &'static str {
        match self {
            Self::None | Self::Read => "",
            Self::Unread => "[drain]\nlisten = \"127.0.0.1:${port}\"\nbalancer_delay = \"1s\"\n",
        }
    }
}

/// Node of a mesh.
#[derive(Debug)]
pub struct Node {
    /// Name of the node.
    pub name: String,
    /// Port of the service.
    pub service_port: u16,
    /// Port of the second slot, if there is one.
    pub second_port: Option<u16>,
    /// Port of the agent that a load balancer asks, if there is one.
    pub agent_port: Option<u16>,
    dir: PathBuf,
    daemon: Option<Child>,
}

impl Node {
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
pub struct Mesh {
    /// Nodes of the mesh. The first one has founded it.
    pub nodes: Vec<Node>,
    program: PathBuf,
    mutant: Option<String>,
    balancer: Balancer,
    listen_on: String,
    side_by_side: bool,
    token: String,
    /// Key with which every node but the founder gives orders.
    operator_key: String,
    /// Recovery key that the founder has shown.
    pub recovery_key: String,
    dir: tempfile::TempDir,
}

/// Calls `look` until it returns a value. Panics after [`PATIENCE`].
#[track_caller]
pub fn wait<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let begun = Instant::now();
    while begun.elapsed() < PATIENCE {
        if let Some(seen) = look() {
            return seen;
        }
        // Most looks start a program, which takes 10 ms of a processor from the daemons under test.
        let pause = begun.elapsed() / 8;
        std::thread::sleep(pause.clamp(Duration::from_millis(50), Duration::from_millis(250)));
    }
    panic!("not within {PATIENCE:?}: {what}");
}

/// Writes a file that only its owner can read.
fn write_private(path: &Path, text: &str) {
    let mut options = std::fs::File::options();
    let mut file = options.create_new(true).write(true).mode(0o600).open(path).unwrap();
    file.write_all(text.as_bytes()).unwrap();
}

impl Mesh {
    /// Starts a mesh of `nodes` nodes in group `web`, and waits until all have joined and enough of them vote.
    pub fn start(nodes: usize, max_unavailable: &str) -> Self {
        Self::start_as(Plan { nodes, max_unavailable, ..Plan::default() })
    }

    /// Starts a mesh with these settings, and waits until all nodes have joined and enough of them vote.
    pub fn start_as(plan: Plan<'_>) -> Self {
        let count = plan.nodes;
        let dir = tempfile::Builder::new().prefix("bt-").tempdir_in("/tmp").unwrap();
        let mut mesh = Self {
            nodes: Vec::new(),
            program: plan.program.to_owned(),
            mutant: plan.mutant.map(str::to_owned),
            balancer: plan.balancer,
            listen_on: plan.address.to_owned(),
            side_by_side: plan.side_by_side,
            token: String::new(),
            operator_key: String::new(),
            recovery_key: String::new(),
            dir,
        };
        let founder_port = free_port();
        let founder_dir = mesh.dir.path().join("n1");
        let mut init = Command::new(plan.program);
        init.args(["init", "test", "-o", "json", "--data-dir"]).arg(&founder_dir);
        let founded: Value = serde_json::from_str(&run(&mut init).code(0).stdout).unwrap();
        founded["recovery_key"].as_str().unwrap().clone_into(&mut mesh.recovery_key);
        mesh.add(founder_port);
        mesh.up(0);
        let address = format!("{}:{founder_port}", plan.address);
        mesh.token = wait("a token", || {
            let token = mesh.cli(0, &["token", "--uses", "99", "--address", &address]);
            (token.code == 0).then(|| token.stdout.trim().to_owned())
        });
        let create = ["credential", "new", "tests", "--all-groups"];
        mesh.operator_key = mesh.cli(0, &create).code(0).stdout;
        for at in 1..count {
            mesh.add(free_port());
            mesh.up(at);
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
        let (healthy, cap) = (plan.min_healthy, plan.max_unavailable);
        let policy = ["--min-healthy", healthy, "--max-unavailable", cap];
        mesh.cli(0, &[&["group", "set", "web"], &policy[..]].concat()).code(0);
        if let Some(share) = plan.canary {
            let policy =
                ["--strategy", "canary", "--stages", &format!("{share},100"), "--soak", "3s"];
            mesh.cli(0, &[&["group", "set", "web"], &policy[..]].concat()).code(0);
        }
        mesh
    }

    /// Makes a new token on a node, for those that join from now on.
    pub fn renew_token(&mut self, at: usize, options: &[&str]) {
        let words = [&["token", "--uses", "99"], options].concat();
        self.token = self.cli(at, &words).code(0).stdout.trim().to_owned();
    }

    /// Starts one more node, which joins by its config alone, and returns its index.
    pub fn grow(&mut self) -> usize {
        self.grow_with(|_| {})
    }

    /// Like [`Self::grow`], after `prepare` has changed the new data directory.
    pub fn grow_with(&mut self, prepare: impl FnOnce(&Path)) -> usize {
        self.add(free_port());
        let at = self.nodes.len() - 1;
        prepare(self.data_dir(at));
        self.up(at);
        at
    }

    fn add(&mut self, port: u16) {
        let number = self.nodes.len() + 1;
        let (name, service_port) = (format!("n{number}"), free_port());
        let listen = format!("{}:{port}", self.listen_on);
        let agent_port = (self.balancer != Balancer::None).then(free_port);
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
             {NO_PAGE}token_file = {token_file:?}\n[groups.web]\nvars = {{ port = \"{service_port}\" }}\n",
            dir.display()
        );
        let second_port = self.side_by_side.then(free_port);
        let second = second_port.map(|port| format!("second_port = {port}\n")).unwrap_or_default();
        std::fs::write(dir.join("baton.toml"), text + &second).unwrap();
        self.nodes.push(Node { name, service_port, second_port, agent_port, dir, daemon: None });
    }

    /// Returns the directory of all files.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the data directory of a node.
    pub fn data_dir(&self, at: usize) -> &Path {
        &self.nodes[at].dir
    }

    /// Returns the address on which a node listens for the others.
    pub fn address(&self, at: usize) -> String {
        let config = std::fs::read_to_string(self.data_dir(at).join("baton.toml")).unwrap();
        let listen = config.lines().find_map(|line| line.strip_prefix("listen = ")).unwrap();
        listen.trim_matches('"').to_owned()
    }

    /// Returns the ports of all services.
    pub fn ports(&self) -> Vec<u16> {
        self.nodes.iter().map(|node| node.service_port).collect()
    }

    /// Starts a node's daemon.
    pub fn up(&mut self, at: usize) {
        let mut program = Command::new(&self.program);
        self.launch(at, &mut program);
    }

    /// Starts a node's daemon, which freezes at the failpoint of that name. Only the tests of `baton-broken` can
    /// use this, as cargo builds its program only for them.
    pub fn up_until(&mut self, at: usize, failpoint: &str) {
        let program = baton().with_file_name("baton-broken");
        self.launch(at, Command::new(program).env("BATON_FAILPOINT", failpoint));
    }

    /// Runs a second daemon of a node, in the foreground.
    pub fn foreground(&self, at: usize) -> Ended {
        let config = self.nodes[at].dir.join("baton.toml");
        run(Command::new(baton()).arg("node").arg("--config").arg(config))
    }

    /// Starts a node's daemon with `program`, a command that runs `baton` with the arguments added here.
    pub fn launch(&mut self, at: usize, program: &mut Command) {
        let node = &mut self.nodes[at];
        let log = std::fs::File::options().create(true).append(true).open(node.dir.join("log"));
        let daemon = program
            .arg("node")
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
    pub fn add_config(&mut self, at: usize, tables: &str) {
        let path = self.data_dir(at).join("baton.toml");
        let text = std::fs::read_to_string(&path).unwrap();
        self.reconfigure(at, &format!("{text}\n{tables}"));
    }

    /// Adds keys at the top of the configuration of a node, and restarts its daemon.
    pub fn add_keys(&mut self, at: usize, keys: &str) {
        let text = std::fs::read_to_string(self.data_dir(at).join("baton.toml")).unwrap();
        self.reconfigure(at, &format!("{keys}\n{}", text.replace(NO_PAGE, "")));
    }

    fn reconfigure(&mut self, at: usize, text: &str) {
        std::fs::write(self.data_dir(at).join("baton.toml"), text).unwrap();
        self.kill(at);
        self.up(at);
        self.settle();
    }

    /// Kills only the daemon of a node.
    pub fn kill(&mut self, at: usize) {
        if let Some(mut daemon) = self.nodes[at].daemon.take() {
            daemon.kill().unwrap();
            daemon.wait().unwrap();
        }
    }

    /// Deletes everything on a node's disk except its config.
    pub fn wipe(&self, at: usize) {
        let dir = &self.nodes[at].dir;
        let config = std::fs::read(dir.join("baton.toml")).unwrap();
        std::fs::remove_dir_all(dir).unwrap();
        std::fs::create_dir(dir).unwrap();
        std::fs::write(dir.join("baton.toml"), config).unwrap();
        write_private(&dir.join("token"), &self.token);
    }

    /// Returns the process id of a node's daemon.
    pub fn daemon(&self, at: usize) -> Pid {
        Pid::from_child(self.nodes[at].daemon.as_ref().unwrap())
    }

    /// Returns whether a node's daemon is stopped, as at a failpoint.
    pub fn is_frozen(&self, at: usize) -> bool {
        let pid = self.daemon(at).as_raw_nonzero();
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        // The state follows the name, which is in parentheses and may contain anything (proc(5)).
        stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('T'))
    }

    /// Stops a node's daemon without ending it.
    pub fn freeze(&self, at: usize) {
        kill_process(self.daemon(at), Signal::STOP).unwrap();
    }

    /// Resumes a frozen daemon.
    pub fn thaw(&self, at: usize) {
        kill_process(self.daemon(at), Signal::CONT).unwrap();
    }

    /// Kills only the shim of a node's service.
    pub fn kill_shim(&self, at: usize) {
        // The process that becomes the service is called `shim` at first, too, but has other arguments.
        let is_shim = |pid: &u32| word(*pid, 1) == "shim" && word(*pid, 2) == "--dir";
        let mut shims = processes_of(&self.nodes[at].dir);
        shims.retain(is_shim);
        assert!(!shims.is_empty(), "{} has no shim", self.nodes[at].name);
        kill_all(&shims);
    }

    /// Returns the process id of a node's service.
    pub fn service_pid(&self, at: usize) -> u32 {
        let all = processes_of(&self.nodes[at].dir).into_iter();
        let services: Vec<_> = all.filter(|pid| word(*pid, 0).ends_with("/testd")).collect();
        let [service] = services.as_slice() else { panic!("{services:?}") };
        *service
    }

    /// Returns all processes of a node: its daemon, its shim, its service.
    pub fn processes(&self, at: usize) -> Vec<Process> {
        processes_of(&self.nodes[at].dir).into_iter().filter_map(Process::of).collect()
    }

    /// Kills all processes of a node, such as its service and its shim.
    pub fn kill_service(&self, at: usize) {
        kill_all(&processes_of(&self.nodes[at].dir));
    }

    /// Returns a command for a node.
    pub fn command(&self, at: usize, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.args(arguments).arg("--data-dir").arg(&self.nodes[at].dir);
        command
    }

    /// Returns a shell that runs a command line as if on a node's server. [`Mesh::dir`] is its home and its working directory.
    pub fn shell(&self, at: usize, line: &str) -> Command {
        let system = std::env::var_os("PATH").unwrap_or_default();
        let own = [self.dir().join("bin"), baton().parent().unwrap().to_owned()];
        let path = std::env::join_paths(own.into_iter().chain(std::env::split_paths(&system)));
        let mut shell = Command::new("sh");
        shell.args(["-c", line]).current_dir(self.dir()).env("PATH", path.unwrap());
        shell.env("HOME", self.dir()).env("BATON_DATA_DIR", self.data_dir(at));
        shell
    }

    /// Adds a script that [`Mesh::shell`] finds before the system's program of that name.
    pub fn put_program(&self, name: &str, script: &str) {
        let path = self.dir().join("bin").join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, script).unwrap();
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755)).unwrap();
    }

    /// Runs a command for a node.
    pub fn cli(&self, at: usize, arguments: &[&str]) -> Ended {
        run(&mut self.command(at, arguments))
    }

    /// Returns the JSON output of a command; `None` if it fails.
    pub fn json(&self, at: usize, command: &str) -> Option<Value> {
        let words: Vec<_> = command.split(' ').chain(["-o", "json"]).collect();
        let ended = self.cli(at, &words);
        (ended.code == 0).then(|| serde_json::from_str(&ended.stdout).ok())?
    }

    /// Waits until every node is connected to all others and knows the leader.
    pub fn settle(&self) {
        let all = self.nodes.len();
        for at in 0..all {
            wait("the mesh is whole", || {
                let status = self.json(at, "status")?;
                // A witness beside a balancer is connected, too.
                (status["connected"].as_u64()? >= all as u64 && status["leader"].is_string())
                    .then_some(())
            });
        }
    }

    /// Returns whether a node is a voter.
    pub fn votes(&self, at: usize) -> bool {
        let voters = wait("the voters", || self.json(0, "status")?["voters"].as_array().cloned());
        voters.contains(&self.nodes[at].name.clone().into())
    }

    /// Returns the index of the leader.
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
            let permits = self.json(from, "permits")?;
            permits.as_array()?.first()?["node"].as_str().map(str::to_owned)
        });
        self.nodes.iter().position(|node| node.name == name).unwrap()
    }

    /// Waits until the group's rollout is blocked, and returns the reason. `at` is the node to ask.
    pub fn obstacle(&self, at: usize) -> String {
        wait("it says what blocks it", || {
            let view = self.json(at, "rollout status -g web")?;
            view["reason"].as_str().filter(|_| view["phase"] == "blocked").map(str::to_owned)
        })
    }

    /// Writes a release's directory. `mode` is empty, `unready`, `crash`, `slow`, `leak`, `errors`, `mute`, `calm`, or `drained`,
    /// whose drain waits for every open connection. All but `calm` are probed ten times a second.
    pub fn release(&self, version: &str, mode: &str) -> String {
        let source = self.dir.path().join(format!("source-{version}"));
        std::fs::create_dir_all(&source).unwrap();
        let testd = service();
        // A busy machine must not make a good release late.
        let deadline =
            if ["", "calm", "drained", "errors", "slow"].contains(&mode) { "15s" } else { "4s" };
        let spec = format!(
            "service = \"web\"\n[run]\ncommand = [\"{}\", \"${{port}}\"]\nstop_timeout = \"2s\"\n\
             [ready]\nhttp = \"http://127.0.0.1:${{port}}/ready\"\ndeadline = \"{deadline}\"\n{}{}",
            testd.display(),
            // The default interval is 1 s.
            if mode == "calm" { "" } else { "interval = \"100ms\"\n" },
            self.balancer.drain(),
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
    pub fn release_with(&self, version: &str, drain: &str) -> String {
        let source = self.release(version, "");
        let path = Path::new(&source).join("baton.toml");
        let spec = std::fs::read_to_string(&path).unwrap();
        std::fs::write(path, spec.split("[drain]").next().unwrap().to_owned() + drain).unwrap();
        source
    }

    /// Deploys a good release, and asserts that every service runs it.
    pub fn deploy(&self, version: &str) {
        self.deploy_as(version, "");
    }

    /// Like [`Mesh::deploy`], for a release of this mode.
    pub fn deploy_as(&self, version: &str, mode: &str) {
        let source = self.release(version, mode);
        self.cli(0, &["deploy", &source, "-g", "web", "--version", version]).code(0);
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

impl Drop for Mesh {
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
        for at in 0..self.nodes.len() {
            self.kill(at);
        }
        // Shims and services outlive daemons on purpose.
        kill_all(&processes_of(self.dir.path()));
    }
}
