//! Holds a rollout until every reachable server is prepared for the new release.
//!
//! A page from the new release refers to its static files, and the request for them may reach any
//! server. A large artifact should not be found too large for one disk when half of the group has
//! it.

use super::RolloutEvaluation;
use crate::health::report::ServiceReport;
use baton_base::id::{NodeId, ReleaseId};
use baton_base::limits::SERVICE_OUTPUT_BYTES_MAX;
use baton_base::mutant::Mutant;
use baton_base::{mutant, text};

type PreparationReport = Option<(ReleaseId, Result<(), String>)>;

impl RolloutEvaluation<'_> {
    /// Describes a server that is not prepared for the release. A rollback does not wait for that.
    pub(super) fn missing_preparation(self) -> Option<String> {
        self.missing_assets().or_else(|| self.missing_room())
    }

    fn missing_assets(self) -> Option<String> {
        let release = self.cluster.assets_to_share(self.rollout)?;
        // A release that the group has completed before is a rollback target.
        if self.group.completed.contains(&release) || mutant::active(Mutant::AssetsUnshared) {
            return None;
        }
        let is_in_use =
            |node: &NodeId| self.service(*node).is_some_and(|it| it.condition.is_available());
        self.group.counted_members().filter(is_in_use).find_map(|node| {
            let reason = self.unprepared_reason(node, release, |service| &service.assets)?;
            Some(format!(
                "{} lacks the static files of the release: {reason}",
                self.node_name(node)
            ))
        })
    }

    fn missing_room(self) -> Option<String> {
        let release = self.cluster.release_needing_room(self.group)?;
        if mutant::active(Mutant::RoomUnchecked) {
            return None;
        }
        self.group.counted_members().filter(|node| !self.has_arrived(*node, release)).find_map(
            |node| {
                let reason =
                    self.unprepared_reason(node, release, |service| &service.files.room)?;
                Some(format!("{} cannot take the release: {reason}", self.node_name(node)))
            },
        )
    }

    /// Returns why one step is not done on `node`. A server without a fresh report holds nothing
    /// up.
    fn unprepared_reason(
        self,
        node: NodeId,
        release: ReleaseId,
        step: fn(&ServiceReport) -> &PreparationReport,
    ) -> Option<String> {
        let report = self.status().report(node)?;
        let outcome = step(report.services.get(self.name)?).as_ref();
        let reason = match outcome.filter(|(prepared_release, _)| *prepared_release == release) {
            Some((_, Ok(()))) => return None,
            Some((_, Err(error))) => error,
            None => report
                .fetch_errors
                .get(&release)
                .map_or("the release is not whole there yet", String::as_str),
        };
        Some(text::shorten(reason, SERVICE_OUTPUT_BYTES_MAX))
    }
}
