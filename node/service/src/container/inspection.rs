//! Queries Docker or podman about containers, and parses the output.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde_json::Value;

use baton_base::collect::CollectTree as _;
use baton_files::engine::ContainerEngine;

/// Output of `container inspect`, for a running or stopped container.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ContainerInfo {
    pub(super) id: String,
    pub(super) created: String,
    pub(super) state: ContainerState,
    mounts: Option<Vec<Mount>>,
    #[serde(default)]
    config: Value,
    #[serde(default)]
    graph_driver: Value,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ContainerState {
    /// Id of the container's init process, or 0 if the container is stopped.
    pub(super) pid: u32,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Mount {
    #[serde(default)]
    pub(super) name: String,
    #[serde(default)]
    pub(super) source: PathBuf,
    pub(super) destination: PathBuf,
}

/// How a path in a container differs from its image.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    Added,
    Modified,
}

pub(super) async fn container_names(engine: ContainerEngine) -> Result<Vec<String>, String> {
    let listing = engine.query(&["ps", "--all", "--format={{.Names}}"]).await?;
    Ok(listing.split(['\n', ',']).map(str::to_owned).collect())
}

/// Inspects the `requested` containers, and skips any that do not exist.
pub(super) async fn inspect(
    engine: ContainerEngine,
    requested: &[String],
) -> Result<Vec<ContainerInfo>, String> {
    // List the containers first, because inspecting a missing one fails like any other error.
    let (existing_names, mut containers) = (container_names(engine).await?, Vec::new());
    for name in requested.iter().filter(|name| existing_names.contains(name)) {
        match ContainerInfo::inspect(engine, name).await {
            Ok(container) => containers.push(container),
            // At any moment, the unit may remove a crashed container and start a new one.
            Err(_) if !container_names(engine).await?.contains(name) => {}
            Err(_) => containers.push(ContainerInfo::inspect(engine, name).await?),
        }
    }
    Ok(containers)
}

impl ContainerInfo {
    pub(super) async fn inspect(engine: ContainerEngine, name: &str) -> Result<Self, String> {
        let output = engine.query(&["container", "inspect", name]).await?;
        let [container] = serde_json::from_str::<[Self; 1]>(&output)
            .map_err(|error| format!("{engine} inspect: {error}"))?;
        Ok(container)
    }

    pub(super) fn mounts(&self) -> impl Iterator<Item = &Mount> {
        self.mounts.iter().flatten()
    }

    /// Returns the innermost mount that contains `path`.
    pub(super) fn mount_containing(&self, path: &Path) -> Option<&Mount> {
        self.mounts()
            .filter(|mount| path.starts_with(&mount.destination))
            .max_by_key(|mount| mount.destination.iter().count())
    }

    pub(super) fn working_directory(&self) -> PathBuf {
        Path::new("/")
            .join(self.config.get("WorkingDir").and_then(Value::as_str).unwrap_or_default())
    }

    /// Returns the directory that holds everything the container wrote. Only overlayfs storage
    /// drivers report one.
    pub(super) fn upper_directory(&self) -> Option<&Path> {
        self.graph_driver.pointer("/Data/UpperDir")?.as_str().map(Path::new)
    }

    /// Returns the paths that the container has written outside its mounts, with their parents.
    pub(super) async fn changes(
        &self,
        engine: ContainerEngine,
    ) -> Result<BTreeMap<PathBuf, Change>, String> {
        let diff_output = engine.query(&["diff", &self.id]).await?;
        let changes = diff_output.lines().filter_map(|line| match line.split_once(' ')? {
            ("A", path) => Some((path.into(), Change::Added)),
            ("C", path) => Some((path.into(), Change::Modified)),
            _ => None,
        });
        Ok(changes.collect_map())
    }
}
