//! SVG chart of a version's requests during a rollout. Its styles are in `page.css`, because the
//! page allows no inline styles.

use baton_guard::request_counts::RequestCount;
use maud::{Markup, html};

use baton_api::view::{VersionTraffic, format_duration};

/// Edges of the plot area, in SVG units. The labels are outside of it.
const LEFT: f64 = 56.0;
const RIGHT: f64 = 356.0;
const TOP: f64 = 24.0;
const BOTTOM: f64 = 104.0;

/// Minimum height of a nonzero count, so that one failure among thousands is visible.
const HEIGHT_MIN: f64 = 2.0;

/// The time axis grows by this many steps at once, so that the chart does not shift with each
/// update.
const AXIS_INCREMENT_STEPS: usize = 10;

/// Time axis, which the charts of all versions share.
#[derive(Clone, Copy)]
pub(super) struct TimeAxis {
    steps: usize,
    step_seconds: u64,
}

impl TimeAxis {
    /// Returns an axis that fits all versions, or `None` if there are no requests to draw.
    pub(super) fn for_versions(versions: &[VersionTraffic], step_seconds: u64) -> Option<Self> {
        let versions_with_requests =
            versions.iter().filter(|traffic| traffic.steps.iter().any(|step| step.total() > 0));
        let steps = versions_with_requests
            .map(|it| it.steps.len())
            .max()?
            .next_multiple_of(AXIS_INCREMENT_STEPS);
        Some(Self { steps, step_seconds })
    }

    fn label(self, step: usize) -> String {
        let seconds = self.step_seconds.saturating_mul(step as u64);
        match (seconds / 60, seconds % 60) {
            (minutes @ 1..100, 0) => format!("{minutes} min"),
            (minutes @ 1..100, extra_seconds) => format!("{minutes} min {extra_seconds} s"),
            _ => format_duration(seconds),
        }
    }
}

/// Draws the failed requests as a solid area, and the served ones as a pale area on top of it.
///
/// Each version has its own scale. On a common scale, the failures of a canary would be too flat to
/// see.
pub(super) fn chart(traffic: &VersionTraffic, axis: TimeAxis) -> Markup {
    let peak = traffic.steps.iter().map(|it| it.total()).max().unwrap_or(0).max(1);
    let area =
        |count: fn(&RequestCount) -> u64| outline(traffic.steps.iter().map(count), peak, axis);
    let (total_area, failed) = (area(|it| it.total()), area(|it| it.failed));
    let middle = LEFT + (RIGHT - LEFT) / 2.0;
    let axes =
        format!("M{LEFT} {TOP}h-4h4V{BOTTOM}h-4H{RIGHT}v4M{middle} {BOTTOM}v4M{LEFT} {BOTTOM}v4");
    let ticks =
        [(LEFT, "start", 0), (middle, "middle", axis.steps / 2), (RIGHT, "end", axis.steps)];
    html! {
        svg.chart viewBox="0 0 360 140" role="img" aria-label=(description(traffic, axis)) {
            path.served d=(total_area) {}
            path.failed d=(failed) {}
            path.axes d=(axes) {}
            text x=(LEFT) y="13" { "requests per " (axis.label(1)) }
            text x=(LEFT - 7.0) y=(TOP + 4.0) text-anchor="end" { (peak) }
            text x=(LEFT - 7.0) y=(BOTTOM + 4.0) text-anchor="end" { "0" }
            @for (x, anchor, step) in ticks {
                text x=(x) y="121" text-anchor=(anchor) { (axis.label(step)) }
            }
            text x=(middle) y="136" text-anchor="middle" { "time in the rollout" }
        }
    }
}

/// Returns the SVG path around the area under these counts. A count of `peak` reaches the top.
fn outline(counts: impl Iterator<Item = u64>, peak: u64, axis: TimeAxis) -> String {
    let mut path = format!("M{LEFT} {BOTTOM}");
    for (step, count) in counts.enumerate() {
        let height = match count {
            0 => 0.0,
            _ => ((BOTTOM - TOP) * count as f64 / peak as f64).max(HEIGHT_MIN),
        };
        let right = LEFT + (RIGHT - LEFT) * (step + 1) as f64 / axis.steps as f64;
        path += &format!("V{:.1}H{right:.1}", BOTTOM - height);
    }
    format!("{path}V{BOTTOM}Z")
}

/// Describes when requests failed, for screen readers.
fn description(VersionTraffic { version, steps, .. }: &VersionTraffic, axis: TimeAxis) -> String {
    let has_failed = |step: &RequestCount| step.failed > 0;
    let failures = match steps.iter().position(has_failed).zip(steps.iter().rposition(has_failed)) {
        Some((first, last)) => {
            format!("failures between {} and {}", axis.label(first), axis.label(last + 1))
        }
        None => "no failures".to_owned(),
    };
    format!("Requests of {version} over the time of the rollout: {failures}")
}

pub(super) fn legend() -> Markup {
    html! {
        ul.legend {
            li { span.swatch.served {} "served (pale)" }
            li { span.swatch.failed {} "failed (solid)" }
            li.quiet { "Each version has its own scale." }
        }
    }
}
