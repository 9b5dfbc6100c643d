//! Seeds that read slowly, and offer portions of a release before they announce it.

use core::time::Duration;

use baton_base::codec;
use baton_base::id::ReleaseId;
use baton_base::level::Level;
use baton_base::limits::CHUNK_BYTES_MAX;
use baton_mesh::chunk::ChunkRef;
use baton_protocol::node::{Input, Operation};
use baton_protocol::wire::Message;
use baton_release::header::ReadHeader as _;
use baton_release::portion::{Portion, PortionEvent, QUOTA_BYTES, SignedPortion};
use baton_rollout::agent::releases::StoreEvent;

use crate::engine::event::{Event, Host};
use crate::engine::world::World;
use crate::host::store::Made;
use crate::run::mesh::name;
use crate::run::operators::ask;

/// Chunks of a portion: so few that a release has more portions than the swarm carries at once.
const CHUNKS: usize = 2;

/// Longest time for which a seed reads. Its rollout is ordered later.
const READS_FOR: Duration = Duration::from_millis(1500);

impl World {
    /// Lets `host` offer the chunks of a release, which it seeds a moment later.
    pub(crate) fn seed_slowly(&mut self, host: Host, made: Made) {
        let daemon_run = self.hosts[host].daemon_run;
        for chunks in made.contents.chunks.chunks(CHUNKS) {
            let portion = self.portion(host, chunks.to_vec());
            let signed = self.publish(&portion);
            self.hosts[host].store.cut(signed.id(), &portion);
            let cut = PortionEvent::Cut(signed, portion);
            self.tell(host, daemon_run, Input::Store(StoreEvent::Portion(cut)));
        }
        if self.judge.newest().level() >= Level::FIFTH {
            self.offer_too_much(host);
        }
        let (release, time) = (made.signed.id(), self.within(READS_FOR));
        self.catalog.insert(release, made);
        self.after(time, Event::Read { host, release });
    }

    /// Ends the reading. If the host is down, the operator seeds the release on another one.
    pub(crate) fn read(&mut self, host: Host, release: ReleaseId) {
        let alive = self.alive();
        let host =
            if alive.contains(&host) { host } else { alive.first().copied().unwrap_or(host) };
        let Some(made) = self.catalog.get(&release).cloned() else { return };
        let (header, ended) = (made.signed.clone(), PortionEvent::ReadFinished(name("web")));
        self.feed(host, Input::Store(StoreEvent::Portion(ended)));
        self.seed(host, made);
        ask(self, host, Operation::Register { header });
    }

    /// Offers a portion with the signature of another one, and signed ones beyond the quota. Nobody has their chunks.
    fn offer_too_much(&mut self, host: Host) {
        let peers = self.net.peers_of(host);
        let Some(to) = self.rng.pick(&peers).copied() else { return };
        let largest = ChunkRef { len: CHUNK_BYTES_MAX as u32, ..ChunkRef::from_bytes(b"nothing") };
        let most = vec![largest; (QUOTA_BYTES * 2 / 3 / u64::from(largest.len)) as usize];
        let [forged, first, second] =
            [vec![largest], most.clone(), most].map(|it| self.portion(host, it));
        let [first, second] = [first, second].map(|it| self.publish(&it));
        for signed in
            [SignedPortion { bytes: codec::encode(&forged), ..first.clone() }, first, second]
        {
            self.put_on_wire(host, to, codec::encode(&Message::Portion(signed)));
        }
    }

    fn portion(&mut self, host: Host, chunks: Vec<ChunkRef>) -> Portion {
        let (machine, service) = (&self.hosts[host], name("web"));
        let headers = machine
            .store
            .sealed()
            .filter_map(|id| Some((self.catalog.get(&id)?.signed.header().ok()?, id)));
        let newest =
            headers.filter(|(it, _)| it.service == service).map(|(it, id)| (it.sequence, id)).max();
        let base = newest.map(|(_, id)| id);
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
    fn publish(&mut self, portion: &Portion) -> SignedPortion {
        let signed = baton_release::trust::portion::sign(&self.mesh.signer, portion);
        self.portions.insert(signed.id(), portion.chunks.clone().into());
        signed
    }
}
