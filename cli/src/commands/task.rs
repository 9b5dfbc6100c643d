//! `baton task`: reruns a rollout task that failed or was interrupted, or marks it as done.

use baton_api::context::user_name;
use baton_api::exit::{CommandResult, Exit};
use baton_api::fix::Fix;
use baton_api::request::TaskRequest;
use baton_api::shell::suggest;
use baton_base::id::TaskName;
use serde_json::json;

use crate::options::global::GlobalOptions;
use crate::options::group::GroupOption;
use crate::terminal::output::print_done;

/// Subcommands of `baton task`.
#[derive(Debug, clap::Subcommand)]
pub enum TaskSubcommand {
    /// Run the task again, and continue the rollout.
    ///
    ///   baton task again migrate -g web
    Again(TaskSelector),
    /// State that the work of the task is done, and continue the rollout.
    ///
    ///   baton task done migrate -g web
    Done(TaskSelector),
}

/// Selects a task of the rollout under way.
#[derive(Debug, clap::Args)]
pub struct TaskSelector {
    /// Name of the task, as in `baton.toml`.
    task: TaskName,
    #[command(flatten)]
    group: GroupOption,
}

pub async fn run(globals: &GlobalOptions, command: TaskSubcommand) -> CommandResult {
    let (TaskSelector { task, group }, is_done) = match command {
        TaskSubcommand::Again(selector) => (selector, false),
        TaskSubcommand::Done(selector) => (selector, true),
    };
    let group = group.resolve_deployed(&globals.client()).await?;
    let request = TaskRequest { is_done, person: user_name() };
    globals.client().settle_task(&group, &task, &request).await?;
    let outcome = if is_done { "counts as done" } else { "runs again" };
    let message = format!(
        "the task {task} {outcome}, and the rollout continues. To wait for its end: {}",
        suggest(Fix::wait_for_rollout(&group))
    );
    print_done(globals.output, json!({"task": task, "group": group, "is_done": is_done}), &message);
    Ok(Exit::Done)
}
