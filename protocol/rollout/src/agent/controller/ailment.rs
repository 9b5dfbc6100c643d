//! Failed probes of a service that was ready: whether it leaves its balancers (rules Shared failure and Last server of `docs/safety.md`).

use core::time::Duration;

use crate::agent::report::{CrashReport, Failing};
use crate::agent::service::{ProbeFailure, Process, ServiceEvent};
use baton_base::limits::REASON_BYTES_MAX;
use baton_base::mutant::{self, Mutant};
use baton_base::text;
use baton_base::time::Instant;

use super::output::Balance;
use super::withdrawal::Usage;
use super::{Context, ServiceController};

/// Time for which a service waits for the leader's word. The other servers probe once a second by default, and report at once.
pub(crate) const WORD_WITHIN: Duration = Duration::from_secs(3);

/// Results of the probes of one process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Ailment {
    /// The process has passed no probe.
    #[default]
    NeverReady,
    /// The last probe has passed.
    Well,
    /// The process was ready, and takes no connections now.
    Closed,
    /// The probe fails. Without the leader's word, the service leaves its balancers at this time.
    Leaves { at: Instant },
    /// The probe fails, and the leader has said that most others do, or that no other has users. That holds until a leader
    /// says otherwise, because an election must not take the whole group out.
    Shared,
}

impl Ailment {
    pub(super) fn observe(&mut self, now: Instant, event: &ServiceEvent) {
        *self = match (event, *self) {
            (ServiceEvent::Probed(Ok(())), _) => Self::Well,
            (ServiceEvent::Probed(Err(_)), Self::NeverReady)
                if !mutant::active(Mutant::UnreadyKeptIn) =>
            {
                return;
            }
            (
                ServiceEvent::Probed(Err(ProbeFailure::Closed(_) | ProbeFailure::ShuttingDown)),
                _,
            ) => Self::Closed,
            (ServiceEvent::Probed(Err(_)), Self::Well) => {
                Self::Leaves { at: now.after(WORD_WITHIN) }
            }
            (ServiceEvent::Probed(Err(_)), Self::Closed | Self::NeverReady) => {
                Self::Leaves { at: now }
            }
            (
                ServiceEvent::Started { .. }
                | ServiceEvent::Ending { .. }
                | ServiceEvent::Exited { .. }
                | ServiceEvent::GivenUp { .. }
                | ServiceEvent::SwitchedOff { .. }
                | ServiceEvent::Retired,
                _,
            ) => Self::NeverReady,
            _ => return,
        };
    }

    /// Returns when the wait for the leader's word ends.
    pub(super) fn due(self) -> Option<Instant> {
        let Self::Leaves { at } = self else { return None };
        Some(at)
    }
}

impl ServiceController {
    /// Handles the leader's word on whether the service stays in the balancers although it fails its probe.
    pub fn receive_word(&mut self, at: Context<'_>, stays: bool) {
        self.active.ailment = match (self.active.ailment, stays) {
            (Ailment::Leaves { .. }, true) => Ailment::Shared,
            // The dependency may be back, and this service's next probe pass.
            (Ailment::Shared, false) => Ailment::Leaves { at: at.now.after(WORD_WITHIN) },
            (ailment, _) => ailment,
        };
        self.advance(at);
    }

    /// Tells the balancers about a process that runs and fails its probe.
    pub(super) fn follow_ailment(&mut self, at: Context<'_>, reason: String) {
        let may_wait = self.assignment.shares_failures && self.active.is_told(&Balance::Up);
        let is_last = self.assignment.is_last && !self.spare.is_told(&Balance::Up);
        let balance = match self.active.ailment {
            Ailment::Leaves { .. } | Ailment::Shared if is_last => Balance::Up,
            Ailment::Shared if !mutant::active(Mutant::SharedFailureTakesOut) => Balance::Up,
            Ailment::Leaves { at: due } if at.now < due && may_wait => return,
            _ => Balance::Down { reason },
        };
        self.tell_balancer(at.now, at.round, balance);
    }

    /// Tells the balancers if a new instance fails after it has got users. Files have had them without any probe.
    pub(super) fn follow_relapse(&mut self, at: Context<'_>) {
        let had_users = self.active.ailment != Ailment::NeverReady
            || self.spec(at.library).is_some_and(|it| it.is_files);
        let is_undrained =
            matches!(self.active.balance, Some((Balance::Up | Balance::Down { .. }, _)));
        if had_users && is_undrained && self.active.process.is_failing() {
            self.follow_readiness(at);
        }
    }

    pub(super) fn failing(&self) -> Option<Failing> {
        if self.usage != Usage::InUse || !self.state.is_to_run() || self.is_shutting_down {
            return None;
        }
        match (&self.active.process, self.active.ailment) {
            (Process::Running { .. }, Ailment::Leaves { .. } | Ailment::Shared) => {
                Some(Failing::Partly)
            }
            (
                Process::Running { unready: Some(_), .. } | Process::Stopped { reason: Some(_) },
                _,
            ) => Some(Failing::Wholly),
            _ => None,
        }
    }

    /// Counts an end of the active process that nobody has asked for. In maintenance, a person may have.
    pub(super) fn count_crash(&mut self, event: &ServiceEvent) {
        if let ServiceEvent::Crashed { reason } | ServiceEvent::Exited { reason } = event
            && let Process::Running { release, .. } = self.active.process
            && self.state.is_to_run()
            && self.usage == Usage::InUse
        {
            let count = self.crashes.as_ref().map_or(0, |it| it.count).saturating_add(1);
            self.crashes = Some(CrashReport {
                count,
                release,
                reason: text::shorten(reason, REASON_BYTES_MAX),
            });
        }
    }
}
