//! Sources that are followed: a branch, or the releases on GitHub.

use std::fmt;
use std::time::Duration;

use baton_rollout::follow::{CHECK_INTERVAL_MIN, FollowTarget};

use baton_api::exit::Failed;
use baton_source::asset::AssetChoice;
use baton_source::git::{Repository, version_of};
use baton_source::github::Github;

/// Shortest time between two questions to GitHub's API without a token. GitHub answers 60 an hour for each address. This leaves room
/// for the download, and for a second server behind the same address.
const ANONYMOUS_PAUSE: Duration = Duration::from_secs(180);

/// Source of which everything new is deployed.
#[derive(Clone)]
pub enum Source {
    /// Pushes to a branch.
    Branch(Repository),
    /// Published releases on GitHub.
    Releases {
        /// Repository of the releases.
        repository: Repository,
        /// Client for its API.
        github: Github,
        /// Asset to deploy, instead of the files of the tag.
        asset: AssetChoice,
    },
}

/// Latest state of a source.
pub enum Latest {
    /// Push or release that can be deployed.
    Ready(FollowTarget),
    /// Release without its asset, in words: workflows publish a release first, and upload the asset afterwards.
    Incomplete(String),
}

impl Source {
    /// Returns the source that follows the releases of a repository.
    pub fn releases(repository: Repository, asset: AssetChoice) -> Result<Self, Failed> {
        if let Some(reference) = repository.reference() {
            return Err(Failed::refused(format!(
                "releases belong to the whole repository: leave out {reference}, or leave out --releases to follow a branch"
            )));
        }
        let github = asset.github(&repository)?;
        Ok(Self::Releases { repository, github, asset })
    }

    /// Returns the shortest time between two checks.
    pub fn pause(&self) -> Duration {
        match self {
            Self::Releases { github, .. } if !github.has_token() => ANONYMOUS_PAUSE,
            Self::Releases { .. } | Self::Branch(_) => CHECK_INTERVAL_MIN,
        }
    }

    /// Returns the repository.
    pub fn repository(&self) -> &Repository {
        match self {
            Self::Branch(repository) | Self::Releases { repository, .. } => repository,
        }
    }

    /// Returns the asset to deploy.
    pub fn asset(&self) -> AssetChoice {
        match self {
            Self::Branch(_) => AssetChoice::default(),
            Self::Releases { asset, .. } => asset.clone(),
        }
    }

    /// Asks for the latest push or release. `last` is the previous answer: GitHub is not asked again for the commit of the same release.
    pub fn latest(&self, last: Option<FollowTarget>) -> Result<Latest, Failed> {
        let (github, asset) = match self {
            Self::Branch(repository) => {
                return Ok(Latest::Ready(FollowTarget::Push { commit: repository.head()? }));
            }
            Self::Releases { github, asset, .. } => (github, asset),
        };
        let release = github.release(None)?;
        if let Some(name) = asset.asset.as_ref().filter(|name| !release.has(name))
            && let Err(missing) = release.asset(name)
        {
            return Ok(Latest::Incomplete(format!("{}. baton waits for it", missing.message)));
        }
        let tag = release.tag;
        let is_same = |it: &FollowTarget| matches!(it, FollowTarget::Release { tag: last, .. } if *last == tag);
        if let Some(last) = last.filter(is_same) {
            return Ok(Latest::Ready(last));
        }
        let origin = github.commit_of(&tag, self.repository().address())?;
        let version = version_of(Some(&tag), &origin)?;
        Ok(Latest::Ready(FollowTarget::Release { tag, version, commit: origin.commit }))
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Branch(repository) => write!(f, "{repository}"),
            Self::Releases { repository, .. } => write!(f, "releases of {}", repository.address()),
        }
    }
}
