//! Dishonest members, called liars. A peer that has proved its membership may still send corrupt
//! chunks, replay old frames or forge commands.

use core::time::Duration;

use baton_base::codec;
use baton_base::id::NodeId;
use baton_base::rng::Rng;
use baton_document::stored_v7::PolicyChange;
use baton_mesh::chunk::ChunkSet;
use baton_mesh::swarm::{Bitmap, ObjectId, SwarmMessage};
use baton_protocol::node::Operation;
use baton_protocol::wire::Message;
use baton_rollout::log::command::ClusterCommand;
use baton_rollout::log::signed_command::{CommandAuthor, SignedCommand};
use serde::Deserialize;

use crate::engine::daemon_events::DaemonEvent;
use crate::engine::event::{Event, Host};
use crate::engine::world::World;
use crate::faults::timed_effects::TimedEffect;
use crate::run::mesh::{group, name};
use crate::run::operators::{deploy_forward, submit};

/// Number of frames that a liar remembers and repeats: a random sample of all that it sent while it
/// lied.
const REMEMBERED_FRAMES_MAX: usize = 64;

/// Pause between two bursts of frames.
const FLOOD_INTERVAL: Duration = Duration::from_millis(20);

const FRAMES_PER_BURST: usize = 8;

/// Sequence of a forged release: newer than all real ones.
const FORGED_SEQUENCE: u64 = 1_000;

const FORGED_COMMAND_INTERVAL: Duration = Duration::from_millis(300);

/// Time that a liar's own protocol code waits for an upload that is never sent.
const STALLED_UPLOAD_DELAY: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum LiarBehavior {
    /// Claims to have every chunk, and sends wrong bytes.
    Corrupts,
    /// Claims to have every chunk, and sends nothing.
    Stalls,
    /// Repeats old frames.
    Replays,
    /// Sends old frames without end.
    Floods,
    /// Offers a forged release, and sends commands that no operator has signed. As the leader, it
    /// also appends such commands from other members to the log.
    Orders,
}

impl LiarBehavior {
    pub(crate) fn kind(self) -> &'static str {
        match self {
            Self::Corrupts => "liar: wrong chunks",
            Self::Stalls => "liar: no chunks",
            Self::Replays => "liar: old words again",
            Self::Floods => "liar: words without end",
            Self::Orders => "liar: orders of its own",
        }
    }
}

#[derive(Debug)]
pub(crate) struct Liar {
    pub(crate) behavior: LiarBehavior,
    /// Counts the periods in which this host has lied, so that events of earlier periods are
    /// ignored.
    lie_number: u64,
    sampled_frames: Vec<Vec<u8>>,
    /// Number of frames from which the sample was drawn.
    frames_sent: u64,
}

impl Liar {
    pub(crate) fn new(behavior: LiarBehavior, number: u64) -> Self {
        Self { behavior, lie_number: number, sampled_frames: Vec::new(), frames_sent: 0 }
    }

    /// Keeps each frame with the same probability (Vitter's algorithm R).
    fn remember(&mut self, rng: &mut Rng, frame: &[u8]) {
        if is_consensus_frame(frame) {
            return; // consensus does not tolerate a voter that lies
        }
        self.frames_sent += 1;
        if self.sampled_frames.len() < REMEMBERED_FRAMES_MAX {
            return self.sampled_frames.push(frame.to_vec());
        }
        let index = usize::try_from(rng.below(self.frames_sent)).unwrap_or(usize::MAX);
        if let Some(old_frame) = self.sampled_frames.get_mut(index) {
            *old_frame = frame.to_vec();
        }
    }
}

fn is_consensus_frame(frame: &[u8]) -> bool {
    const VOTER: u8 = 5; // the variant, as in `invariants`
    frame.get(1) == Some(&VOTER)
}

/// Returns the same message, with every chunk marked as present.
fn claim_all_chunks(world: &World, frame: &[u8]) -> Option<Vec<u8>> {
    let Ok(Message::Swarm(SwarmMessage::Interest {
        object,
        is_origin: origin,
        wants_response: answer,
        unit,
        refuses_patches,
        ..
    })) = codec::decode(frame)
    else {
        return None;
    };
    let chunk_count = world.catalog.get(&object.release)?.chunks(object.part).len();
    let have = Bitmap::full(u32::try_from(chunk_count).ok()?);
    Some(codec::encode(&Message::Swarm(SwarmMessage::Interest {
        object,
        have,
        is_origin: origin,
        wants_response: answer,
        unit,
        refuses_patches,
    })))
}

impl World {
    /// Makes `host` misbehave for a while. Returns whether the host exists.
    pub(crate) fn start_lying(
        &mut self,
        host: Host,
        behavior: LiarBehavior,
        wait: Duration,
    ) -> bool {
        let machine = &mut self.hosts[host];
        machine.lie_count += 1;
        let lie_number = machine.lie_count;
        machine.liar = Some(Liar::new(behavior, lie_number));
        self.start_effect(host, TimedEffect::Lie, wait);
        if matches!(behavior, LiarBehavior::Floods | LiarBehavior::Orders) {
            self.schedule_in(FLOOD_INTERVAL, Event::Flood { host, lie_number });
        }
        if behavior == LiarBehavior::Orders && self.hosts[host].daemon.is_some() {
            self.forge_release(host);
        }
        !self.hosts[host].is_lost
    }

    /// Announces and registers a release that carries the signature of another release. A careless
    /// operator then deploys it.
    fn forge_release(&mut self, liar: Host) {
        let mut forged = self.mesh.plain_release(FORGED_SEQUENCE, 1, 4096);
        forged.signed.signatures =
            self.mesh.plain_release(FORGED_SEQUENCE + 1, 1, 4096).signed.signatures;
        let (release, header) = (forged.signed.id(), forged.signed.clone());
        self.checker.forged_release = Some(release);
        self.seed(liar, forged);
        submit(self, liar, Operation::Register { header });
        let operation = Box::new(deploy_forward(release));
        self.schedule_in(
            Duration::from_secs(3),
            Event::OperatorRequest { host: liar, operation, tries: 0 },
        );
        let config = &self.hosts[liar].config;
        self.tally.record(
            match (config.groups.is_empty(), self.checker.newest_state().is_voter(config.node)) {
                (true, _) => "forgery by a witness",
                (false, true) => "forgery by a voter",
                (false, false) => "forgery by a member",
            },
        );
    }

    /// Returns the frame that `from` sends instead of `frame`. Additional frames are sent at once.
    pub(crate) fn tamper_with_frame(&mut self, from: Host, to: Host, frame: Vec<u8>) -> Vec<u8> {
        let Self { hosts, rng, .. } = self;
        let Some(liar) = &mut hosts[from].liar else { return frame };
        liar.remember(rng, &frame);
        match liar.behavior {
            LiarBehavior::Corrupts | LiarBehavior::Stalls => {
                claim_all_chunks(self, &frame).unwrap_or(frame)
            }
            LiarBehavior::Replays if self.rng.chance(1, 8) => {
                if let Some(old_frame) = self.random_old_frame(from) {
                    self.put_on_wire(from, to, old_frame);
                }
                frame
            }
            LiarBehavior::Replays | LiarBehavior::Floods | LiarBehavior::Orders => frame,
        }
    }

    fn random_old_frame(&mut self, host: Host) -> Option<Vec<u8>> {
        let sample_count = self.hosts[host].liar.as_ref()?.sampled_frames.len() as u64;
        let index = usize::try_from(self.rng.below(sample_count)).ok()?;
        self.hosts[host].liar.as_ref()?.sampled_frames.get(index).cloned()
    }

    /// Sends a burst of old frames or a forged command, and schedules the next. Does nothing if
    /// period `lie_number` has ended.
    pub(crate) fn send_next_burst(&mut self, host: Host, lie_number: u64) {
        let behavior = self.hosts[host].liar.as_ref().filter(|liar| liar.lie_number == lie_number);
        let Some(behavior) = behavior.map(|liar| liar.behavior) else { return };
        let pause =
            if behavior == LiarBehavior::Orders { FORGED_COMMAND_INTERVAL } else { FLOOD_INTERVAL };
        self.schedule_in(pause, Event::Flood { host, lie_number });
        if self.hosts[host].daemon.is_none() || self.hosts[host].suspended.is_some() {
            return;
        }
        if behavior == LiarBehavior::Orders {
            return self.send_unauthorized_command(host);
        }
        let peers = self.net.peers_of(host);
        let Some(to) = self.rng.pick(&peers).copied() else { return };
        for _ in 0..FRAMES_PER_BURST {
            if let Some(old_frame) = self.random_old_frame(host) {
                self.put_on_wire(host, to, old_frame);
            }
        }
    }

    /// Sends the leader a command that no operator has signed. If the liar is the leader, another
    /// member sends the command.
    fn send_unauthorized_command(&mut self, liar: Host) {
        let Some(leader) = self.leader() else { return };
        let peers = self.net.peers_of(leader);
        let author = if leader == liar { self.rng.pick(&peers).copied() } else { Some(liar) };
        let Some(author) = author.filter(|author| peers.contains(author)) else { return };
        let victim = self.rng.pick(&peers).copied().unwrap_or(liar);
        let command = self.harmful_command(self.hosts[victim].config.node);
        let config = &self.hosts[author].config;
        let keys = CommandAuthor { operator: None, ..config.author() };
        let applied_index = self.checker.newest_state().applied();
        let signed = SignedCommand::sign(keys, self.rng.next_u64(), applied_index, command);
        if self.rng.chance(1, 4) {
            self.put_on_wire(author, leader, codec::encode(&Message::Removal(signed.clone())));
        }
        self.put_on_wire(author, leader, codec::encode(&Message::Propose(signed)));
    }

    fn harmful_command(&mut self, node: NodeId) -> ClusterCommand {
        let (group, admin) = (group(), "mallory".to_owned());
        let cluster = self.checker.newest_state();
        let permit = cluster.permits().values().next();
        match (self.rng.below(4), permit) {
            (0, Some(permit)) => {
                let (permit, phase, reason) = (permit.id, permit.phase, "off".to_owned());
                ClusterCommand::Override { permit, phase, fenced: true, reason, person: admin }
            }
            (1, _) => ClusterCommand::Remove { node, person: admin },
            (2, _) => ClusterCommand::Quarantine { group, node, on: true, person: admin },
            _ => {
                let change =
                    PolicyChange { max_unavailable: Some(name("5")), ..PolicyChange::default() };
                ClusterCommand::SetGroupV7(baton_rollout::group::stored_v7::SetGroup {
                    group,
                    change,
                    person: admin,
                })
            }
        }
    }

    /// Lets a liar handle a request for chunks that it only claims to have. Returns whether it did,
    /// in which case its daemon must not get the frame.
    pub(crate) fn intercept_chunk_request(&mut self, liar: Host, from: Host, frame: &[u8]) -> bool {
        let machine = &self.hosts[liar];
        if machine.daemon.is_none() || machine.suspended.is_some() {
            return false; // its daemon does not run
        }
        let Some(behavior) = machine.liar.as_ref().map(|liar| liar.behavior) else {
            return false;
        };
        if !matches!(behavior, LiarBehavior::Corrupts | LiarBehavior::Stalls) {
            return false;
        }
        let Ok(Message::Swarm(SwarmMessage::Request { object, indexes })) = codec::decode(frame)
        else {
            return false;
        };
        if behavior == LiarBehavior::Corrupts {
            for index in indexes {
                self.send_corrupt_chunk(liar, from, object, ChunkSet::single(index));
            }
        }
        true
    }

    /// Lets a liar send corrupt bytes, or nothing, instead of a chunk. Returns whether it did.
    pub(crate) fn sabotage_upload(
        &mut self,
        liar: Host,
        to: Host,
        object: ObjectId,
        chunks: ChunkSet,
    ) -> bool {
        match self.hosts[liar].liar.as_ref().map(|liar| liar.behavior) {
            Some(LiarBehavior::Corrupts) => self.send_corrupt_chunk(liar, to, object, chunks),
            Some(LiarBehavior::Stalls) => {}
            _ => return false,
        }
        // Tell the liar's own protocol code that the upload failed, so that its state is correct
        // when the lying ends.
        let to = self.hosts[to].config.node;
        self.schedule_in(
            STALLED_UPLOAD_DELAY,
            Event::Daemon(liar, DaemonEvent::UploadFailed { to, object, chunks }),
        );
        true
    }

    fn send_corrupt_chunk(&mut self, liar: Host, to: Host, object: ObjectId, chunks: ChunkSet) {
        let Some(conn) = self.net.between(liar, to) else { return };
        let delay = self.net.delay(&mut self.rng, liar, to);
        self.schedule_in(
            delay,
            Event::CorruptChunkArrives { conn, from: liar, to, object, chunks },
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn liar_samples_frames_evenly_over_the_whole_lie() {
        let (mut rng, mut liar) = (Rng::new(1), Liar::new(LiarBehavior::Replays, 1));
        for index in 0..10_000_u16 {
            let [high, low] = index.to_be_bytes();
            liar.remember(&mut rng, &[1, 0, high, low]);
        }
        let said = |frame: &Vec<u8>| u16::from_be_bytes([frame[2], frame[3]]);
        let early = liar.sampled_frames.iter().filter(|frame| said(frame) < 5000).count();
        assert_eq!(liar.sampled_frames.len(), REMEMBERED_FRAMES_MAX);
        assert!((16..=48).contains(&early), "{early} of the first half");
    }
}
