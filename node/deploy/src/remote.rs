//! Deploys finished files from a machine outside the mesh, such as a CI runner.
//!
//! That machine signs the release before any server sees it, so no server can change it. Servers of
//! all versions accept releases in this form.

use std::sync::Arc;
use std::time::Duration;

use crate::facts;
use baton_base::id::{GroupName, Version};
use baton_mesh::trust::credential::{Rights, Scope};
use baton_release::header::{Header, ReadHeader as _, SourceKind};
use baton_release::origin::Origin;
use baton_release::trust::release;

use crate::commands::SelectedRelease;
use crate::release::registered_id;
use crate::repeated_command::DeployPreflight;
use crate::signed::{self, NewRelease, SignedRelease};
use crate::{DeployOptions, checks};
use baton_api::client::ApiClient;
use baton_api::client::remote::{RemoteServer, Stream};
use baton_api::context::ClientContext;
use baton_api::exit::{CommandError, Exit};
use baton_api::problem::{self, ProblemKind};
use baton_api::upload::{UploadError, UploadResponse};
use baton_api::version_names::{VERSION_ATTEMPTS, timestamp_version};
use baton_api::view::{RolloutPlan, format_bytes};
use baton_api::wall_clock::unix_time;
use baton_files::runnable::check_runnable;
use baton_host::connection::connect;
use baton_host::store::ReleaseFile;
use baton_rollout::legacy_text::is_version_taken;
use baton_source::{ReleaseSource, definition};
use baton_upload::{SentUpload, Upload, UploadObserver, UploadTransport};
use tokio::sync::mpsc;

/// Reads the key from the environment, and returns a client for the first of `servers` that
/// answers.
pub fn client(servers: &[String]) -> Result<ApiClient, CommandError> {
    let server = RemoteServer::new(servers, signed::signer(None)?, |address, signer| {
        Box::pin(async move {
            let (node, stream) = connect(address, signer).await.map_err(CommandError::error)?;
            Ok((node, Box::new(stream) as Box<dyn Stream>))
        })
    });
    Ok(ApiClient::Remote(Arc::new(server)))
}

/// Returns the group to which the key may deploy, if that is only one.
pub fn only_group(server: &RemoteServer) -> Result<GroupName, CommandError> {
    let Rights { deployments, groups, .. } = &server.signer().credential().rights;
    if let (Scope::Only(deployments), Scope::Only(groups)) = (deployments, groups)
        && let [group] = Vec::from_iter(deployments.union(groups))[..]
    {
        return Ok(group.clone());
    }
    Err(CommandError::refused("the key is not for exactly one group: name the group with -g"))
}

/// Rejects finished files that the key cannot release. A plan uploads nothing, so no server can do
/// this check.
pub(crate) fn check(
    context: &ClientContext,
    server: &RemoteServer,
    options: &DeployOptions,
    source: &ReleaseSource,
) -> Result<(), CommandError> {
    if source.path.is_file() {
        ReleaseFile::open(&source.path).map_err(CommandError::refused)?;
    } else if !definition::would_copy_from_project(context, &source.path) {
        let file_service = match source.source_kind {
            SourceKind::Plain => None,
            SourceKind::Project => {
                check_runnable(&source.path, true).map_err(CommandError::refused)?
            }
        };
        if let Some(service) = options.service.as_ref().or(file_service.as_ref()) {
            release::check_publisher(server.signer().credential(), service)
                .map_err(CommandError::refused)?;
        }
    }
    Ok(())
}

/// Signs finished files as a release, and uploads it.
pub(crate) async fn sign_and_upload(
    context: &ClientContext,
    server: &RemoteServer,
    options: &DeployOptions,
    source: &ReleaseSource,
    preflight: &DeployPreflight,
) -> Result<SelectedRelease, CommandError> {
    let (facts, scan) = (facts::collect(context, &options.group, &preflight.plan), source.scan());
    facts::print_exclusions(context, &scan);
    let problems = checks::of_files(&facts, (&source.path, &scan), false);
    problem::report(context, &problems)?;
    let DeployPreflight { plan, version_in_progress, .. } = preflight;
    let may_queue = version_in_progress.is_some() && options.queue_timeout.is_some();
    match upload(context, server, (source, options, plan), version_in_progress.clone()).await {
        // The files differ from those of the running rollout. A queued deployment uploads them
        // while it waits.
        Err(error) if may_queue && error.exit == Exit::Conflict => {
            upload(context, server, (source, options, plan), None).await
        }
        release => release,
    }
}

/// Makes a release of the source, and sends the chunks that the mesh is missing. If a version is
/// `in_progress`, any other release fails with the conflict in the plan.
async fn upload(
    context: &ClientContext,
    server: &RemoteServer,
    (source, options, plan): (&ReleaseSource, &DeployOptions, &RolloutPlan),
    in_progress: Option<Version>,
) -> Result<SelectedRelease, CommandError> {
    let check_version = |version: Option<&Version>| match &in_progress {
        Some(running_version) if version != Some(running_version) => {
            problem::stop(plan.problems_of(ProblemKind::Conflict))
        }
        _ => Ok(()),
    };
    if source.path.is_file() {
        let file = ReleaseFile::open(&source.path).map_err(CommandError::refused)?;
        let header = file.signed.header().map_err(CommandError::refused)?;
        check_version(Some(&header.version))?;
        let upload = Arc::new(Upload::from_release_file(&source.path)?);
        let (release, _) = send(context, server, &upload, &header, &|| Ok(())).await?;
        return Ok(release);
    }
    let short_commit =
        source.origin.as_ref().filter(|origin| !origin.is_modified).map(Origin::short_commit);
    let commit_version = short_commit.map(str::parse).transpose().map_err(CommandError::error)?;
    let requested_version =
        options.version.clone().or_else(|| source.version.clone()).or(commit_version);
    let follows = plan.sequence;
    if let Some(version) = requested_version.or_else(|| in_progress.clone()) {
        check_version(Some(&version))?;
        return upload_as(context, server, (source, options, follows), version, || {
            check_version(None)
        })
        .await;
    }
    // A key cannot list versions. Apart from the one in service, only a rejection shows that
    // another command has taken the version for this second.
    let mut taken_versions = Vec::from_iter(plan.previous.iter().flat_map(|name| name.parse()));
    loop {
        let version = timestamp_version(taken_versions.clone());
        match upload_as(context, server, (source, options, follows), version.clone(), || Ok(()))
            .await
        {
            Err(error)
                if is_version_taken(&error.message) && taken_versions.len() < VERSION_ATTEMPTS =>
            {
                taken_versions.push(version);
                // The sequence number is also a time in seconds, and must be higher than the other
                // release's.
                tokio::time::sleep(Duration::from_millis(
                    (1000 - unix_time().subsec_millis()).into(),
                ))
                .await;
            }
            result => return result,
        }
    }
}

/// Signs a directory with this version, and uploads it. `check_new` may refuse a release that the
/// mesh does not have yet.
async fn upload_as(
    context: &ClientContext,
    server: &RemoteServer,
    (source, options, follows): (&ReleaseSource, &DeployOptions, Option<u64>),
    version: Version,
    check_new: impl Fn() -> Result<(), CommandError> + Sync,
) -> Result<SelectedRelease, CommandError> {
    let new_release = NewRelease {
        directory: source.path.clone(),
        service: options.service.clone(),
        source_kind: source.source_kind,
        follows,
        version,
        origin: source.origin.clone(),
    };
    let release = context
        .run_step("reading the files", || SignedRelease::make(server.signer(), new_release))?;
    let sent = send(context, server, &release.upload, &release.header, &check_new).await;
    let (selected, has_other_files) = sent.or_else(|error| check_new().and(Err(error)))?;
    // Different files with neither a version nor a clean commit count as a new release.
    if has_other_files
        && options.version.is_none()
        && source.origin.as_ref().is_none_or(|origin| origin.is_modified)
    {
        check_new()?;
    }
    Ok(selected)
}

/// Uploads a release, through the next server if one has no room. Returns the release to deploy, and
/// whether that is an earlier build of the same commit with other files.
async fn send(
    context: &ClientContext,
    server: &RemoteServer,
    upload: &Arc<Upload>,
    header: &Header,
    check_new: &(dyn Fn() -> Result<(), CommandError> + Sync),
) -> Result<(SelectedRelease, bool), CommandError> {
    let name = format!("release {} {}", header.service, header.version);
    let approve = |missing_bytes| {
        check_new()?;
        let (size, missing) = (format_bytes(header.size_bytes), format_bytes(missing_bytes));
        context.print_progress(|| {
            format!("{name} ({} files, {size}): uploading {missing}", header.file_count)
        });
        Ok(())
    };
    let observer = UploadObserver { console: &*context.console, approve: &approve };
    let SentUpload { response, stats } = loop {
        match upload.send(&mut ReleaseTransport(&context.client), &observer).await {
            Err(UploadError::DiskFull(error)) if server.skip_current_server().await => {
                warn_disk_full(context, &error)
            }
            result => break result?,
        }
    };
    let (id, has_other_files) = match response {
        UploadResponse::Seeded(seeded) => {
            context.print_progress(|| stats.describe(""));
            seeded.hint().into_iter().for_each(|hint| context.print_progress(|| hint));
            (registered_id(seeded)?, false)
        }
        UploadResponse::Known { release, is_identical } => {
            report_known_release(context, &name, is_identical);
            (release.to_string(), !is_identical)
        }
        _ => return Err(CommandError::error("the server has not made a release of the upload")),
    };
    Ok((SelectedRelease::from_header(header, id), has_other_files))
}

pub(crate) fn warn_disk_full(context: &ClientContext, error: &CommandError) {
    context.console.warn(&format!("warning: {}. Trying the next server", error.message));
}

fn report_known_release(context: &ClientContext, name: &str, is_identical: bool) {
    let suffix = match is_identical {
        true => "",
        false => {
            ", from another build of this commit, so the new files are not used. To deploy them, choose another version"
        }
    };
    let text = format!("{name} is in the mesh already{suffix}");
    if is_identical || context.console.is_human_readable() {
        context.print_progress(|| text);
    } else {
        // A CI job must also learn that its own files are not deployed.
        context.console.warn(&format!("warning: {text}"));
    }
}

/// Carries the upload of a signed release over HTTP.
struct ReleaseTransport<'a>(&'a ApiClient);

impl UploadTransport for ReleaseTransport<'_> {
    async fn exchange(
        &mut self,
        requests: mpsc::Receiver<Vec<u8>>,
    ) -> Result<UploadResponse, UploadError> {
        self.0.send_upload(requests).await
    }
}
