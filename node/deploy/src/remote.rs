//! Machine that is in no mesh, such as a CI runner: its client, and its releases of finished files.
//!
//! It signs these releases before any server sees them, so no server can change them. Servers of all versions take them in this form.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use baton_base::id::{GroupName, Version};
use baton_mesh::swarm::Bitmap;
use baton_mesh::trust::credential::{Rights, Scope};
use baton_release::header::ReadHeader as _;
use baton_release::origin::Origin;
use baton_release::trust::release;

use crate::orders::Chosen;
use crate::release::registered;
use crate::repetition::Preflight;
use crate::signed::{self, NewRelease, SignedRelease};
use crate::{Request, omissions, plan};
use baton_api::caller::Caller;
use baton_api::client::Client;
use baton_api::client::remote::{RemoteServer, Stream};
use baton_api::exit::{Exit, Failed};
use baton_api::remote_request::Offered;
use baton_api::routes;
use baton_api::view::{Plan, SeededView, bytes};
use baton_api::wall_clock::{VERSION_ATTEMPTS, date_version, since_1970};
use baton_files::runnable::check_runnable;
use baton_host::connection::connect;
use baton_host::store::ReleaseFile;
use baton_rollout::legacy_text::VERSION_TAKEN;
use baton_source::{Source, ci, definition};

/// Reads the key from the environment, and returns a client for the first of `servers` that answers.
pub fn client(servers: &[String]) -> Result<Client, Failed> {
    let server = RemoteServer::new(servers, signed::signer(None)?, |address, signer| {
        Box::pin(async move {
            let (node, stream) = connect(address, signer).await.map_err(Failed::error)?;
            Ok((node, Box::new(stream) as Box<dyn Stream>))
        })
    });
    Ok(Client::Remote(Arc::new(server)))
}

/// Returns the group to which the key may deploy, if that is only one.
pub fn only_group(server: &RemoteServer) -> Result<GroupName, Failed> {
    let Rights { deployments, groups, .. } = &server.signer().credential().rights;
    if let (Scope::Only(deployments), Scope::Only(groups)) = (deployments, groups)
        && let [only] = Vec::from_iter(deployments.union(groups))[..]
    {
        return Ok(only.clone());
    }
    Err(Failed::refused("the key is not for exactly one group: name the group with -g"))
}

/// Refuses finished files that the key cannot release. A plan uploads nothing, so no server can look at them.
pub(crate) fn check(
    caller: &Caller,
    server: &RemoteServer,
    request: &Request,
    source: &Source,
) -> Result<(), Failed> {
    if source.path.is_file() {
        ReleaseFile::open(&source.path).map_err(Failed::refused)?;
    } else if !definition::would_take_from_project(caller, &source.path) {
        let named = check_runnable(&source.path, true).map_err(Failed::refused)?;
        if let Some(service) = request.service.as_ref().or(named.as_ref()) {
            release::check(server.signer().credential(), service).map_err(Failed::refused)?;
        }
    }
    Ok(())
}

/// Signs finished files as a release, and uploads it.
pub(crate) async fn release(
    caller: &Caller,
    server: &RemoteServer,
    request: &Request,
    source: &Source,
    preflight: &Preflight,
) -> Result<Chosen, Failed> {
    omissions::tell(caller, &request.group, &source.path, false);
    let repeats = preflight.under_way.clone().map(|version| (version, &preflight.plan));
    let may_queue = repeats.is_some() && request.queue.is_some();
    match upload(caller, server, source, request, repeats).await {
        // These are other files than those under way. A job in the queue uploads them meanwhile.
        Err(failed) if may_queue && failed.exit == Exit::Conflict => {
            upload(caller, server, source, request, None).await
        }
        release => release,
    }
}

/// Makes a release of the source, and sends the chunks that the mesh lacks. While a version is `under_way`, any other release is refused
/// for the conflict of that plan.
async fn upload(
    caller: &Caller,
    server: &RemoteServer,
    source: &Source,
    request: &Request,
    under_way: Option<(Version, &Plan)>,
) -> Result<Chosen, Failed> {
    let check = |version: Option<&Version>| match &under_way {
        Some((present, plan)) if version != Some(present) => plan::check_conflict(plan),
        _ => Ok(()),
    };
    if source.path.is_file() {
        let file = ReleaseFile::open(&source.path).map_err(Failed::refused)?;
        let header = file.signed.header().map_err(Failed::refused)?;
        check(Some(&header.version))?;
        let answer = server.send_file(routes::upload(), &source.path, uploaded(caller)).await?;
        return Ok(Chosen::of(&header, registered(answer)?));
    }
    let commit =
        source.origin.as_ref().filter(|origin| !origin.is_modified).map(Origin::short_commit);
    let commit = commit.map(str::parse).transpose().map_err(Failed::error)?;
    let named = request.version.clone().or_else(|| source.version.clone()).or(commit);
    if let Some(version) = named.or_else(|| Some(under_way.as_ref()?.0.clone())) {
        check(Some(&version))?;
        return upload_as(caller, server, (source, request), version, || check(None)).await;
    }
    // A key cannot list the versions, so only the refusal shows that another command has taken this second.
    let mut taken = Vec::new();
    loop {
        let version = date_version(taken.clone());
        match upload_as(caller, server, (source, request), version.clone(), || Ok(())).await {
            Err(failed)
                if failed.message.contains(VERSION_TAKEN) && taken.len() < VERSION_ATTEMPTS =>
            {
                taken.push(version);
                // The sequence number is the time, too, and must be higher than that of the other release.
                tokio::time::sleep(Duration::from_millis(
                    (1000 - since_1970().subsec_millis()).into(),
                ))
                .await;
            }
            uploaded => return uploaded,
        }
    }
}

/// Signs a directory with this version, and uploads it. `check_new` may refuse a release that the mesh does not have yet.
async fn upload_as(
    caller: &Caller,
    server: &RemoteServer,
    (source, request): (&Source, &Request),
    version: Version,
    check_new: impl Fn() -> Result<(), Failed>,
) -> Result<Chosen, Failed> {
    let new = NewRelease {
        directory: source.path.clone(),
        service: request.service.clone(),
        version,
        // Without a version, the commit would become one, and two directories of one job would count as one release.
        origin: source
            .origin
            .clone()
            .or_else(|| request.version.as_ref().and_then(|_| ci::origin())),
    };
    let release = SignedRelease::make(server.signer(), new, &std::env::temp_dir())?;
    let named = format!("{} {}", release.header().service, release.header().version);
    let file = release.temporary_file();
    release.write(Some(&Bitmap::empty(release.chunks())), &file)?;
    let chunks = match server
        .send_file(routes::offer(), &file, |_, _| {})
        .await
        .or_else(|failed| check_new().and(Err(failed)))?
    {
        Offered::Known { release: id, is_identical } => {
            if !is_identical
                && request.version.is_none()
                && source.origin.as_ref().is_none_or(|origin| origin.is_modified)
            {
                check_new()?;
            }
            let files = match is_identical {
                true => "",
                false => {
                    ", from another build of this commit, so the new files are not used. To deploy them, choose another version"
                }
            };
            let text = format!("release {named} is in the mesh already{files}");
            if is_identical || caller.console.is_for_people() {
                caller.tell(|| text);
            } else {
                // A CI job must also learn that its own files are not deployed.
                caller.console.warn(&format!("warning: {text}"));
            }
            return Ok(Chosen::of(release.header(), id.to_string()));
        }
        Offered::Missing(chunks) => check_new().map(|()| chunks)?,
    };
    let seeded = match send(caller, server, &release, &chunks, &file).await {
        // Some of the chunks that the server had are gone or damaged by now.
        Err(failed) if failed.exit == Exit::Conflict && !chunks.is_full() => {
            send(caller, server, &release, &Bitmap::full(release.chunks()), &file).await
        }
        result => result,
    };
    Ok(Chosen::of(release.header(), registered(seeded?)?))
}

async fn send(
    caller: &Caller,
    server: &RemoteServer,
    release: &SignedRelease,
    chunks: &Bitmap,
    file: &Path,
) -> Result<SeededView, Failed> {
    release.write(Some(chunks), file)?;
    let size = file.metadata().map_err(Failed::error)?.len();
    let header = release.header();
    caller.tell(|| {
        format!(
            "release {} {} ({} files, {}): uploading {}",
            header.service,
            header.version,
            header.files,
            bytes(header.size_bytes),
            bytes(size)
        )
    });
    server.send_file(routes::upload(), file, uploaded(caller)).await
}

/// Returns the function that shows the progress of an upload.
fn uploaded(caller: &Caller) -> impl Fn(u64, u64) + Send + Sync + use<> {
    let meter = caller.console.meter();
    move |done, total| meter.iter().for_each(|it| it.show(done, total, "bytes uploaded"))
}
