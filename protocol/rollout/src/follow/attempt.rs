//! Attempts to deploy a target: the release that each takes, and the condition under which its order holds.

use core::time::Duration;

use super::FollowTarget;
use super::target::AGAIN_SUFFIX;
use crate::cluster::command::RolloutDirection;
use baton_base::id::{ReleaseId, RolloutId, Sequence, Version};

/// Attempt to deploy a target. Drop it if it fails by an obstacle that passes, such as a lack of quorum: the next check then tries
/// again without a pause.
#[derive(Debug)]
pub struct Attempt {
    pub(super) target: FollowTarget,
    /// Pause before this attempt, if the last one was refused.
    pub(super) backoff: Option<Duration>,
    pub(super) after: RolloutId,
    /// Versions that the group has had on all servers.
    pub(super) completed: Vec<String>,
    /// Whether the follower has seen the source replace what the group runs by the target.
    pub(super) replaces_current: bool,
}

/// Registered release of the group's service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownRelease {
    /// Id of the release.
    pub id: ReleaseId,
    /// Version of the release.
    pub version: String,
    /// Commit of the release, if it is known and no file had changed since.
    pub commit: Option<String>,
    /// Place of the release among those of its service.
    pub sequence: Sequence,
    /// Whether a build for the group would get other variables than that of this release did.
    pub has_different_variables: bool,
}

/// Release that an attempt deploys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReleaseChoice {
    /// The mesh has the release.
    Known(ReleaseId, RolloutDirection),
    /// The release must be made. It gets this version instead of the usual one, which is taken.
    New(Option<Version>),
}

/// Result of an attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AttemptOutcome {
    /// The rollout has begun, or another follower was faster with a rollout or with the release.
    UnderWay,
    /// The target is refused, for example because its `baton.toml` is wrong or the disk is full.
    Refused {
        /// Cause, in words.
        reason: String,
        /// Time that the attempt has taken.
        took: Duration,
    },
}

impl Attempt {
    /// Returns the target that is being deployed.
    pub fn target(&self) -> &FollowTarget {
        &self.target
    }

    /// Returns the last rollout that the group had before the source was read. The order holds only while that is still the last one:
    /// during a slow build, another follower may have deployed a later push.
    pub fn after(&self) -> RolloutId {
        self.after
    }

    /// Returns whether another follower was faster since `supply` was chosen, with a rollout or with the release. A failure of this
    /// attempt is then no refusal of the target.
    pub fn is_overtaken(
        &self,
        supply: &ReleaseChoice,
        last_rollout: RolloutId,
        releases: &[KnownRelease],
    ) -> bool {
        last_rollout != self.after || self.choose_release(releases) != *supply
    }

    /// Chooses the release to deploy.
    pub fn choose_release(&self, releases: &[KnownRelease]) -> ReleaseChoice {
        let is_completed = |it: &&KnownRelease| self.completed.contains(&it.version);
        // The build of staging may have its variables in its files. The group then gets a build of its own.
        let usable = || releases.iter().filter(|it| !it.has_different_variables);
        let matching = || {
            usable()
                .filter(|release| self.target.matches(&release.version, release.commit.as_deref()))
        };
        // A group returns only to its last few releases. If it has refused that, the target is built again.
        let earlier = matching().filter(is_completed).max_by_key(|it| it.sequence);
        if let Some(earlier) = earlier.filter(|_| self.backoff.is_none()) {
            return ReleaseChoice::Known(earlier.id, RolloutDirection::Back);
        }
        let Some(latest) = matching().max_by_key(|it| it.sequence) else {
            return ReleaseChoice::New(None);
        };
        // Two followers that pack two pushes at once may give the later push no higher number, and the group refuses that release.
        // Any other refusal stands: the higher number may be that of a person's hotfix.
        let highest = releases.iter().filter(is_completed).map(|it| it.sequence).max();
        let again = format!("{}{AGAIN_SUFFIX}", latest.version).parse().ok();
        match again.filter(|_| self.replaces_current && Some(latest.sequence) <= highest) {
            Some(version) => ReleaseChoice::New(Some(version)),
            None => ReleaseChoice::Known(latest.id, RolloutDirection::Once),
        }
    }
}
