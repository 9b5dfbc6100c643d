//! Invariant: a permit (the leader's permission to take a service down) never expires (rule
//! Closing). It closes only if its holder proves that the work is done or states that it never
//! began, or if a named admin overrides it. If the permit has begun, the override must state that
//! the node is fenced.
//!
//! `proofs` checks the holder's statement at the time when it is made. The service may have ended
//! since, and then counts as down without a permit.
//!
//! Only the committed command is checked. A request alone closes nothing, and excuses nothing.

use baton_rollout::log::command::{CloseProof, ClusterCommand};
use baton_rollout::log::signed_command::VerifiedCommand;
use baton_rollout::member::departure::Departure;
use baton_rollout::permit::state::Permit;

use super::InvariantChecker;
use super::log::CommittedCommand;
use crate::host::simulated_host::SimulatedHost;

/// Checks how `permit` was closed; `entry` is `None` if the closing entry was not seen.
pub(super) fn check(
    checker: &InvariantChecker,
    hosts: &[SimulatedHost],
    permit: &Permit,
    entry: Option<&CommittedCommand<'_>>,
) -> Result<(), String> {
    let Some(CommittedCommand { verified, .. }) = entry else { return Ok(()) };
    let violation = |problem: &str| Err(format!("rule Closing: permit {} {problem}", permit.id));
    match &verified.command {
        ClusterCommand::Override { permit: id, fenced, person: admin, .. } if *id == permit.id => {
            let has_begun = permit.has_begun() || checker.used_permits.contains(id);
            if has_begun && !fenced {
                return violation(
                    "has begun, and is overridden by somebody who does not say fenced",
                );
            }
            if admin.is_empty() {
                return violation("is overridden by nobody");
            }
            Ok(())
        }
        ClusterCommand::Close { permit: id, incarnation, proof } if *id == permit.id => {
            let VerifiedCommand { by: author, .. } = verified;
            if *author != permit.node {
                return violation(&format!("is closed by {author:?}, which does not hold it"));
            }
            if !checker.close_requests.contains(*author, *id, *incarnation, proof) {
                return violation("is closed, and its holder never asked for it");
            }
            check_holder_proof(checker, hosts, permit, proof).or_else(|problem| violation(&problem))
        }
        ClusterCommand::ReportWork { .. } => {
            let has_begun = permit.has_begun() || checker.used_permits.contains(&permit.id);
            if has_begun { violation("has begun, and a mere report closes it") } else { Ok(()) }
        }
        ClusterCommand::Depart(Departure::Leave { .. }) if verified.by == permit.node => {
            let is_drained =
                permit.maintenance().is_some() && checker.work_permits.contains(&permit.id);
            if is_drained {
                Ok(())
            } else {
                violation("is closed by a server that leaves undrained")
            }
        }
        other_command => violation(&format!("is gone by {other_command:?}")),
    }
}

fn check_holder_proof(
    checker: &InvariantChecker,
    hosts: &[SimulatedHost],
    permit: &Permit,
    proof: &CloseProof,
) -> Result<(), String> {
    checker.tasks.check_close(permit, proof)?;
    if *proof == CloseProof::Left(()) {
        return Ok(()); // its group does without it
    }
    if permit.task().is_some() {
        return Ok(()); // its service went on, whatever happened to it
    }
    if *proof == CloseProof::NeverBegan && checker.used_permits.contains(&permit.id) {
        return Err("has moved its holder's service, which says that it never began".to_owned());
    }
    let Some(machine) = hosts.iter().find(|machine| machine.config.node == permit.node) else {
        return Ok(());
    };
    // Maintenance does not wait for a service that does not count. A service in quarantine may be
    // catching up right now.
    if machine.service.taken_down
        && !machine.is_lost
        && !checker.returning_nodes.contains(&permit.node)
    {
        return Err("is closed while its service is down".to_owned());
    }
    Ok(())
}
