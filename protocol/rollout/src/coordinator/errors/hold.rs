//! Time for which a rollout waits for more requests. A doubt ends by waiting, and a suspicion never does.

use super::comparison::Compared;
use super::history::Second;
use super::statistics::Certainty;

/// Seconds for which a doubt holds up a rollout. A new instance is warm by then.
pub const DOUBT_HOLDS_FOR: u64 = 30;

/// The same for connections that stay open. By default, nginx gives a request up after 60 s, which then counts as failed.
const LINGERING_HOLDS_FOR: u64 = 70;

/// Seconds after which a suspicion ends the rollout. Without the previous release beside it, only time tells a release from an outage.
pub const SUSPICION_LASTS_FOR: u64 = 90;

/// Seconds of suspicion against all requests together after which a server goes back. Many outages end sooner.
const CONTROL_AFTER: u64 = 5;

/// Effect of the requests on a rollout whose release is not clearly worse.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stance {
    /// Nothing holds it up.
    #[default]
    GoesOn,
    /// No further server gets the release, and the rollout does not end.
    Holds,
    /// The release has been suspect for too long.
    Expired,
}

/// Seconds since which the requests of a release have given each cause to wait, without a break.
#[derive(Clone, Copy, Debug, Default)]
pub struct Hold {
    doubtful: Option<Second>,
    lingering: Option<Second>,
    suspect: Option<Second>,
    /// Arrival of a control server.
    control: Option<Second>,
}

impl Hold {
    /// Returns the state at the arrival of a control server: the comparison gets the time of a doubt, and a suspicion begins anew.
    pub fn with_control(now: Second) -> Self {
        Self { control: Some(now), ..Self::default() }
    }

    /// Whether the release must be compared with an old server.
    pub fn needs_control(self, now: Second, compared: Compared) -> bool {
        let has_lasted = self.suspect.is_some_and(|since| now >= since + CONTROL_AFTER);
        compared.single.certainty >= Certainty::Suspect
            || (has_lasted && compared.certainty() >= Certainty::Suspect)
    }

    /// Follows the latest comparison.
    pub fn follow(&mut self, now: Second, compared: Compared) -> Stance {
        let lasts = |since: &mut Option<Second>, is_so: bool| {
            *since = since.or(Some(now)).filter(|_| is_so);
            since.map(|it| now.saturating_sub(it))
        };
        let is_doubtful = compared.certainty() >= Certainty::Doubtful;
        let is_suspect = compared.certainty() >= Certainty::Suspect;
        // A suspicion that wavers keeps its beginning, and the doubt after it gets its whole time.
        let stays = is_suspect || (is_doubtful && self.suspect.is_some());
        let suspect = lasts(&mut self.suspect, stays).filter(|_| is_suspect);
        let doubtful = lasts(&mut self.doubtful, is_doubtful && !is_suspect);
        let lingering = lasts(&mut self.lingering, compared.lingers);
        // The doubt about a route has its own end, which each further failure puts off.
        let patience = if compared.single.certainty > Certainty::Alike {
            SUSPICION_LASTS_FOR
        } else {
            DOUBT_HOLDS_FOR
        };
        match suspect {
            Some(SUSPICION_LASTS_FOR..) => Stance::Expired,
            Some(_) => Stance::Holds,
            None if doubtful.is_some_and(|it| it < patience) => Stance::Holds,
            None if lingering.is_some_and(|it| it < LINGERING_HOLDS_FOR) => Stance::Holds,
            None if self.control.is_some_and(|since| now < since + DOUBT_HOLDS_FOR) => {
                Stance::Holds
            }
            None => Stance::GoesOn,
        }
    }
}
