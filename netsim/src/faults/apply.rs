//! Applies faults to the world.

use core::time::Duration;

use baton_base::collect::CollectTree as _;
use baton_base::disk::DiskKey;
use baton_base::id::NodeName;
use baton_base::level::Level;
use baton_protocol::node::Operation;
use baton_rollout::cluster::command::RolloutDirection;
use baton_rollout::cluster::maintenance::MaintenanceKind;
use baton_rollout::cluster::policy::Cap;
use baton_rollout::cluster::rollback::RollbackLimits;
use baton_rollout::slot::Slot;

use crate::engine::event::{Event, Host, Step};
use crate::engine::world::World;
use crate::faults::fault::{FLAP_EVERY, Fault, RESTORED};
use crate::faults::timed_effects::TimedEffect;
use crate::host::disk::Disk;
use crate::host::service::Port;
use crate::host::simulated_host::SYNC_MILLIS;
use crate::network::bulk::LINK_BYTES_PER_MS;
use crate::report::tally::count;
use crate::run::maintenance::LEAVE;
use crate::run::mesh::group;
use crate::run::operators::deployment;
use crate::run::shape::capped;

enum Effect {
    /// The fault changed something, or a daemon received the order.
    Felt,
    /// The target was gone, or already in the intended state.
    InVain,
    /// The fault takes effect later, and is counted then.
    Later,
}

impl From<bool> for Effect {
    fn from(felt: bool) -> Self {
        if felt { Self::Felt } else { Self::InVain }
    }
}

impl World {
    pub(crate) fn inflict(&mut self, fault: Fault) {
        let (kind, text) = (fault.kind(), describe(&fault));
        self.note(&format!("FAULT {text}"));
        match self.strike(fault) {
            Effect::Felt => self.struck(kind, &text, true),
            Effect::InVain => self.struck(kind, &text, false),
            Effect::Later => {}
        }
    }

    /// Counts a fault once it is known whether it has an effect.
    fn struck(&mut self, kind: &'static str, text: &str, felt: bool) {
        if !felt {
            self.note("in vain");
            return count(&mut self.tally.in_vain, kind);
        }
        count(&mut self.tally.faults, kind);
        if let Some(timeline) = &mut self.timeline {
            timeline.fault(self.now, text);
        }
    }

    fn strike(&mut self, fault: Fault) -> Effect {
        match fault {
            Fault::Crash { host, wait } => self.crash_for(host, wait).into(),
            Fault::CrashLeader { wait } => {
                self.leader().is_some_and(|host| self.crash_for(host, wait)).into()
            }
            Fault::CrashHolder { wait } => {
                self.holder().is_some_and(|host| self.crash_for(host, wait)).into()
            }
            Fault::PowerCut { hosts, wait } => self.power_cut(&hosts, wait).into(),
            Fault::Away { host, wait } => self.power_off(host, wait).into(),
            Fault::ShutDown { host, wait } => self.shut_down(host, wait).into(),
            Fault::CrashFollower { host, wait } => self.crash_follower(host, wait).into(),
            Fault::Pause { host, wait } => self.pause(host, wait).into(),
            Fault::Lose { host } => self.lose(host).into(),
            Fault::LoseHolder => self.holder().is_some_and(|host| self.lose(host)).into(),
            Fault::Wipe { host, wait } => self.wipe(host, wait).into(),
            Fault::Move { host } => self.readdress(host).into(),
            Fault::MoveAll => {
                ((0..self.hosts.len()).filter(|it| self.readdress(*it)).count() > 0).into()
            }
            Fault::Leave { host } => {
                let (work, person, kind) = (LEAVE.to_owned(), person(), MaintenanceKind::Work);
                self.operate(
                    host,
                    Operation::Maintain { node: None, work, person, reboots: false, kind },
                    0,
                );
                self.is_member(host).into()
            }
            Fault::Restore { host, age } => {
                let disk = Box::new(self.hosts[host].disk.copy());
                self.after(age, Event::Restore { host, disk });
                Effect::Later
            }
            Fault::RestoreNonVoter { age } => {
                let fits = |host: &Host| self.may_restore(*host, &self.hosts[*host].disk);
                let host = (0..self.hosts.len()).find(fits);
                host.map_or(Effect::InVain, |host| self.strike(Fault::Restore { host, age }))
            }
            Fault::Sleep { host, by } => self.sleep(host, by).into(),
            Fault::WallClock { host, by_seconds, wait } => {
                self.set_clock(host, by_seconds, wait).into()
            }
            Fault::LeaderClock { by_seconds, wait } => {
                self.leader().is_some_and(|host| self.set_clock(host, by_seconds, wait)).into()
            }
            Fault::Partition { ways, wait } => self.part(&ways, wait).into(),
            Fault::CutOff { host, others, wait } => {
                let ways = self.ways_around(host, others);
                self.part(&ways, wait).into()
            }
            Fault::Clog { ways, wait } => self.clog(ways, wait).into(),
            Fault::Breaks { count } => self.cut_some(count).into(),
            Fault::Loss { host, permille, wait } => {
                self.net.set_loss(host, permille);
                self.bulk.set_loss(host, permille);
                self.flow();
                self.worse_for(host, TimedEffect::Loss, wait)
            }
            Fault::Thin { host, bytes_per_ms, wait } => {
                self.bulk.set_link(host, bytes_per_ms);
                self.flow();
                self.worse_for(host, TimedEffect::Link, wait)
            }
            Fault::Garble { host, permille, wait } => {
                self.hosts[host].garbled_permille = permille;
                self.worse_for(host, TimedEffect::Garbles, wait)
            }
            Fault::Maintenance { host, wait } => self.maintain(host, wait).into(),
            Fault::SlowDisk { host, millis, wait } => {
                self.hosts[host].sync_millis = millis;
                self.worse_for(host, TimedEffect::Syncs, wait)
            }
            Fault::FullDisk { host, wait } => {
                self.hosts[host].full = true;
                self.worse_for(host, TimedEffect::FullDisk, wait)
            }
            Fault::Rot { host, count } => self.rot(host, count).into(),
            Fault::ServiceDies { host } => self.service_dies(host).into(),
            Fault::ServiceIll { host, wait } => self.service_ill(host, wait).into(),
            Fault::PortTaken { host } => {
                self.hosts.get_mut(host).map(|it| it.service.port = Port::Coveted).is_some().into()
            }
            Fault::DatabaseDown { wait } => {
                self.stop_database(wait);
                true.into()
            }
            Fault::Burst { permille, wait } => {
                self.around.burst = (permille, self.now.after(wait));
                self.balancer.is_some().into()
            }
            Fault::Reload => self.balancer.as_mut().map(|it| it.reload()).is_some().into(),
            Fault::Hurry { count } => {
                let limits = RollbackLimits { max_unavailable: Some(count), allow_downtime: false };
                self.order(Operation::LimitRollback { group: group(), limits, person: person() })
                    .into()
            }
            Fault::ServiceFlaps { host, times } => self.flap(host, times).into(),
            Fault::Lies { host, manner, wait } => self.lies(host, manner, wait).into(),
            Fault::Deploy { release } => {
                self.order(deployment(release, RolloutDirection::Forward, false)).into()
            }
            Fault::GoBack => {
                let group = self.judge.newest().groups().get(&group());
                let earlier = group.and_then(|group| group.rollback_candidates().next());
                earlier
                    .is_some_and(|release| {
                        self.order(deployment(release, RolloutDirection::Back, false))
                    })
                    .into()
            }
            Fault::Repeat { allow_downtime } => {
                let group = self.judge.newest().groups().get(&group());
                let release = group.and_then(|group| Some(group.active()?.release));
                release
                    .is_some_and(|release| {
                        self.order(deployment(release, RolloutDirection::Forward, allow_downtime))
                    })
                    .into()
            }
            Fault::Restart => {
                let (group, person) = (group(), person());
                self.order(Operation::Restart { group, node: None, person }).into()
            }
            Fault::Steer { order } => {
                let group_now = self.judge.newest().groups().get(&group());
                let steered = group_now.is_some_and(|it| it.active().is_some());
                let (group, person) = (group(), person());
                (self.order(Operation::Steer { group, order, person }) && steered).into()
            }
            Fault::SteerOn { host, order } => {
                self.operate(host, Operation::Steer { group: group(), order, person: person() }, 0);
                true.into()
            }
            Fault::Cap { count } => {
                let change = capped(Cap { count: Some(count), ..Cap::default() });
                let (group, person) = (group(), person());
                self.order(Operation::SetGroup { group, change, person }).into()
            }
            Fault::Remove { host } => {
                let (node, member) = (self.node_name(host), self.is_member(host));
                (self.order(Operation::Remove { node, person: person() }) && member).into()
            }
            Fault::Quarantine { host } => {
                let (node, member) = (self.node_name(host), self.is_member(host));
                let (group, person) = (group(), person());
                let operation = Operation::Quarantine { group, node, on: true, person };
                (self.order(operation) && member).into()
            }
            Fault::BalancerOff => {
                let node = self.shape.balancer.as_ref().map(|it| self.node_name(it.host));
                node.is_some_and(|node| {
                    self.order(Operation::BalancerOff { node, person: person() })
                })
                .into()
            }
            Fault::Override { host } => self.override_at(host).into(),
            Fault::Upgrade { host } => self.install(host, Level::HIGHEST).into(),
            Fault::Downgrade { host } => self.install(host, Level::LOWEST).into(),
            Fault::RaiseLevel => {
                let is_low = self.judge.newest().level() < Level::HIGHEST;
                let upgraded = self
                    .alive()
                    .into_iter()
                    .find(|it| self.hosts[*it].config.level == Level::HIGHEST);
                upgraded.inspect(|host| {
                    self.operate(*host, Operation::RaiseLevel { person: person() }, 0)
                });
                (is_low && upgraded.is_some()).into()
            }
            Fault::Guard { host } => self.ask_for(host, MaintenanceKind::Work).into(),
            Fault::AskForUpgrade { host } => self.ask_for(host, MaintenanceKind::Upgrade).into(),
            Fault::Reboot { host } => {
                let (work, person) = ("reboot".to_owned(), person());
                let operation = Operation::Maintain {
                    node: None,
                    work,
                    person,
                    reboots: true,
                    kind: MaintenanceKind::Work,
                };
                self.operate(host, operation, 0);
                self.is_member(host).into()
            }
        }
    }

    /// Asks for maintenance of a member. Its text does not show its kind.
    fn ask_for(&mut self, host: Host, kind: MaintenanceKind) -> bool {
        let (node, member) = (Some(self.node_name(host)), self.is_member(host));
        let (work, person) = ("patch".to_owned(), person());
        self.order(Operation::Maintain { node, work, person, reboots: false, kind }) && member
    }

    fn node_name(&self, host: Host) -> NodeName {
        self.hosts[host].config.name.clone()
    }

    fn is_member(&self, host: Host) -> bool {
        self.judge.newest().members().contains_key(&self.hosts[host].config.node)
    }

    /// Sends an order to a random daemon. Returns whether one is running.
    fn order(&mut self, operation: Operation) -> bool {
        let hosts = self.with_operator();
        let host = self.rng.pick(&hosts).copied();
        self.operate(host.unwrap_or_default(), operation, 0);
        host.is_some()
    }

    /// Returns the living hosts, without one whose key may only deploy.
    pub(crate) fn with_operator(&self) -> Vec<Host> {
        let key = |host: &Host| self.hosts[*host].config.operator.as_ref();
        let may_order =
            |host: &Host| key(host).is_none_or(|key| !key.credential().rights.groups.is_empty());
        self.alive().into_iter().filter(may_order).collect()
    }

    /// Overrides the permit of `host`, or a random one if it has none, because holders are few.
    fn override_at(&mut self, host: Host) -> bool {
        let cluster = self.judge.newest();
        let own = cluster.permit_of(self.hosts[host].config.node).map(|permit| permit.id);
        let all: Vec<_> = cluster.permits().keys().copied().collect();
        let Some(permit) = own.or_else(|| self.rng.pick(&all).copied()) else { return false };
        let (reason, person) = ("tries".to_owned(), person());
        self.order(Operation::Override { permit, fenced: false, reason, person })
    }

    /// Schedules the end of an effect. Returns whether the daemon of `host` runs before then.
    fn worse_for(&mut self, host: Host, effect: TimedEffect, wait: Duration) -> Effect {
        self.start_effect(host, effect, wait);
        self.is_there_within(host, wait).into()
    }

    /// Returns whether the daemon of `host` runs at some time within `wait`, as far as is known now.
    fn is_there_within(&self, host: Host, wait: Duration) -> bool {
        let machine = &self.hosts[host];
        !machine.lost && machine.effects.is_over(TimedEffect::Down, self.now.after(wait))
    }

    /// Blocks directions for a while. Returns whether both hosts of one of them run.
    fn part(&mut self, ways: &[(Host, Host)], wait: Duration) -> bool {
        self.partition(ways);
        self.after(wait, Event::Heal { ways: ways.to_vec() });
        self.joins_any(ways, wait)
    }

    fn joins_any(&self, ways: &[(Host, Host)], wait: Duration) -> bool {
        let there = |host| self.is_there_within(host, wait);
        ways.iter().any(|(a, b)| there(*a) && there(*b))
    }

    /// Starts or extends a timed effect on `host`.
    pub(crate) fn start_effect(&mut self, host: Host, effect: TimedEffect, wait: Duration) {
        let until = self.hosts[host].effects.extend(effect, self.now.after(wait));
        self.at(until, Event::Over { host, effect });
    }

    /// Undoes a timed effect on `host`, unless it was extended meanwhile.
    pub(crate) fn over(&mut self, host: Host, effect: TimedEffect) {
        if !self.hosts[host].effects.is_over(effect, self.now) {
            return;
        }
        match effect {
            TimedEffect::Down => self.start(host),
            TimedEffect::Suspended => self.go_on(host),
            TimedEffect::Loss => {
                self.net.set_loss(host, 0);
                self.bulk.set_loss(host, 0);
                self.flow();
            }
            TimedEffect::Link => {
                self.bulk.set_link(host, LINK_BYTES_PER_MS);
                self.flow();
            }
            TimedEffect::Garbles => self.hosts[host].garbled_permille = 0,
            TimedEffect::Syncs => self.hosts[host].sync_millis = SYNC_MILLIS,
            TimedEffect::FullDisk => self.hosts[host].full = false,
            TimedEffect::Ill => {
                if let Some(process) = self.hosts[host].ill.take() {
                    self.service_step(host, process, Step::Ready);
                }
            }
            TimedEffect::Lie => self.hosts[host].liar = None,
        }
    }

    fn set_clock(&mut self, host: Host, by_seconds: i64, wait: Duration) -> bool {
        self.hosts[host].wall_ahead += by_seconds;
        self.after(wait, Event::ClockRight { host, by_seconds });
        self.is_there_within(host, wait)
    }

    /// Ends one instance of a service unexpectedly. Returns whether there was one.
    pub(crate) fn service_dies(&mut self, host: Host) -> bool {
        let slot = self.victim(host);
        self.instance_dies(host, slot)
    }

    /// Ends all instances of a service. Returns whether there was one.
    pub(crate) fn instances_die(&mut self, host: Host) -> bool {
        self.hosts[host].slots().filter(|slot| self.instance_dies(host, *slot)).count() > 0
    }

    /// Draws the instance that a fault hits.
    fn victim(&mut self, host: Host) -> Slot {
        let spare = &self.hosts[host].spare;
        if spare.release().is_some() && self.rng.chance(1, 2) {
            spare.slot
        } else {
            spare.slot.other()
        }
    }

    fn instance_dies(&mut self, host: Host, slot: Slot) -> bool {
        let service = self.hosts[host].instance(slot);
        let (process, lives) = (service.number, service.release().is_some());
        self.service_step(host, process, Step::Dies);
        lives
    }

    /// Makes a ready service not ready for a while. Returns whether it was ready, or already affected.
    fn service_ill(&mut self, host: Host, wait: Duration) -> bool {
        // The effect ends for one process only, so no second one may fall ill meanwhile.
        let machine = &self.hosts[host];
        let ill = machine.slots().find(|slot| machine.ill == Some(machine.instance(*slot).number));
        let slot = ill.unwrap_or_else(|| self.victim(host));
        let machine = &mut self.hosts[host];
        let (process, ready) = (machine.instance(slot).number, machine.instance(slot).is_ready());
        if ready {
            machine.effects.end(TimedEffect::Ill);
            machine.ill = Some(process);
        } else if machine.ill != Some(process) {
            return false; // the end of the effect would make it ready
        }
        self.service_step(host, process, Step::Unready);
        self.start_effect(host, TimedEffect::Ill, wait);
        true
    }

    /// Crashes a service now, and `times` times in all. Returns whether there was one.
    pub(crate) fn flap(&mut self, host: Host, times: u32) -> bool {
        if let Some(left) = times.checked_sub(1).filter(|left| *left > 0) {
            self.after(FLAP_EVERY, Event::Flap { host, left });
        }
        self.service_dies(host)
    }

    fn rot(&mut self, host: Host, count: usize) -> bool {
        let others =
            (0..self.hosts.len()).filter(|other| *other != host && !self.hosts[*other].lost);
        let elsewhere = others.flat_map(|other| self.hosts[other].store.sealed()).collect_set();
        let machine = &mut self.hosts[host];
        self.touched.extend(machine.store.sealed());
        machine.store.rot(&mut self.rng, count, &elsewhere) && !machine.lost
    }

    /// Blocks and frees each direction at its own random time.
    fn clog(&mut self, ways: Vec<(Host, Host)>, wait: Duration) -> bool {
        let felt = self.joins_any(&ways, wait);
        for way in ways {
            let begin = self.within(wait / 2);
            let end = wait / 2 + self.within(wait / 2);
            self.after(begin, Event::Clog { way });
            self.after(end, Event::Heal { ways: vec![way] });
        }
        felt
    }

    /// Restarts the daemon of `host` with an older copy of its disk, if that is allowed.
    pub(crate) fn restore(&mut self, host: Host, disk: Disk) {
        let felt = self.may_restore(host, &disk);
        self.struck(RESTORED, &format!("old disk of {host}"), felt);
        if !felt {
            return;
        }
        self.crash(host);
        self.note(&format!("host {host} has an old disk"));
        self.hosts[host].disk = disk;
        self.hosts[host].restored = true;
        self.start(host);
    }

    /// Returns whether a restore is allowed. Voters are excluded: consensus does not tolerate one that forgets its
    /// votes.
    fn may_restore(&self, host: Host, disk: &Disk) -> bool {
        let votes = |disk: &Disk| disk.contents().contains_key(&DiskKey::Voter);
        let machine = &self.hosts[host];
        !machine.lost && !votes(disk) && !votes(&machine.disk) && !disk.contents().is_empty()
    }
}

fn person() -> String {
    "ann".to_owned()
}

/// Formats a fault for people, with directions as a count.
pub(crate) fn describe(fault: &Fault) -> String {
    match fault {
        Fault::Partition { ways, wait } => format!("Partition of {} ways, {wait:?}", ways.len()),
        Fault::Clog { ways, wait } => format!("Clog of {} ways, {wait:?}", ways.len()),
        other => format!("{other:?}"),
    }
}
