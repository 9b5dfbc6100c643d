//! Gossip between connected nodes: spreads release headers and the head of the log (its last
//! applied index, term and leader).
//!
//! A node pushes a header that was published on it to every neighbor at once. A header that came
//! from a neighbor is only announced to the other neighbors, and those that are missing it pull it.
//!
//! Each second, a node sends a digest of all its headers to each neighbor (every two or three
//! seconds if both agree). Nodes with different digests exchange lists of ids, which repairs lost
//! pushes and partitions. Membership also uses the digest as a heartbeat.
//!
//! The replicated state is the same on every node at the same log index, so the head covers the
//! roster as well.

mod event;
mod header_requests;
mod header_store;
mod ignored_releases;
mod neighbor;
#[cfg(test)]
mod tests;

pub use event::{GossipMessage, Input, LogHead, Output};

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::signed_header::{ReleaseSignature, SignedHeader};
use baton_base::assertion;
use baton_base::collect::CollectTree as _;
use baton_base::id::{LogIndex, NodeId, ReleaseId, Term};
use baton_base::limits::{COMMAND_BYTES_MAX, CONTROL_FRAME_BYTES_MAX};
use baton_base::machine::Machine;
use baton_base::rng::Rng;
use baton_base::time::{Instant, earliest};

use header_requests::{HeaderRequest, HeaderRequests, REQUESTS_MAX};
pub use header_store::HeaderParser;
use header_store::{HEADERS_MAX, HeaderStore};
use ignored_releases::IgnoredReleases;
use neighbor::GossipNeighbor;

/// Time between two digests. Up to a fifth of it is added as jitter.
const DIGEST_INTERVAL: Duration = Duration::from_secs(1);

/// Number of neighbors above which each gets fewer digests.
const MANY_NEIGHBORS: usize = 20;

/// Minimum time between two announcements.
const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(20);

/// Maximum size of one header in bytes, signatures included. A larger one does not fit into the
/// log.
const HEADER_BYTES_MAX: usize = COMMAND_BYTES_MAX;

/// Bytes of headers in one message. The last header may exceed the limit, which is well below that
/// of a control frame.
const BATCH_BYTES: usize = CONTROL_FRAME_BYTES_MAX / 2;

/// Maximum number of received headers that wait for an [`Input::Verdict`].
const UNVERIFIED_MAX: usize = HEADERS_MAX;

/// Gossip state machine of one node.
#[derive(Debug)]
pub struct Gossip {
    neighbors: BTreeMap<NodeId, GossipNeighbor>,
    header_store: HeaderStore,
    ignored_releases: IgnoredReleases,
    unverified_headers: BTreeMap<ReleaseId, (NodeId, SignedHeader)>,
    requests: HeaderRequests,
    unannounced_releases: BTreeSet<ReleaseId>,
    head: LogHead,
    /// Term and leader that were last announced to the neighbors.
    announced_leader: (Term, Option<NodeId>),
    next_announce_at: Instant,
    next_digest_at: Instant,
    rng: Rng,
    outputs: VecDeque<Output>,
}

impl Gossip {
    /// Creates the state machine without any headers. `seed` determines its jitter.
    pub fn new(seed: u64, parse_header: HeaderParser) -> Self {
        Self {
            neighbors: BTreeMap::new(),
            header_store: HeaderStore::new(parse_header),
            ignored_releases: IgnoredReleases::default(),
            unverified_headers: BTreeMap::new(),
            requests: HeaderRequests::default(),
            unannounced_releases: BTreeSet::new(),
            head: LogHead::default(),
            announced_leader: (Term(0), None),
            next_announce_at: Instant::ZERO,
            next_digest_at: Instant::ZERO,
            rng: Rng::new(seed),
            outputs: VecDeque::new(),
        }
    }

    /// Returns the headers that this node spreads.
    pub fn headers(&self) -> &BTreeMap<ReleaseId, SignedHeader> {
        self.header_store.headers()
    }

    fn send(&mut self, to: NodeId, message: GossipMessage) {
        self.outputs.push_back(Output::Send { to, message });
    }

    fn report_misbehavior(&mut self, node: NodeId, reason: &str) {
        if self.neighbors.get_mut(&node).is_some_and(GossipNeighbor::should_report) {
            self.outputs.push_back(Output::Misbehaved { node, reason: reason.to_owned() });
        }
    }

    // --- messages from neighbors -----------------------------------------------------------------

    fn on_message(&mut self, now: Instant, from: NodeId, message: GossipMessage) {
        let Some(neighbor) = self.neighbors.get_mut(&from) else { return };
        if !neighbor.allow_message(now) {
            return self.report_misbehavior(from, "sends too many messages");
        }
        match message {
            GossipMessage::Headers(headers) => {
                for header in headers {
                    self.on_header(now, from, header);
                }
            }
            GossipMessage::Head(head) => self.on_head(from, head),
            GossipMessage::Digest(their_digest, head) => {
                self.on_head(from, head);
                self.on_digest(now, from, their_digest);
            }
            GossipMessage::Ids(ids) if ids.len() <= HEADERS_MAX => self.pull(now, from, &ids),
            GossipMessage::Pull(ids) if ids.len() <= REQUESTS_MAX => self.send_headers(from, &ids),
            GossipMessage::Ids(_) | GossipMessage::Pull(_) => {
                self.report_misbehavior(from, "sends a list over the limit");
            }
        }
    }

    /// Returns the last log index that each neighbor has reported.
    pub fn heads(&self) -> impl Iterator<Item = (NodeId, LogIndex)> {
        self.neighbors.iter().map(|(node, neighbor)| (*node, neighbor.head.index))
    }

    fn on_head(&mut self, from: NodeId, head: LogHead) {
        if let Some(neighbor) = self.neighbors.get_mut(&from) {
            neighbor.head = head;
        }
        self.outputs.push_back(Output::NeighborHead { node: from, head });
    }

    fn on_digest(&mut self, now: Instant, from: NodeId, their_digest: [u8; 32]) {
        let our_digest = self.header_store.digest();
        let Some(neighbor) = self.neighbors.get_mut(&from) else { return };
        neighbor.digest = Some(their_digest);
        if neighbor.should_send_ids(now, our_digest, their_digest) {
            let ids = self.headers().keys().copied().collect();
            self.send(from, GossipMessage::Ids(ids));
        }
    }

    fn is_known(&self, now: Instant, release: ReleaseId) -> bool {
        self.headers().contains_key(&release)
            || self.unverified_headers.contains_key(&release)
            || self.ignored_releases.contains(now, release)
    }

    fn pull(&mut self, now: Instant, from: NodeId, ids: &[ReleaseId]) {
        let room = self.requests.room_for(from);
        let is_missing = |id: &ReleaseId| !self.requests.contains(*id) && !self.is_known(now, *id);
        let missing_ids = ids.iter().copied().filter(is_missing).take(room).collect_set();
        if let Some(neighbor) = self.neighbors.get_mut(&from) {
            ids.iter().for_each(|id| neighbor.mark_known(*id));
        }
        self.request(now, from, missing_ids.into_iter().map(|id| (id, 1)).collect());
    }

    fn request(&mut self, now: Instant, peer: NodeId, ids_with_tries: Vec<(ReleaseId, u32)>) {
        if ids_with_tries.is_empty() {
            return;
        }
        for (id, tries) in &ids_with_tries {
            self.requests.insert(*id, HeaderRequest { peer, sent_at: now, tries: *tries });
        }
        self.send(
            peer,
            GossipMessage::Pull(ids_with_tries.into_iter().map(|(id, _)| id).collect()),
        );
    }

    /// Requests overdue headers from other neighbors.
    fn retry_overdue(&mut self, now: Instant) {
        let mut retries_by_peer: BTreeMap<NodeId, Vec<(ReleaseId, u32)>> = BTreeMap::new();
        for (id, request) in self.requests.take_overdue(now) {
            let others = self.neighbors.iter().filter(|(_, it)| it.knows(id));
            let others = others.map(|(node, _)| *node).filter(|node| *node != request.peer);
            let others: Vec<_> = others.collect();
            if let Some(peer) = self.rng.pick(&others) {
                retries_by_peer.entry(*peer).or_default().push((id, request.tries + 1));
            }
        }
        for (peer, ids_with_tries) in retries_by_peer {
            self.request(now, peer, ids_with_tries);
        }
    }

    fn send_headers(&mut self, to: NodeId, ids: &[ReleaseId]) {
        let mut batch = Vec::new();
        let mut bytes = 0;
        for id in ids {
            let Some(header) = self.headers().get(id).cloned() else { continue };
            let Some(neighbor) = self.neighbors.get_mut(&to) else { return };
            let size = wire_size(&header);
            if !neighbor.allow_bytes(size) {
                break;
            }
            neighbor.mark_known(*id);
            batch.push(header);
            bytes += size;
            if bytes >= BATCH_BYTES {
                self.send(to, GossipMessage::Headers(core::mem::take(&mut batch)));
                bytes = 0;
            }
        }
        if !batch.is_empty() {
            self.send(to, GossipMessage::Headers(batch));
        }
    }

    fn on_header(&mut self, now: Instant, from: NodeId, header: SignedHeader) {
        if wire_size(&header) > HEADER_BYTES_MAX {
            return self.report_misbehavior(from, "sends a header over the limit");
        }
        let id = header.id();
        let Some(neighbor) = self.neighbors.get_mut(&from) else { return };
        neighbor.mark_known(id);
        let was_requested = self.requests.remove(id);
        if self.is_known(now, id) || self.unverified_headers.len() >= UNVERIFIED_MAX {
            return;
        }
        let allowed =
            was_requested || self.neighbors.get_mut(&from).is_some_and(GossipNeighbor::allow_push);
        if !allowed {
            return self.report_misbehavior(from, "pushes too many headers");
        }
        if !self.header_store.can_read(&header) {
            self.ignored_releases.ignore_rejected(now, id);
            return self.report_misbehavior(from, "sends a header that cannot be read");
        }
        self.unverified_headers.insert(id, (from, header.clone()));
        self.outputs.push_back(Output::Received { from, header });
    }

    // --- inputs from the owner -------------------------------------------------------------------

    fn publish(&mut self, now: Instant, header: SignedHeader) {
        let id = header.id();
        self.ignored_releases.remove(id);
        if !self.store(now, header.clone()) {
            return;
        }
        let neighbors_without_header = self.neighbors.iter_mut().filter(|(_, it)| !it.knows(id));
        let mut recipients = Vec::new();
        for (node, neighbor) in neighbors_without_header {
            neighbor.mark_known(id);
            recipients.push(*node);
        }
        for to in recipients {
            self.send(to, GossipMessage::Headers(vec![header.clone()]));
        }
    }

    fn on_verdict(&mut self, now: Instant, release: ReleaseId, keep: bool) {
        let Some((_, header)) = self.unverified_headers.remove(&release) else { return };
        if !keep {
            self.ignored_releases.ignore_rejected(now, release);
        } else if self.store(now, header) {
            self.unannounced_releases.insert(release);
        }
    }

    /// Stores a header, and returns whether it is new and was kept.
    fn store(&mut self, now: Instant, header: SignedHeader) -> bool {
        let id = header.id();
        if self.headers().contains_key(&id) {
            return false;
        }
        let evicted = self.header_store.put(header);
        for release in &evicted {
            self.ignored_releases.ignore_evicted(now, *release);
            self.unannounced_releases.remove(release);
        }
        !evicted.contains(&id)
    }

    // --- announcements ---------------------------------------------------------------------------

    fn has_news(&self) -> bool {
        self.announced_leader != (self.head.term, self.head.leader)
            || !self.unannounced_releases.is_empty()
    }

    fn announce(&mut self, now: Instant) {
        if !self.has_news() || now < self.next_announce_at {
            return;
        }
        self.next_announce_at = now.after(ANNOUNCE_INTERVAL);
        let new_releases = core::mem::take(&mut self.unannounced_releases);
        let head = self.head;
        let leader = (head.term, head.leader);
        let leader_changed = core::mem::replace(&mut self.announced_leader, leader) != leader;
        let mut announcements = Vec::new();
        for (to, neighbor) in &self.neighbors {
            if leader_changed && is_urgent(neighbor.head, head) {
                announcements.push((*to, GossipMessage::Head(head)));
            }
            let ids: Vec<_> =
                new_releases.iter().copied().filter(|id| !neighbor.knows(*id)).collect();
            if !ids.is_empty() {
                announcements.push((*to, GossipMessage::Ids(ids)));
            }
        }
        for (to, message) in announcements {
            self.send(to, message);
        }
    }

    fn send_digests(&mut self, now: Instant) {
        if now < self.next_digest_at {
            return;
        }
        let jitter = self.rng.below(DIGEST_INTERVAL.as_millis() as u64 / 5);
        self.next_digest_at = now.after(DIGEST_INTERVAL + Duration::from_millis(jitter));
        let (our_digest, head) = (self.header_store.digest(), self.head);
        let digest = GossipMessage::Digest(our_digest, head);
        let many_neighbors = self.neighbors.len() > MANY_NEIGHBORS;
        let is_digest_due = |neighbor: &mut GossipNeighbor| {
            neighbor.should_send_digest(our_digest, head, many_neighbors)
        };
        let recipients =
            self.neighbors.iter_mut().filter_map(|(node, it)| is_digest_due(it).then_some(*node));
        for to in recipients.collect::<Vec<_>>() {
            self.send(to, digest.clone());
        }
    }

    fn on_neighbor_up(&mut self, now: Instant, node: NodeId) {
        self.neighbors.insert(node, GossipNeighbor::new(now));
        self.send(node, GossipMessage::Digest(self.header_store.digest(), self.head));
    }

    fn on_neighbor_down(&mut self, node: NodeId) {
        self.neighbors.remove(&node);
        self.requests.expire_for(node);
    }
}

/// Returns whether a neighbor that reported `their_head` must be sent `our_head` at once. Only a
/// new term or leader is urgent: nodes connected to the leader get new entries from it, and the
/// other nodes learn of them from digests.
fn is_urgent(their_head: LogHead, our_head: LogHead) -> bool {
    our_head.term > their_head.term
        || (our_head.leader.is_some() && our_head.leader != their_head.leader)
}

/// Returns the approximate bytes of a header on the wire.
fn wire_size(header: &SignedHeader) -> usize {
    let size = |signature: &ReleaseSignature| {
        signature.credential.bytes.len()
            + signature.credential.by_root.0.len()
            + signature.by_publisher.0.len()
    };
    let signatures = header.signatures.iter().map(size);
    header.bytes.len() + signatures.sum::<usize>()
}

impl Machine for Gossip {
    type Input = Input;
    type Output = Output;

    fn handle(&mut self, now: Instant, input: Input) {
        match input {
            Input::Timeout => {}
            Input::Up { node } => self.on_neighbor_up(now, node),
            Input::Down { node } => self.on_neighbor_down(node),
            Input::Message { from, message } => self.on_message(now, from, message),
            Input::Publish(header) => self.publish(now, header),
            Input::Verdict { release, keep } => self.on_verdict(now, release, keep),
            Input::Head(head) => self.head = head,
        }
        self.retry_overdue(now);
        self.announce(now);
        self.send_digests(now);
    }

    fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    fn poll_timeout(&self) -> Option<Instant> {
        let announce_at = self.has_news().then_some(self.next_announce_at);
        earliest(earliest(announce_at, self.requests.next_deadline()), Some(self.next_digest_at))
    }

    fn check(&self) {
        let lost = self.unannounced_releases.iter().find(|id| !self.headers().contains_key(id));
        assertion::invariant(lost.is_none(), || {
            format!("{lost:?} is to be announced, and is not here")
        });
    }
}
