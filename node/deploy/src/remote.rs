//! Deployments from a machine that is in no mesh, such as a CI runner.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use baton_protocol::artifact::header::Header;
use baton_protocol::artifact::origin::Origin;
use baton_protocol::codec;
use baton_protocol::fleet::command::Command;
use baton_protocol::fleet::signed_command::{OutsideOrder, Statement};
use baton_protocol::id::{GroupName, MeshId, ServiceName, Version};
use baton_protocol::swarm::Bitmap;
use baton_protocol::trust::credential::{KnownCredentials, Rights, Scope, Signer};
use baton_protocol::trust::release::{self, TrustedRelease};

use crate::build;
use crate::signed::{self, NewRelease, SignedRelease};
use crate::{Request, omissions, plan, queue, repetition};
use baton_api::caller::{Caller, person};
use baton_api::client::Client;
use baton_api::client::remote::{RemoteServer, Stream};
use baton_api::exit::{Exit, Failed};
use baton_api::remote_request::{Draft, DraftRequest, Offered, RemotePlanRequest};
use baton_api::request::Accepted;
use baton_api::routes;
use baton_api::view::{Plan, SeededView, bytes};
use baton_api::wall_clock::{date_version, since_1970};
use baton_files::runnable::check_runnable;
use baton_host::connection::connect;
use baton_host::store::ReleaseFile;
use baton_source::{Source, ci, definition};

/// Machine outside the mesh, with its key and its connection to a server.
pub struct Outside {
    signer: Signer,
    server: Arc<RemoteServer>,
}

impl Outside {
    /// Reads the key from the environment, and makes `caller` talk to the first of `servers` that answers.
    pub fn connect(caller: &mut Caller, servers: &[String]) -> Result<Self, Failed> {
        let signer = signed::signer(None)?;
        let server = Arc::new(RemoteServer::new(servers, signer.clone(), |address, signer| {
            Box::pin(async move {
                let (node, stream) = connect(address, signer).await.map_err(Failed::error)?;
                Ok((node, Box::new(stream) as Box<dyn Stream>))
            })
        }));
        caller.client = Client::Remote(Arc::clone(&server));
        Ok(Self { signer, server })
    }

    /// Returns the group to which the key may deploy, if that is only one.
    pub fn only_group(&self) -> Result<GroupName, Failed> {
        let Rights { deployments, groups, .. } = &self.signer.credential().rights;
        if let (Scope::Only(deployments), Scope::Only(groups)) = (deployments, groups)
            && let [only] = Vec::from_iter(deployments.union(groups))[..]
        {
            return Ok(only.clone());
        }
        Err(Failed::refused("the key is not for exactly one group: name the group with -g"))
    }

    /// Returns what a deployment would do. New files are checked here, and nothing is uploaded.
    pub async fn preview(&self, caller: &Caller, request: &Request) -> Result<Plan, Failed> {
        if !request.has_files() {
            return planned(caller, &request.group, Some(&request.what)).await;
        }
        let source = checked_source(caller, request).await?;
        omissions::tell(caller, &request.group, &source.path, false);
        if source.path.is_file() {
            ReleaseFile::open(&source.path).map_err(Failed::refused)?;
        } else if !definition::would_take_from_project(caller, &source.path) {
            let named = check_runnable(&source.path, true).map_err(Failed::refused)?;
            if let Some(service) = request.service.as_ref().or(named.as_ref()) {
                release::check(self.signer.credential(), service).map_err(Failed::refused)?;
            }
        }
        let plan = planned(caller, &request.group, None).await?;
        Ok(plan.for_release(
            definition::spec_of(&source.path).as_ref().map(baton_api::view::ReleaseTraits::of),
        ))
    }

    /// Uploads a release, and signs the order to deploy it.
    pub async fn begin(&self, caller: &Caller, request: &Request) -> Result<Accepted, Failed> {
        let (Self { signer, server }, group) = (self, &request.group);
        // Packing can take long, so first refuse what would be refused for any release.
        let plan = planned(caller, group, None).await?;
        let under_way = repetition::version_under_way(caller, request, &plan).await;
        if under_way.is_none() || request.queue.is_some() {
            plan::check_plan(&plan, request)?;
        }
        let release = match request.has_files() {
            true => {
                let repeats = under_way.map(|version| (version, &plan));
                let may_queue = repeats.is_some() && request.queue.is_some();
                match upload(caller, server, signer, request, repeats).await {
                    // These are other files than those under way. A job in the queue uploads them meanwhile.
                    Err(failed) if may_queue && failed.exit == Exit::Conflict => {
                        upload(caller, server, signer, request, None).await?
                    }
                    release => release?,
                }
            }
            false => {
                Chosen { id: request.what.clone(), version: request.what.clone(), service: None }
            }
        };
        queue::in_turn(caller, request, || self.order(caller, request, &release)).await
    }

    async fn order(
        &self,
        caller: &Caller,
        request: &Request,
        release: &Chosen,
    ) -> Result<Accepted, Failed> {
        let (signer, group, no_error_guard) =
            (&self.signer, &request.group, request.no_error_guard);
        let plan = planned(caller, group, Some(&release.id)).await?;
        let repeated = repetition::rollout_of(caller, &plan).await;
        repetition::check_retry(repeated.as_ref(), &plan)?;
        if repeated.is_none() {
            plan::announce(caller, &plan)?;
        }

        let wish = DraftRequest {
            group: group.clone(),
            release: release.id.clone(),
            no_error_guard,
            person: person(),
        };
        let draft: Draft = caller.client.draft(&wish).await?;
        check_draft(&draft, signer.credential().mesh, (group, no_error_guard), release)?;
        let order = OutsideOrder::sign(signer, draft.statement);
        let accepted = caller.client.order_from_outside(&order).await?;
        repetition::tell(caller, repeated, &accepted).await;
        Ok(accepted)
    }
}

async fn planned(
    caller: &Caller,
    group: &GroupName,
    release: Option<&String>,
) -> Result<Plan, Failed> {
    let request = RemotePlanRequest { group: group.clone(), release: release.cloned() };
    caller.client.plan_from_outside(&request).await
}

/// Release to deploy.
#[derive(Clone)]
struct Chosen {
    /// Id of the release, or its version if only that is known.
    id: String,
    /// Version of the release.
    version: String,
    /// Service of the release, if known.
    service: Option<ServiceName>,
}

impl Chosen {
    /// Returns the release with the header that this machine has signed. The server's answer says only under which id the mesh
    /// knows it.
    fn of(header: &Header, id: String) -> Self {
        let (version, service) = (header.version.to_string(), Some(header.service.clone()));
        Self { id, version, service }
    }

    /// Returns the release that a server has received.
    fn uploaded(header: &Header, seeded: SeededView) -> Result<Self, Failed> {
        match seeded.obstacle {
            None => Ok(Self::of(header, seeded.release)),
            Some(why) => Err(Failed {
                message: format!(
                    "the release is uploaded, but the rollout did not start: {why}; run the same command again"
                ),
                exit: Exit::NoQuorum,
            }),
        }
    }
}

/// Checks that the server has drafted an order to deploy this version to this group, before the key signs it. In a mesh, each version
/// of a service belongs to one release.
fn check_draft(
    draft: &Draft,
    mesh: MeshId,
    (group, skips_guard): (&GroupName, bool),
    wanted: &Chosen,
) -> Result<(), Failed> {
    let trusted = release::verify(&draft.release, mesh, &KnownCredentials::default());
    let id = draft.release.id();
    let is_wanted = trusted.is_ok_and(|TrustedRelease { header, .. }| {
        let of_service = wanted.service.as_ref().is_none_or(|service| *service == header.service);
        let is_named =
            header.version.as_str() == wanted.version || id.to_string() == wanted.version;
        of_service && is_named
    });
    let statement: Statement = codec::decode(&draft.statement).map_err(Failed::error)?;
    match statement.command {
        Command::CreateRollout(new)
            if is_wanted
                && new.group == *group
                && new.release == id
                && new.skips_guard == skips_guard
                && !new.allow_downtime =>
        {
            Ok(())
        }
        _ => Err(Failed::error(
            "the server asks for a signature of another deployment; nothing was signed",
        )),
    }
}

/// Makes a release of the source, and sends the chunks that the mesh lacks. While a version is `under_way`, any other release is refused
/// for the conflict of that plan.
async fn upload(
    caller: &Caller,
    server: &RemoteServer,
    signer: &Signer,
    request: &Request,
    under_way: Option<(Version, &Plan)>,
) -> Result<Chosen, Failed> {
    let check = |version: Option<&Version>| match &under_way {
        Some((present, plan)) if version != Some(present) => plan::check_conflict(plan),
        _ => Ok(()),
    };
    let source = checked_source(caller, request).await?;
    definition::take_from_project(caller, &source.path)?;
    omissions::tell(caller, &request.group, &source.path, false);
    if source.path.is_file() {
        let file = ReleaseFile::open(&source.path).map_err(Failed::refused)?;
        let header = file.signed.header().map_err(Failed::refused)?;
        check(Some(&header.version))?;
        let answer = server.send_file(routes::upload(), &source.path, uploaded(caller)).await?;
        return Chosen::uploaded(&header, answer);
    }
    let version = match request.version.clone().or_else(|| source.version.clone()) {
        Some(named) => named,
        None => {
            version_of(source.origin.as_ref(), under_way.as_ref().map(|(version, _)| version))
                .await?
        }
    };
    check(Some(&version))?;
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
    let release = SignedRelease::make(signer, new, &std::env::temp_dir())?;
    let named = format!("{} {}", release.header().service, release.header().version);
    let file = release.temporary_file();
    release.write(Some(&Bitmap::empty(release.chunks())), &file)?;
    let chunks = match server
        .send_file(routes::offer(), &file, |_, _| {})
        .await
        .or_else(|failed| check(None).and(Err(failed)))?
    {
        Offered::Known { release: id, is_identical } => {
            if !is_identical
                && request.version.is_none()
                && source.origin.as_ref().is_none_or(|origin| origin.is_modified)
            {
                check(None)?;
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
        Offered::Missing(chunks) => check(None).map(|()| chunks)?,
    };
    let seeded = match send(caller, server, &release, &chunks, &file).await {
        // Some of the chunks that the server had are gone or damaged by now.
        Err(failed) if failed.exit == Exit::Conflict && !chunks.is_full() => {
            send(caller, server, &release, &Bitmap::full(release.chunks()), &file).await
        }
        result => result,
    };
    Chosen::uploaded(release.header(), seeded?)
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

/// Returns the version of a release that nobody named: its commit, or else the version that it may repeat, or the time.
async fn version_of(
    origin: Option<&Origin>,
    under_way: Option<&Version>,
) -> Result<Version, Failed> {
    let commit = origin.filter(|origin| !origin.is_modified).map(Origin::short_commit);
    if let Some(version) = commit.or(under_way.map(Version::as_str)) {
        return version.parse().map_err(Failed::error);
    }
    // A key cannot list the versions, and the command before this one may have taken the present second.
    tokio::time::sleep(Duration::from_millis((1000 - since_1970().subsec_millis()).into())).await;
    Ok(date_version([]))
}

/// Finds the files of a request, and refuses those that cannot be released from here.
async fn checked_source(caller: &Caller, request: &Request) -> Result<Source, Failed> {
    if request.builds {
        return Err(Failed::refused(
            "--build works only on a server of the mesh, and so does the [build] of a project. Build the files here, and deploy their directory",
        ));
    }
    let source = Source::find(caller, &request.what, &request.asset)?
        .with_image(caller, &request.image, None)
        .await?;
    build::refuse(&source)?;
    source.check(caller, request.version.as_ref())?;
    let source = request.with_build(caller, source)?;
    source.warn_of_macos(caller);
    Ok(source)
}

#[cfg(test)]
mod tests {
    use baton_host::store::{PackRequest, Store};
    use baton_protocol::baton_toml::service::LEAST_FILE;
    use baton_protocol::fleet::command::{Direction, NewRollout};
    use baton_protocol::id::{Generation, LogIndex, NodeId, Sequence};
    use baton_protocol::trust::credential::Rights;
    use baton_protocol::trust::key::SecretKey;

    use super::*;

    /// A compromised server must not get another order signed.
    #[test]
    fn only_the_expected_order_is_signed() {
        let (data, source) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        std::fs::write(source.path().join("baton.toml"), LEAST_FILE).unwrap();
        let request = PackRequest {
            source: source.path().to_owned(),
            service: None,
            version: "v1".parse().unwrap(),
            sequence: Sequence(1),
            expires: None,
            origin: None,
            build: None,
            except: Vec::new(),
            known: Vec::new(),
        };
        let packed = Store::open(data.path()).unwrap().pack(&request, &|_| {}).unwrap();
        let root = SecretKey::from_seed([1; 32]);
        let (mesh, name) = (MeshId(root.public()), "ann".parse().unwrap());
        let signer = Signer::appoint(&root, root.clone(), name, Rights::all(), None);
        let release = signer.sign(&packed.header);
        let draft = |command| {
            let by = NodeId([2; 32]);
            let statement = Statement { mesh, by, request: 1, after: LogIndex(1), command };
            Draft { statement: codec::encode(&statement), release: release.clone() }
        };
        let (web, db): (GroupName, GroupName) = ("web".parse().unwrap(), "db".parse().unwrap());
        let new = NewRollout {
            group: web.clone(),
            release: release.id(),
            expected: Generation(1),
            direction: Direction::Forward,
            person: String::new(),
            skips_guard: false,
            allow_downtime: false,
        };
        let deploy = draft(Command::CreateRollout(new));
        let v1 = Chosen::of(&packed.header, String::new());
        assert!(check_draft(&deploy, mesh, (&web, false), &v1).is_ok());
        assert!(check_draft(&deploy, mesh, (&db, false), &v1).is_err());
        assert!(check_draft(&deploy, mesh, (&web, true), &v1).is_err());
        assert!(check_draft(&deploy, MeshId([3; 32]), (&web, false), &v1).is_err());
        let v2 = Chosen { version: "v2".to_owned(), ..v1.clone() };
        assert!(check_draft(&deploy, mesh, (&web, false), &v2).is_err());
        let other = Chosen { service: Some("other".parse().unwrap()), ..v1.clone() };
        assert!(check_draft(&deploy, mesh, (&web, false), &other).is_err());
        let remove = Command::Remove { node: NodeId([2; 32]), person: String::new() };
        assert!(check_draft(&draft(remove), mesh, (&web, false), &v1).is_err());
    }
}
