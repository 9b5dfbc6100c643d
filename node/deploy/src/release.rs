//! Turns a source into a release on this server. Reuses the release of an earlier command if
//! possible, and otherwise builds a new one and seeds it: packs it, and offers it to the mesh.

use std::time::Duration;

use crate::facts;
use baton_api::context::ClientContext;
use baton_api::exit::{CommandError, Exit};
use baton_api::problem;
use baton_api::request::SeedRequest;
use baton_api::view::SeedResult;
use baton_base::id::ChunkHash;
use baton_host::build_job::{BuildJob, POLL_INTERVAL};
use baton_mesh::trust::credential::Credential;
use baton_source::ReleaseSource;
use baton_source::contents::DirectoryScan;
use tokio::task::{JoinHandle, spawn_blocking};

use crate::build::{self, BuildOutput, BuildTarget};
use crate::release_lock::ReleaseLock;
use crate::repeated_command::DeployPreflight;
use crate::{DeployOptions, checks, seeding};

/// How long finished files wait for the remote command that must sign them to reconnect.
const SIGNER_TIMEOUT: Duration = Duration::from_secs(3600);
/// How often packing is attempted. The remote command may disconnect again during each attempt.
const SEED_ATTEMPTS_MAX: usize = 3;

/// The process that makes a release. The hash identifies the upload, if a laptop has sent the
/// sources.
pub(crate) enum ReleaseMaker<'a> {
    /// A command whose files need no build.
    Command(Option<ChunkHash>, DeployPreflight),
    /// A job that signs with the key of this server.
    LocalJob(Option<ChunkHash>),
    /// A job whose release is signed by a key on another machine.
    RemoteJob(BuildJob, &'a Credential),
}

/// Release that the mesh has accepted.
pub(crate) struct AcceptedRelease {
    pub id: String,
    /// Task that moves the installed files back for the next build, and then releases the group's
    /// lock. No rollout waits for it.
    cleanup: Option<JoinHandle<()>>,
}

impl AcceptedRelease {
    /// Waits for the cleanup, and returns the release id.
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
    context: &ClientContext,
    options: &DeployOptions,
    source: ReleaseSource,
    maker: ReleaseMaker<'_>,
) -> Result<AcceptedRelease, CommandError> {
    let mut lock = match maker {
        ReleaseMaker::Command(None, _) => None,
        ReleaseMaker::Command(upload, _) | ReleaseMaker::LocalJob(upload) => {
            Some(ReleaseLock::acquire(context, options, upload).await?)
        }
        ReleaseMaker::RemoteJob(..) => Some(ReleaseLock::acquire(context, options, None).await?),
    };
    if let Some(lock) = lock.as_ref().filter(|_| !options.is_clean)
        && let Some(release) = lock.earlier_release(context).await?
    {
        // Seeding the same files again repairs them, if no other server could.
        if source.source_kind.is_plain() {
            let version = release.version.parse().map_err(CommandError::error)?;
            seeding::seed(context, &source, options.service.clone(), Some(version)).await?;
        }
        return Ok(AcceptedRelease { id: release.id, cleanup: None });
    }
    // A job may have waited for another build, whose rollout may conflict with this one. So check
    // again.
    let (preflight, job, key) = match maker {
        ReleaseMaker::Command(_, preflight) => (preflight, None, None),
        ReleaseMaker::LocalJob(_) => (DeployPreflight::run(context, options).await?, None, None),
        ReleaseMaker::RemoteJob(job, key) => {
            (DeployPreflight::run(context, options).await?, Some(job), Some(key))
        }
    };
    let facts = facts::collect(context, &options.group, &preflight.plan);
    let build_output = match preflight.repeated_release(context, options, &source).await? {
        Some(release) => BuildOutput::Release(release),
        None => {
            problem::report(context, &checks::of_sources(&facts, &source.path).await)?;
            build::run(context, &source, BuildTarget { key, ..options.build_target() }).await?
        }
    };
    let (id, files) = match build_output {
        BuildOutput::Release(release) => (Ok(release), None),
        BuildOutput::Files(mut files) => {
            if let Some(lock) = lock.as_ref().filter(|_| files.record.is_some()) {
                lock.check_overtaken(context, &options.group).await?;
            }
            // The checks precede the release, because a repeated command takes that unchecked.
            let path = files.path.clone();
            let scan = (files.record.is_none() && files.path == source.path).then(|| source.scan());
            let of_files = spawn_blocking(move || {
                let scan = scan.unwrap_or_else(|| DirectoryScan::new(&path).into());
                (checks::of_files(&facts, (&path, &scan), false), scan)
            });
            let mut problems = match files.inspection.take() {
                Some(inspection) => inspection.run(context).await,
                None => Vec::new(),
            };
            let (file_problems, scan) = of_files.await.map_err(CommandError::error)?;
            facts::print_exclusions(context, &scan);
            problems.extend(file_problems);
            let verdict = problem::report(context, &problems);
            verdict.inspect_err(|_| {
                // The next attempt usually differs only in its command.
                lock.iter().for_each(|_| files.keep_installed(context));
            })?;
            let seed_request = SeedRequest {
                source: files.path.clone(),
                service: options.service.clone(),
                version: files.version.clone(),
                origin: source.origin.clone(),
                build: files.record.clone(),
                job: job.map(|job| job.0),
                source_kind: source.source_kind,
                upload: source.packed_upload,
            };
            let seed_result = match job {
                None => seeding::run(context, &seed_request).await,
                Some(job) => seed_with_remote_signer(context, &seed_request, job, &mut lock).await,
            }?;
            context.print_progress(|| seeding::describe(&seed_result));
            (registered_id(seed_result), Some(files))
        }
    };
    let id = id.and_then(|id| lock.iter().try_for_each(|lock| lock.record(&id)).map(|()| id));
    let context = context.clone();
    let cleanup = spawn_blocking(move || {
        files.filter(|_| lock.is_some()).iter().for_each(|files| files.keep_installed(&context));
        drop((source, lock));
    });
    match id {
        Ok(id) => Ok(AcceptedRelease { id, cleanup: Some(cleanup) }),
        Err(error) => {
            let _ = cleanup.await;
            Err(error)
        }
    }
}

/// Seeds the files while the remote command is connected to sign them. If it disconnects, the lock
/// is released, so that other builds do not wait for it.
async fn seed_with_remote_signer(
    context: &ClientContext,
    seed_request: &SeedRequest,
    job: BuildJob,
    lock: &mut Option<ReleaseLock>,
) -> Result<SeedResult, CommandError> {
    let signer_gone_error =
        || CommandError::error("the command has not signed its release in time; run it again");
    for _ in 0..SEED_ATTEMPTS_MAX {
        let wait_for_reconnect = async {
            while !job.was_polled_recently() {
                *lock = None;
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::time::timeout(SIGNER_TIMEOUT, wait_for_reconnect)
            .await
            .map_err(|_| signer_gone_error())?;
        match seeding::run(context, seed_request).await {
            Err(CommandError { exit: Exit::Error, message }) => {
                context.console.warn(&format!("warning: {message}"))
            }
            seed_result => return seed_result,
        }
    }
    Err(signer_gone_error())
}

/// Returns the id of a release, if the mesh has registered it. The version would be ambiguous,
/// because another service may use it too.
pub(crate) fn registered_id(seed_result: SeedResult) -> Result<String, CommandError> {
    let Some(reason) = seed_result.obstacle else { return Ok(seed_result.release) };
    let message = format!(
        "the release is packed, but the rollout did not start: {reason}; run the same command again"
    );
    Err(CommandError { message, exit: Exit::NoQuorum })
}
