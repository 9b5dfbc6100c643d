//! HTTP client for external servers. It uses this machine's proxy settings and trusted
//! certificates.

use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use reqwest::header::{HeaderMap, RETRY_AFTER};
use reqwest::redirect::Policy;
use reqwest::{Client, ClientBuilder, NoProxy, Proxy, Response};
use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, RootCertStore};

const RESPONSE_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Includes the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(900);
const DOWNLOAD_READ_TIMEOUT: Duration = Duration::from_secs(60);

/// Directory of the system's certificates, which are trusted in addition to a bundle in
/// `CURL_CA_BUNDLE` or `SSL_CERT_FILE`. `SSL_CERT_DIR` overrides it.
const SYSTEM_CERTIFICATE_DIR: &str = "/etc/ssl/certs";

/// Returns the value of the first of these environment variables that is not empty.
fn first_env_var(names: &[&str]) -> Option<String> {
    names.iter().filter_map(|name| std::env::var(name).ok()).find(|value| !value.is_empty())
}

/// Reads the proxies from the environment as curl does: lowercase names take precedence, and
/// `HTTP_PROXY` is ignored.
fn proxies() -> Result<Vec<Proxy>, reqwest::Error> {
    let no_proxy_hosts = first_env_var(&["no_proxy", "NO_PROXY"]).unwrap_or_default();
    if no_proxy_hosts.trim() == "*" {
        return Ok(Vec::new());
    }
    let proxies = [
        first_env_var(&["http_proxy"]).map(Proxy::http),
        first_env_var(&["https_proxy", "HTTPS_PROXY"]).map(Proxy::https),
        first_env_var(&["all_proxy", "ALL_PROXY"]).map(Proxy::all),
    ];
    proxies
        .into_iter()
        .flatten()
        .map(|proxy| Ok(proxy?.no_proxy(NoProxy::from_string(&no_proxy_hosts))))
        .collect()
}

/// Returns the certificates that this machine trusts. They are read each time, so that a new one
/// needs no restart of the daemon.
pub fn trusted_certificates() -> Vec<CertificateDer<'static>> {
    let load_result = match first_env_var(&["CURL_CA_BUNDLE", "SSL_CERT_FILE"]) {
        Some(file) => {
            let directory = first_env_var(&["SSL_CERT_DIR"])
                .unwrap_or_else(|| SYSTEM_CERTIFICATE_DIR.to_owned());
            let directory = Some(Path::new(&directory)).filter(|it| it.is_dir());
            rustls_native_certs::load_certs_from_paths(Some(Path::new(&file)), directory)
        }
        None => rustls_native_certs::load_native_certs(),
    };
    load_result
        .errors
        .iter()
        .for_each(|error| tracing::warn!(%error, "cannot read trusted certificates"));
    load_result.certs
}

/// Returns a builder for a client that follows no redirects, and honors `https_proxy`, `http_proxy`
/// and `no_proxy`.
pub fn builder() -> Result<ClientBuilder, String> {
    // Without any certificates, plain HTTP must still work.
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(trusted_certificates());
    let tls = ClientConfig::builder_with_provider(Arc::new(
        rustls::crypto::aws_lc_rs::default_provider(),
    ));
    let tls = tls.with_safe_default_protocol_versions().map_err(|error| error.to_string())?;
    let proxies = proxies()
        .map_err(|error| format!("the address of the proxy: {}", describe_error(error)))?;
    Ok(proxies
        .into_iter()
        .fold(Client::builder().no_proxy(), ClientBuilder::proxy)
        .tls_backend_preconfigured(tls.with_root_certificates(roots).with_no_client_auth())
        .user_agent("baton")
        .redirect(Policy::none())
        .connect_timeout(CONNECT_TIMEOUT))
}

/// Returns a client with the settings of [`builder`].
pub fn client() -> Result<Client, String> {
    builder()?.build().map_err(describe_error)
}

/// Reads a response body of at most [`RESPONSE_BYTES_MAX`].
pub async fn read_text(mut response: Response) -> Result<String, String> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(describe_error)? {
        body.extend(chunk);
        if body.len() > RESPONSE_BYTES_MAX {
            return Err(format!("the answer has more than {RESPONSE_BYTES_MAX} bytes"));
        }
    }
    Ok(String::from_utf8_lossy(&body).into_owned())
}

/// Downloads a public file. Follows redirects, except from HTTPS to HTTP.
pub async fn download(
    url: &str,
    mut writer: impl std::io::Write,
    bytes_max: u64,
) -> Result<(), String> {
    let client = builder()?.redirect(Policy::default()).https_only(url.starts_with("https:"));
    let client = client
        .timeout(DOWNLOAD_TIMEOUT)
        .read_timeout(DOWNLOAD_READ_TIMEOUT)
        .build()
        .map_err(describe_error)?;
    let mut response = client
        .get(url)
        .send()
        .await
        .and_then(Response::error_for_status)
        .map_err(describe_error)?;
    let mut remaining = bytes_max;
    while let Some(chunk) = response.chunk().await.map_err(describe_error)? {
        remaining = remaining
            .checked_sub(chunk.len() as u64)
            .ok_or_else(|| format!("it has more than {bytes_max} bytes"))?;
        writer.write_all(&chunk).map_err(|error| error.to_string())?;
    }
    Ok(())
}

/// Parses the `Retry-After` header, which holds either seconds or a date.
pub fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    let parse_date = || jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(text).ok();
    let time_until = |date: jiff::Timestamp| date.duration_since(jiff::Timestamp::now());
    let delay_from_date = || Some(time_until(parse_date()?).try_into().unwrap_or_default());
    text.parse().ok().map(Duration::from_secs).or_else(delay_from_date)
}

/// Describes why a request failed. The message may be shown to others, so it names only the host:
/// the rest of the URL may be a secret.
pub fn describe_error(error: reqwest::Error) -> String {
    let host = error.url().and_then(|url| url.host_str()).map(|host| format!("{host}: "));
    format!("{}{}", host.unwrap_or_default(), describe_root_cause(&error.without_url()))
}

/// Returns the innermost cause of an error, with advice if it is about a certificate.
pub fn describe_root_cause(mut error: &dyn Error) -> String {
    while let Some(next) = error.source() {
        error = next;
    }
    match error.to_string() {
        text if text.contains("UnknownIssuer") => {
            format!(
                "{text}. Install ca-certificates; add a private certificate authority with update-ca-certificates"
            )
        }
        text if text.contains("CaUsedAsEndEntity") => {
            format!(
                "{text}. A self-signed certificate needs CA:FALSE, and the host in subjectAltName"
            )
        }
        text => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_accepts_seconds_or_a_date() {
        let pause =
            |text: &str| retry_after(&HeaderMap::from_iter([(RETRY_AFTER, text.parse().unwrap())]));
        assert_eq!(pause("30"), Some(Duration::from_secs(30)));
        assert_eq!(pause("Wed, 21 Oct 2015 07:28:00 GMT"), Some(Duration::ZERO));
        assert!(pause("Fri, 01 Jan 2100 00:00:00 GMT") > Some(Duration::from_secs(86_400)));
        assert_eq!(pause("soon"), None);
    }

    #[tokio::test]
    async fn error_names_host_and_cause_but_no_secret_from_the_url() {
        let closed_address =
            std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let client = builder().unwrap().no_proxy().build().unwrap();
        let failed =
            client.get(format!("http://user:sesame@{closed_address}/hooks/XXXX")).send().await;
        assert_eq!(
            describe_error(failed.unwrap_err()),
            "127.0.0.1: Connection refused (os error 111)"
        );
    }
}
