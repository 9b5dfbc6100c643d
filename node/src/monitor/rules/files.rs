//! Checks of this server alone, which need no daemon.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixStream;
use std::path::Path;

use crate::disk::STATE_FILE;
use baton_api::caller::Caller;
use baton_api::exit::Failed;
use baton_api::finding::{Finding, FindingKind};
use baton_api::fix::Fix;

/// Files that only the daemon's user may read.
const PRIVATE: [&str; 6] =
    ["node.key", "root.key", "signing.key", "signing.old", "mesh", STATE_FILE];

/// Free space below which the daemon may be unable to write its state.
pub(super) const FULL_BELOW_BYTES: u64 = 4 * 1024 * 1024;

/// Owner and permissions of a file.
#[derive(Clone, Copy)]
struct Access {
    owner: u32,
    mode: u32,
}

/// Names files with a wrong owner or wrong permissions, for example from a backup.
pub fn check(data_dir: &Path) -> Vec<Finding> {
    let access = |path: &Path| {
        let file = std::fs::metadata(path).ok()?;
        Some(Access { owner: file.uid(), mode: file.mode() })
    };
    let Some(directory) = access(data_dir) else { return Vec::new() };
    let files = PRIVATE.iter().map(|name| data_dir.join(name));
    let files = files.filter_map(|path| Some((access(&path)?, path)));
    files.filter_map(|(file, path)| judge(directory, file, &path)).collect()
}

fn judge(directory: Access, file: Access, path: &Path) -> Option<Finding> {
    let path = path.display();
    let (problem, fix) = if file.owner != directory.owner {
        let (owner, right) = (file.owner, directory.owner);
        (
            format!("{path} belongs to user {owner}, and not to user {right}"),
            Fix::change_owner(right, &path),
        )
    } else if file.mode & 0o077 != 0 {
        (format!("other users can read {path}"), Fix::make_private(&path))
    } else {
        return None;
    };
    Some(FindingKind::Permissions.of_server("this server", problem).fix(fix))
}

/// Checks that the daemon runs.
///
/// # Errors
/// Fails if the caller may not talk to the daemon.
pub fn check_daemon(caller: &Caller) -> Result<Option<Finding>, Failed> {
    let Err(error) = UnixStream::connect(&caller.socket) else { return Ok(None) };
    if error.kind() == ErrorKind::PermissionDenied {
        return Err(Failed::refused(
            "only the user of the daemon may do this: sudo baton doctor. On a laptop, name the servers: baton connect USER@SERVER",
        ));
    }
    let (problem, fix) = match caller.data_dir.join("mesh").exists() {
        true if is_full(&caller.data_dir) => (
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
    Ok(Some(FindingKind::Daemon.of_server("this server", problem).fixes(fix)))
}

fn is_full(directory: &Path) -> bool {
    rustix::fs::statvfs(directory)
        .is_ok_and(|disk| disk.f_bavail.saturating_mul(disk.f_frsize) < FULL_BELOW_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_belong_to_the_daemon_alone() {
        let directory = Access { owner: 0, mode: 0o711 };
        let found = |owner, mode| {
            let finding = judge(directory, Access { owner, mode }, Path::new("/d/node.key"));
            finding.map(|finding| finding.fixes[0].to_text(&Default::default()))
        };
        assert_eq!(found(0, 0o100_600), None);
        assert_eq!(found(0, 0o100_640).as_deref(), Some("chmod 600 /d/node.key"));
        assert_eq!(found(1000, 0o100_600).as_deref(), Some("chown 0 /d/node.key"));
    }
}
