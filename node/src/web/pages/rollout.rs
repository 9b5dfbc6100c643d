//! Rollout under way, with the orders that fit, and releases that spread.

use maud::{Markup, html};

use super::parts::{badge, time, with_commands};
use crate::api::view::{GateState, RolloutView, Spread, Status, span};

/// Returns the releases that servers are fetching.
pub(super) fn spreading(status: &Status) -> Markup {
    html! {
        @for release in &status.spreading {
            section.card {
                h2 { (release.service) " " (release.version) " is spreading" }
                (copies(release.spread))
            }
        }
    }
}

fn copies(spread: Spread) -> Markup {
    html! { label.bar { (spread) progress max="100" value=(spread.percent) {} } }
}

/// Returns the last rollout of a group: in full while it is under way, and in one line afterwards.
pub(super) fn rollout(view: &RolloutView) -> Markup {
    html! {
        .rollout {
            .line {
                h3 { (view.title()) " " (badge(view.phase)) }
                p.quiet {
                    @if !view.person.is_empty() { "by " (view.person) ", " }
                    (time(view.ended_at.unwrap_or(view.created_at)))
                }
                (buttons(view))
            }
            @if let Some(reason) = &view.reason { p.reason { (with_commands(reason)) } }
            @if !view.over {
                label.bar { (view.arrivals()) progress max=(view.total.max(1)) value=(view.arrived) {} }
                (stages(view))
                (facts(view))
                (checks(view))
            }
        }
    }
}

fn buttons(view: &RolloutView) -> Markup {
    html! {
        p.buttons.operator {
            @for action in &view.actions {
                @let order = serde_json::json!(action.order).as_str().unwrap_or_default().to_owned();
                button id={ (order) "-" (view.group) } type="button" data-order=(order)
                    data-group=(view.group) data-state=(action.state) data-effect=(action.effect)
                    data-question={ (action.label()) " the " (view.title()) " on " (view.group) "?" }
                    { (action.label()) }
            }
        }
    }
}

fn stages(view: &RolloutView) -> Markup {
    html! {
        @if !view.stage_plan.is_empty() && !view.back {
            ol.stages aria-label="Stages" {
                @for (number, stage) in (1..).zip(&view.stage_plan) {
                    li.passed[number < view.stage] aria-current=[(number == view.stage).then_some("step")] {
                        strong { "Stage " (number) ":" } " " (stage)
                    }
                }
            }
        }
    }
}

fn facts(view: &RolloutView) -> Markup {
    let permits = format!("{} of {}", view.permits, view.limit.unwrap_or_default());
    let facts = [
        ("Permits held", Some(permits)),
        ("Step", view.switch.and(view.stage_in_words())),
        ("Waits for", view.waits_for()),
        ("Time left", view.seconds_left.map(|left| format!("about {}", span(left)))),
    ];
    html! {
        dl.facts {
            @for (name, value) in facts { @if let Some(value) = value { div { dt { (name) } dd { (value) } } } }
        }
    }
}

/// Returns the gates with their values, and the tasks.
fn checks(view: &RolloutView) -> Markup {
    let tone = |state| match state {
        GateState::Passed => "good",
        GateState::Failed => "down",
        GateState::Measuring | GateState::Inconclusive => "busy",
    };
    html! {
        @if !view.gates.is_empty() || !view.tasks.is_empty() {
            ul.checks {
                @for gate in &view.gates {
                    li {
                        "Gate " strong { (gate.name) } " on " (gate.node) " "
                        span.badge.(tone(gate.state)) { (gate.state) } " " (gate.finding.as_deref().unwrap_or_default())
                    }
                }
                @for task in &view.tasks {
                    li { "Task " strong { (task.name) } ", " (task.when) " the rollout: " (task.state) }
                }
            }
        }
    }
}
