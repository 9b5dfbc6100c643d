//! Finds stray data: files that a group's containers keep outside their volumes, and that the next
//! release would lose.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use baton_base::slot::Slot;
use baton_document::kind::GroupKind;
use baton_document::stored::StoredDocument;
use serde::{Deserialize, Serialize};

use super::inspection::{Change, ContainerInfo, container_names, inspect};
pub use super::layer::DataKind;
use super::layer::{WritableLayer, files_below, open_root};
use super::rescue::UNSAVED_SUFFIX;
use super::volumes;
use super::written_data::DataFilter;
use crate::supervisor::blocking;
use baton_files::engine::ContainerEngine;
use baton_host::config::GroupConfig;

/// Limit on the files reported per container.
const FILES_MAX: usize = 200;

/// Database, or one file of a directory with data, in the writable layer of a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StrayFile {
    /// Full path in the container.
    pub path: PathBuf,
    #[serde(default)]
    pub kind: DataKind,
    /// Full path that has the data of this file's kind, and no file of the image.
    pub data_path: Option<PathBuf>,
    /// Whether `persist` covers its directory, so that the next start moves it into a volume.
    pub is_in_persist: bool,
    /// Whether it is in the service's container, not a worker's. A new volume is never filled from
    /// a worker.
    #[serde(rename = "is_of_service")]
    pub is_in_service_container: bool,
    /// Directory of the file as `persist` would name it; `None` if a volume there would hide
    /// files of the image.
    directory: Option<String>,
}

impl StrayFile {
    /// Returns the value of `--persist` that keeps the file, if a group of this kind accepts
    /// one.
    pub fn persist_argument(&self, kind: Option<GroupKind>) -> Option<&str> {
        self.directory.as_deref().filter(|directory| {
            let mut document = StoredDocument::default();
            (document.keys.persist, document.keys.kind) = ([(*directory).to_owned()].into(), kind);
            document.check_layout().is_ok()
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
    /// Stopped container that was kept because its data could not be copied. Only one can be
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
    /// Stopped containers whose data could not be copied.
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

    /// Searches every readable container for stray data.
    pub(crate) async fn stray_files(
        &self,
        persist: &[PathBuf],
        disposable_paths: &[PathBuf],
    ) -> Result<Vec<StrayFile>, String> {
        let mut stray_files = Vec::new();
        for (name, is_service_container) in &self.in_use {
            let Some(container) = inspect(self.engine, std::slice::from_ref(name)).await?.pop()
            else {
                continue;
            };
            let Some(layer) = WritableLayer::for_container(self.engine, &container).await? else {
                continue;
            };
            let filter = DataFilter::for_container(name, &container);
            let mut files =
                blocking(move || layer.data(filter).map_err(|error| error.to_string())).await?;
            // Applications rebuild their caches, and a browser keeps dozens of databases there.
            files.retain(|(path, _)| {
                path.iter().all(|part| part != ".cache")
                    && !disposable_paths.iter().any(|disposable| path.starts_with(disposable))
            });
            if files.is_empty() {
                continue;
            }
            let (changes, persist) = (container.changes(self.engine).await?, persist.to_vec());
            let is_service_container = *is_service_container;
            let describe = move || {
                let persist = if is_service_container { persist.as_slice() } else { &[] };
                Ok(describe_files(&container, &changes, (persist, is_service_container), files))
            };
            stray_files.extend(blocking(describe).await?);
        }
        Ok(stray_files)
    }
}

/// Describes each database, and one file of each directory with other data. Does blocking I/O.
fn describe_files(
    container: &ContainerInfo,
    changes: &BTreeMap<PathBuf, Change>,
    (persist, is_in_service_container): (&[PathBuf], bool),
    mut files: Vec<(PathBuf, DataKind)>,
) -> Vec<StrayFile> {
    let working_dir = container.working_directory();
    let is_in_persist = |path: &Path| {
        persist.iter().any(|kept| {
            path.with_file_name("").starts_with(working_dir.join(kept))
                && !volumes::looks_like_file(kept)
        })
    };
    // Files that `persist` covers come last, so that they push no endangered one past the limit.
    files.sort_by_cached_key(|(path, kind)| (is_in_persist(path), *kind, path.clone()));
    let (mut described, mut verdicts) = (Vec::<StrayFile>::new(), BTreeMap::new());
    for (path, kind) in files {
        let is_covered = |other: &StrayFile| {
            other.kind == DataKind::File
                && other.is_in_persist == is_in_persist(&path)
                && other.data_path.as_ref().is_some_and(|data_path| path.starts_with(data_path))
        };
        if described.len() == FILES_MAX {
            break;
        } else if described.iter().any(is_covered) {
            continue;
        }
        // Uploads often lie in a directory for each day, so the outermost one is the one to keep.
        let data_directories = path.ancestors().skip(1).take_while(|directory| {
            *verdicts
                .entry(directory.to_path_buf())
                .or_insert_with(|| has_only_data(container, changes, directory))
        });
        let data_path = data_directories.last().map(Path::to_owned);
        let directory = data_path.as_ref().filter(|_| is_in_service_container).map(|full_path| {
            let relative = full_path.strip_prefix(&working_dir).ok();
            let relative = relative.filter(|relative| *relative != Path::new(""));
            relative.unwrap_or(full_path).display().to_string()
        });
        let is_in_persist = is_in_persist(&path);
        described.push(StrayFile {
            path,
            kind,
            data_path,
            is_in_persist,
            is_in_service_container,
            directory,
        });
    }
    described
}

/// Returns the data that the containers of a group have outside their volumes and outside
/// `disposable_paths`.
///
/// # Errors
/// The engine does not answer, or a container cannot be read.
pub async fn find(
    config: &GroupConfig,
    disposable_paths: &[PathBuf],
) -> Result<Vec<StrayFile>, InspectionError> {
    let Some(containers) = GroupContainers::list(config).await? else { return Ok(Vec::new()) };
    let result = containers.stray_files(&config.mesh_persist_paths, disposable_paths).await;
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
