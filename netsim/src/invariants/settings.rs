//! Rules Settings and Secrets: failed settings do not stay, and only servers that an operator has
//! admitted can read a variable.

use baton_protocol::node::settings::ProcessSettings;
use baton_rollout::cluster::ClusterState;
use baton_rollout::cluster::command::ClusterCommand;
use baton_rollout::cluster::settings::SettingsCommand;
use baton_rollout::cluster::signed_command::VerifiedCommand;

use super::InvariantChecker;
use crate::engine::event::Host;
use crate::host::simulated_host::SimulatedHost;
use crate::run::mesh::group;

/// Checks a command that has taken effect.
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
    let (has, desired) =
        (machine.service.settings.id, cluster.groups().get(&group())?.settings.in_force);
    (has != desired).then(|| {
        format!("rule Settings: host {host} runs with revision {has}, and not with {desired}")
    })
}

impl InvariantChecker {
    /// Checks the settings that a daemon has decrypted.
    pub(crate) fn check_decrypted_settings(
        &mut self,
        host: Host,
        machine: &SimulatedHost,
        offer: &ProcessSettings,
    ) {
        let revisions = [&offer.current].into_iter().chain(offer.on_trial.iter().map(|(_, it)| it));
        let can_read = revisions.flat_map(|it| it.variables.values()).any(Option::is_some);
        if can_read && !self.admitted.contains(&machine.config.node) {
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
        offer: &ProcessSettings,
    ) {
        let group = machine.daemon.as_ref().and_then(|it| it.cluster().groups().get(&group()));
        // A server that started before the group had config snippets may keep running.
        if self.provisioned.insert(machine.config.node)
            && group.is_some_and(|it| it.settings.lines.is_some())
        {
            self.fail(&format!(
                "rule Parity: the new host {host} starts without the group's lines"
            ));
        }
        if group.and_then(|it| it.active()).is_some_and(|it| it.is_rolling_back())
            && offer.on_trial.is_some()
        {
            self.fail(&format!(
                "rule Settings: host {host} starts with settings that were taken back"
            ));
        }
    }
}
