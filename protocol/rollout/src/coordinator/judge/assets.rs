//! Static files of a new release: no user gets its pages before every server in use can deliver these files.

use super::{RolloutEvaluation, SERVICE_OUTPUT_BYTES_MAX};
use baton_base::mutant::{self, Mutant};
use baton_base::text;

impl RolloutEvaluation<'_> {
    /// Names a server in use that lacks the static files of the release. The way back does not wait for them.
    pub(super) fn missing_assets(self) -> Option<String> {
        let release = self.cluster.assets_to_share(self.rollout)?;
        if self.group.completed.contains(&release) || mutant::active(Mutant::AssetsUnshared) {
            return None;
        }
        self.group.counted().find_map(|node| {
            let report = self.reports.fresh_report(self.now, self.cluster, node)?;
            let service =
                report.services.get(self.name).filter(|it| it.condition.is_available())?;
            let reason = match service.assets.as_ref().filter(|(of, _)| *of == release) {
                Some((_, Ok(()))) => return None,
                Some((_, Err(error))) => error,
                None => report
                    .troubles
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
