//! Input of a deployment, as it is parsed from the arguments of a command.

use std::path::Path;

use baton_api::context::ClientContext;
use baton_api::exit::CommandError;
use baton_base::id::{ChunkHash, GroupName, Version};
use baton_source::ReleaseSource;
use baton_source::asset::AssetOptions;
use baton_source::download::FileUrl;
use baton_source::git::Repository;
use baton_source::image::ImageOptions;

/// What a command deploys.
pub enum Input {
    /// Version or id of a release that the mesh has.
    Release(String),
    /// Files that this machine has, or fetches.
    Files(FileInput),
    /// Files that a laptop has checked, and sent to this server.
    Upload(ChunkHash),
}

/// Files of a new release.
pub struct FileInput {
    pub location: SourceLocation,
    /// Release asset to deploy instead of the repository's files.
    pub asset: AssetOptions,
    /// Container image to deploy instead of the files beside `baton.toml`.
    pub image: ImageOptions,
    /// Whether to run the `[build]` of a directory. A repository's `[build]` always runs.
    pub runs_build: bool,
    /// Whether the command names the files, and does not mean the project that it runs in.
    pub is_named: bool,
}

pub enum SourceLocation {
    /// Directory or release file.
    Path(String),
    /// Commit, branch or tag.
    Repository(Repository),
    /// File that this server downloads.
    Url(FileUrl),
}

impl Input {
    /// Parses the argument of a command. It names an existing release if there is no asset or image
    /// option, it has no slash, and no such path exists.
    pub fn parse(
        argument: &str,
        asset: AssetOptions,
        image: ImageOptions,
        runs_build: bool,
    ) -> Result<Self, CommandError> {
        if asset.asset.is_none()
            && asset.sha256.is_none()
            && image.image.is_none()
            && !argument.contains('/')
            && !Path::new(argument).exists()
        {
            return Ok(Self::Release(argument.trim().to_owned()));
        }
        FileInput::parse(argument, asset, image, runs_build).map(Self::Files)
    }

    /// Returns the local directory that the command names, if any.
    pub fn directory(&self) -> Option<&Path> {
        match self {
            Self::Files(FileInput { location: SourceLocation::Path(path), .. }) => {
                Some(Path::new(path)).filter(|path| path.is_dir())
            }
            _ => None,
        }
    }
}

impl FileInput {
    /// Parses an argument that cannot be a version.
    pub fn parse(
        argument: &str,
        asset: AssetOptions,
        image: ImageOptions,
        runs_build: bool,
    ) -> Result<Self, CommandError> {
        let location = match (Repository::parse(argument), FileUrl::parse(argument).transpose()?) {
            (Some(repository), _) => SourceLocation::Repository(asset.authorize(repository)?),
            (_, Some(url)) if runs_build || image.image.is_some() => {
                return Err(CommandError::refused(format!(
                    "{url} is a plain file, without a build or an image"
                )));
            }
            (_, Some(url)) => {
                asset.ensure_no_asset(&url.to_string()).map(|()| SourceLocation::Url(url))?
            }
            (None, None) => asset
                .ensure_no_asset(argument)
                .map(|()| SourceLocation::Path(argument.to_owned()))?,
        };
        if asset.sha256.is_some()
            && asset.asset.is_none()
            && !matches!(location, SourceLocation::Url(_))
        {
            return Err(CommandError::refused("--sha256 needs a URL, or --asset"));
        }
        Ok(Self { location, asset, image, runs_build, is_named: true })
    }

    /// Finds or fetches the files. On a server, an image without a `baton.toml` gets that of the
    /// release that `group` runs. `takes_plain_release` is awaited only if the files have links that a plain
    /// release would follow, and `server_architecture` only for an image with several platforms.
    pub async fn fetch(
        &self,
        context: &ClientContext,
        group: Option<&GroupName>,
        takes_plain_release: impl Future<Output = Result<bool, CommandError>>,
        server_architecture: impl Future<Output = Result<Option<String>, CommandError>>,
    ) -> Result<ReleaseSource, CommandError> {
        let source = match &self.location {
            SourceLocation::Path(path) => ReleaseSource::from_local_path(path)?,
            SourceLocation::Repository(repository) => {
                ReleaseSource::fetch(context, repository, &self.asset)?
            }
            SourceLocation::Url(url) => return url.download(context, self.asset.sha256).await,
        };
        let group = group.filter(|_| context.client.remote().is_none());
        let source = source.with_image(context, &self.image, group, server_architecture).await?;
        if self.runs_build {
            Ok(source)
        } else {
            source
                .with_linked_files(context, takes_plain_release)
                .await?
                .find_ignored(self.is_named)
        }
    }

    pub fn url(&self) -> Option<&FileUrl> {
        if let SourceLocation::Url(url) = &self.location { Some(url) } else { None }
    }

    /// Fetches and checks the files for an upload from this machine.
    pub async fn for_upload(
        &self,
        context: &ClientContext,
        version: Option<&Version>,
        takes_plain_release: impl Future<Output = Result<bool, CommandError>>,
        server_architecture: impl Future<Output = Result<Option<String>, CommandError>>,
    ) -> Result<ReleaseSource, CommandError> {
        let source = self.fetch(context, None, takes_plain_release, server_architecture).await?;
        source.check(context, version)?;
        source.for_upload(context, self.runs_build, &self.asset)
    }
}
