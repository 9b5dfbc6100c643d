//! Connects the daemons to the network model: dials, frames, partitions and chunk transfers.

use core::time::Duration;

use baton_agent::releases::StoreEvent;
use baton_base::id::NodeId;
use baton_base::mutant::{self, Mutant};
use baton_mesh::chunk::ChunkSet;
use baton_mesh::membership::{ConnectionEvent, NodeAddress};
use baton_mesh::swarm::{ObjectId, PatchPolicy, ReleasePart, TransferEvent, UploadPolicy};
use baton_protocol::node::Input;

use crate::engine::daemon_events::DaemonEvent;
use crate::engine::event::{Event, Host};
use crate::engine::world::World;
use crate::invariants::patches;
use crate::network::bulk::Transfer;
use crate::network::link::ConnId;

/// Time after which a dial to an unreachable host fails.
const DIAL_TIMEOUT: Duration = Duration::from_secs(3);

impl World {
    fn host_at(&self, address: &NodeAddress) -> Option<Host> {
        self.addresses.get(address).copied().filter(|it| !self.net.hosts_behind_nat.contains(it))
    }

    pub(crate) fn dial(&mut self, host: Host, address: NodeAddress) {
        let daemon_run = self.hosts[host].daemon_run;
        let target = self.host_at(&address);
        let reachable_target = target.filter(|it| !self.net.is_blocked(host, *it));
        let delay = match reachable_target {
            Some(target) => self.net.delay(&mut self.rng, host, target) * 3,
            None => DIAL_TIMEOUT,
        };
        self.schedule_in(delay, Event::DialFinished { host, daemon_run, address });
    }

    pub(crate) fn finish_dial(&mut self, host: Host, daemon_run: u64, address: NodeAddress) {
        if self.hosts[host].daemon_run != daemon_run {
            return;
        }
        let target = self.host_at(&address).filter(|peer| {
            let is_blocked = self.net.is_blocked(host, *peer) || self.net.is_blocked(*peer, host);
            *peer != host && !is_blocked && self.hosts[*peer].daemon.is_some()
        });
        let new_connection = target.and_then(|target| Some((target, self.net.open(host, target)?)));
        let Some((target, _)) = new_connection else {
            return self.feed(host, Input::Connection(ConnectionEvent::DialFailed { address }));
        };
        self.trace.record_step(self.now, 2, &[host as u8, target as u8]);
        let (dialing_node, target_node) =
            (self.hosts[host].config.node, self.hosts[target].config.node);
        let mut level = self.hosts[host].config.level.min(self.hosts[target].config.level);
        // Normally peers reject a daemon that is too old. The mutant (a deliberate bug)
        // `UnknownEntrySkipped` only shows if the old daemon receives entries, so let it connect.
        if mutant::active(Mutant::UnknownEntrySkipped) {
            level = level.max(self.checker.newest_state().level());
        }
        self.feed(
            target,
            Input::Connection(ConnectionEvent::Connected {
                node: dialing_node,
                address: None,
                level,
            }),
        );
        self.feed(
            host,
            Input::Connection(ConnectionEvent::Connected {
                node: target_node,
                address: Some(address),
                level,
            }),
        );
    }

    pub(crate) fn send(&mut self, from: Host, to: NodeId, frame: Vec<u8>) {
        let Some(to) = self.host_by_node.get(&to).copied() else { return };
        self.checker.on_frame_sent(&self.hosts, from, &frame);
        let frame = self.tamper_with_frame(from, to, frame);
        self.put_on_wire(from, to, frame);
    }

    pub(crate) fn put_on_wire(&mut self, from: Host, to: Host, frame: Vec<u8>) {
        let delay = self.net.delay(&mut self.rng, from, to);
        self.meter.record_sent(from, frame.len());
        if let Some((conn, due)) = self.net.push(self.now, from, to, delay, frame) {
            self.schedule_at(due, Event::Daemon(to, DaemonEvent::Deliver { conn, from }));
        }
    }

    /// Returns the next frame in one direction, as an input for the daemon.
    pub(crate) fn next_frame(&mut self, conn: ConnId, from: Host, to: Host) -> Option<Input> {
        let frame = self.net.deliver(conn, from, to)?;
        self.trace.record_step(self.now, 3, &[from as u8, to as u8]);
        self.trace.record_content(self.now, 4, &frame);
        self.meter.record_received(to, frame.len());
        let from_node = self.hosts[from].config.node;
        let is_intercepted = self.intercept_chunk_request(to, from, &frame);
        (!is_intercepted).then_some(Input::Control { from: from_node, frame })
    }

    pub(crate) fn cut(&mut self, conn: ConnId) {
        let Some((a, b)) = self.net.ends_of(conn) else { return };
        self.net.close(a, b);
        self.trace.record_step(self.now, 5, &[a as u8, b as u8]);
        let (node_a, node_b) = (self.hosts[a].config.node, self.hosts[b].config.node);
        self.advance_transfers();
        self.bulk.forget(a, b);
        self.advance_transfers();
        self.feed(a, Input::Connection(ConnectionEvent::Disconnected { node: node_b }));
        self.feed(b, Input::Connection(ConnectionEvent::Disconnected { node: node_a }));
    }

    pub(crate) fn hang_up(&mut self, host: Host, node: NodeId, reason: &str) {
        let Some(peer) = self.host_by_node.get(&node).copied() else { return };
        self.note(&format!("host {host} hangs up on {peer}: {reason}"));
        if let Some(conn) = self.net.between(host, peer) {
            self.schedule_in(Duration::from_micros(1), Event::Cut { conn });
        }
    }

    pub(crate) fn partition(&mut self, directions: &[(Host, Host)]) {
        self.advance_transfers();
        for conn in self.net.block(directions) {
            // The keep-alive closes the connection eventually, unless the partition heals first.
            let delay = Duration::from_secs(3) + self.random_up_to(Duration::from_secs(12));
            self.schedule_in(delay, Event::KeepAlive { conn });
        }
    }

    /// Removes one fault from each direction, and delivers what waited in those that are free now.
    pub(crate) fn heal(&mut self, directions: &[(Host, Host)]) {
        let overdue_deliveries = self.net.unblock(directions);
        if self.net.is_fully_connected() {
            self.note("the network is whole");
        }
        for (conn, [from, to], delivery_count) in overdue_deliveries {
            for _ in 0..delivery_count {
                let delay = Duration::from_millis(1);
                self.schedule_in(delay, Event::Daemon(to, DaemonEvent::Deliver { conn, from }));
            }
        }
        self.advance_transfers();
    }

    // --- chunks ----------------------------------------------------------------------------------

    pub(crate) fn upload(
        &mut self,
        from: Host,
        node: NodeId,
        object: ObjectId,
        chunks: ChunkSet,
        policy: UploadPolicy,
    ) {
        let Some(to) = self.host_by_node.get(&node).copied() else { return };
        if self.sabotage_upload(from, to, object, chunks) {
            return;
        }
        let list = self.catalog.get(&object.release).map(|release| release.chunks(object.part));
        let list = list.or_else(|| self.portions.get(&object.release));
        let sizes = list.map(|list| chunks.iter().filter_map(|index| list.get(index as usize)));
        let bytes = sizes.map(|chunks| chunks.map(|chunk| chunk.len).sum::<u32>());
        let bytes = bytes.filter(|_| self.intact_chunks(from, object, chunks).is_some());
        let Some((conn, bytes)) = self.net.between(from, to).zip(bytes) else {
            let delay = Duration::from_millis(1);
            return self.schedule_in(
                delay,
                Event::Daemon(from, DaemonEvent::UploadFailed { to: node, object, chunks }),
            );
        };
        let has_whole = Some(self.hosts[from].store.chunk_count(object)) == list.map(|it| it.len());
        self.checker.check(patches::check(from, has_whole, policy.patch));
        // Some chunks have no predecessor, and some patches have left the cache of a forwarder.
        let patch_base = policy.patch.filter(|_| self.rng.chance(7, 8)).map(PatchPolicy::base);
        let bytes: u32 = if patch_base.is_some() { bytes / self.bulk.patch_ratio() } else { bytes };
        self.advance_transfers(); // transfers in progress have had their old share until now
        self.bulk.push(from, to, Transfer::new(conn, object, chunks, bytes, patch_base));
        self.advance_transfers();
    }

    /// Returns those of the chunks that a host can read.
    fn intact_chunks(&self, host: Host, object: ObjectId, chunks: ChunkSet) -> Option<ChunkSet> {
        ChunkSet::from_indexes(
            chunks.iter().filter(|index| self.hosts[host].store.has(object, *index)),
        )
    }

    pub(crate) fn cancel_upload(
        &mut self,
        from: Host,
        to: NodeId,
        object: ObjectId,
        chunks: ChunkSet,
    ) {
        let Some(to) = self.host_by_node.get(&to).copied() else { return };
        self.advance_transfers();
        self.bulk.cancel(from, to, object, chunks);
        self.advance_transfers();
    }

    /// Advances the transfers: finished chunks leave their senders, and the bandwidth is
    /// reallocated among the rest.
    pub(crate) fn advance_transfers(&mut self) {
        for (from, to, transfer) in self.bulk.advance(self.now) {
            self.schedule_in(
                Duration::ZERO,
                Event::Daemon(from, DaemonEvent::Uploaded { to, transfer }),
            );
        }
        let Self { bulk, net, .. } = self;
        if let Some((version, delay)) = bulk.reallocate(|from, to| net.is_blocked(from, to)) {
            self.schedule_in(delay, Event::AdvanceTransfers { version });
        }
    }

    /// Handles a chunk that has left its sender. Returns the input for the sender.
    pub(crate) fn finish_upload(&mut self, from: Host, to: Host, mut transfer: Transfer) -> Input {
        let Transfer { conn, object, chunks, wire_bytes, .. } = transfer;
        let is_open = self.net.between(from, to) == Some(conn);
        let node = self.hosts[to].config.node;
        let Some(intact_chunks) = self.intact_chunks(from, object, chunks).filter(|_| is_open)
        else {
            return Input::Transfer(TransferEvent::UploadFailed { to: node, object, chunks });
        };
        transfer.chunks = intact_chunks;
        if object.part == ReleasePart::Content {
            chunks.iter().for_each(|_| self.meter.record_chunk(from, to));
        }
        let delay = self.net.delay(&mut self.rng, from, to);
        self.schedule_in(delay, Event::Daemon(to, DaemonEvent::ChunkArrived { from, transfer }));
        Input::Transfer(TransferEvent::Uploaded { to: node, object, chunks, wire_bytes })
    }

    /// Handles a chunk that has reached its receiver. Returns the input for the receiver, if any.
    pub(crate) fn receive_chunk(
        &mut self,
        from: Host,
        to: Host,
        transfer: Transfer,
    ) -> Option<Input> {
        let Transfer { conn, object, chunks, .. } = transfer;
        if self.net.between(from, to) != Some(conn) || self.hosts[to].daemon.is_none() {
            return None;
        }
        let node = self.hosts[from].config.node;
        self.trace.record_step(self.now, 6, &[from as u8, to as u8]);
        let corrupt_permille = self.hosts[to].garbled_permille;
        if corrupt_permille > 0 && self.rng.chance(corrupt_permille, 1000) {
            return Some(Input::Transfer(TransferEvent::Corrupt { from: node, object, chunks }));
        }
        let (daemon_run, delay) =
            (self.hosts[to].daemon_run, self.random_up_to(Duration::from_millis(20)));
        self.schedule_in(
            delay,
            Event::Daemon(to, DaemonEvent::ChunkWritten { daemon_run, from: node, transfer }),
        );
        None
    }

    /// Writes a received chunk to the store. Returns the input for the daemon, if any.
    pub(crate) fn write_chunk(
        &mut self,
        host: Host,
        daemon_run: u64,
        from: NodeId,
        transfer: Transfer,
    ) -> Option<Input> {
        let Transfer { object, chunks, wire_bytes, patch_base, .. } = transfer;
        let machine = &mut self.hosts[host];
        if machine.daemon_run != daemon_run {
            return None;
        }
        if machine.is_disk_full {
            let (release, reason) = (object.release, "no space left on device".to_owned());
            return Some(Input::Store(StoreEvent::Failed { release, reason }));
        }
        if self.portions.contains_key(&object.release) {
            self.tally.record("chunk before its release");
        }
        if let Some(base) = patch_base {
            if !machine.store.is_sealed(base) || machine.store.is_corrupt(base) {
                self.tally.record("patch without an intact base");
                return Some(Input::Transfer(TransferEvent::BaseUnusable { object, chunks, from }));
            }
            self.tally.record("patch applied");
        }
        let verified = TransferEvent::Verified { from, object, chunks, wire_bytes, patch_base };
        chunks
            .iter()
            .all(|index| machine.store.put(object, index))
            .then_some(Input::Transfer(verified))
    }

    pub(crate) fn deliver_corrupt_chunk(
        &mut self,
        conn: ConnId,
        ends: [Host; 2],
        object: ObjectId,
        chunks: ChunkSet,
    ) {
        let [from, to] = ends;
        if self.net.between(from, to) == Some(conn) {
            let from = self.hosts[from].config.node;
            self.feed(to, Input::Transfer(TransferEvent::Corrupt { from, object, chunks }));
        }
    }

    /// Breaks some random connections. Returns whether there are any.
    pub(crate) fn cut_random_connections(&mut self, count: usize) -> bool {
        let mut connections = self.net.connections();
        self.rng.shuffle(&mut connections);
        connections.truncate(count);
        for conn in &connections {
            let delay = self.random_up_to(Duration::from_millis(200));
            self.schedule_in(delay, Event::Cut { conn: *conn });
        }
        !connections.is_empty()
    }

    /// Returns the directions to block in order to isolate `host`, together with `companion_count`
    /// random hosts, from the rest.
    pub(crate) fn directions_to_isolate(
        &mut self,
        host: Host,
        companion_count: usize,
    ) -> Vec<(Host, Host)> {
        let mut isolated_hosts: Vec<Host> =
            (0..self.hosts.len()).filter(|it| *it != host).collect();
        self.rng.shuffle(&mut isolated_hosts);
        let remaining_hosts = isolated_hosts.split_off(companion_count.min(isolated_hosts.len()));
        isolated_hosts.push(host);
        let directions = isolated_hosts
            .iter()
            .flat_map(|a| remaining_hosts.iter().flat_map(|b| [(*a, *b), (*b, *a)]));
        directions.collect()
    }
}
