//! The answer on a deployment. The candidate is the deployment on trial, and the baseline is the
//! one that it replaces.

use baton_base::id::{GateName, NodeId, NodeName, ReleaseId};

use crate::request_counts::RequestCount;
use crate::requests::symptom::Symptom;
use crate::routes::judgment::BrokenRoute;
use crate::suspicion::Suspicion;

#[derive(Clone, Debug)]
pub enum Verdict {
    Pass,
    /// No further server gets the candidate, and its rollout does not end.
    Wait(Need),
    Fail(Blame, Evidence),
}

/// What a verdict waits for.
#[derive(Clone, Debug)]
pub enum Need {
    /// Requests that a new leader has counted itself.
    CatchUp,
    /// Answers to the unusually many requests that wait for the candidate.
    Answers,
    /// Requests that settle a suspicion.
    Requests(Suspicion),
    /// A server on the baseline, without which requests cannot settle a suspicion.
    ControlServer(Suspicion),
    /// Requests to a control server that has just got ready.
    Comparison,
    /// The result of a gate.
    Measurement,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Blame {
    Candidate,
    Baseline,
    /// Something that both depend on is down.
    Both,
    /// The time to find out is over.
    Unclear,
}

#[derive(Clone, Debug)]
pub enum Evidence {
    /// A server has reported a failure, or its process has died.
    Process {
        node: NodeId,
        output: String,
    },
    /// Updated servers were ready, and fail their probe now, `node` for the longest time.
    Relapse {
        node: NodeId,
        failing: usize,
        updated: usize,
    },
    CrashLoop {
        node: NodeId,
        count: u32,
        output: String,
    },
    /// Most servers fail their probe. One may have reported a failure under its permit.
    Probes {
        failure: Option<(NodeId, String)>,
    },
    Requests {
        candidate: RequestCount,
        baseline: RequestCount,
        /// Whether both counts are from the same time.
        is_concurrent: bool,
        /// What counts as a failure besides a 5xx status.
        symptom: Option<Symptom>,
    },
    Route(BrokenRoute),
    /// Visits through the balancer fail.
    RealSite {
        fault: String,
    },
    /// A page fails on the new instance of `holder`, and on the one that serves on `reference`.
    Page {
        path: String,
        holder: NodeId,
        reference: NodeId,
    },
    Gate {
        gate: GateName,
        server: NodeName,
        finding: String,
    },
    NoGateResult {
        gate: GateName,
        reason: String,
    },
    /// Most servers fail their probe and keep their users, `node` among them.
    Outage {
        node: NodeId,
    },
    /// A release in service crashes again and again, last on `node`.
    Crashes {
        release: ReleaseId,
        count: u32,
        node: NodeId,
        output: String,
        is_only_server: bool,
    },
    /// More requests fail than before the last change.
    ErrorRise {
        judged: RequestCount,
        before: RequestCount,
        symptom: Option<Symptom>,
    },
    /// A large share of the requests fails, whatever came before.
    ErrorRate {
        judged: RequestCount,
        /// Server whose requests were judged, if those of the whole group are tolerable.
        counted_on: Option<NodeId>,
        /// Server that has nearly all failures of its release.
        only_server: Option<NodeId>,
        symptom: Option<Symptom>,
    },
    /// A route of the release in service fails every request.
    ServedRoute(BrokenRoute),
    /// The release in service refuses all requests for a route that had always worked.
    MissingRoute {
        route: String,
        count: u32,
        status: u16,
    },
}

impl Evidence {
    /// Returns the only server that fails, of several with the same release.
    pub fn only_server(&self) -> Option<NodeId> {
        match *self {
            Self::Crashes { node, is_only_server, .. } => is_only_server.then_some(node),
            Self::ErrorRate { only_server, .. } => only_server,
            _ => None,
        }
    }
}
