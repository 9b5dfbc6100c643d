//! Judges a stage by its gates, the checks that must pass before the next stage. They are judged
//! after the soak, the time for which the stage's servers must serve the release.
//!
//! Only an actual result passes a gate. Missing data pauses the rollout.

use core::time::Duration;

use super::{RolloutEvaluation, RolloutProgress, SERVICE_OUTPUT_BYTES_MAX};
use crate::agent::gates::{GateReading, GateResult};
use crate::cluster::command::RolloutVerdict;
use crate::cluster::rollout::HoldReason;
use crate::fix::{Explanation, Fix, explain};
use crate::legacy_text::AWAITS_APPROVAL;
use baton_base::id::{GateName, NodeName, Round};
use baton_base::limits::GATE_TIMEOUT_MAX;
use baton_base::mutant::{self, Mutant};
use baton_base::text;

/// Time from the end of the soak in which each gate must have a result. Until then, failed queries
/// are repeated.
const GATE_RESULT_TIMEOUT: Duration = Duration::from_secs(30);

/// Combined result of all servers for one gate.
enum GateStatus {
    Passed,
    /// A server is still taking its first measurement since the soak.
    Pending,
    /// There is no result, for this reason.
    Missing(String),
}

impl<'a> RolloutEvaluation<'a> {
    /// Returns the verdict on a stage in which a gate has failed. It does not wait for the end of
    /// the soak.
    pub(super) fn failed_gate(self) -> Option<RolloutVerdict> {
        let failure = self.group.active_gates().iter().find_map(|gate| {
            self.readings(gate).find_map(|(server, reading)| match &reading.last_result {
                Some((_, GateResult::Failed { finding })) => Some((gate, server, finding)),
                _ => None,
            })
        });
        let (gate, server, finding) = failure?;
        let finding = text::shorten(finding, SERVICE_OUTPUT_BYTES_MAX);
        let reason = format!("the gate {gate} failed, as {server} has measured: {finding}");
        Some(match self.roll_back_or_pause(reason) {
            RolloutVerdict::Pause { reason: text, fixes, .. } => HoldReason::Other
                .pause(Explanation { text, fixes }.append("\n").append(self.next_commands())),
            verdict => verdict,
        })
    }

    /// Returns the verdict on a stage whose soak is over, once its gates allow one. If they pass,
    /// it is `verdict_if_passed`.
    pub(super) fn judge_gates(
        self,
        progress: &mut RolloutProgress,
        verdict_if_passed: RolloutVerdict,
    ) -> Option<RolloutVerdict> {
        let next_round = self.reports.round().next();
        let (first_round, waited) = progress.gates_since(self.now, next_round, GATE_RESULT_TIMEOUT);
        let gates = self.group.active_gates();
        for gate in gates.iter().filter(|gate| !gate.is_approval()) {
            match self.gate_status(gate, first_round) {
                GateStatus::Passed => {}
                GateStatus::Missing(reason) if waited >= GATE_RESULT_TIMEOUT => {
                    return Some(self.pause_without_result(gate, &reason));
                }
                GateStatus::Pending if waited >= GATE_TIMEOUT_MAX => {
                    return Some(
                        self.pause_without_result(gate, "a server has measured it for too long"),
                    );
                }
                GateStatus::Missing(_) | GateStatus::Pending => return None,
            }
        }
        if gates.iter().any(GateName::is_approval) {
            let subject = match self.rollout.is_preparing() {
                true => "green".to_owned(),
                false => format!("stage {}", self.rollout.stage + 1),
            };
            let reason =
                explain(format!("{subject}{AWAITS_APPROVAL} ")).append(self.next_commands());
            return Some(HoldReason::Approval.pause(reason));
        }
        Some(verdict_if_passed)
    }

    fn pause_without_result(self, gate: &GateName, cause: &str) -> RolloutVerdict {
        let cause = text::shorten(cause, SERVICE_OUTPUT_BYTES_MAX);
        let reason = explain(format!("the gate {gate} has no result: {cause}"))
            .suggest("\nTo measure it again: ", Fix::resume(self.name))
            .append(". ")
            .append(self.next_commands());
        HoldReason::Other.pause(reason)
    }

    /// Returns the status of a gate. Only measurements that began in the round `first_round` or
    /// later count.
    fn gate_status(self, gate: &GateName, first_round: Round) -> GateStatus {
        if mutant::active(Mutant::GateWithoutResult) {
            return GateStatus::Passed;
        }
        if let Some(reason) =
            self.reports.unmeasurable_reason(self.now, self.cluster, self.name, gate)
        {
            return GateStatus::Missing(reason);
        }
        let mut status = GateStatus::Missing("no server has measured it yet".to_owned());
        for (server, reading) in self.readings(gate) {
            let is_after_soak =
                |round: Round| round >= first_round || mutant::active(Mutant::GateTooEarly);
            let last_result =
                reading.last_result.as_ref().filter(|(round, _)| is_after_soak(*round));
            status = match last_result.map(|(_, result)| result) {
                Some(GateResult::Passed { .. }) => return GateStatus::Passed,
                Some(
                    GateResult::Inconclusive { reason } | GateResult::Failed { finding: reason },
                ) => match status {
                    GateStatus::Pending => status,
                    _ => GateStatus::Missing(format!("{reason} (on {server})")),
                },
                None => GateStatus::Pending,
            };
        }
        status
    }

    /// Returns the readings of a gate for the current stage.
    fn readings(self, gate: &'a GateName) -> impl Iterator<Item = (&'a NodeName, &'a GateReading)> {
        let stage = self.cluster.gated_stage(self.group);
        let readings = self.reports.gate_readings(self.now, self.cluster, self.name, gate);
        readings.filter(move |(_, reading)| Some(reading.stage) == stage)
    }

    /// Lists the commands for an admin who must decide about the next stage.
    fn next_commands(self) -> Explanation {
        let action = if self.rollout.is_preparing() {
            "switch all servers to green"
        } else {
            "go on with the next stage"
        };
        explain(format!("To {action}"))
            .suggest(": ", Fix::promote(self.name))
            .suggest(". To go back: ", Fix::roll_back(self.name))
    }
}
