//! Paths and defaults of sites, shared by the daemon and `baton server prepare`. A site is the
//! nginx configuration, with PHP-FPM if needed, that baton sets up to serve a group's files.

use std::path::{Path, PathBuf};
use std::str::FromStr;

use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_base::id::GroupName;

use crate::user;

/// The software that serves a group's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SiteKind {
    /// nginx alone.
    Static,
    /// nginx, and a PHP-FPM that runs only for this group.
    Php,
}

/// Version of a site's nginx configuration. A site keeps its version until an admin with `sudo` has
/// reviewed the changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SiteEdition {
    /// The site of baton 0.5, with the defaults of nginx.
    #[default]
    First,
    /// The site that `docs/reference/sites.md` describes.
    Second,
}

/// Candidates for the document root of a PHP site, in order of preference. A candidate must contain
/// an `index.php`.
pub const PHP_ROOTS: [&str; 3] = ["public", "webroot", "web"];

/// Users of nginx's workers, as Debian and Red Hat name them.
pub const WEB_USERS: [&str; 2] = ["www-data", "nginx"];

impl SiteEdition {
    /// Detects the edition of a group's site on this server. Does blocking I/O.
    pub fn detect(group: &GroupName) -> Self {
        Self::of_text(group, &std::fs::read_to_string(nginx_file(group)).unwrap_or_default())
    }

    /// An edited site counts as the second edition as long as it includes the rules file.
    pub fn of_text(group: &GroupName, text: &str) -> Self {
        let include_line = format!("include {};", include_path(group, "rules").display());
        if text.lines().any(|candidate| candidate.trim_start().starts_with(&include_line)) {
            Self::Second
        } else {
            Self::First
        }
    }
}

/// Returns whether a text is an unedited PHP site that still believes the scheme of any client.
pub fn believes_any_scheme(site: &str) -> bool {
    site.contains("(?:yes|unknown)/https/") && is_unchanged(site)
}

/// Returns whether the text of a PHP site refuses files by itself, whatever `open` says.
pub fn has_own_list_of_private_files(site: &str) -> bool {
    site.contains("|Vagrantfile)$")
}

/// Returns whether the text of a site has `port`.
pub fn listens_on(site: &str, port: impl std::fmt::Display) -> bool {
    site.contains(&format!("listen {port} "))
}

/// Returns whether the text of a site is as baton has written it.
pub fn is_unchanged(site: &str) -> bool {
    site.split_once('\n').is_some_and(|(_, body)| with_checksum(body) == site)
}

/// Prepends a line with a hash, by which baton detects that the admin has changed the file.
pub fn with_checksum(body: &str) -> String {
    let mut hash = blake3::hash(body.as_bytes()).to_hex();
    hash.truncate(8);
    format!("# Written by baton ({hash}), which keeps this file once you have changed it.\n{body}")
}

/// Returns a file that the daemon writes, and that the group's site includes.
pub fn include_path(group: &GroupName, extension: &str) -> PathBuf {
    format!("/etc/nginx/baton/{group}.{extension}").into()
}

/// Returns the message for a site that is too old to apply a release's rules.
pub fn outdated_site_message(group: &str, kind: &str) -> String {
    format!(
        "its site in nginx is from baton 0.5, and would ignore root, closed, open and fallback under [files]. To update it: {}",
        suggest(Fix::create_group(group).option("--kind", kind))
    )
}

impl SiteKind {
    /// Returns the value of `--kind`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Static => "static",
            Self::Php => "php",
        }
    }
}

impl FromStr for SiteKind {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.trim().to_ascii_lowercase().as_str() {
            "static" => Ok(Self::Static),
            "php" => Ok(Self::Php),
            _ => Err("write \"static\" or \"php\"".to_owned()),
        }
    }
}

/// Returns the file with the group's site for nginx.
pub fn nginx_file(group: &GroupName) -> PathBuf {
    format!("/etc/nginx/conf.d/baton-site@{group}.conf").into()
}

/// Returns whether the group's site listens on `port`. Does blocking I/O.
pub fn has_port(group: &GroupName, port: impl std::fmt::Display) -> bool {
    std::fs::read_to_string(nginx_file(group)).is_ok_and(|text| listens_on(&text, port))
}

/// Returns the directory with the admin's config snippets for the group's site.
pub fn snippets_directory(group: &GroupName) -> PathBuf {
    format!("/etc/nginx/baton-site/{group}").into()
}

/// Returns the configuration of the group's PHP-FPM.
pub fn pool_file(group: &GroupName) -> PathBuf {
    format!("/etc/php/baton-{group}.conf").into()
}

/// Returns the socket at which nginx reaches the group's PHP-FPM.
pub fn php_socket(group: &GroupName) -> PathBuf {
    format!("/run/baton-php/{group}.sock").into()
}

/// Returns the user that the distribution's nginx package runs its workers as. Every Debian system
/// has `www-data`, even without nginx.
pub fn web_user() -> &'static str {
    if user::id("www-data").is_ok() { "www-data" } else { "nginx" }
}

/// Returns the web server's user, if a group's PHP-FPM still runs as that user. Its next start hands
/// the data over to the group's own. Does blocking I/O.
pub fn shared_php_user(group: &GroupName) -> Option<&'static str> {
    let unit =
        std::fs::read_to_string(format!("/etc/systemd/system/baton-{group}:php.service")).ok()?;
    WEB_USERS.into_iter().find(|user| unit.contains(&format!("\nUser={user}\n")))
}

/// Returns the PHP-FPM executable. If several versions are installed, the newest is chosen.
pub fn php_fpm() -> Option<PathBuf> {
    let with_version = |path: PathBuf| {
        let version = path.file_name()?.to_str()?.strip_prefix("php-fpm")?;
        let parts = version.split_terminator('.').map(|it| it.parse::<u32>().ok());
        Some((parts.collect::<Option<Vec<_>>>()?, path))
    };
    let executables = Path::new("/usr/sbin").read_dir().ok()?.flatten();
    executables.filter_map(|it| with_version(it.path())).max().map(|(_, path)| path)
}
