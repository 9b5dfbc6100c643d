//! Decides how long a rollout waits for more requests when the comparison is inconclusive.
//!
//! A doubt (`Certainty::Doubtful`) holds the rollout for a limited time, after which the rollout
//! continues. A suspicion (`Certainty::Suspect`) is never cleared by waiting alone. A control
//! server is one that returns to the previous release for comparison.

use super::comparison::ComparisonResult;
use super::history::Second;
use super::sequential_test::Certainty;

/// How long a doubt holds a rollout. A new instance is warm by then.
pub const DOUBT_HOLD_SECONDS: u64 = 30;

/// How long stalled requests hold a rollout. By default, nginx gives up on a request after 60 s,
/// and the request then counts as failed.
const STALL_HOLD_SECONDS: u64 = 70;

/// Seconds after which a suspicion ends the rollout. If the previous release has no traffic, only
/// time can tell a bad release from an outage.
pub const SUSPICION_TIMEOUT_SECONDS: u64 = 90;

/// Seconds for which the overall failure rate must be suspect before a control server rolls back.
/// Many outages end sooner.
const CONTROL_DELAY_SECONDS: u64 = 5;

/// Maximum number of times that a server returns for a comparison in one rollout.
pub const CONTROLS_MAX: u8 = 2;

/// Effect of the requests on a rollout whose release is not clearly worse.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum HoldStatus {
    /// Nothing holds the rollout.
    #[default]
    Proceed,
    /// No further server gets the release, and the rollout does not end.
    Wait,
    /// The release has been suspect for too long.
    Expired,
}

/// The second since which each reason to wait has applied without a break.
#[derive(Clone, Copy, Debug, Default)]
pub struct HoldTimers {
    doubtful_since: Option<Second>,
    stalled_since: Option<Second>,
    suspect_since: Option<Second>,
    /// When a control server became ready on the previous release.
    control_since: Option<Second>,
}

impl HoldTimers {
    /// Returns the state for the moment when a control server is ready. The comparison gets as much
    /// time as a doubt, and any suspicion starts over.
    pub fn with_control(now: Second) -> Self {
        Self { control_since: Some(now), ..Self::default() }
    }

    /// Whether the release must be compared with an old server.
    pub fn needs_control(self, now: Second, result: ComparisonResult) -> bool {
        let has_lasted =
            self.suspect_since.is_some_and(|since| now >= since + CONTROL_DELAY_SECONDS);
        result.worst_route.certainty >= Certainty::Suspect
            || (has_lasted && result.certainty() >= Certainty::Suspect)
    }

    /// Updates the timers with the latest comparison.
    pub fn update(&mut self, now: Second, result: ComparisonResult) -> HoldStatus {
        let elapsed = |since: &mut Option<Second>, applies: bool| {
            *since = since.or(Some(now)).filter(|_| applies);
            since.map(|it| now.saturating_sub(it))
        };
        let is_doubtful = result.certainty() >= Certainty::Doubtful;
        let is_suspect = result.certainty() >= Certainty::Suspect;
        // A suspicion that briefly drops to a doubt keeps its start time. A doubt that follows a
        // suspicion gets its full time.
        let keeps_suspicion = is_suspect || (is_doubtful && self.suspect_since.is_some());
        let suspect_for = elapsed(&mut self.suspect_since, keeps_suspicion).filter(|_| is_suspect);
        let doubtful_for = elapsed(&mut self.doubtful_since, is_doubtful && !is_suspect);
        let stalled_for = elapsed(&mut self.stalled_since, result.has_stalled_requests);
        // A doubt about a route has its own expiry, which each further failure postpones.
        let doubt_timeout = if result.worst_route.certainty > Certainty::Alike {
            SUSPICION_TIMEOUT_SECONDS
        } else {
            DOUBT_HOLD_SECONDS
        };
        match suspect_for {
            Some(SUSPICION_TIMEOUT_SECONDS..) => HoldStatus::Expired,
            Some(_) => HoldStatus::Wait,
            None if doubtful_for.is_some_and(|it| it < doubt_timeout) => HoldStatus::Wait,
            None if stalled_for.is_some_and(|it| it < STALL_HOLD_SECONDS) => HoldStatus::Wait,
            None if self.control_since.is_some_and(|since| now < since + DOUBT_HOLD_SECONDS) => {
                HoldStatus::Wait
            }
            None => HoldStatus::Proceed,
        }
    }
}
