//! Detects which settings of a service have changed since it started.
//!
//! Values can be secret, so only their keyed hashes are compared and stored.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use baton_base::codec;
use baton_base::collect::CollectTree as _;
use baton_spec::service::ProcessSpec;
use serde::{Deserialize, Serialize};

use super::env_files::parse_entries;
use baton_files::access::FileAccess;

/// Name of the file with the settings of a running service. It is written once the service has
/// started.
pub(crate) const SETTINGS_FILE: &str = "settings";

/// Only this much of a file is compared. Settings files are smaller.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// Name under which a change of the service's command is reported.
const COMMAND_KEY: &str = "command";

/// Key of the hashes. It is a secret of this node.
pub(crate) type SettingsKey = [u8; 32];

/// Files from which a service gets settings, besides its release.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SettingsFiles {
    /// Files with lines `NAME=value`.
    pub(crate) variables: Vec<PathBuf>,
    /// Files that are passed on whole, by name.
    pub(crate) credentials: BTreeMap<String, PathBuf>,
    /// Options that the server's configuration gives to a container.
    pub(crate) container: Vec<String>,
    /// Directory at which the process sees its release, if the configuration names a different one.
    pub(crate) former_directory: Option<PathBuf>,
}

/// Keyed hash of each setting, by its name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsHashes(BTreeMap<String, [u8; 32]>);

impl SettingsHashes {
    /// Hashes the settings with which a service would start at this moment.
    pub(crate) fn compute(key: &SettingsKey, run: &ProcessSpec, files: &SettingsFiles) -> Self {
        let mut hashes = BTreeMap::new();
        let mut add = |name: &str, value: &[u8]| {
            hashes.insert(name.to_owned(), *blake3::keyed_hash(key, value).as_bytes());
        };
        add(COMMAND_KEY, &codec::encode(&run.command));
        for (name, value) in &run.env {
            add(name, value.as_bytes());
        }
        for file in &files.variables {
            for (name, value) in parse_variables(&String::from_utf8_lossy(&read(file))) {
                add(name, value.as_bytes());
            }
        }
        for (name, file) in &files.credentials {
            add(name, &read(file));
        }
        if !files.container.is_empty() {
            add("container", &codec::encode(&files.container));
        }
        if files.former_directory.is_some() {
            add("directory", b"");
        }
        Self(hashes)
    }

    /// Returns the names of the settings that differ from those in `earlier_hashes`, separated by
    /// commas.
    pub(crate) fn changed_since(&self, earlier_hashes: &Self) -> Option<String> {
        let names: std::collections::BTreeSet<_> =
            self.0.keys().chain(earlier_hashes.0.keys()).collect_set();
        let changed =
            names.into_iter().filter(|name| self.0.get(*name) != earlier_hashes.0.get(*name));
        let changed: Vec<_> = changed.map(String::as_str).collect();
        (!changed.is_empty()).then(|| changed.join(", "))
    }

    /// Reads the settings with which a service was started; `None` if they are not known.
    pub(crate) fn load(path: &Path) -> Option<Self> {
        codec::decode(&std::fs::read(path).ok()?).ok()
    }

    pub(crate) fn store(&self, path: &Path) -> std::io::Result<()> {
        FileAccess::Private.ensure_directory(path.parent().unwrap_or(path))?;
        FileAccess::Private.write(path, codec::encode(self))
    }
}

/// A missing file counts as empty.
fn read(path: &Path) -> Vec<u8> {
    let mut bytes = Vec::new();
    let file = File::open(path).map(|file| file.take(FILE_BYTES_MAX));
    let _ = file.and_then(|mut file| file.read_to_end(&mut bytes));
    bytes
}

/// Returns the variables that `text` sets, with their raw values. A quoted value, such as a private
/// key, may span several lines. None of those lines may be mistaken for a name, because names are
/// shown in reports.
fn parse_variables(text: &str) -> Vec<(&str, String)> {
    let is_name = |name: &str| {
        !name.is_empty() && name.chars().all(|it| it.is_ascii_alphanumeric() || it == '_')
    };
    let named_entries = parse_entries(text).into_iter().filter(|entry| is_name(entry.name));
    named_entries
        .filter_map(|entry| Some((entry.name, entry.value?.raw.replace("\r\n", "\n"))))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_settings_are_named_and_their_values_are_not_stored() {
        let dir = tempfile::tempdir().unwrap();
        let (env, key) = (dir.path().join("shop.env"), dir.path().join("tls.key"));
        let files = SettingsFiles {
            container: Vec::new(),
            former_directory: None,
            variables: vec![env.clone(), dir.path().join("missing")],
            credentials: [("tls.key".to_owned(), key.clone())].into(),
        };
        let now = || SettingsHashes::compute(&[7; 32], &ProcessSpec::for_custom_unit(), &files);
        std::fs::write(&env, "# shop\nCOLOR=blue\nSTRIPE_KEY='s3cret\nmore'\n").unwrap();
        std::fs::write(&key, "first").unwrap();
        let before = now();
        assert_eq!(now().changed_since(&before), None);
        std::fs::write(&env, "COLOR=blue\nSTRIPE_KEY='s3cret\nless'\nNEW=1\n").unwrap();
        std::fs::write(&key, "second").unwrap();
        let changed = now().changed_since(&before);
        assert_eq!(changed.as_deref(), Some("NEW, STRIPE_KEY, tls.key"));

        let stored = dir.path().join("settings");
        before.store(&stored).unwrap();
        assert_eq!(SettingsHashes::load(&stored), Some(before));
        let bytes = std::fs::read(&stored).unwrap();
        assert!(
            !bytes
                .windows(4)
                .any(|window| window == b"cret" || window == b"firs" || window == b"blue")
        );
    }

    #[test]
    fn no_line_of_a_private_key_is_a_name() {
        let text = "KEY=\"-----BEGIN KEY-----\nq83vEjRWeJCrze8=\n-----END KEY-----\"\nA='\\'\nB=1\n; C=1\n";
        let names: Vec<_> = parse_variables(text).into_iter().map(|(name, _)| name).collect();
        assert_eq!(names, ["KEY", "A", "B"]);
    }
}
