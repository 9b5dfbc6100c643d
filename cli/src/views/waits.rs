//! Decides when a plain-text log gets a line about what a rollout waits for.

use std::time::{Duration, Instant};

use baton_api::context::ProgressTimer;
use baton_api::view::{RolloutView, RolloutWait};

/// A log gets a line about a new wait after this much silence. Most steps take less.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// After this time, the line about a wait is repeated, so that a CI system does not end a quiet job.
const REPETITION_DELAY: Duration = Duration::from_secs(30);

/// Keeps the last line of a plain-text log true.
pub struct WaitReporter {
    last_output_at: Instant,
    /// The last wait that the log has named, and when it is repeated.
    reported: Option<(String, Instant, ProgressTimer)>,
}

impl WaitReporter {
    pub fn new(now: Instant) -> Self {
        Self { last_output_at: now, reported: None }
    }

    /// Returns a line about the rollout's wait, if one is due after the `other_lines` of this moment.
    pub fn next_line(
        &mut self,
        now: Instant,
        view: &RolloutView,
        other_lines: &[String],
    ) -> Option<String> {
        let wait = RolloutWait::new(view);
        let started = || Some((wait.text.clone(), now, ProgressTimer::new(now)));
        if !other_lines.is_empty() || view.over || view.phase.is_held() {
            self.last_output_at = now;
            self.reported.take_if(|(text, ..)| *text != wait.text);
            if other_lines.contains(&wait.text) {
                self.reported = started();
            }
            return None;
        }
        let line = match &mut self.reported {
            Some((text, since, timer)) if *text == wait.text => {
                (now - *since >= REPETITION_DELAY).then(|| timer.poll_line(now, &wait.line()))??
            }
            _ if now - self.last_output_at < SILENCE_MAX => return None,
            _ => {
                self.reported = started();
                wait.line()
            }
        };
        self.last_output_at = now;
        Some(line)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn log_names_each_lasting_wait_once_and_repeats_a_long_one() {
        let view = |phase: &str, text: &str| {
            let node = |name| json!({"name": name, "standing": "counted", "permit": "p1", "activity": {"phase": phase, "text": text}});
            baton_sparse::from_value(
                json!({"phase": "forward", "leader": "web1", "nodes": [node("web1"), node("web2")]}),
            )
        };
        let start = Instant::now();
        let mut reporter = WaitReporter::new(start);
        let lines = (0..40).filter_map(|second| {
            let view = match second {
                0 => view("drain", "draining"),
                1..5 => view("start", "starting"),
                _ => view("min-healthy", "ready"),
            };
            Some((second, reporter.next_line(start + Duration::from_secs(second), &view, &[])?))
        });
        assert_eq!(
            Vec::from_iter(lines.map(|(second, line)| format!("{second}: {line}"))),
            [
                "2: web1, web2 are starting",
                "5: web1, web2 are ready",
                "35: web1, web2 are ready: 30 s so far"
            ]
        );
    }
}
