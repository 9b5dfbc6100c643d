//! What the leader sees of a rollout at one moment.

use baton_base::id::{NodeId, RolloutId};
use baton_base::time::Instant;

use crate::Deployment;
use crate::record::ErrorRecord;
use crate::request_counts::RequestCount;
use crate::requests::history::{RequestHistory, Second};
use crate::suspicion::Suspicion;
use crate::verdict::{Blame, Evidence};

#[derive(Clone, Debug)]
pub struct Trial<'a> {
    pub now: Instant,
    pub rollout: RolloutId,
    /// When the rollout was started or resumed, or this leader has taken it over.
    pub started_at: Instant,
    pub candidate: Deployment,
    /// `None` if requests are not judged.
    pub baseline: Option<Deployment>,
    /// Failure that needs no weighing, such as one that a server has reported.
    pub failure: Option<(Blame, Evidence)>,
    /// What sources other than the counted requests have found.
    pub suspicions: Vec<Suspicion>,
    pub processes: Processes<'a>,
    pub requests: Requests<'a>,
}

#[derive(Clone, Debug, Default)]
pub struct Processes<'a> {
    pub servers: Vec<Server<'a>>,
    /// Whether the candidate has a baseline, and is no rollback.
    pub is_new_release: bool,
    /// Whether one crash of a worker counts. During a long wait, it may have any cause.
    pub counts_single_crashes: bool,
    pub crash_loop: Option<CrashLoop<'a>>,
}

#[derive(Clone, Copy, Debug)]
pub struct Server<'a> {
    pub node: NodeId,
    pub is_reachable: bool,
    /// Whether it has proved ready on the candidate.
    pub is_updated: bool,
    pub runs_other_release: bool,
    pub fails_probe_since: Option<Instant>,
    pub worker_failure: Option<&'a str>,
    pub has_worker_crashed: bool,
}

/// Repeated crashes of the candidate.
#[derive(Clone, Copy, Debug)]
pub struct CrashLoop<'a> {
    pub count: u32,
    pub server_count: usize,
    /// Server and output of the last crash.
    pub last: (NodeId, &'a str),
    pub baseline_crashes_too: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Requests<'a> {
    /// `None` if no balancer counts.
    pub history: Option<&'a RequestHistory>,
    /// First second that counts: after the start, and after the last shared failure.
    pub from_second: Second,
    /// What the log has from earlier decisions.
    pub record: Option<ErrorRecord>,
    pub broken_baseline: Option<RequestCount>,
    /// Whether a task, such as a migration, has begun.
    pub has_begun_task: bool,
    /// Whether a control server has gone back to the baseline in this rollout.
    pub has_had_control: bool,
    /// Whether one is on its way there.
    pub awaits_control: bool,
    /// Whether a visit is under way, whose requests the balancer counts among the users'.
    pub awaits_visit: bool,
    /// Whether a visit has found a legitimate reason for more redirects.
    pub redirects_are_intended: bool,
}

/// What the rollout can do about a suspicion. That sets the proof which a verdict needs.
#[derive(Clone, Copy, Debug)]
pub struct Stakes {
    /// Whether the rollout waits anyway, so that further requests may settle the suspicion.
    pub has_time: bool,
    /// Whether a rollback costs no request.
    pub is_rollback_free: bool,
    /// Whether all users are on the candidate, and the baseline can take them back.
    pub may_roll_back_unproven: bool,
    /// Whether one server could go back while another stays on the candidate.
    pub can_have_control: bool,
}
