//! Control server, as in an experiment: if a release is suspect and no server runs the previous
//! release, one server rolls back so that the two can be compared (rule Control of
//! `docs/safety.md`).

use super::RolloutEvaluation;
use crate::log::command::{Decision, RolloutVerdict};
use crate::permit::state::Permit;
use baton_base::id::NodeId;
use baton_base::mutant::{self, Mutant};
use baton_document::policy::OnFailure;
use baton_guard::requests::history::second;
use baton_guard::requests::hold::CONTROLS_MAX;
use baton_spec::task::TaskTime;

/// The server with the most failures in this many last seconds becomes the control server.
const RECENT_SECONDS: u64 = 10;

impl<'a> RolloutEvaluation<'a> {
    /// Returns the permit (the permission to go out of service) under which the control server
    /// rolls back.
    pub(super) fn control_permit(self) -> Option<&'a Permit> {
        self.permits().find(|permit| self.rollout.is_control(permit))
    }

    /// Whether every server runs the release, or holds a permit to get it.
    pub(super) fn has_no_old_server(self) -> bool {
        self.cluster
            .pending_members(self.group, self.rollout.release)
            .all(|node| self.permits().any(|permit| permit.node == node))
    }

    /// Whether all traffic is on the release, and baton may roll it back without proof that it is
    /// at fault. That is not allowed once a task after the rollout has started, because that task
    /// may have removed what the previous release needs.
    pub(super) fn may_roll_back_unproven(self) -> bool {
        let has_started_final_task = self
            .rollout
            .tasks
            .iter()
            .any(|task| task.summary.when == TaskTime::After && task.permit.is_some());
        self.group.document.policy.on_failure == OnFailure::Rollback
            && self.has_no_old_server()
            && !has_started_final_task
            && !mutant::active(Mutant::NoServerReturns)
    }

    /// Whether one server could roll back while another stays on the release.
    pub(super) fn can_have_control(self) -> bool {
        self.rollout.switch.is_none()
            && !self.rollout.is_restart
            && self.group.counted_members().count() > 1
    }

    /// Returns the decision that rolls a control server back, if one may go.
    pub(super) fn start_control(self) -> Option<Decision> {
        let is_due = self.rollout.comparison_count < CONTROLS_MAX
            && self.control_permit().is_none()
            && self.can_have_control()
            && self.may_roll_back_unproven();
        let previous = self.rollout.previous.filter(|_| is_due)?;
        if let Some(permit) = self.permits().find(|permit| !self.is_unreachable(permit.node)) {
            return Some(self.decision_with(RolloutVerdict::Compare(permit.node)));
        }
        // Choose the server with the most failures. If that server is the cause, it will fail on
        // the previous release too.
        let mut members = Vec::from_iter(self.group.counted_members());
        members.sort_by_cached_key(|node| self.recent_failures(*node));
        members.into_iter().rev().find_map(|node| {
            let decision = self.grant_permits(&[node].into(), previous, 1);
            (!decision.grants.is_empty())
                .then_some(Decision { verdict: Some(RolloutVerdict::Compare(node)), ..decision })
        })
    }

    fn recent_failures(self, node: NodeId) -> u64 {
        let (history, from_second) =
            (self.status().requests(), second(self.now).saturating_sub(RECENT_SECONDS));
        history
            .into_iter()
            .flat_map(|history| history.seconds((node, self.candidate()), from_second))
            .map(|(_, count)| count.failed)
            .fold(0, u64::saturating_add)
    }
}
