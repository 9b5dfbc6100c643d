//! Copies a build's output to the systemd journal, for `baton logs`. The deploy command writes the
//! copy, and not the build, because the command masks the secrets.

use std::io::Write as _;
use std::process::{Child, Command, Stdio};

use baton_base::id::GroupName;

use baton_service::output::build_log_unit;

/// Writer to the journal, under a unit that names the group.
pub(super) struct JournalWriter(Option<Child>);

impl JournalWriter {
    /// Starts the writer. A failure is ignored, because the command also prints each line.
    pub(super) fn open(group: &GroupName) -> Self {
        let mut command = Command::new("systemd-run");
        command.args([
            "--quiet",
            "--collect",
            "--pipe",
            &format!("--unit={}", build_log_unit(group)),
        ]);
        command.args(["systemd-cat", "--identifier=build", "--level-prefix=false"]);
        Self(command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().ok())
    }

    pub(super) fn write(&self, line: &str) {
        if let Some(mut input) = self.0.as_ref().and_then(|it| it.stdin.as_ref()) {
            let _ = writeln!(input, "{line}");
        }
    }
}

impl Drop for JournalWriter {
    /// Closes the input, which ends the unit.
    fn drop(&mut self) {
        self.0.as_mut().map(Child::wait);
    }
}
