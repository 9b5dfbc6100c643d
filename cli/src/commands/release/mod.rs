//! `baton release`: lists, makes, fetches and repairs releases.

pub mod get;
pub mod scrub;
pub mod seed;
pub mod sign;

use baton_api::exit::{CommandResult, Exit};
use baton_api::view::{ReleaseView, format_bytes};

use crate::options::shared::Shared;
use crate::terminal::output::{or_dash, short_id, show, table, yes};
use crate::views::commit_in_words;

/// Maximum number of nodes that a table lists by name; more are counted.
const NAMED_MAX: usize = 4;

/// Subcommands of `baton release`.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List the releases that the mesh knows.
    List,
    Seed(seed::Arguments),
    Sign(sign::Arguments),
    Get(get::Arguments),
    Scrub(scrub::Arguments),
}

pub async fn run(shared: &Shared, command: Command) -> CommandResult {
    match command {
        Command::List => list(shared).await,
        Command::Seed(arguments) => seed::run(shared, arguments).await,
        Command::Sign(arguments) => sign::run(shared, arguments).await,
        Command::Get(arguments) => get::run(shared, arguments).await,
        Command::Scrub(arguments) => scrub::run(shared, arguments).await,
    }
}

async fn list(shared: &Shared) -> CommandResult {
    let releases = shared.client().releases().await?;
    show(shared.output, &releases, |releases| {
        let row = |it: &ReleaseView| {
            vec![
                it.service.clone(),
                it.version.clone(),
                it.sequence.to_string(),
                format_bytes(it.size_bytes),
                it.files.to_string(),
                held(it),
                yes(it.registered),
                or_dash(it.origin.as_ref().map(commit_in_words).as_ref()),
                short_id(&it.id),
            ]
        };
        let rows: Vec<_> = releases.iter().map(row).collect();
        let head = [
            "SERVICE",
            "VERSION",
            "SEQUENCE",
            "SIZE",
            "FILES",
            "HELD BY",
            "REGISTERED",
            "COMMIT",
            "ID",
        ];
        table(&head, &rows)
    });
    Ok(Exit::Done)
}

/// Names the nodes that have all of a release. Only the leader knows this for every node.
fn held(release: &ReleaseView) -> String {
    match release.held_by.as_deref() {
        Some([]) => "nobody".to_owned(),
        Some(nodes) if nodes.len() > NAMED_MAX => format!("{} nodes", nodes.len()),
        Some(nodes) => nodes.join(", "),
        None if release.staged_here => "this node".to_owned(),
        None => "not here".to_owned(),
    }
}
