//! Invariant: the leader lets no server go down while too many others are not proven to be
//! available (rules Admission and "Silence is not consent"). No permit to go down is granted or
//! begun while these unproven nodes use up the cap, which is the number of servers that may be down
//! at once.
//!
//! The check finds the unproven nodes from the real state of the simulation, without the code under
//! test. A health report ages from the time of the request that it answers. A node is therefore
//! unproven if, for longer than a report is valid, its service or daemon was down, or requests or
//! responses could not get through.
//!
//! The time of a decision is when its entry was first written to any disk. The check counts nodes
//! and not hosts, so a node whose disk is lost still counts.

use core::time::Duration;
use std::collections::BTreeSet;

use baton_base::collect::CollectTree as _;
use baton_base::id::NodeId;
use baton_base::limits::HEALTH_REPORT_AGE_MAX;
use baton_base::time::Instant;
use baton_rollout::permit::state::{Permit, PermitKind, PermitPhase};
use baton_rollout::state::ClusterState;

use super::InvariantChecker;
use super::cap::counts_against_cap;
use super::log::{CommittedCommand, DecisionContext};
use crate::engine::event::Host;
use crate::host::simulated_host::SimulatedHost;

/// Tolerance for clock drift while a health report ages.
const SLACK: Duration = Duration::from_millis(100);

/// A decision may have used any cap that was in force during this period before it.
const LIMIT_WINDOW: Duration = Duration::from_secs(10);

/// Checks the grants and begins between `before` and the checker's newest state.
pub(super) fn check(
    checker: &InvariantChecker,
    now: Instant,
    hosts: &[SimulatedHost],
    before: &ClusterState,
    entry: Option<&CommittedCommand<'_>>,
) -> Result<(), String> {
    let cluster = &checker.newest_state;
    let Some(context) = entry.and_then(|entry| entry.context.as_ref()) else { return Ok(()) };
    let holders = |is_included: &dyn Fn(&Permit) -> bool| {
        let open_permits = cluster.permits().values().filter(|permit| is_included(permit));
        let open_permits = open_permits.filter(|permit| counts_against_cap(cluster, permit));
        open_permits.map(|permit| permit.node).collect_set()
    };
    for permit in cluster.permits().values().filter(|permit| super::site::is_for_service(permit)) {
        let permit_before = before.permits().get(&permit.id);
        if permit_before.is_none() {
            let unavailable_nodes = holders(&|it| it.id.granted_at <= permit.id.granted_at);
            check_permit(checker, now, hosts, permit, context, unavailable_nodes, "granted")?;
        }
        let nonce = |permit: &Permit| match permit.phase {
            PermitPhase::Begun { nonce, .. } => Some(nonce),
            PermitPhase::Granted => None,
        };
        let is_first_begin = permit.has_begun() && permit_before.and_then(nonce).is_none();
        let is_repeated_begin =
            !is_first_begin && permit.has_begun() && permit_before.and_then(nonce) != nonce(permit);
        // A repeated `Begin` needs no health reports if the service is already down, or if the
        // holder has already taken it down under this permit. Such a holder may do so again, for
        // example to roll back.
        let is_unused = !checker.used_permits.contains(&permit.id);
        let takes_service_down = is_repeated_begin
            && is_unused
            && serves_other_release(checker, hosts, permit, context.at);
        if is_first_begin || takes_service_down {
            let unavailable_nodes = holders(&|it| it.has_begun() || it.id <= permit.id);
            check_permit(checker, now, hosts, permit, context, unavailable_nodes, "begun")?;
        }
    }
    Ok(())
}

/// Checks a permit that was granted or begun (`verb` says which) while the nodes in
/// `unavailable_nodes` hold permits that count against the cap.
fn check_permit(
    checker: &InvariantChecker,
    now: Instant,
    hosts: &[SimulatedHost],
    permit: &Permit,
    context: &DecisionContext,
    mut unavailable_nodes: BTreeSet<NodeId>,
    verb: &str,
) -> Result<(), String> {
    if permit.task().is_some() {
        return Ok(()); // a task takes nothing away
    }
    if permit.step().is_some_and(|step| step.kind == PermitKind::Repair) {
        return check_repair(checker, hosts, permit, context.at);
    }
    if !checker.counted_since.contains_key(&permit.node) {
        return Ok(()); // nodes in quarantine do not count
    }
    let is_counted = |node: &&NodeId| checker.counted_since.contains_key(node);
    unavailable_nodes.extend(context.unproven_nodes.iter().filter(is_counted));
    let window = LIMIT_WINDOW + now.since(context.at);
    let limit = checker.highest_recent_limit(now, window);
    if unavailable_nodes.len() <= limit as usize {
        return Ok(());
    }
    if let Some(result) = checker.check_rollback_permit(permit, &unavailable_nodes) {
        return result;
    }
    Err(format!(
        "rule Admission (evidence): permit {} is {verb} while {unavailable_nodes:?} are out or not proven \
         available, and {limit} may be",
        permit.id
    ))
}

/// Returns the nodes that count and that `leader`, if known, cannot prove available now.
pub(super) fn unproven_nodes(
    checker: &InvariantChecker,
    now: Instant,
    hosts: &[SimulatedHost],
    leader: Option<Host>,
) -> BTreeSet<NodeId> {
    let is_long_ago = |since: &Instant| since.after(HEALTH_REPORT_AGE_MAX + SLACK) < now;
    let down_nodes = checker
        .unproven_since
        .iter()
        .filter(|(_, since)| is_long_ago(since))
        .map(|(node, _)| *node);
    let cut_off_nodes =
        checker.blocked_since.iter().filter(|(_, since)| is_long_ago(since)).filter_map(
            |(direction, _)| {
                let peer = match (Some(direction.0) == leader, Some(direction.1) == leader) {
                    (true, _) => direction.1,
                    (_, true) => direction.0,
                    _ => return None,
                };
                hosts.get(peer).map(|machine| machine.config.node)
            },
        );
    down_nodes.chain(cut_off_nodes).filter(|node| checker.counted_at(*node, now)).collect_set()
}

/// Checks that the holder's service was down when a repair was granted or begun.
fn check_repair(
    checker: &InvariantChecker,
    hosts: &[SimulatedHost],
    permit: &Permit,
    decided_at: Instant,
) -> Result<(), String> {
    let Some(host) = host_of(hosts, permit) else { return Ok(()) };
    if !served_for_long(checker, host, decided_at) {
        return Ok(());
    }
    Err(format!(
        "rule Admission (evidence): permit {} is a repair, and the service of host {host} is well",
        permit.id
    ))
}

/// Returns whether the holder has served a release other than that of its permit, for longer than a
/// health report is valid.
fn serves_other_release(
    checker: &InvariantChecker,
    hosts: &[SimulatedHost],
    permit: &Permit,
    decided_at: Instant,
) -> bool {
    host_of(hosts, permit).is_some_and(|host| {
        let running_release = hosts.get(host).and_then(|machine| machine.service.release());
        running_release != permit.step().map(|step| step.release)
            && served_for_long(checker, host, decided_at)
    })
}

fn served_for_long(checker: &InvariantChecker, host: Host, decided_at: Instant) -> bool {
    let serving_since = checker.serving_since.get(&host);
    serving_since.is_some_and(|since| since.after(HEALTH_REPORT_AGE_MAX + SLACK) < decided_at)
}

fn host_of(hosts: &[SimulatedHost], permit: &Permit) -> Option<Host> {
    hosts.iter().position(|machine| machine.config.node == permit.node)
}
