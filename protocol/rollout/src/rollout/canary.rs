//! Canaries: servers that try a new release on a share of the traffic.

use core::ops::RangeInclusive;
use std::borrow::Cow;

use super::state::{Rollout, RolloutPhase};
use crate::group::state::{Group, MemberState};
use crate::log::event::CommandRejection;
use baton_base::id::ReleaseId;
use baton_document::policy::{Policy, RolloutStrategy};
use baton_traffic::balancer::weight::Weight;

/// Percentages of the users that a canary may get.
pub const CANARY_SHARES: RangeInclusive<u8> = 1..=99;

/// Stage in which a new release gets only a share of the users.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CanaryStage {
    /// Release that serves all other users.
    pub stable: ReleaseId,
    /// Earlier release that the group is rolling back to.
    rollback_release: Option<ReleaseId>,
    /// Percentage of the users that all canaries get together.
    pub share: u8,
    /// Weight of each canary.
    pub weight: Weight,
    /// Weight of the stable instance on each canary server. Set only behind an external balancer,
    /// where baton cannot weight whole servers.
    pub stable_weight: Option<Weight>,
}

impl CanaryStage {
    /// Returns the weight of a server that runs `release`. A server that an aborted rollout has
    /// left behind is a canary, too.
    pub fn weight_of(self, release: ReleaseId) -> Weight {
        if release == self.stable || Some(release) == self.rollback_release {
            Weight::FULL
        } else {
            self.weight
        }
    }
}

impl Group {
    /// Returns the policy whose strategy, stages and gates apply to `rollout`.
    pub fn policy_of(&self, rollout: &Rollout) -> Cow<'_, Policy> {
        let own_policy = rollout.canary.map(|share| self.document.policy.with_canary(share));
        own_policy.map_or(Cow::Borrowed(&self.document.policy), Cow::Owned)
    }

    /// Stages try a new release beside an old one. They must not slow down a rollback.
    pub(crate) fn skips_stages(&self, release: ReleaseId) -> bool {
        self.stable.is_none() || self.completed.contains(&release)
    }

    /// Returns the policy of the active rollout, or else that of the next one.
    pub fn active_policy(&self) -> Cow<'_, Policy> {
        self.active_rollout().map_or(Cow::Borrowed(&self.document.policy), |it| self.policy_of(it))
    }

    /// Returns the group as a new rollout with this `canary` would find it.
    #[must_use]
    pub fn for_next_rollout(&self, canary: Option<u8>) -> Self {
        let mut group = self.clone();
        group.rollouts.iter_mut().for_each(|rollout| rollout.canary = None);
        if let Some(share) = canary {
            group.document.policy = self.document.policy.with_canary(share);
        }
        group
    }

    /// Returns whether a canary of one rollout would reach users sooner than the group's own stages
    /// or its blue-green switch allow. A key that may only deploy must not get around those.
    pub(crate) fn is_loosened_by_canary(&self, share: u8) -> bool {
        match self.document.policy.stages[..] {
            [_] => self.document.policy.strategy == RolloutStrategy::BlueGreen,
            [first, _] => share > first,
            _ => true,
        }
    }

    /// Returns the canary stage that the group is in. The stage outlasts a pause, an abort and a
    /// rollback, because none of them may send more traffic to a release that is in doubt.
    pub fn canary_stage(&self) -> Option<CanaryStage> {
        let is_unproven = |release: &ReleaseId| !self.completed.contains(release);
        let (stable, last_rollout) = (self.stable?, self.rollouts.last()?);
        let counted_members = self.members.values().filter(|it| it.state == MemberState::Counted);
        let unproven_releases = counted_members.filter_map(|it| it.running).filter(is_unproven);
        let has_canaries = |rollout: &Rollout| {
            let may_spread = rollout.id == last_rollout.id
                && !matches!(rollout.phase, RolloutPhase::RolledBack { .. });
            may_spread || unproven_releases.clone().any(|release| release == rollout.release)
        };
        let rollout = self.rollouts.iter().rfind(|it| is_unproven(&it.release))?;
        let share =
            share_in(&self.policy_of(rollout), rollout.stage).filter(|_| has_canaries(rollout))?;
        let returns_to = Some(last_rollout.release).filter(|release| !is_unproven(release));
        // Count the servers that have yet to update, so that the share grows toward its target and
        // never exceeds it.
        let canaries = unproven_releases.count().max(self.servers_for(share));
        let (weight, stable_weight) = match self.has_external_balancer() {
            true => Weight::within_server(share, canaries, self.counted_members().count()),
            false => (
                Weight::for_share(share, canaries, self.counted_members().count() - canaries),
                None,
            ),
        };
        Some(CanaryStage { stable, rollback_release: returns_to, share, weight, stable_weight })
    }

    /// Returns the canary stage of the active rollout, unless the group is rolling back.
    pub fn active_canary_stage(&self) -> Option<CanaryStage> {
        self.active_rollout().filter(|it| !it.is_rolling_back())?;
        self.canary_stage().filter(|stage| stage.rollback_release.is_none())
    }

    /// Rejects a change of stages that would give the current canaries more traffic. Only the gates
    /// or a promotion may do that.
    pub(crate) fn check_share_kept(&self, changed_group: &Self) -> Result<(), CommandRejection> {
        let Some(CanaryStage { share, .. }) = self.canary_stage() else { return Ok(()) };
        let is_kept = changed_group.canary_stage().is_some_and(|stage| stage.share <= share);
        if is_kept || changed_group.document.policy.strategy != RolloutStrategy::Canary {
            return Ok(());
        }
        Err(CommandRejection::Policy(format!(
            "a canary has {share} % of the users, and these stages would give it more. First \
             complete its rollout, or deploy the previous release again"
        )))
    }

    /// Returns the percentage of the users that a new release gets in a stage; `None` if all
    /// servers have full weight then.
    pub fn share_of_users(&self, stage: usize) -> Option<u8> {
        share_in(&self.active_policy(), stage)
    }

    /// Returns the first share in the policy that needs all servers, so that none is left for the
    /// other users.
    pub fn impossible_share(&self) -> Option<u8> {
        let needs_all_servers =
            |stage: &usize| self.stage_quota(*stage) == self.counted_members().count();
        (0..self.active_policy().stages.len())
            .filter(needs_all_servers)
            .find_map(|stage| self.share_of_users(stage))
    }
}

fn share_in(policy: &Policy, stage: usize) -> Option<u8> {
    let share = policy.stages.get(stage).copied();
    share.filter(|share| *share < 100 && policy.strategy == RolloutStrategy::Canary)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::command::{ClusterCommand, NewRollout, RolloutOperation};
    use crate::tests::TestCluster;
    use baton_document::stored_v7::PolicyChange;

    #[test]
    fn canary_of_one_rollout_waits_for_approval_and_leaves_the_policy_alone() {
        let mut mesh = TestCluster::new(4, "1");
        mesh.steer(RolloutOperation::Abort).unwrap();
        let direction = crate::rollout::state::RolloutDirection::Forward;
        let new = NewRollout { direction, canary: Some(5), ..mesh.rollback(mesh.new_release) };
        mesh.submit_ok(1, ClusterCommand::CreateRollout(new));
        mesh.rollout = mesh.cluster.groups()[&mesh.group].last_rollout().unwrap();
        mesh.update(2);
        let group = &mesh.cluster.groups()[&mesh.group];
        assert_eq!(group.active_canary_stage().unwrap().share, 5);
        assert!(mesh.cluster.gated_stage(group).is_some() && group.active_gates()[0].is_approval());
        assert_eq!(
            (&group.document.policy.stages, group.document.policy.gates.len()),
            (&vec![100], 0)
        );
        mesh.steer(RolloutOperation::Abort).unwrap();
        let group = &mesh.cluster.groups()[&mesh.group];
        assert_eq!(group.canary_stage().unwrap().share, 5, "an abort sends no more users");
        assert_eq!(group.share_of_users(0), None, "the next rollout is no canary");
    }

    #[test]
    fn canary_does_not_follow_a_rollout_to_all_users() {
        let mut mesh = TestCluster::new(4, "1");
        let direction = crate::rollout::state::RolloutDirection::Forward;
        let new = NewRollout { direction, canary: Some(5), ..mesh.rollback(mesh.new_release) };
        let outcome = mesh.submit(2, ClusterCommand::CreateRollout(new)).outcome;
        assert!(matches!(outcome, Err(CommandRejection::Conflict { .. })), "{outcome:?}");
    }

    #[test]
    fn only_a_smaller_canary_keeps_the_stages_of_a_group() {
        let loosens = |stages: &[u8], share| {
            let mesh = with_canaries(4, stages);
            mesh.cluster.groups()[&mesh.group].is_loosened_by_canary(share)
        };
        assert!(!loosens(&[10, 100], 10) && loosens(&[10, 100], 11) && loosens(&[10, 50, 100], 5));
    }

    fn with_canaries(servers: u8, stages: &[u8]) -> TestCluster {
        let mut mesh = TestCluster::new(servers, "1");
        let (strategy, stages) = (Some(RolloutStrategy::Canary), Some(stages.to_vec()));
        let soak = Some(core::time::Duration::from_secs(1));
        let change = PolicyChange { strategy, stages, soak, ..PolicyChange::default() };
        mesh.submit_ok(1, mesh.policy_command(&mesh.group, change));
        mesh
    }

    fn weight(mesh: &TestCluster) -> Option<u8> {
        mesh.cluster.groups()[&mesh.group].canary_stage().map(|stage| stage.weight.0)
    }

    #[test]
    fn canary_weight_matches_the_share_of_the_stage() {
        assert_eq!(weight(&with_canaries(20, &[2, 100])), Some(39));
        assert_eq!(weight(&with_canaries(2, &[5, 100])), Some(5));
        assert_eq!(weight(&with_canaries(2, &[50, 100])), Some(99));
        assert_eq!(weight(&TestCluster::new(2, "1")), None);
    }

    #[test]
    fn every_possible_share_is_met_within_half_a_point() {
        for servers in 2..=200 {
            for share in 1..100 {
                let canaries = (servers * usize::from(share)).div_ceil(100);
                let others = servers - canaries;
                let theirs = usize::from(Weight::for_share(share, canaries, others).0) * canaries;
                let given = 100.0 * theirs as f64 / (theirs + 100 * others) as f64;
                let is_met = (given - f64::from(share)).abs() < 0.5;
                assert_eq!(is_met, others > 0, "{share} % of {servers} servers");
            }
        }
        let mesh = with_canaries(2, &[5, 75, 100]);
        assert_eq!(mesh.cluster.groups()[&mesh.group].impossible_share(), Some(75));
    }

    #[test]
    fn aborted_canary_gets_no_more_traffic_from_new_stages_or_rollback() {
        let mut mesh = with_canaries(2, &[5, 100]);
        mesh.update(2);
        mesh.steer(RolloutOperation::Abort).unwrap();
        let change = PolicyChange { stages: Some(vec![25, 100]), ..PolicyChange::default() };
        let group = mesh.group.clone();
        assert!(mesh.submit(1, mesh.policy_command(&group, change)).outcome.is_err());
        let stable = mesh.cluster.groups()[&mesh.group].stable.unwrap();
        mesh.submit_ok(1, ClusterCommand::CreateRollout(mesh.rollback(stable)));
        assert_eq!(weight(&mesh), Some(5));
        assert_eq!(mesh.cluster.groups()[&mesh.group].active_canary_stage(), None);
    }

    #[test]
    fn only_the_end_of_the_rollout_gives_a_canary_its_full_weight() {
        for order in [RolloutOperation::Pause, RolloutOperation::Abort, RolloutOperation::Rollback]
        {
            let mut mesh = with_canaries(2, &[5, 100]);
            mesh.steer(order).unwrap();
            assert_eq!(weight(&mesh), Some(5), "{order}");
        }
        let mut mesh = with_canaries(2, &[5, 100]);
        mesh.complete();
        assert_eq!(weight(&mesh), None);
    }
}
