//! Files that an import or a migration leaves in the data directory, so that the daemon can found a
//! mesh from an earlier cluster state.

use std::io;
use std::path::{Path, PathBuf};

use baton_base::codec;
use baton_base::id::MeshId;
use baton_rollout::state::ClusterState;

use crate::state_db::StateDbError;
use baton_files::error::StoreError;
use baton_host::keys::KeyError;

/// File in the data directory with the cluster state that the founder starts from.
pub const INHERITED_STATE_FILE: &str = "inherited";

/// Reason why a data directory or an archive cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum MeshRestoreError {
    /// A file is damaged, or a newer baton has written it.
    #[error("{} cannot be read: {reason}. The file is left as it is", path.display())]
    Unreadable { path: PathBuf, reason: String },
    /// The state of the directory does not allow the operation.
    #[error("{0}")]
    Refused(String),
    #[error("{}: {error}", path.display())]
    Io { path: PathBuf, error: io::Error },
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The store is unusable, or a running daemon has locked it.
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Disk(#[from] StateDbError),
}

/// Returns a `map_err` adapter for a file that cannot be decoded.
pub fn unreadable<E: ToString>(path: &Path) -> impl Fn(E) -> MeshRestoreError {
    move |reason| MeshRestoreError::Unreadable { path: path.to_owned(), reason: reason.to_string() }
}

/// Returns a `map_err` adapter for a failed system call on a file.
pub fn io_error(path: &Path) -> impl Fn(io::Error) -> MeshRestoreError {
    move |error| MeshRestoreError::Io { path: path.to_owned(), error }
}

/// Returns the cluster state that a founder starts from, if it has inherited one.
pub(crate) fn load_inherited_state(
    data_dir: &Path,
) -> Result<Option<ClusterState>, MeshRestoreError> {
    let path = data_dir.join(INHERITED_STATE_FILE);
    match std::fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read_result => codec::decode_large(&read_result.map_err(io_error(&path))?)
            .map(Some)
            .map_err(unreadable(&path)),
    }
}

/// Returns whether a mesh founded in this directory would start from an earlier cluster state.
pub fn has_inherited_state(data_dir: &Path) -> bool {
    data_dir.join(INHERITED_STATE_FILE).exists()
}

/// Returns the directory that keeps the files of a mesh which this server has left.
pub fn former_mesh_dir(data_dir: &Path, mesh: MeshId) -> PathBuf {
    data_dir.join(format!("former-mesh-{}", mesh.short()))
}
