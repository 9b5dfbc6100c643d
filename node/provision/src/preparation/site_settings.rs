//! Change that gives an nginx of this server the table `[site]` of a group.

use std::path::{Path, PathBuf};

use baton_base::id::GroupName;
use baton_files::access::Access;
use baton_files::file::replace;
use baton_host::line_files::{self, DOMAIN_UPLOADS, SITE_UPLOADS, place, text_at};
use baton_host::nginx::own_lines::sets;
use baton_host::nginx::site_settings::{Hop, STEM};
use baton_host::preparation_records::Written;
use baton_host::site;
use baton_rollout::cluster::document::site::SiteSettings;

use super::change::{Change, at, delete, indented, output};
use super::{Plan, Request};

/// Directives of the settings that a block may have only once.
const SINGLE: [&str; 7] = [
    "client_max_body_size",
    "proxy_read_timeout",
    "proxy_send_timeout",
    "fastcgi_read_timeout",
    "fastcgi_send_timeout",
    "real_ip_header",
    "real_ip_recursive",
];

pub(super) struct SettingsChange {
    group: GroupName,
    hop: Hop,
    settings: SiteSettings,
}

pub(super) fn add_to(plan: &mut Plan, request: &Request) -> Result<(), String> {
    let Some((settings, hops)) = &request.site else { return Ok(()) };
    let group = &request.group;
    settings.check()?;
    for &hop in hops {
        let files = hop.differing(group, settings);
        if files.is_empty() {
            continue;
        }
        check_own_lines(request, hop, settings)?;
        if site::php_socket(group).exists()
            && files
                .iter()
                .any(|(path, _)| path.ends_with(format!("{STEM}fastcgi")) && path.exists())
        {
            plan.notes.push(format!(
                "PHP keeps a limit that goes until its next start: baton restart -g {group}"
            ));
        }
        let words = files.iter().map(|(path, text)| match text {
            Some(text) => format!("write {}:{}", path.display(), indented(text)),
            None => format!("delete {}", path.display()),
        });
        plan.changes.push(Change::Settings(
            SettingsChange { group: group.clone(), hop, settings: settings.clone() },
            Vec::from_iter(words).join("\n"),
        ));
    }
    Ok(())
}

/// Refuses a setting that a person's line would double or override.
fn check_own_lines(request: &Request, hop: Hop, settings: &SiteSettings) -> Result<(), String> {
    let (group, lines) = (&request.group, hop.lines(settings));
    let (mut own, written) = (line_files::here(group).0, Written::load(group)?);
    if let Some(wanted) = &request.lines {
        own.retain(|path, text| !written.has(path, &text.0));
        own.extend(wanted.files.0.clone());
    }
    for (path, text) in
        own.iter().filter(|(path, _)| path.ends_with(".conf") || path.ends_with(".location"))
    {
        let file = place(group, path).filter(|file| file.starts_with(hop.directory(group)));
        let mut directives = SINGLE.into_iter().filter(|name| lines.contains(name));
        if let Some((file, directive)) = file.zip(directives.find(|name| sets(&text.0, name))) {
            return Err(format!(
                "{} sets {directive} already. Remove that line, or leave the group's setting out",
                file.display()
            ));
        }
    }
    Ok(())
}

impl SettingsChange {
    /// Returns the new texts, in an order in which nginx never finds a directive twice.
    fn edits(&self) -> Vec<(PathBuf, Option<String>)> {
        let mut edits = self.hop.differing(&self.group, &self.settings);
        let preset =
            if matches!(self.hop, Hop::Site { .. }) { SITE_UPLOADS } else { DOMAIN_UPLOADS };
        let Some(file) = place(&self.group, preset.path) else { return edits };
        match (self.settings.max_upload, text_at(&file)) {
            (Some(_), Some(text)) if text == preset.text => edits.insert(0, (file, None)),
            (None, None) if line_files::is_displaced(&self.group, &preset) => {
                edits.push((file, Some(preset.text.to_owned())))
            }
            _ => {}
        }
        edits
    }

    pub(super) fn make(&self) -> Result<(), String> {
        let edits = self.edits();
        let before =
            Vec::from_iter(edits.iter().rev().map(|(path, _)| (path.clone(), text_at(path))));
        let put_all = |all: &[(PathBuf, Option<String>)]| {
            all.iter().try_for_each(|(path, text)| put(path, text.as_deref()))
        };
        let tested = put_all(&edits).and_then(|()| output(&["nginx", "-t", "-q"]).map(drop));
        tested.or_else(|why| put_all(&before).and(Err(format!("the settings are not kept: {why}"))))
    }
}

fn put(path: &Path, text: Option<&str>) -> Result<(), String> {
    let Some(text) = text else { return delete(path) };
    Access::Public
        .directory(path.with_file_name(""))
        .and_then(|()| replace(path, text))
        .map_err(at(path))
}
