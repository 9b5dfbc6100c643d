//! Supervision without a permit: keeps the service running, and installs the release of a new member.

use crate::agent::journal::{Journal, JournalStep};
use crate::agent::service::Process;
use crate::fleet::command::Command;
use crate::fleet::group::Standing;

use super::assignment::Access;
use super::output::{Balance, ServiceAction};
use super::state::AfterRecording;
use super::{Context, ServiceController};

impl ServiceController {
    pub(super) fn has_business(&self) -> bool {
        self.assignment.held.is_some() || self.may_enroll() || self.is_misstated()
    }

    fn may_enroll(&self) -> bool {
        (self.assignment.standing == Standing::New || self.has_caught_up())
            && self.installed_ready_since().is_some()
    }

    pub(super) fn steady(&mut self, at: Context<'_>) {
        self.follow_readiness(at);
        if let Some(held) = self.assignment.held.clone() {
            return self.evaluate(at, &held);
        }
        // Until the log has confirmed this incarnation, its state is old: a permit may have come since, and the node
        // may count by now.
        if at.incarnation.is_some() {
            // The permit is closed, so nothing is asked or begun under it.
            let journal = Journal {
                step: JournalStep::Nothing,
                weight: self.active.weight,
                old_front_page: None,
                ..self.journal
            };
            if self.journal != journal {
                self.journal = journal;
                self.persist();
            }
            if self.adopts_what_runs(at)
                || self.installs_without_permit(at)
                || self.follows_switch(at)
                || self.catches_up(at)
            {
                return;
            }
        }
        self.keep_running(at);
        self.enroll(at);
        self.tell_outdated(at);
    }

    pub(super) fn follow_readiness(&mut self, at: Context<'_>) {
        match &self.active.process {
            Process::Running { ready_since: Some(_), .. } => {
                self.tell_balancer(at.now, at.round, Balance::Up);
            }
            Process::Running { unready: Some(reason), .. } => {
                self.follow_ailment(at, reason.clone())
            }
            Process::Stopped { reason: Some(reason) } | Process::SwitchedOff { reason } => {
                let reason = reason.clone();
                self.tell_balancer(at.now, at.round, Balance::Down { reason });
            }
            Process::Running { .. }
            | Process::Stopped { .. }
            | Process::Starting { .. }
            | Process::Unknown => {}
        }
    }

    /// Installs the release of a new member, which needs no permit.
    fn installs_without_permit(&mut self, at: Context<'_>) -> bool {
        let wanted =
            self.assignment.installable.filter(|release| at.library.is_startable(*release));
        let Some(wanted) = wanted else { return false };
        let is_new = self.assignment.standing == Standing::New;
        let other_runs = self.active.process.release().is_some_and(|release| release != wanted);
        // A service that works may have users already, as after its adoption. It gets new settings under a permit.
        let may_be_mended = self.active.process.is_failing()
            && (self.lacks_settings(&self.active, wanted)
                || (self.assignment.is_retry && self.active.may_be_outdated()));
        let is_installed = self.journal.installed == Some(wanted) && !other_runs && !may_be_mended;
        if !is_new
            || is_installed
            || self.assignment.access != Access::Open
            || self.active.process == Process::Unknown
        {
            return false;
        }
        self.target = Some(wanted);
        if self.active.process.release().is_some() {
            self.stop()
        } else {
            self.record_and_start()
        }
        true
    }

    /// Records the running release as installed. A journal from a restored disk names an older release, which would be
    /// started after the next crash.
    fn adopts_what_runs(&mut self, at: Context<'_>) -> bool {
        let Process::Running { release, .. } = self.active.process else { return false };
        // A new member may only run the release that it is to install, for example that of an adopted service.
        let is_new = self.assignment.standing == Standing::New;
        let is_other = is_new && self.assignment.installable != Some(release);
        let known = self.journal.installed == Some(release);
        if is_other || known || !at.library.is_staged(release) {
            return false;
        }
        self.journal.installed = Some(release);
        self.record(AfterRecording::Adopt);
        true
    }

    pub(super) fn keep_running(&mut self, at: Context<'_>) {
        let Some(installed) = self.journal.installed else { return };
        if self.may_start_installed(at) && self.active.starts(at.now, installed) {
            self.service(ServiceAction::Start { release: installed });
        }
    }

    /// Proposes to record which settings the node has changed since the service was started.
    fn tell_outdated(&mut self, at: Context<'_>) {
        let Some(incarnation) = at.incarnation.filter(|_| self.is_misstated()) else { return };
        if self.repeat_due(at.now) {
            let (group, changed) = (self.group.clone(), self.outdated());
            self.propose(Command::Outdated { group, changed, incarnation });
        }
    }

    fn is_misstated(&self) -> bool {
        let running = matches!(self.active.process, Process::Running { .. });
        running && self.outdated() != self.assignment.outdated
    }

    fn enroll(&mut self, at: Context<'_>) {
        let Some(incarnation) = at.incarnation else { return };
        let Some(release) = self.journal.installed.filter(|_| self.may_enroll()) else { return };
        if self.steady_condition(at.now).is_available() && self.repeat_due(at.now) {
            let (group, rollout) = (self.group.clone(), self.assignment.last_rollout);
            self.propose(Command::Enroll { group, release, rollout, incarnation });
        }
    }
}
