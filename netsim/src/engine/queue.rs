//! Queue of scheduled events, ordered by time. Events at the same time keep the order in which they
//! were scheduled, unless `tick` groups them by host.

use core::cmp::Reverse;
use core::time::Duration;
use std::collections::BinaryHeap;

use baton_base::time::Instant;

use crate::engine::event::Event;

/// The heap holds only times and indexes, because events are large.
#[derive(Default)]
pub(crate) struct EventQueue {
    /// Entries are (time, host, push number, index into `events`).
    heap: BinaryHeap<Reverse<(Instant, usize, u64, usize)>>,
    events: Vec<Option<Event>>,
    /// Unused positions in `events`.
    free_indexes: Vec<usize>,
    push_count: u64,
    /// If set, all times are rounded up to a multiple of this interval. Daemon events at the same
    /// time are then ordered by host, so that each host's data is loaded into the CPU caches only
    /// once.
    pub(crate) tick: Option<Duration>,
    /// Time of the last event that was removed. No later event happens before this time.
    last_popped_at: Instant,
}

impl EventQueue {
    /// Returns when an event scheduled for `at` really happens.
    pub(crate) fn effective_time(&self, at: Instant) -> Instant {
        let at = at.max(self.last_popped_at);
        let Some(tick) = self.tick else { return at };
        let tick = u64::try_from(tick.as_micros()).unwrap_or(u64::MAX).max(1);
        Instant::from_micros(at.as_micros().div_ceil(tick).saturating_mul(tick))
    }

    pub(crate) fn push(&mut self, at: Instant, event: Event) {
        self.push_count += 1;
        let at = self.effective_time(at);
        let host = match &event {
            Event::Daemon(host, _) if self.tick.is_some() => *host,
            _ => 0,
        };
        let index = self.free_indexes.pop().unwrap_or(self.events.len());
        if index == self.events.len() {
            self.events.push(None);
        }
        self.events[index] = Some(event);
        self.heap.push(Reverse((at, host, self.push_count, index)));
    }

    /// Removes the next event, if it happens at `end` or before.
    pub(crate) fn pop_until(&mut self, end: Instant) -> Option<(Instant, Event)> {
        self.heap.peek().filter(|Reverse((due, ..))| *due <= end)?;
        self.pop()
    }

    pub(crate) fn pop(&mut self) -> Option<(Instant, Event)> {
        let Reverse((at, _, _, index)) = self.heap.pop()?;
        self.free_indexes.push(index);
        self.last_popped_at = at;
        Some((at, self.events[index].take()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::daemon_events::DaemonEvent;

    #[test]
    fn ticks_round_times_up_and_order_events_by_host() {
        let mut queue =
            EventQueue { tick: Some(Duration::from_micros(10)), ..EventQueue::default() };
        for (at, host) in [(11, 2), (20, 1), (12, 2), (21, 1), (30, 0)] {
            let news = Event::Daemon(host, DaemonEvent::Clock { daemon_run: 1 });
            queue.push(Instant::from_micros(at), news);
        }
        let taken = core::iter::from_fn(|| queue.pop());
        let taken: Vec<_> = taken
            .filter_map(|(at, event)| match event {
                Event::Daemon(host, _) => Some((at.as_micros(), host)),
                _ => None,
            })
            .collect();
        assert_eq!(taken, [(20, 1), (20, 2), (20, 2), (30, 0), (30, 1)]);
    }

    #[test]
    fn no_event_happens_before_the_last_popped_one() {
        let mut queue = EventQueue::default();
        for at in [10, 30] {
            queue.push(Instant::from_micros(at), Event::DriverPoll);
        }
        let end = Instant::from_micros(20);
        assert_eq!(queue.pop_until(end).map(|(at, _)| at.as_micros()), Some(10));
        assert!(queue.pop_until(end).is_none());
        queue.push(Instant::from_micros(5), Event::BalancerTick);
        assert_eq!(queue.pop_until(end).map(|(at, _)| at.as_micros()), Some(10));
    }
}
