//! The files on this server that hold a group's config snippets: directives that an admin adds to
//! baton's nginx and PHP-FPM configuration.
//!
//! A snippet's path says what it configures:
//! - `domain/…`: the nginx balancer that serves the group's domain
//! - `site/…`: the nginx site that serves the group's files
//! - `php.conf`: the group's PHP-FPM

use std::fs::{self, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};

use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;
use baton_base::secret::Secret;
use baton_traffic::site::snippets::{
    ConfigSnippets, SNIPPET_FILES_MAX, SNIPPETS_BYTES_MAX, SnippetTarget,
};

use crate::nginx::site_settings::SETTINGS_FILE_PREFIX;
use crate::nginx::upload_limit;
use crate::provisioning_records::{UnfinishedProvisioning, WrittenSnippets};
use crate::site;

/// A snippet with a single directive, which baton creates for a new site. An admin may change or
/// delete it.
#[derive(Clone, Copy)]
pub struct PresetSnippet {
    /// Path relative to the group's snippets, such as `site/uploads.conf`.
    pub path: &'static str,
    pub directive: &'static str,
    pub text: &'static str,
}

/// Upload size limit on a balancer.
pub const BALANCER_UPLOAD_LIMIT: PresetSnippet = PresetSnippet {
    path: "domain/uploads.conf",
    directive: "client_max_body_size",
    text: upload_limit::BALANCER_SNIPPET,
};

/// Upload size limit of a PHP site.
pub const SITE_UPLOAD_LIMIT: PresetSnippet = PresetSnippet {
    path: "site/uploads.conf",
    text: upload_limit::SITE_SNIPPET,
    ..BALANCER_UPLOAD_LIMIT
};

/// Turns off keepalive for the connections from an external balancer.
pub const NO_KEEPALIVE: PresetSnippet = PresetSnippet {
    path: "domain/connections.conf",
    directive: "keepalive_timeout",
    text: "# A reload of nginx closes idle connections, and a request that the outer balancer sends just then fails. So none stays open.\nkeepalive_timeout 0;\n",
};

impl PresetSnippet {
    /// Returns the file beside this preset that baton generates from the group's settings. If that
    /// file has the preset's directive, it replaces the preset.
    pub fn settings_file(&self, group: &GroupName) -> Option<PathBuf> {
        Some(local_path(group, self.path)?.with_file_name(format!("{SETTINGS_FILE_PREFIX}conf")))
    }
}

pub const PRESETS: [PresetSnippet; 3] = [BALANCER_UPLOAD_LIMIT, SITE_UPLOAD_LIMIT, NO_KEEPALIVE];

/// Whether a file is an unchanged preset.
pub fn is_preset(path: &str, text: &str) -> bool {
    PRESETS.iter().any(|preset| preset.path == path && preset.text == text)
}

/// Returns the directory of the snippets for the nginx balancer in front of a group.
pub fn balancer_snippets_directory(group: &GroupName) -> PathBuf {
    format!("/etc/nginx/baton-domain/{group}").into()
}

/// Returns the snippet file for the group's PHP-FPM.
pub fn php_snippet_file(group: &GroupName) -> PathBuf {
    format!("/etc/php/baton-{group}+own.conf").into()
}

/// Returns where a snippet such as `site/deny.conf` is stored on this server.
pub fn local_path(group: &GroupName, path: &str) -> Option<PathBuf> {
    Some(match SnippetTarget::parse_path(path)? {
        (SnippetTarget::Domain, name) => balancer_snippets_directory(group).join(name),
        (SnippetTarget::Site, name) => site::snippets_directory(group).join(name),
        (SnippetTarget::Php, _) => php_snippet_file(group),
    })
}

/// Reads a snippet file. An oversized file is truncated to one byte above the limit, so it is still
/// recognized as too long. Does blocking I/O.
pub fn read_snippet(path: &Path) -> Option<String> {
    let (file, mut bytes) = (path.is_file().then(|| File::open(path))?.ok()?, Vec::new());
    file.take(SNIPPETS_BYTES_MAX as u64 + 1).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// Returns the paths of the snippets whose content on this server is missing or different. Does
/// blocking I/O.
pub fn differing_paths(group: &GroupName, snippets: &ConfigSnippets) -> Vec<PathBuf> {
    let path_if_different = |(path, text): (&String, &Secret)| {
        local_path(group, path).filter(|file| read_snippet(file).as_ref() != Some(&text.0))
    };
    snippets.0.iter().filter_map(path_if_different).collect()
}

/// Whether nginx is running with these snippets. Until provisioning has finished, nginx may not
/// have loaded them, and they may still be reverted. Does blocking I/O.
pub fn are_active(group: &GroupName, snippets: &ConfigSnippets) -> bool {
    snippets.0.is_empty()
        || (differing_paths(group, snippets).is_empty()
            && !UnfinishedProvisioning::path(group).exists())
}

/// Returns the paths of the snippet files that baton has written, but that are not among the given
/// snippets. Does blocking I/O.
pub fn obsolete_paths(group: &GroupName, snippets: &ConfigSnippets) -> Vec<PathBuf> {
    // An unreadable record is reported by the provisioning plan.
    let written = WrittenSnippets::load(group).unwrap_or_default();
    let obsolete_snippets = read_local(group)
        .0
        .into_iter()
        .filter(|(path, text)| !snippets.0.contains_key(path) && written.contains(path, &text.0));
    obsolete_snippets.filter_map(|(path, _)| local_path(group, &path)).collect()
}

/// Reads this server's snippets, except for unchanged presets. Does blocking I/O.
pub fn read_local(group: &GroupName) -> ConfigSnippets {
    let list = |directory: &Path| {
        let entries = fs::read_dir(directory).into_iter().flatten().flatten();
        entries.take(2 * SNIPPET_FILES_MAX).map(|entry| entry.path()).collect()
    };
    collect(group, list, read_snippet)
}

/// Like [`read_local`], with the functions that list a directory and read a file.
pub fn collect(
    group: &GroupName,
    list: impl Fn(&Path) -> Vec<PathBuf>,
    read: impl Fn(&Path) -> Option<String>,
) -> ConfigSnippets {
    let mut paths = vec!["php.conf".to_owned()];
    for (path_prefix, directory) in
        [("domain", balancer_snippets_directory(group)), ("site", site::snippets_directory(group))]
    {
        let files = list(&directory);
        let names = files.iter().filter_map(|file| file.file_name());
        paths.extend(names.map(|name| format!("{path_prefix}/{}", name.to_string_lossy())));
    }
    // Files generated from the group's settings are not snippets.
    paths.retain(|path| !path.contains(&format!("/{SETTINGS_FILE_PREFIX}")));
    let custom_snippets = paths.into_iter().filter_map(|path| {
        let text = read(&local_path(group, &path)?)?;
        (!is_preset(&path, &text)).then_some((path, Secret(text)))
    });
    ConfigSnippets(custom_snippets.collect_map())
}
