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

use std::path::Path;

use baton_base::codec;
use baton_rollout::cluster::ClusterState;

use baton_files::access::Access;
use baton_host::store;
use baton_node::succession::{INHERITED, SuccessionError, failed, former_files, unreadable};

fn bequeath(data_dir: &Path, state: &ClusterState) -> Result<(), SuccessionError> {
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
