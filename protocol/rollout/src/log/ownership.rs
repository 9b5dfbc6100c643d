//! What a deploy key (a key that may only deploy) may do with the rollouts that it has started
//! (rule Own work of `docs/safety.md`).

use super::command::RolloutOperation;
use super::event::{ClusterEvent, CommandRejection};
use super::signed_command::VerifiedCommand;
use crate::rollout::state::RolloutPhase;
use crate::state::ClusterState;
use baton_base::id::{GroupName, KeyName, RolloutId};
use baton_base::mutant::{self, Mutant};
use baton_base::time::UnixTime;
use baton_mesh::trust::credential::{Credential, Permission};

/// An action on a rollout, submitted while the rollout was in `stage`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RolloutOperationRequest<'a> {
    pub(crate) group: &'a GroupName,
    pub(crate) rollout: RolloutId,
    pub(crate) stage: usize,
    pub(crate) operation: RolloutOperation,
}

/// Why a deploy key may not do what it requested.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyRejection {
    #[error(
        "the key {key} lacks the right \"{permission}\" in {group}. To make a key that has it: \
         baton key new NAME --service SERVICE --deploy {group}{}",
        option_for(*.permission)
    )]
    MissingPermission { key: KeyName, permission: Permission, group: GroupName },
    /// No permission of a deploy key covers this action.
    #[error("only a person who manages the group can pause or resume a rollout")]
    NeedsOperator,
    /// Another key has started the rollout.
    #[error("the key {0} has not ordered rollout {1}, and can only steer its own rollouts")]
    OtherOwner(KeyName, RolloutId),
    /// An admin has paused the rollout.
    #[error(
        "a person has paused rollout {0}, so only a person who manages the group can go on with \
         it or end it"
    )]
    PausedByAdmin(RolloutId),
    /// Aborting a rollback would leave servers on the release that they must leave.
    #[error("rollout {0} goes back, and only a person who manages the group can stop that")]
    RollingBack(RolloutId),
    /// The promotion would skip something other than an approval.
    #[error(
        "rollout {0} awaits no approval, and a key passes nothing else. To see what it waits \
         for: baton rollout show -g {1}"
    )]
    NotAwaitingApproval(RolloutId, GroupName),
}

/// Returns the `baton key new` option for a permission, with a leading space. Building and rolling
/// back need no option.
fn option_for(permission: Permission) -> String {
    match permission {
        Permission::Rollback | Permission::Build => String::new(),
        Permission::Promote | Permission::Logs | Permission::Dockerfile => {
            format!(" --{permission}")
        }
    }
}

pub fn check_permission(
    key: &Credential,
    permission: Permission,
    group: &GroupName,
) -> Result<(), KeyRejection> {
    let missing_permission_error = || KeyRejection::MissingPermission {
        key: key.name.clone(),
        permission,
        group: group.clone(),
    };
    key.rights.permits(permission, group).then_some(()).ok_or_else(missing_permission_error)
}

impl ClusterState {
    /// Checks that the key is an operator of the group, or may take this action on a rollout that
    /// it has started.
    pub(crate) fn check_owner(
        &self,
        now: UnixTime,
        operator: Option<&Credential>,
        request: RolloutOperationRequest<'_>,
    ) -> Result<(), CommandRejection> {
        let deployer =
            operator.filter(|key| !self.credentials.newest(key).rights.permissions.is_empty());
        match (self.check_operator(now, operator, Some(request.group)), deployer) {
            (Err(CommandRejection::MissingRight { .. }), Some(key)) => self
                .check_own_rollout(key, request)
                .map_err(|reason| CommandRejection::InvalidState(reason.to_string())),
            (result, _) => result,
        }
    }

    /// Checks an action against the key's permissions alone, ignoring operator rights.
    pub fn check_own_rollout(
        &self,
        key: &Credential,
        RolloutOperationRequest { group, rollout: id, stage, operation: order }: RolloutOperationRequest<'_>,
    ) -> Result<(), KeyRejection> {
        let key = self.credentials.newest(key);
        let permission = match order {
            RolloutOperation::Abort | RolloutOperation::Rollback => Permission::Rollback,
            RolloutOperation::Promote => Permission::Promote,
            RolloutOperation::Pause | RolloutOperation::Resume => {
                return Err(KeyRejection::NeedsOperator);
            }
        };
        check_permission(key, permission, group)?;
        let mut rollouts = self.groups.get(group).into_iter().flat_map(|group| &group.rollouts);
        let own_rollout =
            rollouts.find(|rollout| rollout.id == id && rollout.owner == Some(key.key));
        let rollout = own_rollout.ok_or_else(|| KeyRejection::OtherOwner(key.name.clone(), id))?;
        let is_stage_passed = rollout.approved || stage < rollout.stage;
        match order {
            _ if mutant::active(Mutant::KeyPassesAnything) => Ok(()),
            _ if matches!(rollout.phase, RolloutPhase::Paused { is_manual: true, .. }) => {
                Err(KeyRejection::PausedByAdmin(id))
            }
            RolloutOperation::Abort | RolloutOperation::Promote if rollout.is_rolling_back() => {
                Err(KeyRejection::RollingBack(id))
            }
            RolloutOperation::Promote if !is_stage_passed && !rollout.awaits_approval() => {
                Err(KeyRejection::NotAwaitingApproval(id, group.clone()))
            }
            _ => Ok(()),
        }
    }

    /// Returns whether the command is signed by an operator of the group.
    pub(crate) fn is_by_operator(&self, verified: &VerifiedCommand, group: &GroupName) -> bool {
        self.check_operator(verified.at, verified.operator.as_ref(), Some(group)).is_ok()
    }

    /// Gives the approval that a stage waits for. Unlike a promotion, this starts no new attempt,
    /// so the error guard keeps its observations.
    pub(crate) fn approve(
        &mut self,
        name: &GroupName,
        (id, stage): (RolloutId, usize),
        now: UnixTime,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let (group, rollout) = (self.group(name)?, self.active_rollout(name)?);
        if rollout.id != id {
            return Err(rollout.conflict());
        }
        if rollout.approved || rollout.stage != stage {
            return Ok(vec![ClusterEvent::RolloutChanged(id)]);
        }
        if let Some(window) = group.freeze_for(rollout.release, now).filter(|_| !rollout.is_urgent)
        {
            return Err(CommandRejection::Frozen { group: name.clone(), window });
        }
        let rollout = self.active_rollout_mut(name)?;
        (rollout.phase, rollout.approved) = (RolloutPhase::Forward, true);
        let group = self.group_mut(name)?;
        group.generation = group.generation.next();
        Ok(vec![ClusterEvent::RolloutChanged(id), ClusterEvent::GroupChanged(name.clone())])
    }
}
