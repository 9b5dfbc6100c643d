//! Options that name the source of a release.

use std::path::PathBuf;

use baton_files::engine::ContainerEngine;
use baton_source::asset::AssetOptions;
use baton_source::checksum::Checksum;
use baton_source::image::ImageOptions;

/// Options that name an asset of a GitHub release.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct AssetArguments {
    /// Archive to deploy, which is attached to the GitHub release of the tag. Without a tag, to the latest release. In the name,
    /// * stands for any characters: 'shop-*.tar.gz'.
    #[arg(long, value_name = "NAME")]
    asset: Option<String>,
    /// SHA-256 of the file from a URL, or of the asset instead of the one that GitHub states.
    #[arg(long, value_name = "HEX")]
    sha256: Option<Checksum>,
    /// File with a GitHub token, for an asset of a private repository. The token needs the right "Contents: read".
    #[arg(long = "github-token-file", value_name = "FILE", requires = "asset")]
    token_file: Option<PathBuf>,
    /// Address of GitHub's API [default: https://api.github.com]. For GitHub Enterprise: https://HOST/api/v3
    #[arg(long, requires = "asset")]
    api: Option<String>,
}

impl From<AssetArguments> for AssetOptions {
    fn from(AssetArguments { asset, sha256, token_file, api }: AssetArguments) -> Self {
        Self { asset, sha256, token_file, api }
    }
}

/// Options that name an image.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct ImageArguments {
    /// Image to release: its name in Docker or podman on this machine, a file of `docker save`, or an OCI layout. Only
    /// baton.toml is then taken from the directory, by default the current one.
    #[arg(long)]
    image: Option<String>,
    /// Engine that has the image, if both have one of this name: docker or podman.
    #[arg(long, requires = "image")]
    engine: Option<ContainerEngine>,
}

impl From<ImageArguments> for ImageOptions {
    fn from(ImageArguments { image, engine }: ImageArguments) -> Self {
        Self { image, engine }
    }
}
