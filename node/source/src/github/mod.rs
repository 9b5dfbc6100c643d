//! Blocking client for GitHub's REST API, scoped to one repository.

mod error;
pub mod release;
mod request;
mod token;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use baton_base::id::GroupName;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;

use super::git::Repository;
use baton_api::exit::CommandError;
use request::Request;

pub use error::GithubError;
pub use token::GithubToken;

pub const DEFAULT_API_URL: &str = "https://api.github.com";

const JSON_MEDIA_TYPE: &str = "application/vnd.github+json";

/// Makes GitHub send a file's content instead of its metadata.
const FILE_MEDIA_TYPE: &str = "application/octet-stream";

/// API client for one repository.
#[derive(Clone)]
pub struct GithubClient {
    api_url: String,
    /// Owner and name of the repository.
    repository_name: String,
    token: Option<GithubToken>,
    /// End of the current rate limit, in Unix seconds. Shared by all clones of this client.
    rate_limited_until: Arc<AtomicU64>,
}

impl GithubClient {
    /// Creates a client that uses the repository's token. Fails unless `api` belongs to the
    /// repository's host, so that the token goes nowhere else.
    pub fn new(repository: &Repository, api: &str) -> Result<Self, CommandError> {
        let api = api.trim_end_matches('/');
        let host = host_of(api);
        let name = repository.name_on(host).ok_or_else(|| {
            CommandError::refused(format!(
                "{} is not on {host}; for GitHub Enterprise, add --api https://HOST/api/v3, or on GHE.com --api https://api.HOST",
                repository.address()
            ))
        })?;
        let token = repository.token().cloned();
        let (api, name) = (api.to_owned(), name.to_owned());
        Ok(Self { api_url: api, repository_name: name, token, rate_limited_until: Arc::default() })
    }

    /// GitHub allows only a few requests without a token.
    pub fn has_token(&self) -> bool {
        self.token.is_some()
    }

    /// Fetches JSON from `path`, which is relative to the repository's API URL.
    fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, GithubError> {
        let response = self.request(path, JSON_MEDIA_TYPE).get()?;
        serde_json::from_str(&response).map_err(|error| {
            GithubError::Failed(format!("{}: the answer cannot be read: {error}", self.url(path)))
        })
    }

    /// Returns the id of the last deployment of a commit, unless it has a status already.
    pub fn open_deployment(
        &self,
        commit: &str,
        group: &GroupName,
    ) -> Result<Option<u64>, GithubError> {
        let path = format!("deployments?sha={commit}&environment={group}&per_page=1");
        let Some(&Deployment { id }) = self.get::<Vec<_>>(&path)?.first() else { return Ok(None) };
        let statuses: Vec<IgnoredAny> =
            self.get(&format!("deployments/{id}/statuses?per_page=1"))?;
        Ok(statuses.is_empty().then_some(id))
    }

    /// Posts JSON, and returns the response body.
    pub fn post(&self, path: &str, body: &Value) -> Result<String, GithubError> {
        self.request(path, JSON_MEDIA_TYPE).post(body)
    }

    /// Downloads a file, and calls `progress` with the number of bytes written so far.
    fn download(
        &self,
        path: &str,
        to: &Path,
        progress: &mut (dyn FnMut(u64) + Send),
    ) -> Result<(), GithubError> {
        self.request(path, FILE_MEDIA_TYPE).download(to, progress)
    }

    fn request<'a>(&'a self, path: &str, accept: &'a str) -> Request<'a> {
        Request {
            url: self.url(path),
            token: self.token.as_ref(),
            accept,
            rate_limited_until: &self.rate_limited_until,
        }
    }

    fn url(&self, path: &str) -> String {
        format!("{}/repos/{}/{path}", self.api_url, self.repository_name)
    }
}

#[derive(serde::Deserialize)]
struct Deployment {
    id: u64,
}

/// Returns the git host that belongs to an API URL.
fn host_of(api: &str) -> &str {
    let host = api.split("://").nth(1).and_then(|rest| rest.split('/').next()).unwrap_or(api);
    // Only github.com and GHE.com serve the API from a separate `api.` host.
    let is_github_domain = |domain: &&str| *domain == "github.com" || domain.ends_with(".ghe.com");
    host.strip_prefix("api.").filter(is_github_domain).unwrap_or(host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_goes_only_to_the_host_of_its_repository() {
        let of = |address, api| GithubClient::new(&Repository::parse(address).unwrap(), api);
        let enterprise = "https://git.example.org/api/v3/";
        let url = |address, api| of(address, api).map(|it| it.url("releases"));
        assert_eq!(
            url("github:acme/shop@v1", DEFAULT_API_URL).unwrap(),
            "https://api.github.com/repos/acme/shop/releases"
        );
        assert_eq!(
            url("git+https://git.example.org/acme/shop.git", enterprise).unwrap(),
            "https://git.example.org/api/v3/repos/acme/shop/releases"
        );
        assert!(url("github:acme/shop", enterprise).is_err());
        assert!(url("git+https://git.example.org/acme/shop.git", DEFAULT_API_URL).is_err());
        assert!(url("git+ssh://git@git.example.org/acme/shop.git", DEFAULT_API_URL).is_err());
        assert!(url("git+https://github.com.example.org/acme/shop.git", DEFAULT_API_URL).is_err());
        for address in [
            "git+ssh://git@github.com/acme/shop",
            "git+git@github.com:acme/shop.git",
            "git+ssh://git@ssh.github.com:443/acme/shop.git",
        ] {
            assert_eq!(
                url(address, DEFAULT_API_URL).unwrap(),
                "https://api.github.com/repos/acme/shop/releases"
            );
        }
        assert_eq!(
            url("git+https://acme.ghe.com/acme/shop.git", "https://api.acme.ghe.com").unwrap(),
            "https://api.acme.ghe.com/repos/acme/shop/releases"
        );
    }
}
