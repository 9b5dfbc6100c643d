//! TLS certificate of one domain on a balancer: when to request it from the certificate authority,
//! and when an admin must step in.

use serde::{Deserialize, Serialize};

use baton_base::time::UnixTime;

const HOUR: u64 = 3_600;
const DAY: u64 = 24 * HOUR;

/// Attempts for one domain within an hour. Let's Encrypt allows five failures, and certbot's own
/// timer may need one.
pub const ATTEMPTS_PER_HOUR_MAX: usize = 4;

/// Delay after the first failure. Each further failure quadruples it, up to `RETRY_SECS_MAX`.
const FIRST_RETRY_SECS: u64 = 60;
const RETRY_SECS_MAX: u64 = 6 * HOUR;

/// A renewal is never overdue earlier than this many days before expiry, even for a certificate
/// that lasts for years.
pub const OVERDUE_DAYS_MAX: u64 = 21;

/// Urgency of trouble with a certificate. Each step above the first is an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum Urgency {
    /// The first certificate waits for a step of a person, such as a record in DNS.
    Awaited,
    /// The first certificate was asked for in vain, or the present one should have been renewed.
    Overdue,
    /// The certificate has little time left.
    Ending,
    /// Browsers refuse the site.
    Expired,
}

/// Time in which a certificate is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    pub from: UnixTime,
    pub until: UnixTime,
}

impl Validity {
    /// Returns how urgent a renewal is; `None` while there is time. certbot renews when a third of
    /// the lifetime or 30 days are left. So if only a quarter is left, certbot has been failing for
    /// a while.
    pub fn urgency(self, now: UnixTime) -> Option<Urgency> {
        let overdue_window_secs =
            (self.until.0.saturating_sub(self.from.0) / 4).min(OVERDUE_DAYS_MAX * DAY);
        match self.until.0.saturating_sub(now.0) {
            0 => Some(Urgency::Expired),
            secs_left if secs_left <= overdue_window_secs / 3 => Some(Urgency::Ending),
            secs_left => (secs_left <= overdue_window_secs).then_some(Urgency::Overdue),
        }
    }
}

/// Where a domain points, as seen from the balancer. If the domain has several addresses, the
/// greatest variant counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DomainTarget {
    /// The domain has no address.
    Nowhere,
    /// The address accepts no connection from here. The authority may still get through, for
    /// example behind NAT.
    Unreachable,
    /// The address serves this balancer's challenge responses.
    Here,
    /// Another server answers there, and the authority may choose it.
    Elsewhere,
}

/// Attempts to get a certificate. Each is stored before it begins, so that the authority's rate
/// limits are respected across restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateAttempts {
    /// Times of the latest attempts, oldest first.
    #[serde(rename = "recent")]
    recent_times: Vec<UnixTime>,
    /// Number of attempts since the backoff was last reset.
    #[serde(rename = "streak")]
    consecutive_attempts: u32,
}

impl CertificateAttempts {
    /// Returns whether to request a certificate now.
    pub fn is_due(&self, now: UnixTime, target: DomainTarget) -> bool {
        // A clock that was set back must not put off all attempts.
        let age = |at: &UnixTime| now.0.abs_diff(at.0);
        let backoff_secs = self.consecutive_attempts.checked_sub(1).map_or(0, |failures| {
            FIRST_RETRY_SECS.saturating_mul(4_u64.saturating_pow(failures)).min(RETRY_SECS_MAX)
        });
        let attempts_allowed = match target {
            DomainTarget::Here => ATTEMPTS_PER_HOUR_MAX,
            // The remaining attempts are saved for when an admin has fixed the cause.
            DomainTarget::Unreachable => ATTEMPTS_PER_HOUR_MAX / 2,
            DomainTarget::Nowhere | DomainTarget::Elsewhere => 0,
        };
        self.recent_times.iter().filter(|it| age(it) < HOUR).count() < attempts_allowed
            && self.recent_times.last().is_none_or(|it| age(it) >= backoff_secs)
    }

    pub fn record(&mut self, now: UnixTime) {
        self.recent_times.push(now);
        self.recent_times.drain(..self.recent_times.len().saturating_sub(ATTEMPTS_PER_HOUR_MAX));
        self.consecutive_attempts = self.consecutive_attempts.saturating_add(1);
    }

    /// Call this when an attempt has succeeded, an admin has requested another one, or the domain
    /// has started to point here.
    pub fn reset_backoff(&mut self) {
        self.consecutive_attempts = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the minutes of the attempts in two days, all of which fail.
    fn minutes(target: DomainTarget, is_hurried: bool) -> Vec<u64> {
        let mut attempts = CertificateAttempts::default();
        let is_made = |minute: &u64| {
            let now = UnixTime(DAY + minute * 60);
            if is_hurried {
                attempts.reset_backoff();
            }
            attempts.is_due(now, target).then(|| attempts.record(now)).is_some()
        };
        (0..2 * 24 * 60).filter(is_made).collect()
    }

    #[test]
    fn failed_attempts_back_off() {
        assert_eq!(minutes(DomainTarget::Here, false)[..8], [0, 1, 5, 21, 85, 341, 701, 1061]);
    }

    #[test]
    fn manual_retries_stay_below_five_failures_per_hour() {
        let made = minutes(DomainTarget::Here, true);
        assert!(made.len() > 100 && made.windows(5).all(|it| it[4] - it[0] >= 60), "{made:?}");
    }

    #[test]
    fn no_certificate_is_requested_for_a_domain_that_points_elsewhere() {
        assert_eq!(
            [minutes(DomainTarget::Nowhere, true), minutes(DomainTarget::Elsewhere, true)],
            [[0; 0]; 2]
        );
    }

    #[test]
    fn renewal_is_overdue_after_certbot_should_have_run_and_before_expiry() {
        for (days, secs_left, expected) in [
            (90, 22, None),
            (90, 21, Some(Urgency::Overdue)),
            (90, 7, Some(Urgency::Ending)),
            (90, 0, Some(Urgency::Expired)),
            (45, 12, None),
            (45, 11, Some(Urgency::Overdue)),
            (398, 22, None),
        ] {
            let validity = Validity { from: UnixTime(0), until: UnixTime(days * DAY) };
            assert_eq!(
                validity.urgency(UnixTime((days - secs_left) * DAY)),
                expected,
                "{secs_left} of {days}"
            );
        }
    }
}
