//! Record of a run for its picture: the state of each host at each observation.

use core::time::Duration;
use std::collections::BTreeMap;

use baton_base::id::ReleaseId;
use baton_base::time::Instant;
use baton_rollout::cluster::permit::Permit;

use crate::engine::event::Host;
use crate::engine::world::World;
use crate::host::simulated_host::SimulatedHost;
use crate::invariants::cap;

/// State of a host at one observation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HostState {
    /// Release that the host serves.
    pub(crate) serves: Option<ReleaseId>,
    /// Whether the service is down because its agent took it down.
    pub(crate) taken: bool,
    pub(crate) daemon: DaemonState,
    pub(crate) permit: PermitState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DaemonState {
    Up,
    Leads,
    StandsStill,
    Down,
    Lost,
}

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
    /// Number of open permits and the cap, at each change.
    pub(crate) cap: Vec<(Duration, usize, u32)>,
    /// Number of hosts on which each release is staged, at each change.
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
        let cluster = world.checker.newest();
        let open = cap::open_permits(cluster);
        let cap = (open, world.checker.limit());
        if self.cap.last().is_none_or(|(_, open, limit)| (*open, *limit) != cap) {
            self.cap.push((now, cap.0, cap.1));
        }
        for release in world.catalog.keys() {
            let staged =
                world.hosts.iter().filter(|machine| machine.store.is_sealed(*release)).count();
            let steps = self.spread.entry(*release).or_default();
            if steps.last().is_none_or(|(_, last)| *last != staged) {
                steps.push((now, staged));
            }
        }
    }

    pub(crate) fn fault(&mut self, now: Instant, text: &str) {
        self.faults.push((now.since(Instant::ZERO), text.to_owned()));
    }
}

fn host_state(world: &World, host: Host) -> HostState {
    let machine = &world.hosts[host];
    let permit = world.checker.newest().permit_of(machine.config.node);
    let permit = match permit.map(Permit::has_begun) {
        None => PermitState::None,
        Some(false) => PermitState::Granted,
        Some(true) => PermitState::Begun,
    };
    let serves = machine.service.release().filter(|_| machine.service.serves());
    HostState { serves, taken: machine.service.taken_down, daemon: daemon_state(machine), permit }
}

fn daemon_state(machine: &SimulatedHost) -> DaemonState {
    match &machine.daemon {
        _ if machine.lost => DaemonState::Lost,
        None => DaemonState::Down,
        Some(_) if machine.suspended.is_some() => DaemonState::StandsStill,
        Some(daemon) if daemon.is_leader() => DaemonState::Leads,
        Some(_) => DaemonState::Up,
    }
}
