//! Work that every server does for a new release before the first one starts it.
//!
//! - Assets: during a rollout, a page of one release refers to static files that a server on the
//!   other release must be able to deliver.
//! - Room: a group's directory shows a copy of the release, which must fit on its disk.

use core::time::Duration;

use super::output::ServiceAction;
use super::{ControllerContext, ServiceController};
use baton_base::id::ReleaseId;
use baton_base::time::Instant;

const RETRY_DELAY: Duration = Duration::from_secs(10);

/// One kind of work, which is repeated until it succeeds.
#[derive(Debug, Default)]
pub(super) struct PreparationStep {
    release: Option<ReleaseId>,
    /// Result of the last attempt that has ended.
    result: Option<Result<(), String>>,
    retry_at: Option<Instant>,
}

impl PreparationStep {
    /// Follows the release that needs the work. Returns that release if the work must start now.
    fn start_if_due(&mut self, now: Instant, release: Option<ReleaseId>) -> Option<ReleaseId> {
        if self.release != release {
            *self = Self { release, ..Self::default() };
            return release;
        }
        self.retry_at.take_if(|retry_at| now >= *retry_at).and(release)
    }

    pub(super) fn retry_at(&self) -> Option<Instant> {
        self.retry_at
    }

    pub(super) fn finish(&mut self, now: Instant, release: ReleaseId, result: &Result<(), String>) {
        if self.release == Some(release) {
            self.retry_at = result.is_err().then(|| now.after(RETRY_DELAY));
            self.result = Some(result.clone());
        }
    }

    pub(super) fn report(&self) -> Option<(ReleaseId, Result<(), String>)> {
        self.release.zip(self.result.clone())
    }
}

impl ServiceController {
    /// Starts the work that the current rollout needs, once its release is staged (complete on this
    /// node's disk).
    pub(super) fn start_preparation(&mut self, context: ControllerContext<'_>) {
        let is_staged = |release: &ReleaseId| context.release_manager.is_staged(*release);
        let installed = self.journal.installed;
        let assets_release = installed.and(self.assignment.assets_release).filter(is_staged);
        if let Some((old, new)) =
            installed.zip(self.assets.start_if_due(context.now, assets_release))
        {
            self.act_on_active(ServiceAction::ShareAssets { old, new });
        }
        let room_release = self.assignment.room_release.filter(is_staged);
        if let Some(release) = self.room.start_if_due(context.now, room_release) {
            self.act_on_active(ServiceAction::CheckRoom { release });
        }
    }
}
