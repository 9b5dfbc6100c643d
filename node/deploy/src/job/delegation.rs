//! Delegates a build to another server. The key stays on this machine, and signs each call, the
//! release that the job has built, and the deploy command.

use std::time::{Duration, Instant};

use baton_api::build_job::{
    BuildJobRequest, BuildMessage, BuildSubmission, BuilderView, JobId, JobState,
    OFFERED_CHUNKS_MAX, SubmitResponse,
};
use baton_api::context::ClientContext;
use baton_api::exit::{CommandError, Exit};
use baton_api::request::Accepted;
use baton_api::view::{ReleaseTraits, format_bytes};
use baton_base::codec;
use baton_base::collect::CollectTree as _;
use baton_base::id::{ChunkHash, Version};
use baton_host::clock;
use baton_mesh::chunk::ChunkRef;
use baton_mesh::signed_header::SignedHeader;
use baton_mesh::trust::credential::Signer;
use baton_release::build::build_number;
use baton_release::header::ReadHeader as _;
use baton_rollout::cluster::build_request::SignedBuildRequest;
use baton_source::ReleaseSource;
use baton_source::definition::spec_of;
use baton_source::upload::Upload;
use serde::de::DeserializeOwned;

use super::JobOutputPrinter;
use crate::commands::SelectedRelease;
use crate::{DeployOptions, roll_out};

/// Size at which a batch of chunks is sent. The last chunk may double it.
const BATCH_BYTES: u64 = 256 * 1024;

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
    let (client, mut cancelable_job) = (BuilderClient { context, signer, builder, options }, None);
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
        cancelable_job = Some(submit_response.id).filter(|_| !submit_response.is_repeated);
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
    builder: &'a BuilderView,
    options: &'a DeployOptions,
}

impl BuilderClient<'_> {
    async fn call<T: DeserializeOwned>(
        &self,
        job_request: &BuildJobRequest,
    ) -> Result<T, CommandError> {
        let (group, started_at) = (&self.options.group, Instant::now());
        let call = SignedBuildRequest::sign(
            self.signer,
            clock::wall(),
            self.builder.id,
            group.clone(),
            codec::encode(job_request),
        );
        let (message, mut is_reported) = (BuildMessage::from_frame(&codec::encode(&call)), false);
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

    /// Sends the chunks that the server is missing. Returns the chunk hashes of the file list.
    async fn upload(&self, source: ReleaseSource) -> Result<Vec<ChunkHash>, CommandError> {
        let upload = self.context.run_step("reading the files", || Upload::from_source(&source))?;
        let file_list_chunks = Vec::from_iter(
            upload.list_for_key()?.into_iter().map(|part| (ChunkRef::from_bytes(part), part)),
        );
        let file_list_parts = file_list_chunks.iter().copied().collect_map();
        let read_chunk = |chunk: &ChunkRef| {
            file_list_parts.get(chunk).map_or_else(|| upload.read(chunk), |part| Ok(part.to_vec()))
        };
        let (all_chunks, mut sent_bytes) =
            ([upload.chunks(), file_list_parts.keys().copied().collect()].concat(), 0);
        for offered_chunks in all_chunks.chunks(OFFERED_CHUNKS_MAX) {
            let offer =
                BuildJobRequest::Offer(offered_chunks.iter().map(|chunk| chunk.hash).collect());
            let missing_flags: Vec<bool> = self.call(&offer).await?;
            let mut missing_chunks = Vec::from_iter(
                offered_chunks
                    .iter()
                    .zip(missing_flags)
                    .filter_map(|(chunk, is_missing)| is_missing.then_some(chunk)),
            );
            while !missing_chunks.is_empty() {
                let (mut batch, batch_end) = (Vec::new(), sent_bytes + BATCH_BYTES);
                while let Some(chunk) = missing_chunks.pop_if(|_| sent_bytes < batch_end) {
                    batch.push(read_chunk(chunk).map_err(CommandError::error)?.into());
                    sent_bytes += u64::from(chunk.len);
                }
                self.call::<()>(&BuildJobRequest::Put(batch)).await?;
            }
        }
        let size = all_chunks.iter().map(|chunk| u64::from(chunk.len)).sum();
        let (name, group) = (&self.builder.name, &self.options.group);
        self.context.print_progress(|| {
            format!(
                "{name} builds for {group}: uploaded {} of {}",
                format_bytes(sent_bytes),
                format_bytes(size)
            )
        });
        Ok(file_list_chunks.iter().map(|(chunk, _)| chunk.hash).collect())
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
            match output.show(self.call(&BuildJobRequest::Watch(id, output.next_line)).await?) {
                JobState::Running => {}
                JobState::AwaitsSignature(header) => {
                    self.call(&BuildJobRequest::Sign(id, self.sign(header, version)?)).await?
                }
                JobState::Done(release) => return Ok(release),
                JobState::Failed(error) => return Err(error),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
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
