//! Says what a running rollout waits for, and decides when a plain-text log gets a line about it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use baton_api::context::ProgressTimer;
use baton_api::view::{
    DeployPhase, RolloutNode, RolloutState, RolloutView, first_line, format_duration, list_names,
};

/// A log gets a line about a new wait after this much silence. Most steps take less.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// After this time, the line about a wait is repeated, so that a CI system does not end a quiet job.
const REPETITION_DELAY: Duration = Duration::from_secs(30);

pub struct RolloutWait {
    pub phase: DeployPhase,
    /// Words that stay the same as long as the wait lasts.
    text: String,
    /// Words that follow them, and that change.
    progress: String,
}

impl RolloutWait {
    pub fn new(view: &RolloutView) -> Self {
        use DeployPhase::{Soak, Tasks, Transfer, Wait, Watch};
        let wait =
            |phase, text: &str| Self { phase, text: text.to_owned(), progress: String::new() };
        let countdown = |phase, text, seconds| Self {
            progress: format!(", in {}", format_duration(seconds)),
            ..wait(phase, text)
        };
        let task = view.tasks.iter().find_map(|task| Some((&task.name, task.node.as_ref()?)));
        if view.leader.is_none() {
            wait(Wait, "waiting for a leader")
        } else if let Some(reason) = view.reason.as_ref().filter(|_| is_held(view)) {
            wait(Wait, first_line(reason))
        } else if let Some((task, server)) = task {
            wait(Tasks, &format!("task {task} runs on {server}"))
        } else if let Some(servers) = Self::for_servers(view, |node| node.permit.is_some()) {
            servers
        } else if let Some(seconds) = view.soak_left_seconds {
            countdown(Soak, "waiting for the end of the soak (--soak)", seconds)
        } else if let Some(seconds) = view.watch_left_seconds {
            countdown(Watch, "waiting for the end of the watch", seconds)
        } else if view.suspicion.is_some() {
            wait(Watch, "waiting for more requests, to judge the release")
        } else if !view.gates.is_empty() {
            wait(Soak, "waiting for the gates")
        } else if let Some(spread) = view.spread {
            Self { progress: format!(": {spread}"), ..wait(Transfer, "waiting for the transfer") }
        } else if let Some(new_servers) = Self::for_servers(view, |_| true) {
            new_servers
        } else if view.holders.is_empty() {
            wait(Wait, "waiting until the servers are proven to serve")
        } else {
            wait(Wait, &format!("waiting for {}", list_names(&view.holders)))
        }
    }

    /// Servers that do the same are named together. The slowest ones give the phase.
    fn for_servers(view: &RolloutView, is_awaited: impl Fn(&RolloutNode) -> bool) -> Option<Self> {
        let mut servers = BTreeMap::<_, Vec<&str>>::new();
        for node in view.nodes.iter().filter(|node| is_awaited(node)) {
            if let Some(activity) = &node.activity {
                servers.entry(activity).or_default().push(&node.name);
            }
        }
        let parts = Vec::from_iter(servers.iter().map(|(activity, names)| {
            let verb = if names.len() == 1 { "is" } else { "are" };
            format!("{} {verb} {}", list_names(names), activity.text)
        }));
        let phase = servers.keys().next()?.phase;
        Some(Self { phase, text: parts.join(". "), progress: String::new() })
    }

    pub fn line(&self) -> String {
        format!("{}{}", self.text, self.progress)
    }
}

/// Such a rollout has a reason, which is printed as an event.
fn is_held(view: &RolloutView) -> bool {
    matches!(view.phase, RolloutState::Blocked | RolloutState::Paused)
}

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
        if !other_lines.is_empty() || view.over || is_held(view) {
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
