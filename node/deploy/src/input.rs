//! Input of a deployment, as it is parsed from the arguments of a command.

use std::path::Path;

use baton_api::caller::Caller;
use baton_api::exit::Failed;
use baton_base::id::{ChunkHash, GroupName, Version};
use baton_source::Source;
use baton_source::asset::AssetChoice;
use baton_source::git::Repository;
use baton_source::image::ImageChoice;

/// Subject of a deployment.
pub enum Input {
    /// Version or id of a release that the mesh has.
    Release(String),
    /// Files that this machine has, or fetches.
    Files(Files),
    /// Files that a laptop has checked, and sent to this server.
    Upload(ChunkHash),
}

/// Files of a new release.
pub struct Files {
    /// Place of the files.
    pub place: Place,
    /// Asset of the repository's release, instead of its files.
    pub asset: AssetChoice,
    /// Image, instead of the files beside `baton.toml`.
    pub image: ImageChoice,
    /// Whether the `[build]` of a directory runs first, as that of a repository always does.
    pub builds: bool,
}

/// Place of the files of a new release.
pub enum Place {
    /// Directory or release file.
    Path(String),
    /// Commit, branch or tag.
    Repository(Repository),
}

impl Input {
    /// Parses the argument of a command. Versions have no slash.
    pub fn parse(
        what: &str,
        asset: AssetChoice,
        image: ImageChoice,
        builds: bool,
    ) -> Result<Self, Failed> {
        if asset.asset.is_none()
            && image.image.is_none()
            && !what.contains('/')
            && !Path::new(what).exists()
        {
            return Ok(Self::Release(what.to_owned()));
        }
        Files::parse(what, asset, image, builds).map(Self::Files)
    }

    /// Returns the directory of this machine that the command names.
    pub fn directory(&self) -> Option<&Path> {
        match self {
            Self::Files(Files { place: Place::Path(path), .. }) => {
                Some(Path::new(path)).filter(|path| path.is_dir())
            }
            _ => None,
        }
    }
}

impl Files {
    /// Parses an argument that cannot be a version.
    pub fn parse(
        what: &str,
        asset: AssetChoice,
        image: ImageChoice,
        builds: bool,
    ) -> Result<Self, Failed> {
        let place = match Repository::parse(what) {
            Some(repository) => Place::Repository(asset.authorize(repository)?),
            None => asset.refuse_for(what).map(|()| Place::Path(what.to_owned()))?,
        };
        Ok(Self { place, asset, image, builds })
    }

    /// Finds or fetches the files. On a server, an image without a `baton.toml` gets that of the release that `group` runs.
    pub async fn fetch(
        &self,
        caller: &Caller,
        group: Option<&GroupName>,
    ) -> Result<Source, Failed> {
        let source = match &self.place {
            Place::Path(path) => Source::here(path)?,
            Place::Repository(repository) => Source::fetch(caller, repository, &self.asset)?,
        };
        source
            .with_image(caller, &self.image, group.filter(|_| caller.client.remote().is_none()))
            .await
    }

    /// Returns the checked files that are to leave this machine.
    pub async fn for_upload(
        &self,
        caller: &Caller,
        version: Option<&Version>,
    ) -> Result<Source, Failed> {
        let source = self.fetch(caller, None).await?;
        source.check(caller, version)?;
        source.for_upload(caller, self.builds, &self.asset)
    }
}
