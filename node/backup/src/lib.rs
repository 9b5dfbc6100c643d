//! Data directories whose log is replaced by a new one, while their releases stay.
//!
//! * [`archive`]: the file that `baton export` writes; [`import`]: a new mesh from it, and servers that follow
//! * [`format_v1`]: the migration of a directory of the first format
//!
//! In both cases the founder gets a state to begin with, and the old files stay in a directory of their own. No daemon may run
//! meanwhile, which the lock of the store makes sure of. Each step can be repeated after a crash.

pub mod archive;
pub mod destination;
pub mod format_v1;
pub mod import;

use std::path::Path;

use baton_base::codec;
use baton_rollout::cluster::ClusterState;

use baton_files::access::FileAccess;
use baton_host::store;
use baton_node::restore::{
    INHERITED_STATE_FILE, MeshRestoreError, former_mesh_dir, io_error, unreadable,
};

fn write_initial_state(data_dir: &Path, state: &ClusterState) -> Result<(), MeshRestoreError> {
    Ok(store::write_atomically(&data_dir.join(INHERITED_STATE_FILE), &codec::encode(state))?)
}

/// Moves files of the data directory into the private directory `to`, durably. A file that is there already is not replaced: the
/// one in the data directory is then a new one, from an attempt that was interrupted.
fn set_aside(data_dir: &Path, names: &[&str], to: &Path) -> Result<(), MeshRestoreError> {
    create_private_directory(to)?;
    for (from, to) in names.iter().map(|name| (data_dir.join(name), to.join(name))) {
        if from.exists() && !to.exists() {
            std::fs::rename(&from, to).map_err(io_error(&from))?;
        }
    }
    [to, data_dir].into_iter().try_for_each(|dir| {
        std::fs::File::open(dir).and_then(|it| it.sync_all()).map_err(io_error(dir))
    })
}

fn create_private_directory(dir: &Path) -> Result<(), MeshRestoreError> {
    FileAccess::Private.ensure_directory(dir).map_err(io_error(dir))
}
