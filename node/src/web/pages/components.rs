//! Small HTML components that several pages use.

use baton_api::fix::prose::is_command_name;
use baton_base::limits::REASON_BYTES_MAX;
use baton_base::text::shorten;
use baton_release::origin::Origin;
use jiff::Timestamp;
use maud::{Markup, html};

use baton_api::view::RolloutState;

/// Renders a timestamp in UTC. The browser converts it to local time.
pub(super) fn time(unix: u64) -> Markup {
    let moment =
        i64::try_from(unix).ok().and_then(|it| Timestamp::from_second(it).ok()).unwrap_or_default();
    html! { time datetime=(moment) { (moment.strftime("%F %T UTC")) } }
}

/// Renders the commands in a message as code. A command starts after a colon or an opening
/// parenthesis, and ends with its clause.
pub(super) fn highlight_commands(text: &str) -> Markup {
    // Another server chooses the text, so limit its length and avoid recursion.
    let text = shorten(text, REASON_BYTES_MAX);
    let (mut rest, mut parts) = (text.as_str(), Vec::new());
    while let Some((before, command, after)) = first_command(rest) {
        parts.push(html! { (before) code { (command) } });
        rest = after;
    }
    html! { @for part in parts { (part) } (rest) }
}

/// Returns the text before the first command, the command, and the text after it.
fn first_command(text: &str) -> Option<(&str, &str, &str)> {
    let is_command = |rest: &str| match rest.split_once(' ') {
        Some(("baton", args)) => {
            args.split([' ', '.', ',', ';', ')', '\n']).next().is_some_and(is_command_name)
        }
        Some((program, _)) => ["journalctl", "systemctl"].contains(&program),
        None => false,
    };
    let marks = text.match_indices(": ").chain(text.match_indices('('));
    let parts = marks.map(|(at, mark)| text.split_at(at + mark.len()));
    let (before, rest) = parts.filter(|(_, rest)| is_command(rest)).min_by_key(|it| it.0.len())?;
    let end = [". ", "; ", ", ", ")", "\n"].iter().filter_map(|it| rest.find(it)).min();
    let (command, after) = rest.split_at_checked(end.unwrap_or(rest.len()))?;
    Some((before, command, after))
}

/// Renders the badge of a rollout that is paused only for an approval.
pub(super) fn approval_badge() -> Markup {
    html! { span.badge.due { "approval due" } }
}

pub(super) fn badge(state: RolloutState) -> Markup {
    let (class, label) = match state {
        RolloutState::Forward => ("new", "under way"),
        RolloutState::Blocked => ("down", "blocked"),
        RolloutState::Paused => ("busy", "paused"),
        RolloutState::RollingBack => ("busy", "rolling back"),
        RolloutState::Done => ("good", "done"),
        RolloutState::RolledBack => ("down", "rolled back"),
        RolloutState::Aborted => ("idle", "aborted"),
    };
    html! { span.badge.(class) { (label) } }
}

/// Renders a commit with its subject and author. The id is a link if the repository has an HTTPS
/// address.
pub(super) fn commit(origin: &Origin) -> Markup {
    let short_id = html! { code { (origin.marked_commit()) } };
    let https_url = origin.repository.as_ref().filter(|it| it.starts_with("https://"));
    html! {
        @if let Some(repository) = https_url.map(|it| it.trim_end_matches(".git")) {
            a href={ (repository) "/commit/" (origin.commit) } { (short_id) }
        } @else { (short_id) }
        " " bdi { (origin.describe_change()) }
    }
}

pub(super) fn group_link(name: &str) -> Markup {
    html! { a href={ "/groups/" (name) } { (name) } }
}

/// Renders a table that scrolls horizontally if it is too wide, also by keyboard.
pub(super) fn table(name: &str, column_names: &[&str], rows: &Markup) -> Markup {
    html! {
        .scroll role="region" aria-label=(name) tabindex="0" {
            table {
                thead { tr { @for cell in column_names { th scope="col" { (cell) } } } }
                tbody { (rows) }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_marked_and_everything_is_escaped() {
        let html =
            highlight_commands("<b> failed: baton doctor. Or (baton status) ü").into_string();
        assert_eq!(
            html,
            "&lt;b&gt; failed: <code>baton doctor</code>. Or (<code>baton status</code>) ü"
        );
        assert!(highlight_commands(&"(baton logs)".repeat(100_000)).into_string().len() < 10_000);
        assert_eq!(
            highlight_commands("web: baton is not connected (see: journalctl -u baton)")
                .into_string(),
            "web: baton is not connected (see: <code>journalctl -u baton</code>)"
        );
        let (repository, subject) = (Some("javascript:alert(1)".to_owned()), "<a href>".to_owned());
        let html = commit(&Origin { repository, subject, ..Origin::default() }).into_string();
        assert!(!html.contains("<a"), "{html}");
    }
}
