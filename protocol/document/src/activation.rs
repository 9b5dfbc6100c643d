//! The keys `directory`, `activate`, `check` and `owner` of a group's document. They give power
//! over a machine, so no daemon acts on them: they reach a server's `node.toml` only through a
//! command that root runs.

use serde::{Deserialize, Serialize};

use baton_base::codec::Field;
use baton_base::text::shorten;

/// Maximum length of each of these values.
pub const ACTIVATION_VALUE_BYTES_MAX: usize = 1000;

/// Directories that baton never replaces by a release. `*` stands for any name.
const SYSTEM_DIRECTORIES: &str = "/bin /etc /etc/* /home /home/* /lib /lib64 /media /mnt /opt /root /run /sbin /srv /tmp /usr \
    /usr/* /usr/local/* /var /var/cache /var/lib /var/local /var/log /var/opt /var/run /var/spool /var/tmp";

/// Directories in which a release may lie nowhere.
const SYSTEM_TREES: [&str; 6] =
    ["/boot/", "/dev/", "/proc/", "/sys/", "/etc/baton/", "/var/lib/baton/"];

/// Where the servers of a group show its files, and how they make a program use them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Activation {
    pub directory: Option<String>,
    /// Command line for `/bin/sh`.
    pub command: Option<String>,
    /// URL or command line that tells whether the program works.
    #[serde(default, with = "Field::<8>")]
    pub check: Option<String>,
    /// Name or number of the only user who may read the files.
    #[serde(default, with = "Field::<8>")]
    pub owner: Option<String>,
}

/// Returns whether a check is a URL, and not a command line.
pub fn is_url(check: &str) -> bool {
    check.split_once("://").is_some_and(|(scheme, _)| {
        ["http", "https"].iter().any(|it| scheme.eq_ignore_ascii_case(it))
    })
}

/// Checks a `check`. An address without its scheme would run as a command, and fail only in a
/// rollout.
pub fn parse_check(text: &str) -> Result<String, String> {
    let text = text.trim();
    let host_and_port = text.split('/').next().and_then(|authority| authority.rsplit_once(':'));
    let is_address = host_and_port
        .is_some_and(|(host, port)| !host.contains(' ') && port.parse::<u16>().is_ok());
    match is_url(text) {
        true if text.contains(' ') || text.ends_with("://") => {
            Err(format!("{:?} is no URL", shorten(text, 60)))
        }
        false if text.is_empty() || is_address => {
            Err("a check is a URL, such as http://127.0.0.1:8080/health, or a shell command"
                .to_owned())
        }
        _ => Ok(text.to_owned()),
    }
}

/// Checks an `owner`.
pub fn parse_owner(text: &str) -> Result<String, String> {
    let text = text.trim();
    let is_name = text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    // To `chown`, the highest number means no change.
    match is_name || text.parse::<u32>().is_ok_and(|id| id != u32::MAX) {
        true => Ok(text.to_owned()),
        false => Err(format!(
            "{:?} is no owner. Name one user, without a group, such as infer or 1000",
            shorten(text, 60)
        )),
    }
}

/// Normalizes a directory: removes the trailing slash that shell completion adds.
pub fn normalize_directory(text: &str) -> String {
    let trimmed = text.trim().trim_end_matches('/');
    if trimmed.is_empty() { text.trim() } else { trimmed }.to_owned()
}

impl Activation {
    /// Returns each key as `node.toml` and the document name it, with its value.
    pub fn values(&self) -> [(&'static str, Option<&str>); 4] {
        let Self { directory, command, check, owner } = self;
        [("directory", directory), ("activate", command), ("check", check), ("owner", owner)]
            .map(|(key, value)| (key, value.as_deref()))
    }

    /// Returns the hashes with which an admin confirms exactly these values.
    pub fn hashes(&self) -> impl Iterator<Item = String> {
        self.values().into_iter().filter_map(|(key, value)| {
            Some(
                blake3::hash(format!("{key}\n{}", value?).as_bytes())
                    .to_hex()
                    .chars()
                    .take(32)
                    .collect(),
            )
        })
    }

    pub fn check(&self) -> Result<(), String> {
        let is_one_line = |text: &str| {
            text.len() <= ACTIVATION_VALUE_BYTES_MAX && !text.contains(char::is_control)
        };
        for (key, value) in self.values() {
            if value.is_some_and(|text| text.is_empty() || !is_one_line(text)) {
                return Err(format!(
                    "{key} is one line of up to {ACTIVATION_VALUE_BYTES_MAX} bytes"
                ));
            }
        }
        self.check.as_deref().map(parse_check).transpose()?;
        self.owner.as_deref().map(parse_owner).transpose()?;
        match (&self.directory, self.values().into_iter().find(|(_, value)| value.is_some())) {
            (Some(directory), _) => check_directory(directory),
            (None, Some((key, _))) => {
                Err(format!("{key} needs the directory that holds the files: add --directory"))
            }
            (None, None) => Ok(()),
        }
    }
}

fn check_directory(path: &str) -> Result<(), String> {
    let is_normalized = |rest: &str| rest.split('/').all(|name| !matches!(name, "" | "." | ".."));
    if !path.strip_prefix('/').is_some_and(is_normalized)
        || path.contains([' ', ':', '%', '"', '\'', '\\', '$'])
    {
        return Err(format!(
            "{:?} is no directory for a release. Write its full path, such as /srv/model, \
             without a space or one of : % $ \" ' \\",
            shorten(path, 60)
        ));
    }
    let pattern = path.rsplit_once('/').map(|(parent, _)| format!("{parent}/*"));
    let is_system_directory =
        SYSTEM_DIRECTORIES.split(' ').any(|it| it == path || pattern.as_deref() == Some(it));
    if is_system_directory || SYSTEM_TREES.iter().any(|tree| format!("{path}/").starts_with(tree)) {
        return Err(format!(
            "{path} belongs to the system or a user, and a release would replace all that it \
             holds. Name a directory of its own, such as /srv/model or /etc/app/rules"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(directory: &str) -> Result<(), String> {
        Activation { directory: Some(normalize_directory(directory)), ..Default::default() }.check()
    }

    #[test]
    fn release_never_replaces_a_directory_of_the_system() {
        for path in
            ["/srv/model/", " /models", "/etc/app/rules", "/home/ann/model", "/var/lib/geoip"]
        {
            assert_eq!(check(path), Ok(()), "{path}");
        }
        for path in
            ["/etc/", "/etc/ssh", "/home/ann", "/usr/local/bin", "/var/lib/baton", "/proc/1/root"]
        {
            assert!(check(path).unwrap_err().contains("belongs to the system"), "{path}");
        }
        for path in ["/", "model", "/srv/../etc", "/srv//model", "/srv/a b", "~/model"] {
            assert!(check(path).unwrap_err().contains("full path"), "{path}");
        }
    }

    #[test]
    fn check_and_owner_refuse_likely_mistakes() {
        for check in ["HTTP://[::1]:80/a?b", "curl -f localhost:8080/health", "/usr/bin/ok", "true"]
        {
            assert_eq!(parse_check(check).as_deref(), Ok(check));
        }
        for check in ["localhost:8080/health", ":8080", "http://", "http://a b", " "] {
            assert!(parse_check(check).is_err(), "{check}");
        }
        assert!(["infer", "1000"].iter().all(|owner| parse_owner(owner).is_ok()));
        assert!(
            ["infer:infer", "-1", "4294967295", ""].iter().all(|owner| parse_owner(owner).is_err())
        );
    }

    #[test]
    fn command_is_one_line_and_needs_a_directory() {
        let activation = |directory: Option<&str>, command: &str| {
            Activation {
                directory: directory.map(Into::into),
                command: Some(command.into()),
                ..Default::default()
            }
            .check()
        };
        assert!(activation(None, "true").unwrap_err().contains("--directory"));
        // A carriage return could hide the command's beginning from the admin who confirms it.
        assert!(activation(Some("/srv/a"), "rm x\rtrue").unwrap_err().contains("one line"));
    }
}
