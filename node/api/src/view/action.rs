//! The operator commands (pause, resume, promote, roll back, abort) that apply to a rollout in its
//! current state, each with a description of its effect.

use baton_rollout::log::command::RolloutOperation;
use serde::{Deserialize, Serialize};

use super::{RolloutState, RolloutView};

/// Order that a person can give now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "Action"))]
pub struct RolloutAction {
    /// Order to give.
    pub order: RolloutOperation,
    /// Consequences, for the person to confirm.
    pub effect: String,
    /// State of the rollout for which the consequences hold. The order is refused if the state has changed.
    pub state: String,
}

impl RolloutAction {
    /// Returns the button label.
    pub fn label(&self) -> &'static str {
        match self.order {
            RolloutOperation::Pause => "Pause",
            RolloutOperation::Resume => "Resume",
            RolloutOperation::Promote => "Promote",
            RolloutOperation::Abort => "Abort",
            RolloutOperation::Rollback => "Roll back",
        }
    }
}

/// Returns the commands that apply. `may_promote` says whether the current stage is complete.
pub(super) fn available_actions(view: &RolloutView, may_promote: bool) -> Vec<RolloutAction> {
    let RolloutView { id, group, version, stage, back, over, switch, arrived, total, .. } = view;
    let is_paused = view.phase == RolloutState::Paused;
    let pace = format!("at most {} at once", view.limit.unwrap_or(1));
    let pause = (!over && !is_paused).then(|| {
        "Servers that have begun will finish, and no others will begin until somebody resumes."
            .to_owned()
    });
    // Resuming a rollout that awaits approval would only pause it again for the same approval.
    let resume = (is_paused && !view.awaits_approval).then(|| {
        let target = view.previous.as_ref().filter(|_| *back).unwrap_or(version);
        format!("The servers of {group} will go on to {target}, {pace}. Those that have failed will try again.")
    });
    let promote = may_promote.then(|| {
        if arrived == total {
            return format!(
                "The watch will end now, and baton will no longer take {version} back by itself."
            );
        }
        let step = match view.stage_plan.get(*stage).filter(|_| switch.is_none()) {
            None => format!("All users of {group} will move to {version} at once."),
            Some(next) => format!("The next stage will begin: {version} on {next}."),
        };
        match view.awaits_approval {
            true => step,
            false => {
                format!("{step} baton will not wait for the rest of the soak or for the gates.")
            }
        }
    });
    let abort = (!over).then(|| {
        format!(
            "The rollout will stop for good, with {arrived} of {total} servers done. Each server will keep the release that it \
             has, so {group} may run two versions."
        )
    });
    let rollback = view.returns_to.as_ref().map(|previous| {
        // After an aborted rollback, `version` is the one to return to.
        let versions = if previous == version { "another version" } else { version };
        format!(
            "All servers of {group} that run {versions} will return to {previous}, {pace}. Tasks, such as a migration, will not be \
             undone."
        )
    });
    let state = format!("{id}/{stage}/{back}/{over}/{switch:?}");
    let action = |(order, effect): (RolloutOperation, Option<String>)| {
        Some(RolloutAction { order, effect: effect?, state: state.clone() })
    };
    let effects = [
        (RolloutOperation::Pause, pause),
        (RolloutOperation::Resume, resume),
        (RolloutOperation::Promote, promote),
        (RolloutOperation::Rollback, rollback),
        (RolloutOperation::Abort, abort),
    ];
    effects.into_iter().filter_map(action).collect()
}
