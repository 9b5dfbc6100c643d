//! Health check of a generated backend.
//!
//! By default HAProxy only opens a TCP connection, and baton's agent reports whether the service is
//! ready. An HTTP check would be a second readiness probe, with other headers and rules than
//! `[ready]`, and could take healthy servers down. A check that an admin has chosen is kept when
//! the backend is rewritten.

use super::syntax::words;

/// Line that overrides a check in `defaults`.
const TCP_CHECK: &str =
    "option tcp-check # only connects: baton's agent says whether the service is ready";

/// Inputs that determine the check.
#[derive(Clone, Debug, Default)]
pub struct HealthCheck<'a> {
    /// Value of `--httpchk`.
    pub httpchk: Option<&'a str>,
    /// Current lines of the backend.
    pub current_lines: Vec<&'a str>,
    /// Path of the release's `ready.http`.
    pub ready_path: Option<&'a str>,
    /// Whether `defaults` chooses a kind of check.
    pub is_inherited: bool,
}

/// Whether a line chooses a kind of check, such as `option httpchk` or `option pgsql-check`.
pub fn sets_check_kind(line: &str) -> bool {
    let mut words = words(line);
    words.next() == Some("option")
        && words.next().is_some_and(|option| option.ends_with("chk") || option.ends_with("-check"))
}

pub fn belongs_to_check(line: &str) -> bool {
    let mut words = words(line);
    sets_check_kind(line)
        || matches!(
            (words.next(), words.next()),
            (Some("http-check" | "tcp-check" | "external-check"), _)
                | (Some("timeout"), Some("check"))
        )
}

impl HealthCheck<'_> {
    pub fn lines(&self) -> Vec<String> {
        let trimmed_lines = self.current_lines.iter().map(|line| line.trim());
        let mut lines: Vec<_> = trimmed_lines
            .filter(|it| belongs_to_check(it) && *it != TCP_CHECK)
            .map(str::to_owned)
            .collect();
        // No admin chose these two lines: older versions of baton copied them from the release or
        // from `--httpchk`.
        let is_copy_of = |path: &str| {
            let request = if path.contains(' ') { path.to_owned() } else { format!("GET {path}") };
            lines
                == [format!("option httpchk {request}"), "http-check expect status 200".to_owned()]
        };
        if self.ready_path.into_iter().chain(self.httpchk).any(is_copy_of) {
            lines.clear();
        }
        if let Some(httpchk) = self.httpchk {
            // The option may name the method as well, as in HAProxy's own syntax.
            let method = if httpchk.contains(' ') { "" } else { "GET " };
            lines.retain(|line| !sets_check_kind(line) && !line.starts_with("tcp-check"));
            lines.insert(0, format!("option httpchk {method}{httpchk}"));
            if !lines.iter().any(|line| words(line).take(2).eq(["http-check", "expect"])) {
                lines.push("http-check expect rstatus ^2".to_owned());
            }
        }
        if self.is_inherited && lines.is_empty() {
            lines.push(TCP_CHECK.to_owned());
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COPIED: &str = "option httpchk GET /up\nhttp-check expect status 200";

    fn lines(current: &str, httpchk: Option<&str>) -> String {
        let (current, ready_path) = (current.lines().collect(), Some("/up"));
        HealthCheck { httpchk, current_lines: current, ready_path, is_inherited: false }
            .lines()
            .join("\n")
    }

    #[test]
    fn only_a_custom_check_is_kept() {
        assert_eq!(lines("balance roundrobin", None), "");
        assert_eq!(lines(COPIED, None), "");
        let edited = COPIED.replace('\n', "\nhttp-check send hdr Host shop.example\n");
        assert_eq!(lines(&edited, None), edited);
        assert_eq!(lines(&edited, Some("HEAD /a")), edited.replace("GET /up", "HEAD /a"));
        let httpchk = lines(COPIED, Some("/up"));
        assert_eq!(httpchk, "option httpchk GET /up\nhttp-check expect rstatus ^2");
        assert_eq!(lines(&httpchk, None), httpchk);
        let other = lines(&COPIED.replace("/up", "/a"), Some("/a"));
        assert_eq!(other, httpchk.replace("/up", "/a"));
    }

    #[test]
    fn check_in_defaults_is_overridden() {
        let mut check = HealthCheck { is_inherited: true, ..HealthCheck::default() };
        assert_eq!(check.lines(), [TCP_CHECK]);
        (check.current_lines, check.is_inherited) = (vec![TCP_CHECK], false);
        assert_eq!(check.lines(), [""; 0]);
    }
}
