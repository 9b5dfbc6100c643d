//! The `intended` key under `[ready]`: responses with a status of 400 or more that a service gives
//! on purpose. They do not count as failures.

use core::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::route::{ID_PLACEHOLDER, METHODS, normalize_path};
use baton_base::limits::PAGE_BYTES_MAX;

/// Maximum number of entries in one release.
pub const INTENDED_MAX: usize = 32;

/// Entry such as `503`, `/old 410` or `POST /orders/* 503`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IntendedResponse {
    method: Option<String>,
    /// Path that matches itself and, unless it is `/`, everything below it.
    path: Option<String>,
    status: u16,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IntendedResponses(pub Vec<IntendedResponse>);

impl FromStr for IntendedResponse {
    type Err = String;

    /// Accepts method, path and status in any order.
    fn from_str(text: &str) -> Result<Self, String> {
        let error = || {
            format!(
                "\"{text}\" is no intended answer: write one status from 400 to 599, alone or \
                 with a method and a path without a query, as in \"POST /orders 503\""
            )
        };
        let (mut method, mut path, mut status) = (None, None, None);
        for word in text.split_whitespace() {
            let is_valid_and_not_repeated = match (word.parse::<u16>(), word.to_ascii_uppercase()) {
                (Ok(number @ 400..600), _) => status.replace(number).is_none(),
                (_, name) if METHODS.contains(&name.as_str()) => method.replace(name).is_none(),
                _ => {
                    word.starts_with('/')
                        && !word.contains(['?', '#'])
                        && path.replace(word.to_owned()).is_none()
                }
            };
            if !is_valid_and_not_repeated || word.len() > PAGE_BYTES_MAX {
                return Err(error());
            }
        }
        Ok(Self { method, path, status: status.ok_or_else(error)? })
    }
}

impl IntendedResponse {
    fn matches_path(&self, normalized_path: &str) -> bool {
        let Some(expected) = &self.path else { return true };
        let mut segments = normalized_path.split('/').skip(1);
        expected.trim_matches('/').split('/').all(|pattern| {
            segments.next().is_some_and(|segment| match pattern.strip_suffix('*') {
                Some(prefix) => segment.starts_with(prefix),
                None => {
                    pattern == ID_PLACEHOLDER
                        || pattern == segment
                        || normalize_path(pattern) == segment
                }
            })
        })
    }
}

impl IntendedResponses {
    /// Whether a status is intended for a route, such as `GET /orders/:id`. An empty route stands
    /// for an unknown one.
    pub fn covers(&self, route: &str, status: u16) -> bool {
        let (method, path) = route.split_once(' ').unwrap_or_default();
        self.0.iter().any(|entry| {
            entry.status == status
                && entry.method.as_ref().is_none_or(|expected| expected == method)
                && entry.matches_path(path)
        })
    }

    /// Whether a status is intended for the page or file at this path.
    pub fn covers_page(&self, path: &str, status: u16) -> bool {
        self.covers(&format!("GET {}", normalize_path(path)), status)
    }

    /// Whether some status of a class, such as 5 for 500 to 599, is intended for every route.
    pub fn covers_class(&self, class: u16) -> bool {
        self.0.iter().any(|entry| entry.status / 100 == class && self.covers("", entry.status))
    }

    /// Whether the entries are within their bounds.
    pub fn is_within_limits(&self) -> bool {
        let mut texts = self.0.iter().flat_map(|entry| entry.method.iter().chain(&entry.path));
        self.0.len() <= INTENDED_MAX && texts.all(|text| text.len() <= PAGE_BYTES_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_covers_its_status_below_its_path() {
        for (entry, route, is_covered) in [
            ("503", "", true),
            ("500", "GET /", false),
            ("/ 503", "GET /", true),
            ("/ 503", "GET /cart", false),
            (" 503  post /orders/ ", "POST /orders/:id", true),
            ("POST 503", "GET /orders", false),
            ("/orders 503", "GET /ordersheet", false),
            ("/orders* 503", "GET /ordersheet", true),
            ("/orders 503", "", false),
            ("/orders/*/pay 503", "POST /orders/:id/pay", true),
            ("/orders/17 503", "GET /orders/:id", true),
        ] {
            assert_eq!(
                IntendedResponses(vec![entry.parse().unwrap()]).covers(route, 503),
                is_covered,
                "{entry} {route}"
            );
        }
        for entry in ["", "200", "5xx", "/a", "403 404", "orders 503", "/a?b 503"] {
            assert!(entry.parse::<IntendedResponse>().is_err(), "{entry}");
        }
    }
}
