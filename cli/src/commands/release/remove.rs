//! `baton release remove`: deletes a release that is out of service.

use baton_api::context::user_name;
use baton_api::exit::{CommandResult, Exit};
use baton_api::request::AdminRequest;
use baton_base::id::Version;

use crate::options::global::GlobalOptions;
use crate::options::group::GroupOption;
use crate::terminal::output::show;

/// Delete a release that is out of service from the servers, such as one that was seeded and is not wanted any more.
///
///   baton release remove v4 -g models
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Version of the release.
    #[arg(value_parser = Version::parse_lenient)]
    version: Version,
    #[command(flatten)]
    group: GroupOption,
}

pub async fn run(globals: &GlobalOptions, arguments: Arguments) -> CommandResult {
    let (client, version) = (globals.client(), arguments.version);
    let group = arguments.group.resolve_strict(&client).await?;
    let request = AdminRequest { person: user_name() };
    let accepted = client.remove_release(&group, &version, &request).await?;
    show(globals.output, &accepted, |_| format!("{group} no longer keeps {version}"));
    Ok(Exit::Done)
}
