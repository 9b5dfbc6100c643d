//! Deployments, as the command of a person sees them: from a [source](baton_source) to the end of the rollout.
//!
//! * [`plan`]: what a deployment would do; [`seeding`]: makes the release on this server; [`wait`]: follows the rollout
//! * `omissions`: files of the source that the service will not see; `queue`: waits for other rollouts; `repetition`: recognizes a repeated command
//! * [`remote`]: the same from a machine outside the mesh, which has [`signed`] the release itself
//! * [`build`]: runs the `[build]` of a source; [`follow`]: deploys each push

pub mod build;
mod exposure;
pub mod follow;
mod omissions;
pub mod plan;
mod queue;
pub mod remote;
mod repetition;
pub mod seeding;
pub mod signed;
pub mod wait;

use std::path::Path;
use std::time::Duration;

use baton_protocol::fleet::command::Direction;
use baton_protocol::id::{ChunkHash, GroupName, NodeName, RolloutId, ServiceName, Version};

use crate::build::{Built, Wanted};
use baton_api::caller::{Caller, person};
use baton_api::exit::{Exit, Failed};
use baton_api::request::{Accepted, DeployRequest, RestartRequest};
use baton_service::adopted::changes;
use baton_source::asset::AssetChoice;
use baton_source::git::Repository;
use baton_source::image::ImageChoice;
use baton_source::upload::cache::Cache;
use baton_source::{Source, definition, member};

/// Time that a daemon gets after its start to join the groups of its `node.toml`.
const JOINED_WITHIN: Duration = Duration::from_secs(15);

/// Waits until the mesh knows a group that this server's `node.toml` names: the `wanted` one, or any. A script that has just restarted
/// the daemon is faster than that. If the time runs out, the next request says what is missing.
pub async fn await_group(caller: &Caller, wanted: Option<&GroupName>) {
    let named = changes::config_here(&caller.data_dir).map(|it| it.groups).unwrap_or_default();
    if !named.keys().any(|name| wanted.is_none_or(|it| it == name)) {
        return;
    }
    let is_known = |name: &str| wanted.is_none_or(|it| it.as_str() == name);
    let appears = async {
        while caller.client.groups().await.is_ok_and(|all| !all.iter().any(|it| is_known(&it.name)))
        {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    let _ = tokio::time::timeout(JOINED_WITHIN, appears).await;
}

/// Machine on which a person has typed the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Typed {
    /// This one, so paths are its own.
    Here,
    /// A laptop, which has sent this upload if the command names files.
    OnLaptop(Option<ChunkHash>),
}

/// Release that a person wants a group to run.
#[derive(Clone, Debug)]
pub struct Request {
    /// Directory, release file, repository, or version that was seeded before.
    pub what: String,
    /// Group to deploy to.
    pub group: GroupName,
    /// Service of a new release, instead of the one in `baton.toml`.
    pub service: Option<ServiceName>,
    /// Version of a new release.
    pub version: Option<Version>,
    /// Asset of the repository's release, instead of its files.
    pub asset: AssetChoice,
    /// Image, instead of the files of the directory.
    pub image: ImageChoice,
    /// Whether the `[build]` of a directory runs first, as that of a repository always does.
    pub builds: bool,
    /// Whether the build takes nothing from earlier ones.
    pub is_clean: bool,
    /// Whether the error guard leaves this rollout alone.
    pub no_error_guard: bool,
    /// Whether this rollout goes on without dead servers, and may restart the last one that serves.
    pub allow_downtime: bool,
    /// Longest wait for other rollouts of the group; `None` refuses the deployment if one is under way.
    pub queue: Option<Duration>,
    /// Rollout that must still be the group's last one when the order is given.
    pub after: Option<RolloutId>,
    /// Machine that has the files.
    pub typed: Typed,
}

impl Request {
    /// Returns the request for a deployment without options.
    pub fn of(what: String, group: GroupName) -> Self {
        let (service, version, asset, image) = Default::default();
        Self {
            what,
            group,
            service,
            version,
            asset,
            image,
            builds: false,
            is_clean: false,
            no_error_guard: false,
            allow_downtime: false,
            queue: None,
            after: None,
            typed: Typed::Here,
        }
    }

    /// Returns whether a new release is to be made, rather than one deployed that the mesh has.
    pub(crate) fn has_files(&self) -> bool {
        match self.typed {
            Typed::Here => names_files(&self.what, &self.asset, &self.image),
            Typed::OnLaptop(upload) => upload.is_some(),
        }
    }

    fn wanted(&self) -> Wanted<'_> {
        let (service, version) = (self.service.as_ref(), self.version.as_ref());
        Wanted { group: &self.group, service, version, is_clean: self.is_clean }
    }

    /// Returns the files that a laptop has sent, and checked before.
    fn uploaded(&self) -> Result<Option<Source>, Failed> {
        let Typed::OnLaptop(Some(upload)) = self.typed else { return Ok(None) };
        Cache::here()?.assemble(upload).map(Some)
    }

    /// Returns the files from which the release is made, or built.
    fn with_build(&self, caller: &Caller, source: Source) -> Result<Source, Failed> {
        source.with_build(caller, self.builds, &self.asset)
    }
}

/// Makes the release if necessary, and starts its rollout. The source may be a repository that was parsed before.
pub async fn begin(
    caller: &Caller,
    request: &Request,
    repository: Option<&Repository>,
    direction: Direction,
) -> Result<Accepted, Failed> {
    let group = &request.group;
    let turn = repetition::Turn::take(caller, request).await?;
    let known = match &turn {
        Some(_) if request.is_clean => None,
        Some(turn) => turn.earlier_release(caller).await?,
        None => (!request.has_files()).then(|| request.what.clone()),
    };
    // Packing can take long, so first refuse what would be refused for any release.
    let plan = plan::for_request(caller, request, None).await?;
    let under_way = match direction {
        Direction::Once => None, // a follower tries no release twice
        _ => repetition::version_under_way(caller, request, &plan).await,
    };
    let check = || {
        plan::check_plan(&plan, request)?;
        changes::obstacle(&caller.data_dir, group, &request.what)
            .map_or(Ok(()), |why| Err(Failed::refused(why)))
    };
    if under_way.is_none() {
        check()?;
    }
    let release = match known {
        Some(release) => release,
        None => {
            let source =
                complete(caller, request, source(caller, request, repository).await?).await?;
            let repeated = match &under_way {
                Some(version) => repetition::release_of(caller, request, &source, version).await,
                None => None,
            };
            match repeated {
                Some(release) => release,
                None => {
                    under_way.map_or(Ok(()), |_| check())?;
                    seed(caller, request, source).await?
                }
            }
        }
    };
    turn.map_or(Ok(()), |turn| turn.end(&release))?;
    queue::in_turn(caller, request, || order(caller, request, release.clone(), direction)).await
}

async fn source(
    caller: &Caller,
    request: &Request,
    repository: Option<&Repository>,
) -> Result<Source, Failed> {
    if let Some(source) = caller.step("unpacking the upload", || request.uploaded())? {
        return Ok(source);
    }
    let source = match repository {
        Some(repository) => Source::fetch(caller, repository, &request.asset)?,
        None => Source::find(caller, &request.what, &request.asset)?,
    };
    let source = source.with_image(caller, &request.image, Some(&request.group)).await?;
    source.check(caller, request.version.as_ref())?;
    let source = request.with_build(caller, source)?;
    definition::take_from_project(caller, &source.path)?;
    Ok(source)
}

/// Prints the plan for a release of the mesh, and starts its rollout.
async fn order(
    caller: &Caller,
    request: &Request,
    release: String,
    direction: Direction,
) -> Result<Accepted, Failed> {
    let group = &request.group;
    let mut plan = plan::for_request(caller, request, Some(&release)).await?;
    let repeated =
        repetition::rollout_of(caller, &plan).await.filter(|_| direction != Direction::Once);
    repetition::check_retry(repeated.as_ref(), &plan)?;
    if repeated.is_none() {
        plan.frozen.take_if(|_| direction == Direction::Urgent);
        plan::announce(caller, &plan)?;
        changes::describe_hidden(&caller.data_dir, Some(group))
            .into_iter()
            .for_each(|warning| caller.tell(|| warning));
    }
    let order = DeployRequest {
        group: group.clone(),
        release,
        direction,
        after: request.after.map(|id| id.to_string()),
        no_error_guard: request.no_error_guard,
        allow_downtime: request.allow_downtime,
        person: person(),
    };
    let accepted = caller.client.deploy(&order).await?;
    repetition::tell(caller, repeated, &accepted).await;
    Ok(accepted)
}

/// Gives a source the `baton.toml` for the group, which is that of the last release if it has none.
async fn complete(
    caller: &Caller,
    request: &Request,
    mut source: Source,
) -> Result<Source, Failed> {
    member::choose(caller, &mut source, &request.group, request.service.as_ref()).await?;
    if source.path.is_dir()
        && let Some(from) = definition::complete(caller, &request.group, &source.path).await?
    {
        let what = &request.what;
        caller.tell(|| {
            format!(
                "{what}: baton.toml was missing, and copied from release {from}; add it to your sources"
            )
        });
    }
    Ok(source)
}

/// Makes a release of a source, and builds it first if necessary. Returns the id of the release.
async fn seed(caller: &Caller, request: &Request, mut source: Source) -> Result<String, Failed> {
    let files = match build::run(caller, &source, request.wanted()).await? {
        Built::Files(files) => files,
        Built::Release(id) => return Ok(id),
    };
    source.path.clone_from(&files.path);
    omissions::tell(caller, &request.group, &source.path, false);
    let (version, record) = (files.version.clone(), files.record.clone());
    let seeded =
        seeding::seed_built(caller, &source, request.service.clone(), version, record).await?;
    caller.tell(|| seeding::in_words(&seeded));
    files.keep_installed(caller);
    match seeded.obstacle {
        Some(why) => Err(Failed {
            message: format!(
                "the release is packed, but the rollout did not start: {why}; run the same command again"
            ),
            exit: Exit::NoQuorum,
        }),
        // Another service may have a release of the same version.
        None => Ok(seeded.release),
    }
}

/// Returns whether the arguments of a command name files, an image or a repository rather than a version. Versions have no slash.
pub fn names_files(what: &str, asset: &AssetChoice, image: &ImageChoice) -> bool {
    asset.asset.is_some()
        || image.image.is_some()
        || what.contains('/')
        || what == "."
        || what == ".."
        || Path::new(what).exists()
}

/// Starts a rollout of `release` on a group.
pub async fn start(
    caller: &Caller,
    group: GroupName,
    release: String,
    direction: Direction,
    allow_downtime: bool,
) -> Result<Accepted, Failed> {
    let request = DeployRequest {
        allow_downtime,
        group,
        release,
        direction,
        after: None,
        no_error_guard: false,
        person: person(),
    };
    caller.client.deploy(&request).await
}

/// Restarts the services of a group, or only that on one server.
pub async fn restart(
    caller: &Caller,
    group: &GroupName,
    node: Option<NodeName>,
) -> Result<Accepted, Failed> {
    // Without a plan, the restart is refused, too, and says why.
    if let Ok(mut plan) = plan::planned(&caller.client, group, None).await
        && plan.conflict.is_none()
    {
        plan.unfit.retain(|name, _| node.as_ref().is_none_or(|only| only.as_str() == name));
        plan::check_fitness(&plan)?;
        plan.variables
            .iter()
            .chain(&plan.lost_data)
            .chain(&plan.without_effect)
            .for_each(|it| caller.tell(|| format!("warning: {it}")));
    }
    let request = RestartRequest { node, person: person() };
    caller.client.restart(&group, &request).await
}
