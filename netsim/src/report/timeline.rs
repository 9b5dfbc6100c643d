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
pub(crate) struct Stand {
    /// Release that the host serves.
    pub(crate) serves: Option<ReleaseId>,
    /// Whether the service is down because its agent took it out of action.
    pub(crate) taken: bool,
    pub(crate) daemon: Daemon,
    pub(crate) permit: Held,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Daemon {
    Up,
    Leads,
    StandsStill,
    Down,
    Lost,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Held {
    None,
    Granted,
    Begun,
}

/// State of a host from one moment on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Span {
    pub(crate) since: Duration,
    pub(crate) stand: Stand,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Timeline {
    pub(crate) hosts: Vec<Vec<Span>>,
    /// |D| and k, at each change.
    pub(crate) cap: Vec<(Duration, usize, u32)>,
    /// Number of hosts on which each release is staged, at each change.
    pub(crate) spread: BTreeMap<ReleaseId, Vec<(Duration, usize)>>,
    pub(crate) faults: Vec<(Duration, String)>,
    pub(crate) end: Duration,
}

impl Timeline {
    pub(crate) fn look(&mut self, world: &World) {
        let now = world.now.since(Instant::ZERO);
        self.end = now;
        self.hosts.resize(world.hosts.len(), Vec::new());
        for (host, spans) in (0..).zip(&mut self.hosts) {
            let stand = stand(world, host);
            if spans.last().is_none_or(|last| last.stand != stand) {
                spans.push(Span { since: now, stand });
            }
        }
        let cluster = world.judge.newest();
        let open = cap::open(cluster);
        let cap = (open, world.judge.limit());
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

fn stand(world: &World, host: Host) -> Stand {
    let machine = &world.hosts[host];
    let permit = world.judge.newest().permit_of(machine.config.node);
    let permit = match permit.map(Permit::has_begun) {
        None => Held::None,
        Some(false) => Held::Granted,
        Some(true) => Held::Begun,
    };
    let serves = machine.service.release().filter(|_| machine.service.serves());
    Stand { serves, taken: machine.service.taken, daemon: daemon(machine), permit }
}

fn daemon(machine: &SimulatedHost) -> Daemon {
    match &machine.daemon {
        _ if machine.lost => Daemon::Lost,
        None => Daemon::Down,
        Some(_) if machine.stopped.is_some() => Daemon::StandsStill,
        Some(daemon) if daemon.is_leader() => Daemon::Leads,
        Some(_) => Daemon::Up,
    }
}
