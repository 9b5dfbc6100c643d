//! Renders the overall health of the mesh, its problems and its other notices.

use maud::{Markup, html};

use super::components::highlight_commands;
use baton_api::view::{MeshStatus, MessageLevel};

fn list<'a>(texts: impl Iterator<Item = &'a str>) -> Markup {
    html! { ul.notices { @for text in texts { li { (highlight_commands(text)) } } } }
}

fn has_notices(status: &MeshStatus, level: MessageLevel) -> bool {
    status.messages_at(level).next().is_some()
}

/// Only a problem is red, and only a mesh that baton can observe completely is green.
fn css_class(status: &MeshStatus) -> &'static str {
    let rollouts = || status.groups.iter().flat_map(|it| &it.last_rollout);
    let classes = [
        (has_notices(status, MessageLevel::Problem), "down"),
        (rollouts().any(|it| it.goes_back), "back"),
        (rollouts().any(|it| it.awaits_approval), "due"),
        (status.caveats().next().is_some(), "partly"),
    ];
    classes.into_iter().find_map(|(applies, class)| applies.then_some(class)).unwrap_or("good")
}

/// Renders the top of the overview page.
pub(super) fn health_banner(status: &MeshStatus) -> Markup {
    let has_problem = has_notices(status, MessageLevel::Problem);
    html! {
        section.verdict.(css_class(status)) {
            h1 { (status.headline()) }
            @if has_problem { (list(status.messages_at(MessageLevel::Problem))) }
            p.quiet {
                (status.members) @if status.members == 1 { " server" } @else { " servers" }
                @if let Some(leader) = &status.leader { " · leader " (leader) }
                " · voters " (status.voters.join(", ")) " (" (highlight_commands(&status.describe_fault_tolerance())) ")"
            }
        }
    }
}

/// Renders the problems on all pages except the overview.
pub(super) fn problems(status: &MeshStatus) -> Markup {
    html! {
        @if has_notices(status, MessageLevel::Problem) {
            section.verdict.down { h2 { (status.headline()) } (list(status.messages_at(MessageLevel::Problem))) }
        }
    }
}

/// These notices come and go, so they are placed last, where they cannot shift a button.
pub(super) fn other_notices(status: &MeshStatus) -> Markup {
    html! {
        @for (level, heading) in MessageLevel::HEADINGS {
            @if level != MessageLevel::Problem && has_notices(status, level) {
                section.plain { h2 { (heading) } (list(status.messages_at(level))) }
            }
        }
    }
}
