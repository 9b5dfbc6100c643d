//! Renders a group with its servers, zone by zone.

use std::collections::BTreeMap;

use maud::{Markup, html};

use super::components::{commit, group_link};
use super::rollout::rollout;
use super::{Section, directory, tables, traffic};
use baton_api::view::{GroupView, Overview, ServerView, ServiceState, ServiceView};

/// Up to this many servers, each gets a tile with its name. In a larger group, each is a small
/// square.
const TILES_MAX: usize = 30;

type Member<'a> = (&'a ServerView, &'a ServiceView);

/// Renders a group's card on the overview page.
pub(super) fn card(overview: &Overview, group: &GroupView) -> Markup {
    html! {
        section.card {
            .line { h2 { (group_link(&group.name)) } (summary(group)) }
            (body(overview, group))
        }
    }
}

pub(super) fn page(overview: &Overview, group: &GroupView, problems: Section) -> Vec<Section> {
    let only_group = Some(group.name.as_str());
    vec![
        Section::new("heading", html! { .line { h1 { "Group " (group.name) } (summary(group)) } }),
        problems,
        Section::new(
            "group",
            html! { section.card { h2.unseen { "Now" } (body(overview, group)) } },
        ),
        Section::new("traffic", traffic::past(group)),
        Section::new("files", directory::facts(overview, group)),
        Section::new("history", html! { h2 { "History" } (tables::history(overview, only_group)) }),
        Section::new("servers", html! { h2 { "Servers" } (tables::servers(overview, only_group)) }),
    ]
}

pub(super) fn ungrouped_servers(overview: &Overview) -> Markup {
    let silent = overview.status.silent.as_deref();
    let idle_servers: Vec<_> =
        overview.servers.iter().filter(|it| it.services.is_empty()).collect();
    html! {
        @if !idle_servers.is_empty() {
            section.card {
                h2 { "Servers without a service" }
                ul.tiles {
                    @for server in idle_servers.iter().take(TILES_MAX) {
                        @let is_silent = silent.is_some_and(|all| all.contains(&server.name));
                        li.(if is_silent { "silent" } else { "idle" }) {
                            strong { (server.name) } span { (overview.describe_role(server)) @if is_silent { ", silent" } }
                        }
                    }
                }
                @if idle_servers.len() > TILES_MAX { p { a href="/servers" { "All " (idle_servers.len()) " of them" } } }
            }
        }
        @if overview.status.groups.is_empty() {
            p { "There is no group yet. Run " code { "baton group create" } ", or " code { "baton adopt" } "." }
        }
    }
}

fn summary(group: &GroupView) -> Markup {
    html! {
        p.quiet {
            @if let Some(version) = &group.version {
                (group.service.as_deref().unwrap_or_default()) " " (version)
                @if let Some(origin) = &group.origin { " " (commit(origin)) }
            } @else { "no complete rollout yet" }
            @if let Some(serving) = group.known_serving() { " · " (serving) " of " (group.members) " in service" }
            @if let Some(limit) = group.limit { " · at most " (limit) " down at once" }
        }
    }
}

fn body(overview: &Overview, group: &GroupView) -> Markup {
    let mut zones: BTreeMap<Option<&str>, Vec<Member<'_>>> = BTreeMap::new();
    for member in overview.members(&group.name) {
        zones.entry(member.0.zone.as_deref()).or_default().push(member);
    }
    let is_large = group.members > TILES_MAX;
    html! {
        @if let Some(window) = &group.frozen { p { span.badge.work { "frozen" } " No new release " (window) } }
        @if let Some(view) = &group.last_rollout {
            @let past = overview.history.iter().find(|past| past.id == view.id);
            (rollout(view, past.and_then(|past| past.origin.as_ref())))
        }
        (traffic::current(group))
        .zones {
            @for (zone, members) in &zones {
                div {
                    @if zone.is_some() || zones.len() > 1 {
                        h3.zone { @if let Some(zone) = zone { "Zone " (zone) } @else { "No zone" } }
                    }
                    @if is_large { (squares(group, members)) } @else { (tiles(group, members)) }
                }
            }
        }
    }
}

fn tiles(group: &GroupView, members: &[Member<'_>]) -> Markup {
    html! {
        ul.tiles {
            @for (server, service) in members {
                li.(css_class(group, service)) title=[&service.detail] {
                    strong { (server.name) }
                    span { (state_label(service)) }
                    @if let Some(percent) = service.fetched_percent {
                        progress max="100" value=(percent) aria-label="Release fetched" {}
                    }
                }
            }
        }
    }
}

/// Renders a large group as small squares, with a legend that has the same counts for screen
/// readers.
fn squares(group: &GroupView, members: &[Member<'_>]) -> Markup {
    let mut counts: BTreeMap<_, usize> = BTreeMap::new();
    for (_, service) in members {
        *counts
            .entry((service.state, state_label(service), css_class(group, service)))
            .or_default() += 1;
    }
    let fetching = members.iter().filter(|(_, service)| service.fetched_percent.is_some()).count();
    html! {
        .squares aria-hidden="true" {
            @for (server, service) in members {
                i.(css_class(group, service)) data-fifths=[service.fetched_percent.map(|it| it / 20)]
                    title={ (server.name) ": " (state_label(service)) } {}
            }
        }
        ul.legend {
            @for ((_, words, tone), count) in counts { li { i.(tone) {} (count) " " (words) } }
            @if fetching > 0 { li { i.good data-fifths="2" {} (fetching) " fetching a release" } }
        }
    }
}

fn state_label(service: &ServiceView) -> String {
    match (service.state, &service.version) {
        (ServiceState::Serving, Some(version)) => format!("serving {version}"),
        (state, _) => state.to_string(),
    }
}

/// Returns the class that gives a service its color and symbol.
pub(super) fn css_class(group: &GroupView, service: &ServiceView) -> &'static str {
    match service.state {
        ServiceState::Serving if group.runs_other_version(service) => "new",
        ServiceState::Serving => "good",
        ServiceState::Updating | ServiceState::Starting => "busy",
        ServiceState::Maintenance => "work",
        ServiceState::Down => "down",
        ServiceState::Silent => "silent",
        ServiceState::Quarantined | ServiceState::Empty | ServiceState::Unknown => "idle",
    }
}
