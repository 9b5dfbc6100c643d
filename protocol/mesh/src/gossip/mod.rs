//! Gossip over the active view: spreads release headers and the head of the log.
//!
//! A node pushes a header that was published on it to every neighbor at once. A header from a neighbor is announced to
//! the others, and nodes that lack it pull it. Each second, a node sends a digest of all its headers to each neighbor
//! (every two or three seconds where they agree). Nodes with different digests exchange lists of ids, which makes up
//! for lost pushes and partitions. Membership also uses the digest as a heartbeat.
//!
//! The replicated state is the same on every node at the same log index, so the head covers the roster as well.

mod event;
mod header_requests;
mod header_store;
mod ignored_releases;
mod neighbor;
#[cfg(test)]
mod tests;

pub use event::{GossipMessage, Head, Input, Output};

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

use header_requests::{ASKED_MAX, HeaderRequest, HeaderRequests};
pub use header_store::PositionOf;
use header_store::{HEADERS_MAX, HeaderStore};
use ignored_releases::IgnoredReleases;
use neighbor::GossipNeighbor;

/// Pause between two digests to the same neighbor. Up to a fifth is added as jitter.
const DIGEST_EVERY: Duration = Duration::from_secs(1);

/// Number of neighbors above which each gets fewer digests.
const CROWD: usize = 20;

/// Minimum pause between two announcements.
const NEWS_EVERY: Duration = Duration::from_millis(20);

/// Bytes of one header, signatures included. A larger one does not fit into the log.
const HEADER_BYTES_MAX: usize = COMMAND_BYTES_MAX;

/// Bytes of headers in one message. The last header may exceed the limit, which is well below that of a control frame.
const BATCH_BYTES: usize = CONTROL_FRAME_BYTES_MAX / 2;

/// Headers that wait for the owner's verdict.
const JUDGED_MAX: usize = HEADERS_MAX;

/// Gossip of one node.
#[derive(Debug)]
pub struct Gossip {
    neighbors: BTreeMap<NodeId, GossipNeighbor>,
    header_store: HeaderStore,
    ignored: IgnoredReleases,
    judged: BTreeMap<ReleaseId, (NodeId, SignedHeader)>,
    requests: HeaderRequests,
    fresh: BTreeSet<ReleaseId>,
    head: Head,
    /// Term and leader that were last announced to the neighbors.
    leader_told: (Term, Option<NodeId>),
    news_at: Instant,
    digest_at: Instant,
    rng: Rng,
    outputs: VecDeque<Output>,
}

impl Gossip {
    /// Creates a gossip without headers. `seed` determines its jitter.
    pub fn new(seed: u64, position_of: PositionOf) -> Self {
        Self {
            neighbors: BTreeMap::new(),
            header_store: HeaderStore::new(position_of),
            ignored: IgnoredReleases::default(),
            judged: BTreeMap::new(),
            requests: HeaderRequests::default(),
            fresh: BTreeSet::new(),
            head: Head::default(),
            leader_told: (Term(0), None),
            news_at: Instant::ZERO,
            digest_at: Instant::ZERO,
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

    fn misbehaved(&mut self, node: NodeId, reason: &str) {
        if self.neighbors.get_mut(&node).is_some_and(GossipNeighbor::penalize) {
            self.outputs.push_back(Output::Misbehaved { node, reason: reason.to_owned() });
        }
    }

    // --- messages from neighbors -----------------------------------------------------------------

    fn take(&mut self, now: Instant, from: NodeId, message: GossipMessage) {
        let Some(neighbor) = self.neighbors.get_mut(&from) else { return };
        if !neighbor.may_speak(now) {
            return self.misbehaved(from, "sends too many messages");
        }
        match message {
            GossipMessage::Headers(headers) => {
                for header in headers {
                    self.take_header(now, from, header);
                }
            }
            GossipMessage::Head(head) => self.take_head(from, head),
            GossipMessage::Digest(theirs, head) => {
                self.take_head(from, head);
                self.compare(now, from, theirs);
            }
            GossipMessage::Ids(ids) if ids.len() <= HEADERS_MAX => self.pull(now, from, &ids),
            GossipMessage::Pull(ids) if ids.len() <= ASKED_MAX => self.give(from, &ids),
            GossipMessage::Ids(_) | GossipMessage::Pull(_) => {
                self.misbehaved(from, "sends a list over the limit");
            }
        }
    }

    /// Returns the last log entry that each neighbor has, as far as it has said.
    pub fn heads(&self) -> impl Iterator<Item = (NodeId, LogIndex)> {
        self.neighbors.iter().map(|(node, neighbor)| (*node, neighbor.head.index))
    }

    fn take_head(&mut self, from: NodeId, head: Head) {
        if let Some(neighbor) = self.neighbors.get_mut(&from) {
            neighbor.head = head;
        }
        self.outputs.push_back(Output::Ahead { node: from, head });
    }

    fn compare(&mut self, now: Instant, from: NodeId, theirs: [u8; 32]) {
        let ours = self.header_store.digest();
        let Some(neighbor) = self.neighbors.get_mut(&from) else { return };
        neighbor.digest = Some(theirs);
        if neighbor.compares(now, ours, theirs) {
            let ids = self.headers().keys().copied().collect();
            self.send(from, GossipMessage::Ids(ids));
        }
    }

    fn is_had(&self, now: Instant, release: ReleaseId) -> bool {
        self.headers().contains_key(&release)
            || self.judged.contains_key(&release)
            || self.ignored.holds(now, release)
    }

    fn pull(&mut self, now: Instant, from: NodeId, ids: &[ReleaseId]) {
        let room = self.requests.room_for(from);
        let wanted = |id: &ReleaseId| !self.requests.contains(*id) && !self.is_had(now, *id);
        let wanted = ids.iter().copied().filter(wanted).take(room).collect_set();
        if let Some(neighbor) = self.neighbors.get_mut(&from) {
            ids.iter().for_each(|id| neighbor.learns(*id));
        }
        self.ask(now, from, wanted.into_iter().map(|id| (id, 1)).collect());
    }

    fn ask(&mut self, now: Instant, whom: NodeId, wanted: Vec<(ReleaseId, u32)>) {
        if wanted.is_empty() {
            return;
        }
        for (id, tries) in &wanted {
            self.requests.insert(*id, HeaderRequest { whom, at: now, tries: *tries });
        }
        self.send(whom, GossipMessage::Pull(wanted.into_iter().map(|(id, _)| id).collect()));
    }

    /// Asks other neighbors for late headers.
    fn ask_again(&mut self, now: Instant) {
        let mut next: BTreeMap<NodeId, Vec<(ReleaseId, u32)>> = BTreeMap::new();
        for (id, question) in self.requests.take_late(now) {
            let others = self.neighbors.iter().filter(|(_, it)| it.knows(id));
            let others = others.map(|(node, _)| *node).filter(|node| *node != question.whom);
            let others: Vec<_> = others.collect();
            if let Some(whom) = self.rng.pick(&others) {
                next.entry(*whom).or_default().push((id, question.tries + 1));
            }
        }
        for (whom, wanted) in next {
            self.ask(now, whom, wanted);
        }
    }

    fn give(&mut self, to: NodeId, ids: &[ReleaseId]) {
        let mut batch = Vec::new();
        let mut bytes = 0;
        for id in ids {
            let Some(header) = self.headers().get(id).cloned() else { continue };
            let Some(neighbor) = self.neighbors.get_mut(&to) else { return };
            let size = size_of(&header);
            if !neighbor.may_have(size) {
                break;
            }
            neighbor.learns(*id);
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

    fn take_header(&mut self, now: Instant, from: NodeId, header: SignedHeader) {
        if size_of(&header) > HEADER_BYTES_MAX {
            return self.misbehaved(from, "sends a header over the limit");
        }
        let id = header.id();
        let Some(neighbor) = self.neighbors.get_mut(&from) else { return };
        neighbor.learns(id);
        let asked = self.requests.remove(id);
        if self.is_had(now, id) || self.judged.len() >= JUDGED_MAX {
            return;
        }
        let pushed = asked || self.neighbors.get_mut(&from).is_some_and(GossipNeighbor::may_push);
        if !pushed {
            return self.misbehaved(from, "pushes too many headers");
        }
        if !self.header_store.can_read(&header) {
            self.ignored.refuse(now, id);
            return self.misbehaved(from, "sends a header that cannot be read");
        }
        self.judged.insert(id, (from, header.clone()));
        self.outputs.push_back(Output::Received { from, header });
    }

    // --- inputs from the owner -------------------------------------------------------------------

    fn publish(&mut self, now: Instant, header: SignedHeader) {
        let id = header.id();
        self.ignored.lift(id);
        if !self.keep(now, header.clone()) {
            return;
        }
        let unknowing = self.neighbors.iter_mut().filter(|(_, it)| !it.knows(id));
        let mut others = Vec::new();
        for (node, neighbor) in unknowing {
            neighbor.learns(id);
            others.push(*node);
        }
        for to in others {
            self.send(to, GossipMessage::Headers(vec![header.clone()]));
        }
    }

    fn judge(&mut self, now: Instant, release: ReleaseId, keep: bool) {
        let Some((_, header)) = self.judged.remove(&release) else { return };
        if !keep {
            self.ignored.refuse(now, release);
        } else if self.keep(now, header) {
            self.fresh.insert(release);
        }
    }

    /// Stores a header, and returns whether it is new and was kept.
    fn keep(&mut self, now: Instant, header: SignedHeader) -> bool {
        let id = header.id();
        if self.headers().contains_key(&id) {
            return false;
        }
        let gone = self.header_store.put(header);
        for release in &gone {
            self.ignored.forget(now, *release);
            self.fresh.remove(release);
        }
        !gone.contains(&id)
    }

    // --- announcements ---------------------------------------------------------------------------

    fn has_news(&self) -> bool {
        self.leader_told != (self.head.term, self.head.leader) || !self.fresh.is_empty()
    }

    fn tell_news(&mut self, now: Instant) {
        if !self.has_news() || now < self.news_at {
            return;
        }
        self.news_at = now.after(NEWS_EVERY);
        let fresh = core::mem::take(&mut self.fresh);
        let head = self.head;
        let leader = (head.term, head.leader);
        let changed = core::mem::replace(&mut self.leader_told, leader) != leader;
        let mut news = Vec::new();
        for (to, neighbor) in &self.neighbors {
            if changed && is_news(neighbor.head, head) {
                news.push((*to, GossipMessage::Head(head)));
            }
            let ids: Vec<_> = fresh.iter().copied().filter(|id| !neighbor.knows(*id)).collect();
            if !ids.is_empty() {
                news.push((*to, GossipMessage::Ids(ids)));
            }
        }
        for (to, message) in news {
            self.send(to, message);
        }
    }

    fn tell_digest(&mut self, now: Instant) {
        if now < self.digest_at {
            return;
        }
        let jitter = self.rng.below(DIGEST_EVERY.as_millis() as u64 / 5);
        self.digest_at = now.after(DIGEST_EVERY + Duration::from_millis(jitter));
        let (ours, head) = (self.header_store.digest(), self.head);
        let digest = GossipMessage::Digest(ours, head);
        let crowd = self.neighbors.len() > CROWD;
        let due = |it: &mut GossipNeighbor| it.is_due(ours, head, crowd);
        let due = self.neighbors.iter_mut().filter_map(|(node, it)| due(it).then_some(*node));
        for to in due.collect::<Vec<_>>() {
            self.send(to, digest.clone());
        }
    }

    fn up(&mut self, now: Instant, node: NodeId) {
        self.neighbors.insert(node, GossipNeighbor::new(now));
        self.send(node, GossipMessage::Digest(self.header_store.digest(), self.head));
    }

    fn down(&mut self, node: NodeId) {
        self.neighbors.remove(&node);
        self.requests.lose(node);
    }
}

/// Returns whether a neighbor that reported `theirs` must hear of `ours` at once. Only a new term or leader is urgent.
/// New entries reach connected nodes from the leader itself, and the others from digests.
fn is_news(theirs: Head, ours: Head) -> bool {
    ours.term > theirs.term || (ours.leader.is_some() && ours.leader != theirs.leader)
}

/// Returns the approximate bytes of a header on the wire.
fn size_of(header: &SignedHeader) -> usize {
    let size = |it: &ReleaseSignature| {
        it.credential.bytes.len() + it.credential.by_root.0.len() + it.by_publisher.0.len()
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
            Input::Up { node } => self.up(now, node),
            Input::Down { node } => self.down(node),
            Input::Message { from, message } => self.take(now, from, message),
            Input::Publish(header) => self.publish(now, header),
            Input::Verdict { release, keep } => self.judge(now, release, keep),
            Input::Head(head) => self.head = head,
        }
        self.ask_again(now);
        self.tell_news(now);
        self.tell_digest(now);
    }

    fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    fn poll_timeout(&self) -> Option<Instant> {
        let news = self.has_news().then_some(self.news_at);
        earliest(earliest(news, self.requests.late_at()), Some(self.digest_at))
    }

    fn check(&self) {
        let lost = self.fresh.iter().find(|id| !self.headers().contains_key(id));
        assertion::holds(lost.is_none(), || {
            format!("{lost:?} is to be announced, and is not here")
        });
    }
}
