//! Releases that consist only of files, with no process (rule "Switch of files" in
//! `docs/safety.md`). One such release replaces another at once, without interrupting any request.

use crate::agent::releases::ReleaseManager;
use crate::agent::report::FilesReport;
use baton_base::id::ReleaseId;
use baton_base::mutant::{self, Mutant};

use super::ServiceController;
use super::output::ServiceAction;

impl ServiceController {
    /// Whether `release` replaces the running one by switching files. A server with hooks drains
    /// anyway.
    pub(super) fn switches_to(&self, release_manager: &ReleaseManager, release: ReleaseId) -> bool {
        let specs = [self.active.spec(release_manager), release_manager.service(release)];
        specs.iter().all(|spec| spec.is_some_and(|it| it.is_files))
            && !self.assignment.has_hooks
            && !self.assignment.leaves_group
    }

    /// Requests a copy of the upcoming release while another server is being updated, once the
    /// release is checked and has all its static files.
    pub(super) fn copy_ahead(&mut self, release_manager: &ReleaseManager) {
        let upcoming = self.assignment.upcoming;
        self.copied_ahead.take_if(|it| upcoming != Some(*it));
        let has_assets = self.assignment.assets_of.is_none() || self.assets_report().is_some();
        let is_due = |release: &ReleaseId| {
            has_assets && release_manager.is_startable(*release) && self.copied_ahead.is_none()
        };
        if let Some(release) = upcoming.filter(is_due) {
            self.copied_ahead = Some(release);
            self.act_on_active(ServiceAction::CopyAhead { release });
        }
    }

    pub(super) fn update_files_report(&mut self, release_manager: &ReleaseManager) {
        let target = self.assignment.target;
        let newest = target.or(self.journal.installed).and_then(|it| release_manager.service(it));
        let switches = |release: &ReleaseId| {
            (self.switches_to(release_manager, *release) && self.assignment.side_by_side.is_none())
                || mutant::active(Mutant::SwitchOfProcess)
        };
        self.files = FilesReport {
            has_no_process: newest.is_some_and(|it| it.is_files),
            switches_to: target.filter(switches),
            persist: self.assignment.persist.clone(),
        };
    }
}
