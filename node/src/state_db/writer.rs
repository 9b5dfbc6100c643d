//! The thread that writes the state. While the disk fails, batches wait, and none is confirmed.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use baton_base::disk::{WriteBatch, WriteToken};
use baton_base::text;
use baton_files::access::FileAccess;
use baton_rollout::health::report::WriteFault;
use redb::Database;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::{commit, read_copy, replace_file};
use crate::disk_reserve::DiskReserve;

/// Maximum number of batches in one sync.
const BATCHES_PER_SYNC: usize = 256;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Idle time after which an empty commit follows the last one. After a crash, redb takes a damaged
/// last commit for an unfinished one, and silently returns to the commit before it. That would undo
/// a confirmed vote, unless both commits have the same data.
const SEAL_DELAY: Duration = Duration::from_millis(200);

/// How long the daemon's exit waits for the database to close. The disk may hang.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum length of an error in a health report, in bytes.
const ERROR_BYTES_MAX: usize = 256;

/// The token of a synced batch, or why an attempt has failed.
pub(crate) type WriteResult = Result<WriteToken, WriteFault>;

/// Writes batches in order. Dropping it closes the database.
pub(crate) struct StateWriter {
    /// Unbounded: if the node's loop blocked here, it could not receive the events that it waits for.
    /// The node itself limits the waiting batches: `OUTBOX_MAX` for a voter, one journal per group,
    /// and an occasional address book.
    batches: Option<mpsc::Sender<WriteBatch>>,
    /// Disconnects when the thread has ended.
    ended: Receiver<()>,
}

impl StateWriter {
    /// Starts to write to the state in `path`, which must be missing or verified.
    pub(crate) fn start(path: &Path) -> io::Result<(Self, UnboundedReceiver<WriteResult>)> {
        let ((batches, batch_rx), (ended_tx, ended)) = (mpsc::channel(), mpsc::channel());
        let (result_tx, results) = unbounded_channel();
        let file = StateFile { path: path.to_owned(), database: None, needs_rewrite: false };
        std::thread::Builder::new().name("disk".to_owned()).spawn(move || {
            file.write_all(&batch_rx, &result_tx);
            drop(ended_tx);
        })?;
        Ok((Self { batches: Some(batches), ended }, results))
    }

    pub(crate) fn write(&self, batch: WriteBatch) {
        // If the thread has ended, so has the channel of its results.
        if let Some(batches) = &self.batches {
            let _ = batches.send(batch);
        }
    }
}

impl Drop for StateWriter {
    fn drop(&mut self) {
        self.batches = None;
        if self.ended.recv_timeout(CLOSE_TIMEOUT) == Err(RecvTimeoutError::Timeout) {
            tracing::warn!("the disk does not answer, so the state is not closed");
        }
    }
}

struct StateFile {
    path: PathBuf,
    /// `None` after an error, because redb rejects all further work until it is opened again.
    database: Option<Database>,
    /// After a failed sync, Linux may show pages that never reach the disk, so the file is not used
    /// again.
    needs_rewrite: bool,
}

impl StateFile {
    fn write_all(mut self, batches: &Receiver<WriteBatch>, results: &UnboundedSender<WriteResult>) {
        let reserve = DiskReserve::new(&self.path.with_file_name(""));
        let mut next = batches.recv().ok();
        while let Some(first) = next {
            let mut pending = vec![first];
            pending.extend(batches.try_iter().take(BATCHES_PER_SYNC - 1));
            while let Err(fault) = self.write(&pending) {
                if fault == WriteFault::Full && reserve.release_piece() {
                    continue;
                }
                if results.send(Err(fault)).is_err() {
                    return;
                }
                std::thread::sleep(RETRY_INTERVAL);
            }
            // The node acts on what it has stored, and those actions need disk space, too.
            reserve.make_room();
            pending.iter().for_each(|batch| drop(results.send(Ok(batch.token))));
            next = batches.recv_timeout(SEAL_DELAY).ok().or_else(|| {
                // No batch depends on this commit. If the disk fails, the next batch reports it.
                let _ = self.write(&[]);
                batches.recv().ok()
            });
        }
    }

    fn write(&mut self, batches: &[WriteBatch]) -> Result<(), WriteFault> {
        let result = self.take_database().and_then(|database| {
            commit(&database, batches.iter().flat_map(|batch| &batch.writes))?;
            self.database = Some(database);
            Ok(())
        });
        result.map_err(|error| match error {
            redb::Error::Io(it)
                if matches!(it.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) =>
            {
                WriteFault::Full
            }
            error => {
                self.needs_rewrite = self.path.exists();
                WriteFault::Fails(text::shorten(&error.to_string(), ERROR_BYTES_MAX))
            }
        })
    }

    fn take_database(&mut self) -> Result<Database, redb::Error> {
        if let Some(database) = self.database.take() {
            return Ok(database);
        }
        if self.needs_rewrite {
            let entries = read_copy(&self.path).map_err(io::Error::other)?;
            let writes = entries.into_iter().map(|(key, value)| (key, Some(value)));
            replace_file(&self.path, &Vec::from_iter(writes))?;
            self.needs_rewrite = false;
        }
        // redb itself would create a world-readable file.
        FileAccess::Private.open_or_create(&self.path)?;
        File::open(self.path.with_file_name("."))?.sync_all()?;
        let mut database = Database::create(&self.path)?;
        // This repairs what it has repaired in the verified copy.
        database.check_integrity()?;
        Ok(database)
    }
}
