//! Renders a rollout with its action buttons, and the releases that are spreading to the servers.

use baton_guard::record::GuardResult;
use baton_rollout::log::command::RolloutOperation;
use maud::{Markup, html};

use super::components::{approval_badge, badge, commit, highlight_commands, time};
use baton_api::view::{
    DistributionProgress, GateState, MeshStatus, RolloutAction, RolloutState, RolloutView,
    format_duration, list_names,
};
use baton_release::origin::Origin;

pub(super) fn spreading(status: &MeshStatus) -> Markup {
    html! {
        @for release in &status.spreading {
            section.card {
                h2 { (release.service) " " (release.version) " is spreading" }
                (spread_bar(release.spread))
            }
        }
    }
}

fn spread_bar(spread: DistributionProgress) -> Markup {
    html! { label.bar { (spread) progress max="100" value=(spread.percent) {} } }
}

/// Renders a group's last rollout: in full while it is in progress, and as one line afterwards.
pub(super) fn rollout(view: &RolloutView, origin: Option<&Origin>) -> Markup {
    html! {
        .rollout.back[view.goes_back].due[view.awaits_approval] {
            .line {
                h3 { (view.title()) " " (state_badge(view)) }
                p.quiet {
                    @if !view.person.is_empty() { "by " (view.person) ", " }
                    (time(view.ended_at.unwrap_or(view.created_at)))
                }
                (buttons(view))
            }
            @if let Some(origin) = origin.filter(|_| view.phase != RolloutState::Done) { p { (commit(origin)) } }
            @if let Some(reason) = &view.reason { p.reason { (highlight_commands(reason)) } }
            @if !view.over {
                label.bar { (view.describe_arrivals()) progress max=(view.total.max(1)) value=(view.arrived) {} }
                (stages(view))
                (details(view))
                (checks(view))
            }
            (error_guard(view))
            @if !view.left_behind.is_empty() {
                p { "Left out " (list_names(&view.left_behind)) ": each follows when it is back." }
            }
        }
    }
}

fn state_badge(view: &RolloutView) -> Markup {
    match view.phase {
        RolloutState::Paused if view.awaits_approval => approval_badge(),
        RolloutState::Forward if view.goes_back => {
            html! { span.badge.busy { "rollback under way" } }
        }
        phase => badge(phase),
    }
}

/// Renders the action buttons. An approval comes first, and is highlighted.
fn buttons(view: &RolloutView) -> Markup {
    let approves =
        |action: &RolloutAction| view.awaits_approval && action.order == RolloutOperation::Promote;
    let mut actions: Vec<&RolloutAction> = view.actions.iter().collect();
    actions.sort_by_key(|action| !approves(action));
    html! {
        p.buttons.operator {
            @for action in actions {
                @let order = serde_json::json!(action.order).as_str().unwrap_or_default().to_owned();
                @let (label, question) = button_text(view, action);
                button id={ (order) "-" (view.group) } class=[approves(action).then_some("primary")]
                    type="button" data-order=(order)
                    data-group=(view.group) data-state=(action.state) data-effect=(action.effect)
                    data-question=(question)
                    { (label) }
            }
        }
    }
}

/// Returns a button's label and its confirmation question. A promotion is labeled by what it does
/// at this moment.
fn button_text(view: &RolloutView, action: &RolloutAction) -> (&'static str, String) {
    let target = view.returns_to.as_ref().or(view.earlier_version.as_ref());
    let (label, connecting_words) = match action.order {
        RolloutOperation::Rollback if let Some(target) = target => {
            return (action.label(), format!("Roll {} back to {target}?", view.group));
        }
        RolloutOperation::Promote if view.awaits_approval => ("Approve", "the"),
        RolloutOperation::Promote if view.arrived == view.total => ("End the watch", "of the"),
        _ => (action.label(), "the"),
    };
    (label, format!("{label} {connecting_words} {} on {}?", view.title(), view.group))
}

/// Renders the verdict of the error guard, which compares the failed requests of the new and the
/// old version.
fn error_guard(view: &RolloutView) -> Markup {
    let Some(guard) = &view.error_guard else { return Markup::default() };
    let judgment = match guard.result {
        _ if view.suspicion.is_some() => Some(("busy", "waits for more requests")),
        Some(GuardResult::Passed) if !guard.is_clean => Some(("busy", "not clearly worse")),
        Some(GuardResult::Passed) if !view.over => Some(("good", "passed so far")),
        Some(GuardResult::Passed) => Some(("good", "passed")),
        Some(GuardResult::Failed) => Some(("down", "failed")),
        Some(GuardResult::Uncounted | GuardResult::TooFewRequests) | None => None,
    };
    html! {
        p {
            "Error guard: "
            @if let Some((tone, label)) = judgment { span.badge.(tone) { (label) } " " }
            (highlight_commands(view.suspicion.as_ref().unwrap_or(&guard.text)))
        }
        @for remark in &guard.remarks { p { (remark) } }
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

fn details(view: &RolloutView) -> Markup {
    let permits = format!("{} of {}", view.permits, view.limit.unwrap_or_default());
    let facts = [
        ("Permits held", Some(permits)),
        ("Step", view.switch.and(view.describe_stage())),
        ("Now", view.describe_wait()),
        ("Time left", view.seconds_left.map(|left| format!("about {}", format_duration(left)))),
    ];
    html! {
        dl.facts {
            @for (name, value) in facts { @if let Some(value) = value { div { dt { (name) } dd { (value) } } } }
        }
    }
}

/// Renders the gates with their results, and the tasks.
fn checks(view: &RolloutView) -> Markup {
    let css_class = |state| match state {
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
                        span.badge.(css_class(gate.state)) { (gate.state) } " " (gate.finding.as_deref().unwrap_or_default())
                    }
                }
                @for task in &view.tasks {
                    li { "Task " strong { (task.name) } ", " (task.when) " the rollout: " (task.state) }
                }
            }
        }
    }
}
