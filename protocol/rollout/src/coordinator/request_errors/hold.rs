//! Time for which a rollout waits for more requests. A doubt ends by waiting, and a suspicion never does.

use super::comparison::ComparisonResult;
use super::history::Second;
use super::statistics::Certainty;

/// Seconds for which a doubt holds up a rollout. A new instance is warm by then.
pub const DOUBT_HOLD_SECONDS: u64 = 30;

/// The same for connections that stay open. By default, nginx gives a request up after 60 s, which then counts as failed.
const STALL_HOLD_SECONDS: u64 = 70;

/// Seconds after which a suspicion ends the rollout. Without the previous release beside it, only time tells a release from an outage.
pub const SUSPICION_TIMEOUT: u64 = 90;

/// Seconds of suspicion against all requests together after which a server goes back. Many outages end sooner.
const CONTROL_DELAY: u64 = 5;

/// Effect of the requests on a rollout whose release is not clearly worse.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum HoldStatus {
    /// Nothing holds it up.
    #[default]
    Proceed,
    /// No further server gets the release, and the rollout does not end.
    Wait,
    /// The release has been suspect for too long.
    Expired,
}

/// Seconds since which the requests of a release have given each cause to wait, without a break.
#[derive(Clone, Copy, Debug, Default)]
pub struct HoldTimers {
    doubtful_since: Option<Second>,
    stalled_since: Option<Second>,
    suspect_since: Option<Second>,
    /// Arrival of a control server.
    control_since: Option<Second>,
}

impl HoldTimers {
    /// Returns the state at the arrival of a control server: the comparison gets the time of a doubt, and a suspicion begins anew.
    pub fn with_control(now: Second) -> Self {
        Self { control_since: Some(now), ..Self::default() }
    }

    /// Whether the release must be compared with an old server.
    pub fn needs_control(self, now: Second, result: ComparisonResult) -> bool {
        let has_lasted = self.suspect_since.is_some_and(|since| now >= since + CONTROL_DELAY);
        result.worst_route.certainty >= Certainty::Suspect
            || (has_lasted && result.certainty() >= Certainty::Suspect)
    }

    /// Follows the latest comparison.
    pub fn update(&mut self, now: Second, result: ComparisonResult) -> HoldStatus {
        let elapsed = |since: &mut Option<Second>, applies: bool| {
            *since = since.or(Some(now)).filter(|_| applies);
            since.map(|it| now.saturating_sub(it))
        };
        let is_doubtful = result.certainty() >= Certainty::Doubtful;
        let is_suspect = result.certainty() >= Certainty::Suspect;
        // A suspicion that wavers keeps its beginning, and the doubt after it gets its whole time.
        let stays = is_suspect || (is_doubtful && self.suspect_since.is_some());
        let suspect = elapsed(&mut self.suspect_since, stays).filter(|_| is_suspect);
        let doubtful = elapsed(&mut self.doubtful_since, is_doubtful && !is_suspect);
        let lingering = elapsed(&mut self.stalled_since, result.has_stalled_requests);
        // The doubt about a route has its own end, which each further failure puts off.
        let doubt_timeout = if result.worst_route.certainty > Certainty::Alike {
            SUSPICION_TIMEOUT
        } else {
            DOUBT_HOLD_SECONDS
        };
        match suspect {
            Some(SUSPICION_TIMEOUT..) => HoldStatus::Expired,
            Some(_) => HoldStatus::Wait,
            None if doubtful.is_some_and(|it| it < doubt_timeout) => HoldStatus::Wait,
            None if lingering.is_some_and(|it| it < STALL_HOLD_SECONDS) => HoldStatus::Wait,
            None if self.control_since.is_some_and(|since| now < since + DOUBT_HOLD_SECONDS) => {
                HoldStatus::Wait
            }
            None => HoldStatus::Proceed,
        }
    }
}
