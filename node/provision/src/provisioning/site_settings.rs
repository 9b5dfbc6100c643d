//! Applies a group's `[site]` table to the nginx of this server. A hop is one of the nginx sites
//! that a request passes on its way to the service.

use std::path::{Path, PathBuf};

use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_base::id::GroupName;
use baton_files::access::FileAccess;
use baton_files::file::replace;
use baton_host::nginx::custom_directives::has_top_level;
use baton_host::nginx::site_settings::{HopSettings, SETTINGS_FILE_PREFIX};
use baton_host::provisioning_records::WrittenSnippets;
use baton_host::site;
use baton_host::snippet_files::{
    self, BALANCER_UPLOAD_LIMIT, SITE_UPLOAD_LIMIT, local_path, read_snippet,
};
use baton_rollout::cluster::document::site::SiteSettings;
use baton_rollout::proxy_chain::NginxHop;

use super::change::{PlanStep, delete, indented, path_error, run_command};
use super::{ProvisionRequest, ProvisioningPlan};

/// Directives of the settings that a block may have only once.
const UNIQUE_DIRECTIVES: [&str; 7] = [
    "client_max_body_size",
    "proxy_read_timeout",
    "proxy_send_timeout",
    "fastcgi_read_timeout",
    "fastcgi_send_timeout",
    "real_ip_header",
    "real_ip_recursive",
];

pub(super) struct SiteSettingsChange {
    group: GroupName,
    hop: NginxHop,
    settings: SiteSettings,
}

pub(super) fn add_to(
    plan: &mut ProvisioningPlan,
    request: &ProvisionRequest,
) -> Result<(), String> {
    let Some((settings, hops)) = &request.site else { return Ok(()) };
    let group = &request.group;
    settings.check()?;
    for &hop in hops {
        let hop_settings = HopSettings { group, hop, settings };
        let files = hop_settings.outdated_files();
        if files.is_empty() {
            continue;
        }
        check_snippet_conflicts(request, hop_settings)?;
        if site::php_socket(group).exists()
            && files.iter().any(|(path, _)| {
                path.ends_with(format!("{SETTINGS_FILE_PREFIX}fastcgi")) && path.exists()
            })
        {
            plan.notes.push(format!(
                "PHP keeps a limit that goes until its next start: {}",
                suggest(Fix::restart(group))
            ));
        }
        let descriptions = files.iter().map(|(path, text)| match text {
            Some(text) => format!("write {}:{}", path.display(), indented(text)),
            None => format!("delete {}", path.display()),
        });
        plan.changes.push(PlanStep::Settings(
            SiteSettingsChange { group: group.clone(), hop, settings: settings.clone() },
            Vec::from_iter(descriptions).join("\n"),
        ));
    }
    Ok(())
}

/// Rejects a setting that one of the user's config snippets would duplicate or override.
fn check_snippet_conflicts(
    request: &ProvisionRequest,
    settings: HopSettings<'_>,
) -> Result<(), String> {
    let (group, setting_directives) = (&request.group, settings.server_directives());
    let (mut snippets, written_snippets) =
        (snippet_files::read_local(group).0, WrittenSnippets::load(group)?);
    if let Some(desired) = &request.snippets {
        snippets.retain(|path, text| !written_snippets.contains(path, &text.0));
        snippets.extend(desired.files.0.clone());
    }
    for (path, text) in
        snippets.iter().filter(|(path, _)| path.ends_with(".conf") || path.ends_with(".location"))
    {
        let file = local_path(group, path).filter(|file| file.starts_with(settings.directory()));
        let mut directives =
            UNIQUE_DIRECTIVES.into_iter().filter(|name| setting_directives.contains(name));
        if let Some((file, directive)) =
            file.zip(directives.find(|name| has_top_level(&text.0, name)))
        {
            return Err(format!(
                "{} sets {directive} already. Remove that line, or leave the group's setting out",
                file.display()
            ));
        }
    }
    Ok(())
}

impl SiteSettingsChange {
    /// Returns the new texts, in an order in which nginx never finds a directive twice.
    fn edits(&self) -> Vec<(PathBuf, Option<String>)> {
        let Self { group, hop, settings } = self;
        let mut edits = HopSettings { group, hop: *hop, settings }.outdated_files();
        let preset = if matches!(self.hop, NginxHop::Files { .. }) {
            SITE_UPLOAD_LIMIT
        } else {
            BALANCER_UPLOAD_LIMIT
        };
        let Some(file) = local_path(&self.group, preset.path) else { return edits };
        match (self.settings.max_upload, read_snippet(&file)) {
            (Some(_), Some(text)) if text == preset.text => edits.insert(0, (file, None)),
            (None, None) if snippet_files::is_overridden(&self.group, &preset) => {
                edits.push((file, Some(preset.text.to_owned())))
            }
            _ => {}
        }
        edits
    }

    pub(super) fn apply(&self) -> Result<(), String> {
        let edits = self.edits();
        let undo_edits =
            Vec::from_iter(edits.iter().rev().map(|(path, _)| (path.clone(), read_snippet(path))));
        let write_all = |files: &[(PathBuf, Option<String>)]| {
            files.iter().try_for_each(|(path, text)| write_or_delete(path, text.as_deref()))
        };
        let result = write_all(&edits).and_then(|()| run_command(&["nginx", "-t", "-q"]).map(drop));
        result.or_else(|reason| {
            write_all(&undo_edits).and(Err(format!("the settings are not kept: {reason}")))
        })
    }
}

fn write_or_delete(path: &Path, text: Option<&str>) -> Result<(), String> {
    let Some(text) = text else { return delete(path) };
    FileAccess::Public
        .ensure_directory(path.with_file_name(""))
        .and_then(|()| replace(path, text))
        .map_err(path_error(path))
}
