//! Release files that are received from outside the mesh.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::body::Body;
use futures::StreamExt as _;
use tokio::fs::File;
use tokio::io::AsyncWriteExt as _;
use tokio::time::{Instant, timeout_at};

use super::turns::Turn;
use baton_api::problem::Problem;
use baton_files::access::Access;

/// Time in which an upload must bring at least [`PROGRESS_BYTES`].
const PROGRESS_WITHIN: Duration = Duration::from_secs(60);

/// See [`PROGRESS_WITHIN`]: far less than the slowest useful connection brings.
const PROGRESS_BYTES: u64 = 64 * 1024;

/// Directory for files that are being received.
#[derive(Clone, Debug)]
pub(super) struct Uploads {
    directory: PathBuf,
    last: Arc<AtomicU64>,
}

/// Received file. It is deleted when this is dropped.
#[derive(Debug)]
pub(super) struct Received {
    path: PathBuf,
    _turn: Turn,
}

impl Uploads {
    /// Deletes the uploads that an earlier daemon has left, or creates the directory.
    pub(super) fn in_directory(directory: PathBuf) -> io::Result<Self> {
        // An admin may have linked or mounted a larger disk here, which has other files, too.
        if !directory.is_dir() {
            Access::Private.new_directory(&directory)?;
        }
        for entry in directory.read_dir()? {
            let path = entry?.path();
            let number = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".release"));
            if number.is_some_and(|number| number.parse::<u64>().is_ok()) {
                std::fs::remove_file(path)?;
            }
        }
        Ok(Self { directory, last: Arc::default() })
    }

    /// Writes the body of a request to a file of at most so many bytes.
    pub(super) async fn receive(
        &self,
        turn: Turn,
        body: Body,
        bytes_max: u64,
    ) -> Result<Received, Problem> {
        let number = self.last.fetch_add(1, Ordering::Relaxed);
        let path = self.directory.join(format!("{number}.release"));
        let received = Received { path, _turn: turn };
        let failed = |error: io::Error| Problem::refused(format!("the upload failed: {error}"));
        let mut file = Access::Private.file(&received.path).map(File::from_std).map_err(failed)?;
        let mut parts = body.into_data_stream();
        let (mut bytes, mut wanted) = (0, PROGRESS_BYTES);
        let mut until = Instant::now() + PROGRESS_WITHIN;
        while let Some(part) = timeout_at(until, parts.next())
            .await
            .map_err(|_| Problem::refused("the upload is too slow, or has stopped"))?
        {
            let part = part.map_err(|error| failed(io::Error::other(error)))?;
            bytes += part.len() as u64;
            if bytes > bytes_max {
                return Err(Problem::refused(format!(
                    "the upload has more than {bytes_max} bytes, which is all that this server takes at once: free some space there"
                )));
            }
            if bytes >= wanted {
                (until, wanted) = (Instant::now() + PROGRESS_WITHIN, bytes + PROGRESS_BYTES);
            }
            file.write_all(&part).await.map_err(failed)?;
        }
        file.flush().await.map_err(failed)?;
        Ok(received)
    }
}

impl Received {
    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns an error about the file without its path, which means nothing at the other end.
    pub(super) fn without_path(&self, mut problem: Problem) -> Problem {
        let path = format!("{}: ", self.path.display());
        problem.error = problem.error.replace(&path, "the release: ");
        problem
    }
}

impl Drop for Received {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.path);
    }
}
