//! Founds a mesh in which all nodes have joined and run a first release, as after a power cut without any data loss.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use baton_base::codec;
use baton_base::disk::{DiskKey, DiskValue, WriteBatch};
use baton_base::id::{LogIndex, RolloutId, VoterId};
use baton_base::machine::Machine as _;
use baton_base::time::{Instant, UnixTime};
use baton_mesh::consensus::{self, Voter};
use baton_protocol::node::NodeConfig;
use baton_protocol::state::ReplicatedState;
use baton_rollout::agent::journal::Journal;
use baton_rollout::fleet::Fleet;
use baton_rollout::fleet::command::{Candidate, Command, Decision, Direction, NewRollout, Verdict};
use baton_rollout::fleet::group::Ports;
use baton_rollout::fleet::signed_command::{LogCommand, SignedCommand};

use crate::host::store::Made;
use crate::run::mesh::{EPOCH, group, mesh_name};
use crate::run::shape::Shape;

const FOUNDER: VoterId = VoterId(1);

/// Sole voter, which writes the initial log.
struct Scribe {
    voter: Voter,
    disk: BTreeMap<DiskKey, DiskValue>,
    fleet: Fleet,
    now: Instant,
    failed: Option<String>,
}

/// Initial state of all nodes, and the additional disk content of the founder.
pub(crate) struct Founded {
    pub(crate) state: Arc<ReplicatedState>,
    pub(crate) founder: BTreeMap<DiskKey, DiskValue>,
    pub(crate) journal: DiskValue,
}

/// Founds a mesh of all `configs`, with `first` running everywhere. The first config is the founder's. The log already
/// has the incarnation with which each node will start.
///
/// # Errors
/// The log refuses a command, which is a defect.
pub(crate) fn found(
    shape: &Shape,
    configs: &[NodeConfig],
    first: &Made,
) -> Result<Founded, String> {
    let mut scribe = Scribe::begin(&configs[0])?;
    for config in &configs[1..] {
        scribe.say(&configs[0], Command::Admit(candidate(config)))?;
    }
    let (founder, person) = (&configs[0], String::new());
    for config in configs {
        let (group, incarnation) = (group(), config.first_incarnation());
        let ports = Ports::default();
        scribe.say(config, Command::JoinGroup { group, ports, incarnation })?;
    }
    let change = shape.policy.clone();
    scribe.say(founder, Command::SetGroup { group: group(), change, person: person.clone() })?;
    scribe.say(founder, Command::Register { header: first.signed.clone() })?;
    let (release, expected) = (first.signed.id(), scribe.generation());
    let new = NewRollout {
        group: group(),
        release,
        expected,
        direction: Direction::Forward,
        person,
        skips_guard: false,
        allow_downtime: false,
    };
    let rollout = RolloutId(scribe.say(founder, Command::CreateRollout(new))?);
    for config in configs {
        let (group, incarnation) = (group(), config.first_incarnation());
        scribe
            .say(config, Command::Enroll { group, release, rollout: Some(rollout), incarnation })?;
    }
    let decision = Decision {
        rollout,
        expected: scribe.generation(),
        verdict: Some(Verdict::Done),
        judged_at: scribe.fleet.applied(),
        unavailable: BTreeMap::new(),
        found_on_target: BTreeSet::new(),
        grants: BTreeMap::new(),
        task: None,
        findings: Default::default(),
    };
    scribe.say(founder, Command::Decide(decision))?;
    let journal = Journal { installed: Some(release), ..Journal::default() };
    Ok(Founded {
        state: Arc::new(scribe.fleet.into()),
        founder: scribe.disk,
        journal: codec::encode(&journal).into(),
    })
}

fn candidate(config: &NodeConfig) -> Candidate {
    Candidate {
        certificate: config.certificate.clone(),
        name: config.name.clone(),
        zone: config.zone.clone(),
        addresses: config.addresses.clone(),
        incarnation: config.first_incarnation(),
    }
}

fn signed(by: &NodeConfig, after: LogIndex, command: Command) -> Vec<u8> {
    let signed = SignedCommand::sign(by.author(), 0, after, command);
    codec::encode(&LogCommand { signed, at: UnixTime(EPOCH), refusal: None })
}

impl Scribe {
    fn begin(founder: &NodeConfig) -> Result<Self, String> {
        let command = Command::Found {
            mesh: founder.mesh,
            name: mesh_name(),
            founder: candidate(founder),
            level: founder.level,
        };
        let settings = consensus::VoterConfig::with_tail(founder.seed, founder.log_tail);
        let command = Some(signed(founder, LogIndex(0), command));
        let voter = Voter::bootstrap(settings, FOUNDER, founder.node, Instant::ZERO, command);
        let voter = voter.map_err(|error| error.to_string())?;
        let (disk, fleet) = (BTreeMap::new(), Fleet::default());
        let mut scribe = Self { voter, disk, fleet, now: Instant::ZERO, failed: None };
        scribe.settle();
        while scribe.fleet.mesh().is_none() && scribe.failed.is_none() {
            scribe.wait();
        }
        Ok(scribe)
    }

    /// Advances the clock to the next timeout of the voter.
    fn wait(&mut self) {
        let wake = self.voter.poll_timeout();
        self.now = wake.unwrap_or(self.now).max(self.now);
        self.voter.handle(self.now, consensus::Input::Timeout);
        self.settle();
    }

    fn settle(&mut self) {
        while let Some(output) = self.voter.poll_output() {
            match output {
                consensus::Output::Persist(batch) => self.persist(batch),
                consensus::Output::Committed { index, entry, .. } => {
                    if let Err(refusal) = self.fleet.apply(index, &entry).outcome {
                        self.failed.get_or_insert(refusal.to_string());
                    }
                }
                consensus::Output::CreateSnapshot { at } if at == self.fleet.applied() => {
                    let data = codec::encode(&self.fleet);
                    let input = consensus::Input::SnapshotReady { index: at, data };
                    self.voter.handle(self.now, input);
                }
                _ => {}
            }
        }
    }

    fn persist(&mut self, batch: WriteBatch) {
        for (key, value) in batch.writes {
            match value {
                Some(value) => self.disk.insert(key, value),
                None => self.disk.remove(&key),
            };
        }
        self.voter.handle(self.now, consensus::Input::Persisted(batch.token));
    }

    fn generation(&self) -> baton_base::id::Generation {
        self.fleet.groups().get(&group()).map(|it| it.generation).unwrap_or_default()
    }

    /// Commits a command, and returns its log index.
    fn say(&mut self, by: &NodeConfig, command: Command) -> Result<LogIndex, String> {
        let before = self.fleet.applied();
        let command = signed(by, before, command);
        self.voter.handle(self.now, consensus::Input::Propose { handle: 0, command });
        self.settle();
        while self.fleet.applied() == before && self.failed.is_none() {
            self.wait();
        }
        match &self.failed {
            None => Ok(self.fleet.applied()),
            Some(refusal) => Err(refusal.clone()),
        }
    }
}
