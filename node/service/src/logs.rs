//! Reads the log file of a service that runs under a shim, and derives hints from a service's
//! output.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;

use baton_base::id::GroupName;

use super::settings_support::persist_hint;
use baton_host::config::GroupConfig;

/// The file in a shim's directory that the service's output is written to.
pub const LOG_FILE: &str = "output.log";

/// The log file before the last rotation.
pub const LOG_FILE_OLD: &str = "output.log.1";

/// Limit on the bytes that [`tail`] reads. A request for many long lines gets fewer lines, instead
/// of a frame that is too large.
const TAIL_BYTES_MAX: u64 = 256 * 1024;

/// Begins the line of a hint that follows a service's output.
pub const HINT_PREFIX: &str = "hint: ";

/// Returns a hint if the output of a service shows that it could not write a file. Matching ignores
/// case, because Node.js and Go print the error in lower case. `settings` are this server's
/// settings for the group, if it has any.
pub fn read_only_hint(
    output: &str,
    group: &GroupName,
    settings: Option<&GroupConfig>,
) -> Option<String> {
    let output = output.to_lowercase();
    // The files of a release belong to root, and the kernel checks permissions before the read-only
    // mount.
    let is_denied = |line: &str| {
        line.contains("permission denied")
            && ["create", "open", "write", "errno 13] permission denied: "]
                .iter()
                .any(|it| line.contains(it))
    };
    let is_read_only =
        output.contains("read-only file system") || output.contains("readonly database");
    // SQLite's drivers report this when they cannot create the database.
    let is_read_only =
        is_read_only || output.contains("unable to open") && output.contains("database");
    // Node.js reports this when a recursive `mkdir` fails.
    let is_read_only = is_read_only || output.contains("enoent: no such file or directory, mkdir");
    (is_read_only || output.lines().any(is_denied)).then(|| {
        format!(
            "{HINT_PREFIX}a release is read-only. For a cache, add the path to `writable` in baton.toml. For files that must outlive the \
             release, {}",
            persist_hint(group, settings)
        )
    })
}

/// Returns the last `lines` lines of the log in `dir`, the oldest first. A missing file counts as
/// empty.
pub fn tail(dir: &Path, lines: usize) -> io::Result<Vec<String>> {
    let mut bytes = read_tail(&dir.join(LOG_FILE), TAIL_BYTES_MAX)?;
    let bytes_left = TAIL_BYTES_MAX.saturating_sub(bytes.len() as u64);
    let has_enough_lines = bytes.iter().filter(|byte| **byte == b'\n').count() >= lines;
    if bytes_left > 0 && !has_enough_lines {
        let mut older_bytes = read_tail(&dir.join(LOG_FILE_OLD), bytes_left)?;
        older_bytes.append(&mut bytes);
        bytes = older_bytes;
    }
    let text = String::from_utf8_lossy(&bytes);
    let all_lines: Vec<&str> = text.lines().collect();
    let excess_count = all_lines.len().saturating_sub(lines);
    Ok(all_lines.into_iter().skip(excess_count).map(str::to_owned).collect())
}

fn read_tail(path: &Path, max_bytes: u64) -> io::Result<Vec<u8>> {
    let Some(mut file) = open_if_exists(path)? else { return Ok(Vec::new()) };
    let size = file.metadata()?.len();
    file.seek(SeekFrom::Start(size.saturating_sub(max_bytes)))?;
    let mut bytes = Vec::new();
    file.take(max_bytes).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn open_if_exists(path: &Path) -> io::Result<Option<File>> {
    match File::open(path) {
        Ok(file) => Ok(Some(file)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_tail_reaches_into_the_older_file() {
        let dir = tempfile::tempdir().unwrap();
        assert!(tail(dir.path(), 3).unwrap().is_empty());
        fs::write(dir.path().join(LOG_FILE_OLD), "a\nb\n").unwrap();
        fs::write(dir.path().join(LOG_FILE), "c\nd\n").unwrap();
        assert_eq!(tail(dir.path(), 3).unwrap(), ["b", "c", "d"]);
        assert_eq!(tail(dir.path(), 1).unwrap(), ["d"]);
    }
}
