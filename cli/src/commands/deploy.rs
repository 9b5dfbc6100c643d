//! `baton deploy` and `baton plan`.

use std::path::Path;
use std::time::Duration;

use baton_api::caller::Caller;
use baton_api::exit::{Exit, Failed, Outcome};
use baton_deploy::remote::Outside;
use baton_deploy::{Request, plan};
use baton_protocol::fleet::command::Direction;
use baton_protocol::id::{ServiceName, Version};
use baton_service::adopted::changes;
use baton_source::asset::AssetChoice;
use baton_source::definition::present_project_builds;
use baton_source::image::ImageChoice;

use crate::laptop::{Laptop, relay, transfer};
use crate::options::group::GroupOption;
use crate::options::shared::Shared;
use crate::options::source::{AssetArguments, Files, ImageArguments};
use crate::options::value::parse_duration;
use crate::terminal::output::show;
use crate::views::rollout::follow;

/// Roll out a project, a directory, an image, a release file or a seeded version, and wait for the end.
///
/// Without arguments, deploys the project in the present directory, after the [build] of its baton.toml if it has one. From a laptop, only
/// new parts are uploaded, and the build runs on the server.
///
/// On a CI runner without ssh, name a server with --remote. The variable BATON_KEY then holds a key that
/// `baton key new` has made, and the server has `remote_listen` in its configuration.
///
/// Examples:
///
///   baton deploy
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
///   baton deploy . --build -g web
///
/// A project can name a command or a Dockerfile that builds the release first: see [build] in `baton config example baton.toml`.
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Directory, release file, version that was seeded before, or repository: github:OWNER/REPOSITORY@TAG, or git+URL#BRANCH [default: the project in the present directory].
    what: Option<String>,
    #[command(flatten)]
    group: GroupOption,
    /// Service of the release that is made from the directory, instead of the one in baton.toml.
    #[arg(long)]
    service: Option<ServiceName>,
    /// Version of the release that is made from the directory.
    #[arg(long, value_parser = Version::spelled)]
    version: Option<Version>,
    /// Run the [build] of the directory's baton.toml first, in a copy with the files that git tracks or would add. Not with --remote.
    #[arg(long, conflicts_with_all = ["image", "asset"])]
    build: bool,
    /// Like --build, but take nothing from earlier builds: install the runtimes and the dependencies anew, or use no layers of the cache.
    #[arg(long, conflicts_with_all = ["image", "asset"])]
    clean_build: bool,
    /// Deploy also in a freeze window. The audit log records this. Not with --remote.
    #[arg(long)]
    ignore_freeze: bool,
    /// Do not judge this release by its failed requests, for example because it is a maintenance page.
    #[arg(long)]
    no_error_guard: bool,
    /// Go on without dead servers, and restart the last serving one although all requests fail meanwhile. It holds for this deployment only, also if that is under way. Not with --remote.
    #[arg(long)]
    allow_downtime: bool,
    /// If another rollout is under way, wait for its end instead of ending with exit code 5. --timeout limits this wait, and then the rollout.
    #[arg(long)]
    queue: bool,
    /// Exit without waiting for the end of the rollout.
    #[arg(long)]
    no_wait: bool,
    /// How long to wait. The rollout continues after this time.
    #[arg(long, default_value = "1h", value_parser = parse_duration)]
    timeout: Duration,
    #[command(flatten)]
    asset: AssetArguments,
    #[command(flatten)]
    image: ImageArguments,
}

impl Arguments {
    fn files(&self) -> Result<Files, Failed> {
        let (asset, image): (AssetChoice, ImageChoice) =
            (self.asset.clone().into(), self.image.clone().into());
        // A laptop has looked at its own directory.
        let is_project = self.what.is_none()
            && image.image.is_none()
            && asset.asset.is_none()
            && !relay::is_relayed();
        let builds = (is_project && present_project_builds()?) || self.build || self.clean_build;
        Ok(Files {
            what: self.what.clone().unwrap_or_else(|| ".".to_owned()),
            asset,
            image,
            version: self.version.clone(),
            builds,
        })
    }

    /// Returns the request, the caller that talks to the right node, and the key of a machine outside the mesh.
    async fn resolve(self, shared: &Shared) -> Result<(Request, Caller, Option<Outside>), Failed> {
        let Files { what, asset, image, version, builds } = self.files()?;
        let Self { group, service, ignore_freeze, .. } = self;
        let mut caller = shared.caller();
        let (group, outside) = match shared.remote.as_slice() {
            [] => {
                baton_deploy::await_group(&caller, group.group.as_ref()).await;
                (group.resolve(&caller.client).await?, None)
            }
            _ if ignore_freeze || self.allow_downtime => {
                let option = if ignore_freeze { "--ignore-freeze" } else { "--allow-downtime" };
                return Err(Failed::refused(format!(
                    "{option} works only on a server of the mesh, without --remote"
                )));
            }
            servers => {
                let outside = Outside::connect(&mut caller, servers)?;
                (group.group.map_or_else(|| outside.only_group(), Ok)?, Some(outside))
            }
        };
        if !relay::is_relayed()
            && outside.is_none()
            && Path::new(&what).is_dir()
            && let Ok(past) = caller.client.past_rollouts(&group).await
        {
            crate::views::lost_commit::warn(Path::new(&what), &past);
        }
        let request = Request {
            what,
            group,
            service,
            version,
            asset,
            image,
            builds,
            is_clean: self.clean_build,
            typed: relay::typed(),
            no_error_guard: self.no_error_guard,
            allow_downtime: self.allow_downtime,
            queue: self.queue.then_some(self.timeout),
            after: None,
        };
        Ok((request, caller, outside))
    }
}

/// Returns the laptop, unless a key and `--remote` are the way into the mesh.
fn laptop(shared: &Shared) -> Option<&Laptop> {
    shared.laptop.as_ref().filter(|_| shared.remote.is_empty())
}

/// `baton deploy`.
pub async fn run(shared: &Shared, arguments: Arguments) -> Outcome {
    if let Some(laptop) = laptop(shared) {
        return transfer::relay_with(
            shared,
            laptop,
            arguments.files()?,
            Some(arguments.group.clone()),
            Some(&arguments.group),
        )
        .await;
    }
    let Arguments { ignore_freeze, no_wait, timeout, .. } = arguments;
    let direction = if ignore_freeze { Direction::Urgent } else { Direction::Forward };
    let (request, caller, outside) = arguments.resolve(shared).await?;
    let started = match outside {
        None => baton_deploy::begin(&caller, &request, None, direction).await?,
        Some(outside) => outside.begin(&caller, &request).await?,
    };
    follow(&caller, shared.output, &request.group, started, no_wait, timeout).await
}

/// `baton plan`.
pub async fn preview(shared: &Shared, arguments: Arguments) -> Outcome {
    if let Some(laptop) = laptop(shared) {
        return transfer::relay_with(
            shared,
            laptop,
            arguments.files()?,
            None,
            Some(&arguments.group),
        )
        .await;
    }
    let ignore_freeze = arguments.ignore_freeze;
    let (request, caller, outside) = arguments.resolve(shared).await?;
    let mut plan = match outside {
        None => plan::preview(&caller, &request).await?,
        Some(outside) => outside.preview(&caller, &request).await?,
    };
    plan.frozen.take_if(|_| ignore_freeze);
    show(shared.output, &plan, plan::in_words);
    for warning in changes::describe_hidden(&caller.data_dir, Some(&request.group)) {
        shared.tell(|| warning);
    }
    match (&plan.blocked, &plan.frozen) {
        (Some(_), _) => Ok(Exit::Refused),
        (None, Some(_)) => Ok(Exit::Frozen),
        (None, None) => Ok(Exit::Done),
    }
}
