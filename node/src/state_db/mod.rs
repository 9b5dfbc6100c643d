//! The node's small durable state: one key-value table in a redb database, written in atomic
//! batches.
//!
//! redb checks its checksums only on request, so the state is read through [`read_copy`] alone.

mod writer;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::os::unix::fs::MetadataExt as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use baton_base::codec;
use baton_base::disk::{DiskKey, DiskValue, Write};
use baton_files::access::FileAccess;
use redb::backends::InMemoryBackend;
use redb::{
    Database, ReadableDatabase as _, ReadableTable as _, StorageBackend as _, TableDefinition,
};

pub(crate) use writer::{StateWriter, WriteResult};

const STATE_TABLE: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("state");

/// File in the data directory that holds the replicated log and everything else that must survive a
/// crash.
pub const STATE_FILE: &str = "state.redb";

#[derive(Debug, thiserror::Error)]
pub enum StateDbError {
    #[error("the state in {path} cannot be used: {cause}")]
    Database { path: String, cause: String },
    /// The file differs from what was written.
    #[error("the state in {path} is damaged: {cause}")]
    Damaged { path: String, cause: String },
    /// A key is unknown to this version.
    #[error("the state in {path} was written by another version of baton: {cause}")]
    UnknownKey { path: String, cause: String },
}

fn database_error(path: &Path, cause: &dyn Display) -> StateDbError {
    StateDbError::Database { path: path.display().to_string(), cause: cause.to_string() }
}

/// Reads and verifies the state in `path`. redb writes to every file that it opens, so this reads a
/// copy in memory.
pub fn read_copy(path: &Path) -> Result<BTreeMap<DiskKey, DiskValue>, StateDbError> {
    let damaged = |cause: &dyn Display| StateDbError::Damaged {
        path: path.display().to_string(),
        cause: cause.to_string(),
    };
    let bytes = std::fs::read(path).map_err(|error| {
        match rustix::io::Errno::from_io_error(&error) == Some(rustix::io::Errno::IO) {
            true => damaged(&error),
            false => database_error(path, &error),
        }
    })?;
    // redb panics at some kinds of damage.
    let pairs = catch_unwind(AssertUnwindSafe(|| read_verified(&bytes)))
        .map_err(|_| damaged(&"its pages cannot be read"))?
        .map_err(|error| damaged(&error))?;
    let mut decoded = BTreeMap::new();
    for (key, value) in pairs {
        let key = codec::decode(&key).map_err(|error| StateDbError::UnknownKey {
            path: path.display().to_string(),
            cause: error.to_string(),
        })?;
        decoded.insert(key, value);
    }
    Ok(decoded)
}

fn read_verified(bytes: &[u8]) -> Result<Vec<(Vec<u8>, DiskValue)>, redb::Error> {
    let copy = InMemoryBackend::new();
    copy.set_len(bytes.len() as u64)?;
    copy.write(0, bytes)?;
    let mut database = Database::builder().create_with_backend(copy)?;
    // Damage to the data is an error. What redb can repair is its own bookkeeping.
    database.check_integrity()?;
    let transaction = database.begin_read()?;
    let table = match transaction.open_table(STATE_TABLE) {
        Err(redb::TableError::TableDoesNotExist(_)) => return Ok(Vec::new()),
        table => table?,
    };
    let mut pairs = Vec::new();
    for entry in table.iter()? {
        let (key, value) = entry?;
        pairs.push((key.value().to_vec(), value.value().into()));
    }
    Ok(pairs)
}

/// Atomically replaces the state in `path` with `writes`. The caller must sync the directory.
pub fn replace(path: &Path, writes: Vec<Write>) -> Result<(), StateDbError> {
    replace_file(path, &writes).map_err(|error| database_error(path, &error))
}

fn replace_file(path: &Path, writes: &[Write]) -> Result<(), redb::Error> {
    let temporary_path = path.with_extension("new");
    FileAccess::Private.open_or_create(&temporary_path)?.set_len(0)?;
    commit(&Database::create(&temporary_path)?, writes)?;
    // Root may run this for a daemon of another user.
    if let Ok(old) = path.metadata() {
        std::os::unix::fs::chown(&temporary_path, Some(old.uid()), Some(old.gid()))?;
    }
    Ok(std::fs::rename(&temporary_path, path)?)
}

/// Writes all changes in one commit. redb syncs at the end of it.
fn commit<'a>(
    database: &Database,
    writes: impl IntoIterator<Item = &'a Write>,
) -> Result<(), redb::Error> {
    let transaction = database.begin_write()?;
    {
        let mut table = transaction.open_table(STATE_TABLE)?;
        for (key, value) in writes {
            let key = codec::encode(key);
            match value {
                Some(value) => drop(table.insert(key.as_slice(), &**value)?),
                None => drop(table.remove(key.as_slice())?),
            }
        }
    }
    transaction.commit()?;
    Ok(())
}

#[cfg(test)]
mod tests;
