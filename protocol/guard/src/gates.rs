//! Evidence from gates, the checks that must pass before the next stage. Only an actual result
//! passes a gate.

use core::time::Duration;

use baton_base::id::{GateName, NodeName, Round};
use baton_base::limits::{GATE_TIMEOUT_MAX, REASON_BYTES_MAX};
use baton_base::mutant::{self, Mutant};
use baton_base::text;
use serde::{Deserialize, Serialize};

use crate::verdict::{Blame, Evidence, Need, Verdict};

/// Time from the end of the soak in which each gate must have a result. Until then, failed queries
/// are repeated.
pub const GATE_RESULT_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
pub enum GateResult {
    #[display("passed: {finding}")]
    Passed {
        /// Description of what was found.
        finding: String,
    },
    #[display("failed: {finding}")]
    Failed {
        /// Description of what was found.
        finding: String,
    },
    /// Nothing was found that speaks for or against the release.
    #[display("inconclusive: {reason}")]
    Inconclusive { reason: String },
}

impl GateResult {
    /// Shortens the description, so that it fits into a report.
    #[must_use]
    pub fn shortened(self) -> Self {
        let shorten = |text: String| text::shorten(&text, REASON_BYTES_MAX);
        match self {
            Self::Passed { finding } => Self::Passed { finding: shorten(finding) },
            Self::Failed { finding } => Self::Failed { finding: shorten(finding) },
            Self::Inconclusive { reason } => Self::Inconclusive { reason: shorten(reason) },
        }
    }
}

/// What the servers have measured of one gate in the current stage.
#[derive(Debug)]
pub struct GateObservation<'a> {
    pub gate: &'a GateName,
    /// Why no server can measure it.
    pub obstacle: Option<String>,
    /// Last result of each server, with the round in which its measurement began.
    pub results: Vec<(&'a NodeName, Option<&'a (Round, GateResult)>)>,
}

impl GateObservation<'_> {
    /// A failure counts at once, also during the soak.
    pub fn failure(&self) -> Option<Evidence> {
        self.results.iter().find_map(|&(server, result)| {
            let (_, GateResult::Failed { finding }) = result? else { return None };
            Some(Evidence::Gate {
                gate: self.gate.clone(),
                server: server.clone(),
                finding: finding.clone(),
            })
        })
    }

    /// Judges the gate when the soak has been over for `waited`. Only measurements that began in
    /// the round `first_round` or later count.
    pub fn verdict(self, first_round: Round, waited: Duration) -> Verdict {
        if mutant::active(Mutant::GateWithoutResult) {
            return Verdict::Pass;
        }
        let counts = |it: &&(Round, _)| it.0 >= first_round || mutant::active(Mutant::GateTooEarly);
        let (mut reason, mut is_measuring) = (self.obstacle.clone(), false);
        for (server, result) in self.results.into_iter().filter(|_| self.obstacle.is_none()) {
            match result.filter(counts).map(|it| &it.1) {
                Some(GateResult::Passed { .. }) => return Verdict::Pass,
                Some(
                    GateResult::Inconclusive { reason: text }
                    | GateResult::Failed { finding: text },
                ) => {
                    reason = Some(format!("{text} (on {server})"));
                }
                None => is_measuring = true,
            }
        }
        let (timeout, reason) = match is_measuring {
            true => (GATE_TIMEOUT_MAX, "a server has measured it for too long".into()),
            false => (
                GATE_RESULT_TIMEOUT,
                reason.unwrap_or_else(|| "no server has measured it yet".into()),
            ),
        };
        match waited < timeout {
            true => Verdict::Wait(Need::Measurement),
            false => Verdict::Fail(
                Blame::Unclear,
                Evidence::NoGateResult { gate: self.gate.clone(), reason },
            ),
        }
    }
}
