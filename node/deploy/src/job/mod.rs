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
use baton_base::id::{ChunkHash, GroupName, Version};
use baton_host::build_job::{self, BuildJob, BuildJobSpec, BuildTask, POLL_INTERVAL};
use baton_mesh::trust::credential::Signer;
use baton_release::origin::Origin;
use baton_source::{ReleaseSource, ci};
use serde::{Deserialize, Serialize};
use tokio::signal::unix::{SignalKind, signal};

use crate::{DeployOptions, build};
pub use worker::work;

/// Time that a command needs to notice that its laptop has disconnected. Until then, it may still
/// submit a job.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Response of servers up to version 0.5.0 to a call that they do not support.
const UNKNOWN_CALL: &str =
    "a key from outside the mesh can only deploy; run other commands on a server";

/// Input of a job that signs with the key of this server.
#[derive(Serialize, Deserialize)]
struct JobDeployment {
    request: DeployOptions,
    builder: BuilderView,
    /// Temporary directory of the command, which the job takes over.
    files: PathBuf,
    origin: Option<Origin>,
    version: Option<Version>,
}

/// Returns the server that builds for a group.
pub(crate) async fn find_builder(
    context: &ClientContext,
    group: &GroupName,
) -> Result<BuilderView, CommandError> {
    context.client.builder(group).await.map_err(|failed| match failed.message.as_str() {
        UNKNOWN_CALL => CommandError::refused("the server has an older baton, which does not build for a key. Upgrade the mesh, or build the files here and deploy their directory"),
        _ => failed,
    })
}

/// Deploys sources with the key of this server. A job that this process owns ends with it, unless
/// it [detaches](detach) first.
pub(crate) async fn deploy_with_local_key(
    context: &ClientContext,
    request: &DeployOptions,
    source: ReleaseSource,
    upload: Option<ChunkHash>,
) -> Result<Accepted, CommandError> {
    let builder = find_builder(context, &request.group).await?;
    let sources = upload.map_or_else(
        || context.run_step("reading the sources", || build::hash_sources(&source)),
        Ok,
    )?;
    let variables = context.client.builds(&request.group).await?.variables;
    let options = DeployOptions { what: String::new(), ..request.clone() };
    let fingerprint =
        serde_json::to_string(&(sources, &source.origin, &source.version, options, variables))
            .map_err(CommandError::error)?;
    let (files, origin, version) =
        (source.path.clone(), source.origin.clone(), source.version.clone());
    let deployment = JobDeployment { request: request.clone(), builder, files, origin, version };
    let task = BuildTask::Own {
        upload,
        deployment: serde_json::to_value(deployment).map_err(CommandError::error)?,
    };
    let (submitted, _attached) = build_job::submit(
        &BuildJobSpec { fingerprint, task },
        (&context.data_dir, &context.socket),
    )?;
    let (mut output, mut source) = (JobOutputPrinter::new(context, submitted), Some(source));
    loop {
        match output.show(BuildJob(submitted.id).progress(output.next_line)?) {
            JobState::Done(rollout) => {
                return Ok(Accepted { rollout: Some(rollout), ..Accepted::default() });
            }
            JobState::Failed(failed) => return Err(failed),
            JobState::Running | JobState::AwaitsSignature(_) => {
                tokio::time::sleep(POLL_INTERVAL).await
            }
        }
        // Delete the sources as soon as the job does not need them, because a signal would leave
        // the rest of the directory behind.
        source.take_if(|source| submitted.is_repeated || !source.path.exists());
    }
}

/// Deploys sources with the key of a machine outside the mesh.
pub(crate) async fn deploy_from_outside(
    context: &ClientContext,
    signer: &Signer,
    request: &DeployOptions,
    mut source: ReleaseSource,
) -> Result<Accepted, CommandError> {
    let builder = find_builder(context, &request.group).await?;
    source.origin =
        source.origin.take().or_else(|| request.version.as_ref().and_then(|_| ci::origin()));
    let mut interrupt = signal(SignalKind::interrupt()).map_err(CommandError::error)?;
    let mut terminate = signal(SignalKind::terminate()).map_err(CommandError::error)?;
    let stop = async {
        tokio::select! {
            _ = interrupt.recv() => canceled(),
            _ = terminate.recv() => canceled(),
        }
    };
    let accepted = delegation::deploy(context, (signer, &builder), request, source, stop).await;
    // A signal that was caught once no longer ends the process by itself.
    tokio::spawn(async move {
        terminate.recv().await;
        std::process::exit(128 + SignalKind::terminate().as_raw_value());
    });
    accepted
}

fn canceled() -> CommandError {
    CommandError::error("the deployment was canceled. A rollout that has begun goes on")
}

/// Lets the job that this process watches go on without it.
pub fn detach() {
    build_job::all().for_each(BuildJob::detach);
}

/// Cancels the jobs for a laptop's upload. A job whose owner is still there continues, because the
/// laptop was only a second watcher.
pub async fn cancel(upload: ChunkHash) -> Result<(), CommandError> {
    let is_for_upload = |spec: BuildJobSpec| matches!(spec.task, BuildTask::Own { upload: Some(job_upload), .. } if job_upload == upload);
    let started = Instant::now();
    while started.elapsed() < DISCONNECT_TIMEOUT {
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
    fn new(context: &'a ClientContext, submitted: SubmitResponse) -> Self {
        if submitted.is_repeated {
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
