//! Client side of an upload: streams the chunks that the server is missing, and resumes after an
//! interruption.

use std::sync::Arc;
use std::time::{Duration, Instant};

use baton_api::context::Console;
use baton_api::exit::CommandError;
use baton_api::upload::{ASKS_FOR_BASE, UploadBase, UploadError, UploadRequest, UploadResponse};
use baton_api::view::format_bytes;
use baton_base::codec;
use baton_host::priority::run_at_low_priority;
use baton_mesh::chunk::ChunkRef;
use baton_mesh::compression::Effort;
use baton_mesh::patch::{FAST_LINK_RATE, SignatureIndex, SignatureRequest};
use baton_mesh::swarm::Bitmap;
use tokio::sync::mpsc;

use crate::encoder::{EncodedBatch, KnownBase, batches};
use crate::upload::{Upload, select, total_len};

/// The buffers on the way take so much at once that no backlog would show. Compressing it takes a moment either way.
const SMALL_UPLOAD_BYTES_MAX: u64 = 8 * 1024 * 1024;

/// From this size, the search for patches takes seconds. So a probe first shows whether the link needs them.
const LARGE_UPLOAD_BYTES_MIN: u64 = if cfg!(test) { 32 << 20 } else { 128 << 20 };
const PROBE_BYTES: usize = 4 * 1024 * 1024;

/// A smaller base gets all its signatures at once. Of a larger one, every sixteenth chunk first shows what they find.
const SAMPLED_BASE_BYTES_MIN: u64 = 1024 * 1024;
const SAMPLE_STEP: usize = 16;

/// Signatures must find this many times their own size. Those bytes would have been compressed to about a third,
/// and the others compress less well between them.
const SIGNATURE_GAIN_MIN: u64 = 8;

/// For fewer missing bytes, signatures are not worth a round trip.
const SIGNED_UPLOAD_BYTES_MIN: u64 = 4096;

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
    /// Size of the chunks in one request, and of the signatures in one response.
    const MESSAGE_BYTES_MAX: usize = 2 * 1024 * 1024;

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
    /// Bytes by which compression and patches have shrunk them.
    pub saved_bytes: u64,
    pub has_patches: bool,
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
        format!("uploaded {missing} of {total}{destination}{}", self.describe_saving())
    }

    fn describe_saving(&self) -> String {
        if self.saved_bytes < REPORTED_SAVING_BYTES_MIN {
            return String::new();
        }
        let sent = format_bytes(self.missing_bytes.saturating_sub(self.saved_bytes));
        let (saved, means) = (
            format_bytes(self.saved_bytes),
            if self.has_patches { "patches" } else { "compression" },
        );
        format!(" ({sent} sent, {saved} saved by {means})")
    }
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
    /// `false` once the server has failed to use a base.
    may_patch: bool,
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
            may_patch: true,
        };
        loop {
            let could_patch = run.may_patch;
            let error = match run.attempt().await {
                Err(UploadError::Interrupted(_)) if could_patch && !run.may_patch => continue,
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
        let begin = UploadRequest::Begin(
            pieces().into_iter().chain(self.may_patch.then_some(ASKS_FOR_BASE)).collect(),
        );
        let response = with_notice_if_slow(console, self.exchange(Vec::new(), None, begin)).await?;
        let offer = match response {
            UploadResponse::MissingWithBase(..) => UploadRequest::OfferWithBase(pieces()),
            _ => UploadRequest::Offer(pieces()),
        };
        let (missing, base) = split_missing(response).map_err(|_| unexpected_response())?;
        let missing = select(&upload.pieces, &missing);
        let base = self.learn_base(base, &missing).await?;
        let (mut missing, mut base) =
            match split_missing(self.exchange(missing, base, offer).await?) {
                Ok((missing, base)) => (select(&upload.chunks, &missing), base),
                Err(known_release) => return Ok(*known_release),
            };
        let missing_bytes = total_len(&missing);
        if missing_bytes < self.last_missing_bytes {
            (self.last_missing_bytes, self.failing_since) = (missing_bytes, None);
        }
        if self.stats.is_none() {
            (self.observer.approve)(missing_bytes)?;
            self.stats = Some(UploadStats {
                missing_bytes,
                total_bytes: upload.total_bytes,
                ..UploadStats::default()
            });
        }
        let changed = missing.clone();
        if base.is_some()
            && missing_bytes >= LARGE_UPLOAD_BYTES_MIN
            && self.probe(&mut missing).await? >= FAST_LINK_RATE
        {
            base = None;
        }
        let (base, keeper) = (self.learn_base(base, &missing).await?, Arc::clone(upload));
        let keep_chunks =
            move || keeper.open_cache().map(|cache| keeper.keep_chunks(&cache, &changed));
        let kept = tokio::task::spawn_blocking(|| run_at_low_priority(keep_chunks));
        let response = self.exchange(missing, base, UploadRequest::Finish(pieces())).await;
        // Without the cache, the next upload only takes more bytes.
        let _ = kept.await;
        let response = response?;
        let upload = Arc::clone(upload);
        if let Ok(Some(path)) = tokio::task::spawn_blocking(move || upload.find_grown_file()).await
        {
            baton_api::problem::stop([&baton_source::artifact::still_written(&path, "")])?;
        }
        Ok(response)
    }

    /// Takes the first of the `missing` chunks and sends them. Returns the plain bytes per second.
    async fn probe(&mut self, missing: &mut Vec<ChunkRef>) -> Result<u64, UploadError> {
        let count = batches(missing, PROBE_BYTES).next().map_or(0, <[_]>::len);
        let (chunks, started_at) = (Vec::from_iter(missing.drain(..count)), Instant::now());
        let bytes = total_len(&chunks);
        self.exchange(chunks, None, UploadRequest::Begin(Vec::new())).await?;
        Ok((bytes as f64 / started_at.elapsed().as_secs_f64()) as u64)
    }

    /// Looks for the base in the cache, and asks for the signatures of the rest if they save bytes in all.
    async fn learn_base(
        &mut self,
        base: Option<UploadBase>,
        missing: &[ChunkRef],
    ) -> Result<Option<KnownBase>, UploadError> {
        let (Some(base), upload) = (base, Arc::clone(self.upload)) else { return Ok(None) };
        let mut base = run_blocking(move || KnownBase::new(&base, upload.open_cache())).await?;
        let (unknown, missing_bytes) = (base.unknown_chunks(), total_len(missing));
        let (unknown_bytes, all_bytes) =
            (base.bytes_of(&unknown), base.lens.iter().copied().map(u64::from).sum::<u64>());
        let request = |chunks| SignatureRequest::new(chunks, unknown_bytes, T::MESSAGE_BYTES_MAX);
        let whole_request = request(unknown.clone());
        let mut is_worthwhile = 2 * unknown_bytes > all_bytes
            && missing_bytes
                >= SIGNED_UPLOAD_BYTES_MIN
                    .max(whole_request.cost(unknown_bytes) * SIGNATURE_GAIN_MIN);
        if is_worthwhile && unknown_bytes >= SAMPLED_BASE_BYTES_MIN {
            let sample =
                Vec::from_iter(unknown.into_iter().skip(SAMPLE_STEP / 2).step_by(SAMPLE_STEP));
            let cost = whole_request.cost(base.bytes_of(&sample));
            let signatures = self.fetch_signatures(&base, request(sample)).await?;
            let (upload, missing) = (Arc::clone(self.upload), missing.to_vec());
            let matching_bytes =
                run_blocking(move || upload.matching_bytes(&missing, &signatures)).await?;
            is_worthwhile = matching_bytes > cost * SIGNATURE_GAIN_MIN;
        }
        if is_worthwhile {
            base.signatures = Some(self.fetch_signatures(&base, whole_request).await?);
        }
        Ok(Some(base).filter(KnownBase::is_useful))
    }

    async fn fetch_signatures(
        &mut self,
        base: &KnownBase,
        request: SignatureRequest,
    ) -> Result<SignatureIndex, UploadError> {
        match self.exchange(Vec::new(), None, UploadRequest::Sign(base.id, request.clone())).await?
        {
            UploadResponse::Signatures(bytes) => {
                Ok(SignatureIndex::new(&request, &base.lens, &bytes.decode()?))
            }
            _ => Err(unexpected_response()),
        }
    }

    /// Sends chunks and then one more request, and returns the response to that request. Another
    /// thread reads and encodes while the transport sends.
    async fn exchange(
        &mut self,
        chunks: Vec<ChunkRef>,
        base: Option<KnownBase>,
        last_request: UploadRequest,
    ) -> Result<UploadResponse, UploadError> {
        let is_content = matches!(last_request, UploadRequest::Finish(_));
        let is_probe = matches!(last_request, UploadRequest::Begin(_));
        let uses_base = base.is_some() || matches!(last_request, UploadRequest::Sign(..));
        let progress_bar = is_content.then(|| self.observer.console.progress_bar()).flatten();
        let (upload, (queue, requests)) =
            (Arc::clone(self.upload), mpsc::channel(QUEUED_REQUESTS_MAX));
        let bytes_max = T::MESSAGE_BYTES_MAX;
        let producer = tokio::task::spawn_blocking(move || {
            let (total_bytes, mut done) = (total_len(&chunks), UploadStats::default());
            let is_small = total_bytes <= SMALL_UPLOAD_BYTES_MAX;
            let effort =
                || Effort::with_time_to_spare(!is_probe && (is_small || queue.capacity() == 0));
            upload.encode(
                (&chunks, base.as_ref()),
                bytes_max,
                effort,
                |EncodedBatch { request, plain_bytes, wire_bytes }| {
                    if queue.blocking_send(codec::encode(&request)).is_err() {
                        return false;
                    }
                    done.missing_bytes += plain_bytes;
                    done.saved_bytes += plain_bytes - wire_bytes;
                    done.has_patches |= matches!(request, UploadRequest::Patch { .. });
                    if let Some(bar) = &progress_bar {
                        bar.show(
                            done.missing_bytes,
                            total_bytes,
                            &format!("bytes uploaded{}", done.describe_saving()),
                        );
                    }
                    true
                },
            )?;
            // If the queue is closed, the transport reports why.
            let _ = queue.blocking_send(codec::encode(&last_request));
            Ok::<_, CommandError>(done)
        });
        let response = self.transport.exchange(requests).await;
        let done = producer.await.map_err(CommandError::error)??;
        let is_incomplete = matches!(response, Ok(UploadResponse::Incomplete));
        self.may_patch &= !(is_incomplete && uses_base);
        if let Some(stats) =
            self.stats.as_mut().filter(|_| (is_content || is_probe) && !is_incomplete)
        {
            stats.saved_bytes += done.saved_bytes;
            stats.has_patches |= done.has_patches;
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

/// Returns the missing chunks and the base, or else the response itself.
fn split_missing(
    response: UploadResponse,
) -> Result<(Bitmap, Option<UploadBase>), Box<UploadResponse>> {
    match response {
        UploadResponse::Missing(missing) => Ok((missing, None)),
        UploadResponse::MissingWithBase(missing, base) => Ok((missing, base)),
        response => Err(Box::new(response)),
    }
}

fn unexpected_response() -> UploadError {
    CommandError::error("the server's response does not fit the upload").into()
}

async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, CommandError> + Send + 'static,
) -> Result<T, CommandError> {
    tokio::task::spawn_blocking(work).await.map_err(CommandError::error)?
}

async fn with_notice_if_slow<T>(console: &dyn Console, response: impl Future<Output = T>) -> T {
    let mut response = std::pin::pin!(response);
    if let Ok(response) = tokio::time::timeout(FIRST_RESPONSE_NOTICE_DELAY, &mut response).await {
        return response;
    }
    console.warn("waiting for the server, which may be busy with other uploads");
    response.await
}
