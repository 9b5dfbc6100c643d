//! Answers of the server that builds to a key on another machine: it takes the sources, starts a job, and reports on it.

use std::collections::BTreeMap;

use baton_base::codec;
use baton_base::id::{GroupName, KeyId, LogIndex};
use baton_mesh::trust::credential::Credential;
use baton_protocol::node::Node;
use baton_rollout::cluster::build_request::SignedBuildRequest;
use serde::Serialize;

use baton_api::build_job::{BuildMessage, JobId, OFFERED_MAX, Step};
use baton_api::exit::Failed;
use baton_host::build_job::{self, Job, Spec, Task};
use baton_host::clock;
use baton_host::config::Config;
use baton_source::upload::cache::Cache;

/// Calls that are answered at once.
pub(super) const CALLS_MAX: usize = 32;

/// Call whose key may build here.
struct Granted {
    key: Credential,
    group: GroupName,
    body: Vec<u8>,
    variables: BTreeMap<String, KeyId>,
}

/// Checks a call, and returns the work that answers it. That blocks. The answer is a `Result`, with the type that belongs to the step.
pub(super) fn check(
    frame: &[u8],
    this: &Node,
) -> impl FnOnce(&Config) -> (LogIndex, BuildMessage) + use<> {
    let granted =
        codec::decode(frame).map_err(Failed::refused).and_then(|call: SignedBuildRequest| {
            let key = this.cluster().check_build_request(clock::wall(), this.id(), &call).map_err(
                |refusal| {
                    // A daemon that has just started may not know the rights of a new key yet, so the command tries again.
                    let failed = if this.agent().has_current_log() {
                        Failed::refused
                    } else {
                        Failed::error
                    };
                    failed(baton_api::with_todays_names(refusal))
                },
            )?;
            let variables = this.compare_builds(&call.group).keys();
            Ok(Granted { key, group: call.group, body: call.body, variables })
        });
    let applied = this.cluster().applied();
    move |config| {
        let answer = granted.and_then(|granted| granted.answer(config));
        (applied, answer.unwrap_or_else(|failed| encoded::<()>(Err(failed))))
    }
}

fn encoded<T: Serialize>(answer: Result<T, Failed>) -> BuildMessage {
    BuildMessage::of(&codec::encode(&answer))
}

impl Granted {
    fn answer(self, config: &Config) -> Result<BuildMessage, Failed> {
        Ok(match codec::decode(&self.body).map_err(Failed::refused)? {
            Step::Offer(chunks) if chunks.len() <= OFFERED_MAX => {
                let cache = Cache::of_key(self.key.key)?;
                encoded(Ok(Vec::from_iter(chunks.into_iter().map(|hash| cache.lacks(hash)))))
            }
            Step::Put(chunks) if chunks.len() <= OFFERED_MAX => {
                let stored = Cache::of_key(self.key.key)?.put_for_key(&chunks);
                encoded(
                    stored.map_err(|error| {
                        Failed::refused(format!("the upload has failed: {error}"))
                    }),
                )
            }
            Step::Offer(_) | Step::Put(_) => {
                return Err(Failed::refused("the call has too many chunks"));
            }
            Step::Submit(submission) => {
                Cache::trim_keys();
                let fingerprint =
                    serde_json::to_string(&(&self.group, &submission, &self.variables))
                        .map_err(Failed::error)?;
                tracing::info!(key = %self.key.name, group = %self.group, "a key submits a build");
                let spec =
                    Spec { fingerprint, task: Task::ForKey(self.key, self.group, submission) };
                encoded(Ok(build_job::submit(&spec, (&config.data_dir, &config.api_socket))?.0))
            }
            Step::Watch(id, from) => {
                let job = self.own_job(id)?;
                encoded(job.note_poll().and_then(|()| job.progress(from)))
            }
            Step::Sign(id, header) => encoded(self.own_job(id)?.sign(&header)),
            Step::Cancel(id) => encoded(self.own_job(id)?.cancel()),
        })
    }

    fn own_job(&self, id: JobId) -> Result<Job, Failed> {
        let is_own = Job(id).spec().is_some_and(|spec| spec.task.key() == Some(self.key.key));
        is_own.then_some(Job(id)).ok_or_else(|| Failed::refused("the server no longer has this build, as after a reboot; run the same command again"))
    }
}
