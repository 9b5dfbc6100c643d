//! Model of a seed server that reads a release slowly. It offers portions, which are signed batches
//! of chunks, before it announces the release.

use core::time::Duration;

use baton_agent::releases::StoreEvent;
use baton_base::codec;
use baton_base::id::ReleaseId;
use baton_base::limits::CHUNK_BYTES_MAX;
use baton_mesh::chunk::ChunkRef;
use baton_protocol::node::{Input, Operation};
use baton_protocol::wire::Message;
use baton_release::header::ReadHeader as _;
use baton_release::portion::{Portion, PortionEvent, QUOTA_BYTES, SignedPortion};

use crate::engine::event::{Event, Host};
use crate::engine::world::World;
use crate::host::store::SimulatedRelease;
use crate::run::mesh::name;
use crate::run::operators::submit;

/// So few that a release has more portions than the swarm carries at once.
const CHUNKS_PER_PORTION: usize = 2;

/// Longest time that a seed server reads. The rollout is requested after this time.
const READ_DURATION_MAX: Duration = Duration::from_millis(1500);

impl World {
    /// Lets `host` offer the chunks of a release, which it seeds a moment later.
    pub(crate) fn seed_slowly(&mut self, host: Host, simulated_release: SimulatedRelease) {
        let daemon_run = self.hosts[host].daemon_run;
        for chunks in simulated_release.contents.chunks.chunks(CHUNKS_PER_PORTION) {
            let portion = self.make_portion(host, chunks.to_vec());
            let signed_portion = self.publish_portion(&portion);
            self.hosts[host].store.add_portion(signed_portion.id(), &portion);
            let cut_event = PortionEvent::Cut(signed_portion, portion);
            self.feed_if_current(host, daemon_run, Input::Store(StoreEvent::Portion(cut_event)));
        }
        self.offer_invalid_portions(host);
        let (release, read_duration) =
            (simulated_release.signed.id(), self.random_up_to(READ_DURATION_MAX));
        self.catalog.insert(release, simulated_release);
        self.schedule_in(read_duration, Event::ReleaseRead { host, release });
    }

    /// Seeds and registers the release once it has been read. If the host is down, the operator
    /// seeds it on another host.
    pub(crate) fn finish_reading(&mut self, host: Host, release: ReleaseId) {
        let running_hosts = self.alive();
        let host = if running_hosts.contains(&host) {
            host
        } else {
            running_hosts.first().copied().unwrap_or(host)
        };
        let Some(simulated_release) = self.catalog.get(&release).cloned() else { return };
        let (header, finished_event) =
            (simulated_release.signed.clone(), PortionEvent::ReadFinished(name("web")));
        self.feed(host, Input::Store(StoreEvent::Portion(finished_event)));
        self.seed(host, simulated_release);
        submit(self, host, Operation::Register { header });
    }

    /// Offers one portion with a forged signature, and two signed portions that together exceed the
    /// quota. No host has their chunks.
    fn offer_invalid_portions(&mut self, host: Host) {
        let peers = self.net.peers_of(host);
        let Some(to) = self.rng.pick(&peers).copied() else { return };
        let largest_chunk =
            ChunkRef { len: CHUNK_BYTES_MAX as u32, ..ChunkRef::from_bytes(b"nothing") };
        let two_thirds_of_quota =
            vec![largest_chunk; (QUOTA_BYTES * 2 / 3 / u64::from(largest_chunk.len)) as usize];
        let [forged, first, second] =
            [vec![largest_chunk], two_thirds_of_quota.clone(), two_thirds_of_quota]
                .map(|it| self.make_portion(host, it));
        let [first, second] = [first, second].map(|it| self.publish_portion(&it));
        for signed_portion in
            [SignedPortion { bytes: codec::encode(&forged), ..first.clone() }, first, second]
        {
            self.put_on_wire(host, to, codec::encode(&Message::Portion(signed_portion)));
        }
    }

    fn make_portion(&mut self, host: Host, chunks: Vec<ChunkRef>) -> Portion {
        let (machine, service) = (&self.hosts[host], name("web"));
        let headers = machine
            .store
            .sealed()
            .filter_map(|id| Some((self.catalog.get(&id)?.signed.header().ok()?, id)));
        let newest_release =
            headers.filter(|(it, _)| it.service == service).map(|(it, id)| (it.sequence, id)).max();
        let base = newest_release.map(|(_, id)| id);
        Portion {
            seed: machine.config.node,
            service,
            base,
            file: self.rng.next_u64(),
            offset: 0,
            chunks,
        }
    }

    /// Signs a portion, and lets the network know its chunks.
    fn publish_portion(&mut self, portion: &Portion) -> SignedPortion {
        let signed_portion = baton_release::trust::portion::sign(&self.mesh.signer, portion);
        self.portions.insert(signed_portion.id(), portion.chunks.clone().into());
        signed_portion
    }
}
