//! How `baton guard` has ended on one server, as it tells `baton guard --all` in a line of JSON.
//!
//! Its exit code cannot tell these cases apart, because it passes on the code of its command.

use serde::{Deserialize, Serialize};
use serde_json::json;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GuardOutcome {
    Succeeded,
    NoRebootNeeded,
    /// The work has succeeded and must not run again, but the services are slow to return.
    NotBack,
    Failed,
}

#[derive(Serialize, Deserialize)]
struct Report {
    guard_outcome: GuardOutcome,
}

impl GuardOutcome {
    /// The user's command may have left its last line open, so the report begins with a line break.
    pub fn to_report(self) -> String {
        format!("\n{}", json!(Report { guard_outcome: self }))
    }

    /// Splits standard output into what was printed before the last report, and the outcome. There
    /// is none if baton has not run to its end, as when a reboot closes the connection.
    pub fn split_off(stdout: &str) -> (&str, Option<Self>) {
        let parse = |(position, _)| {
            let (before, after) = stdout.split_at(position);
            let report: Report = serde_json::from_slice(after.lines().nth(1)?.as_bytes()).ok()?;
            Some((before, Some(report.guard_outcome)))
        };
        stdout.rmatch_indices('\n').find_map(parse).unwrap_or((stdout, None))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_report_decides_whatever_the_command_has_printed() {
        let (nested, own) = (GuardOutcome::Succeeded.to_report(), GuardOutcome::Failed.to_report());
        for printed in ["", "open line", "the command has succeeded, but\n", &nested] {
            let stdout = format!("{printed}{own}\n");
            assert_eq!(GuardOutcome::split_off(&stdout), (printed, Some(GuardOutcome::Failed)));
        }
        assert_eq!(GuardOutcome::split_off("cut\noff"), ("cut\noff", None));
    }
}
