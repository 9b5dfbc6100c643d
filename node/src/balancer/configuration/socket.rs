//! Stats socket of the HAProxy whose configuration is changed.

use std::path::{Path, PathBuf};

use super::existing::words;
use super::installation::Installation;
use crate::api::view::BalancerView;
use crate::balancer::checks::Checks;

/// Returns the socket at which to read HAProxy; `None` if the configuration has none that the node could use.
pub async fn choose(haproxy: &Installation, own: &str, view: &BalancerView) -> Option<PathBuf> {
    let configured = configured(&haproxy.whole(own), |name| haproxy.variable(name));
    if configured.iter().any(|socket| is_same(socket, &view.socket)) {
        return Some(view.socket.clone());
    }
    // HAProxy in a container names another path than the one at which the node reads it already.
    for socket in configured.iter().chain(view.read_here.then_some(&view.socket)) {
        if Checks::read(socket).await.is_ok() {
            return Some(socket.clone());
        }
    }
    configured.into_iter().next()
}

/// `/var/run` is a link to `/run`, and the socket exists only while HAProxy runs.
fn is_same(a: &Path, b: &Path) -> bool {
    let real = |path: &Path| Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?));
    a == b || real(a).is_some_and(|a| Some(a) == real(b))
}

/// Returns the paths in the lines `stats socket`. Those of `level user` come last, because they hide some columns.
fn configured<'a>(config: &'a str, variable: impl Fn(&str) -> Option<&'a str>) -> Vec<PathBuf> {
    let set_by = |keyword: &str, name: &str| {
        let mut lines = config.lines().filter(|it| words(it).take(2).eq([keyword, name]));
        lines.next_back().and_then(|line| words(line).nth(2))
    };
    let value =
        |name: &str| set_by("setenv", name).or(variable(name)).or(set_by("presetenv", name));
    let socket = |line: &str| {
        let address = filled(words(line).nth(2)?, value)?;
        let path = address.strip_prefix("unix@").unwrap_or(&address);
        let is_limited = words(line).zip(words(line).skip(1)).any(|it| it == ("level", "user"));
        path.starts_with('/').then(|| (is_limited, path.into()))
    };
    let lines = config.lines().filter(|line| words(line).take(2).eq(["stats", "socket"]));
    let mut sockets: Vec<(bool, PathBuf)> = lines.filter_map(socket).collect();
    sockets.sort_by_key(|(is_limited, _)| *is_limited);
    sockets.into_iter().map(|(_, path)| path).collect()
}

/// Replaces `$NAME`, `${NAME}` and `${NAME-default}` in a word (configuration manual, section 2.3).
fn filled<'a>(word: &str, value: impl Fn(&str) -> Option<&'a str>) -> Option<String> {
    let mut parts = word.split('$');
    let mut text = parts.next()?.to_owned();
    for part in parts {
        let is_end = |sign: char| !sign.is_ascii_alphanumeric() && sign != '_';
        let (inside, rest) = match part.strip_prefix('{') {
            Some(part) => part.split_once('}')?,
            None => part.split_at(part.find(is_end).unwrap_or(part.len())),
        };
        let (name, default) = inside.split_once('-').map_or((inside, None), |(a, b)| (a, Some(b)));
        text.extend([value(name).or(default)?, rest]);
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_socket_is_found_however_it_is_written() {
        let config = "global\n presetenv NAME b\n stats socket /a level user\n # stats socket /old\n\
                      stats socket ipv4@127.0.0.1:9999 level admin\n stats timeout 30s\n\
                      stats socket \"unix@$RUN/${NAME}.${END-sock}\" user haproxy level admin\n";
        let found = configured(config, |name| (name == "RUN").then_some("/run"));
        assert_eq!(found, [Path::new("/run/b.sock"), Path::new("/a")]);
    }
}
