//! Deployment with a build, as a [job](baton_host::build_job) that a command submits and watches.
//!
//! A command on a server submits a job there, which builds and gives the order. If another server builds for the group, that job is in the
//! position of a CI runner: it has the key, and asks the other server for a release.
//!
//! * `worker`: the process of a job; `delegation`: a job on another machine than its key

mod delegation;
mod worker;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use baton_api::build_job::{BuilderView, JobState, Line, Progress, Submitted};
use baton_api::caller::Caller;
use baton_api::exit::Failed;
use baton_api::request::Accepted;
use baton_base::id::{ChunkHash, GroupName, Version};
use baton_host::build_job::{self, Job, LOOK_EVERY, Spec, Task};
use baton_mesh::trust::credential::Signer;
use baton_release::origin::Origin;
use baton_source::{Source, ci};
use serde::{Deserialize, Serialize};
use tokio::signal::unix::{SignalKind, signal};

use crate::{Request, build};
pub use worker::work;

/// Time in which a command notices that its laptop has gone. Until then, it may still submit a job.
const HANGS_UP_WITHIN: Duration = Duration::from_secs(2);

/// Answer of servers up to version 0.5.0 to a call that they lack.
const UNKNOWN_CALL: &str =
    "a key from outside the mesh can only deploy; run other commands on a server";

/// Work of a job with the key of this server.
#[derive(Serialize, Deserialize)]
struct Deployment {
    request: Request,
    builder: BuilderView,
    /// Temporary directory of the command, which the job takes over.
    files: PathBuf,
    origin: Option<Origin>,
    version: Option<Version>,
}

/// Returns the server that builds for a group.
pub(crate) async fn find_builder(
    caller: &Caller,
    group: &GroupName,
) -> Result<BuilderView, Failed> {
    caller.client.builder(group).await.map_err(|failed| match failed.message.as_str() {
        UNKNOWN_CALL => Failed::refused("the server has an older baton, which does not build for a key. Upgrade the mesh, or build the files here and deploy their directory"),
        _ => failed,
    })
}

/// Deploys sources with the key of this server. A job that this process owns ends with it, unless it [detaches](detach) first.
pub(crate) async fn on_this_server(
    caller: &Caller,
    request: &Request,
    source: Source,
    upload: Option<ChunkHash>,
) -> Result<Accepted, Failed> {
    let builder = find_builder(caller, &request.group).await?;
    let sources = upload
        .map_or_else(|| caller.step("reading the sources", || build::hash_of(&source)), Ok)?;
    let variables = caller.client.builds(&request.group).await?.variables;
    let options = Request { what: String::new(), ..request.clone() };
    let fingerprint =
        serde_json::to_string(&(sources, &source.origin, &source.version, options, variables))
            .map_err(Failed::error)?;
    let (files, origin, version) =
        (source.path.clone(), source.origin.clone(), source.version.clone());
    let deployment = Deployment { request: request.clone(), builder, files, origin, version };
    let task =
        Task::Own { upload, deployment: serde_json::to_value(deployment).map_err(Failed::error)? };
    let (submitted, _attached) =
        build_job::submit(&Spec { fingerprint, task }, (&caller.data_dir, &caller.socket))?;
    let (mut output, mut source) = (Output::of(caller, submitted), Some(source));
    loop {
        match output.show(Job(submitted.id).progress(output.next)?) {
            JobState::Done(rollout) => {
                return Ok(Accepted { rollout: Some(rollout), ..Accepted::default() });
            }
            JobState::Failed(failed) => return Err(failed),
            JobState::Running | JobState::AwaitsSignature(_) => {
                tokio::time::sleep(LOOK_EVERY).await
            }
        }
        // A signal would leave the rest of the directory behind.
        source.take_if(|source| submitted.is_repeated || !source.path.exists());
    }
}

/// Deploys sources with the key of a machine outside the mesh.
pub(crate) async fn from_outside(
    caller: &Caller,
    signer: &Signer,
    request: &Request,
    mut source: Source,
) -> Result<Accepted, Failed> {
    let builder = find_builder(caller, &request.group).await?;
    source.origin =
        source.origin.take().or_else(|| request.version.as_ref().and_then(|_| ci::origin()));
    let mut interrupt = signal(SignalKind::interrupt()).map_err(Failed::error)?;
    let mut terminate = signal(SignalKind::terminate()).map_err(Failed::error)?;
    let stop = async {
        tokio::select! {
            _ = interrupt.recv() => canceled(),
            _ = terminate.recv() => canceled(),
        }
    };
    let accepted = delegation::deploy(caller, (signer, &builder), request, source, stop).await;
    // A signal that was caught once no longer ends the process by itself.
    tokio::spawn(async move {
        terminate.recv().await;
        std::process::exit(128 + SignalKind::terminate().as_raw_value());
    });
    accepted
}

fn canceled() -> Failed {
    Failed::error("the deployment was canceled. A rollout that has begun goes on")
}

/// Lets the job that this process watches go on without it.
pub fn detach() {
    build_job::all().for_each(Job::detach);
}

/// Ends the jobs for the upload of a laptop. If the owner of a job stays, the laptop was only a second watcher.
pub async fn cancel(upload: ChunkHash) -> Result<(), Failed> {
    let is_meant =
        |spec: Spec| matches!(spec.task, Task::Own { upload: Some(own), .. } if own == upload);
    let begun = Instant::now();
    while begun.elapsed() < HANGS_UP_WITHIN {
        build_job::all()
            .filter(|job| job.spec().is_some_and(is_meant) && !job.is_shared())
            .try_for_each(Job::cancel)?;
        tokio::time::sleep(LOOK_EVERY).await;
    }
    Ok(())
}

/// Output of a job on the console of a command, from its first line on.
struct Output<'a> {
    caller: &'a Caller,
    next: u64,
}

impl<'a> Output<'a> {
    fn of(caller: &'a Caller, submitted: Submitted) -> Self {
        if submitted.is_repeated {
            caller.tell(|| {
                "an earlier command has begun this build, and this one watches it".to_owned()
            });
        }
        Self { caller, next: 0 }
    }

    fn show(&mut self, Progress { lines, next, state }: Progress) -> JobState {
        for line in lines {
            match line {
                Line::Output(text) => self.caller.tell(|| text),
                Line::Error(text) => self.caller.console.warn(&text),
            }
        }
        self.next = next;
        state
    }
}
