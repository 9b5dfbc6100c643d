//! Decides how long a rollout waits for more requests when the comparison is inconclusive.
//!
//! A doubt (`Certainty::Doubtful`) holds the rollout for a limited time, after which the rollout
//! continues. A suspicion (`Certainty::Suspect`) is never cleared by waiting alone. A control
//! server is one that returns to the previous release for comparison.

use super::history::Second;
use super::sequential_test::Certainty;
use crate::suspicion::Analysis;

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

/// The second since which each reason to wait has applied without a break.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct HoldTimers {
    updated_at: Second,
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

    pub fn update(&mut self, now: Second, analysis: &Analysis) {
        let run = |since: &mut Option<Second>, applies: bool| {
            *since = since.or(Some(now)).filter(|_| applies)
        };
        let is_doubtful = analysis.certainty() >= Certainty::Doubtful;
        let is_suspect = analysis.certainty() >= Certainty::Suspect;
        // A suspicion that briefly drops to a doubt keeps its start time. A doubt that follows a
        // suspicion gets its full time.
        let keeps_suspicion = is_suspect || (is_doubtful && self.suspect_since.is_some());
        run(&mut self.suspect_since, keeps_suspicion);
        run(&mut self.doubtful_since, is_doubtful && !is_suspect);
        run(&mut self.stalled_since, analysis.has_stalled_requests);
        self.updated_at = now;
    }

    pub fn holds(self, analysis: &Analysis) -> bool {
        // A doubt about a route has its own expiry, which each further failure postpones.
        let doubt_timeout = match analysis.streak_certainty() {
            Certainty::Alike => DOUBT_HOLD_SECONDS,
            _ => SUSPICION_TIMEOUT_SECONDS,
        };
        let is_running =
            |since: Option<Second>, timeout| since.is_some_and(|it| self.updated_at < it + timeout);
        analysis.certainty() >= Certainty::Suspect
            || is_running(self.doubtful_since, doubt_timeout)
            || is_running(self.stalled_since, STALL_HOLD_SECONDS)
            || is_running(self.control_since, DOUBT_HOLD_SECONDS)
    }

    /// Whether the candidate must be compared with an old server.
    pub fn needs_control(self, analysis: &Analysis) -> bool {
        analysis.streak_certainty() >= Certainty::Suspect
            || self.is_suspect_for(analysis, CONTROL_DELAY_SECONDS)
    }

    pub fn is_expired(self, analysis: &Analysis) -> bool {
        self.is_suspect_for(analysis, SUSPICION_TIMEOUT_SECONDS)
    }

    fn is_suspect_for(self, analysis: &Analysis, seconds: u64) -> bool {
        analysis.certainty() >= Certainty::Suspect
            && self.suspect_since.is_some_and(|since| self.updated_at >= since + seconds)
    }
}
