//! Trusted proxies: the balancers whose `X-Forwarded` headers a service may trust. The service gets
//! their addresses in an environment variable, so a new balancer requires a restart.

use serde::{Deserialize, Serialize};

use crate::group::state::Group;
use crate::state::ClusterState;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId};
use baton_mesh::membership::NodeAddress;

/// Environment variable with the comma-separated addresses.
pub const TRUSTED_PROXIES_VAR: &str = "FORWARDED_ALLOW_IPS";

/// Verdict on the restart of a group whose service does not trust each balancer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum ProxyRestart {
    /// The restart changes nothing else, so the command that has named the balancer orders it.
    Harmless,
    /// A person chooses the moment, because other changed settings would take effect, too.
    AppliesOtherSettings,
    /// A person chooses the moment, because the only server would be down.
    CausesDowntime,
}

/// Joins the names of a member's changed settings, as the log stores them. [`TRUSTED_PROXIES_VAR`]
/// comes first, so that truncation keeps it.
pub fn join_changed_settings(
    is_missing_proxy: bool,
    other_names: Option<String>,
) -> Option<String> {
    let names = Vec::from_iter(
        is_missing_proxy.then(|| TRUSTED_PROXIES_VAR.to_owned()).into_iter().chain(other_names),
    );
    (!names.is_empty()).then(|| names.join(", "))
}

impl Group {
    /// Returns the changed settings of a member.
    fn changed_settings(&self, node: NodeId) -> impl Iterator<Item = &str> {
        let member = self.members.get(&node);
        member
            .and_then(|member| member.outdated_settings.as_deref())
            .into_iter()
            .flat_map(|names| names.split(", "))
    }

    /// Returns the members that take part in rollouts, and whose service does not trust every
    /// balancer yet.
    pub fn members_missing_proxies(&self) -> impl Iterator<Item = NodeId> {
        self.present_members()
            .filter(|node| self.changed_settings(*node).any(|name| name == TRUSTED_PROXIES_VAR))
    }

    /// Classifies the restart that would make every service trust every balancer. Returns `None` if
    /// no restart is needed.
    pub fn proxy_restart(&self) -> Option<ProxyRestart> {
        self.members_missing_proxies().next()?;
        let mut changed_names = self.members.keys().flat_map(|node| self.changed_settings(*node));
        let has_one_instance = |node| {
            self.members.get(&node).is_some_and(|member| member.ports.side_by_side.is_none())
        };
        Some(
            if self.needs_new_settings() || changed_names.any(|name| name != TRUSTED_PROXIES_VAR) {
                ProxyRestart::AppliesOtherSettings
            } else if self.present_members().count() < 2
                && self.present_members().any(has_one_instance)
            {
                ProxyRestart::CausesDowntime
            } else {
                ProxyRestart::Harmless
            },
        )
    }
}

impl ClusterState {
    /// Returns the hosts of each balancer that the service on `node` may trust. These are the
    /// balancers in the group's definition, and those that registered as watchers with the rights
    /// of their join token. A balancer that is off stays trusted, because it comes back without a
    /// restart of the service.
    pub fn trusted_proxies(&self, name: &GroupName, node: NodeId) -> Vec<Vec<String>> {
        let Some(group) = self.groups.get(name) else { return Vec::new() };
        let balancers = group
            .document
            .balancers
            .iter()
            .chain(&group.balancers.off)
            .copied()
            .chain(group.watchers_of(node))
            .collect_set();
        let host = |address: &NodeAddress| {
            Some(address.as_str().rsplit_once(':')?.0.trim_matches(['[', ']']).to_owned())
        };
        let members = balancers.iter().filter_map(|balancer| self.members.get(balancer));
        members.map(|member| member.addresses.iter().filter_map(host).collect()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::command::ClusterCommand;
    use crate::tests::TestCluster;
    use baton_base::id::Incarnation;

    /// Returns the verdict after the first server has reported these changes.
    fn verdict(
        mesh: &mut TestCluster,
        misses_proxy: bool,
        others: Option<&str>,
    ) -> Option<ProxyRestart> {
        let (group, changed) =
            (mesh.group.clone(), join_changed_settings(misses_proxy, others.map(str::to_owned)));
        mesh.submit_ok(
            1,
            ClusterCommand::Outdated {
                group,
                changed_settings: changed,
                incarnation: Incarnation(1),
            },
        );
        mesh.cluster.groups()[&mesh.group].proxy_restart()
    }

    #[test]
    fn a_restart_for_a_balancer_is_harmless_only_if_it_changes_nothing_else() {
        let mut mesh = TestCluster::new(3, "1");
        assert_eq!(verdict(&mut mesh, false, Some("MY_FORWARDED_ALLOW_IPS")), None);
        assert_eq!(verdict(&mut mesh, true, None), Some(ProxyRestart::Harmless));
        assert_eq!(
            verdict(&mut mesh, true, Some("COLOR")),
            Some(ProxyRestart::AppliesOtherSettings)
        );
        assert_eq!(verdict(&mut mesh, false, None), None);
    }
}
