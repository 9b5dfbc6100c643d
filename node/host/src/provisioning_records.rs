//! State files that provisioning (`baton server prepare`) keeps for each group, and that the daemon
//! reads.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fs, io};

use baton_base::id::GroupName;
use baton_files::access::FileAccess;
use baton_files::file::replace_private;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::snippet_files::is_preset;

const DIRECTORY: &str = "/var/lib/baton-preparation";

/// Provisioning steps that have started, but that an inspection of the server would not reveal. The
/// record is stored before the first change, and deleted after the last.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UnfinishedProvisioning {
    /// Packages that dpkg may have unpacked, and not configured.
    pub packages: BTreeSet<String>,
    /// Whether baton has just installed nginx, whose welcome page must be removed.
    pub has_new_nginx: bool,
    /// Whether nginx may still need to reload its configuration.
    #[serde(rename = "changes_nginx")]
    pub needs_nginx_reload: bool,
    /// Files that the command was about to create. Without this list, a missing preset would look
    /// like one that the admin has deleted.
    pub new_files: BTreeSet<PathBuf>,
}

/// Records which of a group's config snippets (extra nginx and PHP-FPM directives) baton itself has
/// written.
#[derive(Default, Serialize, Deserialize)]
pub struct WrittenSnippets {
    /// For each path, the hashes of the contents that baton may have written there.
    pub files: BTreeMap<String, BTreeSet<String>>,
    /// Presets (baton's default snippets) that an admin's snippets have replaced. They are restored
    /// when those snippets are removed.
    #[serde(rename = "displaced")]
    pub replaced_presets: BTreeSet<String>,
}

impl UnfinishedProvisioning {
    pub fn path(group: &GroupName) -> PathBuf {
        format!("{DIRECTORY}/{group}+unfinished.json").into()
    }
}

impl WrittenSnippets {
    pub fn path(group: &GroupName) -> PathBuf {
        format!("{DIRECTORY}/{group}+lines.json").into()
    }

    /// Loads the record, or returns an empty one if there is none.
    pub fn load(group: &GroupName) -> Result<Self, String> {
        load(&Self::path(group)).map(Option::unwrap_or_default)
    }

    /// Whether baton wrote this content, so that overwriting or deleting it loses nothing.
    pub fn contains(&self, path: &str, text: &str) -> bool {
        is_preset(path, text)
            || self.files.get(path).is_some_and(|hashes| hashes.contains(&hash(text)))
    }
}

/// Returns the hash by which a record identifies a file's content.
pub fn hash(text: &str) -> String {
    blake3::hash(text.as_bytes()).to_string()
}

/// Returns `None` if the record does not exist.
pub fn load<T: DeserializeOwned>(file: &Path) -> Result<Option<T>, String> {
    match fs::read(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read
            .and_then(|bytes| Ok(serde_json::from_slice(&bytes)?))
            .map_err(|error| format!("{}: {error}", file.display())),
    }
}

/// Replaces a record durably.
pub fn store(file: &Path, value: &impl Serialize) -> Result<(), String> {
    let result = FileAccess::Private
        .ensure_directory(DIRECTORY)
        .and_then(|()| replace_private(file, &serde_json::to_string(value)?));
    result.map_err(|error| format!("{}: {error}", file.display()))
}
