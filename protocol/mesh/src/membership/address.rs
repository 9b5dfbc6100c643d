//! Network address of a node.

use core::str::FromStr;

use serde::{Deserialize, Serialize};

/// Address of the form `host:port`, where the host is a name, an IPv4 address, or an IPv6 address
/// in brackets.
#[derive(
    Clone,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    derive_more::Display,
    derive_more::Into,
)]
#[serde(try_from = "String", into = "String")]
pub struct NodeAddress(String);

/// Maximum length of an address, in bytes: the longest host name that DNS knows, with a port.
const ADDRESS_BYTES_MAX: usize = 260;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("\"{0}\" is not an address: write host:port, such as 10.0.0.1:7400 or [fd00::1]:7400")]
pub struct AddressError(String);

impl NodeAddress {
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for NodeAddress {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        let invalid_address = || AddressError(text.to_owned());
        let (host, port) = text.rsplit_once(':').ok_or_else(invalid_address)?;
        let bracketed_host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        let is_valid_host = match bracketed_host {
            Some(v6) => v6.parse::<core::net::Ipv6Addr>().is_ok(),
            None => {
                let is_host_char =
                    |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
                !host.is_empty() && host.chars().all(is_host_char)
            }
        };
        let is_valid_port = port.parse::<u16>().is_ok_and(|port| port != 0);
        if text.len() > ADDRESS_BYTES_MAX || !is_valid_host || !is_valid_port {
            return Err(invalid_address());
        }
        Ok(Self(text.to_owned()))
    }
}

impl TryFrom<String> for NodeAddress {
    type Error = AddressError;

    fn try_from(text: String) -> Result<Self, AddressError> {
        text.parse()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_host_and_port_are_an_address() {
        for good in ["web1:7400", "10.0.0.1:1", "[::1]:7400", "a-b.example:65535"] {
            assert!(good.parse::<NodeAddress>().is_ok(), "{good}");
        }
        for bad in ["", "web1", ":7400", "web1:0", "web1:99999", "a b:1", "[x]:1", "::1:7400"] {
            assert!(bad.parse::<NodeAddress>().is_err(), "{bad}");
        }
    }
}
