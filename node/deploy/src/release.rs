//! Release of a source on this server: one that an earlier command has made, or a new one, after its build.

use std::time::Duration;

use baton_api::caller::Caller;
use baton_api::exit::{Exit, Failed};
use baton_api::request::SeedRequest;
use baton_api::view::SeededView;
use baton_base::id::{ChunkHash, GroupName};
use baton_host::build_job::{Job, LOOK_EVERY};
use baton_mesh::trust::credential::Credential;
use baton_source::Source;
use tokio::task::{JoinHandle, spawn_blocking};

use crate::build::{self, Built, Files, Wanted};
use crate::repetition::Preflight;
use crate::turn::Turn;
use crate::{Request, checks, omissions, seeding};

/// Time for which finished files wait for the command of their key, and the times that it may be lost again while they are packed.
const RETURNS_WITHIN: Duration = Duration::from_secs(3600);
const SEEDS_MAX: usize = 3;

/// Process that makes a release. The sources may be the upload of a laptop.
pub(crate) enum Maker<'a> {
    /// A command whose files need no build.
    Command(Option<ChunkHash>, Preflight),
    /// A job with the key of this server.
    Job(Option<ChunkHash>),
    /// A job for a key on another machine.
    JobOfKey(Job, &'a Credential),
}

/// Release that the mesh has taken.
pub(crate) struct Made {
    pub id: String,
    /// Work that puts the installed files back for the next build, and ends the turn. No rollout waits for it.
    cleanup: Option<JoinHandle<()>>,
}

impl Made {
    /// Waits for the end of that work, and returns the id.
    pub async fn finish(self) -> String {
        if let Some(cleanup) = self.cleanup {
            // After a panic, the next build only copies these files again.
            let _ = cleanup.await;
        }
        self.id
    }
}

/// Returns the release for a source.
pub(crate) async fn make(
    caller: &Caller,
    request: &Request,
    source: Source,
    maker: Maker<'_>,
) -> Result<Made, Failed> {
    let mut turn = match maker {
        Maker::Command(None, _) => None,
        Maker::Command(upload, _) | Maker::Job(upload) => {
            Some(Turn::take(caller, request, upload).await?)
        }
        Maker::JobOfKey(..) => Some(Turn::take(caller, request, None).await?),
    };
    if let Some(turn) = turn.as_ref().filter(|_| !request.is_clean)
        && let Some(release) = turn.earlier_release(caller).await?
    {
        return Ok(Made { id: release, cleanup: None });
    }
    // A job may have waited for a build whose rollout is now in its way.
    let (preflight, job, key) = match maker {
        Maker::Command(_, preflight) => (preflight, None, None),
        Maker::Job(_) => (Preflight::of(caller, request).await?, None, None),
        Maker::JobOfKey(job, key) => (Preflight::of(caller, request).await?, Some(job), Some(key)),
    };
    let built = match preflight.repeated_release(caller, request, &source).await? {
        Some(release) => Built::Release(release),
        None => {
            checks::of_sources(caller, &request.group, &source.path).await;
            build::run(caller, &source, Wanted { key, ..request.wanted() }).await?
        }
    };
    let (id, files) = match built {
        Built::Release(release) => (Ok(release), None),
        Built::Files(mut files) => {
            if let Some(turn) = turn.as_ref().filter(|_| files.record.is_some()) {
                turn.check_overtaken(caller, &request.group).await?;
            }
            checks::of_files(caller, &request.group, &files.path).inspect_err(|_| {
                // The next attempt usually differs only in its command.
                turn.iter().for_each(|_| files.keep_installed(caller));
            })?;
            let seed = SeedRequest {
                source: files.path.clone(),
                service: request.service.clone(),
                version: files.version.clone(),
                origin: source.origin.clone(),
                build: files.record.clone(),
                job: job.map(|job| job.0),
            };
            let seeding = async {
                match job {
                    None => seeding::run(caller, &seed).await,
                    Some(job) => seed_for_key(caller, &seed, job, &mut turn).await,
                }
            };
            let seeded = tokio::join!(warn(caller, &request.group, &mut files), seeding).1?;
            caller.tell(|| seeding::in_words(&seeded));
            (registered(seeded), Some(files))
        }
    };
    let id = id.and_then(|id| turn.iter().try_for_each(|turn| turn.record(&id)).map(|()| id));
    let caller = caller.clone();
    let cleanup = spawn_blocking(move || {
        files.filter(|_| turn.is_some()).iter().for_each(|files| files.keep_installed(&caller));
        drop((source, turn));
    });
    match id {
        Ok(id) => Ok(Made { id, cleanup: Some(cleanup) }),
        Err(failed) => {
            let _ = cleanup.await;
            Err(failed)
        }
    }
}

/// Names what will be wrong with finished files in a group. Nothing is refused, so the files are packed meanwhile.
async fn warn(caller: &Caller, group: &GroupName, files: &mut Files) {
    let (teller, group, path) = (caller.clone(), group.clone(), files.path.clone());
    let omissions = spawn_blocking(move || omissions::tell(&teller, &group, &path, false));
    if let Some(inspection) = files.inspection.take() {
        inspection.run(caller).await;
    }
    if let Err(error) = omissions.await {
        caller.console.warn(&format!("warning: the files of the release are not checked: {error}"));
    }
}

/// Seeds files while the command of their key is there to sign them. Other builds do not wait for one that is gone.
async fn seed_for_key(
    caller: &Caller,
    seed: &SeedRequest,
    job: Job,
    turn: &mut Option<Turn>,
) -> Result<SeededView, Failed> {
    let gone = || Failed::error("the command has not signed its release in time; run it again");
    for _ in 0..SEEDS_MAX {
        let returns = async {
            while !job.is_polled() {
                *turn = None;
                tokio::time::sleep(LOOK_EVERY).await;
            }
        };
        tokio::time::timeout(RETURNS_WITHIN, returns).await.map_err(|_| gone())?;
        match seeding::run(caller, seed).await {
            Err(Failed { exit: Exit::Error, message }) => {
                caller.console.warn(&format!("warning: {message}"))
            }
            seeded => return seeded,
        }
    }
    Err(gone())
}

/// Returns the id of a release that the mesh has taken. Another service may have a release of the same version.
pub(crate) fn registered(seeded: SeededView) -> Result<String, Failed> {
    let Some(why) = seeded.obstacle else { return Ok(seeded.release) };
    let message = format!(
        "the release is packed, but the rollout did not start: {why}; run the same command again"
    );
    Err(Failed { message, exit: Exit::NoQuorum })
}
