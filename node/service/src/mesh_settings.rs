//! Applies the settings that the mesh stores for a group, such as its variables, to the processes
//! on this server. A revision is one version of those settings.

use std::path::Path;
use std::sync::Arc;

use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_base::collect::CollectTree as _;
use baton_base::id::{ReleaseId, RevisionId};
use baton_protocol::node::settings::{DecryptedRevision, ProcessSettings};
use baton_rollout::balancer::port_access::PortAccess;
use baton_rollout::release::closed_paths::InheritedClosedPaths;
use baton_spec::service::ServiceSpec;
use tokio::sync::watch;

use super::launch::{Launch, Launcher};
use super::settings_support::local_variables;
use super::systemd::unit_file::is_loader_variable;
use baton_files::access::FileAccess;
use baton_host::store::write_atomically;

/// File that holds the revision of an instance's last start.
const REVISION_FILE: &str = "revision";

/// Current settings of one group. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct SharedMeshSettings(watch::Sender<ProcessSettings>);

impl SharedMeshSettings {
    pub(crate) fn set(&self, settings: ProcessSettings) {
        self.0.send_replace(settings);
    }

    /// Makes the instances check their settings and their site immediately.
    pub(crate) fn wake(&self) {
        self.0.send_modify(|_| {});
    }

    fn get(&self) -> ProcessSettings {
        self.0.borrow().clone()
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<ProcessSettings> {
        self.0.subscribe()
    }

    /// Returns the paths that stay blocked even under earlier releases; `None` until the log is
    /// known.
    pub(crate) fn inherited_closed_paths(&self) -> Option<InheritedClosedPaths> {
        self.get().inherited_closed_paths
    }

    /// Returns the hosts of each balancer.
    pub(crate) fn balancer_hosts(&self) -> Vec<Vec<String>> {
        self.get().proxies
    }

    pub(crate) fn port_access(&self) -> PortAccess {
        self.0.borrow().port_access.clone()
    }

    pub(crate) fn needs_ipv6(&self) -> bool {
        self.0.borrow().needs_ipv6
    }

    /// Returns the main domain of the group.
    pub(crate) fn domain(&self) -> Option<String> {
        self.0.borrow().domain.as_ref().map(ToString::to_string)
    }

    /// Returns the settings for a process of `release`.
    pub(crate) fn for_release(&self, release: ReleaseId) -> Arc<DecryptedRevision> {
        Arc::clone(self.get().revision_for(release))
    }
}

/// Returns the variables of a revision that this server can read.
pub(crate) fn readable_variables(
    revision: &DecryptedRevision,
) -> impl Iterator<Item = (&String, &str)> {
    revision.variables.iter().filter_map(|(name, value)| Some((name, value.as_ref()?.0.as_str())))
}

/// Returns the revision with which the instance in `dir` was last started.
pub(crate) fn last_start_revision(dir: &Path) -> RevisionId {
    match std::fs::read_to_string(dir.join(REVISION_FILE)) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => RevisionId::default(),
        result => result
            .ok()
            .and_then(|it| it.trim().parse().ok())
            .map_or(RevisionId::UNKNOWN, RevisionId),
    }
}

/// Records the revision with which the instance in `dir` starts.
pub(crate) fn record_start(dir: &Path, revision: RevisionId) -> Result<(), String> {
    if last_start_revision(dir) == revision {
        return Ok(());
    }
    FileAccess::Private
        .ensure_directory(dir)
        .map_err(|error| format!("{}: {error}", dir.display()))?;
    write_atomically(&dir.join(REVISION_FILE), revision.to_string().as_bytes())
        .map_err(|it| it.to_string())
}

impl Launcher {
    /// Returns the variables of a revision that the processes get on this server.
    pub(crate) fn group_variables<'a>(
        &self,
        revision: &'a DecryptedRevision,
    ) -> impl Iterator<Item = (&'a String, &'a str)> + use<'a> {
        let takes_group_env = self.config.takes_group_env;
        readable_variables(revision).filter(move |_| takes_group_env)
    }

    /// Adds the group's variables to those of a release. The group's values win.
    pub(super) fn add_variables(&self, spec: &mut ServiceSpec, revision: &DecryptedRevision) {
        for run in [&mut spec.run].into_iter().chain(spec.workers.values_mut()) {
            run.env.extend(
                self.group_variables(revision)
                    .map(|(name, value)| (name.clone(), value.to_owned())),
            );
        }
    }

    /// Rejects a start if a variable of the group would not reach the processes unchanged.
    pub(crate) fn check_variables(&self, launch: &Launch) -> Result<(), String> {
        let has_command = !self.config.unit.environment.command.is_empty();
        for (name, value) in
            launch.revision.variables.iter().filter(|_| self.config.takes_group_env)
        {
            let reason = match (value, &launch.container) {
                (None, _) => &format!("cannot be read on this server: {}", suggest(Fix::status())),
                (Some(value), Some(_)) if value.0.contains(['\n', '\r']) => {
                    "has a line break, which no engine passes on to a container: encode it, for example with base64"
                }
                (_, None) if has_command && is_loader_variable(name) => {
                    "is refused where node.toml has an env_command"
                }
                _ => continue,
            };
            return Err(format!("the variable {name} of {} {reason}", self.group));
        }
        Ok(())
    }

    /// Returns the names of the group's settings that this server overrides. Does blocking I/O.
    pub(crate) fn overrides(&self) -> Vec<String> {
        let (ProcessSettings { current: current_revision, trial_revision: on_trial, .. }, unit) =
            (self.mesh_settings.get(), self.config.slot_unit(self.slot));
        let revisions = || [&current_revision].into_iter().chain(on_trial.iter().map(|(_, it)| it));
        let vars = revisions()
            .flat_map(|it| it.vars.keys())
            .filter(|it| self.config.vars.contains_key(*it));
        let mut variables = revisions().flat_map(|it| it.variables.keys()).collect_set();
        let mut names =
            Vec::from_iter(self.config.overridden_keys.iter().map(|it| (*it).to_owned()));
        if !variables.is_empty() && !self.config.takes_group_env {
            names.push("all variables, unless it has group_env = true".to_owned());
            variables.clear();
        } else if !variables.is_empty() {
            let local_names = local_variables(&unit);
            variables.retain(|it| local_names.contains(*it));
        }
        variables.extend(vars);
        names.extend(variables.into_iter().cloned());
        names
    }
}
