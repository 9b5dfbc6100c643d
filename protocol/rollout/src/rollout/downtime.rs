//! An admin's consent to downtime for one rollout (rule Downtime of `docs/safety.md`). With it, a
//! hotfix can reach the last working server of a group.

use crate::group::state::Group;
use crate::log::command::NewRollout;
use crate::log::event::ClusterEvent;
use crate::state::ClusterState;
use baton_base::id::{GroupName, NodeId, ReleaseId};
use baton_base::mutant::{self, Mutant};
use baton_document::policy::RolloutStrategy;
use baton_document::policy::cap::CapError;
use baton_problem::fix::{Explanation, Fix, explain};

impl Group {
    /// Returns whether an admin has consented to downtime for the active rollout.
    pub fn has_downtime_consent(&self) -> bool {
        self.active_rollout().is_some_and(|rollout| {
            rollout.limits.allow_downtime || mutant::active(Mutant::DowntimeAssumed)
        })
    }
}

impl ClusterState {
    /// Checks that the cap (how many servers may be out of service) lets a new rollout restart any
    /// server.
    pub(crate) fn check_cap(
        &self,
        group: &Group,
        new_rollout: &NewRollout,
    ) -> Result<(), CapError> {
        // For a rollback, rule Way back of `docs/safety.md` decides whether the last server may
        // restart, even after the others have stopped counting.
        let is_rollback = group.members.len() > 1
            && group.rollback_candidates().any(|earlier| earlier == new_rollout.release);
        match group.planned_limit() {
            Err(CapError::SingleServer) if new_rollout.allow_downtime || is_rollback => Ok(()),
            limit => limit.map(drop),
        }
    }

    /// Moves a canary rollout with consent to downtime to its last stage once only one server is
    /// left, because that server gets all traffic anyway.
    pub(crate) fn skip_canary_stages_if_alone(&mut self) -> Vec<ClusterEvent> {
        let mut events = Vec::new();
        for (name, group) in &mut self.groups {
            let last_stage = group.active_policy().stages.len().saturating_sub(1);
            if group.active_policy().strategy == RolloutStrategy::Canary
                && group.has_downtime_consent()
                && group.counted_members().count() == 1
                && let Some(rollout) =
                    group.active_rollout_mut().filter(|rollout| rollout.stage < last_stage)
            {
                rollout.stage = last_stage;
                group.generation = group.generation.next();
                events.push(ClusterEvent::GroupChanged(name.clone()));
            }
        }
        events
    }

    /// Suggests the command that deploys `release` to the last server of a group whose other
    /// servers are unreachable or not counted. Returns `None` if more servers are left, or if the
    /// last one needs no consent to downtime.
    pub fn hotfix_advice(
        &self,
        (name, group): (&GroupName, &Group),
        release: Option<ReleaseId>,
        is_unreachable: impl Fn(NodeId) -> bool,
    ) -> Option<Explanation> {
        let (unreachable, reachable): (Vec<_>, Vec<_>) =
            group.counted_members().partition(|node| is_unreachable(*node));
        let ([last_server], [] | [_]) = (reachable.as_slice(), unreachable.as_slice()) else {
            return None;
        };
        let needs_consent = group.members.get(last_server)?.ports.side_by_side.is_none()
            && !group.document.policy.allow_downtime
            && !group.can_switch_files;
        // Some member must be unreachable or not counted, and an unreachable one must be allowed to
        // become absent.
        let would_consent_help = group.members.len()
            > group.present_members().count() - unreachable.len()
            && (unreachable.is_empty() || group.can_spare_one());
        (needs_consent && would_consent_help).then(|| {
            let cause =
                unreachable.first().map(|node| format!("{} is silent, so ", self.node_name(*node)));
            let advice = explain(format!(
                "{}{} is the last server that serves, and all requests would fail during its \
                 restart. To accept that for this deployment",
                cause.unwrap_or_default(),
                self.node_name(*last_server)
            ));
            match release.map(|release| Fix::deploy(self.version_of(release), name)) {
                Some(deploy) => advice.suggest(": ", deploy.flag("--allow-downtime")),
                None => advice.append(", add --allow-downtime to baton deploy"),
            }
        })
    }
}
