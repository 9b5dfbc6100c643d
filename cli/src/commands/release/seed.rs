//! `baton release seed`: creates a release and distributes it to the servers, without deploying it.

use std::time::{Duration, Instant};

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_api::view::{GroupView, SeedResult};
use baton_base::id::{GroupName, ServiceName, Version};
use baton_deploy::input::{FileInput, Input};
use baton_deploy::spread::{ReleaseReceiver, ReleaseSpread};
use baton_deploy::{build, plain, plan, seeding};
use baton_source::definition::service_of;
use clap::builder::ArgPredicate;
use serde::{Deserialize, Serialize};

use crate::options::global::GlobalOptions;
use crate::options::group::GroupOption;
use crate::options::root_calls::root_calls;
use crate::options::source::{AssetArguments, ImageArguments};
use crate::options::value::parse_duration;
use crate::provision::settings::find_group;
use crate::terminal::output::{eprint_line, show};
use crate::transfer;
use crate::transfer::deployment::{Destination, ServerInput};
use baton_release::header::SourceKind;

/// Create a release from a directory, a file or an image, and spread it to a group's servers without activating it.
///
/// Examples:
///
///   baton release seed ./build --version v42
///
///   baton release seed model.safetensors -g models --version v2 --wait
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Directory, file or URL of a file to release, file of `baton release sign`, or repository: github:OWNER/REPOSITORY@TAG, or git+URL#BRANCH.
    #[arg(
        required = false,
        required_unless_present = "image",
        default_value_if("image", ArgPredicate::IsPresent, ".")
    )]
    source: String,
    #[command(flatten)]
    group: GroupOption,
    /// Service that the release is for, instead of the one in baton.toml.
    #[arg(long)]
    service: Option<ServiceName>,
    /// Version of the release. The content of a version never changes: other content needs another version.
    #[arg(long, value_parser = Version::parse_lenient)]
    version: Option<Version>,
    /// Show the progress of each server, and end when all have verified the release.
    #[arg(long)]
    wait: bool,
    /// How long --wait waits. The release goes on spreading after this time.
    #[arg(long, default_value = "1h", requires = "wait", value_parser = parse_duration)]
    timeout: Duration,
    #[command(flatten)]
    asset: AssetArguments,
    #[command(flatten)]
    image: ImageArguments,
}

#[derive(Serialize)]
struct SpreadResult<'a> {
    #[serde(flatten)]
    release: &'a SeedResult,
    servers: Vec<ReleaseReceiver>,
}

/// What a release is made for.
#[derive(Serialize, Deserialize)]
pub struct SeedTarget {
    group: Option<GroupName>,
    service: Option<ServiceName>,
    version: Option<Version>,
}

/// A release that has begun to spread.
#[derive(Serialize, Deserialize)]
pub struct SeededRelease {
    release: SeedResult,
    source_kind: SourceKind,
    group: Option<GroupView>,
    /// How long the packing has taken, during which parts of the release spread already.
    packing_time: Duration,
}

root_calls! {
    fn seed(globals, input: ServerInput, target: SeedTarget) -> SeededRelease {
        seed_here(globals, input.try_into()?, target).await
    }
}

/// Makes the release on this server.
async fn seed_here(
    globals: &GlobalOptions,
    input: Input,
    SeedTarget { group, mut service, version }: SeedTarget,
) -> Result<SeededRelease, CommandError> {
    let (context, group) = (globals.client_context(), GroupOption { group });
    let source = match input {
        Input::Release(name) => {
            return Err(CommandError::refused(format!("{name} names no files")));
        }
        Input::Upload(upload) => transfer::unpack(globals, upload)?,
        Input::Files(files) => {
            let name = || group.clone().resolve_for(&context.client, service.as_ref());
            if files.url().is_some() {
                plain::check_url(
                    &context,
                    &plan::fetch(&context.client, &name().await?, None).await?,
                )?;
            }
            let takes_plain = async { plain::is_taken_by(&context, &name().await?).await };
            let architecture =
                async { plan::server_architecture(&context.client, &name().await?).await };
            let source = files.fetch(&context, None, takes_plain, architecture).await?;
            source.check(&context, version.as_ref())?;
            source.without_ignored(&context)?
        }
    };
    build::reject_if_build_needed(&source)?;
    let (groups, is_named) = (context.client.groups().await?, group.group.is_some());
    let known_service = service.clone().or_else(|| service_of(&source.path));
    // Only plain files need a group. Any other release spreads to all groups that run its service.
    let group = match group.select_for(&groups, known_service.as_ref()) {
        Ok(name) => Some((find_group(groups, &name)?, name)),
        Err(error) if plain::is_candidate(&source) => return Err(error),
        Err(_) => None,
    };
    let source = match group.as_ref().filter(|_| plain::is_candidate(&source)) {
        Some((_, name)) => plain::select(
            &context,
            source,
            &plan::fetch(&context.client, name, None).await?,
            &mut service,
        )?,
        None => source,
    };
    let started_at = Instant::now();
    let release = seeding::seed(&context, &source, service, version).await?;
    let is_meant = |view: &GroupView| {
        is_named || view.service.as_ref().is_none_or(|it| *it == release.service)
    };
    let group = group.map(|(view, _)| view).filter(is_meant);
    Ok(SeededRelease {
        release,
        source_kind: source.source_kind,
        group,
        packing_time: started_at.elapsed(),
    })
}

pub async fn run(globals: &GlobalOptions, arguments: Arguments) -> CommandResult {
    let Arguments { source, group, service, version, wait, timeout, asset, image, .. } = arguments;
    let input = Input::Files(FileInput::parse(&source, asset.into(), image.into(), false)?);
    let target = SeedTarget { group: group.group.clone(), service, version };
    let mut globals = globals.connect()?;
    let SeededRelease { release, source_kind, group, packing_time } = match globals.laptop.clone() {
        Some(laptop) => {
            let status = &globals.client().status().await?;
            let group = group.select_for(&status.groups, target.service.as_ref());
            let destination =
                Destination { status, group, version: target.version.as_ref(), builds: false };
            let (on_server, input) = laptop.send(&globals, &input, destination).await?;
            globals = on_server;
            seed(&globals, input, target).await?
        }
        None => seed_here(&globals, input, target).await?,
    };
    let (context, release, group) = (globals.client_context(), &release, group.as_ref());
    let started_at = Instant::now().checked_sub(packing_time).unwrap_or_else(Instant::now);
    if let Some(blocker) = &release.obstacle {
        show(globals.output, release, seeding::describe);
        let message = format!(
            "the release spreads, but is not registered yet: {blocker}; run the same command again"
        );
        return Err(CommandError { message, exit: Exit::NoQuorum });
    }
    context.print_progress(|| seeding::describe(release));
    let spread = ReleaseSpread { context: &context, release, group, source_kind, started_at };
    let (servers, error) = match spread.start().await? {
        Ok(servers) if wait => spread.wait(servers, timeout).await,
        Ok(servers) => (
            servers.into_iter().map(|fetch| ReleaseReceiver { fetch, seconds: None }).collect(),
            None,
        ),
        Err(reason) if wait => (Vec::new(), Some(CommandError::refused(reason))),
        Err(reason) => {
            eprint_line(&format!("warning: {reason}"));
            (Vec::new(), None)
        }
    };
    let result = SpreadResult { release, servers };
    if globals.output == crate::terminal::output::OutputFormat::Json || !result.servers.is_empty() {
        show(globals.output, &result, |result| describe(result, wait));
    }
    if let Some(group) = group.filter(|_| error.is_none() && !result.servers.is_empty()) {
        context.print_progress(|| {
            format!("to roll it out: {}", suggest(Fix::deploy(&release.version, &group.name)))
        });
    }
    error.map_or(Ok(Exit::Done), Err)
}

fn describe(SpreadResult { release, servers }: &SpreadResult<'_>, has_waited: bool) -> String {
    let (version, count) = (&release.version, servers.len());
    match has_waited {
        true => format!(
            "{version} is on {} of {count} servers",
            servers.iter().filter(|it| it.seconds.is_some()).count()
        ),
        false => {
            let names = Vec::from_iter(servers.iter().map(|server| server.fetch.server.as_str()));
            format!("{version} spreads to {}", baton_api::view::list_names(&names))
        }
    }
}
