//! The two routes through which clients below level 7 upload a signed release, as release files. See
//! [`baton_upload::legacy`].

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::body::Body;
use axum::extract::State;
use axum::{Extension, Json};
use baton_api::error::ApiError;
use baton_api::remote_request::OfferResponse;
use baton_api::view::SeedResult;
use baton_base::limits::{COMMAND_BYTES_MAX, MANIFEST_BYTES_MAX};
use baton_files::access::FileAccess;
use baton_host::store::{ChunkFinder, ReleaseFile};
use baton_mesh::swarm::Bitmap;
use baton_mesh::trust::credential::Scope;
use baton_release::header::ReadHeader as _;
use baton_upload::cache::UPLOAD_SPACE_DIVISOR;
use tokio::fs::File;
use tokio::io::AsyncWriteExt as _;

use super::key_locks::KeyLockGuard;
use super::routes::{ClientExtractor, KeyLimits, authorize};
use super::upload::{check_release, release_file_seed, run_blocking};
use crate::server::handlers::{NodeExtractor, Reply, releases};
use crate::server::request_stream::RequestStream;

/// Largest offer: the header and the manifest of a release, and an empty list of chunks.
const OFFER_BYTES_MAX: u64 = (MANIFEST_BYTES_MAX + COMMAND_BYTES_MAX + 1024) as u64;

/// Reports which chunks of a release this server is missing. The body is a release file without
/// chunks.
pub(super) async fn offer(
    State(node): NodeExtractor,
    Extension(client): ClientExtractor,
    Extension(uploads): Extension<UploadDir>,
    Extension(limits): Extension<KeyLimits>,
    body: Body,
) -> Reply<OfferResponse> {
    authorize(&node, client).await?;
    let guard = limits.uploads.acquire(client.key).await?;
    let uploaded_file = uploads.receive(guard, body, OFFER_BYTES_MAX).await?;
    let mut file = uploaded_file.open()?;
    if let Some((release, is_identical)) = check_release(&node, client, &file).await? {
        return Ok(Json(OfferResponse::Known { release, is_identical }));
    }
    let service = file.signed.header().map_err(ApiError::refused)?.service;
    let find_missing = move || {
        let manifest = file.read_manifest().map_err(ApiError::refused)?.0;
        let chunks = manifest.unique_chunks();
        let store = ChunkFinder::new(node.store().root(), &Scope::Only([service].into()), chunks);
        let mut missing = Bitmap::full(u32::try_from(chunks.len()).unwrap_or(u32::MAX));
        let present = (0..).zip(chunks).filter(|(_, chunk)| store.read(**chunk).is_some());
        present.for_each(|(index, _)| _ = missing.remove(index));
        Ok(Json(OfferResponse::Missing(missing)))
    };
    run_blocking(find_missing).await?.map_err(|error| uploaded_file.strip_path(error))
}

/// Receives a release file that contains at least the missing chunks.
pub(super) async fn receive(
    State(node): NodeExtractor,
    Extension(client): ClientExtractor,
    Extension(uploads): Extension<UploadDir>,
    Extension(limits): Extension<KeyLimits>,
    body: Body,
) -> Reply<SeedResult> {
    authorize(&node, client).await?;
    let guard = limits.uploads.acquire(client.key).await?;
    let free_bytes = node.store().free_bytes().map_err(ApiError::refused)?;
    let uploaded_file = uploads.receive(guard, body, free_bytes / UPLOAD_SPACE_DIVISOR).await?;
    // Runs in a separate task, so that the key's lock is held until the import ends even if the
    // client disconnects.
    let import = tokio::spawn(async move {
        check_release(&node, client, &uploaded_file.open()?).await?;
        let seeded =
            releases::seed_and_register(&node, release_file_seed(uploaded_file.path.clone()));
        seeded.await.map_err(|error| uploaded_file.strip_path(error))
    });
    import.await.map_err(ApiError::busy)?
}

/// Directory for files that are being received.
#[derive(Clone, Debug)]
pub(super) struct UploadDir {
    directory: PathBuf,
    next_number: Arc<AtomicU64>,
}

/// The file is deleted when this is dropped.
#[derive(Debug)]
struct UploadedFile {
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
    async fn receive(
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
        let (mut parts, mut bytes) = (RequestStream::new(body), 0);
        while let Some(part) = parts.next_part().await? {
            bytes += part.len() as u64;
            if bytes > bytes_max {
                return Err(ApiError::refused(format!(
                    "the upload has more than {bytes_max} bytes, which is all that this server takes at once: free some space there"
                )));
            }
            file.write_all(&part).await.map_err(upload_error)?;
        }
        file.flush().await.map_err(upload_error)?;
        Ok(uploaded_file)
    }
}

impl UploadedFile {
    fn open(&self) -> Result<ReleaseFile, ApiError> {
        ReleaseFile::open(&self.path).map_err(|error| self.strip_path(ApiError::refused(error)))
    }

    /// Removes the file's path from an error, because the path means nothing to the client.
    fn strip_path(&self, mut error: ApiError) -> ApiError {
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
