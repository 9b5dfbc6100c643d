//! Recognizes a deploy command that is run a second time, for example after a lost connection.
//!
//! The first command may have ended at any point, or may still run because its server has not
//! noticed the loss. The second command watches the same [job](crate::job), or reuses its release.
//! The replicated log then decides whether the second command follows the existing rollout or
//! retries it: see [`baton_rollout::rollout::repeated_command`].

use baton_base::id::Version;
use baton_release::header::ReadHeader as _;
use baton_rollout::rollout::state::RolloutDirection;

use super::{DeployOptions, plan, seeding};
use crate::build;
use baton_api::context::ClientContext;
use baton_api::exit::CommandError;
use baton_api::problem::ProblemKind;
use baton_api::request::{Accepted, RolloutQuery};
use baton_api::view::{RolloutPlan, RolloutView};
use baton_host::store::ReleaseFile;
use baton_service::adopted::changes;
use baton_source::{ReleaseSource, definition};

/// Early check, before the slow steps, that rejects a deployment which would fail regardless of its
/// release.
pub(crate) struct DeployPreflight {
    pub(crate) plan: RolloutPlan,
    /// Version of a running rollout that the request may be repeating. If set, the check is
    /// deferred until the files are known.
    pub(crate) version_in_progress: Option<Version>,
}

impl DeployPreflight {
    pub(crate) async fn run(
        context: &ClientContext,
        options: &DeployOptions,
    ) -> Result<Self, CommandError> {
        let plan = plan::for_request(context, options, None).await?;
        let running_version = match options.direction {
            RolloutDirection::Once => None, // a follower tries no release twice
            _ => version_in_progress(context, options, &plan).await,
        };
        let preflight = Self { plan, version_in_progress: running_version };
        if preflight.version_in_progress.is_none() {
            preflight.check(context, options)?;
        }
        Ok(preflight)
    }

    fn check(&self, context: &ClientContext, options: &DeployOptions) -> Result<(), CommandError> {
        plan::check_plan(&self.plan, options)?;
        let blocker =
            changes::first_deploy_blocker(&context.data_dir, &options.group, &options.input_name);
        blocker
            .filter(|_| context.client.remote().is_none())
            .map_or(Ok(()), |reason| Err(CommandError::refused(reason)))
    }

    /// Returns the id of the release under way, if it was made of this source. Otherwise completes
    /// the check.
    pub(crate) async fn repeated_release(
        &self,
        context: &ClientContext,
        options: &DeployOptions,
        source: &ReleaseSource,
    ) -> Result<Option<String>, CommandError> {
        let Some(version) = &self.version_in_progress else { return Ok(None) };
        match matching_release(context, options, source, version).await {
            None => self.check(context, options).map(|()| None),
            release => Ok(release),
        }
    }
}

async fn conflicting_rollout(context: &ClientContext, plan: &RolloutPlan) -> Option<RolloutView> {
    plan.problems_of(ProblemKind::Conflict).next()?;
    context.client.rollout(&plan.group, &RolloutQuery::default()).await.ok()
}

/// Returns the version of the conflicting rollout, unless the request cannot refer to that release.
async fn version_in_progress(
    context: &ClientContext,
    options: &DeployOptions,
    plan: &RolloutPlan,
) -> Option<Version> {
    let version = conflicting_rollout(context, plan).await?.version;
    // A rebuild of a version adds a suffix to it.
    let may_match = options
        .version
        .as_ref()
        .is_none_or(|requested_version| version.starts_with(requested_version.as_str()));
    version.parse().ok().filter(|_| may_match)
}

/// Returns the id of the release with this version, if it was made of the same source. Builds
/// nothing.
async fn matching_release(
    context: &ClientContext,
    options: &DeployOptions,
    source: &ReleaseSource,
    version: &Version,
) -> Option<String> {
    if definition::needs_build(source).ok()? {
        let earlier_build = build::earlier_build(context, source, options.build_target()).await?;
        return (earlier_build.version == *version).then(|| earlier_build.id.to_string());
    }
    if source.path.is_file() {
        return Some(ReleaseFile::open(&source.path).ok()?.signed)
            .filter(|signed| signed.header().is_ok_and(|header| header.version == *version))
            .map(|signed| signed.id().to_string());
    }
    if options
        .version
        .as_ref()
        .or(source.version.as_ref())
        .is_some_and(|requested_version| requested_version != version)
    {
        return None;
    }
    // The store refuses other files under a version that exists.
    let seed_result =
        seeding::seed(context, source, options.service.clone(), Some(version.clone())).await;
    Some(seed_result.ok()?.release)
}

/// Returns the conflicting rollout, if it deploys the planned release.
pub(super) async fn repeated_rollout(
    context: &ClientContext,
    plan: &RolloutPlan,
) -> Option<RolloutView> {
    conflicting_rollout(context, plan)
        .await
        .filter(|rollout| plan.version.as_ref() == Some(&rollout.version))
}

/// If the mesh has responded with the rollout that already existed (`rollout_before`), prints
/// whether that rollout is retried or already running.
pub(super) async fn report_repetition(
    context: &ClientContext,
    rollout_before: Option<RolloutView>,
    accepted: &Accepted,
) {
    let Some(rollout_before) =
        rollout_before.filter(|rollout| accepted.rollout.as_ref() == Some(&rollout.id))
    else {
        return;
    };
    let rollout_now = context
        .client
        .rollout(&rollout_before.group, &RolloutQuery { id: accepted.rollout.clone() })
        .await;
    let state = match rollout_before.awaits_correction
        && rollout_now.is_ok_and(|rollout| !rollout.awaits_correction)
    {
        true => "had failed, and is tried again",
        false => "is under way already",
    };
    context.print_progress(|| format!("the {} {state}", rollout_before.title()));
}
