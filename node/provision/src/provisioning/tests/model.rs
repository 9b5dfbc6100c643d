//! A model of a Debian server, on which a plan's actions have their effects.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use baton_balancer::domains::SiteGrant;
use baton_balancer::nginx::NginxSurvey;
use baton_base::id::GroupName;
use baton_base::time::UnixTime;
use baton_files::engine::ContainerEngine;
use baton_files::paths::DEFAULT_CONFIG;
use baton_host::config::Config;
use baton_host::provisioning_records::{UnfinishedProvisioning, WrittenSnippets};
use baton_traffic::site::domain::Domain;

use super::super::change::{DEFAULT_SITE, FileOwnership, PlanStep};
use super::super::machine::{EntryKind, Machine, PortUser, UnitFact};
use super::super::plan::{ProvisionAction, ProvisioningPlan};
use super::super::snippets::pool_with_include;
use super::super::undo::{GroupLeftovers, RemainingRoles};
use super::super::undo_plan::{UndoPlan, UndoStage, UndoStep};
use super::super::{PlanSummary, ProvisionRequest};

type Files = BTreeMap<PathBuf, String>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ModelMachine {
    pub(super) files: Files,
    directories: BTreeSet<PathBuf>,
    /// Packages that are unpacked, each with whether it is configured.
    pub(super) packages: BTreeMap<String, bool>,
    /// Units that run, and start at boot.
    pub(super) units: BTreeSet<String>,
    pub(super) accounts: BTreeSet<String>,
    /// Ports of programs other than nginx.
    pub(super) taken_ports: BTreeSet<u16>,
    /// The files below `/etc/nginx`, as nginx has last read them.
    pub(super) loaded_by_nginx: Files,
    /// The files below `/etc/baton`, as the daemon has last read them.
    pub(super) loaded_by_daemon: Files,
    pub(super) backups: BTreeSet<String>,
}

/// The smallest part of an action. A kill can fall between any two.
type Effect = Box<dyn FnOnce(&mut ModelMachine)>;

fn write(path: &Path, text: Option<&str>) -> Effect {
    let (path, text) = (path.to_owned(), text.map(str::to_owned));
    Box::new(move |machine| {
        machine
            .directories
            .extend(path.ancestors().skip(1).filter(|_| text.is_some()).map(Path::to_owned));
        _ = match text {
            Some(text) => machine.files.insert(path, text),
            None => machine.files.remove(&path),
        };
    })
}

fn start(unit: &str) -> Effect {
    let unit = unit.to_owned();
    Box::new(move |machine| {
        if machine.units.insert(unit.clone()) && unit == "nginx" {
            machine.loaded_by_nginx = machine.files_below("/etc/nginx");
        }
    })
}

impl ModelMachine {
    pub(super) fn put(&mut self, path: &str, text: &str) {
        write(Path::new(path), Some(text))(self);
    }

    pub(super) fn files_below(&self, directory: &str) -> Files {
        self.files.clone().into_iter().filter(|(path, _)| path.starts_with(directory)).collect()
    }

    pub(super) fn plan(&self, request: &ProvisionRequest) -> Result<PlanSummary, String> {
        Ok(ProvisioningPlan::resuming(self, request)?.summary())
    }

    /// Provisions the machine, and kills the command after `limit` effects. Returns whether it has
    /// ended by itself.
    pub(super) fn provision_up_to(&mut self, request: &ProvisionRequest, mut limit: usize) -> bool {
        let before = self.clone();
        let plan = ProvisioningPlan::resuming(&before, request).unwrap();
        if plan.summary().changes.is_empty() {
            return true;
        }
        for action in plan.actions(true) {
            for effect in self.effects(request, &action) {
                let Some(rest) = limit.checked_sub(1) else { return false };
                effect(self);
                limit = rest;
            }
        }
        true
    }

    pub(super) fn provision(&mut self, request: &ProvisionRequest) {
        assert!(self.provision_up_to(request, usize::MAX));
    }

    /// Undoes the group `web`, and kills the command after `limit` steps. Returns what stays, if it
    /// has ended by itself.
    pub(super) fn undo_up_to(
        &mut self,
        roles: RemainingRoles,
        mut limit: usize,
    ) -> Option<GroupLeftovers> {
        let group = "web".parse().unwrap();
        let mut plan = UndoPlan::new(&group, roles);
        for stage in UndoStage::ALL {
            for step in plan.steps(self, stage).unwrap() {
                limit = limit.checked_sub(1)?;
                match step {
                    UndoStep::Delete(file) | UndoStep::DeleteUnlessNeeded(file) => {
                        self.files.remove(&file);
                    }
                    UndoStep::DropInclude(file) => {
                        let text = pool_with_include(&group, &self.files[&file], false);
                        self.files.insert(file, text);
                    }
                    UndoStep::ReloadNginx => self.loaded_by_nginx = self.files_below("/etc/nginx"),
                    UndoStep::DeleteIfEmpty(path) => {
                        if self.files.keys().any(|file| file.starts_with(&path)) {
                            plan.note_kept_file(&path);
                        }
                    }
                    UndoStep::DeleteCertificate(domain) => panic!("{domain} has no certificate"),
                    UndoStep::Configure(text) => self.put(DEFAULT_CONFIG, &text),
                }
            }
        }
        Some(plan.leftovers)
    }

    pub(super) fn undo(&mut self, roles: RemainingRoles) -> GroupLeftovers {
        self.undo_up_to(roles, usize::MAX).unwrap()
    }

    fn effects(&self, request: &ProvisionRequest, action: &ProvisionAction<'_>) -> Vec<Effect> {
        match action {
            ProvisionAction::Record(record) => {
                let text = record.as_ref().map(|it| serde_json::to_string(it).unwrap());
                vec![write(&UnfinishedProvisioning::path(&request.group), text.as_deref())]
            }
            ProvisionAction::Install(packages) => self.installation(packages),
            ProvisionAction::Change(change) => self.change(&request.group, change),
            ProvisionAction::Verify => {
                let left = ProvisioningPlan::new(self, request, None).unwrap().summary().changes;
                assert_eq!(left, Vec::<String>::new(), "the plan has had no effect");
                Vec::new()
            }
            ProvisionAction::ReloadDaemon => {
                vec![Box::new(|machine| {
                    machine.loaded_by_daemon = machine.files_below("/etc/baton")
                })]
            }
        }
    }

    /// dpkg unpacks all packages before it configures any. Configuring starts a package's unit.
    fn installation(&self, packages: &BTreeSet<String>) -> Vec<Effect> {
        let missing = packages.iter().filter(|it| !self.is_package_configured(it));
        let set = |package: &String, is_configured| -> Effect {
            let package = package.clone();
            Box::new(move |machine| _ = machine.packages.insert(package, is_configured))
        };
        let mut effects = Vec::from_iter(missing.clone().map(|package| set(package, false)));
        for package in missing {
            match package.as_str() {
                "nginx" => effects
                    .extend([write(Path::new(DEFAULT_SITE), Some("listen 80 ")), start("nginx")]),
                "certbot" => effects.push(start("certbot.timer")),
                _ => {}
            }
            effects.push(set(package, true));
        }
        effects
    }

    fn change(&self, group: &GroupName, change: &PlanStep) -> Vec<Effect> {
        match change {
            PlanStep::DropDefaultSite => vec![write(Path::new(DEFAULT_SITE), None)],
            PlanStep::RaiseNginxLimits => {
                let path = Path::new(baton_host::nginx::limits::MAIN_FILE);
                let raised = self
                    .files
                    .get(path)
                    .and_then(|it| baton_host::nginx::limits::raise(it, "www-data", u64::MAX));
                Vec::from_iter(raised.map(|text| write(path, Some(&text))))
            }
            PlanStep::Start(unit) => vec![start(unit)],
            PlanStep::ReloadNginx => {
                vec![Box::new(|machine| {
                    machine.loaded_by_nginx = machine.files_below("/etc/nginx")
                })]
            }
            PlanStep::File(file) => {
                assert!(self.entry(&file.path).is_none(), "{:?} would be replaced", file.path);
                vec![write(&file.path, Some(&file.text))]
            }
            PlanStep::Replace { path, text, .. } => vec![write(path, Some(text))],
            PlanStep::Site { path, text, .. } => vec![write(path, Some(text)), start("nginx")],
            PlanStep::Configure { text, .. } => vec![write(Path::new(DEFAULT_CONFIG), Some(text))],
            PlanStep::Settings(settings, _) => settings
                .edits(self)
                .iter()
                .map(|(path, text)| write(path, text.as_deref()))
                .collect(),
            PlanStep::Snippets(snippets, _) => {
                let writes = snippets.writes(self).unwrap();
                let texts = Vec::from_iter(writes.backups.into_iter().map(|(_, text)| text));
                let record = serde_json::to_string(&writes.record).unwrap();
                let first: [Effect; 2] = [
                    Box::new(|machine| machine.backups.extend(texts)),
                    write(&WrittenSnippets::path(group), Some(&record)),
                ];
                let edits =
                    writes.edits.iter().map(|edit| write(&edit.file, edit.after.as_deref()));
                first.into_iter().chain(edits).collect()
            }
            PlanStep::Directory(path, _) => {
                let path = path.clone();
                vec![Box::new(|machine| _ = machine.directories.insert(path))]
            }
            PlanStep::Run(args) => {
                let name = args.last().unwrap().clone();
                match args[0].as_str() {
                    "groupadd" => {
                        vec![Box::new(move |it| _ = it.accounts.insert(format!("group {name}")))]
                    }
                    "useradd" => {
                        vec![Box::new(move |it| _ = it.accounts.insert(format!("passwd {name}")))]
                    }
                    _ => Vec::from_iter((args[1] == "enable").then(|| start(&name))),
                }
            }
        }
    }
}

impl Machine for ModelMachine {
    fn entry(&self, path: &Path) -> Option<EntryKind> {
        let file = self.files.contains_key(path).then_some(EntryKind::File);
        file.or(self.directories.contains(path).then_some(EntryKind::Directory))
    }

    fn target(&self, path: &Path) -> Option<EntryKind> {
        self.entry(path)
    }

    fn read(&self, path: &Path) -> Result<Option<String>, String> {
        Ok(self.files.get(path).cloned())
    }

    fn list(&self, directory: &Path) -> Vec<PathBuf> {
        self.files.keys().filter(|path| path.parent() == Some(directory)).cloned().collect()
    }

    fn ownership(&self, path: &Path) -> Option<FileOwnership> {
        self.entry(path).map(|_| FileOwnership::public())
    }

    fn has_account(&self, database: &str, key: &str) -> bool {
        self.accounts.contains(&format!("{database} {key}"))
    }

    fn has_binary(&self, name: &str) -> bool {
        name == "apt-get" || self.packages.contains_key(name)
    }

    fn is_package_configured(&self, package: &str) -> bool {
        self.packages.get(package) == Some(&true)
    }

    fn is_dpkg_interrupted(&self) -> bool {
        self.packages.values().any(|is_configured| !is_configured)
    }

    fn unit_is(&self, unit: &str, fact: UnitFact) -> bool {
        self.units.contains(unit) != (fact == UnitFact::Disabled)
    }

    fn port_user(&self, port: u16) -> PortUser {
        match self.loaded_by_nginx.values().any(|text| baton_host::site::listens_on(text, port)) {
            true => PortUser::Nginx,
            false if self.taken_ports.contains(&port) => PortUser::Other,
            false => PortUser::Nobody,
        }
    }

    fn has_ipv6(&self) -> bool {
        false
    }

    fn now(&self) -> UnixTime {
        UnixTime::default()
    }

    fn has_engine(&self, engine: ContainerEngine) -> Result<bool, String> {
        Ok(self.packages.keys().any(|package| package.starts_with(&engine.to_string())))
    }

    fn ping_engine(&self, _: ContainerEngine) -> Result<(), String> {
        Ok(())
    }

    fn has_php_fpm(&self) -> bool {
        self.has_binary("php-fpm")
    }

    fn open_files_max(&self) -> u64 {
        u64::MAX
    }

    fn web_user(&self) -> &'static str {
        "www-data"
    }

    fn survey_nginx(&self, group: &GroupName, _: &[Domain]) -> Result<NginxSurvey, String> {
        let sites = self.files_below("/etc/nginx/sites-enabled").into_iter();
        Ok(NginxSurvey {
            ports: sites.map(|(file, line)| (80, file, line)).collect(),
            has_names_bucket_size: self.files.values().any(|it| it.contains("server_names_hash")),
            ..NginxSurvey::debian_default(group)
        })
    }

    fn nginx_config(&self) -> Result<String, String> {
        let files =
            ["conf.d", "sites-enabled"].map(|it| self.files_below(&format!("/etc/nginx/{it}")));
        let dump = |(path, text): (PathBuf, String)| {
            format!("# configuration file {}:\n{text}\n", path.display())
        };
        Ok(files.into_iter().flatten().map(dump).collect())
    }

    fn certified_domains(&self, group: &GroupName) -> (Vec<Domain>, PathBuf) {
        (Vec::new(), format!("/{group}+attempts").into())
    }

    fn has_welcome_page(&self) -> bool {
        self.files.get(Path::new(DEFAULT_SITE)).is_some_and(|text| text == "listen 80 ")
    }

    fn preview_site(&self, _: &GroupName, grant: &SiteGrant) -> String {
        format!("site in {}", grant.file.display())
    }

    fn certificate_terms(&self) -> String {
        "the terms".to_owned()
    }

    fn config_text(&self) -> Result<String, String> {
        Ok(self.files.get(Path::new(DEFAULT_CONFIG)).cloned().unwrap_or_default())
    }

    fn parse_config(&self, text: &str) -> Result<Config, String> {
        // Without the stored definitions of the machine that runs the test.
        Config::from_text(&format!("data_dir = '/nonexistent/baton'\n{text}"))
            .map_err(|error| error.to_string())
    }
}
