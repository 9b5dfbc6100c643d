//! Downloads a file from a URL. An interrupted download resumes, also in a later command.
//!
//! A signed URL has a secret in its query, so only the address without it is ever shown or stored.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use baton_api::context::{ClientContext, ProgressTimer};
use baton_api::exit::CommandError;
use baton_api::http_client::{self, describe_error};
use baton_api::view::format_bytes;
use baton_base::backoff::Backoff;
use baton_base::limits::RELEASE_BYTES_MAX;
use baton_files::access::FileAccess;
use baton_files::disk::free_bytes;
use reqwest::header::{
    ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_RANGE, CONTENT_TYPE, ETAG, HeaderName, IF_RANGE,
    LAST_MODIFIED, RANGE,
};
use reqwest::{Client, Response, StatusCode, Url, redirect};

use crate::ReleaseSource;
use crate::checkouts::{self, temporary_directory_in};
use crate::checksum::Checksum;

/// Directory in the data directory. It keeps one unfinished download, until another one begins.
const DOWNLOADS_DIR: &str = "downloads";

/// Attempts in a row that bring the download no further. Their delays take half a minute.
const FAILURES_MAX: u32 = 5;
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(16));

const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Address of a file. It is displayed without its user, password, query and fragment.
#[derive(Clone, derive_more::Display)]
#[display("{}{}", _0.origin().ascii_serialization(), _0.path())]
pub struct FileUrl(Url);

enum DownloadError {
    /// Another attempt may succeed.
    Interrupted(String),
    Refused(String),
}

impl From<std::io::Error> for DownloadError {
    fn from(error: std::io::Error) -> Self {
        Self::Refused(error.to_string())
    }
}

impl From<reqwest::Error> for DownloadError {
    fn from(error: reqwest::Error) -> Self {
        let kind = if error.is_redirect() || error.is_builder() {
            Self::Refused
        } else {
            Self::Interrupted
        };
        kind(describe_error(error))
    }
}

impl FileUrl {
    /// Returns `None` for an argument that does not begin like a URL.
    pub fn parse(argument: &str) -> Option<Result<Self, CommandError>> {
        let argument = argument.trim();
        let (scheme, _) = argument.split_once("://")?;
        ["http", "https"].iter().find(|it| scheme.eq_ignore_ascii_case(it))?;
        let url = Url::parse(argument)
            .map_err(|error| CommandError::refused(format!("the URL is invalid: {error}")));
        Some(url.map(Self).and_then(|url| url.file_name().map(|_| url)))
    }

    /// Returns the whole URL, with its secrets.
    pub fn expose(&self) -> &str {
        self.0.as_str()
    }

    fn file_name(&self) -> Result<String, CommandError> {
        let segment = self.0.path().rsplit('/').next().unwrap_or_default();
        let name = percent_encoding::percent_decode_str(segment).decode_utf8().unwrap_or_default();
        match name.is_empty() || name.contains(['/', '\0']) {
            true => {
                Err(CommandError::refused(format!("{self} does not end with the name of a file")))
            }
            false => Ok(name.into_owned()),
        }
    }

    /// Downloads the file into this server's data directory, and verifies it if `sha256` is given.
    pub async fn download(
        &self,
        context: &ClientContext,
        sha256: Option<Checksum>,
    ) -> Result<ReleaseSource, CommandError> {
        let downloads = context.data_dir.join(DOWNLOADS_DIR);
        let io_error = |error| CommandError::refused(format!("{}: {error}", downloads.display()));
        // The next signature of the same file has another query, and must find this part.
        let directory = downloads.join(format!(
            "{}{}",
            checkouts::PREFIX,
            Checksum::of_bytes(self.to_string())
        ));
        let lock = [&downloads, &directory]
            .into_iter()
            .try_for_each(|it| FileAccess::Private.ensure_directory(it));
        let lock = lock.and_then(|()| File::open(&directory)).map_err(io_error)?;
        lock.try_lock()
            .map_err(|_| CommandError::refused(format!("another command is downloading {self}")))?;
        let checkout = temporary_directory_in(&downloads)?;
        let download = Download {
            url: self,
            part: directory.join("part"),
            validator: directory.join("validator"),
            context,
        };
        download.run().await?;
        let path = checkout.path().join(self.file_name()?);
        fs::rename(&download.part, &path)
            .and_then(|()| {
                fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o644))
            })
            .and_then(|()| baton_files::remove::tree(&directory))
            .map_err(io_error)?;
        if let Some(expected) = sha256 {
            context
                .run_step("computing the SHA-256", || expected.verify(&path, &self.to_string()))?;
        }
        Ok(ReleaseSource::in_checkout(checkout, path))
    }
}

struct Download<'a> {
    url: &'a FileUrl,
    part: PathBuf,
    /// File with the header by which the server recognizes the content that `part` begins with.
    validator: PathBuf,
    context: &'a ClientContext,
}

impl Download<'_> {
    async fn run(&self) -> Result<(), CommandError> {
        let client = http_client::builder().and_then(|builder| {
            // A `Referer` would give the query to the next host.
            let builder = builder
                .redirect(redirect::Policy::default())
                .referer(false)
                .read_timeout(STALL_TIMEOUT);
            builder.https_only(self.url.0.scheme() == "https").build().map_err(describe_error)
        });
        let (client, mut backoff, mut furthest) =
            (client.map_err(CommandError::error)?, RETRY_BACKOFF, self.size());
        loop {
            let reason = match self.attempt(&client).await {
                Ok(()) => return Ok(()),
                Err(DownloadError::Refused(reason)) => {
                    return Err(CommandError::refused(format!(
                        "{}: {reason}; nothing was changed",
                        self.url
                    )));
                }
                Err(DownloadError::Interrupted(reason)) => reason,
            };
            if self.size() > furthest {
                (furthest, backoff) = (self.size(), RETRY_BACKOFF);
            } else if backoff.failures() >= FAILURES_MAX {
                return Err(CommandError::error(format!(
                    "{}: {reason}. To go on, repeat this command",
                    self.url
                )));
            }
            self.context.print_progress(|| format!("the download is interrupted: {reason}"));
            tokio::time::sleep(backoff.fail()).await;
        }
    }

    fn size(&self) -> u64 {
        self.part.metadata().map_or(0, |metadata| metadata.len())
    }

    async fn attempt(&self, client: &Client) -> Result<(), DownloadError> {
        let mut request = client.get(self.url.0.clone()).header(ACCEPT_ENCODING, "identity");
        let stored = fs::read_to_string(&self.validator).unwrap_or_default();
        let validator = stored
            .split_once('\n')
            .filter(|(scope, value)| *scope == self.scope(value) && self.size() > 0);
        if let Some((_, value)) = validator {
            request =
                request.header(RANGE, format!("bytes={}-", self.size())).header(IF_RANGE, value);
        }
        let mut response = request.send().await?;
        let (mut file, mut size, total) =
            self.open_part(&response, validator.map(|(_, value)| value))?;
        self.context.print_progress(|| {
            let resumed =
                if size > 0 { format!(", from {} on", format_bytes(size)) } else { String::new() };
            format!(
                "downloading {} ({}){resumed}",
                self.url,
                total.map_or("size unknown".to_owned(), format_bytes)
            )
        });
        let (bar, mut timer) =
            (self.context.console.progress_bar(), ProgressTimer::new(Instant::now()));
        while let Some(bytes) = response.chunk().await? {
            size += bytes.len() as u64;
            if size > total.unwrap_or(RELEASE_BYTES_MAX) {
                return Err(DownloadError::Refused("the file is larger than it may be".to_owned()));
            }
            file.write_all(&bytes)?;
            if let Some((bar, total)) = bar.as_ref().zip(total) {
                bar.show(size, total, "bytes downloaded");
            } else if let Some(line) = timer.poll_line(Instant::now(), "downloading") {
                self.context.print_progress(|| format!("{line}, {}", format_bytes(size)));
            }
        }
        match total.is_none_or(|total| total == size) {
            true => Ok(()),
            false => Err(DownloadError::Interrupted("the server has sent only a part".to_owned())),
        }
    }

    /// Returns for which URLs a validator holds. Another query may name another file of the same date.
    fn scope(&self, validator: &str) -> String {
        if validator.starts_with('"') {
            String::new()
        } else {
            Checksum::of_bytes(self.url.expose()).to_string()
        }
    }

    /// Opens the part for the body of `response`. Also returns its size, and that of the whole file.
    fn open_part(
        &self,
        response: &Response,
        sent_validator: Option<&str>,
    ) -> Result<(File, u64, Option<u64>), DownloadError> {
        let header =
            |name: HeaderName| response.headers().get(name).and_then(|value| value.to_str().ok());
        let validator = header(ETAG).filter(|tag| tag.starts_with('"')).or(header(LAST_MODIFIED));
        let range = header(CONTENT_RANGE).and_then(|range| {
            let (start, rest) = range.strip_prefix("bytes ")?.split_once('-')?;
            Some((start.parse::<u64>().ok()?, rest.split_once('/')?.1.parse::<u64>().ok()?))
        });
        let status = response.status();
        let (start, total) = match (status, range) {
            (StatusCode::OK, _) => (0, response.content_length()),
            // Some servers ignore `If-Range`.
            (StatusCode::PARTIAL_CONTENT, Some((start, total)))
                if start == self.size()
                    && sent_validator.is_some()
                    && validator == sent_validator =>
            {
                (start, Some(total))
            }
            (StatusCode::PARTIAL_CONTENT | StatusCode::RANGE_NOT_SATISFIABLE, _) => {
                FileAccess::Private.write(&self.validator, "")?;
                return Err(DownloadError::Interrupted("the server cannot resume it".to_owned()));
            }
            _ if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS => {
                return Err(DownloadError::Interrupted(format!("the server answers {status}")));
            }
            _ => return Err(DownloadError::Refused(format!("the server answers {status}"))),
        };
        let is_page = header(CONTENT_TYPE).is_some_and(|kind| kind.starts_with("text/html"));
        if is_page && !self.url.0.path().to_ascii_lowercase().contains(".htm") {
            return Err(DownloadError::Refused(
                "this is a web page, such as a login, and not the file. Use the address of its download".to_owned(),
            ));
        }
        // Some servers describe a `.gz` file like that, and its name then tells the truth.
        if let Some(encoding) = header(CONTENT_ENCODING).filter(|it| *it != "identity")
            && !self.url.0.path().ends_with("gz")
        {
            return Err(DownloadError::Refused(format!(
                "the server sends the file only encoded as {encoding:?}. Download and decode it, and deploy the result"
            )));
        }
        if start == 0 {
            // The part is emptied first, so that no crash leaves old bytes beside a new validator.
            FileAccess::Private.create_file(&self.part)?.sync_all()?;
            let text = validator.map(|value| format!("{}\n{value}", self.scope(value)));
            FileAccess::Private.write(&self.validator, text.unwrap_or_default())?;
        }
        check_disk_space(&self.part, total.unwrap_or_default().saturating_sub(start))?;
        Ok((FileAccess::Private.open_for_append(&self.part)?, start, total))
    }
}

fn check_disk_space(part: &Path, needed: u64) -> Result<(), DownloadError> {
    match free_bytes(part)? {
        free if free >= needed => Ok(()),
        free => Err(DownloadError::Refused(format!(
            "the disk is full: {} are needed, and {} are free",
            format_bytes(needed),
            format_bytes(free)
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_names_its_file_and_hides_its_secrets() {
        let url = FileUrl::parse(
            " HTTPS://ann:secret@Example.org:8443/a/my%20model.bin?sig=secret#secret",
        )
        .unwrap()
        .unwrap();
        assert_eq!(url.to_string(), "https://example.org:8443/a/my%20model.bin");
        assert_eq!(url.file_name().unwrap(), "my model.bin");
        for text in [
            "https://example.org/?sig=secret",
            "http://a/..%2Fb?sig=secret",
            "http://a/%2e%2e",
            "http://[?sig=secret",
        ] {
            assert!(
                !FileUrl::parse(text).unwrap().err().unwrap().message.contains("secret"),
                "{text}"
            );
        }
        assert!(
            ["git+https://example.org/a", "./http://a", "v1"]
                .iter()
                .all(|it| FileUrl::parse(it).is_none())
        );
    }
}
