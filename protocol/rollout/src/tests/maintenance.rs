//! Test fixture: the steps of a server's maintenance.

use super::{TestCluster, node};
use crate::log::command::{CloseProof, ClusterCommand, MaintenanceGrant};
use crate::log::event::{ClusterEvent, CommandRejection};
use crate::maintenance::state::WorkState;
use baton_base::id::{Incarnation, MaintenanceId, VoterId};
use baton_mesh::consensus::{CommittedEntry, VoterSet};

impl TestCluster {
    /// Requests maintenance of `server`. Node 1 submits it, with the request number `request`.
    pub fn request_maintenance(
        &mut self,
        server: u8,
        request: u64,
    ) -> Result<MaintenanceId, CommandRejection> {
        let (work, person) = ("apt-get upgrade".to_owned(), "ann".to_owned());
        let (node, ends_boot) = (node(server), None);
        let command =
            ClusterCommand::RequestMaintenance { node, work, person, ends_boot, kind: None };
        let applied = self.submit_numbered(1, request, command);
        applied.outcome.map(|_| MaintenanceId(applied.index))
    }

    /// Grants the waiting maintenance of a server, while `out` are unavailable and the voters
    /// `unreachable` do not report.
    pub fn grant_maintenance(
        &mut self,
        server: u8,
        out: &[u8],
        unreachable: &[u8],
    ) -> Result<(), CommandRejection> {
        let nodes = |numbers: &[u8]| numbers.iter().map(|number| node(*number)).collect();
        let grant = MaintenanceGrant {
            node: node(server),
            maintenance: self.cluster.waiting_maintenance()[&node(server)].id,
            judged_at: self.cluster.applied(),
            unavailable: [(self.group.clone(), nodes(out))].into(),
            unreachable_voters: nodes(unreachable),
        };
        self.submit(1, ClusterCommand::GrantMaintenance(grant)).outcome.map(drop)
    }

    pub fn report_work(&mut self, server: u8, state: WorkState) {
        let node = node(server);
        let maintenance = self.cluster.maintenance_of(node).unwrap().id;
        let person = "ann".to_owned();
        self.submit_ok(1, ClusterCommand::ReportWork { node, maintenance, state, person });
    }

    pub fn close_own(
        &mut self,
        server: u8,
        proof: CloseProof,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let (permit, incarnation) = (self.permit(server), Incarnation(1));
        self.submit(server, ClusterCommand::Close { permit, incarnation, proof }).outcome
    }

    pub fn set_voters(&mut self, numbers: &[u8]) {
        let voters = numbers.iter().map(|number| (VoterId((*number).into()), node(*number)));
        let voters = VoterSet { voters: voters.collect(), ..VoterSet::default() };
        self.cluster.apply(self.cluster.applied().next(), &CommittedEntry::Voters(voters));
    }
}
