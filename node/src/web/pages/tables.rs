//! Renders the tables of servers, past rollouts and the audit log.

use maud::{Markup, html};

use super::components::{
    approval_badge, badge, commit, group_link, highlight_commands, table, time,
};
use super::group::css_class;
use baton_api::view::{Overview, PastRolloutView, ServerView, ServiceView, format_duration};

/// Lists the services of all servers, or those of one group.
pub(super) fn servers(overview: &Overview, only_group: Option<&str>) -> Markup {
    let server_cells = |server: &ServerView| {
        html! {
            th scope="row" { (server.name) }
            td { (server.zone.as_deref().unwrap_or("–")) }
            td { (overview.describe_role(server)) }
        }
    };
    let is_silent = |server: &ServerView| {
        overview.status.silent.iter().flatten().any(|name| *name == server.name)
    };
    let rows = html! {
        @for server in &overview.servers {
            @for service in server.services.iter().filter(|service| only_group.is_none_or(|group| group == service.group)) {
                tr { (server_cells(server)) (service_cells(overview, service)) }
            }
            @if server.services.is_empty() && only_group.is_none() {
                tr { (server_cells(server)) td { "–" } td { "–" } td { @if is_silent(server) { span.badge.silent { "silent" } } } }
            }
        }
    };
    table("Table of servers", &["Server", "Zone", "Role", "Group", "Version", "State"], &rows)
}

fn service_cells(overview: &Overview, service: &ServiceView) -> Markup {
    let group = overview.status.groups.iter().find(|group| group.name == service.group);
    html! {
        td { (group_link(&service.group)) }
        td { (service.version.as_deref().unwrap_or("–")) }
        td.wide {
            span.badge.(group.map_or("idle", |group| css_class(group, service))) { (service.state) }
            @if let Some(detail) = &service.detail { " " (highlight_commands(detail)) }
            @if let Some(percent) = service.fetched_percent { " has " (percent) " % of a new release" }
        }
    }
}

/// Lists the rollouts of all groups, or of one.
pub(super) fn history(overview: &Overview, only_group: Option<&str>) -> Markup {
    let row = |rollout: &PastRolloutView| {
        html! {
            tr {
                td { (time(rollout.created_at)) }
                td { (group_link(&rollout.group)) }
                th scope="row" { (rollout.version) }
                td.change { @if let Some(origin) = &rollout.origin { (commit(origin)) } @else { "–" } }
                td { (rollout.requested_by()) }
                td { @if let Some(end) = rollout.ended_at { (format_duration(end.saturating_sub(rollout.created_at))) } }
                td.wide { (result_cell(rollout)) }
            }
        }
    };
    let rollouts = overview
        .history
        .iter()
        .filter(|rollout| only_group.is_none_or(|group| group == rollout.group));
    if rollouts.clone().next().is_none() {
        return html! { p { "Nothing has been deployed yet." } };
    }
    let column_names = ["Started", "Group", "Version", "Commit", "Ordered by", "Took", "Result"];
    table("Table of rollouts", &column_names, &html! { @for it in rollouts { (row(it)) } })
}

fn result_cell(rollout: &PastRolloutView) -> Markup {
    let reason = rollout.reason.as_deref().unwrap_or_default();
    // The request for approval is shown only once, beside the buttons.
    if rollout.awaits_approval {
        return approval_badge();
    }
    html! {
        @if let Some(phase) = rollout.phase { (badge(phase)) " " }
        span.lines { (highlight_commands(reason)) }
    }
}

pub(super) fn audit(overview: &Overview) -> Markup {
    let rows = html! {
        @for it in &overview.audit {
            tr {
                td { (time(it.at)) }
                td { (it.person.as_deref().unwrap_or("–")) }
                td { (it.node) }
                td { (it.key.as_deref().unwrap_or("–")) }
                td.wide {
                    (it.what)
                    @if let Some(why) = &it.refused { " " span.badge.down { "refused" } " " (why) }
                }
            }
        }
    };
    html! {
        (table("Table of entries", &["Time", "Person", "Server", "Key", "What"], &rows))
        p.quiet { "For older entries: " code { "baton audit" } }
    }
}
