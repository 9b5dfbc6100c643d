//! Provisions a server for a group: packages, nginx and PHP files, a unit, and entries in
//! `node.toml`.
//!
//! All of this gives power over the machine. So only a command that runs as root does it, after an
//! admin has seen the [`ProvisioningPlan`], and never the daemon.
//!
//! - `request` describes the desired state, `change` is one step towards it, and `lock` lets one
//!   command run at a time.
//! - `kind` plans a container engine or a [`file_site`], and `activation` a directory with its command.
//! - [`server_template`] plans a copy of another server's setup.
//! - [`frontend`] plans the domains of a balancer, and [`external_balancer`] the site behind an
//!   external balancer.
//! - [`snippets`] plans the user's config snippets, and `site_settings` the `[site]` table.
//! - [`apt`] installs packages, and `firewall` warns about ufw.
//! - [`undo`] reverses all of it for a removed group.

mod activation;
pub mod apt;
pub(crate) mod change;
pub mod external_balancer;
pub mod file_site;
mod firewall;
pub mod frontend;
mod kind;
pub(crate) mod lock;
mod request;
pub mod server_template;
mod site_settings;
pub mod snippets;
pub mod undo;

use std::collections::BTreeSet;
use std::fs::File;
use std::path::Path;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use activation::ActivationChange;
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_api::systemctl::{DAEMON_UNIT, systemctl};
use baton_files::paths::DEFAULT_CONFIG;
use baton_host::config::{self, Config, GroupConfig, UnitOrigin, edit};
use baton_host::provisioning_records::{self as records, UnfinishedProvisioning, WrittenSnippets};
use change::PlanStep;
pub use lock::PROGRESS_PREFIX;
pub use request::{GroupBlueprint, GroupRole, ProvisionRequest};
use snippets::SnippetsChange;

/// Time for nginx to open its ports, and for a container engine to respond.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(15);

/// Changes that this server still needs. After a failure or a kill, a new plan has the remaining
/// ones.
#[derive(Default)]
struct ProvisioningPlan {
    /// Packages, which come before all other changes.
    packages: BTreeSet<String>,
    changes: Vec<PlanStep>,
    /// Hints for the admin, such as that a file is left unchanged.
    notes: Vec<String>,
    /// Hashes of the config snippets, the directory and the command, if the plan changes them.
    hashes: BTreeSet<String>,
    /// Files that come from another server, and not from baton.
    copied_files: BTreeSet<std::path::PathBuf>,
    is_resumed: bool,
}

/// A plan as it is shown to the admin.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanSummary {
    /// Changes, with the text of each file that has no secrets.
    pub changes: Vec<String>,
    /// Those of `changes` whose further lines are a file that baton has generated.
    #[serde(default)]
    pub generated_files: BTreeSet<String>,
    /// Warnings and hints.
    pub notes: Vec<String>,
    /// Hashes of the config snippets, the directory and the command among the changes.
    #[serde(rename = "lines", default)]
    pub snippet_hashes: BTreeSet<String>,
}

/// Compares this server with a request. Changes nothing, and blocks.
///
/// # Errors
/// The server cannot be provisioned. The message says why.
pub fn plan(request: &ProvisionRequest) -> Result<PlanSummary, String> {
    let _lock = lock::acquire()?;
    let mut summary = ProvisioningPlan::new(
        request,
        records::load(&UnfinishedProvisioning::path(&request.group))?,
    )?
    .summary();
    summary.notes.extend(firewall::notes(request, &parse_config(&config_text()?)?));
    Ok(summary)
}

/// Applies the changes if they are still the ones that were `shown_summary`, and checks the result.
/// Does blocking I/O.
///
/// # Errors
/// A change has failed, and the later ones were skipped. Or the server still differs from the
/// request.
pub fn apply(
    request: &ProvisionRequest,
    shown_summary: &PlanSummary,
    should_reload_daemon: bool,
) -> Result<(), String> {
    let (lock, record_path) = (lock::acquire()?, UnfinishedProvisioning::path(&request.group));
    let plan = ProvisioningPlan::new(request, records::load(&record_path)?)?;
    if plan.summary().changes != shown_summary.changes {
        return Err("the server has changed since its plan was shown".to_owned());
    }
    let changes_nginx = plan.changes.iter().any(PlanStep::is_for_nginx);
    records::store(
        &record_path,
        &UnfinishedProvisioning {
            packages: plan.packages.clone(),
            has_new_nginx: plan.drops_welcome_page(),
            needs_nginx_reload: changes_nginx,
        },
    )?;
    plan.install_packages(&lock)?;
    records::store(
        &record_path,
        &UnfinishedProvisioning {
            needs_nginx_reload: changes_nginx,
            has_new_nginx: plan.drops_welcome_page(),
            ..UnfinishedProvisioning::default()
        },
    )?;
    plan.changes.iter().try_for_each(PlanStep::apply)?;
    check_outcome(request)?;
    let is_for_daemon =
        |change: &PlanStep| !matches!(change, PlanStep::Snippets(..) | PlanStep::ReloadNginx);
    if should_reload_daemon
        && (plan.is_resumed || !plan.packages.is_empty() || plan.changes.iter().any(is_for_daemon))
    {
        reload_daemon()?;
    }
    change::delete(&record_path)
}

fn reload_daemon() -> Result<(), String> {
    if systemctl(&["is-active", DAEMON_UNIT]).is_ok() {
        systemctl(&["reload", DAEMON_UNIT])
    } else {
        Ok(())
    }
}

/// Waits until a new plan is empty.
fn check_outcome(request: &ProvisionRequest) -> Result<(), String> {
    let started = Instant::now();
    loop {
        let outcome = ProvisioningPlan::new(request, None).and_then(|remaining_plan| {
            // A system may forbid packages to start their units, such as the timer of certbot.
            remaining_plan
                .changes
                .iter()
                .filter(|change| matches!(change, PlanStep::Start(_)))
                .try_for_each(PlanStep::apply)?;
            remaining_plan.summary().changes.first().map_or(Ok(()), |description| {
                let first_line =
                    description.lines().next().unwrap_or_default().trim_end_matches(':');
                Err(format!("this has had no effect: {first_line}. For the cause: journalctl -e"))
            })
        });
        if outcome.is_ok() || started.elapsed() > SETTLE_TIMEOUT {
            return outcome;
        }
        std::thread::sleep(Duration::from_millis(250));
    }
}

impl ProvisioningPlan {
    fn new(
        request: &ProvisionRequest,
        unfinished: Option<UnfinishedProvisioning>,
    ) -> Result<Self, String> {
        let (group, config_before) = (&request.group, config_text()?);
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
        let config = parse_config(&config_after)?;
        let activation = match &request.activation {
            Some(desired) => {
                ActivationChange::new(group, desired, [&parse_config(&config_before)?, &config])?
            }
            None => ActivationChange::default(),
        };
        let changes_nginx = unfinished.as_ref().is_some_and(|earlier| earlier.needs_nginx_reload)
            && kind::has_binary("nginx");
        let mut plan = unfinished.map(Self::resume).unwrap_or_default();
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
        UnfinishedProvisioning { packages, has_new_nginx, .. }: UnfinishedProvisioning,
    ) -> Self {
        // If apt never started, the current request decides which packages are needed.
        let has_begun =
            apt::is_interrupted() || packages.iter().any(|package| apt::is_configured(package));
        let packages = if has_begun { packages } else { BTreeSet::new() };
        let site = Path::new(change::DEFAULT_SITE);
        let drops_welcome_page = has_new_nginx
            && ((packages.contains("nginx") && !apt::is_configured("nginx"))
                || external_balancer::is_welcome_page(site));
        Self {
            packages,
            changes: Vec::from_iter(drops_welcome_page.then_some(PlanStep::DropDefaultSite)),
            is_resumed: true,
            ..Self::default()
        }
    }

    fn add_snippets(
        &mut self,
        request: &ProvisionRequest,
        settings: Option<&GroupConfig>,
    ) -> Result<(), String> {
        let Some(desired) = request.snippets.clone() else { return Ok(()) };
        desired.files.check()?;
        let php_user = match settings.map(|settings| &settings.unit.origin) {
            Some(UnitOrigin::Generated { user: Some(user) }) => user.clone(),
            _ => baton_host::site::web_user().to_owned(),
        };
        let change = SnippetsChange { group: request.group.clone(), desired, php_user };
        let (description, changes_files) = change.differences()?;
        self.hashes.extend(changes_files.then(|| change.desired.hash.clone()));
        if change.changes_php() {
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
            && (has_new_file || !WrittenSnippets::path(&request.group).exists())
        {
            self.changes.push(PlanStep::Snippets(change, "test the group's own lines".to_owned()));
        }
        Ok(())
    }

    fn drops_welcome_page(&self) -> bool {
        self.changes.iter().any(|change| matches!(change, PlanStep::DropDefaultSite))
    }

    fn summary(&self) -> PlanSummary {
        let mut packages = Vec::from_iter(self.packages.iter().map(String::as_str));
        packages.sort_by_key(|package| *package != "nginx");
        let install_line =
            (!packages.is_empty()).then(|| format!("install the packages {}", packages.join(" ")));
        let resume_line =
            self.is_resumed.then(|| "finish what an earlier command has begun".to_owned());
        let changes = resume_line
            .into_iter()
            .chain(install_line)
            .chain(self.changes.iter().map(PlanStep::describe));
        let generated_files = self.changes.iter().filter(|change| match change {
            PlanStep::File(file) => !self.copied_files.contains(&file.path),
            // An update may undo an admin's edits.
            PlanStep::Site { path, .. } | PlanStep::Replace { path, .. } => !path.exists(),
            _ => false,
        });
        PlanSummary {
            changes: changes.collect(),
            generated_files: generated_files.map(PlanStep::describe).collect(),
            notes: self.notes.clone(),
            snippet_hashes: self.hashes.clone(),
        }
    }

    fn install_packages(&self, lock: &File) -> Result<(), String> {
        if self.packages.is_empty() {
            return Ok(());
        }
        lock::print_progress("installs packages");
        apt::install(&self.packages, lock).or_else(|reason| {
            // The package starts nginx. Its welcome page makes that fail without IPv6, or if
            // another process has port 80.
            if !self.drops_welcome_page() || !Path::new(change::DEFAULT_SITE).is_symlink() {
                return Err(reason);
            }
            PlanStep::DropDefaultSite.apply().and_then(|()| apt::install(&self.packages, lock))
        })
    }
}

pub(crate) fn config_text() -> Result<String, String> {
    let file = Path::new(DEFAULT_CONFIG);
    match file.exists() {
        true => config::read(file).map_err(|error| format!("{DEFAULT_CONFIG}: {error}")),
        false => Ok(String::new()),
    }
}

/// Returns the configuration that a daemon would have with this `node.toml`.
pub(crate) fn parse_config(text: &str) -> Result<Config, String> {
    Config::from_text(text)
        .map_err(|reason| format!("the new lines do not fit its configuration: {reason}"))
}
