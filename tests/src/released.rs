//! Fixtures from released versions of baton, for compatibility and upgrade tests: the data that
//! each version wrote, and its Debian package. A version is identified by its commit.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use crate::binaries::run;

pub const FORMAT_1_COMMIT: &str = "7cfe56c";

pub const FORMAT_2_COMMIT: &str = "53017bc";

pub const FORMAT_3_COMMIT: &str = "f9360787";

pub const FORMAT_4_COMMIT: &str = "fd7c800b";

pub const FORMAT_5_COMMIT: &str = "f1766d83";

pub const FORMAT_6_COMMIT: &str = "b8169c4b";

/// The upgrade tests start from this commit's package.
pub const FORMAT_7_COMMIT: &str = "35d50273";

/// The commit of each format, from format 1 on.
pub const COMMITS: [&str; 7] = [
    FORMAT_1_COMMIT,
    FORMAT_2_COMMIT,
    FORMAT_3_COMMIT,
    FORMAT_4_COMMIT,
    FORMAT_5_COMMIT,
    FORMAT_6_COMMIT,
    FORMAT_7_COMMIT,
];

/// Directory with the frozen files of each commit.
pub const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/released");

/// Temporary copy of the data that a released commit wrote: the files of `web1`, `web2` and `lb1`,
/// and the output of its commands.
pub struct ReleasedData(tempfile::TempDir, String);

impl ReleasedData {
    /// Unpacks the data of a commit.
    pub fn unpack(commit: &str) -> Self {
        let copy = tempfile::tempdir().unwrap();
        run(Command::new("tar").arg("-xzf").arg(Self::archive(commit)).arg("-C").arg(copy.path()))
            .assert_code(0);
        Self(copy, commit.to_owned())
    }

    /// Returns the file with the data of a commit.
    pub fn archive(commit: &str) -> PathBuf {
        Path::new(DIRECTORY).join(commit).join("data.tar.gz")
    }

    /// Returns encoded states of the mesh from before its last entries, the oldest first, each with
    /// its log index. For format 1, that is the empty state, so that its tail has the whole log.
    pub fn earlier_states(&self) -> std::collections::BTreeMap<u64, Vec<u8>> {
        if self.1 == FORMAT_1_COMMIT {
            return [(0, [&[1][..], &[0; 46]].concat())].into();
        }
        let (states, archive) =
            (tempfile::tempdir().unwrap(), format!("{DIRECTORY}/{}/tails.tar.gz", self.1));
        run(Command::new("tar").args(["-xzf", &archive, "-C"]).arg(states.path())).assert_code(0);
        let files = states.path().read_dir().unwrap().map(Result::unwrap);
        files
            .map(|it| {
                (
                    it.file_name().to_str().unwrap().parse().unwrap(),
                    std::fs::read(it.path()).unwrap(),
                )
            })
            .collect()
    }

    /// Returns the path of a file in the copy.
    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Returns the data directory of a server.
    pub fn data_dir(&self, server: &str) -> PathBuf {
        self.path(server).join("var/lib/baton")
    }

    /// Returns the recorded JSON output of a command. `command` is the command's first word.
    pub fn command_output(&self, command: &str) -> Value {
        serde_json::from_slice(&std::fs::read(self.path(&format!("{command}.json"))).unwrap())
            .unwrap()
    }
}

/// Returns the Debian package of the last release.
pub fn package() -> PathBuf {
    package_of(FORMAT_7_COMMIT)
}

/// Returns the Debian package of a commit. The first call builds it from the repository's history,
/// which takes minutes.
pub fn package_of(commit: &str) -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    run(Command::new(".ci/released").arg(commit).current_dir(root))
        .assert_code(0)
        .stdout
        .trim()
        .into()
}

/// Asserts that `new` contains every value of `old`, ignoring the fields in `except`. `new` may
/// have more fields.
#[track_caller]
pub fn assert_superset(old: &Value, new: &Value, except: &[&str]) {
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => {
            for (name, value) in old.iter().filter(|(name, _)| !except.contains(&name.as_str())) {
                let found = new.get(name).unwrap_or_else(|| panic!("{name} is gone: {new:?}"));
                let is_nested = value.is_object() || value.is_array();
                assert!(is_nested || value == found, "{name} was {value}: {new:?}");
                assert_superset(value, found, except);
            }
        }
        (Value::Array(old), Value::Array(new)) => {
            assert_eq!(old.len(), new.len(), "{old:?}\n{new:?}");
            old.iter().zip(new).for_each(|(old, new)| assert_superset(old, new, except));
        }
        _ => assert_eq!(old, new),
    }
}
