//! Creates events when a confirmed problem starts or ends.

use baton_base::time::UnixTime;
use baton_operations::events::event::{EventKind, MonitorEvent};
use baton_operations::monitor::problem_tracker::ProblemChanges;

use baton_api::fix::ShellContext;
use baton_api::problems::{EventPolicy, Problem};

/// How many events the survey keeps for the other nodes to copy, and for how long.
const EVENTS_MAX: usize = 64;
const EVENT_RETENTION_SECS: u64 = 600;

pub(super) fn add_events(
    events: &mut Vec<MonitorEvent>,
    ProblemChanges { started: started_problems, ended }: ProblemChanges<Problem>,
    now: UnixTime,
) {
    events.retain(|event| now.0.abs_diff(event.at.0) < EVENT_RETENTION_SECS);
    for (kind, problems) in
        [(EventKind::ProblemEnded, ended), (EventKind::Problem, started_problems)]
    {
        let announced =
            problems.into_iter().filter(|(problem, _)| match problem.kind.announcement() {
                EventPolicy::Both => true,
                EventPolicy::End => kind == EventKind::ProblemEnded,
                EventPolicy::Neither => false,
            });
        let announced =
            announced.map(|(problem, since)| Problem { since: Some(since.0), ..problem });
        events.extend(
            Problem::merge_similar(announced.collect())
                .into_iter()
                .map(|problem| event(kind, problem, now)),
        );
    }
    events.drain(..events.len().saturating_sub(EVENTS_MAX));
}

/// The events for the start and the end of a problem share a part of their keys: the problem's
/// kind, id and start time.
fn event(kind: EventKind, problem: Problem, now: UnixTime) -> MonitorEvent {
    let shared_key_part = format!(
        "{}/{:.16}/{}",
        problem.kind,
        blake3::hash(problem.id().as_bytes()).to_hex().as_str(),
        problem.since.unwrap_or_default()
    );
    let fixes = problem.fixes.iter().map(|fix| fix.to_text(&ShellContext::default()));
    let (summary, detail) = match kind {
        EventKind::Problem => {
            (problem.summary(), fixes.reduce(|all, next| format!("{all}\n{next}")))
        }
        _ => (format!("resolved: {}", problem.summary()), None),
    };
    MonitorEvent {
        detail,
        group: problem.group,
        server: problem.servers.into_iter().next(),
        ..MonitorEvent::new(kind, &shared_key_part, now, summary)
    }
}
