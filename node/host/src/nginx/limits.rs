//! Raises nginx's limits for connections and open files. With a distribution's values, each
//! processor core takes fewer than 400 WebSockets.

use procfs_core::process::{LimitValue, Limits};

use super::syntax;

pub const MAIN_FILE: &str = "/etc/nginx/nginx.conf";

/// Connections of one worker. A proxied client takes two, and one worker may get all clients.
const CONNECTIONS: u64 = 32_768;

/// Returns the most open files that a process can have here. In a container, not even root can exceed the
/// limit of its first process. nginx would then stay at 1,024.
pub fn open_files_max() -> u64 {
    match crate::processes::read(1, "limits").map(|it: Limits| it.max_open_files.hard_limit) {
        Ok(LimitValue::Value(limit)) => limit,
        Ok(LimitValue::Unlimited) | Err(_) => u64::MAX,
    }
}

/// Returns `nginx.conf` with higher limits; `None` if it needs no change. A value that an admin has
/// chosen stays. `web_user` tells the distribution.
pub fn raise(text: &str, web_user: &str, open_files_max: u64) -> Option<String> {
    let config_files = vec![(MAIN_FILE.into(), text.to_owned())];
    let config = syntax::parse(&config_files);
    let events = config.children_named("events").next()?;
    let files_limit = config.children_named("worker_rlimit_nofile").next();
    let connections = events.children_named("worker_connections").next();
    let packaged_value = if web_user == "nginx" { "1024" } else { "768" };
    let mut raised = text.to_owned();
    let files = files_limit.map_or(Some(open_files_max), |it| it.word(1).parse().ok())?;
    // Logs and temporary files are open, too.
    let fitting = files - files / 8;
    let mut count = connections.map_or(Some(512), |it| it.word(1).parse().ok())?;
    if connections.is_none_or(|it| it.word(1) == packaged_value) && fitting > count {
        count = fitting.min(CONNECTIONS);
        let line = format!("worker_connections {count};");
        match connections {
            Some(directive) => raised.replace_range(directive.span.clone(), &line),
            None => raised.insert_str(events.span.end, &format!("\n\t{line}")),
        }
    }
    if files_limit.is_none() {
        raised.insert_str(
            events.span.start,
            &format!("worker_rlimit_nofile {};\n", files.min(2 * count.max(CONNECTIONS))),
        );
    }
    (raised != text).then_some(raised)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packaged_limits_rise_once_and_those_of_an_admin_stay() {
        for (before, after) in [
            (
                "events { worker_connections 768; }",
                "worker_rlimit_nofile 65536;\nevents { worker_connections 32768; }",
            ),
            ("events {}", "worker_rlimit_nofile 65536;\nevents {\n\tworker_connections 32768;}"),
            (
                "events { worker_connections 1024; }",
                "worker_rlimit_nofile 65536;\nevents { worker_connections 1024; }",
            ),
            (
                "worker_rlimit_nofile 8000; events { worker_connections 768; }",
                "worker_rlimit_nofile 8000; events { worker_connections 7000; }",
            ),
        ] {
            assert_eq!(raise(before, "www-data", 524_288).as_deref(), Some(after));
            assert_eq!(raise(after, "www-data", 524_288), None);
        }
        let in_container = raise("events {}", "www-data", 8000).unwrap();
        assert_eq!(
            in_container,
            "worker_rlimit_nofile 8000;\nevents {\n\tworker_connections 7000;}"
        );
    }
}
