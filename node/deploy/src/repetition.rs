//! Deployment that is repeated, as after a lost connection. The first command may have ended at any point, or may still run
//! because its server has not noticed the loss. The second one watches the same [job](crate::job), or takes its release. The log then decides whether
//! the second order follows the rollout or tries it again: see [`baton_rollout::cluster::repeated_command`].

use baton_base::id::Version;
use baton_release::header::ReadHeader as _;
use baton_rollout::cluster::command::RolloutDirection;

use super::{Request, plan, seeding};
use crate::build;
use baton_api::caller::Caller;
use baton_api::exit::Failed;
use baton_api::request::{Accepted, Which};
use baton_api::view::{Plan, RolloutView};
use baton_host::store::ReleaseFile;
use baton_service::adopted::changes;
use baton_source::{Source, definition};

/// Check before the long steps, which refuses what would be refused for any release.
pub(crate) struct Preflight {
    pub(crate) plan: Plan,
    /// Version of a rollout that the request may repeat. Then the check waits until the files are known.
    pub(crate) under_way: Option<Version>,
}

impl Preflight {
    pub(crate) async fn of(caller: &Caller, request: &Request) -> Result<Self, Failed> {
        let plan = plan::for_request(caller, request, None).await?;
        let under_way = match request.direction {
            RolloutDirection::Once => None, // a follower tries no release twice
            _ => version_under_way(caller, request, &plan).await,
        };
        let preflight = Self { plan, under_way };
        if preflight.under_way.is_none() {
            preflight.check(caller, request)?;
        }
        Ok(preflight)
    }

    fn check(&self, caller: &Caller, request: &Request) -> Result<(), Failed> {
        plan::check_plan(&self.plan, request)?;
        let obstacle = changes::obstacle(&caller.data_dir, &request.group, &request.what);
        obstacle
            .filter(|_| caller.client.remote().is_none())
            .map_or(Ok(()), |why| Err(Failed::refused(why)))
    }

    /// Returns the id of the release under way, if it was made of this source. Otherwise completes the check.
    pub(crate) async fn repeated_release(
        &self,
        caller: &Caller,
        request: &Request,
        source: &Source,
    ) -> Result<Option<String>, Failed> {
        let Some(version) = &self.under_way else { return Ok(None) };
        match release_of(caller, request, source, version).await {
            None => self.check(caller, request).map(|()| None),
            release => Ok(release),
        }
    }
}

async fn in_the_way(caller: &Caller, plan: &Plan) -> Option<RolloutView> {
    plan.conflict.as_ref()?;
    caller.client.rollout(&plan.group, &Which::default()).await.ok()
}

/// Returns the version of the rollout that is in the way of a plan, unless the request cannot mean that release.
async fn version_under_way(caller: &Caller, request: &Request, plan: &Plan) -> Option<Version> {
    let version = in_the_way(caller, plan).await?.version;
    // A further build of a version has a suffix.
    let may_be_meant =
        request.version.as_ref().is_none_or(|named| version.starts_with(named.as_str()));
    version.parse().ok().filter(|_| may_be_meant)
}

/// Returns the id of the release with this version, if it was made of the same source. Builds nothing.
async fn release_of(
    caller: &Caller,
    request: &Request,
    source: &Source,
    version: &Version,
) -> Option<String> {
    if definition::needs_build(source).ok()? {
        let earlier = build::earlier_build(caller, source, request.wanted()).await?;
        return (earlier.version == *version).then(|| earlier.id.to_string());
    }
    if source.path.is_file() {
        return Some(ReleaseFile::open(&source.path).ok()?.signed)
            .filter(|signed| signed.header().is_ok_and(|header| header.version == *version))
            .map(|signed| signed.id().to_string());
    }
    if request.version.as_ref().or(source.version.as_ref()).is_some_and(|named| named != version) {
        return None;
    }
    // The store refuses other files under a version that exists.
    let seeded =
        seeding::seed(caller, source, request.service.clone(), Some(version.clone())).await;
    Some(seeded.ok()?.release)
}

/// Returns the rollout that is in the way of a plan, if it has the planned release.
pub(super) async fn rollout_of(caller: &Caller, plan: &Plan) -> Option<RolloutView> {
    in_the_way(caller, plan).await.filter(|rollout| plan.version.as_ref() == Some(&rollout.version))
}

/// Says what has become of an order, if the mesh has answered with the rollout that was there `before`.
pub(super) async fn tell(caller: &Caller, before: Option<RolloutView>, accepted: &Accepted) {
    let Some(before) = before.filter(|rollout| accepted.rollout.as_ref() == Some(&rollout.id))
    else {
        return;
    };
    let now = caller.client.rollout(&before.group, &Which { id: accepted.rollout.clone() }).await;
    let state = match before.awaits_correction && now.is_ok_and(|now| !now.awaits_correction) {
        true => "had failed, and is tried again",
        false => "is under way already",
    };
    caller.tell(|| format!("the {} {state}", before.title()));
}

/// Refuses the retry of a failed rollout if that would discard a database, which a container may have got since the first attempt.
pub(super) fn check_retry(repeated: Option<&RolloutView>, plan: &Plan) -> Result<(), Failed> {
    let is_retry = repeated.is_some_and(|rollout| rollout.awaits_correction);
    plan.discarded.as_ref().filter(|_| is_retry).map_or(Ok(()), |why| Err(Failed::refused(why)))
}
