//! Directories that a group's processes see in place of those that all users share.
//!
//! systemd's `PrivateTmp` would give each unit its own `/tmp`. But a service hands files to its workers
//! there, and to its next instance.

use std::io::{self, Read as _};
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::{Path, PathBuf};

use baton_base::id::GroupName;
use baton_files::access::FileAccess;
use baton_host::user::{Owner, service_user};

use crate::directory::DirHandle;
use crate::home::{HOMES_DIR, make_private_directory};

/// Where Debian and Red Hat keep the sessions of PHP.
const SESSION_DIRS: [&str; 2] = ["/var/lib/php/sessions", "/var/lib/php/session"];

const SESSIONS_MAX: usize = 200_000;
const SESSION_BYTES_MAX: u64 = 4 * 1024 * 1024;

const CLEANUP_FILE: &str = "/etc/tmpfiles.d/baton.conf";

/// These lie beside the home. In it, the service could replace them by a link, which systemd would mount.
fn directory(purpose: &str, user: &str) -> PathBuf {
    Path::new(HOMES_DIR).join(purpose).join(user)
}

/// Returns the group's `/tmp` and the directory of its PHP sessions.
pub fn scratch_directories(group: &GroupName) -> [PathBuf; 2] {
    [".tmp", ".sessions"].map(|purpose| directory(purpose, &service_user(group.as_str())))
}

pub(super) fn exists(user: &str) -> bool {
    directory(".tmp", user).exists()
}

/// Does blocking I/O.
pub(crate) fn create(user: &str, owner: Owner, has_php: bool) -> io::Result<()> {
    for purpose in [".tmp"].into_iter().chain(has_php.then_some(".sessions")) {
        make_private_directory(&directory(purpose, user), owner)?;
    }
    if Path::new(CLEANUP_FILE).exists() {
        return Ok(());
    }
    FileAccess::Public.ensure_directory(Path::new(CLEANUP_FILE).with_file_name(""))?;
    let text = format!(
        "# Written by baton: deletes old files in the groups' /tmp.\ne {HOMES_DIR}/.tmp/* - - - 10d\n"
    );
    baton_files::file::replace(Path::new(CLEANUP_FILE), &text)
}

/// Returns the unit's line for `/tmp`. The directory is missing until the group's next start.
pub(crate) fn tmp_line(user: &str) -> String {
    format!("BindPaths=-{0}:/tmp -{0}:/var/tmp\n", directory(".tmp", user).display())
}

pub(crate) fn session_lines(user: &str) -> String {
    let line = |shared| format!("BindPaths={}:{shared}\n", directory(".sessions", user).display());
    SESSION_DIRS.iter().filter(|it| Path::new(it).is_dir()).map(line).collect()
}

/// Copies the sessions that PHP has made as `web_user`, so that nobody is logged out. A session does
/// not tell its site, so none is copied if the server has several. Does blocking I/O.
pub(crate) fn copy_sessions(web_user: u32, user: &str, owner: Owner) -> io::Result<()> {
    let pools = Path::new("/etc/php").read_dir()?.flatten();
    let is_pool =
        |name: &str| name.starts_with("baton-") && name.ends_with(".conf") && !name.contains('+');
    if pools.filter(|file| file.file_name().to_str().is_some_and(is_pool)).count() > 1 {
        return Ok(());
    }
    let own = DirHandle::open(&directory(".sessions", user))?;
    for shared in SESSION_DIRS.iter().filter_map(|it| DirHandle::open(Path::new(it)).ok()) {
        for name in shared.names()?.into_iter().take(SESSIONS_MAX) {
            // Every user can put files there.
            let is_session = |file: &std::fs::File| {
                file.metadata()
                    .is_ok_and(|it| it.is_file() && it.uid() == web_user && it.nlink() == 1)
            };
            let Some(session) = shared.open_file(&name).ok().filter(is_session) else { continue };
            let _ = std::fs::remove_file(own.join(&name)); // an interrupted copy
            let mut copy = FileAccess::Private.create_new_file(own.join(&name))?;
            fchown(&copy, Some(owner.user), Some(owner.group))?;
            io::copy(&mut session.take(SESSION_BYTES_MAX), &mut copy)?;
        }
    }
    Ok(())
}
