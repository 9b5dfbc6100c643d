//! Finds stray databases: SQLite files that a group's containers keep outside their volumes, and
//! that the next release would lose.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use baton_rollout::cluster::settings::definition::{GroupKind, ServiceLayout};
use baton_rollout::slot::Slot;
use serde::{Deserialize, Serialize};

use super::inspection::{Change, ContainerInfo, container_names, inspect};
use super::layer::{WritableLayer, files_below, open_root};
use super::rescue::UNSAVED_SUFFIX;
use super::volumes;
use crate::supervisor::blocking;
use baton_files::engine::ContainerEngine;
use baton_host::config::GroupConfig;

/// Limit on the databases reported per container.
const DATABASES_MAX: usize = 200;

/// Database in the writable layer of a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StrayDatabase {
    /// Full path in the container.
    pub path: PathBuf,
    /// Whether `persist` covers its directory, so that the next start moves it into a volume.
    pub is_in_persist: bool,
    /// Whether it is in the service's container, not a worker's. A new volume is never filled from
    /// a worker.
    #[serde(rename = "is_of_service")]
    pub is_in_service_container: bool,
    /// Directory of the database as `persist` would name it; `None` if a volume there would hide
    /// files of the image.
    directory: Option<String>,
}

impl StrayDatabase {
    /// Returns the value of `--persist` that keeps the database, if a group of this kind accepts
    /// one.
    pub fn persist_argument(&self, kind: Option<GroupKind>) -> Option<&str> {
        self.directory.as_deref().filter(|directory| {
            let layout = ServiceLayout {
                persist: [(*directory).to_owned()].into(),
                kind,
                ..ServiceLayout::default()
            };
            layout.check().is_ok()
                && !directory.contains(',')
                && !volumes::looks_like_file(directory.as_ref())
        })
    }
}

/// Failure to inspect a group's containers.
#[derive(Debug, Serialize, Deserialize)]
pub struct InspectionError {
    /// Error of the engine or the system.
    #[serde(rename = "why")]
    pub reason: String,
    /// Stopped container that was kept because its databases could not be copied. Only one can be
    /// kept.
    #[serde(rename = "unsaved")]
    pub unsaved_container: Option<String>,
}

impl From<String> for InspectionError {
    fn from(reason: String) -> Self {
        Self { reason, unsaved_container: None }
    }
}

/// Containers that a group has on this server.
pub(crate) struct GroupContainers {
    engine: ContainerEngine,
    /// Name of each container, and whether it runs the service (as opposed to a worker).
    in_use: Vec<(String, bool)>,
    /// Stopped containers whose databases could not be copied.
    pub(crate) unsaved: Vec<String>,
}

impl GroupContainers {
    /// Lists the group's containers. Returns `None` if the group does not use containers.
    pub(crate) async fn list(config: &GroupConfig) -> Result<Option<Self>, String> {
        let Some(container) = &config.container else { return Ok(None) };
        let slot_container_names = Slot::BOTH.map(|slot| config.slot_unit(slot).container_name());
        let worker_prefix = config.unit.worker_prefix().replace(':', "__");
        let mut containers =
            Self { engine: container.engine, in_use: Vec::new(), unsaved: Vec::new() };
        for name in container_names(container.engine).await? {
            let base_name = name.strip_suffix(UNSAVED_SUFFIX).unwrap_or(&name);
            let is_service_container =
                slot_container_names.iter().chain(&container.name).any(|slot| slot == base_name);
            match is_service_container || base_name.starts_with(&worker_prefix) {
                true if base_name == name => containers.in_use.push((name, is_service_container)),
                true => containers.unsaved.push(name),
                false => {}
            }
        }
        Ok(Some(containers))
    }

    /// Searches every readable container for stray databases.
    pub(crate) async fn databases(
        &self,
        persist: &[PathBuf],
        disposable_paths: &[PathBuf],
    ) -> Result<Vec<StrayDatabase>, String> {
        let mut databases = Vec::new();
        for (name, is_service_container) in &self.in_use {
            let Some(container) = inspect(self.engine, std::slice::from_ref(name)).await?.pop()
            else {
                continue;
            };
            let Some(layer) = WritableLayer::for_container(self.engine, &container).await? else {
                continue;
            };
            let mut paths =
                blocking(move || layer.databases().map_err(|error| error.to_string())).await?;
            // Applications rebuild their caches, and a browser keeps dozens of databases there.
            paths.retain(|path| path.iter().all(|part| part != ".cache"));
            paths.retain(|path| {
                !disposable_paths.iter().any(|disposable_path| path.starts_with(disposable_path))
            });
            // Sort databases that `persist` covers last, so that they push no endangered one past
            // the limit.
            let working_dir = container.working_directory();
            paths.sort_by_key(|path| {
                persist.iter().any(|persisted| path.starts_with(working_dir.join(persisted)))
            });
            if paths.is_empty() {
                continue;
            }
            let (changes, persist, is_service_container) =
                (container.changes(self.engine).await?, persist.to_vec(), *is_service_container);
            let describe = move |path: PathBuf| {
                let (working_dir, parent) =
                    (container.working_directory(), path.with_file_name(""));
                let covers_parent = |persisted: &PathBuf| {
                    parent.starts_with(working_dir.join(persisted))
                        && !volumes::looks_like_file(persisted)
                };
                let persist_path = parent
                    .strip_prefix(&working_dir)
                    .ok()
                    .filter(|relative_path| *relative_path != Path::new(""))
                    .unwrap_or(&parent);
                StrayDatabase {
                    is_in_persist: is_service_container && persist.iter().any(covers_parent),
                    is_in_service_container: is_service_container,
                    directory: (is_service_container
                        && has_only_data(&container, &changes, &parent))
                    .then(|| PathBuf::from_iter(persist_path).display().to_string()),
                    path,
                }
            };
            databases.extend(
                blocking(move || {
                    Ok(Vec::from_iter(paths.into_iter().take(DATABASES_MAX).map(describe)))
                })
                .await?,
            );
        }
        Ok(databases)
    }
}

/// Returns the databases that the containers of a group have outside their volumes and outside
/// `disposable_paths`.
///
/// # Errors
/// The engine does not answer, or a container cannot be read.
pub async fn databases(
    config: &GroupConfig,
    disposable_paths: &[PathBuf],
) -> Result<Vec<StrayDatabase>, InspectionError> {
    let Some(containers) = GroupContainers::list(config).await? else { return Ok(Vec::new()) };
    let result = containers.databases(&config.mesh_persist_paths, disposable_paths).await;
    result.map_err(|reason| InspectionError {
        reason,
        unsaved_container: containers.unsaved.first().cloned(),
    })
}

/// Returns whether the container created every file in `directory`, so that none comes from the
/// image. Does blocking I/O.
fn has_only_data(
    container: &ContainerInfo,
    changes: &BTreeMap<PathBuf, Change>,
    directory: &Path,
) -> bool {
    let is_added = |path: &Path| changes.get(path) == Some(&Change::Added);
    let files = || files_below(&open_root(container)?, directory).ok();
    !["/", "/tmp"].map(Path::new).contains(&directory)
        && (is_added(directory)
            || files().is_some_and(|files| files.iter().all(|file| is_added(file))))
}
