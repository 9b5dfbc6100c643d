//! Transfers [portions](baton_release::portion): runs of chunks that the seed (the node that
//! creates a release) sends while it is still reading that release. The seed offers them one at a
//! time, and the swarm carries them.
//!
//! Portions only save time. A node that misses or rejects one gets its chunks with the release, so
//! nothing here is retried or persisted.

use core::time::Duration;
use std::collections::{BTreeMap, VecDeque};

use crate::node::{Node, Output};
use crate::wire::Message;
use baton_agent::releases::StoreCommand;
use baton_base::id::{NodeId, ReleaseId, ServiceName};
use baton_base::machine::Machine as _;
use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;
use baton_mesh::swarm::{self, Bitmap, ObjectId, ReleasePart, WantedObject};
use baton_release::portion::{Portion, PortionCommand, PortionEvent, QUOTA_BYTES, SignedPortion};

/// Maximum number of portions that a seed has offered but not sent yet. This paces the offers by
/// the network, and not by the disk.
const UNSENT_MAX: usize = 4;

/// Number of recent portions per service that stay in the swarm, so that receivers can pass them
/// on.
const IN_SWARM_MAX: usize = 8;

/// Time after the last portion of a service at which all of them are deleted, if no release has
/// come.
const PORTION_TTL: Duration = Duration::from_secs(300);

/// Time for which a seed keeps serving its last portions, while the receivers fetch the manifest.
const LINGER_DURATION: Duration = Duration::from_secs(2);

#[derive(Debug)]
struct ServicePortions {
    /// Portions of this node that are not offered yet.
    unoffered: VecDeque<(SignedPortion, Portion)>,
    /// Portions in the swarm, the oldest first.
    in_swarm: VecDeque<ObjectId>,
    /// Bytes counted against the quota.
    bytes: u64,
    expires_at: Instant,
}

/// Portions on one node.
#[derive(Debug, Default)]
pub(super) struct Portions {
    by_service: BTreeMap<ServiceName, ServicePortions>,
    /// For each service, the base of its latest portions, and the bytes on the wire of those that
    /// have left the swarm.
    wire_bytes: BTreeMap<ServiceName, (Option<ReleaseId>, u64)>,
}

impl Portions {
    /// Returns the service of a portion in the swarm.
    pub(super) fn service_of(&self, object: ObjectId) -> Option<&ServiceName> {
        self.by_service
            .iter()
            .find(|(_, it)| it.in_swarm.contains(&object))
            .map(|(service, _)| service)
    }

    /// Counts a portion against the quota; `None` if the quota would be exceeded.
    fn charge_quota(&mut self, now: Instant, portion: &Portion) -> Option<&mut ServicePortions> {
        let used_bytes: u64 = self.by_service.values().map(|it| it.bytes).sum();
        if used_bytes + portion.cost() > QUOTA_BYTES && !mutant::active(Mutant::QuotaIgnored) {
            return None;
        }
        let empty_portions = ServicePortions {
            unoffered: VecDeque::new(),
            in_swarm: VecDeque::new(),
            bytes: 0,
            expires_at: now,
        };
        let service_portions =
            self.by_service.entry(portion.service.clone()).or_insert(empty_portions);
        (service_portions.bytes, service_portions.expires_at) =
            (service_portions.bytes + portion.cost(), now.after(PORTION_TTL));
        Some(service_portions)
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
        let known_credentials = self.cluster().credentials();
        if let Some(portion) = baton_release::trust::portion::verify(
            signed,
            self.config.mesh,
            known_credentials,
            self.wall_clock,
        ) && portion.seed == from
            && self.config.bandwidth.download.is_none()
            && self.agent.awaits_successor(&portion.service, portion.base)
            && self.portions.charge_quota(now, &portion).is_some()
        {
            self.send_portion_command(PortionCommand::Reserve(signed.id(), portion));
        }
    }

    pub(super) fn handle_portion_event(&mut self, now: Instant, event: PortionEvent) {
        match event {
            PortionEvent::Cut(signed, portion) => {
                // A portion cannot travel as a patch, which saves far more on a slow link. But
                // patches save no more than the base has, so data far beyond its size does not wait
                // for them.
                let base = portion.base.and_then(|base| self.cluster().releases().get(&base));
                let base = base.filter(|_| self.swarm.prefers_patches());
                let held_bytes_max = base.map_or(0, |it| it.header.size_bytes.saturating_mul(2));
                if let Some(service_portions) = self.portions.charge_quota(now, &portion)
                    && service_portions.bytes > held_bytes_max
                {
                    service_portions.unoffered.push_back((signed, portion));
                }
            }
            PortionEvent::ReadFinished(service) => match self.portions.by_service.get_mut(&service)
            {
                Some(service_portions) => {
                    (service_portions.unoffered, service_portions.expires_at) =
                        (VecDeque::new(), now.after(LINGER_DURATION))
                }
                None => self.send_portion_command(PortionCommand::Discard(service)),
            },
            PortionEvent::Reserved(id, portion) => self.add_portion_to_swarm(now, id, portion),
        }
    }

    /// Offers the next portions, and drops the expired ones. No timer is needed, because the wall
    /// clock input arrives every second.
    pub(super) fn wake_portions(&mut self, now: Instant) {
        if self.portions.by_service.is_empty() {
            return;
        }
        while let Some((service, _)) =
            self.portions.by_service.iter().find(|(_, it)| it.expires_at <= now)
        {
            self.discard_portions(now, service.clone());
        }
        while let Some((signed, portion)) = self.next_offer() {
            let may_have = |neighbor: &NodeId| {
                self.cluster().may_have_service(*neighbor, Some(&portion.service))
            };
            let receivers = Vec::from_iter(self.swarm.neighbors().filter(may_have));
            let (id, offer) = (signed.id(), Message::Portion(signed));
            receivers.into_iter().for_each(|to| self.send(to, &offer));
            self.add_portion_to_swarm(now, id, portion);
        }
    }

    fn next_offer(&mut self) -> Option<(SignedPortion, Portion)> {
        self.portions.by_service.values_mut().find_map(|service_portions| {
            let unsent =
                service_portions.in_swarm.iter().filter(|it| self.swarm.is_in_first_pass(**it));
            if unsent.count() < UNSENT_MAX { service_portions.unoffered.pop_front() } else { None }
        })
    }

    fn add_portion_to_swarm(&mut self, now: Instant, id: ReleaseId, portion: Portion) {
        let object = ObjectId { release: id, part: ReleasePart::Content };
        let Some(service_portions) = self.portions.by_service.get_mut(&portion.service) else {
            return;
        };
        let tally = self.portions.wire_bytes.entry(portion.service.clone()).or_default();
        if tally.0 != portion.base {
            *tally = (portion.base, 0);
        }
        service_portions.in_swarm.push_back(object);
        if service_portions.in_swarm.len() > IN_SWARM_MAX
            && let Some(object) = service_portions.in_swarm.pop_front()
        {
            self.forget_portion(now, &portion.service, object);
        }
        let (is_origin, chunk_count) =
            (portion.seed == self.config.node, u32::try_from(portion.chunks.len()).unwrap_or(0));
        let have = if is_origin { Bitmap::full(chunk_count) } else { Bitmap::empty(chunk_count) };
        let want =
            WantedObject { object, chunks: portion.chunks.into(), have, is_origin, priority: 0 };
        self.swarm.handle(now, swarm::Input::Want(want));
    }

    /// Forwards a command of the agent to the store. When a release is prepared, it consumes the
    /// portions of its service.
    pub(super) fn forward_store_command(&mut self, now: Instant, command: StoreCommand) {
        let prepared_service = match &command {
            StoreCommand::Prepare { release } => {
                self.agent.release_manager().service_name(*release).cloned()
            }
            _ => None,
        };
        self.outputs.push_back(Output::Store(command));
        prepared_service.into_iter().for_each(|service| self.discard_portions(now, service));
    }

    fn discard_portions(&mut self, now: Instant, service: ServiceName) {
        let Some(service_portions) = self.portions.by_service.remove(&service) else { return };
        for object in service_portions.in_swarm {
            self.forget_portion(now, &service, object);
        }
        self.send_portion_command(PortionCommand::Discard(service));
    }

    fn forget_portion(&mut self, now: Instant, service: &ServiceName, object: ObjectId) {
        if let Some((_, bytes)) = self.portions.wire_bytes.get_mut(service) {
            *bytes += self.swarm.wire_bytes(object).unwrap_or(0);
        }
        self.swarm.handle(now, swarm::Input::Forget { object });
    }

    /// Returns what one copy of a release's portions has taken on the wire. Portions do not name
    /// their release, so they count for the one that follows their base.
    pub fn portion_wire_bytes(&self, release: ReleaseId) -> u64 {
        let releases = self.cluster().releases();
        let Some(header) = releases.get(&release).map(|it| &it.header) else { return 0 };
        let earlier_releases = releases.iter().filter(|(_, it)| {
            it.header.service == header.service && it.header.sequence < header.sequence
        });
        let predecessor =
            earlier_releases.max_by_key(|(_, it)| it.header.sequence).map(|(id, _)| *id);
        let tally = self.portions.wire_bytes.get(&header.service);
        let Some((_, forgotten_bytes)) = tally.filter(|(base, _)| *base == predecessor) else {
            return 0;
        };
        let in_swarm =
            self.portions.by_service.get(&header.service).into_iter().flat_map(|it| &it.in_swarm);
        forgotten_bytes + in_swarm.filter_map(|it| self.swarm.wire_bytes(*it)).sum::<u64>()
    }

    fn send_portion_command(&mut self, command: PortionCommand) {
        self.outputs.push_back(Output::Store(StoreCommand::Portion(command)));
    }
}
