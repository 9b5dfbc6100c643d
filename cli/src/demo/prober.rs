//! Prober: knows only ports, and judges readiness from outside.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use baton_users::probe::{self, Probe};

use super::load::local;
use super::tally::{Seen, Tally};

/// Time after which a service that has not answered counts as down.
const ANSWERED_WITHIN: Duration = Duration::from_millis(500);

/// Prober that runs until this value is dropped.
pub struct Prober {
    tally: Arc<Mutex<Tally>>,
    _probes: probe::Prober,
}

impl Prober {
    /// Starts to probe these ports of this host.
    pub fn start(ports: Vec<u16>) -> Self {
        let tally = Arc::new(Mutex::new(Tally::new(ports.len())));
        let (shared, addresses) =
            (Arc::clone(&tally), Vec::from_iter(ports.into_iter().map(local)));
        let probes = probe::Prober::start(
            &addresses,
            ANSWERED_WITHIN,
            move |Probe { index, answer, .. }| {
                let seen = answer.map_or_else(Seen::Not, |version| {
                    Seen::Ready(format!("{:.80}", version.trim()))
                });
                shared.lock().unwrap_or_else(PoisonError::into_inner).note(
                    index,
                    seen,
                    Instant::now(),
                );
            },
        );
        Self { tally, _probes: probes }
    }

    /// Gives access to the results so far.
    pub fn look<T>(&self, view: impl FnOnce(&mut Tally) -> T) -> T {
        view(&mut self.tally.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
