//! Announces new chunks to the neighbors: at once where it matters, otherwise in batches.

use core::time::Duration;
use std::collections::BTreeSet;

use super::object::News;
use super::{ObjectId, SwarmMessage};
use baton_base::id::NodeId;
use baton_base::time::Instant;

use super::machine::Swarm;

/// Timing of the announcements to a neighbor.
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    /// Delay of announcements that nobody waits for. Most of them then travel with a promise. Each message wakes its
    /// receiver, whatever its size.
    pub batch: Duration,
    /// Minimum interval between urgent announcements to one neighbor, which are otherwise sent at once or on
    /// the next beat. On a fast link this puts several chunks into one message.
    pub urgent_gap: Duration,
    /// Announcements are sent at multiples of this interval, to all neighbors together. With zero, each is
    /// sent at its own time.
    pub beat: Duration,
}

impl Default for Pace {
    fn default() -> Self {
        Self {
            batch: Duration::from_millis(600),
            urgent_gap: Duration::from_millis(5),
            beat: Duration::ZERO,
        }
    }
}

impl Pace {
    fn on_beat(&self, at: Instant) -> Instant {
        match u64::try_from(self.beat.as_micros()) {
            Ok(beat @ 1..) => Instant::from_micros(at.as_micros().div_ceil(beat) * beat),
            _ => at,
        }
    }
}

/// Minimum interval between announcements to a neighbor that requests chunks.
const SOON_GAP: Duration = Duration::from_millis(100);

/// Maximum number of chunks in one message: a few KiB, far below the largest control frame.
const NEWS_MAX: usize = 1_024;

/// Urgency with which a neighbor is told of a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tell {
    /// The neighbor will get the chunk from this node without a request.
    Owed,
    /// The neighbor waits for the news: it has more to send, or nobody else near it has the chunk.
    Now,
    /// The neighbor has requested chunks in the last seconds, and may want this one too.
    Soon,
    /// The neighbor is told with the next batch.
    Later,
}

/// Schedule of the announcements that have not been sent yet.
#[derive(Debug)]
pub(super) struct Announcements {
    pace: Pace,
    due: BTreeSet<(Instant, ObjectId, NodeId)>,
}

impl Announcements {
    pub fn new(pace: Pace) -> Self {
        Self { pace, due: BTreeSet::new() }
    }

    /// Adds a chunk to the announcements for a neighbor and schedules them. Returns true if they are due now.
    pub fn note(
        &mut self,
        now: Instant,
        (id, node): (ObjectId, NodeId),
        news: &mut News,
        index: u32,
        how: Tell,
    ) -> bool {
        if how == Tell::Owed {
            news.owed.push(index);
        } else {
            news.have.push(index);
        }
        let full = news.have.len() + news.owed.len() >= NEWS_MAX;
        let after = |gap| self.pace.on_beat(news.last.map_or(now, |last| now.max(last.after(gap))));
        let at = match how {
            _ if full => now,
            Tell::Owed | Tell::Now => after(self.pace.urgent_gap),
            Tell::Soon => after(SOON_GAP),
            Tell::Later => self.pace.on_beat(now.after(self.pace.batch)),
        };
        let sooner = news.due.is_none_or(|due| at < due);
        if sooner {
            let old = news.due.replace(at);
            old.map(|old| self.due.remove(&(old, id, node)));
            self.due.insert((at, id, node));
        }
        at <= now
    }

    /// Returns the time of the next announcement.
    pub fn next(&self) -> Option<Instant> {
        self.due.first().map(|(at, ..)| *at)
    }
}

impl Swarm {
    /// Schedules the announcement of a chunk to one neighbor.
    pub(super) fn tell(&mut self, now: Instant, id: ObjectId, node: NodeId, index: u32, how: Tell) {
        let view = self.objects.get_mut(&id).and_then(|object| object.views.get_mut(&node));
        let Some(view) = view else { return };
        if self.announcements.note(now, (id, node), &mut view.news, index, how) {
            self.flush(now, id, node);
        }
    }

    /// Sends the announcements for a neighbor now, if they confirm a chunk of that neighbor.
    pub(super) fn send_receipts(&mut self, now: Instant, id: ObjectId, node: NodeId) {
        let view = self.objects.get(&id).and_then(|object| object.views.get(&node));
        if view.is_some_and(|view| view.news.has_receipt) {
            self.flush(now, id, node);
        }
    }

    /// Sends the announcements that are due.
    pub(super) fn flush_due(&mut self, now: Instant) {
        let due = |it: &Announcements| it.due.first().filter(|(at, ..)| *at <= now).copied();
        while let Some((_, id, node)) = due(&self.announcements) {
            self.flush(now, id, node);
        }
    }

    pub(super) fn flush(&mut self, now: Instant, object: ObjectId, node: NodeId) {
        let Some((indexes, owed)) = self.take_news(object, node, Some(now)) else { return };
        self.send(node, SwarmMessage::Have { object, indexes, owed });
    }

    /// Removes and returns the unsent announcements for a neighbor, or `None` if there are none.
    pub(super) fn take_news(
        &mut self,
        id: ObjectId,
        node: NodeId,
        sent: Option<Instant>,
    ) -> Option<(Vec<u32>, Vec<u32>)> {
        let view = self.objects.get_mut(&id).and_then(|object| object.views.get_mut(&node))?;
        let news = &mut view.news;
        let due = news.due.take()?;
        self.announcements.due.remove(&(due, id, node));
        (news.last, news.has_receipt) = (sent.or(news.last), false);
        Some((core::mem::take(&mut news.have), core::mem::take(&mut news.owed)))
    }
}
