//! What a running rollout waits for.

use std::collections::BTreeMap;

use super::{RolloutNode, RolloutView};
use crate::view::{DeployPhase, first_line, format_duration, list_names};

pub struct RolloutWait {
    pub phase: DeployPhase,
    /// Words that stay the same as long as the wait lasts.
    pub text: String,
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
        } else if let Some(reason) = view.reason.as_ref().filter(|_| view.phase.is_held()) {
            wait(Wait, first_line(reason))
        } else if let Some((task, server)) = task {
            wait(Tasks, &format!("task {task} runs on {server}"))
        } else if let Some(servers) = Self::for_servers(view, |node| node.permit.is_some()) {
            servers
        } else if !view.holders.is_empty() {
            wait(Wait, &format!("waiting for {}", list_names(&view.holders)))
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
        } else {
            wait(Wait, "waiting until the servers are proven to serve")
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
