//! Reasons why this node has no contact with the mesh, for people: addresses that cannot be reached, and the
//! mesh's refusal to admit the node.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Addresses that are remembered: as many as a node uses to find the mesh.
const ADDRESSES_MAX: usize = 64;

/// Time after which an unanswered dial is reported. This is before its timeout, because people wait for the
/// reason.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// Reasons why the node has no contact with the mesh. Clones share the same data.
#[derive(Clone, Default)]
pub struct Contact(Arc<Mutex<Known>>);

#[derive(Default)]
struct Known {
    dials: BTreeMap<String, Dial>,
    refusal: Option<String>,
}

/// Dials of one address since it was last reached.
struct Dial {
    since: Instant,
    failure: Option<String>,
}

impl Contact {
    pub(super) fn dialed(&self, address: &str) {
        let dials = &mut self.known().dials;
        if dials.len() >= ADDRESSES_MAX {
            // Some addresses are of removed nodes. The others are dialed again within seconds.
            dials.clear();
        }
        let first = || Dial { since: Instant::now(), failure: None };
        dials.entry(address.to_owned()).or_insert_with(first);
    }

    pub(super) fn failed(&self, address: &str, reason: &str) {
        if let Some(dial) = self.known().dials.get_mut(address) {
            dial.failure = Some(reason.to_owned());
        }
    }

    pub(super) fn reached(&self, address: &str) {
        self.known().dials.remove(address);
    }

    pub(super) fn refused(&self, reason: &str) {
        self.known().refusal = Some(reason.to_owned());
    }

    pub(super) fn admitted(&self) {
        self.known().refusal = None;
    }

    /// Returns why the mesh did not admit this node when it last asked.
    pub fn refusal(&self) -> Option<String> {
        self.known().refusal.clone()
    }

    /// Returns the addresses that were not reached, each with the reason.
    pub fn unreachable(&self) -> Vec<(String, String)> {
        let reason = |dial: &Dial| match &dial.failure {
            Some(reason) => Some(reason.clone()),
            None => (dial.since.elapsed() >= ANSWER_WITHIN).then(|| "no answer".to_owned()),
        };
        let known = self.known();
        known.dials.iter().filter_map(|(at, dial)| Some((at.clone(), reason(dial)?))).collect()
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
