//! Job on another machine than its key. The key stays here: it signs each call, the release that the job has built, and the order.

use std::time::{Duration, Instant};

use baton_api::build_job::{
    BuildMessage, BuilderView, JobId, JobState, OFFERED_MAX, Step, Submission, Submitted,
};
use baton_api::caller::Caller;
use baton_api::exit::{Exit, Failed};
use baton_api::request::Accepted;
use baton_api::view::{ReleaseTraits, bytes};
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
use baton_source::Source;
use baton_source::definition::spec_of;
use baton_source::upload::Upload;
use serde::de::DeserializeOwned;

use super::Output;
use crate::orders::Chosen;
use crate::{Request, roll_out};

/// Size at which the chunks of a call are sent. The last one may double it.
const PUT_BYTES: u64 = 256 * 1024;

/// Pause between two looks at the job.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Time for which a call is repeated, as while a daemon restarts, and the pause between two attempts.
const RETRY_FOR: Duration = Duration::from_secs(60);
const RETRY_EVERY: Duration = Duration::from_secs(1);

/// Time that Ctrl-C waits for the server.
const CANCELS_WITHIN: Duration = Duration::from_secs(5);

/// Lets the `builder` make a release of the sources, and starts its rollout. `stop` ends the job.
pub(super) async fn deploy(
    caller: &Caller,
    (signer, builder): (&Signer, &BuilderView),
    request: &Request,
    source: Source,
    stop: impl Future<Output = Failed>,
) -> Result<Accepted, Failed> {
    let (link, mut job) = (Link { caller, signer, builder, request }, None);
    let steps = async {
        let version = request.version.clone().or_else(|| source.version.clone());
        let traits = spec_of(&source.path).as_ref().map(ReleaseTraits::of);
        let submission = Submission {
            list: caller.await_step("uploading", link.upload(source)).await?,
            service: request.service.clone(),
            version: request.version.clone(),
            is_clean: request.is_clean,
            queues: request.queue.is_some(),
        };
        let submitted: Submitted = link.call(&Step::Submit(submission)).await?;
        // The job of an earlier command is not this one's to cancel.
        job = Some(submitted.id).filter(|_| !submitted.is_repeated);
        let mut release = Chosen::named(&link.watch(submitted, version.as_ref()).await?);
        (job, release.traits) = (None, traits);
        roll_out(caller, request, &release).await
    };
    let failed = tokio::select! {
        biased;
        failed = stop => failed,
        accepted = steps => return accepted,
    };
    if let Some(id) = job {
        link.cancel(id).await;
    }
    Err(failed)
}

/// Way to the server that builds, through the one to which the command talks.
struct Link<'a> {
    caller: &'a Caller,
    signer: &'a Signer,
    builder: &'a BuilderView,
    request: &'a Request,
}

impl Link<'_> {
    async fn call<T: DeserializeOwned>(&self, step: &Step) -> Result<T, Failed> {
        let (group, begun) = (&self.request.group, Instant::now());
        let call = SignedBuildRequest::sign(
            self.signer,
            clock::wall(),
            self.builder.id,
            group.clone(),
            codec::encode(step),
        );
        let (message, mut is_told) = (BuildMessage::of(&codec::encode(&call)), false);
        loop {
            let answer = self.caller.client.call_builder(group, &message).await;
            let why = match answer
                .and_then(|answer| codec::decode(&answer.frame()).map_err(Failed::error)?)
            {
                Err(Failed { exit: Exit::Error, message }) => message,
                answer => return answer,
            };
            if begun.elapsed() >= RETRY_FOR {
                return Err(Failed::error(format!(
                    "{why}\nA build that has begun goes on. To deploy it, run the same command again"
                )));
            }
            if !std::mem::replace(&mut is_told, true) {
                self.caller
                    .console
                    .warn(&format!("warning: trying again for {} s: {why}", RETRY_FOR.as_secs()));
            }
            tokio::time::sleep(RETRY_EVERY).await;
        }
    }

    /// Sends the chunks that the server lacks, and returns those of the list of the files.
    async fn upload(&self, source: Source) -> Result<Vec<ChunkHash>, Failed> {
        let upload = self.caller.step("reading the files", || Upload::of(&source))?;
        let list = Vec::from_iter(
            upload.list_for_key()?.into_iter().map(|part| (ChunkRef::from_bytes(part), part)),
        );
        let parts = list.iter().copied().collect_map();
        let read = |chunk: &ChunkRef| {
            parts.get(chunk).map_or_else(|| upload.read(chunk), |part| Ok(part.to_vec()))
        };
        let (all, mut sent) = ([upload.chunks(), parts.keys().copied().collect()].concat(), 0);
        for offered in all.chunks(OFFERED_MAX) {
            let offer = Step::Offer(offered.iter().map(|chunk| chunk.hash).collect());
            let lacks: Vec<bool> = self.call(&offer).await?;
            let mut missing = Vec::from_iter(
                offered.iter().zip(lacks).filter_map(|(chunk, lacks)| lacks.then_some(chunk)),
            );
            while !missing.is_empty() {
                let (mut batch, until) = (Vec::new(), sent + PUT_BYTES);
                while let Some(chunk) = missing.pop_if(|_| sent < until) {
                    batch.push(read(chunk).map_err(Failed::error)?.into());
                    sent += u64::from(chunk.len);
                }
                self.call::<()>(&Step::Put(batch)).await?;
            }
        }
        let size = all.iter().map(|chunk| u64::from(chunk.len)).sum();
        let (name, group) = (&self.builder.name, &self.request.group);
        self.caller.tell(|| {
            format!("{name} builds for {group}: uploaded {} of {}", bytes(sent), bytes(size))
        });
        Ok(list.iter().map(|(chunk, _)| chunk.hash).collect())
    }

    /// Shows the job until it ends, and returns the id of its release.
    async fn watch(
        &self,
        submitted: Submitted,
        version: Option<&Version>,
    ) -> Result<String, Failed> {
        let (id, mut output) = (submitted.id, Output::of(self.caller, submitted));
        loop {
            match output.show(self.call(&Step::Watch(id, output.next)).await?) {
                JobState::Running => {}
                JobState::AwaitsSignature(header) => {
                    self.call(&Step::Sign(id, self.sign(header, version)?)).await?
                }
                JobState::Done(release) => return Ok(release),
                JobState::Failed(failed) => return Err(failed),
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    /// Signs the release that was asked for. This machine cannot know which files the build should have made.
    fn sign(
        &self,
        unsigned: SignedHeader,
        version: Option<&Version>,
    ) -> Result<SignedHeader, Failed> {
        let header = unsigned.header().map_err(Failed::error)?;
        let is_wanted =
            version.is_none_or(|version| {
                build_number(header.version.as_str(), version.as_str()).is_some()
            }) && self.request.service.as_ref().is_none_or(|service| *service == header.service)
                && header.build.is_none_or(|build| build.group == self.request.group);
        let other = || {
            Failed::error("the server asks for a signature of another release; nothing was signed")
        };
        is_wanted.then(|| self.signer.sign_frame(unsigned.bytes)).ok_or_else(other)
    }

    async fn cancel(&self, id: JobId) {
        if !matches!(
            tokio::time::timeout(CANCELS_WITHIN, self.call(&Step::Cancel(id))).await,
            Ok(Ok(()))
        ) {
            self.caller.console.warn(&format!(
                "warning: the build on {} may go on. It deploys nothing by itself",
                self.builder.name
            ));
        }
    }
}
