//! Judges a stage by its gates, the checks that must pass before the next stage.
//!
//! Only an actual result passes a gate. Missing data pauses the rollout.

use core::time::Duration;

use super::{RolloutEvaluation, RolloutProgress, SERVICE_OUTPUT_BYTES_MAX};
use crate::agent::gates::{GateReading, GateResult};
use crate::cluster::command::RolloutVerdict;
use crate::cluster::rollout::HoldReason;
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
        let failed = self.group.active_gates().iter().find_map(|gate| {
            self.readings(gate).find_map(|(server, reading)| match &reading.last {
                Some((_, GateResult::Failed { finding })) => Some((gate, server, finding)),
                _ => None,
            })
        });
        let (gate, server, finding) = failed?;
        let finding = text::shorten(finding, SERVICE_OUTPUT_BYTES_MAX);
        let reason = format!("the gate {gate} failed, as {server} has measured: {finding}");
        Some(match self.roll_back_or_pause(reason) {
            RolloutVerdict::Pause { reason, hold } => RolloutVerdict::Pause {
                reason: format!("{reason}\n{}", self.next_commands()),
                hold,
            },
            verdict => verdict,
        })
    }

    /// Returns the verdict on a stage whose soak is over, once its gates allow one. If they pass,
    /// it is `passed`.
    pub(super) fn judge_gates(
        self,
        progress: &mut RolloutProgress,
        passed: RolloutVerdict,
    ) -> Option<RolloutVerdict> {
        let next = self.reports.round().next();
        let (since, waited) = progress.gates_since(self.now, next, GATE_RESULT_TIMEOUT);
        let gates = self.group.active_gates();
        for gate in gates.iter().filter(|gate| !gate.is_approval()) {
            match self.gate_status(gate, since) {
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
            let reason = format!("{subject}{AWAITS_APPROVAL} {}", self.next_commands());
            return Some(HoldReason::Approval.pause(reason));
        }
        Some(passed)
    }

    fn pause_without_result(self, gate: &GateName, cause: &str) -> RolloutVerdict {
        let cause = text::shorten(cause, SERVICE_OUTPUT_BYTES_MAX);
        let reason = format!(
            "the gate {gate} has no result: {cause}\nTo measure it again: baton rollout resume -g {}. {}",
            self.name,
            self.next_commands()
        );
        HoldReason::Other.pause(reason)
    }

    /// Returns the status of a gate. Only measurements that began in the round `since` or later
    /// count.
    fn gate_status(self, gate: &GateName, since: Round) -> GateStatus {
        if mutant::active(Mutant::GateWithoutResult) {
            return GateStatus::Passed;
        }
        if let Some(reason) =
            self.reports.unmeasurable_reason(self.now, self.cluster, self.name, gate)
        {
            return GateStatus::Missing(reason);
        }
        let mut state = GateStatus::Missing("no server has measured it yet".to_owned());
        for (server, reading) in self.readings(gate) {
            let is_late = |round: Round| round >= since || mutant::active(Mutant::GateTooEarly);
            let last = reading.last.as_ref().filter(|(round, _)| is_late(*round));
            state = match last.map(|(_, result)| result) {
                Some(GateResult::Passed { .. }) => return GateStatus::Passed,
                Some(
                    GateResult::Inconclusive { reason } | GateResult::Failed { finding: reason },
                ) => match state {
                    GateStatus::Pending => state,
                    _ => GateStatus::Missing(format!("{reason} (on {server})")),
                },
                None => GateStatus::Pending,
            };
        }
        state
    }

    /// Returns the readings of a gate for the current stage.
    fn readings(self, gate: &'a GateName) -> impl Iterator<Item = (&'a NodeName, &'a GateReading)> {
        let stage = self.cluster.gated_stage(self.group);
        let readings = self.reports.gate_readings(self.now, self.cluster, self.name, gate);
        readings.filter(move |(_, reading)| Some(reading.stage) == stage)
    }

    /// Lists the commands for an admin who must decide about the next stage.
    fn next_commands(self) -> String {
        let action = if self.rollout.is_preparing() {
            "switch all servers to green"
        } else {
            "go on with the next stage"
        };
        format!(
            "To {action}: baton rollout promote -g {name}. To go back: baton rollback -g {name}",
            name = self.name
        )
    }
}
