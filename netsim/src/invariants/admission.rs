//! Invariant: no node takes its service down while as many servers are already unavailable as the
//! cap allows (rule Admission).
//!
//! The check uses the real state of the services. A service counts as unavailable if it has been
//! down for longer than a health report is valid. A node that has already taken its service down
//! under its permit (the leader's permission to do so) may do so again until the permit closes, for
//! example to roll back.

use core::time::Duration;
use std::collections::BTreeSet;

use baton_base::collect::CollectTree as _;
use baton_base::id::NodeId;
use baton_base::time::Instant;
use baton_rollout::permit::state::PermitKind;

use super::InvariantChecker;
use crate::engine::event::Host;
use crate::host::service::AgentResponse;
use crate::host::simulated_host::SimulatedHost;

/// Time after which the mesh must know that a service is down. A health report may be 3 s old at
/// `Begin`, the node may learn of the committed `Begin` 5 s later, and the step is written to disk
/// first.
const DETECTION_DELAY_MAX: Duration = Duration::from_secs(10);

/// Checks that `host` may take its service down now.
pub(super) fn check(
    checker: &InvariantChecker,
    now: Instant,
    hosts: &[SimulatedHost],
    host: Host,
) -> Result<(), String> {
    let Some(machine) = hosts.get(host).filter(|machine| machine.service.serves()) else {
        return Ok(());
    };
    let Some(permit) = super::site::service_permit(&checker.newest_state, machine.config.node)
    else {
        return Ok(());
    };
    if permit.step().is_some_and(|step| step.kind == PermitKind::Repair) {
        return Ok(()); // its service was down already
    }
    if permit.maintenance().is_some() && machine.service.agent_response == AgentResponse::Down {
        return Ok(()); // it has just started, and has had no users since
    }
    if checker.used_permits.contains(&permit.id) {
        return Ok(());
    }
    let is_long_ago = |since: &Instant| now.since(*since) > DETECTION_DELAY_MAX;
    let long_counted_nodes =
        checker.counted_since.iter().filter(|(_, since)| is_long_ago(since)).map(|(node, _)| *node);
    let long_down_nodes =
        long_counted_nodes.filter(|node| checker.down_since.get(node).is_some_and(is_long_ago));
    let mut unavailable_nodes: BTreeSet<NodeId> = long_down_nodes.collect_set();
    super::zones::check(checker, hosts, (machine, permit), &unavailable_nodes)?;
    unavailable_nodes.insert(machine.config.node);
    let limit = checker.highest_recent_limit(now, DETECTION_DELAY_MAX);
    if unavailable_nodes.len() <= limit as usize {
        return Ok(());
    }
    if let Some(result) = checker.check_rollback_permit(permit, &unavailable_nodes) {
        return result;
    }
    Err(format!(
        "rule Admission (services): host {host} goes down while {unavailable_nodes:?} are, and {limit} may be"
    ))
}
