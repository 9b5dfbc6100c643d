//! Invariant: a canary release gets only its share of the traffic (rule Shares). It gets no full
//! weight before its last stage. No server becomes a canary behind a balancer that ignores weights,
//! and no stage passes unless the balancer has used its weight.

use std::collections::BTreeSet;

use baton_base::slot::Slot;
use baton_base::time::Instant;
use baton_document::policy::RolloutStrategy;
use baton_rollout::group::state::Group;
use baton_rollout::rollout::state::Rollout;
use baton_rollout::state::ClusterState;
use baton_traffic::balancer::weight::Weight;

use super::InvariantChecker;
use crate::engine::event::Host;
use crate::host::service::AgentResponse;
use crate::host::simulated_host::SimulatedHost;
use crate::run::mesh::group;

/// Weights with which the balancer has sent to any server.
#[derive(Debug, Default)]
pub(super) struct ObservedWeights(BTreeSet<Weight>);

impl InvariantChecker {
    /// Records the weight with which the balancer sends to a server; `None` if it sends nothing at
    /// all.
    pub(crate) fn record_balancer_weight(
        &mut self,
        now: Instant,
        server: (Host, Slot),
        weight: Option<Weight>,
    ) {
        match weight {
            Some(weight) => self.weights.0.extend([weight]),
            None => self.drains.record_no_traffic(now, server),
        }
    }

    /// Checks that no server becomes a canary. Called while the balancer ignores weights.
    pub(crate) fn check_no_canary(&mut self) {
        let Some((_, rollout)) = canary_rollout(&self.newest_state) else { return };
        let mut steps = self.newest_state.permits().values().filter_map(|permit| permit.step());
        if steps.any(|step| step.release == rollout.release) {
            self.fail("rule Shares: a server becomes a canary, and the balancer ignores weights");
        }
    }
}

/// Returns the active canary rollout, if it is the first of its release and has not reached its
/// last stage.
fn canary_rollout(cluster: &ClusterState) -> Option<(&Group, &Rollout)> {
    let group = cluster
        .groups()
        .get(&group())
        .filter(|group| group.active_policy().strategy == RolloutStrategy::Canary)?;
    let rollout = group.active_rollout().filter(|it| it.previous.is_some())?;
    let is_first_rollout =
        group.rollouts.iter().filter(|it| it.release == rollout.release).count() == 1;
    (is_first_rollout && rollout.stage + 1 < group.active_policy().stages.len())
        .then_some((group, rollout))
}

/// Checks what the agent of `host` tells the balancer. A restored disk knows nothing of the
/// rollout.
pub(super) fn check_agent(
    cluster: &ClusterState,
    host: Host,
    machine: &SimulatedHost,
) -> Result<(), String> {
    let Some((_, rollout)) = canary_rollout(cluster).filter(|_| !machine.has_restored_disk) else {
        return Ok(());
    };
    let service = &machine.service;
    let is_canary =
        service.release() == Some(rollout.release) && service.is_ready() && !service.is_hidden;
    if is_canary && service.agent_response == AgentResponse::Up && service.weight == Weight::FULL {
        return Err(format!("rule Shares: host {host} is a canary, and asks for its full weight"));
    }
    Ok(())
}

impl ObservedWeights {
    /// Checks a change of the stage.
    pub(super) fn check(&self, before: &ClusterState, after: &ClusterState) -> Result<(), String> {
        let Some((group_before, rollout)) = canary_rollout(before) else { return Ok(()) };
        let rollout_after = after.groups().get(&group()).and_then(Group::active_rollout);
        let has_advanced = rollout_after
            .is_some_and(|active| active.id == rollout.id && active.stage > rollout.stage);
        let is_automatic_advance = !rollout.promoted && after.applied() == before.applied().next();
        match group_before.canary_stage().filter(|_| has_advanced && is_automatic_advance) {
            Some(stage) if !self.0.contains(&stage.weight) => Err(format!(
                "rule Shares: {stage:?} has passed, and the balancer never gave its weight"
            )),
            _ => Ok(()),
        }
    }
}
