//! Applies the entries of the log.
//!
//! [`ClusterState`] is a pure function of the consensus log. Every node calls
//! [`ClusterState::apply`] with the same entries in the same order, and gets back what each entry
//! changed. An invalid command is rejected and changes nothing. A permit (the right to take one
//! server out of service) is also rejected if it exceeds the cap, so even a faulty coordinator
//! cannot break rule Cap of `docs/safety.md`.

use super::audit;
use super::command::{ClusterCommand, RolloutOperation};
use super::event::{ClusterEvent, CommandRejection};
use super::signed_command::{SignedCommand, VerifiedCommand};
use crate::member::state::TokenOnRemoval;
use crate::permit::state::Permit;
use crate::rollout::creation::GroupRestartRequest;
use crate::state::ClusterState;
use baton_base::assertion::ENABLED;
use baton_base::collect::CollectTree as _;
use baton_base::id::{LogIndex, NodeId};
use baton_base::level::Level;
use baton_base::limits::{COMMAND_BYTES_MAX, REASON_BYTES_MAX};
use baton_base::mutant::Mutant;
use baton_base::{assertion, codec, mutant};
use baton_mesh::consensus::CommittedEntry;
use baton_mesh::trust::credential::SignedCredential;

/// Result of one log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppliedEntry {
    pub index: LogIndex,
    /// Node that submitted the command, and its request number. `None` for the consensus protocol's
    /// internal entries.
    pub origin: Option<(NodeId, u64)>,
    /// The changes, or the reason for the rejection.
    pub outcome: Result<Vec<ClusterEvent>, CommandRejection>,
}

impl ClusterState {
    /// Applies the entry at `index`. During the call, frames above the mesh's level (a release
    /// header, for example) cannot be decoded.
    ///
    /// # Panics
    /// If `index` does not directly follow [`ClusterState::applied_index`]. After a lost or
    /// repeated entry, this node would disagree with the mesh forever.
    pub fn apply(&mut self, index: LogIndex, entry: &CommittedEntry) -> AppliedEntry {
        assert_eq!(index, self.applied_index.next(), "entries are applied once and in order");
        self.applied_index = index;
        let applied_entry = |origin, outcome| AppliedEntry { index, origin, outcome };
        match entry {
            CommittedEntry::Nothing => applied_entry(None, Ok(Vec::new())),
            CommittedEntry::Voters(membership) => {
                self.set_voters(membership);
                applied_entry(None, Ok(vec![ClusterEvent::RosterChanged]))
            }
            CommittedEntry::Command(bytes) if bytes.len() > COMMAND_BYTES_MAX => {
                let text = format!("{} bytes, more than a command may have", bytes.len());
                applied_entry(None, Err(CommandRejection::Malformed(text)))
            }
            CommittedEntry::Command(bytes) => {
                let level = self.level.max(Level::for_frame(bytes));
                let verified =
                    match codec::with_readable_level(level, || VerifiedCommand::read(bytes)) {
                        Ok(verified) => verified,
                        Err(error) => {
                            return applied_entry(
                                None,
                                Err(CommandRejection::Malformed(error.to_string())),
                            );
                        }
                    };
                // These rejections are not audited, because anybody could otherwise fill the audit
                // log.
                let level_check = self.check_level(level, &verified.command);
                let checks = level_check.and_then(|()| self.check_authors(&verified));
                let is_upgraded = codec::readable_level() > level;
                if is_upgraded && mutant::active(Mutant::NewRulesForOldEntry) {
                    self.unproven_close_index = index;
                }
                let outcome = checks.and_then(|()| {
                    codec::with_readable_level(level, || self.apply_once(index, &verified))
                });
                if ENABLED {
                    self.check_invariants();
                }
                applied_entry(Some((verified.by, verified.request_number)), outcome)
            }
        }
    }

    /// Checks that the command is for this mesh, and that its node and operator key may submit it.
    fn check_authors(&self, verified: &VerifiedCommand) -> Result<(), CommandRejection> {
        let VerifiedCommand { mesh, by, at, operator, command, .. } = verified;
        let expected_mesh = match (command, &self.mesh) {
            (ClusterCommand::Found { .. }, Some(_)) => {
                return Err(CommandRejection::AlreadyFounded);
            }
            (ClusterCommand::Found { mesh, founder, .. }, None)
                if founder.certificate.node == *by =>
            {
                *mesh
            }
            (_, Some((mesh, _))) => *mesh,
            (_, None) => return Err(CommandRejection::NotMember),
        };
        if *mesh != expected_mesh {
            return Err(CommandRejection::Untrusted("the command is for another mesh".to_owned()));
        }
        if self.mesh.is_none() {
            return Ok(()); // the founder's certificate is checked with the command
        }
        self.check_author(*at, *by, operator.as_ref(), command)
    }

    /// Applies a command. A duplicate of an earlier operator command changes nothing, and gets the
    /// earlier result or [`CommandRejection::PossibleReplay`].
    fn apply_once(
        &mut self,
        index: LogIndex,
        verified: &VerifiedCommand,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let is_operator_command = verified.command.needs_operator(verified.by);
        if is_operator_command
            && let Some(result) = self.command_history.previous_result(index, verified)
        {
            return result;
        }
        let description = audit::describe_before(self, &verified.command);
        let outcome = match &verified.rejection {
            Some(reason) => Err(CommandRejection::NotHeld(reason.clone())),
            None => self.apply_command(index, verified).map(|mut events| {
                events.extend(self.dismiss_uncounted());
                events.extend(self.skip_canary_stages_if_alone());
                events.extend(self.complete_tasks());
                events
            }),
        };
        if let Some(operator) = verified.operator.as_ref().filter(|_| is_operator_command) {
            self.command_history.record(index, verified, &outcome);
            self.credentials.add(operator.clone()); // a key that was never announced can be revoked from now on
        }
        if let Some(description) =
            description.or_else(|| audit::describe(self, &verified.command, outcome.is_ok()))
        {
            self.audit.record(index, verified, description, &outcome);
        }
        outcome
    }

    pub(crate) fn apply_command(
        &mut self,
        index: LogIndex,
        verified: &VerifiedCommand,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let by = verified.by;
        if verified.command.texts().any(|text| text.len() > REASON_BYTES_MAX) {
            return Err(CommandRejection::Limit(format!(
                "a text has at most {REASON_BYTES_MAX} bytes"
            )));
        }
        if let Some(repetition) = self.repeat_action(&verified.command) {
            return self.apply_repeat(repetition, verified);
        }
        match &verified.command {
            ClusterCommand::Found { mesh, name, founder, level } => {
                self.found_mesh(*mesh, name, founder, *level)
            }
            ClusterCommand::RaiseLevel(rise) => self.raise_level(rise.level),
            ClusterCommand::RemoveGroup(removal) => self.apply_removal(by, removal),
            ClusterCommand::Job(command) => self.apply_job((index, verified.at), by, command),
            ClusterCommand::RecordHealth(record) => {
                self.record_health((index, verified.at), record)
            }
            ClusterCommand::LimitRollback(command) => self.set_rollback_limits(command),
            ClusterCommand::CatchUp(catch_up) => self.catch_up(index, verified, catch_up),
            ClusterCommand::SetPresence(presence) => self.set_presence(presence),
            ClusterCommand::Depart(departure) => self.depart(by, departure),
            ClusterCommand::Settings(command) => self.apply_settings(index, verified, command),
            ClusterCommand::Balancers(command) => {
                self.apply_balancers((index, verified.at), by, command)
            }
            ClusterCommand::Admit(candidate) => self.admit(candidate, verified.at),
            ClusterCommand::Describe { addresses, incarnation, zone } => {
                self.check_incarnation(by, *incarnation)?;
                let events = self.set_addresses(by, addresses)?;
                if let Some(zone) = zone {
                    self.member_mut(by)?.zone.clone_from(zone);
                }
                Ok(events)
            }
            ClusterCommand::Live { incarnation } => self.set_incarnation(by, *incarnation),
            ClusterCommand::AllotVoter { node } => self.allot_voter(index, *node),
            ClusterCommand::Remove { node, .. } => self.remove(*node, TokenOnRemoval::Withdrawn),
            ClusterCommand::SetGroupV7(command) => {
                self.edit_document(&command.group, None, |cluster| cluster.set_group(command))
            }
            ClusterCommand::JoinGroup { group, ports, incarnation, has_activation } => {
                self.check_incarnation(by, *incarnation)?;
                self.join_group(group, by, *ports, *has_activation)
            }
            ClusterCommand::WatchBalancer { group, on, incarnation } => {
                self.check_incarnation(by, *incarnation)?;
                self.watch_balancer(group, by, *on)
            }
            ClusterCommand::Quarantine { group, node, on, .. } => {
                self.quarantine(group, *node, *on)
            }
            ClusterCommand::Enroll { group, release, rollout, incarnation } => {
                self.check_incarnation(by, *incarnation)?;
                self.enroll(group, by, *release, *rollout)
            }
            ClusterCommand::Prefetch(command) => self.prefetch(command),
            ClusterCommand::RemoveRelease(command) => self.remove_release(command),
            ClusterCommand::Register { header } => self.register(header, index, verified.at),
            ClusterCommand::SetCredential { credential, .. } => self.set_credential(credential),
            ClusterCommand::AnnounceToken { grant, .. } => self.announce_token(grant, verified.at),
            ClusterCommand::WithdrawToken { token, .. } => self.withdraw_token(*token),
            ClusterCommand::ExtendRights { node, rights, .. } => self.extend_rights(*node, rights),
            ClusterCommand::TakeOver { takeover, .. } => self.record_takeover(takeover),
            ClusterCommand::CreateRollout(new_rollout) => {
                self.create_rollout(index, verified, new_rollout)
            }
            ClusterCommand::Restart {
                group,
                expected_generation: expected,
                person,
                only_node: only,
            } => {
                let request = GroupRestartRequest {
                    group,
                    expected_generation: *expected,
                    person,
                    only_node: *only,
                };
                self.restart(index, verified, &request)
            }
            ClusterCommand::LeaveGroup { group, incarnation, .. } => {
                self.check_incarnation(by, *incarnation)?;
                self.leave_group(group, by)
            }
            ClusterCommand::Outdated { group, changed_settings: changed, incarnation } => {
                self.check_incarnation(by, *incarnation)?;
                self.set_outdated(group, by, changed.as_deref())
            }
            ClusterCommand::Decide(decision) => self.decide(index, verified.at, decision),
            ClusterCommand::Steer {
                group,
                rollout,
                stage,
                operation: RolloutOperation::Promote,
                ..
            } if !self.is_by_operator(verified, group) => {
                self.approve(group, (*rollout, *stage), verified.at)
            }
            ClusterCommand::Steer { group, rollout, stage, operation: order, .. } => {
                self.apply_rollout_operation(group, (*rollout, *stage), order, verified.at)
            }
            ClusterCommand::Begin { permit, incarnation, nonce } => {
                self.begin(*permit, by, *incarnation, *nonce)
            }
            ClusterCommand::Close { permit, incarnation, proof } => {
                self.close(*permit, by, *incarnation, proof)
            }
            ClusterCommand::Fail { permit, incarnation, release, settings, reason } => {
                self.fail(*permit, by, *incarnation, (*release, *settings), reason)
            }
            ClusterCommand::Override { permit, phase, fenced, .. } => {
                self.close_by_override(*permit, *phase, *fenced)
            }
            ClusterCommand::RequestMaintenance { node, work, person, ends_boot, kind } => {
                self.request_maintenance(index, verified, *node, (work, person, *kind), *ends_boot)
            }
            ClusterCommand::SettleTask { group, rollout, task, permit, is_done, .. } => {
                self.settle_task(group, *rollout, (task, *permit), *is_done)
            }
            ClusterCommand::GrantMaintenance(grant) => self.grant_maintenance(index, grant),
            ClusterCommand::ReportWork { node, maintenance, state, .. } => {
                self.report_work(*node, *maintenance, state)
            }
        }
    }

    /// Returns whether this operator command was rejected recently.
    pub fn was_rejected(&self, signed: &SignedCommand) -> bool {
        self.command_history.was_rejected(*blake3::hash(&signed.bytes).as_bytes())
    }

    fn set_credential(
        &mut self,
        signed: &SignedCredential,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let (mesh, _) = self.mesh.as_ref().ok_or(CommandRejection::NotMember)?;
        let credential = signed.verify(*mesh);
        let credential =
            credential.map_err(|error| CommandRejection::Untrusted(error.to_string()))?;
        match self.credentials.add(credential) {
            true => Ok(self.pause_revoked()),
            false => Err(CommandRejection::Credential),
        }
    }

    /// Panics if the state contradicts itself: see [`assertion`].
    fn check_invariants(&self) {
        let holder_and_group = |permit: &Permit| (permit.node, permit.group().cloned());
        let holders = self.permits.values().map(holder_and_group).collect_set();
        let is_beside_maintenance = |(node, group): &(NodeId, Option<_>)| {
            group.is_some() && holders.contains(&(*node, None))
        };
        let has_no_duplicate_permits =
            holders.len() == self.permits.len() && !holders.iter().any(is_beside_maintenance);
        assertion::invariant(has_no_duplicate_permits, || {
            format!(
                "a node has two permits in one group at entry {}: {:?}",
                self.applied_index, self.permits
            )
        });
    }
}
