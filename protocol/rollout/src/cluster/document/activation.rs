//! The keys `directory` and `activate` of a group's document. Both give power over a machine, so no
//! daemon acts on them: they reach a server's `node.toml` only through a command that root runs.

use serde::{Deserialize, Serialize};

use baton_base::text::shorten;

/// Maximum length of the directory and of the command.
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
}

/// Normalizes a directory: removes the trailing slash that shell completion adds.
pub fn normalize_directory(text: &str) -> String {
    let trimmed = text.trim().trim_end_matches('/');
    if trimmed.is_empty() { text.trim() } else { trimmed }.to_owned()
}

impl Activation {
    /// Returns each key as `node.toml` and the document name it, with its value.
    pub fn values(&self) -> [(&'static str, Option<&str>); 2] {
        [("directory", self.directory.as_deref()), ("activate", self.command.as_deref())]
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
        match (&self.directory, &self.command) {
            (Some(directory), _) => check_directory(directory),
            (None, Some(_)) => {
                Err("activate needs the directory that holds the files: add --directory".to_owned())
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
            "{:?} is no directory for a release. Write its full path, such as /srv/model, without a space or one of : % $ \" ' \\",
            shorten(path, 60)
        ));
    }
    let pattern = path.rsplit_once('/').map(|(parent, _)| format!("{parent}/*"));
    let is_system_directory =
        SYSTEM_DIRECTORIES.split(' ').any(|it| it == path || pattern.as_deref() == Some(it));
    if is_system_directory || SYSTEM_TREES.iter().any(|tree| format!("{path}/").starts_with(tree)) {
        return Err(format!(
            "{path} belongs to the system or a user, and a release would replace all that it holds. Name a directory of its own, such as /srv/model or /etc/app/rules"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(directory: &str) -> Result<(), String> {
        Activation { directory: Some(normalize_directory(directory)), command: None }.check()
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
    fn command_is_one_line_and_needs_a_directory() {
        let activation = |directory: Option<&str>, command: &str| {
            Activation { directory: directory.map(Into::into), command: Some(command.into()) }
                .check()
        };
        assert!(activation(None, "true").unwrap_err().contains("--directory"));
        // A carriage return could hide the command's beginning from the admin who confirms it.
        assert!(activation(Some("/srv/a"), "rm x\rtrue").unwrap_err().contains("one line"));
    }
}
