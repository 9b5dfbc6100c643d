//! The agent: the state machine on each node that fetches releases, runs the node's services, and
//! reports their health to the leader.
//!
//! A permit is the leader's permission, recorded in the replicated log, to take a server out of
//! service. In a rollout, the agent stages the release (fetches and verifies it), waits for its
//! permit, drains the service, switches the release, then starts and probes the new process. The
//! agent does no I/O: the runtime feeds it [`Input`]s and carries out its [`Output`]s. An
//! incarnation is one run of the node's daemon, and a visit is baton's own test requests to a site.
//!
//! - [`desired_state`] is what the log asks of this node.
//! - Releases: [`releases`] fetches them, and [`retention`] chooses which stay on disk.
//! - Services: [`controller`] moves one service from release to release, and [`service`] models its
//!   process. [`log_wait`] delays the start after a boot, and [`removed_groups`] cleans up.
//! - Maintenance, tasks, jobs, gates and workers have their part in `baton_rollout`.
//! - [`server_list`] has the servers of a local balancer, and [`reloads`] decides when the daemon
//!   restarts for a group's new layout.
//! - Driven directly by the runtime of each instance: [`shutdown`] (drain when the machine shuts
//!   down), [`warm_up`] (when probes on a shared socket count) and [`port_owner`] (whether another
//!   process answers the probes).

pub mod controller;
pub mod desired_state;
pub mod log_wait;
pub mod port_owner;
pub mod releases;
pub mod reloads;
pub mod removed_groups;
pub mod retention;
pub mod server_list;
pub mod service;
pub mod shutdown;
#[cfg(test)]
mod tests;
pub mod warm_up;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::controller::{
    Assignment, ControllerContext, ControllerOutput, ServiceAction, ServiceController,
};
use crate::desired_state::DesiredState;
use crate::log_wait::LogWait;
use crate::releases::{CheckScope, ReleaseManager, ReleaseOutput, StoreCommand, StoreEvent};
use crate::removed_groups::{RemovedGroups, ServiceRemains};
use crate::service::{InstanceProcess, ServiceEvent};
use baton_base::collect::CollectTree as _;
use baton_base::disk::{DiskKey, WriteBatch, WriteToken};
use baton_base::id::{
    GateName, GroupName, Incarnation, MeshId, Nonce, PermitId, ReleaseId, Round, ServiceName,
};
use baton_base::level::Level;
use baton_base::machine::Machine;
use baton_base::rng::Rng;
use baton_base::slot::InstanceName;
use baton_base::time::{Instant, earliest};
use baton_base::{assertion, codec};
use baton_guard::gates::GateResult;
use baton_mesh::signed_header::SignedHeader;
use baton_mesh::swarm::{ObjectId, WantedObject};
use baton_release::header::ReadHeader as _;
use baton_rollout::gate::agent::{GateMeasurement, GateMonitor};
use baton_rollout::group::removal::GroupRemoval;
use baton_rollout::health::report::HealthReport;
use baton_rollout::job::agent::{JobAction, JobHolder, JobOutput, LeftoverProcesses};
use baton_rollout::job::state::RunId;
use baton_rollout::log::command::ClusterCommand;
use baton_rollout::maintenance::agent::{MaintenanceHolder, ServiceUsage};
use baton_rollout::permit::agent::HolderOutput;
use baton_rollout::permit::journal::Journal;
use baton_rollout::permit::state::PermitPhase;
use baton_rollout::task::agent::{TaskAction, TaskHolder};
use baton_rollout::task::state::TaskOutcome;
use baton_rollout::worker::agent::WorkerLimitTracker;
use baton_rollout::worker::state::WorkerLimits;
use baton_traffic::balancer::local::{BalancerEvent, LocalSites};
use baton_traffic::balancer::reading::TrafficUpdate;
use baton_traffic::visit::VisitMessage;
use baton_traffic::visit::real_site::SiteVisitRequest;

/// Time without progress after which a release's missing chunks are requested again. The swarm
/// recovers from losses sooner; this timeout covers the losses that it does not notice.
const STALL_TIMEOUT: core::time::Duration = core::time::Duration::from_secs(15);

/// How long a release is kept after a user last requested it.
const REQUEST_RETENTION: core::time::Duration = core::time::Duration::from_secs(60);

#[derive(Clone, Debug)]
pub enum Input {
    /// The time of `poll_timeout` has come.
    Timeout,
    /// This node's part of the log has changed.
    DesiredState(Box<DesiredState>),
    /// A release was announced, and its publisher's signature is valid.
    Announced(SignedHeader),
    /// A user wants this release on this node. The input is repeated while the user waits.
    Requested(SignedHeader),
    /// An admin requests a check of all staged releases.
    Scrub,
    Service(InstanceName, ServiceEvent),
    Store(StoreEvent),
    /// The swarm has every chunk of an object.
    Fetched(ObjectId),
    /// Share of a release that is on this node, in thousandths.
    Progress(ReleaseId, u16),
    /// A leader requests a health report, in this round.
    ReportRequested(Round),
    /// Result of the task under this permit.
    TaskEnded(PermitId, TaskOutcome),
    /// Result of a run of a job.
    JobEnded(RunId, TaskOutcome),
    /// All processes that runs of jobs have left on this node.
    Leftovers(Vec<LeftoverProcesses>),
    /// The runtime has cleaned up the service of a removed group, as far as it can.
    Cleared(GroupName, ServiceRemains),
    /// All workers that these limits forbid have stopped.
    WorkersLimited(GroupName, WorkerLimits),
    /// News of the balancer on this machine.
    Balancer(GroupName, BalancerEvent),
    /// Message from the leader about the visits of a group.
    VisitMessage(GroupName, VisitMessage),
    /// Result of a measurement.
    Measured(GateMeasurement, GateResult),
    /// The leader's summary of the traffic to a group's service. The permit is the one that this
    /// node held at that time, if any.
    TrafficUpdate(Option<PermitId>, GroupName, TrafficUpdate),
    /// The leader reports whether the servers of a group share a failure.
    SharedFailure(GroupName, bool),
    /// The leader rejected a proposal.
    ProposalRejected,
    /// A batch is on disk.
    Persisted(WriteToken),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Batch to write to disk. Answered by `Persisted`.
    Persist(WriteBatch),
    /// Action for the runtime.
    Service(InstanceName, ServiceAction),
    /// Action for a task. Answered by `TaskEnded`.
    Task(TaskAction),
    /// Action for a run of a job. Answered by `JobEnded`.
    Job(JobAction),
    /// Removed group whose service is to be stopped for good. Answered by `Cleared`.
    Clear(GroupName),
    /// Limits for the workers of a group. Answered by `WorkersLimited`, unless newer limits replace
    /// them first.
    LimitWorkers(GroupName, WorkerLimits),
    /// Measurement of a gate to make. Answered by `Measured`.
    Measure(GateMeasurement),
    /// Visit of a real site to make. Answered by `SiteVisited`.
    VisitSite(GroupName, SiteVisitRequest),
    Store(StoreCommand),
    /// Object for the swarm to fetch or serve.
    Want(WantedObject),
    /// Release for the swarm to drop.
    Unwant(ReleaseId),
    /// Release to announce to the mesh.
    Publish(SignedHeader),
    /// Command for the leader. It may be lost silently; `ProposalRejected` follows if the leader
    /// rejects it.
    Propose(ClusterCommand),
    Report(HealthReport),
}

#[derive(Debug)]
pub struct Agent {
    incarnation: Incarnation,
    journals: BTreeMap<GroupName, Journal>,
    desired: DesiredState,
    log_wait: LogWait,
    maintenance: MaintenanceHolder,
    task: TaskHolder,
    jobs: JobHolder,
    removed_groups: RemovedGroups,
    worker_limits: WorkerLimitTracker,
    release_manager: ReleaseManager,
    /// Release that was seeded here last. It is kept even if it is old, as its rollout may follow.
    last_seeded: Option<ReleaseId>,
    /// Releases that a user has requested, each with the time until which it is kept.
    requested_releases: BTreeMap<ReleaseId, Instant>,
    controllers: BTreeMap<GroupName, ServiceController>,
    /// Process of each slot, for groups in which this node has no assignment.
    unassigned_processes: BTreeMap<GroupName, [InstanceProcess; 2]>,
    /// Last revision and overrides that the runtime reported for each instance. They are replayed
    /// to a controller that is created later.
    reported_settings: BTreeMap<InstanceName, [Option<ServiceEvent>; 2]>,
    /// For each release being fetched: its share on disk in thousandths, and since when that has
    /// not changed.
    progress: BTreeMap<ReleaseId, (u16, Instant)>,
    balancer: LocalSites,
    gates: GateMonitor,
    round: Round,
    last_report: Option<HealthReport>,
    /// Owners of journals that are not on disk yet.
    pending_writes: BTreeMap<WriteToken, JournalOwner>,
    next_token: WriteToken,
    rng: Rng,
    outputs: VecDeque<Output>,
}

#[derive(Clone, Debug)]
enum JournalOwner {
    Service(GroupName),
    Maintenance,
    RemovedGroup(GroupName),
}

/// Returns a random first nonce for a permit holder, low enough to leave room for later nonces.
fn first_nonce(rng: &mut Rng) -> Nonce {
    Nonce(rng.next_u64() / 2)
}

impl Agent {
    /// Creates the agent of a node in its `incarnation`, with the journals of its services and its
    /// maintenance, and the gates that it can measure.
    pub fn new(
        mesh: MeshId,
        incarnation: Incarnation,
        journals: BTreeMap<GroupName, Journal>,
        maintenance: Option<PermitId>,
        gates: BTreeSet<GateName>,
        mut rng: Rng,
    ) -> Self {
        let nonce = first_nonce(&mut rng);
        Self {
            incarnation,
            journals,
            desired: DesiredState::default(),
            log_wait: LogWait::NotStarted,
            maintenance: MaintenanceHolder::new(incarnation, maintenance, nonce),
            task: TaskHolder::new(nonce),
            jobs: JobHolder::new(nonce),
            removed_groups: RemovedGroups::default(),
            worker_limits: WorkerLimitTracker::default(),
            release_manager: ReleaseManager::new(mesh),
            last_seeded: None,
            requested_releases: BTreeMap::new(),
            controllers: BTreeMap::new(),
            unassigned_processes: BTreeMap::new(),
            reported_settings: BTreeMap::new(),
            progress: BTreeMap::new(),
            balancer: LocalSites::default(),
            gates: GateMonitor::new(gates),
            round: Round::default(),
            last_report: None,
            pending_writes: BTreeMap::new(),
            next_token: WriteToken::default(),
            rng,
            outputs: VecDeque::new(),
        }
    }

    pub fn balancer(&self) -> &LocalSites {
        &self.balancer
    }

    pub fn release_manager(&self) -> &ReleaseManager {
        &self.release_manager
    }

    /// Returns whether this node will fetch the next release of `service`, and has either no
    /// release of it or `base` staged as its newest. A different release may have the chunks that
    /// `base` lacks.
    pub fn awaits_successor(&self, service: &ServiceName, base: Option<ReleaseId>) -> bool {
        let service_headers =
            self.release_manager.headers().filter(|(_, it)| it.service == *service);
        let newest = service_headers.map(|(signed, it)| (it.sequence, signed.id())).max();
        self.desired.histories.values().any(|it| it.service == *service)
            && newest.is_none_or(|(_, id)| Some(id) == base && self.release_manager.is_staged(id))
    }

    /// Returns whether this node has applied all entries from before the start of its daemon.
    pub fn has_current_log(&self) -> bool {
        self.confirmed_incarnation().is_some()
    }

    /// Returns the groups whose installed releases must not start after a boot; `None` while the
    /// log is awaited.
    pub fn stale_groups(&self) -> Option<BTreeSet<GroupName>> {
        let stale = self.controllers.iter().filter(|(_, it)| it.missed_release().is_some());
        (self.log_wait == LogWait::Done).then(|| stale.map(|(name, _)| name.clone()).collect_set())
    }

    /// Returns whether no user depends on a slot of a group.
    pub fn is_vacant(&self, now: Instant, group: &GroupName, slot: baton_base::slot::Slot) -> bool {
        self.controllers.get(group).is_none_or(|controller| controller.is_vacant(now, slot))
    }

    pub fn report(&self, now: Instant) -> HealthReport {
        let thousandths = |id| (id, self.progress.get(&id).map_or(0, |(share, _)| *share));
        let services = self
            .controllers
            .iter()
            .map(|(name, controller)| (name.clone(), controller.report(now)));
        let report = HealthReport {
            round: self.round,
            incarnation: self.incarnation,
            staged: self.release_manager.staged().collect_set(),
            fetching: self.release_manager.fetching().map(thousandths).collect_map(),
            fetch_errors: self.release_manager.errors().collect_map(),
            awaits_disk: self
                .release_manager
                .releases()
                .filter(|it| self.release_manager.waits_for_disk(*it))
                .collect_set(),
            services: services.collect_map(),
            withdrawn_under: self.withdrawn_under(),
            balancers: self.balancer.fresh_readings(now),
            gates: self.gates.readings(),
            sites: self.balancer.sites.clone(),
            old_sites: self.balancer.without_rules.clone(),
            site_visits: self.balancer.visits.report(now),
            worker_limits: self.worker_limits.applied.clone(),
            site_closures: self.balancer.closures.clone(),
            // The node adds these three.
            unreached_members: BTreeSet::new(),
            write_fault: None,
            lost_voter: None,
            config_warnings: self.balancer.warnings_for_leader(),
        };
        // The leader may run an older baton, and would hang up on a report with newer fields.
        codec::without_fields_above(self.desired.level.max(Level::PREVIOUS), report)
    }

    /// Whether a service must move to another release, but prepares for it only once the rollout
    /// has granted its first permit.
    pub fn awaits_first_permit(&self) -> bool {
        self.desired.assignments.values().any(|assignment| {
            assignment
                .running_release
                .zip(assignment.target)
                .is_some_and(|(running, target)| running != target)
                && assignment.upcoming_release.is_none()
        })
    }

    /// Returns the maintenance permit once all services of this node are out of use.
    fn withdrawn_under(&self) -> Option<PermitId> {
        let is_withdrawn = self.maintenance.usage() == ServiceUsage::Withdrawn
            && self.controllers.values().all(ServiceController::is_withdrawn);
        self.maintenance.permit().filter(|_| is_withdrawn)
    }

    fn advance_maintenance(&mut self, now: Instant) {
        let incarnation = self.confirmed_incarnation();
        let awaits_log = self.log_wait != LogWait::Done;
        let context = ControllerContext {
            now,
            incarnation,
            awaits_log,
            round: self.round,
            release_manager: &self.release_manager,
        };
        let was_withdrawn = !self.maintenance.is_upgrade();
        let unready = self
            .controllers
            .iter()
            .filter(|(_, controller)| !controller.is_restored(context, was_withdrawn));
        let time_to_return =
            unready.clone().map(|(_, it)| it.time_to_return(context)).max().unwrap_or_default();
        let unready = unready.map(|(name, _)| name.clone()).collect_set();
        self.maintenance.advance(now, incarnation, (&unready, time_to_return));
        while let Some(output) = self.maintenance.poll_output() {
            let output = match output {
                HolderOutput::Persist(permit) => {
                    let token = self.register_write(JournalOwner::Maintenance);
                    let value = Some(codec::encode(&permit).into());
                    Output::Persist(WriteBatch {
                        token,
                        writes: vec![(DiskKey::Maintenance, value)],
                    })
                }
                HolderOutput::Propose(command) => Output::Propose(command),
            };
            self.outputs.push_back(output);
        }
        let usage = self.maintenance.usage();
        let has_other_usage = |(_, it): &(&GroupName, &ServiceController)| it.usage() != usage;
        let names = self.controllers.iter().filter(has_other_usage).map(|(name, _)| name.clone());
        for name in names.collect::<Vec<_>>() {
            self.with_controller(now, &name, |controller, context| {
                controller.set_usage(context, usage)
            });
        }
    }

    fn advance_task(&mut self, now: Instant) {
        self.task.advance(now, self.incarnation_for_task());
        while let Some(command) = self.task.poll_command() {
            self.outputs.push_back(Output::Propose(command));
        }
        self.outputs.extend(self.task.poll_action().map(Output::Task));
    }

    fn advance_jobs(&mut self, now: Instant) {
        if self.confirmed_incarnation().is_some() {
            self.jobs.advance(now, |release| self.release_manager.is_startable(release));
        }
        self.jobs.report_killed(now, &self.desired.interrupted_runs);
        while let Some(output) = self.jobs.poll_output() {
            self.outputs.push_back(match output {
                JobOutput::Act(action) => Output::Job(action),
                JobOutput::Propose(command) => Output::Propose(ClusterCommand::Job(command)),
            });
        }
    }

    /// Returns the confirmed incarnation, unless the task must wait for the check or the repair of
    /// its release.
    fn incarnation_for_task(&self) -> Option<Incarnation> {
        let unstarted_task =
            self.desired.task.as_ref().filter(|task| task.phase == PermitPhase::Granted);
        let awaits_release =
            unstarted_task.is_some_and(|task| !self.release_manager.is_startable(task.run.release));
        self.confirmed_incarnation().filter(|_| !awaits_release)
    }

    /// Returns the token of a journal's next write.
    fn register_write(&mut self, owner: JournalOwner) -> WriteToken {
        self.next_token = WriteToken(self.next_token.0 + 1);
        self.pending_writes.insert(self.next_token, owner);
        self.next_token
    }

    /// Returns the node's incarnation once the log has confirmed it.
    fn confirmed_incarnation(&self) -> Option<Incarnation> {
        self.desired.incarnation.filter(|confirmed| *confirmed == self.incarnation)
    }

    fn on_desired_state(&mut self, now: Instant, desired: DesiredState) {
        for (_, release) in desired.pending_starts().difference(&self.desired.pending_starts()) {
            self.release_manager.check(*release, CheckScope::Unverified);
        }
        // A release that is seeded anew stays until the log has it again.
        self.last_seeded.take_if(|id| {
            desired.abandoned_releases.contains(id) && !self.desired.abandoned_releases.contains(id)
        });
        // Gossip has announced these before the node knew that they are for one of its groups.
        let is_new = |signed: &&SignedHeader| !self.desired.seeded_releases.contains(signed);
        let newly_seeded = Vec::from_iter(desired.seeded_releases.iter().filter(is_new).cloned());
        self.desired = desired;
        newly_seeded.iter().for_each(|signed| self.release_manager.fetch(signed));
        if self.has_current_log() {
            self.log_wait = LogWait::Done;
        } else {
            self.desired.assignments.values_mut().for_each(|it| it.catch_up_release = None);
        }
        if self.has_current_log() {
            let changes = self.worker_limits.update(&self.desired.worker_limits).into_iter();
            self.outputs.extend(changes.map(|(name, limits)| Output::LimitWorkers(name, limits)));
        }
        self.maintenance.update_permit(self.desired.maintenance.clone());
        self.task.update_permit(self.desired.task.clone());
        self.jobs.update_runs(now, &self.desired.job_runs);
        self.outputs.extend(
            self.removed_groups.update(&self.desired.removed_groups).into_iter().map(Output::Clear),
        );
        self.gates.update_stages(now, &self.desired.gated_stages);
        for header in self.desired.required_releases.values() {
            self.release_manager.fetch(header);
        }
        for header in self.desired.inherited_releases.values() {
            self.release_manager.update_signature(header);
        }
        let is_assigned = |name: &GroupName| self.desired.assignments.contains_key(name);
        let controllers = core::mem::take(&mut self.controllers).into_iter();
        let (assigned_controllers, unassigned_controllers): (BTreeMap<_, _>, BTreeMap<_, _>) =
            controllers.partition(|(name, _)| is_assigned(name));
        self.controllers = assigned_controllers;
        self.unassigned_processes.extend(
            unassigned_controllers
                .into_iter()
                .map(|(name, controller)| (name, controller.into_processes())),
        );
        let assignments = self.desired.assignments.clone();
        for (name, assignment) in assignments {
            if self.controllers.contains_key(&name) {
                self.with_controller(now, &name, |controller, context| {
                    controller.assign(context, assignment)
                });
            } else {
                self.add_controller(now, name, assignment);
            }
        }
        self.prune_releases();
    }

    /// Forgets the service of a removed group, so that a new group with the same name does not
    /// start with the old release.
    fn forget_service(&mut self, now: Instant, name: GroupName, remains: ServiceRemains) {
        self.unassigned_processes.remove(&name);
        if remains == ServiceRemains::AdoptedUnit {
            return self.removed_groups.mark_cleared(now, name);
        }
        self.journals.remove(&name);
        let writes = vec![(DiskKey::Journal(name.clone()), None)];
        let token = self.register_write(JournalOwner::RemovedGroup(name));
        self.outputs.push_back(Output::Persist(WriteBatch { token, writes }));
    }

    fn add_controller(&mut self, now: Instant, name: GroupName, assignment: Assignment) {
        let journal = self.journals.get(&name).copied().unwrap_or_default();
        let processes = self.unassigned_processes.remove(&name).unwrap_or_default();
        let (nonce, usage) = (first_nonce(&mut self.rng), self.maintenance.usage());
        let mut controller =
            ServiceController::new(name.clone(), assignment, journal, processes, nonce, usage);
        for (instance, events) in self.reported_settings.iter().filter(|(it, _)| it.name == name) {
            events
                .iter()
                .flatten()
                .for_each(|event| controller.replay_settings_event(instance.slot, event));
        }
        self.controllers.insert(name.clone(), controller);
        self.with_controller(now, &name, ServiceController::advance);
    }

    fn with_controller(
        &mut self,
        now: Instant,
        name: &GroupName,
        act: impl FnOnce(&mut ServiceController, ControllerContext<'_>),
    ) {
        let incarnation = self.confirmed_incarnation();
        let Some(controller) = self.controllers.get_mut(name) else { return };
        let awaits_log = self.log_wait != LogWait::Done;
        act(
            controller,
            ControllerContext {
                now,
                incarnation,
                awaits_log,
                round: self.round,
                release_manager: &self.release_manager,
            },
        );
        self.collect_controller_outputs(name);
    }

    /// Returns whether `permit` is the open permit that covers this node's service in `group`.
    /// `None` matches if there is no such permit.
    fn is_current_permit(&self, permit: Option<PermitId>, group: &GroupName) -> bool {
        let held = self.controllers.get(group).and_then(ServiceController::permit);
        held.or(self.maintenance.permit()) == permit
    }

    fn with_all_controllers(
        &mut self,
        now: Instant,
        act: fn(&mut ServiceController, ControllerContext<'_>),
    ) {
        let names: Vec<_> = self.controllers.keys().cloned().collect();
        for name in names {
            self.with_controller(now, &name, act);
        }
    }

    fn collect_controller_outputs(&mut self, name: &GroupName) {
        let next = |agent: &mut Self| agent.controllers.get_mut(name)?.poll_output();
        while let Some(output) = next(self) {
            let output = match output {
                ControllerOutput::Persist(journal) => {
                    self.journals.insert(name.clone(), journal);
                    let token = self.register_write(JournalOwner::Service(name.clone()));
                    let key = DiskKey::Journal(name.clone());
                    let writes = vec![(key, Some(codec::encode(&journal).into()))];
                    Output::Persist(WriteBatch { token, writes })
                }
                ControllerOutput::Service(slot, action) => {
                    Output::Service(slot.with_name(name), action)
                }
                ControllerOutput::Propose(command) => Output::Propose(command),
            };
            self.outputs.push_back(output);
        }
    }

    /// Forwards the outputs of the release manager, and returns whether the state of any release
    /// changed.
    fn collect_release_outputs(&mut self) -> bool {
        let mut changed = false;
        while let Some(output) = self.release_manager.poll_output() {
            let output = match output {
                ReleaseOutput::Store(command) => Output::Store(command),
                ReleaseOutput::Want(want) => Output::Want(want),
                ReleaseOutput::Unwant(release) => Output::Unwant(release),
                ReleaseOutput::Changed(_) => {
                    changed = true;
                    continue;
                }
            };
            self.outputs.push_back(output);
        }
        changed
    }

    fn on_release_announced(&mut self, signed: &SignedHeader) {
        let Ok(header) = signed.header() else { return };
        if retention::should_prefetch(&self.desired.histories, &header) {
            self.release_manager.fetch(signed);
            self.prune_releases();
        }
    }

    fn on_release_requested(&mut self, now: Instant, signed: &SignedHeader) {
        self.release_manager.fetch(signed);
        if self.release_manager.service_name(signed.id()).is_some() {
            self.requested_releases.insert(signed.id(), now.after(REQUEST_RETENTION));
        }
    }

    /// Drops releases that nobody can ask for any more.
    fn prune_releases(&mut self) {
        if self.desired.incarnation.is_none() {
            return; // the log has not said yet what is needed
        }
        let mut keep = self.needed_releases();
        keep.extend(self.optional_releases());
        self.release_manager.retain(&keep);
    }

    /// Returns releases that this node's groups run, roll out or may roll back to.
    fn needed_releases(&self) -> BTreeSet<ReleaseId> {
        let mut needed = self.desired.required_releases.keys().copied().collect_set();
        needed.extend(self.requested_releases.keys().chain(self.desired.inherited_releases.keys()));
        needed.extend(self.jobs.needed_releases());
        needed.extend(self.controllers.values().flat_map(ServiceController::needed_releases));
        needed.extend(self.journals.values().flat_map(|it| [it.installed, it.spare]).flatten());
        needed
    }

    /// Returns releases that are kept while there is room. The last is deleted first.
    fn optional_releases(&self) -> Vec<ReleaseId> {
        let local_releases =
            self.release_manager.headers().map(|(signed, header)| (signed.id(), header));
        let local_releases =
            local_releases.filter(|(id, _)| !self.desired.abandoned_releases.contains(id));
        let mut optional = retention::optional_releases(&self.desired.histories, local_releases);
        if let Some(seeded) = self.last_seeded {
            optional.retain(|release| *release != seeded);
            optional.insert(0, seeded);
        }
        optional
    }

    /// Frees `missing_bytes` bytes for `release` (`None`: one that is being seeded) by deleting
    /// releases that rank below it. If that is not enough, deletes nothing and returns `false`.
    fn make_room(&mut self, release: Option<ReleaseId>, missing_bytes: u64) -> bool {
        let needed = self.needed_releases();
        let sizes =
            self.release_manager.headers().map(|(signed, it)| (signed.id(), it.size_bytes.max(1)));
        let sizes = sizes.filter(|(id, _)| !needed.contains(id)).collect_map();
        // A hotfix that a rollout needs goes before a release that was only seeded.
        let floor = release.filter(|release| !needed.contains(release));
        let (mut evicted, mut freed) = (BTreeSet::new(), 0u64);
        for lowest_ranked in
            self.optional_releases().into_iter().rev().take_while(|it| Some(*it) != floor)
        {
            if freed >= missing_bytes {
                break;
            }
            if let Some(size) = sizes.get(&lowest_ranked) {
                evicted.insert(lowest_ranked);
                freed = freed.saturating_add(*size);
            }
        }
        if evicted.is_empty() || freed < missing_bytes {
            return false;
        }
        let keep = self.release_manager.releases().filter(|it| !evicted.contains(it)).collect_set();
        self.release_manager.retain(&keep);
        true
    }

    /// Reports changes at once, as the next permit may wait for them.
    fn report_changes(&mut self, now: Instant, is_requested: bool) {
        let report = self.report(now);
        let is_unchanged =
            self.last_report.as_ref().is_some_and(|last| last.is_equivalent(&report));
        if is_requested || !is_unchanged {
            self.outputs.push_back(Output::Report(report.clone()));
            self.last_report = Some(report);
        }
    }

    fn on_progress(&mut self, now: Instant, release: ReleaseId, thousandths: u16) {
        let fetching = self.release_manager.fetching().collect_set();
        self.progress.retain(|id, _| fetching.contains(id));
        let unchanged_progress = self
            .progress
            .get(&release)
            .filter(|(previous_share, _)| *previous_share == thousandths);
        let since = unchanged_progress.map_or(now, |(_, since)| *since);
        let stalled = now.since(since) >= STALL_TIMEOUT;
        if stalled {
            self.release_manager.request_again(release);
        }
        self.progress.insert(release, (thousandths, if stalled { now } else { since }));
    }

    fn on_service_event(&mut self, now: Instant, instance: InstanceName, event: ServiceEvent) {
        if matches!(event, ServiceEvent::StartedWith(_) | ServiceEvent::Overrides(_)) {
            let [revision, overrides] = self.reported_settings.entry(instance.clone()).or_default();
            *if matches!(event, ServiceEvent::Overrides(_)) { overrides } else { revision } =
                Some(event.clone());
        }
        if let ServiceEvent::RoomChecked(release, Err(failure)) = &event {
            self.make_room(Some(*release), failure.missing_store_bytes);
        }
        let InstanceName { name, slot } = instance;
        if self.controllers.contains_key(&name) {
            self.with_controller(now, &name, |controller, context| {
                controller.observe(context, slot, &event)
            });
        } else {
            slot.pick(self.unassigned_processes.entry(name).or_default().each_mut())
                .observe(now, &event);
        }
    }

    fn on_store_event(&mut self, now: Instant, event: StoreEvent) {
        if let StoreEvent::Offered { header, .. }
        | StoreEvent::Present { header, origin: true, .. } = &event
        {
            self.last_seeded = Some(header.id());
            self.outputs.push_back(Output::Publish(header.clone()));
        }
        let shortfall = match &event {
            StoreEvent::NoRoom { release, missing_bytes: missing, .. } => {
                Some((Some(*release), *missing))
            }
            StoreEvent::NoRoomToSeed { missing_bytes: missing } => Some((None, *missing)),
            _ => None,
        };
        self.release_manager.on_store_event(now, event);
        if let Some((release, missing)) = shortfall
            && self.make_room(release, missing)
            && let Some(release) = release
        {
            self.release_manager.start_fetch(release);
        }
    }
}

impl Machine for Agent {
    type Input = Input;
    type Output = Output;

    fn handle(&mut self, now: Instant, input: Input) {
        self.requested_releases.retain(|_, until| now < *until);
        let is_requested = matches!(input, Input::ReportRequested(..));
        if self.log_wait.poll_expired(now) {
            self.with_all_controllers(now, ServiceController::advance);
        }
        match input {
            Input::Timeout => {
                self.release_manager.retry_failed(now);
                self.with_all_controllers(now, ServiceController::advance);
            }
            Input::DesiredState(desired) => self.on_desired_state(now, *desired),
            Input::Announced(header) => self.on_release_announced(&header),
            Input::Requested(header) => self.on_release_requested(now, &header),
            Input::Scrub => {
                let staged: Vec<_> = self.release_manager.staged().collect();
                staged
                    .into_iter()
                    .for_each(|release| self.release_manager.check(release, CheckScope::All));
            }
            Input::Service(name, event) => self.on_service_event(now, name, event),
            Input::Store(event) => self.on_store_event(now, event),
            Input::Fetched(object) => self.release_manager.on_fetched(object),
            Input::Progress(release, thousandths) => self.on_progress(now, release, thousandths),
            Input::ReportRequested(round) => {
                // A leader may repeat an old round. With it, old balancer readings would count as
                // new.
                self.round = self.round.max(round);
                self.with_all_controllers(now, ServiceController::advance); // drops readiness without a recent probe
            }
            Input::TaskEnded(permit, outcome) => self.task.on_ended(now, permit, outcome),
            Input::JobEnded(run, outcome) => self.jobs.on_ended(now, &run, &outcome),
            Input::Leftovers(leftovers) => {
                self.jobs.set_leftovers(leftovers);
                self.prune_releases();
            }
            Input::Cleared(name, remains) => self.forget_service(now, name, remains),
            Input::Balancer(name, event) => self.balancer.observe(now, self.round, name, event),
            Input::WorkersLimited(name, limits) => self.worker_limits.confirm(name, limits),
            Input::VisitMessage(name, VisitMessage::RealSite(request)) => {
                if self.balancer.sites.contains_key(&name)
                    && self.balancer.visits.try_begin(now, &name, &request)
                {
                    self.outputs.push_back(Output::VisitSite(name, request));
                }
            }
            Input::VisitMessage(name, message) => {
                self.with_controller(now, &name, |controller, context| {
                    controller.on_visit_message(context, message)
                });
            }
            Input::Measured(measurement, result) => self.gates.on_result(now, measurement, result),
            Input::TrafficUpdate(permit, name, update) => {
                if self.is_current_permit(permit, &name) {
                    self.with_controller(now, &name, |controller, context| {
                        controller.on_traffic_update(context, update)
                    });
                }
            }
            Input::SharedFailure(name, is_shared) => {
                self.with_controller(now, &name, |controller, context| {
                    controller.on_shared_failure(context, is_shared)
                });
            }
            Input::ProposalRejected => {
                self.maintenance.on_rejected(now);
                self.task.on_rejected(now);
                self.with_all_controllers(now, ServiceController::on_rejected);
            }
            Input::Persisted(token) => match self.pending_writes.remove(&token) {
                Some(JournalOwner::Service(name)) => {
                    self.with_controller(now, &name, ServiceController::on_persisted);
                }
                Some(JournalOwner::Maintenance) => self.maintenance.on_persisted(now),
                Some(JournalOwner::RemovedGroup(name)) => {
                    self.removed_groups.mark_cleared(now, name)
                }
                None => {}
            },
        }
        if self.collect_release_outputs() {
            self.with_all_controllers(now, ServiceController::advance);
        }
        self.advance_maintenance(now);
        self.advance_task(now);
        self.advance_jobs(now);
        let cleared = self.removed_groups.take_due(now).into_iter().map(GroupRemoval::Cleared);
        self.outputs.extend(cleared.map(ClusterCommand::RemoveGroup).map(Output::Propose));
        while let Some(measurement) = self.gates.poll_measurement(now, self.round) {
            self.outputs.push_back(Output::Measure(measurement));
        }
        self.report_changes(now, is_requested);
    }

    fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    fn poll_timeout(&self) -> Option<Instant> {
        let controllers = self.controllers.values().map(ServiceController::poll_timeout);
        let confirmed_incarnation = self.confirmed_incarnation();
        let maintenance = confirmed_incarnation.and_then(|_| self.maintenance.poll_timeout());
        let task = self.incarnation_for_task().and_then(|_| self.task.poll_timeout());
        let gates = self.gates.poll_timeout();
        let jobs = confirmed_incarnation.and_then(|_| self.jobs.poll_timeout());
        controllers
            .chain([
                maintenance,
                task,
                jobs,
                self.removed_groups.poll_timeout(),
                gates,
                self.log_wait.deadline(),
            ])
            .fold(self.release_manager.poll_timeout(), earliest)
    }

    fn check(&self) {
        for (name, controller) in &self.controllers {
            assertion::invariant(!self.unassigned_processes.contains_key(name), || {
                format!("the process of {name} has two states")
            });
            controller.check();
        }
    }
}
