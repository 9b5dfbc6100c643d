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

/// Returns the commands that apply. `may_promote` says whether the current stage is complete, and
/// `freeze` describes the freeze that the group is in.
pub(super) fn available_actions(
    view: &RolloutView,
    may_promote: bool,
    freeze: Option<String>,
) -> Vec<RolloutAction> {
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
        let freeze =
            freeze.map(|window| format!(" This overrides the freeze of {group}, {window}."));
        let step = step + &freeze.unwrap_or_default();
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
    let rollback = view.returns_to.as_ref().or(view.earlier_version.as_ref()).map(|previous| {
        // Only a rollout that has completed, or that is under way, says what the servers run.
        let is_known = previous != version && !back && view.phase != RolloutState::Aborted;
        let versions = if is_known { version } else { "another version" };
        format!(
            "All servers of {group} that run {versions} will return to {previous}, {pace}. Tasks, such as a migration, will not be \
             undone."
        )
    });
    let action = |(order, effect): (RolloutOperation, Option<String>)| {
        // A confirmation holds only for the words that the admin has read.
        let words = blake3::hash(effect.as_ref()?.as_bytes()).to_hex();
        let state = format!("{id}/{stage}/{back}/{over}/{switch:?}/{words:.16}");
        Some(RolloutAction { order, effect: effect?, state })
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
