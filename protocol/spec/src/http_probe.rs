//! Options of an HTTP readiness probe: its headers, how it connects, and which statuses count as
//! ready.

use core::ops::RangeInclusive;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Maximum number of headers of a probe. Services need one or two.
const HEADERS_MAX: usize = 16;

/// Status codes that a probe can expect.
const STATUS_CODES: RangeInclusive<u16> = 200..=599;

/// Options of an HTTP probe. By default, it connects over TCP without TLS, and expects a status
/// from 200 to 299.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HttpProbeOptions {
    /// Headers by their names in lower case. They replace those that baton sends by itself, such as
    /// `host`.
    pub headers: BTreeMap<String, String>,
    /// Status codes that count as ready; empty for 200 to 299.
    pub statuses: Vec<u16>,
    /// Unix socket to connect to, instead of the host in the address. A relative path is below the
    /// service's directory.
    pub socket: Option<String>,
    /// Whether the address begins with `https://`.
    pub has_tls: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HttpProbeError {
    /// The probe does not use HTTP.
    #[error("ready: host, headers, status and socket need the key http")]
    NotHttp,
    /// A header cannot be sent.
    #[error(
        "ready.headers: {0:?} is no header: its name has letters, digits and -, and its value is \
         one line of ASCII"
    )]
    Header(String),
    /// Two keys set the same header.
    #[error("ready: the header {0} is set twice")]
    DuplicateHeader(String),
    #[error("ready.headers: at most {HEADERS_MAX} are allowed")]
    TooManyHeaders,
    /// A number is no status code.
    #[error("ready.status: {0} is not a status from 200 to 599")]
    Status(u16),
}

impl HttpProbeOptions {
    /// Adds a header, whose name may be in any case.
    pub(super) fn add_header(&mut self, name: &str, value: String) -> Result<(), HttpProbeError> {
        match self.headers.insert(name.to_ascii_lowercase(), value) {
            Some(_) => Err(HttpProbeError::DuplicateHeader(name.to_owned())),
            None => Ok(()),
        }
    }

    /// Rejects headers that would inject lines into the request, and statuses that no response can
    /// have.
    pub(super) fn check(&self) -> Result<(), HttpProbeError> {
        if self.headers.len() > HEADERS_MAX {
            return Err(HttpProbeError::TooManyHeaders);
        }
        for (name, value) in &self.headers {
            let is_name = name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_'));
            let is_line = value.chars().all(|c| c == ' ' || c.is_ascii_graphic());
            if name.is_empty() || !is_name || !is_line {
                return Err(HttpProbeError::Header(name.clone()));
            }
        }
        let invalid_status = self.statuses.iter().find(|status| !STATUS_CODES.contains(status));
        invalid_status.map_or(Ok(()), |status| Err(HttpProbeError::Status(*status)))
    }

    /// Returns whether a response with this status proves that the service is ready.
    pub fn accepts(&self, status: u16) -> bool {
        match self.statuses.as_slice() {
            [] => (200..300).contains(&status),
            statuses => statuses.contains(&status),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::service::{fill, parse};

    const PROBE: &str = "[ready]\nhttp = 'https://127.0.0.1/'\n";

    #[test]
    fn host_header_and_single_status_are_parsed_and_substituted() {
        let keys = "host = '${site}'\nheaders = { X-Forwarded-Proto = 'https' }\nstatus = 401";
        let spec = parse(&format!("{PROBE}{keys}")).unwrap().spec.unwrap();
        let filled = |site: &str| fill(&spec, &[("site".to_owned(), site.to_owned())].into());
        let options = filled("shop.example").unwrap().ready.http_options;
        assert_eq!(options.headers["host"], "shop.example");
        assert_eq!(options.headers["x-forwarded-proto"], "https");
        assert!(options.has_tls && options.accepts(401) && !options.accepts(200));
        assert!(filled("a\r\nGET /admin").is_err());
    }

    #[test]
    fn invalid_probe_options_are_rejected() {
        let refused = |text: String| parse(&text).unwrap_err().to_string();
        assert!(refused(format!("{PROBE}status = [200, 20]")).contains("20 is not a status"));
        assert!(refused(format!("{PROBE}host = 'a'\nheaders.Host = 'b'")).contains("twice"));
        assert!(refused(format!("{PROBE}headers.'a b' = 'c'")).contains("is no header"));
        assert!(refused("[ready]\ntcp = 'a:1'\nhost = 'b'".into()).contains("need the key http"));
    }
}
