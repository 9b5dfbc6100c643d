//! Pushes and releases that are deployed, and their results.

use core::fmt;

use baton_base::id::{GroupName, RolloutId, Version};
use baton_release::build;

/// End of the version of a release that had to be made a second time.
pub(super) const AGAIN: &str = "-again";

/// Push or release, which is deployed once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// Commit at the end of a branch.
    Push {
        /// Id of the commit.
        commit: String,
    },
    /// Release on GitHub.
    Release {
        /// Tag of the release.
        tag: String,
        /// Version that the release has in the mesh.
        version: Version,
        /// Commit of the tag.
        commit: String,
    },
}

/// Rollout that a group has had, or still has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PastRollout {
    /// Id of the rollout. Later ones have higher ids.
    pub id: RolloutId,
    /// Version that was rolled out.
    pub version: String,
    /// Commit of that version, if it is known and no file had changed since.
    pub commit: Option<String>,
    /// State in which the rollout ended, or is now.
    pub phase: Phase,
    /// Reason of that state.
    pub reason: Option<String>,
}

/// State of a rollout, as far as a follower needs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The rollout goes on without a person, forward or back.
    UnderWay,
    /// The rollout waits for a person.
    Paused {
        /// Whether it has turned back to the previous release.
        back: bool,
    },
    /// The rollout has failed and stands still, so that a correction may replace it.
    Failed,
    /// Every member got the release.
    Done,
    /// Every member returned to the previous release.
    RolledBack,
    /// A person stopped the rollout where it was.
    Aborted,
}

/// Result of a target, for people and for GitHub.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// Push or release that the result belongs to.
    pub target: Target,
    /// Kind of the result.
    pub verdict: Verdict,
    /// Result in words.
    pub why: String,
}

/// Kind of a result, as GitHub names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Every server got the target.
    Success,
    /// The target was rolled back.
    Failure,
    /// The target could not be deployed, or the group has left it.
    Error,
}

impl Target {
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
    pub fn is(&self, version: &str, commit: Option<&str>) -> bool {
        match self {
            Self::Push { commit: this } => commit == Some(this),
            // Two releases may have the same commit, and other assets.
            Self::Release { version: this, .. } => {
                let plain = |version: &str| version.replace(AGAIN, "");
                build::number_of(&plain(version), &plain(this.as_str())).is_some()
            }
        }
    }

    /// Returns whether all servers of a group run the target. `past` has the group's last rollouts, the latest first.
    pub(super) fn runs(&self, past: &[PastRollout]) -> bool {
        lasting(past).is_some_and(|it| it.phase == Phase::Done && it.is_of(self))
    }

    /// Returns whether the group has run the target, and has gone on from there. A target from which it has gone back may be bad.
    pub(super) fn was_superseded(&self, past: &[PastRollout]) -> bool {
        let is_done = |it: &PastRollout| it.phase == Phase::Done;
        let own = past.iter().position(|it| is_done(it) && it.is_of(self));
        let Some((later, earlier)) = own.and_then(|at| past.split_at_checked(at)) else {
            return false;
        };
        let next = later.iter().rev().find(|it| it.phase != Phase::RolledBack && !it.is_of(self));
        next.is_some_and(|next| !earlier.iter().any(|it| is_done(it) && it.version == next.version))
    }

    /// Describes why the group does not run the target, if a person has stopped or replaced it.
    pub fn withheld(&self, group: &GroupName, past: &[PastRollout]) -> Option<String> {
        let report = self.result(group, past).filter(|report| report.verdict == Verdict::Error)?;
        Some(format!("{self} is not deployed again: {}", report.why))
    }

    /// Returns the result of the target; `None` if it was not deployed yet. `past` has the last rollouts, the latest first.
    pub(super) fn result(&self, group: &GroupName, past: &[PastRollout]) -> Option<Report> {
        let rollout = past.iter().find(|it| it.is_of(self))?;
        let (version, reason) = (&rollout.version, rollout.reason.as_deref().unwrap_or_default());
        let (verdict, why) = match rollout.phase {
            Phase::Done if self.runs(past) => (Verdict::Success, format!("{group} runs {version}")),
            Phase::Done => {
                let other = &lasting(past)?.version;
                let text = format!(
                    "{group} has gone on to {other}; to return: baton rollback -g {group} --to {version}"
                );
                (Verdict::Error, text)
            }
            Phase::RolledBack => (Verdict::Failure, format!("rolled back: {reason}")),
            Phase::Aborted => {
                (Verdict::Error, format!("stopped by a person {reason}").trim().to_owned())
            }
            Phase::Failed => (Verdict::Failure, format!("failed: {reason}")),
            Phase::UnderWay | Phase::Paused { .. } => return None,
        };
        Some(Report { target: self.clone(), verdict, why })
    }
}

/// Returns the latest rollout that was not undone.
fn lasting(past: &[PastRollout]) -> Option<&PastRollout> {
    past.iter().find(|it| it.phase != Phase::RolledBack)
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Push { commit } => write!(f, "commit {commit}"),
            Self::Release { tag, .. } => write!(f, "release {tag}"),
        }
    }
}

impl PastRollout {
    /// Returns whether the release of this rollout was made from `target`.
    pub fn is_of(&self, target: &Target) -> bool {
        target.is(&self.version, self.commit.as_deref())
    }

    pub(super) fn is_open(&self) -> bool {
        matches!(self.phase, Phase::UnderWay | Phase::Paused { .. })
    }
}
