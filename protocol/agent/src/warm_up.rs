//! Warm-up of an instance on a shared socket (rule Warm-up of `docs/safety.md`).
//!
//! Until a new instance accepts connections, the other instance answers all probes on the shared
//! socket, and a probe cannot tell the two apart. So the new instance first does a trial run on a
//! private socket, which measures its startup time. After the real start, probes are ignored for
//! that long.

use core::time::Duration;

use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;

/// Time that the instance in one slot needs before it accepts connections.
///
/// The clock should stand still while the machine sleeps, as the instance makes no progress then.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WarmUp(State);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Unknown,
    /// The trial of the instance has started at this time.
    Measuring(Instant),
    Measured(Duration),
    /// Probes prove nothing before this time.
    Until(Instant),
}

impl WarmUp {
    /// Records that the instance was started on a socket of its own, which only probes reach.
    pub fn on_trial_started(&mut self, now: Instant) {
        self.0 = State::Measuring(now);
    }

    /// Records that the instance was started where users reach it.
    pub fn on_started_for_users(&mut self, now: Instant) {
        self.0 = match self.0 {
            State::Measured(startup_time) => State::Until(now.after(startup_time)),
            State::Unknown | State::Measuring(_) | State::Until(_) => State::Unknown,
        };
    }

    /// Records that the instance has passed a probe. The first one of a trial ends the measurement.
    pub fn on_probe_passed(&mut self, now: Instant) {
        if let State::Measuring(since) = self.0 {
            self.0 = State::Measured(now.since(since));
        }
    }

    /// Records that the slot is empty. The next instance may run another release.
    pub fn on_retired(&mut self) {
        self.0 = State::Unknown;
    }

    /// Returns whether the instance is on a socket of its own. It stays there if its supervisor
    /// restarts it.
    pub fn is_trial(&self) -> bool {
        matches!(self.0, State::Measuring(_) | State::Measured(_))
    }

    /// Returns whether the result of a probe, good or bad, says something about this instance.
    pub fn trusts_probe(&self, now: Instant) -> bool {
        let is_early = matches!(self.0, State::Until(until) if now < until);
        !is_early || mutant::active(Mutant::WarmUpIgnored)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::from_micros(seconds * 1_000_000)
    }

    /// Returns the warm-up of an instance that has needed 4 s in its trial.
    fn measured() -> WarmUp {
        let mut warm_up = WarmUp::default();
        warm_up.on_trial_started(at(1));
        assert!(warm_up.is_trial() && warm_up.trusts_probe(at(1)));
        warm_up.on_probe_passed(at(5));
        warm_up
    }

    #[test]
    fn probes_are_ignored_for_as_long_as_the_trial_took_to_pass_its_first() {
        let mut warm_up = measured();
        warm_up.on_probe_passed(at(15));
        assert!(warm_up.is_trial());
        warm_up.on_started_for_users(at(20));
        assert!(!warm_up.is_trial());
        assert!(!warm_up.trusts_probe(at(23)));
        assert!(warm_up.trusts_probe(at(24)));
    }

    #[test]
    fn a_start_without_a_passed_trial_has_no_warm_up() {
        let mut unfinished = WarmUp::default();
        unfinished.on_trial_started(at(1));
        for mut warm_up in [WarmUp::default(), unfinished] {
            warm_up.on_started_for_users(at(20));
            assert!(warm_up.trusts_probe(at(20)) && !warm_up.is_trial());
        }
    }

    #[test]
    fn measurement_applies_to_one_start_only() {
        let mut warm_up = measured();
        warm_up.on_started_for_users(at(20));
        warm_up.on_started_for_users(at(21));
        assert!(warm_up.trusts_probe(at(21)));
    }

    #[test]
    fn a_new_trial_measures_anew() {
        let mut warm_up = measured();
        warm_up.on_trial_started(at(10));
        warm_up.on_probe_passed(at(11));
        warm_up.on_started_for_users(at(20));
        assert!(!warm_up.trusts_probe(at(20)) && warm_up.trusts_probe(at(21)));
    }

    #[test]
    fn a_retired_instance_leaves_no_measurement() {
        let mut warm_up = measured();
        warm_up.on_retired();
        assert!(!warm_up.is_trial());
        warm_up.on_started_for_users(at(20));
        assert!(warm_up.trusts_probe(at(20)));
    }
}
