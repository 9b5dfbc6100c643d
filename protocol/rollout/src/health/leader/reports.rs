//! The members' latest health reports, as the leader stores them.
//!
//! The leader requests reports in numbered rounds. A report is fresh, and counts for a decision,
//! only if its round is recent and it comes from the incarnation (one run of a daemon) that the log
//! names.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

use super::observations::Observations;
use crate::health::report::{HealthReport, WriteFault};
use crate::member::state::Member;
use crate::state::ClusterState;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, Incarnation, NodeId, ReleaseId, Round, Term};
use baton_base::limits::HEALTH_REPORT_AGE_MAX;
use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;
use baton_traffic::balancer::reading::BalancerStatus;

/// Number of rounds whose start time is remembered. It exceeds the number of rounds during which a
/// report stays fresh.
const ROUNDS_MAX: usize = 64;

/// A gap between two rounds of this length shows that the leader has not run.
const FREEZE_MIN: Duration = Duration::from_secs(10);

/// How long a node counts as duplicated after its older incarnation was last heard.
const DUPLICATE_TTL: Duration = Duration::from_secs(60);

/// The latest report of each member, and the state that the leader derives from the reports.
///
/// A report's age counts from the leader's request, so a delayed report is already old when it
/// arrives.
#[derive(Debug)]
pub struct HealthReports {
    round: Round,
    round_starts: VecDeque<(Round, Instant)>,
    awake_since: Instant,
    /// Last report of each member, with the time at which it was requested.
    latest_reports: BTreeMap<NodeId, (Instant, HealthReport)>,
    /// Incarnation of each member in the log, with the time at which this leader learned of it.
    incarnations: BTreeMap<NodeId, (Incarnation, Instant)>,
    /// Members whose older incarnation has reported beside the current one, with the time of its
    /// last report.
    duplicates: BTreeMap<NodeId, Instant>,
    /// Members that cannot write their state, with the time of the first report that says so.
    write_faults_since: BTreeMap<NodeId, Instant>,
    /// When each watcher last read each of its balancers. Before the first success, this is the
    /// time of the first attempt.
    read_at: BTreeMap<NodeId, BTreeMap<GroupName, Instant>>,
    /// Members that are known to run only because a third member has relayed their word.
    pub relayed_members: BTreeSet<NodeId>,
    pub observations: BTreeMap<GroupName, Observations>,
}

impl HealthReports {
    pub fn new(term: Term) -> Self {
        Self {
            round: Round { term, number: 0 },
            round_starts: VecDeque::new(),
            awake_since: Instant::ZERO,
            latest_reports: BTreeMap::new(),
            incarnations: BTreeMap::new(),
            duplicates: BTreeMap::new(),
            write_faults_since: BTreeMap::new(),
            read_at: BTreeMap::new(),
            relayed_members: BTreeSet::new(),
            observations: BTreeMap::new(),
        }
    }

    /// Whether no member hears from `node`. Only then does the leader advise to go on without it.
    pub fn is_silent_for_all(&self, now: Instant, cluster: &ClusterState, node: NodeId) -> bool {
        self.fresh_report(now, cluster, node).is_none() && !self.relayed_members.contains(&node)
    }

    pub fn round(&self) -> Round {
        self.round
    }

    pub fn term(&self) -> Term {
        self.round.term
    }

    pub fn start_round(&mut self, now: Instant) -> Round {
        self.awake_since = self.awake_since(now);
        self.round = self.round.next();
        self.round_starts.push_back((self.round, now));
        if self.round_starts.len() > ROUNDS_MAX {
            self.round_starts.pop_front();
        }
        self.round
    }

    /// Returns since when this leader has asked for reports without a break. While its own process
    /// was frozen, the members had nothing to answer.
    fn awake_since(&self, now: Instant) -> Instant {
        let was_frozen =
            self.round_starts.back().is_some_and(|(_, at)| now.since(*at) > FREEZE_MIN);
        if was_frozen { now } else { self.awake_since }
    }

    /// Returns the start of a recent round of this leader.
    pub fn round_start(&self, round: Round) -> Option<Instant> {
        self.round_starts.iter().find(|(it, _)| *it == round).map(|(_, started_at)| *started_at)
    }

    /// Stores a member's report, and returns whether it contains anything new. A report for an
    /// unknown round is ignored, because its age is unknown.
    pub fn record(&mut self, now: Instant, node: NodeId, report: HealthReport) -> bool {
        // The round includes the term: this node may have led before, and counted its rounds from 1
        // then too.
        let round_start = self.round_starts.iter().find(|(round, _)| *round == report.round);
        let Some((_, asked_at)) = round_start else {
            return false;
        };
        let is_from_older_incarnation = |(current_incarnation, since): &(Incarnation, Instant)| {
            report.incarnation < *current_incarnation && *asked_at > *since
        };
        if self.incarnations.get(&node).is_some_and(is_from_older_incarnation) {
            // An old incarnation responds to a request that was sent after the log had a newer one,
            // so both are running. Its report must not replace the report of the newer incarnation,
            // which may be out of service.
            self.duplicates.insert(node, now).is_none()
        } else {
            // After a long silence the old report counted as missing, so any report is a change.
            let has_changed = self.latest_reports.get(&node).is_none_or(|(at, last_report)| {
                asked_at.since(*at) > HEALTH_REPORT_AGE_MAX || !last_report.is_equivalent(&report)
            });
            if !report.balancers.is_empty() {
                let previous_read_times = self.read_at.remove(&node).unwrap_or_default();
                let times = report.balancers.iter().map(|(name, reading)| {
                    let previous_read_at = previous_read_times
                        .get(name)
                        .filter(|_| !matches!(reading.status, BalancerStatus::Seen(_)));
                    (name.clone(), *previous_read_at.unwrap_or(asked_at))
                });
                self.read_at.insert(node, times.collect_map());
            }
            match report.write_fault {
                Some(_) => _ = self.write_faults_since.entry(node).or_insert(now),
                None => _ = self.write_faults_since.remove(&node),
            }
            self.latest_reports.insert(node, (*asked_at, report));
            has_changed
        }
    }

    /// Forgets removed members, and records new incarnations.
    pub fn sync_members(&mut self, now: Instant, cluster: &ClusterState) {
        self.latest_reports.retain(|node, _| cluster.members().contains_key(node));
        self.incarnations.retain(|node, _| cluster.members().contains_key(node));
        self.duplicates.retain(|node, _| cluster.members().contains_key(node));
        self.write_faults_since.retain(|node, _| cluster.members().contains_key(node));
        self.read_at.retain(|node, _| cluster.members().contains_key(node));
        for (node, member) in cluster.members() {
            let is_known = self
                .incarnations
                .get(node)
                .is_some_and(|(incarnation, _)| *incarnation == member.incarnation);
            if !is_known {
                self.incarnations.insert(*node, (member.incarnation, now));
            }
        }
    }

    /// Whether two incarnations of `node` report at the same time. Its disk was cloned or restored,
    /// and neither copy may change its services.
    pub fn is_duplicated(&self, now: Instant, node: NodeId) -> bool {
        self.duplicates.get(&node).is_some_and(|heard_at| now.since(*heard_at) <= DUPLICATE_TTL)
    }

    /// Returns the members whose last report says that they cannot write, with the cause and how
    /// long that has lasted.
    pub fn write_faults(
        &self,
        now: Instant,
    ) -> impl Iterator<Item = (NodeId, &WriteFault, Duration)> {
        self.write_faults_since.iter().filter_map(move |(node, since)| {
            Some((*node, self.last_report(*node)?.write_fault.as_ref()?, now.since(*since)))
        })
    }

    /// Whether `node` can be given a permit, a job or a vote. It must record each of them on its
    /// disk, and two copies of one node would both act.
    pub fn can_take_work(&self, now: Instant, node: NodeId) -> bool {
        !self.is_duplicated(now, node) && !self.write_faults_since.contains_key(&node)
    }

    /// Whether the members have had enough time to report to this leader.
    pub fn has_waited_for_reports(&self, now: Instant) -> bool {
        self.round_starts.front().is_some_and(|(_, first_started_at)| {
            now.since(*first_started_at) > HEALTH_REPORT_AGE_MAX
        })
    }

    /// Returns the members that have `release` staged, by the last report of each.
    pub fn nodes_with_release(&self, release: ReleaseId) -> impl Iterator<Item = NodeId> {
        let has_release = move |(_, (_, report)): &(&NodeId, &(Instant, HealthReport))| {
            report.staged.contains(&release)
        };
        self.latest_reports.iter().filter(has_release).map(|(node, _)| *node)
    }

    /// Returns the members without a fresh report. The silence counts from the last report, or from
    /// the election of this leader.
    pub fn unreachable_members(&self, now: Instant, cluster: &ClusterState) -> Vec<MemberOutage> {
        let reports = self.fresh_reports(now, cluster, cluster.members().keys().copied());
        let to_outage = |(node, _)| {
            let reported_at = self.latest_reports.get(&node).map(|(at, _)| *at);
            let known_since = self.incarnations.get(&node).map(|(_, since)| *since);
            let since = reported_at.or(known_since).unwrap_or(now);
            MemberOutage {
                node,
                outage_id: since.as_micros(),
                duration: now.since(since.max(self.awake_since(now))),
            }
        };
        reports.filter(|(_, report)| report.is_none()).map(to_outage).collect()
    }

    /// Returns when `node` last read its balancer for a group. The result is never earlier than the
    /// election of this leader.
    pub(crate) fn last_read_at(&self, node: NodeId, group: &GroupName) -> Option<Instant> {
        let read_at = self.read_at.get(&node).and_then(|it| it.get(group));
        read_at.or_else(|| self.incarnations.get(&node).map(|(_, since)| since)).copied()
    }

    /// Returns the last report of `node`, however old.
    pub fn last_report(&self, node: NodeId) -> Option<&HealthReport> {
        self.latest_reports.get(&node).map(|(_, report)| report)
    }

    /// Returns the report of `node`, if it is fresh and from the incarnation in the log.
    pub fn fresh_report(
        &self,
        now: Instant,
        cluster: &ClusterState,
        node: NodeId,
    ) -> Option<&HealthReport> {
        report_if_fresh(now, cluster.members().get(&node)?, self.latest_reports.get(&node)?)
    }

    /// Returns the fresh reports of `nodes`, which must be in ascending order. For a whole large
    /// mesh, this takes a tenth of the time of single lookups.
    pub fn fresh_reports<'a>(
        &'a self,
        now: Instant,
        cluster: &'a ClusterState,
        nodes: impl Iterator<Item = NodeId>,
    ) -> impl Iterator<Item = (NodeId, Option<&'a HealthReport>)> {
        let mut reports = self.latest_reports.iter().peekable();
        let mut members = cluster.members().iter().peekable();
        nodes.map(move |node| {
            while reports.next_if(|(other, _)| **other < node).is_some() {}
            while members.next_if(|(other, _)| **other < node).is_some() {}
            let report = reports.peek().filter(|(other, _)| **other == node);
            let member = members.peek().filter(|(other, _)| **other == node);
            let member_and_report = member.zip(report);
            (
                node,
                member_and_report
                    .and_then(|((_, member), (_, report))| report_if_fresh(now, member, report)),
            )
        })
    }
}

/// Returns the report, if it is not too old and from the incarnation in the log.
fn report_if_fresh<'a>(
    now: Instant,
    member: &Member,
    (asked_at, report): &'a (Instant, HealthReport),
) -> Option<&'a HealthReport> {
    // The age counts from the request, because a report may wait in a queue for longer than it
    // travels. A report from another incarnation says nothing about the service, which may have
    // stopped with the old daemon.
    let is_recent =
        now.since(*asked_at) <= HEALTH_REPORT_AGE_MAX || mutant::active(Mutant::OldEvidence);
    (is_recent && report.incarnation == member.incarnation).then_some(report)
}

pub(crate) fn unreachable_voters(
    now: Instant,
    cluster: &ClusterState,
    reports: &HealthReports,
) -> BTreeSet<NodeId> {
    let voters = cluster.voters().voters.values().copied();
    voters.filter(|node| reports.fresh_report(now, cluster, *node).is_none()).collect_set()
}

/// Member that does not respond to the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberOutage {
    pub node: NodeId,
    /// Id of the outage. It stays the same for as long as the outage lasts under this leader.
    #[serde(rename = "occasion")]
    pub outage_id: u64,
    /// How long the member has been unreachable.
    #[serde(rename = "length")]
    pub duration: Duration,
}
