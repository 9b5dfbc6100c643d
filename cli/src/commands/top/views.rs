//! Renders the views of `baton top` as colored lines.

use std::collections::BTreeMap;

use baton_api::view::{
    GroupView, MeshStatus, MessageLevel, Overview, RolloutView, ServerView, ServiceState,
    ServiceView, first_line,
};
use console::{Color, measure_text_width, style};

use super::traffic;
use crate::terminal::output::{or_dash, single_line, table};
use crate::views::{audit_table, format_gate, rollouts_table};

/// In a group with more servers than this, each server is shown as one symbol, without its name.
const LISTED_SERVERS_MAX: usize = 30;

const PROGRESS_BAR_WIDTH: usize = 24;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum View {
    Overview,
    Servers,
    History,
    Audit,
}

impl View {
    /// All views, each with its key and name.
    pub(super) const ALL: [(char, Self, &str); 4] = [
        ('1', Self::Overview, "overview"),
        ('2', Self::Servers, "servers"),
        ('3', Self::History, "history"),
        ('4', Self::Audit, "audit log"),
    ];

    /// `selected` is the group to which the action keys apply.
    pub(super) fn render(
        self,
        overview: &Overview,
        selected: Option<&str>,
        width: usize,
    ) -> Vec<String> {
        let text = match self {
            _ if overview.status.node.is_none() => {
                return overview
                    .status
                    .describe_pending_join()
                    .lines()
                    .flat_map(|it| wrap(it, width))
                    .collect();
            }
            Self::Overview => return render_overview(overview, selected, width),
            Self::Servers => servers_table(overview),
            Self::History => rollouts_table(&overview.history, true),
            Self::Audit => audit_table(&overview.audit),
        };
        text.lines().map(str::to_owned).collect()
    }
}

/// Breaks text into lines, and escapes its control characters.
pub(super) fn wrap(text: &str, width: usize) -> Vec<String> {
    fill(single_line(text).split(' ').map(str::to_owned), " ", width)
}

/// Puts as many pieces into each line as fit.
fn fill(pieces: impl Iterator<Item = String>, gap: &str, width: usize) -> Vec<String> {
    let (mut lines, mut used_width) = (Vec::<String>::new(), 0);
    for piece in pieces {
        let length = measure_text_width(&piece);
        match lines.last_mut().filter(|_| used_width + gap.len() + length <= width) {
            Some(line) => {
                line.extend([gap, &piece]);
                used_width += gap.len() + length;
            }
            None => {
                lines.push(piece);
                used_width = length;
            }
        }
    }
    lines
}

fn indented(lines: Vec<String>) -> impl Iterator<Item = String> {
    lines.into_iter().map(|line| format!("  {line}"))
}

fn render_overview(overview: &Overview, selected: Option<&str>, width: usize) -> Vec<String> {
    let (status, width) = (&overview.status, width.saturating_sub(2));
    let notices =
        |level| indented(status.messages_at(level).flat_map(|text| wrap(text, width)).collect());
    let verdict = style(status.headline()).bold();
    let verdict = match summary_color(status) {
        Some(color) => verdict.fg(color),
        None => verdict,
    };
    let mut lines = vec![format!(
        "{verdict}  {} servers, leader {}",
        status.members,
        or_dash(status.leader.as_ref())
    )];
    lines.extend(notices(MessageLevel::Problem));
    for group in &status.groups {
        let serving = group.known_serving().map_or("?".to_owned(), |count| count.to_string());
        let selection_marker = if selected == Some(&group.name) { "▶ " } else { "" };
        let name = style(format!("{selection_marker}{}", single_line(&group.name))).bold();
        let facts = format!(
            "{}, {serving} of {} in service",
            or_dash(group.version.as_ref()),
            group.members
        );
        lines.extend([String::new(), format!("{name}  {}", single_line(&facts))]);
        let active_rollout = group.last_rollout.iter().filter(|it| !it.over);
        lines.extend(active_rollout.flat_map(|it| indented(render_rollout(it, width))));
        lines.extend(indented(traffic::render(group, width)));
        lines.extend(indented(render_zones(overview, group, width)));
    }
    for (level, heading) in MessageLevel::HEADINGS.into_iter().skip(1) {
        if notices(level).next().is_some() {
            lines.extend(
                [String::new(), style(heading).bold().to_string()]
                    .into_iter()
                    .chain(notices(level)),
            );
        }
    }
    lines
}

/// Returns the color of the summary line. It is red only for a problem, and green only if baton can
/// see the whole mesh.
fn summary_color(status: &MeshStatus) -> Option<Color> {
    let rollouts = || status.groups.iter().flat_map(|it| &it.last_rollout);
    let colors = [
        (status.messages_at(MessageLevel::Problem).next().is_some(), Color::Red),
        (rollouts().any(|it| it.goes_back), Color::Yellow),
        (rollouts().any(|it| it.awaits_approval), Color::Cyan),
        (status.caveats().next().is_none(), Color::Green),
    ];
    colors.into_iter().find_map(|(applies, color)| applies.then_some(color))
}

fn render_rollout(view: &RolloutView, width: usize) -> Vec<String> {
    let filled_cells = (PROGRESS_BAR_WIDTH * view.arrived)
        .checked_div(view.total)
        .unwrap_or_default()
        .min(PROGRESS_BAR_WIDTH);
    let bar =
        format!("{}{}", "█".repeat(filled_cells), "░".repeat(PROGRESS_BAR_WIDTH - filled_cells));
    let permits = format!("permits {} of {}", view.permits, or_dash(view.limit.as_ref()));
    let phase =
        if view.awaits_approval { "approval due".to_owned() } else { view.phase.to_string() };
    let mut texts =
        vec![format!("{bar} {}: {phase}, {permits}", view.title()), view.describe_progress()];
    texts.extend(view.gates.iter().map(|gate| first_line(&format_gate(gate)).to_owned()));
    texts.extend(view.tasks.iter().map(|task| format!("task {}: {}", task.name, task.state)));
    texts.iter().flat_map(|text| wrap(text, width)).collect()
}

/// Renders the servers of a group by zone.
fn render_zones(overview: &Overview, group: &GroupView, width: usize) -> Vec<String> {
    let is_large = group.members > LISTED_SERVERS_MAX;
    let (mut zones, mut counts) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::<_, usize>::new());
    for (server, service) in overview.members(&group.name) {
        let (symbol, label) = (state_symbol(group, service), state_label(service));
        let fetch_progress =
            service.fetched_percent.map(|percent| format!(" +{percent} %")).unwrap_or_default();
        let symbol_with_name = format!(
            "{symbol} {}",
            single_line(&format!("{} {label}{fetch_progress}", server.name))
        );
        *counts
            .entry((service.state, single_line(&label).into_owned(), symbol.clone()))
            .or_default() += 1;
        zones.entry(server.zone.as_deref()).or_default().push(if is_large {
            symbol
        } else {
            symbol_with_name
        });
    }
    let mut lines = Vec::new();
    for (zone, servers) in zones {
        lines.extend(
            zone.map(|zone| style(format!("zone {}", single_line(zone))).dim().to_string()),
        );
        lines.extend(fill(servers.into_iter(), if is_large { "" } else { "   " }, width));
    }
    let legend =
        counts.into_iter().map(|((_, label, symbol), count)| format!("{symbol} {count} {label}"));
    lines.extend(fill(legend.filter(|_| is_large), "   ", width));
    lines
}

fn state_label(service: &ServiceView) -> String {
    match (service.state, &service.version) {
        (ServiceState::Serving, Some(version)) => version.clone(),
        (state, _) => state.to_string(),
    }
}

/// Returns a symbol for the state of a service. The symbols can be told apart without color.
fn state_symbol(group: &GroupView, service: &ServiceView) -> String {
    let (symbol, color) = match service.state {
        ServiceState::Serving if group.runs_other_version(service) => ("▲", Color::Cyan),
        ServiceState::Serving => ("■", Color::Green),
        ServiceState::Updating | ServiceState::Starting => ("●", Color::Yellow),
        ServiceState::Maintenance => ("◆", Color::Magenta),
        ServiceState::Down => ("✕", Color::Red),
        ServiceState::Silent => ("?", Color::Red),
        ServiceState::Quarantined | ServiceState::Empty | ServiceState::Unknown => {
            return "○".to_owned();
        }
    };
    style(symbol).fg(color).to_string()
}

fn servers_table(overview: &Overview) -> String {
    let row = |server: &ServerView, service: Option<&ServiceView>| {
        let is_unreachable =
            overview.status.silent.iter().flatten().any(|name| *name == server.name);
        vec![
            server.name.clone(),
            or_dash(server.zone.as_ref()),
            overview.describe_role(server),
            or_dash(service.map(|it| &it.group)),
            or_dash(service.and_then(|it| it.version.as_ref())),
            or_dash(
                service.map(|it| &it.state).or(is_unreachable.then_some(&ServiceState::Silent)),
            ),
            service.and_then(|it| it.detail.clone()).unwrap_or_default(),
        ]
    };
    let mut rows = Vec::new();
    for server in &overview.servers {
        rows.extend(server.services.iter().map(|service| row(server, Some(service))));
        rows.extend(server.services.is_empty().then(|| row(server, None)));
    }
    table(&["SERVER", "ZONE", "ROLE", "GROUP", "VERSION", "STATE", "REASON"], &rows)
}
