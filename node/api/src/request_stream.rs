//! Reads the body of an upload as it arrives, and gives up on a client that is too slow.

use std::time::Duration;

use axum::body::{Body, BodyDataStream, Bytes};
use futures::StreamExt as _;
use tokio::time::{Instant, timeout_at};

use crate::error::ApiError;
use crate::upload::UploadResponse;

/// An upload must deliver at least [`PROGRESS_BYTES`] in this time.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);

/// Far less than the slowest useful connection delivers in [`PROGRESS_TIMEOUT`].
const PROGRESS_BYTES: usize = 64 * 1024;

/// Bytes of a failed upload that are still read. Closing the connection while the client sends
/// would discard the response that says what has failed.
const DISCARDED_BYTES_MAX: usize = 1024 * 1024 * 1024;

pub struct RequestStream {
    parts: BodyDataStream,
    /// Bytes that have arrived and are not part of a returned message yet.
    buffer: Vec<u8>,
    /// Bytes that must arrive within the time that is left.
    progress_due: (usize, Duration),
}

impl RequestStream {
    pub fn new(body: Body) -> Self {
        Self {
            parts: body.into_data_stream(),
            buffer: Vec::new(),
            progress_due: (PROGRESS_BYTES, PROGRESS_TIMEOUT),
        }
    }

    /// Returns the next bytes, or `None` at the end. Only the wait for them counts against the
    /// client, and not the time that this server takes between two calls.
    async fn next_part(&mut self) -> Result<Option<Bytes>, ApiError> {
        let (bytes_due, deadline) = (self.progress_due.0, Instant::now() + self.progress_due.1);
        let part = timeout_at(deadline, self.parts.next()).await;
        let part = part.map_err(|_| ApiError::busy("the upload is too slow, or has stopped"))?;
        let part = part
            .transpose()
            .map_err(|error| ApiError::busy(format!("the upload has failed: {error}")))?;
        self.progress_due = match bytes_due.saturating_sub(part.as_ref().map_or(0, Bytes::len)) {
            0 => (PROGRESS_BYTES, PROGRESS_TIMEOUT),
            bytes_due => (bytes_due, deadline.saturating_duration_since(Instant::now())),
        };
        Ok(part)
    }

    /// Returns the next message of at most `bytes_max` bytes, or `None` at the end of the body.
    async fn next_message(&mut self, bytes_max: usize) -> Result<Option<Vec<u8>>, ApiError> {
        loop {
            if let Some((length, rest)) = self.buffer.split_first_chunk() {
                let length = u32::from_le_bytes(*length) as usize;
                if length > bytes_max {
                    return Err(ApiError::refused("a request of the upload is too large"));
                }
                if let Some((message, rest)) = rest.split_at_checked(length) {
                    let message = message.to_vec();
                    self.buffer = rest.to_vec();
                    return Ok(Some(message));
                }
            }
            match self.next_part().await? {
                Some(part) => self.buffer.extend_from_slice(&part),
                None if self.buffer.is_empty() => return Ok(None),
                None => return Err(ApiError::refused("the upload ends within a request")),
            }
        }
    }

    /// Passes each message to `handle` for as long as the result is `Stored`. Returns the last
    /// result.
    pub async fn handle_messages<F: Future<Output = Result<UploadResponse, ApiError>>>(
        mut self,
        bytes_max: usize,
        handle: impl Fn(Vec<u8>) -> F,
    ) -> Result<UploadResponse, ApiError> {
        let mut result = Ok(UploadResponse::Stored);
        while matches!(result, Ok(UploadResponse::Stored))
            && let Some(message) = self.next_message(bytes_max).await?
        {
            result = handle(message).await;
        }
        let mut discarded_bytes = 0;
        while discarded_bytes < DISCARDED_BYTES_MAX
            && let Ok(Some(part)) = self.next_part().await
        {
            discarded_bytes += part.len();
        }
        result
    }
}
