//! `baton seed`, `plan` and `deploy`.

use std::time::Duration;

use baton_node::deploy::remote::Outside;
use baton_node::deploy::{self, Request, plan, seeding};
use baton_node::exit::{Exit, Failed, Outcome};
use baton_node::service::adopted::changes;
use baton_node::source::{Source, build};
use baton_protocol::artifact::service;
use baton_protocol::fleet::command::Direction;
use baton_protocol::id::{GroupName, ServiceName, Version};
use clap::builder::ArgPredicate;

use crate::context::Shared;
use crate::output::{print_line, show};
use crate::source_options::{AssetArguments, ImageArguments};
use crate::value::parse_duration;
use crate::views::rollout::follow;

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
    what: String,
    /// Group to deploy to.
    #[arg(short, long)]
    group: GroupName,
    /// Service of the release that is made from the directory, instead of the one in baton.toml.
    #[arg(long)]
    service: Option<ServiceName>,
    /// Version of the release that is made from the directory.
    #[arg(long)]
    version: Option<Version>,
    /// Deploy also in a freeze window. The audit log records this. Not with --remote.
    #[arg(long)]
    ignore_freeze: bool,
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

/// `baton seed`.
pub async fn seed(shared: &Shared, arguments: SeedArguments) -> Outcome {
    let SeedArguments { source, service, version, asset, image, .. } = arguments;
    let Some(source) = source.filter(|_| !arguments.example_config) else {
        print_line(service::EXAMPLE.trim_end());
        return Ok(Exit::Done);
    };
    let caller = shared.caller();
    let source = Source::find(&caller, &source, &asset.into())?
        .with_image(&caller, &image.into(), None)
        .await?;
    build::refuse(&source)?;
    source.check(&caller, version.as_ref())?;
    let seeded = seeding::seed(&caller, &source, service, version).await?;
    show(shared.output, &seeded, seeding::in_words);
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
    let (caller, group) = (shared.caller(), &arguments.group);
    let plan = plan::preview(&caller, group, &arguments.what, arguments.version.as_ref()).await?;
    show(shared.output, &plan, plan::in_words);
    changes::describe_hidden(&caller.data_dir, Some(group))
        .into_iter()
        .for_each(|warning| shared.tell(|| warning));
    match (&plan.blocked, &plan.frozen) {
        (Some(_), _) => Ok(Exit::Refused),
        (None, Some(_)) => Ok(Exit::Frozen),
        (None, None) => Ok(Exit::Done),
    }
}

/// `baton deploy`.
pub async fn run(shared: &Shared, arguments: Arguments) -> Outcome {
    let direction = if arguments.ignore_freeze { Direction::Urgent } else { Direction::Forward };
    let Arguments { what, group, service, version, no_wait, timeout, asset, image, .. } = arguments;
    let request =
        Request { what, group, service, version, asset: asset.into(), image: image.into() };
    let mut caller = shared.caller();
    let started = match shared.remote.as_slice() {
        [] => deploy::begin(&caller, &request, None, direction).await?,
        _ if direction == Direction::Urgent => {
            return Err(Failed::refused(
                "--ignore-freeze works only on a server of the mesh, without --remote",
            ));
        }
        servers => {
            let outside = Outside::connect(&mut caller, servers)?;
            outside.begin(&caller, &request).await?
        }
    };
    follow(&caller, shared.output, &request.group, started, no_wait, timeout).await
}
