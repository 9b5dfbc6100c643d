//! Transfers [portions](baton_release::portion): runs of chunks that the seed sends while it is
//! still reading a release. The seed offers them one at a time, and the swarm carries them.
//!
//! Portions only save time. A node that misses or rejects one gets its chunks with the release, so
//! nothing here is retried or persisted.

use core::time::Duration;
use std::collections::{BTreeMap, VecDeque};

use crate::node::{Node, Output};
use crate::wire::Message;
use baton_base::id::{NodeId, ReleaseId, ServiceName};
use baton_base::level::Level;
use baton_base::machine::Machine as _;
use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;
use baton_mesh::swarm::{self, Bitmap, ObjectId, ReleasePart, WantedObject};
use baton_release::portion::{Portion, PortionCommand, PortionEvent, QUOTA_BYTES, SignedPortion};
use baton_rollout::agent::releases::StoreCommand;

/// Maximum number of portions that a seed has offered but not sent yet. This paces the offers by
/// the network, and not by the disk.
const UNSENT_MAX: usize = 4;

/// Number of recent portions per service that stay in the swarm, so that receivers can pass them
/// on.
const CARRIED_MAX: usize = 8;

/// Time after the last portion of a service at which all of them are deleted, if no release has
/// come.
const PORTION_TTL: Duration = Duration::from_secs(300);

/// Time for which a seed keeps serving its last portions, while the receivers fetch the manifest.
const LINGER_DURATION: Duration = Duration::from_secs(2);

#[derive(Debug)]
struct ServicePortions {
    /// Portions of this node that are not offered yet.
    waiting: VecDeque<(SignedPortion, Portion)>,
    /// Portions in the swarm, the oldest first.
    carried: VecDeque<ObjectId>,
    /// Bytes counted against the quota.
    bytes: u64,
    expires_at: Instant,
}

/// Portions on one node.
#[derive(Debug, Default)]
pub(super) struct Portions(BTreeMap<ServiceName, ServicePortions>);

impl Portions {
    /// Returns the service of a portion in the swarm.
    pub(super) fn service_of(&self, object: ObjectId) -> Option<&ServiceName> {
        self.0.iter().find(|(_, it)| it.carried.contains(&object)).map(|(service, _)| service)
    }

    /// Counts a portion against the quota; `None` if the quota would be exceeded.
    fn admit(&mut self, now: Instant, portion: &Portion) -> Option<&mut ServicePortions> {
        let taken: u64 = self.0.values().map(|it| it.bytes).sum();
        if taken + portion.cost() > QUOTA_BYTES && !mutant::active(Mutant::QuotaIgnored) {
            return None;
        }
        let new = ServicePortions {
            waiting: VecDeque::new(),
            carried: VecDeque::new(),
            bytes: 0,
            expires_at: now,
        };
        let held = self.0.entry(portion.service.clone()).or_insert(new);
        (held.bytes, held.expires_at) = (held.bytes + portion.cost(), now.after(PORTION_TTL));
        Some(held)
    }
}

impl Node {
    /// Handles a seed's offer. A node with a download limit ignores it: such a node accepts only
    /// chunks that it has requested, and could not keep up.
    pub(super) fn handle_portion_offer(
        &mut self,
        now: Instant,
        from: NodeId,
        signed: &SignedPortion,
    ) {
        let known = self.cluster().credentials();
        if let Some(portion) =
            baton_release::trust::portion::verify(signed, self.config.mesh, known, self.wall_clock)
            && portion.seed == from
            && self.config.bandwidth.download.is_none()
            && self.agent.awaits_successor(&portion.service, portion.base)
            && self.portions.admit(now, &portion).is_some()
        {
            self.send_portion_command(PortionCommand::Reserve(signed.id(), portion));
        }
    }

    pub(super) fn handle_portion_event(&mut self, now: Instant, event: PortionEvent) {
        match event {
            PortionEvent::Cut(signed, portion) => {
                let is_understood = self.cluster().level() >= Level::FIFTH;
                if let Some(held) = self.portions.admit(now, &portion).filter(|_| is_understood) {
                    held.waiting.push_back((signed, portion));
                }
            }
            PortionEvent::ReadFinished(service) => match self.portions.0.get_mut(&service) {
                Some(held) => {
                    (held.waiting, held.expires_at) = (VecDeque::new(), now.after(LINGER_DURATION))
                }
                None => self.send_portion_command(PortionCommand::Discard(service)),
            },
            PortionEvent::Reserved(id, portion) => self.add_portion_to_swarm(now, id, portion),
        }
    }

    /// Offers the next portions, and drops the expired ones. No timer is needed, because the wall
    /// clock input arrives every second.
    pub(super) fn wake_portions(&mut self, now: Instant) {
        if self.portions.0.is_empty() {
            return;
        }
        while let Some((service, _)) = self.portions.0.iter().find(|(_, it)| it.expires_at <= now) {
            self.discard_portions(now, service.clone());
        }
        while let Some((signed, portion)) = self.next_offer() {
            let may_have =
                |neighbor: &NodeId| self.may_have_service(*neighbor, Some(&portion.service));
            let receivers = Vec::from_iter(self.swarm.neighbors().filter(may_have));
            let (id, offer) = (signed.id(), Message::Portion(signed));
            receivers.into_iter().for_each(|to| self.send(to, &offer));
            self.add_portion_to_swarm(now, id, portion);
        }
    }

    fn next_offer(&mut self) -> Option<(SignedPortion, Portion)> {
        self.portions.0.values_mut().find_map(|held| {
            let unsent = held.carried.iter().filter(|it| self.swarm.is_in_first_pass(**it));
            if unsent.count() < UNSENT_MAX { held.waiting.pop_front() } else { None }
        })
    }

    fn add_portion_to_swarm(&mut self, now: Instant, id: ReleaseId, portion: Portion) {
        let object = ObjectId { release: id, part: ReleasePart::Content };
        let Some(held) = self.portions.0.get_mut(&portion.service) else { return };
        held.carried.push_back(object);
        if held.carried.len() > CARRIED_MAX
            && let Some(object) = held.carried.pop_front()
        {
            self.swarm.handle(now, swarm::Input::Forget { object });
        }
        let (origin, count) =
            (portion.seed == self.config.node, u32::try_from(portion.chunks.len()).unwrap_or(0));
        let have = if origin { Bitmap::full(count) } else { Bitmap::empty(count) };
        let want =
            WantedObject { object, chunks: portion.chunks.into(), have, origin, priority: 0 };
        self.swarm.handle(now, swarm::Input::Want(want));
    }

    /// Forwards a command of the agent to the store. When a release is prepared, it consumes the
    /// portions of its service.
    pub(super) fn forward_store_command(&mut self, now: Instant, command: StoreCommand) {
        let prepared = match &command {
            StoreCommand::Prepare { release } => {
                self.agent.release_manager().service_name(*release).cloned()
            }
            _ => None,
        };
        self.outputs.push_back(Output::Store(command));
        prepared.into_iter().for_each(|service| self.discard_portions(now, service));
    }

    fn discard_portions(&mut self, now: Instant, service: ServiceName) {
        let Some(held) = self.portions.0.remove(&service) else { return };
        for object in held.carried {
            self.swarm.handle(now, swarm::Input::Forget { object });
        }
        self.send_portion_command(PortionCommand::Discard(service));
    }

    fn send_portion_command(&mut self, command: PortionCommand) {
        self.outputs.push_back(Output::Store(StoreCommand::Portion(command)));
    }
}
