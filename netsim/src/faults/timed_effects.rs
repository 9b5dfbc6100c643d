//! Duration of the effects that faults have on a host. If two effects of one kind overlap, the
//! later end counts: a short crash must not end a long absence.

use std::collections::BTreeMap;

use baton_base::time::Instant;

/// Temporary effect of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TimedEffect {
    /// The daemon is not started.
    Down,
    /// The daemon is suspended.
    Suspended,
    PacketLoss,
    SlowLink,
    /// Received chunks are corrupted.
    CorruptChunks,
    /// Syncs are slow.
    SlowDisk,
    FullDisk,
    /// The service is not ready.
    Unready,
    /// The member misbehaves.
    Lie,
}

/// End of each effect.
#[derive(Debug, Default)]
pub(crate) struct TimedEffects {
    until: BTreeMap<TimedEffect, Instant>,
}

impl TimedEffects {
    /// Extends an effect to `until` at least. Returns its end.
    pub(crate) fn extend(&mut self, effect: TimedEffect, until: Instant) -> Instant {
        let ends_at = self.until.entry(effect).or_default();
        *ends_at = until.max(*ends_at);
        *ends_at
    }

    /// Ends an effect early.
    pub(crate) fn end(&mut self, effect: TimedEffect) {
        self.until.remove(&effect);
    }

    pub(crate) fn is_over(&self, effect: TimedEffect, now: Instant) -> bool {
        self.until.get(&effect).is_none_or(|until| *until <= now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_effects_keep_the_later_end_per_kind() {
        let mut effects = TimedEffects::default();
        let [early, late] = [1, 60].map(Instant::from_micros);
        assert_eq!(effects.extend(TimedEffect::Down, late), late);
        assert_eq!(effects.extend(TimedEffect::Down, early), late);
        assert!(!effects.is_over(TimedEffect::Down, early));
        assert!(effects.is_over(TimedEffect::PacketLoss, early));
        assert!(effects.is_over(TimedEffect::Down, late));
    }
}
