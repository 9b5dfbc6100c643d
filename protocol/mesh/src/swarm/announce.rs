//! Announces new blocks to the neighbors: at once if a neighbor is waiting, otherwise in batches.
//!
//! An announcement to the node that sent the block also serves as its acknowledgment (ack). A
//! promise announces an owed block: one that this node will send without a request. A view is the
//! state of one neighbor for one object.

use core::time::Duration;
use std::collections::BTreeSet;

use super::object::PendingAnnouncements;
use super::{ObjectId, SwarmMessage};
use baton_base::id::NodeId;
use baton_base::time::Instant;

use super::machine::Swarm;

/// Timing of the announcements to a neighbor.
#[derive(Clone, Copy, Debug)]
pub struct AnnounceTiming {
    /// Delay of announcements that nobody waits for. Most of them are then sent together with a
    /// promise. That matters because each message wakes its receiver, whatever its size.
    pub batch_delay: Duration,
    /// Minimum interval between urgent announcements to one neighbor, which are otherwise sent at
    /// once or on the next tick. On a fast link this puts several blocks into one message.
    pub urgent_gap: Duration,
    /// Announcements are sent at multiples of this interval, to all neighbors together. With zero,
    /// each is sent at its own time.
    pub tick: Duration,
}

impl Default for AnnounceTiming {
    fn default() -> Self {
        Self {
            batch_delay: Duration::from_millis(600),
            urgent_gap: Duration::from_millis(5),
            tick: Duration::ZERO,
        }
    }
}

impl AnnounceTiming {
    fn align_to_tick(&self, at: Instant) -> Instant {
        match u64::try_from(self.tick.as_micros()) {
            Ok(tick @ 1..) => Instant::from_micros(at.as_micros().div_ceil(tick) * tick),
            _ => at,
        }
    }
}

/// Minimum interval between announcements to a neighbor that requests blocks.
const SOON_GAP: Duration = Duration::from_millis(100);

/// Maximum number of blocks in one message: a few KiB, far below the largest control frame.
const ANNOUNCED_BLOCKS_MAX: usize = 1_024;

/// How soon a block is announced to a neighbor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AnnounceUrgency {
    /// The neighbor will get the block from this node without a request.
    Owed,
    /// The neighbor waits for the announcement: it has more to send, or no other node near it has
    /// the block.
    Now,
    /// The neighbor has requested blocks in the last seconds, and may want this one too.
    Soon,
    /// The block is announced with the next batch.
    Later,
}

/// Schedule of the announcements that have not been sent yet.
#[derive(Debug)]
pub(super) struct Announcements {
    timing: AnnounceTiming,
    schedule: BTreeSet<(Instant, ObjectId, NodeId)>,
}

impl Announcements {
    pub fn new(timing: AnnounceTiming) -> Self {
        Self { timing, schedule: BTreeSet::new() }
    }

    /// Adds a block to the announcements for a neighbor and schedules them. Returns true if they
    /// are due now.
    pub fn add(
        &mut self,
        now: Instant,
        (object_id, node): (ObjectId, NodeId),
        pending: &mut PendingAnnouncements,
        index: u32,
        urgency: AnnounceUrgency,
    ) -> bool {
        if urgency == AnnounceUrgency::Owed {
            pending.owed.push(index);
        } else {
            pending.have.push(index);
        }
        let is_batch_full = pending.have.len() + pending.owed.len() >= ANNOUNCED_BLOCKS_MAX;
        let next_time_with_gap = |gap| {
            self.timing
                .align_to_tick(pending.last_sent_at.map_or(now, |last| now.max(last.after(gap))))
        };
        let send_at = match urgency {
            _ if is_batch_full => now,
            AnnounceUrgency::Owed | AnnounceUrgency::Now => {
                next_time_with_gap(self.timing.urgent_gap)
            }
            AnnounceUrgency::Soon => next_time_with_gap(SOON_GAP),
            AnnounceUrgency::Later => self.timing.align_to_tick(now.after(self.timing.batch_delay)),
        };
        let is_sooner = pending.due_at.is_none_or(|due| send_at < due);
        if is_sooner {
            let old_due_at = pending.due_at.replace(send_at);
            old_due_at.map(|old| self.schedule.remove(&(old, object_id, node)));
            self.schedule.insert((send_at, object_id, node));
        }
        send_at <= now
    }

    /// Returns the time of the next announcement.
    pub fn next_due(&self) -> Option<Instant> {
        self.schedule.first().map(|(at, ..)| *at)
    }
}

impl Swarm {
    /// Schedules the announcement of a block to one neighbor.
    pub(super) fn announce_to(
        &mut self,
        now: Instant,
        object_id: ObjectId,
        node: NodeId,
        index: u32,
        urgency: AnnounceUrgency,
    ) {
        let view = self.objects.get_mut(&object_id).and_then(|object| object.views.get_mut(&node));
        let Some(view) = view else { return };
        if self.announcements.add(now, (object_id, node), &mut view.announcements, index, urgency) {
            self.flush(now, object_id, node);
        }
    }

    /// Sends the pending announcements for a neighbor now, if they acknowledge a block that it
    /// sent.
    pub(super) fn send_acks(&mut self, now: Instant, object_id: ObjectId, node: NodeId) {
        let view = self.objects.get(&object_id).and_then(|object| object.views.get(&node));
        if view.is_some_and(|view| view.announcements.has_ack) {
            self.flush(now, object_id, node);
        }
    }

    /// Sends the announcements that are due.
    pub(super) fn flush_due(&mut self, now: Instant) {
        let first_due = |schedule: &Announcements| {
            schedule.schedule.first().filter(|(at, ..)| *at <= now).copied()
        };
        while let Some((_, object_id, node)) = first_due(&self.announcements) {
            self.flush(now, object_id, node);
        }
    }

    pub(super) fn flush(&mut self, now: Instant, object: ObjectId, node: NodeId) {
        let Some((indexes, owed)) = self.take_announcements(object, node, Some(now)) else {
            return;
        };
        self.send(node, SwarmMessage::Have { object, indexes, owed });
    }

    /// Removes and returns the unsent announcements for a neighbor, or `None` if there are none.
    pub(super) fn take_announcements(
        &mut self,
        object_id: ObjectId,
        node: NodeId,
        sent_at: Option<Instant>,
    ) -> Option<(Vec<u32>, Vec<u32>)> {
        let view =
            self.objects.get_mut(&object_id).and_then(|object| object.views.get_mut(&node))?;
        let pending = &mut view.announcements;
        let due_at = pending.due_at.take()?;
        self.announcements.schedule.remove(&(due_at, object_id, node));
        (pending.last_sent_at, pending.has_ack) = (sent_at.or(pending.last_sent_at), false);
        Some((core::mem::take(&mut pending.have), core::mem::take(&mut pending.owed)))
    }
}
