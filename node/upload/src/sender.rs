//! Client side of an upload: streams the chunks that the server is missing, and resumes after an
//! interruption.

use std::sync::Arc;
use std::time::{Duration, Instant};

use baton_api::context::Console;
use baton_api::exit::CommandError;
use baton_api::upload::{UploadError, UploadRequest, UploadResponse};
use baton_api::view::format_bytes;
use baton_base::codec;
use baton_host::clock;
use baton_mesh::chunk::ChunkRef;
use baton_mesh::compression::{self, Encoding, LinkMonitor};
use tokio::sync::mpsc;

use crate::receiver::PUT_CHUNKS_MAX;
use crate::upload::{Upload, select, total_len};

/// Plain size up to which chunks share a request, and are compressed together. With its signature,
/// a request must fit into one message between servers.
const PUT_BYTES_MAX: usize = 512 * 1024;

/// Requests that are ready while the transport sends an earlier one.
pub(crate) const QUEUED_REQUESTS_MAX: usize = 2;

/// How long an upload is retried without progress, for example while a daemon restarts.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(if cfg!(test) { 1 } else { 1000 });

/// A server that has not responded after this time is probably busy with another upload.
const FIRST_RESPONSE_NOTICE_DELAY: Duration = Duration::from_secs(10);

/// Smaller savings are not worth a mention.
const REPORTED_SAVING_BYTES_MIN: u64 = 64 * 1024;

/// Way by which requests reach a server.
pub trait UploadTransport {
    /// Sends encoded requests until the channel closes, and returns the response to the last one,
    /// or to the first that has failed. Connects again if the previous call was interrupted.
    fn exchange(
        &mut self,
        requests: mpsc::Receiver<Vec<u8>>,
    ) -> impl Future<Output = Result<UploadResponse, UploadError>>;
}

/// Whom an upload reports to.
pub struct UploadObserver<'a> {
    pub console: &'a dyn Console,
    /// Gets the size of the missing chunks before they are sent, and may refuse to send them.
    pub approve: &'a (dyn Fn(u64) -> Result<(), CommandError> + Sync),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UploadStats {
    /// Plain size of the chunks that the server was missing.
    pub missing_bytes: u64,
    /// Bytes by which compression has shrunk them.
    pub saved_bytes: u64,
    /// Size of all files.
    pub total_bytes: u64,
}

#[derive(Debug)]
pub struct SentUpload {
    /// `Stored`, `Seeded` or `Known`.
    pub response: UploadResponse,
    pub stats: UploadStats,
}

impl UploadStats {
    /// Describes the upload. `destination` is empty, or words such as " to web1".
    pub fn describe(&self, destination: &str) -> String {
        let (missing, total) = (format_bytes(self.missing_bytes), format_bytes(self.total_bytes));
        format!(
            "uploaded {missing} of {total}{destination}{}",
            describe_saving(self.missing_bytes, self.saved_bytes)
        )
    }
}

fn describe_saving(plain_bytes: u64, saved_bytes: u64) -> String {
    if saved_bytes < REPORTED_SAVING_BYTES_MIN {
        return String::new();
    }
    let (sent, saved) =
        (format_bytes(plain_bytes.saturating_sub(saved_bytes)), format_bytes(saved_bytes));
    format!(" ({sent} sent, {saved} saved by compression)")
}

/// State of an upload across its attempts.
struct UploadRun<'a, T> {
    upload: &'a Arc<Upload>,
    transport: &'a mut T,
    observer: &'a UploadObserver<'a>,
    /// `None` until the server has first said what it is missing.
    stats: Option<UploadStats>,
    last_missing_bytes: u64,
    /// Time of the first failure since the last progress.
    failing_since: Option<Instant>,
}

impl Upload {
    /// Sends the upload. After an interruption it resumes, for as long as it makes progress.
    pub async fn send(
        self: &Arc<Self>,
        transport: &mut impl UploadTransport,
        observer: &UploadObserver<'_>,
    ) -> Result<SentUpload, UploadError> {
        let mut run = UploadRun {
            upload: self,
            transport,
            observer,
            stats: None,
            last_missing_bytes: u64::MAX,
            failing_since: None,
        };
        loop {
            let error = match run.attempt().await {
                Err(UploadError::Interrupted(error)) => error,
                result => {
                    return Ok(SentUpload {
                        response: result?,
                        stats: run.stats.unwrap_or_default(),
                    });
                }
            };
            if run.failing_since.is_none() {
                let reason = error.message.split(". ").next().unwrap_or_default();
                let seconds = RETRY_TIMEOUT.as_secs();
                observer.console.warn(&format!(
                    "warning: {reason}. Trying to resume the upload for {seconds} s"
                ));
            }
            if run.failing_since.get_or_insert_with(Instant::now).elapsed() >= RETRY_TIMEOUT {
                return Err(UploadError::Failed(error));
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

impl<T: UploadTransport> UploadRun<'_, T> {
    async fn attempt(&mut self) -> Result<UploadResponse, UploadError> {
        let upload = self.upload;
        let pieces = || upload.pieces.clone();
        let console = self.observer.console;
        let begin = self.exchange(Vec::new(), UploadRequest::Begin(pieces()));
        let UploadResponse::Missing(missing) = with_notice_if_slow(console, begin).await? else {
            return Err(CommandError::error("the server's response does not fit the upload").into());
        };
        let missing = match self
            .exchange(select(&upload.pieces, &missing), UploadRequest::Offer(pieces()))
            .await?
        {
            UploadResponse::Missing(missing) => select(&upload.chunks, &missing),
            known_release => return Ok(known_release),
        };
        let missing_bytes = total_len(&missing);
        if missing_bytes < self.last_missing_bytes {
            (self.last_missing_bytes, self.failing_since) = (missing_bytes, None);
        }
        if self.stats.is_none() {
            (self.observer.approve)(missing_bytes)?;
            self.stats = Some(UploadStats {
                missing_bytes,
                saved_bytes: 0,
                total_bytes: upload.total_bytes,
            });
        }
        let response = self.exchange(missing, UploadRequest::Finish(pieces())).await?;
        let upload = Arc::clone(upload);
        if let Ok(Some(path)) = tokio::task::spawn_blocking(move || upload.find_grown_file()).await
        {
            baton_api::problem::stop([&baton_source::artifact::still_written(&path, "")])?;
        }
        Ok(response)
    }

    /// Sends chunks and then one more request, and returns the response to that request. Another
    /// thread reads and compresses while the transport sends.
    async fn exchange(
        &mut self,
        chunks: Vec<ChunkRef>,
        last_request: UploadRequest,
    ) -> Result<UploadResponse, UploadError> {
        let is_content = matches!(last_request, UploadRequest::Finish(_));
        let progress_bar = is_content.then(|| self.observer.console.progress_bar()).flatten();
        let (upload, (queue, requests)) =
            (Arc::clone(self.upload), mpsc::channel(QUEUED_REQUESTS_MAX));
        let producer = tokio::task::spawn_blocking(move || {
            let (total_bytes, mut done_bytes, mut saved_bytes) = (total_len(&chunks), 0, 0);
            let mut link = LinkMonitor::default();
            for batch in batches(&chunks) {
                let (request, wire_bytes) =
                    put_request(&upload, batch, link.should_compress(clock::now()))?;
                if queue.blocking_send(codec::encode(&request)).is_err() {
                    break;
                }
                link.record_sent(clock::now(), total_len(batch), wire_bytes);
                done_bytes += total_len(batch);
                saved_bytes += total_len(batch) - wire_bytes;
                if let Some(bar) = &progress_bar {
                    let label =
                        format!("bytes uploaded{}", describe_saving(done_bytes, saved_bytes));
                    bar.show(done_bytes, total_bytes, &label);
                }
            }
            // If the queue is closed, the transport reports why.
            let _ = queue.blocking_send(codec::encode(&last_request));
            Ok::<_, CommandError>(saved_bytes)
        });
        let response = self.transport.exchange(requests).await;
        let saved_bytes = producer.await.map_err(CommandError::error)??;
        if let Some(stats) = self.stats.as_mut().filter(|_| is_content) {
            stats.saved_bytes += saved_bytes;
        }
        match response? {
            UploadResponse::DiskFull(reason) => {
                Err(UploadError::DiskFull(crate::receiver::failure(reason)))
            }
            UploadResponse::Incomplete => Err(UploadError::Interrupted(CommandError::error(
                "the server has lost a part of the upload",
            ))),
            response => Ok(response),
        }
    }
}

async fn with_notice_if_slow<T>(console: &dyn Console, response: impl Future<Output = T>) -> T {
    let mut response = std::pin::pin!(response);
    if let Ok(response) = tokio::time::timeout(FIRST_RESPONSE_NOTICE_DELAY, &mut response).await {
        return response;
    }
    console.warn("waiting for the server, which may be busy with other uploads");
    response.await
}

/// Divides chunks into the runs that share a request.
pub(crate) fn batches(mut chunks: &[ChunkRef]) -> impl Iterator<Item = &[ChunkRef]> {
    std::iter::from_fn(move || {
        let sizes = chunks.iter().take(PUT_CHUNKS_MAX).scan(0, |size, chunk| {
            *size += chunk.len as usize;
            Some(*size)
        });
        chunks.split_off(..sizes.take_while(|size| *size <= PUT_BYTES_MAX).count().max(1))
    })
}

/// Returns the request that carries these chunks, and the size of its payload.
fn put_request(
    upload: &Upload,
    chunks: &[ChunkRef],
    should_compress: bool,
) -> Result<(UploadRequest, u64), CommandError> {
    let plain =
        chunks.iter().map(|chunk| upload.read(chunk)).collect::<Result<Vec<_>, _>>()?.concat();
    let (encoding, payload) = match should_compress.then(|| compression::compress(&plain)).flatten()
    {
        Some(compressed) => (Encoding::Zstd, compressed),
        None => (Encoding::Plain, plain),
    };
    let (lens, wire_bytes) = (chunks.iter().map(|chunk| chunk.len).collect(), payload.len() as u64);
    Ok((UploadRequest::Put { lens, encoding, payload }, wire_bytes))
}
