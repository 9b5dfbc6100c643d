//! Invariant: a server that holds a permit takes its service down ("moves") only after it has asked
//! to begin and has seen the echo, which is its own `Begin` committed in the log (rule Two steps).
//! The request must come from the same run of the daemon and be recent by the holder's clock, and
//! the permit must still be open.
//!
//! The holder accepts the echo when its journal records that it has begun. Its first action on the
//! service must be in time too.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use baton_agent::controller::ServiceAction;
use baton_base::id::{Incarnation, NodeId, Nonce, PermitId};
use baton_base::time::Instant;
use baton_rollout::log::command::ClusterCommand;
use baton_rollout::permit::state::Permit;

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
    accepted_request_times: BTreeMap<MoveKey, Instant>,
    /// Moves whose first step is done. The following steps have no time limit.
    started_moves: BTreeSet<MoveKey>,
}

impl BeginRequests {
    pub(super) fn record_request(
        &mut self,
        local_now: Instant,
        node: NodeId,
        command: &ClusterCommand,
    ) {
        if let ClusterCommand::Begin { permit, incarnation, nonce } = command {
            self.requested_at.entry((node, *incarnation, *permit, *nonce)).or_insert(local_now);
        }
    }

    /// Records that the first step is done, or not needed.
    fn record_first_step(&mut self, host: Host, daemon_run: u64, permit: PermitId) {
        self.started_moves.insert((host, daemon_run, permit));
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
    let is_open = checker.newest_state.permits().contains_key(&permit)
        || checker.overridden_permits.contains(&permit);
    let incarnation = machine.daemon.as_ref()?.agent().report(machine.local_time(now)).incarnation;
    let committed_begins = checker.committed_begins.get(&permit).filter(|_| is_open)?;
    let own_begins = committed_begins
        .iter()
        .filter(|begin| begin.0 == machine.config.node && begin.1 == incarnation);
    let request_time = |begin: &(NodeId, Incarnation, Nonce)| {
        checker.begin_requests.requested_at.get(&(begin.0, begin.1, permit, begin.2))
    };
    own_begins.filter_map(request_time).max().copied()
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
    let local_now = machine.local_time(now);
    let echoed_request_at = last_echoed_request(checker, machine, now, permit);
    if let Some(requested_at) =
        echoed_request_at.filter(|time| local_now.since(*time) <= REQUEST_AGE_MAX)
    {
        checker.begin_requests.accepted_request_times.insert(key, requested_at);
        let step = checker.newest_state.permits().get(&permit).and_then(Permit::step);
        if machine.service.release() == step.map(|step| step.release) {
            checker.begin_requests.record_first_step(host, machine.daemon_run, permit);
        }
        return Ok(());
    }
    if checker.begin_requests.accepted_request_times.contains_key(&key) {
        return Ok(()); // the journal records a later step
    }
    let age = echoed_request_at.map(|time| local_now.since(time));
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
    let is_start = matches!(action, ServiceAction::Start { .. });
    if !is_start && !machine.service.is_disruptive(action) {
        return Ok(());
    }
    // Use the permit as the holder knows it, as it may have been overridden meanwhile.
    let permit = super::site::service_permit(daemon.cluster(), node).map(|permit| permit.id);
    let accepted_request = permit.and_then(|permit| {
        let key = (host, machine.daemon_run, permit);
        Some((key, *checker.begin_requests.accepted_request_times.get(&key)?))
    });
    // A start takes nothing down, so it never violates the rule.
    let violation = |reason: &str| {
        if is_start {
            return Ok(());
        }
        Err(format!("rule Two steps: host {host} does {action:?} under {permit:?}, and {reason}"))
    };
    let Some((key, requested_at)) = accepted_request else {
        return violation("no Begin that this incarnation has asked for is committed");
    };
    let local_now = machine.local_time(now);
    if !checker.begin_requests.started_moves.contains(&key)
        && local_now.since(requested_at) > REQUEST_AGE_MAX
    {
        return violation("its Begin is too old");
    }
    checker.begin_requests.record_first_step(host, machine.daemon_run, key.2);
    let is_open = checker.newest_state.permits().contains_key(&key.2)
        || checker.overridden_permits.contains(&key.2);
    if is_open { Ok(()) } else { violation("that permit is closed") }
}
