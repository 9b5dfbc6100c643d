//! Holds a rollout until every server in use has the new release's static files.
//!
//! A page from the new release refers to these files, and the request for them may reach any
//! server.

use super::{RolloutEvaluation, SERVICE_OUTPUT_BYTES_MAX};
use baton_base::mutant::{self, Mutant};
use baton_base::text;

impl RolloutEvaluation<'_> {
    /// Describes a server in use that is missing the static files of the release. A rollback does
    /// not wait for them.
    pub(super) fn missing_assets(self) -> Option<String> {
        let release = self.cluster.assets_to_share(self.rollout)?;
        // A release that the group has completed before is a rollback target.
        if self.group.completed.contains(&release) || mutant::active(Mutant::AssetsUnshared) {
            return None;
        }
        self.group.counted_members().find_map(|node| {
            let report = self.reports.fresh_report(self.now, self.cluster, node)?;
            let service =
                report.services.get(self.name).filter(|it| it.condition.is_available())?;
            let reason = match service
                .assets
                .as_ref()
                .filter(|(shared_release, _)| *shared_release == release)
            {
                Some((_, Ok(()))) => return None,
                Some((_, Err(error))) => error,
                None => report
                    .fetch_errors
                    .get(&release)
                    .map_or("the release is not whole there yet", String::as_str),
            };
            let reason = text::shorten(reason, SERVICE_OUTPUT_BYTES_MAX);
            Some(format!(
                "{} lacks the static files of the release: {reason}",
                self.node_name(node)
            ))
        })
    }
}
