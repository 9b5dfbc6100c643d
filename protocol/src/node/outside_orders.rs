//! Orders that come from outside the mesh, for example from a CI system. This node drafts the order, the operator's key
//! signs it elsewhere, and this node gives it. So the key never comes here.

use crate::node::Node;
use crate::node::event::{Failure, Operation, Output};
use crate::node::requests::Asker;
use baton_base::codec;
use baton_base::id::{GroupName, ReleaseId, RequestId};
use baton_base::level::Level;
use baton_base::time::Instant;
use baton_mesh::trust::credential::Credential;
use baton_rollout::fleet::authority::Authority;
use baton_rollout::fleet::command::{Command, Direction, NewRollout, Order};
use baton_rollout::fleet::signed_command::{OperatorSignature, OutsideOrder, Statement};

/// First request number of drafts. The numbers of this node's own requests stay below.
const FIRST_DRAFT: u64 = 1 << 63;

/// Maximum size of an order in bytes: names, and the person who acts.
const STATEMENT_BYTES_MAX: usize = 1024;

/// Signature of an operator outside the mesh, with the verified credential.
#[derive(Clone, Debug)]
pub struct Outsider {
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
    ) -> Result<Vec<u8>, Failure> {
        let expected = self.generation(&group)?;
        // A CI system goes back to an earlier release by running its old job again.
        let known = self.fleet().groups().get(&group);
        let direction = known.map_or(Direction::Forward, |group| group.direction_to(release));
        let new = NewRollout {
            group,
            release,
            expected,
            direction,
            skips_guard,
            allow_downtime: false,
            person,
        };
        self.draft(random, Command::CreateRollout(new))
    }

    /// Like [`Self::draft_deployment`], for an order about the rollout under way.
    ///
    /// # Errors
    /// There is no such rollout.
    pub fn draft_steering(
        &self,
        random: u64,
        group: GroupName,
        order: Order,
        person: String,
    ) -> Result<Vec<u8>, Failure> {
        self.draft(random, self.command(Operation::Steer { group, order, person })?)
    }

    fn draft(&self, random: u64, command: Command) -> Result<Vec<u8>, Failure> {
        let allowed =
            self.fleet().check_level(Level::for_frame(&codec::encode(&command)), &command);
        allowed.map_err(|refusal| Failure::Refused(refusal.to_string()))?;
        Ok(codec::encode(&Statement {
            mesh: self.config.mesh,
            by: self.config.node,
            request: random | FIRST_DRAFT,
            after: self.fleet().applied(),
            command,
        }))
    }

    /// Gives an order that this node has drafted and an operator has signed.
    pub(super) fn give_outside_order(&mut self, now: Instant, id: RequestId, order: OutsideOrder) {
        let added = self.read_outside_order(&order).and_then(|(statement, credential)| {
            let Statement { request, after, command, .. } = statement;
            let by = Outsider { signature: order.by_operator, credential };
            let asker = Asker::Person(id);
            let is_added = self.requests.add_outside(now, asker, request, after, command, by);
            is_added.then_some(()).ok_or(Failure::Busy)
        });
        if let Err(failure) = added {
            self.outputs.push_back(Output::Answer(id, Err(failure)));
        }
    }

    /// Checks an order from outside. This node signs it too, so it must be of a kind that it drafts: with this
    /// node's signature, another command would speak for this server.
    pub(super) fn read_outside_order(
        &self,
        order: &OutsideOrder,
    ) -> Result<(Statement, Credential), Failure> {
        let refused = |text: String| Failure::Refused(text);
        if order.statement.len() > STATEMENT_BYTES_MAX {
            return Err(refused("the order is too long".to_owned()));
        }
        let (statement, credential) =
            order.verify(self.config.mesh).map_err(|error| refused(error.to_string()))?;
        let is_draft = statement.by == self.config.node
            && statement.request >= FIRST_DRAFT
            && statement.after <= self.fleet().applied()
            && matches!(statement.command, Command::CreateRollout(_) | Command::Steer { .. })
            // This node encodes the order again, and the signature must fit.
            && codec::encode(&statement) == order.statement;
        if !is_draft {
            return Err(refused("this server has not drafted the order".to_owned()));
        }
        // The key of an operator gives its other orders only on a server.
        if let Authority::Owner(steering) = statement.command.authority(statement.by) {
            let checked = self.fleet().check_own_rollout(&credential, steering);
            checked.map_err(|why| refused(why.to_string()))?;
        }
        Ok((statement, credential))
    }
}
