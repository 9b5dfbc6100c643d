//! Everything that the builds of a group leave on a server.

use std::path::{Path, PathBuf};

use baton_base::id::GroupName;
use baton_files::engine::Engine;
use baton_source::upload;

use super::layers::Layers;
use super::taint;

/// Returns the files and directories, apart from those of [`baton_host::build_caches`].
pub fn places(group: &GroupName) -> Vec<PathBuf> {
    let keys = Path::new(taint::DIRECTORY).join(group.as_str());
    let turns = ["queue", "last"]
        .map(|ending| Path::new(upload::cache::DIRECTORY).join(format!("{group}.{ending}")));
    Layers::scratch_entries(group)
        .into_iter()
        .chain(Layers::places(group))
        .chain([keys])
        .chain(turns)
        .collect()
}

/// Removes the layers from an engine. Their list is among the [`places`].
///
/// # Errors
/// The engine refuses.
pub async fn remove_layers(engine: Engine, group: &GroupName) -> Result<(), String> {
    Layers::remove_all(engine, group).await
}
