//! Requests to GitHub. They are made by `curl`, which knows the proxies and certificates of this server.

use std::io::{ErrorKind, Write as _};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use serde_json::Value;

use super::GithubError;
use crate::curl::CurlOptions;

/// Options of every request. Headers are written before the answer, and further options are read from standard input.
const OPTIONS: [&str; 12] = [
    "--silent",
    "--show-error",
    "--fail",
    "--retry-connrefused",
    "--retry-max-time",
    "100",
    "--connect-timeout",
    "10",
    "--dump-header",
    "-",
    "--config",
    "-",
];

/// Number of repetitions of a request for which somebody waits.
const RETRIES: &str = "1";

/// Number of repetitions of a report, for which nobody waits: about a minute.
const REPORT_RETRIES: &str = "6";

/// Time for a request and its answer, in seconds. Downloads may take longer.
const ANSWERED_WITHIN: &str = "100";

/// Time after which a download without progress is given up, in seconds.
const STALLED_AFTER: &str = "60";

/// Exit code of curl if it cannot write to the disk.
const NOT_WRITTEN: i32 = 23;

/// Interval at which the progress of a download is looked at.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Request to GitHub, as a configuration of curl.
pub(super) struct Request(CurlOptions);

impl Request {
    /// Creates a request. The token is an option from standard input, because every user of this server can read the arguments of
    /// a process.
    pub fn new(url: &str, token: Option<&str>, accept: &str) -> Self {
        let token = token.map(|token| format!("Authorization: Bearer {token}"));
        let request = Self(CurlOptions::default())
            .with("url", url)
            .with("header", &format!("Accept: {accept}"))
            .with("header", "User-Agent: baton");
        token.into_iter().fold(request, |request, token| request.with("header", &token))
    }

    fn with(self, option: &str, value: &str) -> Self {
        Self(self.0.with(option, value))
    }

    /// Makes curl follow redirects. It sends the token only to the host of the first address.
    fn redirected(self) -> Self {
        Self(self.0.with_flag("location"))
    }

    /// Returns the answer.
    pub fn get(self) -> Result<String, GithubError> {
        let request = self.redirected().with("retry", RETRIES).with("max-time", ANSWERED_WITHIN);
        answer(&ended(request.start()?)?)
    }

    /// Sends data, and returns the answer.
    pub fn post(self, body: &Value) -> Result<String, GithubError> {
        let request = self.with("retry", REPORT_RETRIES).with("max-time", ANSWERED_WITHIN);
        answer(&ended(request.with_data(body).start()?)?)
    }

    fn with_data(self, body: &Value) -> Self {
        self.with("header", "Content-Type: application/json").with("data-raw", &body.to_string())
    }

    /// Writes the answer to a file, and calls `progress` with the size of the file.
    pub fn download(self, to: &Path, progress: &mut dyn FnMut(u64)) -> Result<(), GithubError> {
        let path = to.to_string_lossy();
        let request = self.redirected().with("retry", RETRIES).with("output", &path);
        let request = request.with("speed-limit", "1").with("speed-time", STALLED_AFTER);
        let mut curl = request.start()?;
        // The headers fit into the buffer of the pipe, so that curl does not wait for their reader.
        while curl.try_wait().map_err(failed)?.is_none() {
            std::thread::sleep(LOOK_EVERY);
            progress(to.metadata().map_or(0, |file| file.len()));
        }
        answer(&ended(curl)?).map(drop)
    }

    fn start(self) -> Result<Child, GithubError> {
        let mut curl = Command::new("curl");
        curl.args(OPTIONS).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut curl = curl.spawn().map_err(|error| match error.kind() {
            ErrorKind::NotFound => failed("curl is not installed: apt install curl"),
            _ => failed(format!("curl: {error}")),
        })?;
        if let Some(mut input) = curl.stdin.take() {
            input.write_all(self.0.as_str().as_bytes()).map_err(failed)?;
        }
        Ok(curl)
    }
}

fn failed(why: impl ToString) -> GithubError {
    GithubError::Failed(why.to_string())
}

fn ended(curl: Child) -> Result<Output, GithubError> {
    curl.wait_with_output().map_err(failed)
}

fn answer(ended: &Output) -> Result<String, GithubError> {
    let text = String::from_utf8_lossy(&ended.stdout);
    let (headers, body) = parts(&text);
    if ended.status.success() {
        return Ok(body.trim().to_owned());
    }
    // Each attempt has a message.
    let messages = String::from_utf8_lossy(&ended.stderr);
    let last = messages.trim().lines().last().unwrap_or("curl has failed");
    Err(match ended.status.code() {
        Some(NOT_WRITTEN) => GithubError::NotWritten(last.to_owned()),
        _ => GithubError::of(headers, last),
    })
}

/// Separates the answer from its headers. The headers of earlier attempts and of redirects come before them.
fn parts(text: &str) -> (&str, &str) {
    let (mut headers, mut rest) = ("", text);
    while rest.starts_with("HTTP/")
        && let Some((next, after)) = rest.split_once("\r\n\r\n")
    {
        (headers, rest) = (next, after);
    }
    (headers, rest)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_quote_in_a_reason_adds_no_option_to_curl() {
        let body = json!({ "description": "it said \"no\"\noutput = /etc/passwd" });
        let request = Request::new("https://example.org", Some("secret"), "text/plain");
        let Request(config) = request.with_data(&body);
        let config = config.as_str();
        assert_eq!(config.lines().count(), 6, "{config}");
        assert!(config.ends_with(
            "data-raw = \"{\\\"description\\\":\\\"it said \\\\\\\"no\\\\\\\"\\\\noutput = /etc/passwd\\\"}\"\n"
        ), "{config}");
    }

    #[test]
    fn the_answer_follows_the_headers_of_all_attempts() {
        let text = "HTTP/1.1 502 Bad\r\na: 1\r\n\r\nHTTP/2 200 \r\nb: 2\r\n\r\n{}";
        assert_eq!(parts(text), ("HTTP/2 200 \r\nb: 2", "{}"));
        assert_eq!(parts(""), ("", ""));
    }
}
