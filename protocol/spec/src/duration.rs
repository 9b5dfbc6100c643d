//! Parses durations as users write them: `500ms`, `10s`, `5min`, `1h30m`, `1.5 hours`, `1d`.

use core::time::Duration;

use jiff::SpanRelativeTo;
use jiff::fmt::friendly::SpanParser;

/// Text that is not a duration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "\"{0}\" is not a duration: write a number and a unit, such as 500ms, 10s, 5m, 1h30m or 1d"
)]
pub struct DurationError(pub String);

/// Parses a duration.
///
/// # Errors
/// The text has no unit or an unclear one, is negative, or is no whole number of milliseconds.
pub fn parse(text: &str) -> Result<Duration, DurationError> {
    try_parse(text.trim()).ok_or_else(|| DurationError(text.to_owned()))
}

fn try_parse(text: &str) -> Option<Duration> {
    if text == "0" {
        return Some(Duration::ZERO);
    }
    // Reject ambiguous input: `5M` may mean months, and `1,500s` a second and a half.
    let has_months = text.split(|c: char| !c.is_ascii_alphabetic()).any(|unit| unit == "M");
    let has_comma_in_number = text.split(',').skip(1).any(|after| !after.starts_with(' '));
    (!has_months && !has_comma_in_number && !text.contains(':')).then_some(())?;
    let span = SpanParser::new().parse_span(text.to_ascii_lowercase()).ok()?;
    let duration =
        Duration::try_from(span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?).ok()?;
    duration.subsec_nanos().is_multiple_of(1_000_000).then_some(duration)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    #[test]
    fn ambiguous_duration_is_rejected() {
        assert_eq!(parse("0"), Ok(Duration::ZERO));
        assert_eq!(parse("1.5m"), Ok(Duration::from_secs(90)));
        for bad in [
            "",
            "10",
            "s",
            "-1s",
            "5M",
            "1 month",
            "1,500s",
            "1:30",
            "0.5ms",
            "1h ago",
            "10 parsecs",
            "99999999999999999999s",
            "ſs",
        ] {
            assert_eq!(parse(bad), Err(DurationError(bad.to_owned())));
        }
        assert!(parse(&format!("{}d", u64::MAX)).is_err());
    }

    proptest! {
        #[test]
        fn each_spelling_gives_the_same_duration(
            (days, minutes, millis) in (0..400_u64, 0..5_000_u64, 0..5_000_u64),
            (day, minute) in (select(vec!["d", "D", "day", "days"]), select(vec!["m", "min", "mins", "Minutes"])),
            (inside, between) in (select(vec!["", " "]), select(vec!["", " ", ", "])),
        ) {
            let expected = Duration::from_millis((days * 24 * 60 + minutes) * 60_000 + millis);
            let seconds = format!("{}.{:03}s", millis / 1000, millis % 1000);
            prop_assert_eq!(parse(&format!(" {days}{inside}{day}{between}{minutes}{inside}{minute}{between}{seconds}\r\n")), Ok(expected));
            prop_assert_eq!(parse(&format!("{}ms", expected.as_millis())), Ok(expected));
            prop_assert_eq!(parse(&format!("{expected:?}")), Ok(expected), "as messages print it");
        }
    }
}
