//! `baton rollout`: shows, awaits and controls rollouts.

pub mod rollback;

use std::time::Duration;

use baton_api::context::user_name;
use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::fix::Fix;
use baton_api::request::{OverrideRequest, RolloutQuery};
use baton_api::shell::suggest;
use baton_api::view::{
    GateView, InstanceView, PastRolloutView, RolloutNode, RolloutView, TaskView, first_line,
    format_duration,
};
use baton_api::wall_clock::unix_time;
use baton_base::id::{GroupName, PermitId};
use baton_deploy::wait::wait;
use baton_rollout::log::command::RolloutOperation;
use serde_json::json;

use crate::options::global::GlobalOptions;
use crate::options::group::GroupOption;
use crate::options::value::parse_duration;
use crate::terminal::output::{eprint_line, or_dash, print_done, show, table, yes_or_no};
use crate::views::rollout::{stage, traffic};
use crate::views::{format_gate, rollouts_table};
use baton_api::shell;

/// Subcommands of `baton rollout`.
#[derive(Debug, clap::Subcommand)]
pub enum RolloutSubcommand {
    /// Show the last rollout of a group.
    Show {
        #[command(flatten)]
        on: GroupOption,
        /// Wait for the end of the rollout.
        #[arg(long)]
        wait: bool,
        /// How long to wait.
        #[arg(long, default_value = "1h", value_parser = parse_duration)]
        timeout: Duration,
    },
    /// List the last rollouts of a group.
    List(GroupOption),
    /// Pause a rollout: servers that have begun finish, and no others begin.
    Pause(GroupOption),
    /// Continue a paused rollout.
    Resume(GroupOption),
    /// Begin the next stage, switch to green or end the watch now, without waiting for the end of the soak or for gates.
    ///
    /// With --remote, this only gives the approval that the key's own rollout awaits.
    Promote(GroupOption),
    /// Stop a rollout for good: updated servers stay updated, and no others begin.
    Abort(GroupOption),
    /// Close the permit of a server that never comes back.
    Override {
        /// Permit to close, as listed by `baton permit list`.
        permit: PermitId,
        /// State that the server is powered off, or removed from the balancer. If it runs a task, it must be powered off.
        #[arg(long)]
        fenced: bool,
        /// Reason for the audit log.
        #[arg(long)]
        reason: String,
    },
}

pub async fn run(globals: &GlobalOptions, command: RolloutSubcommand) -> CommandResult {
    let context = globals.client_context();
    match command {
        RolloutSubcommand::Show { on, wait: true, timeout } => {
            let group = on.resolve_deployed(&context.client).await?;
            // Right after a push, the rollout that the user expects may not have started yet, so
            // say that this one is over.
            if let Ok(RolloutView { version, ended_at: Some(end_time), .. }) =
                latest_rollout(globals, &group).await
            {
                let ago = format_duration(unix_time().as_secs().saturating_sub(end_time));
                eprint_line(&format!(
                    "no rollout is under way; the last one, of {version}, ended {ago} ago"
                ));
            }
            wait(&context, &group, None, timeout).await
        }
        RolloutSubcommand::Show { on, .. } => {
            let group = on.resolve_deployed(&context.client).await?;
            show(globals.output, &latest_rollout(globals, &group).await?, format_rollout);
            Ok(Exit::Done)
        }
        RolloutSubcommand::List(on) => {
            let group = on.resolve_deployed(&context.client).await?;
            show(globals.output, &past_rollouts(globals, &group).await?, |past| {
                rollouts_table(past, false)
            });
            Ok(Exit::Done)
        }
        RolloutSubcommand::Pause(on) => {
            run_operation(
                globals,
                &on.resolve_deployed(&context.client).await?,
                RolloutOperation::Pause,
            )
            .await
        }
        RolloutSubcommand::Resume(on) => {
            run_operation(
                globals,
                &on.resolve_deployed(&context.client).await?,
                RolloutOperation::Resume,
            )
            .await
        }
        RolloutSubcommand::Promote(on) => {
            run_operation(
                globals,
                &on.resolve_deployed(&context.client).await?,
                RolloutOperation::Promote,
            )
            .await
        }
        RolloutSubcommand::Abort(on) => {
            run_operation(
                globals,
                &on.resolve_deployed(&context.client).await?,
                RolloutOperation::Abort,
            )
            .await
        }
        RolloutSubcommand::Override { permit, fenced, reason } => {
            let request = OverrideRequest { fenced, reason, person: user_name() };
            globals.client().override_permit(&permit, &request).await?;
            let result = json!({"permit": permit.to_string(), "closed": true});
            print_done(globals.output, result, &format!("permit {permit} is closed"));
            Ok(Exit::Done)
        }
    }
}

async fn latest_rollout(
    globals: &GlobalOptions,
    group: &GroupName,
) -> Result<RolloutView, CommandError> {
    globals.client().rollout(&group, &RolloutQuery::default()).await
}

/// Returns the recent rollouts of a group, newest first.
async fn past_rollouts(
    globals: &GlobalOptions,
    group: &GroupName,
) -> Result<Vec<PastRolloutView>, CommandError> {
    globals.client().past_rollouts(&group).await
}

async fn run_operation(
    globals: &GlobalOptions,
    group: &GroupName,
    operation: RolloutOperation,
) -> CommandResult {
    submit_operation(globals, group, operation).await?;
    print_accepted(globals, group, operation).await
}

/// Prints the effect of an operation that the mesh has accepted.
async fn print_accepted(
    globals: &GlobalOptions,
    group: &GroupName,
    operation: RolloutOperation,
) -> CommandResult {
    let effect = match operation {
        RolloutOperation::Pause => "pauses when the servers that have begun are done".to_owned(),
        RolloutOperation::Resume if latest_rollout(globals, group).await.is_ok_and(|view| view.back) => {
            format!(
                "goes on with its rollback. To wait for its end: {}",
                suggest(Fix::wait_for_rollout(group))
            )
        }
        RolloutOperation::Resume => {
            format!(
                "goes on. If it awaits an approval: {}",
                suggest(Fix::promote(group))
            )
        }
        RolloutOperation::Promote => {
            format!(
                "goes on. To wait for its end: {}",
                suggest(Fix::wait_for_rollout(group))
            )
        }
        RolloutOperation::Abort => {
            "is stopped for good, and each server keeps the release that it has. If a push waits, it is deployed next".to_owned()
        }
        RolloutOperation::Rollback => {
            format!(
                "turns back. To wait for its end: {}",
                suggest(Fix::wait_for_rollout(group))
            )
        }
    };
    print_done(
        globals.output,
        json!({"order": operation, "group": group}),
        &format!("the rollout of {group} {effect}"),
    );
    Ok(Exit::Done)
}

async fn submit_operation(
    globals: &GlobalOptions,
    group: &GroupName,
    operation: RolloutOperation,
) -> Result<(), CommandError> {
    baton_deploy::commands::control_rollout(&globals.client(), group, operation).await.map(drop)
}

fn format_rollout(view: &RolloutView) -> String {
    let row = |node: &RolloutNode| {
        vec![
            node.name.clone(),
            node.standing.to_string(),
            or_dash(node.version.as_ref()),
            node.staged.map_or_else(|| "?".to_owned(), yes_or_no),
            node.condition.as_deref().map_or("?", first_line).to_owned(),
            or_dash(node.permit.as_ref()),
        ]
    };
    let rows: Vec<_> = view.nodes.iter().map(row).collect();
    let stale_warning = (view.no_leader.as_ref())
        .map(|it| format!("{it}, so this state may be old: {}", suggest(Fix::doctor())));
    let reason: String = view
        .reason
        .iter()
        .map(|reason| shell::adapt(reason, &view.fixes))
        .chain(stale_warning)
        .map(|line| format!("\n{line}"))
        .collect();
    let task_line = |task: &TaskView| {
        let node = task.node.as_ref().map(|node| format!(" on {node}"));
        format!(
            "\ntask {} ({} the rollout): {}{}",
            task.name,
            task.when,
            task.state,
            node.unwrap_or_default()
        )
    };
    let gate_line = |gate: &GateView| format!("\n{}", format_gate(gate));
    let detail_lines: String = view
        .tasks
        .iter()
        .map(task_line)
        .chain(view.gates.iter().map(gate_line))
        .chain(traffic(view).map(|it| format!("\n{it}")))
        .collect();
    format!(
        "{} of {} on {}: {}{}, {}, permits {} of {}{}{detail_lines}\n\n{}",
        view.id,
        view.version,
        view.group,
        view.phase,
        stage(view),
        view.describe_arrivals(),
        view.permits,
        or_dash(view.limit.as_ref()),
        reason,
        table(&["NODE", "STANDING", "VERSION", "STAGED", "CONDITION", "PERMIT"], &rows)
            + &instances_table(view)
    )
}

/// Lists the instances of the servers that have two slots (one for the active release, and one
/// spare).
fn instances_table(view: &RolloutView) -> String {
    let row = |node: &RolloutNode, (role, instance): (&str, &InstanceView)| {
        let (slot, port) = (instance.slot.pick(["1", "2"]), or_dash(instance.port.as_ref()));
        [&node.name, slot, &port, &instance.version, role, first_line(&instance.condition)]
            .map(str::to_owned)
            .to_vec()
    };
    let rows = view.nodes.iter().flat_map(|node| {
        ["active", "spare"].into_iter().zip(&node.instances).map(|it| row(node, it))
    });
    let rows: Vec<_> = rows.collect();
    let headings = ["NODE", "SLOT", "PORT", "VERSION", "ROLE", "CONDITION"];
    if rows.is_empty() { String::new() } else { format!("\n\n{}", table(&headings, &rows)) }
}
