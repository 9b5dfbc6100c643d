//! Data directories whose log is replaced by a new one, while their releases stay.
//!
//! * [`archive`]: the file that `baton export` writes; [`import`]: a new mesh from it, and servers that follow
//! * [`first_format`]: the migration of a directory of the first format
//!
//! In both cases the founder gets a state to begin with, and the old files stay in a directory of their own. No daemon may run
//! meanwhile, which the lock of the store makes sure of. Each step can be repeated after a crash.

pub mod archive;
pub mod destination;
pub mod first_format;
pub mod import;

use std::io;
use std::path::{Path, PathBuf};

use baton_protocol::codec;
use baton_protocol::fleet::Fleet;

use crate::disk::DiskError;
use baton_files::access::Access;
use baton_files::error::StoreError;
use baton_host::keys::KeyError;
use baton_host::store;

/// File in the data directory with the state that the founder begins with.
const INHERITED: &str = "inherited";

/// Reason why a data directory or an archive cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SuccessionError {
    /// A file is damaged, or a newer baton has written it.
    #[error("{} cannot be read: {why}. The file is left as it is", path.display())]
    Unreadable {
        /// Path of the file.
        path: PathBuf,
        /// Error of the decoder.
        why: String,
    },
    /// The directory is in no state for this.
    #[error("{0}")]
    Refused(String),
    /// A system call failed.
    #[error("{}: {error}", path.display())]
    Io {
        /// Path of the file.
        path: PathBuf,
        /// System error.
        error: io::Error,
    },
    /// A key is unusable.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The store is unusable, or a daemon runs.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The state is unusable.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

fn unreadable<E: ToString>(path: &Path) -> impl Fn(E) -> SuccessionError {
    move |why| SuccessionError::Unreadable { path: path.to_owned(), why: why.to_string() }
}

fn failed(path: &Path) -> impl Fn(io::Error) -> SuccessionError {
    move |error| SuccessionError::Io { path: path.to_owned(), error }
}

/// Returns the state that a founder begins with, if it has inherited one.
pub(crate) fn inherited(data_dir: &Path) -> Result<Option<Fleet>, SuccessionError> {
    let path = data_dir.join(INHERITED);
    match std::fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => {
            codec::decode_large(&read.map_err(failed(&path))?).map(Some).map_err(unreadable(&path))
        }
    }
}

/// Returns whether a mesh that is founded in this directory would begin with an earlier state.
pub fn has_inherited(data_dir: &Path) -> bool {
    data_dir.join(INHERITED).exists()
}

fn bequeath(data_dir: &Path, state: &Fleet) -> Result<(), SuccessionError> {
    Ok(store::write_atomically(&data_dir.join(INHERITED), &codec::encode(state))?)
}

/// Moves files of the data directory into the private directory `to`, durably. A file that is there already is not replaced: the
/// one in the data directory is then a new one, from an attempt that was interrupted.
fn set_aside(data_dir: &Path, names: &[&str], to: &Path) -> Result<(), SuccessionError> {
    make_private(to)?;
    for (from, to) in names.iter().map(|name| (data_dir.join(name), to.join(name))) {
        if from.exists() && !to.exists() {
            std::fs::rename(&from, to).map_err(failed(&from))?;
        }
    }
    [to, data_dir].into_iter().try_for_each(|dir| {
        std::fs::File::open(dir).and_then(|it| it.sync_all()).map_err(failed(dir))
    })
}

fn make_private(dir: &Path) -> Result<(), SuccessionError> {
    Access::Private.directory(dir).map_err(failed(dir))
}
