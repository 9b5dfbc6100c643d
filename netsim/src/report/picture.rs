//! Draws a run as an SVG timeline: when each host was out of service, when it held a permit (the
//! leader's permission to go down), and how the releases spread.

use core::fmt::Write as _;
use core::time::Duration;
use std::collections::BTreeMap;

use baton_base::collect::CollectTree as _;
use baton_base::id::ReleaseId;

use crate::report::timeline::{DaemonState, HostState, PermitState, Span, Timeline};

const LEFT_MARGIN: f64 = 90.0;
const WIDTH: f64 = 1180.0;
const ROW_HEIGHT: f64 = 22.0;
const TOP_MARGIN: f64 = 92.0;
const PANEL_HEIGHT: f64 = 90.0;

/// Colors of a service that serves, by its release.
const RELEASE_COLORS: [&str; 6] =
    ["#b7dfc4", "#a9cce8", "#d7c3ea", "#f2d9a6", "#bfe3e0", "#e6c6cf"];
const TAKEN_DOWN_COLOR: &str = "#f08c2e";
const OUT_OF_SERVICE_COLOR: &str = "#c62f2f";

/// Seconds between two marks of the axis. The first value that leaves room for the labels is used.
const AXIS_STEPS: [u64; 6] = [5, 10, 30, 60, 120, 300];

const STYLE: &str = "text{font:12px sans-serif;fill:#222}.small{font-size:10px;fill:#555}\
                     .title{font-size:16px;font-weight:bold}.axis{stroke:#ddd}.fault{stroke:#c62f2f;\
                     stroke-dasharray:2 2;stroke-opacity:.5}.line{fill:none;stroke-width:1.8}";

pub(crate) fn draw(timeline: &Timeline, title: &str) -> String {
    let picture = Picture { timeline, colors: release_colors(timeline), svg: String::new() };
    picture.draw(title)
}

fn release_colors(timeline: &Timeline) -> BTreeMap<ReleaseId, &'static str> {
    let mut by_first_appearance: Vec<_> =
        timeline.spread.iter().map(|(id, steps)| (steps.first(), *id)).collect();
    by_first_appearance.sort();
    by_first_appearance
        .into_iter()
        .map(|(_, id)| id)
        .zip(RELEASE_COLORS.into_iter().cycle())
        .collect_map()
}

struct Picture<'a> {
    timeline: &'a Timeline,
    colors: BTreeMap<ReleaseId, &'static str>,
    svg: String,
}

impl Picture<'_> {
    fn draw(mut self, title: &str) -> String {
        let rows_height = self.timeline.hosts.len() as f64 * ROW_HEIGHT;
        let height = TOP_MARGIN + rows_height + 2.0 * PANEL_HEIGHT + 90.0;
        let _ = write!(
            self.svg,
            "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {} {height}\"><style>{STYLE}</style>\
             <rect width=\"100%\" height=\"100%\" fill=\"#fff\"/>",
            LEFT_MARGIN + WIDTH + 30.0,
        );
        self.text(12.0, 24.0, "title", title);
        self.draw_legend();
        let bottom = TOP_MARGIN + rows_height + 2.0 * PANEL_HEIGHT + 50.0;
        self.draw_axis(bottom);
        for (host, spans) in self.timeline.hosts.iter().enumerate() {
            self.draw_row(TOP_MARGIN + host as f64 * ROW_HEIGHT, host, spans);
        }
        self.draw_faults(bottom);
        self.draw_permit_panel(TOP_MARGIN + rows_height + 20.0);
        self.draw_spread_panel(TOP_MARGIN + rows_height + PANEL_HEIGHT + 40.0);
        self.svg.push_str("</svg>\n");
        self.svg
    }

    fn x(&self, at: Duration) -> f64 {
        let total_seconds = self.timeline.end.as_secs_f64().max(1.0);
        LEFT_MARGIN + WIDTH * at.as_secs_f64() / total_seconds
    }

    fn text(&mut self, x: f64, y: f64, class: &str, text: &str) {
        let text = escape(text);
        let _ = write!(self.svg, "<text x=\"{x:.1}\" y=\"{y:.1}\" class=\"{class}\">{text}</text>");
    }

    fn rect(&mut self, [x, y, width, height]: [f64; 4], fill: &str, tooltip: &str) {
        let tooltip = escape(tooltip);
        let _ = write!(
            self.svg,
            "<rect x=\"{x:.1}\" y=\"{y:.1}\" width=\"{width:.1}\" height=\"{height:.1}\" \
             fill=\"{fill}\"><title>{tooltip}</title></rect>",
        );
    }

    fn draw_legend(&mut self) {
        let entries = [
            (RELEASE_COLORS[0], "serves, a colour for each release"),
            (TAKEN_DOWN_COLOR, "taken down by its agent"),
            (OUT_OF_SERVICE_COLOR, "out of service otherwise"),
            (permit_color(PermitState::Granted), "permit granted"),
            (permit_color(PermitState::Begun), "permit begun"),
            (daemon_color(DaemonState::Leads), "daemon leads"),
            (daemon_color(DaemonState::StandsStill), "stands still"),
            (daemon_color(DaemonState::Down), "daemon down"),
            (daemon_color(DaemonState::Lost), "machine gone"),
        ];
        let mut x = 12.0;
        for (color, text) in entries {
            self.rect([x, 40.0, 12.0, 10.0], color, text);
            self.text(x + 16.0, 49.0, "small", text);
            x += 34.0 + 5.6 * text.len() as f64;
        }
    }

    fn draw_axis(&mut self, bottom: f64) {
        let end = self.timeline.end.as_secs();
        let step = AXIS_STEPS.into_iter().find(|step| end / step <= 20).unwrap_or(600);
        for at in (0..=end).step_by(usize::try_from(step).unwrap_or(600)) {
            let x = self.x(Duration::from_secs(at));
            self.line([x, TOP_MARGIN - 8.0, x, bottom], "axis");
            self.text(x + 2.0, TOP_MARGIN - 10.0, "small", &format!("{at} s"));
        }
    }

    fn line(&mut self, [x1, y1, x2, y2]: [f64; 4], class: &str) {
        let _ = write!(
            self.svg,
            "<line x1=\"{x1:.1}\" y1=\"{y1:.1}\" x2=\"{x2:.1}\" y2=\"{y2:.1}\" class=\"{class}\"/>",
        );
    }

    /// Draws a host: its service as a band, its permit above, its daemon below.
    fn draw_row(&mut self, y: f64, host: usize, spans: &[Span]) {
        self.text(12.0, y + 14.0, "", &format!("host {host}"));
        for (index, span) in spans.iter().enumerate() {
            let until = spans.get(index + 1).map_or(self.timeline.end, |next| next.since);
            let (x, width) = (self.x(span.since), self.x(until) - self.x(span.since));
            let state = span.state;
            let tooltip = format!("host {host}, {:.1?} to {until:.1?}: {state:?}", span.since);
            self.rect([x, y + 4.0, width, 11.0], self.service_color(state), &tooltip);
            if state.permit != PermitState::None {
                self.rect([x, y + 1.0, width, 3.0], permit_color(state.permit), &tooltip);
            }
            if state.daemon != DaemonState::Up {
                self.rect([x, y + 15.0, width, 4.0], daemon_color(state.daemon), &tooltip);
            }
        }
    }

    fn service_color(&self, state: HostState) -> &'static str {
        match state.served_release {
            Some(release) => self.colors.get(&release).copied().unwrap_or(RELEASE_COLORS[0]),
            None if state.daemon == DaemonState::Lost => "#eee",
            None if state.is_taken_down => TAKEN_DOWN_COLOR,
            None => OUT_OF_SERVICE_COLOR,
        }
    }

    fn draw_faults(&mut self, bottom: f64) {
        for (at, text) in &self.timeline.faults {
            let (x, text) = (self.x(*at), escape(text));
            let _ = write!(
                self.svg,
                "<line x1=\"{x:.1}\" y1=\"{TOP_MARGIN}\" x2=\"{x:.1}\" y2=\"{bottom:.1}\" class=\"fault\">\
                 <title>{at:.1?} {text}</title></line>",
            );
        }
    }

    /// Draws the number of open permits, and the cap that limits it.
    fn draw_permit_panel(&mut self, top: f64) {
        self.text(12.0, top + 14.0, "", "permits");
        self.text(12.0, top + 28.0, "small", "open / cap");
        let samples = self.timeline.permit_counts.clone();
        let highest_value =
            samples.iter().map(|(_, open, limit)| (*open).max(*limit as usize)).max();
        let y_max = highest_value.unwrap_or(1).max(1);
        let open_permit_series: Vec<_> = samples.iter().map(|(at, open, _)| (*at, *open)).collect();
        let cap_series: Vec<_> =
            samples.iter().map(|(at, _, limit)| (*at, *limit as usize)).collect();
        self.text(LEFT_MARGIN - 16.0, top + 8.0, "small", &y_max.to_string());
        self.draw_step_line(top, y_max, &cap_series, OUT_OF_SERVICE_COLOR);
        self.draw_step_line(top, y_max, &open_permit_series, permit_color(PermitState::Begun));
    }

    /// Draws how many hosts have each release complete on their disk.
    fn draw_spread_panel(&mut self, top: f64) {
        self.text(12.0, top + 14.0, "", "staged");
        self.text(12.0, top + 28.0, "small", "hosts");
        let host_count = self.timeline.hosts.len().max(1);
        self.text(LEFT_MARGIN - 16.0, top + 8.0, "small", &host_count.to_string());
        for (release, steps) in &self.timeline.spread {
            let color = self.colors.get(release).copied().unwrap_or(RELEASE_COLORS[0]);
            self.draw_step_line(top, host_count, steps, color);
        }
    }

    fn draw_step_line(&mut self, top: f64, y_max: usize, steps: &[(Duration, usize)], color: &str) {
        let y = |value: usize| top + (PANEL_HEIGHT - 20.0) * (1.0 - value as f64 / y_max as f64);
        let mut points = String::new();
        for (index, (since, value)) in steps.iter().enumerate() {
            let until = steps.get(index + 1).map_or(self.timeline.end, |next| next.0);
            let (from, to, y) = (self.x(*since), self.x(until), y(*value));
            let _ = write!(points, "{from:.1},{y:.1} {to:.1},{y:.1} ");
        }
        let _ =
            write!(self.svg, "<polyline points=\"{points}\" class=\"line\" stroke=\"{color}\"/>",);
    }
}

fn permit_color(state: PermitState) -> &'static str {
    match state {
        PermitState::None => "none",
        PermitState::Granted => "#8fb4ff",
        PermitState::Begun => "#1f4fd8",
    }
}

fn daemon_color(daemon: DaemonState) -> &'static str {
    match daemon {
        DaemonState::Up => "none",
        DaemonState::Leads => "#7a5af5",
        DaemonState::StandsStill => "#999",
        DaemonState::Down => "#222",
        DaemonState::Lost => "#000",
    }
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
