//! Releases that consist only of files, with no process (rule "Switch of files" in
//! `docs/safety.md`). One such release replaces another in a file switch: the web server's
//! directory shows the new files at once, so nothing is drained and no request is interrupted.

use super::ServiceController;
use super::output::ServiceAction;
use crate::releases::ReleaseManager;
use baton_base::id::ReleaseId;
use baton_base::mutant::{self, Mutant};
use baton_rollout::health::report::FilesReport;

impl ServiceController {
    /// Whether `release` can replace the running one by a file switch. Both must consist only of
    /// files. A server that has hooks or an activation command, or that leaves the group, goes out
    /// of service anyway.
    pub(super) fn can_switch_files_to(
        &self,
        release_manager: &ReleaseManager,
        release: ReleaseId,
    ) -> bool {
        let specs = [self.active.spec(release_manager), release_manager.service(release)];
        specs.iter().all(|spec| spec.is_some_and(|it| it.is_files_only))
            && !self.assignment.has_hooks
            && !self.assignment.has_activation
            && !self.assignment.leaves_group
    }

    /// Asks the runtime to copy the files of the upcoming release in advance, while another server
    /// is being updated. This happens once per release, after it is verified and has exchanged
    /// static files with the installed release.
    pub(super) fn copy_upcoming_release(&mut self, release_manager: &ReleaseManager) {
        let upcoming_release = self.assignment.upcoming_release;
        // Forget a copy that was requested for another release.
        self.copied_ahead.take_if(|copied_release| upcoming_release != Some(*copied_release));
        let are_assets_shared =
            self.assignment.assets_release.is_none() || self.assets.report().is_some();
        let should_copy = |release: &ReleaseId| {
            are_assets_shared
                && release_manager.is_startable(*release)
                && self.copied_ahead.is_none()
        };
        if let Some(release) = upcoming_release.filter(should_copy) {
            self.copied_ahead = Some(release);
            self.act_on_active(ServiceAction::CopyAhead { release });
        }
    }

    pub(super) fn update_files_report(&mut self, release_manager: &ReleaseManager) {
        let target_release = self.assignment.target;
        let target_or_installed_spec = target_release
            .or(self.journal.installed)
            .and_then(|release| release_manager.service(release));
        // A server with two slots reports no file switch. The mutant, a deliberate bug that the
        // tests must catch, reports one for any release.
        let is_file_switch = |release: &ReleaseId| {
            (self.can_switch_files_to(release_manager, *release)
                && self.assignment.side_by_side.is_none())
                || mutant::active(Mutant::SwitchOfProcess)
        };
        self.files_report = FilesReport {
            has_no_process: target_or_installed_spec.is_some_and(|spec| spec.is_files_only),
            file_switch_target: target_release.filter(is_file_switch),
            persist_paths: self.assignment.persist_paths.clone(),
            room: self.room.report(),
        };
    }
}
