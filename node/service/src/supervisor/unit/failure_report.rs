//! Builds the failure report for a unit, which quotes the last lines of its output.

use std::path::Path;

use baton_base::limits::REASON_BYTES_MAX;
use baton_base::text;

use super::UnitSupervisor;
use crate::logs;
use crate::systemd::{environment, journal, stderr, task};

const QUOTED_LINES: usize = 10;

impl UnitSupervisor {
    /// Whether an `EnvironmentFile=` path holds the server's settings, as opposed to a file that is
    /// generated for each start, in any slot.
    pub(super) fn is_settings_file(&self, path: &Path) -> bool {
        !environment::is_env_output(path)
            && !path.starts_with(self.dir.parent().unwrap_or(&self.dir))
    }

    /// Returns why the last observed invocation exited, if systemd has restarted the unit
    /// automatically since then.
    ///
    /// The unit's state cannot show this: a restart can finish between two polls, and
    /// `systemctl restart` is not a crash.
    pub(super) async fn detect_crash(&mut self) -> Option<String> {
        let name = self.unit.name.clone();
        let restarts = self.systemd.restarts(&name).await.ok()?;
        let last_invocation =
            self.last_state.as_ref().and_then(|it| it.live_invocation()).map(str::to_owned);
        let reason =
            match last_invocation.filter(|_| self.restart_count.is_some_and(|it| it < restarts)) {
                Some(invocation) => {
                    Some(self.failure_report(&name, "the service has ended", &invocation).await)
                }
                None => None,
            };
        self.restart_count = Some(restarts);
        reason
    }

    /// Like [`Self::failure_report`]. For a task, also adds its standard error and the command that
    /// shows the full log.
    pub(super) async fn task_failure_report(
        &mut self,
        unit: &str,
        text: &str,
        invocation: &str,
    ) -> String {
        let report = self.failure_report(unit, text, invocation).await;
        if !task::is_task(unit) {
            return report;
        }
        let errors = self.launcher.secrets.redact(&stderr::lines(unit).await.join("\n"));
        let excerpt =
            stderr::excerpt(&errors, &report).map(|it| format!("Its standard error:\n{it}"));
        let hint = self
            .read_only_hint(&errors)
            .filter(|it| !report.contains(it.as_str()))
            .map(|it| format!("{it}\n"));
        let details = String::from_iter([excerpt, hint].into_iter().flatten());
        text::shorten(
            &format!("{report}\n{details}All its lines: journalctl -u {unit}"),
            REASON_BYTES_MAX,
        )
    }

    fn read_only_hint(&self, output: &str) -> Option<String> {
        logs::read_only_hint(output, &self.launcher.group, Some(&self.launcher.config))
    }

    /// Returns `text` followed by the last output lines of one invocation of a unit, with secrets
    /// masked.
    pub(super) async fn failure_report(
        &mut self,
        unit: &str,
        text: &str,
        invocation: &str,
    ) -> String {
        // An adopted unit has its own environment files, whose values must be masked too.
        let files = self.systemd.environment_files(unit).await.unwrap_or_default();
        self.launcher
            .secrets
            .add_files(files.into_iter().filter(|path| self.is_settings_file(path)));
        // Keep the read running across calls, because each probe cancels the wait for a change.
        // With a short `ready.interval`, a read that restarted each time would never finish.
        self.journal_read.take_if(|(read_invocation, _)| read_invocation != invocation);
        let (_, read_task) = self.journal_read.get_or_insert_with(|| {
            let id = invocation.to_owned();
            (id.clone(), tokio::spawn(async move { journal::last_lines(&id, QUOTED_LINES).await }))
        });
        let lines = read_task.await.unwrap_or_default().join("\n");
        self.journal_read = None;
        let text = format!("{text}\n{}", self.launcher.secrets.redact(&lines));
        // The hint is about `writable`, which images do not have. It goes last, because shortening
        // keeps the end of the text.
        let hint = self.read_only_hint(&lines).filter(|_| self.launcher.config.container.is_none());
        let text = format!("{text}\n{}", hint.unwrap_or_default());
        text::shorten(text.trim_end_matches('\n'), REASON_BYTES_MAX)
    }
}
