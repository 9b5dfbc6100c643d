//! What the cookie has in common for nginx and HAProxy: its name, and the responses that never set
//! it. `protocol` decides when users get it.
//!
//! A shared cache would either store the cookie and give it to everybody, or refuse to store the
//! response. So a response that such a cache may reuse gets no cookie.

use std::fmt::Display;

/// Directives of `Cache-Control` that let a shared cache store a response.
pub(crate) const STORED: [&str; 2] = ["public", "max-age"];

/// Directives after which a cache asks the service again for each request. They overrule the
/// [`STORED`] ones, `Expires`, and the extension of a static file.
pub(crate) const NOT_REUSED: [&str; 4] = ["private", "no-store", "no-cache", "max-age=0"];

/// Directive that is meant for shared caches alone, and overrules all others.
pub(crate) const SHARED: &str = "s-maxage";

/// Suffix of a server's name in the cookie of a user who has come to it while it was a canary. The
/// server's earlier users lack it, and so do not return to the canary beyond its share.
pub(crate) const CANARY_MARK: &str = ":canary";

pub(crate) fn name(group: impl Display) -> String {
    format!("baton-{group}")
}
