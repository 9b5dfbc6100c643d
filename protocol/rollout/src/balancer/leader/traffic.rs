//! Which servers get traffic from a group's load balancers. A watcher is a node that reads a
//! balancer and reports its server list.
//!
//! If a group has watchers, a missing report proves nothing: a node is available, and its permit
//! (the permission to be out of service) can close, only if fresh reports show that every balancer
//! sends to it. Groups without watchers are judged without this check. `unreadable_balancers` has
//! the exception for rollbacks.

use std::collections::{BTreeMap, BTreeSet};

use crate::health::leader::reports::HealthReports;
use crate::health::report::ServiceCondition;
use crate::state::ClusterState;
use baton_base::id::{GroupName, NodeId, NodeName, Round};
use baton_base::mutant;
use baton_base::mutant::Mutant;
use baton_base::slot::{ServerName, Slot};
use baton_base::time::Instant;
use baton_problem::fix::{Explanation, Fix, explain};
use baton_traffic::balancer::ports::Ports;
use baton_traffic::balancer::reading::{
    AgentCheckState, BackendServer, BalancerStatus, InstanceTraffic, ServerCounters, TrafficUpdate,
};

impl HealthReports {
    /// Returns the traffic to `node` according to fresh reports; `None` if no node watches the
    /// balancers or `node` is not a member.
    pub fn traffic(
        &self,
        now: Instant,
        cluster: &ClusterState,
        name: &GroupName,
        node: NodeId,
    ) -> Option<TrafficUpdate> {
        self.traffic_without(now, cluster, (name, node), &BTreeSet::new())
    }

    /// Like [`Self::traffic`], but ignores the balancers of the watchers in `excluded`.
    pub(crate) fn traffic_without(
        &self,
        now: Instant,
        cluster: &ClusterState,
        (name, node): (&GroupName, NodeId),
        excluded: &BTreeSet<NodeId>,
    ) -> Option<TrafficUpdate> {
        let watchers =
            cluster.groups().get(name)?.watchers_of(node).filter(|it| !excluded.contains(it));
        watchers.clone().next()?;
        let readings =
            watchers.map(|watcher| self.fresh_report(now, cluster, watcher)?.balancers.get(name));
        let counters_for = |slot| {
            let (server, mut counters) =
                (server_name(cluster, name, node, slot)?, ServerCounters::default());
            readings
                .clone()
                .for_each(|reading| counters.add(reading.map(|it| &it.status), &server));
            Some(counters)
        };
        let first_slot = counters_for(Slot::First)?;
        let second_slot = if ports(cluster, name, node).has_second_port() {
            counters_for(Slot::Second)?
        } else {
            first_slot
        };
        let round =
            readings.map(|reading| reading.map_or(Round::default(), |it| it.round)).min()?;
        let agent_check = first_slot.agent_check().max(second_slot.agent_check());
        Some(TrafficUpdate {
            traffic: [first_slot.traffic(), second_slot.traffic()],
            round,
            agent_check,
        })
    }

    /// Returns the slot in which `node` serves, by its last report.
    pub fn active_slot(&self, name: &GroupName, node: NodeId) -> Slot {
        self.last_report(node)
            .and_then(|it| it.services.get(name))
            .map(|it| it.slot)
            .unwrap_or_default()
    }

    /// Whether every balancer that counts sends to the active instance of `node`.
    pub fn receives_traffic(
        &self,
        now: Instant,
        cluster: &ClusterState,
        name: &GroupName,
        node: NodeId,
    ) -> bool {
        let update = self.effective_traffic(now, cluster, name, node);
        update.is_none_or(|update| {
            update.for_slot(self.active_slot(name, node)) == InstanceTraffic::Everywhere
        }) || mutant::active(Mutant::UnseenByBalancer)
    }

    /// Whether the service is proven to serve nobody, so that a repair takes nothing away. It is
    /// dead, or it is not ready and every balancer is seen to send it nothing.
    pub fn serves_nobody(
        &self,
        now: Instant,
        cluster: &ClusterState,
        name: &GroupName,
        node: NodeId,
    ) -> bool {
        let is_cut_off =
            self.effective_traffic(now, cluster, name, node).is_some_and(TrafficUpdate::is_cut_off);
        match self.service(now, cluster, name, node).map(|service| &service.condition) {
            Some(ServiceCondition::Dead { .. }) => true,
            Some(ServiceCondition::Unready { .. }) => is_cut_off,
            _ => false,
        }
    }

    /// Whether every balancer is seen to send nothing to `node`. The local nginx of an unreachable
    /// server counts as down with it.
    pub fn is_cut_off(
        &self,
        now: Instant,
        cluster: &ClusterState,
        name: &GroupName,
        node: NodeId,
    ) -> bool {
        let has_local_nginx =
            cluster.groups().get(name).is_some_and(|it| it.external_balancer().is_some());
        self.traffic(now, cluster, name, node).is_some_and(TrafficUpdate::is_cut_off)
            || has_local_nginx && self.fresh_report(now, cluster, node).is_none()
    }

    /// Whether an admin has set `node` to maintenance in a balancer. No release changes that.
    pub fn is_disabled_in_balancer(
        &self,
        now: Instant,
        cluster: &ClusterState,
        name: &GroupName,
        node: NodeId,
    ) -> bool {
        let Some(entry_name) = server_name(cluster, name, node, self.active_slot(name, node))
        else {
            return false;
        };
        self.server_lists_for(now, cluster, name, node).any(|(_, servers)| {
            servers.get(&entry_name).is_some_and(|it| it.state.starts_with("MAINT"))
        })
    }

    /// Names a balancer that sends nothing to `node`, and the state that it reports.
    pub fn describe_exclusion(
        &self,
        now: Instant,
        cluster: &ClusterState,
        name: &GroupName,
        node: NodeId,
    ) -> Option<String> {
        let entry_name = &server_name(cluster, name, node, self.active_slot(name, node))?;
        self.server_lists_for(now, cluster, name, node).find_map(|(watcher_name, servers)| {
            match servers.get(entry_name) {
                Some(server) if server.gets_requests => None,
                Some(server) => {
                    Some(format!("{watcher_name}'s balancer has {entry_name} in {}", server.state))
                }
                None => Some(format!("{watcher_name}'s balancer has no server {entry_name}")),
            }
        })
    }

    /// Describes a balancer that could not follow an update of `node`, with the fix.
    pub fn balancer_blocker(
        &self,
        now: Instant,
        cluster: &ClusterState,
        name: &GroupName,
        node: NodeId,
    ) -> Option<Explanation> {
        if let Some(reason) = self
            .local_nginx_problem(now, cluster, name, node)
            .filter(|_| !self.ignored_watchers(now, cluster, name).contains(&node))
        {
            return Some(reason);
        }
        if let Some(reason) = self.stale_port_blocker(now, cluster, name, node) {
            return Some(reason);
        }
        let ports = ports(cluster, name, node);
        let definition = cluster.groups().get(name).and_then(|it| it.settings.definition.as_ref());
        let defines_second_port = definition.is_some_and(|defined| {
            !defined.balancers.is_empty() && defined.layout.second_port.is_some()
        });
        ports.balanced_slots().find_map(|slot| {
            let entry_name = server_name(cluster, name, node, slot)?;
            self.server_lists_for(now, cluster, name, node).find_map(|(watcher, servers)| {
                let balancer = |state: String| explain(format!("{watcher}'s balancer {state}"));
                let on_watcher = format!(", on {watcher}: ");
                Some(match servers.get(&entry_name) {
                    None if defines_second_port && slot == Slot::Second => {
                        balancer(format!("does not have {entry_name} yet"))
                            .append(". Its daemon adds a new second port within seconds; if not")
                            .suggest(&on_watcher, Fix::doctor().on(watcher))
                    }
                    None => balancer(format!("has no server {entry_name}; to add it"))
                        .suggest(&on_watcher, Fix::apply_haproxy(name).on(watcher))
                        .suggest(", or ", Fix::apply_nginx(name).on(watcher)),
                    Some(_) if !ports.has_second_port() => return None,
                    // A shift to the other slot would end the maintenance that an admin has set.
                    Some(server) if server.state.starts_with("MAINT") => balancer(format!(
                        "has {entry_name} in {}: set it ready there",
                        server.state
                    )),
                    // The balancer would send to a new instance as soon as it listens.
                    Some(server) if server.agent_check != AgentCheckState::Works => {
                        balancer(format!("does not reach the agent-check of {entry_name}"))
                            .append(server.address_suffix())
                            .append("; to find the cause")
                            .suggest(&on_watcher, Fix::doctor().on(watcher))
                    }
                    Some(_) => return None,
                })
            })
        })
    }

    /// Describes a balancer that still lists a slot of `node` at a port that the slot has given up.
    pub fn stale_port_blocker(
        &self,
        now: Instant,
        cluster: &ClusterState,
        name: &GroupName,
        node: NodeId,
    ) -> Option<Explanation> {
        let former_ports = Some(&cluster.groups().get(name)?.settings.edits.former_ports)
            .filter(|port_set| !port_set.is_empty())?;
        let ports = ports(cluster, name, node);
        ports.balanced_slots().find_map(|slot| {
            let entry_name = server_name(cluster, name, node, slot)?;
            self.server_lists_for(now, cluster, name, node).find_map(|(watcher_name, servers)| {
                let port = servers.get(&entry_name)?.address?.port();
                (former_ports.contains(&port) && ports.for_slot(slot) != Some(port)).then(|| {
                    explain(format!(
                        "{watcher_name}'s balancer still has {entry_name} at port {port}"
                    ))
                    .suggest(". Its daemon follows within seconds; if not: ", Fix::doctor())
                })
            })
        })
    }

    /// Names a balancer whose own health check fails on the spare instance of `node`.
    pub fn unreachable_spare(
        &self,
        now: Instant,
        cluster: &ClusterState,
        name: &GroupName,
        node: NodeId,
    ) -> Option<String> {
        let slot = self.active_slot(name, node).other();
        let entry_name = server_name(cluster, name, node, slot)?;
        let (watcher_name, server) = self.server_lists_for(now, cluster, name, node).find_map(
            |(watcher_name, servers)| {
                Some((watcher_name, servers.get(&entry_name).filter(|entry| entry.fails_check)?))
            },
        )?;
        let port = ports(cluster, name, node).for_slot(slot).unwrap_or_default();
        Some(format!(
            "the health check of {watcher_name}'s balancer fails on {entry_name}{}: open its port {port} to {watcher_name}",
            server.address_suffix()
        ))
    }

    /// Like [`Self::server_lists`], for the balancers that have to send to `node`.
    pub(crate) fn server_lists_for<'a>(
        &'a self,
        now: Instant,
        cluster: &'a ClusterState,
        name: &'a GroupName,
        node: NodeId,
    ) -> impl Iterator<Item = (&'a NodeName, &'a BTreeMap<ServerName, BackendServer>)> {
        let watchers =
            cluster.groups().get(name).into_iter().flat_map(move |it| it.watchers_of(node));
        watchers.filter_map(move |watcher| self.server_list(now, cluster, name, watcher))
    }

    /// Returns the server list of each freshly read balancer of a group, with the name of its
    /// watcher.
    pub(crate) fn server_lists<'a>(
        &'a self,
        now: Instant,
        cluster: &'a ClusterState,
        name: &'a GroupName,
    ) -> impl Iterator<Item = (&'a NodeName, &'a BTreeMap<ServerName, BackendServer>)> {
        let watchers = cluster.groups().get(name).into_iter().flat_map(|group| &group.watchers);
        watchers.filter_map(move |watcher| self.server_list(now, cluster, name, *watcher))
    }

    pub(crate) fn server_list<'a>(
        &'a self,
        now: Instant,
        cluster: &'a ClusterState,
        name: &GroupName,
        watcher: NodeId,
    ) -> Option<(&'a NodeName, &'a BTreeMap<ServerName, BackendServer>)> {
        let reading = self.fresh_report(now, cluster, watcher)?.balancers.get(name)?;
        let BalancerStatus::Seen(servers) = &reading.status else { return None };
        Some((&cluster.members().get(&watcher)?.name, servers))
    }
}

pub(crate) fn ports(cluster: &ClusterState, name: &GroupName, node: NodeId) -> Ports {
    let member = cluster.groups().get(name).and_then(|group| group.members.get(&node));
    member.map(|member| member.ports).unwrap_or_default()
}

/// Returns the name under which the balancers of a group reach a slot of `node`.
pub(crate) fn server_name(
    cluster: &ClusterState,
    name: &GroupName,
    node: NodeId,
    slot: Slot,
) -> Option<ServerName> {
    let slot = if ports(cluster, name, node).has_second_port() { slot } else { Slot::First };
    Some(slot.with_name(&cluster.members().get(&node)?.name))
}

#[cfg(test)]
mod tests {
    use core::time::Duration;

    use super::*;
    use crate::health::report::{HealthReport, ServiceReport};
    use crate::log::command::ClusterCommand;
    use crate::tests::{TestCluster, node};
    use baton_base::id::{Incarnation, Term};
    use baton_traffic::balancer::reading::BalancerReading;

    /// Three nodes of a group; the third reads the balancer.
    struct Fixture {
        mesh: TestCluster,
        evidence: HealthReports,
        now: Instant,
    }

    impl Fixture {
        fn new() -> Self {
            let mut mesh = TestCluster::new(3, "1");
            let (group, incarnation) = (mesh.group.clone(), Incarnation(1));
            mesh.submit_ok(3, ClusterCommand::WatchBalancer { group, on: true, incarnation });
            Self { mesh, evidence: HealthReports::new(Term(1)), now: Instant::ZERO }
        }

        fn receive(
            &mut self,
            number: u8,
            condition: ServiceCondition,
            status: Option<BalancerStatus>,
        ) {
            let round = self.evidence.start_round(self.now);
            let name = self.mesh.group.clone();
            let reading = status.map(|status| (name.clone(), BalancerReading { round, status }));
            let report = HealthReport {
                round,
                incarnation: Incarnation(1),
                services: [(name, ServiceReport::new(None, condition))].into(),
                balancers: reading.into_iter().collect(),
                ..HealthReport::default()
            };
            self.evidence.record(self.now, node(number), report);
        }

        fn report_all_available(&mut self, status: BalancerStatus) {
            self.receive(1, ServiceCondition::Available, None);
            self.receive(2, ServiceCondition::Available, None);
            self.receive(3, ServiceCondition::Available, Some(status));
        }

        fn unavailable(&self) -> BTreeSet<NodeId> {
            let (name, cluster) = (&self.mesh.group, &self.mesh.cluster);
            self.evidence.unavailable(self.now, cluster, name, &cluster.groups()[name])
        }

        fn serves_nobody(&self, number: u8) -> bool {
            let name = &self.mesh.group;
            self.evidence.serves_nobody(self.now, &self.mesh.cluster, name, node(number))
        }

        fn describe_exclusion(&self, number: u8) -> Option<String> {
            let name = &self.mesh.group;
            self.evidence.describe_exclusion(self.now, &self.mesh.cluster, name, node(number))
        }

        fn read_problem(&self) -> Option<String> {
            let (name, cluster) = (&self.mesh.group, &self.mesh.cluster);
            self.evidence
                .read_problem(self.now, cluster, name, &cluster.groups()[name])
                .map(|it| it.text)
        }
    }

    fn balancer_with(states: &[(&str, &str)]) -> BalancerStatus {
        let server = |state: &str| BackendServer {
            gets_requests: state == "UP",
            state: state.to_owned(),
            ..BackendServer::up()
        };
        let named = states.iter().map(|(name, state)| (name.parse().unwrap(), server(state)));
        BalancerStatus::Seen(named.collect())
    }

    #[test]
    fn server_without_traffic_is_unavailable_despite_its_probe() {
        let mut fixture = Fixture::new();
        fixture.report_all_available(balancer_with(&[("n1", "UP"), ("n2", "UP"), ("n3", "UP")]));
        assert_eq!((fixture.unavailable(), fixture.read_problem()), (BTreeSet::new(), None));
        fixture.report_all_available(balancer_with(&[("n1", "UP"), ("n2", "MAINT")]));
        assert_eq!(fixture.unavailable(), [node(2), node(3)].into());
        assert_eq!(fixture.describe_exclusion(1), None);
        assert_eq!(fixture.describe_exclusion(2).unwrap(), "n3's balancer has n2 in MAINT");
        assert_eq!(fixture.describe_exclusion(3).unwrap(), "n3's balancer has no server n3");
    }

    #[test]
    fn unreadable_balancer_makes_all_servers_unavailable_and_is_named() {
        let mut fixture = Fixture::new();
        fixture.report_all_available(BalancerStatus::Unreadable { reason: "refused".to_owned() });
        assert_eq!(fixture.unavailable().len(), 3);
        let blind = "n3 cannot read its balancer for web: refused";
        assert_eq!(fixture.read_problem().as_deref(), Some(blind));
        fixture.report_all_available(balancer_with(&[("n1", "UP"), ("n2", "UP"), ("n3", "UP")]));
        fixture.now = fixture.now.after(Duration::from_secs(4));
        fixture.receive(1, ServiceCondition::Available, None);
        assert_eq!(fixture.unavailable().len(), 3);
        assert!(
            fixture
                .read_problem()
                .unwrap()
                .starts_with("n3, which watches the balancer of web, is silent")
        );
    }

    #[test]
    fn unready_server_without_traffic_serves_nobody() {
        let unready = || ServiceCondition::Unready { reason: "503".to_owned() };
        let dead = || ServiceCondition::Dead { reason: "gone".to_owned() };
        for (condition, state, expected) in [
            (unready(), "DOWN", true),
            (unready(), "UP", false),
            (ServiceCondition::Settling, "MAINT", false),
            (ServiceCondition::Unseen, "DOWN", false),
            (ServiceCondition::Available, "MAINT", false),
            (dead(), "UP", true),
        ] {
            let mut fixture = Fixture::new();
            fixture.report_all_available(balancer_with(&[("n1", state)]));
            fixture.receive(1, condition.clone(), None);
            assert_eq!(fixture.serves_nobody(1), expected, "{condition:?} {state}");
        }
    }
}
