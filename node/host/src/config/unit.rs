//! Settings of the systemd unit that runs a group's service, and validation of the values that end
//! up in a unit file.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use baton_base::id::GroupName;

/// Longest name of a unit (`UNIT_NAME_MAX` in systemd).
const NAME_BYTES_MAX: usize = 255;

/// Systemd unit that runs the service of a group on this node. A release cannot name a unit,
/// because its publisher could then stop any service of the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnitConfig {
    /// Name of the unit, such as `shop.service`.
    pub name: String,
    /// Directory where the service finds its files. Each process sees its own release there.
    pub directory: PathBuf,
    /// Files and directories below `directory` that belong to the server, not to a release.
    pub persist: Vec<PathBuf>,
    pub origin: UnitOrigin,
    /// Settings and secrets that the server gives to the service.
    pub environment: UnitEnvironment,
}

/// Who wrote a unit file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UnitOrigin {
    /// The administrator wrote the unit, and baton has adopted its service.
    Adopted,
    /// baton writes the unit, from the release's `baton.toml`.
    Generated {
        /// The user that the service runs as, or `None` for a dedicated user.
        user: Option<String>,
    },
}

/// Settings and secrets that the server passes to a service. Their values stay out of unit files,
/// which every local user can read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnitEnvironment {
    /// File with the group's variables, for a unit that baton did not write. Every other source
    /// overrides them.
    pub group_file: Option<PathBuf>,
    /// File with lines `NAME=value`.
    pub file: Option<PathBuf>,
    /// Command that prints `NAME=value` lines. It runs before each start.
    pub command: Vec<String>,
    /// Files that the service finds in `$CREDENTIALS_DIRECTORY`, by their names there.
    pub credentials: BTreeMap<String, PathBuf>,
}

impl UnitConfig {
    /// Returns the settings for a service to adopt, after validating the values of `unit`,
    /// `directory` and `persist`.
    pub fn adopted(name: &str, directory_path: &str, persist: &[String]) -> Result<Self, String> {
        Ok(Self {
            name: parse_unit_name(name)?,
            directory: parse_directory(directory_path)?,
            persist: persist
                .iter()
                .map(|path| parse_persist_path(path))
                .collect::<Result<_, _>>()?,
            origin: UnitOrigin::Adopted,
            environment: UnitEnvironment::default(),
        })
    }

    /// Whether the settings need a unit that baton writes. Without systemd, a service runs as the
    /// daemon's user.
    pub fn needs_systemd(&self) -> bool {
        let has_settings = self.environment != UnitEnvironment::default();
        !self.is_adopted() && (has_settings || self.origin != UnitOrigin::Generated { user: None })
    }

    /// Returns the name without `.service`.
    pub fn stem(&self) -> &str {
        self.name.strip_suffix(".service").unwrap_or(&self.name)
    }

    /// Returns another unit with the same settings.
    #[must_use]
    pub fn with_name(&self, name: &str) -> Self {
        Self { name: name.to_owned(), ..self.clone() }
    }

    /// Returns the prefix of the unit names that baton generates for workers.
    pub fn worker_prefix(&self) -> String {
        format!("{}:worker-", self.stem())
    }

    /// Returns the name of the container that this unit runs. Container engines do not allow a
    /// colon in names.
    pub fn container_name(&self) -> String {
        self.stem().replace(':', "__")
    }

    /// Returns whether the directory of `inner` lies inside this unit's releases: below its
    /// directory, and not below a `persist` path.
    pub fn covers(&self, inner: &Self) -> bool {
        let relative_path = inner.directory.strip_prefix(&self.directory);
        relative_path.is_ok_and(|relative_path| {
            !self.persist.iter().any(|persist_path| relative_path.starts_with(persist_path))
        })
    }

    /// Whether the administrator wrote the unit.
    pub fn is_adopted(&self) -> bool {
        self.origin == UnitOrigin::Adopted
    }
}

/// Returns the name of the unit that baton writes for a group.
pub fn generated_unit_name(group: &GroupName) -> String {
    format!("baton-{group}.service")
}

/// Checks the name of a service's unit, which becomes a part of a path.
pub(super) fn parse_unit_name(text: &str) -> Result<String, String> {
    let is_allowed_char =
        |c: char| c.is_ascii_alphanumeric() || matches!(c, ':' | '-' | '_' | '.' | '@');
    let stem = text.strip_suffix(".service").unwrap_or_default();
    if !stem.is_empty() && text.len() <= NAME_BYTES_MAX && text.chars().all(is_allowed_char) {
        return Ok(text.to_owned());
    }
    Err(format!(
        "\"{text}\" is not the unit of a service: write its full name, such as shop.service"
    ))
}

pub(super) fn parse_directory(text: &str) -> Result<PathBuf, String> {
    let path = absolute_path(text).ok_or_else(|| {
        format!(
            "\"{text}\" is not the directory of a service: write its full path, such as /srv/shop"
        )
    })?;
    reject_special_chars(text).map(|()| path)
}

/// Checks the path of a file with settings or secrets.
pub(super) fn parse_file_path(text: &str) -> Result<PathBuf, String> {
    let path = absolute_path(text).ok_or_else(|| {
        format!("\"{text}\" is not a file: write its full path, such as /etc/shop.env")
    })?;
    reject_special_chars(text).map(|()| path)
}

fn absolute_path(text: &str) -> Option<PathBuf> {
    let path = Path::new(text);
    let is_normalized = path.components().skip(1).all(|part| matches!(part, Component::Normal(_)));
    (path.is_absolute() && path.parent().is_some() && is_normalized)
        .then(|| path.components().collect())
}

/// Checks a path below the directory of a service.
pub(super) fn parse_persist_path(text: &str) -> Result<PathBuf, String> {
    let path = Path::new(text);
    let stays_inside = path.components().all(|part| matches!(part, Component::Normal(_)));
    if !text.is_empty() && stays_inside {
        return reject_special_chars(text).map(|()| path.components().collect());
    }
    Err(format!("\"{text}\" is not a path inside the service's directory, such as uploads"))
}

pub(super) fn parse_user(text: &str) -> Result<String, String> {
    let is_allowed_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    let has_valid_start = text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_');
    if has_valid_start && text.chars().all(is_allowed_char) {
        return Ok(text.to_owned());
    }
    Err(format!("\"{text}\" is not the name of a user, such as shop"))
}

/// Checks the name of a credential, which becomes the name of a file.
pub(super) fn parse_credential_name(text: &str) -> Result<String, String> {
    let is_allowed_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    if text.starts_with(|c: char| c.is_ascii_alphanumeric()) && text.chars().all(is_allowed_char) {
        return Ok(text.to_owned());
    }
    Err(format!("\"{text}\" is not the name of a credential, such as tls.key"))
}

/// Rejects characters that have a special meaning in a unit file.
fn reject_special_chars(text: &str) -> Result<(), String> {
    let is_allowed =
        |c: char| !c.is_control() && !matches!(c, ' ' | ':' | '%' | '"' | '\'' | '\\' | '$');
    if text.chars().all(is_allowed) {
        return Ok(());
    }
    Err(format!("\"{text}\" has a space or one of : % $ \" ' \\, which a unit file cannot hold"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_that_are_unsafe_in_a_unit_file_are_rejected() {
        assert_eq!(parse_unit_name("shop@1.service").unwrap(), "shop@1.service");
        for bad in ["shop", ".service", "../x.service", "a b.service", "shop.socket"] {
            assert!(parse_unit_name(bad).is_err(), "{bad}");
        }
        assert_eq!(parse_directory("/srv/shop/").unwrap(), Path::new("/srv/shop"));
        for bad in ["/", "srv", "/srv/../etc", "/srv/a b", "/srv/%n", ""] {
            assert!(parse_directory(bad).is_err(), "{bad}");
        }
        assert_eq!(parse_persist_path(".env").unwrap(), Path::new(".env"));
        for bad in ["", "/etc", "../x", "a:b"] {
            assert!(parse_persist_path(bad).is_err(), "{bad}");
        }
        assert!(
            parse_user("shop").is_ok() && parse_user("a b").is_err() && parse_user("0").is_err()
        );
        assert!(
            parse_credential_name("tls.key").is_ok() && parse_credential_name("../key").is_err()
        );
    }
}
