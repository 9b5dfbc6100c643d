//! Canaries: servers that try a new release on a share of the traffic.

use super::state::{Rollout, RolloutPhase};
use crate::group::state::{Group, MemberState};
use crate::log::event::CommandRejection;
use baton_base::id::ReleaseId;
use baton_document::policy::RolloutStrategy;
use baton_traffic::balancer::weight::Weight;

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
        let share = self.share_of_users(rollout.stage).filter(|_| has_canaries(rollout))?;
        let returns_to = Some(last_rollout.release).filter(|release| !is_unproven(release));
        // Count the servers that have yet to update, so that the share grows toward its target and
        // never exceeds it.
        let canaries = unproven_releases.count().max(self.stage_quota(rollout.stage));
        let (weight, stable_weight) = match self.external_balancer() {
            Some(_) => Weight::within_server(share, canaries, self.counted_members().count()),
            None => (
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
        if is_kept || changed_group.policy.strategy != RolloutStrategy::Canary {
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
        let share = self.policy.stages.get(stage).copied();
        share.filter(|share| *share < 100 && self.policy.strategy == RolloutStrategy::Canary)
    }

    /// Returns the first share in the policy that needs all servers, so that none is left for the
    /// other users.
    pub fn impossible_share(&self) -> Option<u8> {
        let needs_all_servers =
            |stage: &usize| self.stage_quota(*stage) == self.counted_members().count();
        (0..self.policy.stages.len())
            .filter(needs_all_servers)
            .find_map(|stage| self.share_of_users(stage))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::command::{ClusterCommand, RolloutOperation};
    use crate::tests::TestCluster;
    use baton_document::policy::PolicyChange;

    fn with_canaries(servers: u8, stages: &[u8]) -> TestCluster {
        let mut mesh = TestCluster::new(servers, "1");
        let (strategy, stages) = (Some(RolloutStrategy::Canary), Some(stages.to_vec()));
        let soak = Some(core::time::Duration::from_secs(1));
        let change = PolicyChange { strategy, stages, soak, ..PolicyChange::default() };
        mesh.submit_ok(
            1,
            ClusterCommand::SetGroup { group: mesh.group.clone(), change, person: String::new() },
        );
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
        let (group, person) = (mesh.group.clone(), String::new());
        assert!(
            mesh.submit(1, ClusterCommand::SetGroup { group, change, person }).outcome.is_err()
        );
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
