//! Way back: the servers return to the previous release, and those that are gone are left behind.

use core::time::Duration;
use std::collections::BTreeSet;

use super::{RolloutEvaluation, RolloutProgress, WORDS_BYTES_MAX};
use crate::agent::balancer::TrafficUpdate;
use crate::agent::report::Condition;
use crate::fleet::command::{Decision, Verdict};
use crate::fleet::rollout::HoldReason;
use crate::released_text::INCOMPLETE;
use baton_base::collect::CollectTree as _;
use baton_base::id::{NodeId, ReleaseId};
use baton_base::level::Level;
use baton_base::text;

/// Silence after which a rollback ends without a server. A restart of its daemon takes less.
const GONE_AFTER: Duration = Duration::from_secs(10);

impl RolloutEvaluation<'_> {
    /// Continues a rollback that has paused at a server, once that server has proved ready after all, as after a power failure.
    pub(super) fn after_recovery(self) -> Option<Decision> {
        let is_stuck = self.rollout.hold() == Some(HoldReason::IncompleteRollback);
        let fails = |node| {
            let service = self.service(node);
            service.is_some_and(|it| {
                matches!(it.condition, Condition::Unready { .. } | Condition::Dead { .. })
            })
        };
        let goes_on = is_stuck
            && self.fleet.level() >= Level::FOURTH
            && self.rollout.switch.is_none()
            && self.permits().all(|permit| permit.failure().is_none())
            && !self.group.counted().any(fails);
        goes_on.then(|| self.verdict(Verdict::Retry(())))
    }

    pub(super) fn back(self, progress: &mut RolloutProgress) -> Option<Decision> {
        let target = self.rollout.previous?;
        let failed =
            self.permits().find_map(|permit| Some((permit.node, permit.failure()?.to_owned())));
        if let Some((node, failure)) = failed.or_else(|| self.dead_spare(progress, target)) {
            let failure = text::shorten(&failure, WORDS_BYTES_MAX);
            let reason = format!(
                "{INCOMPLETE}: {} is not ready on the release before either: {failure}\nMend it, then continue the rollback with: \
                 baton rollout resume -g {}",
                self.called(node),
                self.name
            );
            return Some(self.verdict(HoldReason::IncompleteRollback.pause(reason)));
        }
        let behind = self.awaited(target);
        let found = self.found(&behind, target);
        if !found.is_empty() {
            return Some(Decision { found_on_target: found, ..self.decision() });
        }
        if self.is_overlap_over(target) {
            return Some(self.verdict(Verdict::CompleteSwitch));
        }
        if behind.is_empty() && self.permits().next().is_none() && self.unswitched(target).is_none()
        {
            return Some(self.verdict(Verdict::RolledBack));
        }
        let decision = self.grants(&behind, target, behind.len());
        self.with_block(progress, &behind, decision)
    }

    /// Returns the members that the rollout waits for.
    pub(super) fn awaited(self, target: ReleaseId) -> BTreeSet<NodeId> {
        let gone = self.gone();
        self.fleet.behind(self.group, target).filter(|node| !gone.contains(node)).collect_set()
    }

    /// Returns the members without which the way back may end: they are silent, and no balancer is seen to send to them.
    pub(super) fn gone(self) -> BTreeSet<NodeId> {
        let Self { now, fleet, evidence, name, group, .. } = self;
        if !fleet.is_on_way_back(group) || group.counted().all(|node| self.is_silent(node)) {
            return BTreeSet::new();
        }
        let silent = evidence.silent(now, fleet).into_iter().filter(|it| it.length >= GONE_AFTER);
        let is_unused = |node: &NodeId| {
            evidence.heeded_traffic(now, fleet, name, *node).is_none_or(TrafficUpdate::is_cut_off)
        };
        let has_no_step =
            |node: &NodeId| fleet.permit_in(name, *node).is_none_or(|it| it.step().is_none());
        silent
            .map(|it| it.node)
            .filter(|node| group.members.contains_key(node))
            .filter(is_unused)
            .filter(has_no_step)
            .collect_set()
    }

    /// Names the last serving server, if only its downtime would complete the way back.
    pub(super) fn last_serving(self, behind: &BTreeSet<NodeId>) -> Option<String> {
        let (way, name) = (self.fleet.way_back(self.group)?, self.name);
        let out = self.evidence.unavailable(self.now, self.fleet, name, self.group);
        let node =
            behind.iter().find(|node| !out.contains(node) && way.is_indispensable(&out, **node))?;
        Some(format!(
            "{} is the last server that serves, and all requests would fail during its restart. To go on: baton rollback -g {name} --allow-downtime",
            self.called(*node)
        ))
    }

    /// Names the command that lets the other servers go back beside the open permits.
    pub(super) fn wider_cap(self) -> Option<String> {
        self.fleet.way_back(self.group)?;
        let holders = self.fleet.disrupted(self.name, self.group);
        self.awaited(self.rollout.target()?).difference(&holders).next()?;
        Some(format!(
            ". To let the others go back meanwhile: baton rollback -g {} --max-unavailable {}",
            self.name,
            holders.len() + 1
        ))
    }
}
