//! Decides when a server has failed to return from its maintenance. The log has no time for that.

use baton_base::id::MaintenanceId;
use baton_base::time::UnixTime;
use serde::{Deserialize, Serialize};

/// Seconds that the services get to be ready after the work.
const RETURN_TIMEOUT_SECS: u64 = 300;

/// Each maintenance whose work is over, and whose services are not ready yet.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Returns(Vec<Return>);

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Return {
    id: MaintenanceId,
    since: UnixTime,
    is_overdue: bool,
}

impl Returns {
    pub fn observe(&mut self, now: UnixTime, returning: impl Iterator<Item = MaintenanceId>) {
        let returns = returning.map(|id| {
            let since = self.0.iter().find(|it| it.id == id).map_or(now, |it| it.since);
            Return { id, since, is_overdue: now.0.saturating_sub(since.0) >= RETURN_TIMEOUT_SECS }
        });
        self.0 = returns.collect();
    }

    pub fn is_overdue(&self, id: MaintenanceId) -> bool {
        self.0.iter().any(|it| it.id == id && it.is_overdue)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn return_is_overdue_five_minutes_after_the_work_however_long_that_took() {
        let (mut returns, id) = (Returns::default(), MaintenanceId(baton_base::id::LogIndex(1)));
        let mut is_overdue = |now, is_returning: bool| {
            returns.observe(UnixTime(now), is_returning.then_some(id).into_iter());
            returns.is_overdue(id)
        };
        assert!(!is_overdue(0, false) && !is_overdue(1_000, true));
        assert!(!is_overdue(1_299, true) && is_overdue(1_300, true));
        assert!(!is_overdue(1_301, false));
    }
}
