//! What a follower polls: a branch, or the releases on GitHub.

use std::time::Duration;

use baton_operations::follow::{CHECK_INTERVAL_MIN, FollowTarget};
use baton_release::origin::Origin;

use baton_api::exit::CommandError;
use baton_source::asset::AssetOptions;
use baton_source::git::{Repository, version_of};
use baton_source::github::GithubClient;

/// Shortest time between two requests to GitHub's API without a token. GitHub allows 60 an hour for
/// each IP address. This leaves room for the download, and for a second server behind the same
/// address.
const ANONYMOUS_POLL_INTERVAL: Duration = Duration::from_secs(180);

#[derive(Clone, derive_more::Display)]
pub enum FollowedSource {
    /// Pushes to a branch.
    #[display("{_0}")]
    Branch(Repository),
    /// Published releases on GitHub.
    #[display("releases of {}", repository.address())]
    Releases {
        repository: Repository,
        github: GithubClient,
        /// Asset to deploy, instead of the files of the tag.
        asset: AssetOptions,
    },
}

/// Latest state of a source.
pub enum LatestTarget {
    /// Push or release that can be deployed.
    Ready(FollowTarget),
    /// A release that has no asset yet, with a message that says so. Workflows publish a release
    /// first, and upload the asset afterwards.
    Incomplete(String),
}

impl FollowedSource {
    /// Returns the source that follows the releases of a repository.
    pub fn releases(repository: Repository, asset: AssetOptions) -> Result<Self, CommandError> {
        if let Some(reference) = repository.reference() {
            return Err(CommandError::refused(format!(
                "releases belong to the whole repository: leave out {reference}, or leave out --releases to follow a branch"
            )));
        }
        let github = asset.github(&repository)?;
        Ok(Self::Releases { repository, github, asset })
    }

    /// Returns the shortest time between two checks.
    pub fn min_interval(&self) -> Duration {
        match self {
            Self::Releases { github, .. } if !github.has_token() => ANONYMOUS_POLL_INTERVAL,
            Self::Releases { .. } | Self::Branch(_) => CHECK_INTERVAL_MIN,
        }
    }

    pub fn repository(&self) -> &Repository {
        match self {
            Self::Branch(repository) | Self::Releases { repository, .. } => repository,
        }
    }

    pub fn asset(&self) -> AssetOptions {
        match self {
            Self::Branch(_) => AssetOptions::default(),
            Self::Releases { asset, .. } => asset.clone(),
        }
    }

    /// Returns whether the release that has `version` in the mesh is still published.
    pub fn is_published(&self, version: &str) -> Result<bool, CommandError> {
        let Self::Releases { github, .. } = self else { return Ok(false) };
        Ok(github.published_tags()?.into_iter().any(|tag| {
            let origin = Origin::default();
            version_of(Some(&tag), &origin).is_ok_and(|tag_version| {
                FollowTarget::Release { tag, version: tag_version, commit: origin.commit }
                    .matches(version, None)
            })
        }))
    }

    /// Fetches the latest push or release. `previous_target` is the previous result, which saves
    /// looking up the commit of the same release again.
    pub fn latest(
        &self,
        previous_target: Option<FollowTarget>,
    ) -> Result<LatestTarget, CommandError> {
        let (github, asset) = match self {
            Self::Branch(repository) => {
                return Ok(LatestTarget::Ready(FollowTarget::Push {
                    commit: repository.latest_commit()?,
                }));
            }
            Self::Releases { github, asset, .. } => (github, asset),
        };
        let release = github.release(None)?;
        if let Some(name) = asset.asset.as_ref().filter(|name| !release.has_asset(name))
            && let Err(error) = release.asset(name)
        {
            return Ok(LatestTarget::Incomplete(format!("{}. baton waits for it", error.message)));
        }
        let tag = release.tag;
        let is_same = |target: &FollowTarget| matches!(target, FollowTarget::Release { tag: previous_tag, .. } if *previous_tag == tag);
        if let Some(unchanged_target) = previous_target.filter(is_same) {
            return Ok(LatestTarget::Ready(unchanged_target));
        }
        let origin = github.commit_of(&tag, self.repository().address())?;
        let version = version_of(Some(&tag), &origin)?;
        Ok(LatestTarget::Ready(FollowTarget::Release { tag, version, commit: origin.commit }))
    }
}
