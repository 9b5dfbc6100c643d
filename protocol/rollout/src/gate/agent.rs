//! Schedules the measurements of gates on this node.
//!
//! A gate is a check that a stage of a rollout must pass before the rollout continues. A node
//! measures each gate that it knows repeatedly, for as long as a rollout waits for it.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use super::state::{GateReading, GateReadings, GatedStage, GatedStages};
use baton_base::collect::CollectTree as _;
use baton_base::id::{GateName, GroupName, Round};
use baton_base::time::Instant;
use baton_guard::gates::GateResult;

/// Pause between two measurements of a gate.
const MEASUREMENT_INTERVAL: Duration = Duration::from_secs(5);

/// Request for the runtime to measure a gate. The runtime responds within a time limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GateMeasurement {
    /// Group whose rollout waits.
    pub group: GroupName,
    pub gate: GateName,
    /// Stage that the result is for.
    pub stage: GatedStage,
    /// Time for which all servers of the stage have run the release, as far as this node knows.
    /// Older data says nothing about the release.
    pub age: Duration,
    /// Unique among this node's measurements.
    pub number: u64,
}

/// Measurements of this node.
#[derive(Debug)]
pub struct GateMonitor {
    /// Gates that this node can measure.
    gates: BTreeSet<GateName>,
    progress: BTreeMap<(GateName, GroupName), GateProgress>,
    last_number: u64,
}

#[derive(Debug)]
struct GateProgress {
    reading: GateReading,
    /// Time at which the stage was complete.
    stage_completed_at: Instant,
    /// Number of the measurement in progress, and the last round before it.
    measuring: Option<(u64, Round)>,
    /// Time of the next measurement.
    due_at: Instant,
}

impl GateMonitor {
    pub fn new(gates: BTreeSet<GateName>) -> Self {
        Self { gates, progress: BTreeMap::new(), last_number: 0 }
    }

    /// Tracks the stages that the log lists. The results for a stage that is over are forgotten.
    pub fn update_stages(&mut self, now: Instant, stages: &GatedStages) {
        let mut previous_progress = core::mem::take(&mut self.progress);
        for (group, (stage, gates)) in stages {
            for gate in gates.iter().filter(|gate| self.gates.contains(gate)) {
                let key = (gate.clone(), group.clone());
                let existing_progress =
                    previous_progress.remove(&key).filter(|known| known.reading.stage == *stage);
                let reading = GateReading { stage: *stage, last_result: None };
                let new_progress = || GateProgress {
                    reading,
                    stage_completed_at: now,
                    measuring: None,
                    due_at: now,
                };
                self.progress.insert(key, existing_progress.unwrap_or_else(new_progress));
            }
        }
    }

    /// Returns the next measurement that is due. `round` is the last report round that this node
    /// has seen.
    pub fn poll_measurement(&mut self, now: Instant, round: Round) -> Option<GateMeasurement> {
        let mut progress = self.progress.iter_mut();
        let is_due = |gate: &GateProgress| gate.measuring.is_none() && gate.due_at <= now;
        let ((gate, group), due_gate) = progress.find(|(_, it)| is_due(it))?;
        self.last_number += 1;
        let number = self.last_number;
        due_gate.measuring = Some((number, round));
        let (gate, group, stage) = (gate.clone(), group.clone(), due_gate.reading.stage);
        Some(GateMeasurement {
            group,
            gate,
            stage,
            age: now.since(due_gate.stage_completed_at),
            number,
        })
    }

    /// Records a result, unless its stage has since finished or restarted with more servers.
    pub fn on_result(&mut self, now: Instant, measurement: GateMeasurement, result: GateResult) {
        let progress = self.progress.get_mut(&(measurement.gate, measurement.group));
        let awaited = progress.and_then(|it| Some((it.measuring?, it)));
        let Some(((_, round), progress)) =
            awaited.filter(|((number, _), _)| *number == measurement.number)
        else {
            return;
        };
        progress.measuring = None;
        progress.reading.last_result = Some((round, result.shortened()));
        progress.due_at = now.after(MEASUREMENT_INTERVAL);
    }

    /// Returns the readings of all gates that this node can measure.
    pub fn readings(&self) -> GateReadings {
        let gates = self.gates.iter().map(|gate| (gate.clone(), BTreeMap::new()));
        let mut readings: GateReadings = gates.collect_map();
        for ((gate, group), progress) in &self.progress {
            let gate_readings = readings.entry(gate.clone()).or_default();
            gate_readings.insert(group.clone(), progress.reading.clone());
        }
        readings
    }

    /// Returns when the next measurement is due.
    pub fn poll_timeout(&self) -> Option<Instant> {
        let idle_gates = self.progress.values().filter(|it| it.measuring.is_none());
        idle_gates.map(|it| it.due_at).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use baton_base::id::{LogIndex, RolloutId, Term};

    fn stages(stage: usize) -> GatedStages {
        let (group, gate) = ("web".parse().unwrap(), "errors".parse().unwrap());
        let stage = GatedStage { rollout: RolloutId(LogIndex(7)), stage, resume_count: 0 };
        [(group, (stage, vec![gate, "unknown".parse().unwrap()]))].into()
    }

    fn round(number: u64) -> Round {
        Round { term: Term(1), number }
    }

    fn passed() -> GateResult {
        GateResult::Passed { finding: "0.001".to_owned() }
    }

    fn last(monitor: &GateMonitor) -> Option<(Round, GateResult)> {
        monitor.readings().values().flat_map(BTreeMap::values).next()?.last_result.clone()
    }

    #[test]
    fn a_gate_is_measured_again_after_a_pause_and_one_at_a_time() {
        let mut monitor = GateMonitor::new(["errors".parse().unwrap()].into());
        let now = Instant::ZERO;
        assert_eq!(monitor.poll_measurement(now, round(1)), None);
        monitor.update_stages(now, &stages(0));
        let first = monitor.poll_measurement(now, round(1)).unwrap();
        assert_eq!(monitor.poll_measurement(now, round(2)), None);
        monitor.on_result(now, first, passed());
        assert_eq!(last(&monitor), Some((round(1), passed())));
        assert_eq!(monitor.poll_measurement(now, round(2)), None);
        let later = now.after(MEASUREMENT_INTERVAL);
        assert_eq!(monitor.poll_timeout(), Some(later));
        assert_eq!(monitor.poll_measurement(later, round(8)).unwrap().age, MEASUREMENT_INTERVAL);
    }

    #[test]
    fn late_result_is_ignored_after_the_stage_restarts() {
        let mut monitor = GateMonitor::new(["errors".parse().unwrap()].into());
        let now = Instant::ZERO;
        monitor.update_stages(now, &stages(0));
        let first = monitor.poll_measurement(now, round(1)).unwrap();
        monitor.update_stages(now, &GatedStages::new());
        monitor.update_stages(now, &stages(0));
        let second = monitor.poll_measurement(now, round(1)).unwrap();
        monitor.on_result(now, first, passed());
        assert_eq!(last(&monitor), None, "another server has joined the stage meanwhile");
        monitor.on_result(now, second, passed());
        assert!(last(&monitor).is_some());
    }
}
