//! Finds the stats socket in HAProxy's configuration.

use std::path::{Path, PathBuf};

use super::files::SurroundingFiles;
use super::installation::HaProxyInstallation;
use super::syntax::{raw_words, words};
use crate::haproxy_checks::HealthSnapshot;
use baton_api::view::BalancerView;

/// Returns the socket at which to read HAProxy; `None` if the configuration has none that the node
/// could use.
pub async fn choose(
    haproxy: &HaProxyInstallation,
    file_text: &str,
    view: &BalancerView,
) -> Option<PathBuf> {
    let socket_paths = Vec::from_iter(
        configured_sockets(&haproxy.files, file_text).into_iter().map(|(_, path)| path),
    );
    if socket_paths.iter().any(|socket| is_same_path(socket, &view.socket)) {
        return Some(view.socket.clone());
    }
    // An HAProxy in a container configures a different path than the one at which the node already
    // reads it.
    for socket in socket_paths.iter().chain(view.read_here.then_some(&view.socket)) {
        if HealthSnapshot::read(socket).await.is_ok() {
            return Some(socket.clone());
        }
    }
    socket_paths.into_iter().next()
}

/// Resolves only the directories: `/var/run` is a link to `/run`, and the socket exists only while
/// HAProxy runs.
fn is_same_path(a: &Path, b: &Path) -> bool {
    let resolve_directory =
        |path: &Path| Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?));
    a == b || resolve_directory(a).is_some_and(|a| Some(a) == resolve_directory(b))
}

/// Returns whether the socket has `level user`, and so hides some columns.
pub fn is_limited(files: &SurroundingFiles, file_text: &str, socket: &Path) -> bool {
    configured_sockets(files, file_text)
        .iter()
        .any(|(is_limited, path)| *is_limited && is_same_path(path, socket))
}

/// Returns the path of each `stats socket` line, and whether it has `level user`. Sockets with
/// `level user` come last.
fn configured_sockets(files: &SurroundingFiles, file_text: &str) -> Vec<(bool, PathBuf)> {
    let (config, variables) = (files.full_text(file_text), files.variables(file_text));
    let socket = |line: &str| {
        let address = variables.expand(raw_words(line).nth(2)?)?;
        let path = address.strip_prefix("unix@").unwrap_or(&address);
        let is_limited = words(line).zip(words(line).skip(1)).any(|it| it == ("level", "user"));
        path.starts_with('/').then(|| (is_limited, path.into()))
    };
    let lines = config.lines().filter(|line| words(line).take(2).eq(["stats", "socket"]));
    let mut sockets: Vec<(bool, PathBuf)> = lines.filter_map(socket).collect();
    sockets.sort_by_key(|(is_limited, _)| *is_limited);
    sockets
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_socket_is_found_however_it_is_written() {
        let config = "global\n presetenv NAME b\n stats socket /a level user\n # stats socket /old\n\
                      stats socket ipv4@127.0.0.1:9999 level admin\n stats timeout 30s\n\
                      stats socket \"unix@$RUN/${NAME}.${END-sock}\" user haproxy level admin\n";
        let files = SurroundingFiles {
            environment: [("RUN".to_owned(), "/run".to_owned())].into(),
            ..SurroundingFiles::default()
        };
        assert_eq!(
            configured_sockets(&files, config),
            [(false, "/run/b.sock".into()), (true, "/a".into())]
        );
    }
}
