//! Where `baton export` writes its archive: a file (possibly through a symlink), a pipe, or
//! standard output.

use std::fs::{self, File};
use std::io::{self, IsTerminal as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

use baton_files::access;
use baton_files::file::follow_links;

/// The archive is written to a temporary file first, so a failed export damages nothing.
pub struct ArchiveDestination {
    temporary_file: NamedTempFile,
    target: Target,
}

enum Target {
    /// File that the archive replaces atomically.
    File(PathBuf),
    /// Pipe or device.
    Stream(File),
    Stdout,
}

impl ArchiveDestination {
    /// Opens the destination that the admin named. `-` means standard output.
    pub fn open(path: &Path) -> io::Result<Self> {
        let metadata = path.metadata().ok();
        let stdout_metadata = File::from(io::stdout().as_fd().try_clone_to_owned()?).metadata()?;
        let is_stdout = |candidate: &fs::Metadata| {
            (candidate.dev(), candidate.ino()) == (stdout_metadata.dev(), stdout_metadata.ino())
        };
        let target = match metadata {
            _ if path == Path::new("-") => Target::Stdout,
            Some(metadata) if is_stdout(&metadata) => Target::Stdout,
            Some(metadata) if !metadata.is_file() => {
                Target::Stream(File::options().write(true).open(follow_links(path).map(|_| path)?)?)
            }
            _ => Target::File(follow_links(path)?),
        };
        let directory = match &target {
            Target::Stdout if io::stdout().is_terminal() => {
                return Err(io::Error::other("it is a terminal. Name a file, or add a pipe"));
            }
            Target::File(file) => parent_directory(file).to_owned(),
            // Writing the tar file needs seeks, so it cannot go straight to a pipe. /tmp is avoided
            // because it may be in memory.
            Target::Stream(_) | Target::Stdout => {
                std::env::var_os("TMPDIR").map_or("/var/tmp".into(), PathBuf::from)
            }
        };
        let partial = access::temporary_file(directory, ".baton-export-")?;
        Ok(Self { temporary_file: partial, target })
    }

    /// Opens the temporary file into which the archive is written.
    pub fn open_temporary_file(&self) -> io::Result<File> {
        self.temporary_file.reopen()
    }

    /// Returns whether the archive goes to standard output. If so, nothing else may be printed
    /// there.
    pub fn is_stdout(&self) -> bool {
        matches!(self.target, Target::Stdout)
    }

    /// Moves or copies the finished archive to its destination. With `keep_replaced_file`, a file
    /// that it replaces is kept as `NAME.earlier` unless that exists, and the new path is returned.
    pub fn finish(self, keep_replaced_file: bool) -> io::Result<Option<PathBuf>> {
        let file = match self.target {
            Target::File(file) => file,
            Target::Stream(mut stream) => {
                return io::copy(&mut self.temporary_file.reopen()?, &mut stream).map(|_| None);
            }
            Target::Stdout => {
                let mut output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
                return io::copy(&mut self.temporary_file.reopen()?, &mut output).map(|_| None);
            }
        };
        let earlier_path = PathBuf::from(format!("{}.earlier", file.display()));
        if !keep_replaced_file && earlier_path.exists() {
            // Free the `.earlier` name, so that this archive can be kept under it if the next one
            // is missing a release.
            let mut names = (1..u16::MAX)
                .map(|number| PathBuf::from(format!("{}-{number}", earlier_path.display())));
            fs::rename(
                &earlier_path,
                names.find(|it| !it.exists()).ok_or(io::ErrorKind::AlreadyExists)?,
            )?;
        }
        let backup_path =
            (keep_replaced_file && file.exists() && !earlier_path.exists()).then_some(earlier_path);
        if let Some(earlier) = &backup_path {
            // A full disk could truncate a copy, so use a hard link. Rename instead on file systems
            // without hard links.
            fs::hard_link(&file, earlier).or_else(|_| fs::rename(&file, earlier))?;
        }
        self.temporary_file.persist(&file)?;
        File::open(parent_directory(&file))?.sync_all().map(|()| backup_path)
    }
}

fn parent_directory(file: &Path) -> &Path {
    file.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    fn export(path: &Path, text: &str, keeps_earlier: bool) -> Option<PathBuf> {
        let destination = ArchiveDestination::open(path).unwrap();
        destination.open_temporary_file().unwrap().write_all(text.as_bytes()).unwrap();
        destination.finish(keeps_earlier).unwrap()
    }

    #[test]
    fn export_follows_a_symlink_and_keeps_the_earlier_archive() {
        let dir = tempfile::tempdir().unwrap();
        let (link, storage) = (dir.path().join("acme.tar"), dir.path().join("storage"));
        fs::create_dir(&storage).unwrap();
        std::os::unix::fs::symlink("storage/acme.tar", &link).unwrap();
        assert_eq!(export(&link, "first", true), None);
        drop(ArchiveDestination::open(&link).unwrap());
        let earlier = export(&link, "second", true).unwrap();
        assert_eq!(export(&link, "third", true), None);
        assert!(link.is_symlink());
        assert_eq!([&link, &earlier].map(|it| fs::read_to_string(it).unwrap()), ["third", "first"]);
        export(&link, "whole again", false);
        export(&link, "lacks a release", true);
        assert_eq!(fs::read_to_string(earlier).unwrap(), "whole again");
        assert_eq!(fs::read_dir(storage).unwrap().count(), 3);
    }

    #[test]
    fn export_writes_to_a_pipe() {
        let (reader, writer) = io::pipe().unwrap();
        export(
            Path::new(&format!("/dev/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&writer))),
            "whole",
            false,
        );
        drop(writer);
        assert_eq!(io::read_to_string(reader).unwrap(), "whole");
    }
}
