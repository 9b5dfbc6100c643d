//! How a release stores a container image, and how the image is loaded into an engine.
//!
//! A release holds the image as these files:
//! - `image/config.json`: the configuration, with the digests of the layers
//! - `image/0.headers` and `image/0.contents`: the first layer, split in two by [`layer`]; further
//!   layers follow by number

mod archive;
pub mod files;
pub mod layer;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read as _};
use std::path::{Path, PathBuf};

use baton_base::collect::CollectTree as _;
use baton_base::id::{ReleaseId, ServiceName};

use crate::engine::ContainerEngine;

/// Maximum size of an image's manifest or configuration. Registries have the same limit.
pub const JSON_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// Engines reject images with more layers.
pub const LAYERS_MAX: usize = 256;

/// Number of the newest images of a service whose layers an update may use.
const COMPARED_IMAGES_MAX: usize = 16;

/// Returns the `image.tar` in a source directory, if there is one. A symlink is ignored, because it
/// could point anywhere.
pub fn find_archive(source: &Path) -> Option<PathBuf> {
    Some(source.join("image.tar"))
        .filter(|path| path.symlink_metadata().is_ok_and(|it| it.is_file()))
}

/// Returns the path of the image's configuration among the files of a release.
pub fn config_file(tree: &Path) -> PathBuf {
    tree.join("image/config.json")
}

/// Returns the CPU architecture of a release's image, such as `amd64`.
pub fn cpu_architecture(tree: &Path) -> Option<String> {
    #[derive(serde::Deserialize)]
    struct Config {
        architecture: String,
    }
    let file = BufReader::new(File::open(config_file(tree)).ok()?).take(JSON_BYTES_MAX);
    let Config { architecture } = serde_json::from_reader(file).ok()?;
    let is_word =
        architecture.len() <= 16 && architecture.bytes().all(|it| it.is_ascii_alphanumeric());
    Some(architecture).filter(|name| is_word && !name.is_empty() && name != "unknown")
}

/// The working directory, volumes and environment variables that an image's configuration declares.
#[derive(Debug, Default, serde::Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ImageSettings {
    working_dir: Option<PathBuf>,
    volumes: Option<BTreeMap<PathBuf, serde::de::IgnoredAny>>,
    env: Option<Vec<String>>,
}

impl ImageSettings {
    /// Reads the settings of the image in a release's `tree`.
    pub fn load(tree: &Path) -> Result<Self, String> {
        #[derive(serde::Deserialize)]
        struct Config {
            config: Option<ImageSettings>,
        }
        let read_error =
            |reason: String| format!("the configuration of its image cannot be read: {reason}");
        let file = File::open(config_file(tree)).map_err(|it| read_error(it.to_string()))?;
        let parse_result = serde_json::from_reader(BufReader::new(file).take(JSON_BYTES_MAX));
        parse_result
            .map(|it: Config| it.config.unwrap_or_default())
            .map_err(|it| read_error(it.to_string()))
    }

    /// Returns whether the image sets this environment variable.
    pub fn sets_variable(&self, variable: &str) -> bool {
        self.env.iter().flatten().any(|entry| entry.split('=').next() == Some(variable))
    }

    /// Returns the full path of each `VOLUME`.
    pub fn volumes(&self) -> BTreeSet<PathBuf> {
        self.volumes.iter().flatten().map(|(path, _)| files::absolute(path)).collect_set()
    }

    /// Resolves `path` against the image's working directory.
    pub fn in_working_directory(&self, path: &Path) -> PathBuf {
        files::absolute(&self.working_dir.clone().unwrap_or_default().join(path))
    }
}

/// Returns the paths of a layer's headers and contents.
pub fn layer_files(tree: &Path, number: usize) -> [PathBuf; 2] {
    ["headers", "contents"].map(|part| tree.join(format!("image/{number}.{part}")))
}

/// Name of a release's image in an engine: `baton/SERVICE:RELEASE`. baton refers to images by name,
/// because their ids differ between engines.
#[derive(Clone, Debug)]
pub struct ImageName {
    pub service: ServiceName,
    pub release: ReleaseId,
}

impl fmt::Display for ImageName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Engines allow fewer characters in names than baton does.
        let words = self.service.as_str().split(['.', '_', '-']).filter(|word| !word.is_empty());
        write!(f, "baton/{}:{}", words.collect::<Vec<_>>().join("-").to_lowercase(), self.release)
    }
}

/// Parses the release id from an image name that an engine lists. `None` if the image is not one of
/// baton's.
pub fn parse_release_id(image_name: &str) -> Option<ReleaseId> {
    let name = image_name.strip_prefix("localhost/").unwrap_or(image_name); // as podman has it
    name.strip_prefix("baton/")?.split_once(':')?.1.parse().ok()
}

/// Loads the image of a release, unless the engine has it.
pub async fn load(engine: ContainerEngine, name: &ImageName, tree: &Path) -> Result<(), String> {
    let name = name.to_string();
    if engine.query(&["image", "inspect", "--format={{.Id}}", &name]).await.is_ok() {
        return Ok(());
    }
    let present_layers = count_present_layers(engine, &name, tree).await.unwrap_or(0);
    tracing::info!(%engine, image = name, present_layers, "loading an image");
    if present_layers > 0 {
        // This fails if the other image has gone meanwhile.
        match load_layers(engine, &name, tree, present_layers).await {
            Ok(()) => return Ok(()),
            Err(reason) => tracing::info!(reason, "the engine needs all layers"),
        }
    }
    load_layers(engine, &name, tree, 0).await
}

/// Returns how many of the lowest layers Docker has in another image of the same service. podman needs all layers.
async fn count_present_layers(engine: ContainerEngine, name: &str, tree: &Path) -> Option<usize> {
    let (repository, _) = name.split_once(':').filter(|_| engine == ContainerEngine::Docker)?;
    let layers = archive::layer_digests(&archive::read_config(tree).ok()?).ok()?;
    let ids = engine
        .query(&["images", "--quiet", repository])
        .await
        .ok()
        .filter(|ids| !ids.is_empty())?;
    let arguments = ["image", "inspect", "--format={{join .RootFS.Layers \" \"}}"].into_iter();
    let images = engine
        .query(&Vec::from_iter(arguments.chain(ids.lines().take(COMPARED_IMAGES_MAX))))
        .await
        .ok()?;
    images
        .lines()
        .map(|image| image.split(' ').zip(&layers).take_while(|(old, new)| new == old).count())
        .max()
}

/// Loads an image without its lowest `skipped_layers`.
async fn load_layers(
    engine: ContainerEngine,
    name: &str,
    tree: &Path,
    skipped_layers: usize,
) -> Result<(), String> {
    let (reader, pipe) = io::pipe().map_err(|error| error.to_string())?;
    let (tag, tree) = (name.to_owned(), tree.to_owned());
    let write_task = tokio::task::spawn_blocking(move || {
        archive::write(&tag, &tree, skipped_layers, &mut BufWriter::new(pipe))
    });
    let load_result = engine.load(reader.into()).await;
    if load_result.is_err() {
        // An image that was not unpacked has its name already, and would count as loaded next time.
        let _ = engine.query(&["image", "rm", name]).await;
    }
    match write_task.await {
        Ok(Err(error)) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(format!("its image cannot be read: {error}"))
        }
        _ => load_result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_image_names_from_baton_map_to_releases() {
        let release = ReleaseId([1; 32]);
        let name = ImageName { service: "My._Shop-".parse().unwrap(), release }.to_string();
        assert_eq!(name, format!("baton/my-shop:{release}"));
        assert_eq!(parse_release_id(&format!("localhost/{name}")), Some(release));
        assert_eq!(parse_release_id(&format!("example.org/{name}")), None);
        assert_eq!(parse_release_id("baton/shop:v1"), None);
    }
}
