//! `baton migrate`: converts a data directory from format 1 to the current format.

use std::path::PathBuf;

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_backup::format_v1::{MigrationSummary, migrate};
use baton_host::daemon;
use baton_node::restore::MeshRestoreError;
use serde_json::json;

use crate::options::global::GlobalOptions;
use crate::options::node_config::load_config;
use crate::terminal::output::print_done;

/// Convert the data directory of the first format, which the daemon has asked for.
///
/// Run it once on each server, with its daemon stopped, and on the founder first. The root key, the members, the groups, the releases
/// and the audit log are carried over, and the old files stay. The services of this server stop until its daemon starts, so take
/// the server out of its balancer first.
///
///   baton migrate --config /etc/baton.toml
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Config file of the daemon [default: /etc/baton/node.toml, if it exists].
    #[arg(long, env = "BATON_CONFIG")]
    config: Option<PathBuf>,
    /// Go on without the last commands of the log, if the old daemon has not saved their effect.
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
        mesh,
        is_founder,
        stopped_groups: stopped,
        lost_commands,
        old_files,
    }) = summary
    else {
        let message = format!("{} has the present format already", config.data_dir.display());
        print_done(globals.output, json!({"migrated": false}), &message);
        return Ok(Exit::Done);
    };
    let mut not_carried_over = vec!["join tokens: make new ones with baton token".to_owned()];
    not_carried_over.extend((!is_founder).then(|| {
        format!(
            "the right of this server to manage groups: baton key new NAME --all-groups on the founder, and {} here",
            suggest(Fix::use_key())
        )
    }));
    not_carried_over.extend(
        (!stopped.is_empty()).then(|| {
            format!("the processes of {}: the daemon starts them anew", stopped.join(", "))
        }),
    );
    not_carried_over.extend(
        (lost_commands > 0).then(|| format!("the last {lost_commands} commands of the log")),
    );
    let next_step = match is_founder {
        true => "and then migrate the other servers, one at a time",
        false => "which finds the mesh once the founder is migrated",
    };
    let message = format!(
        "this server of {mesh} is migrated, and its old files are in {}\nNot carried over:\n  {}\nNext, start the daemon, {next_step}",
        old_files.display(),
        not_carried_over.join("\n  ")
    );
    print_done(
        globals.output,
        json!({"migrated": true, "old_files": old_files, "not_carried_over": not_carried_over}),
        &message,
    );
    Ok(Exit::Done)
}
