//! Replicated state of a group's load balancers: which are switched off or lost, and the state of
//! their TLS certificates.
//!
//! A watcher is a node that runs beside a balancer and reports where the balancer sends traffic.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::cluster::ClusterState;
use crate::cluster::event::{ClusterEvent, CommandRejection};
use crate::cluster::group::Group;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, LogIndex, NodeId, NodeName};
use baton_base::limits::WATCHERS_MAX;
use baton_base::time::UnixTime;
use baton_traffic::balancer::external::ExternalBalancer;
use baton_traffic::site::certificate::Urgency;
use baton_traffic::site::domain::Domain;

/// Maximum length of the message about one certificate problem.
pub const CERTIFICATE_PROBLEM_BYTES_MAX: usize = 800;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Balancers {
    /// Nodes whose balancer an admin has declared off. They are not watchers until they register
    /// again.
    pub off: BTreeSet<NodeId>,
    /// Balancers that were removed from the mesh. A machine that replaces one gets its sites.
    pub lost: BTreeSet<NodeName>,
    /// Index of the last command that set domains or balancers. It makes each balancer check its
    /// certificates immediately.
    #[serde(rename = "asked_at")]
    pub check_requested_at: LogIndex,
    pub certificates: BTreeMap<NodeId, Certificates>,
}

/// Certificates of one balancer, as the log has them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificates {
    /// Last report of the balancer.
    pub report: CertificateReport,
    /// For each domain, the log entry and time at which its certificate problem last became more
    /// urgent.
    #[serde(rename = "raised")]
    pub escalated_at: BTreeMap<Domain, (LogIndex, UnixTime)>,
}

/// A balancer's report on the certificates for a group's domains.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateReport {
    /// Value of [`Balancers::check_requested_at`] that the balancer knew before it checked the
    /// certificates.
    #[serde(rename = "answers")]
    pub responds_to: LogIndex,
    pub domains: BTreeMap<Domain, CertificateState>,
}

/// State of one domain on one balancer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateState {
    /// Expiry of the certificate, if there is one.
    pub valid_until: Option<UnixTime>,
    /// A problem that needs an admin, and how to fix it.
    #[serde(rename = "trouble")]
    pub problem: Option<(Urgency, String)>,
}

/// Command about the balancers of groups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BalancerCommand {
    /// An admin declares that an unreachable node is off: its balancer sends no requests, and it
    /// runs no `once` worker.
    Off {
        /// Node beside the balancer.
        node: NodeId,
        person: String,
    },
    /// An admin declares that a group no longer needs the balancers that it has lost.
    Forget {
        /// Group that has lost them.
        group: GroupName,
        person: String,
    },
    /// The submitting member reports its certificates for a group.
    Certificates(GroupName, CertificateReport),
}

impl CertificateState {
    fn urgency(&self) -> Option<Urgency> {
        self.problem.as_ref().map(|(urgency, _)| *urgency)
    }
}

impl Balancers {
    /// Records that `node` watches its balancer, so the balancer is neither off nor lost.
    pub(super) fn mark_active(&mut self, node: NodeId, name: &NodeName) {
        self.off.remove(&node);
        self.lost.remove(name);
    }

    /// Forgets a node that leaves the mesh. `lost_name` is its name if it was a balancer of the
    /// group.
    pub(super) fn remove_node(&mut self, node: NodeId, lost_name: Option<NodeName>) {
        self.off.remove(&node);
        self.certificates.remove(&node);
        if lost_name.is_some() && self.lost.len() >= WATCHERS_MAX {
            self.lost.pop_first();
        }
        self.lost.extend(lost_name);
    }

    /// Handles a command that sets domains or balancers: requests new reports, and drops the state
    /// of other domains.
    pub(super) fn request_reports(&mut self, index: LogIndex, domains: &[Domain]) {
        self.check_requested_at = index;
        for Certificates { report, escalated_at: raised } in self.certificates.values_mut() {
            report.domains.retain(|it, _| domains.contains(it));
            raised.retain(|it, _| domains.contains(it));
        }
    }
}

impl Group {
    pub fn domains(&self) -> &[Domain] {
        let domains = self.settings.definition.as_ref().and_then(|it| it.domains.as_ref());
        domains.map_or(&[], |it| &it.names)
    }

    /// Returns whether baton writes the whole site on the group's balancers.
    pub fn has_balancer_site(&self) -> bool {
        self.settings.definition.as_ref().is_some_and(|definition| definition.has_balancer_site())
    }

    /// Returns the external balancer, if the group has one. Each server then runs its own nginx.
    pub fn external_balancer(&self) -> Option<&ExternalBalancer> {
        self.settings.definition.as_ref()?.external_balancer.as_ref()
    }

    /// Returns the watchers whose balancers serve the whole group. An nginx that serves only its
    /// own server counts as that server.
    pub fn shared_watchers(&self) -> impl Iterator<Item = NodeId> + Clone {
        self.watchers.iter().copied().filter(|_| self.external_balancer().is_none())
    }

    /// Returns the nodes whose balancers have to send to `node`.
    pub fn watchers_of(&self, node: NodeId) -> impl Iterator<Item = NodeId> + Clone {
        self.shared_watchers().chain(self.external_balancer().map(|_| node))
    }

    /// Returns whether the group's traffic passes through balancers that nodes watch.
    pub fn is_watched(&self) -> bool {
        !self.watchers.is_empty() || self.external_balancer().is_some()
    }

    /// Returns whether the group's definition lists `node` as a balancer.
    pub fn lists_balancer(&self, node: NodeId) -> bool {
        self.settings.definition.as_ref().is_some_and(|it| it.balancers.contains(&node))
    }
}

impl ClusterState {
    pub(super) fn apply_balancers(
        &mut self,
        entry: (LogIndex, UnixTime),
        by: NodeId,
        command: &BalancerCommand,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        match command {
            BalancerCommand::Off { node, .. } => self.turn_off(*node),
            BalancerCommand::Forget { group, .. } => {
                self.group_mut(group)?.balancers.lost.clear();
                Ok(vec![ClusterEvent::GroupChanged(group.clone())])
            }
            BalancerCommand::Certificates(group, report) => {
                self.record_certificates(entry, (group, by), report).map(|()| Vec::new())
            }
        }
    }

    /// Declares that the balancer beside `node` is off. No command undoes this: a node that comes
    /// back sees that it is not a watcher, and registers again.
    fn turn_off(&mut self, node: NodeId) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let mut events = Vec::new();
        for (name, group) in &mut self.groups {
            if group.settings.singleton_lease.take_if(|lease| lease.node == node).is_some() {
                events.push(ClusterEvent::GroupChanged(name.clone()));
            }
            if group.external_balancer().is_none() && group.watchers.remove(&node) {
                group.balancers.off.insert(node);
                group.generation = group.generation.next();
                events.push(ClusterEvent::GroupChanged(name.clone()));
            }
        }
        match !events.is_empty() || self.groups.values().any(|it| it.balancers.off.contains(&node))
        {
            true => Ok(events),
            false => Err(CommandRejection::InvalidState(format!(
                "{} is no balancer of any group",
                self.node_name(node)
            ))),
        }
    }

    fn record_certificates(
        &mut self,
        entry: (LogIndex, UnixTime),
        (name, node): (&GroupName, NodeId),
        report: &CertificateReport,
    ) -> Result<(), CommandRejection> {
        let group = self.group_mut(name)?;
        if !group.lists_balancer(node)
            || report.domains.keys().any(|it| !group.domains().contains(it))
        {
            return Err(CommandRejection::InvalidState(format!(
                "{name} has other balancers or domains"
            )));
        }
        let mut problems = report.domains.values().filter_map(|it| it.problem.as_ref());
        if problems.any(|(_, message)| message.len() > CERTIFICATE_PROBLEM_BYTES_MAX) {
            return Err(CommandRejection::Limit(format!(
                "a text has at most {CERTIFICATE_PROBLEM_BYTES_MAX} bytes"
            )));
        }
        let certificates = group.balancers.certificates.entry(node).or_default();
        for (domain, state) in &report.domains {
            let previous_urgency =
                certificates.report.domains.get(domain).and_then(CertificateState::urgency);
            if state.urgency() > previous_urgency.max(Some(Urgency::Awaited)) {
                certificates.escalated_at.insert(domain.clone(), entry);
            }
        }
        certificates.report = report.clone();
        Ok(())
    }
}

impl Group {
    /// Whether each user is to stay on one server.
    pub fn has_affinity(&self) -> bool {
        self.settings.definition.as_ref().is_some_and(|definition| definition.site.affinity)
    }

    /// Whether two releases serve, or can do so before the log changes again.
    pub fn may_serve_two_releases(&self, cluster: &ClusterState) -> bool {
        let releases = self.members.values().filter_map(|member| member.running).collect_set();
        // An aborted rollout can leave a permit open, whose holder has not proved its release.
        let has_permits = self
            .rollouts
            .last()
            .is_some_and(|it| cluster.awaited_permits(self, it.id).next().is_some());
        self.active_rollout().is_some() || releases.len() > 1 || has_permits
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::command::ClusterCommand;
    use crate::cluster::settings::SettingsCommand;
    use crate::cluster::settings::definition::{DefineGroup, GroupDefinition, GroupDomains};
    use crate::cluster::tests::{TestCluster, node};
    use crate::events::event::EventKind;
    use crate::events::observer::Observer;
    use baton_base::id::Incarnation;

    fn shop() -> Domain {
        "shop.example".parse().unwrap()
    }

    fn define(group: &str, balancer: u8) -> ClusterCommand {
        let domains = Some(GroupDomains { names: vec![shop()], has_own_certificate: false });
        let added = GroupDefinition {
            balancers: [node(balancer)].into(),
            domains,
            ..GroupDefinition::default()
        };
        let order = DefineGroup { group: group.parse().unwrap(), added, person: String::new() };
        ClusterCommand::Settings(SettingsCommand::Define(order))
    }

    fn watch(mesh: &mut TestCluster) {
        let (group, incarnation) = (mesh.group.clone(), Incarnation(1));
        mesh.submit_ok(3, ClusterCommand::WatchBalancer { group, on: true, incarnation });
    }

    fn mesh_with_balancer_on_n3() -> TestCluster {
        let mut mesh = TestCluster::new(3, "1");
        mesh.skip_entry();
        mesh.submit_ok(1, define("web", 3));
        watch(&mut mesh);
        mesh
    }

    fn group(mesh: &TestCluster) -> &Group {
        &mesh.cluster.groups()[&mesh.group]
    }

    fn off(number: u8) -> ClusterCommand {
        ClusterCommand::Balancers(BalancerCommand::Off {
            node: node(number),
            person: String::new(),
        })
    }

    fn report(urgency: Option<Urgency>, message: &str) -> ClusterCommand {
        let state = CertificateState {
            valid_until: Some(UnixTime(9)),
            problem: urgency.map(|it| (it, message.to_owned())),
        };
        let report =
            CertificateReport { responds_to: LogIndex(7), domains: [(shop(), state)].into() };
        ClusterCommand::Balancers(BalancerCommand::Certificates("web".parse().unwrap(), report))
    }

    #[test]
    fn service_trusts_only_its_balancer_even_while_it_is_off() {
        let trusted =
            |mesh: &TestCluster| mesh.cluster.trusted_proxies(&"web".parse().unwrap(), node(1));
        let mut mesh = mesh_with_balancer_on_n3();
        mesh.cluster.member_mut(node(3)).unwrap().addresses =
            ["10.0.0.3:7400", "[fd00::3]:7400"].map(|text| text.parse().unwrap()).into();
        assert_eq!(trusted(&mesh), [["10.0.0.3", "fd00::3"]]);
        mesh.submit_ok(1, off(3));
        assert_eq!(trusted(&mesh), [["10.0.0.3", "fd00::3"]]);
    }

    #[test]
    fn a_balancer_is_off_until_its_node_registers_again() {
        let mut mesh = mesh_with_balancer_on_n3();
        assert!(mesh.submit(1, off(2)).outcome.is_err());
        mesh.submit_ok(1, off(3));
        mesh.submit_ok(1, off(3));
        assert!(group(&mesh).watchers.is_empty() && group(&mesh).balancers.off.contains(&node(3)));
        watch(&mut mesh);
        assert!(group(&mesh).watchers.contains(&node(3)) && group(&mesh).balancers.off.is_empty());
    }

    #[test]
    fn removed_balancer_is_lost_until_an_admin_forgets_it() {
        let mut mesh = mesh_with_balancer_on_n3();
        mesh.submit_ok(1, off(3));
        mesh.submit_ok(1, ClusterCommand::Remove { node: node(3), person: String::new() });
        assert_eq!(group(&mesh).balancers.lost, ["n3".parse().unwrap()].into());
        let forget = BalancerCommand::Forget { group: mesh.group.clone(), person: String::new() };
        mesh.submit_ok(1, ClusterCommand::Balancers(forget));
        assert!(group(&mesh).balancers.lost.is_empty());
    }

    #[test]
    fn two_groups_share_a_domain_only_on_different_balancers() {
        let mut mesh = mesh_with_balancer_on_n3();
        let refusal = mesh.submit(1, define("blog", 3)).outcome.unwrap_err().to_string();
        insta::assert_snapshot!(refusal, @"the group web has shop.example on n3");
        mesh.submit_ok(1, define("blog", 2));
    }

    #[test]
    fn certificate_problem_raises_an_event_whenever_it_gets_more_urgent() {
        let mut mesh = mesh_with_balancer_on_n3();
        assert!(mesh.submit(2, report(None, "")).outcome.is_err(), "n2 is no balancer");
        let mut observer = Observer::new(&mesh.cluster, UnixTime(0));
        for (urgency, message, events) in [
            (Some(Urgency::Awaited), "no record", 0),
            (None, "", 0),
            (Some(Urgency::Overdue), "refused", 1),
            (Some(Urgency::Overdue), "refused again", 0),
            (Some(Urgency::Expired), "refused again", 1),
        ] {
            mesh.submit_ok(3, report(urgency, message));
            let found = observer.observe_log(&mesh.cluster, UnixTime(0));
            assert_eq!(
                found.iter().filter(|it| it.kind == EventKind::CertificateFailing).count(),
                events,
                "{message}"
            );
        }
    }

    #[test]
    fn balancer_encodings_match_golden_file() {
        let mut mesh = mesh_with_balancer_on_n3();
        let commands = [
            ("domains", define("web", 3)),
            ("certificates", report(Some(Urgency::Ending), "no")),
            ("off", off(3)),
        ];
        let mut values = Vec::from_iter(
            commands.iter().map(|(name, it)| (*name, baton_base::codec::encode(it))),
        );
        mesh.submit_ok(3, report(Some(Urgency::Ending), "no"));
        mesh.submit_ok(1, off(3));
        let behind =
            Some(ExternalBalancer { networks: ["10.0.0.0/24".parse().unwrap()].into(), port: 80 });
        values.push((
            "behind",
            baton_base::codec::encode(&GroupDefinition {
                external_balancer: behind,
                ..GroupDefinition::default()
            }),
        ));
        let zones = Some(crate::cluster::zones::ZonePolicy::OneByOne);
        values.push((
            "zones",
            baton_base::codec::encode(&crate::cluster::policy::PolicyChange {
                zones,
                ..Default::default()
            }),
        ));
        let moved = ClusterCommand::Describe {
            addresses: Vec::new(),
            incarnation: Incarnation(1),
            zone: Some("a".parse().ok()),
        };
        values.push(("zone", baton_base::codec::encode(&moved)));
        values.push(("balancers", baton_base::codec::encode(&group(&mesh).balancers)));
        values.push((
            "unread",
            baton_base::codec::encode(&baton_traffic::balancer::reading::InstanceTraffic::Unread(
                (),
            )),
        ));
        crate::golden::assert_matches(
            "balancers.txt",
            include_str!("../../../golden/balancers.txt"),
            &values,
        );
    }
}
