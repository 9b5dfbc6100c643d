//! Sites that baton has set up on this server: the places that the daemon and `baton server prepare` agree on.

use std::path::{Path, PathBuf};
use std::str::FromStr;

use baton_base::id::GroupName;

use crate::user;

/// Programs that serve a group's releases of files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SiteKind {
    /// nginx alone.
    Static,
    /// nginx, and a PHP-FPM that runs only for this group.
    Php,
}

/// Form of a site in nginx. A site keeps its form until a person with `sudo` has seen the difference.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SiteEdition {
    /// The site of baton 0.5, with the defaults of nginx.
    #[default]
    First,
    /// The site that `docs/reference/sites.md` describes.
    Second,
}

/// Directories that a PHP site takes for its root if they have an `index.php`, the best first.
pub const PHP_ROOTS: [&str; 3] = ["public", "webroot", "web"];

/// Names of files that a PHP site sends to nobody: those of tools, databases, logs, settings and backups.
pub const DENIED_FILES: [&str; 34] = [
    "*.db",
    "*.db-*",
    "*.sqlite*",
    "*.sql",
    "*.sql.*",
    "*.inc",
    "*.ini",
    "*.log",
    "error_log",
    "*.env",
    "*.bak",
    "*.old",
    "*.orig",
    "*.swp",
    "*~",
    "*.dist",
    "auth.json",
    "composer.json",
    "composer.lock",
    "package.json",
    "package-lock.json",
    "yarn.lock",
    "pnpm-lock.yaml",
    "phpunit.xml",
    "*.neon",
    "Dockerfile",
    "Dockerfile.*",
    "docker-compose*ml",
    "compose.y*ml",
    "compose.*.y*ml",
    "Makefile",
    "Procfile",
    "Jenkinsfile",
    "Vagrantfile",
];

impl SiteEdition {
    /// Returns the form of the site that serves a group's files here. A person who edits it can keep the second one. Blocks.
    pub fn detect(group: &GroupName) -> Self {
        let line = format!("include {};", include_path(group, "rules").display());
        let text = std::fs::read_to_string(nginx_file(group)).unwrap_or_default();
        if text.lines().any(|candidate| candidate.trim_start().starts_with(&line)) {
            Self::Second
        } else {
            Self::First
        }
    }
}

/// Returns a file that the daemon writes, and that the group's site includes.
pub fn include_path(group: &GroupName, extension: &str) -> PathBuf {
    format!("/etc/nginx/baton/{group}.{extension}").into()
}

/// Says that a site cannot follow the rules of a release.
pub fn outdated_site_message(group: &str, kind: &str) -> String {
    format!(
        "its site in nginx is from baton 0.5, and would ignore root, closed and fallback under [files]. To update it: baton group create {group} --kind {kind}"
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

/// Returns whether that site has a port. Blocks.
pub fn has_port(group: &GroupName, port: impl std::fmt::Display) -> bool {
    std::fs::read_to_string(nginx_file(group))
        .is_ok_and(|text| text.contains(&format!("listen {port} ")))
}

/// Returns the directory of the files with a person's own lines for that site.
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

/// Returns the user of nginx's workers in the system's package. Every Debian has `www-data`, also without nginx.
pub fn web_user() -> &'static str {
    if user::id("www-data").is_ok() { "www-data" } else { "nginx" }
}

/// Returns the program of PHP-FPM. Of several versions, this is the newest.
pub fn php_fpm() -> Option<PathBuf> {
    let versioned = |path: PathBuf| {
        let version = path.file_name()?.to_str()?.strip_prefix("php-fpm")?;
        let parts = version.split_terminator('.').map(|it| it.parse::<u32>().ok());
        Some((parts.collect::<Option<Vec<_>>>()?, path))
    };
    let executables = Path::new("/usr/sbin").read_dir().ok()?.flatten();
    executables.filter_map(|it| versioned(it.path())).max().map(|(_, path)| path)
}
