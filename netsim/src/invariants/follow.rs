//! Rule Follow: followers roll a push out once, and not before the group that goes first runs it. `run::source` checks that the
//! latest push gets its rollout.

use std::collections::{BTreeMap, BTreeSet};

use baton_protocol::fleet::Fleet;
use baton_protocol::time::Instant;

use crate::host::follower::FOLLOWER;
use crate::run::mesh::group;

/// Pushes, by their commits.
#[derive(Debug, Default)]
pub(crate) struct Pushes {
    /// Time from which each push may be deployed.
    due: BTreeMap<String, Instant>,
    /// Pushes that have had a rollout. The log itself forgets old rollouts.
    rolled_out: BTreeSet<String>,
}

impl Pushes {
    /// Records a push that may be deployed from `due` on.
    pub(crate) fn expect(&mut self, commit: String, due: Instant) {
        self.due.insert(commit, due);
    }

    pub(crate) fn has_had_rollout(&self, commit: &str) -> bool {
        self.rolled_out.contains(commit)
    }

    /// Checks the rollouts that have begun between two states of the log.
    pub(super) fn check(
        &mut self,
        now: Instant,
        before: &Fleet,
        after: &Fleet,
    ) -> Result<(), String> {
        let Some(group) = after.groups().get(&group()) else { return Ok(()) };
        let is_new = |id| id > before.applied();
        for rollout in group.rollouts.iter().filter(|it| is_new(it.id.0) && !it.restart) {
            let release = after.releases().get(&rollout.release);
            let Some(origin) = release.and_then(|it| it.header.origin.as_ref()) else { continue };
            let commit = &origin.commit;
            if !self.rolled_out.insert(commit.clone()) && rollout.person == FOLLOWER {
                return Err(format!("rule Follow: {commit} is rolled out a second time"));
            }
            if self.due.get(commit).is_some_and(|due| now < *due) {
                return Err(format!(
                    "rule Follow: {commit} is rolled out before the first group runs it"
                ));
            }
        }
        Ok(())
    }
}
