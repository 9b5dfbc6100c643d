//! Keeps the include files of baton's nginx site in sync with the release in service, the
//! balancers, and the admin's config snippets.
//!
//! A closed path is one that the site refuses to serve. Only sites of the second edition (format
//! version) have these include files.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};

use baton_base::collect::CollectTree as _;
use baton_base::id::ReleaseId;
use baton_host::nginx::{maintenance, private_files};
use baton_rollout::worker::state::WorkerLimits;
use baton_spec::private_files::PrivateFile;
use baton_spec::site::SiteRules;

use crate::launch::{Launch, Launcher};
use crate::supervisor::blocking;
use baton_files::access::FileAccess;
use baton_host::nginx::binary::{self, NginxBinary};
use baton_host::nginx::custom_directives::CustomDirectives;
use baton_host::nginx::site_rules::SiteIncludes;
use baton_host::nginx::workers::NginxWorkers;
use baton_host::site::{self, SiteEdition};
use baton_host::store::write_atomically;

/// Marker file that is created before the includes change, and deleted once nginx has reloaded.
const RELOAD_PENDING_FILE: &str = "site-load-due";

const POLL_INTERVAL: std::time::Duration = std::time::Duration::from_secs(2);

/// Returns an error message if the root or the fallback of a release is inside a path of `persist`.
pub fn persist_conflict(rules: &SiteRules, persist: &[PathBuf]) -> Option<String> {
    rules.root_and_fallback().find_map(|(key, path)| {
        let persisted_path = persist.iter().find(|persisted_path| Path::new(&path).starts_with(persisted_path))?;
        Some(format!(
            "files.{key} is {path}, and persist keeps {}, where an upload could become a page or a script. Choose another {key}",
            persisted_path.display()
        ))
    })
}

/// Why the include files are written.
enum Occasion {
    /// A release is about to replace this one.
    Switch(Option<Launch>),
    Upkeep,
}

impl Launcher {
    /// Returns the effective rules, with the downloads among the open paths. Does blocking I/O.
    fn served_rules(&self, launch: &Launch) -> Result<SiteRules, String> {
        let mut rules = self.effective_rules(launch);
        rules.open.extend(self.survey_site(launch)?.downloads.iter().cloned());
        Ok(rules)
    }

    /// Returns the paths at which a request reaches what users have uploaded. Does blocking I/O.
    fn upload_paths(&self, launch: &Launch) -> Result<Vec<String>, String> {
        let written = [self.config.unit.persist.clone(), self.writable_paths(launch)].concat();
        let survey = self.survey_site(launch)?;
        let links =
            survey.links.iter().filter(|(_, to)| written.iter().any(|it| to.starts_with(it)));
        let paths = written.iter().map(|path| path.display().to_string());
        Ok(paths.chain(links.map(|(link, _)| link.clone())).collect())
    }

    /// Names the private files of a release, unless they were the same under the `previous` one.
    fn note_private_files(&self, launch: &Launch, previous: Option<&Launch>) -> Result<(), String> {
        let known = previous.and_then(|it| self.survey_site(it).ok()).unwrap_or_default();
        let survey = self.survey_site(launch)?;
        let paths = Vec::from_iter(survey.refused.difference(&known.refused).map(PathBuf::from));
        if !paths.is_empty() {
            self.notes.add(format!(
                "the site does not serve these private files: {}. If visitors need one, add it to `open` under [files] in baton.toml",
                baton_api::text::list_paths(&paths)
            ));
        }
        let downloads = survey.downloads.difference(&known.downloads);
        let downloads =
            downloads.filter(|it| PrivateFile::classify(it) == Some(PrivateFile::Secret));
        let paths = Vec::from_iter(downloads.map(PathBuf::from));
        if !paths.is_empty() {
            let paths = baton_api::text::list_paths(&paths);
            self.notes.add(format!(
                "the site serves these files as downloads, because its pages link to them: {paths}"
            ));
        }
        Ok(())
    }

    /// Returns the rules of a release, plus the paths that later releases have closed.
    fn effective_rules(&self, launch: &Launch) -> SiteRules {
        let mut rules = launch.spec.site.clone();
        let inherited_closed_paths = self
            .mesh_settings
            .inherited_closed_paths()
            .and_then(|mut paths_by_release| paths_by_release.remove(&launch.release));
        let additional_paths = Vec::from_iter(
            inherited_closed_paths
                .into_iter()
                .flatten()
                .filter(|path| !rules.closed.contains(path)),
        );
        rules.closed.extend(additional_paths);
        rules
    }

    /// Gives nginx the rules of a release before the directory switches to it. Requests for the
    /// `previous` release keep that release's rules.
    pub(crate) async fn prepare_site(
        &self,
        dir: &Path,
        launch: &Launch,
        previous: Option<ReleaseId>,
    ) -> Result<(), String> {
        let Some(kind) = self.config.site else { return Ok(()) };
        persist_conflict(&launch.spec.site, &self.config.unit.persist).map_or(Ok(()), Err)?;
        if launch.spec.site != SiteRules::default()
            && SiteEdition::detect(&self.group) != SiteEdition::Second
        {
            return Err(site::outdated_site_message(self.group.as_str(), kind.name()));
        }
        let previous = previous.and_then(|release| self.load(release).ok());
        self.write_site(dir, launch, Occasion::Switch(previous), self.balancer_addresses().await)
            .await
    }

    /// Returns whether the site may serve files of the `previous` release under the rules of
    /// `launch`. That is safe only if the rules expose nothing that was closed.
    pub(crate) fn may_serve_previous(&self, launch: &Launch, previous: Option<ReleaseId>) -> bool {
        let previous = previous.and_then(|release| self.load(release).ok());
        // If its rules name no root, a PHP site uses one of these directories.
        let php_roots = |launch: &Launch| {
            site::PHP_ROOTS.map(|root| launch.tree.join(root).join("index.php").exists())
        };
        self.config.site.is_some()
            && previous.is_some_and(|previous| {
                self.effective_rules(&previous) == self.effective_rules(launch)
                    && php_roots(&previous) == php_roots(launch)
            })
    }

    /// Applies the changes since the switch to this release.
    pub(crate) async fn sync_site(&self, dir: &Path, launch: &Launch) -> Result<(), String> {
        // Until the log is known, the rules would miss the paths that later releases have closed.
        if self.config.site.is_none() || self.mesh_settings.inherited_closed_paths().is_none() {
            return Ok(());
        }
        let balancers = self.balancer_addresses().await;
        // A brief DNS failure must not remove a trusted proxy, which would break HTTPS for the
        // site.
        if balancers.iter().any(Vec::is_empty) {
            return Ok(());
        }
        self.write_site(dir, launch, Occasion::Upkeep, balancers).await
    }

    /// Waits until nginx has started or stopped serving the maintenance page, as `limits`
    /// specifies.
    pub(crate) async fn await_site(&self, dir: &Path, limits: WorkerLimits) {
        let has_site = self.config.site.is_some()
            && self.has_run(&self.group)
            && SiteEdition::detect(&self.group) == SiteEdition::Second;
        let is_closed = || {
            std::fs::read_to_string(site::include_path(&self.group, "rules"))
                .is_ok_and(|text| text.contains(maintenance::LOCATION))
        };
        while has_site
            && self.worker_limits.is_desired(limits)
            && (is_closed() != limits.closes_site || dir.join(RELOAD_PENDING_FILE).exists())
        {
            self.mesh_settings.wake();
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        // Old nginx workers exit after their last request.
        let find_pid_file =
            || NginxBinary::find().and_then(|program| Ok(program.pid_file(&program.test()?)));
        if has_site
            && limits.closes_site
            && let Ok(pid_file) = blocking(find_pid_file).await
        {
            while self.worker_limits.is_desired(limits)
                && NginxWorkers::find(&pid_file).is_ok_and(|workers| !workers.old.is_empty())
            {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }

    async fn write_site(
        &self,
        dir: &Path,
        launch: &Launch,
        occasion: Occasion,
        balancers: Vec<Vec<IpAddr>>,
    ) -> Result<(), String> {
        let Some(kind) = self.config.site else { return Ok(()) };
        let loopback = [IpAddr::from(Ipv4Addr::LOCALHOST), Ipv6Addr::LOCALHOST.into()];
        let proxies = (!balancers.is_empty())
            .then(|| balancers.concat().into_iter().chain(loopback).collect_set());
        let (group, dir, pending_marker) =
            (self.group.clone(), dir.to_owned(), dir.join(RELOAD_PENDING_FILE));
        let (marker, launcher, launch) = (pending_marker.clone(), self.clone(), launch.clone());
        let pid_file = blocking(move || {
            if SiteEdition::detect(&group) != SiteEdition::Second {
                return Ok(None);
            }
            let snippets = &CustomDirectives::read(&site::snippets_directory(&group));
            // A site begins to refuse private files at a switch, where an admin sees which they are.
            let has_private_rule = binary::read(&site::include_path(&group, "rules"))?
                .is_none_or(|text| private_files::is_in(&text));
            let (previous, is_switch) = match &occasion {
                Occasion::Switch(previous) => (previous.as_ref(), true),
                Occasion::Upkeep => (None, false),
            };
            if is_switch {
                launcher.note_private_files(&launch, previous.filter(|_| has_private_rule))?;
            }
            let previous =
                previous.and_then(|it| Some((it.release, launcher.served_rules(it).ok()?)));
            let (rules, uploads) =
                (launcher.served_rules(&launch)?, launcher.upload_paths(&launch)?);
            let files = SiteIncludes {
                group: &group,
                kind,
                rules: &rules,
                previous_release: previous.as_ref().map(|(id, rules)| (*id, rules)),
                uploads: (has_private_rule || is_switch).then_some(&uploads),
                proxies: proxies.as_ref(),
                is_in_maintenance: crate::worker_limits::is_site_closed(&dir),
                custom: snippets,
            }
            .files();
            let is_written = |(path, text): &(PathBuf, String)| {
                binary::read(path).ok().flatten().as_ref() == Some(text)
            };
            if files.iter().all(is_written) && !marker.exists() {
                return Ok(None);
            }
            FileAccess::Private
                .ensure_directory(&dir)
                .map_err(|error| format!("{}: {error}", dir.display()))?;
            write_atomically(&marker, b"").map_err(|error| error.to_string())?;
            let program = NginxBinary::find()?;
            match program.apply(&files, |_| Ok(())) {
                Ok(texts) => Ok(Some(program.pid_file(&texts))),
                Err(reason) => Err(format!("nginx does not take the rules of the site: {reason}")),
            }
        })
        .await?;
        let Some(pid_file) = pid_file else { return Ok(()) };
        // An nginx that does not run reads the files when it starts.
        if let Ok(workers) = NginxWorkers::find(&pid_file) {
            workers.reload().await?;
        }
        std::fs::remove_file(&pending_marker)
            .map_err(|error| format!("{}: {error}", pending_marker.display()))
    }
}
