//! `baton group`: creates, shows, sets and removes groups.

mod builder;
mod create;
mod remove;

use std::path::{Path, PathBuf};
use std::time::Duration;

use baton_api::caller::person;
use baton_api::exit::{Exit, Failed, Outcome};
use baton_api::request::GroupRequest;
use baton_api::settings::{DefinitionRequest, Effects, SettingsRequest};
use baton_api::view::GroupView;
use baton_api::wall_clock::since_1970;
use baton_protocol::fleet::absence::ABSENT_AFTER_MIN;
use baton_protocol::fleet::freeze::{FreezeWindow, TimeZone};
use baton_protocol::fleet::policy::{Cap, OnFailure, PolicyChange, Strategy};
use baton_protocol::fleet::zones::Zones;
use baton_protocol::id::{GateName, GroupName, ServiceName};
use baton_protocol::time::UnixTime;
use baton_provision::preparation::{Blueprint, Role};
use baton_service::directory::persist;
use clap::builder::{BoolishValueParser, PossibleValue};

use crate::laptop::relay::{self, Relay};
use crate::options::domain::{DomainOptions, Merge};
use crate::options::group::GroupOption;
use crate::options::shared::Shared;
use crate::options::value::{
    Percent, named, parse_duration, parse_item, parse_percent, percentages,
};
use crate::provision::balancers;
use crate::provision::lines::{self, LineSource};
use crate::provision::preparation::{self, Consent, Server};
use crate::provision::settings::{Activation, await_joined, view_of, warn_of_effects};
use crate::ssh::mesh::Mesh;
use crate::terminal::output::show;
use crate::views::groups::{certificate_lines, effects_lines, groups_table, settings_lines};

/// Time in which a daemon starts again after the ports or paths of one of its groups have changed.
const RELOADED_AFTER: Duration = Duration::from_secs(3);

/// Subcommands of `baton group`.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    Create(create::Arguments),
    /// Set the rollout policy of a group, or its domains, vars, ports and paths. Options that you leave out keep their values.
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
    Set(Box<SetArguments>),
    /// List the groups.
    List,
    /// Show one group with its policy, where each setting comes from, and where this server keeps its users' data.
    Show {
        /// Group to show [default: the only group of the mesh].
        group: Option<GroupName>,
    },
    Remove(remove::Arguments),
}

/// Arguments of `baton group set`.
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
    #[arg(long, ignore_case = true, value_parser = named::<Strategy>(["rolling".into(), "canary".into(), PossibleValue::new("blue-green").alias("blue_green")]), help_heading = "Strategy")]
    strategy: Option<Strategy>,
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
    #[arg(long, ignore_case = true, value_parser = named::<OnFailure>(["rollback", "pause"]), help_heading = "Bad releases")]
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
    #[arg(long, ignore_case = true, value_parser = named::<Zones>(["keep", "one-by-one", "ignore"]), value_name = "RULE", help_heading = "Pace of a rollout")]
    zones: Option<Zones>,
    /// Times at which the group takes no new release, separated by commas, or none: "18:00..08:00", "Fri 15:00..Mon 08:00"
    /// or "2030-12-24 00:00..2031-01-02 08:00". They replace the earlier ones.
    #[arg(long, value_delimiter = ',', value_name = "WINDOWS", help_heading = "Times")]
    freeze: Option<Vec<String>>,
    /// Time zone of the freeze windows and the jobs, such as Europe/Berlin. A new group has UTC.
    #[arg(long, value_parser = time_zone, help_heading = "Times")]
    time_zone: Option<TimeZone>,
    /// Whether the group runs the scheduled jobs of its releases.
    #[arg(long, value_parser = BoolishValueParser::new(), value_name = "on|off", hide_possible_values = true, help_heading = "Times")]
    jobs: Option<bool>,
    /// Service whose releases the group takes from now on. The next deployment replaces the present service with it.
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
    options: create::Options,
    #[command(flatten, next_help_heading = "Domains")]
    site: DomainOptions,
    #[command(flatten, next_help_heading = "Domains")]
    consent: Consent,
    /// Placeholder of --var to remove; may be given more than once.
    #[arg(long = "unset-var", value_name = "NAME", help_heading = "Service")]
    unset_vars: Vec<String>,
    #[command(flatten, next_help_heading = "Restart after a change")]
    activation: Activation,
}

impl SetArguments {
    /// Returns whether the command logs in to servers.
    pub fn changes_sites(&self) -> bool {
        self.site.are_given() || self.site.lines.is_given()
    }

    /// Prepares the servers for new domains and lines, and stores the lines.
    async fn prepare(&self, shared: &Shared, mesh: &Mesh) -> Result<(), Failed> {
        let (own, status) = (self.site.lines.read()?, mesh.status().await?);
        let group = &GroupOption { group: self.group.clone().or(self.named.clone()) }
            .among(&status.groups)?;
        let mut settings =
            status.group(group).map(|view| view.settings.clone()).unwrap_or_default();
        settings.domains =
            self.site.applied_to(&settings.domains, Merge::Replace)?.unwrap_or(settings.domains);
        let mut blueprint = Blueprint { settings, lines: own.clone(), ..Blueprint::default() };
        let source = LineSource { shared, mesh, status: &status, group };
        match &own {
            Some(lines) => source.check(&blueprint, lines).await?,
            None if self.consent.prepares() => blueprint.lines = source.stored().await?,
            None => {}
        }
        if self.consent.prepares() {
            let (front, balancers) = self
                .site
                .balancers((shared, mesh), &status, (group, &[]), Merge::Replace)
                .await?
                .unzip();
            (blueprint.certificate, blueprint.groups) =
                front.map(|front| (front.certificate, front.groups)).unwrap_or_default();
            let concerns_members = own.is_some()
                && !blueprint.line_parts(Role { serves: true, ..Role::default() }).is_empty();
            let names = if concerns_members {
                preparation::present_members(mesh, &status, group).await?
            } else {
                Vec::new()
            };
            let (members, balancers) = (
                preparation::members(shared, mesh, group, &names).await?,
                balancers.unwrap_or_default(),
            );
            let is_among =
                |all: &[Server], server: &Server| all.iter().any(|known| known.name == server.name);
            let servers = members
                .iter()
                .chain(balancers.iter().filter(|balancer| !is_among(&members, balancer)))
                .cloned()
                .collect();
            let role = |server: &Server| Role {
                serves: is_among(&members, server),
                has_domains: is_among(&balancers, server),
                builds: false,
            };
            let agreement = self.consent.given.agreement(own.as_ref());
            preparation::prepare(
                shared,
                servers,
                |server| blueprint.request(group, role(server)),
                agreement,
            )
            .await?;
        }
        let Some(own) = own else { return Ok(()) };
        let hash = (!own.0.is_empty()).then(|| own.hash());
        lines::store(mesh, group, own).await?;
        hash.iter().for_each(|hash| shared.tell(|| format!("each new server of {group} gets these lines. In a script, agree with: --yes --accept-lines {hash}")));
        Ok(())
    }
}

/// Result of `baton group show`.
#[derive(serde::Serialize)]
struct Shown {
    #[serde(flatten)]
    view: GroupView,
    effects: Effects,
}

/// Sets a policy, or lists the groups.
pub async fn run(shared: &Shared, command: Command) -> Outcome {
    let client = shared.client();
    let arguments = match command {
        Command::Set(arguments) => *arguments,
        Command::Create(arguments) => return create::run(shared, arguments).await,
        Command::Remove(arguments) => return remove::run(shared, arguments).await,
        Command::List => {
            show(shared.output, &client.groups().await?, |groups| groups_table(groups));
            return Ok(Exit::Done);
        }
        Command::Show { group } => {
            let group = GroupOption { group }.resolve(&client).await?;
            let view = view_of(shared, &group).await?;
            let effects = client.effects(&group).await.unwrap_or_default();
            show(shared.output, &Shown { view, effects }, |Shown { view: it, effects }| {
                let paths = persist::to_back_up(&shared.data_dir, &group);
                let data = paths.iter().map(|it| {
                    format!("\nusers' data on this server, for backups: {}", it.display())
                });
                groups_table(std::slice::from_ref(it))
                    + &settings_lines(&it.settings)
                    + if it.policy.as_ref().is_some_and(|policy| policy.allow_downtime) {
                        "\ndowntime: allowed for each deployment"
                    } else {
                        ""
                    }
                    + &certificate_lines(&it.front.certificates)
                    + &effects_lines(effects)
                    + &data.collect::<String>()
            });
            return Ok(Exit::Done);
        }
    };
    if arguments.changes_sites() {
        let mesh = Mesh::of(shared)?;
        if !relay::is_relayed() {
            arguments.prepare(shared, &mesh).await?;
        }
        if let Mesh::There(server) = &mesh {
            return Relay::typed()?.run(server).await;
        }
    }
    let group = GroupOption { group: arguments.group.or(arguments.named) }.resolve(&client).await?;
    let change = PolicyChange {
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
            .map_err(|why| Failed::refused(format!("--stages: {why}")))?,
        soak: arguments.soak,
        keep: arguments.keep,
        gates: arguments.gates.map(chosen),
        on_failure: arguments.on_failure,
        freeze: arguments.freeze.as_deref().map(windows).transpose()?,
        time_zone: arguments.time_zone,
        jobs: arguments.jobs,
        error_guard: arguments.error_guard,
        watch_ms: arguments.watch.map(|it| u64::try_from(it.as_millis()).unwrap_or(u64::MAX)),
        absent_after_ms: arguments
            .absent_after
            .map(|it| u64::try_from(it.as_millis()).unwrap_or(u64::MAX)),
        zones: arguments.zones,
        service: arguments.service,
    };
    // No zone is more than a day from UTC.
    let (zone, yesterday) =
        (TimeZone::default(), UnixTime(since_1970().as_secs().saturating_sub(24 * 60 * 60)));
    for window in change.freeze.iter().flatten().filter(|it| it.is_over(&zone, yesterday)) {
        shared
            .caller()
            .console
            .warn(&format!("warning: the freeze window {window} is in the past"));
    }
    arguments.options.check_second_port(shared, &group).await?;
    let mut vars = arguments.options.vars();
    vars.extend(arguments.unset_vars.into_iter().map(|name| (name, None)));
    // The order also creates the group. Below level 5, a group of one server refuses even an empty one.
    if change != PolicyChange::default() || view_of(shared, &group).await.is_err() {
        client.set_group(&group, &GroupRequest { change, person: person() }).await?;
    }
    if arguments.options.has_layout() {
        let definition = arguments.options.definition();
        client.define_group(&group, &definition).await?;
        // The daemons of the group start again within this time.
        tokio::time::sleep(RELOADED_AFTER).await;
        await_joined(shared, &group, &[]).await?;
        // A change of vars has the same warnings.
        if vars.is_empty() {
            warn_of_effects(shared, &group).await;
        }
        if !definition.persist.is_empty() {
            let view = view_of(shared, &group).await?;
            let start = if view.version.is_some() { "restart" } else { "deploy" };
            let command = crate::provision::settings::retry_command(&view)
                .unwrap_or_else(|| format!("baton {start} -g {group}"));
            shared.tell(|| {
                format!("the services get new paths of persist at their next start: {command}")
            });
        }
        if let Some(port) = definition.second_port {
            shared.tell(|| format!("a new release now starts beside the old one, and the two take turns on the port and on {port}. Open {port} to the balancer, too"));
        }
    }
    if arguments.site.are_given() {
        let domains = arguments
            .site
            .applied_to(&view_of(shared, &group).await?.settings.domains, Merge::Replace)?;
        client
            .define_group(
                &group,
                &DefinitionRequest { domains, person: person(), ..Default::default() },
            )
            .await?;
        balancers::finish(shared, &group, &[]).await?.into_iter().for_each(|it| shared.tell(|| it));
    }
    if !vars.is_empty() {
        return arguments
            .activation
            .change(shared, &group, SettingsRequest { vars, ..Default::default() })
            .await;
    }
    let groups = client.groups().await?;
    let set: Vec<_> = groups.into_iter().filter(|it| it.name == group.as_str()).collect();
    show(shared.output, &set, |groups| {
        // The daemons take up a change by a reload, after which the leader has to hear of their services anew.
        let mut groups = groups.clone();
        for group in groups.iter_mut().filter(|group| group.settling == 0 && group.counted > 0) {
            group.serving.take_if(|serving| {
                *serving == 0
                    && !group
                        .states
                        .values()
                        .any(|state| *state == baton_api::view::ServiceState::Down)
            });
        }
        groups_table(&groups)
    });
    if let Some(time) = arguments.min_healthy {
        shared.tell(|| {
            format!("{}: a service counts as available after {time:?} of readiness", group)
        });
    }
    if arguments.strategy == Some(Strategy::Canary)
        && view_of(shared, &group).await?.settings.behind.is_none()
    {
        let apply = format!("baton lb haproxy -g {} --apply /etc/haproxy/haproxy.cfg", group);
        shared.tell(|| {
            format!("next, to keep each user on one version, on HAProxy's server: {apply} (nginx needs no such step)")
        });
    }
    Ok(Exit::Done)
}

/// Returns the gates that a person has named. The word `none` stands for no gate.
fn chosen(gates: Vec<GateName>) -> Vec<GateName> {
    let in_small_letters = |gate: &GateName| {
        gate.as_str().to_ascii_lowercase().parse().ok().filter(GateName::is_approval)
    };
    let gates = gates.into_iter().filter(|gate| !gate.as_str().eq_ignore_ascii_case("none"));
    gates.map(|gate| in_small_letters(&gate).unwrap_or(gate)).collect()
}

/// Parses the freeze windows that a person has named. The word `none` stands for no window.
fn windows(texts: &[String]) -> Result<Vec<FreezeWindow>, Failed> {
    let parse = |text: &String| {
        text.parse().map_err(|why| Failed::refused(format!("--freeze \"{text}\": {why}")))
    };
    texts.iter().filter(|text| !text.trim().eq_ignore_ascii_case("none")).map(parse).collect()
}

/// Finds a time zone in the system's database. The last line of its file is its present rule (RFC 8536, section 3.3).
fn time_zone(name: &str) -> Result<TimeZone, String> {
    if name.trim().eq_ignore_ascii_case(&TimeZone::default().name) {
        return Ok(TimeZone::default());
    }
    let database = Path::new("/usr/share/zoneinfo");
    let in_any_case = |parent: PathBuf, part: &str| {
        let mut names =
            std::fs::read_dir(database.join(&parent)).ok()?.flatten().map(|it| it.file_name());
        names.find(|it| it.eq_ignore_ascii_case(part)).map(|it| parent.join(it))
    };
    let path = name
        .trim()
        .replace(' ', "_")
        .split('/')
        .try_fold(PathBuf::new(), in_any_case)
        .unwrap_or_default();
    let (file, name) =
        (std::fs::read(database.join(&path)).unwrap_or_default(), path.display().to_string());
    let rule = String::from_utf8_lossy(&file).lines().last().unwrap_or_default().to_owned();
    let zone = Some(TimeZone { name, rule }).filter(TimeZone::is_valid);
    zone.ok_or_else(|| "this machine has no such time zone. Write a name such as Europe/Berlin; to list those of the package tzdata: timedatectl list-timezones".to_owned())
}

/// Reads a time or `never`, for which the API has 0.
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

    fn parsed(words: &[String]) -> SetArguments {
        let command = <SetArguments as clap::Args>::augment_args(clap::Command::new("set"));
        let found = command.no_binary_name(true).try_get_matches_from(words).unwrap();
        let mut it = <SetArguments as clap::FromArgMatches>::from_arg_matches(&found).unwrap();
        it.gates = it.gates.map(chosen);
        it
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
        fn options_as_people_type_them_mean_the_same_as_clean_ones(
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
    fn a_server_that_is_off_counts_and_is_not_in_service() {
        let group = serde_json::json!({
            "name": "web", "service": "shop", "version": "v1", "counted": 2, "serving": 1, "members": 2,
            "max_unavailable": "1", "limit": 1, "obstacle": null, "permits": 0, "rollout": null,
            "watchers": [],
        });
        let table = groups_table(&[serde_json::from_value(group).unwrap()]);
        assert!(table.contains(" 1/2 "), "{table}");
    }
}
