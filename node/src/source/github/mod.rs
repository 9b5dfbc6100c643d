//! Client for GitHub's API.

mod error;
pub mod release;
mod request;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use serde::de::DeserializeOwned;
use serde_json::Value;

use super::git::Repository;
use crate::exit::Failed;
use crate::wall_clock::since_1970;
use request::Request;

pub use error::GithubError;

/// Address of the API for github.com.
pub const API: &str = "https://api.github.com";

/// Media type of the API's answers.
const JSON: &str = "application/vnd.github+json";

/// Media type with which GitHub sends a file instead of its description.
const FILE: &str = "application/octet-stream";

/// Repository on GitHub, as its API knows it.
#[derive(Clone)]
pub struct Github {
    api: String,
    /// Owner and name of the repository.
    name: String,
    token: Option<String>,
    /// Time before which GitHub wants no questions, in seconds since 1970. All copies of this client obey it.
    limited_until: Arc<AtomicU64>,
}

impl Github {
    /// Returns the client for a repository, with its token. The API must belong to the host of the repository.
    pub fn of(repository: &Repository, api: &str) -> Result<Self, Failed> {
        let api = api.trim_end_matches('/');
        let host = host_of(api);
        let name = repository.name_on(host).ok_or_else(|| {
            Failed::refused(format!(
                "{} is not on {host}; for GitHub Enterprise, add --api https://HOST/api/v3",
                repository.address()
            ))
        })?;
        let token = repository.token().map(str::to_owned);
        let (api, name) = (api.to_owned(), name.to_owned());
        Ok(Self { api, name, token, limited_until: Arc::default() })
    }

    /// Returns whether GitHub knows who asks. It answers few requests of others.
    pub fn has_token(&self) -> bool {
        self.token.is_some()
    }

    /// Asks for a description of something in the repository.
    fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, GithubError> {
        let until = self.limited_until.load(Ordering::Relaxed);
        if since_1970().as_secs() < until {
            return Err(GithubError::RateLimited(Some(until)));
        }
        let answer = self.request(path, JSON).get().inspect_err(|error| {
            if let GithubError::RateLimited(Some(until)) = error {
                self.limited_until.store(*until, Ordering::Relaxed);
            }
        })?;
        serde_json::from_str(&answer).map_err(|error| {
            GithubError::Failed(format!("{}: the answer cannot be read: {error}", self.url(path)))
        })
    }

    /// Sends a description, and returns the answer.
    pub fn post(&self, path: &str, body: &Value) -> Result<String, GithubError> {
        self.request(path, JSON).post(body)
    }

    /// Writes a file of the repository to the disk, and calls `progress` with the number of bytes that are there.
    fn download(
        &self,
        path: &str,
        to: &Path,
        progress: &mut (dyn FnMut(u64) + Send),
    ) -> Result<(), GithubError> {
        self.request(path, FILE).download(to, progress)
    }

    fn request<'a>(&'a self, path: &str, accept: &'a str) -> Request<'a> {
        Request { url: self.url(path), token: self.token.as_deref(), accept }
    }

    fn url(&self, path: &str) -> String {
        format!("{}/repos/{}/{path}", self.api, self.name)
    }
}

/// Returns the host of the repositories to which an API belongs.
fn host_of(api: &str) -> &str {
    let host = api.split("://").nth(1).and_then(|rest| rest.split('/').next()).unwrap_or(api);
    // Only github.com has the API on a host of its own.
    if host == "api.github.com" { "github.com" } else { host }
}

/// Reads a token from its file.
pub fn read_token(path: &Path) -> Result<String, Failed> {
    let refused = |why: &str| Failed::refused(format!("{}: {why}", path.display()));
    let text = std::fs::File::open(path)
        .and_then(crate::host::file::read_secret)
        .map_err(|error| refused(&error.to_string()))?;
    let token = text.trim();
    // Another file, such as a private key, must not be sent to GitHub.
    let is_token = !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic());
    is_token.then(|| token.to_owned()).ok_or_else(|| refused("the file must hold only a token"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_goes_only_to_the_host_of_its_repository() {
        let of = |address, api| Github::of(&Repository::parse(address).unwrap(), api);
        let enterprise = "https://git.example.org/api/v3/";
        let url = |address, api| of(address, api).map(|it| it.url("releases"));
        assert_eq!(
            url("github:acme/shop@v1", API).unwrap(),
            "https://api.github.com/repos/acme/shop/releases"
        );
        assert_eq!(
            url("git+https://git.example.org/acme/shop.git", enterprise).unwrap(),
            "https://git.example.org/api/v3/repos/acme/shop/releases"
        );
        assert!(url("github:acme/shop", enterprise).is_err());
        assert!(url("git+https://git.example.org/acme/shop.git", API).is_err());
    }

    #[test]
    fn an_error_shows_no_part_of_a_file_that_holds_no_token() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "-----BEGIN KEY-----\nsecret\n").unwrap();
        let message = read_token(file.path()).unwrap_err().message;
        assert!(message.ends_with("must hold only a token") && !message.contains("secret"));
        std::fs::write(file.path(), "ghp_token\n").unwrap();
        assert_eq!(read_token(file.path()).unwrap(), "ghp_token");
    }
}
