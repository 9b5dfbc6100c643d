//! Files with a person's own lines for nginx and PHP, as this server has them.

use std::fs::{self, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};

use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;
use baton_rollout::cluster::settings::keys::Secret;
use baton_rollout::cluster::settings::snippets::{
    ConfigSnippets, SNIPPET_FILES_MAX, SNIPPETS_BYTES_MAX, SnippetTarget,
};

use crate::nginx::site_settings::STEM;
use crate::preparation_records::{Unfinished, Written};
use crate::site;

/// File with one directive, which baton puts among the own lines of a new site. A person may change or delete it.
#[derive(Clone, Copy)]
pub struct Preset {
    /// Path among the lines.
    pub path: &'static str,
    /// Directive that it sets.
    pub directive: &'static str,
    /// Whole text.
    pub text: &'static str,
}

/// Limit for uploads on a balancer.
pub const DOMAIN_UPLOADS: Preset = Preset {
    path: "domain/uploads.conf",
    directive: "client_max_body_size",
    text: "# Files *.conf in this directory are for the block server, and *.location for its location.\nclient_max_body_size 100m;\n",
};

/// Limit for uploads of a PHP site.
pub const SITE_UPLOADS: Preset =
    Preset { path: "site/uploads.conf", text: "client_max_body_size 100m;\n", ..DOMAIN_UPLOADS };

/// Connections of an outer balancer.
pub const CONNECTIONS: Preset = Preset {
    path: "domain/connections.conf",
    directive: "keepalive_timeout",
    text: "# A reload of nginx closes idle connections, and a request that the outer balancer sends just then fails. So none stays open.\nkeepalive_timeout 0;\n",
};

/// All presets.
pub const PRESETS: [Preset; 3] = [DOMAIN_UPLOADS, SITE_UPLOADS, CONNECTIONS];

/// Whether a file is an unchanged preset.
pub fn is_preset(path: &str, text: &str) -> bool {
    PRESETS.iter().any(|preset| preset.path == path && preset.text == text)
}

/// Whether a setting of the group has taken the place of a preset. Blocks.
pub fn is_displaced(group: &GroupName, preset: &Preset) -> bool {
    let text = place(group, preset.path)
        .and_then(|file| text_at(&file.with_file_name(format!("{STEM}conf"))));
    text.is_some_and(|text| text.contains(preset.directive))
}

/// Returns the directory of the lines for nginx in front of a group.
pub fn domain_directory(group: &GroupName) -> PathBuf {
    format!("/etc/nginx/baton-domain/{group}").into()
}

/// Returns the file with the lines for the group's PHP-FPM.
pub fn php_file(group: &GroupName) -> PathBuf {
    format!("/etc/php/baton-{group}+own.conf").into()
}

/// Returns the place of a file such as `site/deny.conf`.
pub fn place(group: &GroupName, path: &str) -> Option<PathBuf> {
    Some(match SnippetTarget::parse_path(path)? {
        (SnippetTarget::Domain, name) => domain_directory(group).join(name),
        (SnippetTarget::Site, name) => site::own_lines(group).join(name),
        (SnippetTarget::Php, _) => php_file(group),
    })
}

/// Returns the text at a place. Of one that is too long for lines, this is a beginning that is too long as well. Blocks.
pub fn text_at(place: &Path) -> Option<String> {
    let (file, mut bytes) = (place.is_file().then(|| File::open(place))?.ok()?, Vec::new());
    file.take(SNIPPETS_BYTES_MAX as u64 + 1).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// Returns the places at which this server has something else than these lines. Blocks.
pub fn differing(group: &GroupName, lines: &ConfigSnippets) -> Vec<PathBuf> {
    let differs = |(path, text): (&String, &Secret)| {
        place(group, path).filter(|place| text_at(place).as_ref() != Some(&text.0))
    };
    lines.0.iter().filter_map(differs).collect()
}

/// Whether nginx has these lines. Until a preparation has ended, it may not have read them, and they may be taken back. Blocks.
pub fn are_in_force(group: &GroupName, lines: &ConfigSnippets) -> bool {
    lines.0.is_empty() || (differing(group, lines).is_empty() && !Unfinished::path(group).exists())
}

/// Returns the places of the files that baton has written, and that these lines no longer have. Blocks.
pub fn withdrawn(group: &GroupName, lines: &ConfigSnippets) -> Vec<PathBuf> {
    // A plan names a record that cannot be read.
    let written = Written::load(group).unwrap_or_default();
    let old = here(group)
        .0
        .into_iter()
        .filter(|(path, text)| !lines.0.contains_key(path) && written.has(path, &text.0));
    old.filter_map(|(path, _)| place(group, &path)).collect()
}

/// Returns the lines of this server, without unchanged presets. Blocks.
pub fn here(group: &GroupName) -> ConfigSnippets {
    let mut paths = vec!["php.conf".to_owned()];
    for (part, directory) in [("domain", domain_directory(group)), ("site", site::own_lines(group))]
    {
        let entries =
            fs::read_dir(directory).into_iter().flatten().flatten().take(2 * SNIPPET_FILES_MAX);
        paths
            .extend(entries.map(|entry| format!("{part}/{}", entry.file_name().to_string_lossy())));
    }
    paths.retain(|path| !path.contains(&format!("/{STEM}")));
    let own = paths.into_iter().filter_map(|path| {
        let text = text_at(&place(group, &path)?)?;
        (!is_preset(&path, &text)).then_some((path, Secret(text)))
    });
    ConfigSnippets(own.collect_map())
}
