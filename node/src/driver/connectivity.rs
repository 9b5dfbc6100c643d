//! Records why this node cannot reach the mesh, for display to admins: unreachable addresses, and a
//! rejected request for admission.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use baton_mesh::diagnosis::ConnectionFailure;

/// Number of addresses that are tracked: as many as a node uses to find the mesh.
const ADDRESSES_MAX: usize = 64;

/// Time after which an unanswered dial is reported. It is shorter than the dial's timeout, because
/// an admin is waiting for the reason.
const DIAL_REPORT_DELAY: Duration = Duration::from_secs(3);

/// Why the node cannot reach the mesh. Clones share the same data.
#[derive(Clone, Default)]
pub struct Connectivity(Arc<Mutex<ConnectivityState>>);

#[derive(Default)]
struct ConnectivityState {
    dials: BTreeMap<String, DialAttempts>,
    rejection: Option<String>,
}

/// Dials of one address since it was last reached.
struct DialAttempts {
    since: Instant,
    failure: Option<ConnectionFailure>,
}

impl Connectivity {
    pub(super) fn record_dial(&self, address: &str) {
        let dials = &mut self.lock().dials;
        if dials.len() >= ADDRESSES_MAX {
            // Some addresses belong to removed nodes. The others are dialed again within seconds.
            dials.clear();
        }
        let first_attempt = || DialAttempts { since: Instant::now(), failure: None };
        dials.entry(address.to_owned()).or_insert_with(first_attempt);
    }

    pub(super) fn record_failure(&self, address: &str, failure: ConnectionFailure) {
        if let Some(dial) = self.lock().dials.get_mut(address) {
            dial.failure = Some(failure);
        }
    }

    pub(super) fn record_success(&self, address: &str) {
        self.lock().dials.remove(address);
    }

    pub(super) fn record_rejection(&self, reason: &str) {
        self.lock().rejection = Some(reason.to_owned());
    }

    pub(super) fn record_admission(&self) {
        self.lock().rejection = None;
    }

    /// Returns why the mesh rejected this node's last request for admission.
    pub fn rejection(&self) -> Option<String> {
        self.lock().rejection.clone()
    }

    /// Returns the addresses that were not reached, each with the reason.
    pub fn unreachable_addresses(&self) -> Vec<(String, ConnectionFailure)> {
        let reason = |dial: &DialAttempts| {
            let is_overdue = dial.since.elapsed() >= DIAL_REPORT_DELAY;
            dial.failure.or(is_overdue.then_some(ConnectionFailure::NoAnswer))
        };
        let state = self.lock();
        state
            .dials
            .iter()
            .filter_map(|(address, dial)| Some((address.clone(), reason(dial)?)))
            .collect()
    }

    fn lock(&self) -> MutexGuard<'_, ConnectivityState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
