//! Blue-green strategy: green starts beside blue on every server and is tested. Then one entry switches all servers.

use std::collections::BTreeSet;

use super::{RolloutEvaluation, RolloutProgress, WORDS_BYTES_MAX};
use crate::agent::balancer::Traffic;
use crate::agent::report::Condition;
use crate::fleet::command::{Decision, Verdict};
use crate::fleet::switch::SwitchStep;
use baton_base::collect::CollectTree as _;
use baton_base::id::{NodeId, ReleaseId};
use baton_base::mutant::{self, Mutant};
use baton_base::text;
use baton_spec::task::TaskTime;

impl<'a> RolloutEvaluation<'a> {
    /// Returns the decision that is due now. The members in `behind` are not switched yet.
    pub(super) fn blue_green(
        self,
        progress: &mut RolloutProgress,
        behind: &BTreeSet<NodeId>,
    ) -> Option<Decision> {
        let release = self.rollout.release;
        if self.is_overlap_over(release) {
            return Some(self.verdict(Verdict::CompleteSwitch));
        }
        if self.awaits_task(TaskTime::Before) {
            return self.with_block(progress, behind, self.run_task());
        }
        if self.rollout.prepares() && !behind.is_empty() {
            return self.prepare(progress, behind);
        }
        let is_left = !behind.is_empty()
            || self.permits().next().is_some()
            || self.unswitched(release).is_some();
        if is_left || self.awaits_newcomers(progress) {
            // Servers that have missed the switch follow under permits.
            return self.with_block(progress, behind, self.grants(behind, release, behind.len()));
        }
        // A task after the rollout may remove what blue needs.
        let keeps_blue = |node| self.service(node).is_some_and(|service| service.spare.is_some());
        if self.awaits_task(TaskTime::After) && self.group.counted().any(keeps_blue) {
            progress.go_on_waiting(self.now);
            return self.is_blocked().then(|| self.verdict(Verdict::Unblock));
        }
        self.finish(progress)
    }

    /// Starts green where it is missing, and switches once it is proven everywhere and has passed the gates.
    fn prepare(
        self,
        progress: &mut RolloutProgress,
        behind: &BTreeSet<NodeId>,
    ) -> Option<Decision> {
        if let Some(verdict) = self.failed_gate() {
            return Some(self.verdict(verdict));
        }
        let release = self.rollout.release;
        // The way back waits neither for gates nor for servers that are away. Instances that are still kept need no permit.
        let goes_back = self.group.completed.contains(&release);
        let servers =
            behind.iter().copied().filter(|node| !(goes_back && self.is_away(*node))).collect_set();
        let lacks_green = |node: &NodeId| match self.service(*node).map(|it| it.spare_on(release)) {
            Some(Some(Condition::Available)) | None => !goes_back && !self.group.is_prepared(*node),
            Some(_) => !self.is_green_recovering(*node),
        };
        let missing = servers.iter().copied().filter(lacks_green).collect_set();
        let is_possible = self.fleet.blue_green_obstacle(self.name, self.group).is_none();
        let is_proven = servers.iter().all(|node| self.green_obstacle(*node).is_none())
            || mutant::active(Mutant::SwitchUnproven);
        let is_prepared =
            !servers.is_empty() && missing.is_empty() && self.permits().next().is_none();
        if is_possible && is_proven && is_prepared {
            let switch = Verdict::Switch { servers };
            return if goes_back {
                Some(self.verdict(switch))
            } else {
                self.after_soak(progress, switch)
            };
        }
        progress.stop_soaking();
        let wanted = if is_possible { self.followers(progress) } else { 0 };
        self.with_block(progress, behind, self.grants(&missing, release, wanted))
    }

    /// Returns whether a green instance that was proven only needs time to be proven again. One that is not ready gets a
    /// new permit instead, whose deadline decides about the release.
    fn is_green_recovering(self, node: NodeId) -> bool {
        let green = self.service(node).and_then(|it| it.spare_on(self.rollout.release));
        self.group.is_prepared(node)
            && matches!(green, Some(Condition::Settling | Condition::Unseen))
    }

    /// Returns whether a server is silent, in maintenance, or beyond the reach of a balancer.
    fn is_away(self, node: NodeId) -> bool {
        (self.is_silent(node) && self.evidence.has_listened(self.now))
            || self.fleet.is_in_maintenance(node)
            || self.evidence.balancer_obstacle(self.now, self.fleet, self.name, node).is_some()
    }

    /// Returns the members that count and have proved a green instance.
    pub(super) fn prepared(self) -> impl Iterator<Item = NodeId> + 'a {
        self.group.counted().filter(move |node| self.group.is_prepared(*node))
    }

    /// Returns why `node` cannot be switched to green now.
    pub(super) fn green_obstacle(self, node: NodeId) -> Option<String> {
        let Self { now, fleet, evidence, name, .. } = self;
        let green = self.service(node).and_then(|it| it.spare_on(self.rollout.release));
        if !green.is_some_and(Condition::is_available) {
            let state = green.map_or_else(|| "not known to run".to_owned(), Condition::in_words);
            return Some(format!(
                "green on {} is {}",
                self.called(node),
                text::shorten(&state, WORDS_BYTES_MAX)
            ));
        }
        if fleet.is_in_maintenance(node) || evidence.is_double(now, node) {
            return Some(format!(
                "{} is {}",
                self.called(node),
                evidence.complaint(now, fleet, name, node)
            ));
        }
        evidence
            .blocking_balancer(now, fleet, (name, self.group))
            .or_else(|| evidence.balancer_obstacle(now, fleet, name, node))
            .or_else(|| evidence.unreachable_spare(now, fleet, name, node))
    }

    /// Returns whether the balancers send to every proven instance of `target`, so that the second step of a switch is due.
    /// A server that has failed since the first step does not keep all others on two releases.
    pub(super) fn is_overlap_over(self, target: ReleaseId) -> bool {
        let is_awaited = |node| {
            let may_serve = self
                .service(node)
                .is_none_or(|it| it.condition_on(target).is_some_and(Condition::is_available));
            may_serve && !self.is_away(node) && !self.is_in_service(node, target)
        };
        self.rollout.switch == Some(SwitchStep::Overlapping) && !self.prepared().any(is_awaited)
    }

    fn is_in_service(self, node: NodeId, release: ReleaseId) -> bool {
        self.evidence.serves(self.now, self.fleet, self.name, node, release)
            && self.evidence.is_sent_to(self.now, self.fleet, self.name, node)
    }

    /// Names a server that the log has switched to `target`, and whose users are not all there yet.
    pub(super) fn unswitched(self, target: ReleaseId) -> Option<String> {
        let has_arrived = |node| {
            let Some(service) = self.service(node) else { return false };
            let update = self.evidence.heeded_traffic(self.now, self.fleet, self.name, node);
            let is_cut_off = update
                .is_none_or(|it| matches!(it.to(service.slot.other()), Traffic::Nowhere { .. }));
            self.is_in_service(node, target)
                && service.spare.as_ref().is_none_or(|spare| !spare.in_use && is_cut_off)
        };
        let mut switched = self.rollout.has_switched().then(|| self.prepared())?;
        // A server in maintenance follows the switch when it returns.
        let gone = self.gone();
        let node = switched.find(|node| {
            !has_arrived(*node) && !gone.contains(node) && !self.fleet.is_in_maintenance(*node)
        })?;
        let why = match self.service(node).and_then(|it| it.spare_on(target)) {
            Some(next) => {
                format!("its next instance is {}", text::shorten(&next.in_words(), WORDS_BYTES_MAX))
            }
            None => "its previous instance is still in use".to_owned(),
        };
        Some(format!(
            "{} has not completed the switch: {why}. There, see: baton logs -g {}",
            self.called(node),
            self.name
        ))
    }
}
