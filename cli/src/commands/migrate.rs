//! `baton migrate`: brings the data directory of an old release to today's format.

use std::path::PathBuf;

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_api::with_current_names;
use baton_backup::migration::{MigrationSummary, migrate};
use baton_host::daemon;
use baton_node::restore::MeshRestoreError;
use serde_json::json;

use crate::options::global::GlobalOptions;
use crate::options::node_config::load_config;
use crate::terminal::output::print_done;

/// Convert the data of an older baton, if the daemon has asked for that.
///
/// Run it once on each server, beginning with the founder, while the daemon is stopped. Everything that the mesh has stored is
/// carried over, and the old files stay. The mesh goes on once the founder and a majority of the voters are migrated.
///
/// The services keep running. Only those of baton 0.1 stop until the daemon starts, so take such a server out of its balancer first.
///
///   baton migrate --config /etc/baton/node.toml
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Config file of the daemon [default: /etc/baton/node.toml, if it exists].
    #[arg(long, env = "BATON_CONFIG")]
    config: Option<PathBuf>,
    /// Go on without this server's copy of the log, if that cannot be read. The other voters may still have its last commands.
    #[arg(long)]
    as_is: bool,
}

pub async fn run(globals: &GlobalOptions, arguments: Arguments) -> CommandResult {
    let config = load_config(globals, arguments.config, |_| None)?;
    let summary =
        migrate(&config.data_dir, &config.run_dir, arguments.as_is).await.map_err(|error| {
            match error {
                MeshRestoreError::Store(error) => daemon::explain_store_error(error),
                MeshRestoreError::Refused(_) => CommandError::refused(error),
                _ => CommandError::error(error),
            }
        })?;
    let Some(MigrationSummary {
        format,
        founder,
        stopped_groups,
        outcomes,
        tail_length,
        old_files,
    }) = summary
    else {
        let message = format!("{} has the present format already", config.data_dir.display());
        print_done(globals.output, json!({"migrated": false}), &message);
        return Ok(Exit::Done);
    };
    let mut not_carried_over = Vec::new();
    if format == 1 {
        not_carried_over.extend([
            "the texts of join tokens: make new ones with baton token".to_owned(),
            format!(
                "the right of every server to manage groups: baton key new NAME --all-groups on the founder, and {} on the other",
                suggest(Fix::use_key())
            ),
        ]);
    }
    if !stopped_groups.is_empty() {
        let groups = stopped_groups.join(", ");
        not_carried_over.push(format!("the processes of {groups}: the daemon starts them anew"));
    }
    let mut lines = vec![format!(
        "this server is migrated from format {format} (entries of its log applied: {tail_length}). Its old files are in {}",
        old_files.display()
    )];
    lines.extend(
        outcomes.iter().map(|(index, text)| format!("  {index}: {}", with_current_names(text))),
    );
    lines.extend(not_carried_over.iter().map(|it| format!("Not carried over: {it}")));
    lines.push(format!(
        "Next, start the daemon, and migrate the other servers. The mesh goes on once {} and a majority of the voters run again",
        founder.as_deref().unwrap_or("a server with the root key")
    ));
    let message = lines.join("\n");
    print_done(
        globals.output,
        json!({"migrated": true, "old_files": old_files, "not_carried_over": not_carried_over}),
        &message,
    );
    Ok(Exit::Done)
}
