//! The rules "Admission" and "Silence is not consent", checked at the leader: no grant and no
//! `Begin` enters the log while nodes that cannot have been proven available use up the cap.
//!
//! The check finds these unproven nodes from the real state of the simulation, without the code
//! under test. A health report ages from the time of the request that it answers. A node is
//! therefore unproven if, for longer than a report is valid, its service or daemon was down, or
//! requests or responses could not get through.
//!
//! The time of a decision is when its entry was first written to any disk. The check counts nodes
//! and not hosts, so a node whose disk is lost still counts.

use core::time::Duration;
use std::collections::BTreeSet;

use baton_base::collect::CollectTree as _;
use baton_base::id::NodeId;
use baton_base::limits::HEALTH_REPORT_AGE_MAX;
use baton_base::time::Instant;
use baton_rollout::cluster::ClusterState;
use baton_rollout::cluster::permit::{Permit, PermitKind, PermitPhase};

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
    let cluster = &checker.newest;
    let Some(decided) = entry.and_then(|entry| entry.decided.as_ref()) else { return Ok(()) };
    let holders = |counts: &dyn Fn(&Permit) -> bool| {
        let open = cluster.permits().values().filter(|permit| counts(permit));
        let open = open.filter(|permit| counts_against_cap(cluster, permit));
        open.map(|permit| permit.node).collect_set()
    };
    for permit in cluster.permits().values().filter(|permit| super::site::is_for_service(permit)) {
        let old = before.permits().get(&permit.id);
        if old.is_none() {
            let out = holders(&|it| it.id.granted_at <= permit.id.granted_at);
            check_permit(checker, now, hosts, permit, decided, out, "granted")?;
        }
        let nonce = |permit: &Permit| match permit.phase {
            PermitPhase::Begun { nonce, .. } => Some(nonce),
            PermitPhase::Granted => None,
        };
        let begins = permit.has_begun() && old.and_then(nonce).is_none();
        let anew = !begins && permit.has_begun() && old.and_then(nonce) != nonce(permit);
        // A repeated `Begin` needs no health reports if the service is already down, or if the
        // holder has already taken it down under this permit. Such a holder may do so again, for
        // example to roll back.
        let untouched = !checker.used_permits.contains(&permit.id);
        let takes_away =
            anew && untouched && serves_other_release(checker, hosts, permit, decided.at);
        if begins || takes_away {
            let out = holders(&|it| it.has_begun() || it.id <= permit.id);
            check_permit(checker, now, hosts, permit, decided, out, "begun")?;
        }
    }
    Ok(())
}

/// Checks a permit that was granted or begun (`what`) while the nodes `out` have permits that
/// count.
fn check_permit(
    checker: &InvariantChecker,
    now: Instant,
    hosts: &[SimulatedHost],
    permit: &Permit,
    decided: &DecisionContext,
    mut out: BTreeSet<NodeId>,
    what: &str,
) -> Result<(), String> {
    if permit.task().is_some() {
        return Ok(()); // a task takes nothing away
    }
    if permit.step().is_some_and(|step| step.kind == PermitKind::Repair) {
        return check_repair(checker, hosts, permit, decided.at);
    }
    if !checker.counted_since.contains_key(&permit.node) {
        return Ok(()); // nodes in quarantine do not count
    }
    let counts = |node: &&NodeId| checker.counted_since.contains_key(node);
    out.extend(decided.unproven.iter().filter(counts));
    let window = LIMIT_WINDOW + now.since(decided.at);
    let limit = checker.highest_recent_limit(now, window);
    if out.len() <= limit as usize {
        return Ok(());
    }
    if let Some(result) = checker.check_rollback_permit(permit, &out) {
        return result;
    }
    Err(format!(
        "rule Admission (evidence): permit {} is {what} while {out:?} are out or not proven \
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
    let long = |since: &Instant| since.after(HEALTH_REPORT_AGE_MAX + SLACK) < now;
    let silent =
        checker.unproven_since.iter().filter(|(_, since)| long(since)).map(|(node, _)| *node);
    let cut_off = checker.blocked.iter().filter(|(_, since)| long(since)).filter_map(|(way, _)| {
        let other = match (Some(way.0) == leader, Some(way.1) == leader) {
            (true, _) => way.1,
            (_, true) => way.0,
            _ => return None,
        };
        hosts.get(other).map(|machine| machine.config.node)
    });
    silent.chain(cut_off).filter(|node| checker.counted_at(*node, now)).collect_set()
}

/// Checks that the holder's service was down when a repair was granted or begun.
fn check_repair(
    checker: &InvariantChecker,
    hosts: &[SimulatedHost],
    permit: &Permit,
    decided: Instant,
) -> Result<(), String> {
    let Some(host) = host_of(hosts, permit) else { return Ok(()) };
    if !served_for_long(checker, host, decided) {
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
    decided: Instant,
) -> bool {
    host_of(hosts, permit).is_some_and(|host| {
        let runs = hosts.get(host).and_then(|machine| machine.service.release());
        runs != permit.step().map(|step| step.release) && served_for_long(checker, host, decided)
    })
}

fn served_for_long(checker: &InvariantChecker, host: Host, decided: Instant) -> bool {
    let served = checker.serving_since.get(&host);
    served.is_some_and(|since| since.after(HEALTH_REPORT_AGE_MAX + SLACK) < decided)
}

fn host_of(hosts: &[SimulatedHost], permit: &Permit) -> Option<Host> {
    hosts.iter().position(|machine| machine.config.node == permit.node)
}
