//! Cross-checks failed visits of new instances (rules Visit and Reach of `docs/safety.md`).
//!
//! In a visit, a server requests pages from an instance as a user would. If a page fails on the new
//! instance of a holder (a server that is being updated), the leader has reference servers request
//! it too. If it fails there as well, the release is not to blame. The leader also checks that the
//! balancers can connect to each new instance.

use core::time::Duration;
use std::collections::BTreeMap;

use baton_base::id::{NodeId, Round};
use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;
use baton_guard::verdict::Evidence;
use baton_rollout::health::leader::status::GroupStatus;
use baton_rollout::health::report::ServiceReport;
use baton_traffic::visit::VisitMessage;

/// Maximum number of other servers that repeat a failed visit.
const REFERENCE_SERVERS_MAX: usize = 3;

/// How long a balancer must fail to connect to an instance that listens in the wrong place. The
/// balancer's last check may predate the instance's start.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(3);

/// Like `UNREACHABLE_TIMEOUT`, for an instance without IPv6. The balancer's node may be about to
/// move to an IPv4 address of the server.
const IPV4_ONLY_TIMEOUT: Duration = Duration::from_secs(20);

/// State of the cross-checks of one group's new instances.
#[derive(Clone, Debug, Default)]
pub(crate) struct VisitChecks {
    /// Round in which each server was first seen to fail its visit.
    failing_since: BTreeMap<NodeId, Round>,
    /// Time since which no balancer can connect to each instance that listens in the wrong place.
    unreached_since: BTreeMap<NodeId, Instant>,
    /// Last round in which the servers were notified.
    notified_round: Round,
}

/// Returns the servers that repeat a failed visit: ready servers on the old release, or else
/// updated ones.
fn reference_servers(status: GroupStatus<'_>) -> Vec<(NodeId, &ServiceReport)> {
    let GroupStatus { cluster, group, .. } = status;
    let release = group.active_rollout().map(|it| it.release);
    let pending_members =
        Vec::from_iter(release.into_iter().flat_map(|it| cluster.pending_members(group, it)));
    let (old_servers, updated_servers): (Vec<_>, Vec<_>) = (group.counted_members())
        .filter_map(|node| Some((node, status.service(node)?)))
        .filter(|(_, it)| it.condition.passes_probe())
        .partition(|(node, _)| pending_members.binary_search(node).is_ok());
    let references = if old_servers.is_empty() { updated_servers } else { old_servers };
    references.into_iter().take(REFERENCE_SERVERS_MAX).collect()
}

impl VisitChecks {
    /// Returns a page that all reference servers fail too, and the messages to send. These are due
    /// once in each round, because a message may be lost.
    pub(crate) fn poll(
        &mut self,
        status: GroupStatus<'_>,
    ) -> (Option<Evidence>, Vec<(NodeId, VisitMessage)>) {
        let mut shared_page = None;
        let mut messages = self.check_pages(status, &mut shared_page);
        messages.extend(self.check_reachability(status));
        let round = status.reports.round();
        if core::mem::replace(&mut self.notified_round, round) == round {
            messages.clear();
        }
        (shared_page, messages)
    }

    /// Tracks the pages that fail on holders, and returns the messages to send about them.
    fn check_pages(
        &mut self,
        status: GroupStatus<'_>,
        shared_page: &mut Option<Evidence>,
    ) -> Vec<(NodeId, VisitMessage)> {
        let GroupStatus { now, cluster, reports, name, .. } = status;
        let holders = Vec::from_iter(cluster.permits_in(name).filter_map(|permit| {
            let pages = &status.service(permit.node)?.visit.failing_pages;
            (!pages.is_empty()).then_some((permit.node, pages))
        }));
        // A reference server answers only one of the two questions at a time.
        if holders.is_empty() {
            return self.check_new_servers(status);
        }
        self.failing_since.retain(|node, _| holders.iter().any(|(it, _)| it == node));
        // A new leader that has not heard from the other servers yet would conclude that only the
        // holder fails.
        if !reports.has_waited_for_reports(now) {
            return Vec::new();
        }
        let references = reference_servers(status);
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
                    *shared_page =
                        Some(Evidence::Page { path: path.clone(), holder, reference: *reference });
                    messages.push((holder, VisitMessage::Shared));
                }
            }
        }
        messages
    }

    /// Tells each new server with a broken page whether a server in service does better. If none
    /// does, or none serves, the new server starts to serve.
    fn check_new_servers(&mut self, status: GroupStatus<'_>) -> Vec<(NodeId, VisitMessage)> {
        let GroupStatus { now, cluster, reports, group, .. } = status;
        let joining = group.members.keys().filter(|node| cluster.is_joining(group, **node));
        let failing = Vec::from_iter(joining.filter_map(|node| {
            let pages = &status.service(*node)?.visit.failing_pages;
            (!pages.is_empty()).then_some((*node, pages))
        }));
        self.failing_since.retain(|node, _| failing.iter().any(|(it, _)| it == node));
        if failing.is_empty() || !reports.has_waited_for_reports(now) {
            return Vec::new();
        }
        let references = reference_servers(status);
        let mut messages = Vec::from_iter(
            references.iter().map(|(it, _)| (*it, VisitMessage::ListBrokenPages(()))),
        );
        // A service keeps running without its daemon.
        let may_serve_unseen = group.counted_members().any(|node| status.service(node).is_none())
            && group.counted_members().any(|node| status.traffic().reaches(node));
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
    fn check_reachability(&mut self, status: GroupStatus<'_>) -> Vec<(NodeId, VisitMessage)> {
        let GroupStatus { now, cluster, reports, name, group } = status;
        let (previous_unreached, mut messages) =
            (core::mem::take(&mut self.unreached_since), Vec::new());
        if group.watchers.is_empty() || group.is_rolling_back() {
            return messages;
        }
        for (node, report) in reports.fresh_reports(now, cluster, group.members.keys().copied()) {
            let listener = report.and_then(|fresh| fresh.services.get(name)?.visit.listener());
            let check = listener
                .and_then(|_| status.listener_fault(node))
                .and_then(|_| status.failed_check(node));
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
