//! Compares a [`Machine`] with a request, and lists the changes. It does no I/O.

use std::collections::BTreeSet;

use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_files::paths::DEFAULT_CONFIG;
use baton_host::config::{self, GroupConfig, UnitOrigin, edit};
use baton_host::provisioning_records::{UnfinishedProvisioning, WrittenSnippets};

use super::activation::ActivationChange;
use super::change::{self, PlanStep};
use super::machine::Machine;
use super::snippets::SnippetsChange;
use super::{PlanSummary, ProvisionRequest, kind, site_settings};

/// Changes that this server still needs. After a failure or a kill, a new plan has the remaining
/// ones.
pub(super) struct ProvisioningPlan<'a> {
    pub(super) machine: &'a dyn Machine,
    /// Packages, which come before all other changes.
    pub(super) packages: BTreeSet<String>,
    pub(super) changes: Vec<PlanStep>,
    /// Hints for the admin, such as that a file is left unchanged.
    pub(super) notes: Vec<String>,
    /// Hashes of the config snippets, the directory and the command, if the plan changes them.
    pub(super) hashes: BTreeSet<String>,
    /// Files that come from another server, and not from baton.
    pub(super) copied_files: BTreeSet<std::path::PathBuf>,
    pub(super) is_resumed: bool,
    /// Files that an interrupted command has not created yet.
    pub(super) pending_files: BTreeSet<std::path::PathBuf>,
}

/// One thing that the executor of a plan does. A command can be killed between any two.
pub(super) enum ProvisionAction<'a> {
    /// Store what a later plan could not see on the machine, or delete that record.
    Record(Option<UnfinishedProvisioning>),
    Install(&'a BTreeSet<String>),
    Change(&'a PlanStep),
    /// Wait until a new plan is empty.
    Verify,
    ReloadDaemon,
}

impl<'a> ProvisioningPlan<'a> {
    /// Returns the plan that also finishes what an interrupted command has begun.
    pub(super) fn resuming(
        machine: &'a dyn Machine,
        request: &ProvisionRequest,
    ) -> Result<Self, String> {
        Self::new(machine, request, machine.json(&UnfinishedProvisioning::path(&request.group))?)
    }

    pub(super) fn new(
        machine: &'a dyn Machine,
        request: &ProvisionRequest,
        unfinished: Option<UnfinishedProvisioning>,
    ) -> Result<Self, String> {
        let (group, config_before) = (&request.group, machine.config_text()?);
        let to_config_error = |error| format!("{DEFAULT_CONFIG}: {error}");
        let served_kind = request.kind.filter(|_| !request.only_builds);
        let tables = request.template.iter().map(|it| it.table.clone());
        let mut config_after = config_before.clone();
        for table in tables.chain(served_kind.map(|it| kind::config_table(group, it))) {
            config_after =
                edit::with_missing_keys(&config_after, group, &table).map_err(to_config_error)?;
        }
        let engine = request.kind.and_then(kind::engine_of);
        if let Some(engine) = engine {
            config_after =
                edit::with_builds(&config_after, group, engine).map_err(to_config_error)?;
        }
        if let Some(activation) = &request.activation {
            activation.check()?;
            config_after = config::activation::with_activation(&config_after, group, activation)
                .map_err(to_config_error)?;
        }
        let config = machine.parse_config(&config_after)?;
        let activation = match &request.activation {
            Some(desired) => ActivationChange::new(
                machine,
                group,
                desired,
                [&machine.parse_config(&config_before)?, &config],
            )?,
            None => ActivationChange::default(),
        };
        let changes_nginx = unfinished.as_ref().is_some_and(|earlier| earlier.needs_nginx_reload)
            && machine.has_binary("nginx");
        let mut plan = Self {
            machine,
            packages: BTreeSet::new(),
            changes: Vec::new(),
            notes: Vec::new(),
            hashes: BTreeSet::new(),
            copied_files: BTreeSet::new(),
            is_resumed: false,
            pending_files: BTreeSet::new(),
        };
        if let Some(unfinished) = unfinished {
            plan.resume(unfinished);
        }
        plan.hashes.extend(activation.new_values.hashes());
        plan.notes.extend(activation.notes);
        if let Some(template) = &request.template {
            template.add_to(&mut plan)?;
        }
        match (served_kind.zip(config.groups.get(group)), config.builds.get(group)) {
            (Some((kind, settings)), _) => kind::add_to(&mut plan, request, kind, settings)?,
            (None, Some(engine)) => kind::add_engine(&mut plan, *engine)?,
            (None, None) => {}
        }
        if let Some(frontend_site) = &request.frontend_site {
            frontend_site.add_to(&mut plan, group, request.cdn())?;
        }
        if let Some(external_site) = &request.external_site {
            external_site.add_to(&mut plan, group, request.cdn())?;
        }
        plan.add_snippets(request, config.groups.get(group))?;
        site_settings::add_to(&mut plan, request)?;
        if changes_nginx || plan.changes.iter().any(PlanStep::is_for_nginx) {
            plan.changes.push(PlanStep::ReloadNginx);
        }
        if config_after != config_before {
            let mut table = edit::extract_group(&config_after, group)
                .map_err(to_config_error)?
                .unwrap_or_default();
            if let Some(engine) = config.builds.get(group) {
                table = edit::with_builds(&table, group, *engine).map_err(to_config_error)?;
            }
            if request.is_config_read_only {
                return Err(format!(
                    "another tool writes {DEFAULT_CONFIG}. Add these keys to the configuration that it has:{}",
                    change::indented(&table)
                ));
            }
            let description = match activation.description.filter(|_| request.template.is_none()) {
                Some(effect) => format!("{effect} (by {DEFAULT_CONFIG})"),
                None => {
                    format!("add to {DEFAULT_CONFIG}, so that it has:{}", change::indented(&table))
                }
            };
            plan.changes.push(PlanStep::Configure { text: config_after, description });
        }
        plan.changes.sort_by_key(PlanStep::phase);
        Ok(plan)
    }

    fn resume(
        &mut self,
        UnfinishedProvisioning { packages, has_new_nginx, new_files, .. }: UnfinishedProvisioning,
    ) {
        let machine = self.machine;
        // If apt never started, the current request decides which packages are needed.
        if machine.is_dpkg_interrupted()
            || packages.iter().any(|it| machine.is_package_configured(it))
        {
            self.packages = packages;
        }
        let installs_nginx =
            self.packages.contains("nginx") && !machine.is_package_configured("nginx");
        if has_new_nginx && (installs_nginx || machine.has_welcome_page()) {
            self.changes.push(PlanStep::DropDefaultSite);
        }
        self.pending_files.extend(new_files.into_iter().filter(|path| !machine.exists(path)));
        self.is_resumed = true;
    }

    fn add_snippets(
        &mut self,
        request: &ProvisionRequest,
        settings: Option<&GroupConfig>,
    ) -> Result<(), String> {
        let Some(desired) = request.snippets.clone() else { return Ok(()) };
        desired.files.check()?;
        let php_user = match settings.map(|settings| &settings.unit.origin) {
            Some(UnitOrigin::Generated { user: Some(user) }) => Some(user.clone()),
            _ => None,
        };
        let change = SnippetsChange { group: request.group.clone(), desired, php_user };
        let (description, changes_files) = change.differences(self.machine)?;
        self.hashes.extend(changes_files.then(|| change.desired.hash.clone()));
        if change.changes_php(self.machine) {
            self.notes.push(format!(
                "PHP gets its lines at its next start: {}",
                suggest(Fix::restart(&request.group))
            ));
        }
        // A new preset or pool must work with the snippets, and an interrupted command may have
        // left them untested.
        let has_new_file = self.is_resumed
            || self.changes.iter().any(|change| matches!(change, PlanStep::File(_)));
        if !description.is_empty() {
            self.changes.push(PlanStep::Snippets(change, description.join("\n")));
        } else if !change.desired.files.0.is_empty()
            && (has_new_file || !self.machine.exists(&WrittenSnippets::path(&request.group)))
        {
            self.changes.push(PlanStep::Snippets(change, "test your own lines".to_owned()));
        }
        Ok(())
    }

    pub(super) fn drops_welcome_page(&self) -> bool {
        self.changes.iter().any(|change| matches!(change, PlanStep::DropDefaultSite))
    }

    pub(super) fn summary(&self) -> PlanSummary {
        let mut packages = Vec::from_iter(self.packages.iter().map(String::as_str));
        packages.sort_by_key(|package| *package != "nginx");
        let install_line =
            (!packages.is_empty()).then(|| format!("install the packages {}", packages.join(" ")));
        let resume_line =
            self.is_resumed.then(|| "finish what an earlier command has begun".to_owned());
        let changes = resume_line
            .into_iter()
            .chain(install_line)
            .chain(self.changes.iter().map(|change| change.describe(self.machine)));
        let generated_files = self.changes.iter().filter(|change| match change {
            PlanStep::File(file) => !self.copied_files.contains(&file.path),
            // An update may undo an admin's edits.
            PlanStep::Site { path, .. } | PlanStep::Replace { path, .. } => {
                !self.machine.exists(path)
            }
            _ => false,
        });
        PlanSummary {
            changes: changes.collect(),
            generated_files: generated_files.map(|change| change.describe(self.machine)).collect(),
            notes: self.notes.clone(),
            snippet_hashes: self.hashes.clone(),
        }
    }

    /// Returns all that is to do, in order. `has_daemon` says whether the daemon runs the group now.
    pub(super) fn actions(&self, has_daemon: bool) -> Vec<ProvisionAction<'_>> {
        let record = |packages| {
            ProvisionAction::Record(Some(UnfinishedProvisioning {
                packages,
                has_new_nginx: self.drops_welcome_page(),
                needs_nginx_reload: self.changes.iter().any(PlanStep::is_for_nginx),
                new_files: self
                    .changes
                    .iter()
                    .filter_map(|change| change.new_file(self.machine))
                    .collect(),
            }))
        };
        let mut actions = Vec::new();
        if !self.packages.is_empty() {
            actions
                .extend([record(self.packages.clone()), ProvisionAction::Install(&self.packages)]);
        }
        actions.push(record(BTreeSet::new()));
        actions.extend(self.changes.iter().map(ProvisionAction::Change));
        actions.push(ProvisionAction::Verify);
        let is_for_daemon =
            |change: &PlanStep| !matches!(change, PlanStep::Snippets(..) | PlanStep::ReloadNginx);
        let needs_reload =
            self.is_resumed || !self.packages.is_empty() || self.changes.iter().any(is_for_daemon);
        actions.extend((has_daemon && needs_reload).then_some(ProvisionAction::ReloadDaemon));
        actions.push(ProvisionAction::Record(None));
        actions
    }
}
