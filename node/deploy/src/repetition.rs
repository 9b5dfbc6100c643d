//! Deployment that is repeated, as after a lost connection. The first command may have ended at any point, or may still run
//! because its server has not noticed the loss. The second one watches the same [job](crate::job), or takes its release. The log then decides whether
//! the second order follows the rollout or tries it again: see [`baton_protocol::fleet::repetition`].

use std::fs::{self, File};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use baton_protocol::fleet::command::Direction;
use baton_protocol::id::{ChunkHash, Version};

use super::{Request, plan, seeding};
use crate::build;
use baton_api::caller::Caller;
use baton_api::exit::{Exit, Failed};
use baton_api::request::{Accepted, Which};
use baton_api::view::{Plan, RolloutView};
use baton_files::access::Access;
use baton_files::file::replace_private;
use baton_host::store::ReleaseFile;
use baton_service::adopted::changes;
use baton_source::upload::cache::Cache;
use baton_source::{Source, definition};

/// Longest wait for the build of an earlier command.
const WAITS_FOR: Duration = Duration::from_secs(3600);

const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Right to build for a group, or to make a release of an upload. One process on a server has it at a time.
pub(super) struct Turn {
    _lock: File,
    /// File with the `wish` of the group's last upload, and the id of its release.
    note: PathBuf,
    /// Text that is the same for commands that ask for the same release, while builds get the same variables.
    wish: Option<String>,
}

impl Turn {
    /// Waits for the turn.
    pub(super) async fn take(
        caller: &Caller,
        request: &Request,
        upload: Option<ChunkHash>,
    ) -> Result<Self, Failed> {
        let Request { group, service, version, .. } = request;
        let (directory, begun) = (Cache::here()?.directory, Instant::now());
        let lock =
            Access::Private.file(directory.join(format!("{group}.lock"))).map_err(Failed::error)?;
        let mut is_told = false;
        while lock.try_lock().is_err() || build::is_under_way(group) {
            if begun.elapsed() >= WAITS_FOR {
                return Err(Failed {
                    message: format!(
                        "another release for {group} is still being made on this server"
                    ),
                    exit: Exit::Conflict,
                });
            }
            if !std::mem::replace(&mut is_told, true) {
                caller.tell(|| {
                    format!("waits for an earlier command, which is making a release for {group}")
                });
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        let variables = caller.client.builds(&group).await?.variables;
        let wish = upload.map(|upload| {
            serde_json::to_string(&(upload.to_string(), service, version, variables))
        });
        let wish = wish.transpose().map_err(Failed::error)?;
        Ok(Self { _lock: lock, note: directory.join(format!("{group}.last")), wish })
    }

    /// Returns the release that an earlier command has made of the same files, unless its service has a newer one.
    pub(super) async fn earlier_release(&self, caller: &Caller) -> Result<Option<String>, Failed> {
        let Some(wish) = &self.wish else { return Ok(None) };
        let (note, all) =
            (fs::read_to_string(&self.note).unwrap_or_default(), caller.client.releases().await?);
        let found = all
            .iter()
            .find(|it| it.registered && it.staged_here && note.strip_prefix(wish) == Some(&it.id));
        let Some(release) = found.filter(|found| {
            all.iter().all(|it| it.service != found.service || it.sequence <= found.sequence)
        }) else {
            return Ok(None);
        };
        caller.tell(|| format!("release {} {} was made of these files before; to make another one, choose a new --version", release.service, release.version));
        Ok(Some(release.id.clone()))
    }

    /// Records the release of the upload, and lets the next command go on.
    pub(super) fn end(self, release: &str) -> Result<(), Failed> {
        let Some(wish) = &self.wish else { return Ok(()) };
        replace_private(&self.note, &format!("{wish}{release}"))
            .map_err(|error| Failed::error(format!("{}: {error}", self.note.display())))
    }
}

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
            Direction::Once => None, // a follower tries no release twice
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
