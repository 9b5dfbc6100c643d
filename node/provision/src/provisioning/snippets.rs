//! Installs a group's config snippets, which are the user's custom files for nginx and PHP-FPM. All
//! files change together, and are kept only if nginx and PHP-FPM accept them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;
use baton_files::access::FileAccess;
use baton_files::file::replace_private;
use baton_host::provisioning_records::{WrittenSnippets, hash, store};
use baton_host::site;
use baton_host::snippet_files::{self, PRESETS, PresetSnippet, is_preset, local_path};
use baton_traffic::site::snippets::{ConfigSnippets, SNIPPETS_BYTES_MAX, SnippetTarget};
use serde::{Deserialize, Serialize};

use super::change::{
    FileOwnership, NewFile, delete, indented, path_error, run_command, test_nginx,
};
use super::local_machine::LocalMachine;
use super::machine::{EntryKind, Machine};

/// Directory with the files that baton has removed, or replaced after the admin had changed them.
pub(super) const BACKUPS: &str = "/var/backups/baton";

/// Config snippets that one server should have.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DesiredSnippets {
    /// Hash of all snippets of the group.
    pub hash: String,
    /// Snippet targets that this server reads. Files for other targets are left alone.
    #[serde(rename = "parts")]
    pub targets: BTreeSet<SnippetTarget>,
    /// Files for these targets.
    pub files: ConfigSnippets,
}

/// The writes of a [`SnippetsChange`], in their order.
pub(super) struct SnippetWrites {
    /// Files to back up, with their texts.
    pub(super) backups: Vec<(PathBuf, String)>,
    pub(super) record: WrittenSnippets,
    pub(super) edits: Vec<FileEdit>,
}

pub(super) struct FileEdit {
    /// Path among the group's snippets. Empty for the pool file.
    path: String,
    /// Path on this server.
    pub(super) file: PathBuf,
    before: Option<String>,
    pub(super) after: Option<String>,
}

impl FileEdit {
    fn is_for_domain(&self) -> bool {
        matches!(SnippetTarget::parse_path(&self.path), Some((SnippetTarget::Domain, _)))
    }
}

pub(super) struct SnippetsChange {
    pub(super) group: GroupName,
    pub(super) desired: DesiredSnippets,
    /// User of the group's PHP-FPM, if an admin has named one.
    pub(super) php_user: Option<String>,
}

impl SnippetsChange {
    fn edits(&self, machine: &dyn Machine, written: &WrittenSnippets) -> Vec<FileEdit> {
        let DesiredSnippets { files, targets: parts, .. } = &self.desired;
        let paths = files
            .0
            .keys()
            .chain(written.files.keys())
            .map(String::as_str)
            .chain(PRESETS.map(|preset| preset.path));
        let edits = paths.collect_set().into_iter().filter_map(|path| {
            let local_file = local_path(&self.group, path).filter(|_| {
                SnippetTarget::parse_path(path).is_some_and(|(target, _)| parts.contains(&target))
            })?;
            let before = machine.text(&local_file);
            let preset = PRESETS.iter().find(|preset| {
                preset.path == path
                    && !is_overridden(preset, files)
                    && !is_overridden_by_settings(machine, &self.group, preset)
            });
            let after = match (files.0.get(path), &before) {
                (Some(text), _) => Some(text.0.clone()),
                (None, Some(existing))
                    if !written.contains(path, existing)
                        || (preset.is_some() && is_preset(path, existing)) =>
                {
                    return None;
                }
                (None, _) => preset
                    .filter(|_| written.replaced_presets.contains(path))
                    .map(|preset| preset.text.to_owned()),
            };
            (before != after).then(|| FileEdit {
                path: path.to_owned(),
                file: local_file,
                before,
                after,
            })
        });
        edits.collect()
    }

    fn pool_edit(&self, machine: &dyn Machine) -> Option<FileEdit> {
        let has_php = self.desired.targets.contains(&SnippetTarget::Php);
        let local_file = has_php.then(|| site::pool_file(&self.group))?;
        let before = machine.text(&local_file)?;
        let after =
            pool_with_include(&self.group, &before, self.desired.files.0.contains_key("php.conf"));
        (before != after).then(|| FileEdit {
            path: String::new(),
            file: local_file,
            before: Some(before),
            after: Some(after),
        })
    }

    /// Returns a description of each difference, and whether any of them concerns a snippet file.
    pub(super) fn differences(&self, machine: &dyn Machine) -> Result<(Vec<String>, bool), String> {
        let written = machine.json(&WrittenSnippets::path(&self.group))?.unwrap_or_default();
        let edits = self.edits(machine, &written);
        // Such a file could not be restored as it was.
        let is_unsupported = |edit: &&FileEdit| {
            machine.entry(&edit.file) == Some(EntryKind::Symlink)
                || edit.before.as_ref().is_some_and(|text| {
                    text.len() > SNIPPETS_BYTES_MAX || text.contains(char::REPLACEMENT_CHARACTER)
                })
        };
        if let Some(unsupported) = edits.iter().find(is_unsupported) {
            return Err(format!(
                "{} is a link, or no short text in UTF-8, and baton replaces no such file. Move it away",
                unsupported.file.display()
            ));
        }
        let descriptions =
            edits.iter().map(|FileEdit { path, file: local_file, before, after }| {
                let is_modified = before.as_ref().is_some_and(|text| !written.contains(path, text));
                let backup = if is_modified {
                    format!(", and keep the present one in {BACKUPS}/{}", self.group)
                } else {
                    String::new()
                };
                match after {
                    Some(text) => {
                        format!(
                            "write {}{backup}{}",
                            local_file.display(),
                            display_text(path, text)
                        )
                    }
                    None if before.as_ref().is_some_and(|text| is_preset(path, text)) => {
                        format!("delete {}", local_file.display())
                    }
                    None => format!("move {} to {BACKUPS}/{}", local_file.display(), self.group),
                }
            });
        let pool = self
            .pool_edit(machine)
            .map(|edit| format!("update the lines `include` in {}", edit.file.display()));
        Ok((descriptions.chain(pool).collect(), !edits.is_empty()))
    }

    /// Whether PHP needs a restart for this change.
    pub(super) fn changes_php(&self, machine: &dyn Machine) -> bool {
        self.desired.targets.contains(&SnippetTarget::Php)
            && machine.exists(&site::php_socket(&self.group))
            && machine.text(&snippet_files::php_snippet_file(&self.group)).as_ref()
                != self.desired.files.0.get("php.conf").map(|text| &text.0)
    }

    /// Returns what to write, in order.
    pub(super) fn writes(&self, machine: &dyn Machine) -> Result<SnippetWrites, String> {
        let mut written = machine.json(&WrittenSnippets::path(&self.group))?.unwrap_or_default();
        let (mut edits, mut backups) = (self.edits(machine, &written), Vec::new());
        for FileEdit { path, file: local_file, before, after } in &edits {
            match before {
                Some(text) if is_preset(path, text) => {
                    _ = written.replaced_presets.insert(path.clone())
                }
                Some(text) if !written.contains(path, text) || after.is_none() => {
                    backups.push((local_file.clone(), text.clone()))
                }
                _ => {}
            }
            let own_old_text = before.iter().filter(|text| written.contains(path, text));
            let hashes = own_old_text.chain(after).map(|text| hash(text)).collect_set();
            written.files.insert(path.clone(), hashes);
        }
        // A file that existed before it became a snippet of the group is later removed with the
        // snippets. It may be the admin's only copy, so back it up.
        for (path, text) in &self.desired.files.0 {
            if let Some(local_file) =
                local_path(&self.group, path).filter(|_| !written.contains(path, &text.0))
            {
                backups.push((local_file, text.0.clone()));
            }
            written.files.entry(path.clone()).or_default().insert(hash(&text.0));
        }
        edits.extend(self.pool_edit(machine));
        // The daemon may reload nginx at any time, so a file that closes a path is deleted only
        // after its replacement exists.
        edits.sort_by_key(|edit| {
            (edit.is_for_domain(), edit.after.is_none(), is_configuration(&edit.path))
        });
        Ok(SnippetWrites { backups, record: written, edits })
    }

    pub(super) fn apply(&self) -> Result<(), String> {
        let SnippetWrites { backups, record, edits } = self.writes(&LocalMachine)?;
        backups.iter().try_for_each(|(file, text)| self.back_up(file, text))?;
        store(&WrittenSnippets::path(&self.group), &record)?;
        let old_ownerships = Vec::from_iter(edits.iter().map(|edit| {
            edit.file.metadata().ok().map(|metadata| FileOwnership::from_metadata(&metadata))
        }));
        let result = edits
            .chunk_by(|a, b| a.is_for_domain() == b.is_for_domain())
            .enumerate()
            .try_for_each(|(batch_index, batch)| {
                // The daemon adapts one site at a time, and only if nginx accepts the other one.
                // The final test covers both.
                if batch_index > 0 {
                    let _ = self.test_config();
                }
                batch
                    .iter()
                    .try_for_each(|edit| self.write_or_delete(edit, edit.after.as_deref(), None))
            });
        let result = result.and_then(|()| self.test_config());
        result.or_else(|reason| {
            edits.iter().zip(old_ownerships).rev().try_for_each(|(edit, ownership)| {
                self.write_or_delete(edit, edit.before.as_deref(), ownership)
            })?;
            Err(format!("the lines are not kept: {reason}"))
        })
    }

    fn back_up(&self, local_file: &Path, text: &str) -> Result<(), String> {
        let directory = Path::new(BACKUPS).join(self.group.as_str());
        let copy = directory.join(format!(
            "{}.{:.8}",
            local_file.file_name().unwrap_or_default().display(),
            hash(text)
        ));
        let result = FileAccess::Private
            .ensure_directory(&directory)
            .and_then(|()| replace_private(&copy, ""));
        result.and_then(|()| std::fs::copy(local_file, &copy)).map(drop).map_err(path_error(&copy))
    }

    fn write_or_delete(
        &self,
        FileEdit { path, file: local_file, .. }: &FileEdit,
        text: Option<&str>,
        old_ownership: Option<FileOwnership>,
    ) -> Result<(), String> {
        let Some(text) = text else { return delete(local_file) };
        let reader = match SnippetTarget::parse_path(path) {
            None => {
                return baton_files::file::replace(local_file, text)
                    .map_err(path_error(local_file));
            }
            Some((SnippetTarget::Php, _)) => &self.ensure_php_user()?,
            Some(_) => site::web_user(),
        };
        let default_ownership = FileOwnership {
            group: run_command(&["id", "-gn", "--", reader])?.trim().to_owned(),
            mode: 0o640,
            ..FileOwnership::public()
        };
        NewFile {
            path: local_file.clone(),
            text: text.to_owned(),
            ownership: old_ownership.unwrap_or(default_ownership),
            is_secret: true,
        }
        .replace()
        .map_err(path_error(local_file))
    }

    fn ensure_php_user(&self) -> Result<String, String> {
        if let Some(user) = self.php_user.as_deref().or(site::shared_php_user(&self.group)) {
            return Ok(user.to_owned());
        }
        let user = baton_host::user::service_user(self.group.as_str());
        baton_service::home::ensure_user(&self.group)
            .map_err(|error| format!("the user {user}: {error}"))?;
        Ok(user)
    }

    fn test_config(&self) -> Result<(), String> {
        test_nginx()?;
        let Some(program) =
            site::php_fpm().filter(|_| self.desired.files.0.contains_key("php.conf"))
        else {
            return Ok(());
        };
        let pool = site::pool_file(&self.group);
        run_command(&[
            &*program.to_string_lossy(),
            "--test",
            "--force-stderr",
            "--allow-to-run-as-root",
            "--fpm-config",
            &pool.to_string_lossy(),
        ])
        .map(drop)
    }
}

fn is_configuration(path: &str) -> bool {
    Path::new(path).extension().is_some_and(|ending| ending == "conf" || ending == "location")
}

/// Returns what the admin is shown of a file. The content of a file without directives is hidden,
/// because it may hold passwords.
pub fn display_text(path: &str, text: &str) -> String {
    if is_configuration(path) || text.contains(';') || text.contains("_block") {
        format!(":{}", indented(text))
    } else {
        format!(" ({} bytes, which may be secret)", text.len())
    }
}

pub(super) fn is_overridden_by_settings(
    machine: &dyn Machine,
    group: &GroupName,
    preset: &PresetSnippet,
) -> bool {
    let settings = preset.settings_file(group).and_then(|file| machine.text(&file));
    settings.is_some_and(|text| text.contains(preset.directive))
}

/// Whether nginx would find the directive of a preset twice in one block.
fn is_overridden(preset: &PresetSnippet, files: &ConfigSnippets) -> bool {
    let target_of = |path| SnippetTarget::parse_path(path).map(|(part, _)| part);
    let mut sibling_files = files
        .0
        .iter()
        .filter(|(path, _)| target_of(path) == target_of(preset.path) && path.ends_with(".conf"));
    sibling_files.any(|(_, text)| {
        baton_host::nginx::custom_directives::has_top_level(&text.0, preset.directive)
    })
}

/// Adds or removes the `include` of the user's `php.conf`. Of two `php_value` lines for one setting
/// the first wins, and of other lines the last. So the pool includes the file at both ends.
pub(super) fn pool_with_include(group: &GroupName, pool: &str, should_include: bool) -> String {
    let line = format!("include = \"{}\"\n", snippet_files::php_snippet_file(group).display());
    match (should_include, pool.contains(&line)) {
        (true, false) => format!(
            "{}\n{line}",
            pool.replacen("[site]\n", &format!("[site]\n{line}"), 1).trim_end()
        ),
        (true, true) => pool.to_owned(),
        (false, _) => pool.replace(&line, ""),
    }
}
