//! Work that a preparation has begun and not ended, where no look at the server would show that. Also the lock of all preparations.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use baton_files::access::Access;
use baton_files::file::replace_private;
use baton_protocol::id::GroupName;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

const DIRECTORY: &str = "/var/lib/baton-preparation";
const LOCK: &str = "/run/baton-preparation.lock";

/// Time for which a command waits for another one, or for apt.
pub(super) const WAITS_AT_MOST: Duration = Duration::from_secs(15 * 60);

/// Beginning of a line of progress, which a laptop shows at once.
pub const PROGRESS: &str = "... ";

/// Record that is written before the first change, and deleted after the last.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Unfinished {
    /// Packages that dpkg may have unpacked, and not configured.
    pub(super) packages: BTreeSet<String>,
    /// Whether baton has installed nginx, whose welcome page must go.
    pub(super) has_new_nginx: bool,
    /// Whether nginx may not have read its files.
    pub(super) changes_nginx: bool,
}

impl Unfinished {
    pub(super) fn path(group: &GroupName) -> PathBuf {
        record(group, "unfinished")
    }
}

/// Returns the file of a record about a group.
pub(super) fn record(group: &GroupName, name: &str) -> PathBuf {
    Path::new(DIRECTORY).join(format!("{group}+{name}.json"))
}

pub(super) fn load<T: DeserializeOwned>(file: &Path) -> Result<Option<T>, String> {
    match fs::read(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)).map_err(at(file)),
    }
}

pub(super) fn store(file: &Path, value: &impl Serialize) -> Result<(), String> {
    let directory = Access::Private.directory(DIRECTORY);
    directory.and_then(|()| replace_private(file, &serde_json::to_string(value)?)).map_err(at(file))
}

/// Deletes a file, if it is there.
pub(super) fn delete(file: &Path) -> Result<(), String> {
    match fs::remove_file(file) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(at(file)(error)),
        _ => Ok(()),
    }
}

pub(super) fn at(path: &Path) -> impl Fn(io::Error) -> String + use<> {
    let path = path.display().to_string();
    move |error| format!("{path}: {error}")
}

/// The work goes on if the person has left.
pub(super) fn progress(text: &str) {
    let _ = writeln!(io::stderr(), "{PROGRESS}{text}");
}

/// Waits until no other preparation runs. One goes on after a Ctrl-C at the laptop.
pub(super) fn lock() -> Result<File, String> {
    let failed = at(Path::new(LOCK));
    let file = Access::Private.kept_file(LOCK).and_then(|_| File::open(LOCK)).map_err(failed)?;
    let began = Instant::now();
    if file.try_lock().is_err() {
        progress("waits for an earlier command that changes this server");
    }
    while file.try_lock().is_err() {
        if began.elapsed() > WAITS_AT_MOST {
            return Err(format!(
                "another command still changes this server. To find it: lslocks | grep {LOCK}"
            ));
        }
        std::thread::sleep(Duration::from_millis(200));
    }
    Ok(file)
}
