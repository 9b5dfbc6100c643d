//! Receives release files from outside the mesh into temporary files, with limits on size and on
//! slow uploads.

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

use super::key_locks::KeyLockGuard;
use baton_api::error::ApiError;
use baton_files::access::FileAccess;

/// An upload must deliver at least [`PROGRESS_BYTES`] in this time.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);

/// Far less than the slowest useful connection delivers in [`PROGRESS_TIMEOUT`].
const PROGRESS_BYTES: u64 = 64 * 1024;

/// Directory for files that are being received.
#[derive(Clone, Debug)]
pub(super) struct UploadDir {
    directory: PathBuf,
    next_number: Arc<AtomicU64>,
}

/// The file is deleted when this is dropped.
#[derive(Debug)]
pub(super) struct UploadedFile {
    path: PathBuf,
    _guard: KeyLockGuard,
}

impl UploadDir {
    /// Creates the directory, or deletes the uploads that an earlier daemon has left in it.
    pub(super) fn open(directory: PathBuf) -> io::Result<Self> {
        // An admin may have linked or mounted a larger disk here, so delete only baton's own files.
        if !directory.is_dir() {
            FileAccess::Private.create_new_directory(&directory)?;
        }
        for entry in directory.read_dir()? {
            let path = entry?.path();
            let number = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".release"));
            if number.is_some_and(|number| number.parse::<u64>().is_ok()) {
                std::fs::remove_file(path)?;
            }
        }
        Ok(Self { directory, next_number: Arc::default() })
    }

    /// Writes the body of a request to a file of at most `bytes_max` bytes.
    pub(super) async fn receive(
        &self,
        guard: KeyLockGuard,
        body: Body,
        bytes_max: u64,
    ) -> Result<UploadedFile, ApiError> {
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let path = self.directory.join(format!("{number}.release"));
        let uploaded_file = UploadedFile { path, _guard: guard };
        let upload_error =
            |error: io::Error| ApiError::refused(format!("the upload failed: {error}"));
        let mut file = FileAccess::Private
            .create_file(&uploaded_file.path)
            .map(File::from_std)
            .map_err(upload_error)?;
        let mut parts = body.into_data_stream();
        let (mut bytes, mut next_milestone) = (0, PROGRESS_BYTES);
        let mut deadline = Instant::now() + PROGRESS_TIMEOUT;
        while let Some(part) = timeout_at(deadline, parts.next())
            .await
            .map_err(|_| ApiError::refused("the upload is too slow, or has stopped"))?
        {
            let part = part.map_err(|error| upload_error(io::Error::other(error)))?;
            bytes += part.len() as u64;
            if bytes > bytes_max {
                return Err(ApiError::refused(format!(
                    "the upload has more than {bytes_max} bytes, which is all that this server takes at once: free some space there"
                )));
            }
            if bytes >= next_milestone {
                (deadline, next_milestone) =
                    (Instant::now() + PROGRESS_TIMEOUT, bytes + PROGRESS_BYTES);
            }
            file.write_all(&part).await.map_err(upload_error)?;
        }
        file.flush().await.map_err(upload_error)?;
        Ok(uploaded_file)
    }
}

impl UploadedFile {
    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Removes the file's path from an error, because the path means nothing to the client.
    pub(super) fn strip_path(&self, mut error: ApiError) -> ApiError {
        let path = format!("{}: ", self.path.display());
        error.error = error.error.replace(&path, "the release: ");
        error
    }
}

impl Drop for UploadedFile {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.path);
    }
}
