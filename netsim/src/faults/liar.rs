//! Members that misbehave: a peer that has proved its membership may still be dishonest.

use core::time::Duration;

use baton_base::codec;
use baton_base::id::NodeId;
use baton_base::rng::Rng;
use baton_mesh::swarm::{Bitmap, ObjectId, SwarmMessage};
use baton_protocol::node::Operation;
use baton_protocol::wire::Message;
use baton_rollout::cluster::command::ClusterCommand;
use baton_rollout::cluster::policy::PolicyChange;
use baton_rollout::cluster::signed_command::{CommandAuthor, SignedCommand};
use serde::Deserialize;

use crate::engine::daemon_events::News;
use crate::engine::event::{Event, Host};
use crate::engine::world::World;
use crate::faults::timed_effects::TimedEffect;
use crate::run::mesh::{group, name};
use crate::run::operators::{ask, deploy_of};

/// Number of frames that a liar remembers and repeats: a random sample of all that it sent while it lied.
const REMEMBERED: usize = 64;

/// Pause between two bursts of frames.
const FLOOD_EVERY: Duration = Duration::from_millis(20);

const FLOOD: usize = 8;

/// Sequence of a forged release: newer than all real ones.
const FORGED_SEQUENCE: u64 = 1_000;

/// Pause between two orders of a liar.
const ORDER_EVERY: Duration = Duration::from_millis(300);

/// Time that a liar's own protocol code waits for an upload that is never sent.
const STALL: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Manner {
    /// Claims to have every chunk, and sends wrong bytes.
    Corrupts,
    /// Claims to have every chunk, and sends nothing.
    Stalls,
    /// Repeats old frames.
    Replays,
    /// Sends old frames without end.
    Floods,
    /// Offers a forged release, and gives orders that no operator has signed. As the leader, it also puts those of others
    /// into the log.
    Orders,
}

impl Manner {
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
    pub(crate) manner: Manner,
    /// Number of this lie among those of its host.
    number: u64,
    said: Vec<Vec<u8>>,
    /// Number of frames from which the sample was drawn.
    heard: u64,
}

impl Liar {
    pub(crate) fn new(manner: Manner, number: u64) -> Self {
        Self { manner, number, said: Vec::new(), heard: 0 }
    }

    /// Keeps each frame with the same probability (Vitter's algorithm R).
    fn remember(&mut self, rng: &mut Rng, frame: &[u8]) {
        if is_control_of_voters(frame) {
            return; // consensus does not tolerate a voter that lies
        }
        self.heard += 1;
        if self.said.len() < REMEMBERED {
            return self.said.push(frame.to_vec());
        }
        let at = usize::try_from(rng.below(self.heard)).unwrap_or(usize::MAX);
        if let Some(old) = self.said.get_mut(at) {
            *old = frame.to_vec();
        }
    }
}

fn is_control_of_voters(frame: &[u8]) -> bool {
    const VOTER: u8 = 5; // the variant, as in `invariants`
    frame.get(1) == Some(&VOTER)
}

/// Returns the same message, with every chunk marked as present.
fn boast(world: &World, frame: &[u8]) -> Option<Vec<u8>> {
    let Ok(Message::Swarm(SwarmMessage::Interest { object, origin, answer, .. })) =
        codec::decode(frame)
    else {
        return None;
    };
    let chunks = world.catalog.get(&object.release)?.chunks(object.part).len();
    let have = Bitmap::full(u32::try_from(chunks).ok()?);
    Some(codec::encode(&Message::Swarm(SwarmMessage::Interest { object, have, origin, answer })))
}

impl World {
    /// Makes `host` misbehave for a while. Returns whether the host exists.
    pub(crate) fn lies(&mut self, host: Host, manner: Manner, wait: Duration) -> bool {
        let machine = &mut self.hosts[host];
        machine.lies += 1;
        let lie = machine.lies;
        machine.liar = Some(Liar::new(manner, lie));
        self.start_effect(host, TimedEffect::Lie, wait);
        if matches!(manner, Manner::Floods | Manner::Orders) {
            self.after(FLOOD_EVERY, Event::Flood { host, lie });
        }
        if manner == Manner::Orders && self.hosts[host].daemon.is_some() {
            self.forge_release(host);
        }
        !self.hosts[host].lost
    }

    /// Announces and registers a release with the signature of another one. A careless operator then deploys it.
    fn forge_release(&mut self, liar: Host) {
        let mut forged = self.mesh.plain_release(FORGED_SEQUENCE, 1, 4096);
        forged.signed.signatures =
            self.mesh.plain_release(FORGED_SEQUENCE + 1, 1, 4096).signed.signatures;
        let (release, header) = (forged.signed.id(), forged.signed.clone());
        self.judge.forged = Some(release);
        self.seed(liar, forged);
        ask(self, liar, Operation::Register { header });
        let operation = Box::new(deploy_of(release));
        self.after(Duration::from_secs(3), Event::Operate { host: liar, operation, tries: 0 });
        let config = &self.hosts[liar].config;
        self.tally.happened(
            match (config.groups.is_empty(), self.judge.newest().is_voter(config.node)) {
                (true, _) => "forgery by a witness",
                (false, true) => "forgery by a voter",
                (false, false) => "forgery by a member",
            },
        );
    }

    /// Returns the frame that `from` sends instead of `frame`. Additional frames are sent at once.
    pub(crate) fn lie(&mut self, from: Host, to: Host, frame: Vec<u8>) -> Vec<u8> {
        let Self { hosts, rng, .. } = self;
        let Some(liar) = &mut hosts[from].liar else { return frame };
        liar.remember(rng, &frame);
        match liar.manner {
            Manner::Corrupts | Manner::Stalls => boast(self, &frame).unwrap_or(frame),
            Manner::Replays if self.rng.chance(1, 8) => {
                if let Some(old) = self.old_frame(from) {
                    self.put_on_wire(from, to, old);
                }
                frame
            }
            Manner::Replays | Manner::Floods | Manner::Orders => frame,
        }
    }

    fn old_frame(&mut self, host: Host) -> Option<Vec<u8>> {
        let said = self.hosts[host].liar.as_ref()?.said.len() as u64;
        let at = usize::try_from(self.rng.below(said)).ok()?;
        self.hosts[host].liar.as_ref()?.said.get(at).cloned()
    }

    pub(crate) fn flood(&mut self, host: Host, lie: u64) {
        let manner = self.hosts[host].liar.as_ref().filter(|liar| liar.number == lie);
        let Some(manner) = manner.map(|liar| liar.manner) else { return };
        let pause = if manner == Manner::Orders { ORDER_EVERY } else { FLOOD_EVERY };
        self.after(pause, Event::Flood { host, lie });
        if self.hosts[host].daemon.is_none() || self.hosts[host].stopped.is_some() {
            return;
        }
        if manner == Manner::Orders {
            return self.order_without_operator(host);
        }
        let peers = self.net.peers_of(host);
        let Some(to) = self.rng.pick(&peers).copied() else { return };
        for _ in 0..FLOOD {
            if let Some(old) = self.old_frame(host) {
                self.put_on_wire(host, to, old);
            }
        }
    }

    /// Sends an order to the leader that no operator has signed. If the liar leads, another member gives it the order.
    fn order_without_operator(&mut self, liar: Host) {
        let Some(leader) = self.leader() else { return };
        let peers = self.net.peers_of(leader);
        let author = if leader == liar { self.rng.pick(&peers).copied() } else { Some(liar) };
        let Some(author) = author.filter(|author| peers.contains(author)) else { return };
        let victim = self.rng.pick(&peers).copied().unwrap_or(liar);
        let command = self.harmful_order(self.hosts[victim].config.node);
        let config = &self.hosts[author].config;
        let keys = CommandAuthor { operator: None, ..config.author() };
        let after = self.judge.newest().applied();
        let signed = SignedCommand::sign(keys, self.rng.next_u64(), after, command);
        if self.rng.chance(1, 4) {
            self.put_on_wire(author, leader, codec::encode(&Message::Removal(signed.clone())));
        }
        self.put_on_wire(author, leader, codec::encode(&Message::Propose(signed)));
    }

    fn harmful_order(&mut self, node: NodeId) -> ClusterCommand {
        let (group, person) = (group(), "mallory".to_owned());
        let cluster = self.judge.newest();
        let permit = cluster.permits().values().next();
        match (self.rng.below(4), permit) {
            (0, Some(permit)) => {
                let (permit, phase, reason) = (permit.id, permit.phase, "off".to_owned());
                ClusterCommand::Override { permit, phase, fenced: true, reason, person }
            }
            (1, _) => ClusterCommand::Remove { node, person },
            (2, _) => ClusterCommand::Quarantine { group, node, on: true, person },
            _ => {
                let change =
                    PolicyChange { max_unavailable: Some(name("5")), ..PolicyChange::default() };
                ClusterCommand::SetGroup { group, change, person }
            }
        }
    }

    /// Returns whether a liar handles a request for chunks itself, because it only claims to have them.
    pub(crate) fn is_lied_to(&mut self, liar: Host, from: Host, frame: &[u8]) -> bool {
        let machine = &self.hosts[liar];
        if machine.daemon.is_none() || machine.stopped.is_some() {
            return false; // its daemon does not run
        }
        let Some(manner) = machine.liar.as_ref().map(|liar| liar.manner) else {
            return false;
        };
        if !matches!(manner, Manner::Corrupts | Manner::Stalls) {
            return false;
        }
        let Ok(Message::Swarm(SwarmMessage::Request { object, indexes })) = codec::decode(frame)
        else {
            return false;
        };
        if manner == Manner::Corrupts {
            for index in indexes {
                self.send_wrong(liar, from, object, index);
            }
        }
        true
    }

    /// Returns whether a liar sends something else, or nothing, instead of a chunk that it owes.
    pub(crate) fn lies_in_bulk(
        &mut self,
        liar: Host,
        to: Host,
        object: ObjectId,
        index: u32,
    ) -> bool {
        match self.hosts[liar].liar.as_ref().map(|liar| liar.manner) {
            Some(Manner::Corrupts) => self.send_wrong(liar, to, object, index),
            Some(Manner::Stalls) => {}
            _ => return false,
        }
        // Tell the liar's own protocol code that the upload failed, so that its state is correct when the lying ends.
        let to = self.hosts[to].config.node;
        self.after(STALL, Event::News(liar, News::UploadFails { to, object, index }));
        true
    }

    fn send_wrong(&mut self, liar: Host, to: Host, object: ObjectId, index: u32) {
        let Some(conn) = self.net.between(liar, to) else { return };
        let delay = self.net.delay(&mut self.rng, liar, to);
        self.after(delay, Event::Corrupt { conn, from: liar, to, object, index });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_it_remembers_is_of_the_whole_lie() {
        let (mut rng, mut liar) = (Rng::new(1), Liar::new(Manner::Replays, 1));
        for at in 0..10_000_u16 {
            let [high, low] = at.to_be_bytes();
            liar.remember(&mut rng, &[1, 0, high, low]);
        }
        let said = |frame: &Vec<u8>| u16::from_be_bytes([frame[2], frame[3]]);
        let early = liar.said.iter().filter(|frame| said(frame) < 5000).count();
        assert_eq!(liar.said.len(), REMEMBERED);
        assert!((16..=48).contains(&early), "{early} of the first half");
    }
}
