//! Validates the addresses of probes and drains, which may contain variables.

use core::net::SocketAddr;
use core::num::NonZeroU16;

use super::SpecError;

/// Checks the address of a probe. Its path also goes into the HAProxy configuration, where a line
/// break, a space, a quote, a backslash or a # would end it.
pub(super) fn check_http(address: &str, has_tls: bool) -> Result<(), SpecError> {
    let wanted =
        "a URI that starts with http:// or https://, without spaces, line breaks, quotes, \\ and #";
    let is_allowed_char = |c: char| c.is_ascii_graphic() && !matches!(c, '"' | '\'' | '\\' | '#');
    let scheme = if has_tls { "https://" } else { "http://" };
    let has_valid_start = address.starts_with(scheme) || address.starts_with("${");
    if has_valid_start && address.chars().all(is_allowed_char) {
        return Ok(());
    }
    Err(SpecError::InvalidValue { key: "ready.http", value: address.to_owned(), wanted })
}

/// Returns the port in the address of a probe as it is written; `None` if the address names none.
pub fn http_port(address: &str) -> Option<&str> {
    let rest = address.strip_prefix("http://").or_else(|| address.strip_prefix("https://"))?;
    let authority = rest.split(['/', '?']).next()?;
    port_after_host(authority.rsplit('@').next()?)
}

/// Returns the text after the host in `host:port`. The colons of an IPv6 address stand in brackets.
fn port_after_host(address: &str) -> Option<&str> {
    address.rsplit(']').next()?.split_once(':').map(|(_, port)| port)
}

/// Rejects a port that is not a number. A variable is checked later, when a node has substituted
/// it.
pub(super) fn check_port(
    key: &'static str,
    address: &str,
    port: Option<&str>,
) -> Result<(), SpecError> {
    match port {
        Some(port) if !port.contains("${") && port.parse::<NonZeroU16>().is_err() => {
            Err(SpecError::Port { key, address: address.to_owned(), port: port.to_owned() })
        }
        _ => Ok(()),
    }
}

pub(super) fn check_host_port(key: &'static str, value: String) -> Result<String, SpecError> {
    if value.contains(':') || value.contains("${") {
        // The resolver also takes an IPv6 address without brackets.
        let port = value.rsplit_once(':').map(|(_, port)| port);
        check_port(key, &value, port)?;
        return Ok(value);
    }
    Err(SpecError::InvalidValue { key, value, wanted: "host:port" })
}

/// Checks the address at which connections are counted. The kernel counts them by address, not by
/// host name. Variables are checked after they are filled in.
pub(super) fn check_ip_port(value: String) -> Result<String, SpecError> {
    let has_variable = |text: &str| text.contains("${");
    let is_valid = match value.rsplit_once(':') {
        None => has_variable(&value),
        Some((host, port)) => {
            let is_valid_host =
                has_variable(host) || format!("{host}:0").parse::<SocketAddr>().is_ok();
            is_valid_host && (has_variable(port) || port.parse::<u16>().is_ok())
        }
    };
    if is_valid { Ok(value) } else { Err(invalid_ip_port(value)) }
}

pub(super) fn invalid_ip_port(value: String) -> SpecError {
    let wanted =
        "IP:port, such as 0.0.0.0:8080: connections are counted by addresses, not by names";
    SpecError::InvalidValue { key: "drain.listen", value, wanted }
}
