//! `baton group set`: changes the rollout policy and other settings of a group.

use std::time::{Duration, Instant};

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::fix::Fix;
use baton_api::settings::SettingsRequest;
use baton_api::shell::suggest;
use baton_api::view::GroupView;
use baton_api::wall_clock::unix_time;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GateName, GroupName, ServiceName};
use baton_base::time::UnixTime;
use baton_files::time_zone;
use baton_rollout::cluster::absence::ABSENT_AFTER_MIN;
use baton_rollout::cluster::cap::Cap;
use baton_rollout::cluster::document::values::normalize_persist_path;
use baton_rollout::cluster::freeze::FreezeWindow;
use baton_rollout::cluster::policy::{OnFailure, PolicyChange, RolloutStrategy};
use baton_rollout::cluster::zones::ZonePolicy;
use baton_spec::time_zone::TimeZone;
use clap::builder::{BoolishValueParser, PossibleValue};

use super::change::{ApprovalOptions, ChangeProposal, ChangeSource, GroupChange};
use super::options::DocumentOptions;
use super::submit::AppliedChange;
use crate::options::global::GlobalOptions;
use crate::options::group::GroupOption;
use crate::options::value::{
    Percent, enum_parser, parse_duration, parse_item, parse_percent, percentages,
};
use crate::provision::settings::{
    POLL_INTERVAL, SettingsRolloutOptions, fetch_group, retry_command, warn_of_effects,
};
use crate::ssh::steps::MeshHandle;
use crate::terminal::output::{eprint_line, show};
use crate::views::groups::groups_table;

/// How long to wait until the services count as in service again after their daemons reload.
const SERVING_TIMEOUT: Duration = Duration::from_secs(20);

/// Set the rollout policy of a group, or its servers, domains, vars, ports and paths. Options that you leave out keep their values.
///
/// Examples:
///
///   baton group set web --max-unavailable 10% --min-healthy 10s
///
///   baton group set web --strategy canary --stages 5,25,100 --soak 10m
///
///   baton group set web --strategy blue-green --gates approval --keep 1h
///
///   baton group set web --freeze "Fri 15:00..Mon 08:00" --time-zone Europe/Berlin
///
///   baton group set staging --jobs off
///
///   baton group set web --domain shop.example,www.shop.example
///
///   baton group set web --lines ~/shop-lines
///
///   baton group set web --var workers=8 --persist uploads
///
///   baton group set web --servers web1,web2 --port 9000 --second-port none
#[derive(Debug, clap::Args)]
pub struct SetArguments {
    /// Group to change. It is created if it does not exist [default: the only group of the mesh].
    group: Option<GroupName>,
    /// The same as GROUP, as other commands take it.
    #[arg(short = 'g', long = "group", value_name = "GROUP", conflicts_with = "group")]
    named: Option<GroupName>,
    /// How many services may be down at once: a count (2), a percentage (10%), which is rounded down, or both
    /// (2,10%), of which the stricter one applies.
    #[arg(long, help_heading = "Pace of a rollout")]
    max_unavailable: Option<Cap>,
    /// How long a service must stay ready before it counts as available.
    #[arg(long, value_parser = parse_duration, help_heading = "Pace of a rollout")]
    min_healthy: Option<Duration>,
    /// Way to the users: server by server (rolling), by shares of the users (canary), or all at once (blue-green,
    /// with --second-port).
    #[arg(long, ignore_case = true, value_parser = enum_parser::<RolloutStrategy>(["rolling".into(), "canary".into(), PossibleValue::new("blue-green").alias("blue_green")]), help_heading = "Strategy")]
    strategy: Option<RolloutStrategy>,
    /// Stages of a rollout, as growing percentages: 5,25,100.
    #[arg(long, value_delimiter = ',', value_parser = parse_percent, help_heading = "Strategy")]
    stages: Option<Vec<Option<Percent>>>,
    /// Length of the pause after each stage but the last, or before the switch to green.
    #[arg(long, value_parser = parse_duration, help_heading = "Strategy")]
    soak: Option<Duration>,
    /// Gates that a release must pass after each of these pauses, or none. A person passes the gate `approval`, and
    /// servers measure the others: see [gates.NAME] in /etc/baton/node.toml.
    #[arg(long, value_delimiter = ',', value_parser = parse_item::<GateName>, help_heading = "Strategy")]
    gates: Option<Vec<GateName>>,
    /// How long blue keeps running after the switch to green, for a rollback within seconds.
    #[arg(long, value_parser = parse_duration, help_heading = "Strategy")]
    keep: Option<Duration>,
    /// How a rollout reacts when a node or a gate fails.
    #[arg(long, ignore_case = true, value_parser = enum_parser::<OnFailure>(["rollback", "pause"]), help_heading = "Bad releases")]
    on_failure: Option<OnFailure>,
    /// Whether a release that fails clearly more requests is stopped, and failed requests raise an alarm. It is on by default.
    #[arg(long, value_parser = BoolishValueParser::new(), value_name = "on|off", hide_possible_values = true, help_heading = "Bad releases")]
    error_guard: Option<bool>,
    /// How long a rollout stays open after its last server. If the release crashes or fails requests meanwhile, it goes back.
    #[arg(long, value_parser = parse_duration, help_heading = "Bad releases")]
    watch: Option<Duration>,
    /// Silence after which a server that gets no users leaves the count, so that rollouts go on without it, or never [default: 10m].
    #[arg(long, value_parser = parse_absent_after, help_heading = "Pace of a rollout")]
    absent_after: Option<Duration>,
    /// Regard for the `zone` of the servers: keep one server of each zone in service, also go one-by-one through the zones, or ignore them [default: keep].
    #[arg(long, ignore_case = true, value_parser = enum_parser::<ZonePolicy>(["keep", "one-by-one", "ignore"]), value_name = "RULE", help_heading = "Pace of a rollout")]
    zones: Option<ZonePolicy>,
    /// Times at which the group takes no new release, separated by commas, or none: "18:00..08:00", "Fri 15:00..Mon 08:00"
    /// or "2030-12-24 00:00..2031-01-02 08:00". They replace the earlier ones.
    #[arg(long, value_delimiter = ',', value_name = "WINDOWS", help_heading = "Times")]
    freeze: Option<Vec<String>>,
    /// Time zone of the freeze windows and the jobs, such as Europe/Berlin. A new group has UTC.
    #[arg(long, value_parser = time_zone::find, help_heading = "Times")]
    time_zone: Option<TimeZone>,
    /// Whether the group runs the scheduled jobs of its releases.
    #[arg(long, value_parser = BoolishValueParser::new(), value_name = "on|off", hide_possible_values = true, help_heading = "Times")]
    jobs: Option<bool>,
    /// Service whose releases the group takes from now on. The next deployment replaces the current service with it.
    #[arg(long, help_heading = "Service")]
    service: Option<ServiceName>,
    /// Allow half of the group or more to be down at once; `--allow-half=false` revokes this.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = BoolishValueParser::new(), help_heading = "Exceptions to the safety rules")]
    allow_half: Option<bool>,
    /// Allow the only node of the group to be down; `--allow-downtime=false` revokes this.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = BoolishValueParser::new(), help_heading = "Exceptions to the safety rules")]
    allow_downtime: Option<bool>,
    /// Accept a min-healthy of 0; `--allow-unproven=false` revokes this.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = BoolishValueParser::new(), help_heading = "Exceptions to the safety rules")]
    allow_unproven: Option<bool>,
    #[command(flatten, next_help_heading = "Service")]
    options: DocumentOptions,
    #[command(flatten, next_help_heading = "Consent")]
    approval: ApprovalOptions,
    /// Paths of --persist to remove, separated by commas. Their files stay on each server's disk.
    #[arg(long, value_name = "PATH", value_delimiter = ',', help_heading = "Service")]
    unset_persist: Vec<String>,
    /// Placeholder of --var to remove; may be given more than once.
    #[arg(long = "unset-var", value_name = "NAME", help_heading = "Service")]
    unset_vars: Vec<String>,
    #[command(flatten, next_help_heading = "Restart after a change")]
    activation: SettingsRolloutOptions,
}

impl SetArguments {
    /// Returns whether the command logs in to servers.
    pub fn needs_server_access(&self) -> bool {
        self.options.affects_servers()
    }
}

pub async fn run(globals: &GlobalOptions, arguments: SetArguments) -> CommandResult {
    let (mesh, group_option) =
        (MeshHandle::connect(globals)?, GroupOption { group: arguments.group.or(arguments.named) });
    let group = match &mesh {
        MeshHandle::Ssh(_) if group_option.group.is_none() => {
            group_option.select(&mesh.status().await?.groups)?
        }
        _ => group_option.resolve(&globals.client()).await?,
    };
    let policy = PolicyChange {
        max_unavailable: arguments.max_unavailable,
        allow_half: arguments.allow_half,
        allow_downtime: arguments.allow_downtime,
        min_healthy: arguments.min_healthy,
        allow_unproven: arguments.allow_unproven,
        strategy: arguments.strategy,
        stages: arguments
            .stages
            .as_deref()
            .map(percentages)
            .transpose()
            .map_err(|reason| CommandError::refused(format!("--stages: {reason}")))?,
        soak: arguments.soak,
        keep: arguments.keep,
        gates: arguments.gates.map(normalize_gates),
        on_failure: arguments.on_failure,
        freeze: arguments.freeze.as_deref().map(parse_windows).transpose()?,
        time_zone: arguments.time_zone,
        jobs: arguments.jobs,
        error_guard: arguments.error_guard,
        watch_ms: arguments
            .watch
            .map(|duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)),
        absent_after_ms: arguments
            .absent_after
            .map(|duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)),
        zones: arguments.zones,
        service: arguments.service,
    };
    let mut vars = arguments.options.vars();
    vars.extend(arguments.unset_vars.into_iter().map(|name| (name, None)));
    let removed_paths =
        arguments.unset_persist.iter().map(|path| normalize_persist_path(path)).collect_set();
    let source = ChangeSource::Set(Box::new(policy.clone()), removed_paths.clone());
    let change = GroupChange::new(group, source, arguments.options, arguments.approval);
    let report =
        async |change: &GroupChange,
               AppliedChange { proposal, lines, serving_before: previously_serving, .. }| {
            let group = &change.group;
            lines.into_iter().for_each(|line| globals.print_progress(|| line));
            removed_paths.difference(&proposal.before.persist).for_each(|path| {
                eprint_line(&format!(
                    "warning: {path} was no path of persist: {}",
                    suggest(Fix::show_group(group))
                ))
            });
            warn_about_past_windows(globals, &policy);
            // If vars change too, that step prints the same warnings.
            if change.options.affects_ports_or_paths() && vars.is_empty() {
                warn_of_effects(globals, group).await;
            }
            print_layout_hints(globals, change, &proposal).await?;
            match vars.is_empty() {
                true => {
                    print_policy(
                        globals,
                        group,
                        &policy,
                        previously_serving.filter(|_| change.options.affects_ports_or_paths()),
                    )
                    .await
                }
                false => {
                    arguments
                        .activation
                        .change(globals, group, SettingsRequest { vars, ..Default::default() })
                        .await
                }
            }
        };
    change.run(globals, &mesh, report).await
}

fn warn_about_past_windows(globals: &GlobalOptions, change: &PolicyChange) {
    // Compare with yesterday in UTC, because no time zone is more than a day away from it.
    let (zone, yesterday) =
        (TimeZone::default(), UnixTime(unix_time().as_secs().saturating_sub(24 * 60 * 60)));
    for window in change.freeze.iter().flatten().filter(|it| it.is_over(&zone, yesterday)) {
        globals
            .client_context()
            .console
            .warn(&format!("warning: the freeze window {window} is in the past"));
    }
}

async fn print_layout_hints(
    globals: &GlobalOptions,
    GroupChange { group, options, .. }: &GroupChange,
    ChangeProposal { before, after, preview, .. }: &ChangeProposal,
) -> Result<(), CommandError> {
    if !options.persist.is_empty() || before.persist != after.persist {
        let view = fetch_group(globals, group).await?;
        let subcommand = if view.version.is_some() { "restart" } else { "deploy" };
        let command =
            retry_command(&view).unwrap_or_else(|| format!("baton {subcommand} -g {group}"));
        globals.print_progress(|| {
            format!("the services get new paths of persist at their next start: {command}")
        });
    }
    let uses_second_port = preview.adopted.is_empty() || !preview.adjusts.is_empty();
    if let Some(port) = after
        .second_port
        .filter(|_| before.second_port.is_none() && after.behind.is_empty() && uses_second_port)
    {
        globals.print_progress(|| format!("a new release now starts beside the old one, and the two take turns on the port and on {port}. Open {port} to the balancer, too"));
    }
    Ok(())
}

/// Prints the group and hints about its policy. First waits until `serving_before` servers are in
/// service again.
async fn print_policy(
    globals: &GlobalOptions,
    group: &GroupName,
    policy: &PolicyChange,
    serving_before: Option<usize>,
) -> CommandResult {
    let start = Instant::now();
    // The daemons reload to apply a change, and the leader then needs new reports about their
    // services.
    let is_serving_again = |view: &GroupView| {
        view.serving.is_some()
            && view.serving >= serving_before.map(|served| served.min(view.counted))
    };
    while serving_before.is_some()
        && start.elapsed() < SERVING_TIMEOUT
        && !fetch_group(globals, group).await.is_ok_and(|view| is_serving_again(&view))
    {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let groups = globals.client().groups().await?;
    let changed_group: Vec<_> = groups.into_iter().filter(|it| it.name == group.as_str()).collect();
    show(globals.output, &changed_group, |groups| groups_table(groups));
    if let Some(time) = policy.min_healthy {
        globals.print_progress(|| {
            format!("{}: a service counts as available after {time:?} of readiness", group)
        });
    }
    if policy.strategy == Some(RolloutStrategy::Canary)
        && fetch_group(globals, group).await?.settings.behind.is_none()
    {
        let apply_command = suggest(Fix::apply_haproxy(group));
        globals.print_progress(|| {
            format!("next, so that the weights survive a restart, on HAProxy's server: {apply_command} (nginx needs no such step)")
        });
    }
    Ok(Exit::Done)
}

/// Normalizes `--gates`: drops `none`, and accepts `approval` in any case.
fn normalize_gates(gates: Vec<GateName>) -> Vec<GateName> {
    let as_approval = |gate: &GateName| {
        gate.as_str().to_ascii_lowercase().parse().ok().filter(GateName::is_approval)
    };
    let gates = gates.into_iter().filter(|gate| !gate.as_str().eq_ignore_ascii_case("none"));
    gates.map(|gate| as_approval(&gate).unwrap_or(gate)).collect()
}

/// Parses `--freeze`. The value `none` stands for no window.
fn parse_windows(texts: &[String]) -> Result<Vec<FreezeWindow>, CommandError> {
    let parse = |text: &String| {
        text.parse()
            .map_err(|reason| CommandError::refused(format!("--freeze \"{text}\": {reason}")))
    };
    texts.iter().filter(|text| !text.trim().eq_ignore_ascii_case("none")).map(parse).collect()
}

/// Parses a duration or `never`, which the API represents as 0.
fn parse_absent_after(text: &str) -> Result<Duration, String> {
    if text.trim().eq_ignore_ascii_case("never") {
        return Ok(Duration::ZERO);
    }
    match parse_duration(text) {
        Ok(time) if time >= ABSENT_AFTER_MIN => Ok(time),
        _ => Err(format!("write a time of at least {ABSENT_AFTER_MIN:?}, such as 10m, or never")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(args: &[String]) -> SetArguments {
        let command = <SetArguments as clap::Args>::augment_args(clap::Command::new("set"));
        let matches = command.no_binary_name(true).try_get_matches_from(args).unwrap();
        let mut arguments =
            <SetArguments as clap::FromArgMatches>::from_arg_matches(&matches).unwrap();
        arguments.gates = arguments.gates.map(normalize_gates);
        arguments
    }

    #[test]
    fn a_decimal_comma_is_not_taken_for_a_list() {
        let stages =
            |text: &str| percentages(&parsed(&[format!("--stages={text}")]).stages.unwrap());
        assert_eq!(stages("10,50,100%,"), Ok(vec![10, 50, 100]));
        assert!(stages("2,5%,100%").is_err());
    }

    proptest::proptest! {
        #[test]
        fn options_tolerate_case_spaces_and_percent_signs(
            stages in proptest::collection::vec(1..=100_u8, 1..5),
            (sign, comma) in ("( ?%)?", " ?, ?"),
            (strategy, none) in ("(?i-u)canary", "(?i-u)none"),
            zone in "(?i-u)utc|europe/berlin|america/new[_ ]york",
        ) {
            let list = |sign: &str, comma| Vec::from_iter(stages.iter().map(|it| format!("{it}{sign}"))).join(comma);
            let zones = ["UTC", "Europe/Berlin", "America/New_York"];
            let clean_zone = zones.into_iter().find(|it| it[..1].eq_ignore_ascii_case(&zone[..1])).unwrap();
            let options = |values: [&str; 4]| {
                let names = ["stages", "gates", "strategy", "time-zone"];
                parsed(&Vec::from_iter(names.iter().zip(values).map(|(name, value)| format!("--{name}={value}"))))
            };
            let mut typed = options([&list(&sign, &comma), &format!("Approval{comma}{none}"), &strategy, &zone]);
            let mut clean = options([&list("", ","), "approval", "canary", clean_zone]);
            let read = percentages(&typed.stages.take().unwrap());
            clean.stages = None;
            proptest::prop_assert_eq!(format!("{typed:?}"), format!("{clean:?}"));
            proptest::prop_assert_eq!((read, typed.time_zone.unwrap().name), (Ok(stages), clean_zone.to_owned()));
        }
    }

    #[test]
    fn server_that_is_off_is_counted_but_not_in_service() {
        let group = serde_json::json!({
            "name": "web", "service": "shop", "version": "v1", "counted": 2, "serving": 1, "members": 2,
            "max_unavailable": "1", "limit": 1, "obstacle": null, "permits": 0, "rollout": null,
            "watchers": [],
        });
        let table = groups_table(&[serde_json::from_value(group).unwrap()]);
        assert!(table.contains(" 1/2 "), "{table}");
    }
}
