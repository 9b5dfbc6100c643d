//! Requests to GitHub. Each one blocks its thread, as git and the programs that unpack archives do.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use reqwest::header::{ACCEPT, CONTENT_TYPE, LOCATION};
use reqwest::{Response, Url};
use serde_json::Value;

use super::GithubError;
use crate::host::http_client::{self, reason};

/// Number of repetitions of a request for which somebody waits.
const RETRIES: u32 = 1;

/// Number of repetitions of a report, for which nobody waits. The pauses double from one second, so this takes about a minute.
const REPORT_RETRIES: u32 = 6;

/// Time after the first attempt from which no further one begins.
const REPEATED_WITHIN: Duration = Duration::from_secs(100);

/// Time for a request and its answer. Downloads may take longer.
const ANSWERED_WITHIN: Duration = Duration::from_secs(100);

/// Time after which a download without progress is given up.
const STALLED_AFTER: Duration = Duration::from_secs(60);

/// Redirects that are followed. The token goes only to the host of the first address.
const REDIRECTS_MAX: usize = 10;

/// Request to GitHub.
pub(super) struct Request<'a> {
    pub(super) url: String,
    pub(super) token: Option<&'a str>,
    pub(super) accept: &'a str,
}

impl Request<'_> {
    /// Returns the answer.
    pub(super) fn get(&self) -> Result<String, GithubError> {
        repeat(RETRIES, async || self.text(None).await)
    }

    /// Sends data, and returns the answer.
    pub(super) fn post(&self, body: &Value) -> Result<String, GithubError> {
        repeat(REPORT_RETRIES, async || self.text(Some(body)).await)
    }

    /// Writes the answer to a file, and calls `progress` with the size of the file.
    pub(super) fn download(
        &self,
        to: &Path,
        progress: &mut (dyn FnMut(u64) + Send),
    ) -> Result<(), GithubError> {
        let not_written = |error: std::io::Error| GithubError::NotWritten(error.to_string());
        repeat(RETRIES, async || {
            let mut answer = self.send(None).await?;
            let (mut file, mut size) = (File::create(to).map_err(not_written)?, 0);
            while let Some(piece) =
                answer.chunk().await.map_err(|it| GithubError::Failed(reason(it)))?
            {
                file.write_all(&piece).map_err(not_written)?;
                size += piece.len() as u64;
                progress(size);
            }
            Ok(())
        })
    }

    async fn text(&self, body: Option<&Value>) -> Result<String, GithubError> {
        let text =
            async { http_client::text(self.send(body).await?).await.map_err(GithubError::Failed) };
        let late = || GithubError::Failed(format!("nothing within {ANSWERED_WITHIN:?}"));
        tokio::time::timeout(ANSWERED_WITHIN, text).await.map_err(|_| late())?
    }

    async fn send(&self, body: Option<&Value>) -> Result<Response, GithubError> {
        let failed = |error| GithubError::Failed(reason(error));
        let client = http_client::builder().map_err(GithubError::Failed)?;
        let client = client.read_timeout(STALLED_AFTER).build().map_err(failed)?;
        let first =
            Url::parse(&self.url).map_err(|error| GithubError::Failed(error.to_string()))?;
        let mut url = first.clone();
        // reqwest's own redirects would hand the token to a second host that redirects to itself.
        for _ in 0..=REDIRECTS_MAX {
            let mut request = match body {
                Some(body) => client
                    .post(url.clone())
                    .header(CONTENT_TYPE, "application/json")
                    .body(body.to_string()),
                None => client.get(url.clone()),
            };
            if let Some(token) = self.token.filter(|_| url.origin() == first.origin()) {
                request = request.bearer_auth(token);
            }
            let answer = request.header(ACCEPT, self.accept).send().await.map_err(failed)?;
            let next =
                answer.headers().get(LOCATION).and_then(|it| url.join(it.to_str().ok()?).ok());
            match (answer.status(), next) {
                (status, _) if status.is_success() => return Ok(answer),
                // After a redirect, a POST may become a GET, whose success would mean nothing.
                (status, Some(next)) if status.is_redirection() && body.is_none() => url = next,
                (status, _) => return Err(GithubError::of(status.as_u16(), answer.headers())),
            }
        }
        Err(GithubError::Failed(format!("more than {REDIRECTS_MAX} redirects")))
    }
}

/// Makes an attempt, and repeats it after a failure that may pass. This has a thread of its own, because the caller's may belong to a
/// runtime.
fn repeat<T: Send>(
    retries: u32,
    mut attempt: impl AsyncFnMut() -> Result<T, GithubError> + Send,
) -> Result<T, GithubError> {
    let run = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| GithubError::Failed(error.to_string()))?;
        let begun = Instant::now();
        for retry in 0..retries {
            let error = match runtime.block_on(attempt()) {
                Err(error) => error,
                done => return done,
            };
            match error.passes_after().map(|pause| pause.max(Duration::from_secs(1 << retry))) {
                Some(pause) if pause < REPEATED_WITHIN.saturating_sub(begun.elapsed()) => {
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
