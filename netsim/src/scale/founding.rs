//! Builds the initial state of a large mesh, in which all nodes have joined and have a first
//! release installed. The run then starts as if after a power cut without data loss.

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
use baton_rollout::log::command::{
    ClusterCommand, Decision, JoinCandidate, NewRollout, RolloutVerdict,
};
use baton_rollout::log::signed_command::{LogCommand, SignedCommand};
use baton_rollout::permit::journal::Journal;
use baton_rollout::rollout::state::RolloutDirection;
use baton_rollout::state::ClusterState;
use baton_traffic::balancer::ports::Ports;

use crate::host::store::SimulatedRelease;
use crate::run::mesh::{EPOCH, group, mesh_name};
use crate::run::shape::MeshShape;

const FOUNDER: VoterId = VoterId(1);

/// Sole voter, which writes the initial log.
struct LogWriter {
    voter: Voter,
    disk: BTreeMap<DiskKey, DiskValue>,
    cluster: ClusterState,
    now: Instant,
    first_rejection: Option<String>,
}

/// Initial state of all nodes, and the additional disk content of the founder.
pub(crate) struct InitialState {
    pub(crate) state: Arc<ReplicatedState>,
    pub(crate) founder_disk: BTreeMap<DiskKey, DiskValue>,
    pub(crate) journal: DiskValue,
}

/// Founds a mesh of all `configs`, with `first_release` running everywhere. The first config is the
/// founder's. The log already has the incarnation (the number of the daemon's start) with which
/// each node will start.
///
/// # Errors
/// The log rejects a command, which is a bug.
pub(crate) fn found_mesh(
    shape: &MeshShape,
    configs: &[NodeConfig],
    first_release: &SimulatedRelease,
) -> Result<InitialState, String> {
    let mut writer = LogWriter::new(&configs[0])?;
    for config in &configs[1..] {
        writer.commit(&configs[0], ClusterCommand::Admit(candidate(config)))?;
    }
    let (founder, admin) = (&configs[0], String::new());
    for config in configs {
        let (group, incarnation) = (group(), config.first_incarnation());
        let ports = Ports::default();
        writer.commit(
            config,
            ClusterCommand::JoinGroup { has_activation: false, group, ports, incarnation },
        )?;
    }
    let change = shape.policy.clone();
    writer.commit(
        founder,
        ClusterCommand::SetGroupV7(baton_rollout::group::stored_v7::SetGroup {
            group: group(),
            change,
            person: admin.clone(),
        }),
    )?;
    writer.commit(founder, ClusterCommand::Register { header: first_release.signed.clone() })?;
    let (release, expected_generation) = (first_release.signed.id(), writer.generation());
    let new_rollout = NewRollout {
        group: group(),
        release,
        expected_generation,
        direction: RolloutDirection::Forward,
        person: admin,
        skips_error_guard: false,
        allow_downtime: false,
        canary: None,
    };
    let rollout = RolloutId(writer.commit(founder, ClusterCommand::CreateRollout(new_rollout))?);
    for config in configs {
        let (group, incarnation) = (group(), config.first_incarnation());
        writer.commit(
            config,
            ClusterCommand::Enroll { group, release, rollout: Some(rollout), incarnation },
        )?;
    }
    let decision = Decision {
        rollout,
        expected_generation: writer.generation(),
        verdict: Some(RolloutVerdict::Done),
        judged_at: writer.cluster.applied(),
        unavailable: BTreeMap::new(),
        already_updated: BTreeSet::new(),
        grants: BTreeMap::new(),
        task_runner: None,
        observations: Default::default(),
    };
    writer.commit(founder, ClusterCommand::Decide(decision))?;
    let journal = Journal { installed: Some(release), ..Journal::default() };
    Ok(InitialState {
        state: Arc::new(writer.cluster.into()),
        founder_disk: writer.disk,
        journal: codec::encode(&journal).into(),
    })
}

fn candidate(config: &NodeConfig) -> JoinCandidate {
    JoinCandidate {
        certificate: config.certificate.clone(),
        name: config.name.clone(),
        zone: config.zone.clone(),
        addresses: config.addresses.clone(),
        incarnation: config.first_incarnation(),
    }
}

fn encode_signed_command(
    author: &NodeConfig,
    applied_index: LogIndex,
    command: ClusterCommand,
) -> Vec<u8> {
    let signed = SignedCommand::sign(author.author(), 0, applied_index, command);
    codec::encode(&LogCommand { signed, at: UnixTime(EPOCH), rejection: None })
}

impl LogWriter {
    fn new(founder: &NodeConfig) -> Result<Self, String> {
        let command = ClusterCommand::Found {
            mesh: founder.mesh,
            name: mesh_name(),
            founder: candidate(founder),
            level: founder.level,
        };
        let settings =
            consensus::VoterConfig::with_snapshot_interval(founder.seed, founder.log_tail);
        let command = Some(encode_signed_command(founder, LogIndex(0), command));
        let voter = Voter::bootstrap(settings, FOUNDER, founder.node, Instant::ZERO, command);
        let voter = voter.map_err(|error| error.to_string())?;
        let (disk, cluster) = (BTreeMap::new(), ClusterState::default());
        let mut writer = Self { voter, disk, cluster, now: Instant::ZERO, first_rejection: None };
        writer.drain_outputs();
        while writer.cluster.mesh().is_none() && writer.first_rejection.is_none() {
            writer.advance_to_timeout();
        }
        Ok(writer)
    }

    /// Advances the clock to the next timeout of the voter.
    fn advance_to_timeout(&mut self) {
        let wake_at = self.voter.poll_timeout();
        self.now = wake_at.unwrap_or(self.now).max(self.now);
        self.voter.handle(self.now, consensus::Input::Timeout);
        self.drain_outputs();
    }

    fn drain_outputs(&mut self) {
        while let Some(output) = self.voter.poll_output() {
            match output {
                consensus::Output::Persist(batch) => self.persist(batch),
                consensus::Output::Committed { index, entry, .. } => {
                    if let Err(rejection) = self.cluster.apply(index, &entry).outcome {
                        self.first_rejection.get_or_insert(rejection.to_string());
                    }
                }
                consensus::Output::CreateSnapshot { at } if at == self.cluster.applied() => {
                    let data = codec::encode(&self.cluster);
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
        self.cluster.groups().get(&group()).map(|it| it.generation).unwrap_or_default()
    }

    /// Commits a command, and returns its log index.
    fn commit(&mut self, author: &NodeConfig, command: ClusterCommand) -> Result<LogIndex, String> {
        let applied_before = self.cluster.applied();
        let command = encode_signed_command(author, applied_before, command);
        self.voter.handle(self.now, consensus::Input::Propose { handle: 0, command });
        self.drain_outputs();
        while self.cluster.applied() == applied_before && self.first_rejection.is_none() {
            self.advance_to_timeout();
        }
        match &self.first_rejection {
            None => Ok(self.cluster.applied()),
            Some(rejection) => Err(rejection.clone()),
        }
    }
}
