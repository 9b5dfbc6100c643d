//! Measures where the time of `baton deploy` goes. The command is in exactly one phase at any
//! moment, so the phases add up to its whole time.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use baton_api::view::{DeployPhase, PhaseTime};

/// The text leaves out shorter phases, which it would show as 0.0 s.
const SHOWN_SECONDS_MIN: f64 = 0.05;

/// `None` in all other commands.
static CLOCK: Mutex<Option<PhaseClock>> = Mutex::new(None);

struct PhaseClock {
    current: (DeployPhase, Instant),
    totals: BTreeMap<DeployPhase, Duration>,
}

impl PhaseClock {
    fn enter(&mut self, phase: DeployPhase, now: Instant) {
        let (ended, since) = std::mem::replace(&mut self.current, (phase, now));
        *self.totals.entry(ended).or_default() += now - since;
    }

    fn times(&mut self, now: Instant) -> Vec<PhaseTime> {
        self.enter(self.current.0, now);
        let time = |(phase, total): (&DeployPhase, &Duration)| PhaseTime {
            phase: *phase,
            seconds: total.as_millis() as f64 / 1000.0,
        };
        self.totals.iter().map(time).collect()
    }
}

fn with_clock<T>(work: impl FnOnce(&mut Option<PhaseClock>) -> T) -> T {
    work(&mut CLOCK.lock().unwrap_or_else(PoisonError::into_inner))
}

pub fn start() {
    let current = (DeployPhase::Pack, Instant::now());
    with_clock(|clock| *clock = Some(PhaseClock { current, totals: BTreeMap::new() }));
}

pub fn enter(phase: DeployPhase) {
    with_clock(|clock| clock.as_mut().map(|clock| clock.enter(phase, Instant::now())));
}

pub fn times() -> Vec<PhaseTime> {
    with_clock(|clock| clock.as_mut().map(|clock| clock.times(Instant::now()))).unwrap_or_default()
}

/// Returns a line such as "took 12.5 s: build 2.5 s, min-healthy 10.0 s".
pub fn describe(times: &[PhaseTime]) -> Option<String> {
    let shown = times.iter().filter(|time| time.seconds >= SHOWN_SECONDS_MIN);
    let parts = Vec::from_iter(shown.map(|it| format!("{} {:.1} s", it.phase, it.seconds)));
    let total: f64 = times.iter().map(|time| time.seconds).sum();
    (!parts.is_empty()).then(|| format!("took {total:.1} s: {}", parts.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_phases_are_summed_and_all_add_up() {
        use DeployPhase::{MinHealthy, Pack, Start, Wait};
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut clock = PhaseClock { current: (Pack, start), totals: BTreeMap::new() };
        for (phase, ms) in [(Start, 500), (MinHealthy, 1_500), (Wait, 11_490), (Start, 11_500)] {
            clock.enter(phase, at(ms));
        }
        assert_eq!(
            describe(&clock.times(at(13_500))).unwrap(),
            "took 13.5 s: pack 0.5 s, start 3.0 s, min-healthy 10.0 s"
        );
    }
}
