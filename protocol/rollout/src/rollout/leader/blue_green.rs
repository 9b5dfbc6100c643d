//! Blue-green strategy: on every server, the new instance (green) starts beside the old one (blue)
//! and is tested. Then a single log entry switches all servers. Starting green needs a permit, the
//! leader's permission to update that server.

use std::collections::BTreeSet;

use super::{RolloutEvaluation, RolloutProgress};
use crate::health::report::ServiceCondition;
use crate::log::command::{Decision, RolloutVerdict};
use crate::rollout::state::SwitchStep;
use baton_base::collect::CollectTree as _;
use baton_base::id::{NodeId, ReleaseId};
use baton_base::limits::SERVICE_OUTPUT_BYTES_MAX;
use baton_base::mutant::Mutant;
use baton_base::{mutant, text};
use baton_problem::fix::{Explanation, Fix, explain};
use baton_spec::task::TaskTime;
use baton_traffic::balancer::reading::InstanceTraffic;

impl<'a> RolloutEvaluation<'a> {
    /// Returns the decision that is due now. The members in `behind` are not switched yet.
    pub(super) fn blue_green(
        self,
        progress: &mut RolloutProgress,
        behind: &BTreeSet<NodeId>,
    ) -> Option<Decision> {
        let release = self.rollout.release;
        if self.is_overlap_over(release) {
            return Some(self.decision_with(RolloutVerdict::CompleteSwitch));
        }
        if self.awaits_task(TaskTime::Before) {
            return self.decide_or_block(progress, behind, self.run_task());
        }
        if self.rollout.is_preparing() && !behind.is_empty() {
            return self.prepare(progress, behind);
        }
        let has_work_left = !behind.is_empty()
            || self.permits().next().is_some()
            || self.incomplete_switch(release).is_some();
        if has_work_left || self.awaits_new_members(progress) {
            // Servers that have missed the switch follow under permits.
            return self.decide_or_block(
                progress,
                behind,
                self.grant_permits(behind, release, behind.len()),
            );
        }
        // A task after the rollout may remove what blue needs.
        let keeps_blue = |node| self.service(node).is_some_and(|service| service.spare.is_some());
        if self.awaits_task(TaskTime::After) && self.group.counted_members().any(keeps_blue) {
            progress.reset_progress_timer(self.now);
            return self.is_blocked().then(|| self.decision_with(RolloutVerdict::Unblock));
        }
        self.finish(progress)
    }

    /// Starts green where it is missing, and switches once it is proven everywhere and has passed
    /// the gates.
    fn prepare(
        self,
        progress: &mut RolloutProgress,
        behind: &BTreeSet<NodeId>,
    ) -> Option<Decision> {
        if let Some(verdict) = self.failed_gate() {
            return Some(self.decision_with(verdict));
        }
        let release = self.rollout.release;
        // A rollback waits neither for gates nor for servers that are away. Instances that are
        // still running need no permit.
        let is_rollback = self.group.completed.contains(&release);
        let servers = behind
            .iter()
            .copied()
            .filter(|node| !(is_rollback && self.is_away(*node)))
            .collect_set();
        let is_missing_green =
            |node: &NodeId| match self.service(*node).map(|it| it.spare_on(release)) {
                Some(Some(ServiceCondition::Available)) | None => {
                    !is_rollback && !self.group.is_prepared(*node)
                }
                Some(_) => !self.is_green_recovering(*node),
            };
        let servers_without_green = servers.iter().copied().filter(is_missing_green).collect_set();
        let is_possible = self.cluster.blue_green_blocker(self.name, self.group).is_none();
        let is_proven = servers.iter().all(|node| self.green_blocker(*node).is_none())
            || mutant::active(Mutant::SwitchUnproven);
        let is_prepared = !servers.is_empty()
            && servers_without_green.is_empty()
            && self.permits().next().is_none();
        if is_possible && is_proven && is_prepared {
            let switch = RolloutVerdict::Switch { servers };
            return if is_rollback {
                Some(self.decision_with(switch))
            } else {
                self.after_soak(progress, switch)
            };
        }
        progress.stop_soaking();
        let count_max = if is_possible { self.starts_allowed(progress) } else { 0 };
        self.decide_or_block(
            progress,
            behind,
            self.grant_permits(&servers_without_green, release, count_max),
        )
    }

    /// Whether a proven green instance only needs time to be proven again. An instance that is not
    /// ready gets a new permit instead, and the deadline of that permit decides about the release.
    fn is_green_recovering(self, node: NodeId) -> bool {
        let green = self.service(node).and_then(|it| it.spare_on(self.rollout.release));
        self.group.is_prepared(node)
            && matches!(green, Some(ServiceCondition::Settling | ServiceCondition::Unseen))
    }

    /// Whether a server is unreachable, in maintenance, or blocked by a balancer.
    fn is_away(self, node: NodeId) -> bool {
        (self.is_unreachable(node) && self.reports.has_waited_for_reports(self.now))
            || self.cluster.is_in_maintenance(node)
            || self.status().traffic().update_blocker(node).is_some()
    }

    /// Returns the members that count and have proved a green instance.
    pub(super) fn prepared_members(self) -> impl Iterator<Item = NodeId> + 'a {
        self.group.counted_members().filter(move |node| self.group.is_prepared(*node))
    }

    /// Returns why `node` cannot be switched to green now.
    pub(super) fn green_blocker(self, node: NodeId) -> Option<Explanation> {
        let Self { now, cluster, reports: health_reports, .. } = self;
        let green = self.service(node).and_then(|it| it.spare_on(self.rollout.release));
        if !green.is_some_and(ServiceCondition::is_available) {
            let state =
                green.map_or_else(|| "not known to run".to_owned(), ServiceCondition::describe);
            return Some(
                format!(
                    "green on {} is {}",
                    self.node_name(node),
                    text::shorten(&state, SERVICE_OUTPUT_BYTES_MAX)
                )
                .into(),
            );
        }
        if cluster.is_in_maintenance(node) || health_reports.is_duplicated(now, node) {
            return Some(
                format!(
                    "{} is {}",
                    self.node_name(node),
                    self.status().describe_unavailability(node)
                )
                .into(),
            );
        }
        self.status()
            .traffic()
            .blocking_balancer()
            .or_else(|| self.status().traffic().update_blocker(node))
            .or_else(|| self.status().traffic().unreachable_spare(node).map(explain))
    }

    /// Whether the balancers send to every proven instance of `target`, so that the second step of
    /// the switch is due. A server that has failed since the first step is not waited for, or it
    /// would keep all others on two releases.
    pub(super) fn is_overlap_over(self, target: ReleaseId) -> bool {
        let is_awaited = |node| {
            let may_serve = self.service(node).is_none_or(|service| {
                service.condition_on(target).is_some_and(ServiceCondition::is_available)
            });
            may_serve && !self.is_away(node) && !self.is_in_service(node, target)
        };
        self.rollout.switch == Some(SwitchStep::Overlapping)
            && !self.prepared_members().any(is_awaited)
    }

    fn is_in_service(self, node: NodeId, release: ReleaseId) -> bool {
        self.status().serves(node, release) && self.status().traffic().reaches(node)
    }

    /// Describes a server that the log has switched to `target`, but whose traffic has not fully
    /// moved yet.
    pub(super) fn incomplete_switch(self, target: ReleaseId) -> Option<Explanation> {
        let has_completed_switch = |node| {
            let Some(service) = self.service(node) else { return false };
            let update = self.status().traffic().effective(node);
            let is_cut_off = update.is_none_or(|traffic| {
                matches!(traffic.for_slot(service.slot.other()), InstanceTraffic::Nowhere { .. })
            });
            self.is_in_service(node, target)
                && service.spare.as_ref().is_none_or(|spare| !spare.in_use && is_cut_off)
        };
        let mut switched_members = self.rollout.has_switched().then(|| self.prepared_members())?;
        // A server in maintenance follows the switch when it returns.
        let gone_members = self.gone_members();
        let node = switched_members.find(|node| {
            !has_completed_switch(*node)
                && !gone_members.contains(node)
                && !self.cluster.is_in_maintenance(*node)
        })?;
        let reason = match self.service(node).and_then(|it| it.spare_on(target)) {
            Some(spare_condition) => {
                format!(
                    "its next instance is {}",
                    text::shorten(&spare_condition.describe(), SERVICE_OUTPUT_BYTES_MAX)
                )
            }
            None => "its previous instance is still in use".to_owned(),
        };
        let reason = format!("{} has not completed the switch: {reason}", self.node_name(node));
        Some(explain(reason).suggest(". There, see: ", Fix::logs(self.name)))
    }
}
