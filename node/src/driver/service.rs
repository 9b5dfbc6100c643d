//! Task of one instance on this host, between the node and the service's supervisor.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use baton_protocol::agent::controller::{Balance, ServiceAction};
use baton_protocol::agent::service::ServiceEvent;
use baton_protocol::artifact::service::{Probe, Run};
use baton_protocol::failpoint::{self, Failpoint};
use baton_protocol::fleet::canary::Weight;
use baton_protocol::id::{GroupName, ReleaseId};
use baton_protocol::slot::InstanceName;
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, sleep_until, timeout};

use super::hooks::Hooks;
use super::launch::{Audience, Launch, Launcher};
use super::settings::{SETTINGS_FILE, Settings, SettingsKey};
use super::shutdown::Shutdown;
use super::supervisor::{ProcessState, Supervisor};
use crate::config::Hook;
use crate::runtime::agent_check::{AgentCheck, AgentState};
use crate::runtime::probe::probe;
use crate::runtime::shim::message::Start;
use crate::runtime::{drain, memory};
use crate::store::{Store, StoreError};

/// Pause between two counts of connections while a service drains.
const COUNT_EVERY: Duration = Duration::from_millis(100);

/// Least time that a balancer gets, at the machine's shutdown, to see that the service goes: HAProxy asks an
/// agent every 2 s by default. A longer `balancer_delay` wins.
const BALANCER_SEES_WITHIN: Duration = Duration::from_secs(3);

/// Time for the hook at the machine's shutdown. The drain and the stop must still fit into systemd's 90 s.
const SHUTDOWN_HOOK_WITHIN: Duration = Duration::from_secs(10);

/// Pause between two comparisons of the settings with those that the service was started with.
const COMPARE_EVERY: Duration = Duration::from_secs(10);

/// Resources to run one service.
pub(super) struct Setup {
    pub(super) group: GroupName,
    pub(super) dir: PathBuf,
    pub(super) launcher: Launcher,
    pub(super) hooks: Hooks,
    pub(super) settings_key: SettingsKey,
    pub(super) agent_check: Option<Arc<AgentCheck>>,
    pub(super) shutdown: Shutdown,
    pub(super) tell: mpsc::Sender<(InstanceName, ServiceEvent)>,
}

struct Service<S> {
    setup: Setup,
    supervisor: S,
    running: Option<Launch>,
    /// Settings that the service was started with.
    started_with: Settings,
    /// Names of the changed settings that were reported last.
    changed: Option<String>,
    /// How the process has ended since the service was last ready. This says more than the probes that fail.
    crash: Option<String>,
    /// Whether the service has been ready since the daemon last started it.
    has_arrived: bool,
    warm_up: WarmUp,
    counting: bool,
    probing: bool,
    /// Whether the service has passed a probe since the daemon started.
    was_ready: bool,
    /// Last instruction for the balancer.
    balance: Option<Balance>,
    weight: Weight,
    probed: mpsc::Sender<(ReleaseId, Result<(), String>)>,
}

/// Time that an instance needs before it accepts connections. On a shared socket, the other instance answers all probes until
/// then.
#[derive(Clone, Copy)]
enum WarmUp {
    None,
    /// The trial of the instance has started at this time.
    Measuring(Instant),
    Measured(Duration),
    /// Probes prove nothing before this time.
    Until(Instant),
}

/// Starts the task of one service. It first reports what is running.
pub(super) fn start<S: Supervisor>(
    setup: Setup,
    supervisor: S,
) -> mpsc::UnboundedSender<ServiceAction> {
    // The queue stays short: the service controller waits for the result of `Start` and `Stop`, sends few other
    // actions, and takes no further step without an answer.
    let (actions, taken) = mpsc::unbounded_channel();
    let tasks = setup.shutdown.services.clone();
    tasks.spawn(run(setup, supervisor, taken));
    actions
}

async fn run<S: Supervisor>(
    setup: Setup,
    supervisor: S,
    mut actions: mpsc::UnboundedReceiver<ServiceAction>,
) {
    let (probed, mut answers) = mpsc::channel(1);
    let mut service = Service {
        setup,
        supervisor,
        running: None,
        started_with: Settings::default(),
        changed: None,
        crash: None,
        has_arrived: true,
        warm_up: WarmUp::None,
        counting: false,
        probing: false,
        was_ready: false,
        balance: None,
        weight: Weight::FULL,
        probed,
    };
    let (ended, shutdown) = (service.setup.tell.clone(), service.setup.shutdown.begun.clone());
    tokio::select! {
        () = service.find() => {}
        () = ended.closed() => return,
        () = shutdown.cancelled() => return,
    }
    let mut probe_at = Instant::now();
    let mut counts = interval(COUNT_EVERY);
    counts.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut comparisons = interval(COMPARE_EVERY);
    comparisons.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            () = shutdown.cancelled() => return service.shut_down().await,
            action = actions.recv() => match action {
                Some(action) => service.act(action).await,
                None => return,
            },
            state = service.supervisor.change() => service.take_change(state).await,
            Some((release, answer)) = answers.recv() => service.take_answer(release, answer).await,
            () = sleep_until(probe_at) => {
                probe_at = Instant::now() + service.ask();
            }
            _ = counts.tick(), if service.counting => service.count().await,
            _ = comparisons.tick() => { service.compare_settings().await; service.check_memory().await; }
        }
    }
}

impl<S: Supervisor> Service<S> {
    async fn tell(&self, event: ServiceEvent) {
        let _ = self.setup.tell.send((self.setup.launcher.instance(), event)).await;
    }

    /// Looks for a service that runs already, for example since an earlier daemon.
    async fn find(&mut self) {
        let event = match self.supervisor.find().await {
            ProcessState::Running(release) => ServiceEvent::Found { running: Some(release) },
            ProcessState::GivenUp(reason) => ServiceEvent::GivenUp { reason },
            ProcessState::SwitchedOff(reason) => ServiceEvent::SwitchedOff { reason },
            ProcessState::Ended(_) | ProcessState::Restarting(_) => {
                ServiceEvent::Found { running: None }
            }
        };
        if let ServiceEvent::Found { running: Some(release) } = event {
            self.found(release);
            match Settings::load(&self.settings_file()) {
                Some(settings) => self.started_with = settings,
                None => self.record_settings().await,
            }
        }
        self.tell(event).await;
    }

    /// Records that a process of `release` runs which the daemon has not started.
    fn found(&mut self, release: ReleaseId) {
        let is_trial = matches!(self.warm_up, WarmUp::Measuring(_) | WarmUp::Measured(_));
        match self
            .setup
            .launcher
            .load_for(release, if is_trial { Audience::Probes } else { Audience::Users })
        {
            Ok(launch) => self.running = Some(launch),
            Err(error) => tracing::error!(group = %self.setup.group, %error, "what runs"),
        }
    }

    /// Returns the file with the settings that the service was started with.
    fn settings_file(&self) -> PathBuf {
        self.setup.dir.join(SETTINGS_FILE)
    }

    /// Returns the settings with which the service would be started now; `None` if they cannot be found out.
    async fn present_settings(&mut self) -> Option<Settings> {
        let files = self.supervisor.settings_files().await?;
        let run = &self.running.as_ref()?.spec.run;
        Some(Settings::now(&self.setup.settings_key, run, &files))
    }

    /// Records the present settings as those that the service was started with.
    async fn record_settings(&mut self) {
        let Some(settings) = self.present_settings().await else { return };
        if let Err(error) = settings.store(&self.settings_file()) {
            tracing::warn!(group = %self.setup.group, %error, "a changed configuration will not be seen");
        }
        (self.started_with, self.changed) = (settings, None);
    }

    /// Reports which settings have changed since the service was started.
    async fn compare_settings(&mut self) {
        let Some(settings) = self.present_settings().await else { return };
        let changed = settings.changed_since(&self.started_with);
        if changed != self.changed {
            self.changed.clone_from(&changed);
            self.tell(ServiceEvent::Outdated(changed)).await;
        }
    }

    /// Reports whether a second instance would lack memory.
    async fn check_memory(&self) {
        let Some(process) = self.setup.launcher.config.second.and(self.supervisor.process()) else {
            return;
        };
        if let Ok(shortage) = tokio::task::spawn_blocking(move || memory::shortage(process)).await {
            self.tell(ServiceEvent::Memory(shortage)).await;
        }
    }

    async fn act(&mut self, action: ServiceAction) {
        match action {
            ServiceAction::Start { release } => {
                let started = self.begin(release, Audience::Users).await;
                self.tell_start(release, started).await;
            }
            ServiceAction::Prepare { release } => {
                let started = self.prepare(release).await;
                self.tell_start(release, started).await;
            }
            ServiceAction::Stop => self.stop().await,
            ServiceAction::Retire => self.retire().await,
            ServiceAction::ShareAssets { old, new } => self.share_assets(old, new),
            ServiceAction::Balance(balance) => {
                if balance == Balance::Up {
                    self.become_current().await;
                }
                self.balance = Some(balance);
                self.tell_balancer();
            }
            ServiceAction::SetWeight(weight) => {
                self.weight = weight;
                self.tell_balancer();
            }
            ServiceAction::RunHook(hook) => self.start_hook(hook.into()),
            ServiceAction::WatchConnections(on) => self.counting = on,
        }
    }

    /// Runs a hook in the background, so that the probes go on.
    fn start_hook(&self, hook: Hook) {
        let run = self.setup.hooks.run(hook, self.running.as_ref());
        self.tell_later(async { ServiceEvent::HookEnded(run.await) });
    }

    fn share_assets(&self, old: ReleaseId, new: ReleaseId) {
        let shared = self.with_store(move |store| store.share_assets(old, new));
        self.tell_later(async move { ServiceEvent::AssetsShared(new, shared.await) });
    }

    fn tell_later(&self, event: impl Future<Output = ServiceEvent> + Send + 'static) {
        let (tell, instance) = (self.setup.tell.clone(), self.setup.launcher.instance());
        tokio::spawn(async move { tell.send((instance, event.await)).await });
    }

    /// Changes the store on a thread that may block.
    fn with_store<F>(&self, change: F) -> impl Future<Output = Result<(), String>> + use<S, F>
    where
        F: FnOnce(&Store) -> Result<(), StoreError> + Send + 'static,
    {
        let store = Arc::clone(&self.setup.launcher.store);
        let changed = tokio::task::spawn_blocking(move || change(&store));
        async { changed.await.map_err(|it| it.to_string())?.map_err(|it| it.to_string()) }
    }

    /// Points the group's link at the release of this slot, if that has a link of its own.
    async fn become_current(&self) {
        let Some(running) = self.setup.launcher.config.second.and(self.running.as_ref()) else {
            return;
        };
        let (group, release) = (self.setup.group.clone(), running.release);
        if let Err(error) =
            self.with_store(move |store| store.set_current(group.as_str(), release)).await
        {
            tracing::error!(group = %self.setup.group, error, "the link to the current release");
        }
    }

    async fn tell_start(&self, release: ReleaseId, started: Result<(), String>) {
        self.tell(match started {
            Ok(()) => ServiceEvent::Started { release },
            Err(reason) => ServiceEvent::StartFailed { release, reason },
        })
        .await;
    }

    async fn prepare(&mut self, release: ReleaseId) -> Result<(), String> {
        self.setup.launcher.check_probe(release)?;
        self.begin(
            release,
            self.setup.launcher.socket().map_or(Audience::Users, |_| Audience::Probes),
        )
        .await
    }

    async fn begin(&mut self, release: ReleaseId, audience: Audience) -> Result<(), String> {
        failpoint::reach(Failpoint::StartRecorded);
        let launch = self.setup.launcher.load_for(release, audience)?;
        if self.setup.launcher.socket().is_some()
            && matches!(launch.spec.ready.probe, Probe::Tcp(_))
        {
            return Err("systemd accepts every connection to a socket, so [ready] in baton.toml needs http or command".to_owned());
        }
        self.setup.hooks.run(Hook::BeforeStart, Some(&launch)).await?;
        let link = self.setup.launcher.link();
        self.with_store(move |store| store.set_current(&link, release)).await?;
        failpoint::reach(Failpoint::CurrentMoved);
        let start = Start {
            release,
            version: launch.version.clone(),
            group: self.setup.group.clone(),
            tree: launch.tree.clone(),
            command: launch.spec.run.command.clone(),
            env: launch.spec.run.env.clone(),
        };
        let started = self.supervisor.start(&start, audience).await;
        self.warm_up = match (audience, self.warm_up) {
            (Audience::Probes, _) => WarmUp::Measuring(Instant::now()),
            (Audience::Users, WarmUp::Measured(time)) => WarmUp::Until(Instant::now() + time),
            (Audience::Users, _) => WarmUp::None,
        };
        started?;
        (self.running, self.crash, self.has_arrived) = (Some(launch), None, false);
        self.record_settings().await;
        if self.balance == Some(Balance::Up) {
            self.become_current().await;
        }
        failpoint::reach(Failpoint::Started);
        Ok(())
    }

    async fn stop(&mut self) {
        let by_default = Run::by_unit();
        let run = self.running.as_ref().map_or(&by_default, |running| &running.spec.run);
        failpoint::reach(Failpoint::Drained);
        let reason = self.supervisor.stop(run).await;
        failpoint::reach(Failpoint::Stopped);
        self.ended(reason).await;
    }

    async fn retire(&mut self) {
        let run = self.running.take().map_or_else(Run::by_unit, |running| running.spec.run);
        failpoint::reach(Failpoint::Drained);
        self.supervisor.retire(&run).await;
        failpoint::reach(Failpoint::Stopped);
        (self.balance, self.warm_up) = (None, WarmUp::None);
        let link = self.setup.launcher.link();
        if let Err(error) = self.with_store(move |store| store.remove_current(&link)).await {
            tracing::warn!(group = %self.setup.group, error, "the release of a retired instance stays on the disk");
        }
        self.tell(ServiceEvent::Retired).await;
    }

    /// Drains and stops the service because the machine shuts down. Reports that the service is not ready, but
    /// not that it has ended, because an end would count against its release.
    async fn shut_down(&mut self) {
        let Some(running) = &self.running else { return };
        let (group, drain) = (&self.setup.group, &running.spec.drain);
        tracing::info!(%group, "the machine shuts down: draining and stopping the service");
        self.tell(ServiceEvent::Probed(Err("the server is shutting down".to_owned()))).await;
        let mut delay = drain.balancer_delay;
        if let Some(agent_check) = &self.setup.agent_check {
            agent_check.set(self.setup.launcher.balanced_as(), AgentState::DownDrain);
            delay = delay.max(BALANCER_SEES_WITHIN);
        }
        let hook = self.setup.hooks.run(Hook::BeforeDrain, Some(running));
        if timeout(SHUTDOWN_HOOK_WITHIN, hook).await.is_err() {
            tracing::warn!(%group, "the hook before_drain has not ended within {SHUTDOWN_HOOK_WITHIN:?}");
        }
        sleep(delay).await;
        if timeout(drain.timeout, self.all_answered()).await.is_err() {
            tracing::warn!(%group, "requests are not answered within {:?}", drain.timeout);
        }
        self.supervisor.shut_down(&running.spec.run).await;
    }

    /// Returns when no request waits for an answer any more, or when that cannot be found out.
    async fn all_answered(&self) {
        while self.connections(drain::unanswered).await.is_some_and(|count| count > 0) {
            sleep(COUNT_EVERY).await;
        }
    }

    async fn ended(&mut self, reason: String) {
        self.running = None;
        self.tell(ServiceEvent::Exited { reason }).await;
    }

    async fn take_change(&mut self, state: ProcessState) {
        match state {
            ProcessState::Running(release) => {
                self.found(release);
                self.record_settings().await;
                self.tell(ServiceEvent::Started { release }).await;
            }
            ProcessState::Ended(reason) => self.ended(reason.unwrap_or_default()).await,
            // A release that dies before it was ever ready has failed, however often the supervisor starts it.
            ProcessState::Restarting(reason) if !self.has_arrived => self.ended(reason).await,
            ProcessState::Restarting(reason) => {
                self.crash = Some(reason.clone());
                self.tell(ServiceEvent::Probed(Err(reason))).await;
            }
            ProcessState::GivenUp(reason) => {
                self.running = None;
                self.tell(ServiceEvent::GivenUp { reason }).await;
            }
            ProcessState::SwitchedOff(reason) => {
                self.running = None;
                self.tell(ServiceEvent::SwitchedOff { reason }).await;
            }
        }
    }

    /// Tells the balancer the new state. `Up` waits for the first successful probe: a daemon that has just
    /// started, perhaps together with its machine, does not know yet whether the service works.
    fn tell_balancer(&self) {
        let Some(balance) = self.balance.clone() else { return };
        let drains = balance == Balance::Drain;
        let state = match balance {
            Balance::Up if !self.was_ready => return,
            Balance::Up => AgentState::Up { weight_percent: self.weight.0 },
            Balance::Drain => AgentState::Drain,
            Balance::Out => AgentState::DownDrain,
            Balance::Idle => AgentState::Idle,
            Balance::Down { reason } => AgentState::Down { reason },
        };
        if let Some(agent_check) = &self.setup.agent_check {
            agent_check.set(self.setup.launcher.balanced_as(), state);
        }
        if drains {
            failpoint::reach(Failpoint::Draining);
        }
    }

    /// Probes the service in the background. Returns the pause before the next probe.
    fn ask(&mut self) -> Duration {
        let Some(running) = &self.running else { return COUNT_EVERY };
        let ready = &running.spec.ready;
        if !self.probing {
            self.probing = true;
            let (what, tree): (Probe, _) = (ready.probe.clone(), running.tree.clone());
            let (within, release) = (ready.timeout, running.release);
            let answers = self.probed.clone();
            let user = match what {
                Probe::Command(_) => self.supervisor.process_user(),
                Probe::Http(_) | Probe::Tcp(_) => Ok(None),
            };
            tokio::spawn(async move {
                let answer = match user {
                    Ok(user) => probe(&what, &tree, user, within).await,
                    Err(reason) => Err(reason),
                };
                let _ = answers.send((release, answer)).await;
            });
        }
        ready.interval
    }

    async fn take_answer(&mut self, release: ReleaseId, answer: Result<(), String>) {
        self.probing = false;
        let is_early = matches!(self.warm_up, WarmUp::Until(until) if Instant::now() < until);
        if !is_early && self.running.as_ref().is_some_and(|running| running.release == release) {
            if answer.is_ok() {
                self.passed_probe();
            }
            let answer = answer.map_err(|seen| self.crash.clone().unwrap_or(seen));
            self.tell(ServiceEvent::Probed(answer)).await;
        }
    }

    fn passed_probe(&mut self) {
        (self.has_arrived, self.crash) = (true, None);
        if let WarmUp::Measuring(since) = self.warm_up {
            self.warm_up = WarmUp::Measured(since.elapsed());
        }
        if !std::mem::replace(&mut self.was_ready, true) {
            self.tell_balancer();
        }
    }

    async fn count(&self) {
        if let Some(count) = self.connections(drain::established).await {
            self.tell(ServiceEvent::Connections(count)).await;
        }
    }

    /// Returns the number of connections to the service by `count`; `None` if they cannot be counted.
    async fn connections(&self, count: fn(SocketAddr) -> io::Result<usize>) -> Option<u32> {
        let listen = self.running.as_ref()?.listen?;
        let counted = tokio::task::spawn_blocking(move || count(listen)).await;
        match counted.unwrap_or_else(|panic| Err(io::Error::other(panic))) {
            Ok(count) => Some(u32::try_from(count).unwrap_or(u32::MAX)),
            Err(error) => {
                tracing::warn!(%error, "counting connections");
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::driver::supervisor::shim::ShimSupervisor;
    use crate::runtime::exec::ShimProgram;
    use crate::store::Store;

    #[tokio::test]
    async fn nothing_is_said_of_a_service_whose_shim_cannot_be_asked() {
        let dir = tempfile::tempdir().unwrap();
        let (tell, mut told) = mpsc::channel(8);
        let group: GroupName = "web".parse().unwrap();
        let program = ShimProgram { program: dir.path().join("no-such-shim"), options: Vec::new() };
        let shim = ShimSupervisor::new(group.clone(), dir.path().join("run"), program);
        let unit = crate::config::UnitConfig::adopted("web.service", "/srv/web", &[]).unwrap();
        let config = crate::config::GroupConfig {
            vars: BTreeMap::new(),
            unit,
            hooks: Default::default(),
            second: None,
        };
        let launcher = Launcher {
            group: group.clone(),
            slot: Default::default(),
            config,
            store: Arc::new(Store::open(&dir.path().join("data")).unwrap()),
        };
        let setup = Setup {
            group: group.clone(),
            dir: dir.path().join("run"),
            hooks: Hooks::new(&launcher, "web1".parse().unwrap()),
            launcher,
            settings_key: [0; 32],
            agent_check: None,
            shutdown: Shutdown::default(),
            tell,
        };
        let _actions = start(setup, shim);
        let said = timeout(Duration::from_secs(1), told.recv()).await;
        assert!(said.is_err(), "{said:?}");
    }
}
