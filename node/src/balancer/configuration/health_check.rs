//! Health check of a backend that baton writes.
//!
//! HAProxy only tries to connect, and baton's agent says whether the service is ready. An HTTP check would ask the service a
//! second question, with other headers and rules than `[ready]`, and could take healthy servers down. But a check that a person has
//! chosen stays when the backend is written again.

use super::existing::words;

/// Line that overrides a check in `defaults`.
const CONNECTS: &str =
    "option tcp-check # only connects: baton's agent says whether the service is ready";

/// Options of a server that belong to its check, and whether each takes a value.
const SERVER_OPTIONS: [(&str, bool); 15] = [
    ("addr", true),
    ("ca-file", true),
    ("check-alpn", true),
    ("check-proto", true),
    ("check-send-proxy", false),
    ("check-sni", true),
    ("check-ssl", false),
    ("downinter", true),
    ("fall", true),
    ("fastinter", true),
    ("inter", true),
    ("observe", true),
    ("port", true),
    ("rise", true),
    ("verify", true),
];

/// Sources of the check.
#[derive(Clone, Debug, Default)]
pub struct HealthCheck<'a> {
    /// Value of `--httpchk`.
    pub asked: Option<&'a str>,
    /// Lines of the backend as it is now.
    pub present: Vec<&'a str>,
    /// Path of the release's `ready.http`.
    pub ready_path: Option<&'a str>,
    /// Whether `defaults` chooses a kind of check.
    pub is_inherited: bool,
}

/// Whether a line chooses a kind of check, such as `option httpchk` or `option pgsql-check`.
pub fn chooses_kind(line: &str) -> bool {
    let mut words = words(line);
    words.next() == Some("option")
        && words.next().is_some_and(|it| it.ends_with("chk") || it.ends_with("-check"))
}

fn belongs_to_check(line: &str) -> bool {
    let mut words = words(line);
    chooses_kind(line)
        || matches!(
            (words.next(), words.next()),
            (Some("http-check" | "tcp-check" | "external-check"), _)
                | (Some("timeout"), Some("check"))
        )
}

impl HealthCheck<'_> {
    /// Returns the lines of the check.
    pub fn lines(&self) -> Vec<String> {
        let present = self.present.iter().map(|line| line.trim());
        let mut lines: Vec<_> = present
            .filter(|it| belongs_to_check(it) && *it != CONNECTS)
            .map(str::to_owned)
            .collect();
        // Nobody has chosen these two lines: older versions of baton copied them from the release, or from the option.
        let is_copy_of = |path: &str| {
            let request = if path.contains(' ') { path.to_owned() } else { format!("GET {path}") };
            lines
                == [format!("option httpchk {request}"), "http-check expect status 200".to_owned()]
        };
        if self.ready_path.into_iter().chain(self.asked).any(is_copy_of) {
            lines.clear();
        }
        if let Some(asked) = self.asked {
            // The option may name the method as well, as in HAProxy's own syntax.
            let method = if asked.contains(' ') { "" } else { "GET " };
            lines.retain(|line| !chooses_kind(line) && !line.starts_with("tcp-check"));
            lines.insert(0, format!("option httpchk {method}{asked}"));
            if !lines.iter().any(|line| words(line).take(2).eq(["http-check", "expect"])) {
                lines.push("http-check expect rstatus ^2".to_owned());
            }
        }
        if self.is_inherited && lines.is_empty() {
            lines.push(CONNECTS.to_owned());
        }
        lines
    }

    /// Returns a line `server` or `default-server` with the options for the check that a person has added to it. A new server gets those
    /// of the last one.
    pub fn with_options(&self, mut line: String) -> String {
        let head: Vec<_> = words(&line).take(2).collect();
        let alike = || self.present.iter().filter(|it| words(it).next() == head.first().copied());
        let own = alike().find(|it| words(it).take(2).eq(head.iter().copied()));
        let is_own = own.is_some() || line.trim_start().starts_with("default-server");
        let Some(present) = own.or(alike().next_back()) else { return line };
        let known = options(&line);
        let fits = |it: &String| !known.contains(it) && (is_own || !it.starts_with("addr "));
        for option in options(present).into_iter().filter(fits) {
            line = format!("{line} {option}");
        }
        line
    }
}

fn options(line: &str) -> Vec<String> {
    // The name of a server may be that of an option.
    let skipped = if words(line).next() == Some("server") { 3 } else { 1 };
    let (mut words, mut found) = (words(line).skip(skipped), Vec::new());
    while let Some(word) = words.next() {
        match SERVER_OPTIONS.iter().find(|(name, _)| *name == word) {
            Some((_, true)) => found.extend(words.next().map(|value| format!("{word} {value}"))),
            Some((_, false)) => found.push(word.to_owned()),
            None => {}
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    const COPIED: &str = "option httpchk GET /up\nhttp-check expect status 200";

    fn lines(present: &str, asked: Option<&str>) -> String {
        let (present, ready_path) = (present.lines().collect(), Some("/up"));
        HealthCheck { asked, present, ready_path, is_inherited: false }.lines().join("\n")
    }

    #[test]
    fn only_a_check_that_a_person_has_chosen_stays() {
        assert_eq!(lines("balance roundrobin", None), "");
        assert_eq!(lines(COPIED, None), "");
        let edited = COPIED.replace('\n', "\nhttp-check send hdr Host shop.example\n");
        assert_eq!(lines(&edited, None), edited);
        assert_eq!(lines(&edited, Some("HEAD /a")), edited.replace("GET /up", "HEAD /a"));
        let asked = lines(COPIED, Some("/up"));
        assert_eq!(asked, "option httpchk GET /up\nhttp-check expect rstatus ^2");
        assert_eq!(lines(&asked, None), asked);
        let other = lines(&COPIED.replace("/up", "/a"), Some("/a"));
        assert_eq!(other, asked.replace("/up", "/a"));
    }

    #[test]
    fn a_check_in_defaults_does_not_apply() {
        let mut check = HealthCheck { is_inherited: true, ..HealthCheck::default() };
        assert_eq!(check.lines(), [CONNECTS]);
        (check.present, check.is_inherited) = (vec![CONNECTS], false);
        assert_eq!(check.lines(), [""; 0]);
    }

    #[test]
    fn options_of_the_check_stay_with_their_servers() {
        let present = vec!["default-server inter 1s fall 5", "server a a:80 check addr c port 81"];
        let check = HealthCheck { present, ..HealthCheck::default() };
        let with = |line: &str| check.with_options(line.to_owned());
        assert_eq!(with("default-server inter 1s fall 3"), "default-server inter 1s fall 3 fall 5");
        assert_eq!(with("server a a:80 check"), "server a a:80 check addr c port 81");
        assert_eq!(with("server b b:80 check"), "server b b:80 check port 81");
    }
}
