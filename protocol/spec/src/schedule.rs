//! Cron schedules of jobs, evaluated in a time zone.

use core::str::FromStr;

use croner::parser::{CronParser, FixedTimeRule, Seconds, Year};
use croner::{Cron, CronError};
use jiff::ZonedDateTime;
use serde::{Deserialize, Serialize};

use crate::time_zone::TimeZone;
use baton_base::limits::SCHEDULE_BYTES_MAX;
use baton_base::time::UnixTime;

/// Five cron fields, or a shorthand such as `@daily`.
///
/// Deserializing does not parse the text, because every node must apply the log in the same way,
/// whatever its version of the parser accepts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
pub struct Schedule(String);

/// Text that is not a schedule, with the cause.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0}. A schedule has the five fields of cron: minute, hour, day, month and weekday. \"30 3 * \
     * *\" is every night at 03:30, and \"*/10 * * * MON-FRI\" every ten minutes on weekdays"
)]
pub struct ScheduleError(String);

impl FromStr for Schedule {
    type Err = ScheduleError;

    fn from_str(text: &str) -> Result<Self, ScheduleError> {
        let fields: Vec<_> = text.split_whitespace().collect();
        let schedule = Self(fields.join(" "));
        if schedule.is_too_long() {
            return Err(ScheduleError(format!("it has more than {SCHEDULE_BYTES_MAX} bytes")));
        }
        let schedule_error = |cause: String| ScheduleError(format!("\"{schedule}\" {cause}"));
        if fields.len() != 5 && !schedule.0.starts_with('@') {
            return Err(schedule_error(format!("has {} fields", fields.len())));
        }
        if let Err(error) = schedule.cron() {
            return Err(schedule_error(format!(
                "is refused: {}",
                error.to_string().trim_end_matches('.')
            )));
        }
        let first_due_time = schedule.times_after(UnixTime(0), &TimeZone::default()).next();
        match first_due_time {
            Some(_) => Ok(schedule),
            None => Err(schedule_error("names a day that never comes".to_owned())),
        }
    }
}

impl Schedule {
    /// Returns the times after `start` at which a job is due, in order.
    ///
    /// When daylight saving time changes, a job with a fixed hour and minute is still due once: at
    /// the end of a skipped hour, and in the first pass of a repeated hour. A job with `*` or `/`
    /// in these fields follows elapsed time.
    pub fn times_after(&self, start: UnixTime, zone: &TimeZone) -> impl Iterator<Item = UnixTime> {
        let cron = self.cron().ok();
        let next_occurrence =
            move |last: &ZonedDateTime| cron.as_ref()?.find_next_occurrence(last, false).ok();
        let times = core::iter::successors(zone.zoned(start), next_occurrence).skip(1);
        times.map(|time| UnixTime(time.timestamp().as_second().unsigned_abs()))
    }

    pub fn is_too_long(&self) -> bool {
        self.0.len() > SCHEDULE_BYTES_MAX
    }

    fn cron(&self) -> Result<Cron, CronError> {
        let parser = CronParser::builder().seconds(Seconds::Disallowed).year(Year::Disallowed);
        let parser = parser.sloppy_ranges(true).fixed_time_rule(FixedTimeRule::NoWildcard);
        // As in Vixie cron, day and weekday must both match if either begins with `*`. croner knows
        // that only of a bare `*`.
        let fields: Vec<_> = self.0.split_whitespace().collect();
        let needs_both = matches!(fields[..], [_, _, day, _, weekday] if day.starts_with('*') || weekday.starts_with('*'));
        parser.dom_and_dow(needs_both).build().parse(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;

    /// Returns the first times after `start` in Berlin, as UTC.
    fn due(schedule: &str, start: &str, count: usize) -> Vec<String> {
        let berlin =
            TimeZone { rule: "CET-1CEST,M3.5.0,M10.5.0/3".to_owned(), ..TimeZone::default() };
        let start = UnixTime(start.parse::<Timestamp>().unwrap().as_second().unsigned_abs());
        let shown = |time: UnixTime| {
            Timestamp::from_second(time.0.cast_signed()).unwrap().strftime("%d %H:%M").to_string()
        };
        schedule
            .parse::<Schedule>()
            .unwrap()
            .times_after(start, &berlin)
            .take(count)
            .map(shown)
            .collect()
    }

    #[test]
    fn nightly_job_is_due_once_when_daylight_saving_time_changes() {
        let spring = due("30 2 * * *", "2030-03-30T00:00Z", 3);
        assert_eq!(spring, ["30 01:30", "31 01:00", "01 00:30"]);
        let fall = due("30 2 * * *", "2030-10-26T00:00Z", 3);
        assert_eq!(fall, ["26 00:30", "27 00:30", "28 01:30"]);
        // The leader computes the next time after each run, and also in the second pass of the
        // hour.
        assert_eq!(due("30 2 * * *", "2030-10-27T00:30Z", 1), ["28 01:30"]);
        assert_eq!(due("30 2 * * *", "2030-10-27T01:10Z", 1), ["28 01:30"]);
        assert_eq!(due("30 2,14 * * *", "2030-03-31T01:00Z", 1), ["31 12:30"]);
    }

    #[test]
    fn an_hourly_job_is_due_each_hour_that_really_passes() {
        let spring = due("15 * * * *", "2030-03-30T23:00Z", 3);
        assert_eq!(spring, ["30 23:15", "31 00:15", "31 01:15"]);
        let fall = due("15 * * * *", "2030-10-26T23:30Z", 3);
        assert_eq!(fall, ["27 00:15", "27 01:15", "27 02:15"]);
    }

    #[test]
    fn day_and_weekday_must_both_match_if_either_begins_with_a_star() {
        let start = "2030-01-01T00:00Z";
        assert_eq!(due("0 12 1-7 * */7", start, 2), ["06 11:00", "03 11:00"]);
        assert_eq!(due("0 12 */2 * MON", start, 2), ["07 11:00", "21 11:00"]);
        assert_eq!(due("0 12 2 * MON", start, 2), ["02 11:00", "07 11:00"]);
    }

    #[test]
    fn ordinary_spellings_give_the_same_times() {
        let start = "2030-01-01T00:00Z";
        for (clean, others) in [
            ("0 0 * * *", &["@daily", "@midnight", " 00\t00  * * * "][..]),
            ("0 0 * * 0", &["@weekly", "0 0 * * 7", "0 0 * * sun"]),
            ("0,20,40 * * * *", &["*/20 * * * *", "0/20 * * * *", "0-59/20 * * * *"]),
            ("0 9 * 1 1-5", &["0 9 * Jan Mon-Fri"]),
        ] {
            for other in others {
                assert_eq!(due(other, start, 9), due(clean, start, 9), "{other}");
            }
        }
    }

    #[test]
    fn invalid_schedule_is_rejected_with_its_cause() {
        for (text, cause) in [
            ("", "has 0 fields"),
            ("0 0 3 * * *", "has 6 fields"),
            ("daily", "has 1 fields"),
            ("61 * * * *", "is refused"),
            ("@reboot", "@reboot is not supported"),
            ("0 0 30 2 *", "never comes"),
            (&"1,".repeat(SCHEDULE_BYTES_MAX), "more than"),
        ] {
            let error = text.parse::<Schedule>().unwrap_err().to_string();
            assert!(error.contains(cause) && error.contains("30 3 * * *"), "{error}");
        }
    }
}
