//! Hands each command about a group's settings to the module that applies it.

use super::command::SettingsCommand;
use crate::log::event::{ClusterEvent, CommandRejection};
use crate::log::signed_command::VerifiedCommand;
use crate::state::ClusterState;
use baton_base::id::LogIndex;

impl ClusterState {
    pub(crate) fn apply_settings(
        &mut self,
        index: LogIndex,
        verified: &VerifiedCommand,
        command: &SettingsCommand,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        match command {
            SettingsCommand::DefineV7(request) => {
                self.edit_document(&request.group, None, |cluster| cluster.define(request))
            }
            SettingsCommand::Replace(request) => self.replace_document(request),
            SettingsCommand::Change(change) => self.change_settings(index, verified, change),
            SettingsCommand::Share(group, keys) => self.share_keys(group, keys),
            SettingsCommand::Lines(request) => self.set_snippets(request),
            SettingsCommand::Parity(report) => self.record_consistency(report),
            SettingsCommand::Suspend(request) => self.suspend((index, verified.at), request),
            SettingsCommand::Seat((group, change)) => self.change_lease(index, group, *change),
        }
    }
}
