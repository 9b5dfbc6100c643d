//! Faults that the soak test injects in the middle of a rollout.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::mesh::TestMesh;
use crate::prober::{PortChange, probe};
use crate::processes::{NodeProcess, ProcessRole};

/// Kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum SoakFault {
    /// Kills the daemon of a node that holds a permit.
    KillHolder,
    /// Kills the daemon of the node that leads.
    KillCoordinator,
    /// Kills the daemon of any node.
    KillDaemon,
    /// Kills the shim of any node.
    KillShim,
    /// Kills the service of any node.
    KillService,
    /// Stops the daemon of any node for a while.
    Freeze,
}

pub const ALL_FAULTS: [SoakFault; 6] = [
    SoakFault::KillHolder,
    SoakFault::KillCoordinator,
    SoakFault::KillDaemon,
    SoakFault::KillShim,
    SoakFault::KillService,
    SoakFault::Freeze,
];

#[derive(Clone, Copy, Debug)]
pub struct InjectedFault {
    pub kind: SoakFault,
    /// Index of the node that was hit.
    pub victim: usize,
    /// Time of the fault.
    pub at: Instant,
    /// Whether the fault took down a service that was up. The mesh is not to blame for that.
    pub took_down: bool,
}

/// Injects a fault. After `pause`, restarts or resumes the daemon, which does not recover by
/// itself. `default_victim` is the node to hit if the kind of fault does not determine one.
///
/// The last node's daemon is frozen instead of killed. It must live through the whole soak test, so
/// that leaks become visible.
pub fn inject(
    mesh: &mut TestMesh,
    deed: SoakFault,
    default_victim: usize,
    pause: Duration,
) -> InjectedFault {
    let victim = match deed {
        SoakFault::KillHolder => holder(mesh).unwrap_or(default_victim),
        SoakFault::KillCoordinator => mesh.leader(),
        _ => default_victim,
    };
    let was_up = probe(mesh.nodes[victim].service_port).is_some();
    let at = Instant::now();
    let kill = |mesh: &TestMesh, part| {
        let of_part = mesh.processes(victim).into_iter().filter(|it| it.role == part);
        of_part.for_each(NodeProcess::kill);
    };
    match deed {
        SoakFault::KillShim => kill(mesh, ProcessRole::Shim),
        SoakFault::KillService => kill(mesh, ProcessRole::Service),
        SoakFault::KillHolder | SoakFault::KillCoordinator | SoakFault::KillDaemon
            if victim + 1 < mesh.nodes.len() =>
        {
            mesh.kill_daemon(victim);
            std::thread::sleep(pause);
            mesh.start_daemon(victim);
        }
        _ => {
            mesh.freeze(victim);
            std::thread::sleep(pause);
            mesh.thaw(victim);
        }
    }
    let took_down = was_up && matches!(deed, SoakFault::KillShim | SoakFault::KillService);
    InjectedFault { kind: deed, victim, at, took_down }
}

/// Returns a node that holds a permit now.
fn holder(mesh: &TestMesh) -> Option<usize> {
    let permits = mesh.json(0, "permit list")?;
    let name = permits.as_array()?.first()?["node"].as_str()?;
    mesh.nodes.iter().position(|node| node.name == name)
}

/// Time within which the mesh must notice a service that the soak test took down. Health reports
/// are valid for 3 s, and a node that began its restart earlier may take a while to drain and stop.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the maximum number of services that the mesh itself took down at once. A service that
/// the fault took down counts only if another one goes down after `DETECTION_TIMEOUT`.
pub fn max_down(changes: &[PortChange], injected: &InjectedFault) -> usize {
    let mut down = BTreeSet::new();
    let (mut most, mut expects_outage, mut excused) = (0, injected.took_down, false);
    for change in changes {
        // A probe that began before the fault may be the one that sees it.
        let of_victim = change.port == injected.victim && change.observed_at >= injected.at;
        if change.up {
            down.remove(&change.port);
            excused &= !of_victim;
            continue;
        }
        if of_victim && expects_outage {
            (expects_outage, excused) = (false, true);
        }
        down.insert(change.port);
        let is_known = !of_victim && change.at > injected.at + DETECTION_TIMEOUT;
        most = most.max(down.len() - usize::from(excused && !is_known));
    }
    most
}

#[cfg(test)]
mod tests {
    use super::*;

    fn max_down_with(took_down: bool, changes: &[(u64, usize, bool)]) -> usize {
        let begun = Instant::now();
        let at = begun + Duration::from_secs(100);
        let injected = InjectedFault { kind: SoakFault::KillService, victim: 0, at, took_down };
        let change = |(after, port, up): &(u64, usize, bool)| PortChange {
            at: begun + Duration::from_secs(*after),
            observed_at: begun + Duration::from_secs(*after),
            port: *port,
            up: *up,
        };
        max_down(&changes.iter().map(change).collect::<Vec<_>>(), &injected)
    }

    #[test]
    fn injected_outage_counts_after_detection_timeout() {
        let soon = [(101, 0, false), (102, 1, false)];
        assert_eq!((max_down_with(true, &soon), max_down_with(false, &soon)), (1, 2));
        assert_eq!(
            max_down_with(true, &[(101, 0, false), (120, 1, false)]),
            2,
            "one more goes down"
        );
        assert_eq!(max_down_with(true, &[(101, 0, false), (105, 0, true), (120, 1, false)]), 1);
        let again = [(101, 0, false), (105, 0, true), (106, 0, false), (107, 1, false)];
        assert_eq!(max_down_with(true, &again), 2, "the second time it is not the soak's doing");
        assert_eq!(max_down_with(true, &[(50, 0, false), (51, 1, false)]), 2, "before the deed");
    }

    #[test]
    fn outage_is_excused_only_if_its_probe_ended_after_the_fault() {
        let begun = Instant::now();
        let after = |millis| begun + Duration::from_millis(millis);
        let injected = InjectedFault {
            kind: SoakFault::KillService,
            victim: 0,
            at: after(100),
            took_down: true,
        };
        let most = |seen| {
            let victim = PortChange { at: after(90), observed_at: after(seen), port: 0, up: false };
            let other = PortChange { at: after(200), observed_at: after(200), port: 1, up: false };
            max_down(&[victim, other], &injected)
        };
        assert_eq!((most(110), most(99)), (1, 2));
    }
}
