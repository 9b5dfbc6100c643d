//! Finds the image to release in a directory, in the layout of `docker save` or of the OCI image
//! specification.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs::File;
use std::io::{BufReader, Read as _};
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::checksum::Checksum;
use baton_files::image::{JSON_BYTES_MAX, LAYERS_MAX};

/// Limit on the indexes and manifests that are read. An image has one manifest for each platform.
const DOCUMENTS_MAX: usize = 256;

#[derive(Debug)]
pub(super) struct ImageLayout {
    pub(super) config: PathBuf,
    /// Lowest layer first, each with the digest of its uncompressed content.
    pub(super) layers: Vec<(PathBuf, Checksum)>,
    pub(super) tags: Vec<String>,
    architecture: String,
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
    #[serde(default)]
    architecture: String,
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
    /// Returns the only image, however many tags it has. Of several platforms, it takes that of `server_architecture`,
    /// which is awaited only then.
    pub(super) async fn select(
        directory: &Path,
        server_architecture: impl Future<Output = Result<Option<String>, String>>,
    ) -> Result<Self, String> {
        let mut images = Self::read_all(directory)?;
        let architectures =
            BTreeSet::from_iter(images.iter().map(|it| it.architecture.escape_debug().to_string()));
        if architectures.len() > 1 {
            let platforms =
                format!("holds images for {}", Vec::from_iter(architectures).join(", "));
            let Some(wanted) = server_architecture.await? else {
                return Err(format!(
                    "{platforms}, and baton knows no single CPU of the servers. Save only the image for their platform"
                ));
            };
            images.retain(|image| image.architecture == wanted);
            if images.is_empty() {
                return Err(format!(
                    "{platforms}, and the servers' CPU is {wanted}. Build it with --platform linux/{wanted}"
                ));
            }
        }
        let count_error = |images: Vec<Self>| {
            format!("holds {} images. Save only one: name its tag, as in shop:latest", images.len())
        };
        <[Self; 1]>::try_from(images).map(|[image]| image).map_err(count_error)
    }

    /// Returns each image once. `docker save` lists only its own platform in `manifest.json`, and all in the index.
    fn read_all(directory: &Path) -> Result<Vec<Self>, String> {
        let directory = &directory.canonicalize().map_err(|error| error.to_string())?;
        let (saved, has_index) = (
            contained_file(directory, "manifest.json").ok(),
            directory.join("index.json").exists(),
        );
        if saved.is_none() && !has_index {
            return Err(
                "is no image. Write one with docker save, not with docker export".to_owned()
            );
        }
        let saved: Vec<SaveManifest> = saved.map_or(Ok(Vec::new()), |path| read_json(&path))?;
        let mut images = saved
            .iter()
            .take(DOCUMENTS_MAX)
            .map(|it| Self::new(directory, it))
            .collect::<Result<Vec<_>, _>>()?;
        if has_index {
            images.extend(follow_index(directory)?);
        }
        if images.is_empty() {
            return Err("its index leads to no image".to_owned());
        }
        let mut distinct = BTreeMap::<String, Self>::new();
        for image in images {
            let (id, tags) = (
                Checksum::of_file(&image.config).map_err(|error| error.to_string())?,
                image.tags.clone(),
            );
            distinct
                .entry(id.to_string())
                .and_modify(|first| first.tags.extend(tags))
                .or_insert(image);
        }
        Ok(distinct.into_values().collect())
    }

    fn new(directory: &Path, save_manifest: &SaveManifest) -> Result<Self, String> {
        let config = contained_file(directory, &save_manifest.config)?;
        let Config { architecture, rootfs: RootFs { diff_ids: digests } } = read_json(&config)?;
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
        let tags =
            save_manifest.repo_tags.iter().flatten().filter_map(|name| name.rsplit(':').next());
        let layers = layers.collect::<Result<_, String>>()?;
        Ok(Self { config, layers, tags: tags.map(str::to_owned).collect(), architecture })
    }
}

/// Entry of an index that has not been read yet.
struct PendingEntry {
    path: String,
    tags: Vec<String>,
    /// The topmost document that stands for the same image on all platforms.
    image: Option<String>,
}

/// Returns the images below `index.json`. An index also names platforms that were never pulled, and so
/// have no files. But each image must be whole for one platform.
fn follow_index(directory: &Path) -> Result<Vec<ImageLayout>, String> {
    let root = PendingEntry { path: "index.json".to_owned(), tags: Vec::new(), image: None };
    let (mut pending, mut results) = (VecDeque::from([root]), BTreeMap::<_, Vec<_>>::new());
    for _ in 0..DOCUMENTS_MAX {
        let Some(PendingEntry { path, tags, image }) = pending.pop_front() else { break };
        let result = match contained_file(directory, &path).and_then(|file| read_json(&file)) {
            Ok(OciDocument::Manifest { config, layers }) => {
                let layers = layers.iter().map(Descriptor::path).collect();
                let manifest =
                    SaveManifest { config: config.path(), layers, repo_tags: Some(tags) };
                ImageLayout::new(directory, &manifest)
            }
            Ok(OciDocument::Index { manifests }) => {
                // Skip attestations, whose OS is "unknown".
                let linux = manifests.into_iter().filter(|it| {
                    it.platform.as_ref().is_none_or(|platform| platform.os == "linux")
                });
                pending.extend(linux.take(DOCUMENTS_MAX).map(|entry| {
                    PendingEntry {
                        path: entry.path(),
                        image: image
                            .clone()
                            .or_else(|| entry.platform.is_none().then(|| entry.path())),
                        tags: tags
                            .iter()
                            .cloned()
                            .chain(entry.annotations.and_then(|it| it.name))
                            .collect(),
                    }
                }));
                continue;
            }
            Err(error) => Err(error),
        };
        results.entry(image).or_default().push(result);
    }
    let mut images = Vec::new();
    for platforms in results.into_values() {
        let has_whole_platform = platforms.iter().any(Result::is_ok);
        for result in platforms.into_iter().filter(|it| it.is_ok() || !has_whole_platform) {
            images.push(result?);
        }
    }
    Ok(images)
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
        select(files, None)
    }

    fn select(files: &[(&str, &str)], architecture: Option<&str>) -> Result<ImageLayout, String> {
        let directory = tempfile::tempdir().unwrap();
        std::fs::create_dir(directory.path().join("blobs")).unwrap();
        files
            .iter()
            .for_each(|(name, text)| std::fs::write(directory.path().join(name), text).unwrap());
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(ImageLayout::select(directory.path(), async {
            Ok(architecture.map(str::to_owned))
        }))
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
        assert_eq!(layout.unwrap().tags, ["v2"]);
    }

    #[test]
    fn tags_and_platforms_of_one_image_are_no_second_image() {
        let named = |name| {
            format!(
                r#"{{"digest":"all","annotations":{{"org.opencontainers.image.ref.name":"{name}"}}}}"#
            )
        };
        let index = format!(r#"{{"manifests":[{},{}]}}"#, named("latest"), named("v1"));
        let files = [
            ("manifest.json", r#"[{"Config":"blobs/arm","Layers":[],"RepoTags":["shop:latest"]}]"#),
            ("index.json", &index),
            (
                "blobs/all",
                r#"{"manifests":[{"digest":"a"},{"digest":"never-pulled"},{"digest":"b"}]}"#,
            ),
            ("blobs/a", r#"{"config":{"digest":"arm"},"layers":[]}"#),
            ("blobs/b", r#"{"config":{"digest":"amd"},"layers":[]}"#),
            ("blobs/arm", r#"{"architecture":"arm64","rootfs":{"diff_ids":[]}}"#),
            ("blobs/amd", r#"{"architecture":"amd64","rootfs":{"diff_ids":[]}}"#),
        ];
        let image = select(&files, Some("amd64")).unwrap();
        assert!(image.config.ends_with("amd") && image.tags == ["latest", "v1"], "{image:?}");
        assert!(select(&files, Some("arm64")).unwrap().config.ends_with("arm"));
        assert!(select(&files, Some("riscv64")).unwrap_err().ends_with("--platform linux/riscv64"));
        assert!(read(&files).unwrap_err().starts_with("holds images for amd64, arm64, and"));
        assert!(read(&files[..6]).unwrap().config.ends_with("arm"));
    }

    #[test]
    fn damaged_image_does_not_leave_the_choice_to_the_other_one() {
        let result = read(&[
            ("index.json", r#"{"manifests":[{"digest":"a"},{"digest":"b"}]}"#),
            ("blobs/a", r#"{"config":{"digest":"c"},"layers":[]}"#),
            ("blobs/b", r#"{"config":{"digest":"lost"},"layers":[]}"#),
            ("blobs/c", r#"{"rootfs":{"diff_ids":[]}}"#),
        ]);
        assert_eq!(result.unwrap_err(), "has no file blobs/lost");
    }

    #[test]
    fn outside_files_and_index_loops_are_rejected() {
        let outside = read(&[("manifest.json", r#"[{"Config":"/etc/passwd","Layers":[]}]"#)]);
        assert_eq!(outside.unwrap_err(), "has no file /etc/passwd");
        let endless = read(&[("index.json", r#"{"manifests":[{"digest":"../index.json"}]}"#)]);
        assert_eq!(endless.unwrap_err(), "its index leads to no image");
    }
}
