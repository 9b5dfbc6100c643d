//! Rule for when a follower counts as lost, and when people have shown that they do without it.

use serde::{Deserialize, Serialize};

/// State of a follower that was once seen.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Presence {
    /// The server is a member.
    #[default]
    Present,
    /// The server is gone, and the rollout under way may still be the follower's.
    LostInRollout,
    /// The server is gone, and the group has been on this version since.
    Lost(Option<String>),
}

/// Present facts about a follower's server and group.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sighting<'a> {
    /// Whether the server is still in the mesh.
    pub is_member: bool,
    /// Whether the server says that it has no such follower.
    pub is_removed: bool,
    /// Whether the group has a rollout that has not ended.
    pub has_rollout: bool,
    /// Version of the group.
    pub version: Option<&'a str>,
}

impl Presence {
    /// Returns the next state, or `None` if the follower was removed on purpose, or someone has deployed without it.
    pub fn after(&self, seen: Sighting<'_>) -> Option<Self> {
        match self {
            Self::Lost(version) => (version.as_deref() == seen.version).then(|| self.clone()),
            _ if seen.is_member => (!seen.is_removed).then_some(Self::Present),
            _ if seen.has_rollout => Some(Self::LostInRollout),
            _ => Some(Self::Lost(seen.version.map(str::to_owned))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loss_outlasts_the_followers_own_rollout_and_ends_with_the_next_one() {
        let gone = |version, has_rollout| Sighting {
            version: Some(version),
            has_rollout,
            ..Sighting::default()
        };
        let course = [gone("v1", true), gone("v2", false), gone("v2", true)];
        let lost = course
            .into_iter()
            .try_fold(Presence::Present, |state, seen| state.after(seen))
            .unwrap();
        assert_eq!(lost, Presence::Lost(Some("v2".to_owned())));
        assert_eq!(lost.after(gone("v3", false)), None);
    }

    #[test]
    fn a_follower_that_its_server_has_removed_is_forgotten() {
        let member = Sighting { is_member: true, ..Sighting::default() };
        assert_eq!(Presence::Present.after(member), Some(Presence::Present));
        assert_eq!(Presence::Present.after(Sighting { is_removed: true, ..member }), None);
    }
}
