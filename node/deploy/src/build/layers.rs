//! Tracks the image layers that a group's builds leave in a container engine, and removes them once
//! no build uses them. All other layers stay.
//!
//! In podman, each layer is an image with the group's label. Docker's cache has no labels, so a
//! file lists the entries that appeared during the group's builds. Both engines keep a layer that
//! another layer builds on.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;
use jiff::Timestamp;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use baton_api::exit::CommandError;
use baton_files::access::FileAccess;
use baton_files::engine::ContainerEngine;
use baton_files::file::replace_private;

/// Holds each group's list of cache entries and its scratch files, beside the caches of command
/// builds. No group has a + in its name.
const DIRECTORY: &str = "/var/cache/baton/+images";

/// Number of builds after which an unused entry is removed from Docker's cache. Docker records no
/// use of a stage that it skips entirely.
const IDLE_BUILDS_MAX: u32 = 5;

const REMOVE_BATCH_MAX: usize = 1000;

/// Layers of one group, during a build.
pub(super) struct ImageLayers {
    engine: ContainerEngine,
    group: GroupName,
    started_at: Timestamp,
    /// Part of each key in Docker's cache. A successful clean build replaces it. Without it, groups
    /// would share their layers, and a reverted commit would bring back the layers from before a
    /// clean build.
    generation: blake3::Hash,
    /// Id prefixes of the layers that podman has printed during this build.
    used_layer_ids: BTreeSet<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DockerCacheEntry {
    #[serde(rename = "ID")]
    id: String,
    created_at: String,
    last_used_at: String,
}

/// A Docker cache entry in the group's list.
#[derive(Debug, Serialize, Deserialize)]
struct TrackedEntry {
    last_used_at: String,
    idle_builds: u32,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct PodmanImage {
    id: String,
    names: Option<Vec<String>>,
}

impl ImageLayers {
    fn new(engine: ContainerEngine, group: &GroupName) -> Self {
        let started_at = Timestamp::now();
        let generation = blake3::hash(format!("{group} {started_at}").as_bytes());
        Self {
            engine,
            group: group.clone(),
            started_at,
            generation,
            used_layer_ids: BTreeSet::new(),
        }
    }

    /// Returns the entries of the scratch directory. If an admin has linked or mounted another disk
    /// there, it may hold unrelated files, so only entries with an engine's prefix are returned.
    pub(super) fn scratch_entries(group: &GroupName) -> Vec<PathBuf> {
        let scratch = Self::scratch_dir(group);
        let mount_of = |path: &Path| baton_files::mount::id(&std::fs::File::open(path).ok()?).ok();
        let is_dedicated =
            !scratch.is_symlink() && mount_of(&scratch) == mount_of(Path::new(DIRECTORY));
        let entries = scratch.read_dir().into_iter().flatten().flatten();
        let is_from_engine = |entry: &std::fs::DirEntry| {
            ["buildah", "container_images_", "libpod_builder"]
                .iter()
                .any(|prefix| entry.file_name().to_string_lossy().starts_with(prefix))
        };
        entries
            .filter(|entry| is_dedicated || is_from_engine(entry))
            .map(|entry| entry.path())
            .collect()
    }

    /// Prepares for a build, and removes what an interrupted build has left. A clean build also
    /// gets empty cache mounts.
    pub(super) async fn open(
        engine: ContainerEngine,
        group: &GroupName,
        is_clean: bool,
    ) -> Result<Self, CommandError> {
        let mut layers = Self::new(engine, group);
        let scratch = layers.scratch();
        let create_result = FileAccess::Private
            .ensure_directory(DIRECTORY)
            .and_then(|()| FileAccess::Private.ensure_directory(&scratch));
        create_result
            .map_err(|error| CommandError::error(format!("{}: {error}", scratch.display())))?;
        for entry in Self::scratch_entries(group) {
            // podman keeps the directories of `RUN --mount=type=cache` there.
            let is_cache = entry
                .file_name()
                .is_some_and(|name| name.as_encoded_bytes().starts_with(b"buildah-cache"));
            if is_clean || !is_cache {
                let _ = baton_files::remove::tree(entry);
            }
        }
        if engine == ContainerEngine::Podman {
            layers.remove_working_containers().await.map_err(CommandError::error)?;
        }
        if !is_clean {
            let stored = std::fs::read(Self::generation_file(group)).unwrap_or_default();
            match blake3::Hash::from_hex(stored) {
                Ok(generation) => layers.generation = generation,
                Err(_) => layers.store_generation()?,
            }
        }
        Ok(layers)
    }

    pub(super) fn generation(&self) -> String {
        format!("{:.16}", self.generation.to_hex().as_str())
    }

    /// Lets later builds use the layers of this build, and none from an earlier generation.
    pub(super) fn store_generation(&self) -> Result<(), CommandError> {
        let file = Self::generation_file(&self.group);
        replace_private(&file, &self.generation.to_string())
            .map_err(|error| CommandError::error(format!("{}: {error}", file.display())))
    }

    fn generation_file(group: &GroupName) -> PathBuf {
        PathBuf::from(DIRECTORY).join(format!("{group}@generation"))
    }

    /// Returns the directory for the engine's temporary files.
    pub(super) fn scratch(&self) -> PathBuf {
        Self::scratch_dir(&self.group)
    }

    pub(super) fn scratch_dir(group: &GroupName) -> PathBuf {
        PathBuf::from(DIRECTORY).join(group.as_str())
    }

    /// Returns the Dockerfile instruction that ties the layers of a stage to this group.
    pub(super) fn first_instruction(&self) -> String {
        match self.engine {
            ContainerEngine::Docker => format!("ARG BATON_CACHE={}", self.generation()),
            ContainerEngine::Podman => format!("LABEL {}", self.label()),
        }
    }

    fn label(&self) -> String {
        format!("baton.build={}", self.group)
    }

    /// Records the layer id in a line of the build's output, if there is one.
    pub(super) fn record_line(&mut self, line: &str) {
        // podman prints an id in full, or shortened to its first digits.
        let is_layer_id = |word: &&str| {
            (11..=64).contains(&word.len()) && word.bytes().all(|it| it.is_ascii_hexdigit())
        };
        if self.used_layer_ids.len() < REMOVE_BATCH_MAX {
            self.used_layer_ids.extend(
                line.rsplit_once("--> ").map(|(_, it)| it).filter(is_layer_id).map(str::to_owned),
            );
        }
    }

    /// Removes the `tag` from the image. If the build has succeeded, also removes the layers that
    /// are no longer used.
    pub(super) async fn close(&self, tag: &str, succeeded: bool) -> Result<(), String> {
        // These fail if the build has made no image. `rmi` would also remove podman's cache.
        let _ = match self.engine {
            ContainerEngine::Docker => self.engine.query(&["rmi", "--no-prune", tag]).await,
            ContainerEngine::Podman => {
                self.engine.query(&["untag", tag, &format!("localhost/{tag}")]).await
            }
        };
        match self.engine {
            ContainerEngine::Docker => self.prune_cache(succeeded).await,
            ContainerEngine::Podman if succeeded => self.prune_images().await,
            ContainerEngine::Podman => Ok(()),
        }
    }

    /// Removes all layers that only this group's builds have made.
    pub(super) async fn remove_all(
        engine: ContainerEngine,
        group: &GroupName,
    ) -> Result<(), String> {
        let layers = Self::new(engine, group);
        if engine == ContainerEngine::Podman {
            return layers.prune_images().await;
        }
        let stored_entries = std::fs::read(Self::list_file(group))
            .ok()
            .and_then(|list| serde_json::from_slice(&list).ok());
        let tracked_entries: BTreeMap<String, TrackedEntry> = stored_entries.unwrap_or_default();
        for ids in Vec::from_iter(tracked_entries.into_keys()).chunks(REMOVE_BATCH_MAX) {
            engine
                .query(&[
                    "builder",
                    "prune",
                    "--all",
                    "--force",
                    &format!("--filter=id={}", ids.join("|")),
                ])
                .await?;
        }
        Ok(())
    }

    fn list_file(group: &GroupName) -> PathBuf {
        PathBuf::from(DIRECTORY).join(format!("{group}@docker.json"))
    }

    /// Returns the paths of a group's entry list, generation file and scratch directory.
    pub(super) fn paths(group: &GroupName) -> [PathBuf; 3] {
        [Self::list_file(group), Self::generation_file(group), Self::scratch_dir(group)]
    }

    async fn list<T: DeserializeOwned>(&self, args: &[&str]) -> Result<Vec<T>, String> {
        let parsed_output = serde_json::from_str::<Option<_>>(&self.engine.query(args).await?);
        parsed_output
            .map(Option::unwrap_or_default)
            .map_err(|error| format!("{} {}: {error}", self.engine, args.join(" ")))
    }

    async fn images(&self) -> Result<Vec<PodmanImage>, String> {
        let filter = format!("--filter=label={}", self.label());
        self.list(&["images", "--all", "--sort=created", "--format=json", &filter]).await
    }

    async fn remove_working_containers(&self) -> Result<(), String> {
        let images = self.images().await?;
        let container_list = self
            .engine
            .query(&[
                "ps",
                "--all",
                "--external",
                "--no-trunc",
                "--format={{.ID}} {{.ImageID}} {{.State}}",
            ])
            .await?;
        for line in container_list.lines() {
            if let [id, image, "storage" | "Storage"] = Vec::from_iter(line.split(' '))[..]
                && images.iter().any(|candidate| {
                    candidate.names.is_none()
                        && candidate.id.starts_with(image.trim_start_matches("sha256:"))
                })
            {
                // If this fails, the container only keeps its layer from being removed.
                let _ = self.engine.query(&["rm", "--force", id]).await;
            }
        }
        Ok(())
    }

    async fn prune_images(&self) -> Result<(), String> {
        let images = self.images().await?;
        let is_used = |image: &PodmanImage| {
            self.used_layer_ids.iter().any(|id_prefix| image.id.starts_with(id_prefix))
        };
        let unused_images = images
            .iter()
            .filter(|image| image.names.as_ref().is_none_or(Vec::is_empty) && !is_used(image));
        let args = Vec::from_iter(
            ["rmi"]
                .into_iter()
                .chain(unused_images.map(|it| it.id.as_str()).take(REMOVE_BATCH_MAX)),
        );
        if args.len() > 1 {
            // This fails for layers that a release uses, but still removes the others.
            let _ = self.engine.query(&args).await;
        }
        Ok(())
    }

    async fn prune_cache(&self, succeeded: bool) -> Result<(), String> {
        let file = Self::list_file(&self.group);
        let stored_entries =
            std::fs::read(&file).ok().and_then(|it| serde_json::from_slice(&it).ok());
        let entries =
            self.list(&["system", "df", "--verbose", "--format={{json .BuildCache}}"]).await?;
        let tracked_entries =
            age_entries(&stored_entries.unwrap_or_default(), entries, self.started_at, succeeded);
        let text = serde_json::to_string(&tracked_entries).map_err(|it| it.to_string())?;
        replace_private(&file, &text).map_err(|it| format!("{}: {it}", file.display()))?;
        let idle_entries =
            tracked_entries.iter().filter(|(_, it)| it.idle_builds >= IDLE_BUILDS_MAX);
        let idle_ids =
            Vec::from_iter(idle_entries.map(|(id, _)| id.as_str()).take(REMOVE_BATCH_MAX));
        if idle_ids.is_empty() {
            return Ok(());
        }
        let filter = format!("--filter=id={}", idle_ids.join("|"));
        self.engine.query(&["builder", "prune", "--all", "--force", &filter]).await.map(drop)
    }
}

/// Returns the updated list of tracked entries, after a build that started at `started_at`.
fn age_entries(
    previous_entries: &BTreeMap<String, TrackedEntry>,
    entries: Vec<DockerCacheEntry>,
    started_at: Timestamp,
    succeeded: bool,
) -> BTreeMap<String, TrackedEntry> {
    let is_new = |created_at: &str| {
        let (time, _zone) = created_at.rsplit_once(' ').unwrap_or_default();
        Timestamp::strptime("%Y-%m-%d %H:%M:%S%.f %z", time).is_ok_and(|it| it >= started_at)
    };
    // The ids become a pattern, and an empty one would match everything.
    let is_safe_id = |id: &str| !id.is_empty() && id.bytes().all(|it| it.is_ascii_alphanumeric());
    let tracked =
        entries.into_iter().filter_map(|DockerCacheEntry { id, created_at, last_used_at }| {
            // A star marks an entry that is in use.
            let id = Some(id.trim_end_matches('*').to_owned()).filter(|it| is_safe_id(it))?;
            let idle_builds = match previous_entries.get(&id) {
                Some(previous) if previous.last_used_at == last_used_at => {
                    previous.idle_builds.saturating_add(succeeded.into())
                }
                Some(_) => 0,
                None => is_new(&created_at).then_some(0)?,
            };
            Some((id, TrackedEntry { last_used_at, idle_builds }))
        });
    tracked.collect_map()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_entries_of_the_group_age_and_a_use_resets_their_age() {
        let entries = |used: &str| {
            let entry = |id: &str, created_at: &str, used: &str| DockerCacheEntry {
                id: id.into(),
                created_at: created_at.into(),
                last_used_at: used.into(),
            };
            let (before, during) =
                ("2030-01-01 12:59:59 +0100 CET", "2030-01-01 12:00:00.25 +0000 UTC");
            vec![
                entry("foreign", before, used),
                entry("idle", during, ""),
                entry("used", during, used),
            ]
        };
        let after = |known, used, succeeded| {
            age_entries(&known, entries(used), "2030-01-01T12:00:00Z".parse().unwrap(), succeeded)
        };
        let known = after(after(after(BTreeMap::new(), "1", true), "2", true), "2", false);
        assert_eq!(
            Vec::from_iter(known.iter().map(|(id, it)| (id.as_str(), it.idle_builds))),
            [("idle", 1), ("used", 0)]
        );
    }
}
