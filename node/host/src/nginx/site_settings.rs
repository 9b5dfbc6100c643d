//! Generates the files that apply a group's `[site]` settings to each nginx that a request passes
//! through.
//!
//! The files are stored among the admin's config snippets, so they override baton's defaults. Only
//! a command run as root writes them.

use std::path::PathBuf;

use baton_base::id::GroupName;
use baton_rollout::cluster::document::site::SiteSettings;

use crate::site::{self, SiteKind};
use crate::snippet_files::{balancer_snippets_directory, read_snippet};

pub const SETTINGS_FILE_PREFIX: &str = "baton-settings.";

const FILE_HEADER: &str = "# baton writes this file from the group's settings: baton group show\n";

/// Directives that make nginx take the client's address from a trusted proxy.
const REAL_IP_DIRECTIVES: &str = "real_ip_header X-Forwarded-For;\nreal_ip_recursive on;\n";

/// The position of an nginx on a request's path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum NginxHop {
    /// A balancer that serves the group's domains.
    Domain,
    /// A server's local nginx, behind an external balancer.
    Behind,
    /// The site that serves the files.
    Site {
        kind: SiteKind,
        /// Whether no nginx managed by baton is in front of the site.
        is_first: bool,
    },
}

impl NginxHop {
    /// Returns the directory of this hop's config snippets.
    pub fn directory(self, group: &GroupName) -> PathBuf {
        if matches!(self, Self::Site { .. }) {
            site::snippets_directory(group)
        } else {
            balancer_snippets_directory(group)
        }
    }

    /// Returns the directives for the `server` block.
    pub fn server_directives(
        self,
        SiteSettings { request_timeout, max_upload, cdn, .. }: &SiteSettings,
    ) -> String {
        let module = if matches!(self, Self::Site { .. }) { "fastcgi" } else { "proxy" };
        let mut text = String::from_iter(
            max_upload.map(|size| format!("client_max_body_size {}k;\n", size.kibibytes)),
        );
        text.extend(request_timeout.map(|time| {
            format!("{module}_read_timeout {0}s;\n{module}_send_timeout {0}s;\n", time.0.as_secs())
        }));
        // Only the first nginx on the request's path gets its connections from the CDN.
        if !cdn.is_empty() && !matches!(self, Self::Site { is_first: false, .. }) {
            text.extend(cdn.iter().map(|network| format!("set_real_ip_from {network};\n")));
            text.extend((self != Self::Behind).then_some(REAL_IP_DIRECTIVES));
        }
        text
    }

    fn php_directives(self, settings: &SiteSettings) -> String {
        let size_limits = settings
            .max_upload
            .map(|size| format!("upload_max_filesize={0}K\\npost_max_size={0}K", size.kibibytes));
        let time_limit =
            settings.request_timeout.map(|time| format!("max_execution_time={}", time.0.as_secs()));
        let values = Vec::from_iter(size_limits.into_iter().chain(time_limit)).join("\\n");
        let is_needed =
            matches!(self, Self::Site { kind: SiteKind::Php, .. }) && !values.is_empty();
        String::from_iter(is_needed.then(|| format!("fastcgi_param PHP_VALUE \"{values}\";\n")))
    }

    /// Returns the files that are out of date on this server, each with its desired content. `None`
    /// means that the file must be removed. Does blocking I/O.
    pub fn outdated_files(
        self,
        group: &GroupName,
        settings: &SiteSettings,
    ) -> Vec<(PathBuf, Option<String>)> {
        let files = [
            ("conf", self.server_directives(settings)),
            ("fastcgi", self.php_directives(settings)),
        ]
        .map(|(extension, lines)| {
            (
                self.directory(group).join(format!("{SETTINGS_FILE_PREFIX}{extension}")),
                (!lines.is_empty()).then(|| format!("{FILE_HEADER}{lines}")),
            )
        });
        files.into_iter().filter(|(path, text)| read_snippet(path) != *text).collect()
    }

    /// Returns the hops on a server that `serves` a group of this `kind`, `balances` it, or both.
    pub fn for_server(
        kind: Option<baton_rollout::cluster::settings::definition::GroupKind>,
        (has_domains, is_behind_external_balancer): (bool, bool),
        (serves, balances): (bool, bool),
    ) -> Vec<Self> {
        let site = kind
            .filter(|_| serves)
            .and_then(|kind| kind.name().parse().ok())
            .map(|kind| Self::Site { kind, is_first: !has_domains });
        [
            (balances && has_domains).then_some(Self::Domain),
            (serves && is_behind_external_balancer).then_some(Self::Behind),
            site,
        ]
        .into_iter()
        .flatten()
        .collect()
    }
}
