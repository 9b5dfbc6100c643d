//! Invariant: whatever a node relies on is on its disk first (rule Integrity). This covers a vote,
//! the log that a voter acknowledges, the incarnation (the number of the daemon's start), the
//! permit under which a service is taken down, and the release that is started.
//!
//! The check runs at the moment of the message or action, so it finds a missing sync without a
//! crash at exactly that moment. It also compares all promises with later messages: a voter must
//! not vote twice in a term, even if its disk has lost the first vote.

use std::collections::BTreeMap;

use baton_base::codec;
use baton_base::disk::DiskKey;
use baton_base::id::{GroupName, Incarnation, LogIndex, PermitId, ReleaseId, Term, VoterId};
use baton_mesh::consensus::{DurableVoterState, VoterMessage, VoterPromise};
use baton_protocol::wire::Message;
use baton_rollout::log::command::ClusterCommand;
use baton_rollout::permit::journal::{Journal, JournalStep};
use baton_rollout::permit::state::Permit;

use crate::engine::event::Host;
use crate::host::simulated_host::SimulatedHost;

/// Promises made so far, in any incarnation.
#[derive(Debug, Default)]
pub(super) struct Promises {
    votes: BTreeMap<(VoterId, Term), VoterId>,
    /// Last log index that each voter has acknowledged, with its term.
    acknowledged: BTreeMap<VoterId, (Term, LogIndex)>,
    /// Highest incarnation that each host has announced, and the run of its daemon that did so.
    incarnations: BTreeMap<Host, (Incarnation, u64)>,
}

impl Promises {
    /// Checks the promises in a message that `host` sends.
    pub(super) fn check_message(
        &mut self,
        host: Host,
        machine: &SimulatedHost,
        message: &Message,
    ) -> Result<(), String> {
        match message {
            Message::Voter(message) => self.check_voter_message(host, machine, message),
            Message::Apply(candidate) => {
                self.check_incarnation(host, machine, candidate.incarnation)
            }
            Message::Propose(signed) => match signed.envelope().map(|it| it.command) {
                Ok(ClusterCommand::Live { incarnation }) => {
                    self.check_incarnation(host, machine, incarnation)
                }
                _ => Ok(()),
            },
            _ => Ok(()),
        }
    }

    /// Forgets the incarnation of `host`, which is a new node from now on.
    pub(super) fn forget_host(&mut self, host: Host) {
        self.incarnations.remove(&host);
    }

    fn check_voter_message(
        &mut self,
        host: Host,
        machine: &SimulatedHost,
        message: &VoterMessage,
    ) -> Result<(), String> {
        let Some(promise) = message.promise() else { return Ok(()) };
        let (voter, term) = (message.from, message.term());
        let stored = machine.disk.voter_state();
        match promise {
            VoterPromise::Voted(candidate) => {
                let first_vote = *self.votes.entry((voter, term)).or_insert(candidate);
                if first_vote != candidate {
                    return Err(format!(
                        "votes: voter {voter} (host {host}) votes for {candidate} in term {term}, \
                         and has voted for {first_vote}"
                    ));
                }
                let is_durable =
                    stored.term > term || (stored.term == term && stored.vote == candidate);
                is_durable.then_some(()).ok_or_else(|| {
                    format!(
                        "durable: host {host} votes for {candidate} in term {term}, and its disk \
                         has term {} and a vote for {}",
                        stored.term, stored.vote
                    )
                })
            }
            VoterPromise::HasLog(index) => {
                self.acknowledged.insert(voter, (term, index));
                if stored.last_index >= index {
                    return Ok(());
                }
                Err(format!(
                    "durable: host {host} acknowledges entry {index}, and its disk ends at {}",
                    stored.last_index
                ))
            }
        }
    }

    fn check_incarnation(
        &mut self,
        host: Host,
        machine: &SimulatedHost,
        incarnation: Incarnation,
    ) -> Result<(), String> {
        let (highest, announcing_run) =
            *self.incarnations.entry(host).or_insert((incarnation, machine.daemon_run));
        let is_reused = highest > incarnation
            || (highest == incarnation && announcing_run != machine.daemon_run);
        if is_reused && !machine.has_restored_disk {
            return Err(format!(
                "durable: host {host} says that it is incarnation {incarnation}, and an earlier run \
                 of it was {highest}"
            ));
        }
        self.incarnations.insert(host, (incarnation, machine.daemon_run));
        let stored = machine.disk.contents().get(&DiskKey::Incarnation);
        let stored: Option<Incarnation> = stored.and_then(|bytes| codec::decode(bytes).ok());
        if stored >= Some(incarnation) {
            return Ok(());
        }
        Err(format!(
            "durable: host {host} says that it is incarnation {incarnation}, and has {stored:?}"
        ))
    }

    /// Checks that the disk of a starting `host` has everything that its voter promised.
    pub(super) fn check_disk_at_start(
        &self,
        host: Host,
        voter: Option<VoterId>,
        stored: DurableVoterState,
    ) -> Result<(), String> {
        let Some((voter, (term, index))) =
            voter.and_then(|it| Some((it, *self.acknowledged.get(&it)?)))
        else {
            return Ok(());
        };
        // In a later term, a leader may have truncated the log.
        if stored.term > term || (stored.term == term && stored.last_index >= index) {
            return Ok(());
        }
        Err(format!(
            "durable: voter {voter} (host {host}) has acknowledged entry {index} in term {term}, \
             and its disk is back at entry {} of term {}",
            stored.last_index, stored.term
        ))
    }
}

fn journal(machine: &SimulatedHost, group: &GroupName) -> Journal {
    let bytes = machine.disk.contents().get(&DiskKey::Journal(group.clone()));
    bytes.and_then(|bytes| codec::decode(bytes).ok()).unwrap_or_default()
}

/// Checks that the journal has `permit` before the holder on `host` first asks to begin.
pub(super) fn check_begin_request(
    host: Host,
    machine: &SimulatedHost,
    group: &GroupName,
    permit: PermitId,
) -> Result<(), String> {
    match journal(machine, group).step {
        JournalStep::Asked(recorded, _) | JournalStep::Begun(recorded) if recorded == permit => {
            Ok(())
        }
        _ => Err(format!(
            "durable: host {host} asks to begin under permit {permit} before its disk has it"
        )),
    }
}

/// Checks that the journal has `permit` before the agent of `host` takes its service down.
pub(super) fn check_take_down(
    host: Host,
    machine: &SimulatedHost,
    permit: &Permit,
) -> Result<(), String> {
    let maintenance_permit = || {
        let bytes = machine.disk.contents().get(&DiskKey::Maintenance)?;
        codec::decode::<Option<PermitId>>(bytes).ok()?
    };
    let stored_permit = match permit.step() {
        Some(step) => journal(machine, &step.group).begun_permit(),
        None => maintenance_permit(),
    };
    if stored_permit == Some(permit.id) {
        return Ok(());
    }
    let id = permit.id;
    Err(format!(
        "durable: host {host} takes its service down under permit {id} before its disk has it"
    ))
}

/// Checks that the journal has `release` before the agent of `host` starts it.
pub(super) fn check_start(
    host: Host,
    machine: &SimulatedHost,
    group: &GroupName,
    release: ReleaseId,
) -> Result<(), String> {
    if journal(machine, group).installed == Some(release) {
        return Ok(());
    }
    Err(format!("durable: host {host} starts {release:?} before its disk has it"))
}
