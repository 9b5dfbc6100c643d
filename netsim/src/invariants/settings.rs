//! Invariant: settings whose rollout has failed do not stay in use (rule Settings), and only
//! servers that an operator has admitted can read a secret variable (rule Secrets).

use baton_protocol::node::settings::ProcessSettings;
use baton_rollout::log::command::ClusterCommand;
use baton_rollout::log::signed_command::VerifiedCommand;
use baton_rollout::settings::command::SettingsCommand;
use baton_rollout::state::ClusterState;

use super::InvariantChecker;
use crate::engine::event::Host;
use crate::host::simulated_host::SimulatedHost;
use crate::run::mesh::group;

/// Checks that a command which has changed variables or config snippets was signed by a key that
/// may publish releases.
pub(super) fn check_author(verified: &VerifiedCommand) -> Result<(), String> {
    let may_release = verified.operator.as_ref().is_some_and(|it| !it.rights.services.is_empty());
    match matches!(
        verified.command,
        ClusterCommand::Settings(SettingsCommand::Change(_) | SettingsCommand::Lines(_))
    ) && !may_release
    {
        true => Err("rule Secrets: a key that may release nothing sets a variable".to_owned()),
        false => Ok(()),
    }
}

/// Returns a description of the mismatch if the service of an idle group does not run with the
/// settings in force.
pub(crate) fn revision_mismatch(
    cluster: &ClusterState,
    host: Host,
    machine: &SimulatedHost,
) -> Option<String> {
    let (running_revision, desired_revision) =
        (machine.service.settings.id, cluster.groups().get(&group())?.settings.in_force);
    (running_revision != desired_revision).then(|| {
        format!("rule Settings: host {host} runs with revision {running_revision}, and not with {desired_revision}")
    })
}

impl InvariantChecker {
    /// Checks the settings that a daemon has decrypted.
    pub(crate) fn check_decrypted_settings(
        &mut self,
        host: Host,
        machine: &SimulatedHost,
        settings: &ProcessSettings,
    ) {
        let revisions =
            [&settings.current].into_iter().chain(settings.trial_revision.iter().map(|(_, it)| it));
        let can_read = revisions.flat_map(|it| it.variables.values()).any(Option::is_some);
        if can_read && !self.admitted_to_secrets.contains(&machine.config.node) {
            self.fail(&format!(
                "rule Secrets: host {host} reads a secret, and nobody has admitted it"
            ));
        }
    }

    /// Checks the settings with which a service has just been told to start.
    pub(crate) fn check_start_settings(
        &mut self,
        host: Host,
        machine: &SimulatedHost,
        settings: &ProcessSettings,
    ) {
        let group = machine.daemon.as_ref().and_then(|it| it.cluster().groups().get(&group()));
        // A server that started before the group had config snippets may keep running.
        if self.provisioned_nodes.insert(machine.config.node)
            && group.is_some_and(|it| it.settings.snippets.is_some())
        {
            self.fail(&format!(
                "rule Parity: the new host {host} starts without the group's lines"
            ));
        }
        if group.and_then(|it| it.active_rollout()).is_some_and(|it| it.is_rolling_back())
            && settings.trial_revision.is_some()
        {
            self.fail(&format!(
                "rule Settings: host {host} starts with settings that were taken back"
            ));
        }
    }
}
