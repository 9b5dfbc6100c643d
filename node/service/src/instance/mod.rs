//! Task of one instance on this host, between the node and the service's supervisor.

mod arrivals;
mod changes;
mod port;
mod probes;
mod requests;
mod traffic;
mod visits;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use baton_base::collect::CollectTree as _;
use baton_base::failpoint::{self, Failpoint};
use baton_base::id::{GroupName, ReleaseId, RevisionId};
use baton_base::time;
use baton_rollout::agent::controller::{BalancerInstruction, ServiceAction};
use baton_rollout::agent::port_owner::PortCheck;
use baton_rollout::agent::service::ProbeFailure;
use baton_rollout::agent::service::ServiceEvent;
use baton_rollout::agent::warm_up::WarmUp;
use baton_rollout::cluster::canary::Weight;
use baton_rollout::slot::InstanceName;
use baton_spec::service::{ProcessSpec, ReadinessProbe};
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};

use super::boot;
use super::container::User;
use super::hooks::Hooks;
use super::launch::{Audience, Launch, Launcher};
use super::leaving::Leaving;
use super::offer::started_with;
use super::settings::{Settings, SettingsKey};
use super::shim::message::Start;
use super::shutdown::Shutdown;
use super::supervisor::{ProcessState, Supervisor, blocking};
use crate::agent_check::AgentCheck;
use arrivals::Arrivals;
use baton_files::error::StoreError;
use baton_host::config::Hook;
use baton_host::store::Store;

/// Pause between two counts of connections while a service drains.
const COUNT_EVERY: Duration = Duration::from_millis(100);

/// Pause between two comparisons of the settings with those that the service was started with.
const COMPARE_EVERY: Duration = Duration::from_secs(10);

/// Resources to run one service.
pub struct Setup {
    pub(crate) group: GroupName,
    pub(crate) dir: PathBuf,
    pub(crate) launcher: Launcher,
    pub(crate) hooks: Hooks,
    pub(crate) settings_key: SettingsKey,
    pub(crate) agent_check: Option<Arc<AgentCheck>>,
    pub(crate) shutdown: Shutdown,
    pub(crate) tell: mpsc::Sender<(InstanceName, ServiceEvent)>,
}

struct Service<S> {
    setup: Setup,
    supervisor: S,
    running: Option<Launch>,
    /// Settings that the service was started with; `None` if they could not be read yet.
    started_with: Option<Settings>,
    /// Names of the changed settings that were reported last.
    changed: Option<String>,
    /// Names of the group's settings that were last reported as overridden.
    overrides: Vec<String>,
    /// Revision of the group's settings that was reported last.
    revision: RevisionId,
    /// How the process has ended since the service was last ready. This says more than the probes that fail.
    crash: Option<String>,
    /// Whether the service has been ready since the daemon last started it.
    has_arrived: bool,
    /// Whether an interrupted `baton unadopt` was reported last.
    is_half_given_back: bool,
    warm_up: WarmUp,
    port: PortCheck,
    /// Start of this task.
    began: Instant,
    /// Connections of the service, while they are counted.
    arrivals: Option<Arrivals>,
    probing: bool,
    prober: crate::probe::domain::Prober,
    /// Whether the service has passed a probe since the daemon started, or since it was last out of use.
    was_ready: bool,
    /// Last word to the node on whether balancers check only the whole server.
    is_checked_as_whole: bool,
    probe_at: Instant,
    /// Time of a start by the daemon, while the service is probed more often than its release says.
    awaited_since: Option<Instant>,
    /// Last instruction for the balancer.
    balance: Option<BalancerInstruction>,
    weight: Weight,
    /// Whether this is the only slot, or the active one of two.
    is_active: bool,
    probed: mpsc::Sender<(ReleaseId, Result<(), ProbeFailure>)>,
}

/// Starts the task of one service. It first reports what is running.
pub fn start<S: Supervisor>(setup: Setup, supervisor: S) -> Instance {
    // The queue stays short: the service controller waits for the result of `Start` and `Stop`, sends few other
    // actions, and takes no further step without an answer.
    let (actions, taken) = mpsc::unbounded_channel();
    let tasks = setup.shutdown.services.clone();
    Instance { actions, task: tasks.spawn(run(setup, supervisor, taken)) }
}

/// Task of one service, which ends when this is dropped.
pub struct Instance {
    /// Actions for the task to carry out.
    pub actions: mpsc::UnboundedSender<ServiceAction>,
    task: tokio::task::JoinHandle<()>,
}

impl Instance {
    /// Ends the task in whatever step it is, as the death of the daemon would. The service goes on.
    pub async fn end(self) {
        self.task.abort();
        let _ = self.task.await;
    }
}

async fn run<S: Supervisor>(
    setup: Setup,
    supervisor: S,
    mut actions: mpsc::UnboundedReceiver<ServiceAction>,
) {
    let (probed, mut answers) = mpsc::channel(1);
    let mut service = Service {
        is_active: setup.launcher.config.second.is_none(),
        setup,
        supervisor,
        running: None,
        started_with: None,
        changed: None,
        overrides: Vec::new(),
        revision: RevisionId::default(),
        crash: None,
        has_arrived: true,
        is_half_given_back: false,
        warm_up: WarmUp::default(),
        port: PortCheck::default(),
        began: Instant::now(),
        arrivals: None,
        probing: false,
        prober: Default::default(),
        was_ready: false,
        is_checked_as_whole: false,
        probe_at: Instant::now(),
        awaited_since: None,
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
    let mut counts = interval(COUNT_EVERY);
    counts.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut comparisons = interval(COMPARE_EVERY);
    comparisons.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut offers = service.setup.launcher.offer.changes();
    loop {
        service.tell_release();
        tokio::select! {
            () = shutdown.cancelled() => return service.shut_down().await,
            action = actions.recv() => match action {
                Some(action) => service.act(action).await,
                None => return,
            },
            state = service.supervisor.change() => service.take_change(state).await,
            Some((release, answer)) = answers.recv() => service.take_answer(release, answer).await,
            () = sleep_until(service.probe_at) => {
                service.probe_at = Instant::now() + service.ask();
            }
            _ = counts.tick(), if service.arrivals.is_some() => service.count().await,
            Ok(()) = offers.changed() => { service.compare_settings().await; service.keep_site().await; }
            _ = comparisons.tick() => { service.compare_settings().await; service.check_overrides().await; service.check_memory().await; service.check_leaving().await; service.keep_site().await; }
        }
    }
}

impl<S: Supervisor> Service<S> {
    /// Returns the time by a clock that stands still while the machine sleeps, as the service does.
    fn awake_time(&self) -> time::Instant {
        time::Instant::ZERO.after(self.began.elapsed())
    }

    /// Returns the clients that can reach the present process.
    fn audience(&self) -> Audience {
        if self.warm_up.is_trial() { Audience::Probes } else { Audience::Users }
    }

    async fn tell(&self, event: ServiceEvent) {
        let _ = self.setup.tell.send((self.setup.launcher.instance(), event)).await;
    }

    /// Looks for a service that runs already, for example since an earlier daemon.
    async fn find(&mut self) {
        // At boot, the unit waits until the node knows from this whether it is stale.
        self.tell_revision(started_with(&self.setup.dir)).await;
        let event = match self.supervisor.find().await {
            ProcessState::Running(release) => ServiceEvent::Found { running: Some(release) },
            ProcessState::GivenUp(reason) => ServiceEvent::GivenUp { reason },
            ProcessState::SwitchedOff(reason) => ServiceEvent::SwitchedOff { reason },
            ProcessState::Ended(_) | ProcessState::Restarting(_) | ProcessState::Crashed(_) => {
                ServiceEvent::Found { running: None }
            }
        };
        if let ServiceEvent::Found { running: Some(release) } = event {
            self.found(release);
            self.started_with = Settings::load(&self.settings_file());
            if self.started_with.is_none() {
                self.record_settings().await;
            }
        }
        self.tell(event).await;
    }

    /// Records that a process of `release` runs which the daemon has not started.
    fn found(&mut self, release: ReleaseId) {
        if !self.port.is_due() {
            self.port = PortCheck::WarnOnly;
        }
        match self.setup.launcher.load_for(release, self.audience()) {
            Ok(launch) => self.running = Some(launch),
            Err(error) => {
                tracing::error!(group = %self.setup.group, %error, "the running release cannot be read")
            }
        }
    }

    async fn act(&mut self, action: ServiceAction) {
        match action {
            ServiceAction::Start { release } | ServiceAction::Prepare { release } => {
                let revision = self.setup.launcher.offer.of(release).id;
                let started = match self.forget_revision(revision) {
                    Ok(()) if action == (ServiceAction::Start { release }) => {
                        self.begin(release, Audience::Users).await
                    }
                    Ok(()) => self.prepare(release).await,
                    failed => failed,
                };
                self.settle_revision(release, revision, started.is_ok()).await;
                self.tell_start(release, started).await;
            }
            ServiceAction::Stop => self.stop().await,
            ServiceAction::Retire => self.retire().await,
            ServiceAction::ShareAssets { old, new } => self.share_assets(old, new).await,
            ServiceAction::CopyAhead { release } => self.copy_ahead(release),
            ServiceAction::Balance(balance) => {
                // Maintenance may have restarted the service since its last probe.
                if self.balance == Some(BalancerInstruction::Out) {
                    (self.was_ready, self.probe_at) = (false, Instant::now());
                }
                self.balance = Some(balance);
                self.become_current().await;
                self.tell_balancer();
            }
            ServiceAction::SetWeight(weight) => {
                self.weight = weight;
                self.tell_balancer();
            }
            ServiceAction::SetActive(is_active) => {
                self.is_active = is_active;
                self.become_current().await;
            }
            ServiceAction::Visit(order) => self.start_visit(order),
            ServiceAction::RunHook(hook) => self.start_hook(hook.into()),
            ServiceAction::WatchConnections(on) => self.arrivals = on.then(Arrivals::default),
        }
    }

    /// Runs a hook in the background, so that the probes go on.
    fn start_hook(&self, hook: Hook) {
        let run = self.setup.hooks.run(hook, self.running.as_ref());
        self.tell_later(async { ServiceEvent::HookEnded(run.await) });
    }

    async fn share_assets(&self, old: ReleaseId, new: ReleaseId) {
        let shared = self.with_store(move |store| store.share_assets(old, new));
        // A view is a copy, and gets the new files only when it is made again. No switch may come in between.
        if let Some(running) =
            self.running.as_ref().filter(|_| self.setup.launcher.directory().has_views())
        {
            let shared = match shared.await {
                Ok(grown) if grown.contains(&running.release) && self.is_active => {
                    self.show(running, true).await
                }
                shared => shared.map(drop),
            };
            return self.tell(ServiceEvent::AssetsShared(new, shared)).await;
        }
        self.tell_later(async move { ServiceEvent::AssetsShared(new, shared.await.map(drop)) });
    }

    /// Drafts the view of a release in the background, so that the probes go on.
    fn copy_ahead(&self, release: ReleaseId) {
        if Leaving::has_begun(&self.setup.dir) {
            return;
        }
        let launcher = self.setup.launcher.clone();
        tokio::task::spawn_blocking(move || {
            if let Err(error) = launcher.copy_ahead(release) {
                tracing::warn!(group = %launcher.group, error, "the release is not copied ahead, so its start takes longer");
            }
        });
    }

    fn tell_later(&self, event: impl Future<Output = ServiceEvent> + Send + 'static) {
        let (tell, instance) = (self.setup.tell.clone(), self.setup.launcher.instance());
        tokio::spawn(async move { tell.send((instance, event.await)).await });
    }

    /// Changes the store on a thread that may block.
    fn with_store<T: Send + 'static, F>(
        &self,
        change: F,
    ) -> impl Future<Output = Result<T, String>> + use<S, T, F>
    where
        F: FnOnce(&Store) -> Result<T, StoreError> + Send + 'static,
    {
        let store = Arc::clone(&self.setup.launcher.store);
        let changed = tokio::task::spawn_blocking(move || change(&store));
        async { changed.await.map_err(|it| it.to_string())?.map_err(|it| it.to_string()) }
    }

    fn is_in_use(&self) -> bool {
        self.is_active && self.balance == Some(BalancerInstruction::Up)
    }

    /// Makes the group's directory and its link lead to the release of this slot, if the slot is in use.
    async fn become_current(&self) {
        let Some(running) = self.running.as_ref().filter(|_| self.is_in_use()) else { return };
        if let Err(error) = self.show(running, false).await {
            tracing::error!(group = %self.setup.group, error, "the group's directory does not show the release in service");
        }
        // The only slot has no link of its own.
        if self.setup.launcher.config.second.is_none() {
            return;
        }
        let (group, release) = (self.setup.group.clone(), running.release);
        if let Err(error) =
            self.with_store(move |store| store.set_current(group.as_str(), release)).await
        {
            tracing::error!(group = %self.setup.group, error, "the link to the current release cannot be changed");
        }
    }

    /// Shows a release to the other programs of the server. With `anew`, also if they see it already.
    async fn show(&self, launch: &Launch, anew: bool) -> Result<(), String> {
        let work = self.setup.launcher.showing(launch, anew);
        let Some(work) = work.filter(|_| !Leaving::has_begun(&self.setup.dir)) else {
            return Ok(());
        };
        let shown = tokio::task::spawn_blocking(work).await.map_err(|it| it.to_string())?;
        self.tell_notes().await;
        shown
    }

    async fn tell_notes(&self) {
        for note in self.setup.launcher.notes.take() {
            self.tell(ServiceEvent::Note(note)).await;
        }
    }

    async fn tell_start(&mut self, release: ReleaseId, started: Result<(), String>) {
        self.check_overrides().await;
        self.tell_notes().await;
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
        self.setup.launcher.check_listener(&launch)?;
        self.setup.launcher.check_variables(&launch)?;
        // This may wait for the directory, which must not hold up the node's reports.
        let launcher = self.setup.launcher.clone();
        let launch = blocking(move || launcher.admit(&launch).map(|()| launch)).await?;
        self.port = self.port_check_at_start()?;
        self.setup.hooks.run(Hook::BeforeStart, Some(&launch)).await?;
        self.setup.launcher.note_surprises(&launch).await;
        self.setup.launcher.provide_volumes(&launch, User::Service).await?;
        self.setup.launcher.record_proxies(&self.setup.dir, &launch).await?;
        let proxies = self.setup.launcher.proxies_variable(&self.setup.dir, &launch);
        let link = self.setup.launcher.link();
        self.date_files(&launch).await;
        self.with_store(move |store| store.set_current(&link, release)).await?;
        failpoint::reach(Failpoint::CurrentMoved);
        let start = Start {
            release,
            version: launch.version.clone(),
            group: self.setup.group.clone(),
            tree: launch.tree.clone(),
            command: launch.spec.run.command.clone(),
            env: proxies.into_iter().chain(launch.spec.run.env.clone()).collect_map(),
        };
        let Launcher { config, slot, .. } = &self.setup.launcher;
        let other_slot = config.second.map(|_| config.unit_of(slot.other()).name);
        if boot::is_held_back(&config.unit_of(*slot).name) {
            // With this file and without the mark, the next daemon would think that a person has stopped the unit.
            let _ = std::fs::remove_file(self.settings_file());
        }
        boot::release(&self.setup.group, other_slot.as_deref());
        self.setup.launcher.delete_stale_socket(&launch).await;
        let started = self.supervisor.start(&start, audience).await;
        match audience {
            Audience::Probes => self.warm_up.started_trial(self.awake_time()),
            Audience::Users => self.warm_up.started_for_users(self.awake_time()),
        }
        started?;
        // With one slot, the server is drained now. Files have been shown by their start.
        if self.setup.launcher.config.second.is_none() && launch.kind.has_process() {
            self.show(&launch, true).await?;
        }
        // Without a question, an early probe would take a process for ready that is about to fail.
        let can_tell =
            !launch.kind.has_process() || launch.spec.ready.probe != ReadinessProbe::Nothing(());
        (self.running, self.crash, self.has_arrived) = (Some(launch), None, false);
        self.record_settings().await;
        self.become_current().await;
        failpoint::reach(Failpoint::Started);
        // On a shared socket, the time to the first answer becomes that of the warm-up, which is safer if it is too long.
        if self.setup.launcher.socket().is_none() && can_tell {
            (self.probe_at, self.awaited_since) = (Instant::now(), Some(Instant::now()));
        }
        Ok(())
    }

    /// Lets caches see which files differ from those in service. A view has times of its own, and an image cannot be given any.
    async fn date_files(&self, launch: &Launch) {
        if !launch.kind.has_process() || launch.container.is_some() {
            return;
        }
        let (group, next) = (self.setup.group.clone(), launch.release);
        let dated = self.with_store(move |store| match store.current(group.as_str())? {
            Some(served) if served != next => store.date_after(served, next),
            _ => Ok(()),
        });
        if let Err(error) = dated.await {
            tracing::warn!(group = %self.setup.group, error, "browsers may keep files of the previous release");
        }
    }

    async fn stop(&mut self) {
        let by_default = ProcessSpec::for_custom_unit();
        let run = self.running.as_ref().map_or(&by_default, |running| &running.spec.run);
        failpoint::reach(Failpoint::Drained);
        let reason = self.supervisor.stop(run).await;
        failpoint::reach(Failpoint::Stopped);
        self.ended(reason).await;
    }

    async fn retire(&mut self) {
        let run = self
            .running
            .take()
            .map_or_else(ProcessSpec::for_custom_unit, |running| running.spec.run);
        failpoint::reach(Failpoint::Drained);
        self.supervisor.retire(&run).await;
        failpoint::reach(Failpoint::Stopped);
        self.balance = None;
        self.warm_up.retired();
        let link = self.setup.launcher.link();
        if let Err(error) = self.with_store(move |store| store.remove_current(&link)).await {
            tracing::warn!(group = %self.setup.group, error, "the release of a retired instance stays on the disk");
        }
        self.tell(ServiceEvent::Retired).await;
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
            ProcessState::Restarting(reason) | ProcessState::Crashed(reason)
                if !self.has_arrived =>
            {
                self.ended(reason).await
            }
            ProcessState::Restarting(reason) => {
                self.crash = Some(reason.clone());
                self.tell(ServiceEvent::Ending { reason }).await;
                // The restarts would fail for ever if somebody has pruned the image.
                if let Some(running) = &self.running
                    && let Err(error) = running.load_image().await
                {
                    tracing::warn!(group = %self.setup.group, error, "the image cannot be loaded again");
                }
            }
            ProcessState::Crashed(reason) => self.tell(ServiceEvent::Crashed { reason }).await,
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
}

#[cfg(test)]
mod tests {
    use crate::kind::ServiceKind;
    use std::collections::BTreeMap;

    use super::*;
    use crate::shim::exec::ShimProgram;
    use crate::supervisor::shim::ShimSupervisor;
    use baton_host::store::Store;

    #[tokio::test]
    async fn nothing_is_said_of_a_service_whose_shim_cannot_be_asked() {
        let dir = tempfile::tempdir().unwrap();
        let (tell, mut told) = mpsc::channel(8);
        let group: GroupName = "web".parse().unwrap();
        let program = ShimProgram { program: dir.path().join("no-such-shim"), options: Vec::new() };
        let shim = ShimSupervisor::new(
            group.clone(),
            dir.path().join("run"),
            "/srv/web".into(),
            program,
            Default::default(),
        );
        let unit = baton_host::config::UnitConfig::adopted("web.service", "/srv/web", &[]).unwrap();
        let config = baton_host::config::GroupConfig {
            vars: BTreeMap::new(),
            unit,
            hooks: Default::default(),
            second: None,
            workers: Vec::new(),
            together: Vec::new(),
            show_release: false,
            converted: None,
            port_owner: None,
            container: None,
            reload: Vec::new(),
            site: None,
            has_own_directory: true,
            takes_group_env: false,
            overridden: Vec::new(),
            group_persist: Vec::new(),
            former_directory: None,
        };
        let launcher = Launcher {
            kind: ServiceKind::Shim,
            group: group.clone(),
            slot: Default::default(),
            config,
            store: Arc::new(Store::open(&dir.path().join("data")).unwrap()),
            secrets: Default::default(),
            sharing: Default::default(),
            notes: Default::default(),
            draft: Default::default(),
            offer: Default::default(),
            limits: Default::default(),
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
        let said = tokio::time::timeout(Duration::from_secs(1), told.recv()).await;
        assert!(said.is_err(), "{said:?}");
    }
}
