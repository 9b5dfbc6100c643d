//! Order of the releases for a group. On one server, they are made in the order of their commands, so that older code replaces no newer code.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use baton_base::collect::CollectTree as _;
use baton_base::id::{ChunkHash, GroupName};

use crate::{Request, build};
use baton_api::caller::Caller;
use baton_api::exit::{Exit, Failed};
use baton_files::access::Access;
use baton_files::file::replace_private;
use baton_source::upload::cache::Cache;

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
    /// Versions that the mesh had when the turn began.
    known: BTreeSet<String>,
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
        let (lock, earlier) =
            enqueue(&directory.join(format!("{group}.queue"))).map_err(Failed::error)?;
        let mut is_told = false;
        while earlier.iter().any(is_taken) || build::is_under_way(group) {
            if begun.elapsed() >= WAITS_FOR {
                return Err(Failed {
                    message: format!(
                        "another release for {group} is still being made on this server"
                    ),
                    exit: Exit::Conflict,
                });
            }
            if !std::mem::replace(&mut is_told, true) {
                let here = caller.client.status().await?.node.unwrap_or_default();
                caller.tell(|| {
format!("waits for an earlier command, which is making a release for {group}. To stop its build, on {here}: systemctl stop baton-build@{group}")
                });
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        let builds = caller.client.builds(&group).await?;
        let (variables, past) = (builds.variables, caller.client.past_rollouts(group).await?);
        let released = builds.releases.iter().map(|release| release.version.to_string());
        let known = released.chain(past.into_iter().map(|rollout| rollout.version)).collect_set();
        let wish = upload.map(|upload| {
            serde_json::to_string(&(upload.to_string(), service, version, variables))
        });
        let wish = wish.transpose().map_err(Failed::error)?;
        Ok(Self { _lock: lock, note: directory.join(format!("{group}.last")), wish, known })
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

    /// Refuses a finished build if the group has got a release that was made meanwhile, as on another server. That may be newer code.
    pub(super) async fn check_overtaken(
        &self,
        caller: &Caller,
        group: &GroupName,
    ) -> Result<(), Failed> {
        let past = caller.client.past_rollouts(group).await?;
        let Some(other) = past.first().filter(|last| !self.known.contains(&last.version)) else {
            return Ok(());
        };
        let message = format!(
            "{} was deployed to {group} during this build, and may be newer, so these files are not deployed. To replace it, run the same command again",
            other.version
        );
        Err(Failed { message, exit: Exit::Conflict })
    }

    /// Records the release of the upload, for a command that repeats this one.
    pub(super) fn record(&self, release: &str) -> Result<(), Failed> {
        let Some(wish) = &self.wish else { return Ok(()) };
        replace_private(&self.note, &format!("{wish}{release}"))
            .map_err(|error| Failed::error(format!("{}: {error}", self.note.display())))
    }
}

/// Takes the last place in a queue, which is a directory with a locked file for each process. Returns that file, and those before it.
fn enqueue(queue: &Path) -> io::Result<(File, Vec<File>)> {
    let directory = Access::Private.directory(queue).and_then(|()| File::open(queue))?;
    directory.lock()?;
    let mut earlier = Vec::new();
    for entry in fs::read_dir(queue)? {
        let path = entry?.path();
        match File::open(&path)? {
            place if is_taken(&place) => earlier.push(place),
            _ => fs::remove_file(path)?,
        }
    }
    let own = Access::Private.file(queue.join(std::process::id().to_string()))?;
    own.lock().map(|()| (own, earlier))
}

fn is_taken(place: &File) -> bool {
    place.try_lock_shared().is_err()
}
