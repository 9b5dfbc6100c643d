//! Remembers how fast this node's link is, so that the next transfer starts in the right encoding.

use core::time::Duration;

use crate::patch::FAST_LINK_RATE;
use baton_base::time::Instant;

/// Bytes per second on the wire from which plain bytes arrive about as soon as compressed ones.
/// 1 Gbit/s is below it.
const PLAIN_LINK_RATE: u64 = 150_000_000;

/// Plain bytes over which the link's rate is measured. Even a small release has as many.
const SAMPLE_BYTES: u64 = 2 * 1024 * 1024;

/// A fast link counts as slow once it has been busy for this long without a fast sample. One slow
/// sample may only show a busy machine. A pause of this length ends a transfer.
const SLOW_DELAY: Duration = Duration::from_secs(1);

/// Patches and compressed bytes are made too slowly to show a faster link. So after this many of
/// them, one probe goes without patches, and on a fast link also plain: soon while the speed is
/// unknown, and then rarely.
const FIRST_PROBE_AFTER_BYTES: u64 = 32 * 1024 * 1024;
const PROBE_AFTER_BYTES: u64 = 1024 * 1024 * 1024;

/// Size of a probe. It covers one whole sample, wherever the samples begin.
const PROBE_BYTES: u64 = 2 * SAMPLE_BYTES;

/// Whether the link has lately carried `bytes_per_second`.
#[derive(Debug)]
struct RateThreshold {
    bytes_per_second: u64,
    is_reached: bool,
    /// Time for which the link has been busy since it last reached the rate.
    busy_time: Duration,
}

impl RateThreshold {
    const fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second, is_reached: false, busy_time: Duration::ZERO }
    }

    fn record_busy(&mut self, duration: Duration) {
        self.busy_time = self.busy_time.saturating_add(duration);
        self.is_reached &= self.busy_time < SLOW_DELAY;
    }

    fn record_sample(&mut self, wire_bytes: u64, duration: Duration) {
        if wire_bytes as f64 >= self.bytes_per_second as f64 * duration.as_secs_f64() {
            (self.is_reached, self.busy_time) = (true, Duration::ZERO);
        }
    }
}

/// Speed of this node's link, as its uploads have shown it. It is measured by
/// acknowledgments, because the sockets to many neighbors take a whole small release at once.
#[derive(Debug)]
pub(super) struct LinkSpeed {
    patch_rate: RateThreshold,
    compressor_rate: RateThreshold,
    /// Plain bytes that may still be patched before the next probe, plus those of that probe.
    bytes_until_probe_ends: u64,
    sample_duration: Duration,
    plain_bytes: u64,
    wire_bytes: u64,
    last_ack_at: Option<Instant>,
}

impl LinkSpeed {
    pub fn new() -> Self {
        Self {
            patch_rate: RateThreshold::new(FAST_LINK_RATE),
            compressor_rate: RateThreshold::new(PLAIN_LINK_RATE),
            bytes_until_probe_ends: FIRST_PROBE_AFTER_BYTES + PROBE_BYTES,
            sample_duration: Duration::ZERO,
            plain_bytes: 0,
            wire_bytes: 0,
            last_ack_at: None,
        }
    }

    pub fn outruns_patches(&self) -> bool {
        self.patch_rate.is_reached
    }

    pub fn outruns_compressor(&self) -> bool {
        self.compressor_rate.is_reached
    }

    pub fn is_probing(&self) -> bool {
        self.bytes_until_probe_ends <= PROBE_BYTES
    }

    /// Counts an upload that a probe would send in a longer form.
    pub fn record_shortened(&mut self, plain_bytes: u32) {
        let bytes_left = self.bytes_until_probe_ends.checked_sub(plain_bytes.into());
        self.bytes_until_probe_ends = bytes_left.unwrap_or(PROBE_AFTER_BYTES + PROBE_BYTES);
    }

    /// Records the acknowledgment of an upload that began at `sent_at`.
    pub fn record_ack(
        &mut self,
        now: Instant,
        sent_at: Instant,
        plain_bytes: u32,
        wire_bytes: u32,
    ) {
        // An upload that began after the last acknowledgment follows a time without any.
        let busy_since = self.last_ack_at.map_or(sent_at, |at| at.max(sent_at));
        if self.last_ack_at.is_none_or(|at| sent_at.since(at) >= SLOW_DELAY) {
            self.start_sample();
            self.patch_rate.busy_time = Duration::ZERO;
            self.compressor_rate.busy_time = Duration::ZERO;
        }
        self.last_ack_at = Some(now);
        self.sample_duration = self.sample_duration.saturating_add(now.since(busy_since));
        self.plain_bytes += u64::from(plain_bytes);
        self.wire_bytes += u64::from(wire_bytes);
        let (is_sample_complete, was_fast) =
            (self.plain_bytes >= SAMPLE_BYTES, self.outruns_patches());
        self.patch_rate.record_busy(now.since(busy_since));
        self.compressor_rate.record_busy(now.since(busy_since));
        if is_sample_complete {
            self.patch_rate.record_sample(self.wire_bytes, self.sample_duration);
            // At this rate, a compressed sample is shorter than the delay of an acknowledgment.
            if self.wire_bytes >= self.plain_bytes {
                self.compressor_rate.record_sample(self.wire_bytes, self.sample_duration);
            }
            if !self.outruns_patches() && self.wire_bytes >= self.plain_bytes / 8 {
                // These bytes were hardly patches, so they have probed the link.
                self.bytes_until_probe_ends = PROBE_AFTER_BYTES + PROBE_BYTES;
            } else if self.outruns_patches() && !was_fast {
                self.bytes_until_probe_ends = PROBE_BYTES;
            }
            self.start_sample();
        }
    }

    fn start_sample(&mut self) {
        (self.sample_duration, self.plain_bytes, self.wire_bytes) = (Duration::ZERO, 0, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends plain bytes for two seconds, after a pause. Returns what the link then outruns.
    fn send(link: &mut LinkSpeed, now: &mut Instant, mbit: u64) -> [bool; 2] {
        *now = now.after(Duration::from_secs(60));
        let block_duration = Duration::from_micros(100_000 * 8 / mbit);
        for _ in 0..mbit * 5 / 2 {
            let sent_at = core::mem::replace(now, now.after(block_duration));
            link.record_ack(*now, sent_at, 100_000, 100_000);
        }
        [link.outruns_patches(), link.outruns_compressor()]
    }

    #[test]
    fn link_is_remembered_over_pauses_until_it_is_measured_anew() {
        let (mut link, mut now) = (LinkSpeed::new(), Instant::ZERO);
        assert_eq!(send(&mut link, &mut now, 10_000), [true, true]);
        let sent_at = now.after(Duration::from_secs(3600));
        now = sent_at.after(Duration::from_millis(100));
        link.record_ack(now, sent_at, 1000, 1000);
        assert!(link.outruns_compressor());
        assert_eq!(send(&mut link, &mut now, 1000), [true, false]);
        assert_eq!(send(&mut link, &mut now, 25), [false, false]);
    }
}
