//! Judges a rollback: the servers return to the previous release, and servers that are gone are
//! left behind.
//!
//! A permit lets one server go out of service, and a group's cap limits how many may be out at
//! once.

use std::collections::BTreeSet;

use super::{LEAVE_BEHIND_TIMEOUT, RolloutEvaluation, RolloutProgress};
use crate::health::report::ServiceCondition;
use crate::legacy_text::INCOMPLETE;
use crate::log::command::{Decision, RolloutVerdict};
use crate::rollout::state::HoldReason;
use baton_base::collect::CollectTree as _;
use baton_base::id::{NodeId, ReleaseId};
use baton_base::limits::SERVICE_OUTPUT_BYTES_MAX;
use baton_base::text;
use baton_problem::fix::{Explanation, Fix, explain};
use baton_traffic::balancer::reading::TrafficUpdate;

impl RolloutEvaluation<'_> {
    /// Resumes a rollback that was paused by a failed server, once that server has proved ready
    /// after all, for example after a power failure.
    pub(super) fn resume_after_recovery(self) -> Option<Decision> {
        let is_stuck = self.rollout.hold_reason() == Some(HoldReason::IncompleteRollback);
        let is_failing = |node| {
            let service = self.service(node);
            service.is_some_and(|report| {
                matches!(
                    report.condition,
                    ServiceCondition::Unready { .. } | ServiceCondition::Dead { .. }
                )
            })
        };
        let may_resume = is_stuck
            && self.rollout.switch.is_none()
            && self.permits().all(|permit| permit.failure().is_none())
            && !self.group.counted_members().any(is_failing);
        may_resume.then(|| self.decision_with(RolloutVerdict::Retry(())))
    }

    pub(super) fn judge_rollback(self, progress: &mut RolloutProgress) -> Option<Decision> {
        let target = self.rollout.previous?;
        let permit_failure =
            self.permits().find_map(|permit| Some((permit.node, permit.failure()?.to_owned())));
        if let Some((node, failure)) =
            permit_failure.or_else(|| self.find_dead_spare(progress, target))
        {
            let failure = text::shorten(&failure, SERVICE_OUTPUT_BYTES_MAX);
            let node = self.node_name(node);
            let reason = explain(format!(
                "{INCOMPLETE}: {node} is not ready on the release before either: {failure}"
            ))
            .suggest(
                "\nThe rollback goes on once that server is ready. To try again after a repair: ",
                Fix::resume(self.name),
            );
            return Some(self.decision_with(HoldReason::IncompleteRollback.pause(reason)));
        }
        let behind = self.awaited_members(target);
        let found_on_target = self.already_on_target(&behind, target);
        if !found_on_target.is_empty() {
            return Some(Decision { already_updated: found_on_target, ..self.empty_decision() });
        }
        if self.is_overlap_over(target) {
            return Some(self.decision_with(RolloutVerdict::CompleteSwitch));
        }
        if behind.is_empty()
            && self.permits().next().is_none()
            && self.incomplete_switch(target).is_none()
        {
            return Some(self.decision_with(RolloutVerdict::RolledBack));
        }
        let decision = self.grant_permits(&behind, target, behind.len());
        self.decide_or_block(progress, &behind, decision)
    }

    /// Returns the members that the rollout waits for.
    pub(super) fn awaited_members(self, target: ReleaseId) -> BTreeSet<NodeId> {
        let gone = self.gone_members();
        self.cluster
            .pending_members(self.group, target)
            .filter(|node| !gone.contains(node))
            .collect_set()
    }

    /// Returns the members that a rollback may leave behind: they are unreachable, and no balancer
    /// is seen to send to them.
    pub(super) fn gone_members(self) -> BTreeSet<NodeId> {
        let Self { now, cluster, reports: health_reports, name, group, .. } = self;
        if !group.is_rolling_back() || group.counted_members().all(|node| self.is_unreachable(node))
        {
            return BTreeSet::new();
        }
        let outages = health_reports
            .unreachable_members(now, cluster)
            .into_iter()
            .filter(|it| it.duration >= LEAVE_BEHIND_TIMEOUT);
        let is_unused = |node: &NodeId| {
            self.status().traffic().effective(*node).is_none_or(TrafficUpdate::is_cut_off)
        };
        let has_no_rollout_permit =
            |node: &NodeId| cluster.permit_in(name, *node).is_none_or(|it| it.step().is_none());
        outages
            .map(|it| it.node)
            .filter(|node| group.members.contains_key(node))
            .filter(is_unused)
            .filter(has_no_rollout_permit)
            .collect_set()
    }

    /// Describes the last serving server, if the rollback can only finish by taking it down.
    pub(super) fn last_server_blocker(self, behind: &BTreeSet<NodeId>) -> Option<Explanation> {
        let (rollback, name) = (self.cluster.rollback_rule(self.group)?, self.name);
        let unavailable = self.status().unavailable();
        let lacks_release = |node: &&NodeId| {
            let report = self.status().report(**node);
            report
                .zip(self.rollout.target())
                .is_some_and(|(it, target)| !it.staged.contains(&target))
        };
        let node = behind.iter().filter(|node| !lacks_release(node)).find(|node| {
            !unavailable.contains(node) && rollback.is_indispensable(&unavailable, **node)
        })?;
        let reason = explain(self.node_name(*node))
            .append(
                " is the last server that serves, and all requests would fail during its restart",
            )
            .suggest(". To go on: ", Fix::roll_back(name).flag("--allow-downtime"));
        Some(self.missing_link_blocker().unwrap_or(reason))
    }

    /// Suggests the command that raises the cap, so that the other servers can roll back despite
    /// the open permits.
    pub(super) fn wider_cap_advice(self) -> Option<Explanation> {
        self.cluster.rollback_rule(self.group)?;
        let holders = self.cluster.disrupted(self.name, self.group);
        self.awaited_members(self.rollout.target()?).difference(&holders).next()?;
        let fix = Fix::roll_back(self.name).option("--max-unavailable", holders.len() + 1);
        Some(explain("").suggest(". To let the others go back meanwhile: ", fix))
    }
}
