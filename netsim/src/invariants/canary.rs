//! Rule Shares: a new release gets no full weight before its last stage. No server becomes a canary behind a balancer that
//! ignores weights, and no stage passes without its weight in the balancer.

use std::collections::BTreeSet;

use baton_base::time::Instant;
use baton_rollout::cluster::ClusterState;
use baton_rollout::cluster::canary::Weight;
use baton_rollout::cluster::group::Group;
use baton_rollout::cluster::policy::RolloutStrategy;
use baton_rollout::cluster::rollout::Rollout;
use baton_rollout::slot::Slot;

use super::Judge;
use crate::engine::event::Host;
use crate::host::service::AgentAnswer;
use crate::host::simulated_host::SimulatedHost;
use crate::run::mesh::group;

/// Weights with which the balancer has sent to any server.
#[derive(Debug, Default)]
pub(super) struct Weights(BTreeSet<Weight>);

impl Judge {
    /// Records the weight with which the balancer sends to a server; `None` if it sends nothing at all.
    pub(crate) fn balanced(&mut self, now: Instant, server: (Host, Slot), weight: Option<Weight>) {
        match weight {
            Some(weight) => self.weights.0.extend([weight]),
            None => self.drains.cut_off(now, server),
        }
    }

    /// Checks the log while the balancer has never followed any weight.
    pub(crate) fn ignores_weights(&mut self) {
        let Some((_, rollout)) = on_trial(&self.newest) else { return };
        let mut steps = self.newest.permits().values().filter_map(|permit| permit.step());
        if steps.any(|step| step.release == rollout.release) {
            self.fail("rule Shares: a server becomes a canary, and the balancer ignores weights");
        }
    }
}

/// Returns the rollout of a release that has never been meant for all users.
fn on_trial(cluster: &ClusterState) -> Option<(&Group, &Rollout)> {
    let group = cluster
        .groups()
        .get(&group())
        .filter(|it| it.policy.strategy == RolloutStrategy::Canary)?;
    let rollout = group.active().filter(|it| it.previous.is_some())?;
    let is_first = group.rollouts.iter().filter(|it| it.release == rollout.release).count() == 1;
    (is_first && rollout.stage + 1 < group.policy.stages.len()).then_some((group, rollout))
}

/// Checks what the agent of `host` tells the balancer. A restored disk knows nothing of the rollout.
pub(super) fn check_agent(
    cluster: &ClusterState,
    host: Host,
    machine: &SimulatedHost,
) -> Result<(), String> {
    let Some((_, rollout)) = on_trial(cluster).filter(|_| !machine.restored) else { return Ok(()) };
    let service = &machine.service;
    let is_canary =
        service.release() == Some(rollout.release) && service.is_ready() && !service.is_hidden;
    if is_canary && service.answer == AgentAnswer::Up && service.weight == Weight::FULL {
        return Err(format!("rule Shares: host {host} is a canary, and asks for its full weight"));
    }
    Ok(())
}

impl Weights {
    /// Checks a change of the stage.
    pub(super) fn check(&self, before: &ClusterState, after: &ClusterState) -> Result<(), String> {
        let Some((old, rollout)) = on_trial(before) else { return Ok(()) };
        let next = after.groups().get(&group()).and_then(Group::active);
        let goes_on = next.is_some_and(|it| it.id == rollout.id && it.stage > rollout.stage);
        let is_verdict = !rollout.promoted && after.applied() == before.applied().next();
        match old.canary_stage().filter(|_| goes_on && is_verdict) {
            Some(stage) if !self.0.contains(&stage.weight) => Err(format!(
                "rule Shares: {stage:?} has passed, and the balancer never gave its weight"
            )),
            _ => Ok(()),
        }
    }
}
