//! Evidence of the leader about the services, and its age.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::agent::balancer::BalancerStatus;
use crate::agent::report::{Condition, Report, ServiceReport};
use crate::coordinator::errors::history::RequestHistory;
use crate::coordinator::outage::Outage;
use crate::coordinator::real_site::SiteTrial;
use crate::coordinator::visits::Doubts;
use crate::fleet::Fleet;
use crate::fleet::group::Group;
use crate::fleet::roster::Member;
use crate::monitor::observer::Silence;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, Incarnation, NodeId, ReleaseId, Round, Term};
use baton_base::limits::{HEALTH_REPORT_AGE_MAX, REASON_BYTES_MAX};
use baton_base::mutant::{self, Mutant};
use baton_base::text;
use baton_base::time::Instant;

/// Number of rounds whose time is remembered: more than there can be while evidence is fresh.
const ROUNDS_MAX: usize = 64;

/// How long a node counts as duplicated after its older incarnation was last heard.
const DOUBLE_FOR: Duration = Duration::from_secs(60);

/// Reports, aged from the moment at which the leader asked the question that they answer. A report that was delayed is
/// old when it arrives.
#[derive(Debug)]
pub struct Evidence {
    /// Last round in which the members were asked.
    round: Round,
    asked: VecDeque<(Round, Instant)>,
    reports: BTreeMap<NodeId, (Instant, Report)>,
    /// Incarnation of each member in the log, and since when it is known here.
    incarnations: BTreeMap<NodeId, (Incarnation, Instant)>,
    /// Members whose older incarnation was heard beside the current one, and when last.
    doubles: BTreeMap<NodeId, Instant>,
    /// Time of the last reading that each watcher has had of each of its balancers, or of its first attempt.
    read_at: BTreeMap<NodeId, BTreeMap<GroupName, Instant>>,
    pub(super) requests: BTreeMap<GroupName, RequestHistory>,
    pub(super) outages: BTreeMap<GroupName, Outage>,
    pub(super) doubts: BTreeMap<GroupName, Doubts>,
    pub(super) site_trials: BTreeMap<GroupName, SiteTrial>,
}

impl Evidence {
    /// Creates empty evidence for the leader's term `term`.
    pub fn new(term: Term) -> Self {
        Self {
            round: Round { term, number: 0 },
            asked: VecDeque::new(),
            reports: BTreeMap::new(),
            incarnations: BTreeMap::new(),
            doubles: BTreeMap::new(),
            read_at: BTreeMap::new(),
            requests: BTreeMap::new(),
            outages: BTreeMap::new(),
            doubts: BTreeMap::new(),
            site_trials: BTreeMap::new(),
        }
    }

    /// Returns the last round in which the members were asked.
    pub fn round(&self) -> Round {
        self.round
    }

    /// Returns the leader's term.
    pub fn term(&self) -> Term {
        self.round.term
    }

    /// Starts the next round of questions, asked at `now`.
    pub fn ask(&mut self, now: Instant) -> Round {
        self.round = self.round.next();
        self.asked.push_back((self.round, now));
        if self.asked.len() > ROUNDS_MAX {
            self.asked.pop_front();
        }
        self.round
    }

    /// Stores a member's report, and returns whether it tells anything new. A report that answers no known round is
    /// ignored, because its age is unknown.
    pub fn take(&mut self, now: Instant, node: NodeId, report: Report) -> bool {
        // The round includes the term: this node may have led before, and counted its rounds from 1 then too.
        let asked = self.asked.iter().find(|(round, _)| *round == report.round);
        let Some((_, asked_at)) = asked else {
            return false;
        };
        let older = |(present, since): &(Incarnation, Instant)| {
            report.incarnation < *present && *asked_at > *since
        };
        if self.incarnations.get(&node).is_some_and(older) {
            // An old incarnation was asked after the log had a newer one, and still answers: both run. This report must
            // not replace that of the other one, which may be out of service.
            self.doubles.insert(node, now).is_none()
        } else {
            // The old report counted as missing after a long silence, so any report changes the evidence.
            let news = self.reports.get(&node).is_none_or(|(at, last)| {
                asked_at.since(*at) > HEALTH_REPORT_AGE_MAX || !last.says_the_same(&report)
            });
            if !report.balancers.is_empty() {
                let before = self.read_at.remove(&node).unwrap_or_default();
                let times = report.balancers.iter().map(|(name, reading)| {
                    let kept = before
                        .get(name)
                        .filter(|_| !matches!(reading.status, BalancerStatus::Seen(_)));
                    (name.clone(), *kept.unwrap_or(asked_at))
                });
                self.read_at.insert(node, times.collect_map());
            }
            self.reports.insert(node, (*asked_at, report));
            news
        }
    }

    /// Follows changes of the members and their incarnations.
    pub fn follow(&mut self, now: Instant, fleet: &Fleet) {
        self.reports.retain(|node, _| fleet.members().contains_key(node));
        self.incarnations.retain(|node, _| fleet.members().contains_key(node));
        self.doubles.retain(|node, _| fleet.members().contains_key(node));
        self.read_at.retain(|node, _| fleet.members().contains_key(node));
        for (node, member) in fleet.members() {
            let known =
                self.incarnations.get(node).is_some_and(|(known, _)| *known == member.incarnation);
            if !known {
                self.incarnations.insert(*node, (member.incarnation, now));
            }
        }
    }

    /// Whether two incarnations of `node` answer at the same time. Its disk was cloned or restored, and neither may
    /// move anything.
    pub fn is_double(&self, now: Instant, node: NodeId) -> bool {
        self.doubles.get(&node).is_some_and(|heard| now.since(*heard) <= DOUBLE_FOR)
    }

    /// Whether the members have had time to answer this leader.
    pub fn has_listened(&self, now: Instant) -> bool {
        self.asked.front().is_some_and(|(_, first)| now.since(*first) > HEALTH_REPORT_AGE_MAX)
    }

    /// Returns the members that have `release` staged, by the last report of each.
    pub fn holders(&self, release: ReleaseId) -> impl Iterator<Item = NodeId> {
        let has = move |(_, (_, report)): &(&NodeId, &(Instant, Report))| {
            report.staged.contains(&release)
        };
        self.reports.iter().filter(has).map(|(node, _)| *node)
    }

    /// Returns the members without a fresh report. A silence counts from the last answer, or from the election of this leader.
    pub fn silent(&self, now: Instant, fleet: &Fleet) -> Vec<Silence> {
        let reports = self.fresh_of(now, fleet, fleet.members().keys().copied());
        let silence = |(node, _)| {
            let answered = self.reports.get(&node).map(|(at, _)| *at);
            let known = self.incarnations.get(&node).map(|(_, since)| *since);
            let since = answered.or(known).unwrap_or(now);
            Silence { node, occasion: since.as_micros(), length: now.since(since) }
        };
        reports.filter(|(_, report)| report.is_none()).map(silence).collect()
    }

    /// Returns the time since which `node` has had no reading of its balancer for a group. It begins with this leader at the earliest.
    pub(super) fn last_read(&self, node: NodeId, group: &GroupName) -> Option<Instant> {
        let read = self.read_at.get(&node).and_then(|it| it.get(group));
        read.or_else(|| self.incarnations.get(&node).map(|(_, since)| since)).copied()
    }

    /// Returns the last report of `node`, however old.
    pub fn last_report(&self, node: NodeId) -> Option<&Report> {
        self.reports.get(&node).map(|(_, report)| report)
    }

    /// Returns the report of `node`, if it is fresh and from the incarnation in the log.
    pub fn fresh(&self, now: Instant, fleet: &Fleet, node: NodeId) -> Option<&Report> {
        is_fresh(now, fleet.members().get(&node)?, self.reports.get(&node)?)
    }

    /// Returns the fresh reports of `nodes`, which must be in ascending order. For a whole large mesh, this takes a
    /// tenth of the time of single lookups.
    pub(super) fn fresh_of<'a>(
        &'a self,
        now: Instant,
        fleet: &'a Fleet,
        nodes: impl Iterator<Item = NodeId>,
    ) -> impl Iterator<Item = (NodeId, Option<&'a Report>)> {
        let mut reports = self.reports.iter().peekable();
        let mut members = fleet.members().iter().peekable();
        nodes.map(move |node| {
            while reports.next_if(|(other, _)| **other < node).is_some() {}
            while members.next_if(|(other, _)| **other < node).is_some() {}
            let report = reports.peek().filter(|(other, _)| **other == node);
            let member = members.peek().filter(|(other, _)| **other == node);
            let both = member.zip(report);
            (node, both.and_then(|((_, member), (_, report))| is_fresh(now, member, report)))
        })
    }

    /// Returns the latest status of `node`'s service in `group`, unless the report is too old.
    pub fn service(
        &self,
        now: Instant,
        fleet: &Fleet,
        group: &GroupName,
        node: NodeId,
    ) -> Option<&ServiceReport> {
        self.fresh(now, fleet, node)?.services.get(group)
    }

    /// Whether `node` is proven to run `release` and to serve.
    pub fn serves(
        &self,
        now: Instant,
        fleet: &Fleet,
        group: &GroupName,
        node: NodeId,
        release: ReleaseId,
    ) -> bool {
        self.service(now, fleet, group, node).is_some_and(|service| {
            service.condition.is_available() && service.release == Some(release)
        })
    }

    /// Whether `node` goes to `release` by a switch of files, by its own fresh report.
    pub fn switches_to(
        &self,
        now: Instant,
        fleet: &Fleet,
        group: &GroupName,
        node: NodeId,
        release: ReleaseId,
    ) -> bool {
        self.service(now, fleet, group, node)
            .is_some_and(|it| it.files.switches_to == Some(release))
    }

    /// Whether `node` is proven available: by its own report, and by the balancers if any node reads them.
    pub fn is_available(
        &self,
        now: Instant,
        fleet: &Fleet,
        group: &GroupName,
        node: NodeId,
    ) -> bool {
        let service = self.service(now, fleet, group, node);
        service.is_some_and(|service| service.condition.is_available())
            && self.is_sent_to(now, fleet, group, node)
    }

    /// Returns U: the members of `group` that are not proven available.
    pub fn unavailable(
        &self,
        now: Instant,
        fleet: &Fleet,
        name: &GroupName,
        group: &Group,
    ) -> BTreeSet<NodeId> {
        if mutant::active(Mutant::CapOverLiveOnly) {
            return BTreeSet::new();
        }
        let proven = |node: NodeId, report: Option<&Report>| match report {
            // Silence is not consent: a server that does not answer looks like one that has failed.
            None => mutant::active(Mutant::SilenceIsConsent),
            Some(report) => {
                report.services.get(name).is_some_and(|service| service.condition.is_available())
                    && self.is_sent_to(now, fleet, name, node)
            }
        };
        let reports = self.fresh_of(now, fleet, group.counted());
        reports.filter(|(node, report)| !proven(*node, *report)).map(|(node, _)| node).collect_set()
    }

    /// Describes why `node` is not available in `group`.
    pub fn complaint(
        &self,
        now: Instant,
        fleet: &Fleet,
        group: &GroupName,
        node: NodeId,
    ) -> String {
        if self.is_double(now, node) {
            return "there twice, from a cloned or restored disk: stop one of them".to_owned();
        }
        let maintenance = fleet.describe_maintenance(node);
        maintenance.unwrap_or_else(|| self.service_complaint(now, fleet, group, node))
    }

    /// Like [`Self::complaint`], but names the balancer if that does not send to a service that is ready.
    pub fn reason_for_absence(
        &self,
        now: Instant,
        fleet: &Fleet,
        group: &GroupName,
        node: NodeId,
    ) -> String {
        let reason = self
            .balancers_objection(now, fleet, group, node)
            .unwrap_or_else(|| self.complaint(now, fleet, group, node));
        text::shorten(&reason, REASON_BYTES_MAX)
    }

    /// Says why a service that is ready is not seen to get users.
    pub(super) fn balancers_objection(
        &self,
        now: Instant,
        fleet: &Fleet,
        group: &GroupName,
        node: NodeId,
    ) -> Option<String> {
        let service = self.service(now, fleet, group, node);
        let is_ready =
            service.is_some_and(|it| it.condition.is_available()) && !fleet.is_in_maintenance(node);
        let refusal = is_ready.then(|| {
            let unread = || self.blindness(now, fleet, group, fleet.groups().get(group)?);
            self.refusal(now, fleet, group, node)
                .or_else(|| self.own_nginx_unread(now, fleet, group, node))
                .or_else(unread)
        });
        refusal.flatten()
    }

    /// Describes why the service of `node` in `group` is not available, regardless of any maintenance.
    pub fn service_complaint(
        &self,
        now: Instant,
        fleet: &Fleet,
        group: &GroupName,
        node: NodeId,
    ) -> String {
        if self.fresh(now, fleet, node).is_none() {
            return "silent".to_owned();
        }
        let service = self.service(now, fleet, group, node);
        service.map_or(&Condition::Absent, |service| &service.condition).in_words()
    }
}

/// Returns the report, if it is not too old and from the incarnation in the log.
fn is_fresh<'a>(
    now: Instant,
    member: &Member,
    (asked_at, report): &'a (Instant, Report),
) -> Option<&'a Report> {
    // The age counts from the question. A report may have waited in a queue for longer than it was on its way. One of
    // another incarnation says nothing about the service, which may have stopped with the old daemon.
    let young =
        now.since(*asked_at) <= HEALTH_REPORT_AGE_MAX || mutant::active(Mutant::OldEvidence);
    (young && report.incarnation == member.incarnation).then_some(report)
}
