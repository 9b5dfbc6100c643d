//! The cap, a disruption budget: how many servers of a group may be out of service at once.

use core::fmt;
use core::str::FromStr;

use serde::{Deserialize, Serialize};

/// Number of members of a set that may be out of service at once: a count, a percentage, or both.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct Cap {
    /// Maximum number of members.
    pub count: Option<u32>,
    /// Maximum percentage of the members, rounded down.
    pub percent: Option<u8>,
    /// Whether half of the members or more may be out of service at once.
    pub allow_half: bool,
    /// Whether the only member may go out of service.
    pub allow_downtime: bool,
}

/// Percentage that applies if no cap is set: 10 %, but at least 1 member.
const DEFAULT_PERCENT: u32 = 10;

/// Reason why a cap allows no restart. Each message names a value that would work.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CapError {
    /// Percentage that rounds down to no member.
    #[error(
        "max_unavailable {percent}% of {members} rounds down to 0: nothing could ever be updated; \
         use {min_percent}% or a count of 1"
    )]
    RoundsToZero {
        /// Configured percentage.
        percent: u8,
        /// Number of members in the set.
        members: u32,
        /// Lowest percentage that gives 1.
        min_percent: u32,
    },
    /// Count or percentage of 0.
    #[error("max_unavailable 0 means that nothing could ever be updated; use 1 or more")]
    Zero,
    /// Half or more of the members.
    #[error(
        "max_unavailable {limit} of {members} is half or more of the group: at most \
         {max_without_flag} without --allow-half"
    )]
    Half {
        /// Number of members that could go at once.
        limit: u32,
        /// Number of members in the set.
        members: u32,
        /// Highest number that needs no flag.
        max_without_flag: u32,
    },
    /// Group with a single member, where any restart is downtime.
    #[error(
        "the group has one server, so an update means downtime. Behind nginx or HAProxy, a new \
         release can start beside the old one: baton group set GROUP --second-port PORT. Or, to \
         allow the downtime: baton group set GROUP --allow-downtime. To allow it once, give that \
         option to baton deploy or baton rollback"
    )]
    SingleServer,
}

impl Cap {
    /// Returns the count and the percentage, if there is one.
    pub fn without_flags(self) -> Option<Self> {
        let Self { count, percent, .. } = self;
        Some(Self { count, percent, ..Self::default() }).filter(|cap| *cap != Self::default())
    }

    /// Returns k: how many of `members` may be out of service at once. An empty set gives 0.
    ///
    /// # Errors
    /// The cap lets no member go out of service, or too many.
    pub fn limit(&self, members: usize) -> Result<u32, CapError> {
        let members = u32::try_from(members).unwrap_or(u32::MAX);
        match members {
            _ if self.count == Some(0) || self.percent == Some(0) => Err(CapError::Zero),
            0 => Ok(0),
            1 if self.allow_downtime => Ok(1),
            1 => Err(CapError::SingleServer),
            _ => self.checked_limit(members),
        }
    }

    /// Returns whether a group has one server, which may never be down. That server gets no permit
    /// for maintenance, so work that stops no service, such as an upgrade, must not wait for one.
    pub fn keeps_only_server(&self, members: usize) -> bool {
        self.limit(members) == Err(CapError::SingleServer)
    }

    fn checked_limit(&self, members: u32) -> Result<u32, CapError> {
        let limit = self.stricter_limit(members)?;
        let half_or_more = limit.saturating_mul(2) >= members;
        if half_or_more && limit != 1 && !self.allow_half {
            let max_without_flag = (members.saturating_sub(1) / 2).max(1);
            return Err(CapError::Half { limit, members, max_without_flag });
        }
        Ok(limit.min(members))
    }

    fn stricter_limit(&self, members: u32) -> Result<u32, CapError> {
        let share = |percent: u32| {
            u32::try_from(u64::from(members) * u64::from(percent) / 100).unwrap_or(u32::MAX)
        };
        let by_percent = match self.percent {
            None => None,
            Some(percent) => match share(u32::from(percent)) {
                0 => {
                    let min_percent = 100_u32.div_ceil(members);
                    return Err(CapError::RoundsToZero { percent, members, min_percent });
                }
                limit => Some(limit),
            },
        };
        match (self.count, by_percent) {
            (Some(count), Some(share)) => Ok(count.min(share)),
            (Some(limit), None) | (None, Some(limit)) => Ok(limit),
            (None, None) => Ok(share(DEFAULT_PERCENT).max(1)),
        }
    }
}

impl fmt::Display for Cap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.count, self.percent) {
            (Some(count), Some(percent)) => write!(f, "{count},{percent}%"),
            (Some(count), None) => write!(f, "{count}"),
            (None, Some(percent)) => write!(f, "{percent}%"),
            (None, None) => write!(f, "{DEFAULT_PERCENT}%, at least 1"),
        }
    }
}

/// Text that is not a valid cap.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("\"{0}\" is not a max-unavailable: write a count (2), a percentage (10%) or both (2,10%)")]
pub struct ParseCapError(String);

impl FromStr for Cap {
    type Err = ParseCapError;

    fn from_str(text: &str) -> Result<Self, ParseCapError> {
        let parse_error = || ParseCapError(text.to_owned());
        let mut cap = Self::default();
        for part in text.split(',').map(str::trim) {
            let is_first_of_kind = match part.strip_suffix('%') {
                Some(percent) => {
                    let percent = percent.trim().parse().ok().filter(|&percent| percent <= 100);
                    cap.percent.replace(percent.ok_or_else(parse_error)?).is_none()
                }
                None => cap.count.replace(part.parse().map_err(|_| parse_error())?).is_none(),
            };
            if !is_first_of_kind {
                return Err(parse_error());
            }
        }
        Ok(cap)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(text: &str, members: usize) -> Result<u32, CapError> {
        text.parse::<Cap>().unwrap().limit(members)
    }

    #[test]
    fn percentage_rounds_down_and_zero_is_an_error_with_a_suggestion() {
        assert_eq!(limit("10%", 20), Ok(2));
        assert_eq!(limit("10%", 29), Ok(2));
        let error = limit("4%", 20).unwrap_err();
        assert_eq!(error, CapError::RoundsToZero { percent: 4, members: 20, min_percent: 5 });
        assert_eq!(limit("5%", 20), Ok(1));
        assert_eq!(limit("0", 20), Err(CapError::Zero));
    }

    #[test]
    fn stricter_of_count_and_percentage_applies() {
        assert_eq!(limit("3,10%", 20), Ok(2));
        assert_eq!(limit("1,10%", 20), Ok(1));
    }

    #[test]
    fn the_default_is_a_tenth_and_at_least_one() {
        assert_eq!(Cap::default().limit(20), Ok(2));
        assert_eq!(Cap::default().limit(2), Ok(1));
        assert_eq!(Cap::default().limit(19), Ok(1));
    }

    #[test]
    fn half_of_the_group_needs_a_flag_except_one_of_two() {
        assert_eq!(limit("1", 2), Ok(1));
        assert_eq!(
            limit("2", 4),
            Err(CapError::Half { limit: 2, members: 4, max_without_flag: 1 })
        );
        let cap = Cap { allow_half: true, ..("2".parse().unwrap()) };
        assert_eq!(cap.limit(4), Ok(2));
        assert_eq!(limit("1", 1), Err(CapError::SingleServer));
        assert_eq!(
            [0, 1, 2].map(|members| Cap::default().keeps_only_server(members)),
            [false, true, false]
        );
        assert!(!Cap { allow_downtime: true, ..Cap::default() }.keeps_only_server(1));
    }

    #[test]
    fn invalid_caps_are_rejected() {
        for bad in ["", "x", "101%", "1,2", "-1", "10%,20%", "1.5"] {
            assert!(bad.parse::<Cap>().is_err(), "{bad}");
        }
    }
}
