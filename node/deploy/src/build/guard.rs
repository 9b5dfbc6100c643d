//! The guard: a watchdog process that stops a build and deletes its files when the command that
//! started the build ends, even if it is killed. The build may have written secrets into these
//! files.

use std::fmt::Display;
use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use baton_base::id::GroupName;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{Child, Command};

use baton_api::exit::{CommandError, Exit};
use baton_api::systemctl::systemctl;
use baton_files::access::FileAccess;
use baton_service::systemd::environment;

/// Script of the guard process.
///
/// After the first line of input, or at end of input, it stops the unit `$0`, deletes the variables
/// file `$2` if it still exists, deletes the secrets in `$3`, and closes its outputs. At end of
/// input, it deletes the files in `$1`.
const SCRIPT: &str = r#"trap '' HUP INT TERM PIPE; read -r ended; systemctl stop "$0"; systemctl reset-failed "$0"; rm -rf -- "$2" "$3"
exec >/dev/null 2>&1; read -r never; rm -rf -- "$1""#;

/// Returns the unit of a group's builds. No group has an @ in its name, so no service has this
/// unit.
pub(super) fn unit_name(group: &impl Display) -> String {
    format!("baton-build@{group}.service")
}

/// Returns the in-memory directory with the files that a container engine gets for a build.
pub(super) fn engine_input_dir(group: &GroupName) -> PathBuf {
    environment::build_env_file(group.as_str()).with_extension("files")
}

fn lock_path(unit: &str) -> String {
    format!("/run/{unit}.lock")
}

/// Returns whether a build for a group runs on this server, or is being stopped.
pub(crate) fn is_in_progress(group: &GroupName) -> bool {
    File::open(lock_path(&unit_name(group)))
        .is_ok_and(|lock| matches!(lock.try_lock(), Err(TryLockError::WouldBlock)))
}

/// Guard of one build. Until it has stopped that build, no other build of the group can run.
pub(super) struct BuildGuard(Child);

impl BuildGuard {
    pub(super) fn start(group: &GroupName, checkout: &Path) -> Result<Self, CommandError> {
        let unit = &unit_name(group);
        let path = lock_path(unit);
        let lock = FileAccess::Private.create_file(&path);
        let lock = lock.map_err(|error| CommandError::error(format!("{path}: {error}")))?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => CommandError {
                message:
                    "another build for this group is under way on this server; wait for its end"
                        .to_owned(),
                exit: Exit::Conflict,
            },
            TryLockError::Error(error) => CommandError::error(format!("{path}: {error}")),
        })?;
        // An earlier command may have been killed together with its guard. These fail if there is
        // no such unit.
        let _ = systemctl(&["stop", unit]).and_then(|()| systemctl(&["reset-failed", unit]));
        let guard = Command::new("sh")
            .args(["-c", SCRIPT, unit])
            .args([
                checkout,
                &environment::build_env_file(group.as_str()),
                &engine_input_dir(group),
            ])
            .stdin(Stdio::piped())
            // The lock is held as long as any process has the file open.
            .stdout(lock)
            .stderr(Stdio::piped())
            .process_group(0)
            .spawn();
        guard.map(Self).map_err(|error| CommandError::error(format!("sh: {error}")))
    }

    /// Returns once no process of the build is left. Its files stay until the guard is dropped.
    pub(super) async fn stop_build(&mut self) {
        // These fail only if somebody has killed the guard. The command of the build has ended in
        // any case.
        if let Some((stdin, stderr)) = self.0.stdin.as_mut().zip(self.0.stderr.as_mut()) {
            let _ = stdin.write_all(b"ended\n").await;
            let _ = stderr.read_to_end(&mut Vec::new()).await;
        }
    }
}
