//! Reads a directory with one image, in the layout of `docker save` or of the OCI image
//! specification.

use std::fs::File;
use std::io::{BufReader, Read as _};
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::checksum::Checksum;
use baton_files::image::{JSON_BYTES_MAX, LAYERS_MAX};

/// Limit on nested indexes above a manifest. `docker buildx` writes two.
const DEPTH_MAX: usize = 4;

#[derive(Debug)]
pub(super) struct ImageLayout {
    pub(super) config: PathBuf,
    /// Lowest layer first, each with the digest of its uncompressed content.
    pub(super) layers: Vec<(PathBuf, Checksum)>,
    pub(super) tag: Option<String>,
}

/// Entry in the `manifest.json` of `docker save`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SaveManifest {
    config: String,
    layers: Vec<String>,
    repo_tags: Option<Vec<String>>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum OciDocument {
    Index { manifests: Vec<Descriptor> },
    Manifest { config: Descriptor, layers: Vec<Descriptor> },
}

#[derive(Deserialize)]
struct Descriptor {
    digest: String,
    platform: Option<Platform>,
    annotations: Option<Annotations>,
}

#[derive(Deserialize)]
struct Platform {
    os: String,
}

#[derive(Deserialize)]
struct Annotations {
    #[serde(rename = "org.opencontainers.image.ref.name")]
    name: Option<String>,
}

#[derive(Deserialize)]
struct Config {
    rootfs: RootFs,
}

#[derive(Deserialize)]
struct RootFs {
    diff_ids: Vec<String>,
}

impl Descriptor {
    fn path(&self) -> String {
        format!("blobs/{}", self.digest.replace(':', "/"))
    }
}

impl ImageLayout {
    pub(super) fn read(directory: &Path) -> Result<Self, String> {
        let directory = &directory.canonicalize().map_err(|error| error.to_string())?;
        let save_manifest = match contained_file(directory, "manifest.json") {
            Ok(manifest) => single_image(read_json(&manifest)?)?,
            Err(_) if directory.join("index.json").exists() => follow_index(directory)?,
            Err(_) => {
                return Err(
                    "is no image. Write one with docker save, not with docker export".to_owned()
                );
            }
        };
        let config = contained_file(directory, &save_manifest.config)?;
        let digests = read_json::<Config>(&config)?.rootfs.diff_ids;
        if digests.len() != save_manifest.layers.len() || digests.len() > LAYERS_MAX {
            return Err(format!(
                "has {} layers, and its configuration names {}",
                save_manifest.layers.len(),
                digests.len()
            ));
        }
        let layers = save_manifest
            .layers
            .iter()
            .zip(digests)
            .map(|(path, digest)| Ok((contained_file(directory, path)?, digest.parse()?)));
        let tag = save_manifest.repo_tags.iter().flatten().find_map(|name| name.rsplit(':').next());
        Ok(Self {
            config,
            layers: layers.collect::<Result<_, String>>()?,
            tag: tag.map(str::to_owned),
        })
    }
}

fn follow_index(directory: &Path) -> Result<SaveManifest, String> {
    let (mut path, mut names) = ("index.json".to_owned(), Vec::new());
    for _ in 0..=DEPTH_MAX {
        match read_json(&contained_file(directory, &path)?)? {
            OciDocument::Manifest { config, layers } => {
                return Ok(SaveManifest {
                    config: config.path(),
                    layers: layers.iter().map(Descriptor::path).collect(),
                    repo_tags: Some(names),
                });
            }
            OciDocument::Index { mut manifests } => {
                // Skip attestations, whose OS is "unknown".
                manifests.retain(|descriptor| {
                    descriptor.platform.as_ref().is_none_or(|platform| platform.os == "linux")
                });
                let descriptor = single_image(manifests)?;
                path = descriptor.path();
                names.extend(descriptor.annotations.and_then(|it| it.name));
            }
        }
    }
    Err("its index leads to no image".to_owned())
}

fn single_image<T>(images: Vec<T>) -> Result<T, String> {
    let count_error = |all_images: Vec<T>| {
        format!(
            "holds {} images. Save only one: name its tag, as in shop:latest, and build it only for the platform of the servers",
            all_images.len()
        )
    };
    <[T; 1]>::try_from(images).map(|[image]| image).map_err(count_error)
}

/// Resolves `name` to a file inside `directory`. An untrusted archive could name any file on this
/// machine, or link to it.
fn contained_file(directory: &Path, name: &str) -> Result<PathBuf, String> {
    let path = directory
        .join(name)
        .canonicalize()
        .ok()
        .filter(|resolved| resolved.starts_with(directory) && resolved.is_file());
    path.ok_or_else(|| format!("has no file {name}"))
}

/// Reads a manifest or a configuration.
pub fn read_json<T: DeserializeOwned>(path: &Path) -> Result<T, String> {
    let name = path.file_name().unwrap_or_default().display();
    let file = File::open(path).map_err(|error| format!("{name}: {error}"))?;
    serde_json::from_reader(BufReader::new(file).take(JSON_BYTES_MAX))
        .map_err(|error| format!("{name}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(files: &[(&str, &str)]) -> Result<ImageLayout, String> {
        let directory = tempfile::tempdir().unwrap();
        std::fs::create_dir(directory.path().join("blobs")).unwrap();
        files
            .iter()
            .for_each(|(name, text)| std::fs::write(directory.path().join(name), text).unwrap());
        ImageLayout::read(directory.path())
    }

    #[test]
    fn attestation_does_not_count_as_an_image() {
        let layout = read(&[
            (
                "index.json",
                r#"{"manifests":[{"digest":"a","annotations":{"org.opencontainers.image.ref.name":"v2"}}]}"#,
            ),
            (
                "blobs/a",
                r#"{"manifests":[{"digest":"x","platform":{"os":"unknown"}},{"digest":"b","platform":{"os":"linux"}}]}"#,
            ),
            ("blobs/b", r#"{"config":{"digest":"c"},"layers":[]}"#),
            ("blobs/c", r#"{"rootfs":{"diff_ids":[]}}"#),
        ]);
        assert_eq!(layout.unwrap().tag.unwrap(), "v2");
    }

    #[test]
    fn outside_files_and_index_loops_are_rejected() {
        let outside = read(&[("manifest.json", r#"[{"Config":"/etc/passwd","Layers":[]}]"#)]);
        assert_eq!(outside.unwrap_err(), "has no file /etc/passwd");
        let endless = read(&[("index.json", r#"{"manifests":[{"digest":"../index.json"}]}"#)]);
        assert_eq!(endless.unwrap_err(), "its index leads to no image");
    }
}
