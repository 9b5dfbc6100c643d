//! Evidence from the processes of a candidate: they hang or crash after their update.
//!
//! A relapse is a server that had proved ready on the candidate, and fails its probe afterwards.

use core::time::Duration;

use baton_base::id::NodeId;
use baton_base::time::Instant;

use crate::trial::{Processes, Trial};
use crate::verdict::Evidence;

/// How long two servers must fail their probe before the release counts as failed. A shared failure
/// shows sooner.
const RELAPSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Like `RELAPSE_TIMEOUT`, if only one server runs the release. It is longer because that server
/// may have a problem of its own.
const SOLE_SERVER_RELAPSE_TIMEOUT: Duration = Duration::from_secs(60);

/// Time in which a broken queue or database would end the workers of the old servers, too.
const WORKER_CRASH_DELAY: Duration = Duration::from_secs(3);

/// Remembers what single reports do not show.
#[derive(Debug, Default)]
pub(crate) struct ProcessWatch {
    /// First crash of a worker on an updated server, and when it was seen.
    worker_crash: Option<(Instant, Evidence)>,
    is_relapsing: bool,
}

impl ProcessWatch {
    pub fn observe(&mut self, now: Instant, processes: &Processes<'_>) {
        let Processes { servers, is_new_release, counts_single_crashes, .. } = processes;
        let relapses = processes.relapses(now);
        self.is_relapsing = relapses.len() > 1 && relapses.iter().any(|it| it.1 < RELAPSE_TIMEOUT);
        let is_shared =
            servers.iter().any(|it| it.runs_other_release && it.worker_failure.is_some());
        if is_shared || !is_new_release || !counts_single_crashes {
            self.worker_crash = None;
        } else if self.worker_crash.is_none() {
            let server = servers.iter().find(|it| it.has_worker_crashed && it.is_updated);
            self.worker_crash = server.and_then(|it| {
                Some((now, Evidence::Process { node: it.node, output: it.worker_failure?.into() }))
            });
        }
    }

    /// Whether time alone may soon give a [`Self::failure`].
    pub fn has_open_fault(&self) -> bool {
        self.is_relapsing || self.worker_crash.is_some()
    }

    pub fn failure(&self, trial: &Trial<'_>) -> Option<Evidence> {
        let Trial { now, started_at, processes, .. } = trial;
        let worker_crash =
            self.worker_crash.as_ref().filter(|it| now.since(it.0) >= WORKER_CRASH_DELAY);
        let failure = processes.relapse(*now, *started_at).or_else(|| processes.crash_loop());
        failure.or_else(|| Some(worker_crash?.1.clone()))
    }
}

impl Processes<'_> {
    fn relapses(&self, now: Instant) -> Vec<(NodeId, Duration)> {
        let updated = self.servers.iter().filter(|it| it.is_updated && self.is_new_release);
        updated.filter_map(|it| Some((it.node, now.since(it.fails_probe_since?)))).collect()
    }

    fn updated_count(&self) -> usize {
        self.servers.iter().filter(|it| it.is_updated).count()
    }

    /// Finds a relapse, if a second one shows that the server is not the cause.
    fn relapse(&self, now: Instant, started_at: Instant) -> Option<Evidence> {
        let (relapses, updated) = (self.relapses(now), self.updated_count());
        let (node, _) = *relapses.iter().max_by_key(|it| it.1)?;
        // After an admin has resumed the rollout, the timeout starts over.
        let count_after = |timeout| {
            relapses.iter().filter(|it| now.since(started_at).min(it.1) >= timeout).count()
        };
        let others = self
            .servers
            .iter()
            .filter(|it| it.runs_other_release && it.fails_probe_since.is_some());
        let has_failed = count_after(RELAPSE_TIMEOUT) >= 2 + others.count()
            || (updated == 1 && count_after(SOLE_SERVER_RELAPSE_TIMEOUT) == 1);
        has_failed.then_some(Evidence::Relapse { node, failing: relapses.len(), updated })
    }

    /// If several servers run the candidate, more than one of them must crash.
    fn crash_loop(&self) -> Option<Evidence> {
        let crashes =
            self.crash_loop.filter(|it| self.is_new_release && !it.baseline_crashes_too)?;
        let (node, output) = crashes.last;
        (crashes.server_count > 1 || self.updated_count() <= 1).then(|| Evidence::CrashLoop {
            node,
            count: crashes.count,
            output: output.into(),
        })
    }
}
