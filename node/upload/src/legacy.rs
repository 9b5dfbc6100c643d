//! Uploads to and from versions below level 7, which compress nothing and have three protocols: one
//! over ssh, one for signed releases, and one for sources from a key. A client falls back to them if
//! the server does not know the current one.
//!
//! The daemon's two routes for signed releases are in `node/src/server/remote/legacy_upload.rs`.

use std::io::{self, BufRead, Read, Write};
use std::sync::Arc;

use baton_api::build_job::BuildJobRequest;
use baton_api::client::ApiClient;
use baton_api::exit::{CommandError, Exit};
use baton_api::remote_request::OfferResponse;
use baton_api::routes::{self, ApiRoute, StreamedBody};
use baton_api::upload::UploadResponse;
use baton_base::codec;
use baton_base::id::ChunkHash;
use baton_base::limits::{CHUNK_BYTES_MAX, MANIFEST_BYTES_MAX};
use baton_mesh::swarm::Bitmap;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;

use crate::file_list::FileList;
use crate::pipe::{read_exact, read_line};
use crate::receiver::{PUT_CHUNKS_MAX, UploadReceiver, failure};
use crate::sender::{QUEUED_REQUESTS_MAX, SentUpload, UploadObserver, UploadStats, batches};
use crate::upload::{Upload, select, total_len};

/// First bytes that a laptop sends. The list follows, after its length as a big-endian `u64`.
pub(crate) const GREETING: &[u8; 15] = b"baton upload 1\n";

/// Part of the error with which `baton receive` rejects a greeting.
pub const UNKNOWN_FORM: &str = "this baton does not know its form";

/// Starts the server's response, which continues with one digit per chunk: `1` if it is missing,
/// else `0`.
const MISSING_PREFIX: &str = "baton lacks ";

/// The server sends this once it has all chunks.
const RECEIVED_LINE: &str = "baton has all";

fn stats(upload: &Upload, missing_bytes: u64) -> UploadStats {
    UploadStats { missing_bytes, saved_bytes: 0, total_bytes: upload.total_bytes }
}

/// Sends an upload to `baton receive`. Does blocking I/O.
///
/// # Errors
/// The server has closed the connection, or a file has changed (`InvalidData`).
pub fn send_over_pipe(
    upload: &Upload,
    server: &mut impl Write,
    responses: &mut impl BufRead,
) -> io::Result<UploadStats> {
    server.write_all(
        &[&GREETING[..], &(upload.list.len() as u64).to_be_bytes(), &upload.list].concat(),
    )?;
    let digits = upload.chunks.iter().zip(read_line(responses, MISSING_PREFIX)?);
    let missing =
        Vec::from_iter(digits.filter(|(_, digit)| *digit == b'1').map(|(chunk, _)| *chunk));
    for chunk in &missing {
        let bytes = upload
            .read(chunk)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error.message));
        server.write_all(&bytes?)?;
    }
    read_line(responses, RECEIVED_LINE).map(|_| stats(upload, total_len(&missing)))
}

/// Receives what follows the greeting.
pub(crate) fn receive_over_pipe(
    receiver: &UploadReceiver,
    mut input: impl Read,
    mut output: impl Write,
) -> io::Result<()> {
    let mut read = |len: u64, bytes_max: usize| {
        let len = usize::try_from(len).ok().filter(|len| *len <= bytes_max);
        read_exact(&mut input, len.ok_or(io::ErrorKind::FileTooLarge)?)
    };
    let list_len = read(8, 8)?.into_iter().fold(0, |len, byte| len << 8 | u64::from(byte));
    let list = read(list_len, MANIFEST_BYTES_MAX)?;
    let chunks = codec::decode_large::<FileList>(&list).map_err(io::Error::other)?.chunks();
    let missing = receiver.check_offer(list.clone())?;
    let digits = (0..missing.len()).map(|index| if missing.contains(index) { '1' } else { '0' });
    writeln!(output, "\n{MISSING_PREFIX}{}", String::from_iter(digits))?;
    output.flush()?;
    for chunk in select(&chunks, &missing) {
        receiver.cache.put(&[read(chunk.len.into(), CHUNK_BYTES_MAX)?])?;
    }
    receiver.cache.put(&[list])?;
    writeln!(output, "{RECEIVED_LINE}")
}

/// Sends a signed release as two release files: one without chunks, and one with the missing chunks.
pub async fn send_release(
    upload: &Arc<Upload>,
    client: &ApiClient,
    observer: &UploadObserver<'_>,
) -> Result<SentUpload, CommandError> {
    let no_chunks = Bitmap::empty(upload.all_chunks().len());
    let missing = match send_release_file(upload, client, routes::legacy_offer(), no_chunks).await?
    {
        OfferResponse::Known { release, is_identical } => {
            let response = UploadResponse::Known { release, is_identical };
            return Ok(SentUpload { response, stats: stats(upload, 0) });
        }
        OfferResponse::Missing(missing) => missing,
    };
    let missing_bytes = total_len(&select(&upload.chunks, &missing));
    (observer.approve)(missing_bytes)?;
    let send = |chunks| send_release_file(upload, client, routes::legacy_upload(), chunks);
    let seeded = match send(missing.clone()).await {
        // Some of the chunks that the server had are gone or damaged by now.
        Err(error) if error.exit == Exit::Conflict && !missing.is_full() => {
            send(upload.all_chunks()).await
        }
        result => result,
    };
    Ok(SentUpload {
        response: UploadResponse::Seeded(seeded?),
        stats: stats(upload, missing_bytes),
    })
}

async fn send_release_file<A>(
    upload: &Arc<Upload>,
    client: &ApiClient,
    route: ApiRoute<StreamedBody, A>,
    chunks: Bitmap,
) -> Result<A, CommandError> {
    let (upload, path, (queue, body)) =
        (Arc::clone(upload), route.path, mpsc::channel(QUEUED_REQUESTS_MAX));
    let producer = tokio::task::spawn_blocking(move || {
        let result = upload.write_release_file(&chunks, |bytes| {
            queue.blocking_send(bytes).map_err(io::Error::other)
        });
        // If the queue is closed, the response says why.
        result.or_else(|error| if queue.is_closed() { Ok(()) } else { Err(error) })
    });
    let response = client.send_stream(route, path, body, |bytes| bytes).await;
    producer.await.map_err(CommandError::error)??;
    Ok(response?)
}

/// Signs calls to the server that builds, and waits for their responses.
pub trait BuilderCalls {
    fn call<T: DeserializeOwned + Send>(
        &self,
        request: &BuildJobRequest,
    ) -> impl Future<Output = Result<T, CommandError>> + Send;
}

/// Sends sources in calls that each wait for their response.
pub async fn send_sources(
    upload: &Upload,
    builder: &impl BuilderCalls,
) -> Result<UploadStats, CommandError> {
    let mut missing_bytes = 0;
    for (chunks, is_content) in [(&upload.pieces, false), (&upload.chunks, true)] {
        for offered in chunks.chunks(PUT_CHUNKS_MAX) {
            let offer = BuildJobRequest::Offer(offered.iter().map(|chunk| chunk.hash).collect());
            let flags: Vec<bool> = builder.call(&offer).await?;
            let missing = Vec::from_iter(
                offered.iter().zip(flags).filter(|(_, flag)| *flag).map(|(chunk, _)| *chunk),
            );
            for batch in batches(&missing) {
                let bytes: Result<_, _> =
                    batch.iter().map(|chunk| upload.read(chunk).map(Into::into)).collect();
                builder.call::<()>(&BuildJobRequest::Put(bytes?)).await?;
            }
            missing_bytes += if is_content { total_len(&missing) } else { 0 };
        }
    }
    Ok(stats(upload, missing_bytes))
}

/// Responds to [`BuildJobRequest::Offer`]. Does blocking I/O.
pub fn missing_sources(
    receiver: &UploadReceiver,
    chunks: &[ChunkHash],
) -> Result<Vec<bool>, CommandError> {
    check_chunk_count(chunks.len())?;
    Ok(chunks.iter().map(|hash| receiver.cache.get(*hash).is_none()).collect())
}

/// Responds to [`BuildJobRequest::Put`]. Does blocking I/O.
pub fn put_sources(
    receiver: &UploadReceiver,
    chunks: &[impl AsRef<[u8]>],
) -> Result<(), CommandError> {
    check_chunk_count(chunks.len())?;
    receiver.cache.put(chunks).map_err(failure)
}

fn check_chunk_count(count: usize) -> Result<(), CommandError> {
    (count <= PUT_CHUNKS_MAX).then_some(()).ok_or_else(|| failure("the call has too many chunks"))
}
