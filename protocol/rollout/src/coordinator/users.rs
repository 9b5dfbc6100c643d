//! Evidence about what the users get: requests that the balancers count, and probes that fail.

use serde::{Deserialize, Serialize};

use super::errors::history::{CounterId, RequestHistory, second};
use super::evidence::Evidence;
use super::outage::{Outage, passes};
use super::traffic::server_name;
use crate::agent::balancer::{BalancerStatus, Server, Traffic};
use crate::agent::remark::{Effect, Remark};
use crate::agent::report::{Condition, ServiceReport};
use crate::fleet::Fleet;
use crate::fleet::group::{Group, Ports, Standing};
use crate::fleet::rollout::Rollout;
use crate::fleet::rollout::RolloutPhase;
use baton_base::id::{GroupName, NodeId};
use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;

/// Reason why baton must not say that all is well with a group (rule All is well of `docs/safety.md`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum Trouble {
    /// Requests or probes fail, or the service crashes.
    Alarm,
    /// A server without a permit is not known to serve.
    Unavailable,
    /// The rollout is paused.
    Paused,
    /// Servers go to a release that the group has had before.
    GoingBack,
}

impl Evidence {
    /// Returns why the users of a group may not be served; `None` if the leader sees no such reason.
    pub fn trouble(
        &self,
        now: Instant,
        fleet: &Fleet,
        (name, group): (&GroupName, &Group),
    ) -> Option<Trouble> {
        let troubles = [
            (!group.health.alarms.is_empty(), Trouble::Alarm),
            (
                !self.unavailable(now, fleet, name, group).is_subset(&fleet.disrupted(name, group)),
                Trouble::Unavailable,
            ),
            (
                group.active().is_some_and(|it| matches!(it.phase, RolloutPhase::Paused { .. })),
                Trouble::Paused,
            ),
            (group.is_going_back(), Trouble::GoingBack),
        ];
        troubles.into_iter().find_map(|(is_so, trouble)| is_so.then_some(trouble))
    }

    /// Returns the recent requests of a group, if a balancer counts them.
    pub fn requests(&self, name: &GroupName) -> Option<&RequestHistory> {
        self.requests.get(name).filter(|it| it.is_counted())
    }

    /// Returns the failed probes of a group.
    pub fn outage(&self, name: &GroupName) -> Option<&Outage> {
        self.outages.get(name)
    }

    /// Whether a repair of the service takes nothing away that works: it serves nobody, or is kept in despite its probe.
    /// The last server still has all users, so it goes only for a rollback, with consent, or if its group has no other.
    pub fn is_repairable(
        &self,
        now: Instant,
        fleet: &Fleet,
        name: &GroupName,
        node: NodeId,
    ) -> bool {
        let may_lose_last = fleet.groups().get(name).is_some_and(|group| {
            fleet.is_on_way_back(group)
                || group.has_consent(fleet.level())
                || group.counted().count() == 1
        });
        self.serves_nobody(now, fleet, name, node)
            || self
                .outage(name)
                .is_some_and(|outage| outage.keeps_in(node) && (outage.is_shared || may_lose_last))
    }

    /// Whether a server passes its probe and is not held out of the balancers. For a silent server, the balancers tell.
    pub(super) fn serves_well(
        &self,
        now: Instant,
        fleet: &Fleet,
        name: &GroupName,
        node: NodeId,
    ) -> bool {
        let update = self.traffic(now, fleet, name, node);
        match self.service(now, fleet, name, node) {
            Some(service) => passes(service) && !update.is_some_and(|update| update.is_cut_off()),
            None => update.is_some_and(|update| {
                update
                    .traffic
                    .iter()
                    .any(|slot| matches!(slot, Traffic::Everywhere | Traffic::Somewhere))
            }),
        }
    }

    /// Whether a rollout is restarting the service, and nothing has failed so far.
    pub(super) fn is_restarting(
        &self,
        now: Instant,
        fleet: &Fleet,
        name: &GroupName,
        node: NodeId,
    ) -> bool {
        let step = fleet.permit_in(name, node).and_then(|permit| permit.step());
        let condition = self.service(now, fleet, name, node).map(|service| &service.condition);
        step.is_some_and(|step| step.failure.is_none())
            && matches!(condition, Some(Condition::Moving { .. }))
    }

    /// Whether a balancer of the group asks the service itself, so that baton cannot keep a failing server in it.
    pub fn has_http_check(&self, now: Instant, fleet: &Fleet, name: &GroupName) -> bool {
        self.readings(now, fleet, name)
            .any(|(_, servers)| servers.values().any(|it| it.has_http_check))
    }

    /// Returns the remarks that matter to a group, each with the node beside whose balancer the line is.
    pub fn remarks<'a>(
        &'a self,
        now: Instant,
        fleet: &'a Fleet,
        (name, group): (&'a GroupName, &'a Group),
    ) -> impl Iterator<Item = (NodeId, &'a Remark)> {
        group.watchers.iter().flat_map(move |watcher| {
            let all = self.fresh(now, fleet, *watcher).and_then(|it| it.remarks.get(name));
            all.into_iter().flatten().filter(|it| it.concerns(group)).map(|it| (*watcher, it))
        })
    }

    /// Names a line because of which requests to a group are not counted.
    pub fn uncounted(
        &self,
        now: Instant,
        fleet: &Fleet,
        group: (&GroupName, &Group),
    ) -> Option<String> {
        let hides = |it: &Remark| matches!(it.effect, Effect::Unused | Effect::Uncounted);
        let (watcher, remark) = self.remarks(now, fleet, group).find(|(_, it)| hides(it))?;
        Some(format!("on {}, {}", fleet.called(watcher), remark.problem))
    }

    /// Returns the members that get users with another release than the group's last rollout has ended on.
    pub fn stale(
        &self,
        now: Instant,
        fleet: &Fleet,
        (name, group): (&GroupName, &Group),
    ) -> Vec<NodeId> {
        let has_ended = group.is_settled();
        let is_stale = |node: &NodeId| {
            self.service(now, fleet, name, *node).is_some_and(|it| it.release != group.stable)
                && self.is_available(now, fleet, name, *node)
        };
        let installed =
            group.members.iter().filter(|(_, it)| has_ended && it.standing != Standing::New);
        installed.map(|(node, _)| *node).filter(is_stale).collect()
    }

    /// Returns the group's servers in the balancer of `watcher`, each with the fresh report of its service.
    pub fn balanced<'a>(
        &'a self,
        now: Instant,
        fleet: &'a Fleet,
        (name, group): (&'a GroupName, &'a Group),
        watcher: NodeId,
    ) -> impl Iterator<Item = (CounterId, &'a Server, Option<(&'a ServiceReport, Ports)>)> {
        let reading = self.fresh(now, fleet, watcher).and_then(|it| it.balancers.get(name));
        let slots = group
            .members
            .iter()
            .filter(move |(node, _)| group.behind().is_none() || **node == watcher)
            .flat_map(|(node, it)| it.ports.balanced().map(|slot| (*node, it.ports, slot)));
        slots.filter_map(move |(node, ports, slot)| {
            let BalancerStatus::Seen(servers) = &reading?.status else { return None };
            let server = servers.get(&server_name(fleet, name, node, slot)?)?;
            let service = self.service(now, fleet, name, node).map(|it| (it, ports));
            Some((CounterId { watcher, node, slot }, server, service))
        })
    }

    /// Counts the requests in the last report of `watcher`.
    pub(super) fn count_requests(&mut self, now: Instant, fleet: &Fleet, watcher: NodeId) {
        for (name, group) in fleet.groups().iter().filter(|(_, it)| it.watchers.contains(&watcher))
        {
            let mut history = self.requests.remove(name).unwrap_or_default();
            history.timeline.follow(second(now), group.active().map(|it| it.id));
            // Requests with replaced settings say nothing about the present ones.
            if let Some(done) = group.rollouts.last().filter(|it| it.phase == RolloutPhase::Done) {
                history.succeed(done.release, done.counted_as());
            }
            for (id, server, service) in self.balanced(now, fleet, (name, group), watcher) {
                let updated = service
                    .zip(group.unsettled())
                    .and_then(|((it, _), rollout)| as_updated(it, rollout));
                let service = service.map(|(it, ports)| (updated.as_ref().unwrap_or(it), ports));
                history.read(second(now), id, server, service, |counted| {
                    let active =
                        group.unsettled().filter(|rollout| rollout.counted_as() == counted);
                    Some(fleet.intended(active.map_or(counted, |rollout| rollout.release)))
                });
            }
            self.requests.insert(name.clone(), history);
        }
    }

    pub(super) fn tidy_requests(&mut self, now: Instant, fleet: &Fleet) {
        self.requests
            .retain(|name, _| fleet.groups().get(name).is_some_and(|it| !it.watchers.is_empty()));
        self.requests.values_mut().for_each(|history| history.tidy(second(now)));
    }

    pub(super) fn follow_outages(&mut self, now: Instant, fleet: &Fleet) {
        let mut before = core::mem::take(&mut self.outages);
        for (name, group) in fleet.groups() {
            let mut outage = before.remove(name).unwrap_or_else(|| Outage::recorded(group));
            let reports = self.fresh_of(now, fleet, group.counted());
            let services: Vec<_> =
                reports.filter_map(|(node, it)| Some((node, it?.services.get(name)?))).collect();
            outage.follow(now, group, &services, self.has_listened(now));
            outage.is_last = !outage.running.is_empty()
                && self.has_listened(now)
                && !group.members.keys().any(|node| self.serves_well(now, fleet, name, *node))
                && !mutant::active(Mutant::LastServerLeaves);
            self.outages.insert(name.clone(), outage);
        }
    }
}

/// Returns the report of a service that has the new settings of a rollout, as if these were another release.
pub fn as_updated(service: &ServiceReport, rollout: &Rollout) -> Option<ServiceReport> {
    let is_updated =
        rollout.is_of_settings() && rollout.settings.as_ref()?.to == service.settings.revision;
    is_updated.then(|| ServiceReport { release: Some(rollout.counted_as()), ..service.clone() })
}
