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
    ended: Option<(Result<(), String>, Instant)>,
}

impl ServiceController {
    /// Starts the exchange that the rollout under way needs, once its release is staged.
    pub(super) fn share_assets(&mut self, context: ControllerContext<'_>) {
        let new =
            self.assignment.assets_of.filter(|release| context.release_manager.is_staged(*release));
        let is_due = |exchange: &mut AssetExchange| {
            let is_failed = matches!(&exchange.ended, Some((Err(_), ended)) if context.now.since(*ended) >= RETRY_DELAY);
            Some(exchange.release) != new || is_failed
        };
        self.assets.take_if(is_due);
        if let (Some(old), Some(new), None) = (self.journal.installed, new, &self.assets) {
            self.assets = Some(AssetExchange { release: new, ended: None });
            self.act_on_active(ServiceAction::ShareAssets { old, new });
        }
    }

    pub(super) fn on_assets_shared(
        &mut self,
        now: Instant,
        release: ReleaseId,
        result: &Result<(), String>,
    ) {
        if let Some(exchange) = self.assets.as_mut().filter(|it| it.release == release) {
            exchange.ended = Some((result.clone(), now));
        }
    }

    pub(super) fn assets_report(&self) -> Option<(ReleaseId, Result<(), String>)> {
        let AssetExchange { release, ended } = self.assets.as_ref()?;
        ended.as_ref().map(|(result, _)| (*release, result.clone()))
    }
}
