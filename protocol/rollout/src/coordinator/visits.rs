//! Second opinions on new instances: whether a page that fails there fails on other servers, too, and whether the balancers can
//! connect (rules Visit and Reach of `docs/safety.md`).

use core::time::Duration;
use std::collections::BTreeMap;

use super::evidence::Evidence;
use super::traffic::server_name;
use super::{Coordinator, Output};
use crate::agent::balancer::Server;
use crate::agent::report::{Condition, ServiceReport};
use crate::agent::visit::{Site, VisitWord};
use crate::fleet::Fleet;
use crate::fleet::group::{Group, Standing};
use baton_base::id::{GroupName, NodeId, NodeName, Round};
use baton_base::level::Level;
use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;

/// Servers that are asked again.
const WITNESSES_MAX: usize = 3;

/// Time for which a balancer must fail to connect to an instance that listens only locally. Its last check may be from before the start.
const UNREACHED_FOR: Duration = Duration::from_secs(3);

/// Doubts about the new instances of one group.
#[derive(Clone, Debug, Default)]
pub struct Doubts {
    /// Round in which each server was first seen to fail its visit.
    failing: BTreeMap<NodeId, Round>,
    /// Time since which no balancer can connect to each instance that listens only locally.
    unreached: BTreeMap<NodeId, Instant>,
    /// Failure that all servers which were asked have, too.
    pub shared: Option<SharedPage>,
    /// Last time at which there was one.
    pub shared_at: Option<Instant>,
    /// Last round in which the servers got their words.
    told_in: Round,
}

/// Page that fails on a new instance, and on another one.
#[derive(Clone, Debug)]
pub struct SharedPage {
    /// Path of the page.
    pub path: String,
    /// Server of the new instance.
    pub holder: NodeId,
    /// Server of the other one.
    pub witness: NodeId,
}

impl Evidence {
    /// Returns the doubts about a group whose rollout is under way.
    pub fn doubts(&self, name: &GroupName) -> Option<&Doubts> {
        self.doubts.get(name)
    }

    /// Returns the site in front of a group.
    pub fn site(&self, name: &GroupName, group: &Group) -> Option<Site> {
        group.watchers.iter().find_map(|it| self.last_report(*it)?.sites.get(name).cloned())
    }

    /// Returns a balancer whose own check fails on the newest instance of `node`, although that is ready.
    fn failed_check<'a>(
        &'a self,
        now: Instant,
        fleet: &'a Fleet,
        name: &'a GroupName,
        node: NodeId,
    ) -> Option<(&'a NodeName, &'a Server)> {
        let service = self.service(now, fleet, name, node)?;
        let target = fleet.groups().get(name)?.active().and_then(|it| it.target());
        let next =
            target.filter(|it| service.release != Some(*it)).and_then(|it| service.spare_on(it));
        let (slot, condition) =
            next.map_or((service.slot, &service.condition), |it| (service.slot.other(), it));
        let called = server_name(fleet, name, node, slot).filter(|_| is_ready(condition))?;
        self.readings_on(now, fleet, name, node).find_map(|(balancer, servers)| {
            let fails = |it: &&Server| it.fails_check && !it.state.starts_with("MAINT");
            Some((balancer, servers.get(&called).filter(fails)?))
        })
    }

    /// Names such a balancer, with the remedy.
    pub fn out_of_reach(
        &self,
        now: Instant,
        fleet: &Fleet,
        name: &GroupName,
        node: NodeId,
    ) -> Option<String> {
        let (balancer, server) = self.failed_check(now, fleet, name, node)?;
        let (called, address) = (fleet.called(node), server.address.map(|it| format!(" at {it}")));
        let next = match self.service(now, fleet, name, node)?.visit.local_address {
            Some(local) if balancer.as_str() != called => format!("It listens on {local} only"),
            _ if server.has_http_check => format!("Its own health check says: {}", server.state),
            _ => format!(
                "Open that port to {balancer}, in the firewall of {called} or of its network"
            ),
        };
        Some(format!(
            "{called} is ready, but the balancer on {balancer} does not reach it{}. {next}",
            address.unwrap_or_default()
        ))
    }

    /// Returns the servers that are asked again: those on the old release, or else updated ones.
    fn witnesses<'a>(
        &'a self,
        now: Instant,
        fleet: &'a Fleet,
        (name, group): (&GroupName, &Group),
    ) -> Vec<(NodeId, &'a ServiceReport)> {
        let release = group.active().map(|it| it.release);
        let behind = Vec::from_iter(release.into_iter().flat_map(|it| fleet.behind(group, it)));
        let services =
            group.counted().filter_map(|it| Some((it, self.service(now, fleet, name, it)?)));
        let (old, updated): (Vec<_>, Vec<_>) = services
            .filter(|(_, it)| is_ready(&it.condition))
            .partition(|(node, _)| behind.binary_search(node).is_ok());
        let chosen = if old.is_empty() { updated } else { old };
        chosen.into_iter().take(WITNESSES_MAX).collect()
    }
}

fn is_ready(condition: &Condition) -> bool {
    matches!(condition, Condition::Available | Condition::Settling | Condition::AwaitsBalancer)
}

impl Coordinator {
    /// Whether a new member may begin to count: no balancer is seen to fail at connecting to it.
    pub fn may_enroll(&self, now: Instant, fleet: &Fleet, node: NodeId, name: &GroupName) -> bool {
        let member = fleet.groups().get(name).and_then(|it| it.members.get(&node));
        fleet.level() < Level::FIFTH
            || member.is_none_or(|it| it.standing != Standing::New)
            || self.evidence.failed_check(now, fleet, name, node).is_none()
    }

    /// Follows the doubts of all groups, and gives their servers a word in each round, as a message may be lost.
    pub(super) fn follow_visits(&mut self, now: Instant, fleet: &Fleet) {
        let mut before = core::mem::take(&mut self.evidence.doubts);
        for (name, group) in fleet.groups().iter().filter(|_| fleet.level() >= Level::FIFTH) {
            let mut doubts = before.remove(name).unwrap_or_default();
            let (evidence, group) = (&self.evidence, (name, group));
            let words = [
                doubts.pages(now, fleet, evidence, group),
                doubts.reach(now, fleet, evidence, group),
            ];
            if core::mem::replace(&mut doubts.told_in, evidence.round()) != evidence.round() {
                let words = words.into_iter().flatten();
                self.outputs
                    .extend(words.map(|(node, word)| Output::Visit(node, name.clone(), word)));
            }
            self.evidence.doubts.insert(name.clone(), doubts);
        }
    }
}

impl Doubts {
    /// Follows the pages that fail under permits, and returns the words about them.
    fn pages(
        &mut self,
        now: Instant,
        fleet: &Fleet,
        evidence: &Evidence,
        (name, group): (&GroupName, &Group),
    ) -> Vec<(NodeId, VisitWord)> {
        let holders = Vec::from_iter(fleet.permits_in(name).filter_map(|permit| {
            let pages = &evidence.service(now, fleet, name, permit.node)?.visit.doubted;
            (!pages.is_empty()).then_some((permit.node, pages))
        }));
        self.failing.retain(|node, _| holders.iter().any(|(it, _)| it == node));
        self.shared = None;
        // A new leader that has not heard the other servers yet would take a holder for alone.
        if holders.is_empty() || !evidence.has_listened(now) {
            return Vec::new();
        }
        let witnesses = evidence.witnesses(now, fleet, (name, group));
        let mut words = Vec::from_iter(witnesses.iter().map(|(it, _)| (*it, VisitWord::LookAgain)));
        for (holder, pages) in holders {
            let since = *self.failing.entry(holder).or_insert(evidence.round());
            let shares = Vec::from_iter(witnesses.iter().map(|(_, it)| {
                let (_, broken) =
                    it.visit.second_look.as_ref().filter(|(round, _)| *round >= since)?;
                Some(pages.iter().all(|it| broken.contains(it)))
            }));
            let is_own = shares.contains(&Some(false)) || mutant::active(Mutant::SharedPageBlamed);
            match witnesses.first().zip(pages.first()).filter(|_| !is_own) {
                None => words.push((holder, VisitWord::Own)),
                Some(_) if shares.contains(&None) => {}
                Some(((witness, _), path)) => {
                    self.shared =
                        Some(SharedPage { path: path.clone(), holder, witness: *witness });
                    self.shared_at = Some(now);
                    words.push((holder, VisitWord::Shared));
                }
            }
        }
        words
    }

    /// Follows the new instances that listen only locally, and returns the words for those that a balancer elsewhere cannot reach.
    fn reach(
        &mut self,
        now: Instant,
        fleet: &Fleet,
        evidence: &Evidence,
        (name, group): (&GroupName, &Group),
    ) -> Vec<(NodeId, VisitWord)> {
        let (before, mut words) = (core::mem::take(&mut self.unreached), Vec::new());
        if group.watchers.is_empty() || group.is_going_back() {
            return words;
        }
        for (node, report) in evidence.fresh_of(now, fleet, group.members.keys().copied()) {
            let is_local =
                report.and_then(|it| it.services.get(name)?.visit.local_address).is_some();
            let check = is_local.then(|| evidence.failed_check(now, fleet, name, node)).flatten();
            let balancer =
                check.map(|(it, _)| it.to_string()).filter(|it| *it != fleet.called(node));
            let Some(balancer) = balancer else { continue };
            let since = *self.unreached.entry(node).or_insert(*before.get(&node).unwrap_or(&now));
            if now.since(since) >= UNREACHED_FOR {
                words.push((node, VisitWord::Unreached(balancer)));
            }
        }
        words
    }
}
