//! Course of the demo: founds a mesh, installs version 1, and rolls out version 2 under load.

use std::path::PathBuf;
use std::process::{Command, ExitCode, Output, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use baton_api::exit::Exit;
use baton_api::view::{GroupView, ReleaseTransferView, RolloutView};
use baton_balancer::binary::find_haproxy;
use baton_files::access::FileAccess;
use baton_users::load::{Load, Served};
use tokio::time::sleep;

use super::Args;
use super::load::{self, Front, Traffic};
use super::plan::{self, Node};
use super::prober::Prober;
use super::processes::{Processes, said};
use super::summary::{Summary, mib};
use super::view::{self, View};
use super::{haproxy, transfers, tree};
use crate::terminal::output::Format;

/// Number of failed requests whose messages are shown. The first ones tell what happened.
const FAILURES_SHOWN: usize = 5;

/// Time limits for forming the mesh, and for getting each version onto all nodes.
const JOIN_WITHIN: Duration = Duration::from_secs(120);
const INSTALL_WITHIN: Duration = Duration::from_secs(300);
const ROLLOUT_WITHIN: Duration = Duration::from_secs(900);

/// Poll interval.
const LOOK: Duration = Duration::from_millis(200);

/// Time with requests before version 2 is deployed, and again after the rollout.
const CALM: Duration = Duration::from_secs(2);

/// Time until the stand-in for HAProxy has learned of a change: 200 ms for the agent-check, 500 ms for the health check, and a
/// margin, as everything shares one machine.
const BALANCER_DELAY_MS: u64 = 1000;

struct Play<'a> {
    args: &'a Args,
    cap: usize,
    processes: Processes,
    nodes: Vec<Node>,
    front: u16,
    view: View,
    output: Format,
    first_seed_sent: Option<u64>,
}

/// Runs the demo to its end.
pub(super) async fn play(args: &Args, cap: usize, output: Format) -> anyhow::Result<ExitCode> {
    let processes = Processes::new().context("a directory for the demo")?;
    let (nodes, front) = plan::lay_out(processes.dir(), args.nodes)?;
    let (view, first_seed_sent) = (View::new(output), None);
    let mut play = Play { args, cap, processes, nodes, front, view, output, first_seed_sent };
    play.make_trees().await?;
    play.found().await?;
    play.join().await?;
    play.start_haproxy()?;
    play.install().await?;
    let summary = play.roll_out().await?;
    play.finish(&summary)
}

impl Play<'_> {
    fn tree(&self, version: &str) -> PathBuf {
        self.processes.dir().join(version)
    }

    /// Creates the trees of both versions. This writes many files, so it runs on a thread for blocking tasks.
    async fn make_trees(&self) -> anyhow::Result<()> {
        let (one, two) = (self.tree("v1"), self.tree("v2"));
        let (path, bad) = (self.args.path.clone(), self.args.bad);
        let program = self.processes.program().to_owned();
        let made = tokio::task::spawn_blocking(move || -> std::io::Result<()> {
            match &path {
                Some(path) => tree::copy(path, &one)?,
                None => tree::make(&one)?,
            }
            tree::copy(&one, &two)?;
            tree::change(&two)?;
            let define = |bad| tree::Definition {
                program: &program,
                balancer_delay_ms: BALANCER_DELAY_MS,
                bad,
            };
            define(false).write(&one, "v1")?;
            define(bad).write(&two, "v2")
        });
        made.await?.context("the trees of the two versions")?;
        let (bytes, files) = self.size_of("v2")?;
        self.view.say(&format!("two versions of {files} files, {}", mib(bytes)));
        Ok(())
    }

    fn size_of(&self, version: &str) -> std::io::Result<(u64, usize)> {
        let files = tree::files(&self.tree(version))?;
        Ok((files.iter().map(|(_, bytes)| bytes).sum(), files.len()))
    }

    fn founder(&self) -> anyhow::Result<&Node> {
        self.nodes.first().context("no nodes")
    }

    async fn found(&mut self) -> anyhow::Result<()> {
        let founder = self.founder()?.clone();
        FileAccess::Private.create_new_directory(&founder.dir)?;
        let data = founder.data().display().to_string();
        self.baton(&["init", "demo", "--data-dir", &data]).await.context("baton init")?;
        self.start_node(&founder, None)
    }

    /// Starts the other nodes with a token, and waits until the founder knows all of them.
    async fn join(&mut self) -> anyhow::Result<()> {
        let founder = self.founder()?.clone();
        // Only a running founder can issue a token.
        self.wait_for_members(&founder, 1).await?;
        let data = founder.data().display().to_string();
        let (uses, address) = (self.nodes.len().to_string(), format!("127.0.0.1:{}", founder.mesh));
        let socket = founder.socket().display().to_string();
        let words = ["token", "--data-dir", &data, "--socket", &socket, "--uses", &uses];
        let words = [&words[..], &["--address", &address]].concat();
        let said = self.baton(&words).await.context("baton token")?;
        let token = said.split_whitespace().find(|word| word.starts_with("btn1."));
        let token = token.context("baton token printed no token")?;
        for node in self.nodes.clone().iter().skip(1) {
            FileAccess::Private.create_new_directory(&node.dir)?;
            let file = node.dir.join("token");
            write_secret(&file, token)?;
            self.start_node(node, Some(&file))?;
        }
        self.wait_for_members(&founder, self.nodes.len()).await?;
        let cap = self.args.max_unavailable();
        let words = [
            "group",
            "set",
            "web",
            "--max-unavailable",
            cap,
            "--min-healthy",
            "1s",
            "--socket",
            &socket,
        ];
        self.baton(&words).await.context("baton group set")?;
        self.view.say(&format!(
            "{} nodes are one mesh; at most {} down at once",
            self.nodes.len(),
            self.cap
        ));
        Ok(())
    }

    fn start_node(&mut self, node: &Node, token: Option<&std::path::Path>) -> anyhow::Result<()> {
        let reads = token.is_none() && find_haproxy().is_some();
        let haproxy = reads.then(|| haproxy::socket(self.processes.dir()));
        FileAccess::Private.write(node.config(), node.config_text(token, haproxy.as_deref()))?;
        let mut command = self.processes.baton(&["node", "--config"]);
        command.arg(node.config());
        self.processes.start(command, &node.log()).with_context(|| format!("node {}", node.name))
    }

    async fn wait_for_members(&mut self, founder: &Node, count: usize) -> anyhow::Result<()> {
        let socket = founder.socket().display().to_string();
        let begun = Instant::now();
        let mut why = anyhow::anyhow!("nothing was heard");
        while begun.elapsed() < JOIN_WITHIN {
            self.check_nodes()?;
            match self.baton(&["group", "list", "-o", "json", "--socket", &socket]).await {
                Ok(text) if count_nodes(&text) >= Some(count) => return Ok(()),
                Ok(text) => why = anyhow::anyhow!("{:?} nodes have joined", count_nodes(&text)),
                Err(error) => why = error,
            }
            sleep(LOOK).await;
        }
        Err(why.context("the nodes did not become a mesh"))
    }

    /// Fails if a process has ended, with the last lines of a node's log.
    fn check_nodes(&mut self) -> anyhow::Result<()> {
        let Some((n, status)) = self.processes.ended().into_iter().next() else { return Ok(()) };
        let Some(node) = self.nodes.get(n) else { bail!("the load balancer ended: {status}") };
        let log = std::fs::read_to_string(node.log()).unwrap_or_default();
        let last: Vec<_> = log.lines().rev().take(5).collect();
        bail!(
            "node {} ended: {status}\n{}",
            node.name,
            last.into_iter().rev().collect::<Vec<_>>().join("\n")
        )
    }

    /// Installs version 1 on all nodes, where nothing has run before.
    async fn install(&mut self) -> anyhow::Result<()> {
        let begun = Instant::now();
        self.view.say("installing version 1");
        let code = self.deploy("v1", INSTALL_WITHIN, |_| ()).await?;
        if code != Some(0) {
            bail!(
                "version 1 could not be installed (exit code {code:?}): {}",
                self.deploy_log("v1")
            );
        }
        // Read this now: later, it would include data for nodes that have lost their copy.
        self.first_seed_sent = transfers::of(self.founder()?, "v1").await.map(|it| it.bytes_sent);
        self.view.say(&format!("version 1 runs after {:.1} s", begun.elapsed().as_secs_f64()));
        Ok(())
    }

    /// Deploys a version, and calls `look` repeatedly meanwhile. Returns the command's exit code.
    async fn deploy(
        &mut self,
        version: &str,
        within: Duration,
        mut look: impl FnMut(&mut View),
    ) -> anyhow::Result<Option<i32>> {
        let socket = self.founder()?.socket().display().to_string();
        let tree = self.tree(version).display().to_string();
        let words =
            ["deploy", &tree, "-g", "web", "--version", version, "-o", "json", "--socket", &socket];
        let log = FileAccess::Private.create_file(self.log_of(version))?;
        let mut command = self.processes.baton(&words);
        let mut child = command.stdout(log.try_clone()?).stderr(log).spawn()?;
        let begun = Instant::now();
        loop {
            if let Some(status) = child.try_wait()? {
                return Ok(status.code());
            }
            if begun.elapsed() > within {
                bail!(
                    "{version} was not done after {} s: {}",
                    within.as_secs(),
                    self.deploy_log(version)
                );
            }
            self.check_nodes()?;
            look(&mut self.view);
            sleep(LOOK).await;
        }
    }

    fn log_of(&self, version: &str) -> PathBuf {
        self.processes.dir().join(format!("deploy-{version}.log"))
    }

    fn deploy_log(&self, version: &str) -> String {
        let text = std::fs::read_to_string(self.log_of(version)).unwrap_or_default();
        let last: Vec<_> = text.lines().rev().take(5).collect();
        last.into_iter().rev().collect::<Vec<_>>().join("\n")
    }

    async fn roll_out(&mut self) -> anyhow::Result<Summary> {
        let prober = Prober::start(self.nodes.iter().map(|node| node.service).collect());
        self.wait_for_version(&prober, "v1").await?;
        let (front, balancer) = self.balance().await?;
        let traffic = Traffic::start(&front, tree::asked(&self.tree("v1"))?).await;
        let load = &traffic.load;
        self.wait_for_requests(load).await?;
        let flowing = (Instant::now(), load.requests());
        prober.look(super::tally::Tally::begin);
        sleep(CALM).await;
        self.view.say("deploying version 2");
        let staged = tokio::spawn(staged(self.nodes.clone(), Instant::now()));
        let code = self
            .deploy("v2", ROLLOUT_WITHIN, |view| {
                prober.look(|tally| view.show(tally, &load.served()));
            })
            .await?;
        let expected = if self.args.bad { Exit::RolledBack } else { Exit::Done } as i32;
        if code != Some(expected) {
            bail!("baton deploy ended with {code:?}, not {expected}: {}", self.deploy_log("v2"));
        }
        self.view.say("the rollout has ended");
        sleep(CALM).await;
        staged.abort();
        let staged = staged.await.ok().flatten();
        let sent = load.requests();
        let rate = (sent - flowing.1) as f64 / flowing.0.elapsed().as_secs_f64();
        let mut summary = self.summary().await?;
        summary.staged = staged;
        (summary.balancer, summary.rate, summary.sent) = (balancer, rate, sent);
        let Served { failed, failures, .. } = load.served();
        (summary.failed, summary.failures) =
            (failed, failures.into_iter().take(FAILURES_SHOWN).collect());
        prober.look(|tally| {
            (summary.rollout, summary.restart) = (tally.took(), tally.downtime());
            (summary.most_down, summary.probes) = (tally.most_down(), tally.probes());
            summary.on_wanted = tally.on(&summary.wanted);
        });
        Ok(summary)
    }

    async fn wait_for_version(&mut self, prober: &Prober, version: &str) -> anyhow::Result<()> {
        let begun = Instant::now();
        while prober.look(|tally| tally.on(version)) < self.nodes.len() {
            if begun.elapsed() > JOIN_WITHIN {
                let troubles = prober.look(|tally| tally.troubles()).join("; ");
                bail!("{}; not ready: {troubles}", prober.look(|tally| view::versions(tally)));
            }
            self.check_nodes()?;
            sleep(LOOK).await;
        }
        Ok(())
    }

    /// Starts HAProxy, if it is installed.
    fn start_haproxy(&mut self) -> anyhow::Result<()> {
        let Some(program) = find_haproxy() else { return Ok(()) };
        let dir = self.processes.dir().to_owned();
        let file = dir.join("haproxy.cfg");
        FileAccess::Private.write(&file, haproxy::config(&self.nodes, self.front, &dir))?;
        let mut command = self.processes.command(&program);
        command.arg("-db").arg("-f").arg(file);
        self.processes.start(command, &dir.join("haproxy.log")).context("HAProxy")
    }

    /// Waits until HAProxy passes requests on, or uses a stand-in inside the demo if HAProxy is not installed.
    async fn balance(&mut self) -> anyhow::Result<(Arc<Front>, &'static str)> {
        if find_haproxy().is_none() {
            self.view.say("no HAProxy is installed: a stand-in asks the agents and the checks");
            return Ok((Front::direct(&self.nodes), "a stand-in for HAProxy"));
        }
        let begun = Instant::now();
        while !load::answers(self.front, "/VERSION", LOOK).await {
            self.check_nodes()?;
            if begun.elapsed() > JOIN_WITHIN {
                bail!("HAProxy passes no request on");
            }
            sleep(LOOK).await;
        }
        self.view.say("requests go through HAProxy");
        Ok((Front::proxy(self.front), "HAProxy"))
    }

    /// Waits until requests flow.
    async fn wait_for_requests(&mut self, load: &Load) -> anyhow::Result<()> {
        let begun = Instant::now();
        while load.requests() < u64::from(load::PER_SECOND) {
            if begun.elapsed() > JOIN_WITHIN {
                bail!("no requests flow: {}", load.served().failures.join("; "));
            }
            sleep(LOOK).await;
        }
        Ok(())
    }

    /// Collects the parts of the summary that come from files and nodes.
    async fn summary(&self) -> anyhow::Result<Summary> {
        let (release_bytes, release_files) = self.size_of("v2")?;
        let mut told = Vec::new();
        for node in &self.nodes {
            told.push(transfers::of(node, "v2").await);
        }
        // A node that has only a part of the release would seem to need little, so the sum is unknown then.
        let of_staged = |told: &Option<ReleaseTransferView>| {
            Some(told.as_ref().filter(|told| told.staged)?.bytes_received)
        };
        let received = told.iter().skip(1).map(of_staged).sum();
        let seed_sent = told.first().and_then(|told| Some(told.as_ref()?.bytes_sent));
        let wanted = if self.args.bad { "v1" } else { "v2" }.to_owned();
        Ok(Summary {
            hosts: self.nodes.len(),
            release_bytes,
            release_files,
            first_bytes: self.size_of("v1")?.0,
            first_seed_sent: self.first_seed_sent,
            seed_sent,
            received,
            cap: self.cap,
            wanted,
            bad: self.args.bad,
            reason: reason(&self.deploy_log("v2")),
            ..Summary::default()
        })
    }

    fn finish(mut self, summary: &Summary) -> anyhow::Result<ExitCode> {
        self.view.close();
        let broken = summary.broken();
        match self.output {
            Format::Json => println!("{:#}", summary.to_json()),
            Format::Text => println!("\n{summary}"),
        }
        for broken in &broken {
            self.view.tell(&format!("NOT HELD: {broken}"));
        }
        if self.args.keep {
            self.leave()?;
        } else {
            self.view.tell("All of it is being ended and removed.");
        }
        Ok(match (broken.is_empty(), summary.bad) {
            (false, _) => ExitCode::FAILURE,
            (true, true) => Exit::RolledBack.into(),
            (true, false) => ExitCode::SUCCESS,
        })
    }

    /// Prints commands to try with the processes that are left running.
    fn leave(self) -> anyhow::Result<()> {
        let socket = self.founder()?.socket();
        let (socket, program) = (socket.display(), self.processes.program().display().to_string());
        let (dir, front) = (self.processes.dir().display().to_string(), self.front);
        self.view.tell(&format!("All of it is left running in {dir}. Try:"));
        self.view.tell(&format!("  {program} status --socket {socket}"));
        self.view.tell(&format!("  {program} nodes --socket {socket}"));
        self.view
            .tell(&format!("  {program} deploy {dir}/v1 -g web --version v3 --socket {socket}"));
        if find_haproxy().is_some() {
            self.view.tell(&format!("  curl http://127.0.0.1:{front}/VERSION"));
        }
        self.view
            .tell(&format!("To end and remove it: {program} demo-reaper --dir {dir} </dev/null"));
        self.processes.keep();
        Ok(())
    }

    /// Runs a command of this program to its end, and returns its output.
    async fn baton(&self, words: &[&str]) -> anyhow::Result<String> {
        let command = self.processes.baton(words);
        said(&tokio::task::spawn_blocking(move || output(command)).await??)
    }
}

fn output(mut command: Command) -> std::io::Result<Output> {
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).output()
}

/// Returns the reason for the result of a rollout, from the last line of `baton deploy -o json`.
fn reason(log: &str) -> Option<String> {
    serde_json::from_slice::<RolloutView>(log.lines().last()?.as_bytes()).ok()?.reason
}

/// Waits until all nodes have all of version 2, and returns how long that took.
async fn staged(nodes: Vec<Node>, begun: Instant) -> Option<Duration> {
    for node in &nodes {
        while !transfers::of(node, "v2").await.is_some_and(|told| told.staged) {
            sleep(LOOK).await;
        }
    }
    Some(begun.elapsed())
}

/// Returns the number of members of the group `web`, from the JSON output of `baton group list`.
fn count_nodes(text: &str) -> Option<usize> {
    let groups: Vec<GroupView> = serde_json::from_slice(text.as_bytes()).ok()?;
    groups.iter().find(|group| group.name == "web").map(|web| web.members)
}

fn write_secret(file: &std::path::Path, text: &str) -> std::io::Result<()> {
    use std::io::Write as _;
    FileAccess::Private.create_new_file(file)?.write_all(text.as_bytes())
}
