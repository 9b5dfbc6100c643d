//! User data of a group on this server, such as uploads and databases: moves it into container
//! volumes, and lists where it is stored.

use std::path::{Path, PathBuf};

use baton_base::id::GroupName;
use baton_base::slot::Slot;

use super::container::stray::GroupContainers;
use super::container::{VolumeUser, rescue, volumes};
use super::directory::{GroupDirectory, persist};
use super::home;
use super::launch::{Launch, Launcher};
use super::supervisor::blocking;
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_api::text::list_paths;
use baton_host::config::{Config, ContainerConfig, GroupConfig};

impl Launcher {
    /// Creates the volumes of a release, if it is an image. Returns the paths whose volumes must
    /// not be used yet.
    pub(crate) async fn provision_volumes(
        &self,
        launch: &Launch,
        user: VolumeUser,
    ) -> Result<Vec<PathBuf>, String> {
        let Some(container) = &launch.container else { return Ok(Vec::new()) };
        let setup =
            container.ensure_volumes(&Slot::BOTH.map(|it| self.container_name(it)), user).await?;
        for volume in setup.filled_volumes {
            self.notes.add(format!(
                "the data at {} is now in the volume {}",
                volume.path.display(),
                volume.name
            ));
        }
        for volume in setup.stale_volumes {
            self.notes.add(format!(
                "the volume {} has data from an earlier release, and hides what the last container had at {}",
                volume.name,
                volume.path.display()
            ));
        }
        Ok(setup.unmigrated_paths)
    }

    /// Returns the error for a task whose data at `unmigrated_paths` is still inside the running
    /// container.
    pub(crate) fn task_blocked_message(&self, unmigrated_paths: &[PathBuf]) -> String {
        // A restart keeps only the volumes of the release in service, and would delete the other
        // paths.
        let current_container = self
            .store
            .current(self.group.as_str())
            .ok()
            .flatten()
            .and_then(|it| self.load(it).ok()?.container);
        let restart_keeps_data = current_container.is_some_and(|container| {
            unmigrated_paths
                .iter()
                .all(|path| container.volumes.kept.iter().any(|it| it.path == *path))
        });
        let remedy = match restart_keeps_data {
            true => format!(
                "First: {}, and {}",
                suggest(Fix::abort(&self.group)),
                suggest(Fix::restart(&self.group))
            ),
            false => "First deploy this image once without its tasks. Do not restart the old one, which loses that data".to_owned(),
        };
        format!(
            "the data at {} is still in the running container, and only a start moves it into its volume. {remedy}. Then deploy again",
            list_paths(unmigrated_paths)
        )
    }

    /// Adds a warning if `persist` hides files that this release has changed.
    async fn warn_of_hidden_changes(&self, launch: &Launch) {
        if self.config.unit.persist.is_empty() {
            return;
        }
        let (launcher, launch) = (self.clone(), launch.clone());
        let comparison = blocking(move || {
            let Self { store, group, config, .. } = &launcher;
            let current = store.current(group.as_str()).map_err(|error| error.to_string())?;
            let Some(old_release) = current.filter(|old| *old != launch.release) else {
                return Ok(None);
            };
            let manifest = |release| store.manifest(release).map_err(|error| error.to_string());
            let hidden_files = persist::hidden_changes(
                &config.unit,
                [&*manifest(old_release)?, &*manifest(launch.release)?],
                &launch.tree,
            );
            Ok((!hidden_files.is_empty()).then(|| {
                format!(
                    "`persist` hides files that this release has changed: {}. The service sees the old ones. {}",
                    list_paths(&hidden_files),
                    persist::unhide_hint(group, config, &hidden_files)
                )
            }))
        });
        match comparison.await {
            Ok(note) => note.into_iter().for_each(|note| self.notes.add(note)),
            Err(error) => self
                .notes
                .add(format!("`persist` may hide files that this release has changed: {error}")),
        }
    }

    /// Adds warnings about files that the volumes or `persist` will hide or lose. Must be called
    /// before the group's link points at the release.
    pub(crate) async fn warn_of_data_risks(&self, launch: &Launch) {
        let Some(container) = launch.container.clone() else {
            return self.warn_of_hidden_changes(launch).await;
        };
        if !container.volumes.unsupported.is_empty() {
            self.notes.add(format!(
                "each start loses {}, because a container keeps only directories. A name with an ending counts as a file, unless the image \
                 has such a directory, and none may have a colon",
                list_paths(&container.volumes.unsupported)
            ));
        }
        let (launcher, launch) = (self.clone(), launch.clone());
        let comparison = blocking(move || {
            let current =
                launcher.store.current(launcher.group.as_str()).map_err(|it| it.to_string())?;
            let old_launch = current
                .filter(|it| *it != launch.release)
                .map(|it| launcher.load(it))
                .transpose()?;
            let Some(Launch { container: Some(old_container), tree, .. }) = old_launch else {
                return Ok(Vec::new());
            };
            Ok(container.volumes.upgrade_warnings(&old_container.volumes, (&tree, &launch.tree)))
        });
        match comparison.await {
            Ok(notes) => notes.into_iter().for_each(|note| self.notes.add(note)),
            Err(error) => self.notes.add(format!(
                "the volumes cannot be compared with those of the release before: {error}"
            )),
        }
    }
}

/// Describes each location on this server that holds user data.
pub async fn locations(config: &Config) -> Vec<String> {
    let mut descriptions = Vec::new();
    for (group, settings) in &config.groups {
        descriptions.extend(
            group_locations(group, settings)
                .await
                .iter()
                .map(|location| format!("{location} ({group})")),
        );
    }
    descriptions
}

/// Like [`locations`], for one group.
pub async fn group_locations(group: &GroupName, settings: &GroupConfig) -> Vec<String> {
    let directory = GroupDirectory::new(&settings.unit.directory, &settings.unit.persist);
    let (name, group_config) = (group.clone(), settings.clone());
    let paths_outside_persist =
        blocking(move || Ok(outside_persist(&name, &group_config))).await.unwrap_or_default();
    let persisted_paths = settings
        .unit
        .persist
        .iter()
        .filter_map(|path| directory.local_files().join(path).canonicalize().ok());
    let mut descriptions = Vec::from_iter(
        persisted_paths
            .filter(|it| holds_data(it))
            .chain(paths_outside_persist)
            .map(|path| path.display().to_string()),
    );
    descriptions.extend(locations_in_containers(settings).await);
    if let Some(container) = &settings.container {
        descriptions.extend(locations_in_volumes(group, container).await);
    }
    descriptions
}

/// Returns the data in the service's home directory, and the rescued copies of its containers'
/// data. Does blocking I/O.
pub(crate) fn outside_persist(group: &GroupName, config: &GroupConfig) -> Vec<PathBuf> {
    let rescue_dir = Some(rescue::directory(group)).filter(|directory| holds_data(directory));
    home::data_paths(group, config).into_iter().chain(rescue_dir).collect()
}

async fn locations_in_containers(config: &GroupConfig) -> Vec<String> {
    let lookup = async {
        let Some(containers) = GroupContainers::list(config).await? else { return Ok(Vec::new()) };
        let files = containers.stray_files(&[], &[]).await?.into_iter();
        Ok(files
            .map(|file| format!("{} in a container", file.path.display()))
            .chain(containers.unsaved.iter().map(|name| format!("the stopped container {name}")))
            .collect())
    };
    lookup.await.unwrap_or_else(|reason: String| {
        vec![format!("the containers, which cannot be read: {reason}")]
    })
}

/// Returns whether a volume that baton has created for a group holds files. Returns `true` if the
/// engine does not respond.
pub async fn volumes_have_data(group: &GroupName, config: &GroupConfig) -> bool {
    let Some(container) = &config.container else { return false };
    let listing =
        container.engine.query(&["volume", "ls", "--format={{.Name}} {{.Mountpoint}}"]).await;
    let Ok(listing) = listing else { return true };
    let mut volume_entries = listing.lines().filter_map(|line| line.split_once(' '));
    volume_entries.any(|(name, location)| {
        name.starts_with(&volumes::name_prefix(group))
            && super::shared_storage::has_user_data(Path::new(location))
    })
}

async fn locations_in_volumes(group: &GroupName, config: &ContainerConfig) -> Vec<String> {
    let engine = config.engine;
    let sources =
        Vec::from_iter(config.volumes.iter().filter_map(|it| Some(it.split_once(':')?.0)));
    let directories = sources
        .iter()
        .filter(|source| source.starts_with('/') && holds_data(Path::new(source)))
        .map(|it| (*it).to_owned());
    let Ok(listing) = engine.query(&["volume", "ls", "--format={{.Name}} {{.Mountpoint}}"]).await
    else {
        return directories
            .chain([format!("the volumes of {engine}, which does not answer")])
            .collect();
    };
    let is_group_volume =
        |name: &str| name.starts_with(&volumes::name_prefix(group)) || sources.contains(&name);
    let group_volumes = listing
        .lines()
        .filter_map(|it| it.split_once(' '))
        .filter(|(name, location)| is_group_volume(name) && holds_data(Path::new(location)));
    directories
        .chain(group_volumes.map(|(name, _)| format!("the volume {name} of {engine}")))
        .collect()
}

fn holds_data(path: &Path) -> bool {
    path.read_dir()
        .map_or_else(|_| path.metadata().is_ok_and(|it| it.len() > 0), |mut it| it.next().is_some())
}
