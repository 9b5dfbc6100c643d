//! The plan for [`undo`](super::undo): a pure function from the observed machine to the steps of
//! each stage.
//!
//! It has stages because a file may go only if nginx no longer reads it, which shows once the steps
//! before are done.

use std::path::{Path, PathBuf};

use baton_balancer::domains::{SiteGrant, certbot, custom_certificate_path};
use baton_balancer::haproxy_config::managed_upstream::ManagedUpstream;
use baton_balancer::nginx::{NginxSurvey, group_files};
use baton_base::id::GroupName;
use baton_document::kind::GroupKind;
use baton_files::paths::{DATA_DIR, DEFAULT_CONFIG};
use baton_host::config::{BalancerKind, activation, edit};
use baton_host::nginx::site_settings::HopSettings;
use baton_host::provisioning_records::{UnfinishedProvisioning, WrittenSnippets};
use baton_host::site;
use baton_host::snippet_files::{self, PRESETS, local_path};
use baton_operations::proxy_chain::NginxHop;
use baton_traffic::site::domain::Domain;

use super::kind;
use super::machine::Machine;
use super::snippets::{BACKUPS, pool_with_include};
use super::undo::{GroupLeftovers, RemainingRoles};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum UndoStage {
    Site,
    Frontend,
    Upstream,
    Reload,
    IncludedFiles,
    Certificates,
    /// Last, because a repeated command finds this server as long as `node.toml` names the group.
    Configuration,
}

impl UndoStage {
    pub(super) const ALL: [Self; 7] = [
        Self::Site,
        Self::Frontend,
        Self::Upstream,
        Self::Reload,
        Self::IncludedFiles,
        Self::Certificates,
        Self::Configuration,
    ];
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum UndoStep {
    Delete(PathBuf),
    /// Delete the file, but restore it if nginx fails without it. The admin's config may need one of
    /// its variables.
    DeleteUnlessNeeded(PathBuf),
    /// Take the line that includes the snippets out of an edited configuration of PHP-FPM.
    DropInclude(PathBuf),
    ReloadNginx,
    /// Delete a path of the admin's snippets if it is an empty directory, and report it otherwise.
    DeleteIfEmpty(PathBuf),
    DeleteCertificate(Domain),
    /// Write this `node.toml`, and reload the daemon.
    Configure(String),
}

type Steps = Result<Vec<UndoStep>, String>;

pub(super) struct UndoPlan<'a> {
    group: &'a GroupName,
    remaining: RemainingRoles,
    /// Whether the site of the group's files stays, for a role or because the admin has edited it.
    keeps_site: bool,
    /// Whether the balancer keeps the group, for a role or because the admin's config refers to it.
    keeps_frontend: bool,
    pub(super) leftovers: GroupLeftovers,
}

impl<'a> UndoPlan<'a> {
    pub(super) fn new(group: &'a GroupName, remaining: RemainingRoles) -> Self {
        let RemainingRoles { service, frontend, builds } = remaining;
        let leftovers =
            GroupLeftovers { has_role: service || frontend || builds, ..Default::default() };
        Self { group, remaining, keeps_site: service, keeps_frontend: frontend, leftovers }
    }

    /// Plans a stage, once the steps of all earlier stages are done.
    pub(super) fn steps(&mut self, machine: &dyn Machine, stage: UndoStage) -> Steps {
        match stage {
            UndoStage::Site if !self.keeps_site => Ok(self.site(machine)),
            UndoStage::Frontend if !self.keeps_frontend => self.frontend(machine),
            UndoStage::Upstream if !self.keeps_frontend => self.upstream(machine),
            UndoStage::Reload
                if !self.daemon_files(machine).is_empty() && machine.has_binary("nginx") =>
            {
                self.note_package(machine, "nginx");
                Ok(vec![UndoStep::ReloadNginx])
            }
            UndoStage::IncludedFiles if !self.remaining.service && !self.remaining.frontend => {
                self.included_files(machine)
            }
            UndoStage::Certificates if !self.remaining.frontend => self.certificates(machine),
            UndoStage::Configuration => self.configuration(machine),
            _ => Ok(Vec::new()),
        }
    }

    pub(super) fn note_kept_file(&mut self, path: &Path) {
        self.leftovers.admin_files.push(path.display().to_string());
    }

    pub(super) fn note_package(&mut self, machine: &dyn Machine, package: &str) {
        if machine.is_package_configured(package)
            && !self.leftovers.packages.iter().any(|known| known == package)
        {
            self.leftovers.packages.push(package.to_owned());
        }
    }

    fn site(&mut self, machine: &dyn Machine) -> Vec<UndoStep> {
        let (group, mut steps) = (self.group, Vec::new());
        let (site, pool) = (site::nginx_file(group), site::pool_file(group));
        if let Some(text) = machine.text(&pool) {
            self.note_package(machine, "php-fpm");
            let (text, initial_text) =
                (pool_with_include(group, &text, false), kind::initial_pool_config(group));
            if text.lines().skip(1).eq(initial_text.lines().skip(1)) {
                steps.push(UndoStep::Delete(pool));
            } else {
                self.note_kept_file(&pool);
                steps.push(UndoStep::DropInclude(pool));
            }
        }
        self.keeps_site = machine.text(&site).is_some_and(|text| !site::is_unchanged(&text));
        if self.keeps_site {
            let description = format!("{} (with /etc/nginx/baton/{group}.*)", site.display());
            self.leftovers.admin_files.push(description);
        } else {
            steps.push(UndoStep::Delete(site));
        }
        steps
    }

    fn frontend(&mut self, machine: &dyn Machine) -> Steps {
        let group = self.group;
        let upstream: Option<ManagedUpstream> =
            machine.json(&ManagedUpstream::path(Path::new(DATA_DIR), group))?;
        if let Some(upstream) = upstream.as_ref().filter(|it| it.balancer != BalancerKind::Nginx) {
            let (backend, file) = (&upstream.backend, upstream.file.display());
            self.leftovers.admin_files.push(format!("the backend {backend} in {file}"));
            self.keeps_frontend = true;
            return Ok(Vec::new());
        }
        let run_dir = machine.parse_config(&machine.config_text()?)?.run_dir;
        let markers = ["lock", "running", "done", "failed"]
            .map(|extension| run_dir.join(format!("{group}+balancer.{extension}")));
        let site = upstream
            .and_then(|upstream| upstream.site)
            .map_or_else(|| NginxSurvey::debian_default(group).file, |site| site.file);
        let files = [SiteGrant::path(group)].into_iter().chain(markers).chain([site]);
        Ok(files.map(UndoStep::Delete).collect())
    }

    fn upstream(&mut self, machine: &dyn Machine) -> Steps {
        let (group, (files, _)) = (self.group, group_files(self.group));
        if files.iter().any(|file| machine.exists(file))
            && let Some(user) = find_referring_file(&machine.nginx_config()?, group, &files)
        {
            self.leftovers.admin_files.push(format!(
                "the upstream that {user} uses (/etc/nginx/baton/{group}.*, {})",
                files[0].display()
            ));
            self.keeps_frontend = true;
            return Ok(Vec::new());
        }
        Ok(vec![
            UndoStep::Delete(ManagedUpstream::path(Path::new(DATA_DIR), group)),
            UndoStep::DeleteUnlessNeeded(files[0].clone()),
        ])
    }

    /// Returns the files that the daemon has written for the group's sites.
    fn daemon_files(&self, machine: &dyn Machine) -> Vec<PathBuf> {
        let mut files = machine.list(&site::include_path(self.group, "conf").with_file_name(""));
        files.retain(|file| file.file_stem() == Some(self.group.as_str().as_ref()));
        files
    }

    fn included_files(&mut self, machine: &dyn Machine) -> Steps {
        let (group, mut steps) = (self.group, Vec::new());
        if !self.keeps_site && !self.keeps_frontend {
            let record = WrittenSnippets::path(group);
            let written: WrittenSnippets = machine.json(&record)?.unwrap_or_default();
            let snippets =
                snippet_files::collect(group, |it| machine.list(it), |it| machine.text(it));
            let paths = snippets.0.keys().map(String::as_str).chain(PRESETS.map(|it| it.path));
            let unchanged_snippets = paths.filter_map(|path| {
                let is_unchanged = |text: String| written.contains(path, &text);
                local_path(group, path).filter(|file| machine.text(file).is_some_and(is_unchanged))
            });
            let hops =
                [NginxHop::Balancer, NginxHop::Files { kind: GroupKind::Php, is_first: true }];
            let settings_files = hops
                .into_iter()
                .flat_map(|hop| HopSettings { group, hop, settings: &Default::default() }.files())
                .filter_map(|(path, _)| machine.exists(&path).then_some(path));
            let candidates = Vec::from_iter(
                unchanged_snippets
                    .chain(settings_files)
                    .chain(logs(machine, group))
                    .chain(self.daemon_files(machine)),
            );
            // Another site of the admin, or a snippet that stays, may need one of these files, such
            // as a password file.
            let mut remaining_config =
                if candidates.is_empty() { String::new() } else { machine.nginx_config()? };
            let edited = snippets.0.iter().filter(|(path, text)| !written.contains(path, &text.0));
            remaining_config.extend(edited.map(|(_, text)| text.0.as_str()));
            for file in candidates {
                steps.extend(self.delete_unless_named(file, &remaining_config));
            }
            steps.push(UndoStep::Delete(record));
        }
        let snippet_paths = [
            site::snippets_directory(group),
            snippet_files::balancer_snippets_directory(group),
            snippet_files::php_snippet_file(group),
            Path::new(BACKUPS).join(group.as_str()),
        ];
        steps.extend(snippet_paths.map(UndoStep::DeleteIfEmpty));
        Ok(steps)
    }

    fn delete_unless_named(&mut self, file: PathBuf, nginx_config: &str) -> Option<UndoStep> {
        if nginx_config.contains(&*file.to_string_lossy()) {
            self.note_kept_file(&file);
            return None;
        }
        Some(UndoStep::Delete(file))
    }

    fn certificates(&mut self, machine: &dyn Machine) -> Steps {
        let (mut domains, record) = machine.certified_domains(self.group);
        let grants = machine.other_grants(self.group)?;
        domains.retain(|domain| grants.iter().all(|(_, it)| !it.domains.names.contains(domain)));
        let (certificate, mut steps) = (custom_certificate_path(self.group), Vec::new());
        let has_any = !domains.is_empty() || machine.exists(&certificate);
        let nginx_config = if has_any { machine.nginx_config()? } else { String::new() };
        for domain in domains {
            let directory = certbot::certificate_files(&domain).chain.with_file_name("");
            self.note_package(machine, "certbot");
            if nginx_config.contains(&*directory.to_string_lossy()) {
                self.note_kept_file(&directory);
            } else if machine.exists(&directory) {
                steps.push(UndoStep::DeleteCertificate(domain));
            }
        }
        steps.extend(self.delete_unless_named(certificate, &nginx_config));
        steps.push(UndoStep::Delete(record));
        Ok(steps)
    }

    fn configuration(&mut self, machine: &dyn Machine) -> Steps {
        let (group, remaining, before) = (self.group, self.remaining, machine.config_text()?);
        let to_error = |error| format!("{DEFAULT_CONFIG}: {error}");
        let mut after = before.clone();
        if !remaining.service && !remaining.builds {
            after = edit::without_entry(&after, "builds", group).map_err(to_error)?;
        }
        if !self.keeps_frontend {
            after = edit::without_entry(&after, "balancer.nginx", group).map_err(to_error)?;
        }
        let table = edit::extract_group(&before, group).map_err(to_error)?;
        if let Some(table) = table.filter(|_| !remaining.service) {
            // The web server's user has no effect in a site's table.
            let table = table.replace(&format!("user = \"{}\"\n", machine.web_user()), "");
            let is_generated =
                |kind| kind::config_table(group, kind).parse::<toml::Table>() == table.parse();
            let kinds = [GroupKind::Static, GroupKind::Php, GroupKind::Docker, GroupKind::Podman];
            if activation::has_only_activation(&before, group)
                || kinds.into_iter().any(is_generated)
            {
                after = edit::without_group(&after, group).map_err(to_error)?;
            } else {
                self.leftovers.admin_files.push(format!(
                    "[groups.{group}] in {DEFAULT_CONFIG} (delete it, then: systemctl reload baton)"
                ));
            }
        }
        let record = UndoStep::Delete(UnfinishedProvisioning::path(group));
        let mut steps = Vec::from_iter((!self.leftovers.has_role).then_some(record));
        if after != before {
            machine.parse_config(&after)?;
            self.leftovers.has_reloaded = true;
            steps.push(UndoStep::Configure(after));
        }
        Ok(steps)
    }
}

/// Returns the group's access log, and its rotated copies.
fn logs(machine: &dyn Machine, group: &GroupName) -> Vec<PathBuf> {
    let log = group_files(group).1;
    let mut files = machine.list(&log.with_file_name(""));
    files.retain(|file| {
        let name = file.to_string_lossy();
        name.trim_end_matches(".gz").trim_end_matches(|it: char| it.is_ascii_digit() || it == '.')
            == log.to_string_lossy()
    });
    files
}

/// Returns a file of `nginx_config`, other than the group's own `files`, that names the group's
/// upstream, variables or includes.
fn find_referring_file(nginx_config: &str, group: &GroupName, files: &[PathBuf]) -> Option<String> {
    let patterns = [
        format!("/baton/{group}."),
        format!("://baton-{group}"),
        format!(" baton_{group}"),
        format!("://{group}"),
    ];
    let name_ends_here = |pattern: &str, rest: &str| {
        pattern.ends_with('.')
            || !rest.starts_with(|it: char| it.is_ascii_alphanumeric() || "-_.".contains(it))
    };
    let refers_to_group = |line: &str| {
        !line.trim_start().starts_with('#')
            && patterns.iter().any(|pattern| {
                line.split(pattern).skip(1).any(|rest| name_ends_here(pattern, rest))
            })
    };
    let mut config_files =
        nginx_config.split("# configuration file ").filter_map(|file| file.split_once(":\n"));
    let referring_file = config_files.find(|(path, text)| {
        files.iter().all(|file| file != Path::new(path)) && text.lines().any(refers_to_group)
    });
    referring_file.map(|(path, _)| path.to_owned())
}
