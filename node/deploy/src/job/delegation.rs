//! Delegates a build to another server. The key stays on this machine, and signs each call, the
//! release that the job has built, and the deploy command.

use std::sync::Arc;
use std::time::{Duration, Instant};

use baton_api::build_job::{
    BuildJobRequest, BuildMessage, BuildSubmission, BuilderView, JobId, JobState, SubmitResponse,
};
use baton_api::context::ClientContext;
use baton_api::exit::{CommandError, Exit};
use baton_api::request::Accepted;
use baton_api::routes;
use baton_api::upload::{UploadError, UploadResponse, with_length};
use baton_api::view::ReleaseTraits;
use baton_base::codec;
use baton_base::id::{ChunkHash, Version};
use baton_host::clock;
use baton_mesh::signed_header::SignedHeader;
use baton_mesh::trust::credential::Signer;
use baton_release::build::build_number;
use baton_release::header::ReadHeader as _;
use baton_rollout::release::build_request::SignedBuildRequest;
use baton_source::ReleaseSource;
use baton_source::definition::spec_of;
use baton_upload::{Upload, UploadObserver, UploadTransport};
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;

use super::JobOutputPrinter;
use crate::commands::SelectedRelease;
use crate::remote::warn_disk_full;
use crate::{DeployOptions, roll_out};

/// Shortest time between two polls of a running job.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How long a failed call is retried, for example while a daemon restarts.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Time that Ctrl-C waits for the server.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(5);

/// Lets the `builder` make a release of the sources, and starts its rollout. `stop` ends the job.
pub(super) async fn deploy(
    context: &ClientContext,
    (signer, builder): (&Signer, &BuilderView),
    options: &DeployOptions,
    source: ReleaseSource,
    stop: impl Future<Output = CommandError>,
) -> Result<Accepted, CommandError> {
    let (mut client, mut cancelable_job) =
        (BuilderClient { context, signer, builder: builder.clone(), options }, None);
    let steps = async {
        let version = options.version.clone().or_else(|| source.version.clone());
        let traits = spec_of(&source.path).as_ref().map(ReleaseTraits::from_spec);
        let submission = BuildSubmission {
            list: context.await_step("uploading", client.upload(source)).await?,
            service: options.service.clone(),
            version: options.version.clone(),
            is_clean: options.is_clean,
            queues: options.queue_timeout.is_some(),
        };
        let submit_response: SubmitResponse =
            client.call(&BuildJobRequest::Submit(submission)).await?;
        // This command must not cancel the job of an earlier command.
        cancelable_job = (!submit_response.is_repeated).then_some(submit_response.id);
        let mut release =
            SelectedRelease::named(&client.watch(submit_response, version.as_ref()).await?);
        (cancelable_job, release.traits) = (None, traits);
        roll_out(context, options, &release).await
    };
    let stop_error = tokio::select! {
        biased;
        failed = stop => failed,
        accepted = steps => return accepted,
    };
    if let Some(id) = cancelable_job {
        client.cancel(id).await;
    }
    Err(stop_error)
}

/// Client for the server that builds. Calls are relayed by the server to which the command is
/// connected.
struct BuilderClient<'a> {
    context: &'a ClientContext,
    signer: &'a Signer,
    builder: BuilderView,
    options: &'a DeployOptions,
}

impl UploadTransport for BuilderClient<'_> {
    /// With its signature, a request must fit into one message between servers.
    const MESSAGE_BYTES_MAX: usize = 512 * 1024;

    async fn exchange(
        &mut self,
        requests: mpsc::Receiver<Vec<u8>>,
    ) -> Result<UploadResponse, UploadError> {
        let (route, sign) = (routes::upload_sources(), self.call_signer());
        let path = route.path.replace("{group}", self.options.group.as_str());
        let encode = move |request| with_length(&sign(&BuildJobRequest::Upload(request)));
        self.context.client.send_stream(route, &path, requests, encode).await
    }
}

impl BuilderClient<'_> {
    /// Returns a function that signs and encodes a call to the builder.
    fn call_signer(&self) -> impl Fn(&BuildJobRequest) -> Vec<u8> + Send + Sync + use<> {
        let (signer, builder, group) =
            (self.signer.clone(), self.builder.id, self.options.group.clone());
        move |request| {
            let body = codec::encode(request);
            codec::encode(&SignedBuildRequest::sign(
                &signer,
                clock::wall(),
                builder,
                group.clone(),
                body,
            ))
        }
    }

    async fn call<T: DeserializeOwned>(
        &self,
        job_request: &BuildJobRequest,
    ) -> Result<T, CommandError> {
        let (group, started_at) = (&self.options.group, Instant::now());
        let call = self.call_signer()(job_request);
        let (message, mut is_reported) = (BuildMessage::from_frame(&call), false);
        loop {
            let response = self.context.client.call_builder(group, &message).await;
            let reason = match response.and_then(|response| {
                codec::decode(&response.frame()).map_err(CommandError::error)?
            }) {
                Err(CommandError { exit: Exit::Error, message }) => message,
                response => return response,
            };
            if started_at.elapsed() >= RETRY_TIMEOUT {
                return Err(CommandError::error(format!(
                    "{reason}\nA build that has begun goes on. To deploy it, run the same command again"
                )));
            }
            if !std::mem::replace(&mut is_reported, true) {
                self.context.console.warn(&format!(
                    "warning: trying again for {} s: {reason}",
                    RETRY_TIMEOUT.as_secs()
                ));
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Sends the chunks that the builder is missing. If its disk is full, the next server may build.
    /// Returns the chunk hashes of the file list.
    async fn upload(&mut self, source: ReleaseSource) -> Result<Vec<ChunkHash>, CommandError> {
        let (context, group) = (self.context, &self.options.group);
        let upload = Arc::new(
            context.run_step("reading the files", || Upload::from_source_for_key(&source))?,
        );
        let observer = UploadObserver { console: &*context.console, approve: &|_| Ok(()) };
        let stats = loop {
            match (upload.send(self, &observer).await, context.client.remote()) {
                (Err(UploadError::DiskFull(error)), Some(server))
                    if server.skip_current_server().await =>
                {
                    warn_disk_full(context, &error);
                    self.builder = context.client.builder(group).await?;
                }
                (result, _) => break result?.stats,
            }
        };
        context.print_progress(|| {
            format!("{} builds for {group}: {}", self.builder.name, stats.describe(""))
        });
        Ok(upload.piece_hashes())
    }

    /// Shows the job until it ends, and returns the id of its release.
    async fn watch(
        &self,
        submit_response: SubmitResponse,
        version: Option<&Version>,
    ) -> Result<String, CommandError> {
        let (id, mut output) =
            (submit_response.id, JobOutputPrinter::new(self.context, submit_response));
        loop {
            let next_poll_at = tokio::time::Instant::now() + POLL_INTERVAL;
            match output.show(self.call(&BuildJobRequest::Watch(id, output.next_line)).await?) {
                JobState::Running => tokio::time::sleep_until(next_poll_at).await,
                JobState::AwaitsSignature(header) => {
                    self.call(&BuildJobRequest::Sign(id, self.sign(header, version)?)).await?
                }
                JobState::Done(release) => return Ok(release),
                JobState::Failed(error) => return Err(error),
            }
        }
    }

    /// Signs the header if it matches the request. This machine cannot check which files the build
    /// should have made.
    fn sign(
        &self,
        unsigned_header: SignedHeader,
        version: Option<&Version>,
    ) -> Result<SignedHeader, CommandError> {
        let header = unsigned_header.header().map_err(CommandError::error)?;
        let is_expected =
            version.is_none_or(|version| {
                build_number(header.version.as_str(), version.as_str()).is_some()
            }) && self.options.service.as_ref().is_none_or(|service| *service == header.service)
                && header.build.is_none_or(|build| build.group == self.options.group);
        let mismatch_error = || {
            CommandError::error(
                "the server asks for a signature of another release; nothing was signed",
            )
        };
        is_expected
            .then(|| self.signer.sign_frame(unsigned_header.bytes))
            .ok_or_else(mismatch_error)
    }

    async fn cancel(&self, id: JobId) {
        if !matches!(
            tokio::time::timeout(CANCEL_TIMEOUT, self.call(&BuildJobRequest::Cancel(id))).await,
            Ok(Ok(()))
        ) {
            self.context.console.warn(&format!(
                "warning: the build on {} may go on. It deploys nothing by itself",
                self.builder.name
            ));
        }
    }
}
