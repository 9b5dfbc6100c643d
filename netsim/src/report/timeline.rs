//! Record of a run for its picture: the state of each host at each observation.

use core::time::Duration;
use std::collections::BTreeMap;

use baton_base::id::ReleaseId;
use baton_base::time::Instant;
use baton_rollout::permit::state::Permit;

use crate::engine::event::Host;
use crate::engine::world::World;
use crate::host::simulated_host::SimulatedHost;
use crate::invariants::cap;

/// State of a host at one observation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HostState {
    /// Release that the host serves.
    pub(crate) served_release: Option<ReleaseId>,
    /// Whether the service is down because its agent took it down.
    pub(crate) is_taken_down: bool,
    pub(crate) daemon: DaemonState,
    pub(crate) permit: PermitState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DaemonState {
    Up,
    Leads,
    /// The daemon is suspended.
    StandsStill,
    Down,
    Lost,
}

/// State of the host's permit, which is the leader's permission to take its service down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PermitState {
    None,
    Granted,
    Begun,
}

/// State of a host from one moment on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Span {
    pub(crate) since: Duration,
    pub(crate) state: HostState,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Timeline {
    pub(crate) hosts: Vec<Vec<Span>>,
    /// Time, number of open permits, and the cap that limits them, at each change.
    pub(crate) permit_counts: Vec<(Duration, usize, u32)>,
    /// Number of hosts that have each release complete on their disk, at each change.
    pub(crate) spread: BTreeMap<ReleaseId, Vec<(Duration, usize)>>,
    pub(crate) faults: Vec<(Duration, String)>,
    pub(crate) end: Duration,
}

impl Timeline {
    pub(crate) fn sample(&mut self, world: &World) {
        let now = world.now.since(Instant::ZERO);
        self.end = now;
        self.hosts.resize(world.hosts.len(), Vec::new());
        for (host, spans) in (0..).zip(&mut self.hosts) {
            let state = host_state(world, host);
            if spans.last().is_none_or(|last| last.state != state) {
                spans.push(Span { since: now, state });
            }
        }
        let cluster = world.checker.newest_state();
        let open_count = cap::open_permits(cluster);
        let counts = (open_count, world.checker.current_cap());
        if self.permit_counts.last().is_none_or(|(_, open, limit)| (*open, *limit) != counts) {
            self.permit_counts.push((now, counts.0, counts.1));
        }
        for release in world.catalog.keys() {
            let host_count =
                world.hosts.iter().filter(|machine| machine.store.is_sealed(*release)).count();
            let steps = self.spread.entry(*release).or_default();
            if steps.last().is_none_or(|(_, last_count)| *last_count != host_count) {
                steps.push((now, host_count));
            }
        }
    }

    pub(crate) fn record_fault(&mut self, now: Instant, text: &str) {
        self.faults.push((now.since(Instant::ZERO), text.to_owned()));
    }
}

fn host_state(world: &World, host: Host) -> HostState {
    let machine = &world.hosts[host];
    let permit = world.checker.newest_state().permit_of(machine.config.node);
    let permit = match permit.map(Permit::has_begun) {
        None => PermitState::None,
        Some(false) => PermitState::Granted,
        Some(true) => PermitState::Begun,
    };
    let served_release = machine.service.release().filter(|_| machine.service.serves());
    HostState {
        served_release,
        is_taken_down: machine.service.taken_down,
        daemon: daemon_state(machine),
        permit,
    }
}

fn daemon_state(machine: &SimulatedHost) -> DaemonState {
    match &machine.daemon {
        _ if machine.is_lost => DaemonState::Lost,
        None => DaemonState::Down,
        Some(_) if machine.suspended.is_some() => DaemonState::StandsStill,
        Some(daemon) if daemon.is_leader() => DaemonState::Leads,
        Some(_) => DaemonState::Up,
    }
}
