//! Archives from outside, such as the assets of a GitHub release. They are unpacked by `tar`, often as root, so their list of
//! files is checked first. Links that lead out of the directory are refused later, when it becomes a release.

use std::fs::File;
use std::io::{self, BufReader, Read as _, Seek as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use baton_api::exit::Failed;
use baton_api::view::bytes;
use baton_files::access::{self, Access};

/// Largest size of the unpacked files. GitHub takes assets of up to 2 GiB, and programs seldom shrink to less than an eighth. An
/// archive with more was most likely made to fill the disk.
const UNPACKED_BYTES_MAX: u64 = 16 * 1024 * 1024 * 1024;

/// Largest number of entries, as in a release.
const ENTRIES_MAX: usize = 1_000_000;

/// Largest part of the messages of `tar` that is shown, in bytes.
const MESSAGE_BYTES_MAX: u64 = 2_000;

/// Format of an archive.
pub struct Format {
    /// End of the file's name.
    ending: &'static str,
    /// Program that reads the format, and its Debian package.
    program: &'static str,
    package: &'static str,
}

const fn format(ending: &'static str, program: &'static str, package: &'static str) -> Format {
    Format { ending, program, package }
}

static FORMATS: [Format; 6] = [
    format(".tar.gz", "gzip", "gzip"),
    format(".tgz", "gzip", "gzip"),
    format(".tar.xz", "xz", "xz-utils"),
    format(".tar.zst", "zstd", "zstd"),
    format(".tar", "tar", "tar"),
    format(".zip", BSDTAR, "libarchive-tools"),
];

/// Program that turns a zip archive into a tar archive, so that all formats pass the same checks.
const BSDTAR: &str = "bsdtar";

impl Format {
    /// Returns the format that a file's name tells, if its program is installed.
    pub fn of(name: &str) -> Result<&'static Self, Failed> {
        let Some(format) = FORMATS.iter().find(|format| name.ends_with(format.ending)) else {
            let endings: Vec<_> = FORMATS.iter().map(|format| format.ending).collect();
            let endings = endings.join(", ");
            return Err(Failed::refused(format!("{name} is no archive; baton unpacks {endings}")));
        };
        let (program, package) = (format.program, format.package);
        let version = Command::new(program).arg("--version").output();
        let text = format!("{name} cannot be unpacked without {program}: apt install {package}");
        version.map(|_| format).map_err(|_| Failed::refused(text))
    }
}

/// Archive whose list of files is checked.
pub struct Archive {
    /// The archive itself, or a tar archive with the same files.
    tar: PathBuf,
    /// Size of the unpacked files.
    pub size_bytes: u64,
}

impl Archive {
    /// Checks the list of files. A zip archive is first written to a tar archive beside it.
    pub fn open(path: &Path, format: &Format) -> Result<Self, Failed> {
        let tar = match format.program {
            BSDTAR => convert(path)?,
            _ => path.to_owned(),
        };
        let size_bytes = check(&tar)?;
        Ok(Self { tar, size_bytes })
    }

    /// Writes the files into an empty directory.
    pub fn unpack(&self, into: &Path) -> Result<(), Failed> {
        let mut extract = tar(&self.tar);
        // The owner, special mode bits and times of the archive mean nothing here.
        extract.args(["--extract", "--no-same-owner", "--no-same-permissions", "--touch"]);
        let (child, messages) = start(extract.arg("--directory").arg(into))?;
        ended(child, messages)
    }
}

/// Writes the files of a zip archive to a tar archive, and returns its path.
fn convert(zip: &Path) -> Result<PathBuf, Failed> {
    let to = zip.with_extension("tar");
    let source = format!("@{}", zip.display());
    let mut command = Command::new(BSDTAR);
    // Absolute names are kept, so that the check finds them.
    command.args(["--create", "--absolute-paths", "--format=pax", "--file=-", &source]);
    let (mut child, messages) = start(&mut command)?;
    let written = Access::Private.file(&to).and_then(|mut file| match child.stdout.take() {
        // The sizes that a zip archive states may be wrong, so the real one is limited.
        Some(output) => io::copy(&mut output.take(UNPACKED_BYTES_MAX), &mut file),
        None => Ok(0),
    });
    let written = written.map_err(|error| Failed::error(format!("{}: {error}", to.display())))?;
    let ended = ended(child, messages);
    if written == UNPACKED_BYTES_MAX {
        return Err(refused(&too_large()));
    }
    ended.map(|()| to)
}

/// Checks the list of files. Returns their size.
fn check(archive: &Path) -> Result<u64, Failed> {
    let mut list = tar(archive);
    list.args(["--list", "--verbose", "--numeric-owner", "--absolute-names", "--quoting-style=c"]);
    let (mut child, messages) = start(&mut list)?;
    let checked = child.stdout.take().map_or(Ok(0), |lines| check_lines(BufReader::new(lines)));
    if checked.is_err() {
        let _ = child.kill();
    }
    let ended = ended(child, messages);
    let size = checked.map_err(|why| refused(&why))?;
    ended.map(|()| size)
}

fn refused(why: &str) -> Failed {
    Failed::refused(format!("the archive is refused: {why}; nothing was changed"))
}

fn too_large() -> String {
    format!("its files have more than {}", bytes(UNPACKED_BYTES_MAX))
}

fn check_lines(lines: impl io::BufRead) -> Result<u64, String> {
    let (mut size, mut count) = (0_u64, 0);
    for line in lines.lines() {
        let line = line.map_err(|error| error.to_string())?;
        size = size.saturating_add(check_entry(&line)?);
        count += 1;
        if size > UNPACKED_BYTES_MAX {
            return Err(too_large());
        }
        if count > ENTRIES_MAX {
            return Err(format!("it has more than {ENTRIES_MAX} files"));
        }
    }
    Ok(size)
}

/// Checks a line from the list of `tar`, such as `-rw-r--r-- 0/0 123 2026-12-24 12:00 "bin/shop"`. Returns the size of the file.
fn check_entry(line: &str) -> Result<u64, String> {
    let unknown = || format!("tar lists {line}");
    let (fields, quoted) = line.split_once('"').ok_or_else(unknown)?;
    let name = unquoted(quoted).ok_or_else(unknown)?;
    if name.starts_with('/') || name.split('/').any(|part| part == "..") {
        return Err(format!("{name} leads out of the directory"));
    }
    if !line.starts_with(['-', 'd', 'l', 'h']) {
        return Err(format!("{name} is neither a file, a directory nor a link"));
    }
    let size = fields.split_ascii_whitespace().nth(2).and_then(|size| size.parse().ok());
    size.ok_or_else(unknown)
}

/// Returns the text before the closing quote. Escapes stay as they are: they hide neither slashes nor dots.
fn unquoted(text: &str) -> Option<&str> {
    let mut is_escaped = false;
    let end = text.find(|c| {
        let is_end = c == '"' && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        is_end
    });
    text.get(..end?)
}

fn tar(archive: &Path) -> Command {
    let mut tar = Command::new("tar");
    // The list is parsed, and options from the environment could change it.
    tar.env("LC_ALL", "C").env_remove("TAR_OPTIONS");
    tar.arg("--warning=none").arg("--file").arg(archive);
    tar
}

/// Starts a program whose messages go to a file: an archive can cause more than a pipe holds.
fn start(command: &mut Command) -> Result<(Child, File), Failed> {
    let messages = access::unnamed_file().map_err(Failed::error)?;
    let copy = messages.try_clone().map_err(Failed::error)?;
    let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(copy).spawn();
    let name = command.get_program().display().to_string();
    child.map(|child| (child, messages)).map_err(|error| Failed::error(format!("{name}: {error}")))
}

/// Waits for the end of a program. Its first messages are the error.
fn ended(mut child: Child, mut messages: File) -> Result<(), Failed> {
    if child.wait().map_err(Failed::error)?.success() {
        return Ok(());
    }
    let mut text = Vec::new();
    messages.rewind().map_err(Failed::error)?;
    messages.take(MESSAGE_BYTES_MAX).read_to_end(&mut text).map_err(Failed::error)?;
    let text = String::from_utf8_lossy(&text);
    Err(Failed::refused(format!("the archive cannot be unpacked: {}", text.trim())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_directories_and_links_below_the_directory_are_unpacked() {
        let entry = |mode: &str, size: &str, name: &str| {
            check_entry(&format!("{mode} 0/0  {size} 2026-12-24 12:00 {name}"))
        };
        assert_eq!(entry("-rwsr-xr-x", "1234", r#""a \"b\" -> ..c/d..\\""#), Ok(1234));
        assert_eq!(entry("lrwxrwxrwx", "0", r#""a/latest" -> "../b""#), Ok(0));
        let refused = |mode, size, name| entry(mode, size, name).unwrap_err();
        assert!(refused("-rw-r--r--", "1", r#""../evil""#).contains("leads out"));
        assert!(refused("-rw-r--r--", "1", r#""a/../../evil""#).contains("leads out"));
        assert!(refused("-rw-r--r--", "1", r#""/etc/passwd""#).contains("leads out"));
        assert!(refused("crw-r--r--", "1,3", r#""null""#).contains("neither a file"));
        assert!(refused("-rw-r--r--", "x", r#""a""#).contains("tar lists"));
    }

    #[test]
    fn an_archive_that_would_fill_the_disk_is_refused() {
        let line = format!("-rw-r--r-- 0/0 {} 2026-12-24 12:00 \"a\"\n", UNPACKED_BYTES_MAX / 2);
        assert_eq!(check_lines(line.repeat(2).as_bytes()), Ok(UNPACKED_BYTES_MAX));
        assert!(check_lines(line.repeat(3).as_bytes()).unwrap_err().contains("16.0 GiB"));
    }
}
