//! Sites that baton has set up on this server: the places that the daemon and `baton server prepare` agree on.

use std::path::{Path, PathBuf};
use std::str::FromStr;

use baton_protocol::id::GroupName;

use crate::user;

/// Programs that serve a group's releases of files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Site {
    /// nginx alone.
    Static,
    /// nginx, and a PHP-FPM that runs only for this group.
    Php,
}

impl FromStr for Site {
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

/// Returns the directory of the files with a person's own lines for that site.
pub fn own_lines(group: &GroupName) -> PathBuf {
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
    let programs = Path::new("/usr/sbin").read_dir().ok()?.flatten();
    programs.filter_map(|it| versioned(it.path())).max().map(|(_, path)| path)
}
