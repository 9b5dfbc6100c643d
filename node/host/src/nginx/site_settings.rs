//! Generates the files that apply a group's `[site]` settings to each nginx that a request passes
//! through.
//!
//! The files are stored among the admin's config snippets, so they override baton's defaults. Only
//! a command run as root writes them.

use std::path::PathBuf;

use baton_base::id::GroupName;
use baton_document::kind::GroupKind;
use baton_document::site::SiteSettings;
use baton_operations::proxy_chain::NginxHop;

use crate::site;
use crate::snippet_files::{balancer_snippets_directory, read_snippet};

pub const SETTINGS_FILE_PREFIX: &str = "baton-settings.";

const FILE_HEADER: &str = "# baton writes this file from the group's settings: baton group show\n";

/// Directives that make nginx take the client's address from a trusted proxy.
const REAL_IP_DIRECTIVES: &str = "real_ip_header X-Forwarded-For;\nreal_ip_recursive on;\n";

/// A group's settings, as they apply to one of its sites.
#[derive(Clone, Copy)]
pub struct HopSettings<'a> {
    pub group: &'a GroupName,
    pub hop: NginxHop,
    pub settings: &'a SiteSettings,
}

impl HopSettings<'_> {
    /// Returns the directory of the site's config snippets.
    pub fn directory(self) -> PathBuf {
        match self.hop {
            NginxHop::Files { .. } => site::snippets_directory(self.group),
            NginxHop::Balancer | NginxHop::Server => balancer_snippets_directory(self.group),
        }
    }

    /// Returns the directives for the `server` block.
    pub fn server_directives(self) -> String {
        let SiteSettings { request_timeout, max_upload, cdn, .. } = self.settings;
        let module = if matches!(self.hop, NginxHop::Files { .. }) { "fastcgi" } else { "proxy" };
        let mut text = String::from_iter(
            max_upload.map(|size| format!("client_max_body_size {}k;\n", size.kibibytes)),
        );
        text.extend(request_timeout.map(|time| {
            format!("{module}_read_timeout {0}s;\n{module}_send_timeout {0}s;\n", time.0.as_secs())
        }));
        if !cdn.is_empty() && self.hop.trusts_cdn() {
            text.extend(cdn.iter().map(|network| format!("set_real_ip_from {network};\n")));
            // The site behind an external balancer has these directives already.
            text.extend((self.hop != NginxHop::Server).then_some(REAL_IP_DIRECTIVES));
        }
        text
    }

    fn php_directives(self) -> String {
        let SiteSettings { request_timeout, max_upload, .. } = self.settings;
        let size_limits = max_upload
            .map(|size| format!("upload_max_filesize={0}K\\npost_max_size={0}K", size.kibibytes));
        let time_limit =
            request_timeout.map(|time| format!("max_execution_time={}", time.0.as_secs()));
        let values = Vec::from_iter(size_limits.into_iter().chain(time_limit)).join("\\n");
        let is_needed =
            matches!(self.hop, NginxHop::Files { kind: GroupKind::Php, .. }) && !values.is_empty();
        String::from_iter(is_needed.then(|| format!("fastcgi_param PHP_VALUE \"{values}\";\n")))
    }

    /// Returns each file with its content. `None` means that the file must not exist.
    pub fn files(self) -> [(PathBuf, Option<String>); 2] {
        [("conf", self.server_directives()), ("fastcgi", self.php_directives())].map(
            |(extension, lines)| {
                (
                    self.directory().join(format!("{SETTINGS_FILE_PREFIX}{extension}")),
                    (!lines.is_empty()).then(|| format!("{FILE_HEADER}{lines}")),
                )
            },
        )
    }

    /// Returns those of the files that differ on this server. Does blocking I/O.
    pub fn outdated_files(self) -> Vec<(PathBuf, Option<String>)> {
        self.files().into_iter().filter(|(path, text)| read_snippet(path) != *text).collect()
    }
}
