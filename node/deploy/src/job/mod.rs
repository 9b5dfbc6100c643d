//! Runs a deployment with a build as a [job](baton_host::build_job): a separate process, which the
//! command submits and watches.
//!
//! A command on a server submits the job there. The job builds, and starts the rollout. If another
//! server builds for the group, the job acts like a CI runner: it holds the key, and requests a
//! release from that server.
//!
//! - `worker` is the process of a job.
//! - `delegation` drives a job on a server that does not have the key.

mod delegation;
mod worker;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use baton_api::build_job::{
    BuildJobProgress, BuildOutputLine, BuilderView, JobState, SubmitResponse,
};
use baton_api::context::ClientContext;
use baton_api::exit::CommandError;
use baton_api::request::Accepted;
use baton_base::id::{ChunkHash, Version};
use baton_host::build_job::{self, BuildJob, BuildJobSpec, BuildTask, POLL_INTERVAL};
use baton_mesh::trust::credential::Signer;
use baton_release::origin::Origin;
use baton_source::ReleaseSource;
use serde::{Deserialize, Serialize};
use tokio::signal::unix::{SignalKind, signal};

use crate::{DeployOptions, build};
pub use worker::work;

/// Time that a command needs to notice that its laptop has disconnected. Until then, it may still
/// submit a job.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Input of a job that signs with the key of this server.
#[derive(Serialize, Deserialize)]
struct JobDeployment {
    #[serde(rename = "request")]
    options: DeployOptions,
    builder: BuilderView,
    /// Temporary directory of the command, which the job takes over.
    files: PathBuf,
    origin: Option<Origin>,
    version: Option<Version>,
}

/// Deploys sources with the key of this server. A job that this process owns ends with it, unless
/// it [detaches](detach) first.
pub(crate) async fn deploy_with_local_key(
    context: &ClientContext,
    deploy_options: &DeployOptions,
    source: ReleaseSource,
    upload: Option<ChunkHash>,
) -> Result<Accepted, CommandError> {
    let builder = context.client.builder(&deploy_options.group).await?;
    let sources_hash = upload.map_or_else(
        || context.run_step("reading the sources", || build::hash_sources(&source)),
        Ok,
    )?;
    let variables = context.client.builds(&deploy_options.group).await?.variables;
    let fingerprint_options = DeployOptions { input_name: String::new(), ..deploy_options.clone() };
    let fingerprint = serde_json::to_string(&(
        sources_hash,
        &source.origin,
        &source.version,
        fingerprint_options,
        variables,
    ))
    .map_err(CommandError::error)?;
    let (files, origin, version) =
        (source.path.clone(), source.origin.clone(), source.version.clone());
    let deployment =
        JobDeployment { options: deploy_options.clone(), builder, files, origin, version };
    let task = BuildTask::Own {
        upload,
        deployment: serde_json::to_value(deployment).map_err(CommandError::error)?,
    };
    let (submit_response, _attached) = build_job::submit(
        &BuildJobSpec { fingerprint, task },
        (&context.data_dir, &context.socket),
    )?;
    let (mut output, mut source) = (JobOutputPrinter::new(context, submit_response), Some(source));
    loop {
        match output.show(BuildJob(submit_response.id).progress(output.next_line)?) {
            JobState::Done(rollout) => {
                return Ok(Accepted { rollout: Some(rollout), ..Accepted::default() });
            }
            JobState::Failed(error) => return Err(error),
            JobState::Running | JobState::AwaitsSignature(_) => {
                tokio::time::sleep(POLL_INTERVAL).await
            }
        }
        // Delete the sources as soon as the job does not need them, because a signal would leave
        // the rest of the directory behind.
        source.take_if(|source| submit_response.is_repeated || !source.path.exists());
    }
}

/// Deploys sources with the key of a machine outside the mesh.
pub(crate) async fn deploy_from_outside(
    context: &ClientContext,
    signer: &Signer,
    deploy_options: &DeployOptions,
    source: ReleaseSource,
) -> Result<Accepted, CommandError> {
    let builder = context.client.builder(&deploy_options.group).await?;

    let mut interrupt = signal(SignalKind::interrupt()).map_err(CommandError::error)?;
    let mut terminate = signal(SignalKind::terminate()).map_err(CommandError::error)?;
    let stop = async {
        tokio::select! {
            _ = interrupt.recv() => canceled_error(),
            _ = terminate.recv() => canceled_error(),
        }
    };
    let accepted =
        delegation::deploy(context, (signer, &builder), deploy_options, source, stop).await;
    // A signal that was caught once no longer ends the process by itself.
    tokio::spawn(async move {
        terminate.recv().await;
        // By convention, the exit code is 128 plus the number of the signal.
        std::process::exit(128 + SignalKind::terminate().as_raw_value());
    });
    accepted
}

pub fn canceled_error() -> CommandError {
    CommandError::error("the deployment was canceled. A rollout that has begun goes on")
}

/// Lets the job that this process watches go on without it.
pub fn detach() {
    build_job::all().for_each(BuildJob::detach);
}

/// Cancels the jobs for a laptop's upload. A job that another command has started and still owns
/// continues, because the laptop was only watching it.
pub async fn cancel(upload: ChunkHash) -> Result<(), CommandError> {
    let is_for_upload = |spec: BuildJobSpec| matches!(spec.task, BuildTask::Own { upload: Some(job_upload), .. } if job_upload == upload);
    let started_at = Instant::now();
    while started_at.elapsed() < DISCONNECT_TIMEOUT {
        build_job::all()
            .filter(|job| job.spec().is_some_and(is_for_upload) && !job.is_shared())
            .try_for_each(BuildJob::cancel)?;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Prints the output of a job on the command's console, from its first line on.
struct JobOutputPrinter<'a> {
    context: &'a ClientContext,
    next_line: u64,
}

impl<'a> JobOutputPrinter<'a> {
    fn new(context: &'a ClientContext, submit_response: SubmitResponse) -> Self {
        context.console.enter_phase(baton_api::view::DeployPhase::Build);
        if submit_response.is_repeated {
            context.print_progress(|| {
                "an earlier command has begun this build, and this one watches it".to_owned()
            });
        }
        Self { context, next_line: 0 }
    }

    fn show(&mut self, BuildJobProgress { lines, next, state }: BuildJobProgress) -> JobState {
        for line in lines {
            match line {
                BuildOutputLine::Output(text) => self.context.print_progress(|| text),
                BuildOutputLine::Error(text) => self.context.console.warn(&text),
            }
        }
        self.next_line = next;
        state
    }
}
