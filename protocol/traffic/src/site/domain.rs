//! Validated domain name of a site.

use core::str::FromStr;

use serde::{Deserialize, Serialize};

use baton_base::text;

/// DNS allows 253 bytes, but the domain also becomes part of file names.
pub const DOMAIN_BYTES_MAX: usize = 200;

/// Maximum length of the part between two dots.
const LABEL_BYTES_MAX: usize = 63;

/// Domain in small letters, such as `shop.example`. It has nothing that nginx, a shell or a path would interpret.
#[derive(
    Clone,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    derive_more::Display,
    derive_more::Into,
)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(try_from = "String", into = "String")]
pub struct Domain(String);

impl Domain {
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Domain {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_label = |label: &str| {
            (1..=LABEL_BYTES_MAX).contains(&label.len())
                && label.trim_matches('-') == label
                && label.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
        };
        // The last label of an IP address has only digits.
        let has_tld = text
            .rsplit_once('.')
            .is_some_and(|(_, last)| !last.bytes().all(|it| it.is_ascii_digit()));
        if text.len() <= DOMAIN_BYTES_MAX && has_tld && text.split('.').all(is_label) {
            return Ok(Self(text.to_owned()));
        }
        Err(format!(
            "{:?} is no domain. Write a name such as shop.example, of up to {DOMAIN_BYTES_MAX} \
             letters, digits, dashes and dots, without a port, a path or a *",
            text::shorten(text, 60)
        ))
    }
}

impl TryFrom<String> for Domain {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_plain_name_with_a_dot_is_a_domain() {
        for good in ["shop.example", "a-1.b.example", "xn--bcher-kva.example", "1.example"] {
            assert_eq!(good.parse::<Domain>().unwrap().as_str(), good);
        }
        let long = format!("{}.example", "a".repeat(64));
        for bad in [
            "",
            "shop",
            "shop.",
            ".example",
            "a..example",
            "-a.example",
            "*.example",
            "10.0.0.1",
            "a.example;",
            "a.example\n",
            "a.example b.example",
            "../a.example",
            "a.example:443",
            "$host.example",
            &long,
        ] {
            assert!(bad.parse::<Domain>().is_err(), "{bad:?}");
        }
    }
}
