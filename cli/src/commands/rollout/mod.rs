//! `baton rollout`: shows, awaits and controls rollouts.

use std::time::Duration;

use baton_node::api::request::{OrderRequest, OverrideRequest, Which};
use baton_node::api::view::{
    GateView, InstanceView, PastRollout, RolloutNode, RolloutState, RolloutView, TaskView,
    first_line, span,
};
use baton_node::caller::person;
use baton_node::deploy;
use baton_node::deploy::wait::wait;
use baton_node::exit::{Exit, Failed, Outcome};
use baton_node::wall_clock::since_1970;
use baton_protocol::fleet::command::{Direction, Order};
use baton_protocol::id::{GroupName, PermitId};
use serde_json::json;

use crate::context::Shared;
use crate::output::{done, or_dash, show, table, tell_line, yes};
use crate::value::parse_duration;
use crate::views::rollout::{follow, stage};
use crate::views::{gate_in_words, past_in_rows};

/// Subcommands of `baton rollout`.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Show the last rollout of a group.
    Status {
        #[command(flatten)]
        on: On,
        /// Wait for the end of the rollout.
        #[arg(long)]
        wait: bool,
        /// How long to wait.
        #[arg(long, default_value = "1h", value_parser = parse_duration)]
        timeout: Duration,
    },
    /// List the last rollouts of a group.
    List(On),
    /// Pause a rollout: servers that have begun finish, and no others begin.
    Pause(On),
    /// Continue a paused rollout.
    Resume(On),
    /// Begin the next stage or switch to green now, without waiting for the end of the soak or for gates.
    Promote(On),
    /// Stop a rollout for good: updated servers stay updated, and no others begin.
    Abort(On),
    /// Return to the previous release, or to an older one.
    Rollback {
        #[command(flatten)]
        on: On,
        /// Version to return to [default: the version before the last rollout].
        #[arg(long)]
        to: Option<String>,
        /// Exit without waiting for the end of the rollback.
        #[arg(long)]
        no_wait: bool,
        /// How long to wait. The rollback continues after this time.
        #[arg(long, default_value = "1h", value_parser = parse_duration)]
        timeout: Duration,
    },
    /// Close the permit of a node that never comes back.
    Override {
        /// Permit to close, as listed by `baton permits`.
        permit: PermitId,
        /// State that the node is powered off, or removed from the balancer. Only a node that is powered off runs no task.
        #[arg(long)]
        fenced: bool,
        /// Reason for the audit log.
        #[arg(long)]
        reason: String,
    },
}

/// Selects a rollout by its group.
#[derive(Debug, clap::Args)]
pub struct On {
    /// Group of the rollout.
    #[arg(short, long)]
    group: GroupName,
}

/// Shows or controls a rollout.
pub async fn run(shared: &Shared, command: Command) -> Outcome {
    let caller = shared.caller();
    match command {
        Command::Status { on, wait: true, timeout } => {
            // After a push, this is often still the rollout before the one that the person means.
            if let Ok(RolloutView { version, ended_at: Some(at), .. }) =
                latest(shared, &on.group).await
            {
                let ago = span(since_1970().as_secs().saturating_sub(at));
                tell_line(&format!(
                    "no rollout is under way; the last one, of {version}, ended {ago} ago"
                ));
            }
            wait(&caller, &on.group, None, timeout).await
        }
        Command::Status { on, .. } => {
            show(shared.output, &latest(shared, &on.group).await?, in_rows);
            Ok(Exit::Done)
        }
        Command::List(on) => {
            show(shared.output, &past(shared, &on.group).await?, |past| past_in_rows(past, false));
            Ok(Exit::Done)
        }
        Command::Pause(on) => steer(shared, &on.group, Order::Pause).await,
        Command::Resume(on) => steer(shared, &on.group, Order::Resume).await,
        Command::Promote(on) => steer(shared, &on.group, Order::Promote).await,
        Command::Abort(on) => steer(shared, &on.group, Order::Abort).await,
        Command::Rollback { on, to, no_wait, timeout } => {
            let last = latest(shared, &on.group).await?;
            if last.leader.is_none() {
                tell_line(
                    "this server reaches no leader, and waits for one. If it is cut off, use another server",
                );
            }
            if to.is_none() && !last.over {
                return match no_wait {
                    true => steer(shared, &on.group, Order::Rollback).await,
                    false => reverse(shared, &on.group, last.id, timeout).await,
                };
            }
            let version = match to {
                Some(version) => version,
                None => before(&last, &past(shared, &on.group).await?)?,
            };
            let started =
                deploy::start(&caller, on.group.clone(), version.clone(), Direction::Back).await?;
            shared.tell(|| format!("{} goes back to {version}", on.group));
            follow(&caller, shared.output, &on.group, started, no_wait, timeout).await
        }
        Command::Override { permit, fenced, reason } => {
            let request = OverrideRequest { fenced, reason, person: person() };
            shared.client().override_permit(&permit, &request).await?;
            let told = json!({"permit": permit.to_string(), "closed": true});
            done(shared.output, told, &format!("permit {permit} is closed"));
            Ok(Exit::Done)
        }
    }
}

async fn latest(shared: &Shared, group: &GroupName) -> Result<RolloutView, Failed> {
    shared.client().rollout(&group, &Which::default()).await
}

/// Returns the last rollouts of a group, the latest first.
async fn past(shared: &Shared, group: &GroupName) -> Result<Vec<PastRollout>, Failed> {
    shared.client().past_rollouts(&group).await
}

/// Returns the version that was in service before a rollout that is over. A repeated rollback must not bring back the release from
/// which the first one has saved the group.
fn before(last: &RolloutView, past: &[PastRollout]) -> Result<String, Failed> {
    if let Some(version) = &last.returns_to {
        return Ok(version.clone());
    }
    if last.previous.is_some() && !last.back {
        return Err(Failed::refused(format!(
            "{group} has gone back to {version} already. To choose another version: baton rollout rollback -g {group} --to VERSION",
            group = last.group,
            version = last.version
        )));
    }
    let served =
        past.iter().filter(|it| it.phase == Some(RolloutState::Done)).map(|it| &it.version);
    let mut earlier =
        served.filter(|it| **it != last.version && Some(*it) != last.previous.as_ref());
    let (group, present) = (&last.group, last.previous.as_ref().unwrap_or(&last.version));
    Err(Failed::refused(match earlier.next() {
        Some(earlier) => format!(
            "{group} is back on {present} already. To go back further: baton rollout rollback -g {group} --to {earlier}"
        ),
        None => format!(
            "{group} has had no release before {present}. To choose one of baton releases: baton rollout rollback -g {group} --to VERSION"
        ),
    }))
}

/// Turns the current rollout back, and waits for the end.
async fn reverse(shared: &Shared, group: &GroupName, id: String, timeout: Duration) -> Outcome {
    order(shared, group, Order::Rollback).await?;
    // Here a rollback is the requested result, not a failure.
    match wait(&shared.caller(), group, Some(id), timeout).await? {
        Exit::RolledBack => Ok(Exit::Done),
        other => Ok(other),
    }
}

async fn steer(shared: &Shared, group: &GroupName, wanted: Order) -> Outcome {
    order(shared, group, wanted).await?;
    let effect = match wanted {
        Order::Pause => "pauses when the servers that have begun are done".to_owned(),
        Order::Resume if latest(shared, group).await.is_ok_and(|view| view.back) => {
            format!(
                "goes on with its rollback. To wait for its end: baton rollout status -g {group} --wait"
            )
        }
        Order::Resume => {
            format!("goes on. If it awaits an approval: baton rollout promote -g {group}")
        }
        Order::Promote => {
            format!("goes on. To wait for its end: baton rollout status -g {group} --wait")
        }
        Order::Abort => {
            "is stopped for good, and each server keeps the release that it has. If a push waits, it is deployed next".to_owned()
        }
        Order::Rollback => {
            format!("turns back. To wait for its end: baton rollout status -g {group} --wait")
        }
    };
    done(
        shared.output,
        json!({"order": wanted, "group": group}),
        &format!("the rollout of {group} {effect}"),
    );
    Ok(Exit::Done)
}

async fn order(shared: &Shared, group: &GroupName, order: Order) -> Result<(), Failed> {
    let request = OrderRequest { order, person: person() };
    shared.client().steer(&group, &request).await.map(drop)
}

fn in_rows(view: &RolloutView) -> String {
    let row = |node: &RolloutNode| {
        vec![
            node.name.clone(),
            node.standing.to_string(),
            or_dash(node.version.as_ref()),
            node.staged.map_or_else(|| "?".to_owned(), yes),
            node.condition.as_deref().map_or("?", first_line).to_owned(),
            or_dash(node.permit.as_ref()),
        ]
    };
    let rows: Vec<_> = view.nodes.iter().map(row).collect();
    let stale = view
        .leader
        .is_none()
        .then_some("this server reaches no leader, so this state may be old: baton doctor");
    let reason: String =
        view.reason.as_deref().into_iter().chain(stale).map(|it| format!("\n{it}")).collect();
    let task = |task: &TaskView| {
        let node = task.node.as_ref().map(|node| format!(" on {node}"));
        format!(
            "\ntask {} ({} the rollout): {}{}",
            task.name,
            task.when,
            task.state,
            node.unwrap_or_default()
        )
    };
    let gate = |gate: &GateView| format!("\n{}", gate_in_words(gate));
    let tasks: String = view.tasks.iter().map(task).chain(view.gates.iter().map(gate)).collect();
    format!(
        "{} of {} on {}: {}{}, {}, permits {} of {}{}{tasks}\n\n{}",
        view.id,
        view.version,
        view.group,
        view.phase,
        stage(view),
        view.arrivals(),
        view.permits,
        or_dash(view.limit.as_ref()),
        reason,
        table(&["NODE", "STANDING", "VERSION", "STAGED", "CONDITION", "PERMIT"], &rows)
            + &instances_in_rows(view)
    )
}

/// Lists the instances of the servers that have two slots.
fn instances_in_rows(view: &RolloutView) -> String {
    let row = |node: &RolloutNode, (role, it): (&str, &InstanceView)| {
        let (slot, port) = (it.slot.pick(["1", "2"]), or_dash(it.port.as_ref()));
        [&node.name, slot, &port, &it.version, role, first_line(&it.condition)]
            .map(str::to_owned)
            .to_vec()
    };
    let rows = view.nodes.iter().flat_map(|node| {
        ["active", "spare"].into_iter().zip(&node.instances).map(|it| row(node, it))
    });
    let rows: Vec<_> = rows.collect();
    let head = ["NODE", "SLOT", "PORT", "VERSION", "ROLE", "CONDITION"];
    if rows.is_empty() { String::new() } else { format!("\n\n{}", table(&head, &rows)) }
}
