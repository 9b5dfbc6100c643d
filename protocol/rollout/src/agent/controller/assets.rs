//! Shares static files between two releases. During a rollout, a page of one release refers to
//! files that a server on the other release must be able to deliver.

use core::time::Duration;

use baton_base::id::ReleaseId;
use baton_base::time::Instant;

use super::output::ServiceAction;
use super::{ControllerContext, ServiceController};

const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Exchange of static files between the installed release and a new one.
#[derive(Debug)]
pub(super) struct AssetExchange {
    release: ReleaseId,
    /// Result and its time; `None` while the runtime works.
    outcome: Option<(Result<(), String>, Instant)>,
}

impl ServiceController {
    /// Starts the exchange that the current rollout needs, once its release is staged (complete on
    /// this node's disk).
    pub(super) fn share_assets(&mut self, context: ControllerContext<'_>) {
        let new_release = self
            .assignment
            .assets_release
            .filter(|release| context.release_manager.is_staged(*release));
        let must_start_over = |exchange: &mut AssetExchange| {
            let is_failed = matches!(&exchange.outcome, Some((Err(_), ended_at)) if context.now.since(*ended_at) >= RETRY_DELAY);
            Some(exchange.release) != new_release || is_failed
        };
        self.assets.take_if(must_start_over);
        if let (Some(old_release), Some(staged_release), None) =
            (self.journal.installed, new_release, &self.assets)
        {
            self.assets = Some(AssetExchange { release: staged_release, outcome: None });
            self.act_on_active(ServiceAction::ShareAssets {
                old: old_release,
                new: staged_release,
            });
        }
    }

    pub(super) fn on_assets_shared(
        &mut self,
        now: Instant,
        release: ReleaseId,
        result: &Result<(), String>,
    ) {
        if let Some(exchange) = self.assets.as_mut().filter(|it| it.release == release) {
            exchange.outcome = Some((result.clone(), now));
        }
    }

    pub(super) fn assets_report(&self) -> Option<(ReleaseId, Result<(), String>)> {
        let AssetExchange { release, outcome: ended } = self.assets.as_ref()?;
        ended.as_ref().map(|(result, _)| (*release, result.clone()))
    }
}
