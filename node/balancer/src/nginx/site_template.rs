//! Renders the parts of a `--domain` or `--behind` site that provide the behavior promised in
//! `docs/reference/sites.md`.
//!
//! The location that leads to the service has three nested layers:
//! - The outer layer has baton's defaults, so that an admin's directive never duplicates one.
//! - The middle layer includes the admin's config snippets.
//! - The inner locations are alternative *routes* to the service, such as one without buffering.
//!   They inherit the snippets, such as a password.
//!
//! A request takes an inner route only after it has reached the middle layer, so it cannot bypass a
//! location that blocks its path.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::SocketAddr;

use baton_base::id::{GroupName, ReleaseId};
use baton_host::nginx::ASSET_EXTENSIONS;
use baton_host::nginx::custom_directives::{
    BODY_LIMIT, CustomDirectives, NginxContext, NginxDefault,
};
use baton_host::nginx::forwarded::ClientVariables;
use baton_host::nginx::maintenance;

use super::files::{GroupPaths, variable_prefix};
use crate::domains::{ManagedSite, own_lines};

/// Prefixes of the inner locations' paths, and of the named locations that lead there.
const INNER_PATH_PREFIX: &str = "/baton-internal/";
const NAMED_LOCATION_PREFIX: &str = "@baton-internal-";

/// Name prefix of an upstream with the instances of the other releases.
pub(super) const OTHER_RELEASE_PREFIX: &str = "other-release-";

/// Instances of each release. If one release responds with 404 for a static file, nginx tries the
/// instances of the others.
pub(super) type FileSources = BTreeMap<ReleaseId, BTreeSet<SocketAddr>>;

/// Each default is omitted if the admin sets a related directive, because the buffer sizes must be
/// consistent with each other.
const DEFAULTS: [NginxDefault; 8] = [
    BODY_LIMIT,
    NginxDefault { overridden_by: &[], lines: "proxy_http_version 1.1;" },
    NginxDefault { overridden_by: &["proxy_connect_timeout"], lines: "proxy_connect_timeout 5s;" },
    NginxDefault { overridden_by: &["proxy_read_timeout"], lines: "proxy_read_timeout 1h;" },
    NginxDefault { overridden_by: &["proxy_send_timeout"], lines: "proxy_send_timeout 1h;" },
    NginxDefault { overridden_by: &["proxy_buffers"], lines: "proxy_buffers 128 8k;" },
    NginxDefault {
        overridden_by: &[
            "proxy_buffer_size",
            "proxy_buffers",
            "proxy_busy_buffers_size",
            "proxy_temp_file_write_size",
        ],
        lines: "proxy_buffer_size 64k; proxy_busy_buffers_size 64k; proxy_temp_file_write_size 1m;",
    },
    NginxDefault {
        overridden_by: &["proxy_headers_hash_bucket_size", "proxy_headers_hash_max_size"],
        lines: "proxy_headers_hash_bucket_size 128; proxy_headers_hash_max_size 1024;",
    },
];

/// Directives by which an admin takes control of retries.
const RETRY_DIRECTIVES: [&str; 3] =
    ["proxy_next_upstream", "proxy_next_upstream_tries", "proxy_next_upstream_timeout"];

/// Returns the lines for the `http` block that take the scheme from a proxy before the site; `None`
/// if there is no such proxy. `prefix` is the prefix of the group's variables.
pub(super) fn scheme_lines(prefix: &str, site: &ManagedSite) -> Option<String> {
    let networks = String::from_iter(site.trusted_networks().map(|it| format!("{it} 1; ")));
    (!networks.is_empty()).then(|| {
        format!(
            "geo $realip_remote_addr ${prefix}_outer {{ default 0; {networks}}}\n\
             map ${prefix}_outer$http_x_forwarded_proto ${prefix}_scheme {{ default $scheme; ~*^1https$ https; ~*^1http$ http; }}\n"
        )
    })
}

/// Returns whether a location is one of baton's inner routes, which users cannot request.
pub(super) fn is_internal(words: &[&str]) -> bool {
    words.last().is_some_and(|name| {
        name.starts_with(INNER_PATH_PREFIX) || name.starts_with(NAMED_LOCATION_PREFIX)
    })
}

/// Returns the other spellings of a header that WSGI, Rack and PHP treat as the same, such as
/// `X_Real-IP` for `X-Real-IP`.
fn underscore_spellings(header: &str) -> Vec<String> {
    let Some((first, rest)) = header.split_once('-') else { return Vec::new() };
    let rest_spellings = underscore_spellings(rest);
    let after_dash = rest_spellings.iter().map(|rest| format!("{first}-{rest}"));
    let after_underscore = rest_spellings
        .iter()
        .map(String::as_str)
        .chain([rest])
        .map(|rest| format!("{first}_{rest}"));
    after_dash.chain(after_underscore).collect()
}

/// Inputs for rendering a site.
pub(super) struct SiteTemplate<'a> {
    group: &'a GroupName,
    /// Prefix of the group's variables.
    prefix: String,
    upstream: &'a str,
    site: &'a ManagedSite,
    snippets: &'a CustomDirectives,
    file_sources: &'a FileSources,
    in_maintenance: bool,
}

impl<'a> SiteTemplate<'a> {
    pub(super) fn new(
        group: &'a GroupName,
        upstream: &'a str,
        site: &'a ManagedSite,
        snippets: &'a CustomDirectives,
        file_sources: &'a FileSources,
    ) -> Self {
        Self {
            group,
            prefix: variable_prefix(group),
            upstream,
            site,
            snippets,
            file_sources,
            in_maintenance: false,
        }
    }

    pub(super) fn with_maintenance(self, in_maintenance: bool) -> Self {
        Self { in_maintenance, ..self }
    }

    fn is_behind_proxy(&self) -> bool {
        self.site.trusted_networks().next().is_some()
    }

    /// Returns the request header limits for a `server` block without config snippets.
    pub(super) fn default_header_limits() -> String {
        CustomDirectives::default().request_header_defaults().join(" ")
    }

    /// Returns the lines for the `http` block.
    pub(super) fn http_lines(&self) -> String {
        let Self { prefix, upstream, .. } = self;
        let mut text = self.route_map() + &self.other_release_upstreams();
        // Choose where to retry. A failed connection has sent nothing, so any server may get the
        // request. A GET that fails quickly may have hit an idle connection that the service has
        // just closed, so only the same server gets it again. A path with `%2F` is not retried,
        // because the inner route would decode it to `/`.
        let _ = writeln!(
            text,
            "map \"$request_method $upstream_status $upstream_bytes_sent $upstream_response_time $upstream_addr $request_uri\" ${prefix}_again {{\n    \
             default '';\n    \
             '~*^(\\S+ ){{5}}[^?]*%2f' '';\n    \
             '~^\\S+ 50[24] 0 ' {upstream};\n    \
             '~^(?:GET|HEAD) 502 \\d+ 0\\.0[0-4]\\d (?<baton_server>\\S+) ' $baton_server;\n}}"
        );
        if self.is_behind_proxy() {
            let _ = writeln!(
                text,
                "map ${prefix}_scheme/$http_host ${prefix}_public {{ default 80; '~:(?<baton_public>[0-9]+)$' $baton_public; ~^https/ 443; }}"
            );
        }
        text
    }

    /// Returns the `map` that chooses a request's inner route. The first matching pattern wins.
    ///
    /// nginx forwards a chunked response at once, and still buffers it for a slow client. But it
    /// holds back small pieces when it encrypts them for HTTP/1, and it holds back a whole response
    /// that is delimited only by the end of its connection. Requests that may be affected are not
    /// buffered.
    ///
    /// An inner route sends the decoded path, so a path whose encoding may matter takes no inner
    /// route.
    fn route_map(&self) -> String {
        let path_pattern = r"^\S+ \S* \S+ [^? ]*";
        let static_file_route = (!self.file_sources.is_empty())
            .then(|| (format!(r"~*^(GET|HEAD) \S* \S+ [^? ]*\.({ASSET_EXTENSIONS})[? ]"), "file"));
        let patterns = [(format!("~*{path_pattern}(%2f|//)"), "''")]
            .into_iter()
            .chain(static_file_route)
            .chain([
                (format!(r"~{path_pattern}(/\.|[^-\w/.~:@,;=+*!&()? ])"), "''"),
                (r"~* \S*text/event-stream".to_owned(), "stream"),
                (format!(r"~{path_pattern}\.\w{{2,5}}[? ]"), "''"),
                (r"~^\S+ on HTTP/1".to_owned(), "stream"),
            ]);
        let patterns = patterns.filter(|_| !self.snippets.has_uninherited_directive());
        let lines = String::from_iter(
            patterns.map(|(pattern, route)| format!("    '{pattern}' {route};\n")),
        );
        format!(
            "map \"$request_method $https $server_protocol $request_uri $http_accept\" ${}_way {{\n    default '';\n{lines}}}\n",
            self.prefix
        )
    }

    /// Returns for each release an upstream with the instances of the other releases, and a `map`
    /// from an instance to that upstream.
    fn other_release_upstreams(&self) -> String {
        let Self { prefix, upstream, .. } = self;
        let (mut text, mut map_entries) = (String::new(), String::new());
        for (number, (release, instances)) in self.file_sources.iter().enumerate() {
            let name = format!("{OTHER_RELEASE_PREFIX}{number}-of-{upstream}");
            let other_instances = self
                .file_sources
                .iter()
                .filter(|(other, _)| *other != release)
                .flat_map(|(_, others)| others);
            let servers = String::from_iter(
                other_instances.map(|address| format!("    server {address} max_fails=0;\n")),
            );
            let _ = writeln!(text, "upstream {name} {{\n{servers}}}");
            map_entries.extend(
                instances.iter().map(|address| format!("    '~(^| )\\Q{address}\\E$' {name};\n")),
            );
        }
        format!(
            "{text}map $upstream_addr ${prefix}_other {{\n    default {upstream};\n{map_entries}}}\n"
        )
    }

    /// Returns the lines by which the middle location reaches the service.
    pub(super) fn proxy_lines(&self) -> String {
        let prefix = &self.prefix;
        let (scheme, port) = match self.is_behind_proxy() {
            true => (format!("${prefix}_scheme"), format!("${prefix}_public")),
            false => ("$scheme".to_owned(), "$server_port".to_owned()),
        };
        let (host, upgrade) = (format!("$host${prefix}_port"), format!("${prefix}_upgrade"));
        let client_headers =
            ClientVariables { address: "$remote_addr", scheme: &scheme, host: &host, port: &port }
                .headers();
        let connection_headers =
            [("Host", host.as_str()), ("Upgrade", "$http_upgrade"), ("Connection", &upgrade)];
        let mut text = format!("proxy_pass http://{};\n", self.upstream);
        text.extend(
            self.in_maintenance
                .then(|| maintenance::error_page(self.snippets) + maintenance::REJECT_DIRECTIVE),
        );
        for (name, value) in connection_headers.into_iter().chain(client_headers.clone()) {
            if !self.snippets.has_header(NginxContext::Location, "proxy_set_header", name) {
                let _ = writeln!(text, "proxy_set_header {name} {value};");
            }
        }
        for name in client_headers.flat_map(|(name, _)| underscore_spellings(name)) {
            let _ = writeln!(text, "proxy_set_header {name} '';");
        }
        text
    }

    /// Returns the lines of the outer location.
    fn default_lines(&self) -> Vec<String> {
        let mut lines = Vec::from_iter(
            self.snippets.applicable_defaults(&DEFAULTS).into_iter().map(str::to_owned),
        );
        // Debian's nginx compresses pages, which delays a page that is streamed in parts.
        lines.extend((!self.snippets.has_any_in_site(&["gzip"])).then(|| "gzip off;".to_owned()));
        if self.controls_retries() {
            lines.push(format!(
                "proxy_next_upstream off;\n        error_page 502 504 = {NAMED_LOCATION_PREFIX}again;"
            ));
        } else if !self.snippets.has_any(&RETRY_DIRECTIVES) {
            lines.push(
                "proxy_next_upstream_tries 2;\n        proxy_next_upstream_timeout 6s;".to_owned(),
            );
        }
        lines
    }

    /// Returns whether baton's rules decide about retries. nginx's built-in retry would also repeat
    /// a request that has just crashed a service. baton's rules need `error_page`, which would
    /// disable an admin's error pages, and leave the location in which the admin's `if` applies.
    fn controls_retries(&self) -> bool {
        !self.snippets.has_any(&RETRY_DIRECTIVES)
            && !self.snippets.has_any(&["error_page", "proxy_intercept_errors"])
            && !self.snippets.has_uninherited_directive()
    }

    /// Returns the lines of a `server` block that serve the group.
    pub(super) fn server_lines(&self) -> String {
        let Self { prefix, upstream, .. } = self;
        let (snippet_directory, proxy) =
            (own_lines(self.group), GroupPaths::for_group(self.group).proxy);
        let (snippet_directory, proxy, defaults) =
            (snippet_directory.display(), proxy.display(), self.default_lines().join("\n        "));
        let retry_line = match self.controls_retries() {
            true => format!("\n                error_page 502 504 = {NAMED_LOCATION_PREFIX}again;"),
            false => String::new(),
        };
        // nginx stores no response that it does not buffer.
        let buffering_off_line =
            if self.snippets.has_any(&["proxy_buffering", "proxy_cache", "proxy_store"]) {
                ""
            } else {
                "\n                proxy_buffering off;"
            };
        let leading_lines = String::from_iter(
            self.snippets
                .request_header_defaults()
                .into_iter()
                .map(|line| format!("{line}\n    "))
                .chain(self.in_maintenance.then(|| maintenance::location() + "    ")),
        );
        format!(
            "{leading_lines}include {snippet_directory}/*.conf;
    location / {{
        {defaults}
        location / {{
            include {proxy};
            include {snippet_directory}/*.location;
            if (${prefix}_way) {{ set $baton_uri $uri; rewrite ^ {INNER_PATH_PREFIX}${prefix}_way last; }}
            location = {INNER_PATH_PREFIX}stream {{
                internal; rewrite ^ $baton_uri break;
                proxy_pass http://{upstream};{buffering_off_line}
            }}
            location = {INNER_PATH_PREFIX}file {{
                internal; rewrite ^ $baton_uri break;
                proxy_pass http://{upstream};
                proxy_intercept_errors on;
                error_page 404 = {NAMED_LOCATION_PREFIX}other;{retry_line}
            }}
            location = {INNER_PATH_PREFIX}other {{
                internal; rewrite ^ $baton_uri break;
                proxy_pass http://${prefix}_other;
            }}
            location = {INNER_PATH_PREFIX}again {{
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
    location {NAMED_LOCATION_PREFIX}other {{ set $baton_uri $uri; rewrite ^ {INNER_PATH_PREFIX}other last; }}
    location {NAMED_LOCATION_PREFIX}again {{ set $baton_uri $uri; set $baton_status ''; rewrite ^ {INNER_PATH_PREFIX}again last; }}"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_underscore_spellings_are_generated() {
        assert_eq!(underscore_spellings("X-Real-IP"), ["X-Real_IP", "X_Real_IP", "X_Real-IP"]);
        assert!(underscore_spellings("Forwarded").is_empty());
    }
}
