//! `baton seed`, `plan` and `deploy`.

use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;

use baton_node::api::request::{Accepted, PlanRequest, SeedRequest};
use baton_node::api::view::{Plan, ReleaseView, SeedView, SeededView};
use baton_node::store::SERVICE_FILE;
use baton_protocol::artifact::service;
use baton_protocol::fleet::command::Direction;
use baton_protocol::id::{GateName, GroupName, ServiceName, Version};
use clap::builder::ArgPredicate;
use indicatif::ProgressBar;

use crate::client::Client;
use crate::commands::adopt::changes;
use crate::commands::asset::AssetArguments;
use crate::commands::build::{self, Built};
use crate::commands::source::{Source, absolute};
use crate::commands::{definition, rollout};
use crate::contents;
use crate::context::Shared;
use crate::exit::{Exit, Failed, Outcome};
use crate::git::Repository;
use crate::image::ImageArguments;
use crate::output::{Format, bytes, print_line, show};
use crate::progress::bar;
use crate::value::parse_duration;

/// Interval at which the progress of packing is polled.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Arguments of `baton seed`.
#[derive(Debug, clap::Args)]
pub struct SeedArguments {
    /// Directory to release, file of `baton sign`, or repository: github:OWNER/REPOSITORY@TAG, or git+URL#BRANCH.
    #[arg(required_unless_present_any = ["example_config", "image"], default_value_if("image", ArgPredicate::IsPresent, "."))]
    source: Option<String>,
    /// Print an example baton.toml that explains every key, and exit.
    #[arg(long)]
    example_config: bool,
    /// Service that the release is for, instead of the one in baton.toml.
    #[arg(long)]
    service: Option<ServiceName>,
    /// Version of the release. The content of a version never changes: other content needs another version.
    #[arg(long)]
    version: Option<Version>,
    #[command(flatten)]
    asset: AssetArguments,
    #[command(flatten)]
    image: ImageArguments,
}

/// Arguments of `baton plan`.
#[derive(Debug, clap::Args)]
pub struct PlanArguments {
    /// Directory, or version that was seeded before.
    what: String,
    /// Group to deploy to.
    #[arg(short, long)]
    group: GroupName,
    /// Version that the release of the directory would get. The plan warns if it is taken.
    #[arg(long)]
    version: Option<Version>,
}

/// Roll out a directory, an image, a release file or a seeded version, and wait for the end.
///
/// On a machine outside the mesh, such as a CI runner, name a server with --remote. The variable BATON_KEY then holds a key that
/// `baton credential new` has made, and the server has `remote_listen` in its configuration. Only new parts are uploaded.
///
/// Examples:
///
///   baton deploy ./build -g web --version v42
///
///   baton deploy --image shop:v42 -g web
///
///   baton deploy github:acme/shop@v42 -g web
///
///   baton deploy github:acme/shop@v42 --asset shop.tar.gz -g web
///
///   baton --remote web1.example.org deploy ./build -g web
///
/// A repository can name a command that builds the release first: see [build] in `baton seed --example-config`.
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Directory, release file, version that was seeded before, or repository: github:OWNER/REPOSITORY@TAG, or git+URL#BRANCH.
    #[arg(
        required = false,
        required_unless_present = "image",
        default_value_if("image", ArgPredicate::IsPresent, ".")
    )]
    pub what: String,
    /// Group to deploy to.
    #[arg(short, long)]
    pub group: GroupName,
    /// Service of the release that is made from the directory, instead of the one in baton.toml.
    #[arg(long)]
    pub service: Option<ServiceName>,
    /// Version of the release that is made from the directory.
    #[arg(long)]
    pub version: Option<Version>,
    /// Deploy also in a freeze window. The audit log records this. Not with --remote.
    #[arg(long)]
    pub ignore_freeze: bool,
    /// Exit without waiting for the end of the rollout.
    #[arg(long)]
    pub no_wait: bool,
    /// How long to wait. The rollout continues after this time.
    #[arg(long, default_value = "1h", value_parser = parse_duration)]
    pub timeout: Duration,
    #[command(flatten)]
    pub asset: AssetArguments,
    #[command(flatten)]
    pub image: ImageArguments,
}

/// `baton seed`.
pub async fn seed(shared: &Shared, arguments: SeedArguments) -> Outcome {
    let SeedArguments { source, service, version, asset, image, .. } = arguments;
    let Some(source) = source.filter(|_| !arguments.example_config) else {
        print_line(service::EXAMPLE.trim_end());
        return Ok(Exit::Done);
    };
    let source = Source::find(shared, &source, &asset)?.with_image(shared, &image, None).await?;
    build::refuse(&source)?;
    source.check(version.as_ref())?;
    let seeded = seed_source(shared, &source, service, version).await?;
    show(shared.output, &seeded, in_words);
    match seeded.obstacle {
        None => Ok(Exit::Done),
        Some(why) => {
            let text = format!(
                "the release spreads, but is not registered yet: {why}; run the same command again"
            );
            Err(Failed { message: text, exit: Exit::NoQuorum })
        }
    }
}

/// `baton plan`.
pub async fn plan(shared: &Shared, arguments: PlanArguments) -> Outcome {
    let (group, what) = (&arguments.group, arguments.what.as_str());
    let (release, directory) = match is_path(what) {
        true => (None, Some(check_directory(what)?)),
        false => (Some(what.to_owned()), None),
    };
    let lacks_definition = directory.as_ref().is_some_and(|it| !it.join(SERVICE_FILE).exists());
    let inherited = if lacks_definition {
        planned(&shared.client(), group, None).await?.previous
    } else {
        None
    };
    if let Some(from) = &inherited {
        tell(shared, || {
            format!("{what} has no baton.toml; baton deploy copies that of release {from}")
        });
    }
    let contents = directory.as_deref().map_or(Ok(Vec::new()), contents::check);
    let directory = directory.filter(|_| inherited.is_none());
    let request = PlanRequest { group: group.clone(), release, directory };
    let mut plan: Plan = shared.client().post("/v1/plan", &request).await?;
    plan.blocked = plan.blocked.or_else(|| changes::obstacle(shared, group, what));
    match contents {
        Ok(warnings) => plan.warnings.extend(warnings),
        Err(failed) => plan.blocked = plan.blocked.or(Some(failed.message)),
    }
    if let Some(version) = &arguments.version {
        plan.warnings.extend(taken(&shared.client(), version).await?);
    }
    show(shared.output, &plan, plan_in_words);
    changes::describe_hidden(shared, Some(group))
        .into_iter()
        .for_each(|warning| tell(shared, || warning));
    match (&plan.blocked, &plan.frozen) {
        (Some(_), _) => Ok(Exit::Refused),
        (None, Some(_)) => Ok(Exit::Frozen),
        (None, None) => Ok(Exit::Done),
    }
}

/// Returns a warning for each release that has this version already.
async fn taken(client: &Client, version: &Version) -> Result<Vec<String>, Failed> {
    let releases: Vec<ReleaseView> = client.get("/v1/releases").await?;
    let same = releases.iter().filter(|it| it.version == version.as_str());
    let warning = |it: &ReleaseView| {
        format!("{0} {version} exists; other files of {0} need another --version", it.service)
    };
    Ok(same.map(warning).collect())
}

impl Arguments {
    /// Returns whether a new release is to be made, rather than one deployed that the mesh has.
    pub fn has_files(&self) -> bool {
        self.asset.asset.is_some() || self.image.image.is_some() || is_path(&self.what)
    }

    /// Returns the arguments for a deployment without options.
    pub fn of(what: String, group: GroupName) -> Self {
        let (service, version, timeout) = (None, None, Duration::ZERO);
        let (asset, image) = Default::default();
        Self {
            what,
            group,
            service,
            version,
            ignore_freeze: false,
            no_wait: true,
            timeout,
            asset,
            image,
        }
    }
}

/// `baton deploy`.
pub async fn run(shared: &Shared, arguments: Arguments) -> Outcome {
    let direction = if arguments.ignore_freeze { Direction::Urgent } else { Direction::Forward };
    let started = begin(shared, &arguments, None, direction).await?;
    rollout::follow(shared, &arguments.group, started, arguments.no_wait, arguments.timeout).await
}

/// Makes the release if necessary, and starts its rollout. The source may be a repository that was parsed before.
pub async fn begin(
    shared: &Shared,
    arguments: &Arguments,
    repository: Option<&Repository>,
    direction: Direction,
) -> Result<Accepted, Failed> {
    let client = shared.client();
    let group = &arguments.group;
    // Packing can take long, so first refuse what would be refused for any release.
    check_plan(&planned(&client, group, None).await?)?;
    changes::obstacle(shared, group, &arguments.what)
        .map_or(Ok(()), |why| Err(Failed::refused(why)))?;
    let release = match arguments.has_files() {
        true => {
            let source = match repository {
                Some(repository) => Source::fetch(shared, repository, &arguments.asset)?,
                None => Source::find(shared, &arguments.what, &arguments.asset)?,
            };
            let source = source.with_image(shared, &arguments.image, Some(group)).await?;
            source.check(arguments.version.as_ref())?;
            seed_complete(shared, arguments, source).await?
        }
        false => arguments.what.clone(),
    };
    let mut plan = planned(&client, group, Some(&release)).await?;
    plan.frozen.take_if(|_| direction == Direction::Urgent);
    announce(shared, &plan)?;
    changes::describe_hidden(shared, Some(group))
        .into_iter()
        .for_each(|warning| tell(shared, || warning));
    rollout::start(shared, group.clone(), release, direction).await
}

/// Makes a release of a source, with the `baton.toml` of the last release if it has none. Builds it first if necessary. Returns
/// the id of the release.
async fn seed_complete(
    shared: &Shared,
    arguments: &Arguments,
    mut source: Source,
) -> Result<String, Failed> {
    if source.path.is_dir()
        && let Some(from) = definition::complete(shared, &arguments.group, &source.path).await?
    {
        let what = &arguments.what;
        tell(shared, || {
            format!(
                "{what}: baton.toml was missing, and copied from release {from}; add it to your sources"
            )
        });
    }
    source.path = match build::run(shared, arguments, &source).await? {
        Built::Directory(path) => path,
        Built::Release(id) => return Ok(id),
    };
    let (service, version) = (arguments.service.clone(), arguments.version.clone());
    let seeded = seed_source(shared, &source, service, version).await?;
    tell(shared, || in_words(&seeded));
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

/// Refuses a rollout that no release could have.
pub fn check_plan(plan: &Plan) -> Result<(), Failed> {
    if let Some(message) = plan.conflict.clone() {
        return Err(Failed { message, exit: Exit::Conflict });
    }
    match (plan.limit, &plan.blocked) {
        (None, Some(why)) => Err(Failed::refused(why)),
        _ => Ok(()),
    }
}

/// Prints the plan for a release that is about to be rolled out, or refuses the release.
pub fn announce(shared: &Shared, plan: &Plan) -> Result<(), Failed> {
    check_freeze(plan)?;
    if let Some(obstacle) = plan.deleted.as_ref().or(plan.share_obstacle.as_ref()) {
        return Err(Failed::refused(obstacle));
    }
    tell(shared, || plan_in_words(plan));
    Ok(())
}

/// Refuses a release that a freeze window holds back.
pub fn check_freeze(plan: &Plan) -> Result<(), Failed> {
    plan.frozen.clone().map_or(Ok(()), |message| Err(Failed { message, exit: Exit::Frozen }))
}

/// Prints a line about the progress, for people.
pub fn tell(shared: &Shared, text: impl FnOnce() -> String) {
    if shared.output == Format::Text {
        print_line(&text());
    }
}

/// Returns the plan for a release; without one, for any new release.
pub async fn planned(
    client: &Client,
    group: &GroupName,
    release: Option<&str>,
) -> Result<Plan, Failed> {
    let release = release.map(str::to_owned);
    client.post("/v1/plan", &PlanRequest { group: group.clone(), release, directory: None }).await
}

/// Returns whether `what` names files or a repository rather than a version. Versions have no slash.
fn is_path(what: &str) -> bool {
    what.contains('/') || what == "." || what == ".." || Path::new(what).exists()
}

fn check_directory(what: &str) -> Result<PathBuf, Failed> {
    let path = absolute(what)?;
    match path.is_dir() {
        true => Ok(path),
        false => Err(Failed::refused(format!("{what} is not a directory; nothing was changed"))),
    }
}

async fn seed_source(
    shared: &Shared,
    source: &Source,
    service: Option<ServiceName>,
    version: Option<Version>,
) -> Result<SeededView, Failed> {
    let (path, origin) = (source.path.clone(), source.origin.clone());
    let version = version.or_else(|| source.version.clone());
    let request = SeedRequest { source: path, service, version, origin };
    let client = shared.client();
    let mut seeding = pin!(client.post("/v1/seed", &request));
    let mut packing = Packing { format: shared.output, bar: bar(shared.output), told: false };
    loop {
        tokio::select! {
            seeded = &mut seeding => {
                packing.finish();
                return seeded;
            }
            () = tokio::time::sleep(LOOK_EVERY) => {
                let seeds: Vec<SeedView> = client.get("/v1/seeds").await.unwrap_or_default();
                let here = seeds.iter().find(|it| Path::new(&it.source) == source.path);
                here.into_iter().for_each(|seed| packing.tell(seed));
            }
        }
    }
}

/// Reports the progress of packing a directory: a bar on a terminal, and elsewhere one line if packing takes longer
/// than a moment.
struct Packing {
    format: Format,
    bar: Option<ProgressBar>,
    told: bool,
}

impl Packing {
    fn tell(&mut self, seed: &SeedView) {
        let size = bytes(seed.bytes);
        if let Some(bar) = &self.bar {
            bar.set_length(seed.files);
            bar.set_position(seed.files_done);
            bar.set_message(format!("files packed, {} of {size}", bytes(seed.bytes_done)));
        } else if self.format == Format::Text && !self.told {
            print_line(&format!("packing {} files, {size}", seed.files));
        }
        self.told = true;
    }

    fn finish(self) {
        if let Some(bar) = self.bar {
            bar.finish_and_clear();
        }
    }
}

fn in_words(seeded: &SeededView) -> String {
    let known = if seeded.known { "; it was here already" } else { "" };
    format!(
        "release {} {} ({} files, {}){known}",
        seeded.service,
        seeded.version,
        seeded.files,
        bytes(seeded.size_bytes)
    )
}

/// Describes a plan, line by line.
fn plan_in_words(plan: &Plan) -> String {
    let mut lines = Vec::new();
    let moving = plan.restarts.len() + plan.current.len();
    let total = moving + plan.installs.len();
    if !plan.installs.is_empty() {
        lines.push(format!("installs on {} (not in service yet)", plan.installs.join(", ")));
    }
    let in_place: Vec<_> =
        plan.restarts.iter().filter(|it| !plan.side_by_side.contains(it)).cloned().collect();
    if !in_place.is_empty() {
        lines.push(format!("restarts {}", in_place.join(", ")));
    }
    if !plan.side_by_side.is_empty() {
        lines.push(format!("runs beside the present release on {}", plan.side_by_side.join(", ")));
    }
    if let Some(seconds) = plan.keep_seconds {
        lines.push(format!(
            "switches all servers at once, and keeps the present release running for {seconds} s"
        ));
    }
    if !plan.current.is_empty() {
        lines.push(format!("already on this release: {}", plan.current.join(", ")));
    }
    for task in &plan.tasks {
        lines.push(format!("runs the task {} once, {} the rollout", task.name, task.when));
    }
    for (number, stage) in (1..).zip(&plan.stages) {
        let users = stage.share_of_users.map(|share| format!("{share} % of the users on "));
        let soaks = number < plan.stages.len() && plan.soak_seconds > 0;
        let soak = soaks.then(|| format!(", for {} s", plan.soak_seconds));
        let (users, soak) = (users.unwrap_or_default(), soak.unwrap_or_default());
        lines.push(format!("stage {number}: {users}{} of {total} servers{soak}", stage.servers));
    }
    if !plan.gates.is_empty() {
        let gates: Vec<_> = plan.gates.iter().map(GateName::as_str).collect();
        let step = if plan.keep_seconds.is_some() { "the switch" } else { "each next stage" };
        lines.push(format!("the release must pass before {step}: {}", gates.join(", ")));
    }
    if let Some(limit) = plan.limit {
        let state =
            if in_place.is_empty() && !plan.restarts.is_empty() { "start at once" } else { "down" };
        lines.push(format!(
            "at most {limit} of {total} {state} (max_unavailable {})",
            plan.max_unavailable
        ));
    }
    if let (Some(least), Some(most)) =
        (plan.took_seconds.iter().min(), plan.took_seconds.iter().max())
    {
        let range =
            if least == most { format!("{most} s") } else { format!("{least} to {most} s") };
        lines.push(format!("the last rollouts took {range}"));
    }
    if let Some(out) = plan.unavailable.as_ref().filter(|out| !out.is_empty()) {
        lines.push(format!("down already, and counted: {}", out.join(", ")));
    }
    lines.extend(plan.warnings.iter().map(|warning| format!("warning: {warning}")));
    lines.extend(plan.blocked.iter().chain(&plan.frozen).map(|why| format!("blocked: {why}")));
    lines.join("\n")
}
