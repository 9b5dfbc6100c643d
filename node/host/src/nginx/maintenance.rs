//! The page that baton's sites show while a group is in maintenance. It never shows the reason for
//! the maintenance, which is internal.

use super::custom_directives::CustomDirectives;

/// The named location that serves the page.
pub const LOCATION: &str = "@baton-internal-maintenance";

/// Directive that keeps a request from reaching the service.
pub const REJECT_DIRECTIVE: &str = "return 503;\n";

const PAGE: &str = "<!doctype html><html lang=en><meta charset=utf-8><meta name=viewport content=\"width=device-width\">\
    <title>Down for maintenance</title><body style=\"font-family:system-ui;text-align:center;margin-top:20vh\">\
    <h1>Down for maintenance</h1><p>We will be back soon.</p>";

/// Returns the page's `location` block, for use inside a `server` block.
pub fn location() -> String {
    format!(
        "location {LOCATION} {{ types {{ }} default_type text/html; add_header Retry-After 120 always; \
         add_header Cache-Control no-store always; return 503 '{PAGE}'; }}\n"
    )
}

/// Returns the directive that sends rejected requests to the page, unless the admin has configured
/// error pages.
pub fn error_page(custom: &CustomDirectives) -> String {
    if custom.has_any(&["error_page"]) {
        String::new()
    } else {
        format!("error_page 503 {LOCATION};\n")
    }
}
