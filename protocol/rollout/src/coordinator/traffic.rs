//! Traffic from the load balancers in front of a group, as read by the nodes that watch them.
//!
//! If a group has watchers, silence is no consent: a node is available, and its permit can close, only if every
//! balancer is freshly seen to send to it. Other groups are judged without this, and `unread` has the exception for rollbacks.

use std::collections::{BTreeMap, BTreeSet};

use crate::agent::balancer::{
    AgentLink, BalancerStatus, Server, ServerCounters, Traffic, TrafficUpdate,
};
use crate::agent::report::Condition;
use crate::coordinator::evidence::Evidence;
use crate::fleet::Fleet;
use crate::fleet::group::Ports;
use crate::slot::{ServerName, Slot};
use baton_base::id::{GroupName, NodeId, NodeName, Round};
use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;

impl Evidence {
    /// Returns the traffic to `node` by fresh readings; `None` if nobody watches the balancers or `node` is not a
    /// member.
    pub fn traffic(
        &self,
        now: Instant,
        fleet: &Fleet,
        name: &GroupName,
        node: NodeId,
    ) -> Option<TrafficUpdate> {
        self.traffic_without(now, fleet, (name, node), &BTreeSet::new())
    }

    /// Like [`Self::traffic`], as if the group did not have the balancers of `left_out`.
    pub(super) fn traffic_without(
        &self,
        now: Instant,
        fleet: &Fleet,
        (name, node): (&GroupName, NodeId),
        left_out: &BTreeSet<NodeId>,
    ) -> Option<TrafficUpdate> {
        let watchers =
            fleet.groups().get(name)?.watchers_of(node).filter(|it| !left_out.contains(it));
        watchers.clone().next()?;
        let readings = watchers.map(|it| self.fresh(now, fleet, it)?.balancers.get(name));
        let count = |slot| {
            let (server, mut counters) =
                (server_name(fleet, name, node, slot)?, ServerCounters::default());
            readings
                .clone()
                .for_each(|reading| counters.add(reading.map(|it| &it.status), &server));
            Some(counters)
        };
        let first = count(Slot::First)?;
        let second =
            if ports(fleet, name, node).has_second() { count(Slot::Second)? } else { first };
        let round =
            readings.map(|reading| reading.map_or(Round::default(), |it| it.round)).min()?;
        let agent = first.agent().max(second.agent());
        Some(TrafficUpdate { traffic: [first.traffic(), second.traffic()], round, agent })
    }

    /// Returns the slot in which `node` serves, by its last report.
    pub fn active_slot(&self, name: &GroupName, node: NodeId) -> Slot {
        self.last_report(node)
            .and_then(|it| it.services.get(name))
            .map(|it| it.slot)
            .unwrap_or_default()
    }

    /// Whether every balancer that counts sends to the active instance of `node`.
    pub fn is_sent_to(&self, now: Instant, fleet: &Fleet, name: &GroupName, node: NodeId) -> bool {
        let update = self.heeded_traffic(now, fleet, name, node);
        update.is_none_or(|update| update.to(self.active_slot(name, node)) == Traffic::Everywhere)
            || mutant::active(Mutant::UnseenByBalancer)
    }

    /// Whether the service is proven to serve nobody, so that a repair takes nothing away. It is dead, or it is not
    /// ready and every balancer is seen to send it nothing.
    pub fn serves_nobody(
        &self,
        now: Instant,
        fleet: &Fleet,
        name: &GroupName,
        node: NodeId,
    ) -> bool {
        let cut_off =
            self.heeded_traffic(now, fleet, name, node).is_some_and(TrafficUpdate::is_cut_off);
        match self.service(now, fleet, name, node).map(|service| &service.condition) {
            Some(Condition::Dead { .. }) => true,
            Some(Condition::Unready { .. }) => cut_off,
            _ => false,
        }
    }

    /// Whether every balancer is seen to send nothing to `node`. The own nginx of a silent server counts as gone with it.
    pub fn is_cut_off(&self, now: Instant, fleet: &Fleet, name: &GroupName, node: NodeId) -> bool {
        let has_own = fleet.groups().get(name).is_some_and(|it| it.behind().is_some());
        self.traffic(now, fleet, name, node).is_some_and(TrafficUpdate::is_cut_off)
            || has_own && self.fresh(now, fleet, node).is_none()
    }

    /// Whether a person has set `node` to maintenance in a balancer. No release changes that.
    pub fn is_held_out(&self, now: Instant, fleet: &Fleet, name: &GroupName, node: NodeId) -> bool {
        let Some(called) = server_name(fleet, name, node, self.active_slot(name, node)) else {
            return false;
        };
        self.readings_on(now, fleet, name, node).any(|(_, servers)| {
            servers.get(&called).is_some_and(|it| it.state.starts_with("MAINT"))
        })
    }

    /// Names a balancer that sends nothing to `node`, and the state that it reports.
    pub fn refusal(
        &self,
        now: Instant,
        fleet: &Fleet,
        name: &GroupName,
        node: NodeId,
    ) -> Option<String> {
        let called = &server_name(fleet, name, node, self.active_slot(name, node))?;
        self.readings_on(now, fleet, name, node).find_map(|(lb, servers)| {
            match servers.get(called) {
                Some(server) if server.sends => None,
                Some(server) => Some(format!("{lb}'s balancer has {called} in {}", server.state)),
                None => Some(format!("{lb}'s balancer has no server {called}")),
            }
        })
    }

    /// Names a balancer that could not follow an update of `node`, and the remedy.
    pub fn balancer_obstacle(
        &self,
        now: Instant,
        fleet: &Fleet,
        name: &GroupName,
        node: NodeId,
    ) -> Option<String> {
        if let Some(why) = self
            .own_nginx_unread(now, fleet, name, node)
            .filter(|_| !self.passed_over(now, fleet, name).contains(&node))
        {
            return Some(why);
        }
        if let Some(why) = self.former_port(now, fleet, name, node) {
            return Some(why);
        }
        let ports = ports(fleet, name, node);
        let apply = |lb| {
            format!(
                "on {lb}: baton lb haproxy -g {name} --apply /etc/haproxy/haproxy.cfg, or baton lb nginx -g {name} --apply"
            )
        };
        let definition = fleet.groups().get(name).and_then(|it| it.settings.definition.as_ref());
        let is_defined = definition
            .is_some_and(|it| !it.balancers.is_empty() && it.layout.second_port.is_some());
        ports.balanced().find_map(|slot| {
            let called = server_name(fleet, name, node, slot)?;
            self.readings_on(now, fleet, name, node).find_map(|(lb, servers)| match servers.get(&called) {
                None if is_defined && slot == Slot::Second => Some(format!(
                    "{lb}'s balancer does not have {called} yet. Its node adds a new second port within seconds; if not, on {lb}: baton doctor"
                )),
                None => Some(format!("{lb}'s balancer has no server {called}; to add it, {}", apply(lb))),
                Some(_) if !ports.has_second() => None,
                // A shift to the other slot would end the maintenance that a person has ordered.
                Some(server) if server.state.starts_with("MAINT") => {
                    Some(format!("{lb}'s balancer has {called} in {}: set it ready there", server.state))
                }
                // The balancer would send to a new instance as soon as it listens.
                Some(server) if server.agent != AgentLink::Works => Some(format!(
                    "{lb}'s balancer does not reach the agent-check of {called}{}; to find the cause, on {lb}: baton doctor",
                    server.at()
                )),
                Some(_) => None,
            })
        })
    }

    /// Names a balancer that has a slot of `node` at a port which the slot has given up.
    pub fn former_port(
        &self,
        now: Instant,
        fleet: &Fleet,
        name: &GroupName,
        node: NodeId,
    ) -> Option<String> {
        let former = Some(&fleet.groups().get(name)?.settings.edits.former_ports)
            .filter(|all| !all.is_empty())?;
        let ports = ports(fleet, name, node);
        ports.balanced().find_map(|slot| {
            let called = server_name(fleet, name, node, slot)?;
            self.readings_on(now, fleet, name, node).find_map(|(lb, servers)| {
                let port = servers.get(&called)?.address?.port();
                (former.contains(&port) && ports.of(slot) != Some(port)).then(|| {
                    format!("{lb}'s balancer still has {called} at port {port}. Its node follows within seconds; if not: baton doctor")
                })
            })
        })
    }

    /// Names a balancer whose own health check fails on the spare instance of `node`.
    pub fn unreachable_spare(
        &self,
        now: Instant,
        fleet: &Fleet,
        name: &GroupName,
        node: NodeId,
    ) -> Option<String> {
        let slot = self.active_slot(name, node).other();
        let called = server_name(fleet, name, node, slot)?;
        let (lb, server) = self
            .readings_on(now, fleet, name, node)
            .find_map(|(lb, it)| Some((lb, it.get(&called).filter(|it| it.fails_check)?)))?;
        let port = ports(fleet, name, node).of(slot).unwrap_or_default();
        Some(format!(
            "the health check of {lb}'s balancer fails on {called}{}: open its port {port} to {lb}",
            server.at()
        ))
    }

    /// Like [`Self::readings`], for the balancers that have to send to `node`.
    pub(super) fn readings_on<'a>(
        &'a self,
        now: Instant,
        fleet: &'a Fleet,
        name: &'a GroupName,
        node: NodeId,
    ) -> impl Iterator<Item = (&'a NodeName, &'a BTreeMap<ServerName, Server>)> {
        let watchers =
            fleet.groups().get(name).into_iter().flat_map(move |it| it.watchers_of(node));
        watchers.filter_map(move |watcher| self.reading(now, fleet, name, watcher))
    }

    /// Returns the servers in each freshly read balancer of a group, with the name of the node that reads it.
    pub(super) fn readings<'a>(
        &'a self,
        now: Instant,
        fleet: &'a Fleet,
        name: &'a GroupName,
    ) -> impl Iterator<Item = (&'a NodeName, &'a BTreeMap<ServerName, Server>)> {
        let watchers = fleet.groups().get(name).into_iter().flat_map(|group| &group.watchers);
        watchers.filter_map(move |watcher| self.reading(now, fleet, name, *watcher))
    }

    pub(super) fn reading<'a>(
        &'a self,
        now: Instant,
        fleet: &'a Fleet,
        name: &GroupName,
        watcher: NodeId,
    ) -> Option<(&'a NodeName, &'a BTreeMap<ServerName, Server>)> {
        let reading = self.fresh(now, fleet, watcher)?.balancers.get(name)?;
        let BalancerStatus::Seen(servers) = &reading.status else { return None };
        Some((&fleet.members().get(&watcher)?.name, servers))
    }
}

pub(super) fn ports(fleet: &Fleet, name: &GroupName, node: NodeId) -> Ports {
    let member = fleet.groups().get(name).and_then(|group| group.members.get(&node));
    member.map(|member| member.ports).unwrap_or_default()
}

/// Returns the name under which the balancers of a group reach a slot of `node`.
pub(super) fn server_name(
    fleet: &Fleet,
    name: &GroupName,
    node: NodeId,
    slot: Slot,
) -> Option<ServerName> {
    let slot = if ports(fleet, name, node).has_second() { slot } else { Slot::First };
    Some(slot.of(&fleet.members().get(&node)?.name))
}

#[cfg(test)]
mod tests {
    use core::time::Duration;

    use super::*;
    use crate::agent::balancer::BalancerReading;
    use crate::agent::report::{Report, ServiceReport};
    use crate::fleet::command::Command;
    use crate::fleet::tests::{Mesh, node};
    use baton_base::id::{Incarnation, Term};

    /// Three nodes of a group; the third reads the balancer.
    struct Table {
        mesh: Mesh,
        evidence: Evidence,
        now: Instant,
    }

    impl Table {
        fn new() -> Self {
            let mut mesh = Mesh::new(3, "1");
            let (group, incarnation) = (mesh.group.clone(), Incarnation(1));
            mesh.ok(3, Command::WatchBalancer { group, on: true, incarnation });
            Self { mesh, evidence: Evidence::new(Term(1)), now: Instant::ZERO }
        }

        fn receive(&mut self, number: u8, condition: Condition, status: Option<BalancerStatus>) {
            let round = self.evidence.ask(self.now);
            let name = self.mesh.group.clone();
            let reading = status.map(|status| (name.clone(), BalancerReading { round, status }));
            let report = Report {
                round,
                incarnation: Incarnation(1),
                services: [(name, ServiceReport::new(None, condition))].into(),
                balancers: reading.into_iter().collect(),
                ..Report::default()
            };
            self.evidence.take(self.now, node(number), report);
        }

        fn all_are_available(&mut self, status: BalancerStatus) {
            self.receive(1, Condition::Available, None);
            self.receive(2, Condition::Available, None);
            self.receive(3, Condition::Available, Some(status));
        }

        fn out(&self) -> BTreeSet<NodeId> {
            let (name, fleet) = (&self.mesh.group, &self.mesh.fleet);
            self.evidence.unavailable(self.now, fleet, name, &fleet.groups()[name])
        }

        fn serves_nobody(&self, number: u8) -> bool {
            let name = &self.mesh.group;
            self.evidence.serves_nobody(self.now, &self.mesh.fleet, name, node(number))
        }

        fn refusal(&self, number: u8) -> Option<String> {
            let name = &self.mesh.group;
            self.evidence.refusal(self.now, &self.mesh.fleet, name, node(number))
        }

        fn blindness(&self) -> Option<String> {
            let (name, fleet) = (&self.mesh.group, &self.mesh.fleet);
            self.evidence.blindness(self.now, fleet, name, &fleet.groups()[name])
        }
    }

    fn seen(states: &[(&str, &str)]) -> BalancerStatus {
        let server =
            |state: &str| Server { sends: state == "UP", state: state.to_owned(), ..Server::up() };
        let named = states.iter().map(|(name, state)| (name.parse().unwrap(), server(state)));
        BalancerStatus::Seen(named.collect())
    }

    #[test]
    fn who_is_sent_nothing_is_unavailable_whatever_its_own_probe_says() {
        let mut table = Table::new();
        table.all_are_available(seen(&[("n1", "UP"), ("n2", "UP"), ("n3", "UP")]));
        assert_eq!((table.out(), table.blindness()), (BTreeSet::new(), None));
        table.all_are_available(seen(&[("n1", "UP"), ("n2", "MAINT")]));
        assert_eq!(table.out(), [node(2), node(3)].into());
        assert_eq!(table.refusal(1), None);
        assert_eq!(table.refusal(2).unwrap(), "n3's balancer has n2 in MAINT");
        assert_eq!(table.refusal(3).unwrap(), "n3's balancer has no server n3");
    }

    #[test]
    fn a_watcher_that_sees_nothing_or_is_silent_leaves_nobody_available_and_is_named() {
        let mut table = Table::new();
        table.all_are_available(BalancerStatus::Unreadable { reason: "refused".to_owned() });
        assert_eq!(table.out().len(), 3);
        let blind = "n3 cannot read its balancer for web: refused";
        assert_eq!(table.blindness().as_deref(), Some(blind));
        table.all_are_available(seen(&[("n1", "UP"), ("n2", "UP"), ("n3", "UP")]));
        table.now = table.now.after(Duration::from_secs(4));
        table.receive(1, Condition::Available, None);
        assert_eq!(table.out().len(), 3);
        assert!(
            table
                .blindness()
                .unwrap()
                .starts_with("n3, which watches the balancer of web, is silent")
        );
    }

    #[test]
    fn what_is_not_ready_and_sent_nothing_serves_nobody() {
        let unready = || Condition::Unready { reason: "503".to_owned() };
        let dead = || Condition::Dead { reason: "gone".to_owned() };
        for (condition, state, expected) in [
            (unready(), "DOWN", true),
            (unready(), "UP", false),
            (Condition::Settling, "MAINT", false),
            (Condition::Unseen, "DOWN", false),
            (Condition::Available, "MAINT", false),
            (dead(), "UP", true),
        ] {
            let mut table = Table::new();
            table.all_are_available(seen(&[("n1", state)]));
            table.receive(1, condition.clone(), None);
            assert_eq!(table.serves_nobody(1), expected, "{condition:?} {state}");
        }
    }
}
