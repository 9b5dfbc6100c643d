//! Generates the nginx include files for a site that serves a release's files. The daemon writes
//! them, and the site's main file, which root has set up, includes them.
//!
//! Every `if` is in the `server` block. Inside a location, a matching `if` would disable that
//! location's `try_files`, which is what keeps uploads from running as scripts.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::net::IpAddr;
use std::path::PathBuf;

use baton_base::id::{GroupName, ReleaseId};
use baton_spec::site::{ANY_DIRECTORY, SiteRules};

use crate::nginx::custom_directives::{BODY_LIMIT, CustomDirectives, NginxContext, NginxDefault};
use crate::nginx::{ASSET_EXTENSIONS, MANAGED_HEADER};
use crate::site::{SiteKind, include_path};

/// Name of the symlink to the previous view (a directory that holds one release for a site). It
/// exists next to the views while pages of the previous release may still be loading.
pub const PREVIOUS_VIEW_LINK: &str = "former";

/// Media types that are missing from older `mime.types` files. Browsers reject a JavaScript module
/// or WebAssembly that has the wrong type.
const MEDIA_TYPES: [(&str, &str); 19] = [
    ("mjs", "text/javascript"),
    ("cjs", "text/javascript"),
    ("map", "application/json"),
    ("wasm", "application/wasm"),
    ("webmanifest", "application/manifest+json"),
    ("jsonld", "application/ld+json"),
    ("avif", "image/avif"),
    ("apng", "image/apng"),
    ("jxl", "image/jxl"),
    ("woff2", "font/woff2"),
    ("ttf", "font/ttf"),
    ("otf", "font/otf"),
    ("csv", "text/csv"),
    ("md", "text/markdown"),
    ("ics", "text/calendar"),
    ("vtt", "text/vtt"),
    ("wav", "audio/wav"),
    ("flac", "audio/flac"),
    ("opus", "audio/ogg"),
];

const STATIC_DEFAULTS: [NginxDefault; 4] = [
    BODY_LIMIT,
    NginxDefault { overridden_by: &["gzip_vary"], lines: "gzip_vary on;" },
    NginxDefault { overridden_by: &["gzip_proxied"], lines: "gzip_proxied any;" },
    NginxDefault {
        overridden_by: &["gzip_types"],
        lines: "gzip_types text/css text/plain text/xml text/csv text/markdown text/javascript application/javascript application/json \
                application/manifest+json application/xml application/rss+xml application/atom+xml application/wasm image/svg+xml font/ttf font/otf;",
    },
];

/// The buffer sizes must be consistent, so each default is omitted if the admin has set any size
/// that it depends on.
const PHP_DEFAULTS: [NginxDefault; 7] = [
    BODY_LIMIT,
    NginxDefault { overridden_by: &["fastcgi_read_timeout"], lines: "fastcgi_read_timeout 1h;" },
    NginxDefault { overridden_by: &["fastcgi_send_timeout"], lines: "fastcgi_send_timeout 1h;" },
    // nginx needs this to forward what a script has flushed, while still buffering for a slow
    // client.
    NginxDefault { overridden_by: &["fastcgi_keep_conn"], lines: "fastcgi_keep_conn on;" },
    NginxDefault { overridden_by: &["fastcgi_buffers"], lines: "fastcgi_buffers 128 8k;" },
    NginxDefault {
        overridden_by: &[
            "fastcgi_buffer_size",
            "fastcgi_buffers",
            "fastcgi_busy_buffers_size",
            "fastcgi_temp_file_write_size",
        ],
        lines: "fastcgi_buffer_size 64k; fastcgi_busy_buffers_size 64k; fastcgi_temp_file_write_size 1m;",
    },
    NginxDefault { overridden_by: &["absolute_redirect"], lines: "absolute_redirect off;" },
];

/// The inputs from which a site's include files are generated.
pub struct SiteIncludes<'a> {
    pub group: &'a GroupName,
    pub kind: SiteKind,
    /// Rules of the release that is in service, or is about to be.
    pub rules: &'a SiteRules,
    /// Release that is about to be replaced, with its rules.
    pub previous_release: Option<(ReleaseId, &'a SiteRules)>,
    /// Paths in which users' archives are public; `None` to leave the rule for private files out.
    pub uploads: Option<&'a [String]>,
    /// Proxies that are trusted to report the client's address. `None` if baton knows no balancer
    /// for the group.
    pub proxies: Option<&'a BTreeSet<IpAddr>>,
    /// The admin's directives for the site.
    pub custom: &'a CustomDirectives,
    /// Whether visitors get the maintenance page.
    pub is_in_maintenance: bool,
}

impl SiteIncludes<'_> {
    /// Returns the path and content of each include file.
    pub fn files(&self) -> Vec<(PathBuf, String)> {
        let file_text = |lines: Vec<&str>| format!("{MANAGED_HEADER}{}\n", lines.join("\n"));
        let fastcgi_include = format!(
            "include {}/*.fastcgi;\n",
            crate::site::snippets_directory(self.group).display()
        );
        let php_file = (self.kind == SiteKind::Php).then(|| {
            (
                include_path(self.group, "php"),
                file_text(self.custom.applicable_defaults(&PHP_DEFAULTS)) + &fastcgi_include,
            )
        });
        let common_files = [
            (include_path(self.group, "files"), file_text(self.static_directives())),
            (include_path(self.group, "rules"), self.server_directives()),
        ];
        php_file.into_iter().chain(common_files).collect()
    }

    fn static_directives(&self) -> Vec<&'static str> {
        let custom = self.custom;
        let mut lines = custom.applicable_defaults(&STATIC_DEFAULTS);
        lines.extend((!custom.has_any_in_site(&["gzip"])).then_some("gzip on;"));
        lines.extend((!custom.has_any(&["absolute_redirect"])).then_some("absolute_redirect off;"));
        let has_caching = custom.has_any(&["expires"])
            || [NginxContext::Http, NginxContext::Server]
                .into_iter()
                .any(|context| custom.has_header(context, "add_header", "Cache-Control"));
        // Use `expires`, because `add_header` would drop the headers that the admin adds in outer
        // blocks.
        lines.extend((!has_caching).then_some("expires $baton_expires;"));
        lines
    }

    fn server_directives(&self) -> String {
        let mut text = MANAGED_HEADER.to_owned();
        let custom = self.custom;
        let root = (!custom.has_any_in_site(&["root"])).then_some("root $baton_root;");
        // Otherwise the admin's locations, such as one for a directory, would redirect to the
        // internal port.
        let redirects =
            (!custom.has_any_in_site(&["absolute_redirect"])).then_some("absolute_redirect off;");
        for line in root.into_iter().chain(redirects).chain(custom.request_header_defaults()) {
            let _ = writeln!(text, "{line}");
        }
        let missing_types =
            MEDIA_TYPES.iter().filter(|(extension, _)| !custom.knows_extension(extension));
        let missing_types = String::from_iter(
            missing_types.map(|(extension, name)| format!(" {name} {extension};")),
        );
        if !missing_types.is_empty() {
            // A block with its own `types` inherits no other types.
            let standard_types =
                if custom.has_any_in_site(&["types"]) { "" } else { "include mime.types;\n" };
            let _ = writeln!(text, "{standard_types}types {{{missing_types} }}");
        }
        if self.is_in_maintenance {
            // Let probes through. They come from this machine and, unlike a local proxy, send no
            // `X-Forwarded-For`.
            let _ = writeln!(
                text,
                "{}{}set $baton_asker $remote_addr$http_x_forwarded_for;\nif ($baton_asker !~ '^(127\\.0\\.0\\.1|::1)$') {{ return 503; }}",
                super::maintenance::location(),
                super::maintenance::error_page(custom)
            );
        }
        text += &self.release_directives();
        if custom.has_any_in_site(&["index", "autoindex"]) {
            text += "if (-d $request_filename) { set $baton_directory yes; }\n";
        }
        let _ = writeln!(
            text,
            "if ($uri ~* \"\\.({ASSET_EXTENSIONS})$\") {{ set $baton_expires off; set $baton_fallback $baton_front; }}"
        );
        if self.kind == SiteKind::Php {
            text += &self.proxy_directives();
        }
        text
    }

    /// Returns the directives for the root, the fallback and the closed paths (those that the site
    /// refuses to serve).
    ///
    /// During a switch, each request uses the rules of the release that the directory resolved to.
    /// The files of one release are therefore never served with the root of the other.
    fn release_directives(&self) -> String {
        let previous_release = self.previous_release.filter(|(_, rules)| *rules != self.rules);
        let releases = [("present", self.rules)]
            .into_iter()
            .chain(previous_release.map(|(_, rules)| ("former", rules)));
        let mut text = "set $baton_release present;\n".to_owned();
        if let Some((release, _)) = previous_release {
            let _ = writeln!(
                text,
                "if ($baton_site ~ \"-{release}$\") {{ set $baton_release former; }}"
            );
        }
        for (name, SiteRules { root, fallback, .. }) in releases.clone() {
            let prefix = root.as_ref().map(|root| match root.as_str() {
                "" => " set $baton_prefix \"\";".to_owned(),
                root => format!(" set $baton_prefix /{root};"),
            });
            let fallback = fallback.as_ref().map(|page| format!(" set $baton_fallback /{page};"));
            let lines = String::from_iter(prefix.into_iter().chain(fallback));
            if !lines.is_empty() {
                let _ = writeln!(text, "if ($baton_release = {name}) {{{lines} }}");
            }
        }
        // Falls back to the previous release for a missing asset. Only a view has the link to that
        // release next to it. A visit (baton's own test requests to the site) gets no fallback,
        // because it must notice what the new release is missing. `/dev/null` disables the
        // fallback, since no file exists below it.
        let _ = writeln!(
            text,
            "set $baton_former /dev/null;\n\
             if ($uri ~* \"\\.({ASSET_EXTENSIONS})$\") {{ set $baton_former $baton_site/../{PREVIOUS_VIEW_LINK}; }}\n\
             if ($baton_site !~ \"\\.baton/[^/]+$\") {{ set $baton_former /dev/null; }}\n\
             if ($http_user_agent ~ ^baton-visit) {{ set $baton_former /dev/null; }}\n\
             if (-e $baton_site$baton_prefix$uri) {{ set $baton_former /dev/null; }}\n\
             if (-f $baton_former$baton_prefix$uri) {{ set $baton_site $baton_former; }}\n\
             set $baton_root $baton_site$baton_prefix;"
        );
        if self.kind == SiteKind::Php {
            // nginx looks for a directory's index only with these methods.
            text += "set $baton_index '';\n\
                     if ($request_method !~ ^(GET|HEAD|POST)$) { set $baton_index $request_filename/index.php; }\n\
                     if (-f $baton_index) { rewrite /$ ${uri}index.php; }\n";
        }
        if let Some(uploads) = self.uploads {
            let open =
                Vec::from_iter(releases.clone().map(|(name, rules)| (name, &rules.open[..])));
            text += &super::private_files::directives(self.kind, uploads, &open);
        }
        let closed_paths =
            releases.flat_map(|(name, rules)| rules.closed.iter().map(move |entry| (name, entry)));
        for (position, (name, entry)) in closed_paths.enumerate() {
            if position == 0 {
                // A request for `/about` can also serve `about.html`.
                text += "set $baton_path $baton_release$baton_prefix$uri;\n\
                         if (-f $request_filename.html) { set $baton_path $baton_release$baton_prefix$uri.html; }\n\
                         if (-f $request_filename) { set $baton_path $baton_release$baton_prefix$uri; }\n";
            }
            let _ = writeln!(
                text,
                "if ($baton_path ~* \"^{name}/{}(/|$)\") {{ return 403; }}",
                path_regex(entry)
            );
        }
        text
    }

    fn proxy_directives(&self) -> String {
        // With `set_real_ip_from`, nginx has already replaced the balancer's address with the
        // client's.
        let has_real_ip = self.custom.has_any(&["set_real_ip_from"]);
        let peer = if has_real_ip { "$realip_remote_addr" } else { "$remote_addr" };
        let mut text = String::new();
        if let Some(proxies) = self.proxies {
            let addresses = Vec::from_iter(
                proxies.iter().map(|address| address.to_string().replace('.', "\\.")),
            );
            // A CDN is in front of the balancers, so nginx must pass them to get to its address.
            // They vouch for no other header, and lines here would hide those of the `http` block.
            let has_cdn = self.custom.has_any_in_site(&["set_real_ip_from"])
                && self.custom.has_header(
                    NginxContext::Server,
                    "real_ip_header",
                    "X-Forwarded-For",
                );
            for proxy in proxies.iter().filter(|_| has_cdn) {
                let _ = writeln!(text, "set_real_ip_from {proxy};");
            }
            text += "set $baton_proxy no;\n";
            for address in addresses {
                let _ = writeln!(text, "if ({peer} ~ \"^{address}$\") {{ set $baton_proxy yes; }}");
            }
        }
        text + match has_real_ip {
            true => "if ($remote_addr != $realip_remote_addr) { set $baton_proxy yes; }\n",
            false => "set $baton_forwarded_for $http_x_forwarded_for;\n",
        }
    }
}

/// Returns the regular expression for an entry of `closed` or `open`. Special characters are escaped, so an
/// entry cannot inject nginx syntax.
pub(super) fn path_regex(entry: &str) -> String {
    let (prefix_regex, path) =
        entry.strip_prefix(ANY_DIRECTORY).map_or(("", entry), |rest| ("(?s:.*/)?", rest));
    let escaped = path.bytes().map(|byte| match byte {
        b'*' => "[^/]*".to_owned(),
        b'.' => "\\.".to_owned(),
        b'/' | b'_' | b'-' | b'0'..=b'9' | b'a'..=b'z' | b'A'..=b'Z' => {
            char::from(byte).to_string()
        }
        other => format!("\\x{other:02x}"),
    });
    [prefix_regex.to_owned()].into_iter().chain(escaped).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closed_path_cannot_inject_directives() {
        assert_eq!(
            path_regex("**/a\") { root /; $*.b"),
            r"(?s:.*/)?a\x22\x29\x20\x7b\x20root\x20/\x3b\x20\x24[^/]*\.b"
        );
    }
}
