//! The coordinator: the leader's state machine that decides which permits, promotions and rollbacks
//! to propose next.
//!
//! It requests a health report from every member in numbered rounds, and hands the reports to the
//! `leader` module of each subject. Every decision is proposed to the log, where each node checks
//! it again. A new leader has no reports, so it grants nothing until they arrive.
//!
//! [`Coordinator::handle`] takes the current cluster state as an argument. Otherwise the interface
//! is that of a [`Machine`](baton_base::machine::Machine).

mod alarms;
pub mod connectivity;
mod missing_release;
mod observations;
mod reach;
mod real_site;
mod services;
#[cfg(test)]
mod tests;
pub mod undrained;
mod visits;
pub mod voters;

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::connectivity::LinkMap;
use crate::voters::{VoterManager, VoterStep};
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId, PermitId, ReleaseId, Round, Term, VoterId};
use baton_base::time::{Instant, UnixTime, earliest};
use baton_mesh::consensus::ReplicationProgress;
use baton_rollout::group::state::{Group, MemberState};
use baton_rollout::health::leader::reports::HealthReports;
use baton_rollout::health::leader::status::GroupStatus;
use baton_rollout::health::report::{HealthReport, ServiceCondition, ServiceReport};
use baton_rollout::job::leader::JobScheduler;
use baton_rollout::log::command::ClusterCommand;
use baton_rollout::maintenance;
use baton_rollout::maintenance::state::Maintenance;
use baton_rollout::permit::state::{Permit, PermitPurpose};
use baton_rollout::rollout::leader::{RolloutEvaluation, RolloutProgress, reports_allow_begin};
use baton_rollout::rollout::state::Rollout;
use baton_rollout::settings::command::SettingsCommand;
use baton_rollout::state::ClusterState;
use baton_traffic::balancer::reading::TrafficUpdate;
use baton_traffic::visit::VisitMessage;
use real_site::SiteCheck;
use undrained::UndrainedConnections;
use visits::VisitChecks;

/// Interval between two rounds of report requests while a decision depends on the reports.
const POLL_INTERVAL: Duration = Duration::from_millis(1000);

/// Interval between two rounds while no decision is pending. It lowers the load of an idle leader
/// of 20 nodes from 0.97 % of a core to 0.83 %. The last reports are still fresh when a rollout
/// starts ([`HEALTH_REPORT_AGE_MAX`]).
///
/// [`HEALTH_REPORT_AGE_MAX`]: baton_base::limits::HEALTH_REPORT_AGE_MAX
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(2000);

/// Delay of the extra round after a holder has taken a step. In a large mesh, the delay per member
/// applies instead.
///
/// A holder trusts a balancer's state only if it comes from a round after its step. Without the
/// extra round, the holder would wait for the next regular one.
const EARLY_POLL_DELAY: Duration = Duration::from_millis(100);
const EARLY_POLL_DELAY_PER_MEMBER: Duration = Duration::from_millis(5);

/// How long a decision may take to reach the log before it is considered lost.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(3);

/// Interval between two judgments when no report changes. They are needed because reports expire.
/// The first input after the interval triggers the judgment.
const JUDGE_INTERVAL: Duration = Duration::from_millis(250);

/// Minimum delay between two judgments, per member, because a judgment examines every member.
const JUDGE_DELAY_PER_MEMBER: Duration = Duration::from_micros(10);

const VOTER_CHECK_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone, Debug)]
pub enum Input {
    /// The time of `poll_timeout` has come.
    Timeout,
    /// The cluster state has changed.
    Changed {
        /// Whether the members changed.
        members_changed: bool,
    },
    /// Report of a member, identified by its connection.
    Report(NodeId, HealthReport),
    /// Members that a member does not hear, as it has stated them for a round. Another member has
    /// relayed the statement.
    RelayedLinks(NodeId, Round, BTreeSet<NodeId>),
    /// A proposal of this coordinator was applied or rejected, so the next decisions may follow.
    Decided,
    /// Time of the wall clock, once a second.
    WallClock(UnixTime),
    /// Replication progress of the voters.
    Voters(BTreeMap<VoterId, ReplicationProgress>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Request for a report from every member, including this node.
    RequestReports(Round),
    /// Request to `relay` for the links of a member that sends no reports.
    RequestLinks { relay: NodeId, member: NodeId, round: Round },
    /// A member that sends no reports has turned out to run.
    Found(NodeId),
    /// Asks a member to fetch a release for others.
    Carry(NodeId, ReleaseId),
    /// Command to put into the log. Answered by `Decided`.
    Propose(ClusterCommand),
    /// Change of the voters.
    Voters(VoterStep),
    /// Traffic update for the holder of a permit, or for a node with two instances.
    SendTraffic(NodeId, Option<PermitId>, GroupName, TrafficUpdate),
    /// Tells a node whose service fails its probe whether it stays in the balancers, as it does
    /// when most servers share the failure.
    SharedFailure(NodeId, GroupName, bool),
    /// Message to a node about the visits (baton's own test requests) of a group.
    Visit(NodeId, GroupName, VisitMessage),
}

/// What the leader keeps for one group, beside its observations.
#[derive(Debug, Default)]
struct GroupState {
    progress: Option<RolloutProgress>,
    visit_checks: VisitChecks,
    site_check: Option<SiteCheck>,
}

/// Coordinator of the current leader.
#[derive(Debug)]
pub struct Coordinator {
    pub(crate) reports: HealthReports,
    undrained: UndrainedConnections,
    groups: BTreeMap<GroupName, GroupState>,
    /// Time of each group's rollout decision that was proposed and is not in the log yet.
    decisions_in_flight: BTreeMap<GroupName, Instant>,
    /// Time at which a permit for maintenance was proposed that is not in the log yet.
    pub(crate) maintenance_proposed_at: Option<Instant>,
    /// Whether maintenance comes before the rollouts when the next server may go out of service.
    /// The two alternate.
    is_maintenance_next: bool,
    /// Last traffic update that was sent, by node and group.
    sent_traffic: BTreeMap<(NodeId, GroupName), (Option<PermitId>, TrafficUpdate)>,
    /// Last `Output::SharedFailure` that was sent for each failing service, and its round.
    pub(crate) sent_shared_failures: BTreeMap<(NodeId, GroupName), (bool, Round)>,
    /// Groups in which a new server waits for the group's files, with the time since which no other
    /// server serves.
    pub(crate) unserved_since: BTreeMap<GroupName, Instant>,
    pub(crate) next_service_check_at: Instant,
    /// Members that have left, with the time at which this leader learned of it.
    pub(crate) left_since: BTreeMap<NodeId, Instant>,
    voters: VoterManager,
    links: LinkMap,
    jobs: JobScheduler,
    last_poll_at: Option<Instant>,
    next_poll_at: Instant,
    /// Whether a holder behind a balancer has taken a step since the last round.
    needs_early_poll: bool,
    next_voter_check_at: Instant,
    rollout_wake_at: Option<Instant>,
    /// Whether the reports or the cluster state have changed since the last judgment.
    has_changes: bool,
    /// Earliest time of the next judgment if something has changed.
    earliest_judgment_at: Instant,
    /// Time of the next judgment if nothing changes.
    latest_judgment_at: Instant,
    pub(crate) outputs: VecDeque<Output>,
}

impl Coordinator {
    /// Creates the coordinator of a node that became leader of `term` at `now`.
    pub fn new(now: Instant, term: Term, leads_by_transfer: bool) -> Self {
        Self {
            reports: HealthReports::new(term),
            undrained: UndrainedConnections::default(),
            groups: BTreeMap::new(),
            decisions_in_flight: BTreeMap::new(),
            maintenance_proposed_at: None,
            is_maintenance_next: true,
            sent_traffic: BTreeMap::new(),
            sent_shared_failures: BTreeMap::new(),
            unserved_since: BTreeMap::new(),
            next_service_check_at: now,
            left_since: BTreeMap::new(),
            voters: VoterManager::new(now, leads_by_transfer),
            links: LinkMap::default(),
            jobs: JobScheduler::default(),
            last_poll_at: None,
            next_poll_at: now,
            needs_early_poll: false,
            next_voter_check_at: now,
            rollout_wake_at: None,
            has_changes: false,
            earliest_judgment_at: now,
            latest_judgment_at: now,
            outputs: VecDeque::new(),
        }
    }

    /// Handles an input that happened at `now`.
    pub fn handle(&mut self, now: Instant, cluster: &ClusterState, input: Input) {
        let mut has_changes = true;
        let mut may_affect_traffic = true;
        match input {
            Input::Timeout => has_changes = self.next_wake_at().is_some_and(|at| at <= now),
            Input::Changed { members_changed: roster } => {
                if roster {
                    self.reports.sync_members(now, cluster);
                }
                self.groups.retain(|name, _| cluster.groups().contains_key(name));
                self.decisions_in_flight.retain(|name, _| cluster.groups().contains_key(name));
            }
            Input::Report(node, report) => {
                may_affect_traffic = !report.balancers.is_empty();
                let is_step = self.reports_holder_step(now, cluster, node, &report);
                self.undrained.record(cluster, node, &report);
                has_changes = self.reports.record(now, node, report);
                self.needs_early_poll |= is_step && has_changes;
                if may_affect_traffic {
                    self.count_requests(now, cluster, node);
                }
            }
            Input::RelayedLinks(node, round, list) => {
                let asked_at = self.reports.round_start(round);
                if asked_at.is_some_and(|at| self.links.record_relayed(node, at, list)) {
                    self.outputs.push_back(Output::Found(node));
                }
                return;
            }
            Input::Decided => {
                self.decisions_in_flight.clear();
                self.maintenance_proposed_at = None;
            }
            Input::WallClock(wall_time) => {
                self.check_services((now, wall_time), cluster);
                let leases = self.reports.groups(now, cluster).filter_map(|status| {
                    Some(SettingsCommand::Seat((status.name.clone(), status.next_lease_change()?)))
                });
                self.outputs.extend(leases.map(ClusterCommand::Settings).map(Output::Propose));
                let commands = self.jobs.poll((now, wall_time), cluster, &self.reports).into_iter();
                return self.outputs.extend(commands.map(ClusterCommand::Job).map(Output::Propose));
            }
            Input::Voters(progress) => {
                self.voters.update_progress(now, progress);
                has_changes = false;
            }
        }
        self.poll_members(now, cluster);
        self.has_changes |= has_changes;
        // An unreadable balancer appears in no report, so no report would trigger the traffic
        // updates that a rollback needs.
        let has_unreadable_balancer =
            |it: GroupStatus<'_>| !it.traffic().ignored_watchers().is_empty();
        if has_changes
            || may_affect_traffic
            || self.reports.groups(now, cluster).any(has_unreadable_balancer)
        {
            self.send_traffic_updates(now, cluster);
        }
        if now >= if self.has_changes { self.earliest_judgment_at } else { self.latest_judgment_at }
        {
            self.judge_all(now, cluster);
        }
        self.manage_voters(now, cluster);
    }

    pub fn undrained_connections(&self) -> &UndrainedConnections {
        &self.undrained
    }

    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Returns when to wake the coordinator.
    pub fn poll_timeout(&self) -> Option<Instant> {
        let judgment_at =
            if self.has_changes { Some(self.earliest_judgment_at) } else { self.next_wake_at() };
        // Anything that is due before the next judgment waits for it.
        let judgment_at = judgment_at.map(|at| at.max(self.earliest_judgment_at));
        earliest(Some(self.next_poll_at.min(self.next_voter_check_at)), judgment_at)
    }

    /// Whether the current reports allow a holder to begin its permit.
    ///
    /// If the permit has begun before, the holder may continue when its service is out of action or
    /// already runs the target release. For maintenance, it may continue when no balancer sends to
    /// it. Otherwise the request is judged like the first one, because a service whose daemon has
    /// just started may still serve although it is not proven ready.
    pub fn may_begin(
        &self,
        now: Instant,
        cluster: &ClusterState,
        node: NodeId,
        permit: PermitId,
    ) -> bool {
        let held_permit = cluster.permits().get(&permit).filter(|permit| permit.node == node);
        held_permit.is_some_and(|permit| {
            let step = permit.step();
            let status = step.and_then(|step| self.reports.group(now, cluster, &step.group));
            let service = status.and_then(|status| status.service(node));
            let is_harmless_to_continue =
                |service_report: &ServiceReport| match service_report.condition {
                    ServiceCondition::Moving { .. }
                    | ServiceCondition::Undrained { .. }
                    | ServiceCondition::AwaitsBalancer
                    | ServiceCondition::Absent
                    | ServiceCondition::Dead { .. } => true,
                    ServiceCondition::Available
                    | ServiceCondition::Settling
                    | ServiceCondition::Unready { .. }
                    | ServiceCondition::SwitchedOff { .. }
                    | ServiceCondition::Unseen => {
                        service_report.release == step.map(|step| step.release)
                            && !cluster.is_restart_permit(permit)
                    }
                };
            // Only the balancers can prove that an earlier run of the daemon has withdrawn the
            // server from them.
            let is_withdrawn = || {
                let mut groups = self.affected_groups(now, cluster, permit).peekable();
                permit.maintenance().is_some()
                    && groups.peek().is_some()
                    && groups.all(|it| it.traffic().is_cut_off(node))
            };
            let may_continue = permit.has_begun()
                && (service.is_some_and(is_harmless_to_continue) || is_withdrawn());
            let is_unique = !self.reports.is_duplicated(now, node);
            let are_ports_current = status
                .map(GroupStatus::traffic)
                .is_none_or(|it| it.stale_port_blocker(node).is_none() && !it.awaits_ports());
            is_unique
                && are_ports_current
                && (may_continue || reports_allow_begin(now, cluster, &self.reports, permit))
        })
    }

    /// Whether a holder whose services are ready may close its permit. The balancers must be seen
    /// to send to these services.
    pub fn may_close(
        &self,
        now: Instant,
        cluster: &ClusterState,
        node: NodeId,
        permit: PermitId,
    ) -> bool {
        cluster.permits().get(&permit).is_none_or(|permit| {
            self.affected_groups(now, cluster, permit).all(|it| it.traffic().reaches(node))
        })
    }

    /// Whether a new member may begin to count: no balancer is seen to fail at connecting to it.
    pub fn may_enroll(
        &self,
        now: Instant,
        cluster: &ClusterState,
        node: NodeId,
        name: &GroupName,
    ) -> bool {
        self.reports.group(now, cluster, name).is_none_or(|status| {
            status.group.members.get(&node).is_none_or(|it| it.state != MemberState::New)
                || status.failed_check(node).is_none()
        })
    }

    /// Starts to take the vote from a member that an admin removes. The member cannot be removed
    /// while it is a voter.
    ///
    /// # Errors
    /// The other voters would have no majority without the member.
    pub fn remove_voter(
        &mut self,
        now: Instant,
        cluster: &ClusterState,
        node: NodeId,
    ) -> Result<(), String> {
        self.voters.remove_voter(now, cluster, node)?;
        self.next_voter_check_at = now;
        Ok(())
    }

    pub fn reports(&self) -> &HealthReports {
        &self.reports
    }

    pub fn links(&self) -> &LinkMap {
        &self.links
    }

    /// Returns the rollout that is under way on a group, with its progress.
    pub fn evaluation<'a>(
        &'a self,
        now: Instant,
        cluster: &'a ClusterState,
        name: &'a GroupName,
    ) -> Option<(RolloutEvaluation<'a>, &'a RolloutProgress)> {
        let evaluation = self.reports.group(now, cluster, name)?.evaluation()?;
        Some((evaluation, self.groups.get(name)?.progress.as_ref()?))
    }

    /// Whether a report shows a new condition of a service that is under a permit, in a group whose
    /// balancers are watched.
    fn reports_holder_step(
        &self,
        now: Instant,
        cluster: &ClusterState,
        node: NodeId,
        report: &HealthReport,
    ) -> bool {
        let begun_permits =
            cluster.permits().values().filter(|it| it.node == node && it.has_begun());
        begun_permits.flat_map(|permit| self.affected_groups(now, cluster, permit)).any(
            |GroupStatus { name, group, .. }| {
                let last_service =
                    self.reports.last_report(node).and_then(|it| it.services.get(name));
                let [last_condition, new_condition] =
                    [last_service, report.services.get(name)].map(|it| Some(&it?.condition));
                last_condition != new_condition && !group.watchers.is_empty()
            },
        )
    }

    fn poll_members(&mut self, now: Instant, cluster: &ClusterState) {
        let is_deciding = cluster.groups().values().any(|group| group.active_rollout().is_some());
        let is_deciding = is_deciding
            || !cluster.permits().is_empty()
            || !cluster.waiting_maintenance().is_empty();
        let interval = if is_deciding { POLL_INTERVAL } else { IDLE_POLL_INTERVAL };
        let member_count = u32::try_from(cluster.members().len()).unwrap_or(u32::MAX);
        let early_delay = EARLY_POLL_DELAY_PER_MEMBER
            .saturating_mul(member_count)
            .clamp(EARLY_POLL_DELAY, interval);
        let wait = if self.needs_early_poll { early_delay } else { interval };
        self.next_poll_at = self.last_poll_at.map_or(now, |polled_at| polled_at.after(wait));
        if now >= self.next_poll_at {
            (self.last_poll_at, self.next_poll_at, self.needs_early_poll) =
                (Some(now), now.after(interval), false);
            let round = self.reports.start_round(now);
            self.outputs.push_back(Output::RequestReports(round));
            self.bridge_missing_links(now, cluster, round);
        }
    }

    /// Asks for the links of silent members, and for releases that must cross a gap.
    fn bridge_missing_links(&mut self, now: Instant, cluster: &ClusterState, round: Round) {
        let Self { links, reports, outputs, .. } = self;
        let members = cluster.members().keys().copied().take_while(|_| !links.is_empty());
        for member in members.filter(|it| reports.fresh_report(now, cluster, *it).is_none()) {
            let relays = links.relays_for(cluster, member).into_iter();
            outputs.extend(relays.map(|relay| Output::RequestLinks { relay, member, round }));
        }
        let carriers = links.carriers(now, cluster, reports).into_iter();
        outputs.extend(carriers.map(|(node, release)| Output::Carry(node, release)));
    }

    /// Sends a traffic update to each holder, and to each node with two instances, if the update
    /// has changed or comes from a newer round.
    fn send_traffic_updates(&mut self, now: Instant, cluster: &ClusterState) {
        let holders = cluster.permits().values().flat_map(|permit| {
            self.affected_groups(now, cluster, permit).map(|it| (permit.node, it, Some(permit.id)))
        });
        let watched_groups = self.reports.groups(now, cluster).filter(|it| it.group.is_watched());
        let members_with_spare = watched_groups.flat_map(|status| {
            status.group.members.iter().filter_map(move |(node, member)| {
                member.ports.side_by_side?;
                status.service(*node)?.spare.as_ref().map(|_| (*node, status, None))
            })
        });
        let (mut updates, mut outputs) = (BTreeMap::new(), Vec::new());
        for (node, status, permit) in holders.chain(members_with_spare) {
            let key = (node, status.name.clone());
            let update = status.traffic().update_for(node);
            let Some(update) = update.filter(|_| !updates.contains_key(&key)) else { continue };
            if self.sent_traffic.get(&key) != Some(&(permit, update)) {
                outputs.push(Output::SendTraffic(node, permit, status.name.clone(), update));
            }
            updates.insert(key, (permit, update));
        }
        self.sent_traffic = updates;
        self.outputs.extend(outputs);
    }

    /// Returns when time alone may change a judgment.
    fn next_wake_at(&self) -> Option<Instant> {
        let proposal_times = self.decisions_in_flight.values().chain(&self.maintenance_proposed_at);
        let proposal_expires_at = proposal_times.map(|since| since.after(PROPOSAL_TIMEOUT)).min();
        earliest(self.rollout_wake_at, proposal_expires_at)
    }

    fn judge_all(&mut self, now: Instant, cluster: &ClusterState) {
        let member_count = u32::try_from(cluster.members().len()).unwrap_or(u32::MAX);
        self.has_changes = false;
        self.earliest_judgment_at = now.after(JUDGE_DELAY_PER_MEMBER.saturating_mul(member_count));
        self.latest_judgment_at = now.after(JUDGE_INTERVAL).max(self.earliest_judgment_at);
        self.decisions_in_flight.retain(|_, since| now.since(*since) < PROPOSAL_TIMEOUT);
        self.maintenance_proposed_at =
            self.maintenance_proposed_at.filter(|since| now.since(*since) < PROPOSAL_TIMEOUT);
        self.rollout_wake_at = None;
        self.observe_probes(now, cluster);
        self.notify_failing_servers(now);
        self.observe_visits(now, cluster);
        // Broken servers go first: a rollback does not wait for maintenance.
        let is_rolling_back =
            |group: &Group| group.active_rollout().is_some_and(Rollout::is_rolling_back);
        let is_maintenance_first =
            self.is_maintenance_next && !cluster.groups().values().any(is_rolling_back);
        if is_maintenance_first && self.grant_maintenance(now, cluster) {
            self.is_maintenance_next = false;
            return; // the rollouts are judged when this permit is in the log
        }
        let has_granted = self.judge_rollouts(now, cluster);
        self.is_maintenance_next |= has_granted;
        if !is_maintenance_first && !has_granted {
            self.grant_maintenance(now, cluster);
        }
    }

    /// Judges the rollout of each group, and returns whether that has proposed any permits.
    fn judge_rollouts(&mut self, now: Instant, cluster: &ClusterState) -> bool {
        let mut has_granted = false;
        for status @ GroupStatus { name, .. } in self.reports.groups(now, cluster) {
            let progress = &mut self.groups.entry(name.clone()).or_default().progress;
            let Some(evaluation) = status.evaluation() else {
                *progress = None;
                continue;
            };
            let progress = progress.get_or_insert_default();
            let decision = evaluation.judge(progress);
            self.rollout_wake_at = earliest(self.rollout_wake_at, progress.poll_timeout(now));
            let Some(decision) = decision.filter(|_| !self.decisions_in_flight.contains_key(name))
            else {
                continue;
            };
            has_granted |= !decision.grants.is_empty() || decision.task_runner.is_some();
            self.decisions_in_flight.insert(name.clone(), now);
            self.outputs.push_back(Output::Propose(ClusterCommand::Decide(decision)));
        }
        has_granted
    }

    /// Proposes a permit for the oldest request that fits the caps, and returns whether there is
    /// one. The next request is judged when this permit is in the log.
    fn grant_maintenance(&mut self, now: Instant, cluster: &ClusterState) -> bool {
        if self.maintenance_proposed_at.is_some() {
            return false;
        }
        let mut requests: Vec<_> = cluster.waiting_maintenance().iter().collect();
        requests.sort_by_key(|(_, request)| request.id);
        let judge = |(node, request): (&NodeId, &Maintenance)| {
            maintenance::leader::judge(now, cluster, &self.reports, *node, request).ok()
        };
        let Some(grant) = requests.into_iter().find_map(judge) else { return false };
        self.maintenance_proposed_at = Some(now);
        self.outputs.push_back(Output::Propose(ClusterCommand::GrantMaintenance(grant)));
        true
    }

    /// Returns the groups in which a permit takes its holder out of service.
    fn affected_groups<'a>(
        &'a self,
        now: Instant,
        cluster: &'a ClusterState,
        permit: &'a Permit,
    ) -> impl Iterator<Item = GroupStatus<'a>> {
        self.reports.groups(now, cluster).filter(|it| match &permit.purpose {
            PermitPurpose::Rollout(step) => step.group == *it.name,
            PermitPurpose::Maintenance(_) => it.group.counts(permit.node),
            PermitPurpose::Task(_) => false,
        })
    }

    fn manage_voters(&mut self, now: Instant, cluster: &ClusterState) {
        if now < self.next_voter_check_at {
            return;
        }
        self.next_voter_check_at = now.after(VOTER_CHECK_INTERVAL);
        if let Some(leader) = self.voters.leader(cluster) {
            self.links.update(now, cluster, &self.reports, leader);
            self.reports.relayed_members = self.links.relayed_members().collect_set();
        }
        match self.voters.next_step(now, cluster, &self.reports, &self.links) {
            None => {}
            Some(VoterStep::Nominate(node)) => {
                self.outputs.push_back(Output::Propose(ClusterCommand::AllotVoter { node }));
            }
            Some(step) => self.outputs.push_back(Output::Voters(step)),
        }
    }
}
