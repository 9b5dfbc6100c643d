//! Redacts the secrets of this server's services from reports.
//!
//! Reports reach every server, the audit log, the web page and notifications. The secret values
//! stay in the daemon's memory.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Read as _;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::env_files::interpretations;
use super::systemd::environment::ENV_OUTPUT_DIR;
use baton_host::config::UnitEnvironment;

/// Shorter values, such as `true` or `8000`, are not redacted, because they occur in ordinary text.
const VALUE_BYTES_MIN: usize = 6;

/// A long value is recognized by a prefix of this length, because a program may have truncated it.
const PREFIX_CHARS: usize = 32;

/// Limit on what is read from a file. systemd accepts no larger credential.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// Above this number of values, those that are in no file any more are forgotten.
const REMEMBERED_MAX: usize = 20_000;

/// Knows the secrets of all services of a server. Clones share their state.
#[derive(Clone, Default)]
pub struct SecretRedactor(Arc<Mutex<KnownSecrets>>);

#[derive(Default)]
struct KnownSecrets {
    /// Files with lines `NAME=value`, and directories of such files.
    env_files: BTreeSet<PathBuf>,
    /// Credentials, by name and path.
    credentials: BTreeSet<(String, PathBuf)>,
    /// Name and value of each variable that the mesh has provided since the daemon started.
    mesh_variables: BTreeSet<(String, String)>,
    /// Old values are kept, because a process still has them after their file has changed.
    names_by_value: BTreeMap<String, String>,
}

impl SecretRedactor {
    /// Registers the files and credentials that `environments` name.
    pub fn new<'a>(environments: impl Iterator<Item = &'a UnitEnvironment>) -> Self {
        let mut secrets = KnownSecrets::default();
        for UnitEnvironment { file, command, credentials, .. } in environments {
            secrets.env_files.extend(file.clone());
            secrets.env_files.extend((!command.is_empty()).then(|| ENV_OUTPUT_DIR.into()));
            secrets.credentials.extend(credentials.clone());
        }
        Self(Arc::new(Mutex::new(secrets)))
    }

    /// Adds files with `NAME=value` lines, and remembers the current values of all files.
    pub fn add_files(&self, files: impl IntoIterator<Item = PathBuf>) {
        let mut secrets = self.lock();
        secrets.env_files.extend(files);
        secrets.refresh();
    }

    pub fn add_values<'a>(&self, variables: impl Iterator<Item = (&'a String, &'a str)>) {
        self.lock()
            .mesh_variables
            .extend(variables.map(|(name, value)| (name.clone(), value.to_owned())));
    }

    /// Replaces each secret in `text` by its name, such as `${STRIPE_KEY}`. Truncate the text only
    /// afterward. Also strips color codes, which may appear inside a secret.
    pub fn redact(&self, text: &str) -> String {
        let redacted = self.replace_secrets(text);
        if redacted.contains('\u{1b}') {
            self.replace_secrets(&baton_api::text::strip_ansi_codes(&redacted))
        } else {
            redacted
        }
    }

    fn replace_secrets(&self, text: &str) -> String {
        let mut secrets = self.lock();
        secrets.refresh();
        let ranges =
            |(value, name)| find_occurrences(text, value).into_iter().map(move |it| (it, name));
        let mut occurrences: Vec<(Range<usize>, &String)> = secrets
            .names_by_value
            .iter()
            .map(|(value, name)| (value.as_str(), name))
            .flat_map(ranges)
            .collect();
        occurrences.sort_by_key(|(range, _)| (range.start, core::cmp::Reverse(range.end)));
        let (mut redacted, mut copied_len) = (String::new(), 0);
        for (range, name) in occurrences {
            if range.end > copied_len {
                // If two values overlap, there is no text between them.
                redacted.extend([
                    text.get(copied_len..range.start).unwrap_or_default(),
                    "${",
                    name,
                    "}",
                ]);
                copied_len = range.end;
            }
        }
        redacted + text.get(copied_len..).unwrap_or_default()
    }

    /// Ignores poisoning: each value is added in a single step, so a panic leaves the data usable.
    fn lock(&self) -> MutexGuard<'_, KnownSecrets> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl KnownSecrets {
    fn refresh(&mut self) {
        if self.names_by_value.len() > REMEMBERED_MAX {
            self.names_by_value.clear();
        }
        let variables = self.env_files.iter().flat_map(|path| read_texts(path));
        let credentials = self.credentials.iter().flat_map(|(name, path)| {
            read_texts(path).into_iter().map(move |text| (name.clone(), text))
        });
        for (name, value) in variables
            .flat_map(|it| interpretations(&it))
            .chain(credentials)
            .chain(self.mesh_variables.clone())
        {
            // A report may contain only the last lines of a key. JSON logs, and most languages,
            // print values with escapes.
            let json = serde_json::Value::from(value.trim()).to_string();
            let escaped = json.get(1..json.len() - 1).unwrap_or_default();
            let forms = value.lines().chain([value.as_str(), escaped]).map(str::trim);
            for form in forms.filter(|form| form.len() >= VALUE_BYTES_MIN) {
                self.names_by_value.entry(form.to_owned()).or_insert_with(|| name.clone());
            }
        }
    }
}

/// Returns the text of a file, or of each file in a directory. Unreadable files are skipped: a
/// service cannot have received what the daemon cannot read.
fn read_texts(path: &Path) -> Vec<String> {
    let files: Vec<_> = match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| entry.path()).collect(),
        Err(_) => vec![path.to_owned()],
    };
    let text = |file: &PathBuf| {
        let mut bytes = Vec::new();
        File::open(file).ok()?.take(FILE_BYTES_MAX).read_to_end(&mut bytes).ok()?;
        Some(String::from_utf8_lossy(&bytes).into_owned())
    };
    // Opening a pipe would block.
    files.iter().filter(|file| file.is_file()).filter_map(text).collect()
}

/// Returns the ranges of `text` that contain `value`, or a long prefix of it.
fn find_occurrences(text: &str, value: &str) -> Vec<Range<usize>> {
    let prefix: String = value.chars().take(PREFIX_CHARS).collect();
    let (mut ranges, mut from) = (Vec::new(), 0);
    while let Some(start) = text.get(from..).and_then(|rest| Some(from + rest.find(&prefix)?)) {
        let char_pairs = text.get(start..).unwrap_or_default().chars().zip(value.chars());
        let bytes: usize = char_pairs.take_while(|(a, b)| a == b).map(|(a, _)| a.len_utf8()).sum();
        ranges.push(start..start + bytes);
        // The full value may start inside a match that is only a prefix.
        let first_char_len = value.chars().next().map_or(1, char::len_utf8);
        from = start + if bytes == value.len() { bytes } else { first_char_len };
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secrets(dir: &Path, variables: &str, credential: &str) -> SecretRedactor {
        let (file, key) = (dir.join("shop.env"), dir.join("tls.key"));
        fs::write(&file, variables).unwrap();
        fs::write(&key, credential).unwrap();
        let credentials = [("tls-key".to_owned(), key)].into();
        SecretRedactor::new(
            [UnitEnvironment { file: Some(file), credentials, ..UnitEnvironment::default() }]
                .iter(),
        )
    }

    #[test]
    fn value_is_redacted_however_its_file_spells_it() {
        let dir = tempfile::tempdir().unwrap();
        for (line, printed) in [
            ("KEY=hunter2", "hunter2"),
            ("\u{feff}export KEY='hunter2'\r", "hunter2"),
            (" KEY = \"hunter2\" # note", "hunter2"),
            ("KEY=\"hunter2\" # note", "hunter2# note"),
            ("# it's=odd\nA=it's\nKEY=\"hun\\\"ter2\"", "hun\"ter2"),
            ("KEY=hun\"ter2", "hun\\\"ter2"),
            ("KEY=hun\\ter2", "hunter2"),
            ("KEY=hun\\ter2", "hun\\ter2"),
            ("KEY=hun\\\nter2", "hunter2"),
            ("KEY=\"first line\nsecond line\"", "second line"),
            ("KEY=pässwörd", "pässwörd"),
        ] {
            let secrets = secrets(dir.path(), &format!("{line}\nDEBUG=false\n"), "");
            let redacted = secrets.redact(&format!("<{printed}> is false"));
            assert_eq!(redacted, "<${KEY}> is false", "{line:?}");
        }
    }

    #[test]
    fn overlapping_and_truncated_values_are_fully_redacted() {
        let dir = tempfile::tempdir().unwrap();
        let long = format!("{}-the-end-of-it", "x".repeat(40));
        let variables = format!("A=secret\nURL=db://ann:secret@host\nB=cret-two\nLONG={long}\n");
        let secrets = secrets(dir.path(), &variables, "-----BEGIN-----\nq83vEjRWeJCrze8=\n");
        assert_eq!(secrets.redact("db://ann:secret@host, secret-two"), "${URL}, ${A}${B}");
        assert_eq!(secrets.redact(&format!("{}...", &long[..44])), "${LONG}...");
        assert!(!secrets.redact(&format!("x{long}")).contains("end"));
        assert_eq!(
            secrets.redact("\u{1b}[31mbad\u{1b}[0m q83vEjRW\u{1b}[1meJCrze8="),
            "bad ${tls-key}"
        );
        assert_eq!(secrets.redact("bad key q83vEjRWeJCrze8="), "bad key ${tls-key}");
    }

    #[test]
    fn old_value_stays_redacted_after_its_file_changes() {
        let dir = tempfile::tempdir().unwrap();
        let secrets = secrets(dir.path(), "KEY=the-old-one", "");
        secrets.add_files([]);
        fs::write(dir.path().join("shop.env"), "KEY=the-new-one").unwrap();
        assert_eq!(secrets.redact("the-old-one the-new-one"), "${KEY} ${KEY}");
    }
}
