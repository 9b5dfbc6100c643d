//! Replicated state of a group's load balancers: which are switched off or lost, and the state of
//! their TLS certificates.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::site::certificate::Urgency;
use crate::site::domain::Domain;
use baton_base::id::{GroupName, LogIndex, NodeId, NodeName};
use baton_base::limits::WATCHERS_MAX;
use baton_base::time::UnixTime;

/// Maximum length of the message about one certificate problem.
pub const CERTIFICATE_PROBLEM_BYTES_MAX: usize = 800;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Balancers {
    /// Nodes whose balancer an admin has declared off. They are not watchers until they register
    /// again.
    pub off: BTreeSet<NodeId>,
    /// Balancers that were removed from the mesh. A machine that replaces one gets its sites.
    pub lost: BTreeSet<NodeName>,
    /// Index of the last command that set domains or balancers. It makes each balancer check its
    /// certificates immediately.
    #[serde(rename = "asked_at")]
    pub check_requested_at: LogIndex,
    pub certificates: BTreeMap<NodeId, Certificates>,
}

/// Certificates of one balancer, as the log has them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificates {
    /// Last report of the balancer.
    pub report: CertificateReport,
    /// For each domain, the log entry and time at which its certificate problem last became more
    /// urgent.
    #[serde(rename = "raised")]
    pub escalated_at: BTreeMap<Domain, (LogIndex, UnixTime)>,
}

/// A balancer's report on the certificates for a group's domains.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateReport {
    /// Value of [`Balancers::check_requested_at`] that the balancer knew before it checked the
    /// certificates.
    #[serde(rename = "answers")]
    pub responds_to: LogIndex,
    pub domains: BTreeMap<Domain, CertificateState>,
}

/// State of one domain on one balancer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateState {
    /// Expiry of the certificate, if there is one.
    pub valid_until: Option<UnixTime>,
    /// A problem that needs an admin, and how to fix it.
    #[serde(rename = "trouble")]
    pub problem: Option<(Urgency, String)>,
}

/// Command about the balancers of groups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BalancerCommand {
    /// An admin declares that an unreachable node is off: its balancer sends no requests, and it
    /// runs no `once` worker.
    Off {
        /// Node beside the balancer.
        node: NodeId,
        person: String,
    },
    /// An admin declares that a group no longer needs the balancers that it has lost.
    Forget {
        /// Group that has lost them.
        group: GroupName,
        person: String,
    },
    /// The submitting member reports its certificates for a group.
    Certificates(GroupName, CertificateReport),
}

impl CertificateState {
    fn urgency(&self) -> Option<Urgency> {
        self.problem.as_ref().map(|(urgency, _)| *urgency)
    }
}

impl Balancers {
    /// Stores the report of the balancer beside `node`, which the log has at `entry`.
    ///
    /// # Errors
    /// A text in it is too long.
    pub fn record(
        &mut self,
        entry: (LogIndex, UnixTime),
        node: NodeId,
        report: &CertificateReport,
    ) -> Result<(), String> {
        let mut problems = report.domains.values().filter_map(|it| it.problem.as_ref());
        if problems.any(|(_, message)| message.len() > CERTIFICATE_PROBLEM_BYTES_MAX) {
            return Err(format!("a text has at most {CERTIFICATE_PROBLEM_BYTES_MAX} bytes"));
        }
        let certificates = self.certificates.entry(node).or_default();
        for (domain, state) in &report.domains {
            let previous_urgency =
                certificates.report.domains.get(domain).and_then(CertificateState::urgency);
            if state.urgency() > previous_urgency.max(Some(Urgency::Awaited)) {
                certificates.escalated_at.insert(domain.clone(), entry);
            }
        }
        certificates.report = report.clone();
        Ok(())
    }

    /// Records that `node` watches its balancer, so the balancer is neither off nor lost.
    pub fn mark_active(&mut self, node: NodeId, name: &NodeName) {
        self.off.remove(&node);
        self.lost.remove(name);
    }

    /// Forgets a node that leaves the mesh. `lost_name` is its name if it was a balancer of the
    /// group.
    pub fn remove_node(&mut self, node: NodeId, lost_name: Option<NodeName>) {
        self.off.remove(&node);
        self.certificates.remove(&node);
        if lost_name.is_some() && self.lost.len() >= WATCHERS_MAX {
            self.lost.pop_first();
        }
        self.lost.extend(lost_name);
    }

    /// Handles a command that sets domains or balancers: requests new reports, and drops the state
    /// of other domains.
    pub fn request_reports(&mut self, index: LogIndex, domains: &[Domain]) {
        self.check_requested_at = index;
        for Certificates { report, escalated_at: raised } in self.certificates.values_mut() {
            report.domains.retain(|it, _| domains.contains(it));
            raised.retain(|it, _| domains.contains(it));
        }
    }
}
