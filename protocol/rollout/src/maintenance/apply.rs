//! Server maintenance: an admin's work that takes a whole server out of service.
//!
//! A request waits in the log until the leader grants it a permit to go out of service. The same
//! caps (limits on how many servers may be out at once) apply as for the steps of rollouts. A voter
//! must also fit the cap of the voters. Once the permit has begun, it stays open until the work is
//! over and the services are back.

use std::collections::{BTreeMap, BTreeSet};

use super::state::{Maintenance, MaintenanceKind, WorkState};
use crate::group::state::Group;
use crate::log::command::MaintenanceGrant;
use crate::log::event::{ClusterEvent, CommandRejection};
use crate::log::signed_command::VerifiedCommand;
use crate::permit::state::{Permit, PermitKind, PermitPhase, PermitPurpose};
use crate::state::ClusterState;
use baton_base::collect::CollectTree as _;
use baton_base::id::{BootId, LogIndex, MaintenanceId, NodeId, PermitId};
use baton_base::limits::REASON_BYTES_MAX;
use baton_base::text;

impl ClusterState {
    /// Returns the requests for maintenance that have no permit.
    pub fn waiting_maintenance(&self) -> &BTreeMap<NodeId, Maintenance> {
        &self.waiting_maintenance
    }

    /// Returns whether `node` holds a permit for maintenance.
    pub fn is_in_maintenance(&self, node: NodeId) -> bool {
        self.permit_of(node).is_some_and(|permit| permit.maintenance().is_some())
    }

    /// Returns a server whose upgrade holds up the rollouts of `group`. Any server can claim to be
    /// upgrading, so only voters and the group's counted members and watchers are considered.
    pub fn upgrading_server(&self, group: &Group) -> Option<NodeId> {
        let is_open_upgrade = |maintenance: &Maintenance| {
            maintenance.is_upgrade() && maintenance.state == WorkState::Open
        };
        let permits = self
            .permits
            .values()
            .filter(|permit| permit.maintenance().is_some_and(is_open_upgrade));
        permits.map(|permit| permit.node).find(|node| {
            self.is_voter(*node) || group.counts(*node) || group.watchers.contains(node)
        })
    }

    /// Describes the permitted maintenance of `node`, with the command that ends it.
    pub fn describe_maintenance(&self, node: NodeId) -> Option<String> {
        let maintenance = self.permit_of(node)?.maintenance()?;
        Some(maintenance.describe(&self.end_maintenance_hint(node)))
    }

    /// Returns the CLI command that ends the maintenance of `node`. A removed server cannot be
    /// returned, so it needs an override.
    pub fn end_maintenance_hint(&self, node: NodeId) -> String {
        match self.permit_of(node).filter(|_| self.removed_members.contains_key(&node)) {
            Some(permit) => format!("baton rollout override {} --fenced --reason WHY", permit.id),
            None => format!("baton return {}", self.node_name(node)),
        }
    }

    /// Returns the maintenance of `node`, whether it waits or has a permit. A node has at most one.
    pub fn maintenance_of(&self, node: NodeId) -> Option<&Maintenance> {
        let permitted_maintenance = || self.permit_of(node).and_then(Permit::maintenance);
        self.waiting_maintenance.get(&node).or_else(permitted_maintenance)
    }

    pub(crate) fn request_maintenance(
        &mut self,
        index: LogIndex,
        verified: &VerifiedCommand,
        node: NodeId,
        (work, person, kind): (&str, &str, Option<MaintenanceKind>),
        ends_boot: Option<BootId>,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        if !self.members.contains_key(&node) {
            return Err(CommandRejection::Unknown(format!("node {node:?}")));
        }
        // A node numbers its requests and sends them in order. A late duplicate of a finished
        // request would take the server out again, and nobody would return it.
        let requester = self.member_mut(verified.by)?;
        if verified.request_number <= requester.last_maintenance_request {
            return Err(CommandRejection::Repeated);
        }
        requester.last_maintenance_request = verified.request_number;
        if let Some(existing) = self.maintenance_of(node) {
            let (work, person) = (existing.work.clone(), existing.person.clone());
            return Err(CommandRejection::InMaintenance { work, person });
        }
        // Reject a request that the cap can never admit. It would wait forever, and nobody would
        // know why.
        for group in self.groups.values().filter(|group| group.counts(node)) {
            group.maintenance_limit()?;
        }
        let id = MaintenanceId(index);
        let kind = Some(kind.unwrap_or_default());
        let (work, person) = (work.to_owned(), person.to_owned());
        let (state, unhealthy_in) = (WorkState::Open, BTreeSet::new());
        self.waiting_maintenance
            .insert(node, Maintenance { id, work, person, state, ends_boot, unhealthy_in, kind });
        Ok(vec![ClusterEvent::MaintenanceChanged(id, node)])
    }

    pub(crate) fn grant_maintenance(
        &mut self,
        index: LogIndex,
        grant: &MaintenanceGrant,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        if grant.judged_at < self.unproven_close_index {
            return Err(CommandRejection::JudgedTooEarly(self.unproven_close_index));
        }
        let node = grant.node;
        let maintenance_request =
            self.waiting_maintenance.get(&node).filter(|request| request.id == grant.maintenance);
        let mut maintenance_request = maintenance_request
            .cloned()
            .ok_or(CommandRejection::NoMaintenance(grant.maintenance))?;
        if let Some(open_permit) = self.permit_of(node) {
            return Err(CommandRejection::Permit(open_permit.id));
        }
        if self.is_absent(node) {
            return Err(CommandRejection::InvalidState(format!(
                "{} is still absent",
                self.node_name(node)
            )));
        }
        self.check_group_caps(node, (None, PermitKind::Restart), &grant.unavailable)?;
        self.check_voter_cap(node, &grant.unreachable_voters)?;
        self.check_watcher_cap(node)?;
        self.waiting_maintenance.remove(&node);
        let unhealthy_in = grant
            .unavailable
            .iter()
            .filter(|(_, unavailable_nodes)| unavailable_nodes.contains(&node));
        maintenance_request.unhealthy_in = unhealthy_in.map(|(name, _)| name.clone()).collect_set();
        let id = PermitId { granted_at: index, ordinal: 0 };
        let purpose = PermitPurpose::Maintenance(maintenance_request);
        let (also_in, phase) = (BTreeSet::new(), PermitPhase::Granted);
        self.permits.insert(id, Permit { id, node, also_counts_in: also_in, purpose, phase });
        Ok(vec![ClusterEvent::PermitChanged(id, node)])
    }

    /// Puts the maintenance of a closed permit back among the requests, because its holder has done
    /// nothing yet.
    pub(crate) fn requeue_maintenance(&mut self, permit: &Permit) {
        let maintenance = permit.maintenance().filter(|it| !it.state.is_over());
        if let Some(maintenance) = maintenance.filter(|_| self.members.contains_key(&permit.node)) {
            self.waiting_maintenance.insert(permit.node, maintenance.clone());
        }
    }

    pub(crate) fn report_work(
        &mut self,
        node: NodeId,
        id: MaintenanceId,
        state: &WorkState,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let result = Ok(vec![ClusterEvent::MaintenanceChanged(id, node)]);
        if self.waiting_maintenance.get(&node).is_some_and(|request| request.id == id) {
            if state.is_over() {
                self.waiting_maintenance.remove(&node);
            }
            return result;
        }
        let mut permits = self.permits.values_mut().filter(|permit| permit.node == node);
        let permit = permits
            .find(|permit| permit.maintenance().is_some_and(|maintenance| maintenance.id == id));
        let permit = permit.ok_or(CommandRejection::NoMaintenance(id))?;
        if !permit.has_begun() && state.is_over() {
            // Nothing was taken out of service, and the permit can no longer begin.
            let permit_id = permit.id;
            self.permits.remove(&permit_id);
            // Grants that were decided before this entry must be rejected.
            self.unproven_close_index = self.applied_index;
            return result;
        }
        if let PermitPurpose::Maintenance(maintenance) = &mut permit.purpose {
            let state = match state {
                WorkState::Failed { reason } => {
                    WorkState::Failed { reason: text::shorten(reason, REASON_BYTES_MAX) }
                }
                state => state.clone(),
            };
            // Once the services return, a late report must not take them out again.
            let keeps_state = maintenance.state == WorkState::Returned
                || (maintenance.state.is_over() && !state.is_over());
            if !keeps_state {
                maintenance.state = state;
            }
        }
        result
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::log::command::{CloseProof, ClusterCommand};
    use crate::tests::{TestCluster, node};
    use baton_base::id::Incarnation;

    #[test]
    fn maintenance_and_rollouts_share_one_cap() {
        let mut mesh = TestCluster::new(5, "2");
        mesh.request_maintenance(1, 1).unwrap();
        mesh.request_maintenance(2, 2).unwrap();
        mesh.grant_maintenance(1, &[], &[]).unwrap();
        mesh.grant(&[3], PermitKind::Restart, &[]).unwrap();
        let full = mesh.grant_maintenance(2, &[], &[]).unwrap_err();
        assert!(matches!(full, CommandRejection::CapUsedUp { limit: 2, .. }), "{full}");
        mesh.close_own(3, CloseProof::NeverBegan).unwrap();
        assert!(mesh.grant_maintenance(2, &[4], &[]).is_err(), "server 4 is down without a permit");
        mesh.grant_maintenance(2, &[], &[]).unwrap();
        assert!(mesh.grant(&[3], PermitKind::Restart, &[]).is_err());
    }

    #[test]
    fn voters_in_maintenance_leave_the_others_a_majority() {
        let mut mesh = TestCluster::new(12, "5");
        mesh.set_voters(&[1, 2, 3, 4, 5]);
        (1..=3).for_each(|server| _ = mesh.request_maintenance(server, server.into()).unwrap());
        mesh.request_maintenance(6, 6).unwrap();
        assert_eq!(mesh.grant_maintenance(1, &[], &[4, 5]), Err(CommandRejection::VotersAway(2)));
        mesh.grant_maintenance(1, &[], &[4]).unwrap();
        assert_eq!(mesh.grant_maintenance(2, &[], &[4]), Err(CommandRejection::VotersAway(2)));
        mesh.grant_maintenance(2, &[], &[]).unwrap();
        assert_eq!(mesh.grant_maintenance(3, &[], &[]), Err(CommandRejection::VotersAway(2)));
        mesh.grant_maintenance(6, &[], &[]).unwrap();
        let chosen = mesh.submit(1, ClusterCommand::AllotVoter { node: node(6) }).outcome;
        assert!(chosen.is_err(), "a server in maintenance becomes no voter");
    }

    #[test]
    fn only_one_of_two_balancers_is_in_maintenance_at_a_time() {
        let mut mesh = TestCluster::new(5, "2");
        for server in 1..=2 {
            let (group, incarnation) = (mesh.group.clone(), Incarnation(1));
            mesh.submit_ok(server, ClusterCommand::WatchBalancer { group, on: true, incarnation });
            mesh.request_maintenance(server, server.into()).unwrap();
        }
        mesh.grant_maintenance(1, &[], &[]).unwrap();
        assert_eq!(
            mesh.grant_maintenance(2, &[], &[]),
            Err(CommandRejection::WatcherInMaintenance("n1".into()))
        );
    }

    #[test]
    fn one_of_two_voters_may_go_and_not_both() {
        let mut mesh = TestCluster::new(5, "2");
        mesh.set_voters(&[1, 2]);
        (1..=2).for_each(|server| _ = mesh.request_maintenance(server, server.into()).unwrap());
        mesh.grant_maintenance(1, &[], &[]).unwrap();
        assert_eq!(mesh.grant_maintenance(2, &[], &[]), Err(CommandRejection::VotersAway(1)));
    }

    #[test]
    fn the_permit_stays_open_until_the_work_is_over_and_the_services_are_back() {
        let mut mesh = TestCluster::new(3, "1");
        mesh.request_maintenance(1, 1).unwrap();
        mesh.grant_maintenance(1, &[], &[]).unwrap();
        mesh.begin(1).unwrap();
        assert!(mesh.close_own(1, CloseProof::Restored).is_err(), "the work goes on");
        mesh.report_work(1, WorkState::Failed { reason: "exit code 100".to_owned() });
        assert!(
            mesh.close_own(1, CloseProof::Restored).is_err(),
            "a person must return the server"
        );
        mesh.report_work(1, WorkState::Succeeded);
        assert!(mesh.begin(1).is_err(), "nothing takes the server out again");
        assert!(
            mesh.close_own(1, CloseProof::LeftUnready).is_err(),
            "nobody accepts a broken service"
        );
        mesh.close_own(1, CloseProof::Restored).unwrap();
        assert_eq!(mesh.cluster.maintenance_of(node(1)), None);
    }

    #[test]
    fn service_that_was_already_unhealthy_does_not_keep_the_permit_open() {
        let mut mesh = TestCluster::new(3, "1");
        mesh.request_maintenance(1, 1).unwrap();
        mesh.grant_maintenance(1, &[1], &[]).unwrap();
        mesh.begin(1).unwrap();
        assert!(mesh.close_own(1, CloseProof::LeftUnready).is_err(), "the work goes on");
        mesh.report_work(1, WorkState::Succeeded);
        mesh.close_own(1, CloseProof::LeftUnready).unwrap();
    }

    #[test]
    fn returning_an_unready_server_invalidates_earlier_grants() {
        let mut mesh = TestCluster::new(4, "1");
        mesh.request_maintenance(1, 1).unwrap();
        mesh.grant_maintenance(1, &[], &[]).unwrap();
        mesh.begin(1).unwrap();
        mesh.request_maintenance(2, 2).unwrap();
        let judged_at = mesh.cluster.applied();
        mesh.report_work(1, WorkState::Returned);
        mesh.close_own(1, CloseProof::LeftUnready).unwrap();
        let early = MaintenanceGrant {
            node: node(2),
            maintenance: mesh.cluster.waiting_maintenance()[&node(2)].id,
            judged_at,
            unavailable: [(mesh.group.clone(), BTreeSet::new())].into(),
            unreachable_voters: BTreeSet::new(),
        };
        let refused = mesh.submit(1, ClusterCommand::GrantMaintenance(early)).outcome.unwrap_err();
        assert!(matches!(refused, CommandRejection::JudgedTooEarly(_)), "{refused}");
    }

    #[test]
    fn a_holder_that_never_began_hands_the_permit_back_and_waits_again() {
        let mut mesh = TestCluster::new(3, "1");
        let id = mesh.request_maintenance(1, 1).unwrap();
        mesh.grant_maintenance(1, &[], &[]).unwrap();
        mesh.close_own(1, CloseProof::NeverBegan).unwrap();
        assert_eq!(mesh.cluster.waiting_maintenance()[&node(1)].id, id);
        mesh.grant_maintenance(1, &[], &[]).unwrap();
        mesh.report_work(1, WorkState::Returned);
        assert!(mesh.cluster.permits().is_empty(), "nothing was taken out of service");
        assert!(mesh.cluster.waiting_maintenance().is_empty());
    }

    #[test]
    fn a_request_that_the_cap_can_never_grant_is_refused_at_once() {
        let mut mesh = TestCluster::new(12, "10%");
        (10..=12).for_each(|gone| {
            mesh.submit_ok(1, ClusterCommand::Remove { node: node(gone), person: String::new() });
        });
        let refused = mesh.request_maintenance(1, 1).unwrap_err();
        assert!(refused.to_string().contains("rounds down to 0"), "{refused}");
        assert!(mesh.cluster.waiting_maintenance().is_empty());
    }

    #[test]
    fn for_a_removed_server_the_status_names_the_override() {
        let mut mesh = TestCluster::new(3, "1");
        mesh.request_maintenance(2, 1).unwrap();
        mesh.grant_maintenance(2, &[], &[]).unwrap();
        let describe = |mesh: &TestCluster| mesh.cluster.describe_maintenance(node(2)).unwrap();
        assert!(describe(&mesh).ends_with("baton return n2"));
        mesh.submit_ok(1, ClusterCommand::Remove { node: node(2), person: String::new() });
        assert!(describe(&mesh).contains("baton rollout override"));
    }

    #[test]
    fn late_duplicate_request_takes_no_server_out() {
        let mut mesh = TestCluster::new(3, "1");
        mesh.request_maintenance(1, 7).unwrap();
        let refused = mesh.request_maintenance(1, 8).unwrap_err();
        assert!(refused.to_string().contains("for ann: apt-get upgrade"), "{refused}");
        mesh.report_work(1, WorkState::Returned);
        assert_eq!(mesh.request_maintenance(1, 7), Err(CommandRejection::Repeated));
        assert_eq!(
            mesh.request_maintenance(1, 8),
            Err(CommandRejection::Repeated),
            "it was refused before"
        );
        mesh.request_maintenance(1, 9).unwrap();
    }
}
