//! Collects gate results from the servers that are allowed to measure a gate for a group.
//!
//! A gate is a check that must pass before a rollout advances to its next stage.

use std::collections::BTreeMap;

use super::state::GateReading;
use crate::health::leader::reports::HealthReports;
use crate::health::leader::status::GroupStatus;
use crate::member::state::Member;
use crate::state::ClusterState;
use baton_base::id::{GateName, GroupName, NodeId, NodeName};
use baton_base::text::nearest;
use baton_base::time::Instant;
use baton_document::policy::Policy;

impl HealthReports {
    /// Returns what a deployment would be refused for, or wait for, if the group had this policy.
    /// `has_balancers` says whether the group is to have any, which may not be set up yet.
    pub fn policy_blockers(
        &self,
        now: Instant,
        cluster: &ClusterState,
        name: &GroupName,
        policy: Policy,
        has_balancers: bool,
    ) -> Vec<String> {
        let gate_blocker = |gate: &GateName| {
            let reason = self.unmeasurable_reason(now, cluster, name, gate)?;
            let typo_hint =
                nearest(gate.as_str(), &["approval"]).map(|it| format!(". Did you mean {it}?"));
            Some(reason + &typo_hint.unwrap_or_default())
        };
        let mut blockers = Vec::from_iter(
            policy.gates.iter().filter(|it| !it.is_approval()).filter_map(gate_blocker),
        );
        let group = cluster.groups().get(name).filter(|group| group.stable.is_some());
        if let Some(group) = group.filter(|it| it.is_watched() || !has_balancers) {
            let mut group = group.for_next_rollout(None);
            group.document.policy = policy;
            let status = GroupStatus { now, cluster, reports: self, name, group: &group };
            blockers.extend(status.traffic_share_blocker().map(|it| it.text));
        }
        blockers
    }

    /// Returns the latest readings of a gate for a group, each with the name of the server that
    /// measures it.
    ///
    /// Only servers that may read the group's balancers are trusted. A server that can vouch for
    /// another server being in service can also vouch for a release.
    pub fn gate_readings<'a>(
        &'a self,
        now: Instant,
        cluster: &'a ClusterState,
        group: &'a GroupName,
        gate: &'a GateName,
    ) -> impl Iterator<Item = (&'a NodeName, &'a GateReading)> {
        let sources = self.gate_sources(now, cluster, group, gate);
        sources.filter_map(|(name, readings)| Some((name, readings.get(group)?)))
    }

    /// Returns why no server measures a gate for a group now; `None` if one does.
    pub fn unmeasurable_reason(
        &self,
        now: Instant,
        cluster: &ClusterState,
        group: &GroupName,
        gate: &GateName,
    ) -> Option<String> {
        if self.gate_sources(now, cluster, group, gate).next().is_some() {
            return None;
        }
        let knows_gate = |(node, _): &(&NodeId, &Member)| {
            self.last_report(**node).is_some_and(|report| report.gates.contains_key(gate))
        };
        let (allowed_members, forbidden_members): (Vec<_>, Vec<_>) = cluster
            .members()
            .iter()
            .filter(knows_gate)
            .map(|(_, member)| member)
            .partition(|member| member.rights.balancers.contains(group));
        Some(match (allowed_members.first(), forbidden_members.first()) {
            (Some(Member { name, .. }), _) => {
                format!("{name}, which measures the gate {gate}, is silent")
            }
            (None, Some(Member { name, .. })) => format!(
                "{name} measures the gate {gate}, and may not do so for {group}. If it should: \
                 baton server allow {name} --balancer {group}"
            ),
            (None, None) => format!(
                "no server measures the gate {gate}: describe it in /etc/baton/node.toml of one, \
                 as [gates.{gate}], and run there: baton config reload"
            ),
        })
    }

    /// Returns the servers that can measure a gate for a group, with their readings.
    fn gate_sources<'a>(
        &'a self,
        now: Instant,
        cluster: &'a ClusterState,
        group: &'a GroupName,
        gate: &'a GateName,
    ) -> impl Iterator<Item = (&'a NodeName, &'a BTreeMap<GroupName, GateReading>)> {
        let reports = self.fresh_reports(now, cluster, cluster.members().keys().copied());
        reports.filter_map(move |(node, report)| {
            let readings = report?.gates.get(gate)?;
            let member = cluster.members().get(&node)?;
            member.rights.balancers.contains(group).then_some((&member.name, readings))
        })
    }
}
