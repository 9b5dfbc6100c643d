//! A *target* is a push or a GitHub release that a follower deploys. Its result is derived from the
//! group's past rollouts.

use baton_problem::fix::Fix;

use baton_base::id::{GroupName, RolloutId, Version};
use baton_release::build;

/// Version suffix of a release that had to be created a second time.
pub(super) const AGAIN_SUFFIX: &str = "-again";

/// Push or release, which is deployed once.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
pub enum FollowTarget {
    /// Commit at the tip of a branch.
    #[display("commit {commit}")]
    Push { commit: String },
    /// Release on GitHub.
    #[display("release {tag}")]
    Release {
        tag: String,
        /// Version that the release has in the mesh.
        version: Version,
        commit: String,
    },
}

/// Rollout that a group has had, or still has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RolloutSummary {
    /// Id of the rollout. Later ones have higher ids.
    pub id: RolloutId,
    /// Version that was rolled out.
    pub version: String,
    /// Commit of that version, if it is known and no file had changed since.
    pub commit: Option<String>,
    /// State in which the rollout ended, or is now.
    pub phase: PastPhase,
    /// Reason of that state.
    pub reason: Option<String>,
}

/// State of a rollout, as far as a follower needs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PastPhase {
    /// The rollout or its rollback proceeds without an admin.
    UnderWay,
    /// The rollout waits for an admin.
    Paused {
        /// Whether it is rolling back to the previous release.
        is_rolling_back: bool,
    },
    /// The rollout has failed and has stopped, so that a fix may replace it.
    Failed,
    /// Every member got the release.
    Done,
    /// Every member returned to the previous release.
    RolledBack,
    /// An admin stopped the rollout where it was.
    Aborted,
}

/// Result of a target, for users and for GitHub.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TargetReport {
    pub target: FollowTarget,
    pub status: DeploymentStatus,
    pub description: String,
}

/// Kind of a result, as GitHub names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeploymentStatus {
    /// Every server got the target.
    Success,
    /// The target was rolled back.
    Failure,
    /// The target could not be deployed, or the group has moved on from it.
    Error,
}

/// Splits `shop-v1.20.3-hotfix` into `shop-` and its numbers. Zeros at the end do not count.
fn split_version(version: &str) -> Option<(&str, Vec<u64>)> {
    let (prefix, rest) = version.split_at(version.find(|it: char| it.is_ascii_digit())?);
    let digits = rest.split(|it: char| !it.is_ascii_digit() && it != '.').next()?;
    let mut numbers = Vec::from_iter(digits.split('.').map_while(|number| number.parse().ok()));
    while numbers.pop_if(|number| *number == 0).is_some() {}
    Some((prefix.trim_end_matches(['v', 'V']), numbers))
}

impl FollowTarget {
    /// Returns the commit, to which results are reported.
    pub fn commit(&self) -> &str {
        match self {
            Self::Push { commit } | Self::Release { commit, .. } => commit,
        }
    }

    /// Returns the name under which git and GitHub know the target.
    pub fn reference(&self) -> &str {
        match self {
            Self::Push { commit } => commit,
            Self::Release { tag, .. } => tag,
        }
    }

    /// Returns whether a release of the mesh was made from this target.
    pub fn matches(&self, version: &str, commit: Option<&str>) -> bool {
        match self {
            Self::Push { commit: target_commit } => commit == Some(target_commit),
            // Two releases may have the same commit, and other assets.
            Self::Release { version: target_version, .. } => {
                let without_suffix = |version: &str| version.replace(AGAIN_SUFFIX, "");
                build::build_number(
                    &without_suffix(version),
                    &without_suffix(target_version.as_str()),
                )
                .is_some()
            }
        }
    }

    /// Returns the version that the group runs, if the target is a release with a lower number,
    /// such as a fix for an old line. `past` has the group's last rollouts, the latest first.
    pub fn newer_in_service<'a>(&self, past: &'a [RolloutSummary]) -> Option<&'a str> {
        let Self::Release { version, .. } = self else { return None };
        let running = &past.iter().find(|rollout| rollout.phase == PastPhase::Done)?.version;
        let ((prefix, numbers), (running_prefix, running_numbers)) =
            (split_version(version.as_str())?, split_version(running)?);
        (prefix == running_prefix && numbers < running_numbers).then_some(running)
    }

    /// Returns whether all servers of a group run the target. `past` has the group's last rollouts,
    /// the latest first.
    pub(super) fn is_running(&self, past: &[RolloutSummary]) -> bool {
        latest_not_rolled_back(past)
            .is_some_and(|rollout| rollout.phase == PastPhase::Done && rollout.is_for(self))
    }

    /// Returns whether the group ran the target and then moved forward to a new release. A rollback
    /// does not count, because the target may be bad.
    pub(super) fn was_superseded(&self, past: &[RolloutSummary]) -> bool {
        let is_done = |it: &RolloutSummary| it.phase == PastPhase::Done;
        let position = past.iter().position(|it| is_done(it) && it.is_for(self));
        let Some((later, earlier)) = position.and_then(|at| past.split_at_checked(at)) else {
            return false;
        };
        let next_rollout = later
            .iter()
            .rev()
            .find(|rollout| rollout.phase != PastPhase::RolledBack && !rollout.is_for(self));
        next_rollout.is_some_and(|next_rollout| {
            !earlier
                .iter()
                .any(|rollout| is_done(rollout) && rollout.version == next_rollout.version)
        })
    }

    /// Describes why the group does not run the target, if an admin has stopped or replaced it.
    pub fn skip_reason(&self, group: &GroupName, past: &[RolloutSummary]) -> Option<String> {
        let report =
            self.result(group, past).filter(|report| report.status == DeploymentStatus::Error)?;
        Some(format!("{self} is not deployed again: {}", report.description))
    }

    /// Returns the result of the target; `None` if it was not deployed yet. `past` has the last
    /// rollouts, the latest first.
    pub(super) fn result(
        &self,
        group: &GroupName,
        past: &[RolloutSummary],
    ) -> Option<TargetReport> {
        let rollout = past.iter().find(|it| it.is_for(self))?;
        let (version, reason) = (&rollout.version, rollout.reason.as_deref().unwrap_or_default());
        let (status, description) = match rollout.phase {
            PastPhase::Done if self.is_running(past) => {
                (DeploymentStatus::Success, format!("{group} runs {version}"))
            }
            PastPhase::Done => {
                let current_version = &latest_not_rolled_back(past)?.version;
                let text = format!(
                    "{group} has gone on to {current_version}; to return: {}",
                    Fix::roll_back_to(group, version)
                );
                (DeploymentStatus::Error, text)
            }
            PastPhase::RolledBack => (DeploymentStatus::Failure, format!("rolled back: {reason}")),
            PastPhase::Aborted => {
                (DeploymentStatus::Error, format!("stopped by a person {reason}").trim().to_owned())
            }
            PastPhase::Failed => (DeploymentStatus::Failure, format!("failed: {reason}")),
            PastPhase::UnderWay | PastPhase::Paused { .. } => return None,
        };
        Some(TargetReport { target: self.clone(), status, description })
    }
}

fn latest_not_rolled_back(past: &[RolloutSummary]) -> Option<&RolloutSummary> {
    past.iter().find(|it| it.phase != PastPhase::RolledBack)
}

impl RolloutSummary {
    /// Returns whether the release of this rollout was made from `target`.
    pub fn is_for(&self, target: &FollowTarget) -> bool {
        target.matches(&self.version, self.commit.as_deref())
    }

    pub(super) fn is_open(&self) -> bool {
        matches!(self.phase, PastPhase::UnderWay | PastPhase::Paused { .. })
    }
}
