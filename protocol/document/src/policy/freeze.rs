//! Freeze windows: times at which a group takes no new release. The leader's wall clock decides, as
//! the log records it.

use core::fmt;
use core::str::FromStr;

use jiff::civil::{Date, DateTime, Time};
use serde::{Deserialize, Serialize};

use baton_base::time::UnixTime;
use baton_spec::time_zone::TimeZone;

const WEEKDAYS: [&str; 7] = ["Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun"];

const DATE_FORMAT: &str = "%Y-%m-%d %H:%M";
const TIME_FORMAT: &str = "%H:%M";

/// Span of local time, from its start to just before its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(try_from = "String", into = "String")]
pub enum FreezeWindow {
    /// Every day: `18:00..08:00`.
    #[display("{}..{}", _0.strftime(TIME_FORMAT), _1.strftime(TIME_FORMAT))]
    Daily(Time, Time),
    /// Every week: `Fri 15:00..Mon 08:00`.
    #[display("{_0}..{_1}")]
    Weekly(WeekTime, WeekTime),
    /// Once: `2030-12-24 00:00..2031-01-02 08:00`.
    #[display("{}..{}", _0.strftime(DATE_FORMAT), _1.strftime(DATE_FORMAT))]
    Once(DateTime, DateTime),
}

/// Time within a week.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WeekTime {
    /// Days since Monday.
    day: usize,
    time: Time,
}

impl FreezeWindow {
    /// Returns whether the window has ended for good.
    pub fn is_over(self, zone: &TimeZone, now: UnixTime) -> bool {
        matches!((self, zone.local_time(now)), (Self::Once(_, end), Some(now)) if end <= now)
    }

    pub fn contains(self, now: DateTime) -> bool {
        let day = now.weekday().to_monday_zero_offset().unsigned_abs().into();
        match self {
            Self::Daily(start, end) => is_within(start, now.time(), end),
            Self::Weekly(start, end) => is_within(start, WeekTime { day, time: now.time() }, end),
            Self::Once(start, end) => (start..end).contains(&now),
        }
    }
}

/// Returns whether `now` is within a span that repeats. An end before the start lies in the next
/// day or week.
fn is_within<T: Ord>(start: T, now: T, end: T) -> bool {
    if start < end { (start..end).contains(&now) } else { !(end..start).contains(&now) }
}

/// Text that is not a valid freeze window.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ParseWindowError {
    /// The text has no `..` between its start and its end.
    #[error("a freeze window has a start and an end, {EXAMPLES}")]
    NoSpan,
    /// The start or the end is not a valid time, or the two have different formats.
    #[error(
        "write the start and the end in the same way, with times and dates that exist, {EXAMPLES}"
    )]
    Times,
    /// The window has no length.
    #[error(
        "the end must come after the start, and a window that repeats must be shorter than its \
         day or week"
    )]
    Empty,
}

const EXAMPLES: &str =
    "such as \"18:00..08:00\", \"Fri 15:00..Mon 08:00\" or \"2030-12-24 00:00..2031-01-02 08:00\"";

impl FromStr for FreezeWindow {
    type Err = ParseWindowError;

    fn from_str(text: &str) -> Result<Self, ParseWindowError> {
        let (start, end) = text.split_once("..").ok_or(ParseWindowError::NoSpan)?;
        let (start, end) = (start.trim(), end.trim());
        let parse_daily = || Some(Self::Daily(parse_time(start)?.0, parse_time(end)?.0));
        // A day without a time counts in full.
        let parse_weekly = || {
            let start = parse_week_time(start, "00:00")?;
            let end_time =
                parse_time(end).filter(|(time, is_next_day)| *is_next_day || *time > start.time);
            let end_on_start_day = end_time.map(|(time, is_next_day)| WeekTime {
                day: (start.day + usize::from(is_next_day)) % WEEKDAYS.len(),
                time,
            });
            Some(Self::Weekly(start, parse_week_time(end, "24:00").or(end_on_start_day)?))
        };
        let parse_once =
            || Some(Self::Once(parse_date_time(start, "00:00")?, parse_date_time(end, "24:00")?));
        let has_length = |window: &Self| match window {
            Self::Daily(start, end) => start != end,
            Self::Weekly(start, end) => start != end,
            Self::Once(start, end) => start < end,
        };
        Some(
            parse_daily()
                .or_else(parse_weekly)
                .or_else(parse_once)
                .ok_or(ParseWindowError::Times)?,
        )
        .filter(has_length)
        .ok_or(ParseWindowError::Empty)
    }
}

/// Parses a time of day, and returns whether it is the start of the next day.
fn parse_time(text: &str) -> Option<(Time, bool)> {
    match text.trim() {
        "24:00" => Some((Time::midnight(), true)),
        text => Some((Time::strptime(TIME_FORMAT, text).ok()?, false)),
    }
}

fn parse_week_time(text: &str, default_time: &str) -> Option<WeekTime> {
    const FULL_NAMES: [&str; 7] =
        ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];
    let (name, time_text) = text.split_once(char::is_whitespace).unwrap_or((text, default_time));
    let name = Some(name.to_ascii_lowercase()).filter(|it| it.len() >= 3)?;
    let (day, (time, is_next_day)) =
        (FULL_NAMES.iter().position(|it| it.starts_with(&name))?, parse_time(time_text)?);
    Some(WeekTime { day: (day + usize::from(is_next_day)) % WEEKDAYS.len(), time })
}

fn parse_date_time(text: &str, default_time: &str) -> Option<DateTime> {
    let (day, time_text) = text.split_once([' ', 'T']).unwrap_or((text, default_time));
    let (day, (time, is_next_day)) =
        (Date::strptime("%Y-%m-%d", day).ok()?, parse_time(time_text)?);
    let day = if is_next_day { day.tomorrow().ok()? } else { day };
    Some(day.to_datetime(time)).filter(|it| it.year() >= 1970)
}

impl fmt::Display for WeekTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let day = WEEKDAYS.get(self.day).ok_or(fmt::Error)?;
        write!(f, "{day} {}", self.time.strftime(TIME_FORMAT))
    }
}

impl TryFrom<String> for FreezeWindow {
    type Error = ParseWindowError;

    fn try_from(text: String) -> Result<Self, ParseWindowError> {
        text.parse()
    }
}

impl From<FreezeWindow> for String {
    fn from(window: FreezeWindow) -> Self {
        window.to_string()
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;

    #[test]
    fn windows_wrap_around_and_follow_daylight_saving_time() {
        let berlin =
            TimeZone { rule: "CET-1CEST,M3.5.0,M10.5.0/3".to_owned(), ..TimeZone::default() };
        for (text, utc, expected) in [
            ("Fri 15:00..Mon 08:00", "2030-01-04T13:59Z", false),
            ("Fri 15:00..Mon 08:00", "2030-01-04T14:00Z", true),
            ("Fri 15:00..Mon 08:00", "2030-07-05T13:00Z", true),
            ("Fri 15:00..Mon 08:00", "2030-01-07T06:59Z", true),
            ("Fri 15:00..Mon 08:00", "2030-01-07T07:00Z", false),
            ("18:00..08:00", "2030-01-02T01:00Z", true),
            ("08:00..18:00", "2030-01-02T01:00Z", false),
            ("2030-12-24 00:00..2031-01-02 08:00", "2030-12-23T23:00Z", true),
            ("2030-12-24 00:00..2031-01-02 08:00", "2031-12-25T00:00Z", false),
        ] {
            let window: FreezeWindow = text.parse().unwrap();
            assert_eq!(window.to_string(), text);
            let now = UnixTime(utc.parse::<Timestamp>().unwrap().as_second().unsigned_abs());
            assert_eq!(
                window.contains(berlin.local_time(now).unwrap()),
                expected,
                "{text} at {utc}"
            );
        }
    }

    #[test]
    fn alternative_spellings_parse_to_the_same_window() {
        for (typed, clean) in [
            ("22:00..24:00", "22:00..00:00"),
            ("Sat..Sun", "Sat 00:00..Mon 00:00"),
            ("Fri 15:00..18:00", "Fri 15:00..Fri 18:00"),
            (" friday  15:00 .. SUN 24:00", "Fri 15:00..Mon 00:00"),
            ("Tues 8:00..Thursday 09:30", "Tue 08:00..Thu 09:30"),
            ("2030-12-24..2031-01-02", "2030-12-24 00:00..2031-01-03 00:00"),
            ("2030-12-24T06:00..2030-12-24", "2030-12-24 06:00..2030-12-25 00:00"),
        ] {
            assert_eq!(typed.parse::<FreezeWindow>().unwrap().to_string(), clean);
        }
    }

    #[test]
    fn unclear_and_empty_windows_are_refused() {
        let backward = "2031-01-02 00:00..2030-12-24 00:00";
        for (text, error) in [
            ("", ParseWindowError::NoSpan),
            ("Fri 15:00..08:00", ParseWindowError::Times),
            ("25:00..08:00", ParseWindowError::Times),
            ("2031-02-30..2031-03-02", ParseWindowError::Times),
            ("08:00..08:00", ParseWindowError::Empty),
            (backward, ParseWindowError::Empty),
        ] {
            assert_eq!(text.parse::<FreezeWindow>(), Err(error), "{text}");
        }
    }
}
