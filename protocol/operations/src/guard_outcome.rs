//! Reads the output of `baton guard` on another server, which may run any released version.
//!
//! Its exit code cannot tell these cases apart, because it passes on the code of its command.

pub const COMMAND_SUCCEEDED: &str = "the command has succeeded, but";
pub const PARTLY_BACK: &str = "is over, but not all of its services are in use";
pub const NO_REBOOT: &str = "no update needs a reboot";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GuardOutcome {
    Succeeded,
    NoRebootNeeded,
    /// The work has succeeded and must not run again, but the services are slow to return.
    NotBack,
    Failed,
    /// It has ended without an error from baton, as when a reboot closes the connection.
    Cut,
}

impl GuardOutcome {
    pub fn parse<'a>(has_succeeded: bool, lines: impl IntoIterator<Item = &'a str>) -> Self {
        let lines = Vec::from_iter(lines);
        let reports = |text| lines.iter().any(|line| line.contains(text));
        match has_succeeded {
            true if lines.last().is_some_and(|line| line.ends_with(NO_REBOOT)) => {
                Self::NoRebootNeeded
            }
            true => Self::Succeeded,
            false if reports(COMMAND_SUCCEEDED) || reports(PARTLY_BACK) => Self::NotBack,
            false
                if lines.iter().any(|line| line.starts_with("baton: ")) || reports(": baton: ") =>
            {
                Self::Failed
            }
            false => Self::Cut,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_outputs_keep_their_meaning() {
        let cases = [
            (true, "restarted", GuardOutcome::Succeeded),
            (true, "no update needs a reboot", GuardOutcome::NoRebootNeeded),
            (false, "baton: the command has succeeded, but a is not back", GuardOutcome::NotBack),
            (
                false,
                "baton: the maintenance of a is over, but not all of its services are in use",
                GuardOutcome::NotBack,
            ),
            (false, "waits\nbaton: the command failed (exit code 1)", GuardOutcome::Failed),
            (false, "sudo: baton: command not found", GuardOutcome::Failed),
            (false, "a reboots\nConnection to a closed by remote host.", GuardOutcome::Cut),
        ];
        for (has_succeeded, output, outcome) in cases {
            assert_eq!(GuardOutcome::parse(has_succeeded, output.lines()), outcome, "{output}");
        }
    }
}
