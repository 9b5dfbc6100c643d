//! User data of a group on this server, such as uploads and databases: moves it into container
//! volumes, and lists where it is stored.

use std::path::{Path, PathBuf};

use baton_base::id::GroupName;
use baton_rollout::slot::Slot;

use super::container::stray::GroupContainers;
use super::container::{VolumeUser, rescue, volumes};
use super::directory::{GroupDirectory, persist};
use super::home;
use super::launch::{Launch, Launcher};
use super::supervisor::blocking;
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
        let provided =
            container.ensure_volumes(&Slot::BOTH.map(|it| self.container_name(it)), user).await?;
        for volume in provided.filled {
            self.notes.add(format!(
                "the data at {} is now in the volume {}",
                volume.path.display(),
                volume.name
            ));
        }
        for volume in provided.stale {
            self.notes.add(format!(
                "the volume {} has data from an earlier release, and hides what the last container had at {}",
                volume.name,
                volume.path.display()
            ));
        }
        Ok(provided.waiting)
    }

    /// Returns the error for a task whose data, at the `waiting` paths, is still inside the running
    /// container.
    pub(crate) fn task_blocked_message(&self, waiting: &[PathBuf]) -> String {
        // A restart keeps only the volumes of the release in service, and would delete the other
        // paths.
        let current = self
            .store
            .current(self.group.as_str())
            .ok()
            .flatten()
            .and_then(|it| self.load(it).ok()?.container);
        let restart_keeps = current.is_some_and(|container| {
            waiting.iter().all(|path| container.volumes.kept.iter().any(|it| it.path == *path))
        });
        let remedy = match restart_keeps {
            true => format!("First: baton rollout abort -g {0}, and baton restart -g {0}", self.group),
            false => "First deploy this image once without its tasks. Do not restart the old one, which loses that data".to_owned(),
        };
        format!(
            "the data at {} is still in the running container, and only a start moves it into its volume. {remedy}. Then deploy again",
            list_paths(waiting)
        )
    }

    /// Adds a warning if `persist` hides files that this release has changed.
    async fn warn_of_hidden_changes(&self, launch: &Launch) {
        if self.config.unit.persist.is_empty() {
            return;
        }
        let (launcher, launch) = (self.clone(), launch.clone());
        let compared = blocking(move || {
            let Self { store, group, config, .. } = &launcher;
            let current = store.current(group.as_str()).map_err(|error| error.to_string())?;
            let Some(old) = current.filter(|old| *old != launch.release) else { return Ok(None) };
            let manifest = |release| store.manifest(release).map_err(|error| error.to_string());
            let hidden = persist::hidden_changes(
                &config.unit,
                [&*manifest(old)?, &*manifest(launch.release)?],
                &launch.tree,
            );
            Ok((!hidden.is_empty()).then(|| {
                format!(
                    "`persist` hides files that this release has changed: {}. The service sees the old ones. {}",
                    list_paths(&hidden),
                    persist::unhide_hint(group, config, &hidden)
                )
            }))
        });
        match compared.await {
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
        let compared = blocking(move || {
            let current =
                launcher.store.current(launcher.group.as_str()).map_err(|it| it.to_string())?;
            let old = current
                .filter(|it| *it != launch.release)
                .map(|it| launcher.load(it))
                .transpose()?;
            let Some(Launch { container: Some(before), tree, .. }) = old else {
                return Ok(Vec::new());
            };
            Ok(container.volumes.upgrade_warnings(&before.volumes, (&tree, &launch.tree)))
        });
        match compared.await {
            Ok(notes) => notes.into_iter().for_each(|note| self.notes.add(note)),
            Err(error) => self.notes.add(format!(
                "the volumes cannot be compared with those of the release before: {error}"
            )),
        }
    }
}

/// Describes each location on this server that holds user data.
pub async fn locations(config: &Config) -> Vec<String> {
    let mut found = Vec::new();
    for (group, settings) in &config.groups {
        found.extend(
            group_locations(group, settings)
                .await
                .iter()
                .map(|location| format!("{location} ({group})")),
        );
    }
    found
}

/// Like [`locations`], for one group.
pub async fn group_locations(group: &GroupName, settings: &GroupConfig) -> Vec<String> {
    let directory = GroupDirectory::new(&settings.unit.directory, &settings.unit.persist);
    let (name, own) = (group.clone(), settings.clone());
    let others = blocking(move || Ok(outside_persist(&name, &own))).await.unwrap_or_default();
    let kept = settings
        .unit
        .persist
        .iter()
        .filter_map(|path| directory.local_files().join(path).canonicalize().ok());
    let mut found = Vec::from_iter(
        kept.filter(|it| holds_data(it)).chain(others).map(|path| path.display().to_string()),
    );
    found.extend(in_containers(settings).await);
    if let Some(container) = &settings.container {
        found.extend(in_volumes(group, container).await);
    }
    found
}

/// Returns the data in the service's home directory, and the rescued copies of its containers'
/// databases. Blocks.
pub(crate) fn outside_persist(group: &GroupName, config: &GroupConfig) -> Vec<PathBuf> {
    let rescued = Some(rescue::directory(group)).filter(|directory| holds_data(directory));
    home::data_paths(group, config).into_iter().chain(rescued).collect()
}

async fn in_containers(config: &GroupConfig) -> Vec<String> {
    let found = async {
        let Some(containers) = GroupContainers::list(config).await? else { return Ok(Vec::new()) };
        let databases = containers.databases(&[], &[]).await?.into_iter();
        let databases =
            databases.map(|database| format!("{} in a container", database.path.display()));
        Ok(databases
            .chain(containers.unsaved.iter().map(|name| format!("the stopped container {name}")))
            .collect())
    };
    found.await.unwrap_or_else(|reason: String| {
        vec![format!("the containers, which cannot be read: {reason}")]
    })
}

/// Returns whether a volume that baton has created for a group holds files. Returns `true` if the
/// engine does not respond.
pub async fn volumes_have_data(group: &GroupName, config: &GroupConfig) -> bool {
    let Some(container) = &config.container else { return false };
    let listed =
        container.engine.query(&["volume", "ls", "--format={{.Name}} {{.Mountpoint}}"]).await;
    let Ok(listed) = listed else { return true };
    let mut all = listed.lines().filter_map(|line| line.split_once(' '));
    all.any(|(name, location)| {
        name.starts_with(&volumes::name_prefix(group))
            && super::shared_storage::has_user_data(Path::new(location))
    })
}

async fn in_volumes(group: &GroupName, config: &ContainerConfig) -> Vec<String> {
    let engine = config.engine;
    let sources =
        Vec::from_iter(config.volumes.iter().filter_map(|it| Some(it.split_once(':')?.0)));
    let directories = sources
        .iter()
        .filter(|source| source.starts_with('/') && holds_data(Path::new(source)))
        .map(|it| (*it).to_owned());
    let Ok(listed) = engine.query(&["volume", "ls", "--format={{.Name}} {{.Mountpoint}}"]).await
    else {
        return directories
            .chain([format!("the volumes of {engine}, which does not answer")])
            .collect();
    };
    let is_own =
        |name: &str| name.starts_with(&volumes::name_prefix(group)) || sources.contains(&name);
    let own = listed
        .lines()
        .filter_map(|it| it.split_once(' '))
        .filter(|(name, location)| is_own(name) && holds_data(Path::new(location)));
    directories.chain(own.map(|(name, _)| format!("the volume {name} of {engine}"))).collect()
}

fn holds_data(path: &Path) -> bool {
    path.read_dir()
        .map_or_else(|_| path.metadata().is_ok_and(|it| it.len() > 0), |mut it| it.next().is_some())
}
