//! Decides when a follower (a server that runs `baton follow`) counts as lost. The loss is
//! forgotten once someone deploys without it.

use serde::{Deserialize, Serialize};

/// State of a follower that was once seen.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum FollowerPresence {
    /// The server is a member.
    #[default]
    Present,
    /// The server is gone, and the rollout under way may still be the follower's.
    LostInRollout,
    /// The server is gone, and the group has been on this version since.
    Lost(Option<String>),
}

/// Current facts about a follower's server and group.
#[derive(Clone, Copy, Debug, Default)]
pub struct FollowerObservation<'a> {
    /// Whether the server is still in the mesh.
    pub is_member: bool,
    /// Whether the server says that it has no such follower.
    pub is_removed: bool,
    /// Whether the group has a rollout that has not ended.
    pub has_rollout: bool,
    /// Version of the group.
    pub version: Option<&'a str>,
}

impl FollowerPresence {
    /// Returns the next state, or `None` if the follower was removed on purpose, or someone has
    /// deployed without it.
    pub fn next(&self, observation: FollowerObservation<'_>) -> Option<Self> {
        match self {
            Self::Lost(version) => {
                (version.as_deref() == observation.version).then(|| self.clone())
            }
            _ if observation.is_member => (!observation.is_removed).then_some(Self::Present),
            _ if observation.has_rollout => Some(Self::LostInRollout),
            _ => Some(Self::Lost(observation.version.map(str::to_owned))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn follower_stays_lost_until_a_rollout_after_its_own() {
        let gone = |version, has_rollout| FollowerObservation {
            version: Some(version),
            has_rollout,
            ..FollowerObservation::default()
        };
        let course = [gone("v1", true), gone("v2", false), gone("v2", true)];
        let lost = course
            .into_iter()
            .try_fold(FollowerPresence::Present, |state, observation| state.next(observation))
            .unwrap();
        assert_eq!(lost, FollowerPresence::Lost(Some("v2".to_owned())));
        assert_eq!(lost.next(gone("v3", false)), None);
    }

    #[test]
    fn a_follower_that_its_server_has_removed_is_forgotten() {
        let member = FollowerObservation { is_member: true, ..FollowerObservation::default() };
        assert_eq!(FollowerPresence::Present.next(member), Some(FollowerPresence::Present));
        assert_eq!(
            FollowerPresence::Present.next(FollowerObservation { is_removed: true, ..member }),
            None
        );
    }
}
