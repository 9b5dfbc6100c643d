//! Entry point to the services of this server: starts an async task for each instance, runs the
//! tasks and jobs of releases, and reads their logs.
//!
//! A service has one or two slots, and each slot runs one instance. A view is the tree of a
//! release's files that other programs see in the group's directory.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use baton_agent::removed_groups::ServiceRemains;
use baton_agent::service::ServiceEvent;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeName, PermitId, ReleaseId};
use baton_base::slot::{InstanceName, Slot};
use baton_protocol::node::settings::ProcessSettings;
use baton_rollout::job::agent::JobAction;
use baton_rollout::task::agent::TaskAction;
use baton_rollout::task::state::TaskOutcome;
use baton_rollout::worker::state::WorkerLimits;
use tokio::sync::mpsc;

use super::directory::{DeployNotes, ViewDraft};
use super::environment::{ServiceEnvironment, environment};
use super::hooks::Hooks;
use super::instance::Instance;
use super::kind::{InitSystem, ServiceKind, StartMethod};
use super::launch::{Launcher, slot_link, state_dir};
use super::leftovers::Leftovers;
use super::mesh_settings::{SharedMeshSettings, readable_variables};
use super::provisioning::PathOverlaps;
use super::removal::Removal;
use super::retry::Retry;
use super::secrets::SecretRedactor;
use super::settings_hashes::SettingsKey;
use super::shim::client::ShimCommand;
use super::shutdown::Shutdown;
use super::supervisor::files::FilesSupervisor;
use super::supervisor::shim::ShimSupervisor;
use super::supervisor::shim_workers;
use super::supervisor::unit::UnitSupervisor;
use super::tasks::{self, TaskRunner};
use super::worker_limits::{SharedWorkerLimits, WorkerLimiter};
use super::{instance, logs, systemd};
use crate::agent_check::AgentCheck;
use crate::ports::{self, PortFacts};
use crate::site_files::SiteSurveys;
use baton_files::error::StoreError;
use baton_host::config::{Config, GroupConfig, UnitConfig};
use baton_host::modified_files::ModifiedFiles;
use baton_host::store::Store;

/// Context for deriving the key of the settings hashes from the node's key.
const SETTINGS_KEY_CONTEXT: &str = "baton 2026-12 hashes of a service's settings";

/// Groups of this server, each with the kind of its service.
pub(crate) type Groups = BTreeMap<GroupName, (ServiceKind, GroupConfig)>;

/// Returns the groups of a configuration with their kinds. Fails with the first group whose
/// settings need systemd, if `init` is not systemd.
pub fn classify_groups(config: &Config, init: InitSystem) -> Result<Groups, GroupName> {
    let with_kind = |(name, group): (&GroupName, &GroupConfig)| {
        let kind = ServiceKind::from_config(group, init).ok_or_else(|| name.clone())?;
        Ok((name.clone(), (kind, group.clone())))
    };
    config.groups.iter().map(with_kind).collect()
}

/// Shared resources for running the services of this server.
pub struct Services {
    groups: Groups,
    node: NodeName,
    run_dir: PathBuf,
    data_dir: PathBuf,
    store: Arc<Store>,
    shim: ShimCommand,
    pub agent_check: Option<Arc<AgentCheck>>,
    secrets: SecretRedactor,
    settings_key: SettingsKey,
    /// Notes that the instances and tasks of each group collect.
    notes: BTreeMap<GroupName, DeployNotes>,
    /// Draft of each group's next view. One slot creates it, and the other one uses it.
    drafts: BTreeMap<GroupName, ViewDraft>,
    mesh_settings: BTreeMap<GroupName, SharedMeshSettings>,
    limits: BTreeMap<GroupName, SharedWorkerLimits>,
    site_surveys: BTreeMap<GroupName, SiteSurveys>,
    /// Signal that stops all services when the machine shuts down.
    pub shutdown: Shutdown,
}

impl Services {
    /// `seed` is the seed of the node's key.
    pub fn new(
        config: &Config,
        groups: Groups,
        store: Arc<Store>,
        shim: ShimCommand,
        agent_check: Option<Arc<AgentCheck>>,
        seed: [u8; 32],
    ) -> Self {
        if systemd::runs_this_process() {
            systemd::env_file_copy::remove_unused();
            ports::open_all_except(|group| groups.contains_key(group));
        }
        Self {
            notes: groups.keys().map(|name| (name.clone(), DeployNotes::default())).collect_map(),
            drafts: groups
                .keys()
                .map(|name| (name.clone(), ViewDraft::new(store.hashes())))
                .collect_map(),
            mesh_settings: groups
                .keys()
                .map(|name| (name.clone(), SharedMeshSettings::default()))
                .collect_map(),
            limits: groups
                .keys()
                .map(|name| (name.clone(), SharedWorkerLimits::default()))
                .collect_map(),
            site_surveys: groups
                .keys()
                .map(|name| (name.clone(), SiteSurveys::default()))
                .collect_map(),
            groups,
            node: config.name.clone(),
            run_dir: config.run_dir.clone(),
            data_dir: store.root().to_owned(), // systemd cannot hide a directory behind a link
            store,
            shim,
            agent_check,
            secrets: SecretRedactor::new(
                config.groups.values().map(|group| &group.unit.environment),
            ),
            settings_key: blake3::derive_key(SETTINGS_KEY_CONTEXT, &seed),
            shutdown: Shutdown::default(),
        }
    }

    /// Sets the settings for future starts of the group's processes.
    pub fn set_mesh_settings(&self, group: &GroupName, settings: ProcessSettings) {
        let revisions =
            [&settings.current].into_iter().chain(settings.trial_revision.iter().map(|(_, it)| it));
        self.secrets.add_values(revisions.flat_map(|it| readable_variables(it)));
        if let Some(shared_settings) = self.mesh_settings.get(group) {
            shared_settings.set(settings);
        }
    }

    /// Returns a future that stops the workers that `limits` forbids. It resolves to `None` if a
    /// newer one supersedes `limits`.
    pub fn limit_workers(
        &self,
        group: &GroupName,
        limits: WorkerLimits,
    ) -> impl Future<Output = Option<()>> + use<> {
        let launcher = self.launcher(&Slot::First.with_name(group));
        let limiter = WorkerLimiter {
            group: group.clone(),
            target_limits: limits,
            shared_limits: self.limits.get(group).cloned().unwrap_or_default(),
            adopted_units: launcher
                .iter()
                .flat_map(|launcher| launcher.config.workers.clone())
                .collect(),
            run_dir: self.run_dir.clone(),
            shim: self.shim.clone(),
        };
        limiter.shared_limits.set_desired(limits);
        async move {
            limiter.apply().await?;
            if let Some(launcher) = launcher {
                launcher.await_site(&limiter.run_dir.join(limiter.group.as_str()), limits).await;
            }
            limiter.shared_limits.is_desired(limits).then_some(())
        }
    }

    /// Starts the task of each instance, and returns their handles. Each task first reports what is
    /// running.
    pub fn start(
        &self,
        events: &mpsc::Sender<(InstanceName, ServiceEvent)>,
    ) -> BTreeMap<InstanceName, Instance> {
        self.groups.keys().flat_map(|name| self.start_group(name, events)).collect_map()
    }

    /// Like [`Self::start`], for one group.
    pub fn start_group(
        &self,
        name: &GroupName,
        events: &mpsc::Sender<(InstanceName, ServiceEvent)>,
    ) -> BTreeMap<InstanceName, Instance> {
        let slots = self.groups.get(name).into_iter().flat_map(|(_, it)| it.slots());
        let instances = slots.map(|slot| slot.with_name(name));
        let start = |launcher: Launcher| {
            (launcher.instance(), self.start_instance(launcher, events.clone()))
        };
        instances.filter_map(|instance| self.launcher(&instance)).map(start).collect_map()
    }

    fn start_instance(
        &self,
        launcher: Launcher,
        events: mpsc::Sender<(InstanceName, ServiceEvent)>,
    ) -> Instance {
        let (group, dir) = (launcher.group.clone(), state_dir(&self.run_dir, &launcher.instance()));
        let hooks = Hooks::new(&launcher, self.node.clone(), &dir);
        let context = instance::InstanceContext {
            group: group.clone(),
            dir: dir.clone(),
            launcher: launcher.clone(),
            hooks: hooks.clone(),
            settings_key: self.settings_key,
            agent_check: self.agent_check.clone(),
            shutdown: self.shutdown.clone(),
            events,
        };
        match launcher.kind.start_method() {
            StartMethod::Shim => {
                let shim = ShimSupervisor::new(
                    group,
                    dir.clone(),
                    launcher.config.unit.directory.clone(),
                    self.shim.clone(),
                    self.secrets.clone(),
                );
                instance::start(context, FilesSupervisor::new(shim, launcher, hooks, dir))
            }
            StartMethod::GeneratedUnit | StartMethod::DropIn => {
                let unit =
                    UnitSupervisor::new(launcher.clone(), dir.clone(), self.data_dir.clone());
                instance::start(context, FilesSupervisor::new(unit, launcher, hooks, dir))
            }
        }
    }

    /// Runs a task of a release beside the instance in `slot`, or recovers its outcome.
    pub async fn run_task(&self, action: TaskAction, slot: Slot) -> (PermitId, TaskOutcome) {
        let (TaskAction::Start(permit, _) | TaskAction::Find(permit, _)) = action;
        (permit, self.run_task_request(action.into(), slot).await)
    }

    /// Like [`Self::run_task`], for a run of a job.
    pub async fn run_job(&self, action: JobAction, slot: Slot) -> TaskOutcome {
        let (JobAction::Start(run, _) | JobAction::Find(run, _)) = action.clone();
        let outcome = self.run_task_request(action.into(), slot).await;
        self.leftovers().record_exit(&run).await;
        outcome
    }

    pub fn leftovers(&self) -> Leftovers {
        Leftovers::new(self.run_dir.clone(), self.shim.clone())
    }

    async fn run_task_request(&self, request: tasks::TaskRunRequest, slot: Slot) -> TaskOutcome {
        let Some((launcher, runner)) = self.task_runner(&slot.with_name(&request.group)) else {
            let reason = format!("the server's configuration has no [groups.{}]", request.group);
            return TaskOutcome::Unknown { reason };
        };
        tasks::execute(request, launcher, runner).await
    }

    /// Stops the service of a removed group permanently, unless its unit is adopted. No instance
    /// may be supervising it.
    pub async fn remove_service(&self, group: &GroupName) -> ServiceRemains {
        let launcher = self.launcher(&Slot::First.with_name(group));
        // A unit that was deleted from `node.toml` still has its drop-in file, and cannot start
        // without the release.
        let link = self.store.current_link(group.as_str());
        let is_mounted = systemd::drop_in::mounted_links().contains(&link);
        if is_mounted
            || launcher
                .as_ref()
                .is_some_and(|launcher| launcher.kind.start_method() == StartMethod::DropIn)
        {
            tracing::warn!(%group, "the group was removed, and its adopted unit runs on. To give it back, with the unit in node.toml: baton group create {group}, then baton unadopt -g {group}");
            return ServiceRemains::AdoptedUnit;
        }
        // If the group has never run here, the views at its directory belong to another group.
        let directory = launcher.filter(|it| it.has_run(group)).map(|it| it.directory());
        let (run_dir, store, shim) = (&self.run_dir, &self.store, &self.shim);
        let removal = Removal { group, directory, run_dir, store, shim };
        let mut retry = Retry::new(group, "stopping the service of a removed group");
        while let Err(error) = removal.run().await {
            retry.wait_after_failure(&error).await;
        }
        retry.log_success();
        tracing::info!(%group, "the group was removed, and its service has stopped");
        ServiceRemains::Nothing
    }

    /// Returns what stands in the way of closing a group's ports.
    pub async fn port_facts(&self, group: &GroupName) -> PortFacts {
        let Some(launcher) = self.launcher(&Slot::First.with_name(group)) else {
            return PortFacts::default();
        };
        launcher.port_facts(self.agent_check.as_deref()).await
    }

    /// Verifies the files that the groups' directories show. Calls `pace` with the size of each
    /// read. Does blocking I/O.
    pub fn scrub_directories(
        &self,
        pace: &mut dyn FnMut(u64),
    ) -> BTreeMap<GroupName, ModifiedFiles> {
        let scrub = |group: &GroupName| {
            let result =
                self.launcher(&Slot::First.with_name(group))?.directory().scrub(None, pace);
            let warn = |error: &std::io::Error| {
                tracing::warn!(%group, %error, "the scrub has not read the whole directory");
            };
            Some((group.clone(), result.inspect_err(warn).ok()?))
        };
        self.groups.keys().filter_map(scrub).collect_map()
    }

    /// Verifies what a group's directory shows, and repairs it from the store, which must just have been
    /// verified. Returns the release, with the first file that differed. Does blocking I/O.
    pub fn repair_directory(
        &self,
        group: &GroupName,
    ) -> Option<(ReleaseId, Result<Option<PathBuf>, String>)> {
        let launcher = self.launcher(&Slot::First.with_name(group))?;
        let Some(release) = launcher.directory().current_release() else {
            let release = self.store.current(&launcher.link_name()).ok()??;
            let reason = format!("{} shows no release", launcher.config.unit.directory.display());
            return launcher
                .load(release)
                .ok()?
                .source_kind
                .is_plain()
                .then_some((release, Err(reason)));
        };
        self.store.is_usable(release).then(|| (release, launcher.repair_directory(release)))
    }

    pub async fn environment(&self, instance: &InstanceName) -> Result<ServiceEnvironment, String> {
        let no_service_error =
            || format!("this server runs no service of the group {}", instance.name);
        let (launcher, runner) = self.task_runner(instance).ok_or_else(no_service_error)?;
        environment(&launcher, runner).await
    }

    /// Returns the last lines of a service's output. Does blocking I/O.
    pub fn tail(&self, group: &GroupName, lines: usize) -> Vec<String> {
        if let Some(units) = self.config_under_systemd(group) {
            return crate::output::tail(group, units, lines);
        }
        // A shim writes to its directory at each start.
        let mut dirs = shim_workers::worker_dirs(&self.run_dir, group);
        dirs.extend(Slot::BOTH.map(|slot| state_dir(&self.run_dir, &slot.with_name(group))));
        dirs.sort_by_key(|dir| dir.metadata().and_then(|it| it.modified()).ok());
        let mut all_lines: Vec<_> =
            dirs.iter().flat_map(|dir| logs::tail(dir, lines).unwrap_or_default()).collect();
        all_lines.split_off(all_lines.len().saturating_sub(lines))
    }

    /// Returns the most frequent error in a service's last lines, without secrets. Does blocking I/O.
    pub fn frequent_error(&self, group: &GroupName) -> Option<baton_api::health::FrequentError> {
        const ERROR_BYTES_MAX: usize = 200;
        let lines = self.tail(group, crate::excerpt::INPUT_LINES_MAX);
        // A secret can span several lines, so the lines are masked together.
        let lines = [self.secrets.redact(&lines.join("\n"))];
        let (text, count) = crate::excerpt::most_frequent_error(&lines)?;
        Some(baton_api::health::FrequentError {
            text: baton_base::text::shorten(text, ERROR_BYTES_MAX),
            count,
        })
    }

    /// Returns the unit that runs a group's service; `None` if systemd runs no such service here.
    pub fn unit(&self, group: &GroupName) -> Option<&UnitConfig> {
        self.config_under_systemd(group).map(|group| &group.unit)
    }

    fn config_under_systemd(&self, group: &GroupName) -> Option<&GroupConfig> {
        let (kind, config) = self.groups.get(group)?;
        match kind.start_method() {
            StartMethod::Shim => None,
            StartMethod::GeneratedUnit | StartMethod::DropIn => Some(config),
        }
    }

    /// Returns the runner for commands in the environment of an instance; `None` if this server has
    /// no such group.
    fn task_runner(&self, instance: &InstanceName) -> Option<(Launcher, TaskRunner)> {
        let launcher = self.launcher(instance)?;
        let runner = match launcher.kind.start_method() {
            StartMethod::Shim => TaskRunner::Shim(self.shim.clone(), self.run_dir.clone()),
            StartMethod::GeneratedUnit | StartMethod::DropIn => {
                let dir = state_dir(&self.run_dir, instance);
                TaskRunner::Unit(Box::new(UnitSupervisor::new(
                    launcher.clone(),
                    dir,
                    self.data_dir.clone(),
                )))
            }
        };
        Some((launcher, runner))
    }

    fn launcher(&self, instance: &InstanceName) -> Option<Launcher> {
        let InstanceName { name: group, slot } = instance.clone();
        let (kind, config) = self.groups.get(&group)?.clone();
        let (store, secrets) = (Arc::clone(&self.store), self.secrets.clone());
        let other_groups = self.groups.iter().filter(|(name, _)| **name != group);
        let path_overlaps =
            PathOverlaps::new(&config, other_groups.map(|(name, (_, other))| (name, other)));
        let notes = self.notes.get(&group)?.clone();
        let draft = self.drafts.get(&group)?.clone();
        let mesh_settings = self.mesh_settings.get(&group)?.clone();
        let limits = self.limits.get(&group)?.clone();
        let site_surveys = self.site_surveys.get(&group)?.clone();
        Some(Launcher {
            group,
            slot,
            kind,
            config,
            store,
            secrets,
            path_overlaps,
            notes,
            view_draft: draft,
            mesh_settings,
            worker_limits: limits,
            site_surveys,
        })
    }
}

/// Returns a group whose second slot has an instance, although `config` has no second slot. Nothing
/// would supervise that instance, or ever stop it.
pub fn find_orphaned_slot(config: &Config, store: &Store) -> Result<Option<GroupName>, StoreError> {
    for (group, _) in config.groups.iter().filter(|(_, it)| it.second_slot.is_none()) {
        if store.current(&slot_link(&Slot::Second.with_name(group)))?.is_some() {
            return Ok(Some(group.clone()));
        }
    }
    Ok(None)
}

/// Updates the release links of the slots after a second slot was added to or removed from the
/// configuration.
pub fn link_slots(config: &Config, store: &Store) -> Result<(), StoreError> {
    for (group, settings) in &config.groups {
        let [first_link, second_link] = Slot::BOTH.map(|slot| slot_link(&slot.with_name(group)));
        match (settings.second_slot, store.current(&first_link)?, store.current(&second_link)?) {
            (None, Some(_), None) => store.remove_current(&first_link)?,
            (Some(_), None, None) => {
                if let Some(release) = store.current(group.as_str())? {
                    store.set_current(&first_link, release)?;
                }
            }
            _ => {}
        }
    }
    Ok(())
}
