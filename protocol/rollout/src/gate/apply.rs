//! Finds the gates that are due, and applies an approval.

use super::state::{GatedStage, GatedStages};
use crate::group::state::Group;
use crate::state::ClusterState;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GateName, GroupName, NodeId};

impl Group {
    /// Returns the gates that apply to the active rollout. A release that the group has completed
    /// before has none, because a gate must never stop a rollback or a restart.
    pub fn active_gates(&self) -> Vec<GateName> {
        let is_proven =
            self.active_rollout().is_some_and(|it| self.completed.contains(&it.release));
        if is_proven { Vec::new() } else { self.active_policy().gates.clone() }
    }
}

impl ClusterState {
    /// Returns whether all servers of the current stage run the release, and others are left for
    /// the next one. In a blue-green rollout, green must have started on all servers.
    pub fn is_stage_complete(&self, group: &Group) -> bool {
        let Some(rollout) = group.active_rollout().filter(|it| !it.is_rolling_back()) else {
            return false;
        };
        if self.permits.values().any(|permit| permit.belongs_to(rollout.id)) {
            return false;
        }
        if rollout.switch.is_some() {
            let mut pending_members = self.pending_members(group, rollout.release).peekable();
            return rollout.is_preparing()
                && pending_members.peek().is_some()
                && pending_members.all(|node| group.is_prepared(node));
        }
        let pending_count = self.pending_members(group, rollout.release).count();
        pending_count > 0
            && group.counted_members().count() - pending_count >= group.stage_quota(rollout.stage)
    }

    /// Returns the current stage of the group's rollout, if the rollout waits for gates to pass.
    pub fn gated_stage(&self, group: &Group) -> Option<GatedStage> {
        let rollout = group
            .active_rollout()
            .filter(|rollout| rollout.may_start() && !rollout.promoted && !rollout.approved)?;
        let is_gated = !group.active_gates().is_empty() && self.is_stage_complete(group);
        is_gated.then_some(GatedStage {
            rollout: rollout.id,
            stage: rollout.stage,
            resume_count: rollout.resume_count,
        })
    }

    /// Returns each stage that waits for gates, together with those gates.
    pub fn gated_stages(&self) -> GatedStages {
        let stages = self.groups.iter().filter_map(|(name, group)| {
            Some((name.clone(), (self.gated_stage(group)?, group.active_gates())))
        });
        stages.collect_map()
    }

    /// Returns the members of a group that run the release of its rollout, and the others.
    pub fn updated_and_others(&self, name: &GroupName) -> (Vec<NodeId>, Vec<NodeId>) {
        let Some(group) = self.groups.get(name) else { return Default::default() };
        let release = group.active_rollout().map(|rollout| rollout.release);
        group.counted_members().partition(|node| {
            let member = group.members.get(node);
            release.is_some() && member.is_some_and(|it| it.prepared || it.running == release)
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::log::command::{CloseProof, ClusterCommand, RolloutOperation};
    use crate::permit::state::PermitKind;
    use crate::tests::{TestCluster, node};
    use baton_document::stored_v7::PolicyChange;

    fn gated(gates: &[&str], stages: &[u8]) -> PolicyChange {
        let gates = gates.iter().map(|gate| gate.parse().unwrap()).collect();
        PolicyChange {
            gates: Some(gates),
            stages: Some(stages.to_vec()),
            ..PolicyChange::default()
        }
    }

    fn set(mesh: &mut TestCluster, change: PolicyChange) -> Result<(), String> {
        let group = mesh.group.clone();
        let set = mesh.submit(1, mesh.policy_command(&group, change));
        set.outcome.map(drop).map_err(|refusal| refusal.to_string())
    }

    impl TestCluster {
        /// Lets a server restart on the new release.
        pub(crate) fn update(&mut self, number: u8) {
            self.grant(&[number], PermitKind::Restart, &[]).unwrap();
            self.begin(number).unwrap();
            let gated = self.cluster.gated_stage(&self.cluster.groups()[&self.group]);
            assert_eq!(gated, None, "it is not ready");
            let proof = CloseProof::Ready {
                release: self.new_release,
                rollout: self.rollout,
                settings: Default::default(),
            };
            self.close(number, number, proof).unwrap();
        }
    }

    #[test]
    fn gates_are_measured_once_all_servers_of_a_stage_run_the_release() {
        let mut mesh = TestCluster::new(4, "1");
        set(&mut mesh, gated(&["errors"], &[25, 100])).unwrap();
        let stage =
            |mesh: &TestCluster| mesh.cluster.gated_stage(&mesh.cluster.groups()[&mesh.group]);
        assert_eq!(stage(&mesh), None);
        mesh.update(2);
        assert_eq!(stage(&mesh).unwrap().rollout, mesh.rollout);
        let (updated, others) = mesh.cluster.updated_and_others(&mesh.group);
        assert_eq!((updated, others.len()), (vec![node(2)], 3));
    }

    #[test]
    fn rollback_needs_no_gate() {
        let mut mesh = TestCluster::new(4, "1");
        set(&mut mesh, gated(&["errors"], &[25, 100])).unwrap();
        let earlier = mesh.cluster.groups()[&mesh.group].stable.unwrap();
        mesh.complete();
        assert_ne!(mesh.cluster.groups()[&mesh.group].stable, Some(earlier));
        let applied = mesh.submit(1, ClusterCommand::CreateRollout(mesh.rollback(earlier)));
        applied.outcome.unwrap();
        assert_eq!(mesh.cluster.groups()[&mesh.group].active_gates(), []);
    }

    #[test]
    fn only_a_complete_stage_is_promoted() {
        let mut mesh = TestCluster::new(4, "1");
        set(&mut mesh, gated(&["errors"], &[25, 100])).unwrap();
        let refused = mesh.steer(RolloutOperation::Promote).unwrap_err().to_string();
        insta::assert_snapshot!(refused, @"stage 1 is not complete yet: wait until its servers run the release");
        mesh.update(2);
        mesh.steer(RolloutOperation::Promote).unwrap();
        mesh.steer(RolloutOperation::Pause).unwrap();
        mesh.steer(RolloutOperation::Resume).unwrap();
        assert!(!mesh.cluster.groups()[&mesh.group].active_rollout().unwrap().promoted);
        mesh.steer(RolloutOperation::Rollback).unwrap();
        assert!(
            mesh.steer(RolloutOperation::Promote).unwrap_err().to_string().contains("goes back")
        );
    }

    #[test]
    fn gates_need_a_stage_after_which_they_are_measured() {
        let mut mesh = TestCluster::new(4, "1");
        let refused = set(&mut mesh, gated(&["errors"], &[100])).unwrap_err();
        insta::assert_snapshot!(refused, @"gates are measured between two stages: add --stages, such as 10,100, or remove them: --gates none");
        assert!(set(&mut mesh, gated(&["errors", "errors"], &[25, 100])).is_err());
        set(&mut mesh, gated(&[], &[100])).unwrap();
    }
}
