//! Deletes pid files and unix sockets that an exited process has left behind, because they would
//! keep the next one from starting.

use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};

use super::kind::StartMethod;
use super::launch::{Launch, Launcher};
use baton_api::systemctl::quote_argument;

/// Names of directories in which programs keep such files.
const RUNTIME_DIR_NAMES: [&str; 4] = ["tmp", "run", "pids", "sockets"];

/// Succeeds if the process in the pid file `$0` runs as the service's user, as a worker or the
/// other instance might.
const IS_ALIVE_SCRIPT: &str = r#"kill -0 "$(cat "$0")" 2>/dev/null"#;

/// Succeeds if a process has the socket `$0` open. The kernel lists the path as that process passed
/// it, which may be relative to another directory. So any relative path with the same file name
/// counts as open. The script also succeeds if the kernel's table cannot be read.
const IS_BOUND_SCRIPT: &str = r#"[ -r /proc/net/unix ] || exit 0; while read -r _ _ _ _ _ _ _ path; do case $path in /*) [ "$path" -ef "$0" ] && exit 0;; "${0##*/}" | *"/${0##*/}") exit 0;; esac; done </proc/net/unix; exit 1"#;

impl Launcher {
    /// Returns the unit lines that delete stale files before each start, including starts after a
    /// crash or a boot. They run as the service's user. After a boot, another process may have the
    /// id from a pid file, and Rails, for example, then refuses to start.
    pub(crate) fn stale_cleanup_lines(&self, launch: &Launch) -> String {
        let unit = &self.config.unit;
        let is_runtime_dir = |path: &&PathBuf| {
            path.iter().any(|name| RUNTIME_DIR_NAMES.iter().any(|it| name == *it))
        };
        let paths =
            unit.persist.iter().filter(is_runtime_dir).cloned().chain(self.writable_paths(launch));
        let mut paths = Vec::from_iter(
            paths.map(|path| quote_argument(&unit.directory.join(path).display().to_string())),
        );
        let cleanup_line = |paths: &[String], tests: &str, script: &str| match paths.is_empty() {
            true => String::new(),
            false => format!(
                "ExecStartPre=-:find {} -maxdepth 2 {tests} ! -exec sh -c {} {{}} \\; -delete\n",
                paths.join(" "),
                quote_argument(script)
            ),
        };
        let pid_file_line = cleanup_line(&paths, "-type f -name *.pid -size -32c", IS_ALIVE_SCRIPT);
        let socket_line = cleanup_line(&paths, "-type s", IS_BOUND_SCRIPT);
        paths = launch.spec.ready.http_options.socket.iter().map(|it| quote_argument(it)).collect();
        // This line tests for the socket itself, because `find` would log an error at each start if
        // it is missing.
        let probe_socket_lines = paths.iter().map(|path| {
            format!(
                "ExecStartPre=-:sh -c {} {path}\n",
                quote_argument(&format!(
                    r#"[ -S "$0" ] || exit 0; ({IS_BOUND_SCRIPT}) || rm -- "$0""#
                ))
            )
        });
        pid_file_line + &socket_line + &probe_socket_lines.collect::<String>()
    }

    /// Deletes the probe's socket if nothing listens on it. This applies only under a shim, where
    /// the service has the same privileges as the daemon.
    pub(crate) async fn delete_stale_socket(&self, launch: &Launch) {
        let is_under_shim =
            self.kind.start_method() == StartMethod::Shim && launch.kind.has_process();
        let Some(socket) =
            launch.spec.ready.http_options.socket.as_deref().filter(|_| is_under_shim)
        else {
            return;
        };
        let is_socket =
            Path::new(socket).symlink_metadata().is_ok_and(|it| it.file_type().is_socket());
        let is_refused =
            |error: std::io::Error| error.kind() == std::io::ErrorKind::ConnectionRefused;
        if is_socket && tokio::net::UnixStream::connect(socket).await.is_err_and(is_refused) {
            // If this fails, the start fails too, with a better message.
            let _ = std::fs::remove_file(socket);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;
    use std::process::Command;

    use super::*;

    #[test]
    fn socket_counts_as_bound_only_while_open() {
        let dir = tempfile::tempdir().unwrap();
        let (path, other) = (dir.path().join("stale test.sock"), dir.path().join("other"));
        std::fs::create_dir(&other).unwrap();
        let is_bound = || {
            Command::new("sh").args(["-c", IS_BOUND_SCRIPT]).arg(&path).status().unwrap().success()
        };
        let listeners = (
            UnixListener::bind(&path).unwrap(),
            UnixListener::bind(other.join("stale test.sock")).unwrap(),
        );
        assert!(is_bound());
        drop(listeners.0);
        assert!(!is_bound());
    }
}
