//! Decides whether compression is worth its time on a sender's link.
//!
//! A transfer starts compressed. If it is fast, the compressor may be what limits it, so the sender
//! tries plain bytes, and keeps sending them while they are about as fast.

use core::time::Duration;

use baton_base::time::Instant;

/// Plain bytes over which a rate is measured: several times what is in flight to a neighbor.
const SAMPLE_BYTES: u64 = 8 * 1024 * 1024;
/// Plain bytes per second below which a transfer is always compressed. A slow core compresses
/// faster.
const PLAIN_RATE_MIN: u64 = 50_000_000;
/// Bytes per second that a link must have carried before plain bytes are tried: more than
/// 100 Mbit/s. Otherwise highly compressible data would make a slow link look fast.
const WIRE_RATE_MIN: u64 = 15_000_000;
/// Plain bytes are slower if a sample takes this many times as long as a compressed one.
const SLOWDOWN_MAX: f64 = 1.5;
/// Maximum number of samples after which the other way is tried again, because the data or the
/// link may have changed.
const RETRY_SAMPLES_MAX: u32 = 32;
/// After a pause of this length, a new transfer starts, perhaps to other receivers.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
enum Mode {
    Compressed { samples_until_trial: u32 },
    Plain { sample_duration_max: Duration, samples_left: u32 },
}

/// Measures the rate of one sender, over all its receivers.
#[derive(Debug)]
pub struct LinkMonitor {
    mode: Mode,
    /// Number of samples to wait after the next trial that fails.
    trial_backoff: u32,
    sample_started_at: Instant,
    plain_bytes: u64,
    wire_bytes: u64,
    last_sent_at: Option<Instant>,
}

impl Default for LinkMonitor {
    fn default() -> Self {
        Self {
            mode: Mode::Compressed { samples_until_trial: 0 },
            trial_backoff: 2,
            sample_started_at: Instant::ZERO,
            plain_bytes: 0,
            wire_bytes: 0,
            last_sent_at: None,
        }
    }
}

impl LinkMonitor {
    pub fn should_compress(&self, now: Instant) -> bool {
        self.is_idle(now) || matches!(self.mode, Mode::Compressed { .. })
    }

    /// Records that the link has taken `plain_bytes`, which were `wire_bytes` long on the wire.
    pub fn record_sent(&mut self, now: Instant, plain_bytes: u64, wire_bytes: u64) {
        if self.is_idle(now) {
            *self = Self { sample_started_at: now, ..Self::default() };
        }
        self.last_sent_at = Some(now);
        self.plain_bytes += plain_bytes;
        self.wire_bytes += wire_bytes;
        if let Some(mode) = self.next_mode(now.since(self.sample_started_at)) {
            (self.mode, self.sample_started_at) = (mode, now);
            (self.plain_bytes, self.wire_bytes) = (0, 0);
        }
    }

    fn is_idle(&self, now: Instant) -> bool {
        self.last_sent_at.is_none_or(|at| now.since(at) >= IDLE_TIMEOUT)
    }

    /// Returns the mode of the next sample, or `None` while the current sample goes on.
    fn next_mode(&mut self, elapsed: Duration) -> Option<Mode> {
        Some(match self.mode {
            Mode::Plain { sample_duration_max, .. } if elapsed > sample_duration_max => {
                let samples_until_trial = self.trial_backoff;
                self.trial_backoff = (self.trial_backoff * 2).min(RETRY_SAMPLES_MAX);
                Mode::Compressed { samples_until_trial }
            }
            _ if self.plain_bytes < SAMPLE_BYTES => return None,
            Mode::Plain { samples_left: 0, .. } => Mode::Compressed { samples_until_trial: 0 },
            Mode::Plain { sample_duration_max, samples_left } => {
                self.trial_backoff = 1;
                Mode::Plain { sample_duration_max, samples_left: samples_left - 1 }
            }
            Mode::Compressed { samples_until_trial: 0 }
                if self.may_wait_for_compressor(elapsed) =>
            {
                let sample_duration_max = elapsed.mul_f64(SLOWDOWN_MAX);
                Mode::Plain { sample_duration_max, samples_left: RETRY_SAMPLES_MAX }
            }
            Mode::Compressed { samples_until_trial } => {
                Mode::Compressed { samples_until_trial: samples_until_trial.saturating_sub(1) }
            }
        })
    }

    /// Returns whether the sample was fast. Data that does not compress tells nothing about the
    /// compressor, and costs it no time.
    fn may_wait_for_compressor(&self, elapsed: Duration) -> bool {
        let reaches = |bytes: u64, rate: u64| bytes as f64 >= rate as f64 * elapsed.as_secs_f64();
        self.wire_bytes < self.plain_bytes
            && reaches(self.plain_bytes, PLAIN_RATE_MIN)
            && reaches(self.wire_bytes, WIRE_RATE_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCK_BYTES: u64 = 100_000;
    const COMPRESSOR_RATE: u64 = 250_000_000;

    /// Sends 1 GB that compresses to a quarter. Returns the percentage that was compressed.
    fn send(monitor: &mut LinkMonitor, now: &mut Instant, link_mbit: u64) -> u64 {
        let mut compressed_count = 0;
        for _ in 0..10_000 {
            let is_compressed = monitor.should_compress(*now);
            let wire_bytes = if is_compressed { BLOCK_BYTES / 4 } else { BLOCK_BYTES };
            let compressor_micros =
                u64::from(is_compressed) * BLOCK_BYTES * 1_000_000 / COMPRESSOR_RATE;
            *now =
                now.after(Duration::from_micros(compressor_micros.max(wire_bytes * 8 / link_mbit)));
            monitor.record_sent(*now, BLOCK_BYTES, wire_bytes);
            compressed_count += u64::from(is_compressed);
        }
        compressed_count / 100
    }

    #[test]
    fn only_a_link_that_is_faster_than_the_compressor_gets_plain_bytes() {
        let percentage = |mbit| send(&mut LinkMonitor::default(), &mut Instant::default(), mbit);
        assert_eq!([25, 100].map(percentage), [100, 100]);
        assert!([400, 1000].map(percentage).iter().all(|percentage| *percentage >= 95));
        assert!([2500, 10_000].map(percentage).iter().all(|percentage| *percentage <= 4));
    }

    #[test]
    fn compression_resumes_when_the_link_gets_slow_or_a_new_transfer_starts() {
        let (mut monitor, mut now) = (LinkMonitor::default(), Instant::ZERO);
        send(&mut monitor, &mut now, 10_000);
        assert!(!monitor.should_compress(now) && monitor.should_compress(now.after(IDLE_TIMEOUT)));
        assert!(send(&mut monitor, &mut now, 25) >= 99);
    }
}
