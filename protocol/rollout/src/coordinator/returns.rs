//! Check that a group can go back to an earlier release: some member must still have it.

use crate::coordinator::Coordinator;
use crate::fleet::Fleet;
use crate::fleet::command::{Command, Direction, NewRollout};
use crate::fleet::release::Release;
use baton_base::id::ReleaseId;
use baton_base::time::Instant;

impl Coordinator {
    /// Returns why a command must be refused: the group would go back to a release that no member has, and the rollout
    /// would wait forever.
    ///
    /// # Errors
    /// No member is known to have the release, and not all have had time to report.
    pub fn refuse_return(
        &self,
        now: Instant,
        fleet: &Fleet,
        command: &Command,
    ) -> Result<Option<String>, String> {
        let Command::CreateRollout(new) = command else { return Ok(None) };
        let release = fleet.releases().get(&new.release);
        let Some(release) =
            release.filter(|_| new.direction == Direction::Back && !self.is_held(new.release))
        else {
            return Ok(None);
        };
        if !self.evidence.has_listened(now) {
            return Err("the new leader does not know yet who has which release".to_owned());
        }
        Ok(Some(self.no_way_back(fleet, new, release)))
    }

    fn is_held(&self, release: ReleaseId) -> bool {
        self.evidence.holders(release).next().is_some()
    }

    fn no_way_back(&self, fleet: &Fleet, new: &NewRollout, gone: &Release) -> String {
        let group = fleet.groups().get(&new.group);
        let earlier = group.into_iter().flat_map(|group| group.returnable());
        let held = earlier.filter(|release| self.is_held(*release));
        let names = held.filter_map(|release| fleet.releases().get(&release));
        let names: Vec<_> = names.map(|release| release.header.version.to_string()).collect();
        let instead = match names.as_slice() {
            [] => format!("{} has no other release to go back to", new.group),
            names => format!("{} can go back to {}", new.group, names.join(", ")),
        };
        let version = &gone.header.version;
        format!(
            "no server has {version} any more; {instead}. To bring {version} back, seed its directory \
             again: baton release seed DIRECTORY --version {version}"
        )
    }
}
