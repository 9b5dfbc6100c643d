//! Deploys finished files from a machine outside the mesh, such as a CI runner.
//!
//! That machine signs the release before any server sees it, so no server can change it. Servers of
//! all versions accept releases in this form.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use baton_base::id::{GroupName, Version};
use baton_mesh::swarm::Bitmap;
use baton_mesh::trust::credential::{Rights, Scope};
use baton_release::header::ReadHeader as _;
use baton_release::origin::Origin;
use baton_release::trust::release;

use crate::commands::SelectedRelease;
use crate::release::registered_id;
use crate::repeated_command::DeployPreflight;
use crate::signed::{self, NewRelease, SignedRelease};
use crate::{DeployOptions, omissions, plan};
use baton_api::client::ApiClient;
use baton_api::client::remote::{RemoteServer, Stream};
use baton_api::context::ClientContext;
use baton_api::exit::{CommandError, Exit};
use baton_api::remote_request::OfferResponse;
use baton_api::routes;
use baton_api::version_names::{VERSION_ATTEMPTS, timestamp_version};
use baton_api::view::{RolloutPlan, SeedResult, format_bytes};
use baton_api::wall_clock::unix_time;
use baton_files::runnable::check_runnable;
use baton_host::connection::connect;
use baton_host::store::ReleaseFile;
use baton_rollout::legacy_text::VERSION_TAKEN;
use baton_source::{ReleaseSource, ci, definition};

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
        let file_service = check_runnable(&source.path, true).map_err(CommandError::refused)?;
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
    omissions::warn_omitted(context, &options.group, &source.path, false);
    let running_rollout =
        preflight.version_in_progress.clone().map(|version| (version, &preflight.plan));
    let may_queue = running_rollout.is_some() && options.queue_timeout.is_some();
    match upload(context, server, source, options, running_rollout).await {
        // The files differ from those of the running rollout. A queued deployment uploads them
        // while it waits.
        Err(error) if may_queue && error.exit == Exit::Conflict => {
            upload(context, server, source, options, None).await
        }
        release => release,
    }
}

/// Makes a release of the source, and sends the chunks that the mesh is missing. If a version is
/// `version_in_progress`, any other release fails with the conflict in the accompanying plan.
async fn upload(
    context: &ClientContext,
    server: &RemoteServer,
    source: &ReleaseSource,
    options: &DeployOptions,
    in_progress: Option<(Version, &RolloutPlan)>,
) -> Result<SelectedRelease, CommandError> {
    let check_version = |version: Option<&Version>| match &in_progress {
        Some((running_version, plan)) if version != Some(running_version) => {
            plan::check_conflict(plan)
        }
        _ => Ok(()),
    };
    if source.path.is_file() {
        let file = ReleaseFile::open(&source.path).map_err(CommandError::refused)?;
        let header = file.signed.header().map_err(CommandError::refused)?;
        check_version(Some(&header.version))?;
        let response =
            server.send_file(routes::upload(), &source.path, progress_callback(context)).await?;
        return Ok(SelectedRelease::from_header(&header, registered_id(response)?));
    }
    let short_commit =
        source.origin.as_ref().filter(|origin| !origin.is_modified).map(Origin::short_commit);
    let commit_version = short_commit.map(str::parse).transpose().map_err(CommandError::error)?;
    let requested_version =
        options.version.clone().or_else(|| source.version.clone()).or(commit_version);
    if let Some(version) = requested_version.or_else(|| Some(in_progress.as_ref()?.0.clone())) {
        check_version(Some(&version))?;
        return upload_as(context, server, (source, options), version, || check_version(None))
            .await;
    }
    // A key cannot list versions, so only a rejection shows that another command has taken the
    // version for this second.
    let mut taken_versions = Vec::new();
    loop {
        let version = timestamp_version(taken_versions.clone());
        match upload_as(context, server, (source, options), version.clone(), || Ok(())).await {
            Err(error)
                if error.message.contains(VERSION_TAKEN)
                    && taken_versions.len() < VERSION_ATTEMPTS =>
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
    (source, options): (&ReleaseSource, &DeployOptions),
    version: Version,
    check_new: impl Fn() -> Result<(), CommandError>,
) -> Result<SelectedRelease, CommandError> {
    let new_release = NewRelease {
        directory: source.path.clone(),
        service: options.service.clone(),
        version,
        // Without a version, the commit would be used as the version, and two directories from one
        // CI job would count as one release.
        origin: source
            .origin
            .clone()
            .or_else(|| options.version.as_ref().and_then(|_| ci::origin())),
    };
    let release = SignedRelease::make(server.signer(), new_release, &std::env::temp_dir())?;
    let release_name = format!("{} {}", release.header().service, release.header().version);
    let file = release.temporary_file();
    release.write(Some(&Bitmap::empty(release.chunk_count())), &file)?;
    let missing_chunks = match server
        .send_file(routes::offer(), &file, |_, _| {})
        .await
        .or_else(|error| check_new().and(Err(error)))?
    {
        OfferResponse::Known { release: id, is_identical } => {
            // Different files with neither a version nor a clean commit count as a new release.
            if !is_identical
                && options.version.is_none()
                && source.origin.as_ref().is_none_or(|origin| origin.is_modified)
            {
                check_new()?;
            }
            let suffix = match is_identical {
                true => "",
                false => {
                    ", from another build of this commit, so the new files are not used. To deploy them, choose another version"
                }
            };
            let text = format!("release {release_name} is in the mesh already{suffix}");
            if is_identical || context.console.is_human_readable() {
                context.print_progress(|| text);
            } else {
                // A CI job must also learn that its own files are not deployed.
                context.console.warn(&format!("warning: {text}"));
            }
            return Ok(SelectedRelease::from_header(release.header(), id.to_string()));
        }
        OfferResponse::Missing(chunks) => check_new().map(|()| chunks)?,
    };
    let seed_result = match send(context, server, &release, &missing_chunks, &file).await {
        // Some of the chunks that the server had are gone or damaged by now.
        Err(error) if error.exit == Exit::Conflict && !missing_chunks.is_full() => {
            send(context, server, &release, &Bitmap::full(release.chunk_count()), &file).await
        }
        result => result,
    };
    Ok(SelectedRelease::from_header(release.header(), registered_id(seed_result?)?))
}

async fn send(
    context: &ClientContext,
    server: &RemoteServer,
    release: &SignedRelease,
    chunks: &Bitmap,
    file: &Path,
) -> Result<SeedResult, CommandError> {
    release.write(Some(chunks), file)?;
    let size = file.metadata().map_err(CommandError::error)?.len();
    let header = release.header();
    context.print_progress(|| {
        format!(
            "release {} {} ({} files, {}): uploading {}",
            header.service,
            header.version,
            header.file_count,
            format_bytes(header.size_bytes),
            format_bytes(size)
        )
    });
    server.send_file(routes::upload(), file, progress_callback(context)).await
}

fn progress_callback(context: &ClientContext) -> impl Fn(u64, u64) + Send + Sync + use<> {
    let progress_bar = context.console.progress_bar();
    move |done, total| progress_bar.iter().for_each(|it| it.show(done, total, "bytes uploaded"))
}
