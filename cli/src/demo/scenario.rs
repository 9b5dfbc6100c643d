//! The steps of the demo: creates a mesh, installs version 1, and rolls out version 2 under load.

use std::path::PathBuf;
use std::process::{Command, ExitCode, Output, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use baton_api::exit::Exit;
use baton_api::view::{GroupView, ReleaseTransferView, RolloutView};
use baton_balancer::binary::find_haproxy;
use baton_files::access::FileAccess;
use baton_users::load::{LoadGenerator, LoadStats};
use tokio::time::sleep;

use super::Arguments;
use super::layout::{self, DemoNode};
use super::load::{self, DemoBalancer, DemoTraffic};
use super::prober::DemoProber;
use super::processes::{DemoProcesses, stdout_of};
use super::summary::{DemoSummary, mib};
use super::view::{self, DemoView};
use super::{haproxy, transfers, tree};
use crate::terminal::output::OutputFormat;

/// Number of failed requests whose messages are shown. The first failures explain what happened.
const FAILURES_SHOWN: usize = 5;

/// Time limits for forming the mesh, and for getting each version onto all nodes.
const JOIN_TIMEOUT: Duration = Duration::from_secs(120);
const INSTALL_TIMEOUT: Duration = Duration::from_secs(300);
const ROLLOUT_TIMEOUT: Duration = Duration::from_secs(900);

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long traffic runs before version 2 is deployed, and again after the rollout.
const STEADY_TRAFFIC_DURATION: Duration = Duration::from_secs(2);

/// Time that the balancer needs to notice a change: 200 ms for the agent-check, 500 ms for the
/// health check, and a margin because everything shares one machine.
const BALANCER_DELAY_MS: u64 = 1000;

struct DemoScenario<'a> {
    args: &'a Arguments,
    /// Number of services that may be down at once.
    cap: usize,
    processes: DemoProcesses,
    nodes: Vec<DemoNode>,
    frontend_port: u16,
    view: DemoView,
    output: OutputFormat,
    /// Bytes that the founder, which seeds the releases, has sent for version 1.
    first_seed_sent: Option<u64>,
}

pub(super) async fn run(
    args: &Arguments,
    cap: usize,
    output: OutputFormat,
) -> anyhow::Result<ExitCode> {
    let processes = DemoProcesses::new().context("a directory for the demo")?;
    let (nodes, frontend_port) = layout::allocate(processes.dir(), args.nodes)?;
    let (view, first_seed_sent) = (DemoView::new(output), None);
    let mut scenario =
        DemoScenario { args, cap, processes, nodes, frontend_port, view, output, first_seed_sent };
    scenario.make_trees().await?;
    scenario.start_founder().await?;
    scenario.join_other_nodes().await?;
    scenario.start_haproxy()?;
    scenario.install().await?;
    let summary = scenario.roll_out().await?;
    scenario.finish(&summary)
}

impl DemoScenario<'_> {
    fn tree_path(&self, version: &str) -> PathBuf {
        self.processes.dir().join(version)
    }

    /// Creates the trees of both versions. This writes many files, so it runs on a thread for
    /// blocking tasks.
    async fn make_trees(&self) -> anyhow::Result<()> {
        let (v1_tree, v2_tree) = (self.tree_path("v1"), self.tree_path("v2"));
        let (path, bad) = (self.args.path.clone(), self.args.bad);
        let program = self.processes.executable().to_owned();
        let make_task = tokio::task::spawn_blocking(move || -> std::io::Result<()> {
            match &path {
                Some(path) => tree::copy(path, &v1_tree)?,
                None => tree::generate(&v1_tree)?,
            }
            tree::copy(&v1_tree, &v2_tree)?;
            tree::change(&v2_tree)?;
            let service_config = |bad| tree::DemoServiceConfig {
                executable: &program,
                balancer_delay_ms: BALANCER_DELAY_MS,
                bad,
            };
            service_config(false).write(&v1_tree, "v1")?;
            service_config(bad).write(&v2_tree, "v2")
        });
        make_task.await?.context("the trees of the two versions")?;
        let (bytes, files) = self.size_of("v2")?;
        self.view.print_step(&format!("two versions of {files} files, {}", mib(bytes)));
        Ok(())
    }

    fn size_of(&self, version: &str) -> std::io::Result<(u64, usize)> {
        let files = tree::files(&self.tree_path(version))?;
        Ok((files.iter().map(|(_, bytes)| bytes).sum(), files.len()))
    }

    fn founder(&self) -> anyhow::Result<&DemoNode> {
        self.nodes.first().context("no nodes")
    }

    async fn start_founder(&mut self) -> anyhow::Result<()> {
        let founder = self.founder()?.clone();
        FileAccess::Private.create_new_directory(&founder.dir)?;
        let data_dir = founder.data_dir().display().to_string();
        self.baton(&["init", "demo", "--data-dir", &data_dir]).await.context("baton init")?;
        self.start_node(&founder, None)
    }

    /// Starts the other nodes with a token, and waits until the founder knows all of them.
    async fn join_other_nodes(&mut self) -> anyhow::Result<()> {
        let founder = self.founder()?.clone();
        // Only a running founder can issue a token.
        self.wait_for_members(&founder, 1).await?;
        let data_dir = founder.data_dir().display().to_string();
        let (uses, address) =
            (self.nodes.len().to_string(), format!("127.0.0.1:{}", founder.mesh_port));
        let socket = founder.socket_path().display().to_string();
        let args = ["token", "--data-dir", &data_dir, "--socket", &socket, "--uses", &uses];
        let args = [&args[..], &["--address", &address]].concat();
        let stdout = self.baton(&args).await.context("baton token")?;
        let token = stdout.split_whitespace().find(|word| word.starts_with("btn1."));
        let token = token.context("baton token printed no token")?;
        for node in self.nodes.clone().iter().skip(1) {
            FileAccess::Private.create_new_directory(&node.dir)?;
            let file = node.dir.join("token");
            write_secret(&file, token)?;
            self.start_node(node, Some(&file))?;
        }
        self.wait_for_members(&founder, self.nodes.len()).await?;
        let cap = self.args.max_unavailable();
        let args = [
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
        self.baton(&args).await.context("baton group set")?;
        self.view.print_step(&format!(
            "{} nodes are one mesh; at most {} down at once",
            self.nodes.len(),
            self.cap
        ));
        Ok(())
    }

    fn start_node(
        &mut self,
        node: &DemoNode,
        token: Option<&std::path::Path>,
    ) -> anyhow::Result<()> {
        let reads_haproxy = token.is_none() && find_haproxy().is_some();
        let haproxy = reads_haproxy.then(|| haproxy::socket(self.processes.dir()));
        FileAccess::Private
            .write(node.config_path(), node.config_text(token, haproxy.as_deref()))?;
        let mut command = self.processes.baton(&["daemon", "--config"]);
        command.arg(node.config_path());
        self.processes
            .start(command, &node.log_path())
            .with_context(|| format!("node {}", node.name))
    }

    async fn wait_for_members(&mut self, founder: &DemoNode, count: usize) -> anyhow::Result<()> {
        let socket = founder.socket_path().display().to_string();
        let started = Instant::now();
        let mut last_error = anyhow::anyhow!("nothing was heard");
        while started.elapsed() < JOIN_TIMEOUT {
            self.check_nodes()?;
            match self.baton(&["group", "list", "-o", "json", "--socket", &socket]).await {
                Ok(text) if count_nodes(&text) >= Some(count) => return Ok(()),
                Ok(text) => {
                    last_error = anyhow::anyhow!("{:?} nodes have joined", count_nodes(&text))
                }
                Err(error) => last_error = error,
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(last_error.context("the nodes did not become a mesh"))
    }

    /// Fails if a process has exited. For a node, the error includes the last lines of its log.
    fn check_nodes(&mut self) -> anyhow::Result<()> {
        let Some((process_index, status)) = self.processes.exited().into_iter().next() else {
            return Ok(());
        };
        let Some(node) = self.nodes.get(process_index) else {
            bail!("the load balancer ended: {status}")
        };
        let log = std::fs::read_to_string(node.log_path()).unwrap_or_default();
        let last_lines: Vec<_> = log.lines().rev().take(5).collect();
        bail!(
            "node {} ended: {status}\n{}",
            node.name,
            last_lines.into_iter().rev().collect::<Vec<_>>().join("\n")
        )
    }

    /// Installs version 1 on all nodes, where nothing has run before.
    async fn install(&mut self) -> anyhow::Result<()> {
        let started = Instant::now();
        self.view.print_step("installing version 1");
        let code = self.deploy("v1", INSTALL_TIMEOUT, |_| ()).await?;
        if code != Some(0) {
            bail!(
                "version 1 could not be installed (exit code {code:?}): {}",
                self.deploy_log_tail("v1")
            );
        }
        // Read the counter here. Later it would include data sent to nodes that have lost their
        // copy.
        self.first_seed_sent =
            transfers::query(self.founder()?, "v1").await.map(|it| it.bytes_sent);
        self.view
            .print_step(&format!("version 1 runs after {:.1} s", started.elapsed().as_secs_f64()));
        Ok(())
    }

    /// Deploys a version, and calls `on_poll` repeatedly while waiting. Returns the command's exit
    /// code.
    async fn deploy(
        &mut self,
        version: &str,
        timeout: Duration,
        mut on_poll: impl FnMut(&mut DemoView),
    ) -> anyhow::Result<Option<i32>> {
        let socket = self.founder()?.socket_path().display().to_string();
        let tree = self.tree_path(version).display().to_string();
        let args =
            ["deploy", &tree, "-g", "web", "--version", version, "-o", "json", "--socket", &socket];
        let log = FileAccess::Private.create_file(self.deploy_log_path(version))?;
        let mut command = self.processes.baton(&args);
        let mut child = command.stdout(log.try_clone()?).stderr(log).spawn()?;
        let started = Instant::now();
        loop {
            if let Some(status) = child.try_wait()? {
                return Ok(status.code());
            }
            if started.elapsed() > timeout {
                bail!(
                    "{version} was not done after {} s: {}",
                    timeout.as_secs(),
                    self.deploy_log_tail(version)
                );
            }
            self.check_nodes()?;
            on_poll(&mut self.view);
            sleep(POLL_INTERVAL).await;
        }
    }

    fn deploy_log_path(&self, version: &str) -> PathBuf {
        self.processes.dir().join(format!("deploy-{version}.log"))
    }

    fn deploy_log_tail(&self, version: &str) -> String {
        let text = std::fs::read_to_string(self.deploy_log_path(version)).unwrap_or_default();
        let last_lines: Vec<_> = text.lines().rev().take(5).collect();
        last_lines.into_iter().rev().collect::<Vec<_>>().join("\n")
    }

    async fn roll_out(&mut self) -> anyhow::Result<DemoSummary> {
        let prober = DemoProber::start(self.nodes.iter().map(|node| node.service_port).collect());
        self.wait_for_version(&prober, "v1").await?;
        let (balancer_target, balancer_name) = self.wait_for_balancer().await?;
        let traffic =
            DemoTraffic::start(&balancer_target, tree::request_paths(&self.tree_path("v1"))?).await;
        let load = &traffic.load;
        self.wait_for_requests(load).await?;
        let baseline = (Instant::now(), load.requests());
        prober.with_stats(super::probe_stats::ProbeStats::start_measurement);
        sleep(STEADY_TRAFFIC_DURATION).await;
        self.view.print_step("deploying version 2");
        let staging_timer = tokio::spawn(time_until_staged(self.nodes.clone(), Instant::now()));
        let code = self
            .deploy("v2", ROLLOUT_TIMEOUT, |view| {
                prober.with_stats(|stats| view.show(stats, &load.stats()));
            })
            .await?;
        let expected = if self.args.bad { Exit::RolledBack } else { Exit::Done } as i32;
        if code != Some(expected) {
            bail!(
                "baton deploy ended with {code:?}, not {expected}: {}",
                self.deploy_log_tail("v2")
            );
        }
        self.view.print_step("the rollout has ended");
        sleep(STEADY_TRAFFIC_DURATION).await;
        staging_timer.abort();
        let staging_time = staging_timer.await.ok().flatten();
        let requests_sent = load.requests();
        let rate = (requests_sent - baseline.1) as f64 / baseline.0.elapsed().as_secs_f64();
        let mut summary = self.summary().await?;
        summary.staging_time = staging_time;
        (summary.balancer, summary.rate, summary.requests_sent) =
            (balancer_name, rate, requests_sent);
        let LoadStats { failed, failures, .. } = load.stats();
        (summary.requests_failed, summary.failures) =
            (failed, failures.into_iter().take(FAILURES_SHOWN).collect());
        prober.with_stats(|stats| {
            (summary.rollout_time, summary.median_downtime) =
                (stats.rollout_duration(), stats.median_downtime());
            (summary.peak_down, summary.probes) = (stats.peak_down(), stats.probes());
            summary.on_expected_version = stats.count_on_version(&summary.expected_version);
        });
        Ok(summary)
    }

    async fn wait_for_version(&mut self, prober: &DemoProber, version: &str) -> anyhow::Result<()> {
        let started = Instant::now();
        while prober.with_stats(|stats| stats.count_on_version(version)) < self.nodes.len() {
            if started.elapsed() > JOIN_TIMEOUT {
                let failures = prober.with_stats(|stats| stats.failure_reasons()).join("; ");
                bail!(
                    "{}; not ready: {failures}",
                    prober.with_stats(|stats| view::version_counts(stats))
                );
            }
            self.check_nodes()?;
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Starts HAProxy, if it is installed.
    fn start_haproxy(&mut self) -> anyhow::Result<()> {
        let Some(program) = find_haproxy() else { return Ok(()) };
        let dir = self.processes.dir().to_owned();
        let file = dir.join("haproxy.cfg");
        FileAccess::Private.write(&file, haproxy::config(&self.nodes, self.frontend_port, &dir))?;
        let mut command = self.processes.command(&program);
        command.arg("-db").arg("-f").arg(file);
        self.processes.start(command, &dir.join("haproxy.log")).context("HAProxy")
    }

    /// Waits until HAProxy forwards requests, or uses the built-in balancer if HAProxy is not
    /// installed. Also returns the balancer's name for the summary.
    async fn wait_for_balancer(&mut self) -> anyhow::Result<(Arc<DemoBalancer>, &'static str)> {
        if find_haproxy().is_none() {
            self.view
                .print_step("no HAProxy is installed: a stand-in asks the agents and the checks");
            return Ok((DemoBalancer::direct(&self.nodes), "a stand-in for HAProxy"));
        }
        let started = Instant::now();
        while !load::responds_ok(self.frontend_port, "/VERSION", POLL_INTERVAL).await {
            self.check_nodes()?;
            if started.elapsed() > JOIN_TIMEOUT {
                bail!("HAProxy passes no request on");
            }
            sleep(POLL_INTERVAL).await;
        }
        self.view.print_step("requests go through HAProxy");
        Ok((DemoBalancer::proxy(self.frontend_port), "HAProxy"))
    }

    async fn wait_for_requests(&mut self, load: &LoadGenerator) -> anyhow::Result<()> {
        let started = Instant::now();
        while load.requests() < u64::from(load::REQUESTS_PER_SECOND) {
            if started.elapsed() > JOIN_TIMEOUT {
                bail!("no requests flow: {}", load.stats().failures.join("; "));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Collects the parts of the summary that come from files and nodes.
    async fn summary(&self) -> anyhow::Result<DemoSummary> {
        let (release_bytes, release_files) = self.size_of("v2")?;
        let mut node_transfers = Vec::new();
        for node in &self.nodes {
            node_transfers.push(transfers::query(node, "v2").await);
        }
        // A node with only part of the release would make the total look too small, so the total is
        // unknown in that case.
        let bytes_if_staged = |transfer: &Option<ReleaseTransferView>| {
            Some(transfer.as_ref().filter(|reported| reported.staged)?.bytes_received)
        };
        let received = node_transfers.iter().skip(1).map(bytes_if_staged).sum();
        let seed_sent =
            node_transfers.first().and_then(|reported| Some(reported.as_ref()?.bytes_sent));
        let version = if self.args.bad { "v1" } else { "v2" }.to_owned();
        Ok(DemoSummary {
            hosts: self.nodes.len(),
            release_bytes,
            release_files,
            first_bytes: self.size_of("v1")?.0,
            first_seed_sent: self.first_seed_sent,
            second_seed_sent: seed_sent,
            bytes_received: received,
            cap: self.cap,
            expected_version: version,
            bad: self.args.bad,
            rollback_reason: rollout_reason(&self.deploy_log_tail("v2")),
            ..DemoSummary::default()
        })
    }

    fn finish(mut self, summary: &DemoSummary) -> anyhow::Result<ExitCode> {
        self.view.close();
        let violations = summary.violations();
        match self.output {
            OutputFormat::Json => println!("{:#}", summary.to_json()),
            OutputFormat::Text => println!("\n{summary}"),
        }
        for violation in &violations {
            self.view.print_line(&format!("NOT HELD: {violation}"));
        }
        if self.args.keep {
            self.leave_running()?;
        } else {
            self.view.print_line("All of it is being ended and removed.");
        }
        Ok(match (violations.is_empty(), summary.bad) {
            (false, _) => ExitCode::FAILURE,
            (true, true) => Exit::RolledBack.into(),
            (true, false) => ExitCode::SUCCESS,
        })
    }

    /// Leaves the processes running, and prints commands to try on them.
    fn leave_running(self) -> anyhow::Result<()> {
        let socket = self.founder()?.socket_path();
        let (socket, program) =
            (socket.display(), self.processes.executable().display().to_string());
        let (dir, frontend_port) = (self.processes.dir().display().to_string(), self.frontend_port);
        self.view.print_line(&format!("All of it is left running in {dir}. Try:"));
        self.view.print_line(&format!("  {program} status --socket {socket}"));
        self.view.print_line(&format!("  {program} nodes --socket {socket}"));
        self.view.print_line(&format!(
            "  {program} deploy {dir}/v1 -g web --version v3 --socket {socket}"
        ));
        if find_haproxy().is_some() {
            self.view.print_line(&format!("  curl http://127.0.0.1:{frontend_port}/VERSION"));
        }
        self.view.print_line(&format!(
            "To end and remove it: {program} demo-reaper --dir {dir} </dev/null"
        ));
        self.processes.keep();
        Ok(())
    }

    /// Runs a `baton` command to completion, and returns its standard output.
    async fn baton(&self, args: &[&str]) -> anyhow::Result<String> {
        let command = self.processes.baton(args);
        stdout_of(&tokio::task::spawn_blocking(move || run_captured(command)).await??)
    }
}

fn run_captured(mut command: Command) -> std::io::Result<Output> {
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).output()
}

/// Returns the reason for the result of a rollout, from the last line of `baton deploy -o json`.
fn rollout_reason(log: &str) -> Option<String> {
    serde_json::from_slice::<RolloutView>(log.lines().last()?.as_bytes()).ok()?.reason
}

/// Waits until all nodes have all of version 2, and returns how long that took.
async fn time_until_staged(nodes: Vec<DemoNode>, started: Instant) -> Option<Duration> {
    for node in &nodes {
        while !transfers::query(node, "v2").await.is_some_and(|transfer| transfer.staged) {
            sleep(POLL_INTERVAL).await;
        }
    }
    Some(started.elapsed())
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
