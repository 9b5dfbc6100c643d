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
use baton_rollout::log::authorization::RequiredRole;
use baton_rollout::log::command::{ClusterCommand, NewRollout, RolloutOperation};
use baton_rollout::log::signed_command::{
    CommandEnvelope, ExternallySignedCommand, OperatorSignature,
};
use baton_rollout::rollout::state::RolloutDirection;

/// Lowest request number of a draft. The numbers of local requests stay below it.
const DRAFT_NUMBER_MIN: u64 = 1 << 63;

/// Maximum size of an external command, which holds little more than a few names.
const EXTERNAL_COMMAND_BYTES_MAX: usize = 1024;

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
        (skips_guard, canary): (bool, Option<u8>),
        person: String,
    ) -> Result<Vec<u8>, OperationError> {
        let expected_generation = self.group_generation(&group)?;
        self.check_rollback(&group, release)?;
        // A CI system rolls back to an earlier release by running its old job again.
        let group_state = self.cluster().groups().get(&group);
        let direction =
            group_state.map_or(RolloutDirection::Forward, |group| group.direction_to(release));
        let new_rollout = NewRollout {
            group,
            release,
            expected_generation,
            direction,
            skips_error_guard: skips_guard,
            allow_downtime: false,
            canary,
            person,
        };
        self.draft(random, ClusterCommand::CreateRollout(new_rollout))
    }

    /// Like [`Self::draft_deployment`], for a command that controls the active rollout.
    ///
    /// # Errors
    /// The group has no active rollout.
    pub fn draft_steering(
        &self,
        random: u64,
        group: GroupName,
        operation: RolloutOperation,
        person: String,
    ) -> Result<Vec<u8>, OperationError> {
        self.draft(random, self.build_command(Operation::Steer { group, operation, person })?)
    }

    fn draft(&self, random: u64, command: ClusterCommand) -> Result<Vec<u8>, OperationError> {
        let level_check =
            self.cluster().check_level(Level::for_frame(&codec::encode(&command)), &command);
        level_check.map_err(|rejection| OperationError::Refused(rejection.explain()))?;
        Ok(codec::encode(&CommandEnvelope {
            mesh: self.config.mesh,
            by: self.config.node,
            request_number: random | DRAFT_NUMBER_MIN,
            applied_index: self.cluster().applied(),
            command,
        }))
    }

    /// Submits a command that this node has drafted and an operator has signed.
    pub(super) fn submit_external_command(
        &mut self,
        now: Instant,
        request_id: RequestId,
        external_command: ExternallySignedCommand,
    ) {
        let result =
            self.verify_external_command(&external_command).and_then(|(envelope, credential)| {
                let CommandEnvelope {
                    request_number: request, applied_index: after, command, ..
                } = envelope;
                let operator =
                    ExternalOperator { signature: external_command.operator_signature, credential };
                let requester = Requester::User(request_id);
                let is_added =
                    self.requests.add_external(now, requester, request, after, command, operator);
                is_added.then_some(()).ok_or(OperationError::Busy)
            });
        if let Err(failure) = result {
            self.outputs.push_back(Output::Response(request_id, Err(failure)));
        }
    }

    /// Verifies an external command. This node co-signs it, so only the kinds that it drafts are
    /// accepted: any other command would act in this server's name.
    pub(super) fn verify_external_command(
        &self,
        external_command: &ExternallySignedCommand,
    ) -> Result<(CommandEnvelope, Credential), OperationError> {
        let refused = |text: String| OperationError::refused(text);
        if external_command.envelope_bytes.len() > EXTERNAL_COMMAND_BYTES_MAX {
            return Err(refused("the order is too long".to_owned()));
        }
        let (envelope, credential) = external_command
            .verify(self.config.mesh)
            .map_err(|error| refused(error.to_string()))?;
        let is_draft = envelope.by == self.config.node
            && envelope.request_number >= DRAFT_NUMBER_MIN
            && envelope.applied_index <= self.cluster().applied()
            && matches!(envelope.command, ClusterCommand::CreateRollout(_) | ClusterCommand::Steer { .. })
            // This node encodes the command again, and the operator's signature must still match.
            && codec::encode(&envelope) == external_command.envelope_bytes;
        if !is_draft {
            return Err(refused("this server has not drafted the order".to_owned()));
        }
        // From outside the mesh, a key may only abort, roll back or promote its own rollouts.
        // Anything else must be submitted on a server.
        if let RequiredRole::Owner(steering) = envelope.command.required_role(envelope.by) {
            let ownership_check = self.cluster().check_own_rollout(&credential, steering);
            ownership_check.map_err(|reason| refused(reason.to_string()))?;
        }
        Ok((envelope, credential))
    }
}
