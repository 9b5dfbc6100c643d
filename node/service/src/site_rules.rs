//! Keeps the includes of baton's site for nginx up to date: with the release in service, the balancers, and a person's own lines.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};

use baton_base::collect::CollectTree as _;
use baton_base::id::ReleaseId;
use baton_host::nginx::maintenance;
use baton_rollout::agent::worker_limits::WorkerLimits;
use baton_spec::site::SiteRules;

use crate::launch::{Launch, Launcher};
use crate::supervisor::blocking;
use baton_files::access::Access;
use baton_host::nginx::own_lines::OwnLines;
use baton_host::nginx::program::{self, Program};
use baton_host::nginx::site_rules::Facts;
use baton_host::nginx::workers::Workers;
use baton_host::site::{self, Edition};
use baton_host::store::write_atomically;

/// Name of the file that exists from before a change of the includes until nginx has loaded them.
const LOAD_DUE: &str = "site-load-due";

/// Pause between two looks at a site that is to change.
const LOOK_EVERY: std::time::Duration = std::time::Duration::from_secs(2);

/// Says why the root or the fallback of a release cannot lie where it does.
pub(crate) fn kept_path(rules: &SiteRules, persist: &[PathBuf]) -> Option<String> {
    rules.fixed_paths().find_map(|(key, path)| {
        let kept = persist.iter().find(|kept| Path::new(&path).starts_with(kept))?;
        Some(format!(
            "files.{key} is {path}, and persist keeps {}, where an upload could become a page or a script. Choose another {key}",
            kept.display()
        ))
    })
}

impl Launcher {
    /// Returns the rules of a release, with the paths that later releases have closed.
    fn rules_of(&self, launch: &Launch) -> SiteRules {
        let mut rules = launch.spec.site.clone();
        let later = self.offer.closed_later().and_then(|mut all| all.remove(&launch.release));
        let further =
            Vec::from_iter(later.into_iter().flatten().filter(|path| !rules.closed.contains(path)));
        rules.closed.extend(further);
        rules
    }

    /// Gives nginx the rules of a release before the directory leads to it. Requests for the `former` one keep its rules.
    pub(crate) async fn prepare_site(
        &self,
        dir: &Path,
        launch: &Launch,
        former: Option<ReleaseId>,
    ) -> Result<(), String> {
        let Some(kind) = self.config.site else { return Ok(()) };
        kept_path(&launch.spec.site, &self.config.unit.persist).map_or(Ok(()), Err)?;
        if launch.spec.site != SiteRules::default()
            && Edition::of_site(&self.group) != Edition::Second
        {
            return Err(site::lacks_rules(self.group.as_str(), kind.name()));
        }
        let former =
            former.and_then(|release| Some((release, self.rules_of(&self.load(release).ok()?))));
        self.write_site(dir, self.rules_of(launch), former, self.balancer_addresses().await).await
    }

    /// Returns whether the site may serve files of the `former` release by the rules of `launch`, which then open nothing that was closed.
    pub(crate) fn may_serve_former(&self, launch: &Launch, former: Option<ReleaseId>) -> bool {
        let former = former.and_then(|release| self.load(release).ok());
        // Without a root in its rules, a PHP site takes one of these.
        let fronts = |launch: &Launch| {
            ["web", "webroot", "public"]
                .map(|root| launch.tree.join(root).join("index.php").exists())
        };
        self.config.site.is_some()
            && former.is_some_and(|former| {
                self.rules_of(&former) == self.rules_of(launch) && fronts(&former) == fronts(launch)
            })
    }

    /// Follows what has changed since the switch.
    pub(crate) async fn keep_site(&self, dir: &Path, launch: &Launch) -> Result<(), String> {
        // Before the log is known, the rules would lack what a later release has closed.
        if self.config.site.is_none() || self.offer.closed_later().is_none() {
            return Ok(());
        }
        let balancers = self.balancer_addresses().await;
        // A name that does not resolve for a moment must not cost the site its HTTPS.
        if balancers.iter().any(Vec::is_empty) {
            return Ok(());
        }
        self.write_site(dir, self.rules_of(launch), None, balancers).await
    }

    /// Waits until nginx shows or has ended the page of a maintenance, as the order says.
    pub(crate) async fn await_site(&self, dir: &Path, order: WorkerLimits) {
        let has_site = self.config.site.is_some()
            && self.has_run(&self.group)
            && Edition::of_site(&self.group) == Edition::Second;
        let is_closed = || {
            std::fs::read_to_string(site::include(&self.group, "rules"))
                .is_ok_and(|text| text.contains(maintenance::LOCATION))
        };
        while has_site
            && self.limits.is_wanted(order)
            && (is_closed() != order.closes_site || dir.join(LOAD_DUE).exists())
        {
            self.offer.wake();
            tokio::time::sleep(LOOK_EVERY).await;
        }
        // The workers of nginx from before end with their last request.
        let find = || Program::find().and_then(|program| Ok(program.pid_file(&program.test()?)));
        if has_site
            && order.closes_site
            && let Ok(pid_file) = blocking(find).await
        {
            while self.limits.is_wanted(order)
                && Workers::find(&pid_file).is_ok_and(|workers| !workers.old.is_empty())
            {
                tokio::time::sleep(LOOK_EVERY).await;
            }
        }
    }

    async fn write_site(
        &self,
        dir: &Path,
        rules: SiteRules,
        former: Option<(ReleaseId, SiteRules)>,
        balancers: Vec<Vec<IpAddr>>,
    ) -> Result<(), String> {
        let Some(kind) = self.config.site else { return Ok(()) };
        let loopback = [IpAddr::from(Ipv4Addr::LOCALHOST), Ipv6Addr::LOCALHOST.into()];
        let proxies = (!balancers.is_empty())
            .then(|| balancers.concat().into_iter().chain(loopback).collect_set());
        let (group, dir, due) = (self.group.clone(), dir.to_owned(), dir.join(LOAD_DUE));
        let marker = due.clone();
        let pid_file = blocking(move || {
            if Edition::of_site(&group) != Edition::Second {
                return Ok(None);
            }
            let (own, former) = (
                &OwnLines::read(&site::own_lines(&group)),
                former.as_ref().map(|(id, rules)| (*id, rules)),
            );
            let files = Facts {
                group: &group,
                kind,
                rules: &rules,
                former,
                proxies: proxies.as_ref(),
                is_closed: crate::worker_limits::closes_site(&dir),
                own,
            }
            .files();
            let is_written = |(path, text): &(PathBuf, String)| {
                program::read(path).ok().flatten().as_ref() == Some(text)
            };
            if files.iter().all(is_written) && !marker.exists() {
                return Ok(None);
            }
            Access::Private
                .directory(&dir)
                .map_err(|error| format!("{}: {error}", dir.display()))?;
            write_atomically(&marker, b"").map_err(|error| error.to_string())?;
            let program = Program::find()?;
            match program.change(&files, |_| Ok(())) {
                Ok(texts) => Ok(Some(program.pid_file(&texts))),
                Err(why) => Err(format!("nginx does not take the rules of the site: {why}")),
            }
        })
        .await?;
        let Some(pid_file) = pid_file else { return Ok(()) };
        // An nginx that does not run reads the files when it starts.
        if let Ok(workers) = Workers::find(&pid_file) {
            workers.reload().await?;
        }
        std::fs::remove_file(&due).map_err(|error| format!("{}: {error}", due.display()))
    }
}
