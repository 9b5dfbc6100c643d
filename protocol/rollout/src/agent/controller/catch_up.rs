//! Service that has missed a rollout, and has no users: it comes back only with the group's release (rule Convergence of
//! `docs/safety.md`). That takes nothing away, and needs no permit.

use crate::agent::report::Condition;
use crate::agent::service::Process;
use baton_base::id::ReleaseId;
use baton_base::mutant::{self, Mutant};

use super::output::Balance;
use super::withdrawal::Usage;
use super::{Context, ServiceController};

/// Reason why such a service is out of use.
const STALE: &str = "it has missed a rollout, and stays out until it has the group's release";

impl ServiceController {
    /// Returns the release that the service is to have instead of the installed one, or with other settings.
    pub(in crate::agent) fn missed(&self) -> Option<ReleaseId> {
        let is_other = |wanted: &ReleaseId| {
            self.journal.installed.is_some_and(|it| it != *wanted || self.has_missed_settings(it))
        };
        // After a switch of blue-green, the other slot takes over.
        let is_beside = |wanted: &ReleaseId| self.spare.process.release() == Some(*wanted);
        let wanted = self.assignment.wanted.filter(|_| !mutant::active(Mutant::StaleServes));
        wanted.filter(|it| is_other(it) && !is_beside(it) && !self.state.is_under_permit())
    }

    /// Whether the service is stale, and maintenance has taken it out of its balancers.
    pub(super) fn stays_withdrawn(&self) -> bool {
        self.active.is_told(&Balance::Out)
            && self.moving_under().is_none()
            && self.missed().is_some()
    }

    fn stays_stopped(&self) -> bool {
        matches!(self.active.process, Process::Stopped { .. }) && self.missed().is_some()
    }

    /// Whether the installed release may start. Until the log is current, nobody knows whether that release was rolled back.
    pub(super) fn may_start_installed(&mut self, at: Context<'_>) -> bool {
        if self.stays_stopped() {
            // A shared socket or a web server may have the port open.
            self.tell_balancer(at.now, at.round, Balance::Down { reason: STALE.to_owned() });
            return false;
        }
        !at.awaits_log
    }

    /// Installs the release that was missed, and returns whether it did.
    pub(super) fn catches_up(&mut self, at: Context<'_>) -> bool {
        let Some(wanted) = self.missed().filter(|it| at.library.is_startable(*it)) else {
            return false;
        };
        let runs = matches!(self.active.process, Process::Running { .. });
        if self.stays_stopped() {
            self.target = Some(wanted);
            self.record_and_start();
        } else if runs && self.stays_withdrawn() && self.usage == Usage::InUse {
            self.target = Some(wanted);
            self.stop();
        } else {
            return false;
        }
        true
    }

    /// Whether the service has the release that it had missed, and the log does not know that yet.
    pub(super) fn has_caught_up(&self) -> bool {
        let wanted = self.assignment.wanted;
        wanted.is_some_and(|it| !self.lacks_settings(&self.active, it))
            && wanted == self.journal.installed
            && wanted != self.assignment.running
    }

    /// Returns the status of a service that stays out.
    pub(super) fn stale_condition(&self) -> Option<Condition> {
        let stays_out = self.stays_stopped() || self.stays_withdrawn();
        stays_out.then(|| Condition::Unready { reason: STALE.to_owned() })
    }
}
