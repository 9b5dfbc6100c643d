//! `baton release`: lists, makes, fetches, repairs and removes releases.

pub mod get;
pub mod remove;
pub mod scrub;
pub mod seed;
pub mod sign;

use baton_api::exit::{CommandResult, Exit};
use baton_api::view::{ReleaseView, format_bytes};

use crate::options::global::GlobalOptions;
use crate::terminal::output::{or_dash, short_id, show, table, yes_or_no};
use baton_release::origin::Origin;

/// If more nodes than this hold a release, the table shows their number instead of their names.
const LISTED_NODES_MAX: usize = 4;

/// Subcommands of `baton release`.
#[derive(Debug, clap::Subcommand)]
pub enum ReleaseSubcommand {
    /// List the releases that the mesh knows.
    List,
    Seed(seed::Arguments),
    Sign(sign::Arguments),
    Get(get::Arguments),
    Scrub(scrub::Arguments),
    Remove(remove::Arguments),
}

pub async fn run(globals: &GlobalOptions, command: ReleaseSubcommand) -> CommandResult {
    match command {
        ReleaseSubcommand::List => list(globals).await,
        ReleaseSubcommand::Seed(arguments) => seed::run(globals, arguments).await,
        ReleaseSubcommand::Sign(arguments) => sign::run(globals, arguments).await,
        ReleaseSubcommand::Get(arguments) => get::run(globals, arguments).await,
        ReleaseSubcommand::Scrub(arguments) => scrub::run(globals, arguments).await,
        ReleaseSubcommand::Remove(arguments) => remove::run(globals, arguments).await,
    }
}

async fn list(globals: &GlobalOptions) -> CommandResult {
    let releases = globals.client().releases().await?;
    show(globals.output, &releases, |releases| {
        let row = |release: &ReleaseView| {
            vec![
                release.service.clone(),
                release.version.clone(),
                release.sequence.to_string(),
                format_bytes(release.size_bytes),
                release.files.to_string(),
                format_holders(release, globals.server_name()),
                yes_or_no(release.registered),
                or_dash(release.origin.as_ref().map(Origin::marked_commit).as_ref()),
                short_id(&release.id),
                or_dash(release.origin.as_ref().map(Origin::describe_change).as_ref()),
            ]
        };
        let rows: Vec<_> = releases.iter().map(row).collect();
        let headings = [
            "SERVICE",
            "VERSION",
            "SEQUENCE",
            "SIZE",
            "FILES",
            "HELD BY",
            "REGISTERED",
            "COMMIT",
            "ID",
            "CHANGE",
        ];
        table(&headings, &rows)
    });
    Ok(Exit::Done)
}

/// Formats the nodes that have a complete copy of a release. Only the leader knows this for every
/// node.
fn format_holders(release: &ReleaseView, server: &str) -> String {
    match release.held_by.as_deref() {
        Some([]) => "nobody".to_owned(),
        Some(nodes) if nodes.len() > LISTED_NODES_MAX => format!("{} nodes", nodes.len()),
        Some(nodes) => nodes.join(", "),
        None if release.staged_here => server.to_owned(),
        None => format!("not {server}"),
    }
}
