//! Disks that hang or fail until an admin repairs them, and states that a start finds damaged.
//!
//! A broken disk has no end in the fault plan, so the time limits of a run apply while it lasts.
//! That is the invariant of the rule Step aside: rollouts end, or name the disk that they wait for.

use core::time::Duration;

use baton_base::disk::DiskKey;
use baton_protocol::node::{Input, Node};
use baton_rollout::health::report::WriteFault;
use baton_rollout::rollout::state::RolloutPhase;
use serde::Deserialize;

use crate::engine::daemon_events::DaemonEvent;
use crate::engine::event::{Event, Host};
use crate::engine::world::World;
use crate::host::disk::Disk;
use crate::run::mesh::group;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum DiskDefect {
    /// Writes never end.
    Hangs,
    /// Writes end with an error.
    Fails,
}

impl DiskDefect {
    /// Returns what the daemon hears of a write.
    pub(crate) fn response(self) -> Option<Input> {
        (self == Self::Fails).then(|| Input::WriteFailed(WriteFault::Fails("I/O error".to_owned())))
    }
}

impl World {
    pub(crate) fn break_disk(&mut self, host: Host, defect: DiskDefect) -> bool {
        let machine = &mut self.hosts[host];
        !machine.is_lost && machine.disk_defect.replace(defect).is_none()
    }

    /// Plays the admin, who repairs a disk only if the mesh cannot go on without it, or once all
    /// rollouts are over.
    pub(crate) fn repair_disks(&mut self, are_rollouts_over: bool) {
        for host in 0..self.hosts.len() {
            if self.hosts[host].disk_defect.is_none() {
                continue;
            }
            if are_rollouts_over || self.is_needed_for_quorum(host) || self.awaits_disk(host) {
                self.note(&format!("the disk of host {host} is repaired"));
                self.tally.record(match are_rollouts_over {
                    true => "rollouts end beside a broken disk",
                    false => "broken disk needs an admin",
                });
                let machine = &mut self.hosts[host];
                machine.disk_defect = None;
                let (daemon_run, held_batches) =
                    (machine.daemon_run, core::mem::take(&mut machine.held_batches));
                for _ in 0..held_batches {
                    let synced = DaemonEvent::Synced { daemon_run };
                    self.schedule_in(Duration::ZERO, Event::Daemon(host, synced));
                }
            }
        }
    }

    /// Returns whether the mesh says that it waits for the disk of `host`, and will not stop waiting.
    fn awaits_disk(&self, host: Host) -> bool {
        let (cluster, machine) = (self.checker.newest_state(), &self.hosts[host]);
        let rollout = cluster.groups().get(&group()).and_then(|it| it.active_rollout());
        let names_host = |reason: &str| {
            reason.contains(machine.config.name.as_str()) && !reason.contains("goes on without it")
        };
        cluster.permit_of(machine.config.node).is_some()
            || rollout.is_some_and(
                |it| matches!(&it.phase, RolloutPhase::Blocked { reason, .. } if names_host(reason)),
            )
    }

    /// Restarts a daemon that finds its state damaged. It keeps only the list of the voters, and
    /// its incarnation unless it was too quick to record that.
    pub(crate) fn damage_state(&mut self, host: Host) -> bool {
        let Some(contacts) = self.hosts[host].daemon.as_ref().map(Node::voter_contacts) else {
            return false;
        };
        if self.is_needed_for_quorum(host) {
            return false;
        }
        self.crash(host);
        let machine = &mut self.hosts[host];
        let voters = self.checker.newest_state().voters().all();
        self.lost_voters
            .extend(voters.filter(|(_, node)| *node == machine.config.node).map(|(id, _)| id));
        let mut kept = machine.disk.contents().clone();
        let keeps_incarnation = self.rng.chance(3, 4);
        kept.retain(|key, _| keeps_incarnation && *key == DiskKey::Incarnation);
        (machine.disk, machine.is_founder, machine.has_restored_disk) =
            (Disk::default(), false, true);
        machine.disk.preload(kept);
        if contacts.voters.as_of > machine.config.token_voters.as_of {
            machine.config.token_voters = contacts.voters;
            let addresses = contacts.addresses.iter().filter_map(|it| it.parse().ok());
            machine.config.bootstrap_addresses.splice(..0, addresses);
        }
        self.start(host);
        true
    }
}
