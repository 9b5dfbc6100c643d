//! Cross-checks failed visits of new instances (rules Visit and Reach of `docs/safety.md`).
//!
//! In a visit, a server requests pages from an instance as a user would. If a page fails on the new
//! instance of a holder (a server that is being updated), the leader has reference servers request
//! it too. If it fails there as well, the release is not to blame. The leader also checks that the
//! balancers can connect to each new instance.

use core::net::IpAddr;
use core::time::Duration;
use std::collections::BTreeMap;

use super::traffic::server_name;
use crate::group::state::{Group, MemberState};
use crate::health::leader::reports::HealthReports;
use crate::health::report::{ServiceCondition, ServiceReport};
use crate::leader::{Coordinator, Output};
use crate::state::ClusterState;
use baton_base::id::{GroupName, NodeId, NodeName, Round};
use baton_base::mutant;
use baton_base::mutant::Mutant;
use baton_base::time::Instant;
use baton_mesh::diagnosis::{
    ConnectionCause, ConnectionDiagnosis, ConnectionEvidence, ConnectionFailure, TargetState,
    diagnose,
};
use baton_traffic::balancer::reading::{AgentCheckState, BackendServer};
use baton_traffic::visit::{BalancerSite, VisitMessage};

/// Maximum number of other servers that repeat a failed visit.
const REFERENCE_SERVERS_MAX: usize = 3;

/// How long a balancer must fail to connect to an instance that listens in the wrong place. The
/// balancer's last check may predate the instance's start.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(3);

/// Like `UNREACHABLE_TIMEOUT`, for an instance without IPv6. The balancer's node may be about to move
/// to an IPv4 address of the server.
const IPV4_ONLY_TIMEOUT: Duration = Duration::from_secs(20);

/// State of the cross-checks of one group's new instances.
#[derive(Clone, Debug, Default)]
pub struct VisitChecks {
    /// Round in which each server was first seen to fail its visit.
    failing_since: BTreeMap<NodeId, Round>,
    /// Time since which no balancer can connect to each instance that listens in the wrong place.
    unreached_since: BTreeMap<NodeId, Instant>,
    /// Failure that all reference servers have too.
    pub shared_failure: Option<SharedPageFailure>,
    /// Last time at which `shared_failure` was set.
    pub shared_at: Option<Instant>,
    /// Last round in which the servers were notified.
    notified_round: Round,
}

/// A page that fails on a new instance and on a reference server.
#[derive(Clone, Debug)]
pub struct SharedPageFailure {
    pub path: String,
    /// Server of the new instance.
    pub holder: NodeId,
    /// Server on which the page fails too.
    pub reference: NodeId,
}

/// Diagnoses a balancer's failed check of a ready instance that listens on `listener`.
fn diagnose_check(server: &BackendServer, listener: Option<IpAddr>) -> ConnectionDiagnosis {
    let address = server.address.map(|it| it.to_string()).unwrap_or_default();
    let port = server.address.map_or(0, |it| it.port());
    diagnose(&ConnectionEvidence {
        target: TargetState::Heard,
        is_host_reached: server.agent_check == AgentCheckState::Works,
        listener: listener.map(|ip| (ip, port).into()),
        ..ConnectionEvidence::new(&address, ConnectionFailure::NoAnswer)
    })
}

fn is_listener_at_fault(diagnosis: &ConnectionDiagnosis) -> bool {
    matches!(
        diagnosis.causes[..],
        [ConnectionCause::ListensElsewhere(_) | ConnectionCause::Ipv4Only]
    )
}

impl HealthReports {
    pub fn visit_checks(&self, name: &GroupName) -> Option<&VisitChecks> {
        self.visit_checks.get(name)
    }

    /// Returns the public site of a group, as a watcher has reported it.
    pub fn site(&self, name: &GroupName, group: &Group) -> Option<BalancerSite> {
        group
            .watchers
            .iter()
            .find_map(|watcher| self.last_report(*watcher)?.sites.get(name).cloned())
    }

    /// Returns a balancer whose own check fails on the newest instance of `node`, although that is
    /// ready.
    fn failed_check<'a>(
        &'a self,
        now: Instant,
        cluster: &'a ClusterState,
        name: &'a GroupName,
        node: NodeId,
    ) -> Option<(&'a NodeName, &'a BackendServer)> {
        let service = self.service(now, cluster, name, node)?;
        let target = cluster.groups().get(name)?.active_rollout().and_then(|it| it.target());
        let spare_condition =
            target.filter(|it| service.release != Some(*it)).and_then(|it| service.spare_on(it));
        let (slot, condition) = spare_condition
            .map_or((service.slot, &service.condition), |it| (service.slot.other(), it));
        let display_name =
            server_name(cluster, name, node, slot).filter(|_| is_ready(condition))?;
        self.server_lists_for(now, cluster, name, node).find_map(|(balancer, servers)| {
            let fails =
                |server: &&BackendServer| server.fails_check && !server.state.starts_with("MAINT");
            Some((balancer, servers.get(&display_name).filter(fails)?))
        })
    }

    /// Returns why a balancer cannot connect to a ready service, if that listens in the wrong place.
    pub(crate) fn listener_fault(
        &self,
        now: Instant,
        cluster: &ClusterState,
        name: &GroupName,
        node: NodeId,
    ) -> Option<ConnectionDiagnosis> {
        let listener = self.service(now, cluster, name, node)?.visit.listener()?;
        let (_, server) = self.failed_check(now, cluster, name, node)?;
        Some(diagnose_check(server, Some(listener))).filter(is_listener_at_fault)
    }

    /// Describes the balancer that [`Self::failed_check`] finds, with the fix.
    pub fn describe_failed_check(
        &self,
        now: Instant,
        cluster: &ClusterState,
        name: &GroupName,
        node: NodeId,
    ) -> Option<String> {
        let (balancer, server) = self.failed_check(now, cluster, name, node)?;
        let (display_name, address) =
            (cluster.node_name(node), server.address.map(|it| format!(" at {it}")));
        let listener = self.service(now, cluster, name, node)?.visit.listener();
        let listener = listener.filter(|_| balancer.as_str() != display_name);
        let diagnosis = diagnose_check(server, listener);
        let cause = match server.has_http_check && !is_listener_at_fault(&diagnosis) {
            true => format!(". Its own health check says: {}", server.state),
            false => format!(": {diagnosis}"),
        };
        Some(format!(
            "{display_name} is ready, but the balancer on {balancer} does not reach it{}{cause}",
            address.unwrap_or_default()
        ))
    }

    /// Returns the servers that repeat a failed visit: ready servers on the old release, or else
    /// updated ones.
    fn reference_servers<'a>(
        &'a self,
        now: Instant,
        cluster: &'a ClusterState,
        (name, group): (&GroupName, &Group),
    ) -> Vec<(NodeId, &'a ServiceReport)> {
        let release = group.active_rollout().map(|it| it.release);
        let pending_members =
            Vec::from_iter(release.into_iter().flat_map(|it| cluster.pending_members(group, it)));
        let services = group
            .counted_members()
            .filter_map(|node| Some((node, self.service(now, cluster, name, node)?)));
        let (old_servers, updated_servers): (Vec<_>, Vec<_>) = services
            .filter(|(_, it)| is_ready(&it.condition))
            .partition(|(node, _)| pending_members.binary_search(node).is_ok());
        let references = if old_servers.is_empty() { updated_servers } else { old_servers };
        references.into_iter().take(REFERENCE_SERVERS_MAX).collect()
    }
}

fn is_ready(condition: &ServiceCondition) -> bool {
    matches!(
        condition,
        ServiceCondition::Available | ServiceCondition::Settling | ServiceCondition::AwaitsBalancer
    )
}

impl Coordinator {
    /// Whether a new member may begin to count: no balancer is seen to fail at connecting to it.
    pub fn may_enroll(
        &self,
        now: Instant,
        cluster: &ClusterState,
        node: NodeId,
        name: &GroupName,
    ) -> bool {
        let member = cluster.groups().get(name).and_then(|it| it.members.get(&node));
        member.is_none_or(|it| it.state != MemberState::New)
            || self.reports.failed_check(now, cluster, name, node).is_none()
    }

    /// Updates the cross-checks of all groups. The servers are notified in each round, because a
    /// message may be lost.
    pub(crate) fn update_visit_checks(&mut self, now: Instant, cluster: &ClusterState) {
        let mut previous_checks = core::mem::take(&mut self.reports.visit_checks);
        for (name, group) in cluster.groups() {
            let mut checks = previous_checks.remove(name).unwrap_or_default();
            let (reports, group) = (&self.reports, (name, group));
            let messages = [
                checks.check_pages(now, cluster, reports, group),
                checks.check_reachability(now, cluster, reports, group),
            ];
            if core::mem::replace(&mut checks.notified_round, reports.round()) != reports.round() {
                let messages = messages.into_iter().flatten();
                self.outputs.extend(
                    messages.map(|(node, message)| Output::Visit(node, name.clone(), message)),
                );
            }
            self.reports.visit_checks.insert(name.clone(), checks);
        }
    }
}

impl VisitChecks {
    /// Tracks the pages that fail on holders, and returns the messages to send about them.
    fn check_pages(
        &mut self,
        now: Instant,
        cluster: &ClusterState,
        reports: &HealthReports,
        (name, group): (&GroupName, &Group),
    ) -> Vec<(NodeId, VisitMessage)> {
        let holders = Vec::from_iter(cluster.permits_in(name).filter_map(|permit| {
            let pages = &reports.service(now, cluster, name, permit.node)?.visit.failing_pages;
            (!pages.is_empty()).then_some((permit.node, pages))
        }));
        self.shared_failure = None;
        // A reference server answers only one of the two questions at a time.
        if holders.is_empty() {
            return self.check_new_servers(now, cluster, reports, (name, group));
        }
        self.failing_since.retain(|node, _| holders.iter().any(|(it, _)| it == node));
        // A new leader that has not heard from the other servers yet would conclude that only the
        // holder fails.
        if !reports.has_waited_for_reports(now) {
            return Vec::new();
        }
        let references = reports.reference_servers(now, cluster, (name, group));
        let mut messages =
            Vec::from_iter(references.iter().map(|(it, _)| (*it, VisitMessage::LookAgain)));
        for (holder, pages) in holders {
            let since = *self.failing_since.entry(holder).or_insert(reports.round());
            let reference_fails_too = Vec::from_iter(references.iter().map(|(_, service)| {
                let (_, broken_pages) =
                    service.visit.recheck.as_ref().filter(|(round, _)| *round >= since)?;
                Some(pages.iter().all(|page| broken_pages.contains(page)))
            }));
            let fails_only_on_holder = reference_fails_too.contains(&Some(false))
                || mutant::active(Mutant::SharedPageBlamed);
            match references.first().zip(pages.first()).filter(|_| !fails_only_on_holder) {
                None => messages.push((holder, VisitMessage::Own)),
                Some(_) if reference_fails_too.contains(&None) => {}
                Some(((reference, _), path)) => {
                    self.shared_failure = Some(SharedPageFailure {
                        path: path.clone(),
                        holder,
                        reference: *reference,
                    });
                    self.shared_at = Some(now);
                    messages.push((holder, VisitMessage::Shared));
                }
            }
        }
        messages
    }

    /// Tells each new server with a broken page whether a server in service does better. If none
    /// does, or none serves, the new server starts to serve.
    fn check_new_servers(
        &mut self,
        now: Instant,
        cluster: &ClusterState,
        reports: &HealthReports,
        (name, group): (&GroupName, &Group),
    ) -> Vec<(NodeId, VisitMessage)> {
        let joining = group.members.keys().filter(|node| cluster.is_joining(group, **node));
        let failing = Vec::from_iter(joining.filter_map(|node| {
            let pages = &reports.service(now, cluster, name, *node)?.visit.failing_pages;
            (!pages.is_empty()).then_some((*node, pages))
        }));
        self.failing_since.retain(|node, _| failing.iter().any(|(it, _)| it == node));
        if failing.is_empty() || !reports.has_waited_for_reports(now) {
            return Vec::new();
        }
        let references = reports.reference_servers(now, cluster, (name, group));
        let mut messages = Vec::from_iter(
            references.iter().map(|(it, _)| (*it, VisitMessage::ListBrokenPages(()))),
        );
        // A service keeps running without its daemon.
        let may_serve_unseen =
            group.counted_members().any(|node| reports.service(now, cluster, name, node).is_none())
                && group
                    .counted_members()
                    .any(|node| reports.receives_traffic(now, cluster, name, node));
        for (node, pages) in failing {
            let since = *self.failing_since.entry(node).or_insert(reports.round());
            let does_better = Vec::from_iter(references.iter().map(|(_, service)| {
                let (_, broken) =
                    service.visit.recheck.as_ref().filter(|(round, _)| *round >= since)?;
                Some(pages.iter().any(|page| !broken.contains(page)))
            }));
            if does_better.contains(&Some(true)) {
                messages.push((node, VisitMessage::Own));
            } else if references.is_empty() {
                messages.extend((!may_serve_unseen).then_some((node, VisitMessage::Alone(()))));
            } else if !does_better.contains(&None) {
                messages.push((node, VisitMessage::Shared));
            }
        }
        messages
    }

    /// Tracks the new instances that listen only locally, and returns a message for each one that a
    /// balancer on another server cannot reach.
    fn check_reachability(
        &mut self,
        now: Instant,
        cluster: &ClusterState,
        reports: &HealthReports,
        (name, group): (&GroupName, &Group),
    ) -> Vec<(NodeId, VisitMessage)> {
        let (previous_unreached, mut messages) =
            (core::mem::take(&mut self.unreached_since), Vec::new());
        if group.watchers.is_empty() || group.is_rolling_back() {
            return messages;
        }
        for (node, report) in reports.fresh_reports(now, cluster, group.members.keys().copied()) {
            let listener = report.and_then(|fresh| fresh.services.get(name)?.visit.listener());
            let check = listener
                .and_then(|_| reports.failed_check(now, cluster, name, node))
                .filter(|(_, server)| is_listener_at_fault(&diagnose_check(server, listener)));
            let balancer =
                check.map(|(it, _)| it.to_string()).filter(|it| *it != cluster.node_name(node));
            let Some(balancer) = balancer else { continue };
            let since = *self
                .unreached_since
                .entry(node)
                .or_insert(*previous_unreached.get(&node).unwrap_or(&now));
            let is_ipv4_only = listener.is_some_and(|ip| ip.is_unspecified());
            if now.since(since)
                >= if is_ipv4_only { IPV4_ONLY_TIMEOUT } else { UNREACHABLE_TIMEOUT }
            {
                messages.push((node, VisitMessage::Unreached(balancer)));
            }
        }
        messages
    }
}
