//! Records that the preparation of this server keeps about each group, and that the daemon reads.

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

/// Work that a preparation has begun, where no look at the server would show that. It is stored before the first change, and deleted after the last.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UnfinishedProvisioning {
    /// Packages that dpkg may have unpacked, and not configured.
    pub packages: BTreeSet<String>,
    /// Whether baton has installed nginx, whose welcome page must go.
    pub has_new_nginx: bool,
    /// Whether nginx may not have read its files.
    pub changes_nginx: bool,
}

/// Work of baton among the own lines of a group.
#[derive(Default, Serialize, Deserialize)]
pub struct WrittenSnippets {
    /// Paths, each with the hashes of the texts that baton may have put there.
    pub files: BTreeMap<String, BTreeSet<String>>,
    /// Presets that have given way to a person's lines, and come back when those go.
    pub displaced: BTreeSet<String>,
}

impl UnfinishedProvisioning {
    /// Returns the file of a group's record.
    pub fn path(group: &GroupName) -> PathBuf {
        format!("{DIRECTORY}/{group}+unfinished.json").into()
    }
}

impl WrittenSnippets {
    /// Returns the file of a group's record.
    pub fn path(group: &GroupName) -> PathBuf {
        format!("{DIRECTORY}/{group}+lines.json").into()
    }

    /// Returns the record, which is empty at first.
    pub fn load(group: &GroupName) -> Result<Self, String> {
        load(&Self::path(group)).map(Option::unwrap_or_default)
    }

    /// Whether a text is from baton, so that nothing is lost with it.
    pub fn contains(&self, path: &str, text: &str) -> bool {
        is_preset(path, text)
            || self.files.get(path).is_some_and(|hashes| hashes.contains(&hash(text)))
    }
}

/// Returns the form in which a record has a text.
pub fn hash(text: &str) -> String {
    blake3::hash(text.as_bytes()).to_string()
}

/// Reads a record, if it is there.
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
    let stored = FileAccess::Private
        .ensure_directory(DIRECTORY)
        .and_then(|()| replace_private(file, &serde_json::to_string(value)?));
    stored.map_err(|error| format!("{}: {error}", file.display()))
}
