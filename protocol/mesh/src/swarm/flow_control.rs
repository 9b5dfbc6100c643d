//! Limits how much data is in flight to this node, so that many senders do not fill its queue.
//!
//! The budget limits requested data. A credit limits what each neighbor may push without a request.
//! A block counts until it is on the disk, so the limits also adapt to a slow disk.

use core::time::Duration;

use baton_base::time::Instant;

/// Limit on data in flight to this node, expressed as time at the recent rate. It is longer than
/// most round trips, so that the link limits the rate and this budget does not.
const BUDGET_TIME: Duration = Duration::from_millis(500);
/// Minimum budget in bytes: enough to start on a fast link, and a third of a second at 50 Mbit/s.
const BUDGET_MIN: u64 = 2 * 1024 * 1024;
/// Minimum number of blocks in flight, whatever their size. A large block arrives slowly, because
/// its sender serves others too, so a budget that only follows the rate would keep shrinking. In
/// `netsim scale` with blocks of 4 MiB, links of 160 Mbit/s and 100 nodes, a release takes 1.6
/// times the lower bound, and 2.4 times without this minimum. For larger blocks, [`BUDGET_MAX`] is
/// the limit.
const BLOCKS_MIN: u64 = 16;
/// Maximum budget in bytes, all of which the connections may hold in memory.
const BUDGET_MAX: u64 = 64 * 1024 * 1024;
/// Multiple of the budget that all senders together may push without a request. Few of them send at
/// the same time, and an ack may be delayed to be batched with other announcements.
const CREDIT_FACTOR: u64 = 3;
const MEASURE_INTERVAL: Duration = Duration::from_millis(500);

/// Incoming data and its limits.
#[derive(Debug)]
pub(super) struct FlowControl {
    window_start: Instant,
    window_bytes: u64,
    bytes_per_second: u64,
    requested_bytes: u64,
}

impl FlowControl {
    pub fn new() -> Self {
        Self {
            window_start: Instant::ZERO,
            window_bytes: 0,
            bytes_per_second: 0,
            requested_bytes: 0,
        }
    }

    pub fn on_requested(&mut self, bytes: u32) {
        self.requested_bytes += u64::from(bytes);
    }

    pub fn on_request_ended(&mut self, bytes: u32) {
        self.requested_bytes = self.requested_bytes.saturating_sub(u64::from(bytes));
    }

    pub fn on_received(&mut self, bytes: u32) {
        self.window_bytes += u64::from(bytes);
    }

    /// Measures the rate, at most once per window.
    pub fn measure(&mut self, now: Instant) {
        let elapsed = now.since(self.window_start);
        if elapsed < MEASURE_INTERVAL {
            return;
        }
        let micros = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX);
        let rate = self.window_bytes.saturating_mul(1_000_000) / micros.max(1);
        // The estimate follows a higher rate at once, and a lower one gradually.
        self.bytes_per_second = (self.bytes_per_second + rate).div_ceil(2).max(rate);
        (self.window_start, self.window_bytes) = (now, 0);
    }

    /// Returns the number of bytes that may be in flight to this node.
    pub fn budget(&self) -> u64 {
        let bytes = u128::from(self.bytes_per_second) * BUDGET_TIME.as_millis() / 1_000;
        u64::try_from(bytes).unwrap_or(u64::MAX).clamp(BUDGET_MIN, BUDGET_MAX)
    }

    /// Returns whether `bytes` more may be requested.
    pub fn may_request(&self, bytes: u32) -> bool {
        let budget_min = (u64::from(bytes) * BLOCKS_MIN).min(BUDGET_MAX);
        let budget = self.budget().max(budget_min);
        self.requested_bytes == 0 || self.requested_bytes + u64::from(bytes) <= budget
    }

    /// Returns the number of unrequested bytes that each of `senders` may have in flight.
    pub fn credit(&self, senders: usize) -> u32 {
        let credit_per_sender =
            self.budget() * CREDIT_FACTOR / u64::try_from(senders.max(1)).unwrap_or(1);
        u32::try_from(credit_per_sender.min(self.budget())).unwrap_or(u32::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn several_large_blocks_may_be_in_flight_at_any_rate() {
        let blocks_of = |bytes: u32| {
            let (mut flow_control, mut count) = (FlowControl::new(), 0);
            while flow_control.may_request(bytes) {
                flow_control.on_requested(bytes);
                count += 1;
            }
            count
        };
        assert_eq!([65_536, 4 << 20, 16 << 20].map(blocks_of), [32, 16, 4]);
    }

    #[test]
    fn the_budget_follows_the_rate() {
        let mut flow_control = FlowControl::new();
        assert_eq!(flow_control.budget(), BUDGET_MIN);
        flow_control.on_received(50_000_000);
        flow_control.measure(Instant::from_micros(500_000));
        assert_eq!(flow_control.budget(), 50_000_000);
        flow_control.on_requested(50_000_000);
        assert!(!flow_control.may_request(1));
        flow_control.on_request_ended(1);
        assert!(flow_control.may_request(1));
    }
}
