//! Reads a group's [`Observations`], and finds what responds to the requests that a balancer
//! counts.

use super::observations::Observations;
use super::status::GroupStatus;
use crate::group::state::Group;
use crate::health::report::{ServiceCondition, ServiceReport};
use crate::rollout::state::{Rollout, RolloutPhase};
use baton_base::id::{NodeId, RevisionId};
use baton_base::slot::{SideBySide, Slot};
use baton_guard::Deployment;
use baton_guard::probes::Outage;
use baton_guard::requests::history::{CounterId, RequestHistory};
use baton_traffic::balancer::ports::Ports;
use baton_traffic::balancer::reading::BackendServer;

impl<'a> GroupStatus<'a> {
    pub fn observed(self) -> Option<&'a Observations> {
        self.reports.observations.get(self.name)
    }

    /// Returns the recent requests, if a balancer counts them.
    pub fn requests(self) -> Option<&'a RequestHistory> {
        self.observed()?.requests.as_ref().filter(|it| it.is_counted())
    }

    pub fn outage(self) -> Option<&'a Outage> {
        Some(&self.observed()?.outage)
    }

    /// Returns what the group's last rollout replaces, or has replaced.
    pub fn baseline(self, rollout: &Rollout) -> Option<Deployment> {
        let mut baseline = self.group.deployment(rollout.previous?);
        if rollout.phase == RolloutPhase::Done && rollout.settings.is_some() {
            let replaced = self.observed().and_then(|it| it.requests.as_ref()?.replaced_revision);
            baseline.revision = replaced.unwrap_or(RevisionId::UNKNOWN);
        }
        Some(baseline)
    }

    /// Returns the group's servers in the balancer of `watcher`.
    pub fn balancer_entries(self, watcher: NodeId) -> impl Iterator<Item = BalancerEntry<'a>> {
        let traffic = self.traffic();
        let members = self.group.members.iter();
        let members = members.filter(move |it| traffic.behind.is_empty() || *it.0 == watcher);
        members.flat_map(move |(&node, member)| {
            member.ports.balanced_slots().filter_map(move |slot| {
                let (server, service) = (traffic.entry(watcher, node, slot)?, self.service(node));
                let deployment = service.and_then(|it| {
                    responding_deployment(self.group, (it, member.ports), slot, server)
                });
                Some(BalancerEntry {
                    id: CounterId { watcher, node, slot },
                    server,
                    service,
                    deployment,
                })
            })
        })
    }

    /// Like [`Self::balancer_entries`], for all balancers.
    pub fn all_balancer_entries(self) -> impl Iterator<Item = BalancerEntry<'a>> {
        self.group.watchers.iter().flat_map(move |watcher| self.balancer_entries(*watcher))
    }
}

/// One slot of a server in one balancer.
#[derive(Clone, Copy, Debug)]
pub struct BalancerEntry<'a> {
    pub id: CounterId,
    pub server: &'a BackendServer,
    pub service: Option<&'a ServiceReport>,
    /// What responds there.
    pub deployment: Option<Deployment>,
}

/// Returns what responds at a server entry of the balancer; `None` while an instance there is
/// draining or stopping.
fn responding_deployment(
    group: &Group,
    (service, ports): (&ServiceReport, Ports),
    slot: Slot,
    server: &BackendServer,
) -> Option<Deployment> {
    let is_in_transition =
        |condition: &ServiceCondition| matches!(condition, ServiceCondition::Moving { .. });
    if ports.has_second_port() && slot != service.slot {
        // No report has the revision of a spare.
        let spare = service.spare.as_ref().filter(|_| server.gets_requests)?;
        return Some(group.deployment_on_server(spare.release, RevisionId::UNKNOWN));
    }
    let shares_socket = ports.side_by_side == Some(SideBySide::Socket);
    let is_spare_stopping =
        shares_socket && service.spare.as_ref().is_some_and(|it| is_in_transition(&it.condition));
    service.deployment(group).filter(|_| {
        !is_spare_stopping && (server.gets_requests || !is_in_transition(&service.condition))
    })
}
