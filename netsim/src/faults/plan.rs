//! The fault plan: which faults a seed draws, and when they happen.
//!
//! A plan consists of rounds, and the items of a round are numbered as they are drawn. Each round
//! has its own random generator, and no draw depends on what happens in the run. Leaving out an
//! item therefore changes neither the other items nor their numbers, which shrinking relies on.

use core::fmt;
use core::str::FromStr;
use core::time::Duration;
use std::collections::BTreeSet;

use baton_base::rng::Rng;
use baton_base::time::Instant;
use baton_rollout::log::command::RolloutOperation;

use crate::engine::event::{Event, Host};
use crate::engine::world::World;
use crate::faults::apply::describe;
use crate::faults::disks::DiskDefect;
use crate::faults::fault::Fault;
use crate::faults::liar::LiarBehavior;
use crate::faults::triggered_actions::{Action, Trigger, TriggeredAction};
use crate::host::store::ReleaseBehavior;

/// Time from the start of a round in which most blue-green rollouts reach their switch.
const SWITCH_WINDOW: Duration = Duration::from_secs(240);

/// Identifies an item of a plan by its round and its position in that round, such as `2.7`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PlanItemId {
    round: u32,
    position: u32,
}

impl fmt::Display for PlanItemId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{}.{}", self.round, self.position))
    }
}

impl FromStr for PlanItemId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let item = text.split_once('.').and_then(|(round, position)| {
            Some(Self { round: round.parse().ok()?, position: position.parse().ok()? })
        });
        item.ok_or_else(|| "an item is a round and a place, as 2.7".to_owned())
    }
}

/// Draws and schedules faults, and tracks when the last one ends.
#[derive(Debug)]
pub(crate) struct FaultPlan {
    /// Generator from which each round gets its own, in order.
    round_rng_source: Rng,
    /// Generator of the current round.
    rng: Rng,
    host_count: usize,
    omitted_items: BTreeSet<PlanItemId>,
    /// Descriptions of the items that were drawn and not left out.
    pub(crate) items: Vec<(PlanItemId, String)>,
    last_drawn: PlanItemId,
    /// Time at which all faults drawn so far have ended.
    pub(crate) ends_at: Instant,
}

fn random_seconds(range: core::ops::Range<u64>, rng: &mut Rng) -> Duration {
    let micros = (range.end - range.start) * 1_000_000;
    Duration::from_secs(range.start) + Duration::from_micros(rng.below(micros.max(1)))
}

impl FaultPlan {
    pub(crate) fn new(mut rounds: Rng, hosts: usize, without: BTreeSet<PlanItemId>) -> Self {
        let (items, ends_at) = (Vec::new(), Instant::ZERO);
        let (rng, last_drawn) = (rounds.fork(), PlanItemId { round: 0, position: 0 });
        Self {
            round_rng_source: rounds,
            rng,
            host_count: hosts,
            omitted_items: without,
            items,
            last_drawn,
            ends_at,
        }
    }

    /// Begins a new round, which does not depend on earlier draws.
    fn start_round(&mut self) {
        self.rng = self.round_rng_source.fork();
        self.last_drawn = PlanItemId { round: self.last_drawn.round + 1, position: 0 };
    }

    /// Numbers the next item, and records it unless it is left out. Returns whether the item is to
    /// happen.
    fn include_next_item(&mut self, describe: impl FnOnce() -> String) -> bool {
        self.last_drawn.position += 1;
        let is_included = !self.omitted_items.contains(&self.last_drawn);
        if is_included {
            self.items.push((self.last_drawn, describe()));
        }
        is_included
    }

    /// Schedules `fault` after `delay`, unless it is left out.
    pub(crate) fn add(&mut self, world: &mut World, delay: Duration, fault: Fault) {
        let starts_at = world.now.after(delay);
        if self.include_next_item(|| format!("{starts_at:?} {}", describe(&fault))) {
            self.ends_at = self.ends_at.max(starts_at.after(fault.max_duration()));
            world.schedule_at(starts_at, Event::Fault(Box::new(fault)));
        }
    }

    pub(crate) fn add_triggered(&mut self, world: &mut World, triggered: TriggeredAction) {
        if self.include_next_item(|| format!("{triggered:?}")) {
            self.ends_at = self.ends_at.max(triggered.until.after(Action::DURATION_MAX));
            world.triggered_actions.push(triggered);
        }
    }

    /// Draws faults while the mesh is founded, joined, and gets its first release. No node is lost
    /// yet.
    pub(crate) fn draw_early_faults(&mut self, world: &mut World, span: Duration) {
        self.start_round();
        if self.rng.chance(1, 2) {
            // Crash the founder before anything of the mesh is on its disk, or just after.
            let at = Duration::from_micros(self.rng.below(40_000));
            let wait = random_seconds(0..4, &mut self.rng);
            self.add(world, at, Fault::Crash { host: 0, wait });
        }
        for _ in 0..1 + self.rng.below(5) {
            self.draw_transient_fault(world, span);
        }
    }

    /// Begins a round of releases. Returns how the service of each behaves.
    pub(crate) fn draw_releases(&mut self) -> Vec<ReleaseBehavior> {
        self.start_round();
        let releases = 1 + self.rng.below(2);
        (0..releases).map(|_| self.draw_behavior()).collect()
    }

    fn draw_behavior(&mut self) -> ReleaseBehavior {
        match self.rng.below(12) {
            0..=1 => ReleaseBehavior::NeverReady,
            2 => ReleaseBehavior::Dies,
            3 => ReleaseBehavior::Slow,
            4 => ReleaseBehavior::Wavers,
            5..=6 => ReleaseBehavior::Errs,
            _ => ReleaseBehavior::Good,
        }
    }

    /// Draws servers that come and go during a round. Only the first round loses servers, so that
    /// rollouts need to skip at most a third of the group as absent. The last host runs the
    /// balancer, and stays.
    pub(crate) fn draw_churn(&mut self, world: &mut World, is_first_round: bool) {
        let span = random_seconds(60..150, &mut self.rng);
        let first_host = self.rng.below(self.host_count as u64) as usize;
        let server_count = self.host_count - 1;
        let [lost_host, wiped_host, leaving_host, moving_host, isolated_host] =
            [0, 1, 2, 3, 4].map(|it| (first_host + it) % server_count);
        let wait = random_seconds(1..90, &mut self.rng);
        let mut faults = match is_first_round {
            true => vec![
                Fault::Lose { host: lost_host },
                Fault::Wipe { host: wiped_host, wait },
                Fault::Leave { host: leaving_host },
            ],
            false => vec![Fault::RestoreNonVoter { age: wait }],
        };
        for _ in 0..2 {
            let host = self.rng.below(server_count as u64) as usize;
            faults.push(Fault::Away { host, wait: random_seconds(5..150, &mut self.rng) });
        }
        faults.push(if self.rng.chance(1, 4) {
            Fault::MoveAll
        } else {
            Fault::Move { host: moving_host }
        });
        faults.push(Fault::CutOff {
            host: isolated_host,
            others: 0,
            wait: random_seconds(20..70, &mut self.rng),
        });
        faults.push(Fault::Steer { order: RolloutOperation::Rollback });
        for fault in faults {
            let at = self.random_up_to(span);
            if self.rng.chance(3, 4) {
                self.add(world, at, fault);
            }
        }
    }

    /// Draws faults while the releases of this round are rolled out.
    pub(crate) fn draw_rollout_faults(&mut self, world: &mut World, deploys: &[Fault]) {
        let span = random_seconds(60..150, &mut self.rng);
        for _ in 0..2 + self.rng.below(8) {
            self.draw_transient_fault(world, span);
        }
        for _ in 0..self.rng.below(4) {
            self.draw_triggered_action(world, span);
        }
        for _ in 0..self.rng.below(3) {
            self.draw_maintenance(world, span);
        }
        for deploy in deploys {
            if self.rng.chance(1, 3) {
                let at = self.random_up_to(span);
                self.add(world, at, deploy.clone());
            }
        }
        if self.rng.chance(1, 2) {
            self.draw_operator_commands(world, span);
        }
        if self.rng.chance(1, 3) {
            self.draw_data_loss(world, span);
        }
        if self.rng.chance(1, 2) {
            self.draw_maintenance_requests(world, span);
        }
        self.draw_task_interruption(world, span);
    }

    /// Draws a disk that breaks, most often the leader's, and a state that is damaged.
    pub(crate) fn draw_disk_faults(&mut self, world: &mut World) {
        let defect = if self.rng.chance(1, 2) { DiskDefect::Hangs } else { DiskDefect::Fails };
        let [broken_host, damaged_host] = [(); 2].map(|()| self.random_host());
        let faults = [
            [Fault::BreakLeaderDisk { defect }, Fault::BreakDisk { host: broken_host, defect }],
            [Fault::DamageLeaderState, Fault::DamageState { host: damaged_host }],
        ];
        for [of_leader, of_any_host] in faults {
            let at = self.random_up_to(Duration::from_secs(60));
            let fault = if self.rng.chance(2, 3) { of_leader } else { of_any_host };
            self.add(world, at, fault);
        }
    }

    fn random_up_to(&mut self, span: Duration) -> Duration {
        Duration::from_micros(self.rng.below(u64::try_from(span.as_micros()).unwrap_or(u64::MAX)))
    }

    fn random_host(&mut self) -> Host {
        self.rng.below(self.host_count as u64) as usize
    }

    fn random_hosts(&mut self, count_max: usize) -> Vec<Host> {
        let mut hosts: Vec<Host> = (0..self.host_count).collect();
        self.rng.shuffle(&mut hosts);
        hosts.truncate(1 + self.rng.below(count_max as u64) as usize);
        hosts
    }

    /// Loses a node forever, wipes it, or restores an old copy of its disk. This happens at most
    /// once in a round: no mesh tolerates the loss of most voters at once.
    fn draw_data_loss(&mut self, world: &mut World, span: Duration) {
        let (at, host) = (self.random_up_to(span), self.random_host());
        let fault = match self.rng.below(4) {
            0 => Fault::Lose { host },
            1 => Fault::LoseHolder,
            2 => Fault::Wipe { host, wait: random_seconds(1..60, &mut self.rng) },
            _ => Fault::Restore { host, age: random_seconds(1..60, &mut self.rng) },
        };
        self.add(world, at, fault);
    }

    /// Draws a fault from which everything recovers by itself.
    fn draw_transient_fault(&mut self, world: &mut World, span: Duration) {
        let at = self.random_up_to(span);
        let fault = match self.rng.below(4) {
            0 => self.daemon_fault(),
            1 => self.network_fault(),
            2 => self.disk_or_clock_fault(),
            _ => self.machine_fault(),
        };
        self.add(world, at, fault);
    }

    fn daemon_fault(&mut self) -> Fault {
        let wait = Duration::from_millis(200) + random_seconds(0..20, &mut self.rng);
        let host = self.random_host();
        match self.rng.below(8) {
            0..=2 => Fault::Crash { host, wait },
            3 => Fault::CrashLeader { wait },
            4..=5 => Fault::CrashHolder { wait },
            6 => Fault::Pause { host, wait },
            _ => {
                let behaviors = [
                    LiarBehavior::Corrupts,
                    LiarBehavior::Stalls,
                    LiarBehavior::Replays,
                    LiarBehavior::Floods,
                    LiarBehavior::Orders,
                ];
                let behavior = self.rng.pick(&behaviors).copied().unwrap_or(LiarBehavior::Replays);
                // The last host may be the only witness (a voter without services), which would
                // hardly ever be drawn otherwise.
                let uses_last_host = behavior == LiarBehavior::Orders && host.is_multiple_of(3);
                let host = if uses_last_host { self.host_count - 1 } else { host };
                Fault::Lies { host, manner: behavior, wait: random_seconds(5..60, &mut self.rng) }
            }
        }
    }

    fn network_fault(&mut self) -> Fault {
        let wait = Duration::from_millis(200) + random_seconds(0..20, &mut self.rng);
        let host = self.random_host();
        match self.rng.below(9) {
            0..=1 => Fault::Partition { ways: self.partition_directions(), wait },
            2 => Fault::CutOff { host, others: 0, wait },
            3 => {
                let mut directions = self.partition_directions();
                self.rng.shuffle(&mut directions);
                directions.truncate(1 + self.rng.below(60) as usize);
                Fault::Clog { ways: directions, wait }
            }
            4..=5 => Fault::Breaks { count: 1 + self.rng.below(self.host_count as u64) as usize },
            6 => Fault::Loss { host, permille: 10 + self.rng.below(290), wait },
            7 => Fault::Garble { host, permille: 2 + self.rng.below(400), wait },
            _ => Fault::Thin { host, bytes_per_ms: 20 + self.rng.below(500), wait },
        }
    }

    fn disk_or_clock_fault(&mut self) -> Fault {
        let wait = Duration::from_millis(200) + random_seconds(0..20, &mut self.rng);
        let host = self.random_host();
        match self.rng.below(10) {
            0..=2 => Fault::SlowDisk { host, millis: 50 + self.rng.below(2000), wait },
            3 => Fault::FullDisk { host, wait },
            4 => Fault::Rot { host, count: 1 + self.rng.below(8) as usize },
            5..=6 => Fault::Sleep { host, by: random_seconds(1..3600, &mut self.rng) },
            7 => Fault::WallClock { host, by_seconds: self.clock_jump(), wait },
            _ => Fault::LeaderClock { by_seconds: self.clock_jump(), wait },
        }
    }

    /// Returns a number of seconds up to a day, forward or back.
    fn clock_jump(&mut self) -> i64 {
        i64::try_from(self.rng.below(2 * 86_400)).unwrap_or_default() - 86_400
    }

    fn machine_fault(&mut self) -> Fault {
        let host = self.random_host();
        let wait = random_seconds(10..60, &mut self.rng);
        match self.rng.below(8) {
            0..=2 => Fault::Away { host, wait },
            3 => Fault::PowerCut {
                hosts: self.random_hosts(self.host_count),
                wait: Duration::from_secs(15),
            },
            4..=5 => Fault::ServiceDies { host },
            6 => Fault::ServiceIll { host, wait },
            _ => Fault::ServiceFlaps {
                host,
                times: 2 + u32::try_from(self.rng.below(3)).unwrap_or(0),
            },
        }
    }

    fn draw_triggered_action(&mut self, world: &mut World, span: Duration) {
        let trigger = self.rng.pick(&Trigger::WEIGHTED).copied().unwrap_or(Trigger::Granted);
        let action = Action::random(&mut self.rng);
        let (skip, until) = (self.rng.below(8), world.now.after(span));
        self.add_triggered(world, TriggeredAction { trigger, skip, action, until });
    }

    /// Draws upgrades of most hosts, some with a permit, and a few downgrades. The mesh's
    /// compatibility level may rise in any round, or never.
    pub(crate) fn draw_upgrades(&mut self, world: &mut World) {
        let span = random_seconds(20..120, &mut self.rng);
        for host in 0..self.host_count {
            let at = self.random_up_to(span);
            match self.rng.below(4 * self.host_count as u64) {
                0 => {}
                1..=2 => self.add(world, at, Fault::AskForUpgrade { host }),
                _ => self.add(world, at, Fault::Upgrade { host }),
            }
        }
        for _ in 0..self.rng.below(3) {
            let (at, host) = (self.random_up_to(span), self.random_host());
            let upgrade_at = at + self.random_up_to(span);
            self.add(world, at, Fault::Downgrade { host });
            self.add(world, upgrade_at, Fault::Upgrade { host });
        }
        for _ in 0..self.rng.below(3) {
            let at = self.random_up_to(2 * span);
            self.add(world, at, Fault::RaiseLevel);
        }
        let until = world.now.after(2 * span);
        for _ in 0..self.rng.below(4) {
            let actions =
                [Action::Downgrade, Action::Downgrade, Action::CrashLeader, Action::CutLeader];
            let action = self.rng.pick(&actions).cloned().unwrap_or(Action::Downgrade);
            self.add_triggered(
                world,
                TriggeredAction { trigger: Trigger::LevelRaised, skip: 0, action, until },
            );
        }
    }

    /// Draws faults and operator commands at the steps of a blue-green switch. These steps are too
    /// short for randomly timed faults to hit.
    pub(crate) fn draw_switch_faults(&mut self, world: &mut World) {
        let until = world.now.after(SWITCH_WINDOW);
        // A server goes down just after it has proved its green instance.
        let skip = self.rng.below(self.host_count as u64);
        self.add_triggered(
            world,
            TriggeredAction { trigger: Trigger::Closed, skip, action: Action::NodeAway, until },
        );
        let rollback_action = if self.rng.chance(1, 3) {
            Action::Order(RolloutOperation::Rollback)
        } else {
            Action::GoBack
        };
        for action in [
            rollback_action,
            Action::ServiceDies,
            Action::random(&mut self.rng),
            Action::random(&mut self.rng),
        ] {
            let skip = self.rng.below(3);
            self.add_triggered(
                world,
                TriggeredAction { trigger: Trigger::Switched, skip, action, until },
            );
        }
    }

    /// Puts a server into maintenance at the balancer just when its permit begins.
    fn draw_maintenance(&mut self, world: &mut World, span: Duration) {
        let (skip, until) = (self.rng.below(12), world.now.after(span));
        self.add_triggered(
            world,
            TriggeredAction { trigger: Trigger::Begun, skip, action: Action::Maintain, until },
        );
    }

    /// Crashes a daemon whose host has just started a task, or takes its machine down. Few releases
    /// have a task, and tasks are short, so that other faults rarely interrupt one.
    fn draw_task_interruption(&mut self, world: &mut World, span: Duration) {
        let action = if self.rng.chance(1, 2) { Action::CrashNode } else { Action::NodeAway };
        let (skip, until) = (self.rng.below(2), world.now.after(span));
        self.add_triggered(
            world,
            TriggeredAction { trigger: Trigger::TaskStarted, skip, action, until },
        );
    }

    /// Draws faults at the steps of some job runs. These steps are too short for most randomly
    /// timed faults to hit.
    pub(crate) fn draw_job_faults(&mut self, world: &mut World) {
        use Action::{CrashLeader, CrashNode, CutLeader, NodeAway, StopLeader, StopNode};
        let actions = [CrashNode, NodeAway, StopNode, CrashLeader, StopLeader, CutLeader];
        for trigger in [Trigger::JobAssigned, Trigger::JobStarted] {
            let Some(action) = self.rng.pick(&actions).cloned() else { return };
            let (skip, until) = (self.rng.below(2), self.ends_at);
            self.add_triggered(world, TriggeredAction { trigger, skip, action, until });
        }
    }

    /// Draws one or two operator commands that arrive at the same time.
    fn draw_operator_commands(&mut self, world: &mut World, span: Duration) {
        let at = self.random_up_to(span);
        for _ in 0..1 + self.rng.below(2) {
            let command = self.operator_command();
            self.add(world, at, command);
        }
    }

    /// Draws maintenance requests for some servers. Half of them arrive at once, as from a tool
    /// that runs on all servers. The last host is drawn more often, because it is often a voter
    /// without services.
    fn draw_maintenance_requests(&mut self, world: &mut World, span: Duration) {
        let common_time = self.random_up_to(span);
        for _ in 0..2 + self.rng.below(5) {
            let host = if self.rng.chance(1, 4) { self.host_count - 1 } else { self.random_host() };
            let at = if self.rng.chance(1, 2) { common_time } else { self.random_up_to(span) };
            let reboots = self.rng.chance(1, 2);
            let request = if reboots { Fault::Reboot { host } } else { Fault::Guard { host } };
            self.add(world, at, request);
        }
    }

    fn operator_command(&mut self) -> Fault {
        let host = self.random_host();
        match self.rng.below(10) {
            0..=1 => Fault::Steer { order: RolloutOperation::Pause },
            2 => Fault::Steer { order: RolloutOperation::Resume },
            3 => Fault::Steer { order: RolloutOperation::Abort },
            4 => Fault::Steer { order: RolloutOperation::Rollback },
            5 => Fault::Steer { order: RolloutOperation::Promote },
            6 => Fault::Quarantine { host },
            7 => Fault::Override { host },
            8 => Fault::Restart,
            _ => Fault::Cap { count: 1 + u32::try_from(self.rng.below(3)).unwrap_or_default() },
        }
    }

    /// Splits the hosts into two sides, and returns the directions to block between them: one way
    /// only, or both ways.
    fn partition_directions(&mut self) -> Vec<(Host, Host)> {
        let mut shuffled_hosts: Vec<Host> = (0..self.host_count).collect();
        self.rng.shuffle(&mut shuffled_hosts);
        let cut = 1 + self.rng.below(self.host_count as u64 / 2) as usize;
        let (first_side, second_side) = shuffled_hosts.split_at(cut);
        let blocks_both_directions = self.rng.chance(2, 3);
        let pairs = first_side.iter().flat_map(|a| second_side.iter().map(|b| (*a, *b)));
        pairs
            .flat_map(|(a, b)| [Some((a, b)), blocks_both_directions.then_some((b, a))])
            .flatten()
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::shape::MeshShape;

    /// Returns the items of three rounds. All but the first begin later with a longer `pause`.
    fn draw_items(without: &[&str], pause: u64) -> Vec<(PlanItemId, String)> {
        let mut world = World::new(Rng::new(1), &MeshShape::calm(7), false);
        let without = without.iter().map(|item| item.parse().unwrap()).collect();
        let mut plan = FaultPlan::new(Rng::new(2), 7, without);
        plan.draw_early_faults(&mut world, Duration::from_secs(20));
        for _ in 0..2 {
            world.now = world.now.after(Duration::from_secs(pause));
            world.rng.next_u64(); // events in between also draw
            plan.draw_releases();
            plan.draw_rollout_faults(&mut world, &[]);
        }
        plan.items
    }

    #[test]
    fn leaving_out_an_item_changes_no_other_item() {
        let all = draw_items(&[], 100);
        let some = draw_items(&["1.1", "2.2"], 100);
        let left = all.iter().filter(|(item, _)| !some.iter().any(|(it, _)| it == item));
        let left: Vec<_> = left.map(|(item, _)| item.to_string()).collect();
        assert_eq!(left, ["1.1", "2.2"]);
        assert!(some.iter().all(|item| all.contains(item)));
    }

    #[test]
    fn a_round_that_begins_later_has_the_same_items() {
        let numbers = |items: Vec<(PlanItemId, String)>| items.into_iter().map(|it| it.0).collect();
        let [early, late]: [Vec<PlanItemId>; 2] =
            [100, 170].map(|pause| numbers(draw_items(&[], pause)));
        assert_eq!(early, late);
    }
}
