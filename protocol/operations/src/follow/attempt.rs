//! An attempt to deploy a target (a push or a GitHub release): which release it uses, and how it
//! detects that another follower (a server that runs `baton follow`) was faster.

use core::time::Duration;

use super::FollowTarget;
use super::target::AGAIN_SUFFIX;
use baton_base::id::{ReleaseId, RolloutId, Sequence, Version};
use baton_rollout::rollout::state::RolloutDirection;

/// Attempt to deploy a target. Drop it after a transient failure, such as a missing quorum: the
/// next check then retries without a delay.
#[derive(Debug)]
pub struct Attempt {
    pub(super) target: FollowTarget,
    /// Delay before this attempt, if the previous attempt was rejected.
    pub(super) backoff: Option<Duration>,
    pub(super) preceding_rollout: RolloutId,
    /// Versions that the group has had on all servers.
    pub(super) completed_versions: Vec<String>,
    /// Whether the follower has seen the source replace what the group runs by the target.
    pub(super) replaces_current: bool,
}

/// Registered release of the group's service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownRelease {
    pub id: ReleaseId,
    pub version: String,
    /// Commit of the release, if it is known and no file had changed since.
    pub commit: Option<String>,
    /// Position among the releases of the service.
    pub sequence: Sequence,
    /// Whether a build for the group would get different variables than the build of this release
    /// did.
    pub has_different_variables: bool,
}

/// Release that an attempt deploys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReleaseChoice {
    /// The mesh has the release.
    Known(ReleaseId, RolloutDirection),
    /// The release must be created. `Some` has the version to use because the usual version is
    /// taken.
    New(Option<Version>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AttemptOutcome {
    /// The rollout has begun, or another follower was faster with a rollout or with the release.
    UnderWay,
    /// The target is refused, for example because its `baton.toml` is wrong or the disk is full.
    Refused {
        reason: String,
        /// Time that the attempt has taken.
        took: Duration,
    },
}

impl Attempt {
    pub fn target(&self) -> &FollowTarget {
        &self.target
    }

    /// Returns the group's last rollout before the source was read. The deploy command is valid
    /// only while that rollout is still the last one, because another follower may deploy a later
    /// push during a slow build.
    pub fn preceding_rollout(&self) -> RolloutId {
        self.preceding_rollout
    }

    /// Returns whether another follower has started a rollout or published the release since
    /// `choice` was chosen. A failure of this attempt then does not count as a rejection of the
    /// target.
    pub fn is_overtaken(
        &self,
        choice: &ReleaseChoice,
        last_rollout: RolloutId,
        releases: &[KnownRelease],
    ) -> bool {
        last_rollout != self.preceding_rollout || self.choose_release(releases) != *choice
    }

    pub fn choose_release(&self, releases: &[KnownRelease]) -> ReleaseChoice {
        let is_completed = |known: &&KnownRelease| self.completed_versions.contains(&known.version);
        // A build for staging may have staging's variables baked into its files. This group then
        // needs its own build.
        let usable = || releases.iter().filter(|it| !it.has_different_variables);
        let matching = || {
            usable()
                .filter(|release| self.target.matches(&release.version, release.commit.as_deref()))
        };
        // A group can roll back only to its last few releases. If it has rejected the rollback, the
        // target is built again.
        let rollback_target = matching().filter(is_completed).max_by_key(|it| it.sequence);
        if let Some(rollback_target) = rollback_target.filter(|_| self.backoff.is_none()) {
            return ReleaseChoice::Known(rollback_target.id, RolloutDirection::Back);
        }
        let Some(latest) = matching().max_by_key(|it| it.sequence) else {
            return ReleaseChoice::New(None);
        };
        // If two followers pack two pushes at once, the later push may not get a higher sequence
        // number, and the group rejects its release. Only that case is built again: otherwise the
        // higher number may belong to an admin's hotfix.
        let highest_sequence = releases.iter().filter(is_completed).map(|it| it.sequence).max();
        let rebuild_version = format!("{}{AGAIN_SUFFIX}", latest.version).parse().ok();
        match rebuild_version
            .filter(|_| self.replaces_current && Some(latest.sequence) <= highest_sequence)
        {
            Some(version) => ReleaseChoice::New(Some(version)),
            None => ReleaseChoice::Known(latest.id, RolloutDirection::Once),
        }
    }
}
