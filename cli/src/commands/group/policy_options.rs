//! The options of `baton group set` that change the `[policy]` table of a group's document.

use std::time::Duration;

use baton_api::exit::CommandError;
use baton_base::id::GateName;
use baton_document::policy::absence::{ABSENT_AFTER_MIN, AbsentAfter};
use baton_document::policy::cap::Cap;
use baton_document::policy::freeze::FreezeWindow;
use baton_document::policy::{OnFailure, Policy, RolloutStrategy, ZonePolicy};
use baton_files::time_zone;
use baton_spec::time_zone::TimeZone;
use clap::builder::{BoolishValueParser, PossibleValue};

use crate::options::value::{
    Percent, enum_parser, parse_canary, parse_duration, parse_item, parse_percent, percentages,
};

#[derive(Clone, Debug, clap::Args)]
pub struct PolicyOptions {
    /// How many servers may be down at once [default: 10%, and at least 1]. Write a count (2), a percentage (10%), which is
    /// rounded down, or both (2,10%), of which the stricter one applies.
    #[arg(long, value_name = "CAP", help_heading = "Pace of a rollout")]
    max_unavailable: Option<Cap>,
    /// How long a service must stay ready before it counts as available [default: 10s].
    #[arg(long, value_name = "TIME", value_parser = parse_duration, help_heading = "Pace of a rollout")]
    pub(super) min_healthy: Option<Duration>,
    /// How a release reaches users: server by server (rolling), by shares of the users (canary), or
    /// all at once (blue-green, with --second-port) [default: rolling].
    #[arg(long, ignore_case = true, value_parser = enum_parser::<RolloutStrategy>(["rolling".into(), "canary".into(), PossibleValue::new("blue-green").alias("blue_green")]), help_heading = "Strategy")]
    pub(super) strategy: Option<RolloutStrategy>,
    /// Give each new release this many percent of the users, until you promote it. Short for --strategy canary --stages PERCENT,100, with the gate `approval` unless you give --gates.
    #[arg(long, value_name = "PERCENT", value_parser = parse_canary, conflicts_with_all = ["strategy", "stages"], help_heading = "Strategy")]
    pub(super) canary: Option<u8>,
    /// Stages of a rollout, as growing percentages: 5,25,100 [default: 100].
    #[arg(long, value_delimiter = ',', value_parser = parse_percent, help_heading = "Strategy")]
    stages: Option<Vec<Option<Percent>>>,
    /// Length of the pause after each stage but the last, or before the switch to green [default: 0s].
    #[arg(long, value_name = "TIME", value_parser = parse_duration, help_heading = "Strategy")]
    soak: Option<Duration>,
    /// Gates that a release must pass after each of these pauses, or none. You pass the gate `approval`, and
    /// servers measure the others: see [gates.NAME] in /etc/baton/node.toml.
    #[arg(long, value_delimiter = ',', value_parser = parse_item::<GateName>, help_heading = "Strategy")]
    gates: Option<Vec<GateName>>,
    /// How a rollout reacts when a server or a gate fails [default: rollback].
    #[arg(long, ignore_case = true, value_parser = enum_parser::<OnFailure>(["rollback", "pause"]), help_heading = "Bad releases")]
    on_failure: Option<OnFailure>,
    /// Whether a release that fails clearly more requests is stopped, and failed requests raise an alarm [default: on].
    #[arg(long, value_parser = BoolishValueParser::new(), value_name = "on|off", hide_possible_values = true, help_heading = "Bad releases")]
    error_guard: Option<bool>,
    /// How long a rollout stays open after its last server [default: 0s]. If the release crashes or fails requests meanwhile, it goes back.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, help_heading = "Bad releases")]
    watch: Option<Duration>,
    /// Silence after which a server that gets no users leaves the count, so that rollouts go on without it, or never [default: 10m].
    #[arg(long, value_name = "TIME", value_parser = parse_absent_after, help_heading = "Pace of a rollout")]
    absent_after: Option<AbsentAfter>,
    /// How a rollout treats zones: keep one server of each `zone` in service, also update the zones one-by-one, or ignore them [default: keep].
    #[arg(long, ignore_case = true, value_parser = enum_parser::<ZonePolicy>(["keep", "one-by-one", "ignore"]), value_name = "RULE", help_heading = "Pace of a rollout")]
    zones: Option<ZonePolicy>,
    /// Times at which the group takes no new release, separated by commas, or none: "18:00..08:00", "Fri 15:00..Mon 08:00"
    /// or "2030-12-24 00:00..2031-01-02 08:00". They replace the earlier ones.
    #[arg(long, value_delimiter = ',', value_name = "WINDOWS", help_heading = "Times")]
    freeze: Option<Vec<String>>,
    /// Time zone of the freeze windows and the jobs, such as Europe/Berlin [default: UTC].
    #[arg(long, value_parser = time_zone::find, help_heading = "Times")]
    time_zone: Option<TimeZone>,
    /// Whether the group runs the scheduled jobs of its releases [default: on].
    #[arg(long, value_parser = BoolishValueParser::new(), value_name = "on|off", hide_possible_values = true, help_heading = "Times")]
    jobs: Option<bool>,
    /// Allow half of the group or more to be down at once; `--allow-half=false` revokes this.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = BoolishValueParser::new(), help_heading = "Exceptions to the safety rules")]
    allow_half: Option<bool>,
    /// Allow the only server of the group to be down; `--allow-downtime=false` revokes this.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = BoolishValueParser::new(), help_heading = "Exceptions to the safety rules")]
    allow_downtime: Option<bool>,
    /// Accept a min-healthy of 0; `--allow-unproven=false` revokes this.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = BoolishValueParser::new(), help_heading = "Exceptions to the safety rules")]
    allow_unproven: Option<bool>,
}

impl PolicyOptions {
    /// Returns `table` with the values of the options that are given.
    pub fn applied_to(&self, table: Policy) -> Result<Policy, CommandError> {
        let stages = self.stages.as_deref().map(percentages).transpose();
        let stages =
            stages.map_err(|reason| CommandError::refused(format!("--stages: {reason}")))?;
        let table = Policy {
            max_unavailable: self.max_unavailable.or(table.max_unavailable),
            min_healthy: self.min_healthy.unwrap_or(table.min_healthy),
            allow_unproven: self.allow_unproven.unwrap_or(table.allow_unproven),
            strategy: self.strategy.unwrap_or(table.strategy),
            stages: stages.unwrap_or(table.stages),
            soak: self.soak.unwrap_or(table.soak),
            gates: self.gates.clone().map_or(table.gates, normalize_gates),
            on_failure: self.on_failure.unwrap_or(table.on_failure),
            freeze: self.freeze.as_deref().map_or(Ok(table.freeze), parse_windows)?,
            time_zone: self
                .time_zone
                .clone()
                .map_or(table.time_zone, |it| TimeZone::named(it.name)),
            jobs: self.jobs.unwrap_or(table.jobs),
            error_guard: self.error_guard.unwrap_or(table.error_guard),
            watch: self.watch.unwrap_or(table.watch),
            absent_after: self.absent_after.unwrap_or(table.absent_after),
            zones: self.zones.unwrap_or(table.zones),
            allow_half: self.allow_half.unwrap_or(table.allow_half),
            allow_downtime: self.allow_downtime.unwrap_or(table.allow_downtime),
            ..table
        };
        let Some(share) = self.canary else { return Ok(table) };
        let gates = self.gates.is_some().then(|| table.gates.clone());
        let table = table.with_canary(share);
        Ok(Policy { gates: gates.unwrap_or(table.gates), ..table })
    }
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

fn parse_absent_after(text: &str) -> Result<AbsentAfter, String> {
    if text.trim().eq_ignore_ascii_case("never") {
        return Ok(AbsentAfter::Never);
    }
    match parse_duration(text) {
        Ok(time) if time >= ABSENT_AFTER_MIN => Ok(AbsentAfter::Silence(time)),
        _ => Err(format!("write a time of at least {ABSENT_AFTER_MIN:?}, such as 10m, or never")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(args: &[String]) -> PolicyOptions {
        let command = <PolicyOptions as clap::Args>::augment_args(clap::Command::new("set"));
        let matches = command.no_binary_name(true).try_get_matches_from(args).unwrap();
        let mut arguments =
            <PolicyOptions as clap::FromArgMatches>::from_arg_matches(&matches).unwrap();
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
}
