//! The process that runs a build job. Dropping the job's future stops the build, and deletes its
//! files. A remote key is one on another machine, such as a CI runner, which signs the release
//! itself.

use std::sync::Arc;
use std::time::{Duration, Instant};

use baton_api::build_job::{BuildOutputLine, BuildSubmission, JobId};
use baton_api::context::{ClientContext, Console, ProgressIndicator, RolloutReporter};
use baton_api::exit::CommandError;
use baton_base::id::{ChunkHash, GroupName};
use baton_host::build_job::{BuildJob, BuildTask, POLL_INTERVAL};
use baton_mesh::trust::credential::Credential;
use baton_source::{ReleaseSource, monorepo};
use baton_upload::UploadReceiver;

use super::{JobDeployment, canceled_error, delegation};
use crate::commands::SelectedRelease;
use crate::release::{self, ReleaseMaker};
use crate::{DeployOptions, build, roll_out};
use baton_api::context::SilentReporter;

/// Lifetime of a job for a remote key, regardless of `build.timeout`.
const REMOTE_JOB_HOURS_MAX: u64 = 3;

const REVOCATION_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Runs a job, and records its result.
pub async fn work(context: ClientContext, id: JobId) -> Result<(), CommandError> {
    let job = BuildJob(id);
    let context = &ClientContext { console: Arc::new(JobConsole(job)), ..context };
    let result = match job.spec().ok_or_else(|| CommandError::refused("there is no such job"))?.task
    {
        BuildTask::Own { upload, deployment } => {
            deploy(
                context,
                job,
                serde_json::from_value(deployment).map_err(CommandError::error)?,
                upload,
            )
            .await
        }
        BuildTask::ForKey(key, group, submission) => tokio::select! {
            biased;
            failed = await_cancellation(job) => Err(failed),
            failed = await_expiry(context, &key) => Err(failed),
            made = build_for_remote_key(context, job, &key, group, submission) => made,
        },
    };
    job.finish(result)
}

/// Builds, and returns the id of the rollout.
async fn deploy(
    context: &ClientContext,
    job: BuildJob,
    deployment: JobDeployment,
    upload: Option<ChunkHash>,
) -> Result<String, CommandError> {
    let JobDeployment { options, builder, files, origin, version } = deployment;
    let source = ReleaseSource::take_over(&files, origin, version)?;
    let accepted = if builder.is_here {
        let steps = async {
            let release =
                release::make(context, &options, source, ReleaseMaker::LocalJob(upload)).await?;
            let accepted = roll_out(context, &options, &SelectedRelease::named(&release.id)).await;
            release.finish().await;
            accepted
        };
        tokio::select! {
            biased;
            failed = await_cancellation(job) => Err(failed),
            accepted = steps => accepted,
        }
    } else {
        let signer = build::local_publisher(context)?;
        delegation::deploy(context, (&signer, &builder), &options, source, await_cancellation(job))
            .await
    };
    accepted?.rollout.ok_or_else(|| CommandError::error("the mesh has started no rollout"))
}

/// Builds, and returns the id of the release.
async fn build_for_remote_key(
    context: &ClientContext,
    job: BuildJob,
    key: &Credential,
    group: GroupName,
    submission: BuildSubmission,
) -> Result<String, CommandError> {
    let BuildSubmission { list, service, version, is_clean, queues } = submission;
    let mut source = context.run_step("unpacking the upload", || {
        UploadReceiver::for_sources(&context.data_dir, key)?.assemble(&list)
    })?;
    monorepo::select_member(context, &mut source, &group, service.as_ref()).await?;
    // This job starts no rollout. The remote command has checked its own `allow_downtime`, and
    // waits in the queue itself.
    let (queue, allow_downtime) = (queues.then_some(Duration::ZERO), true);
    let options = DeployOptions {
        service,
        version,
        is_clean,
        queue_timeout: queue,
        allow_downtime,
        ..DeployOptions::new(".".to_owned(), group)
    };
    Ok(release::make(context, &options, source, ReleaseMaker::RemoteJob(job, key))
        .await?
        .finish()
        .await)
}

async fn await_cancellation(job: BuildJob) -> CommandError {
    while !job.is_canceled() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    canceled_error()
}

/// Waits until a job for a remote key has reached its time limit, or the key is revoked.
async fn await_expiry(context: &ClientContext, key: &Credential) -> CommandError {
    let (started_at, key_id) = (Instant::now(), key.key.to_string());
    while started_at.elapsed().as_secs() < REMOTE_JOB_HOURS_MAX * 3600 {
        tokio::time::sleep(REVOCATION_POLL_INTERVAL).await;
        // The build goes on while the daemon restarts.
        if context.client.credentials().await.is_ok_and(|credentials| {
            credentials.iter().any(|credential| credential.key == key_id && credential.is_revoked)
        }) {
            return CommandError::refused(format!("the key {} was revoked", key.name));
        }
    }
    CommandError::refused(format!("the build failed: not done after {REMOTE_JOB_HOURS_MAX} hours"))
}

/// Console that writes to the output of a job. Write errors, such as a full disk, do not stop the
/// deployment.
struct JobConsole(BuildJob);

impl Console for JobConsole {
    fn is_human_readable(&self) -> bool {
        true
    }

    fn print(&self, line: &str) {
        let _ = self.0.print(BuildOutputLine::Output, line);
    }

    fn warn(&self, line: &str) {
        let _ = self.0.print(BuildOutputLine::Error, line);
    }

    fn confirm(&self, _: &str) -> bool {
        true
    }

    fn progress_bar(&self) -> Option<Arc<dyn ProgressIndicator>> {
        None
    }

    fn rollout_reporter(&self) -> Box<dyn RolloutReporter> {
        Box::new(SilentReporter)
    }
}
