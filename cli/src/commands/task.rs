//! `baton task`: settles a task that has failed or was interrupted.

use baton_api::context::user_name;
use baton_api::exit::{CommandResult, Exit};
use baton_api::request::TaskRequest;
use baton_base::id::TaskName;
use serde_json::json;

use crate::options::group::GroupOption;
use crate::options::shared::Shared;
use crate::terminal::output::done;

/// Subcommands of `baton task`.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Run the task again, and continue the rollout.
    ///
    ///   baton task again migrate -g web
    Again(Which),
    /// State that the work of the task is done, and continue the rollout.
    ///
    ///   baton task done migrate -g web
    Done(Which),
}

/// Selects a task of the rollout under way.
#[derive(Debug, clap::Args)]
pub struct Which {
    /// Name of the task, as in `baton.toml`.
    task: TaskName,
    #[command(flatten)]
    group: GroupOption,
}

/// Settles a task.
pub async fn run(shared: &Shared, command: Command) -> CommandResult {
    let (Which { task, group }, is_done) = match command {
        Command::Again(which) => (which, false),
        Command::Done(which) => (which, true),
    };
    let group = group.resolve(&shared.client()).await?;
    let request = TaskRequest { is_done, person: user_name() };
    shared.client().settle_task(&group, &task, &request).await?;
    let what = if is_done { "counts as done" } else { "runs again" };
    let words = format!(
        "the task {task} {what}, and the rollout continues. To wait for its end: baton rollout show -g {group} --wait"
    );
    done(shared.output, json!({"task": task, "group": group, "is_done": is_done}), &words);
    Ok(Exit::Done)
}
