//! The async task of one instance, which is the service in one slot of a group. It executes the
//! node's actions through the supervisor, probes the service, and reports events back to the node.
//!
//! A service has a second slot if an old and a new release may run side by side. A view is the copy
//! of a release that the group's directory shows, and a visit is baton's own test requests to the
//! service's pages.

mod activity;
mod changes;
mod port;
mod probes;
mod requests;
mod startup;
mod traffic;
mod visits;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use baton_agent::controller::{BalancerInstruction, ServiceAction};
use baton_agent::port_owner::PortCheck;
use baton_agent::service::{ProbeFailure, ServiceEvent};
use baton_agent::warm_up::WarmUp;
use baton_base::collect::CollectTree as _;
use baton_base::failpoint::{self, Failpoint};
use baton_base::id::{GroupName, ReleaseId, RevisionId};
use baton_base::slot::InstanceName;
use baton_base::time;
use baton_files::runnable::load_service_file;
use baton_spec::service::{ProcessSpec, ReadinessProbe};
use baton_traffic::balancer::weight::Weight;
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};

use super::boot;
use super::container::VolumeUser;
use super::hooks::Hooks;
use super::launch::{Audience, Launch, Launcher};
use super::mesh_settings::last_start_revision;
use super::settings_hashes::{SettingsHashes, SettingsKey};
use super::shim::message::StartParams;
use super::shutdown::Shutdown;
use super::supervisor::{ProcessState, Supervisor, blocking};
use super::unadopt_marker::UnadoptMarker;
use crate::agent_check::AgentCheck;
use activity::DrainActivity;
use baton_files::error::StoreError;
use baton_host::config::Hook;
use baton_host::store::Store;

/// How often connections are counted while a service drains.
const CONNECTION_COUNT_INTERVAL: Duration = Duration::from_millis(100);

/// How often the current settings are compared with those that the service started with.
const SETTINGS_CHECK_INTERVAL: Duration = Duration::from_secs(10);

pub struct InstanceContext {
    pub(crate) group: GroupName,
    pub(crate) dir: PathBuf,
    pub(crate) launcher: Launcher,
    pub(crate) hooks: Hooks,
    pub(crate) settings_key: SettingsKey,
    pub(crate) agent_check: Option<Arc<AgentCheck>>,
    pub(crate) shutdown: Shutdown,
    pub(crate) events: mpsc::Sender<(InstanceName, ServiceEvent)>,
}

struct InstanceTask<S> {
    context: InstanceContext,
    supervisor: S,
    running_launch: Option<Launch>,
    /// Settings that the service was started with; `None` if they could not be read yet.
    settings_at_start: Option<SettingsHashes>,
    /// Names of the changed settings that were reported last.
    changed_settings: Option<String>,
    /// Names of the group's settings that were last reported as overridden.
    overrides: Vec<String>,
    /// Revision of the group's settings that was reported last.
    revision: RevisionId,
    /// How the process has exited since the service was last ready. This is more informative than
    /// the failing probes.
    crash_reason: Option<String>,
    /// Whether the service has been ready since the daemon last started it.
    was_ready_since_start: bool,
    /// Last reported value.
    is_unadopt_interrupted: bool,
    warm_up: WarmUp,
    port_check: PortCheck,
    started_at: Instant,
    /// Tracks the service's connections; `None` while they are not counted.
    drain_activity: Option<DrainActivity>,
    is_probing: bool,
    prober: crate::probe::domain::DomainProber,
    /// Whether the service has passed a probe since the daemon started, or since it was last out of
    /// use.
    was_ready: bool,
    /// Last reported value of whether balancers check only the whole server.
    is_checked_as_whole: bool,
    next_probe_at: Instant,
    /// When the daemon started the service. While this is set, probes run more often than the
    /// release specifies.
    awaiting_ready_since: Option<Instant>,
    startup: startup::StartupDetails,
    /// Last instruction for the balancer.
    balancer_instruction: Option<BalancerInstruction>,
    weight: Weight,
    /// Whether this is the only slot, or the active one of two.
    is_active: bool,
    probe_results: mpsc::Sender<(ReleaseId, Result<(), ProbeFailure>)>,
}

/// Starts the task of one service. It first reports what is running.
pub fn start<S: Supervisor>(context: InstanceContext, supervisor: S) -> Instance {
    // The queue stays short: the service controller waits for the result of `Start` and `Stop`,
    // sends few other actions, and takes no further step without a response.
    let (actions, receiver) = mpsc::unbounded_channel();
    let tasks = context.shutdown.services.clone();
    Instance { actions, task: tasks.spawn(run(context, supervisor, receiver)) }
}

/// Handle to the task of one instance. The task exits when this is dropped.
pub struct Instance {
    pub actions: mpsc::UnboundedSender<ServiceAction>,
    task: tokio::task::JoinHandle<()>,
}

impl Instance {
    /// Aborts the task at any point, as a crash of the daemon would. The service keeps running.
    pub async fn abort(self) {
        self.task.abort();
        let _ = self.task.await;
    }
}

async fn run<S: Supervisor>(
    context: InstanceContext,
    supervisor: S,
    mut actions: mpsc::UnboundedReceiver<ServiceAction>,
) {
    let (result_sender, mut results) = mpsc::channel(1);
    let mut service = InstanceTask {
        is_active: context.launcher.config.second_slot.is_none(),
        context,
        supervisor,
        running_launch: None,
        settings_at_start: None,
        changed_settings: None,
        overrides: Vec::new(),
        revision: RevisionId::default(),
        crash_reason: None,
        startup: Default::default(),
        was_ready_since_start: true,
        is_unadopt_interrupted: false,
        warm_up: WarmUp::default(),
        port_check: PortCheck::default(),
        started_at: Instant::now(),
        drain_activity: None,
        is_probing: false,
        prober: Default::default(),
        was_ready: false,
        is_checked_as_whole: false,
        next_probe_at: Instant::now(),
        awaiting_ready_since: None,
        balancer_instruction: None,
        weight: Weight::FULL,
        probe_results: result_sender,
    };
    let (events, shutdown) =
        (service.context.events.clone(), service.context.shutdown.requested.clone());
    tokio::select! {
        () = service.discover() => {}
        () = events.closed() => return,
        () = shutdown.cancelled() => return,
    }
    let mut count_timer = interval(CONNECTION_COUNT_INTERVAL);
    count_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut settings_timer = interval(SETTINGS_CHECK_INTERVAL);
    settings_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut settings_changes = service.context.launcher.mesh_settings.subscribe();
    loop {
        service.publish_release();
        tokio::select! {
            () = shutdown.cancelled() => return service.shut_down().await,
            action = actions.recv() => match action {
                Some(action) => service.handle_action(action).await,
                None => return,
            },
            state = service.supervisor.next_change() => service.handle_state_change(state).await,
            Some((release, result)) = results.recv() => service.handle_probe_result(release, result).await,
            () = sleep_until(service.next_probe_at) => {
                service.next_probe_at = Instant::now() + service.start_probe();
            }
            _ = count_timer.tick(), if service.drain_activity.is_some() => service.count_connections().await,
            Ok(()) = settings_changes.changed() => { service.update_ports().await; service.compare_settings().await; service.sync_site().await; }
            _ = settings_timer.tick() => { service.compare_settings().await; service.check_overrides().await; service.check_memory().await; service.check_unadopt().await; service.sync_site().await; service.update_ports().await; service.isolate_data().await; }
        }
    }
}

impl<S: Supervisor> InstanceTask<S> {
    /// Returns the time on a clock that pauses while the machine is suspended, just as the service
    /// does.
    fn awake_time(&self) -> time::Instant {
        time::Instant::ZERO.after(self.started_at.elapsed())
    }

    /// Returns the clients that can reach the current process.
    fn audience(&self) -> Audience {
        if self.warm_up.is_trial() { Audience::Probes } else { Audience::Users }
    }

    async fn report(&self, event: ServiceEvent) {
        let _ = self.context.events.send((self.context.launcher.instance(), event)).await;
    }

    /// Detects a service that is already running, for example one that an earlier daemon started.
    async fn discover(&mut self) {
        // At boot, the unit waits until the node has used this revision to decide whether the
        // service is stale.
        self.report_revision(last_start_revision(&self.context.dir)).await;
        let event = match self.supervisor.current_state().await {
            ProcessState::Running(release) => ServiceEvent::Found { running: Some(release) },
            ProcessState::GivenUp(reason) => ServiceEvent::GivenUp { reason },
            ProcessState::StoppedByAdmin(reason) => ServiceEvent::SwitchedOff { reason },
            ProcessState::Ended(_) | ProcessState::Restarting(_) | ProcessState::Crashed(_) => {
                ServiceEvent::Found { running: None }
            }
        };
        if let ServiceEvent::Found { running: Some(release) } = event {
            self.record_running(release);
            self.settings_at_start = SettingsHashes::load(&self.settings_file());
            if self.settings_at_start.is_none() {
                self.record_settings().await;
            }
        }
        self.report(event).await;
    }

    /// Records a process of `release` that the daemon has not started itself.
    fn record_running(&mut self, release: ReleaseId) {
        if !self.port_check.is_due() {
            self.port_check = PortCheck::WarnOnly;
        }
        match self.context.launcher.load_for(release, self.audience()) {
            Ok(launch) => self.running_launch = Some(launch),
            Err(error) => {
                tracing::error!(group = %self.context.group, %error, "the running release cannot be read")
            }
        }
    }

    async fn handle_action(&mut self, action: ServiceAction) {
        match action {
            ServiceAction::Start { release } | ServiceAction::Prepare { release } => {
                let revision = self.context.launcher.mesh_settings.for_release(release).id;
                let result = match self.invalidate_revision(revision) {
                    Ok(()) if action == (ServiceAction::Start { release }) => {
                        self.start_release(release, Audience::Users).await
                    }
                    Ok(()) => self.prepare(release).await,
                    error => error,
                };
                self.commit_revision(release, revision, result.is_ok()).await;
                self.report_start(release, result).await;
            }
            ServiceAction::Stop => self.stop().await,
            ServiceAction::Retire => self.retire().await,
            ServiceAction::ShareAssets { old, new } => self.share_assets(old, new).await,
            ServiceAction::CheckRoom { release } => {
                let launcher = self.context.launcher.clone();
                let check = blocking(move || Ok(launcher.check_room(release)));
                self.report_when_done(async move {
                    ServiceEvent::RoomChecked(release, check.await.map_err(Into::into).flatten())
                });
            }
            ServiceAction::CopyAhead { release } => self.prepare_in_background(release),
            ServiceAction::Balance(instruction) => {
                // Maintenance may have restarted the service since its last probe.
                if self.balancer_instruction == Some(BalancerInstruction::Out) {
                    (self.was_ready, self.next_probe_at) = (false, Instant::now());
                }
                self.balancer_instruction = Some(instruction);
                self.become_current().await;
                self.publish_state();
            }
            ServiceAction::SetWeight(weight) => {
                self.weight = weight;
                self.publish_state();
            }
            ServiceAction::SetActive(is_active) => {
                self.is_active = is_active;
                self.become_current().await;
            }
            ServiceAction::Visit(request) => self.start_visit(request),
            ServiceAction::RunHook(hook) => self.start_hook(hook.into()),
            ServiceAction::WatchConnections(is_enabled) => {
                self.drain_activity = is_enabled.then(DrainActivity::default)
            }
        }
    }

    /// Runs a hook in the background, so that probing continues.
    fn start_hook(&self, hook: Hook) {
        let run = self.context.hooks.run(hook, self.running_launch.as_ref());
        self.report_when_done(async { ServiceEvent::HookEnded(run.await) });
    }

    async fn share_assets(&self, old_release: ReleaseId, new_release: ReleaseId) {
        let share_task = self.with_store(move |store| store.share_assets(old_release, new_release));
        // A view is a copy, so it gets the new files only when it is rebuilt. No switch may happen
        // in between.
        if let Some(running) =
            self.running_launch.as_ref().filter(|_| self.context.launcher.directory().has_views())
        {
            let result = match share_task.await {
                Ok(extended_releases)
                    if extended_releases.contains(&running.release) && self.is_active =>
                {
                    self.show_release(running, true).await
                }
                result => result.map(drop),
            };
            return self.report(ServiceEvent::AssetsShared(new_release, result)).await;
        }
        self.report_when_done(async move {
            ServiceEvent::AssetsShared(new_release, share_task.await.map(drop))
        });
    }

    /// Drafts the view of a release in the background, so that probing continues.
    fn prepare_in_background(&self, release: ReleaseId) {
        if UnadoptMarker::exists(&self.context.dir) {
            return;
        }
        let launcher = self.context.launcher.clone();
        tokio::task::spawn_blocking(move || {
            if let Err(error) = launcher.prepare_release(release) {
                tracing::warn!(group = %launcher.group, error, "the release is not copied ahead, so its start takes longer");
            }
        });
    }

    fn report_when_done(&self, event: impl Future<Output = ServiceEvent> + Send + 'static) {
        let (events, instance) = (self.context.events.clone(), self.context.launcher.instance());
        tokio::spawn(async move { events.send((instance, event.await)).await });
    }

    /// Changes the store on a thread that may block.
    fn with_store<T: Send + 'static, F>(
        &self,
        change: F,
    ) -> impl Future<Output = Result<T, String>> + use<S, T, F>
    where
        F: FnOnce(&Store) -> Result<T, StoreError> + Send + 'static,
    {
        let store = Arc::clone(&self.context.launcher.store);
        let task = tokio::task::spawn_blocking(move || change(&store));
        async { task.await.map_err(|it| it.to_string())?.map_err(|it| it.to_string()) }
    }

    fn is_in_use(&self) -> bool {
        self.is_active && self.balancer_instruction == Some(BalancerInstruction::Up)
    }

    /// Points the group's directory and link at the release of this slot, if the slot is in use.
    async fn become_current(&self) {
        let Some(running) = self.running_launch.as_ref().filter(|_| self.is_in_use()) else {
            return;
        };
        if let Err(error) = self.show_release(running, false).await {
            tracing::error!(group = %self.context.group, error, "the group's directory does not show the release in service");
        }
        // With a single slot, the slot's link is the group's link.
        if self.context.launcher.config.second_slot.is_none() {
            return;
        }
        let (group, release) = (self.context.group.clone(), running.release);
        if let Err(error) =
            self.with_store(move |store| store.set_current(group.as_str(), release)).await
        {
            tracing::error!(group = %self.context.group, error, "the link to the current release cannot be changed");
        }
    }

    /// Shows a release at the group's directory. With `force`, rebuilds the view even if it already
    /// shows that release.
    async fn show_release(&self, launch: &Launch, force: bool) -> Result<(), String> {
        let work = self.context.launcher.show_release_task(launch, force);
        let Some(work) = work.filter(|_| !UnadoptMarker::exists(&self.context.dir)) else {
            return Ok(());
        };
        let result = tokio::task::spawn_blocking(work).await.map_err(|it| it.to_string())?;
        self.report_notes().await;
        result
    }

    async fn report_notes(&self) {
        for note in self.context.launcher.notes.take() {
            self.report(ServiceEvent::Note(note)).await;
        }
    }

    async fn report_start(&mut self, release: ReleaseId, result: Result<(), String>) {
        self.check_overrides().await;
        self.report_notes().await;
        // The manifest has only the value, which does not tell a default from the user's choice.
        let file = self.running_launch.as_ref().and_then(|it| load_service_file(&it.tree).ok());
        self.report(ServiceEvent::ExplicitDeadline(
            file.is_some_and(|it| it.has_explicit_deadline),
        ))
        .await;
        self.report(match result {
            Ok(()) => ServiceEvent::Started { release },
            Err(reason) => ServiceEvent::StartFailed { release, reason },
        })
        .await;
    }

    async fn prepare(&mut self, release: ReleaseId) -> Result<(), String> {
        self.context.launcher.check_probe(release)?;
        self.start_release(
            release,
            self.context.launcher.shared_socket().map_or(Audience::Users, |_| Audience::Probes),
        )
        .await
    }

    async fn start_release(
        &mut self,
        release: ReleaseId,
        audience: Audience,
    ) -> Result<(), String> {
        failpoint::reach(Failpoint::StartRecorded);
        let launch = self.context.launcher.load_for(release, audience)?;
        self.context.launcher.check_listener(&launch)?;
        self.context.launcher.check_variables(&launch)?;
        // This may wait for the directory's lock, which must not delay the node's reports.
        let launcher = self.context.launcher.clone();
        let launch =
            blocking(move || launcher.validate_and_claim(&launch).map(|()| launch)).await?;
        self.port_check = self.port_check_at_start()?;
        self.context.hooks.run(Hook::BeforeStart, Some(&launch)).await?;
        self.context.launcher.warn_of_data_risks(&launch).await;
        self.context.launcher.provision_volumes(&launch, VolumeUser::Service).await?;
        self.close_ports().await?;
        self.context.launcher.record_proxies(&self.context.dir, &launch).await?;
        let proxies = self.context.launcher.proxies_variable(&self.context.dir, &launch);
        let link = self.context.launcher.link_name();
        self.update_mtimes(&launch).await;
        self.with_store(move |store| store.set_current(&link, release)).await?;
        failpoint::reach(Failpoint::CurrentMoved);
        let start = StartParams {
            release,
            version: launch.version.clone(),
            group: self.context.group.clone(),
            tree: launch.tree.clone(),
            command: launch.spec.run.command.clone(),
            env: proxies.into_iter().chain(launch.spec.run.env.clone()).collect_map(),
        };
        let Launcher { config, slot, .. } = &self.context.launcher;
        let other_slot = config.second_slot.map(|_| config.slot_unit(slot.other()).name);
        if boot::is_held_back(&config.slot_unit(*slot).name) {
            // With this file and without the boot marker, the next daemon would conclude that an
            // admin has stopped the unit.
            let _ = std::fs::remove_file(self.settings_file());
        }
        boot::unblock_group(&self.context.group, other_slot.as_deref());
        self.context.launcher.delete_stale_socket(&launch).await;
        let result = self.supervisor.start(&start, audience).await;
        match audience {
            Audience::Probes => self.warm_up.on_trial_started(self.awake_time()),
            Audience::Users => self.warm_up.on_started_for_users(self.awake_time()),
        }
        result?;
        // With a single slot, the server is drained at this point. A release of files was already
        // shown by its start.
        if self.context.launcher.config.second_slot.is_none() && launch.kind.has_process() {
            self.show_release(&launch, true).await?;
        }
        // If the release has no real probe, an early probe would report a process as ready that is
        // about to fail.
        let has_real_probe =
            !launch.kind.has_process() || launch.spec.ready.probe != ReadinessProbe::Nothing(());
        (self.running_launch, self.crash_reason, self.was_ready_since_start) =
            (Some(launch), None, false);
        self.record_settings().await;
        self.become_current().await;
        failpoint::reach(Failpoint::Started);
        // On a shared socket, the time to the first response becomes the warm-up time, where too
        // long is safer than too short.
        if self.context.launcher.shared_socket().is_none() && has_real_probe {
            (self.next_probe_at, self.awaiting_ready_since) =
                (Instant::now(), Some(Instant::now()));
        }
        Ok(())
    }

    /// Sets modification times so that caches notice which files differ from those in service. A
    /// view has its own times, and the times in an image cannot be set.
    async fn update_mtimes(&self, launch: &Launch) {
        if !launch.kind.has_process() || launch.container.is_some() {
            return;
        }
        let (group, next_release) = (self.context.group.clone(), launch.release);
        let update = self.with_store(move |store| match store.current(group.as_str())? {
            Some(served_release) if served_release != next_release => {
                store.advance_mtimes(served_release, next_release)
            }
            _ => Ok(()),
        });
        if let Err(error) = update.await {
            tracing::warn!(group = %self.context.group, error, "browsers may keep files of the previous release");
        }
    }

    async fn stop(&mut self) {
        let default_spec = ProcessSpec::for_custom_unit();
        let run = self.running_launch.as_ref().map_or(&default_spec, |running| &running.spec.run);
        failpoint::reach(Failpoint::Drained);
        let reason = self.supervisor.stop(run).await;
        failpoint::reach(Failpoint::Stopped);
        self.report_exit(reason).await;
    }

    async fn retire(&mut self) {
        let run = self
            .running_launch
            .take()
            .map_or_else(ProcessSpec::for_custom_unit, |running| running.spec.run);
        failpoint::reach(Failpoint::Drained);
        self.supervisor.retire(&run).await;
        failpoint::reach(Failpoint::Stopped);
        self.balancer_instruction = None;
        self.warm_up.on_retired();
        let link = self.context.launcher.link_name();
        if let Err(error) = self.with_store(move |store| store.remove_current(&link)).await {
            tracing::warn!(group = %self.context.group, error, "the release of a retired instance stays on the disk");
        }
        self.report(ServiceEvent::Retired).await;
    }

    async fn report_exit(&mut self, reason: String) {
        self.running_launch = None;
        self.report(ServiceEvent::Exited { reason }).await;
    }

    async fn handle_state_change(&mut self, state: ProcessState) {
        match state {
            ProcessState::Running(release) => {
                self.record_running(release);
                self.record_settings().await;
                self.report(ServiceEvent::Started { release }).await;
            }
            ProcessState::Ended(reason) => self.report_exit(reason.unwrap_or_default()).await,
            // A release that dies before it was ever ready has failed, however often the supervisor
            // restarts it.
            ProcessState::Restarting(reason) | ProcessState::Crashed(reason)
                if !self.was_ready_since_start =>
            {
                self.report_exit(reason).await
            }
            ProcessState::Restarting(reason) => {
                self.crash_reason = Some(reason.clone());
                self.report(ServiceEvent::Ending { reason }).await;
                // The restarts would fail forever if the image has been pruned.
                if let Some(running) = &self.running_launch
                    && let Err(error) = running.load_image().await
                {
                    tracing::warn!(group = %self.context.group, error, "the image cannot be loaded again");
                }
            }
            ProcessState::Crashed(reason) => self.report(ServiceEvent::Crashed { reason }).await,
            ProcessState::GivenUp(reason) => {
                self.running_launch = None;
                self.report(ServiceEvent::GivenUp { reason }).await;
            }
            ProcessState::StoppedByAdmin(reason) => {
                self.running_launch = None;
                self.report(ServiceEvent::SwitchedOff { reason }).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::kind::ServiceKind;
    use std::collections::BTreeMap;

    use super::*;
    use crate::shim::client::ShimCommand;
    use crate::supervisor::shim::ShimSupervisor;
    use baton_host::store::Store;

    #[tokio::test]
    async fn nothing_is_reported_while_shim_is_unreachable() {
        let dir = tempfile::tempdir().unwrap();
        let (events, mut received) = mpsc::channel(8);
        let group: GroupName = "web".parse().unwrap();
        let program = ShimCommand { program: dir.path().join("no-such-shim"), options: Vec::new() };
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
            second_slot: None,
            workers: Vec::new(),
            together: Vec::new(),
            show_release: false,
            converted: None,
            port_owner: None,
            container: None,
            reload: Vec::new(),
            activate: None,
            check: None,
            owner: None,
            site: None,
            has_custom_directory: true,
            takes_group_env: false,
            overridden_keys: Vec::new(),
            mesh_persist_paths: Vec::new(),
            former_directory: None,
        };
        let launcher = Launcher {
            kind: ServiceKind::Shim,
            group: group.clone(),
            slot: Default::default(),
            config,
            store: Arc::new(Store::open(&dir.path().join("data")).unwrap()),
            secrets: Default::default(),
            path_overlaps: Default::default(),
            notes: Default::default(),
            view_draft: Default::default(),
            mesh_settings: Default::default(),
            worker_limits: Default::default(),
            site_surveys: Default::default(),
        };
        let context = InstanceContext {
            group: group.clone(),
            dir: dir.path().join("run"),
            hooks: Hooks::new(&launcher, "web1".parse().unwrap(), &dir.path().join("run")),
            launcher,
            settings_key: [0; 32],
            agent_check: None,
            shutdown: Shutdown::default(),
            events,
        };
        let _actions = start(context, shim);
        let event = tokio::time::timeout(Duration::from_secs(1), received.recv()).await;
        assert!(event.is_err(), "{event:?}");
    }
}
