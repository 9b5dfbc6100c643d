//! The state between a server's migration and the start of the new log.
//!
//! Each server has applied the tail of its old log by today's rules, so their states may differ. No
//! entry is ever applied to such a state. The newest one becomes the start of the new log, and
//! replaces all others.

use super::apply::AppliedEntry;
use super::audit;
use super::command::ClusterCommand;
use super::event::CommandRejection;
use super::signed_command::VerifiedCommand;
use crate::release::state::RegisteredRelease;
use crate::state::ClusterState;
use baton_base::collect::CollectTree as _;
use baton_base::id::{LogIndex, NodeId, Term};
use baton_base::level::Level;
use baton_base::time::UnixTime;
use baton_mesh::trust::credential::Signer;

impl ClusterState {
    /// Returns whether the state was computed by rules that this binary does not have.
    pub fn needs_migration(&self) -> bool {
        self.mesh.is_some() && self.level < Level::PREVIOUS
    }

    /// Marks the state as the end of an old log, whose last entry has this term.
    pub fn mark_migrated(&mut self, term: Term) {
        (self.level, self.migrated_term) = (Level::HIGHEST, Some(term));
    }

    /// Returns whether the state is migrated, and waits for the new log.
    pub fn awaits_new_log(&self) -> bool {
        self.migrated_term.is_some()
    }

    /// Orders the states of a mesh. Migrated ones are compared as Raft compares logs, and are older
    /// than any state of a running log.
    pub fn recency(&self) -> impl Ord + use<> {
        (self.mesh.is_some() && !self.awaits_new_log(), self.migrated_term, self.applied_index)
    }

    /// Returns the member that founded the mesh, unless it has left. Only its grant expires at time
    /// 0.
    pub fn founder(&self) -> Option<NodeId> {
        let mut certificates = self.members.values().map(|member| &member.certificate);
        let founder =
            certificates.find(|it| it.grant().is_ok_and(|grant| grant.expires == UnixTime(0)));
        founder.map(|certificate| certificate.node)
    }

    /// Signs the releases of format 1, whose signatures carry no credentials.
    pub fn sign_unsigned_releases(&mut self, signer: &Signer) {
        if self.releases.values().any(|release| release.signed.signatures.is_empty()) {
            self.sign_again(signer, &self.releases.keys().copied().collect_set());
        }
    }

    /// Applies a command of format 1, in which every member was an operator. `release` is what a
    /// `Register` adds, if a publisher has signed it.
    pub(crate) fn apply_unsigned(
        &mut self,
        index: LogIndex,
        verified: &VerifiedCommand,
        release: Option<RegisteredRelease>,
    ) -> AppliedEntry {
        self.applied_index = index;
        let outcome = match (&verified.command, release) {
            _ if self.mesh.is_some() && !self.members.contains_key(&verified.by) => {
                Err(CommandRejection::NotMember)
            }
            (_, Some(release)) if !self.releases.contains_key(&release.signed.id()) => {
                self.insert_release(release)
            }
            (ClusterCommand::Steer { group, rollout, stage, operation, .. }, _) => {
                self.apply_rollout_operation(group, (*rollout, *stage), operation, verified.at)
            }
            _ => self.apply_command(index, verified),
        };
        if let Some(description) = audit::describe(self, &verified.command, outcome.is_ok()) {
            self.audit.record(index, verified, description, &outcome);
        }
        AppliedEntry { index, origin: Some((verified.by, verified.request_number)), outcome }
    }

    /// A token of format 1 names no voters, so no server can join with it.
    pub(crate) fn withdraw_all_tokens(&mut self) {
        self.tokens.values_mut().for_each(|token| token.is_withdrawn = true);
    }
}
