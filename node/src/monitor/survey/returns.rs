//! Notices a server that does not return from its maintenance. The log has no time for that.

use baton_api::view::{MaintenanceState, MaintenanceView};
use baton_base::id::MaintenanceId;
use baton_base::time::UnixTime;
use serde::{Deserialize, Serialize};

/// Seconds that the services get to be ready after the work.
const RETURN_TIMEOUT_SECS: u64 = 300;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Returns(Vec<Return>);

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Return {
    id: MaintenanceId,
    since: UnixTime,
    is_overdue: bool,
}

impl Returns {
    pub(super) fn observe(&mut self, now: UnixTime, maintenance: &[MaintenanceView]) {
        let returning = maintenance.iter().filter(|work| work.state == MaintenanceState::Returning);
        let returns = returning.map(|work| {
            let since = self.0.iter().find(|it| it.id == work.id).map_or(now, |it| it.since);
            let is_overdue = now.0.saturating_sub(since.0) >= RETURN_TIMEOUT_SECS;
            Return { id: work.id, since, is_overdue }
        });
        self.0 = returns.collect();
    }

    pub(super) fn mark_overdue(&self, maintenance: &mut [MaintenanceView]) {
        for work in maintenance {
            work.overdue |= self.0.iter().any(|it| it.id == work.id && it.is_overdue);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn server_is_stuck_five_minutes_after_its_work_however_long_that_took() {
        let mut returns = Returns::default();
        let mut is_stuck = |now, state| {
            let mut work: [MaintenanceView; 1] =
                [baton_sparse::from_value(json!({"node": "web1", "state": state}))];
            returns.observe(UnixTime(now), &work);
            returns.mark_overdue(&mut work);
            work[0].is_stuck()
        };
        assert!(!is_stuck(0, "out") && !is_stuck(1_000, "returning"));
        assert!(!is_stuck(1_299, "returning") && is_stuck(1_300, "returning"));
    }
}
