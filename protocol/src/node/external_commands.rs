//! Orders that come from outside the mesh, for example from a CI system. This node drafts the order, the operator's key
//! signs it elsewhere, and this node gives it. So the key never comes here.

use crate::node::Node;
use crate::node::event::{Operation, OperationError, Output};
use crate::node::requests::Requester;
use baton_base::codec;
use baton_base::id::{GroupName, ReleaseId, RequestId};
use baton_base::level::Level;
use baton_base::time::Instant;
use baton_mesh::trust::credential::Credential;
use baton_rollout::cluster::authorization::RequiredRole;
use baton_rollout::cluster::command::{
    ClusterCommand, NewRollout, RolloutDirection, RolloutOperation,
};
use baton_rollout::cluster::signed_command::{
    CommandEnvelope, ExternallySignedCommand, OperatorSignature,
};

/// First request number of drafts. The numbers of this node's own requests stay below.
const DRAFT_NUMBER_MIN: u64 = 1 << 63;

/// Maximum size of an order in bytes: names, and the person who acts.
const STATEMENT_BYTES_MAX: usize = 1024;

/// Signature of an operator outside the mesh, with the verified credential.
#[derive(Clone, Debug)]
pub struct ExternalOperator {
    /// Signature of the order.
    pub signature: OperatorSignature,
    /// Credential of the key that signed the order.
    pub credential: Credential,
}

impl Node {
    /// Drafts an order to deploy a release, for an operator outside the mesh to sign. `random` makes it differ from all others.
    ///
    /// # Errors
    /// There is no such group.
    pub fn draft_deployment(
        &self,
        random: u64,
        group: GroupName,
        release: ReleaseId,
        skips_guard: bool,
        person: String,
    ) -> Result<Vec<u8>, OperationError> {
        let expected = self.group_generation(&group)?;
        // A CI system goes back to an earlier release by running its old job again.
        let known = self.cluster().groups().get(&group);
        let direction =
            known.map_or(RolloutDirection::Forward, |group| group.direction_to(release));
        let new = NewRollout {
            group,
            release,
            expected,
            direction,
            skips_guard,
            allow_downtime: false,
            person,
        };
        self.draft(random, ClusterCommand::CreateRollout(new))
    }

    /// Like [`Self::draft_deployment`], for an order about the rollout under way.
    ///
    /// # Errors
    /// There is no such rollout.
    pub fn draft_steering(
        &self,
        random: u64,
        group: GroupName,
        order: RolloutOperation,
        person: String,
    ) -> Result<Vec<u8>, OperationError> {
        self.draft(random, self.build_command(Operation::Steer { group, order, person })?)
    }

    fn draft(&self, random: u64, command: ClusterCommand) -> Result<Vec<u8>, OperationError> {
        let allowed =
            self.cluster().check_level(Level::for_frame(&codec::encode(&command)), &command);
        allowed.map_err(|rejection| OperationError::Refused(rejection.to_string()))?;
        Ok(codec::encode(&CommandEnvelope {
            mesh: self.config.mesh,
            by: self.config.node,
            request: random | DRAFT_NUMBER_MIN,
            after: self.cluster().applied(),
            command,
        }))
    }

    /// Gives an order that this node has drafted and an operator has signed.
    pub(super) fn submit_external_command(
        &mut self,
        now: Instant,
        id: RequestId,
        order: ExternallySignedCommand,
    ) {
        let added = self.verify_external_command(&order).and_then(|(statement, credential)| {
            let CommandEnvelope { request, after, command, .. } = statement;
            let by = ExternalOperator { signature: order.by_operator, credential };
            let asker = Requester::User(id);
            let is_added = self.requests.add_external(now, asker, request, after, command, by);
            is_added.then_some(()).ok_or(OperationError::Busy)
        });
        if let Err(failure) = added {
            self.outputs.push_back(Output::Response(id, Err(failure)));
        }
    }

    /// Checks an order from outside. This node signs it too, so it must be of a kind that it drafts: with this
    /// node's signature, another command would speak for this server.
    pub(super) fn verify_external_command(
        &self,
        order: &ExternallySignedCommand,
    ) -> Result<(CommandEnvelope, Credential), OperationError> {
        let refused = |text: String| OperationError::Refused(text);
        if order.statement.len() > STATEMENT_BYTES_MAX {
            return Err(refused("the order is too long".to_owned()));
        }
        let (statement, credential) =
            order.verify(self.config.mesh).map_err(|error| refused(error.to_string()))?;
        let is_draft = statement.by == self.config.node
            && statement.request >= DRAFT_NUMBER_MIN
            && statement.after <= self.cluster().applied()
            && matches!(statement.command, ClusterCommand::CreateRollout(_) | ClusterCommand::Steer { .. })
            // This node encodes the order again, and the signature must fit.
            && codec::encode(&statement) == order.statement;
        if !is_draft {
            return Err(refused("this server has not drafted the order".to_owned()));
        }
        // The key of an operator gives its other orders only on a server.
        if let RequiredRole::Owner(steering) = statement.command.required_role(statement.by) {
            let checked = self.cluster().check_own_rollout(&credential, steering);
            checked.map_err(|reason| refused(reason.to_string()))?;
        }
        Ok((statement, credential))
    }
}
