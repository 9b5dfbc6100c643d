//! Events that concern a single daemon. Turning one into an input of the daemon changes little
//! else, so large meshes can handle them in parallel.

use core::time::Duration;

use baton_agent::releases::StoreEvent;
use baton_agent::service::ServiceEvent;
use baton_base::disk::WriteToken;
use baton_base::id::NodeId;
use baton_base::slot::Slot;
use baton_mesh::chunk::ChunkSet;
use baton_mesh::swarm::{ObjectId, TransferEvent};
use baton_protocol::node::Input;
use baton_rollout::worker::state::WorkerLimits;
use baton_traffic::balancer::local::BalancerEvent;
use baton_traffic::visit::real_site::SiteVisitResult;

use crate::engine::event::{Event, Host};
use crate::engine::outputs::confirms_early;
use crate::engine::world::World;
use crate::faults::disks::DiskDefect;
use crate::network::bulk::Transfer;
use crate::network::link::ConnId;
use crate::run::mesh::{group, site};

/// Event for a single daemon. `daemon_run` identifies one start of the daemon: the event is ignored
/// if the daemon has crashed or restarted since.
#[derive(Clone, Debug)]
pub(crate) enum DaemonEvent {
    /// The search for a twin, which is another daemon with the same key, has found none.
    NoTwin {
        daemon_run: u64,
    },
    /// The server has finished cleaning up after the group that it has left.
    Cleared {
        daemon_run: u64,
    },
    /// The workers that `limits` does not allow have stopped.
    WorkersLimited {
        daemon_run: u64,
        limits: WorkerLimits,
    },
    Wake {
        daemon_run: u64,
    },
    /// The daemon gets the time of its wall clock.
    Clock {
        daemon_run: u64,
    },
    /// The next frame in one direction of a connection is due.
    Deliver {
        conn: ConnId,
        from: Host,
    },
    /// The oldest pending batch is synced.
    Synced {
        daemon_run: u64,
    },
    /// A broken disk has not taken a batch.
    WriteRefused {
        daemon_run: u64,
        defect: DiskDefect,
    },
    /// A batch is reported as synced although it is not. Only mutants (deliberate bugs) cause this.
    FalselySynced {
        daemon_run: u64,
        token: WriteToken,
    },
    /// The store reports an event.
    Store {
        daemon_run: u64,
        event: Box<StoreEvent>,
    },
    /// A chunk was sent completely.
    Uploaded {
        to: Host,
        transfer: Transfer,
    },
    UploadFailed {
        to: NodeId,
        object: ObjectId,
        chunks: ChunkSet,
    },
    ChunkArrived {
        from: Host,
        transfer: Transfer,
    },
    /// A received chunk has been written to disk.
    ChunkWritten {
        daemon_run: u64,
        from: NodeId,
        transfer: Transfer,
    },
    /// The runtime reports an event of the service.
    Service {
        daemon_run: u64,
        slot: Slot,
        event: ServiceEvent,
    },
    /// A visit of the real site (baton's own test requests through the balancer) has ended.
    SiteVisited {
        daemon_run: u64,
        visit: Box<SiteVisitResult>,
    },
    /// The runtime reports an event of the static site, which is a second group on the same hosts.
    Site {
        daemon_run: u64,
        event: ServiceEvent,
    },
}

impl World {
    /// Converts an event into an input for the daemon of `host`. Returns `None` if the daemon is
    /// dead or the event is outdated.
    pub(crate) fn daemon_input(&mut self, host: Host, daemon_event: DaemonEvent) -> Option<Input> {
        match daemon_event {
            DaemonEvent::Wake { daemon_run } => {
                self.take_wake_up(host, daemon_run).then_some(Input::Timeout)
            }
            DaemonEvent::Clock { daemon_run } => self.tick_wall_clock(host, daemon_run),
            DaemonEvent::Deliver { conn, from } => self.next_frame(conn, from, host),
            DaemonEvent::Synced { daemon_run } => self.finish_sync(host, daemon_run),
            DaemonEvent::WriteRefused { daemon_run, defect } => defect.response().filter(|_| {
                self.is_current_run(host, daemon_run) && self.hosts[host].held_batches > 0
            }),
            DaemonEvent::FalselySynced { daemon_run, token } => {
                self.is_current_run(host, daemon_run).then_some(Input::Persisted(token))
            }
            DaemonEvent::Store { daemon_run, event } => {
                self.is_current_run(host, daemon_run).then_some(Input::Store(*event))
            }
            DaemonEvent::Uploaded { to, transfer } => Some(self.finish_upload(host, to, transfer)),
            DaemonEvent::UploadFailed { to, object, chunks } => {
                Some(Input::Transfer(TransferEvent::UploadFailed { to, object, chunks }))
            }
            DaemonEvent::ChunkArrived { from, transfer } => {
                self.receive_chunk(from, host, transfer)
            }
            DaemonEvent::ChunkWritten { daemon_run, from, transfer } => {
                self.write_chunk(host, daemon_run, from, transfer)
            }
            DaemonEvent::SiteVisited { daemon_run, visit } => self
                .is_current_run(host, daemon_run)
                .then(|| Input::Balancer(group(), BalancerEvent::Visited(*visit))),
            // The service keeps running, like a unit that baton has only adopted. The daemon then
            // restarts without the group.
            DaemonEvent::Cleared { daemon_run } => {
                self.is_current_run(host, daemon_run).then(|| {
                    Input::Cleared(
                        group(),
                        baton_agent::removed_groups::ServiceRemains::AdoptedUnit,
                    )
                })
            }
            DaemonEvent::WorkersLimited { daemon_run, limits: order } => self
                .is_current_run(host, daemon_run)
                .then(|| self.workers_limited(host, order))
                .flatten(),
            DaemonEvent::NoTwin { daemon_run } => self
                .is_current_run(host, daemon_run)
                .then_some(Input::TwinSearchDone { is_found: false }),
            DaemonEvent::Site { daemon_run, event } => self
                .is_current_run(host, daemon_run)
                .then(|| Input::Service(Slot::First.with_name(&site()), event)),
            DaemonEvent::Service { daemon_run, slot, event } => {
                if let ServiceEvent::AssetsShared(release, _) = event {
                    self.hosts[host].assets.insert(release);
                }
                self.is_current_run(host, daemon_run)
                    .then(|| Input::Service(slot.with_name(&group()), event))
            }
        }
    }

    fn is_current_run(&self, host: Host, daemon_run: u64) -> bool {
        self.hosts[host].daemon_run == daemon_run
    }

    /// Returns whether the wake-up of the daemon of `host` is due now, and clears it if so.
    fn take_wake_up(&mut self, host: Host, daemon_run: u64) -> bool {
        let machine = &mut self.hosts[host];
        let is_due = machine.daemon_run == daemon_run && machine.wake_at == Some(self.now);
        if is_due {
            machine.wake_at = None;
            self.trace.record_step(self.now, 1, &[host as u8]);
        }
        is_due
    }

    fn tick_wall_clock(&mut self, host: Host, daemon_run: u64) -> Option<Input> {
        if !self.is_current_run(host, daemon_run) || self.hosts[host].daemon.is_none() {
            return None;
        }
        self.renew_token_if_stranded(host);
        // Renewing the token restarts the daemon.
        if !self.is_current_run(host, daemon_run) {
            return None;
        }
        self.schedule_in(
            Duration::from_secs(1),
            Event::Daemon(host, DaemonEvent::Clock { daemon_run }),
        );
        Some(Input::WallClock(self.wall_clock(host)))
    }

    fn finish_sync(&mut self, host: Host, daemon_run: u64) -> Option<Input> {
        if !self.is_current_run(host, daemon_run) {
            return None;
        }
        let batch = self.hosts[host].disk.sync()?;
        (!confirms_early()).then_some(Input::Persisted(batch.token))
    }
}
