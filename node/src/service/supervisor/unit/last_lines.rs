//! Last lines of a unit, as the report of a failure quotes them.

use std::path::Path;

use baton_protocol::limits::REASON_BYTES_MAX;
use baton_protocol::text;

use super::UnitSupervisor;
use crate::service::systemd::{environment, journal};

/// Last lines of the service's output in the reason of a failure.
const LINES: usize = 10;

impl UnitSupervisor {
    /// Whether a file of `EnvironmentFile=` holds settings of the server. The other ones are written for each start, in any slot.
    pub(super) fn is_source(&self, path: &Path) -> bool {
        !environment::is_printed(path) && !path.starts_with(self.dir.parent().unwrap_or(&self.dir))
    }

    /// Adds the last lines of one start of a unit to `text`, without any secret.
    pub(super) async fn said(&mut self, unit: &str, text: &str, invocation: &str) -> String {
        // An adopted unit has files with settings of its own.
        let files = self.systemd.environment_files(unit).await.unwrap_or_default();
        self.launcher.secrets.learn(files.into_iter().filter(|path| self.is_source(path)));
        // Each probe cancels the wait for a change. With a short `ready.interval`, a reading that began anew each time would never end.
        self.reading.take_if(|(read, _)| read != invocation);
        let (_, reading) = self.reading.get_or_insert_with(|| {
            let own = invocation.to_owned();
            (own.clone(), tokio::spawn(async move { journal::last_lines(&own, LINES).await }))
        });
        let lines = reading.await.unwrap_or_default().join("\n");
        self.reading = None;
        let text = format!("{text}\n{}", self.launcher.secrets.hide(&lines));
        text::shorten(text.trim_end_matches('\n'), REASON_BYTES_MAX)
    }
}
