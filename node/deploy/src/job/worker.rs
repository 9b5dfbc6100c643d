//! Process of a job. Dropping its work stops the build, and deletes the files.

use std::sync::Arc;
use std::time::{Duration, Instant};

use baton_api::build_job::{JobId, Line, Submission};
use baton_api::caller::{Caller, Console, Meter, RolloutReport};
use baton_api::exit::Failed;
use baton_base::id::{ChunkHash, GroupName};
use baton_host::build_job::{Job, LOOK_EVERY, Task};
use baton_mesh::trust::credential::Credential;
use baton_source::upload::cache::Cache;
use baton_source::{Source, member};

use super::{Deployment, canceled, delegation};
use crate::orders::Chosen;
use crate::release::{self, Maker};
use crate::wait::Silent;
use crate::{Request, build, roll_out};

/// Lifetime of the job of a key, whatever `build.timeout` says.
const KEY_JOB_HOURS: u64 = 3;

/// Pause between two looks at that key.
const CHECK_KEY_EVERY: Duration = Duration::from_secs(2);

/// Does the work of a job, and records its result.
pub async fn work(caller: Caller, id: JobId) -> Result<(), Failed> {
    let job = Job(id);
    let caller = &Caller { console: Arc::new(Recorder(job)), ..caller };
    let result = match job.spec().ok_or_else(|| Failed::refused("there is no such job"))?.task {
        Task::Own { upload, deployment } => {
            deploy(caller, job, serde_json::from_value(deployment).map_err(Failed::error)?, upload)
                .await
        }
        Task::ForKey(key, group, submission) => tokio::select! {
            biased;
            failed = cancellation(job) => Err(failed),
            failed = expiry(caller, &key) => Err(failed),
            made = make_for_key(caller, job, &key, group, submission) => made,
        },
    };
    job.end(result)
}

/// Builds, and returns the id of the rollout.
async fn deploy(
    caller: &Caller,
    job: Job,
    deployment: Deployment,
    upload: Option<ChunkHash>,
) -> Result<String, Failed> {
    let Deployment { request, builder, files, origin, version } = deployment;
    let source = Source::take_over(&files, origin, version)?;
    let accepted = if builder.is_here {
        let steps = async {
            let release = release::make(caller, &request, source, Maker::Job(upload)).await?;
            let accepted = roll_out(caller, &request, &Chosen::named(&release.id)).await;
            release.finish().await;
            accepted
        };
        tokio::select! {
            biased;
            failed = cancellation(job) => Err(failed),
            accepted = steps => accepted,
        }
    } else {
        let signer = build::publisher_here(caller)?;
        delegation::deploy(caller, (&signer, &builder), &request, source, cancellation(job)).await
    };
    accepted?.rollout.ok_or_else(|| Failed::error("the mesh has started no rollout"))
}

/// Builds, and returns the id of the release.
async fn make_for_key(
    caller: &Caller,
    job: Job,
    key: &Credential,
    group: GroupName,
    submission: Submission,
) -> Result<String, Failed> {
    let Submission { list, service, version, is_clean, queues } = submission;
    let mut source =
        caller.step("unpacking the upload", || Cache::of_key(key.key)?.assemble_for_key(&list))?;
    member::choose(caller, &mut source, &group, service.as_ref()).await?;
    // This job gives no order. The command has checked its own consent to downtime, and waits in the queue itself.
    let (queue, allow_downtime) = (queues.then_some(Duration::ZERO), true);
    let request = Request {
        service,
        version,
        is_clean,
        queue,
        allow_downtime,
        ..Request::of(".".to_owned(), group)
    };
    Ok(release::make(caller, &request, source, Maker::JobOfKey(job, key)).await?.finish().await)
}

async fn cancellation(job: Job) -> Failed {
    while !job.is_canceled() {
        tokio::time::sleep(LOOK_EVERY).await;
    }
    canceled()
}

/// Waits until the job of a key has had its time, or the key is revoked.
async fn expiry(caller: &Caller, key: &Credential) -> Failed {
    let (begun, id) = (Instant::now(), key.key.to_string());
    while begun.elapsed().as_secs() < KEY_JOB_HOURS * 3600 {
        tokio::time::sleep(CHECK_KEY_EVERY).await;
        // The build goes on while the daemon restarts.
        if caller
            .client
            .credentials()
            .await
            .is_ok_and(|all| all.iter().any(|known| known.key == id && known.is_revoked))
        {
            return Failed::refused(format!("the key {} was revoked", key.name));
        }
    }
    Failed::refused(format!("the build failed: not done after {KEY_JOB_HOURS} hours"))
}

/// Console that writes to the output of a job. A deployment goes on if that has no room.
struct Recorder(Job);

impl Console for Recorder {
    fn is_for_people(&self) -> bool {
        true
    }

    fn print(&self, line: &str) {
        let _ = self.0.print(Line::Output, line);
    }

    fn warn(&self, line: &str) {
        let _ = self.0.print(Line::Error, line);
    }

    fn confirm(&self, _: &str) -> bool {
        true
    }

    fn meter(&self) -> Option<Arc<dyn Meter>> {
        None
    }

    fn rollout_report(&self) -> Box<dyn RolloutReport> {
        Box::new(Silent)
    }
}
