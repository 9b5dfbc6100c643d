//! Prints the progress of a rollout while a command waits for it to finish.
//!
//! A server holds a permit while it is being updated. It is staged once it has the whole release on
//! disk. Visits are baton's own test requests to the site.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use baton_api::context::{ClientContext, RolloutReporter};
use baton_api::exit::{CommandResult, Exit};
use baton_api::fix::Fix;
use baton_api::request::Accepted;
use baton_api::shell::suggest;
use baton_api::view::{
    DeployPhase, GateState, GateView, RolloutNode, RolloutState, RolloutTaskState, RolloutView,
    RolloutWait, first_line, format_bytes, format_duration,
};
use baton_base::id::GroupName;
use baton_deploy::wait::wait;
use baton_rollout::legacy_text::{self, describe_left_open};
use baton_rollout::rollout::state::SwitchStep;
use indicatif::ProgressBar;
use serde_json::json;

use crate::terminal::output::{
    OutputFormat, eprint_line, or_dash, print_done, print_line, single_line,
};
use crate::terminal::progress::bar;
use crate::views::batches::BatchReporter;
use crate::views::causes::DelayCauses;
use crate::views::waits::WaitReporter;
use crate::views::{format_gate, phases};
use baton_api::shell;

/// Minimum interval between two lines about traffic.
const TRAFFIC_INTERVAL: Duration = Duration::from_secs(15);

/// Like `TRAFFIC_INTERVAL`, while no request fails.
const QUIET_TRAFFIC_INTERVAL: Duration = Duration::from_secs(120);

/// Most obstacles clear by themselves, as on a slow machine. Only a command that gives up says "blocked".
const WAITS: &str = "waits";

/// Prints the progress of a rollout: as a bar on a terminal, as a line for each batch of servers
/// elsewhere, or as one JSON object per event.
pub struct RolloutPrinter {
    format: OutputFormat,
    bar: Option<ProgressBar>,
    last_view: Option<RolloutView>,
    /// Nodes already reported as staged. Comparing with the last view is not enough, because the
    /// leader sometimes lacks this information.
    reported_staged: BTreeSet<String>,
    /// Last reported number of connections left open, by node.
    reported_open_connections: BTreeMap<String, u32>,
    /// Last reported gate results, by gate and server.
    gates: BTreeMap<(String, String), GateState>,
    traffic_printed_at: Instant,
    /// Notes about user files and warnings from visits that are already printed.
    printed_notes: BTreeSet<String>,
    causes: DelayCauses,
    batches: BatchReporter,
    has_printed_drain_wait: bool,
    waits: WaitReporter,
    /// When the reason why the error guard waits was last printed.
    suspicion_printed_at: Option<Instant>,
}

impl RolloutPrinter {
    pub fn new(format: OutputFormat) -> Self {
        Self {
            format,
            bar: bar(format),
            last_view: None,
            reported_staged: BTreeSet::new(),
            reported_open_connections: BTreeMap::new(),
            gates: BTreeMap::new(),
            traffic_printed_at: Instant::now(),
            printed_notes: BTreeSet::new(),
            causes: DelayCauses::default(),
            batches: BatchReporter::default(),
            has_printed_drain_wait: false,
            waits: WaitReporter::new(Instant::now()),
            suspicion_printed_at: None,
        }
    }

    fn newly_staged(&mut self, view: &RolloutView) -> Vec<String> {
        let distributes_release = !view.back && !view.restart;
        let staged =
            view.nodes.iter().filter(|node| node.staged == Some(true) && distributes_release);
        let unreported = staged.filter(|node| self.reported_staged.insert(node.name.clone()));
        unreported
            .map(|node| format!("{} has the whole release {}", node.name, view.version))
            .collect()
    }

    fn due_traffic(&mut self, view: &RolloutView) -> Vec<String> {
        let mut versions = view.traffic.iter().flat_map(|traffic| &traffic.versions);
        let has_trouble = versions.any(|version| {
            version.restarts > 0 || version.requests.is_some_and(|count| count.failed > 0)
        });
        let pause = if has_trouble || self.format.progress() == OutputFormat::Json {
            TRAFFIC_INTERVAL
        } else {
            QUIET_TRAFFIC_INTERVAL
        };
        if view.over || self.traffic_printed_at.elapsed() < pause {
            return Vec::new();
        }
        self.traffic_printed_at = Instant::now();
        Vec::from_iter(traffic(view))
    }

    fn new_notes(&mut self, view: &RolloutView) -> Vec<String> {
        let mut servers = BTreeMap::<_, Vec<_>>::new();
        for (node, note) in view
            .nodes
            .iter()
            .flat_map(|node| node.notes.iter().map(move |note| (node, first_line(note))))
        {
            // The first server with a note is printed at once, and the others together at the end.
            let is_due = self.format.progress() == OutputFormat::Json
                || view.over
                || view.phase == RolloutState::Paused
                || self.printed_notes.insert(note.to_owned());
            if is_due && self.printed_notes.insert(format!("{} {note}", node.name)) {
                servers.entry(note).or_default().push(node.name.as_str());
            }
        }
        servers
            .into_iter()
            .map(|(note, servers)| format!("note: on {}, {note}", servers.join(", ")))
            .collect()
    }

    /// Returns new warnings from visits, each only for the first server that has it, and the
    /// reasons why servers are delayed.
    fn new_warnings(&mut self, view: &RolloutView) -> Vec<String> {
        let mut lines = Vec::new();
        for node in &view.nodes {
            let new_warnings =
                node.warnings.iter().filter(|it| self.printed_notes.insert((*it).clone()));
            lines.extend(
                new_warnings
                    .map(|warning| format!("warning: on {}, {}", node.name, first_line(warning))),
            );
            let cause =
                node.cause.as_deref().filter(|_| node.failure.is_none() && view.reason.is_none());
            lines.extend(self.causes.update(&node.name, cause));
        }
        let balancer_warnings = view.passed_over.iter().map(|balancer| {
            format!("warning: the balancer on {balancer} cannot be read, and the rollback goes on without it. If it still gets requests, some may fail")
        });
        lines.extend(balancer_warnings.filter(|it| self.printed_notes.insert(it.clone())));
        // While a server holds a permit, the rollout is not waiting for the error guard.
        let is_due = view.permits == 0
            && self.suspicion_printed_at.is_none_or(|it| it.elapsed() >= TRAFFIC_INTERVAL * 2);
        if let Some(suspicion) = view.suspicion.as_ref().filter(|_| is_due) {
            self.suspicion_printed_at = Some(Instant::now());
            lines.push(format!("the rollout waits for more requests: {suspicion}"));
        }
        lines
    }

    /// Reports the first server whose drain waits for connections. The others have the same
    /// clients, so they are not reported.
    fn first_drain_wait(&mut self, view: &RolloutView) -> Option<String> {
        let line = view.nodes.iter().find_map(awaited_connections)?;
        (!std::mem::replace(&mut self.has_printed_drain_wait, true)).then_some(line)
    }

    fn newly_left_open(&mut self, view: &RolloutView) -> Vec<String> {
        let counts = view.nodes.iter().filter_map(|node| Some((&node.name, node.left_open?)));
        let changed_counts = counts.filter(|(name, count)| {
            self.reported_open_connections.insert((*name).clone(), *count) != Some(*count)
        });
        changed_counts
            .map(|(name, count)| {
                format!("{name} stops its old process: {}", describe_left_open(count))
            })
            .collect()
    }

    /// Returns a line for each gate whose result has changed. A gate without a result is explained
    /// by the reason of the pause.
    fn new_gate_results(&mut self, view: &RolloutView) -> Vec<String> {
        let is_result = |gate_view: &&GateView| {
            matches!(gate_view.state, GateState::Passed | GateState::Failed)
        };
        let changed_gates = view.gates.iter().filter(is_result).filter(|gate| {
            let key = (gate.name.clone(), gate.node.clone());
            self.gates.insert(key, gate.state) != Some(gate.state)
        });
        changed_gates.map(|gate| first_line(&format_gate(gate)).to_owned()).collect()
    }
}

impl RolloutReporter for RolloutPrinter {
    fn update(&mut self, view: &RolloutView) {
        let wait = RolloutWait::new(view);
        if !view.over {
            phases::enter(wait.phase);
        }
        let warnings = [
            self.new_notes(view),
            self.new_warnings(view),
            self.newly_left_open(view),
            self.due_traffic(view),
        ]
        .concat();
        if let Some(bar) = &self.bar {
            warnings.iter().for_each(|line| bar.suspend(|| print_line(line)));
            bar.set_length(view.nodes.len() as u64);
            bar.set_position((view.arrived + view.prepared) as u64);
            bar.set_message(format!(
                "{}\n{}",
                headline(view, wait.phase),
                single_line(&shell::adapt(&wait.line(), &view.fixes))
            ));
        } else {
            let is_text = self.format.progress() == OutputFormat::Text;
            let events_of = |view: &RolloutView| {
                if is_text {
                    [rollout_events(view, true), failures(view)].concat()
                } else {
                    json_events(view)
                }
            };
            let previous_events = self.last_view.as_ref().map(events_of).unwrap_or_default();
            let mut new_lines = Vec::from_iter(
                events_of(view).into_iter().filter(|event| !previous_events.contains(event)),
            );
            let staged = if is_text { Vec::new() } else { self.newly_staged(view) };
            if is_text {
                // The batch line comes first, except in the first update, where it follows the line
                // that announces the rollout.
                let insert_index = if self.last_view.is_some() { 0 } else { new_lines.len() };
                new_lines.splice(insert_index..insert_index, self.batches.next_line(view));
                new_lines.extend(self.first_drain_wait(view));
            }
            let mut lines = [staged, warnings, self.new_gate_results(view), new_lines].concat();
            if is_text {
                lines.extend(self.waits.next_line(Instant::now(), view, &lines));
            }
            for event in lines {
                match self.format.progress() {
                    OutputFormat::Text => self.format.print_progress(&event),
                    OutputFormat::Json => print_line(&json!({"event": event}).to_string()),
                }
            }
        }
        self.last_view = Some(view.clone());
    }

    fn finish(&mut self, view: &RolloutView) {
        if let Some(bar) = self.bar.take() {
            bar.finish_and_clear();
        }
        let view = &RolloutView { phases: phases::times(), ..view.clone() };
        let is_done = view.phase == RolloutState::Done;
        // Beside JSON, whoever reads the result reports a failure.
        if self.format == OutputFormat::Text
            || (is_done && self.format.progress() == OutputFormat::Text)
        {
            phases::describe(&view.phases).inspect(|line| self.format.print_progress(line));
            if let Some(transfer) = view.transfer.filter(|_| is_done) {
                // With its list of files, a release may take more than its own size.
                let total = (transfer.bytes_sent < transfer.bytes_total)
                    .then(|| format!(" of {}", format_bytes(transfer.bytes_total)));
                let (sent, total) = (format_bytes(transfer.bytes_sent), total.unwrap_or_default());
                self.format.print_progress(&format!("sent {sent}{total} between the servers"));
            }
            self.format.print_progress(&final_report(view));
        }
        if self.format == OutputFormat::Json {
            print_line(&serde_json::to_string(view).unwrap_or_default());
        }
    }
}

/// Returns the words beside the progress bar.
fn headline(view: &RolloutView, phase: DeployPhase) -> String {
    let direction = if view.back { "rolling back, " } else { "" };
    let time_left = view.seconds_left.map(|it| format!(", about {} left", format_duration(it)));
    format!("{direction}{phase}{}{}", stage(view), time_left.unwrap_or_default())
}

/// Describes the traffic of each version in one line, if there were any requests or restarts.
pub fn traffic(view: &RolloutView) -> Option<String> {
    let versions = &view.traffic.as_ref()?.versions;
    let has_activity = versions.iter().any(|version| {
        version.restarts > 0
            || version.requests.is_some_and(|count| count.total() + count.details.unanswered > 0)
    });
    let period = match view.over && versions.iter().any(|version| version.restarts > 0) {
        true => "requests during the rollout, restarts since it began",
        false => "during the rollout",
    };
    let versions = Vec::from_iter(versions.iter().map(ToString::to_string)).join("; ");
    has_activity.then(|| format!("{versions} ({period})"))
}

/// Names the current stage, if there are several, or the step of a blue-green rollout.
pub fn stage(view: &RolloutView) -> String {
    view.describe_stage().map(|message| format!(", {message}")).unwrap_or_default()
}

/// Returns one line for each fact about the current state. The caller skips those that it has
/// already printed. A service's last output is left to [`final_report`].
fn rollout_events(view: &RolloutView, is_text: bool) -> Vec<String> {
    let mut events = Vec::new();
    let reason = view
        .reason
        .as_ref()
        .map(|reason| format!(": {}", shell::adapt(first_line(reason), &view.fixes)));
    let stage = stage(view);
    let phase = match view.phase {
        RolloutState::Forward if view.restart => "restarts the services".to_owned(),
        RolloutState::Forward => "updates the servers".to_owned(),
        RolloutState::Blocked if is_text => WAITS.to_owned(),
        other => other.to_string(),
    };
    if let Some(names) = view.settings.as_ref().filter(|_| !view.over) {
        events.push(format!("rollout {} changes {names}", view.id));
    }
    // `final_report` reports the end, a pause or a failed start, after the last server.
    let has_failed = is_text && view.nodes.iter().any(|node| node.start_failure.is_some());
    if !view.over && view.phase != RolloutState::Paused && !has_failed {
        events.push(format!("rollout {} {phase}{stage}{}", view.id, reason.unwrap_or_default()));
    }
    if view.watch_left_seconds.is_some() {
        events.push(format!(
            "all servers run {}; baton watches it before the rollout ends",
            view.version
        ));
    }
    if view.leader.is_none() && !view.over {
        events.push(format!("no leader is known. If that lasts: {}", suggest(Fix::doctor())));
    }
    events.extend(view.control.iter().map(|server| {
        format!(
            "{} is suspect, and no old server is left: {server} goes back to {} for a comparison",
            view.version,
            or_dash(view.previous.as_ref())
        )
    }));
    for task in &view.tasks {
        match (&task.node, task.state) {
            (Some(node), _) => events.push(format!("task {} runs on {node}", task.name)),
            (None, RolloutTaskState::Done) => events.push(format!("task {} is done", task.name)),
            _ => {}
        }
    }
    events
}

/// Returns a line for each cause of failure, with all servers that have it.
fn failures(view: &RolloutView) -> Vec<String> {
    let mut servers = BTreeMap::<_, Vec<_>>::new();
    for node in &view.nodes {
        node.failure.iter().for_each(|failure| {
            servers.entry(first_line(failure)).or_default().push(node.name.as_str())
        });
    }
    servers
        .into_iter()
        .map(|(failure, servers)| {
            format!("{} failed: {failure}", baton_api::view::list_names(&servers))
        })
        .collect()
}

fn awaited_connections(node: &RolloutNode) -> Option<String> {
    let step = node
        .condition
        .as_ref()
        .filter(|step| node.permit.is_some() && legacy_text::parse_step(step).awaits_connections)?;
    Some(format!("{} is {step}", node.name))
}

/// Returns the events of the rollout and of each server, for JSON output.
fn json_events(view: &RolloutView) -> Vec<String> {
    let mut events = rollout_events(view, false);
    let target = if view.back || view.phase == RolloutState::RollingBack {
        view.previous.as_ref()
    } else {
        Some(&view.version)
    };
    // Report a server that is back before the next permit. Otherwise both would seem to be down.
    let (permit_holders, other_nodes): (Vec<_>, Vec<_>) =
        view.nodes.iter().partition(|node| node.permit.is_some());
    for node in other_nodes.into_iter().chain(permit_holders) {
        if node.permit.is_some() {
            events.push(format!("{} has a permit", node.name));
            events.extend(awaited_connections(node));
        } else if node.prepared && view.is_before_switch() {
            let port = node.instances.get(1).and_then(|green| green.port);
            events.extend(
                port.map(|port| format!("{} has {} ready on port {port}", node.name, view.version)),
            );
        } else if node.version.as_ref() == target
            && target.is_some()
            && view.switch != Some(SwitchStep::Overlapping)
        {
            // The log only records that the server was ready once. A missing condition means that
            // the leader has not responded.
            let is_ready = node.ready_in.is_some()
                || node.condition.is_none()
                || !node.instances.is_empty() && view.switch.is_some();
            events.push(match is_ready {
                true => format!("{} in service on {}", node.name, or_dash(target)),
                false => format!("{} has {}, and is not ready now", node.name, or_dash(target)),
            });
        }
        if let Some(failure) = &node.failure {
            events.push(format!("{} failed: {}", node.name, first_line(failure)));
        }
    }
    events
}

fn final_report(view: &RolloutView) -> String {
    if let Some(report) = super::start_failure::describe(view) {
        return report;
    }
    let error_guard_text = view
        .error_guard
        .as_ref()
        .filter(|_| view.phase == RolloutState::Done)
        .map(|guard| [std::slice::from_ref(&guard.text), &guard.remarks].concat().join("\n"));
    let left_behind_text = (!view.left_behind.is_empty())
        .then(|| format!("left out {}: each follows when it is back", view.left_behind.join(", ")));
    let correction = (view.awaits_correction && !view.awaits_dependency)
        .then(|| "The next deployment replaces this rollout.".to_owned());
    let port_warning =
        view.nodes.iter().filter(|_| view.phase == RolloutState::Done).find_map(|node| {
            Some(format!("warning: on {}, {}", node.name, node.foreign_port.as_ref()?))
        });
    let sites = baton_api::view::SiteView::describe_all(&view.sites).join("\n");
    let sites = Some(sites).filter(|it| !it.is_empty());
    [
        port_warning,
        error_guard_text,
        left_behind_text,
        sites,
        Some(describe_outcome(view)),
        correction,
    ]
    .into_iter()
    .flatten()
    .collect::<Vec<_>>()
    .join("\n")
}

fn describe_outcome(view: &RolloutView) -> String {
    if let Some(correction) = &view.replaced_by {
        return format!("aborted: the rollout of {correction} has replaced this one");
    }
    let reason = shell::adapt(view.reason.as_deref().unwrap_or_default(), &view.fixes);
    match view.phase {
        RolloutState::Done if view.restart => {
            format!(
                "done: after the restart, {} of {} are in service on {}",
                view.arrived, view.total, view.version
            )
        }
        RolloutState::Done => {
            format!("done: {} of {} on {}", view.arrived, view.total, view.version)
        }
        RolloutState::RolledBack if view.restart => {
            format!(
                "{reason}\nrolled back: all servers have the old {} again",
                view.settings_only_change().unwrap_or("settings")
            )
        }
        RolloutState::RolledBack => {
            format!("{reason}\nrolled back to {}", or_dash(view.previous.as_ref()))
        }
        other if reason.is_empty() => other.to_string(),
        other => format!("{other}: {reason}"),
    }
}

/// Warns that visitors will not see the release, because the group is in maintenance. Errors are
/// ignored: the wait reports a daemon that does not respond.
async fn warn_if_in_maintenance(context: &ClientContext, group: &GroupName) {
    let Ok(groups) = context.client.groups().await else { return };
    if groups.iter().any(|view| view.name == group.as_str() && view.maintenance().is_some()) {
        eprint_line(&format!(
            "warning: {group} stays in maintenance after this rollout, until: {}",
            suggest(Fix::end_suspension("maintenance", group))
        ));
    }
}

/// Waits for a rollout that this command has started. With `no_wait`, prints how to wait for it
/// later.
pub async fn follow(
    context: &ClientContext,
    format: OutputFormat,
    group: &GroupName,
    started_rollout: Accepted,
    no_wait: bool,
    timeout: Duration,
) -> CommandResult {
    let warning = async {
        if format.progress() == OutputFormat::Text {
            warn_if_in_maintenance(context, group).await;
        }
    };
    if !no_wait {
        return tokio::join!(warning, wait(context, group, started_rollout.rollout, timeout)).1;
    }
    warning.await;
    let message = format!(
        "the rollout is in progress. To wait for its end: {}",
        suggest(Fix::wait_for_rollout(group))
    );
    let selector = baton_api::request::RolloutQuery { id: started_rollout.rollout.clone() };
    let version =
        context.client.rollout(group, &selector).await.ok().map(|rollout| rollout.version);
    print_done(
        format,
        json!({"rollout": started_rollout.rollout, "group": group, "version": version}),
        &message,
    );
    Ok(Exit::Done)
}

#[cfg(test)]
mod tests {
    use baton_rollout::group::state::MemberState;
    use serde_json::json;

    use super::*;

    pub(in super::super) fn view(phase: &str) -> RolloutView {
        let view = json!({
            "id": "r7", "group": "web", "version": "v2", "previous": "v1", "phase": phase,
            "reason": null, "back": false, "over": false, "leader": "n1", "stage": 1, "stages": 1,
            "total": 3, "arrived": 1, "limit": 1, "permits": 0, "nodes": [],
        });
        baton_sparse::from_value(view)
    }

    #[test]
    fn staged_release_is_reported_once_per_node() {
        let node = |name: &str, staged, fetched| RolloutNode {
            name: name.to_owned(),
            standing: MemberState::Counted,
            version: None,
            condition: None,
            activity: None,
            staged,
            fetched,
            permit: None,
            failure: None,
            left_open: None,
            foreign_port: None,
            notes: Vec::new(),
            warnings: Vec::new(),
            cause: None,
            start_failure: None,
            ready_in: None,
            prepared: false,
            instances: Vec::new(),
        };
        let nodes = vec![
            node("n1", Some(true), None),
            node("n2", Some(false), Some(500)),
            node("n3", None, None),
        ];
        let view = RolloutView { nodes, ..view("forward") };
        let mut report = RolloutPrinter::new(OutputFormat::Json);
        assert_eq!(report.newly_staged(&view), ["n1 has the whole release v2"]);
        assert!(report.newly_staged(&view).is_empty());
    }

    #[test]
    fn the_last_lines_of_a_service_are_printed_once() {
        let reason = "ended with exit code 1: Traceback\nKeyError: 'STRIPE_KEY'".to_owned();
        let node = json!({
            "name": "web1", "standing": "counted", "version": null, "condition": null, "staged": null,
            "permit": null, "failure": reason,
        });
        let nodes = vec![baton_sparse::from_value(node)];
        let before = RolloutView { reason: Some(reason), nodes, ..view("rolling-back") };
        let after = RolloutView { phase: RolloutState::RolledBack, ..before.clone() };
        let printed = [json_events(&before), json_events(&after), vec![final_report(&after)]]
            .concat()
            .join("\n");
        assert_eq!(printed.matches("KeyError").count(), 1, "{printed}");
        insta::assert_snapshot!(printed, @"
        rollout r7 rolling-back: ended with exit code 1: Traceback
        web1 failed: ended with exit code 1: Traceback
        rollout r7 rolled-back: ended with exit code 1: Traceback
        web1 failed: ended with exit code 1: Traceback
        ended with exit code 1: Traceback
        KeyError: 'STRIPE_KEY'
        rolled back to v1
        ");
    }
}
