//! Backup, restore and migration of a mesh. Restore and migration both replace the replicated log
//! in a data directory, and keep its releases.
//!
//! - [`archive`]: the file that `baton export` writes to a [`destination`].
//! - [`import`]: founds a new mesh from an archive, and moves the old mesh's servers over.
//! - [`migration`]: brings a data directory of an old release to today's format.
//!
//! The old files are kept in a separate directory. The store's lock ensures that no daemon runs meanwhile. Every
//! step can be repeated after a crash.

pub mod archive;
pub mod destination;
mod format_v1;
pub mod import;
pub mod migration;

use std::path::Path;

use baton_base::codec;
use baton_rollout::state::ClusterState;

use baton_files::access::FileAccess;
use baton_host::store;
use baton_node::restore::{
    INHERITED_STATE_FILE, MeshRestoreError, former_mesh_dir, io_error, unreadable,
};

fn write_initial_state(data_dir: &Path, state: &ClusterState) -> Result<(), MeshRestoreError> {
    Ok(store::write_atomically(&data_dir.join(INHERITED_STATE_FILE), &codec::encode(state))?)
}

/// Durably moves files from the data directory into the private directory `target_dir`. Never
/// overwrites a file in `target_dir`: if one exists, an interrupted attempt has already moved the
/// original, and the file in the data directory is new.
fn set_aside(data_dir: &Path, names: &[&str], target_dir: &Path) -> Result<(), MeshRestoreError> {
    create_private_directory(target_dir)?;
    for (source, target) in names.iter().map(|name| (data_dir.join(name), target_dir.join(name))) {
        if source.exists() && !target.exists() {
            std::fs::rename(&source, target).map_err(io_error(&source))?;
        }
    }
    [target_dir, data_dir].into_iter().try_for_each(|dir| {
        std::fs::File::open(dir).and_then(|it| it.sync_all()).map_err(io_error(dir))
    })
}

fn create_private_directory(dir: &Path) -> Result<(), MeshRestoreError> {
    FileAccess::Private.ensure_directory(dir).map_err(io_error(dir))
}
