//! Page that baton's sites show during the maintenance of a group. It never has the reason, which is for colleagues.

use super::custom_directives::CustomDirectives;

/// Name of the location with the page.
pub const LOCATION: &str = "@baton-internal-maintenance";

/// Line that keeps a request from the service.
pub const REJECT_DIRECTIVE: &str = "return 503;\n";

const PAGE: &str = "<!doctype html><html lang=en><meta charset=utf-8><meta name=viewport content=\"width=device-width\">\
    <title>Down for maintenance</title><body style=\"font-family:system-ui;text-align:center;margin-top:20vh\">\
    <h1>Down for maintenance</h1><p>We will be back soon.</p>";

/// Returns that location, for a block `server`.
pub fn location() -> String {
    format!(
        "location {LOCATION} {{ types {{ }} default_type text/html; add_header Retry-After 120 always; \
         add_header Cache-Control no-store always; return 503 '{PAGE}'; }}\n"
    )
}

/// Returns the line that leads a refused request there, unless a person has pages for errors.
pub fn error_page(custom: &CustomDirectives) -> String {
    if custom.has(&["error_page"]) {
        String::new()
    } else {
        format!("error_page 503 {LOCATION};\n")
    }
}
