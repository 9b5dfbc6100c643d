//! Formats durations, sizes, server lists and rollout progress as text. The web page and the
//! command line share these functions.

pub use baton_base::text::{LISTED_NAMES_MAX, first_line, list_names};
use core::cmp::Ordering;
use core::fmt;

use baton_rollout::rollout::state::SwitchStep;
use jiff::Timestamp;
use jiff::tz::TimeZone;

use super::{PlannedStage, RolloutView};

/// Compares server names in natural order: web2 comes before web10.
pub fn compare_names(left: &str, right: &str) -> Ordering {
    fn key(name: &str) -> (&str, usize, &str) {
        (name.trim_end_matches(|it: char| it.is_ascii_digit()), name.len(), name)
    }
    key(left).cmp(&key(right))
}

/// Formats a duration in a single unit, such as "99 s" or "2 min".
pub fn format_duration(seconds: u64) -> String {
    match seconds {
        0..100 => format!("{seconds} s"),
        100..6_000 => format!("{} min", (seconds + 30) / 60),
        6_000..172_800 => format!("{} h", (seconds + 1_800) / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}

impl fmt::Display for PlannedStage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let noun = if self.servers == 1 { "server" } else { "servers" };
        write!(f, "{} {noun}", self.servers)?;
        self.share_of_users.iter().try_for_each(|share| write!(f, ", for {share} % of the users"))
    }
}

impl RolloutView {
    /// Names the rollout: "rollout of v2".
    pub fn title(&self) -> String {
        if let Some(names) = self.settings_only_change() {
            return format!(
                "{}change of {names}",
                if self.back && !self.over { "rollback of the " } else { "" }
            );
        }
        match (&self.previous, self.back && !self.over) {
            (Some(previous), true) => format!("rollback from {} to {previous}", self.version),
            _ if let Some(left) = &self.rolls_back_from => {
                format!("rollback from {left} to {}", self.version)
            }
            _ if self.restart => format!("restart of {}", self.version),
            _ if self.catches_up => format!("catch-up with {}", self.version),
            _ => format!("rollout of {}", self.version),
        }
    }

    /// Returns the names of the changed settings if the rollout changes only settings, and not the
    /// release.
    pub fn settings_only_change(&self) -> Option<&str> {
        self.settings.as_deref().filter(|_| self.restart)
    }

    /// Returns whether a blue-green rollout has not switched yet.
    pub fn is_before_switch(&self) -> bool {
        self.switch == Some(SwitchStep::Preparing) && !self.back
    }

    /// Describes how many servers have reached the rollout's target.
    pub fn describe_arrivals(&self) -> String {
        let Self { arrived, total, .. } = self;
        match self.previous.as_ref().filter(|_| self.back) {
            Some(_) if self.restart => format!("{arrived} of {total} have the earlier settings"),
            Some(previous) => format!("{arrived} of {total} on {previous} again"),
            None if *total == 0 => "first installation".to_owned(),
            None if self.is_before_switch() => {
                format!("{} of {total} have green ready", self.prepared)
            }
            None => format!("{arrived} of {total} done"),
        }
    }

    /// Names the current stage, if there are several, or the step of a blue-green rollout.
    pub fn describe_stage(&self) -> Option<String> {
        let stage = format!("stage {} of {}", self.stage, self.stages);
        match (self.stages, self.share_of_users, self.switch) {
            (0 | 1, _, None) => None,
            (0 | 1, _, Some(SwitchStep::Preparing)) => Some("before the switch".to_owned()),
            (0 | 1, _, Some(SwitchStep::Overlapping)) => Some("switching".to_owned()),
            (0 | 1, _, Some(SwitchStep::Switched)) => Some("switched".to_owned()),
            (_, None, _) => Some(stage),
            (_, Some(share), _) => Some(format!("{stage} ({share} % of the users)")),
        }
    }

    /// Describes what a running rollout waits for. `None` if it is paused, blocked or finished.
    pub fn describe_wait(&self) -> Option<String> {
        (!self.over && !self.phase.is_held()).then(|| super::RolloutWait::new(self).line())
    }

    /// Describes the progress in one line.
    pub fn describe_progress(&self) -> String {
        let time_left_text =
            self.seconds_left.map(|seconds| format!("about {} left", format_duration(seconds)));
        let parts = [
            Some(self.describe_arrivals()),
            self.describe_stage(),
            self.describe_wait(),
            time_left_text,
        ];
        parts.into_iter().flatten().collect::<Vec<_>>().join("; ")
    }
}

/// Formats a size in binary units, such as "1.5 MiB".
pub fn format_bytes(count: u64) -> String {
    const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
    let mut value = count as f64;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    let digits = usize::from(unit > 0);
    format!("{value:.digits$} {}", UNITS.get(unit).unwrap_or(&"B"))
}

/// Formats a Unix time, in seconds, in the local time zone.
pub fn format_local_time(unix_seconds: u64) -> String {
    let moment = i64::try_from(unix_seconds).ok().and_then(|it| Timestamp::from_second(it).ok());
    let local_time = moment.map(|it| it.to_zoned_datetime(TimeZone::system()));
    local_time.map_or_else(|| unix_seconds.to_string(), |it| it.strftime("%F %T").to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_in_names_are_sorted_by_value() {
        let mut names = ["web10", "web2", "lb", "api11", "web1"];
        names.sort_by(|a, b| compare_names(a, b));
        assert_eq!(names, ["api11", "lb", "web1", "web2", "web10"]);
    }

    #[test]
    fn long_times_are_rounded() {
        assert_eq!(
            [0, 99, 100, 7_000, 400_000].map(format_duration),
            ["0 s", "99 s", "2 min", "2 h", "4 days"]
        );
    }
}
