//! Applies faults to the simulated world, and counts which of them had an effect.

use core::time::Duration;

use baton_base::collect::CollectTree as _;
use baton_base::disk::DiskKey;
use baton_base::id::NodeName;
use baton_base::level::Level;
use baton_base::slot::Slot;
use baton_document::policy::cap::Cap;
use baton_protocol::node::Operation;
use baton_rollout::maintenance::state::MaintenanceKind;
use baton_rollout::rollout::state::{RollbackLimits, RolloutDirection};

use crate::engine::event::{Event, Host, ProcessStep};
use crate::engine::world::World;
use crate::faults::fault::{FLAP_INTERVAL, Fault, RESTORED};
use crate::faults::timed_effects::TimedEffect;
use crate::host::disk::Disk;
use crate::host::service::PortOwner;
use crate::host::simulated_host::SYNC_MILLIS;
use crate::network::bulk::LINK_BYTES_PER_MS;
use crate::report::tally::count;
use crate::run::maintenance::LEAVE;
use crate::run::mesh::group;
use crate::run::operators::deployment;
use crate::run::shape::policy_with_cap;

enum FaultOutcome {
    /// The fault changed something, or a daemon received the operator command.
    Applied,
    /// The target was gone, or already in the intended state.
    NoEffect,
    /// The fault takes effect later, and is counted then.
    Deferred,
}

impl From<bool> for FaultOutcome {
    fn from(had_effect: bool) -> Self {
        if had_effect { Self::Applied } else { Self::NoEffect }
    }
}

impl World {
    pub(crate) fn inject_fault(&mut self, fault: Fault) {
        let (kind, text) = (fault.kind(), describe(&fault));
        self.note(&format!("FAULT {text}"));
        match self.apply_fault(fault) {
            FaultOutcome::Applied => self.count_fault(kind, &text, true),
            FaultOutcome::NoEffect => self.count_fault(kind, &text, false),
            FaultOutcome::Deferred => {}
        }
    }

    /// Counts a fault once it is known whether it has an effect.
    fn count_fault(&mut self, kind: &'static str, text: &str, had_effect: bool) {
        if !had_effect {
            self.note("in vain");
            return count(&mut self.tally.faults_without_effect, kind);
        }
        count(&mut self.tally.faults, kind);
        if let Some(timeline) = &mut self.timeline {
            timeline.record_fault(self.now, text);
        }
    }

    fn apply_fault(&mut self, fault: Fault) -> FaultOutcome {
        match fault {
            Fault::Crash { host, wait } => self.crash_for(host, wait).into(),
            Fault::CrashLeader { wait } => {
                self.leader().is_some_and(|host| self.crash_for(host, wait)).into()
            }
            Fault::CrashHolder { wait } => {
                self.random_holder().is_some_and(|host| self.crash_for(host, wait)).into()
            }
            Fault::PowerCut { hosts, wait } => self.power_cut(&hosts, wait).into(),
            Fault::Away { host, wait } => self.power_off(host, wait).into(),
            Fault::ShutDown { host, wait } => self.shut_down(host, wait).into(),
            Fault::CrashFollower { host, wait } => self.crash_follower(host, wait).into(),
            Fault::Pause { host, wait } => self.pause(host, wait).into(),
            Fault::Lose { host } => self.lose(host).into(),
            Fault::LoseHolder => self.random_holder().is_some_and(|host| self.lose(host)).into(),
            Fault::Wipe { host, wait } => self.wipe(host, wait).into(),
            Fault::Move { host } => self.readdress(host).into(),
            Fault::MoveAll => {
                ((0..self.hosts.len()).filter(|it| self.readdress(*it)).count() > 0).into()
            }
            Fault::Leave { host } => {
                let (work, admin, kind) = (LEAVE.to_owned(), admin_name(), MaintenanceKind::Work);
                self.send_operator_request(
                    host,
                    Operation::Maintain { node: None, work, person: admin, reboots: false, kind },
                    0,
                );
                self.is_member(host).into()
            }
            Fault::Restore { host, age } => {
                let disk = Box::new(self.hosts[host].disk.durable_copy());
                self.schedule_in(age, Event::Restore { host, disk });
                FaultOutcome::Deferred
            }
            Fault::RestoreNonVoter { age } => {
                let can_restore = |host: &Host| self.may_restore(*host, &self.hosts[*host].disk);
                let host = (0..self.hosts.len()).find(can_restore);
                host.map_or(FaultOutcome::NoEffect, |host| {
                    self.apply_fault(Fault::Restore { host, age })
                })
            }
            Fault::Sleep { host, by } => self.sleep(host, by).into(),
            Fault::WallClock { host, by_seconds, wait } => {
                self.set_clock(host, by_seconds, wait).into()
            }
            Fault::LeaderClock { by_seconds, wait } => {
                self.leader().is_some_and(|host| self.set_clock(host, by_seconds, wait)).into()
            }
            Fault::Partition { ways, wait } => self.partition_for(&ways, wait).into(),
            Fault::CutOff { host, others, wait } => {
                let directions = self.directions_to_isolate(host, others);
                self.partition_for(&directions, wait).into()
            }
            Fault::Clog { ways, wait } => self.clog(ways, wait).into(),
            Fault::Breaks { count } => self.cut_random_connections(count).into(),
            Fault::Loss { host, permille, wait } => {
                self.net.set_loss(host, permille);
                self.bulk.set_loss(host, permille);
                self.advance_transfers();
                self.degrade_for(host, TimedEffect::PacketLoss, wait)
            }
            Fault::Thin { host, bytes_per_ms, wait } => {
                self.bulk.set_link(host, bytes_per_ms);
                self.advance_transfers();
                self.degrade_for(host, TimedEffect::SlowLink, wait)
            }
            Fault::Garble { host, permille, wait } => {
                self.hosts[host].garbled_permille = permille;
                self.degrade_for(host, TimedEffect::CorruptChunks, wait)
            }
            Fault::Maintenance { host, wait } => self.start_balancer_maintenance(host, wait).into(),
            Fault::SlowDisk { host, millis, wait } => {
                self.hosts[host].sync_millis = millis;
                self.degrade_for(host, TimedEffect::SlowDisk, wait)
            }
            Fault::FullDisk { host, wait } => {
                self.hosts[host].is_disk_full = true;
                self.degrade_for(host, TimedEffect::FullDisk, wait)
            }
            Fault::BreakDisk { host, defect } => self.break_disk(host, defect).into(),
            Fault::BreakLeaderDisk { defect } => {
                self.leader().is_some_and(|host| self.break_disk(host, defect)).into()
            }
            Fault::DamageState { host } => self.damage_state(host).into(),
            Fault::DamageLeaderState => {
                self.leader().is_some_and(|host| self.damage_state(host)).into()
            }
            Fault::Rot { host, count } => self.corrupt_stored_chunks(host, count).into(),
            Fault::ServiceDies { host } => self.kill_service(host).into(),
            Fault::ServiceIll { host, wait } => self.make_service_unready(host, wait).into(),
            Fault::PortTaken { host } => self
                .hosts
                .get_mut(host)
                .map(|simulated| simulated.service.port = PortOwner::TakenAtNextStart)
                .is_some()
                .into(),
            Fault::DatabaseDown { wait } => {
                self.stop_database(wait);
                true.into()
            }
            Fault::Burst { permille, wait } => {
                self.conditions.burst = (permille, self.now.after(wait));
                self.balancer.is_some().into()
            }
            Fault::Reload => self.balancer.as_mut().map(|it| it.reload()).is_some().into(),
            Fault::Hurry { count } => {
                let limits = RollbackLimits { max_unavailable: Some(count), allow_downtime: false };
                self.submit_to_random_host(Operation::LimitRollback {
                    group: group(),
                    limits,
                    person: admin_name(),
                })
                .into()
            }
            Fault::ServiceFlaps { host, times } => self.flap(host, times).into(),
            Fault::Lies { host, manner, wait } => self.start_lying(host, manner, wait).into(),
            Fault::Deploy { release } => self
                .submit_to_random_host(deployment(release, RolloutDirection::Forward, false))
                .into(),
            Fault::GoBack => {
                let group = self.checker.newest_state().groups().get(&group());
                let previous_release = group.and_then(|group| group.rollback_candidates().next());
                previous_release
                    .is_some_and(|release| {
                        self.submit_to_random_host(deployment(
                            release,
                            RolloutDirection::Back,
                            false,
                        ))
                    })
                    .into()
            }
            Fault::Repeat { allow_downtime } => {
                let group = self.checker.newest_state().groups().get(&group());
                let release = group.and_then(|group| Some(group.active_rollout()?.release));
                release
                    .is_some_and(|release| {
                        self.submit_to_random_host(deployment(
                            release,
                            RolloutDirection::Forward,
                            allow_downtime,
                        ))
                    })
                    .into()
            }
            Fault::Restart => {
                let (group, admin) = (group(), admin_name());
                self.submit_to_random_host(Operation::Restart { group, node: None, person: admin })
                    .into()
            }
            Fault::Steer { order } => {
                let group_state = self.checker.newest_state().groups().get(&group());
                let has_active_rollout =
                    group_state.is_some_and(|it| it.active_rollout().is_some());
                let (group, admin) = (group(), admin_name());
                (self.submit_to_random_host(Operation::Steer {
                    group,
                    operation: order,
                    person: admin,
                }) && has_active_rollout)
                    .into()
            }
            Fault::SteerOn { host, order } => {
                self.send_operator_request(
                    host,
                    Operation::Steer { group: group(), operation: order, person: admin_name() },
                    0,
                );
                true.into()
            }
            Fault::Cap { count } => {
                let change = policy_with_cap(Cap { count: Some(count), ..Cap::default() });
                self.submit_to_random_host(crate::run::operators::change_policy(
                    self,
                    &group(),
                    change,
                ))
                .into()
            }
            Fault::Remove { host } => {
                let (node, is_member) = (self.node_name(host), self.is_member(host));
                (self.submit_to_random_host(Operation::Remove { node, person: admin_name() })
                    && is_member)
                    .into()
            }
            Fault::Quarantine { host } => {
                let (node, is_member) = (self.node_name(host), self.is_member(host));
                let (group, admin) = (group(), admin_name());
                let operation =
                    Operation::Quarantine { group, node, is_quarantined: true, person: admin };
                (self.submit_to_random_host(operation) && is_member).into()
            }
            Fault::BalancerOff => {
                let node = self.shape.balancer.as_ref().map(|it| self.node_name(it.host));
                node.is_some_and(|node| {
                    self.submit_to_random_host(Operation::BalancerOff {
                        node,
                        person: admin_name(),
                    })
                })
                .into()
            }
            Fault::Override { host } => self.override_permit(host).into(),
            Fault::Upgrade { host } => self.install_daemon(host, Level::HIGHEST).into(),
            Fault::Downgrade { host } => self.install_daemon(host, Level::PREVIOUS).into(),
            Fault::RaiseLevel => {
                let can_rise = self.checker.newest_state().level() < Level::HIGHEST;
                let upgraded_host = self
                    .alive()
                    .into_iter()
                    .find(|host| self.hosts[*host].config.level == Level::HIGHEST);
                upgraded_host.inspect(|host| {
                    self.send_operator_request(
                        *host,
                        Operation::RaiseLevel { person: admin_name() },
                        0,
                    )
                });
                (can_rise && upgraded_host.is_some()).into()
            }
            Fault::Guard { host } => self.request_maintenance(host, MaintenanceKind::Work).into(),
            Fault::AskForUpgrade { host } => {
                self.request_maintenance(host, MaintenanceKind::Upgrade).into()
            }
            Fault::Reboot { host } => {
                let (work, admin) = ("reboot".to_owned(), admin_name());
                let operation = Operation::Maintain {
                    node: None,
                    work,
                    person: admin,
                    reboots: true,
                    kind: MaintenanceKind::Work,
                };
                self.send_operator_request(host, operation, 0);
                self.is_member(host).into()
            }
        }
    }

    /// Requests maintenance of a member. The description is the same for each `kind`, so it does
    /// not reveal the kind.
    fn request_maintenance(&mut self, host: Host, kind: MaintenanceKind) -> bool {
        let (node, is_member) = (Some(self.node_name(host)), self.is_member(host));
        let (work, admin) = ("patch".to_owned(), admin_name());
        self.submit_to_random_host(Operation::Maintain {
            node,
            work,
            person: admin,
            reboots: false,
            kind,
        }) && is_member
    }

    fn node_name(&self, host: Host) -> NodeName {
        self.hosts[host].config.name.clone()
    }

    fn is_member(&self, host: Host) -> bool {
        self.checker.newest_state().members().contains_key(&self.hosts[host].config.node)
    }

    /// Sends an operator command to a random daemon. Returns whether any daemon is running.
    fn submit_to_random_host(&mut self, operation: Operation) -> bool {
        let hosts = self.operator_hosts();
        let host = self.rng.pick(&hosts).copied();
        self.send_operator_request(host.unwrap_or_default(), operation, 0);
        host.is_some()
    }

    /// Returns the running hosts, except one whose key may only deploy.
    pub(crate) fn operator_hosts(&self) -> Vec<Host> {
        let key = |host: &Host| self.hosts[*host].config.operator.as_ref();
        let may_send_commands =
            |host: &Host| key(host).is_none_or(|key| !key.credential().rights.groups.is_empty());
        self.alive().into_iter().filter(may_send_commands).collect()
    }

    /// Overrides the permit of `host`, which is the leader's permission to take its service down.
    /// Few hosts hold a permit, so if `host` has none, this overrides a random one.
    fn override_permit(&mut self, host: Host) -> bool {
        let cluster = self.checker.newest_state();
        let host_permit = cluster.permit_of(self.hosts[host].config.node).map(|permit| permit.id);
        let all_permits: Vec<_> = cluster.permits().keys().copied().collect();
        let Some(permit) = host_permit.or_else(|| self.rng.pick(&all_permits).copied()) else {
            return false;
        };
        let (reason, admin) = ("tries".to_owned(), admin_name());
        self.submit_to_random_host(Operation::Override {
            permit,
            fenced: false,
            reason,
            person: admin,
        })
    }

    /// Schedules the end of an effect. Returns whether the daemon of `host` runs before then.
    fn degrade_for(&mut self, host: Host, effect: TimedEffect, wait: Duration) -> FaultOutcome {
        self.start_effect(host, effect, wait);
        self.is_up_within(host, wait).into()
    }

    /// Returns whether the daemon of `host` runs at some time within `wait`, as far as is known
    /// now.
    fn is_up_within(&self, host: Host, wait: Duration) -> bool {
        let machine = &self.hosts[host];
        !machine.is_lost && machine.effects.is_over(TimedEffect::Down, self.now.after(wait))
    }

    /// Blocks directions for a while. Returns whether any of them connects two running hosts.
    fn partition_for(&mut self, directions: &[(Host, Host)], wait: Duration) -> bool {
        self.partition(directions);
        self.schedule_in(wait, Event::Unblock { directions: directions.to_vec() });
        self.connects_running_hosts(directions, wait)
    }

    fn connects_running_hosts(&self, directions: &[(Host, Host)], wait: Duration) -> bool {
        let is_up = |host| self.is_up_within(host, wait);
        directions.iter().any(|(a, b)| is_up(*a) && is_up(*b))
    }

    /// Starts or extends a timed effect on `host`.
    pub(crate) fn start_effect(&mut self, host: Host, effect: TimedEffect, wait: Duration) {
        let until = self.hosts[host].effects.extend(effect, self.now.after(wait));
        self.schedule_at(until, Event::EffectEnds { host, effect });
    }

    /// Undoes a timed effect on `host`, unless it was extended meanwhile.
    pub(crate) fn end_effect(&mut self, host: Host, effect: TimedEffect) {
        if !self.hosts[host].effects.is_over(effect, self.now) {
            return;
        }
        match effect {
            TimedEffect::Down => self.start(host),
            TimedEffect::Suspended => self.resume(host),
            TimedEffect::PacketLoss => {
                self.net.set_loss(host, 0);
                self.bulk.set_loss(host, 0);
                self.advance_transfers();
            }
            TimedEffect::SlowLink => {
                self.bulk.set_link(host, LINK_BYTES_PER_MS);
                self.advance_transfers();
            }
            TimedEffect::CorruptChunks => self.hosts[host].garbled_permille = 0,
            TimedEffect::SlowDisk => self.hosts[host].sync_millis = SYNC_MILLIS,
            TimedEffect::FullDisk => self.hosts[host].is_disk_full = false,
            TimedEffect::Unready => {
                if let Some(process) = self.hosts[host].unready_process.take() {
                    self.service_step(host, process, ProcessStep::Ready);
                }
            }
            TimedEffect::Lie => self.hosts[host].liar = None,
        }
    }

    fn set_clock(&mut self, host: Host, by_seconds: i64, wait: Duration) -> bool {
        self.hosts[host].wall_clock_offset += by_seconds;
        self.schedule_in(wait, Event::CorrectClock { host, by_seconds });
        self.is_up_within(host, wait)
    }

    /// Kills one instance of a service. Returns whether it had a process.
    pub(crate) fn kill_service(&mut self, host: Host) -> bool {
        let slot = self.pick_victim_slot(host);
        self.kill_instance(host, slot)
    }

    /// Kills all instances of a service. Returns whether any had a process.
    pub(crate) fn kill_all_instances(&mut self, host: Host) -> bool {
        self.hosts[host].slots().filter(|slot| self.kill_instance(host, *slot)).count() > 0
    }

    /// Draws the instance that a fault hits.
    fn pick_victim_slot(&mut self, host: Host) -> Slot {
        let spare = &self.hosts[host].spare;
        if spare.release().is_some() && self.rng.chance(1, 2) {
            spare.slot
        } else {
            spare.slot.other()
        }
    }

    fn kill_instance(&mut self, host: Host, slot: Slot) -> bool {
        let service = self.hosts[host].instance(slot);
        let (process, had_process) = (service.process_number, service.release().is_some());
        self.service_step(host, process, ProcessStep::Dies);
        had_process
    }

    /// Makes a ready service not ready for a while. Returns whether it was ready, or already
    /// affected.
    fn make_service_unready(&mut self, host: Host, wait: Duration) -> bool {
        // The effect ends for one process only, so no second process may become unready meanwhile.
        let machine = &self.hosts[host];
        let unready_slot = machine
            .slots()
            .find(|slot| machine.unready_process == Some(machine.instance(*slot).process_number));
        let slot = unready_slot.unwrap_or_else(|| self.pick_victim_slot(host));
        let machine = &mut self.hosts[host];
        let (process, ready) =
            (machine.instance(slot).process_number, machine.instance(slot).is_ready());
        if ready {
            machine.effects.end(TimedEffect::Unready);
            machine.unready_process = Some(process);
        } else if machine.unready_process != Some(process) {
            return false; // the end of the effect would make it ready
        }
        self.service_step(host, process, ProcessStep::Unready);
        self.start_effect(host, TimedEffect::Unready, wait);
        true
    }

    /// Crashes a service now, and `times` times in all. Returns whether there was one.
    pub(crate) fn flap(&mut self, host: Host, times: u32) -> bool {
        if let Some(left) = times.checked_sub(1).filter(|left| *left > 0) {
            self.schedule_in(FLAP_INTERVAL, Event::Flap { host, crashes_left: left });
        }
        self.kill_service(host)
    }

    fn corrupt_stored_chunks(&mut self, host: Host, count: usize) -> bool {
        let others =
            (0..self.hosts.len()).filter(|other| *other != host && !self.hosts[*other].is_lost);
        let releases_on_other_hosts =
            others.flat_map(|other| self.hosts[other].store.sealed()).collect_set();
        let machine = &mut self.hosts[host];
        self.damaged_releases.extend(machine.store.sealed());
        machine.store.corrupt_chunks(&mut self.rng, count, &releases_on_other_hosts)
            && !machine.is_lost
    }

    /// Blocks and frees each direction at its own random time.
    fn clog(&mut self, directions: Vec<(Host, Host)>, wait: Duration) -> bool {
        let had_effect = self.connects_running_hosts(&directions, wait);
        for direction in directions {
            let begin = self.random_up_to(wait / 2);
            let end = wait / 2 + self.random_up_to(wait / 2);
            self.schedule_in(begin, Event::Block { direction });
            self.schedule_in(end, Event::Unblock { directions: vec![direction] });
        }
        had_effect
    }

    /// Restarts the daemon of `host` with an older copy of its disk, if that is allowed.
    pub(crate) fn restore(&mut self, host: Host, disk: Disk) {
        let had_effect = self.may_restore(host, &disk);
        self.count_fault(RESTORED, &format!("old disk of {host}"), had_effect);
        if !had_effect {
            return;
        }
        self.crash(host);
        self.note(&format!("host {host} has an old disk"));
        self.hosts[host].disk = disk;
        self.hosts[host].has_restored_disk = true;
        self.start(host);
    }

    /// Returns whether a restore is allowed. Voters are excluded: consensus does not tolerate one
    /// that forgets its votes.
    fn may_restore(&self, host: Host, disk: &Disk) -> bool {
        let has_voter_state = |disk: &Disk| disk.contents().contains_key(&DiskKey::Voter);
        let machine = &self.hosts[host];
        !machine.is_lost
            && !has_voter_state(disk)
            && !has_voter_state(&machine.disk)
            && !disk.contents().is_empty()
    }
}

fn admin_name() -> String {
    "ann".to_owned()
}

/// Formats a fault for the trace. Lists of directions are long, so only their length is shown.
pub(crate) fn describe(fault: &Fault) -> String {
    match fault {
        Fault::Partition { ways, wait } => format!("Partition of {} ways, {wait:?}", ways.len()),
        Fault::Clog { ways, wait } => format!("Clog of {} ways, {wait:?}", ways.len()),
        other => format!("{other:?}"),
    }
}
