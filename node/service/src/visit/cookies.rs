//! Cookie jar for one page view. A visit (baton's own test requests to a site) stays on one site
//! and lasts for seconds, so cookie attributes are ignored.

use std::collections::BTreeMap;

/// Limit on the size of all cookies. nginx rejects a header of 8 KB by default.
const BYTES_MAX: usize = 6_000;

#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct CookieJar(BTreeMap<String, String>);

impl CookieJar {
    /// Applies a `Set-Cookie` header. An empty value removes the cookie.
    pub(super) fn set(&mut self, line: &str) {
        let pair = line.split(';').next().unwrap_or_default();
        let Some((name, value)) = pair.split_once('=') else { return };
        self.0.remove(name.trim());
        if !value.trim_matches([' ', '"']).is_empty()
            && self.header().unwrap_or_default().len() + pair.len() <= BYTES_MAX
        {
            self.0.insert(name.trim().to_owned(), value.trim().to_owned());
        }
    }

    /// Returns the value of the header `Cookie`.
    pub(super) fn header(&self) -> Option<String> {
        self.0
            .iter()
            .map(|(name, value)| format!("{name}={value}"))
            .reduce(|header, next| format!("{header}; {next}"))
    }
}
