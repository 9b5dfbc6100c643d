//! Hands the log and the health reports to `baton_traffic`, which says whether an instance gets
//! users.

use core::net::IpAddr;

use crate::health::leader::status::GroupStatus;
use baton_base::id::{NodeId, NodeName};
use baton_base::slot::Slot;
use baton_base::time::Instant;
use baton_mesh::diagnosis::{
    ConnectionCause, ConnectionDiagnosis, ConnectionEvidence, ConnectionFailure, TargetState,
    diagnose,
};
use baton_problem::fix::{Explanation, Fix};
use baton_traffic::balancer::config_warning::{BalancerConfigWarning, ConfigImpact};
use baton_traffic::balancer::group::{GroupNodes, GroupTraffic};
use baton_traffic::balancer::ports::Ports;
use baton_traffic::balancer::reading::{AgentCheckState, BackendServer, BalancerReading};
use baton_traffic::visit::BalancerSite;

impl<'a> GroupNodes<'a> for GroupStatus<'a> {
    fn member_name(self, node: NodeId) -> Option<&'a NodeName> {
        Some(&self.cluster.members().get(&node)?.name)
    }

    fn node_name(self, node: NodeId) -> String {
        self.cluster.node_name(node)
    }

    fn ports(self, node: NodeId) -> Ports {
        self.group.members.get(&node).map(|member| member.ports).unwrap_or_default()
    }

    fn active_slot(self, node: NodeId) -> Slot {
        let service = self.reports.last_report(node).and_then(|it| it.services.get(self.name));
        service.map(|it| it.slot).unwrap_or_default()
    }

    fn is_unreachable(self, node: NodeId) -> bool {
        self.report(node).is_none()
    }

    fn shared_watchers(self) -> impl Iterator<Item = NodeId> {
        self.group.shared_watchers()
    }

    fn watchers_of(self, node: NodeId) -> impl Iterator<Item = NodeId> + Clone {
        self.group.watchers_of(node)
    }

    fn last_reading(self, watcher: NodeId) -> Option<&'a BalancerReading> {
        self.reports.last_report(watcher)?.balancers.get(self.name)
    }

    fn fresh_reading(self, watcher: NodeId) -> Option<&'a BalancerReading> {
        self.report(watcher)?.balancers.get(self.name)
    }

    fn last_read_at(self, watcher: NodeId) -> Option<Instant> {
        self.reports.last_read_at(watcher, self.name)
    }
}

impl<'a> GroupStatus<'a> {
    pub fn traffic(self) -> GroupTraffic<'a, Self> {
        let Self { now, name, group, .. } = self;
        let document = &group.document;
        GroupTraffic {
            now,
            round: self.reports.round(),
            name,
            nodes: self,
            watchers: &group.watchers,
            behind: &document.behind,
            former_ports: &group.settings.edits.former_ports,
            adds_second_port: !document.balancers.is_empty() && document.second_port.is_some(),
            is_rolling_back: !group.watchers.is_empty() && group.is_rolling_back(),
        }
    }

    /// Like [`Self::traffic_share_problem`], and names the command that gives up the canary.
    pub fn traffic_share_blocker(self) -> Option<Explanation> {
        let (name, problem) = (self.name, self.traffic_share_problem()?);
        Some(match self.group.active_rollout().and_then(|rollout| rollout.canary) {
            Some(_) => problem.suggest(". To take the canary back: ", Fix::roll_back(name)),
            None => problem.suggest(
                ". To give all servers their full weight instead: ",
                Fix::set_group(name).option("--strategy", "rolling"),
            ),
        })
    }

    /// Returns why a new release cannot get the traffic shares that its policy names.
    pub fn traffic_share_problem(self) -> Option<Explanation> {
        let Self { name, group, .. } = self;
        group.share_of_users(0)?;
        match group.impossible_share() {
            Some(_) if group.counted_members().count() == 1 => {
                Some(Explanation::from(format!("a canary needs two servers, and {name} has one")))
            }
            Some(share) => Some(Explanation::from(format!(
                "{share} % of the users need all servers of {name}: add a server, or choose \
                 a smaller share"
            ))),
            None => self.traffic().share_blocker(&Vec::from_iter(group.counted_members())),
        }
    }

    /// Returns the group's public site, as a watcher has reported it.
    pub fn site(self) -> Option<&'a BalancerSite> {
        self.group
            .watchers
            .iter()
            .find_map(|it| self.reports.last_report(*it)?.sites.get(self.name))
    }

    /// Returns the warnings about balancer configurations that concern the group, each with the
    /// watcher that has reported it.
    pub fn config_warnings(self) -> impl Iterator<Item = (NodeId, &'a BalancerConfigWarning)> {
        self.group.watchers.iter().flat_map(move |&watcher| {
            let warnings = self.report(watcher).and_then(|it| it.config_warnings.get(self.name));
            let warnings = warnings.into_iter().flatten();
            warnings.filter(|it| self.group.is_concerned_by(it)).map(move |it| (watcher, it))
        })
    }

    /// Returns a balancer whose own check fails on the newest instance of `node`, although that is
    /// ready.
    pub fn failed_check(self, node: NodeId) -> Option<(&'a NodeName, &'a BackendServer)> {
        let service = self.service(node)?;
        let target = self.group.active_rollout().and_then(|it| it.target());
        let spare =
            target.filter(|it| service.release != Some(*it)).and_then(|it| service.spare_on(it));
        let (slot, condition) =
            spare.map_or((service.slot, &service.condition), |it| (service.slot.other(), it));
        self.traffic().failed_check(node, slot).filter(|_| condition.passes_probe())
    }

    /// Describes a line in a balancer's configuration that keeps the group's requests from being
    /// counted.
    pub fn uncounted_reason(self) -> Option<String> {
        let hides_requests = |candidate: &BalancerConfigWarning| {
            matches!(candidate.impact, ConfigImpact::Unused | ConfigImpact::Uncounted)
        };
        let (watcher, warning) = self.config_warnings().find(|(_, it)| hides_requests(it))?;
        Some(format!("on {}, {}", self.cluster.node_name(watcher), warning.problem))
    }

    /// Returns why a balancer cannot connect to a ready service, if that listens in the wrong
    /// place.
    pub fn listener_fault(self, node: NodeId) -> Option<ConnectionDiagnosis> {
        let listener = self.service(node)?.visit.listener()?;
        let (_, server) = self.failed_check(node)?;
        Some(diagnose_check(server, Some(listener))).filter(is_listener_at_fault)
    }

    /// Describes the balancer that [`Self::failed_check`] finds, with the fix.
    pub fn describe_failed_check(self, node: NodeId) -> Option<String> {
        let (balancer, server) = self.failed_check(node)?;
        let (display_name, address) =
            (self.cluster.node_name(node), server.address.map(|it| format!(" at {it}")));
        let listener = self.service(node)?.visit.listener();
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

#[cfg(test)]
mod tests {
    use crate::health::leader::reports::HealthReports;
    use crate::health::report::ServiceCondition;
    use baton_traffic::balancer::reading::BalancerStatus;
    use core::time::Duration;
    use std::collections::BTreeSet;

    use super::*;
    use crate::health::report::{HealthReport, ServiceReport};
    use crate::log::command::ClusterCommand;
    use crate::tests::{TestCluster, node};
    use baton_base::id::{Incarnation, Term};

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

        fn status(&self) -> GroupStatus<'_> {
            self.evidence.group(self.now, &self.mesh.cluster, &self.mesh.group).unwrap()
        }

        fn describe_exclusion(&self, number: u8) -> Option<String> {
            self.status().traffic().describe_exclusion(node(number))
        }

        fn read_problem(&self) -> Option<String> {
            self.status().traffic().read_problem().map(|it| it.text)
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
        assert_eq!(
            (fixture.status().unavailable(), fixture.read_problem()),
            (BTreeSet::new(), None)
        );
        fixture.report_all_available(balancer_with(&[("n1", "UP"), ("n2", "MAINT")]));
        assert_eq!(fixture.status().unavailable(), [node(2), node(3)].into());
        assert_eq!(fixture.describe_exclusion(1), None);
        assert_eq!(fixture.describe_exclusion(2).unwrap(), "n3's balancer has n2 in MAINT");
        assert_eq!(fixture.describe_exclusion(3).unwrap(), "n3's balancer has no server n3");
    }

    #[test]
    fn unreadable_balancer_makes_all_servers_unavailable_and_is_named() {
        let mut fixture = Fixture::new();
        fixture.report_all_available(BalancerStatus::Unreadable { reason: "refused".to_owned() });
        assert_eq!(fixture.status().unavailable().len(), 3);
        let blind = "n3 cannot read its balancer for web: refused";
        assert_eq!(fixture.read_problem().as_deref(), Some(blind));
        fixture.report_all_available(balancer_with(&[("n1", "UP"), ("n2", "UP"), ("n3", "UP")]));
        fixture.now = fixture.now.after(Duration::from_secs(4));
        fixture.receive(1, ServiceCondition::Available, None);
        assert_eq!(fixture.status().unavailable().len(), 3);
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
            assert_eq!(fixture.status().serves_nobody(node(1)), expected, "{condition:?} {state}");
        }
    }
}
