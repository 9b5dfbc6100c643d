//! Statistics of runs: what happened, and how it ended.

use core::time::Duration;
use std::collections::BTreeMap;

use serde::Serialize;

/// Counters of one run, or of many together.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct SimulationTally {
    /// Number of runs.
    pub seeds: u64,
    /// Records in the trace: frames, wake-ups, steps of the log, and notes.
    pub events: u64,
    /// Virtual time.
    #[serde(rename = "virtual_hours", serialize_with = "as_hours")]
    pub time: Duration,
    /// Permits (permissions for a server to go down) that were granted.
    pub permits: u64,
    /// Terms that have had a leader.
    pub elections: u64,
    /// Runs of the job that were started.
    pub runs_started: u64,
    /// Runs of the job that were skipped or missed, or whose server was lost before they started.
    pub runs_left_out: u64,
    /// Rollouts that the log still has at the end, by how they ended.
    pub rollouts: BTreeMap<&'static str, u64>,
    /// Faults and operator commands that had an effect, by kind.
    pub faults: BTreeMap<&'static str, u64>,
    /// Faults and operator commands without effect, for example because their target was down or
    /// gone.
    #[serde(rename = "in_vain")]
    pub faults_without_effect: BTreeMap<&'static str, u64>,
    /// Problems that nodes should notice and do not yet, by kind.
    #[serde(rename = "unnoticed")]
    pub unnoticed_problems: BTreeMap<&'static str, u64>,
    /// Triggered actions that were carried out, by their trigger.
    pub triggered_actions: BTreeMap<&'static str, u64>,
    /// For each notable event, such as a step of maintenance or of a task, the number of runs in
    /// which it happened.
    #[serde(rename = "steps")]
    pub notable_events: BTreeMap<&'static str, u64>,
    /// Responses to operators, by result.
    #[serde(rename = "answers")]
    pub responses: BTreeMap<&'static str, u64>,
}

/// Serializes a duration as hours, rounded to two decimals.
fn as_hours<S: serde::Serializer>(time: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_f64((time.as_secs_f64() / 36.0).round() / 100.0)
}

pub(crate) fn count(counts: &mut BTreeMap<&'static str, u64>, kind: &'static str) {
    *counts.entry(kind).or_default() += 1;
}

impl SimulationTally {
    /// Records that a notable event has happened in this run. Repeats are counted once.
    pub(crate) fn record(&mut self, event: &'static str) {
        self.notable_events.insert(event, 1);
    }

    /// Adds the counters of another run.
    pub fn add(&mut self, other: &Self) {
        self.seeds += other.seeds;
        self.events += other.events;
        self.time += other.time;
        self.permits += other.permits;
        self.elections += other.elections;
        self.runs_started += other.runs_started;
        self.runs_left_out += other.runs_left_out;
        let counter_pairs = [
            (&mut self.rollouts, &other.rollouts),
            (&mut self.faults, &other.faults),
            (&mut self.faults_without_effect, &other.faults_without_effect),
            (&mut self.unnoticed_problems, &other.unnoticed_problems),
            (&mut self.triggered_actions, &other.triggered_actions),
            (&mut self.notable_events, &other.notable_events),
            (&mut self.responses, &other.responses),
        ];
        for (totals, additions) in counter_pairs {
            for (kind, count) in additions {
                *totals.entry(kind).or_default() += count;
            }
        }
    }
}
