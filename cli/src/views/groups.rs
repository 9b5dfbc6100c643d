//! Formats groups for the terminal: their table, policies, settings and certificates.

use std::time::Duration;

use baton_api::settings::{SettingsEffects, SettingsView};
use baton_api::view::{CertificateView, GroupView, format_local_time};
use baton_base::id::GateName;
use baton_document::policy::RolloutStrategy;
use baton_document::policy::absence::AbsentAfter;

use crate::terminal::output::{joined_or_dash, or_dash, single_line, table};
use baton_release::origin::Origin;

pub fn groups_table(groups: &[GroupView]) -> String {
    let row = |group: &GroupView| {
        let limit = match &group.limit {
            Some(limit) => format!("{limit} of {}", group.members),
            None => "none".to_owned(),
        };
        vec![
            group.name.clone(),
            versions(group),
            format!(
                "{}/{}",
                or_unknown(
                    group
                        .known_serving()
                        .map(|serving| group.members.min(serving + group.settling))
                ),
                group.members
            ),
            group.max_unavailable.clone(),
            limit,
            joined_or_dash(&group.quarantined),
            group.permits.to_string(),
            or_dash(group.rollout.as_ref()),
            or_dash(Some(group.watchers.join(",")).filter(|it| !it.is_empty()).as_ref()),
        ]
    };
    let rows: Vec<_> = groups.iter().map(row).collect();
    let headings = [
        "GROUP",
        "VERSION",
        "IN SERVICE",
        "MAX UNAVAILABLE",
        "AT MOST DOWN",
        "QUARANTINED",
        "PERMITS",
        "ROLLOUT",
        "BALANCERS",
    ];
    table(&headings, &rows) + &groups.iter().map(policy_lines).collect::<String>()
}

/// Lists the settings of a group that are not in its document.
pub fn settings_lines(settings: &SettingsView) -> String {
    let vars = Vec::from_iter(settings.vars.iter().map(|(name, value)| format!("{name}={value}")));
    let snippet_targets =
        Vec::from_iter(settings.lines.iter().map(|target| format!("{target:?}").to_lowercase()));
    let lines = [("own lines", snippet_targets.join(", ")), ("vars", vars.join(", "))];
    lines
        .iter()
        .filter(|(_, text)| !text.is_empty())
        .map(|(name, text)| format!("\n{name}: {text}"))
        .collect()
}

/// Returns a line for each certificate that a balancer has or is missing.
pub fn certificate_lines(certificates: &[CertificateView]) -> String {
    let line =
        |CertificateView { balancer, domain, valid_until, problem, .. }: &CertificateView| match (
            problem,
            valid_until,
        ) {
            (Some(problem), _) => format!("\nwarning: on {balancer}, {}", single_line(problem)),
            (None, Some(end)) => {
                format!(
                    "\ncertificate of {domain} on {balancer}: valid until {}",
                    format_local_time(*end)
                )
            }
            (None, None) => format!("\ncertificate of {domain} on {balancer}: not known yet"),
        };
    certificates.iter().map(line).collect()
}

/// Describes the values that come from the servers' own `node.toml`, and the group's settings that
/// have no effect.
pub fn effects_lines(effects: &SettingsEffects) -> String {
    let local_values =
        effects.own_values.iter().map(|value| format!("\nfrom node.toml {}", single_line(value)));
    let warnings = effects.without_effect.iter().chain(&effects.unshared);
    let data_lines =
        effects.other_data.iter().map(|line| format!("\nusers' data {}", single_line(line)));
    local_values
        .chain(data_lines)
        .chain(warnings.map(|warning| format!("\nwarning: {}", single_line(warning))))
        .collect()
}

/// Describes the rules of a group that differ from the default, such as stages and freeze windows.
fn policy_lines(group: &GroupView) -> String {
    let GroupView { name, policy, .. } = group;
    let mut lines = String::new();
    if let Some(blocker) = &group.obstacle {
        lines += &format!("\n{name}: {}", blocker.replace("GROUP", name));
    }
    if policy.stages.len() > 1 {
        let stages: Vec<_> = policy.stages.iter().map(|stage| format!("{stage} %")).collect();
        let unit = if policy.strategy == RolloutStrategy::Canary { "users" } else { "servers" };
        lines +=
            &format!("\n{name}: a new release goes to {} of the {unit}", stages.join(", then "));
    }
    let is_blue_green = policy.strategy == RolloutStrategy::BlueGreen;
    if is_blue_green {
        lines += &format!(
            "\n{name}: blue-green; blue is kept for {} s after the switch",
            policy.keep_ms / 1000
        );
    }
    if !policy.gates.is_empty() {
        let gates: Vec<_> = policy.gates.iter().map(GateName::as_str).collect();
        let when = if is_blue_green { "before the switch" } else { "after each stage" };
        lines += &format!("\n{name}: gates {when}: {}", gates.join(", "));
    }
    if !policy.error_guard {
        lines += &format!("\n{name}: the error guard is off");
    }
    let format_ms = |ms: u64| match (ms / 60_000, ms % 60_000) {
        (minutes, 0) => format!("{minutes} min"),
        _ => format!("{} s", Duration::from_millis(ms).as_secs_f64()),
    };
    if policy.watch_ms > 0 {
        lines += &format!(
            "\n{name}: a rollout is watched for {} after its last server",
            format_ms(policy.watch_ms)
        );
    }
    match AbsentAfter::from_millis(policy.absent_after_ms) {
        setting if setting == AbsentAfter::default() => {}
        AbsentAfter::Never => lines += &format!("\n{name}: no server becomes absent by itself"),
        _ => {
            lines += &format!(
                "\n{name}: a silent server is absent after {}",
                format_ms(policy.absent_after_ms)
            )
        }
    }
    if policy.zones == baton_document::policy::ZonePolicy::OneByOne {
        lines += &format!("\n{name}: a rollout goes zone by zone");
    }
    for window in &policy.freeze {
        lines += &format!("\n{name}: freeze window {window} ({})", policy.time_zone);
    }
    if !policy.jobs {
        lines += &format!("\n{name}: scheduled jobs are off");
    }
    lines
}

/// Formats a number that only the leader knows.
fn or_unknown(number: Option<usize>) -> String {
    number.map_or_else(|| "?".to_owned(), |it| it.to_string())
}

/// Formats the group's version, followed by other versions that some members run.
fn versions(group: &GroupView) -> String {
    let mut versions = or_dash(group.version.as_ref());
    // The version of a release from a branch already starts with the commit.
    let commit = group.origin.as_ref().map(Origin::marked_commit);
    if let Some(commit) = commit.filter(|commit| !versions.starts_with(commit.as_str())) {
        versions.push_str(&format!(" ({commit})"));
    }
    for (version, members) in &group.other_versions {
        versions.push_str(&format!(", {members} on {version}"));
    }
    versions
}

#[cfg(test)]
mod tests {
    use baton_api::view::PolicyView;
    use baton_document::policy::Policy;

    use super::*;
    use crate::views::fixtures::two_servers;

    #[test]
    fn policy_lines_show_disabled_error_guard_and_watch() {
        let mut group = two_servers().status.groups.remove(0);
        let setting = PolicyView::from(&Policy::default());
        group.policy = setting.clone();
        assert_eq!(policy_lines(&group), "");
        group.policy = PolicyView { error_guard: false, watch_ms: 600_000, ..setting };
        assert_eq!(
            policy_lines(&group),
            "\nweb: the error guard is off\nweb: a rollout is watched for 10 min after its last server"
        );
    }
}
