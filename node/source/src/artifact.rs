//! Finds an artifact that is not whole: a pointer of Git LFS in its place, or a file that a download
//! still writes. A plain release has no probe that would show that.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use baton_api::problem::{Problem, ProblemKind};
use baton_files::paths::is_transient;
use baton_files::walk;

use crate::contents;

/// A process that has left a file alone for so long merely has it open.
const WRITE_PAUSE_MAX: Duration = Duration::from_secs(600);

/// Checks a single file before anything reads or copies it.
pub(crate) fn check_file(path: &Path) -> Option<Problem> {
    if let Err(error) = walk::check_file(path, &path.metadata().ok()?) {
        return Some(ProblemKind::Source.blocker(error));
    }
    let target = path.canonicalize().ok()?;
    if contents::is_lfs_pointer(&target) {
        return Some(ProblemKind::Source.blocker(format!(
            "{} is a pointer of Git LFS, and not the real file. Run git lfs pull in the checkout. In GitHub Actions, give \
             actions/checkout the input lfs: true",
            path.display()
        )));
    }
    is_recent(&target).then(|| check_writers(&target))?
}

/// Finds a process that writes to `root`, or to a file below it. Only a system with `/proc` shows that.
pub(crate) fn check_writers(root: &Path) -> Option<Problem> {
    let own_files = Vec::from_iter(written_files(Path::new("/proc/self"), root));
    let processes = fs::read_dir("/proc").ok()?.flatten();
    processes.into_iter().find_map(|process| {
        let pid: u32 = process.file_name().to_str()?.parse().ok()?;
        let is_artifact = |file: &PathBuf| {
            let is_log = file.strip_prefix(root).is_ok_and(is_transient);
            !is_log && !own_files.contains(file) && is_recent(file)
        };
        let file = written_files(&process.path(), root).find(is_artifact)?;
        Some(still_written(&file, &format!(" by the process {pid}")))
    })
}

pub fn still_written(file: &Path, writer: &str) -> Problem {
    ProblemKind::Source.blocker(format!(
        "{} is still being written{writer}, so the servers would get a part of it. Run the same command again when it is whole",
        file.display()
    ))
}

/// Returns the files below `root` that a process has open for writing.
fn written_files<'a>(process: &Path, root: &'a Path) -> impl Iterator<Item = PathBuf> + use<'a> {
    fs::read_dir(process.join("fd")).into_iter().flatten().flatten().filter_map(move |descriptor| {
        let file = fs::read_link(descriptor.path()).ok().filter(|file| file.starts_with(root))?;
        // The mode of the link is that with which the file was opened.
        (descriptor.metadata().ok()?.permissions().mode() & 0o200 != 0).then_some(file)
    })
}

fn is_recent(file: &Path) -> bool {
    let modified_at = file.metadata().and_then(|metadata| metadata.modified());
    modified_at.is_ok_and(|time| !time.elapsed().is_ok_and(|age| age > WRITE_PAUSE_MAX))
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn file_is_refused_while_another_process_writes_to_it() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().canonicalize().unwrap();
        for (name, is_refused) in [("model.bin", true), ("download.log", false)] {
            let output = fs::File::create(root.join(name)).unwrap();
            let mut writer =
                Command::new("cat").stdin(Stdio::piped()).stdout(output).spawn().unwrap();
            assert_eq!(check_writers(&root).is_some(), is_refused, "{name}");
            assert!(check_file(&root.join(name)).is_some(), "{name}");
            drop(writer.stdin.take());
            writer.wait().unwrap();
            assert_eq!(check_file(&root.join(name)), None);
        }
    }
}
