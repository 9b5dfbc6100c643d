//! Operator commands from outside the mesh, for example from a CI system. This node drafts the
//! command, the operator signs the draft elsewhere, and this node submits it. So the operator's key
//! never reaches this node.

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

/// Lowest request number of a draft. The numbers of local requests stay below it.
const DRAFT_NUMBER_MIN: u64 = 1 << 63;

/// Maximum size of an external command, which holds little more than a few names.
const STATEMENT_BYTES_MAX: usize = 1024;

/// Signature of an operator outside the mesh, with the verified credential.
#[derive(Clone, Debug)]
pub struct ExternalOperator {
    pub signature: OperatorSignature,
    pub credential: Credential,
}

impl Node {
    /// Drafts a command to deploy a release, for an operator outside the mesh to sign. `random`
    /// makes the draft unique.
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
        // A CI system rolls back to an earlier release by running its old job again.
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

    /// Like [`Self::draft_deployment`], for a command that controls the active rollout.
    ///
    /// # Errors
    /// The group has no active rollout.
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

    /// Submits a command that this node has drafted and an operator has signed.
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

    /// Verifies an external command. This node co-signs it, so only the kinds that it drafts are
    /// accepted: any other command would act in this server's name.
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
            // This node encodes the command again, and the operator's signature must still match.
            && codec::encode(&statement) == order.statement;
        if !is_draft {
            return Err(refused("this server has not drafted the order".to_owned()));
        }
        // From outside the mesh, a key may only abort, roll back or promote its own rollouts.
        // Anything else must be submitted on a server.
        if let RequiredRole::Owner(steering) = statement.command.required_role(statement.by) {
            let checked = self.cluster().check_own_rollout(&credential, steering);
            checked.map_err(|reason| refused(reason.to_string()))?;
        }
        Ok((statement, credential))
    }
}
