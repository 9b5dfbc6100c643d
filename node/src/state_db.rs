//! The node's small durable state: one key-value table in a redb database, written in atomic
//! batches.
//!
//! While the disk is full, writes wait, and none of them is confirmed.

use baton_files::access::FileAccess;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::ErrorKind;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use baton_base::codec;
use baton_base::disk::{DiskKey, DiskValue, Write, WriteBatch, WriteToken};
use redb::backends::InMemoryBackend;
use redb::{
    Database, ReadableDatabase as _, ReadableTable as _, StorageBackend as _, TableDefinition,
};
use tokio::sync::mpsc;

use crate::disk_reserve::DiskReserve;

const STATE_TABLE: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("state");

/// File in the data directory that holds the replicated log and everything else that must survive a
/// crash.
pub const STATE_FILE: &str = "state.redb";

/// Maximum number of batches in one sync.
const BATCHES_PER_SYNC: usize = 256;

const DISK_FULL_RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub enum StateDbError {
    #[error("the state in {path} cannot be used: {cause}")]
    Database { path: String, cause: String },
    /// A key is unknown to this version.
    #[error("the state in {path} was written by another version of baton: {cause}")]
    UnknownKey { path: String, cause: String },
}

/// The stored state, and the channels to the thread that writes it.
pub(crate) struct StateDb {
    /// Contents of the database at startup.
    pub(crate) initial_entries: BTreeMap<DiskKey, DiskValue>,
    /// Batches are written in the order in which they are sent.
    pub(crate) batches: mpsc::UnboundedSender<WriteBatch>,
    /// Tokens of the synced batches. The channel closes when the disk fails.
    pub(crate) synced_tokens: mpsc::UnboundedReceiver<WriteToken>,
    pub(crate) disk_space: DiskSpace,
}

/// Tracks whether writes of the state are blocked by a full disk. Clones share the flag.
#[derive(Clone)]
pub(crate) struct DiskSpace {
    directory: PathBuf,
    is_full: Arc<AtomicBool>,
}

impl DiskSpace {
    pub(crate) fn reserve(&self) -> DiskReserve {
        DiskReserve::new(&self.directory)
    }

    /// Returns a message for the admin while the state cannot be written, and `None` otherwise.
    pub(crate) fn full_disk_message(&self) -> Option<String> {
        self.is_full.load(Ordering::Relaxed).then(|| {
            let (problem, du_command) = match free_inodes(&self.directory) {
                Some(0) => ("has no inodes left", "du --inodes -xd2"),
                _ => ("is full", "du -xahd2"),
            };
            format!(
                "the disk of {0} {problem}. The services go on, but this server takes no release until there is room. To see what \
                 fills it: {du_command} $(stat -c %m {0}) | sort -h | tail",
                self.directory.display()
            )
        })
    }
}

/// Returns how many files can still be created on a disk, or `None` if its file system has no such
/// limit.
pub(crate) fn free_inodes(directory: &Path) -> Option<u64> {
    let disk = rustix::fs::statvfs(directory).ok()?;
    (disk.f_files > 0).then_some(disk.f_favail)
}

/// Opens or creates the state in `path`. On a full disk, the state is only read, and batches wait
/// until there is space.
pub(crate) fn open(path: &Path) -> Result<StateDb, StateDbError> {
    let (database, stored) = match open_database(path) {
        Ok(database) => {
            let stored = read_decoded(&database, path)?;
            (Some(database), stored)
        }
        Err(error) if is_disk_full_error(&error) && path.exists() => (None, read_copy(path)?),
        Err(error) => return Err(database_error(path, &error)),
    };
    // The channel is unbounded: if the node's loop blocked here, it could not receive the events
    // that it waits for. The node itself limits the waiting batches: `HELD_MAX` for a voter, one
    // journal per group, and an occasional address book or cluster state.
    let (batches, batch_rx) = mpsc::unbounded_channel();
    let (synced_tx, synced) = mpsc::unbounded_channel();
    let disk_space = DiskSpace {
        directory: path.with_file_name("").components().collect(),
        is_full: Arc::default(),
    };
    let writer = StateWriter { path: path.to_owned(), database, disk_space: disk_space.clone() };
    std::thread::Builder::new()
        .name("disk".to_owned())
        .spawn(move || writer.write_all(batch_rx, &synced_tx))
        .map_err(|it| database_error(path, &it))?;
    Ok(StateDb { initial_entries: stored, batches, synced_tokens: synced, disk_space })
}

/// Opens the database, and makes sure that it can be written.
fn open_database(path: &Path) -> Result<Database, redb::Error> {
    // redb itself would create a world-readable file.
    FileAccess::Private.open_or_create(path)?;
    let database = Database::create(path)?;
    write(&database, &[])?;
    Ok(database)
}

fn is_disk_full_error(error: &redb::Error) -> bool {
    matches!(error, redb::Error::Io(it) if matches!(it.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded))
}

fn database_error(path: &Path, cause: &dyn Display) -> StateDbError {
    StateDbError::Database { path: path.display().to_string(), cause: cause.to_string() }
}

fn read_decoded(
    database: &Database,
    path: &Path,
) -> Result<BTreeMap<DiskKey, DiskValue>, StateDbError> {
    let mut decoded = BTreeMap::new();
    for (key, value) in read(database).map_err(|it| database_error(path, &it))? {
        let key = codec::decode(&key).map_err(|error| StateDbError::UnknownKey {
            path: path.display().to_string(),
            cause: error.to_string(),
        })?;
        decoded.insert(key, value.into());
    }
    Ok(decoded)
}

/// Reads the state in `path` without changing the file. redb writes to every file that it opens, so
/// this reads a copy in memory.
pub fn read_copy(path: &Path) -> Result<BTreeMap<DiskKey, DiskValue>, StateDbError> {
    let (bytes, copy) =
        (std::fs::read(path).map_err(|it| database_error(path, &it))?, InMemoryBackend::new());
    copy.set_len(bytes.len() as u64)
        .and_then(|()| copy.write(0, &bytes))
        .map_err(|it| database_error(path, &it))?;
    // redb panics at some kinds of damage.
    let read_result = catch_unwind(AssertUnwindSafe(|| {
        let database = Database::builder().create_with_backend(copy);
        read_decoded(&database.map_err(|it| database_error(path, &it))?, path)
    }));
    read_result.unwrap_or_else(|_| Err(database_error(path, &"the file is damaged")))
}

/// Atomically replaces the state in `path` with `writes`. The caller must sync the directory.
pub fn replace(path: &Path, writes: Vec<Write>) -> Result<(), StateDbError> {
    let temporary_path = path.with_extension("new");
    FileAccess::Private
        .open_or_create(&temporary_path)
        .and_then(|file| file.set_len(0))
        .map_err(|it| database_error(&temporary_path, &it))?;
    let database =
        Database::create(&temporary_path).map_err(|it| database_error(&temporary_path, &it))?;
    write(&database, &[WriteBatch { token: WriteToken::default(), writes }])
        .map_err(|it| database_error(&temporary_path, &it))?;
    drop(database);
    std::fs::rename(&temporary_path, path).map_err(|it| database_error(path, &it))
}

type RawEntries = Vec<(Vec<u8>, Vec<u8>)>;

fn read(database: &Database) -> Result<RawEntries, redb::Error> {
    let transaction = database.begin_read()?;
    let table = match transaction.open_table(STATE_TABLE) {
        Err(redb::TableError::TableDoesNotExist(_)) => return Ok(Vec::new()),
        table => table?,
    };
    let mut pairs = Vec::new();
    for entry in table.iter()? {
        let (key, value) = entry?;
        pairs.push((key.value().to_vec(), value.value().to_vec()));
    }
    Ok(pairs)
}

/// Thread that writes the batches.
struct StateWriter {
    path: PathBuf,
    /// `None` after an error, because redb rejects all further work until it is opened again.
    database: Option<Database>,
    disk_space: DiskSpace,
}

impl StateWriter {
    /// Writes batches until the channel closes or the disk fails. After a failure nothing is
    /// confirmed, because later messages would rely on unsaved state. If the disk is only full,
    /// this waits for space.
    fn write_all(
        mut self,
        mut batches: mpsc::UnboundedReceiver<WriteBatch>,
        synced: &mpsc::UnboundedSender<WriteToken>,
    ) {
        let mut pending_batches = Vec::new();
        while let Some(first) = batches.blocking_recv() {
            pending_batches.push(first);
            while pending_batches.len() < BATCHES_PER_SYNC {
                let Ok(next) = batches.try_recv() else { break };
                pending_batches.push(next);
            }
            while let Err(error) = self.write(&pending_batches) {
                if !is_disk_full_error(&error) || synced.is_closed() {
                    return tracing::error!(%error, "the state cannot be written");
                }
                if self.disk_space.reserve().release_piece() {
                    continue;
                }
                self.disk_space.is_full.store(true, Ordering::Relaxed);
                std::thread::sleep(DISK_FULL_RETRY_INTERVAL);
            }
            if self.disk_space.is_full.swap(false, Ordering::Relaxed) {
                tracing::info!("the disk has room again");
            }
            // The node acts on what it has stored, and those actions need disk space, too.
            self.disk_space.reserve().make_room();
            for batch in pending_batches.drain(..) {
                let _ = synced.send(batch.token);
            }
        }
    }

    fn write(&mut self, batches: &[WriteBatch]) -> Result<(), redb::Error> {
        let database = self.database.take().map_or_else(|| open_database(&self.path), Ok)?;
        write(&database, batches)?;
        self.database = Some(database);
        Ok(())
    }
}

/// Writes all batches in one commit. redb syncs at the end of it.
fn write(database: &Database, batches: &[WriteBatch]) -> Result<(), redb::Error> {
    let transaction = database.begin_write()?;
    {
        let mut table = transaction.open_table(STATE_TABLE)?;
        for (key, value) in batches.iter().flat_map(|batch| &batch.writes) {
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
