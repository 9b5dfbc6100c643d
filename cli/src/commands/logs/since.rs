//! Parses the value of `--since`: a duration, a time of day, a date, or a timestamp.

use jiff::civil::{DateTime, Time};
use jiff::{Span, Timestamp, ZonedDateTime};

use crate::options::value::parse_duration;

/// Returns the time in seconds since the Unix epoch.
pub fn parse(text: &str) -> Result<u64, String> {
    let time = parse_relative_to(&ZonedDateTime::now(), text.trim()).ok_or(
        "write a duration or a time, such as 10m, 2h, today, 14:30, or '2026-03-01 14:30'",
    )?;
    Ok(u64::try_from(time.as_second()).unwrap_or_default())
}

fn parse_relative_to(now: &ZonedDateTime, text: &str) -> Option<Timestamp> {
    let (lowercase, zone) = (text.to_lowercase(), now.time_zone().clone());
    let value = lowercase.trim_end_matches("ago").trim();
    let local_time = match value {
        "today" => now.start_of_day().ok()?,
        "yesterday" => now.yesterday().ok()?.start_of_day().ok()?,
        _ if value.starts_with('@') => {
            return Timestamp::from_second(value.trim_start_matches('@').parse().ok()?).ok();
        }
        _ if value.contains([':', '-']) => {
            match (text.parse::<Timestamp>(), text.parse::<DateTime>()) {
                (Ok(timestamp), _) => return Some(timestamp),
                (_, Ok(date_time)) => date_time.to_zoned_datetime(zone).ok()?,
                _ => {
                    // A time of day means its last occurrence. The padding turns `9:30` into
                    // `09:30`.
                    let time_today = now
                        .with()
                        .time(format!("{text:0>5}").parse::<Time>().ok()?)
                        .build()
                        .ok()?;
                    if time_today > *now { time_today.yesterday().ok()? } else { time_today }
                }
            }
        }
        _ => match parse_duration(value) {
            Ok(duration) => now.checked_sub(duration).ok()?,
            Err(_) => now.checked_sub(value.parse::<Span>().ok()?).ok()?,
        },
    };
    Some(local_time.timestamp())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinary_spellings_give_the_same_time() {
        let now: ZonedDateTime = "2026-03-02T10:00+01:00[+01:00]".parse().unwrap();
        let time = |text| parse_relative_to(&now, text).map(|it| it.to_string());
        for text in [
            "30m",
            "30 minutes ago",
            "9:30",
            "09:30:00",
            "2026-03-02 09:30",
            "2026-03-02T08:30:00Z",
            "@1772440200",
        ] {
            assert_eq!(time(text).as_deref(), Some("2026-03-02T08:30:00Z"), "{text}");
        }
        assert_eq!([time("Yesterday"), time("23:00")], [time("2026-03-01"), time("11h")]);
        assert_eq!([time("soon"), time("25:00"), time("")], [None, None, None]);
    }
}
