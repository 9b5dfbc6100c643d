//! Checks of this server that work without a daemon: file permissions, and whether the daemon runs.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixStream;
use std::path::Path;

use crate::state_db::STATE_FILE;
use baton_api::context::ClientContext;
use baton_api::exit::CommandError;
use baton_api::fix::Fix;
use baton_api::problems::{Problem, ProblemKind};
use baton_files::disk::free_bytes;
use baton_operations::monitor::machine::FULL_BELOW_BYTES;

/// Files that only the daemon's user may read.
const PRIVATE_FILES: [&str; 6] =
    ["node.key", "root.key", "signing.key", "signing.old", "mesh", STATE_FILE];

#[derive(Clone, Copy)]
struct FilePermissions {
    owner: u32,
    mode: u32,
}

/// Reports files with the wrong owner or mode, for example after a restore from a backup.
pub fn check(data_dir: &Path) -> Vec<Problem> {
    let permissions_of = |path: &Path| {
        let file = std::fs::metadata(path).ok()?;
        Some(FilePermissions { owner: file.uid(), mode: file.mode() })
    };
    let Some(directory) = permissions_of(data_dir) else { return Vec::new() };
    let files = PRIVATE_FILES.iter().map(|name| data_dir.join(name));
    let files = files.filter_map(|path| Some((permissions_of(&path)?, path)));
    files.filter_map(|(file, path)| check_file(directory, file, &path)).collect()
}

fn check_file(directory: FilePermissions, file: FilePermissions, path: &Path) -> Option<Problem> {
    let path = path.display();
    let (problem, fix) = if file.owner != directory.owner {
        let (owner, expected) = (file.owner, directory.owner);
        (
            format!("{path} belongs to user {owner}, and not to user {expected}"),
            Fix::change_owner(expected, &path),
        )
    } else if file.mode & 0o077 != 0 {
        (format!("other users can read {path}"), Fix::make_private(&path))
    } else {
        return None;
    };
    Some(ProblemKind::Permissions.for_server("this server", problem).with_fix(fix))
}

/// Checks that the daemon runs.
///
/// # Errors
/// The current user may not connect to the daemon.
pub fn check_daemon(context: &ClientContext) -> Result<Option<Problem>, CommandError> {
    let Err(error) = UnixStream::connect(&context.socket) else { return Ok(None) };
    if error.kind() == ErrorKind::PermissionDenied {
        return Err(CommandError::refused(
            "only the user of the daemon may do this: sudo baton doctor. On a laptop, name the servers: baton connect USER@SERVER",
        ));
    }
    let (problem, fixes) = match context.data_dir.join("mesh").exists() {
        true if is_disk_full(&context.data_dir) => (
            "the daemon does not run, and the disk of its data directory is full",
            vec![Fix::manual("make room there; the daemon then starts by itself")],
        ),
        true => (
            "the daemon does not run",
            vec![Fix::restart_unit("baton"), Fix::journal("baton").hint("if it stops again")],
        ),
        false => (
            "is in no mesh yet",
            vec![Fix::manual(
                "baton init NAME founds one; baton join joins one. On a laptop: baton connect USER@SERVER",
            )],
        ),
    };
    Ok(Some(ProblemKind::Daemon.for_server("this server", problem).with_fixes(fixes)))
}

fn is_disk_full(directory: &Path) -> bool {
    free_bytes(directory).is_ok_and(|free| free < FULL_BELOW_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_must_be_private_to_the_daemon_user() {
        let directory = FilePermissions { owner: 0, mode: 0o711 };
        let found = |owner, mode| {
            let problem =
                check_file(directory, FilePermissions { owner, mode }, Path::new("/d/node.key"));
            problem.map(|problem| problem.fixes[0].to_text(&Default::default()))
        };
        assert_eq!(found(0, 0o100_600), None);
        assert_eq!(found(0, 0o100_640).as_deref(), Some("chmod 600 /d/node.key"));
        assert_eq!(found(1000, 0o100_600).as_deref(), Some("chown 0 /d/node.key"));
    }
}
