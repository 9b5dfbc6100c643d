//! Generates, tests and reloads the configuration of the local nginx, which acts as a balancer or
//! serves a release's files.
//!
//! - [`binary`]: runs nginx's config test, and reverts changes that fail
//! - [`workers`]: nginx's processes and reloads
//! - [`syntax`]: the config parser
//! - [`custom_directives`]: the admin's config snippets, which override baton's defaults
//! - [`forwarded`]: the headers that describe the client
//! - [`site_rules`]: the include files of a site that serves files; [`private_files`]: what it refuses
//! - [`limits`]: the limits for connections and open files

pub mod binary;
pub mod custom_directives;
pub mod forwarded;
pub mod limits;
pub mod maintenance;
pub mod private_files;
pub mod site_rules;
pub mod site_settings;
pub mod syntax;
pub mod upload_limit;
pub mod workers;

use std::path::Path;

/// First line of every file that the daemon manages.
pub const MANAGED_HEADER: &str = "# baton writes this file, and replaces any edit.\n";

/// Prefix of the file name of a balancer's site. It sorts after the admin's sites, so those remain
/// the default for unknown host names.
pub const SITE_PREFIX: &str = "zz-baton-";

/// Regular expression for the extensions of a page's assets: style sheets, scripts, fonts and
/// images.
pub const ASSET_EXTENSIONS: &str =
    "css|m?js|map|wasm|woff2?|[ot]tf|eot|png|jpe?g|gif|svg|webp|avif|ico";

/// Returns whether the daemon manages this config file, for any group.
pub fn is_managed(file: &Path) -> bool {
    file.starts_with("/etc/nginx/baton")
        || file.to_string_lossy().starts_with("/etc/nginx/conf.d/00-baton-")
        || file.file_name().is_some_and(|name| name.to_string_lossy().starts_with(SITE_PREFIX))
}
