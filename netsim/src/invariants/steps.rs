//! Rule Two steps: a holder moves only on the echo of its own request, which is the committed `Begin`. The request must
//! be from the same run of the daemon and recent by its own clock, and the permit still open.
//!
//! The holder accepts the echo when it records that it has begun. The first step must be in time too.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use baton_base::id::{Incarnation, NodeId, Nonce, PermitId};
use baton_base::time::Instant;
use baton_rollout::agent::controller::ServiceAction;
use baton_rollout::cluster::command::ClusterCommand;
use baton_rollout::cluster::permit::Permit;

use super::Judge;
use crate::engine::event::Host;
use crate::host::simulated_host::SimulatedHost;

/// Maximum age of a request when its holder moves.
const ECHO_MAX: Duration = Duration::from_secs(5);

/// Host, run of its daemon, and permit under which it moves.
type Move = (Host, u64, PermitId);

/// Requests of holders to begin, and the ones that they have acted on.
#[derive(Debug, Default)]
pub(super) struct Steps {
    /// Time at which each request was first sent, by its holder's clock.
    asked: BTreeMap<(NodeId, Incarnation, PermitId, Nonce), Instant>,
    /// Time of the request whose echo was accepted last.
    begun: BTreeMap<Move, Instant>,
    /// Moves whose first step is done. The following steps have no time limit.
    moving: BTreeSet<Move>,
}

impl Steps {
    pub(super) fn asked(&mut self, local: Instant, node: NodeId, command: &ClusterCommand) {
        if let ClusterCommand::Begin { permit, incarnation, nonce } = command {
            self.asked.entry((node, *incarnation, *permit, *nonce)).or_insert(local);
        }
    }

    /// Records that the first step is done, or not needed.
    fn moves(&mut self, host: Host, daemon_run: u64, permit: PermitId) {
        self.moving.insert((host, daemon_run, permit));
    }
}

/// Returns when this run of the daemon sent its last request under `permit` whose `Begin` is committed.
fn echoed(
    judge: &Judge,
    machine: &SimulatedHost,
    now: Instant,
    permit: PermitId,
) -> Option<Instant> {
    let open = judge.newest.permits().contains_key(&permit) || judge.overridden.contains(&permit);
    let incarnation = machine.daemon.as_ref()?.agent().report(machine.local(now)).incarnation;
    let begun = judge.begun.get(&permit).filter(|_| open)?;
    let own = begun.iter().filter(|it| it.0 == machine.config.node && it.1 == incarnation);
    let asked =
        |it: &(NodeId, Incarnation, Nonce)| judge.steps.asked.get(&(it.0, it.1, permit, it.2));
    own.filter_map(asked).max().copied()
}

/// Checks a journal that `host` writes, and in which it begins under `permit`.
pub(super) fn written(
    judge: &mut Judge,
    machine: &SimulatedHost,
    now: Instant,
    host: Host,
    permit: PermitId,
) -> Result<(), String> {
    let one = (host, machine.daemon_run, permit);
    let local = machine.local(now);
    let echoed = echoed(judge, machine, now, permit);
    if let Some(asked) = echoed.filter(|asked| local.since(*asked) <= ECHO_MAX) {
        judge.steps.begun.insert(one, asked);
        let step = judge.newest.permits().get(&permit).and_then(Permit::step);
        if machine.service.release() == step.map(|step| step.release) {
            judge.steps.moves(host, machine.daemon_run, permit);
        }
        return Ok(());
    }
    if judge.steps.begun.contains_key(&one) {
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
    judge: &mut Judge,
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
        let one = (host, machine.daemon_run, permit);
        Some((one, *judge.steps.begun.get(&one)?))
    });
    let refuse = |why: &str| {
        if starts {
            return Ok(());
        }
        Err(format!("rule Two steps: host {host} does {action:?} under {permit:?}, and {why}"))
    };
    let Some((one, asked)) = begun else {
        return refuse("no Begin that this incarnation has asked for is committed");
    };
    let local = machine.local(now);
    if !judge.steps.moving.contains(&one) && local.since(asked) > ECHO_MAX {
        return refuse("its Begin is too old");
    }
    judge.steps.moves(host, machine.daemon_run, one.2);
    let open = judge.newest.permits().contains_key(&one.2) || judge.overridden.contains(&one.2);
    if open { Ok(()) } else { refuse("that permit is closed") }
}
