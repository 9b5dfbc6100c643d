//! Visits of the real site in a rollout: before it, once the release has users, at its end, and while they fail (rule Real site of
//! `docs/safety.md`). This file orders them, and `results` weighs them.

mod results;

use core::time::Duration;
use std::collections::BTreeMap;

use super::errors::history::{answering_release, second};
use super::evidence::Evidence;
use super::judge::RolloutEvaluation;
use super::users::as_updated;
use super::{Coordinator, Output};
use crate::agent::report::{Condition, ServiceReport};
use crate::agent::visit::VisitWord;
use crate::agent::visit::real_site::{FILES_MAX, Side, SiteOrder, VISITED_WITHIN};
use crate::fleet::Fleet;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId, RolloutId, Round};
use baton_base::level::Level;
use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;
use results::Results;

/// Pause between two visits while the release fails them, and while the previous one does, too.
const AGAIN_AFTER: Duration = Duration::from_secs(1);
const AGAIN_WHILE_SHARED: Duration = Duration::from_secs(5);

/// Time for which the first server waits for the visit before the rollout. The deployment may be the cure of a site that hangs.
const FIRST_AWAITED_FOR: Duration = Duration::from_secs(2);

/// Visits at one point of a rollout, if none meets the release that it is for.
const TRIES_MAX: u8 = 4;

/// Point of a rollout that gets a visit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Milestone {
    Before,
    /// The release has users in the stage with this index.
    Users(usize),
    End,
}

/// Visits in one rollout.
#[derive(Debug, Default)]
pub struct SiteTrial {
    rollout: RolloutId,
    reached: Option<Milestone>,
    /// Visits that the rollout still waits for at that point, unless one meets its release.
    tries_left: u8,
    /// Orders without a result, by the node that has each.
    open: BTreeMap<NodeId, SiteOrder>,
    ordered_at: Instant,
    told_in: Round,
    /// Files that new instances lack, and whether the site serves each by itself.
    files: BTreeMap<String, bool>,
    pub(super) results: Results,
}

impl Evidence {
    /// Returns the visits of a group's site in the rollout under way.
    pub(super) fn site_trial(&self, name: &GroupName) -> Option<&SiteTrial> {
        self.site_trials.get(name)
    }
}

impl Coordinator {
    /// Takes the results of visits, and orders those that are due.
    pub(super) fn follow_real_sites(&mut self, now: Instant, fleet: &Fleet) {
        let mut before = core::mem::take(&mut self.evidence.site_trials);
        for (name, group) in fleet
            .groups()
            .iter()
            .filter(|_| fleet.level() >= Level::SIXTH && !mutant::active(Mutant::RealSiteIgnored))
        {
            let Some(rollout) =
                group.active().filter(|_| self.evidence.site(name, group).is_some())
            else {
                continue;
            };
            let seen =
                RolloutEvaluation { now, fleet, evidence: &self.evidence, name, group, rollout };
            let is_closed = |watcher: &NodeId| {
                self.evidence
                    .fresh(now, fleet, *watcher)
                    .is_some_and(|report| report.closures.contains_key(name))
            };
            // The page of a maintenance says nothing about a release.
            if group.maintenance().is_some() || group.watchers.iter().any(is_closed) {
                continue;
            }
            let Some(previous) = seen.guarded_against() else { continue };
            let known = before.remove(name).filter(|trial| trial.rollout == rollout.id);
            let mut trial = known.unwrap_or_else(|| SiteTrial {
                rollout: rollout.id,
                results: Results::after(rollout.findings.front_page),
                ..SiteTrial::default()
            });
            let counted = trial.collect(seen);
            trial.order(seen);
            self.outputs.extend(
                trial
                    .words(seen)
                    .into_iter()
                    .map(|(node, word)| Output::Visit(node, name.clone(), word)),
            );
            if let Some(history) = self.evidence.requests.get_mut(name) {
                history.limits_visits = trial.results.is_limited.then(|| rollout.counted_as());
                for (side, count) in counted {
                    history.timeline.discount(
                        if side == Side::New { rollout.counted_as() } else { previous },
                        count,
                    );
                }
            }
            self.evidence.site_trials.insert(name.clone(), trial);
        }
    }
}

impl SiteTrial {
    /// Whether the next step of the rollout waits for a visit.
    pub(super) fn is_awaited(&self, now: Instant) -> bool {
        let is_first = self.reached == Some(Milestone::Before);
        self.tries_left > 0
            && !self.open.is_empty()
            && (now.since(self.ordered_at) < FIRST_AWAITED_FOR || !is_first)
    }

    /// Takes the results that have come. Returns their requests that a balancer has counted for each release.
    fn collect(&mut self, seen: RolloutEvaluation<'_>) -> Vec<(Side, u64)> {
        let RolloutEvaluation { now, fleet, evidence, name, rollout, .. } = seen;
        let mut counted = Vec::new();
        let was_open = !self.open.is_empty();
        let wanted = if self.reached == Some(Milestone::Before) { Side::Old } else { Side::New };
        self.open.retain(|watcher, order| {
            let Some(report) = evidence.fresh(now, fleet, *watcher) else { return false };
            let Some(visit) = report.site_visits.get(name).filter(|visit| visit.id == order.id)
            else {
                return now.since(self.ordered_at) < VISITED_WITHIN + AGAIN_AFTER;
            };
            self.files.extend(
                order.files.iter().map(|path| (path.clone(), visit.own_files.contains(path))),
            );
            counted.extend(order.sides.keys().next().map(|side| (*side, visit.counted)));
            // A release that has got users meanwhile may have answered in place of the other.
            if order_for(seen, *watcher).sides.keys().all(|side| order.sides.contains_key(side)) {
                if visit.tours.iter().any(|(side, _)| *side == wanted) {
                    self.tries_left = 0;
                }
                let has_name = report.sites.get(name).is_some_and(|site| site.host.is_some());
                self.results.add(
                    (second(now), *watcher),
                    &visit.tours,
                    fleet.intended(rollout.release),
                    has_name,
                );
            }
            self.told_in = Round::default();
            false
        });
        if was_open && self.open.is_empty() {
            // A slow site gets no further tries.
            let is_quick = now.since(self.ordered_at) < AGAIN_WHILE_SHARED;
            self.tries_left = if is_quick { self.tries_left.saturating_sub(1) } else { 0 };
        }
        counted
    }

    fn order(&mut self, seen: RolloutEvaluation<'_>) {
        let RolloutEvaluation { now, fleet, evidence, name, group, rollout } = seen;
        let services = || {
            group
                .counted()
                .filter_map(|node| Some((node, evidence.service(now, fleet, name, node)?)))
        };
        if !self.open.is_empty()
            || !rollout.may_start()
            || !services().any(|(_, service)| service.visit.is_on)
        {
            return;
        }
        let has_site = |watcher: &&NodeId| {
            evidence
                .fresh(now, fleet, **watcher)
                .is_some_and(|report| report.sites.contains_key(name))
        };
        let all = Vec::from_iter(
            group
                .watchers
                .iter()
                .filter(has_site)
                .map(|watcher| (*watcher, order_for(seen, *watcher))),
        );
        let [old, new] = [Side::Old, Side::New]
            .map(|side| all.iter().find(|(_, order)| order.sides.contains_key(&side)).cloned());
        let is_updated = |(_, service): (NodeId, &ServiceReport)| {
            let release =
                as_updated(service, rollout).map_or(service.release, |updated| updated.release);
            release == Some(rollout.counted_as())
                && !matches!(service.condition, Condition::Moving { .. })
        };
        let milestone = match (&old, &new) {
            (None, None) => self.reached,
            (Some(_), None) => Some(Milestone::Before),
            (None, Some(_)) if services().all(is_updated) => Some(Milestone::End),
            (_, Some(_)) => Some(Milestone::Users(rollout.stage)),
        };
        let (takes_any, pause) = (
            self.results.is_failing(),
            if self.results.is_shared() { AGAIN_WHILE_SHARED } else { AGAIN_AFTER },
        );
        if core::mem::replace(&mut self.reached, milestone) != milestone {
            self.tries_left = TRIES_MAX;
        }
        if self.tries_left > 0 || (takes_any && now.since(self.ordered_at) >= pause) {
            self.open.extend(old.into_iter().chain(new));
        }
        for (node, service) in services() {
            let unasked =
                service.visit.missing_files.iter().filter(|path| !self.files.contains_key(*path));
            let files = unasked
                .take((4 * FILES_MAX).saturating_sub(self.files.len()).min(FILES_MAX))
                .cloned()
                .collect_set();
            if let Some(watcher) = group
                .watchers_of(node)
                .filter(|_| !files.is_empty())
                .find(|watcher| has_site(&watcher))
            {
                self.open.entry(watcher).or_default().files = files;
            }
        }
        for order in self.open.values_mut() {
            let number = u64::try_from(now.since(Instant::ZERO).as_micros()).unwrap_or_default();
            (order.id, order.takes_any) = ((evidence.term(), number), takes_any);
            (self.ordered_at, self.told_in) = (now, Round::default());
        }
    }

    /// Returns the words for balancers and holders: after a change, and in each round, as a message may be lost.
    fn words(&mut self, seen: RolloutEvaluation<'_>) -> Vec<(NodeId, VisitWord)> {
        if core::mem::replace(&mut self.told_in, seen.evidence.round()) == seen.evidence.round() {
            return Vec::new();
        }
        let served = self
            .files
            .iter()
            .filter(|(_, is_served)| **is_served)
            .map(|(path, _)| path.clone())
            .collect_set();
        let holders = seen
            .fleet
            .permits_in(seen.name)
            .filter(|_| !served.is_empty())
            .map(|permit| (permit.node, VisitWord::ServedBySite(served.clone())));
        holders
            .chain(
                self.open
                    .iter()
                    .map(|(watcher, order)| (*watcher, VisitWord::RealSite(order.clone()))),
            )
            .collect()
    }
}

/// Returns an order with the instances to which the balancer of `watcher` sends.
fn order_for(seen: RolloutEvaluation<'_>, watcher: NodeId) -> SiteOrder {
    let mut order = SiteOrder::default();
    for (id, server, service) in
        seen.evidence.balanced(seen.now, seen.fleet, (seen.name, seen.group), watcher)
    {
        let Some((service, ports)) = service.filter(|_| server.sends) else { continue };
        let updated = as_updated(service, seen.rollout);
        let is_new = answering_release(updated.as_ref().unwrap_or(service), ports, id.slot, server)
            == Some(seen.rollout.counted_as());
        order
            .sides
            .entry(if is_new { Side::New } else { Side::Old })
            .or_default()
            .extend(server.address);
    }
    order
}
