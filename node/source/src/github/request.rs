//! Sends HTTP requests to GitHub, with retries, redirects and rate limits. Each request blocks its
//! thread, as running git or unpacking an archive does.

use std::io::Write as _;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use reqwest::header::{ACCEPT, CONTENT_TYPE, LOCATION};
use reqwest::{Response, StatusCode, Url};
use serde_json::Value;

use super::{GithubError, GithubToken};
use baton_api::http_client::{self, describe_error};
use baton_api::wall_clock::unix_time;
use baton_files::access::FileAccess;

/// Retries of a request that a user is waiting for.
const RETRIES: u32 = 1;

/// Retries of a status report, which nobody is waiting for. The delay doubles from one second, so
/// they take about a minute in total.
const REPORT_RETRIES: u32 = 6;

/// No retry starts later than this after the first attempt.
const RETRY_WINDOW: Duration = Duration::from_secs(100);

/// Covers a request and its whole response. Does not apply to downloads.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(100);

/// A download that makes no progress for this long is aborted.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Across redirects, the token is sent only to the host of the first URL.
const REDIRECTS_MAX: usize = 10;

pub(super) struct Request<'a> {
    pub(super) url: String,
    pub(super) token: Option<&'a GithubToken>,
    pub(super) accept: &'a str,
    /// End of the current rate limit, in Unix seconds. GitHub may ban a client that keeps sending
    /// before then.
    pub(super) rate_limited_until: &'a AtomicU64,
}

impl Request<'_> {
    pub(super) fn get(&self) -> Result<String, GithubError> {
        with_retries(RETRIES, async || self.text(None).await)
    }

    pub(super) fn post(&self, body: &Value) -> Result<String, GithubError> {
        with_retries(REPORT_RETRIES, async || self.text(Some(body)).await)
    }

    /// Writes the response body to a file, and calls `progress` with the number of bytes written so
    /// far.
    pub(super) fn download(
        &self,
        to: &Path,
        progress: &mut (dyn FnMut(u64) + Send),
    ) -> Result<(), GithubError> {
        let write_error = |error: std::io::Error| GithubError::WriteFailed(error.to_string());
        with_retries(RETRIES, async || {
            let mut response = self.send(None).await?;
            let (mut file, mut size) =
                (FileAccess::Private.create_file(to).map_err(write_error)?, 0);
            while let Some(piece) =
                response.chunk().await.map_err(|it| GithubError::Failed(describe_error(it)))?
            {
                file.write_all(&piece).map_err(write_error)?;
                size += piece.len() as u64;
                progress(size);
            }
            Ok(())
        })
    }

    async fn text(&self, body: Option<&Value>) -> Result<String, GithubError> {
        let text = async {
            http_client::read_text(self.send(body).await?).await.map_err(GithubError::Failed)
        };
        let timed_out = || GithubError::Failed(format!("nothing within {REQUEST_TIMEOUT:?}"));
        tokio::time::timeout(REQUEST_TIMEOUT, text).await.map_err(|_| timed_out())?
    }

    async fn send(&self, body: Option<&Value>) -> Result<Response, GithubError> {
        let until = self.rate_limited_until.load(Ordering::Relaxed);
        if unix_time().as_secs() < until {
            return Err(GithubError::RateLimited(until));
        }
        let token = self.token.map(GithubToken::read).transpose();
        let token = token.map_err(|error| GithubError::InvalidToken(error.message))?;
        let request_error = |error| GithubError::Failed(describe_error(error));
        let client = http_client::builder().map_err(GithubError::Failed)?;
        let client = client.read_timeout(STALL_TIMEOUT).build().map_err(request_error)?;
        let first_url =
            Url::parse(&self.url).map_err(|error| GithubError::Failed(error.to_string()))?;
        let mut url = first_url.clone();
        // Follow redirects manually: reqwest would send the token to a second host that redirects
        // to itself.
        for _ in 0..=REDIRECTS_MAX {
            let mut request = match body {
                Some(body) => client
                    .post(url.clone())
                    .header(CONTENT_TYPE, "application/json")
                    .body(body.to_string()),
                None => client.get(url.clone()),
            };
            if let Some(token) = token.as_ref().filter(|_| url.origin() == first_url.origin()) {
                request = request.bearer_auth(token);
            }
            let response =
                request.header(ACCEPT, self.accept).send().await.map_err(request_error)?;
            let next_url =
                response.headers().get(LOCATION).and_then(|it| url.join(it.to_str().ok()?).ok());
            // GitHub redirects every request for a renamed repository, and expects the same request
            // at the new URL. A POST that turned into a GET would succeed without reporting
            // anything.
            let is_repeatable = |next_url: &Url| {
                body.is_none()
                    || (next_url.origin() == first_url.origin()
                        && response.status() != StatusCode::SEE_OTHER)
            };
            match (response.status(), next_url.filter(is_repeatable)) {
                (status, _) if status.is_success() => return Ok(response),
                (status, Some(next_url)) if status.is_redirection() => url = next_url,
                _ => return Err(self.error_from_response(response).await),
            }
        }
        Err(GithubError::Failed(format!("more than {REDIRECTS_MAX} redirects")))
    }

    /// Also records a rate limit, so that later requests respect it.
    async fn error_from_response(&self, response: Response) -> GithubError {
        let (status, headers) = (response.status(), response.headers().clone());
        if let Some(token) = self.token.filter(|_| status == StatusCode::UNAUTHORIZED) {
            return GithubError::InvalidToken(token.rejection_message());
        }
        let body = http_client::read_text(response).await.unwrap_or_default();
        let error = GithubError::from_response(status.as_u16(), &headers, &body);
        if let GithubError::RateLimited(until) = error {
            self.rate_limited_until.store(until, Ordering::Relaxed);
        }
        error
    }
}

/// Runs `attempt`, and retries it after a transient error. Uses a separate thread, because the
/// caller's thread may belong to an async runtime.
fn with_retries<T: Send>(
    retries: u32,
    mut attempt: impl AsyncFnMut() -> Result<T, GithubError> + Send,
) -> Result<T, GithubError> {
    let run = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| GithubError::Failed(error.to_string()))?;
        let started = Instant::now();
        for retry in 0..retries {
            let error = match runtime.block_on(attempt()) {
                Err(error) => error,
                result => return result,
            };
            match error.retry_delay().map(|pause| pause.max(Duration::from_secs(1 << retry))) {
                Some(pause) if pause < RETRY_WINDOW.saturating_sub(started.elapsed()) => {
                    std::thread::sleep(pause)
                }
                _ => return Err(error),
            }
        }
        runtime.block_on(attempt())
    };
    std::thread::scope(|scope| scope.spawn(run).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
