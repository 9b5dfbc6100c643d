//! Applies a group's `[site]` table to the nginx of this server. A hop is one of the nginx sites
//! that a request passes on its way to the service.

use std::path::{Path, PathBuf};

use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_base::id::GroupName;
use baton_document::site::SiteSettings;
use baton_files::access::FileAccess;
use baton_files::file::replace;
use baton_host::nginx::custom_directives::has_top_level;
use baton_host::nginx::site_settings::{HopSettings, SETTINGS_FILE_PREFIX};
use baton_host::provisioning_records::WrittenSnippets;
use baton_host::site;
use baton_host::snippet_files::{
    self, BALANCER_UPLOAD_LIMIT, PresetSnippet, SITE_UPLOAD_LIMIT, local_path, read_snippet,
};
use baton_operations::proxy_chain::NginxHop;

use super::change::{PlanStep, delete, indented, path_error, test_nginx};
use super::local_machine::LocalMachine;
use super::machine::Machine;
use super::snippets::is_overridden_by_settings;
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
    /// Whether an interrupted command has removed the upload limit, and not yet restored the preset.
    is_preset_pending: bool,
}

pub(super) fn add_to(
    plan: &mut ProvisioningPlan<'_>,
    request: &ProvisionRequest,
) -> Result<(), String> {
    let Some((settings, hops)) = &request.site else { return Ok(()) };
    let (group, machine) = (&request.group, plan.machine);
    settings.check()?;
    for &hop in hops {
        let hop_settings = HopSettings { group, hop, settings };
        let is_preset_pending = local_path(group, upload_preset(hop).path)
            .is_some_and(|file| plan.pending_files.contains(&file));
        let change = SiteSettingsChange {
            group: group.clone(),
            hop,
            settings: settings.clone(),
            is_preset_pending,
        };
        let mut files = outdated_files(machine, hop_settings);
        files.extend(change.restored_preset(machine).filter(|_| is_preset_pending));
        if files.is_empty() {
            continue;
        }
        check_snippet_conflicts(machine, request, hop_settings)?;
        if machine.exists(&site::php_socket(group))
            && files.iter().any(|(path, _)| {
                path.ends_with(format!("{SETTINGS_FILE_PREFIX}fastcgi")) && machine.exists(path)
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
        plan.changes.push(PlanStep::Settings(change, Vec::from_iter(descriptions).join("\n")));
    }
    Ok(())
}

fn upload_preset(hop: NginxHop) -> PresetSnippet {
    if matches!(hop, NginxHop::Files { .. }) { SITE_UPLOAD_LIMIT } else { BALANCER_UPLOAD_LIMIT }
}

fn outdated_files(
    machine: &dyn Machine,
    settings: HopSettings<'_>,
) -> Vec<(PathBuf, Option<String>)> {
    settings.files().into_iter().filter(|(path, text)| machine.text(path) != *text).collect()
}

/// Rejects a setting that one of the user's config snippets would duplicate or override.
fn check_snippet_conflicts(
    machine: &dyn Machine,
    request: &ProvisionRequest,
    settings: HopSettings<'_>,
) -> Result<(), String> {
    let (group, setting_directives) = (&request.group, settings.server_directives());
    let mut snippets =
        snippet_files::collect(group, |it| machine.list(it), |it| machine.text(it)).0;
    let written_snippets: WrittenSnippets =
        machine.json(&WrittenSnippets::path(group))?.unwrap_or_default();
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
    pub(super) fn edits(&self, machine: &dyn Machine) -> Vec<(PathBuf, Option<String>)> {
        let Self { group, hop, settings, .. } = self;
        let mut edits = outdated_files(machine, HopSettings { group, hop: *hop, settings });
        let preset = upload_preset(*hop);
        if let Some(file) = local_path(group, preset.path).filter(|_| settings.max_upload.is_some())
            && machine.text(&file).is_some_and(|text| text == preset.text)
        {
            edits.insert(0, (file, None));
        }
        edits.extend(self.restored_preset(machine));
        edits
    }

    /// Returns the preset of the upload limit, if it takes the place of a setting that goes.
    pub(super) fn restored_preset(
        &self,
        machine: &dyn Machine,
    ) -> Option<(PathBuf, Option<String>)> {
        let preset = upload_preset(self.hop);
        let file = local_path(&self.group, preset.path).filter(|file| !machine.exists(file))?;
        let was_displaced =
            self.is_preset_pending || is_overridden_by_settings(machine, &self.group, &preset);
        (self.settings.max_upload.is_none() && was_displaced)
            .then(|| (file, Some(preset.text.to_owned())))
    }

    pub(super) fn apply(&self) -> Result<(), String> {
        let edits = self.edits(&LocalMachine);
        let undo_edits =
            Vec::from_iter(edits.iter().rev().map(|(path, _)| (path.clone(), read_snippet(path))));
        let write_all = |files: &[(PathBuf, Option<String>)]| {
            files.iter().try_for_each(|(path, text)| write_or_delete(path, text.as_deref()))
        };
        let result = write_all(&edits).and_then(|()| test_nginx());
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
