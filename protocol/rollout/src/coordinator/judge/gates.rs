//! Judgment of a stage by its gates. Only a result passes a gate. Missing data pauses the rollout.

use core::time::Duration;

use super::{RolloutEvaluation, RolloutProgress, WORDS_BYTES_MAX};
use crate::agent::gates::{GateReading, GateResult};
use crate::fleet::command::Verdict;
use crate::fleet::rollout::HoldReason;
use crate::released_text::AWAITS_APPROVAL;
use baton_base::id::{GateName, NodeName, Round};
use baton_base::limits::GATE_TIMEOUT_MAX;
use baton_base::mutant::{self, Mutant};
use baton_base::text;

/// Time from the end of the soak in which each gate must have a result. Until then, failed queries are repeated.
const RESULT_WITHIN: Duration = Duration::from_secs(30);

/// Answer of the servers about one gate.
enum GateAnswer {
    Passed,
    /// A server still measures it for the first time since the soak.
    Awaited,
    /// There is no result, for this reason.
    Missing(String),
}

impl<'a> RolloutEvaluation<'a> {
    /// Returns the verdict on a stage in which a gate has failed. It does not wait for the end of the soak.
    pub(super) fn failed_gate(self) -> Option<Verdict> {
        let failed = self.group.open_gates().iter().find_map(|gate| {
            self.readings(gate).find_map(|(server, reading)| match &reading.last {
                Some((_, GateResult::Failed { finding })) => Some((gate, server, finding)),
                _ => None,
            })
        });
        let (gate, server, finding) = failed?;
        let finding = text::shorten(finding, WORDS_BYTES_MAX);
        let reason = format!("the gate {gate} failed, as {server} has measured: {finding}");
        Some(match self.turn_back(reason) {
            Verdict::Pause { reason, hold } => {
                Verdict::Pause { reason: format!("{reason}\n{}", self.choices()), hold }
            }
            verdict => verdict,
        })
    }

    /// Returns the verdict on a stage whose soak is over, once its gates allow one. If they pass, it is `passed`.
    pub(super) fn gates(self, progress: &mut RolloutProgress, passed: Verdict) -> Option<Verdict> {
        let next = self.evidence.round().next();
        let (since, waited) = progress.gates_since(self.now, next, RESULT_WITHIN);
        let gates = self.group.open_gates();
        for gate in gates.iter().filter(|gate| !gate.is_approval()) {
            match self.gate(gate, since) {
                GateAnswer::Passed => {}
                GateAnswer::Missing(reason) if waited >= RESULT_WITHIN => {
                    return Some(self.without_result(gate, &reason));
                }
                GateAnswer::Awaited if waited >= GATE_TIMEOUT_MAX => {
                    return Some(
                        self.without_result(gate, "a server has measured it for too long"),
                    );
                }
                GateAnswer::Missing(_) | GateAnswer::Awaited => return None,
            }
        }
        if gates.iter().any(GateName::is_approval) {
            let subject = match self.rollout.prepares() {
                true => "green".to_owned(),
                false => format!("stage {}", self.rollout.stage + 1),
            };
            let reason = format!("{subject}{AWAITS_APPROVAL} {}", self.choices());
            return Some(HoldReason::Approval.pause(reason));
        }
        Some(passed)
    }

    fn without_result(self, gate: &GateName, why: &str) -> Verdict {
        let why = text::shorten(why, WORDS_BYTES_MAX);
        let reason = format!(
            "the gate {gate} has no result: {why}\nTo measure it again: baton rollout resume -g {}. {}",
            self.name,
            self.choices()
        );
        HoldReason::Other.pause(reason)
    }

    /// Returns the answer about a gate, by results of measurements that began after the round `since`.
    fn gate(self, gate: &GateName, since: Round) -> GateAnswer {
        if mutant::active(Mutant::GateWithoutResult) {
            return GateAnswer::Passed;
        }
        if let Some(reason) = self.evidence.unmeasurable(self.now, self.fleet, self.name, gate) {
            return GateAnswer::Missing(reason);
        }
        let mut state = GateAnswer::Missing("no server has measured it yet".to_owned());
        for (server, reading) in self.readings(gate) {
            let is_late = |round: Round| round >= since || mutant::active(Mutant::GateTooEarly);
            let last = reading.last.as_ref().filter(|(round, _)| is_late(*round));
            state = match last.map(|(_, result)| result) {
                Some(GateResult::Passed { .. }) => return GateAnswer::Passed,
                Some(
                    GateResult::Inconclusive { reason } | GateResult::Failed { finding: reason },
                ) => match state {
                    GateAnswer::Awaited => state,
                    _ => GateAnswer::Missing(format!("{reason} (on {server})")),
                },
                None => GateAnswer::Awaited,
            };
        }
        state
    }

    /// Returns the readings of a gate for the current stage.
    fn readings(self, gate: &'a GateName) -> impl Iterator<Item = (&'a NodeName, &'a GateReading)> {
        let stage = self.fleet.gated_stage(self.group);
        let readings = self.evidence.gate_readings(self.now, self.fleet, self.name, gate);
        readings.filter(move |(_, reading)| Some(reading.stage) == stage)
    }

    /// Names the commands for a person who must decide about the next stage.
    fn choices(self) -> String {
        let go_on = if self.rollout.prepares() {
            "switch all servers to green"
        } else {
            "go on with the next stage"
        };
        format!(
            "To {go_on}: baton rollout promote -g {name}. To go back: baton rollback -g {name}",
            name = self.name
        )
    }
}
