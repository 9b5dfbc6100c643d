//! Static files of a new release: no user gets its pages before every server in use can deliver these files.

use super::{RolloutEvaluation, WORDS_BYTES_MAX};
use baton_base::mutant::{self, Mutant};
use baton_base::text;

impl RolloutEvaluation<'_> {
    /// Names a server in use that lacks the static files of the release. The way back does not wait for them.
    pub(super) fn missing_assets(self) -> Option<String> {
        let release = self.fleet.assets_to_share(self.rollout)?;
        if self.group.completed.contains(&release) || mutant::active(Mutant::AssetsUnshared) {
            return None;
        }
        self.group.counted().find_map(|node| {
            let report = self.evidence.fresh(self.now, self.fleet, node)?;
            let service =
                report.services.get(self.name).filter(|it| it.condition.is_available())?;
            let why = match service.assets.as_ref().filter(|(of, _)| *of == release) {
                Some((_, Ok(()))) => return None,
                Some((_, Err(error))) => error,
                None => report
                    .troubles
                    .get(&release)
                    .map_or("the release is not whole there yet", String::as_str),
            };
            let why = text::shorten(why, WORDS_BYTES_MAX);
            Some(format!("{} lacks the static files of the release: {why}", self.called(node)))
        })
    }
}
