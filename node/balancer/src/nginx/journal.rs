//! Writes nginx's errors and the failed requests of a group into the journal, where `baton logs`
//! finds them. Any client can cause such lines, so their rate is bounded.

use std::os::unix::net::UnixDatagram;
use std::time::{Duration, Instant};

use baton_api::output::nginx_log_unit;
use baton_base::id::GroupName;

/// Lines of one kind and one group in each window. The others are counted.
pub(super) const LINES_MAX: usize = 20;
const WINDOW: Duration = Duration::from_secs(5);

const JOURNAL_SOCKET: &str = "/run/systemd/journal/socket";

pub struct JournalWriter {
    unit: String,
    /// What the lines are, in the plural.
    noun: &'static str,
    window_start: Option<Instant>,
    written: usize,
    omitted: usize,
}

impl JournalWriter {
    pub fn new(group: &GroupName, noun: &'static str) -> Self {
        Self { unit: nginx_log_unit(group), noun, window_start: None, written: 0, omitted: 0 }
    }

    /// Writes `lines`, which are the first of `count`. Call it without lines, too, so that a window's
    /// omissions are reported when it ends.
    pub fn write(&mut self, now: Instant, lines: impl IntoIterator<Item = String>, count: usize) {
        for line in self.admit(now, lines, count) {
            // `journalctl --unit` shows an entry about a unit if root has sent it.
            let entry = format!(
                "MESSAGE={line}\nSYSLOG_IDENTIFIER=nginx\nOBJECT_SYSTEMD_UNIT={}\n",
                self.unit
            );
            let sent = UnixDatagram::unbound().and_then(|socket| {
                socket.set_nonblocking(true)?;
                socket.send_to(entry.as_bytes(), JOURNAL_SOCKET)
            });
            if let Err(error) = sent {
                return tracing::debug!(%error, "the journal does not get nginx's {}", self.noun);
            }
        }
    }

    fn admit(
        &mut self,
        now: Instant,
        lines: impl IntoIterator<Item = String>,
        count: usize,
    ) -> Vec<String> {
        let mut summary = None;
        if self.window_start.is_none_or(|start| now - start >= WINDOW) {
            summary =
                (self.omitted > 0).then(|| format!("and {} more {}", self.omitted, self.noun));
            (self.window_start, self.written, self.omitted) = (Some(now), 0, 0);
        }
        let admitted = Vec::from_iter(lines.into_iter().take(LINES_MAX - self.written));
        self.written += admitted.len();
        self.omitted += count.saturating_sub(admitted.len());
        summary.into_iter().chain(admitted).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_beyond_the_rate_are_counted_when_their_window_ends() {
        let (mut journal, start) =
            (JournalWriter::new(&"web".parse().unwrap(), "faults"), Instant::now());
        let mut admit = |second, count| {
            journal.admit(start + Duration::from_secs(second), vec!["x".to_owned(); count], count)
        };
        assert_eq!([admit(0, 15).len(), admit(1, 15).len(), admit(4, 7).len()], [15, 5, 0]);
        assert_eq!(admit(5, 1), ["and 17 more faults", "x"]);
        assert!(admit(10, 0).is_empty());
    }
}
