//! The time zone in which schedules and freeze windows are interpreted.

use jiff::civil::DateTime;
use jiff::{Timestamp, ZonedDateTime};
use serde::{Deserialize, Serialize};

use baton_base::limits::NAME_BYTES_MAX;
use baton_base::time::UnixTime;

/// Time zone of the freeze windows and the jobs. The log holds its rule, because servers may have different databases of time zones, and
/// all of them must come to the same result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct TimeZone {
    /// Name for people, such as `Europe/Berlin`.
    pub name: String,
    /// Offset and daylight saving time in the format of POSIX, such as `CET-1CEST,M3.5.0,M10.5.0/3`.
    pub rule: String,
}

impl Default for TimeZone {
    fn default() -> Self {
        Self { name: "UTC".to_owned(), rule: "UTC0".to_owned() }
    }
}

impl TimeZone {
    /// Returns a zone as a document names it. A daemon looks up its rule before it stores the zone.
    pub fn named(name: String) -> Self {
        Self { name, ..Self::default() }
    }

    /// Returns whether the rule can be applied, and both texts are short.
    pub fn is_valid(&self) -> bool {
        self.name.len().max(self.rule.len()) <= NAME_BYTES_MAX
            && self.local_time(UnixTime(0)).is_some()
    }

    /// Formats a time as the clocks of this zone show it: `2030-12-24 03:30 CET`.
    pub fn describe(&self, time: UnixTime) -> String {
        let formatted_time =
            self.zoned(time).map(|zoned| zoned.strftime("%Y-%m-%d %H:%M %Z").to_string());
        formatted_time.unwrap_or_else(|| format!("{} s after 1970", time.0))
    }

    pub(crate) fn zoned(&self, time: UnixTime) -> Option<ZonedDateTime> {
        let time = Timestamp::from_second(time.0.try_into().ok()?).ok()?;
        Some(time.to_zoned_datetime(jiff::tz::TimeZone::posix(&self.rule).ok()?))
    }

    /// Returns the date and the time that the clocks of this zone show.
    pub fn local_time(&self, now: UnixTime) -> Option<DateTime> {
        self.zoned(now).map(|it| it.datetime())
    }
}
