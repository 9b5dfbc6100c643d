//! Answer to the question whether all is well.

use maud::{Markup, html};

use super::parts::with_commands;
use baton_api::view::{Level, Status};

fn list<'a>(texts: impl Iterator<Item = &'a str>) -> Markup {
    html! { ul.notices { @for text in texts { li { (with_commands(text)) } } } }
}

fn has(status: &Status, level: Level) -> bool {
    status.notices_of(level).next().is_some()
}

/// Returns the class that fits the verdict. Only a problem is red, and only a mesh that baton sees in full is green.
fn tone(status: &Status) -> &'static str {
    let rollouts = || status.groups.iter().flat_map(|it| &it.last_rollout);
    let tones = [
        (has(status, Level::Problem), "down"),
        (rollouts().any(|it| it.goes_back), "back"),
        (rollouts().any(|it| it.awaits_approval), "due"),
        (status.caveats().next().is_some(), "partly"),
    ];
    tones.into_iter().find_map(|(applies, tone)| applies.then_some(tone)).unwrap_or("good")
}

/// Returns the head of the overview.
pub(super) fn verdict(status: &Status) -> Markup {
    let has_problem = has(status, Level::Problem);
    html! {
        section.verdict.(tone(status)) {
            h1 { (status.verdict()) }
            @if has_problem { (list(status.notices_of(Level::Problem))) }
            p.quiet {
                (status.members) @if status.members == 1 { " server" } @else { " servers" }
                @if let Some(leader) = &status.leader { " · leader " (leader) }
                " · voters " (status.voters.join(", ")) " (" (with_commands(&status.to_spare())) ")"
            }
        }
    }
}

/// Returns the problems, for the other pages.
pub(super) fn problems(status: &Status) -> Markup {
    html! {
        @if has(status, Level::Problem) {
            section.verdict.down { h2 { (status.verdict()) } (list(status.notices_of(Level::Problem))) }
        }
    }
}

/// Returns the other notices. They come and go, so they stand last, where they move no button.
pub(super) fn others(status: &Status) -> Markup {
    html! {
        @for (level, heading) in Level::HEADINGS {
            @if level != Level::Problem && has(status, level) {
                section.plain { h2 { (heading) } (list(status.notices_of(level))) }
            }
        }
    }
}
