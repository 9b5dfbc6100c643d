//! What a deployment of the previous version means while a rollout is under way. A pipeline can
//! thereby decline its canary, with the job that otherwise goes back to an earlier release.

use baton_base::id::{GroupName, Version};
use baton_rollout::log::command::RolloutOperation;

use crate::commands::control_rollout;
use baton_api::context::ClientContext;
use baton_api::exit::CommandError;
use baton_api::request::{Accepted, RolloutQuery};
use baton_api::view::RolloutView;
use baton_host::keys::local_signer;

/// Returns the rollout under way, if it goes back to `version`. A rollout that this key has started,
/// and that awaits its approval, is turned back for that.
///
/// Returns `None` if the request is an ordinary deployment.
pub async fn rollout_back_to(
    context: &ClientContext,
    group: &GroupName,
    version: &str,
) -> Result<Option<Accepted>, CommandError> {
    // The deployment reports any error.
    let Ok(rollout) = context.client.rollout(group, &RolloutQuery::default()).await else {
        return Ok(None);
    };
    let names_previous =
        rollout.previous.as_deref().is_some_and(|previous| is_named(previous, version));
    // A deployment replaces a rollout that has failed.
    if !names_previous || rollout.over || rollout.restart || rollout.awaits_correction {
        return Ok(None);
    }
    if rollout.back {
        context.print_progress(|| format!("the {} is under way already", rollout.title()));
    } else if rollout.awaits_approval && is_own(context, &rollout) {
        control_rollout(&context.client, group, RolloutOperation::Rollback).await?;
        context.print_progress(|| {
            format!("{} awaited its approval, and is taken back", rollout.version)
        });
    } else {
        return Ok(None);
    }
    Ok(Some(Accepted { rollout: Some(rollout.id), ..Accepted::default() }))
}

/// Whether a user who pastes `text` can mean `version`.
pub fn is_named(version: &str, text: &str) -> bool {
    version.parse::<Version>().is_ok_and(|version| version.is_named_by(text))
}

fn is_own(context: &ClientContext, rollout: &RolloutView) -> bool {
    let key = match context.client.remote() {
        Some(server) => Some(server.signer().credential().key),
        None => local_signer(context).ok().flatten().map(|signer| signer.credential().key),
    };
    key.is_some_and(|key| rollout.owner == Some(key.to_string()))
}
