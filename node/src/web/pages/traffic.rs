//! Renders the request statistics with which an admin compares the versions of a group.

use baton_guard::request_counts::RequestCount;
use maud::{Markup, html};

use super::chart::{TimeAxis, chart, legend};
use baton_api::view::{GroupView, VersionTraffic};

/// Renders the traffic of the rollout in progress, or else the traffic of the last minute.
pub(super) fn current(group: &GroupView) -> Markup {
    if group.is_plain {
        return Markup::default();
    }
    let active_rollout = group.last_rollout.as_ref().filter(|it| !it.over);
    match active_rollout.and_then(|it| it.traffic.as_ref()) {
        Some(it) => versions(
            ROLLOUT_CAPTION,
            &it.versions,
            TimeAxis::for_versions(&it.versions, it.step_seconds),
        ),
        None => versions(RECENT_CAPTION, &group.traffic, None),
    }
}

/// Renders the traffic of a finished rollout, if it had any.
pub(super) fn past(group: &GroupView) -> Markup {
    let ended_rollout = group.last_rollout.as_ref().filter(|it| it.over);
    let Some(traffic) = ended_rollout.and_then(|it| it.traffic.as_ref()) else {
        return Markup::default();
    };
    let Some(axis) = TimeAxis::for_versions(&traffic.versions, traffic.step_seconds) else {
        return Markup::default();
    };
    html! {
        h2 { "During the last rollout" }
        section.card { (versions(ROLLOUT_CAPTION, &traffic.versions, Some(axis))) }
    }
}

const ROLLOUT_CAPTION: &str =
    "Requests during the rollout, as far as the present leader has seen it.";
const RECENT_CAPTION: &str = "Requests of the last minute.";

fn versions(
    caption: &str,
    traffic_by_version: &[VersionTraffic],
    axis: Option<TimeAxis>,
) -> Markup {
    html! {
        @if !traffic_by_version.is_empty() {
            .traffic {
                p.caption { (caption) " Restarts since the last rollout began." }
                ul.versions {
                    @for traffic in traffic_by_version {
                        li {
                            strong { (traffic.version) }
                            (statistics(traffic))
                            @if let Some(axis) = axis { (chart(traffic, axis)) }
                        }
                    }
                }
                @if axis.is_some() { (legend()) }
            }
        }
    }
}

fn statistics(traffic: &VersionTraffic) -> Markup {
    let requests = traffic.requests.map(|it| it.total().to_string());
    let facts = [
        ("Weight now", traffic.weight_percent.map(|it| format!("{it} %"))),
        ("Requests", Some(requests.unwrap_or_else(|| "not counted".to_owned()))),
        ("Failed", traffic.requests.map(format_failures)),
        (
            "Unanswered",
            traffic
                .requests
                .map(|it| it.details.unanswered)
                .filter(|it| *it > 0)
                .map(|it| it.to_string()),
        ),
        (
            "Typical answer",
            traffic
                .requests
                .and_then(RequestCount::typical_milliseconds)
                .map(|it| format!("{it} ms")),
        ),
        ("Restarts", Some(traffic.restarts.to_string())),
    ];
    html! {
        dl.facts {
            @for (name, value) in facts { @if let Some(value) = value { div { dt { (name) } dd { (value) } } } }
        }
    }
}

fn format_failures(count: RequestCount) -> String {
    match (count.failed, 100.0 * count.failure_rate()) {
        (0, _) => "0".to_owned(),
        (failed, percent) if percent < 0.1 => format!("{failed} (under 0.1 %)"),
        (failed, percent) => format!("{failed} ({percent:.1} %)"),
    }
}
