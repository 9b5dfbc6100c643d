//! Judges one group's rollout: turns the cluster state and the health reports into a verdict, and
//! into the permits to grant.
//!
//! A permit lets one server, its holder, go out of service, and a group's cap limits how many may
//! be out at once. A server is "behind" until it has proved ready on the target release, and has
//! "arrived" afterwards. A stage "soaks" while its updated servers serve for a set time before the
//! next stage.
//!
//! - `rolling`, `canary`, `blue_green`: the strategies
//! - `rollback`: rollbacks
//! - `progress`: state that is kept between judgments
//! - `start_times`, `pace`: how long servers take to get ready, and how long the rest will take
//! - `budget`: whether the caps let one more member go out of service
//! - `blocker`: why a rollout does not move
//! - `preparation`: whether all servers have the release's static files, and room for it
//! - `trial`, `verdict`, `sentences`: what the guard sees, what follows from its verdict, and why
//! - `control`: rolls one server back for comparison
//! - `soak`: whether the rollout may advance to the next stage
//! - `records`: the observations that the log keeps

mod blocker;
mod blue_green;
mod budget;
mod canary;
mod control;
mod pace;
mod preparation;
mod progress;
mod records;
mod rollback;
mod rolling;
mod sentences;
mod soak;
mod start_times;
mod trial;
mod verdict;

use core::ops::ControlFlow;
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use super::state::{HoldReason, Rollout, RolloutDirection, RolloutObservations, RolloutPhase};
use crate::group::state::{Group, MemberState};
use crate::health::leader::reports::{HealthReports, unreachable_voters};
use crate::health::leader::status::GroupStatus;
use crate::health::report::{HealthReport, ServiceCondition, ServiceReport};
use crate::log::command::{Decision, RolloutVerdict};
use crate::permit::state::{Permit, PermitKind};
use crate::settings::state::Inconsistency;
use crate::state::ClusterState;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId, ReleaseId};
use baton_base::level::Level;
use baton_base::time::Instant;
use baton_document::policy::RolloutStrategy;
use baton_guard::verdict::{Blame, Verdict};
use baton_spec::task::TaskTime;
use progress::ProgressSnapshot;
pub use progress::RolloutProgress;
use start_times::StartState;

/// Inputs of one judgment.
#[derive(Clone, Copy, Debug)]
pub struct RolloutEvaluation<'a> {
    pub now: Instant,
    pub cluster: &'a ClusterState,
    pub reports: &'a HealthReports,
    pub name: &'a GroupName,
    /// Group whose rollout is judged.
    pub group: &'a Group,
    /// Rollout in progress on the group.
    pub rollout: &'a Rollout,
}

impl<'a> GroupStatus<'a> {
    /// Returns `None` if no rollout is under way.
    pub fn evaluation(self) -> Option<RolloutEvaluation<'a>> {
        let Self { now, cluster, reports, name, group } = self;
        Some(RolloutEvaluation {
            now,
            cluster,
            reports,
            name,
            group,
            rollout: group.active_rollout()?,
        })
    }
}

impl<'a> RolloutEvaluation<'a> {
    pub fn status(self) -> GroupStatus<'a> {
        let Self { now, cluster, reports, name, group, .. } = self;
        GroupStatus { now, cluster, reports, name, group }
    }

    /// Returns the decision that is due now, if any.
    pub fn judge(self, progress: &mut RolloutProgress) -> Option<Decision> {
        let mut decision = self.decide(progress)?;
        if let Some(RolloutVerdict::Rollback { reason }) = &decision.verdict
            && let Some(pause) = self.keep_better_release(progress, reason)
        {
            decision.observations = self.observations(progress, Some(&pause));
            decision.verdict = Some(pause);
        }
        Some(decision)
    }

    fn decide(self, progress: &mut RolloutProgress) -> Option<Decision> {
        progress.start(self.now, self.rollout);
        progress.pace.update(self.now, &self.permits().map(|permit| permit.id).collect_set());
        let has_outage = self.status().outage().is_some_and(|it| it.is_recent(self.now));
        if !self.rollout.may_start() {
            // An approval can take all night, and the release has traffic in the meantime.
            let resumption = self.resume_after_recovery();
            if resumption.is_some() || !self.rollout.awaits_approval() || has_outage {
                return resumption;
            }
        } else if self.rollout.hold_reason() == Some(HoldReason::SharedFailure) {
            let is_over = !has_outage && !progress.awaits_first_reports(self.now);
            return is_over.then(|| self.decision_with(RolloutVerdict::Retry(())));
        } else if let Some(evidence) = self.shared_failure() {
            return Some(self.decision_with(self.on_failure(Blame::Both, &evidence)));
        }
        let verdict = self.verdict(progress);
        let decision = match self.rollout.may_start() {
            false => self.decide_on(progress, verdict).break_value()?,
            true if self.rollout.is_rolling_back() => self.judge_rollback(progress),
            true => self.judge_forward(progress, verdict),
        }?;
        Some(Decision {
            observations: self.observations(progress, decision.verdict.as_ref()),
            ..decision
        })
    }

    /// Whether at least one server reports, and all that report can change to `release` just by
    /// switching files.
    fn can_all_switch_files_to(self, release: ReleaseId) -> bool {
        let mut services =
            self.group.counted_members().filter_map(|node| self.service(node)).peekable();
        services.peek().is_some()
            && services.all(|report| report.files.file_switch_target == Some(release))
    }

    /// Whether the reports cannot tell yet if the release only switches files. Either a new leader
    /// has no reports, or a server was updated after its last report.
    fn is_missing_final_reports(self) -> bool {
        let release = Some(self.rollout.release);
        let mut services =
            self.group.counted_members().filter_map(|node| self.service(node)).peekable();
        services.peek().is_none() && self.group.counted_members().next().is_some()
            || services.any(|service| {
                service.release != release && service.files.file_switch_target != release
            })
    }

    /// Estimates the time until the rollout ends, not counting gates, tasks and approvals.
    pub fn time_left(self, progress: &RolloutProgress) -> Option<Duration> {
        // A server that is down or slow makes any estimate wrong.
        let is_stalled = self.permits().next().is_none() && self.soak_left(progress).is_none();
        if !self.rollout.may_start() || self.is_blocked() || is_stalled {
            return None;
        }
        let behind = self.awaited_members(self.rollout.target()?).into_iter();
        let behind_count = behind.filter(|node| !self.group.is_prepared(*node)).count();
        let update_time = progress.pace.estimate(
            self.now,
            behind_count,
            self.cluster.cap_rule(self.group, true).ok()?.limit(),
        )?;
        let policy = self.group.active_policy();
        let soak_count = policy.stages.len().saturating_sub(self.rollout.stage + 1);
        let soak_count =
            if self.rollout.is_rolling_back() { 0 } else { u32::try_from(soak_count).ok()? };
        let time_soaked =
            progress.soaks_since(self.rollout.stage).map(|since| self.now.since(since));
        let time_soaked = time_soaked.unwrap_or_default().min(policy.soak);
        Some(
            update_time
                .saturating_add(policy.soak.saturating_mul(soak_count).saturating_sub(time_soaked)),
        )
    }

    fn judge_forward(self, progress: &mut RolloutProgress, verdict: Verdict) -> Option<Decision> {
        progress
            .start_times
            .update(self.now, self.permits().map(|permit| permit.node), |it| self.start_state(it));
        if let ControlFlow::Break(decision) = self.decide_on(progress, verdict) {
            return decision;
        }
        let target = self.rollout.release;
        let behind = self.awaited_members(target);
        let found_on_target = self.already_on_target(&behind, target);
        if !found_on_target.is_empty() && !self.awaits_task(TaskTime::Before) {
            return Some(Decision { already_updated: found_on_target, ..self.empty_decision() });
        }
        // A rollout keeps being blue-green, or not, even if the policy changes meanwhile.
        match self.group.active_policy().strategy {
            _ if self.rollout.switch.is_some() => self.blue_green(progress, &behind),
            RolloutStrategy::Rolling | RolloutStrategy::BlueGreen => {
                self.rolling(progress, &behind)
            }
            RolloutStrategy::Canary => self.canary(progress, &behind),
        }
    }

    /// Returns how far `node` is with starting the release. Nothing starts there before its permit
    /// has begun.
    ///
    /// A server that an admin has removed says nothing more about the release. Only its permit
    /// still counts.
    fn start_state(self, node: NodeId) -> StartState {
        if self.cluster.removed().contains_key(&node) || self.group.is_absent(node) {
            return StartState::Left;
        }
        let release = self.rollout.release;
        let Some(permit) = self.permits().find(|permit| permit.node == node) else {
            let member = self.group.members.get(&node);
            let arrived =
                member.is_some_and(|state| state.prepared || state.running == Some(release));
            return if arrived { StartState::Ready } else { StartState::Left };
        };
        let service = self.service(node);
        match service.filter(|_| permit.has_begun()).and_then(|it| it.condition_on(release)) {
            None => StartState::Unknown,
            // The release is not to blame if the balancer does not send, for example because an
            // admin has disabled the server.
            Some(
                ServiceCondition::Available
                | ServiceCondition::Settling
                | ServiceCondition::AwaitsBalancer,
            ) => StartState::Ready,
            Some(_)
                if service.is_some_and(|report| {
                    report.spare.is_some() && report.release == Some(release)
                }) =>
            {
                StartState::Ready
            }
            Some(_) => StartState::Starting,
        }
    }

    fn new_members(self) -> impl Iterator<Item = NodeId> + 'a {
        let members = self.group.members.iter().filter(|(_, it)| it.state == MemberState::New);
        members.map(|(node, _)| *node).filter(move |node| {
            let may_start = self
                .cluster
                .inconsistency(self.group, *node)
                .is_none_or(|inconsistency| inconsistency == Inconsistency::Comparison);
            // A server that fails what the others serve says nothing about the release.
            let is_held_back = self.cluster.is_joining(self.group, *node)
                && self.service(*node).is_some_and(|service| {
                    !service.visit.failing_pages.is_empty()
                        && matches!(service.condition, ServiceCondition::Unready { .. })
                });
            may_start
                && !is_held_back
                && !self.cluster.is_denied_secrets(self.name, *node)
                && !self.cluster.is_new_without_secrets(self.name, *node)
        })
    }

    /// Whether new members have yet to prove ready for the first time. A member that has never
    /// reported is not waited for.
    fn awaits_new_members(self, progress: &mut RolloutProgress) -> bool {
        let awaits_reports = progress.awaits_first_reports(self.now);
        let mut gone_members = self.gone_members();
        if self.new_members().next().is_some() {
            gone_members.extend(self.status().absence_candidates());
        }
        // A server that has never served has no users, and installs the release when it is back.
        if self.group.counted_members().next().is_some() && self.new_members().next().is_some() {
            gone_members.extend(self.silent_new_members());
        }
        self.new_members()
            .filter(|node| !gone_members.contains(node))
            .any(|node| awaits_reports || self.reports.last_report(node).is_some())
    }

    /// Returns the new members that have been silent for longer than a restart of their daemon
    /// takes.
    fn silent_new_members(self) -> BTreeSet<NodeId> {
        let may_leave_out = self.cluster.level() >= Level::EIGHTH
            && self.group.document.policy.absent_after.duration().is_some();
        let outages = self.reports.unreachable_members(self.now, self.cluster).into_iter();
        outages
            .filter(|outage| may_leave_out && outage.duration >= LEAVE_BEHIND_TIMEOUT)
            .map(|outage| outage.node)
            .filter(|node| self.new_members().any(|new| new == *node))
            .collect_set()
    }

    /// Completes a rollout whose servers are all updated: first the watch period, then the last
    /// tasks. The tasks come after the watch, because they may remove what the previous release
    /// needs.
    fn finish(self, progress: &mut RolloutProgress) -> Option<Decision> {
        if self.connection_blocker().is_some() {
            return self.decide_or_block(progress, &BTreeSet::new(), self.empty_decision());
        }
        progress.all_updated_at.get_or_insert(self.now);
        if let Some(fault) = progress.judge.settle_tolerated_fault() {
            let reason = self.describe(Blame::Candidate, &fault);
            return Some(self.decision_with(self.roll_back_or_pause(reason)));
        }
        if self.watch_left(progress).is_some()
            || self.awaits_real_site()
            || progress.judge.has_open_fault()
            || self.is_missing_final_reports() && progress.awaits_final_reports(self.now)
        {
            progress.reset_progress_timer(self.now);
            return self.is_blocked().then(|| self.decision_with(RolloutVerdict::Unblock));
        }
        match self.awaits_task(TaskTime::After) {
            true => self.decide_or_block(progress, &BTreeSet::new(), self.run_task()),
            false => Some(self.decision_with(RolloutVerdict::Done)),
        }
    }

    fn is_blocked(self) -> bool {
        matches!(self.rollout.phase, RolloutPhase::Blocked { .. })
    }

    /// Returns members that run the target although the log does not know it yet, such as one that
    /// an admin has brought back.
    fn already_on_target(self, behind: &BTreeSet<NodeId>, target: ReleaseId) -> BTreeSet<NodeId> {
        if self.rollout.restarts_all() {
            return BTreeSet::new(); // they ran it before, too
        }
        let holders = self.holders();
        let serves = |node: &&NodeId| {
            let settings = self.cluster.desired_settings(self.name, **node).for_release(target);
            !holders.contains(node)
                && self.service(**node).is_some_and(|it| it.settings.revision == settings)
                && self.status().serves(**node, target)
        };
        behind.iter().filter(serves).copied().collect_set()
    }

    /// Grants permits to at most `count_max` members of `behind`, as far as the caps allow. Members
    /// that serve nobody or are unavailable come first, because repairing them costs no capacity.
    fn grant_permits(
        self,
        behind: &BTreeSet<NodeId>,
        target: ReleaseId,
        count_max: usize,
    ) -> Decision {
        let mut decision = self.empty_decision();
        if self.awaited_upgrade().is_some() {
            return decision;
        }
        let count_max = count_max.min(self.repairs_max(target));
        let mut budget = self.budget();
        let candidates = self.candidates(behind, target);
        let Some((first_candidate, _)) = candidates.first() else { return decision };
        let eligible =
            self.cluster.next_in_zone_order(self.group, behind, &self.holders(), *first_candidate);
        for (node, kind) in candidates {
            if decision.grants.len() >= count_max {
                break;
            }
            let has_traffic = !self.status().serves_nobody(node);
            if has_traffic && !eligible.contains(&node) || !budget.admits(node, kind) {
                continue;
            }
            if kind == PermitKind::Restart && self.group.counts(node) {
                decision.unavailable.insert(self.name.clone(), budget.unavailable.clone());
            }
            budget.record_grant(node);
            decision.grants.insert(node, kind);
        }
        decision
    }

    /// Returns a server whose upgrade of baton must finish first.
    ///
    /// A rollback waits for no upgrade, because users may be getting errors, and an interrupted
    /// upgrade lasts until an admin ends it. The upgrade still counts against the cap.
    pub(crate) fn awaited_upgrade(self) -> Option<NodeId> {
        let is_rollback = self.group.direction_to(self.rollout.release) == RolloutDirection::Back;
        self.cluster
            .upgrading_server(self.group)
            .filter(|_| !is_rollback && !self.rollout.is_rolling_back())
    }

    /// Returns the nodes that hold a permit that counts in this group.
    fn holders(self) -> BTreeSet<NodeId> {
        self.cluster.permits_in(self.name).map(|permit| permit.node).collect_set()
    }

    /// Returns the members of `behind` that could get a permit, the most urgent first.
    ///
    /// A server that a balancer could not follow is left out, because its permit could never close.
    /// So is a server whose service an admin has stopped.
    fn candidates(self, behind: &BTreeSet<NodeId>, target: ReleaseId) -> Vec<(NodeId, PermitKind)> {
        let holders = self.holders();
        let eligible_members =
            behind.iter().copied().filter(|node| !holders.contains(node)).filter(|node| {
                let report = self.status().report(*node);
                let is_switched_off = |service: &ServiceReport| {
                    matches!(service.condition, ServiceCondition::SwitchedOff { .. })
                };
                let may_move = |report: &HealthReport| {
                    report.staged.contains(&target)
                        && !report.services.get(self.name).is_some_and(is_switched_off)
                };
                report.is_some_and(may_move)
                    && self.reports.can_take_work(self.now, *node)
                    && self.status().traffic().update_blocker(*node).is_none()
            });
        // The first server goes alone, and its permit closes only once the balancer sends to it.
        let is_disabled = |node: &NodeId| self.status().traffic().is_disabled(*node);
        let needs_another = self.group.awaits_first_proof() && !behind.iter().all(is_disabled);
        let eligible_members =
            eligible_members.filter(|node| !(needs_another && is_disabled(node)));
        let (mut idle, mut kept_in_balancer, mut unhealthy, mut healthy) =
            (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        for node in eligible_members {
            let only_switches_files = self.status().can_switch_files_to(node, target);
            let kind = if only_switches_files { PermitKind::Repair } else { PermitKind::Restart };
            if self.status().serves_nobody(node) {
                idle.push((node, PermitKind::Repair));
            } else if self.status().is_repairable(node) {
                kept_in_balancer.push((node, PermitKind::Repair));
            } else if self.status().is_available(node) {
                healthy.push((node, kind));
            } else {
                unhealthy.push((node, kind));
            }
        }
        // Canaries of an aborted rollout are replaced first. Otherwise no server might be left on
        // the stable release.
        if let Some(stage) = self.group.canary_stage() {
            let running = |node: &NodeId| self.group.members.get(node).and_then(|it| it.running);
            healthy.sort_by_key(|(node, _)| running(node) == Some(stage.stable));
        }
        [idle, kept_in_balancer, unhealthy, healthy].concat()
    }

    /// Returns `grants` if it grants anything. Otherwise blocks a rollout that makes no progress,
    /// and unblocks it when it moves again.
    fn decide_or_block(
        self,
        progress: &mut RolloutProgress,
        behind: &BTreeSet<NodeId>,
        grants: Decision,
    ) -> Option<Decision> {
        let newest = self.permits().map(|permit| permit.id).max();
        let fetched = if newest.is_none() { self.fetch_progress(behind) } else { 0 };
        let snapshot = ProgressSnapshot {
            stage: self.rollout.stage,
            switch: self.rollout.switch,
            newest_permit: newest,
            behind_count: behind.len(),
            fetched_thousandths: fetched,
        };
        let has_progressed = progress.record_progress(self.now, snapshot);
        if !grants.grants.is_empty() || grants.task_runner.is_some() {
            let verdict = self.is_blocked().then_some(RolloutVerdict::Unblock);
            return Some(Decision { verdict, ..grants });
        }
        // Only a blocked rollout makes way for the correction. So it is blocked at once, and stays
        // so while the service merely starts again, as after a restart of its daemon.
        let has_failed = self.rollout.hold_reason() == Some(HoldReason::StartFailure(()));
        if let Some(reason) = self.start_failure_blocker() {
            return (!has_failed)
                .then(|| self.decision_with(HoldReason::StartFailure(()).block(reason)));
        }
        if has_failed {
            let is_ready = |node| self.service(node).is_some_and(|it| it.condition.is_available());
            let has_recovered =
                self.group.counted_members().next().is_some() || self.new_members().any(is_ready);
            return has_recovered.then(|| self.decision_with(RolloutVerdict::Unblock));
        }
        if has_progressed {
            return self.is_blocked().then(|| self.decision_with(RolloutVerdict::Unblock));
        }
        let target = self.rollout.target();
        if target.is_some_and(|release| self.busy_disks(behind, release).next().is_some()) {
            progress.record_disk_work(self.now);
        }
        // A balancer needs a moment to follow a holder that has just got ready.
        if !self.is_blocked() && self.is_holder_moving() {
            progress.reset_progress_timer(self.now);
        }
        if !progress.is_stuck(self.now) {
            return None;
        }
        let target = target?;
        let Some(reason) = self.blocker(behind, target) else {
            progress.reset_progress_timer(self.now);
            return self.is_blocked().then(|| self.decision_with(RolloutVerdict::Unblock));
        };
        match &self.rollout.phase {
            RolloutPhase::Blocked { reason: reported_reason, .. }
                if *reported_reason == reason.text =>
            {
                None
            }
            _ if progress.may_report_blocker(self.now, self.is_blocked()) => {
                Some(self.decision_with(HoldReason::Other.block(reason)))
            }
            _ => None,
        }
    }

    /// Returns how much of the target the servers in `behind` and the new members have fetched, in
    /// thousandths of one copy.
    ///
    /// A duplicated server is left out. Its two copies report alternately, which would look like
    /// endless progress.
    fn fetch_progress(self, behind: &BTreeSet<NodeId>) -> u64 {
        let Some(target) = self.rollout.target() else { return 0 };
        let awaited = behind.iter().copied().chain(self.new_members()).collect_set();
        let unduplicated_nodes =
            awaited.into_iter().filter(|node| !self.reports.is_duplicated(self.now, *node));
        let reports = self.reports.fresh_reports(self.now, self.cluster, unduplicated_nodes);
        let shares = reports.filter_map(|(_, report)| match report? {
            report if report.staged.contains(&target) => Some(1_000),
            report => report.fetching.get(&target).copied().map(u64::from),
        });
        shares.sum()
    }

    fn service(self, node: NodeId) -> Option<&'a ServiceReport> {
        self.status().service(node)
    }

    /// Whether a server has proved ready on `release`, and holds no permit.
    fn has_arrived(self, node: NodeId, release: ReleaseId) -> bool {
        self.group.members.get(&node).is_some_and(|it| it.running == Some(release))
            && self.cluster.permit_in(self.name, node).is_none()
    }

    pub(crate) fn is_unreachable(self, node: NodeId) -> bool {
        self.status().report(node).is_none()
    }

    pub(crate) fn node_name(self, node: NodeId) -> String {
        self.cluster.node_name(node)
    }

    fn permits(self) -> impl Iterator<Item = &'a Permit> {
        self.cluster.awaited_permits(self.group, self.rollout.id)
    }

    fn decision_with(self, verdict: RolloutVerdict) -> Decision {
        Decision { verdict: Some(verdict), ..self.empty_decision() }
    }

    pub(crate) fn empty_decision(self) -> Decision {
        Decision {
            rollout: self.rollout.id,
            expected_generation: self.group.generation,
            verdict: None,
            judged_at: self.cluster.applied(),
            unavailable: BTreeMap::new(),
            already_updated: BTreeSet::new(),
            grants: BTreeMap::new(),
            task_runner: None,
            observations: RolloutObservations::default(),
        }
    }
}

/// Whether the current reports still allow a granted permit to begin.
///
/// For a repair, the service must still be repairable, or only switch files. For any other permit,
/// all servers that are unavailable by now must fit the cap. Maintenance must also fit the limit
/// for absent voters.
pub fn reports_allow_begin(
    now: Instant,
    cluster: &ClusterState,
    reports: &HealthReports,
    permit: &Permit,
) -> bool {
    if let Some(step) = permit.step().filter(|step| step.kind == PermitKind::Repair) {
        return reports.group(now, cluster, &step.group).is_some_and(|status| {
            status.is_repairable(permit.node)
                || status.can_switch_files_to(permit.node, step.release)
        });
    }
    if permit.task().is_some() {
        return true; // the service goes on
    }
    // If the cap has fallen below the number of open permits, they begin one at a time, the oldest
    // first. Otherwise they would all wait for each other forever.
    let is_later_and_waiting = |it: &&Permit| !it.has_begun() && it.id > permit.id;
    let later_holders = |permits: &mut dyn Iterator<Item = &Permit>| -> BTreeSet<_> {
        permits.filter(is_later_and_waiting).map(|it| it.node).collect_set()
    };
    if permit.maintenance().is_some() {
        let mut away_voters =
            &cluster.voters_in_maintenance() - &later_holders(&mut cluster.permits().values());
        away_voters.extend(unreachable_voters(now, cluster, reports));
        if !cluster.can_voters_spare(&away_voters, permit.node) {
            return false;
        }
    }
    cluster.groups_of_permit(permit.node, permit.group()).all(|(name, group)| {
        let Ok(cap_rule) = cluster.cap_rule(group, permit.step().is_some()) else { return false };
        let disrupted =
            &cluster.disrupted(name, group) - &later_holders(&mut cluster.permits_in(name));
        let unavailable = GroupStatus { now, cluster, reports, name, group }.unavailable();
        cap_rule.admits(
            PermitKind::Restart,
            (&disrupted, &(&disrupted | &unavailable)),
            permit.node,
        ) && cluster
            .emptied_zone((group, permit.step().is_some()), (&disrupted, &unavailable), permit.node)
            .is_none()
    })
}

/// How long a server must be unreachable before a rollback ends without it. A restart of its daemon
/// takes less.
pub(crate) const LEAVE_BEHIND_TIMEOUT: Duration = Duration::from_secs(10);
