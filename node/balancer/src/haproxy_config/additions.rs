//! Preserves the lines and options that an admin has added to a generated backend, when baton
//! rewrites that backend.

use super::cookie::MARKER;
use super::health_check::belongs_to_check;
use super::syntax::{split_comment, words};
use baton_api::view::BalancerView;

/// Settings that baton writes, unless an admin has chosen another value.
pub const DEFAULTS: [&str; 2] = ["balance roundrobin", "option redispatch 1"];

/// Lines for a balancer that no node reads.
pub const UNWATCHED_LINES: [&str; 2] =
    ["# no node of the mesh reads this HAProxy", "option http-server-close"];

/// How often HAProxy queries an agent. On average, each drain waits half of this interval. It is
/// also the timeout for two round trips.
pub const AGENT_INTERVAL: [&str; 2] = ["agent-inter", "500ms"];

/// Options of baton's `default-server`. An admin's options follow them, and so take precedence.
const SERVER_DEFAULTS: [[&str; 2]; 6] = [
    ["weight", "100"],
    ["inter", "1s"],
    ["fall", "3"],
    ["rise", "2"],
    AGENT_INTERVAL,
    ["init-addr", "last,libc,none"],
];

/// Options of one server that baton writes, and whether each takes a value.
const SERVER_OPTIONS: [(&str, bool); 4] =
    [("check", false), ("agent-check", false), ("agent-port", true), ("agent-send", true)];

/// Options that apply to one server only, so a new server does not copy them. The flag says whether
/// each takes a value.
const PER_SERVER_OPTIONS: [(&str, bool); 6] = [
    ("addr", true),
    ("id", true),
    ("weight", true),
    ("cookie", true),
    ("backup", false),
    ("disabled", false),
];

/// Current lines of a generated backend, by kind.
#[derive(Debug, Default)]
pub struct BackendAdditions<'a> {
    settings: Vec<&'a str>,
    default_servers: Vec<&'a str>,
    /// Servers that baton has written, including those that have left the group.
    members: Vec<&'a str>,
    /// Servers that an admin has added, such as one for a maintenance page.
    custom_servers: Vec<&'a str>,
}

impl<'a> BackendAdditions<'a> {
    /// Classifies the lines between the markers of a backend.
    pub fn from_lines(backend_lines: &[&'a str], view: &BalancerView) -> Self {
        let (mut additions, mut previous) = (Self::default(), "");
        for line in backend_lines {
            let text = line.trim();
            let is_generated = DEFAULTS.contains(&text)
                || text == UNWATCHED_LINES[0]
                || [previous, text] == UNWATCHED_LINES
                || belongs_to_check(text)
                || line.ends_with(MARKER);
            match words(line).next() {
                _ if text.is_empty() || is_generated => {}
                Some("backend") => {}
                Some("default-server") => additions.default_servers.push(line),
                Some("server") if is_member(line, view) => additions.members.push(line),
                Some("server") => additions.custom_servers.push(line),
                _ => additions.settings.push(line),
            }
            previous = text;
        }
        additions
    }

    /// Returns whether an admin has chosen another value for one of the [`DEFAULTS`].
    pub fn overrides(&self, default: &str) -> bool {
        let name = Vec::from_iter(words(default).take(words(default).count() - 1));
        self.settings.iter().any(|line| {
            words(line).skip_while(|it| *it == "no").take(name.len()).eq(name.iter().copied())
        })
    }

    pub fn settings(&self) -> impl Iterator<Item = String> {
        self.settings.iter().map(ToString::to_string)
    }

    pub fn custom_server_lines(&self) -> impl Iterator<Item = String> {
        self.custom_servers.iter().map(ToString::to_string)
    }

    /// Returns baton's `default-server` line with the admin's options, followed by the admin's
    /// other `default-server` lines.
    pub fn default_servers(&self, is_http2: bool) -> impl Iterator<Item = String> {
        let (code, comment) = split_comment(self.default_servers.first().unwrap_or(&""));
        let mut admin_options = Vec::from_iter(code.split_whitespace().skip(1));
        for pair in SERVER_DEFAULTS {
            if let Some(at) = admin_options.windows(2).position(|it| it == pair) {
                admin_options.drain(at..at + 2);
            }
        }
        let mut server_words =
            self.default_servers.iter().chain(&self.members).flat_map(|line| words(line));
        let admin_chose_protocol = server_words.any(|it| matches!(it, "proto" | "alpn"))
            || self.settings.iter().any(|line| words(line).eq(["mode", "tcp"]));
        if is_http2 && !admin_chose_protocol {
            admin_options.extend(["proto", "h2"]);
        }
        let line = append_words(
            format!("    default-server {}", SERVER_DEFAULTS.concat().join(" ")),
            &admin_options,
            comment,
        );
        [line].into_iter().chain(self.default_servers.iter().skip(1).map(ToString::to_string))
    }

    /// Appends to baton's line for a server the options that an admin has added to it. A new server
    /// copies the options of the last one.
    pub fn with_options(&self, line: String) -> String {
        let name = words(&line).nth(1).unwrap_or_default().to_owned();
        let existing = self.members.iter().find(|it| words(it).nth(1) == Some(&name));
        let Some(template_line) = existing.or(self.members.last()) else { return line };
        let (code, comment) = split_comment(template_line);
        let admin_options = without_options(code.split_whitespace().skip(3), &SERVER_OPTIONS);
        if existing.is_some() {
            return append_words(line, &admin_options, comment);
        }
        let mut copied_options =
            without_options(admin_options.iter().copied(), &PER_SERVER_OPTIONS);
        if admin_options.contains(&"cookie") {
            copied_options.extend(["cookie", &name]);
        }
        append_words(line, &copied_options, "")
    }
}

/// Returns whether baton has written this server line. A server that has left the group is
/// recognized by `agent-send`, or in a group without agents by `check`.
fn is_member(line: &str, view: &BalancerView) -> bool {
    let has_option = |word: &str| words(line).skip(3).any(|it| it == word);
    let lacks_agents = view.servers.iter().any(|it| it.agent_port.is_none());
    view.servers.iter().any(|it| words(line).nth(1) == Some(&it.name))
        || has_option("agent-send")
        || (lacks_agents && words(line).nth(3) == Some("check") && !has_option("backup"))
}

/// Returns `words` without these options and their values.
fn without_options<'a>(
    mut words: impl Iterator<Item = &'a str>,
    options: &[(&str, bool)],
) -> Vec<&'a str> {
    let mut remaining_words = Vec::new();
    while let Some(word) = words.next() {
        match options.iter().find(|(name, _)| *name == word) {
            Some((_, true)) => drop(words.next()),
            Some((_, false)) => {}
            None => remaining_words.push(word),
        }
    }
    remaining_words
}

fn append_words(line: String, words: &[&str], comment: &str) -> String {
    let added = words.iter().copied().chain([comment]).filter(|it| !it.is_empty());
    added.fold(line, |line, word| format!("{line} {word}"))
}
