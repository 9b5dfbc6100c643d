//! Texts that keep the promises of `docs/reference/sites.md` in the sites of `--domain` and `--behind`.
//!
//! The location that leads to the service has three layers. The outer one has baton's defaults, so that a line of a person in the
//! middle one never doubles them. The inner locations are other *ways* to the service, which inherit the person's lines, such as a
//! password. A request takes a way only after it has reached the middle location, so it cannot pass a location that closes its path.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::SocketAddr;

use baton_base::id::{GroupName, ReleaseId};
use baton_host::nginx::PAGE_FILES;
use baton_host::nginx::maintenance;
use baton_host::nginx::own_lines::{BODY_LIMIT, OwnLines, Place, Setting};

use super::files::{Places, prefix};
use crate::domains::{Site, own_lines};

/// Beginning of the paths of the inner locations, and of the names of the locations that lead there.
const INNER: &str = "/baton-internal/";
const NAMED: &str = "@baton-internal-";

/// Beginning of the name of an upstream with the instances of the other releases.
pub(super) const OTHER_RELEASE: &str = "other-release-";

/// Instances that are asked for a file that another release lacks, by their release.
pub(super) type Sources = BTreeMap<ReleaseId, BTreeSet<SocketAddr>>;

/// The sizes of the buffers must fit each other, so each gives way to all that it depends on.
const DEFAULTS: [Setting; 8] = [
    BODY_LIMIT,
    Setting { yields_to: &[], lines: "proxy_http_version 1.1;" },
    Setting { yields_to: &["proxy_connect_timeout"], lines: "proxy_connect_timeout 5s;" },
    Setting { yields_to: &["proxy_read_timeout"], lines: "proxy_read_timeout 1h;" },
    Setting { yields_to: &["proxy_send_timeout"], lines: "proxy_send_timeout 1h;" },
    Setting { yields_to: &["proxy_buffers"], lines: "proxy_buffers 128 8k;" },
    Setting {
        yields_to: &[
            "proxy_buffer_size",
            "proxy_buffers",
            "proxy_busy_buffers_size",
            "proxy_temp_file_write_size",
        ],
        lines: "proxy_buffer_size 64k; proxy_busy_buffers_size 64k; proxy_temp_file_write_size 1m;",
    },
    Setting {
        yields_to: &["proxy_headers_hash_bucket_size", "proxy_headers_hash_max_size"],
        lines: "proxy_headers_hash_bucket_size 128; proxy_headers_hash_max_size 1024;",
    },
];

/// Directives by which a person decides about retries.
const RETRIES: [&str; 3] =
    ["proxy_next_upstream", "proxy_next_upstream_tries", "proxy_next_upstream_timeout"];

/// Headers by which frameworks learn the address or the scheme, and that only a client could have set.
const DROPPED: [&str; 5] =
    ["Forwarded", "X-Forwarded-Ssl", "X-Forwarded-Scheme", "X-Forwarded-Protocol", "Client-IP"];

/// Returns whether a location is one of baton's ways, which no user can ask for.
pub(super) fn is_internal(words: &[&str]) -> bool {
    words.last().is_some_and(|name| name.starts_with(INNER) || name.starts_with(NAMED))
}

/// Returns the other spellings of a header that WSGI, Rack and PHP take for the same, as `X_Real-IP` for `X-Real-IP`.
fn with_underscores(header: &str) -> Vec<String> {
    let Some((first, rest)) = header.split_once('-') else { return Vec::new() };
    let others = with_underscores(rest);
    let after_dash = others.iter().map(|rest| format!("{first}-{rest}"));
    let after_underscore =
        others.iter().map(String::as_str).chain([rest]).map(|rest| format!("{first}_{rest}"));
    after_dash.chain(after_underscore).collect()
}

/// Facts that decide the texts.
pub(super) struct Contract<'a> {
    group: &'a GroupName,
    /// Beginning of the group's variables.
    prefix: String,
    upstream: &'a str,
    site: &'a Site,
    own: &'a OwnLines,
    sources: &'a Sources,
    is_closed: bool,
}

impl<'a> Contract<'a> {
    pub(super) fn of(
        group: &'a GroupName,
        upstream: &'a str,
        site: &'a Site,
        own: &'a OwnLines,
        sources: &'a Sources,
    ) -> Self {
        Self { group, prefix: prefix(group), upstream, site, own, sources, is_closed: false }
    }

    /// Returns the facts for a group that may be in maintenance.
    pub(super) fn closed(self, is_closed: bool) -> Self {
        Self { is_closed, ..self }
    }

    /// Returns the limits for the head of a request in a block `server` that has none of the person's lines.
    pub(super) fn plain_head() -> String {
        OwnLines::default().request_head().join(" ")
    }

    /// Returns the lines for the block `http`.
    pub(super) fn http(&self) -> String {
        let Self { prefix, upstream, .. } = self;
        let mut text = self.way() + &self.other_releases();
        // A failed connection has sent nothing. A quick failure of a GET may be an idle connection that the service has just closed, so
        // that server gets it again, and no other one. The way would give the service `/` for `%2F`.
        let _ = writeln!(
            text,
            "map \"$request_method $upstream_status $upstream_bytes_sent $upstream_response_time $upstream_addr $request_uri\" ${prefix}_again {{\n    \
             default '';\n    \
             '~*^(\\S+ ){{5}}[^?]*%2f' '';\n    \
             '~^\\S+ 50[24] 0 ' {upstream};\n    \
             '~^(?:GET|HEAD) 502 \\d+ 0\\.0[0-4]\\d (?<baton_server>\\S+) ' $baton_server;\n}}"
        );
        if self.site.behind.is_some() {
            let _ = writeln!(
                text,
                "map ${prefix}_scheme/$http_host ${prefix}_public {{ default 80; '~:(?<baton_public>[0-9]+)$' $baton_public; ~^https/ 443; }}"
            );
        }
        text
    }

    /// Returns the variable that chooses a request's way. The first pattern that fits counts.
    ///
    /// nginx passes a chunked answer on at once, and still buffers it for a slow client. But it holds back small pieces if it encrypts
    /// them for HTTP/1, and all of an answer that only the end of its connection ends. Requests that may meet this get no buffer.
    /// A way sends the path as nginx has decoded it, so a path whose spelling may matter stays.
    fn way(&self) -> String {
        let path = r"^\S+ \S* \S+ [^? ]*";
        let files = (!self.sources.is_empty())
            .then(|| (format!(r"~*^(GET|HEAD) \S* \S+ [^? ]*\.({PAGE_FILES})[? ]"), "file"));
        let patterns = [(format!("~*{path}(%2f|//)"), "''")].into_iter().chain(files).chain([
            (format!(r"~{path}(/\.|[^-\w/.~:@,;=+*!&()? ])"), "''"),
            (r"~* \S*text/event-stream".to_owned(), "stream"),
            (format!(r"~{path}\.\w{{2,5}}[? ]"), "''"),
            (r"~^\S+ on HTTP/1".to_owned(), "stream"),
        ]);
        let patterns = patterns.filter(|_| !self.own.binds_location());
        let lines =
            String::from_iter(patterns.map(|(pattern, way)| format!("    '{pattern}' {way};\n")));
        format!(
            "map \"$request_method $https $server_protocol $request_uri $http_accept\" ${}_way {{\n    default '';\n{lines}}}\n",
            self.prefix
        )
    }

    /// Returns an upstream for each release with the instances of the others, and the variable that names it for an instance.
    fn other_releases(&self) -> String {
        let Self { prefix, upstream, .. } = self;
        let (mut text, mut choices) = (String::new(), String::new());
        for (number, (release, instances)) in self.sources.iter().enumerate() {
            let name = format!("{OTHER_RELEASE}{number}-of-{upstream}");
            let others = self
                .sources
                .iter()
                .filter(|(other, _)| *other != release)
                .flat_map(|(_, others)| others);
            let servers = String::from_iter(
                others.map(|address| format!("    server {address} max_fails=0;\n")),
            );
            let _ = writeln!(text, "upstream {name} {{\n{servers}}}");
            choices.extend(
                instances.iter().map(|address| format!("    '~(^| )\\Q{address}\\E$' {name};\n")),
            );
        }
        format!(
            "{text}map $upstream_addr ${prefix}_other {{\n    default {upstream};\n{choices}}}\n"
        )
    }

    /// Returns the lines by which the middle location reaches the service.
    pub(super) fn proxy(&self) -> String {
        let prefix = &self.prefix;
        let (scheme, port) = match self.site.behind.is_some() {
            true => (format!("${prefix}_scheme"), format!("${prefix}_public")),
            false => ("$scheme".to_owned(), "$server_port".to_owned()),
        };
        let host = format!("$host${prefix}_port");
        let of_client = [
            ("X-Forwarded-Host", host.as_str()),
            ("X-Forwarded-Proto", &scheme),
            ("X-Forwarded-Port", &port),
            ("X-Forwarded-For", "$remote_addr"),
            ("X-Real-IP", "$remote_addr"),
        ];
        let of_client = of_client.into_iter().chain(DROPPED.map(|name| (name, "''")));
        let upgrade = format!("${prefix}_upgrade");
        let others =
            [("Host", host.as_str()), ("Upgrade", "$http_upgrade"), ("Connection", &upgrade)];
        let mut text = format!("proxy_pass http://{};\n", self.upstream);
        text.extend(
            self.is_closed.then(|| maintenance::error_page(self.own) + maintenance::REFUSAL),
        );
        for (name, value) in others.into_iter().chain(of_client.clone()) {
            if !self.own.has_header(Place::Location, "proxy_set_header", name) {
                let _ = writeln!(text, "proxy_set_header {name} {value};");
            }
        }
        for name in of_client.flat_map(|(name, _)| with_underscores(name)) {
            let _ = writeln!(text, "proxy_set_header {name} '';");
        }
        text
    }

    /// Returns the lines of the outer location.
    fn defaults(&self) -> Vec<String> {
        let mut lines =
            Vec::from_iter(self.own.remaining(&DEFAULTS).into_iter().map(str::to_owned));
        // Debian's nginx compresses pages, and for that holds back a page that comes in parts.
        lines.extend((!self.own.has_in_site(&["gzip"])).then(|| "gzip off;".to_owned()));
        if self.retries_itself() {
            lines.push(format!(
                "proxy_next_upstream off;\n        error_page 502 504 = {NAMED}again;"
            ));
        } else if !self.own.has(&RETRIES) {
            lines.push(
                "proxy_next_upstream_tries 2;\n        proxy_next_upstream_timeout 6s;".to_owned(),
            );
        }
        lines
    }

    /// Returns whether baton decides about a second attempt. nginx would also repeat a request that has just ended a service. baton
    /// needs `error_page` for that, which would turn off a person's pages, and lead out of the location in which their `if` holds.
    fn retries_itself(&self) -> bool {
        !self.own.has(&RETRIES)
            && !self.own.has(&["error_page", "proxy_intercept_errors"])
            && !self.own.binds_location()
    }

    /// Returns the lines of a block `server` that serve the group.
    pub(super) fn served(&self) -> String {
        let Self { prefix, upstream, .. } = self;
        let (own, proxy) = (own_lines(self.group), Places::of(self.group).proxy);
        let (own, proxy, defaults) =
            (own.display(), proxy.display(), self.defaults().join("\n        "));
        let again = match self.retries_itself() {
            true => format!("\n                error_page 502 504 = {NAMED}again;"),
            false => String::new(),
        };
        let unbuffered = if self.own.has(&["proxy_buffering"]) {
            ""
        } else {
            "\n                proxy_buffering off;"
        };
        let head = String::from_iter(
            self.own
                .request_head()
                .into_iter()
                .map(|line| format!("{line}\n    "))
                .chain(self.is_closed.then(|| maintenance::location() + "    ")),
        );
        format!(
            "{head}include {own}/*.conf;
    location / {{
        {defaults}
        location / {{
            include {proxy};
            include {own}/*.location;
            if (${prefix}_way) {{ set $baton_uri $uri; rewrite ^ {INNER}${prefix}_way last; }}
            location = {INNER}stream {{
                internal; rewrite ^ $baton_uri break;
                proxy_pass http://{upstream};{unbuffered}
            }}
            location = {INNER}file {{
                internal; rewrite ^ $baton_uri break;
                proxy_pass http://{upstream};
                proxy_intercept_errors on;
                error_page 404 = {NAMED}other;{again}
            }}
            location = {INNER}other {{
                internal; rewrite ^ $baton_uri break;
                proxy_pass http://${prefix}_other;
            }}
            location = {INNER}again {{
                internal;
                if (${prefix}_again = '') {{ set $baton_status $upstream_status; }}
                if ($baton_status = 504) {{ return 504; }}
                if (${prefix}_again = '') {{ return 502; }}
                rewrite ^ $baton_uri break;
                proxy_pass http://${prefix}_again;
                proxy_next_upstream error timeout; proxy_next_upstream_tries 3; proxy_next_upstream_timeout 11s;
            }}
        }}
    }}
    location {NAMED}other {{ set $baton_uri $uri; rewrite ^ {INNER}other last; }}
    location {NAMED}again {{ set $baton_uri $uri; set $baton_status ''; rewrite ^ {INNER}again last; }}"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_spelling_with_an_underscore_is_found() {
        assert_eq!(with_underscores("X-Real-IP"), ["X-Real_IP", "X_Real_IP", "X_Real-IP"]);
        assert!(with_underscores("Forwarded").is_empty());
    }
}
