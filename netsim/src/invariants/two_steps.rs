//! Rule Two steps: a holder moves, which means that it takes its service down, only after it sees
//! the echo of its own request. The echo is the committed `Begin`. The request must come from the
//! same run of the daemon and be recent by the holder's clock, and the permit must still be open.
//!
//! The holder accepts the echo when its journal records that it has begun. Its first action on the
//! service must be in time too.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use baton_base::id::{Incarnation, NodeId, Nonce, PermitId};
use baton_base::time::Instant;
use baton_rollout::agent::controller::ServiceAction;
use baton_rollout::cluster::command::ClusterCommand;
use baton_rollout::cluster::permit::Permit;

use super::InvariantChecker;
use crate::engine::event::Host;
use crate::host::simulated_host::SimulatedHost;

/// Maximum age of a request when its holder moves.
const REQUEST_AGE_MAX: Duration = Duration::from_secs(5);

/// Host, run of its daemon, and permit under which it moves.
type MoveKey = (Host, u64, PermitId);

/// Requests of holders to begin, and the ones that they have acted on.
#[derive(Debug, Default)]
pub(super) struct BeginRequests {
    /// Time at which each request was first sent, by its holder's clock.
    requested_at: BTreeMap<(NodeId, Incarnation, PermitId, Nonce), Instant>,
    /// Time of the request whose echo was accepted last.
    begun: BTreeMap<MoveKey, Instant>,
    /// Moves whose first step is done. The following steps have no time limit.
    moving: BTreeSet<MoveKey>,
}

impl BeginRequests {
    pub(super) fn record_request(
        &mut self,
        local: Instant,
        node: NodeId,
        command: &ClusterCommand,
    ) {
        if let ClusterCommand::Begin { permit, incarnation, nonce } = command {
            self.requested_at.entry((node, *incarnation, *permit, *nonce)).or_insert(local);
        }
    }

    /// Records that the first step is done, or not needed.
    fn record_first_step(&mut self, host: Host, daemon_run: u64, permit: PermitId) {
        self.moving.insert((host, daemon_run, permit));
    }
}

/// Returns when this run of the daemon sent its last request under `permit` whose `Begin` is
/// committed.
fn last_echoed_request(
    checker: &InvariantChecker,
    machine: &SimulatedHost,
    now: Instant,
    permit: PermitId,
) -> Option<Instant> {
    let open =
        checker.newest.permits().contains_key(&permit) || checker.overridden.contains(&permit);
    let incarnation = machine.daemon.as_ref()?.agent().report(machine.local_time(now)).incarnation;
    let begun = checker.begun.get(&permit).filter(|_| open)?;
    let own = begun.iter().filter(|begin| begin.0 == machine.config.node && begin.1 == incarnation);
    let asked = |begin: &(NodeId, Incarnation, Nonce)| {
        checker.steps.requested_at.get(&(begin.0, begin.1, permit, begin.2))
    };
    own.filter_map(asked).max().copied()
}

/// Checks a journal that `host` writes, and in which it begins under `permit`.
pub(super) fn check_journal_write(
    checker: &mut InvariantChecker,
    machine: &SimulatedHost,
    now: Instant,
    host: Host,
    permit: PermitId,
) -> Result<(), String> {
    let key = (host, machine.daemon_run, permit);
    let local = machine.local_time(now);
    let echoed = last_echoed_request(checker, machine, now, permit);
    if let Some(asked) = echoed.filter(|asked| local.since(*asked) <= REQUEST_AGE_MAX) {
        checker.steps.begun.insert(key, asked);
        let step = checker.newest.permits().get(&permit).and_then(Permit::step);
        if machine.service.release() == step.map(|step| step.release) {
            checker.steps.record_first_step(host, machine.daemon_run, permit);
        }
        return Ok(());
    }
    if checker.steps.begun.contains_key(&key) {
        return Ok(()); // the journal records a later step
    }
    let age = echoed.map(|asked| local.since(asked));
    Err(format!(
        "rule Two steps: host {host} begins under permit {permit}, and what it has asked for and \
         is committed, if anything, is this old: {age:?}"
    ))
}

/// Checks an action that the agent of `host` is about to take.
pub(super) fn check(
    checker: &mut InvariantChecker,
    machine: &SimulatedHost,
    now: Instant,
    host: Host,
    action: &ServiceAction,
) -> Result<(), String> {
    let Some(daemon) = &machine.daemon else { return Ok(()) };
    let node = machine.config.node;
    let starts = matches!(action, ServiceAction::Start { .. });
    if !starts && !machine.service.is_disruptive(action) {
        return Ok(());
    }
    // Use the permit as the holder knows it, as it may have been overridden meanwhile.
    let permit = super::site::service_permit(daemon.cluster(), node).map(|permit| permit.id);
    let begun = permit.and_then(|permit| {
        let key = (host, machine.daemon_run, permit);
        Some((key, *checker.steps.begun.get(&key)?))
    });
    let refuse = |reason: &str| {
        if starts {
            return Ok(());
        }
        Err(format!("rule Two steps: host {host} does {action:?} under {permit:?}, and {reason}"))
    };
    let Some((key, asked)) = begun else {
        return refuse("no Begin that this incarnation has asked for is committed");
    };
    let local = machine.local_time(now);
    if !checker.steps.moving.contains(&key) && local.since(asked) > REQUEST_AGE_MAX {
        return refuse("its Begin is too old");
    }
    checker.steps.record_first_step(host, machine.daemon_run, key.2);
    let open = checker.newest.permits().contains_key(&key.2) || checker.overridden.contains(&key.2);
    if open { Ok(()) } else { refuse("that permit is closed") }
}
