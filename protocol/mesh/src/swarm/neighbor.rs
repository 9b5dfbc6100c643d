//! What the swarm tracks for each neighbor across all objects: response time, suspension, credit
//! and message budget.
//!
//! The credit is the number of unacknowledged bytes that the neighbor accepts without a request.

use core::time::Duration;
use std::collections::BTreeMap;

use super::ObjectId;
use super::bandwidth::Throttle;
use baton_base::backoff::Backoff;
use baton_base::id::{NodeId, ZoneName};
use baton_base::time::Instant;

/// Expected response time of a neighbor that has not responded yet: long enough for a slow link.
const RESPONSE_TIME_INITIAL: Duration = Duration::from_millis(1_000);
/// Minimum expected response time. A disk or a scheduler may take as long.
const RESPONSE_TIME_MIN: Duration = Duration::from_millis(100);
/// Maximum expected response time. A slower neighbor is as good as unreachable.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(15);
/// Number of late requests in a row after which a neighbor is suspended.
const LATE_REQUESTS_MAX: u32 = 6;
const SUSPENSION_BACKOFF: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(120));
/// Number of bytes that a neighbor accepts without a request before it has sent its credit: one of
/// the largest blocks of an ordinary release.
const CREDIT_INITIAL: u64 = 256 * 1024;
/// Time after which an unacknowledged block no longer counts against the credit.
const UNACKED_AGE_MAX: Duration = Duration::from_secs(10);
/// Maximum number of unacknowledged blocks that are remembered for each neighbor.
const UNACKED_MAX: usize = 4_096;
/// Number of block indexes that a neighbor may name per second, over all its messages. At 10 Gbit/s
/// it gets 20,000 blocks of 64 KiB per second.
const BUDGET_PER_SECOND: u64 = 50_000;
/// Maximum budget that a neighbor can save up: two bitmaps of a large object or a thousand batches.
const BUDGET_MAX: u64 = 200_000;
/// Minimum interval between two reports of a flood.
const FLOOD_REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// Time after a neighbor's last request during which new blocks are announced sooner to it.
const RECENT_REQUEST_WINDOW: Duration = Duration::from_secs(2);

/// Upload that its receiver has not acknowledged yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct SentBlock {
    pub at: Instant,
    pub plain_bytes: u32,
    /// Zero until the connection has taken the upload.
    pub wire_bytes: u32,
}

#[derive(Debug)]
pub(super) struct SwarmNeighbor {
    pub zone: ZoneName,
    /// Whether the neighbor is in another zone than this node.
    pub is_remote_zone: bool,
    /// Number of zones to which the neighbor can forward a block; 0 if it has not reported it.
    pub reachable_zones: u8,
    /// Throttle for the bandwidth limit toward the neighbor's zone.
    pub throttle: Throttle,
    /// Smoothed response time of the neighbor.
    response_time: Duration,
    /// Smoothed response time as of the last delivery. Late requests do not increase it.
    request_timeout: Duration,
    late_requests_in_row: u32,
    suspended_until: Option<Instant>,
    suspension_backoff: Backoff,
    /// Number of pending requests to the neighbor.
    pub pending_requests: u32,
    /// Upload capacity that the uploads to the neighbor occupy, in parts of a slot. See `uploads`.
    pub upload_parts: u32,
    /// Sequence number of the last upload to the neighbor.
    pub last_upload: u64,
    credit: u64,
    /// Unacknowledged blocks, by object and block index.
    unacked: BTreeMap<(ObjectId, u32), SentBlock>,
    unacked_bytes: u64,
    /// Credit that this node last granted to the neighbor.
    pub granted_credit: u32,
    last_request_at: Option<Instant>,
    message_budget: u64,
    budget_refilled_at: Instant,
    flood_reported_at: Option<Instant>,
}

impl SwarmNeighbor {
    pub fn new(now: Instant, zone: ZoneName, local_zone: &ZoneName) -> Self {
        Self {
            is_remote_zone: zone != *local_zone,
            zone,
            reachable_zones: 0,
            throttle: Throttle::default(),
            response_time: RESPONSE_TIME_INITIAL,
            request_timeout: RESPONSE_TIME_INITIAL,
            late_requests_in_row: 0,
            suspended_until: None,
            suspension_backoff: SUSPENSION_BACKOFF,
            pending_requests: 0,
            upload_parts: 0,
            last_upload: 0,
            credit: CREDIT_INITIAL,
            unacked: BTreeMap::new(),
            unacked_bytes: 0,
            granted_credit: u32::try_from(CREDIT_INITIAL).unwrap_or(u32::MAX),
            last_request_at: None,
            message_budget: BUDGET_MAX,
            budget_refilled_at: now,
            flood_reported_at: None,
        }
    }

    pub fn set_zone(&mut self, zone: ZoneName, local_zone: &ZoneName) {
        self.is_remote_zone = zone != *local_zone;
        self.zone = zone;
    }

    /// Returns how long a request to the neighbor is expected to take.
    pub fn response_time(&self) -> Duration {
        self.response_time
    }

    /// Returns how long a request may take before the block is also requested from another
    /// neighbor. A neighbor gains no time by being late.
    pub fn request_timeout(&self) -> Duration {
        self.request_timeout
    }

    /// Records that the neighbor sent a requested block after `elapsed`.
    pub fn record_delivery(&mut self, elapsed: Duration) {
        self.response_time =
            smooth(self.response_time, elapsed).clamp(RESPONSE_TIME_MIN, RESPONSE_TIME_MAX);
        self.request_timeout = self.response_time;
        self.reset_late_requests();
    }

    /// Resets the count of late requests, because the neighbor has sent something.
    pub fn reset_late_requests(&mut self) {
        self.late_requests_in_row = 0;
    }

    /// Records that a request is late. Returns true if the neighbor is suspended because of it.
    pub fn record_late(&mut self, now: Instant) -> bool {
        self.response_time = (self.response_time * 5 / 4).min(RESPONSE_TIME_MAX);
        self.late_requests_in_row += 1;
        if self.late_requests_in_row < LATE_REQUESTS_MAX || self.suspended_until.is_some() {
            return false;
        }
        self.suspended_until = Some(now.after(self.suspension_backoff.fail()));
        true
    }

    pub fn is_suspended(&self) -> bool {
        self.suspended_until.is_some()
    }

    /// Ends the suspension if its time is over, or at once if the neighbor has just sent something.
    pub fn resume(&mut self, now: Instant) -> bool {
        let is_over = self
            .suspended_until
            .is_some_and(|until| until <= now || self.late_requests_in_row == 0);
        if is_over {
            self.suspended_until = None;
            self.late_requests_in_row = 0;
        }
        is_over
    }

    /// Returns whether the neighbor accepts `bytes` more without a request. Any credit is enough
    /// for one block.
    pub fn has_credit_for(&self, bytes: u32) -> bool {
        let fits = self.unacked.is_empty() || self.unacked_bytes + u64::from(bytes) <= self.credit;
        fits && self.accepts_pushes()
    }

    /// Returns whether the neighbor accepts any blocks without a request.
    pub fn accepts_pushes(&self) -> bool {
        self.credit > 0
    }

    /// Returns whether an upload to the neighbor may start, given that its uploads may occupy
    /// `limit` slot parts.
    pub fn can_start_upload(&self, now: Instant, limit: u32) -> bool {
        self.upload_parts < limit && self.throttle.allows_transfer(now)
    }

    pub fn set_credit(&mut self, bytes: u32) {
        self.credit = u64::from(bytes);
    }

    /// Records that a block is being sent to the neighbor.
    pub fn record_sent(&mut self, now: Instant, object: ObjectId, index: u32, len: u32) {
        let is_full = self.unacked.len() >= UNACKED_MAX;
        let sent = SentBlock { at: now, plain_bytes: len, wire_bytes: 0 };
        if !is_full && self.unacked.insert((object, index), sent).is_none() {
            self.unacked_bytes += u64::from(len);
        }
    }

    /// Records that the neighbor has the block or cannot use it. Returns true if the block was sent
    /// and not yet acknowledged.
    pub fn acknowledge(&mut self, object: ObjectId, index: u32) -> bool {
        self.take_unacked(object, index).is_some()
    }

    /// Like [`Self::acknowledge`], but returns the block.
    pub fn take_unacked(&mut self, object: ObjectId, index: u32) -> Option<SentBlock> {
        let sent = self.unacked.remove(&(object, index))?;
        self.unacked_bytes -= u64::from(sent.plain_bytes);
        Some(sent)
    }

    pub fn record_wire_bytes(&mut self, object: ObjectId, index: u32, wire_bytes: u32) {
        self.unacked.entry((object, index)).and_modify(|sent| sent.wire_bytes = wire_bytes);
    }

    /// Returns whether bytes to the neighbor leave the zone, or count against its download limit.
    pub fn is_costly(&self) -> bool {
        self.is_remote_zone || !self.accepts_pushes()
    }

    /// Frees the credit that an object's blocks use, because no ack can come for them any more.
    pub fn forget(&mut self, object: ObjectId) {
        while let Some((&(_, index), _)) =
            self.unacked.range((object, 0)..=(object, u32::MAX)).next()
        {
            self.acknowledge(object, index);
        }
    }

    /// Removes and returns the blocks whose ack is long overdue, which frees their credit.
    pub fn expire(&mut self, now: Instant) -> Vec<(ObjectId, u32)> {
        let is_overdue = |sent_at: &Instant| now.since(*sent_at) >= UNACKED_AGE_MAX;
        let expired = self.unacked.iter().filter(|(_, sent)| is_overdue(&sent.at));
        let expired: Vec<(ObjectId, u32)> = expired.map(|(&key, _)| key).collect();
        for &(object, index) in &expired {
            self.acknowledge(object, index);
        }
        expired
    }

    pub fn has_unacked(&self) -> bool {
        !self.unacked.is_empty()
    }

    pub fn record_request(&mut self, now: Instant) {
        self.last_request_at = Some(now);
    }

    /// Returns whether the neighbor has requested blocks in the last seconds.
    pub fn has_requested_recently(&self, now: Instant) -> bool {
        self.last_request_at.is_some_and(|at| now.since(at) < RECENT_REQUEST_WINDOW)
    }

    /// Charges the cost of a message to the neighbor's budget (a token bucket). Returns false if
    /// the budget is too low.
    pub fn try_charge(&mut self, now: Instant, cost: u64) -> bool {
        let earned = now.since(self.budget_refilled_at).as_micros() * u128::from(BUDGET_PER_SECOND);
        let earned = u64::try_from(earned / 1_000_000).unwrap_or(u64::MAX);
        if earned > 0 {
            self.message_budget = self.message_budget.saturating_add(earned).min(BUDGET_MAX);
            self.budget_refilled_at = now;
        }
        let has_enough_budget = self.message_budget >= cost;
        self.message_budget -= if has_enough_budget { cost } else { 0 };
        has_enough_budget
    }

    /// Returns whether a flood is to be reported now. Limits the rate of these reports.
    pub fn should_report_flood(&mut self, now: Instant) -> bool {
        let reported_recently =
            self.flood_reported_at.is_some_and(|at| now.since(at) < FLOOD_REPORT_INTERVAL);
        self.flood_reported_at = if reported_recently { self.flood_reported_at } else { Some(now) };
        !reported_recently
    }
}

pub(super) type SwarmNeighbors = BTreeMap<NodeId, SwarmNeighbor>;

/// Exponentially weighted mean with a weight of 1/8, like TCP's smoothed round-trip time (RFC
/// 6298).
pub(super) fn smooth(old: Duration, new: Duration) -> Duration {
    (old * 7 + new) / 8
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link() -> SwarmNeighbor {
        let zone = "a".parse().unwrap();
        SwarmNeighbor::new(Instant::ZERO, zone, &"b".parse().unwrap())
    }

    #[test]
    fn neighbor_that_is_always_late_is_suspended_longer_each_time() {
        let (mut link, mut now, mut last) = (link(), Instant::ZERO, Duration::ZERO);
        for _ in 0..3 {
            assert_eq!((0..LATE_REQUESTS_MAX).filter(|_| link.record_late(now)).count(), 1);
            let began = now;
            while !link.resume(now) {
                now = now.after(Duration::from_millis(100));
            }
            assert!(now.since(began) > last);
            last = now.since(began);
        }
    }

    #[test]
    fn credit_limits_pushes_and_acks_restore_it() {
        let mut link = link();
        let object = super::super::tests::object();
        link.set_credit(100);
        assert!(link.has_credit_for(500), "one block is always taken");
        link.record_sent(Instant::ZERO, object, 0, 60);
        assert!(link.has_credit_for(40) && !link.has_credit_for(41));
        assert!(link.acknowledge(object, 0) && !link.acknowledge(object, 0));
    }

    #[test]
    fn unacknowledged_block_expires() {
        let mut link = link();
        let object = super::super::tests::object();
        link.record_sent(Instant::ZERO, object, 3, 60);
        assert!(link.expire(Instant::ZERO).is_empty());
        assert_eq!(link.expire(Instant::ZERO.after(UNACKED_AGE_MAX)), vec![(object, 3)]);
        assert!(!link.has_unacked());
    }

    #[test]
    fn flood_exhausts_the_budget_until_it_refills() {
        let mut link = link();
        assert!(link.try_charge(Instant::ZERO, BUDGET_MAX));
        assert!(!link.try_charge(Instant::ZERO, 1));
        assert!(
            link.should_report_flood(Instant::ZERO) && !link.should_report_flood(Instant::ZERO)
        );
        assert!(link.try_charge(Instant::from_micros(1_000_000), BUDGET_PER_SECOND));
    }
}
