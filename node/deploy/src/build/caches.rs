//! Lists and removes what the builds of a group leave on a server.

use std::path::{Path, PathBuf};

use baton_base::id::GroupName;
use baton_files::engine::ContainerEngine;
use baton_upload::cache::UPLOAD_CACHE_DIR;

use super::layers::ImageLayers;
use super::taint;

/// Returns the files and directories that the group's builds leave, apart from those of
/// [`baton_host::build_caches`].
pub fn paths(group: &GroupName) -> Vec<PathBuf> {
    let build_keys_file = Path::new(taint::DIRECTORY).join(group.as_str());
    let lock_files = ["queue", "last"]
        .map(|extension| Path::new(UPLOAD_CACHE_DIR).join(format!("{group}.{extension}")));
    ImageLayers::scratch_entries(group)
        .into_iter()
        .chain(ImageLayers::paths(group))
        .chain([build_keys_file])
        .chain(lock_files)
        .collect()
}

/// Removes the group's image layers from a container engine. The file that lists them is among the
/// [`paths`].
pub async fn remove_layers(engine: ContainerEngine, group: &GroupName) -> Result<(), String> {
    ImageLayers::remove_all(engine, group).await
}
