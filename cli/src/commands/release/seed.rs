//! `baton release seed`: creates a release and distributes it to the servers, without deploying it.

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_base::id::{ServiceName, Version};
use baton_deploy::build;
use baton_deploy::input::FileInput;
use baton_deploy::seeding;
use baton_spec::service;
use clap::builder::ArgPredicate;

use crate::laptop::transfer;
use crate::options::global::GlobalOptions;
use crate::options::source::{AssetArguments, ImageArguments};
use crate::terminal::output::{print_line, show};

/// Create a release from a directory or an image, or read it from its file, and spread it without activating it.
///
/// Example:  baton release seed ./build --version v42
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Directory to release, file of `baton release sign`, or repository: github:OWNER/REPOSITORY@TAG, or git+URL#BRANCH.
    #[arg(required_unless_present_any = ["example_config", "image"], default_value_if("image", ArgPredicate::IsPresent, "."))]
    source: Option<String>,
    /// Print an example baton.toml that explains every key, and exit.
    #[arg(long, hide = true)]
    example_config: bool,
    /// Service that the release is for, instead of the one in baton.toml.
    #[arg(long)]
    service: Option<ServiceName>,
    /// Version of the release. The content of a version never changes: other content needs another version.
    #[arg(long, value_parser = Version::parse_lenient)]
    version: Option<Version>,
    #[command(flatten)]
    asset: AssetArguments,
    #[command(flatten)]
    image: ImageArguments,
}

pub async fn run(globals: &GlobalOptions, arguments: Arguments) -> CommandResult {
    let Arguments { source, service, version, asset, image, .. } = arguments;
    let Some(source) = source.filter(|_| !arguments.example_config) else {
        print_line(service::EXAMPLE.trim_end());
        return Ok(Exit::Done);
    };
    let (context, asset, image) = (globals.client_context(), asset.into(), image.into());
    let source = match transfer::uploaded_source(globals)? {
        Some(source) => source,
        None => {
            let files = FileInput::parse(&source, asset, image, false)?;
            if let Some(laptop) = &globals.laptop {
                let (source, mut server) =
                    (files.for_upload(&context, version.as_ref()).await?, laptop.connect()?);
                let other_servers = laptop.other_publishers(&server);
                return transfer::upload(globals, &mut server, other_servers, source)?
                    .run(&server)
                    .await;
            }
            let source = files.fetch(&context, None).await?;
            source.check(&context, version.as_ref()).map(|()| source)?
        }
    };
    build::reject_if_build_needed(&source)?;
    let seed_result = seeding::seed(&context, &source, service, version).await?;
    show(globals.output, &seed_result, seeding::describe);
    match seed_result.obstacle {
        None => Ok(Exit::Done),
        Some(blocker) => {
            let text = format!(
                "the release spreads, but is not registered yet: {blocker}; run the same command again"
            );
            Err(CommandError { message: text, exit: Exit::NoQuorum })
        }
    }
}
