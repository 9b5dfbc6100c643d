//! nginx on this machine, as both a balancer and the site of a release of files need it.
//!
//! * [`binary`]: its test, and changes that are taken back; [`workers`]: its processes and its reload
//! * [`syntax`]: what a configuration says; [`custom_directives`]: the lines of a person, to which baton's defaults give way
//! * [`site_rules`]: the includes of the site of a release of files

pub mod binary;
pub mod custom_directives;
pub mod maintenance;
pub mod site_rules;
pub mod site_settings;
pub mod syntax;
pub mod workers;

use std::path::Path;

/// First line of each file that a daemon keeps up to date.
pub const MANAGED_HEADER: &str = "# baton writes this file, and replaces any edit.\n";

/// Beginning of the name of a balancer's site. It sorts after a person's sites, which so stay the default for unknown names.
pub const SITE_PREFIX: &str = "zz-baton-";

/// Endings of the files that a page names, as a regular expression: style sheets, scripts, fonts and images.
pub const ASSET_EXTENSIONS: &str =
    "css|m?js|map|wasm|woff2?|[ot]tf|eot|png|jpe?g|gif|svg|webp|avif|ico";

/// Returns whether a file of the configuration is one that a daemon writes, for any group.
pub fn is_managed(file: &Path) -> bool {
    file.starts_with("/etc/nginx/baton")
        || file.to_string_lossy().starts_with("/etc/nginx/conf.d/00-baton-")
        || file.file_name().is_some_and(|name| name.to_string_lossy().starts_with(SITE_PREFIX))
}
