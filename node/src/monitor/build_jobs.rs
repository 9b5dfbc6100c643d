//! Serves remote builds: the build server accepts sources from a key on another machine, starts a
//! job, and reports its progress.

use std::collections::BTreeMap;

use baton_base::codec;
use baton_base::id::{GroupName, KeyId, LogIndex};
use baton_base::level::Level;
use baton_mesh::trust::credential::Credential;
use baton_protocol::node::Node;
use baton_rollout::release::build_request::SignedBuildRequest;
use serde::Serialize;

use baton_api::build_job::{BuildJobRequest, BuildMessage, JobId};
use baton_api::exit::CommandError;
use baton_host::build_job::{self, BuildJob, BuildJobSpec, BuildTask};
use baton_host::clock;
use baton_host::config::Config;
use baton_upload::UploadReceiver;
use baton_upload::cache::UploadCache;

pub(super) const CONCURRENT_CALLS_MAX: usize = 32;

/// A call whose key is allowed to build on this server.
struct AuthorizedCall {
    key: Credential,
    group: GroupName,
    body: Vec<u8>,
    variables: BTreeMap<String, KeyId>,
    level: Level,
}

/// Authorizes a call, and returns a blocking closure that executes it. The response is an encoded
/// `Result` whose type depends on the step.
pub(super) fn authorize(
    frame: &[u8],
    node: &Node,
) -> impl FnOnce(&Config) -> (LogIndex, BuildMessage) + use<> {
    let authorized =
        codec::decode(frame).map_err(CommandError::refused).and_then(|call: SignedBuildRequest| {
            let key = node.cluster().check_build_request(clock::wall(), node.id(), &call).map_err(
                |rejection| {
                    // A daemon that has just started may not know the rights of a new key yet, so
                    // it returns an error that the command retries.
                    let make_error = if node.agent().has_current_log() {
                        CommandError::refused
                    } else {
                        CommandError::error
                    };
                    make_error(baton_api::with_current_names(rejection))
                },
            )?;
            let variables = node.compare_builds(&call.group).keys();
            Ok(AuthorizedCall {
                key,
                group: call.group,
                body: call.body,
                variables,
                level: node.cluster().level(),
            })
        });
    let applied_index = node.cluster().applied();
    move |config| {
        let response = authorized.and_then(|authorized| authorized.execute(config));
        (applied_index, response.unwrap_or_else(|error| encode_response::<()>(Err(error))))
    }
}

fn encode_response<T: Serialize>(response: Result<T, CommandError>) -> BuildMessage {
    BuildMessage::from_frame(&codec::encode(&response))
}

impl AuthorizedCall {
    fn execute(self, config: &Config) -> Result<BuildMessage, CommandError> {
        let receiver = || UploadReceiver::for_sources(&config.data_dir, &self.key);
        Ok(match codec::decode(&self.body).map_err(CommandError::refused)? {
            BuildJobRequest::Upload(request) => encode_response(
                receiver()?
                    .with_patches(self.level >= Level::EIGHTH)
                    .handle(&UploadReceiver::decode_request(&request)?),
            ),
            BuildJobRequest::Offer(_) | BuildJobRequest::Unused => {
                return Err(CommandError::refused(baton_api::upload::OUTDATED_CLIENT));
            }
            BuildJobRequest::Submit(submission) => {
                UploadCache::trim_keys(&config.data_dir);
                let fingerprint =
                    serde_json::to_string(&(&self.group, &submission, &self.variables))
                        .map_err(CommandError::error)?;
                tracing::info!(key = %self.key.name, group = %self.group, "a key submits a build");
                let spec = BuildJobSpec {
                    fingerprint,
                    task: BuildTask::ForKey(self.key, self.group, submission),
                };
                encode_response(Ok(build_job::submit(
                    &spec,
                    (&config.data_dir, &config.api_socket),
                )?
                .0))
            }
            BuildJobRequest::Watch(id, from) => {
                let job = self.job_of_key(id)?;
                encode_response(job.record_poll().and_then(|()| job.await_progress(from)))
            }
            BuildJobRequest::Sign(id, header) => {
                encode_response(self.job_of_key(id)?.store_signature(&header))
            }
            BuildJobRequest::Cancel(id) => encode_response(self.job_of_key(id)?.cancel()),
        })
    }

    fn job_of_key(&self, id: JobId) -> Result<BuildJob, CommandError> {
        let belongs_to_key =
            BuildJob(id).spec().is_some_and(|spec| spec.task.remote_key() == Some(self.key.key));
        belongs_to_key.then_some(BuildJob(id)).ok_or_else(|| CommandError::refused("the server no longer has this build, as after a reboot; run the same command again"))
    }
}
