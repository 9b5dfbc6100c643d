//! Command of a laptop that is repeated after a lost connection. The first one may have ended at any point, or may still run
//! because its server has not noticed the loss. The second one waits for its build, takes its release, and follows its rollout.

use std::fs::{self, File};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use baton_protocol::fleet::command::{Direction, Order};
use baton_protocol::fleet::findings::GuardResult;

use super::{Request, Typed};
use crate::build;
use baton_api::caller::{Caller, person};
use baton_api::exit::{Exit, Failed};
use baton_api::request::{Accepted, OrderRequest, Which};
use baton_api::view::{Plan, RolloutState};
use baton_files::access::Access;
use baton_files::file::replace_private;
use baton_source::upload::cache::Cache;

/// Longest wait for the build of an earlier command.
const WAITS_FOR: Duration = Duration::from_secs(3600);

const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Right to make a release of an upload for a group. One command on a server has it at a time.
pub(super) struct Turn {
    _lock: File,
    /// File with the `wish` of the group's last upload, and the id of its release.
    note: PathBuf,
    /// Text that is the same for commands that ask for the same release, while builds get the same variables.
    wish: String,
}

impl Turn {
    /// Waits for the turn. Returns `None` for a request without an upload.
    pub(super) async fn take(caller: &Caller, request: &Request) -> Result<Option<Self>, Failed> {
        let Request { typed: Typed::OnLaptop(Some(upload)), group, service, version, .. } = request
        else {
            return Ok(None);
        };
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
        let wish = serde_json::to_string(&(upload.to_string(), service, version, variables))
            .map_err(Failed::error)?;
        Ok(Some(Self { _lock: lock, note: directory.join(format!("{group}.last")), wish }))
    }

    /// Returns the release that an earlier command has made of the same files, unless its service has a newer one.
    pub(super) async fn earlier_release(&self, caller: &Caller) -> Result<Option<String>, Failed> {
        let (note, all) =
            (fs::read_to_string(&self.note).unwrap_or_default(), caller.client.releases().await?);
        let found = all.iter().find(|it| {
            it.registered && it.staged_here && note.strip_prefix(&self.wish) == Some(&it.id)
        });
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
        replace_private(&self.note, &format!("{}{release}", self.wish))
            .map_err(|error| Failed::error(format!("{}: {error}", self.note.display())))
    }
}

/// Returns the rollout that is in the way of a plan, if it is that of the wanted release: for a laptop any, and otherwise one that has
/// failed. That one is resumed, because a person who repeats a deployment may have mended its cause.
pub(super) async fn under_way(
    caller: &Caller,
    request: &Request,
    plan: &Plan,
    (release, direction): (&str, Direction),
) -> Option<Accepted> {
    let rollout = caller.client.rollout(&request.group, &Which::default()).await.ok()?;
    // To resume would overrule the error guard. A follower tries no release twice, and a resumed rollout keeps its options.
    let has_failed = rollout.phase == RolloutState::Paused
        && rollout.awaits_correction
        && !rollout.back
        && rollout.error_guard.as_ref().is_none_or(|it| it.result != Some(GuardResult::Failed))
        && direction != Direction::Once
        && !request.no_error_guard;
    if plan.conflict.is_none() || (request.typed == Typed::Here && !has_failed) {
        return None;
    }
    let releases = caller.client.releases().await.ok()?;
    let version = releases.iter().find(|it| it.id == release).map_or(release, |it| &it.version);
    if rollout.phase.is_over()
        || rollout.version != version
        || rollout.restart
        || rollout.settings.is_some()
    {
        return None;
    }
    let resume = OrderRequest { order: Order::Resume, person: person() };
    // A task that is not settled refuses this, and the reason of the pause says what to do about it.
    match has_failed && caller.client.steer(&request.group, &resume).await.is_ok() {
        true => caller.tell(|| format!("the rollout of {version} had failed, and is tried again")),
        false => caller.tell(|| format!("the rollout of {version} is under way already")),
    }
    Some(Accepted { rollout: Some(rollout.id), ..Accepted::default() })
}
