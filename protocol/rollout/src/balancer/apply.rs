//! Applies the commands about a group's load balancers.
//!
//! A watcher is a node that runs beside a balancer and reports where the balancer sends traffic.

use crate::group::state::Group;
use crate::log::event::{ClusterEvent, CommandRejection};
use crate::state::ClusterState;
use baton_base::collect::CollectTree as _;
use baton_base::id::{LogIndex, NodeId};
use baton_base::time::UnixTime;
use baton_document::policy::RolloutStrategy;
use baton_traffic::balancer::config_warning::BalancerConfigWarning;
use baton_traffic::balancer::state::BalancerCommand;
use baton_traffic::site::domain::Domain;

impl Group {
    pub fn domains(&self) -> &[Domain] {
        &self.document.domains
    }

    /// Returns whether baton writes the whole site on the group's balancers.
    pub fn has_balancer_site(&self) -> bool {
        self.document.has_balancer_site()
    }

    /// Returns whether each server runs its own balancer, behind one that baton does not steer.
    pub fn has_external_balancer(&self) -> bool {
        self.document.has_external_balancer()
    }

    /// Returns the watchers whose balancers serve the whole group. A balancer that serves only its
    /// own server counts as that server.
    pub fn shared_watchers(&self) -> impl Iterator<Item = NodeId> + Clone {
        self.watchers.iter().copied().filter(|_| !self.has_external_balancer())
    }

    /// Returns the nodes whose balancers have to send to `node`.
    pub fn watchers_of(&self, node: NodeId) -> impl Iterator<Item = NodeId> + Clone {
        self.shared_watchers().chain(self.has_external_balancer().then_some(node))
    }

    /// Returns whether the group's traffic passes through balancers that nodes watch.
    pub fn is_watched(&self) -> bool {
        !self.watchers.is_empty() || self.has_external_balancer()
    }

    /// Returns whether the group's definition lists `node` as a balancer.
    pub fn lists_balancer(&self, node: NodeId) -> bool {
        self.document.balancers.contains(&node)
    }
}

impl ClusterState {
    pub(crate) fn apply_balancers(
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
            BalancerCommand::Certificates(name, report) => {
                let group = self.group_mut(name)?;
                if !group.lists_balancer(by)
                    || report.domains.keys().any(|it| !group.domains().contains(it))
                {
                    return Err(CommandRejection::InvalidState(format!(
                        "{name} has other balancers or domains"
                    )));
                }
                group.balancers.record(entry, by, report).map_err(CommandRejection::Limit)?;
                Ok(Vec::new())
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
            if !group.has_external_balancer() && group.watchers.remove(&node) {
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
}

impl Group {
    pub fn is_concerned_by(&self, warning: &BalancerConfigWarning) -> bool {
        let binds_users =
            self.active_policy().strategy == RolloutStrategy::Canary || self.has_affinity();
        warning.impact.matters(self.stable.map(|_| !self.can_switch_files), binds_users)
    }

    /// Whether each user is to stay on one server.
    pub fn has_affinity(&self) -> bool {
        self.document.site.affinity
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
    use crate::group::stored_v7::DefineGroup;
    use crate::log::command::ClusterCommand;
    use crate::settings::command::SettingsCommand;
    use crate::tests::{TestCluster, node};
    use baton_base::id::Incarnation;
    use baton_document::domains::GroupDomains;
    use baton_document::stored_v7::GroupDefinition;
    use baton_traffic::balancer::state::{CertificateReport, CertificateState};
    use baton_traffic::site::certificate::Urgency;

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
        ClusterCommand::Settings(SettingsCommand::DefineV7(order))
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
        let behind = Some(baton_traffic::balancer::external::ExternalBalancer {
            networks: ["10.0.0.0/24".parse().unwrap()].into(),
            port: 80,
        });
        values.push((
            "behind",
            baton_base::codec::encode(&GroupDefinition { behind, ..GroupDefinition::default() }),
        ));
        let zones = Some(baton_document::policy::ZonePolicy::OneByOne);
        values.push((
            "zones",
            baton_base::codec::encode(&baton_document::stored_v7::PolicyChange {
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
