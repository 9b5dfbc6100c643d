//! Replicated state: roster, policies, releases, rollouts, permits, audit log.
//!
//! [`Fleet`] is a pure function of the log. [`Fleet::apply`] takes the entries in order, on every node alike, and
//! returns what each entry changed. An invalid command is refused and changes nothing. A permit over the cap is
//! also refused here, so that even a faulty coordinator cannot break the rule Cap of `docs/safety.md`.
//!
//! * [`command`]: commands in the log; [`signed_command`]: their signatures; [`authority`]: who may give which; [`event`]: their
//!   results
//! * [`roster`]: members and voters; [`join_token`]: tokens with which servers join; [`output_pass`]: who may read a service's output
//! * [`group`], [`policy`] and [`removed_group`]: groups; [`freeze`]: times without new releases; [`release`]: releases
//! * [`document`]: a group as people write it, and its changes
//! * [`settings`]: definitions, variables and secrets of groups; [`balancers`]: balancers that are off or lost, and their certificates;
//!   [`proxies`]: those that a service trusts
//! * [`rollout`] with [`rollout_lifecycle`]: rollouts; [`permit`] with [`permit_lifecycle`]: permits
//! * [`canary`]: weights that give a release a share of the users; [`gate`]: checks between two stages
//! * [`findings`]: what the leader has seen in a rollout; [`health`]: crashes and alarms; [`way_back`]: rules of a rollback;
//!   [`closed`]: paths of a site that stay closed after one
//! * [`convergence`]: servers that have missed a rollout; [`absence`]: those that are gone for a while; [`departure`]: for good
//! * [`switch`]: the step of blue-green rollouts that moves all servers at once
//! * [`maintenance`]: work of people on whole servers; [`task`]: commands that run once for each release; [`job`]: those
//!   that run at set times
//! * [`level`]: formats and rules that the mesh uses; `inheritance`: the state that a new log begins with
//! * [`cap`]: members out of service in each protected set; [`zones`]: in each zone; `takeover`: return after the majority of the voters was lost

pub mod absence;
mod advice;
pub mod audit;
pub mod authority;
pub mod balancers;
pub mod build_call;
pub mod canary;
pub mod cap;
pub mod closed;
pub mod command;
pub mod control;
pub mod convergence;
pub mod departure;
pub mod document;
mod downtime;
pub mod event;
pub mod findings;
pub mod freeze;
pub mod gate;
pub mod group;
pub mod health;
pub(crate) mod inheritance;
pub mod job;
pub mod join_token;
pub mod level;
pub mod maintenance;
pub mod once;
mod order_history;
pub mod output_pass;
pub mod ownership;
pub mod permit;
pub mod permit_lifecycle;
pub mod policy;
pub mod proxies;
pub mod release;
pub mod removed_group;
pub mod repetition;
pub mod rollout;
pub mod rollout_lifecycle;
pub mod roster;
pub mod settings;
pub mod signed_command;
pub mod suspension;
pub mod switch;
mod takeover;
pub mod task;
#[cfg(test)]
pub(crate) mod tests;
pub mod way_back;
pub mod zones;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use baton_base::assertion;
use baton_base::codec::{self, Field};
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, KeyId, LogIndex, MeshId, MeshName, NodeId, PermitId, ReleaseId};
use baton_base::level::Level;
use baton_base::limits::{COMMAND_BYTES_MAX, REASON_BYTES_MAX};
use baton_base::mutant::{self, Mutant};
use baton_mesh::consensus::{CommittedEntry, VoterSet};
use baton_mesh::trust::credential::{KnownCredentials, SignedCredential};

use audit::Audit;
use command::{Command, Order};
use event::{Event, Refusal};
use group::Group;
use join_token::KnownToken;
use maintenance::Maintenance;
use order_history::OrderHistory;
use permit::Permit;
use release::Release;
use rollout_lifecycle::RestartOrder;
use roster::Member;
use signed_command::{SignedCommand, VerifiedCommand};

/// State that all nodes of the mesh agree on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fleet {
    #[serde(with = "codec::mesh_level")]
    level: Level,
    applied: LogIndex,
    mesh: Option<(MeshId, MeshName)>,
    tokens: BTreeMap<KeyId, KnownToken>,
    /// Large maps are shared by the copies of a fleet until one copy changes them.
    members: Arc<BTreeMap<NodeId, Member>>,
    removed: BTreeMap<NodeId, Member>,
    voters: VoterSet,
    groups: BTreeMap<GroupName, Group>,
    /// Groups that a person has removed, with the servers that have not stopped their services yet.
    #[serde(with = "Field::<4>")]
    removed_groups: BTreeMap<GroupName, BTreeSet<NodeId>>,
    releases: BTreeMap<ReleaseId, Release>,
    credentials: KnownCredentials,
    permits: BTreeMap<PermitId, Permit>,
    /// Requests for maintenance that have no permit yet.
    waiting: BTreeMap<NodeId, Maintenance>,
    /// Last entry that closed a permit without a proof that its holder serves.
    closed_unproven: LogIndex,
    orders: OrderHistory,
    audit: Audit,
    /// Latest releases that have gone with their groups. The servers delete their copies.
    #[serde(with = "Field::<6>")]
    abandoned: Vec<ReleaseId>,
}

/// Result of one log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// Index of the entry.
    pub index: LogIndex,
    /// Node that asked, and its number for the request. `None` for entries of the consensus itself.
    pub origin: Option<(NodeId, u64)>,
    /// Changes, or the reason of the refusal.
    pub outcome: Result<Vec<Event>, Refusal>,
}

impl Fleet {
    /// Applies the entry at `index`, which must be the one after [`Fleet::applied`]. Meanwhile, [`codec::readable`] is the level
    /// whose rules hold, and no frame above it can be read, such as the header of a release.
    ///
    /// # Panics
    /// `index` is not the next one. After a lost or repeated entry, this node would disagree with the mesh forever.
    pub fn apply(&mut self, index: LogIndex, entry: &CommittedEntry) -> Applied {
        assert_eq!(index, self.applied.next(), "entries are applied once and in order");
        self.applied = index;
        let applied = |origin, outcome| Applied { index, origin, outcome };
        match entry {
            CommittedEntry::Nothing => applied(None, Ok(Vec::new())),
            CommittedEntry::Voters(membership) => {
                self.seat(membership);
                applied(None, Ok(vec![Event::RosterChanged]))
            }
            CommittedEntry::Command(bytes) if bytes.len() > COMMAND_BYTES_MAX => {
                let text = format!("{} bytes, more than a command may have", bytes.len());
                applied(None, Err(Refusal::Malformed(text)))
            }
            CommittedEntry::Command(bytes) => {
                let level = self.level.max(Level::for_frame(bytes));
                let verified = match codec::with_readable_level(level, || {
                    VerifiedCommand::read(bytes)
                }) {
                    Ok(verified) => verified,
                    Err(error) => return applied(None, Err(Refusal::Malformed(error.to_string()))),
                };
                // These refusals are not audited: otherwise anybody could fill the audit log.
                let allowed = self.check_level(level, &verified.command);
                let allowed = allowed.and_then(|()| self.check_authors(&verified));
                let rules = if mutant::active(Mutant::NewRulesForOldEntry) {
                    Level::HIGHEST
                } else {
                    level
                };
                let outcome = allowed.and_then(|()| {
                    codec::with_readable_level(rules, || self.apply_once(index, &verified))
                });
                if assertion::ENABLED {
                    self.check();
                }
                applied(Some((verified.by, verified.request)), outcome)
            }
        }
    }

    /// Checks that the authors of a command may give it in this mesh.
    fn check_authors(&self, verified: &VerifiedCommand) -> Result<(), Refusal> {
        let VerifiedCommand { mesh, by, at, operator, command, .. } = verified;
        let known = match (command, &self.mesh) {
            (Command::Found { .. }, Some(_)) => return Err(Refusal::Founded),
            (Command::Found { mesh, founder, .. }, None) if founder.certificate.node == *by => {
                *mesh
            }
            (_, Some((mesh, _))) => *mesh,
            (_, None) => return Err(Refusal::NotMember),
        };
        if *mesh != known {
            return Err(Refusal::Untrusted("the command is for another mesh".to_owned()));
        }
        if self.mesh.is_none() {
            return Ok(()); // the founder's certificate is checked with the command
        }
        self.check_author(*at, *by, operator.as_ref(), command)
    }

    /// Applies a command. A copy of an earlier order changes nothing. It gets the earlier result, or [`Refusal::OldOrder`].
    fn apply_once(
        &mut self,
        index: LogIndex,
        verified: &VerifiedCommand,
    ) -> Result<Vec<Event>, Refusal> {
        let is_order = verified.command.is_order(verified.by);
        if is_order && let Some(result) = self.orders.result_of(index, verified) {
            return result;
        }
        let said = audit::describe_before(self, &verified.command);
        let outcome = match &verified.refusal {
            Some(reason) => Err(Refusal::NotHeld(reason.clone())),
            None => self.apply_command(index, verified).map(|mut events| {
                events.extend(self.dismiss_uncounted());
                events.extend(self.skip_shares_of_last_servers());
                events.extend(self.complete_tasks());
                events
            }),
        };
        if let Some(operator) = verified.operator.as_ref().filter(|_| is_order) {
            self.orders.record(index, verified, &outcome);
            self.credentials.add(operator.clone()); // a key that was never announced can be revoked from now on
        }
        if let Some(said) =
            said.or_else(|| audit::describe(self, &verified.command, outcome.is_ok()))
        {
            self.audit.record(index, verified, said, &outcome);
        }
        outcome
    }

    fn apply_command(
        &mut self,
        index: LogIndex,
        verified: &VerifiedCommand,
    ) -> Result<Vec<Event>, Refusal> {
        let by = verified.by;
        if verified.command.texts().any(|text| text.len() > REASON_BYTES_MAX) {
            return Err(Refusal::Limit(format!("a text has at most {REASON_BYTES_MAX} bytes")));
        }
        if self.level >= Level::SIXTH
            && let Some(repetition) = self.repetition(&verified.command)
        {
            return self.repeat(repetition, verified);
        }
        match &verified.command {
            Command::Found { mesh, name, founder, level } => {
                self.found(*mesh, name, founder, *level)
            }
            Command::RaiseLevel(rise) => self.raise_level(rise.level),
            Command::RemoveGroup(removal) => self.apply_removal(by, removal),
            Command::Job(command) => self.apply_job((index, verified.at), by, command),
            Command::RecordHealth(record) => self.record_health((index, verified.at), record),
            Command::LimitRollback(order) => self.set_rollback_limits(order),
            Command::CatchUp(stale) => self.catch_up(index, verified, stale),
            Command::SetPresence(presence) => self.set_presence(presence),
            Command::Depart(departure) => self.depart(by, departure),
            Command::Settings(command) => self.apply_settings(index, verified, command),
            Command::Balancers(command) => self.apply_balancers((index, verified.at), by, command),
            Command::Admit(candidate) => self.admit(candidate, verified.at),
            Command::Describe { addresses, incarnation, zone } => {
                self.check_incarnation(by, *incarnation)?;
                let events = self.describe(by, addresses)?;
                if let Some(zone) = zone {
                    self.member_mut(by)?.zone.clone_from(zone);
                }
                Ok(events)
            }
            Command::Live { incarnation } => self.live(by, *incarnation),
            Command::AllotVoter { node } => self.allot_voter(index, *node),
            Command::Remove { node, .. } => self.remove(*node, roster::Token::Withdrawn),
            Command::SetGroup { group, change, .. } => {
                self.edit(group, None, |fleet| fleet.set_group(group, change))
            }
            Command::JoinGroup { group, ports, incarnation } => {
                self.check_incarnation(by, *incarnation)?;
                self.join_group(group, by, *ports)
            }
            Command::WatchBalancer { group, on, incarnation } => {
                self.check_incarnation(by, *incarnation)?;
                self.watch_balancer(group, by, *on)
            }
            Command::Quarantine { group, node, on, .. } => self.quarantine(group, *node, *on),
            Command::Enroll { group, release, rollout, incarnation } => {
                self.check_incarnation(by, *incarnation)?;
                self.enroll(group, by, *release, *rollout)
            }
            Command::Register { header } => self.register(header, index, verified.at),
            Command::SetCredential { credential, .. } => self.set_credential(credential),
            Command::AnnounceToken { grant, .. } => self.announce_token(grant, verified.at),
            Command::WithdrawToken { token, .. } => self.withdraw_token(*token),
            Command::ExtendRights { node, rights, .. } => self.extend_rights(*node, rights),
            Command::TakeOver { takeover, .. } => self.record_takeover(takeover),
            Command::CreateRollout(new) => self.create_rollout(index, verified, new),
            Command::Restart { group, expected, person, only } => {
                let new = RestartOrder { group, expected: *expected, person, only: *only };
                self.restart(index, verified, &new)
            }
            Command::LeaveGroup { group, incarnation, .. } => {
                self.check_incarnation(by, *incarnation)?;
                self.leave_group(group, by)
            }
            Command::Outdated { group, changed, incarnation } => {
                self.check_incarnation(by, *incarnation)?;
                self.set_outdated(group, by, changed.as_deref())
            }
            Command::Decide(decision) => self.decide(index, verified.at, decision),
            Command::Steer { group, rollout, stage, order: Order::Promote, .. }
                if !self.is_by_operator(verified, group) =>
            {
                self.approve(group, (*rollout, *stage), verified.at)
            }
            Command::Steer { group, rollout, stage, order, .. } => {
                self.steer(group, (*rollout, *stage), order, verified.at)
            }
            Command::Begin { permit, incarnation, nonce } => {
                self.begin(*permit, by, *incarnation, *nonce)
            }
            Command::Close { permit, incarnation, proof } => {
                self.close(*permit, by, *incarnation, proof)
            }
            Command::Fail { permit, incarnation, release, settings, reason } => {
                self.fail(*permit, by, *incarnation, (*release, *settings), reason)
            }
            Command::Override { permit, phase, fenced, .. } => {
                self.close_by_override(*permit, *phase, *fenced)
            }
            Command::RequestMaintenance { node, work, person, ends_boot, kind } => {
                self.request_maintenance(index, verified, *node, (work, person, *kind), *ends_boot)
            }
            Command::SettleTask { group, rollout, task, permit, is_done, .. } => {
                self.settle_task(group, *rollout, (task, *permit), *is_done)
            }
            Command::GrantMaintenance(grant) => self.grant_maintenance(index, grant),
            Command::ReportWork { node, maintenance, state, .. } => {
                self.report_work(*node, *maintenance, state)
            }
        }
    }

    /// Returns whether the log has refused this order lately.
    pub fn has_refused(&self, signed: &SignedCommand) -> bool {
        self.orders.has_refused(*blake3::hash(&signed.bytes).as_bytes())
    }

    fn set_credential(&mut self, signed: &SignedCredential) -> Result<Vec<Event>, Refusal> {
        let (mesh, _) = self.mesh.as_ref().ok_or(Refusal::NotMember)?;
        let credential = signed.verify(*mesh);
        let credential = credential.map_err(|error| Refusal::Untrusted(error.to_string()))?;
        match self.credentials.add(credential) {
            true => Ok(self.pause_revoked()),
            false => Err(Refusal::Credential),
        }
    }

    /// Panics if the state contradicts itself: see [`assertion`].
    fn check(&self) {
        let place = |permit: &Permit| {
            (permit.node, permit.group().filter(|_| self.level >= Level::FOURTH).cloned())
        };
        let places = self.permits.values().map(place).collect_set();
        let is_beside_maintenance = |(node, group): &(NodeId, Option<_>)| {
            group.is_some() && places.contains(&(*node, None))
        };
        let is_sound =
            places.len() == self.permits.len() && !places.iter().any(is_beside_maintenance);
        assertion::invariant(is_sound, || {
            format!(
                "a node has two permits in one group at entry {}: {:?}",
                self.applied, self.permits
            )
        });
    }

    /// Returns the index of the last applied entry.
    pub fn applied(&self) -> LogIndex {
        self.applied
    }

    /// Returns the id and the name of the mesh, once it is founded.
    pub fn mesh(&self) -> Option<(MeshId, &MeshName)> {
        self.mesh.as_ref().map(|(id, name)| (*id, name))
    }

    /// Returns the members.
    pub fn members(&self) -> &BTreeMap<NodeId, Member> {
        &self.members
    }

    /// Returns the former members. If one held a permit, it stays in D until a person states that it is fenced.
    pub fn removed(&self) -> &BTreeMap<NodeId, Member> {
        &self.removed
    }

    /// Returns the voters of the consensus, as the log last set them.
    pub fn voters(&self) -> &VoterSet {
        &self.voters
    }

    /// Returns the groups.
    pub fn groups(&self) -> &BTreeMap<GroupName, Group> {
        &self.groups
    }

    /// Returns the releases that can be rolled out.
    pub fn releases(&self) -> &BTreeMap<ReleaseId, Release> {
        &self.releases
    }

    /// Returns the credentials of the keys that have signed releases, and of those that were announced.
    pub fn credentials(&self) -> &KnownCredentials {
        &self.credentials
    }

    /// Returns the open permits.
    pub fn permits(&self) -> &BTreeMap<PermitId, Permit> {
        &self.permits
    }

    /// Returns the audit log of people's and the coordinator's actions.
    pub fn audit(&self) -> &Audit {
        &self.audit
    }
}
