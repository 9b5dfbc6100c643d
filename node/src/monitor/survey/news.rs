//! Events for the lasting changes in the list of problems.

use baton_base::time::UnixTime;
use baton_rollout::monitor::event::{EventKind, MonitorEvent};
use baton_rollout::monitor::problems::ProblemChanges;

use baton_api::finding::{Announcement, Finding};
use baton_api::fix::Reader;

/// Events that wait for the other nodes, and the seconds for which each does.
const NEWS_MAX: usize = 64;
const KEPT_FOR: u64 = 600;

pub(super) fn add(
    news: &mut Vec<MonitorEvent>,
    ProblemChanges { started: begun, ended }: ProblemChanges<Finding>,
    now: UnixTime,
) {
    news.retain(|event| now.0.abs_diff(event.at.0) < KEPT_FOR);
    for (kind, changed) in [(EventKind::ProblemEnded, ended), (EventKind::Problem, begun)] {
        let announced =
            changed.into_iter().filter(|(finding, _)| match finding.kind.announcement() {
                Announcement::Both => true,
                Announcement::End => kind == EventKind::ProblemEnded,
                Announcement::Neither => false,
            });
        let announced =
            announced.map(|(finding, since)| Finding { since: Some(since.0), ..finding });
        news.extend(
            Finding::merged(announced.collect())
                .into_iter()
                .map(|finding| event(kind, finding, now)),
        );
    }
    news.drain(..news.len().saturating_sub(NEWS_MAX));
}

/// Returns the event for a change. The key of an end has the same occasion as that of its beginning.
fn event(kind: EventKind, finding: Finding, now: UnixTime) -> MonitorEvent {
    let occasion = format!(
        "{}/{:.16}/{}",
        finding.kind,
        blake3::hash(finding.id().as_bytes()).to_hex().as_str(),
        finding.since.unwrap_or_default()
    );
    let fixes = finding.fixes.iter().map(|fix| fix.to_text(&Reader::default()));
    let (summary, detail) = match kind {
        EventKind::Problem => {
            (finding.summary(), fixes.reduce(|all, next| format!("{all}\n{next}")))
        }
        _ => (format!("resolved: {}", finding.summary()), None),
    };
    MonitorEvent {
        detail,
        group: finding.group,
        server: finding.servers.into_iter().next(),
        ..MonitorEvent::new(kind, &occasion, now, summary)
    }
}
