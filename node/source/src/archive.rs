//! Unpacks untrusted archives, such as the assets of a GitHub release.
//!
//! baton often unpacks them as root, so it checks all entries before it writes any. Links that
//! point outside the directory are rejected later, when the directory is packed as a release.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read, Seek as _, Write};
use std::path::{Component, Path, PathBuf};
use std::process::{Child, Command, Stdio};

use baton_api::exit::CommandError;
use baton_api::view::format_bytes;
use baton_files::access::{self, FileAccess};
use baton_files::disk::free_bytes;
use baton_files::walk::ENTRIES_MAX;
use tar::EntryType;

/// Limit on the total unpacked size. GitHub accepts assets of up to 2 GiB, and binaries rarely
/// compress to less than an eighth. A larger archive was most likely made to fill the disk.
const UNPACKED_BYTES_MAX: u64 = 16 * 1024 * 1024 * 1024;

/// Largest size of a tar archive: its files, and up to 4 KiB of headers for each.
const TAR_BYTES_MAX: u64 = UNPACKED_BYTES_MAX + 4096 * ENTRIES_MAX as u64;

/// Magic bytes of each compression format, with its decompressor. The file name is no reliable
/// guide: `docker save | gzip >image.tar`.
const COMPRESSIONS: [(&[u8], &str); 4] =
    [(b"\x1f\x8b", "gzip"), (b"\xfd7zXZ", "xz"), (b"\x28\xb5\x2f\xfd", "zstd"), (b"BZh", "bzip2")];

/// Limit on how much of a tool's error output is shown.
const MESSAGE_BYTES_MAX: u64 = 2_000;

pub struct ArchiveFormat {
    extension: &'static str,
    /// Executable that reads this format, and its Debian package.
    required_tool: Option<(&'static str, &'static str)>,
}

const fn format_with_tool(
    extension: &'static str,
    program: &'static str,
    package: &'static str,
) -> ArchiveFormat {
    ArchiveFormat { extension, required_tool: Some((program, package)) }
}

static FORMATS: [ArchiveFormat; 6] = [
    format_with_tool(".tar.gz", "gzip", "gzip"),
    format_with_tool(".tgz", "gzip", "gzip"),
    format_with_tool(".tar.xz", "xz", "xz-utils"),
    format_with_tool(".tar.zst", "zstd", "zstd"),
    ArchiveFormat { extension: ".tar", required_tool: None },
    format_with_tool(".zip", BSDTAR, "libarchive-tools"),
];

/// Converts zip to tar, so that all formats pass the same checks.
const BSDTAR: &str = "bsdtar";

impl ArchiveFormat {
    /// Detects the format from the file extension. Fails if the tool for that format is not
    /// installed.
    pub fn from_file_name(name: &str) -> Result<&'static Self, CommandError> {
        let Some(format) = FORMATS.iter().find(|format| name.ends_with(format.extension)) else {
            let extensions: Vec<_> = FORMATS.iter().map(|format| format.extension).collect();
            let extensions = extensions.join(", ");
            return Err(CommandError::refused(format!(
                "{name} is no archive; baton unpacks {extensions}"
            )));
        };
        let Some((program, package)) = format.required_tool else { return Ok(format) };
        let version = Command::new(program).arg("--version").output();
        let text = format!("{name} cannot be unpacked without {program}: apt install {package}");
        version.map(|_| format).map_err(|_| CommandError::refused(text))
    }
}

/// Archive whose entries have been checked, so that it may be unpacked.
pub struct CheckedArchive {
    /// The archive itself, or a tar archive with the same files.
    tar: PathBuf,
    /// Size of the unpacked files.
    pub size_bytes: u64,
}

impl CheckedArchive {
    /// Checks all entries. A zip archive is first converted to a tar archive in the same directory.
    pub fn open(path: &Path, format: &ArchiveFormat) -> Result<Self, CommandError> {
        let tar = match format.required_tool {
            Some((BSDTAR, _)) => zip_to_tar(path)?,
            _ => path.to_owned(),
        };
        let size_bytes = read_decompressed(&tar, |it| check_entries(it))?;
        Ok(Self { tar, size_bytes })
    }

    pub fn unpack(&self, into: &Path) -> Result<(), CommandError> {
        check_room(into, self.size_bytes)?;
        read_decompressed(&self.tar, |input| {
            // The owner, special mode bits and times of the archive mean nothing here.
            let mut archive = tar::Archive::new(input);
            archive.set_mask(0o022);
            archive.set_preserve_mtime(false);
            archive.unpack(into).map_err(unreadable_error)
        })
    }
}

/// Returns the program that decompresses a file, or `None` if the file is not compressed.
fn decompressor(file: &mut File) -> io::Result<Option<&'static str>> {
    let mut first_bytes = Vec::new();
    (&*file).take(8).read_to_end(&mut first_bytes).and_then(|_| file.rewind())?;
    Ok(COMPRESSIONS.iter().find(|(magic, _)| first_bytes.starts_with(magic)).map(|(_, it)| *it))
}

/// Passes the decompressed bytes of a tar archive to a callback.
fn read_decompressed<T>(
    path: &Path,
    consume: impl FnOnce(&mut dyn Read) -> Result<T, CommandError>,
) -> Result<T, CommandError> {
    let io_error = |error| CommandError::error(format!("{}: {error}", path.display()));
    let mut file = File::open(path).map_err(io_error)?;
    let Some(program) = decompressor(&mut file).map_err(io_error)? else {
        return consume(&mut BufReader::new(file));
    };
    let (mut child, stderr_file) =
        spawn_tool(Command::new(program).args(["-d", "-c"]).stdin(file))?;
    let output = child.stdout.take().ok_or_else(|| CommandError::error("a pipe is missing"))?;
    let mut output = BufReader::new(output).take(TAR_BYTES_MAX);
    // Read to the end, because only then does the decompressor verify its checksum.
    let result = consume(&mut output).and_then(|value| {
        io::copy(&mut output, &mut io::sink()).map(|_| value).map_err(unreadable_error)
    });
    drop(output);
    let exit_result = wait_for_tool(child, stderr_file);
    result.and_then(|value| exit_result.map(|()| value))
}

/// Writes the files of a zip archive to a tar archive, and returns its path.
fn zip_to_tar(zip: &Path) -> Result<PathBuf, CommandError> {
    let tar_path = zip.with_extension("tar");
    // The converted archive and its files are on the disk together.
    let stated_bytes = stated_size(zip)?;
    if stated_bytes > UNPACKED_BYTES_MAX {
        return Err(rejection_error(&too_large_reason()));
    }
    check_room(zip, 2 * stated_bytes)?;
    let source = format!("@{}", zip.display());
    let mut command = Command::new(BSDTAR);
    // Absolute names are kept, so that the check finds them.
    command.args(["--create", "--absolute-paths", "--format=pax", "--file=-", &source]);
    let (mut child, stderr_file) = spawn_tool(command.stdin(Stdio::null()))?;
    let written_bytes =
        FileAccess::Private.create_file(&tar_path).and_then(|mut file| match child.stdout.take() {
            // A zip archive may state wrong sizes, so limit the bytes that are actually written.
            Some(output) => io::copy(&mut output.take(UNPACKED_BYTES_MAX), &mut file),
            None => Ok(0),
        });
    let written_bytes = written_bytes
        .map_err(|error| CommandError::error(format!("{}: {error}", tar_path.display())))?;
    let exit_result = wait_for_tool(child, stderr_file);
    if written_bytes == UNPACKED_BYTES_MAX {
        return Err(rejection_error(&too_large_reason()));
    }
    exit_result.map(|()| tar_path)
}

/// Adds up the sizes in the directory of a zip archive, which unpacks nothing.
fn stated_size(zip: &Path) -> Result<u64, CommandError> {
    let mut command = Command::new(BSDTAR);
    let (mut child, stderr_file) = spawn_tool(command.arg("-tvf").arg(zip).stdin(Stdio::null()))?;
    let lines =
        child.stdout.take().into_iter().flat_map(|output| BufReader::new(output).split(b'\n'));
    let sizes = lines.map_while(Result::ok).filter_map(|line| {
        String::from_utf8_lossy(&line).split_whitespace().nth(4)?.parse::<u64>().ok()
    });
    let total = sizes.fold(0, u64::saturating_add);
    wait_for_tool(child, stderr_file).map(|()| total)
}

/// Refuses to write more to the file system of `path` than it has room for.
fn check_room(path: &Path, bytes: u64) -> Result<(), CommandError> {
    let free_bytes = free_bytes(path).map_err(CommandError::error)?;
    if bytes > free_bytes {
        let (needed, free) = (format_bytes(bytes), format_bytes(free_bytes));
        let place = crate::CHECKOUTS_DIR;
        return Err(rejection_error(&format!(
            "it needs {needed} in {place}, which has {free} free"
        )));
    }
    Ok(())
}

/// Writes a layer of an image to `to` without its compression. Returns `false`, and writes nothing, if
/// it has none.
pub(crate) fn decompress_layer(layer: &Path, to: &Path) -> Result<bool, CommandError> {
    if decompressor(&mut File::open(layer).map_err(CommandError::error)?)
        .map_err(CommandError::error)?
        .is_none()
    {
        return Ok(false);
    }
    read_decompressed(layer, |input| {
        let mut file = FileAccess::Public.create_file(to).map_err(CommandError::error)?;
        // The layer's parts are written beside it.
        let limit = UNPACKED_BYTES_MAX.min(free_bytes(to).map_err(CommandError::error)? / 2);
        let mut input = TeeReader { input, copy: io::BufWriter::new(&mut file) };
        let (mut archive, mut size) = (tar::Archive::new(&mut input), 0_u64);
        // Each header states its file's size before any of it is written.
        for entry in archive.entries().map_err(unreadable_error)? {
            size = size.saturating_add(entry.map_err(unreadable_error)?.size());
            if size > limit {
                return Err(rejection_error(&format!(
                    "a layer has more than {}",
                    format_bytes(limit)
                )));
            }
        }
        io::copy(&mut (&mut input).take(limit), &mut io::sink()).map_err(unreadable_error)?;
        input.copy.flush().map(|()| true).map_err(CommandError::error)
    })
}

/// Copies all that is read.
struct TeeReader<R, W> {
    input: R,
    copy: W,
}

impl<R: Read, W: Write> Read for TeeReader<R, W> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.input.read(buffer)?;
        self.copy.write_all(buffer.split_at(length).0).map(|()| length)
    }
}

/// Checks all entries, and returns their total size.
fn check_entries(input: impl Read) -> Result<u64, CommandError> {
    let (mut archive, mut size) = (tar::Archive::new(input), 0_u64);
    for (count, entry) in archive.entries().map_err(unreadable_error)?.enumerate() {
        let mut entry = entry.map_err(unreadable_error)?;
        size = size.saturating_add(entry.size());
        if size > UNPACKED_BYTES_MAX {
            return Err(rejection_error(&too_large_reason()));
        }
        if count >= ENTRIES_MAX {
            return Err(rejection_error(&format!("it has more than {ENTRIES_MAX} files")));
        }
        if let Some(reason) = rejection_reason(&mut entry).map_err(unreadable_error)? {
            let name = String::from_utf8_lossy(&entry.path_bytes()).escape_debug().to_string();
            return Err(rejection_error(&format!("{name} {reason}")));
        }
    }
    Ok(size)
}

/// Returns why an entry must not be unpacked, or `None` if it is acceptable.
fn rejection_reason(entry: &mut tar::Entry<'_, impl Read>) -> io::Result<Option<&'static str>> {
    use EntryType::{Continuous, Directory, GNUSparse, Link, Regular, Symlink};
    let kind = entry.header().entry_type();
    // `git archive` writes a comment in a global pax header.
    if kind.is_pax_global_extensions() {
        return Ok(None);
    }
    let escapes_directory = entry
        .path()?
        .components()
        .any(|component| !matches!(component, Component::Normal(_) | Component::CurDir));
    let mut extensions = entry.pax_extensions()?.into_iter().flatten().flatten();
    Ok(match kind {
        _ if escapes_directory => Some("leads out of the directory"),
        // The `tar` crate would unpack the sparse map as if it were the file's content.
        _ if extensions.any(|extension| extension.key_bytes().starts_with(b"GNU.sparse.")) => Some(
            "is a sparse file in the format pax. Make the archive with --format=gnu, or without --sparse",
        ),
        Regular | Continuous | GNUSparse | Directory | Symlink | Link => None,
        _ => Some("is neither a file, a directory nor a link"),
    })
}

fn unreadable_error(error: io::Error) -> CommandError {
    let cause = std::error::Error::source(&error).map(|it| format!(": {it}")).unwrap_or_default();
    let reason = format!("{error}{cause}").replace(char::is_control, "?");
    // The `tar` crate has no error kind for a truncated archive.
    let is_truncated = reason.contains("EOF") || reason.contains("entire block");
    let hint = if is_truncated { ". The file ends too early, or is no tar archive" } else { "" };
    CommandError::refused(format!("the archive cannot be unpacked: {reason}{hint}"))
}

fn rejection_error(reason: &str) -> CommandError {
    CommandError::refused(format!("the archive is refused: {reason}; nothing was changed"))
}

fn too_large_reason() -> String {
    format!("its files have more than {}", format_bytes(UNPACKED_BYTES_MAX))
}

/// Spawns a tool with its stderr in a file, because a bad archive can cause more messages than a
/// pipe holds.
fn spawn_tool(command: &mut Command) -> Result<(Child, File), CommandError> {
    let stderr_file = access::unnamed_file().map_err(CommandError::error)?;
    let child_stderr = stderr_file.try_clone().map_err(CommandError::error)?;
    let child = command.stdout(Stdio::piped()).stderr(child_stderr).spawn();
    let name = command.get_program().display().to_string();
    child
        .map(|child| (child, stderr_file))
        .map_err(|error| CommandError::error(format!("{name}: {error}")))
}

/// Waits for a tool to exit. If it fails, the error contains the start of its stderr.
fn wait_for_tool(mut child: Child, mut stderr_file: File) -> Result<(), CommandError> {
    if child.wait().map_err(CommandError::error)?.success() {
        return Ok(());
    }
    let mut text = Vec::new();
    stderr_file.rewind().map_err(CommandError::error)?;
    stderr_file.take(MESSAGE_BYTES_MAX).read_to_end(&mut text).map_err(CommandError::error)?;
    let text = String::from_utf8_lossy(&text);
    Err(CommandError::refused(format!("the archive cannot be unpacked: {}", text.trim())))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    /// Builds a raw header, so that it can have a name that the `tar` crate refuses to write.
    fn entry(kind: EntryType, name: &str, size: u64) -> Vec<u8> {
        let mut header = tar::Header::new_gnu();
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.set_entry_type(kind);
        header.set_size(size);
        header.set_cksum();
        header.as_bytes().to_vec()
    }

    #[test]
    fn only_files_directories_and_links_below_the_directory_are_unpacked() {
        let checked = |kind, name, size| {
            check_entries(entry(kind, name, size).as_slice()).map_err(|it| it.message)
        };
        assert_eq!(checked(EntryType::Regular, "./a/..c/d..", 0), Ok(0));
        assert_eq!(checked(EntryType::Symlink, "a/latest", 0), Ok(0));
        for (kind, name, size, reason) in [
            (EntryType::Regular, "../evil", 0, "leads out"),
            (EntryType::Regular, "a/../../evil", 0, "leads out"),
            (EntryType::Regular, "/etc/passwd", 0, "leads out"),
            (EntryType::Char, "null", 0, "neither a file"),
            (EntryType::Regular, "large", UNPACKED_BYTES_MAX + 1, "16.0 GiB"),
        ] {
            assert!(checked(kind, name, size).unwrap_err().contains(reason), "{name}");
        }
    }

    #[test]
    fn tar_archive_is_unpacked_completely_or_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let unpacked = |script: &str| {
            let script = format!("rm -rf in out && mkdir in out && cd in && {script}");
            assert!(
                Command::new("sh")
                    .args(["-c", &script])
                    .current_dir(&dir)
                    .status()
                    .unwrap()
                    .success()
            );
            let archive = CheckedArchive::open(
                &dir.path().join("a.tar"),
                ArchiveFormat::from_file_name(".tar")?,
            )?;
            archive.unpack(&dir.path().join("out"))
        };
        unpacked("mkdir d && echo one >d/a && chmod 4777 d/a && ln d/a b && ln -s d/a c && tar -czf ../a.tar .").unwrap();
        let out = dir.path().join("out");
        assert_eq!(
            ["b", "c"].map(|name| std::fs::read_to_string(out.join(name)).unwrap()),
            ["one\n"; 2]
        );
        assert_eq!(out.join("d/a").metadata().unwrap().permissions().mode() & 0o7777, 0o755);

        assert!(
            unpacked("echo one >a && tar -cz a | head -c -6 >../a.tar").is_err(),
            "its end is missing"
        );
        let through_link = "ln -s .. up && tar -cf ../a.tar up && echo >x && tar -rf ../a.tar --transform s,x,up/evil, x";
        assert!(unpacked(through_link).is_err() && !dir.path().join("evil").exists());
    }
}
