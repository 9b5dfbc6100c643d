//! Helpers for commands that change a group's settings: rolling out a change, and waiting for new
//! servers.

use std::time::{Duration, Instant};

use baton_api::context::user_name;
use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::fix::Fix;
use baton_api::settings::{SettingsChangeResponse, SettingsRequest};
use baton_api::shell::suggest;
use baton_api::text::override_warning;
use baton_api::view::{BlockerOutlook, GroupView, ServiceState, list_names};
use baton_api::wait::{require, wait_until};
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeName};
use baton_deploy::wait::wait;
use baton_node::monitor::rules;
use serde_json::json;
use tokio::time::sleep;

use crate::options::global::GlobalOptions;
use crate::options::value::WAIT_TIMEOUT;
use crate::options::value::parse_duration;
use crate::terminal::output::{eprint_line, print_done};
use crate::views::causes::DelayCauses;

/// How long servers may take to join a group, which restarts their daemons.
const JOIN_TIMEOUT: Duration = Duration::from_secs(40);

/// How long a new server may be down before it is reported as failed. By default, a release has a
/// minute to become ready.
const DOWN_TIMEOUT: Duration = Duration::from_secs(120);

/// Like [`DOWN_TIMEOUT`], once the service is known to be failing. Its restarts take half a minute.
const FAILING_TIMEOUT: Duration = Duration::from_secs(40);

/// How long a new server may be held back because it is missing snippets or storage. It repeats its
/// consistency check within this time.
const HELD_BACK_TIMEOUT: Duration = Duration::from_secs(8);

pub const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Options about the rollout of a change.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct SettingsRolloutOptions {
    /// Restart nothing now. The next deployment or `baton restart` brings the change.
    #[arg(long)]
    no_restart: bool,
    /// Go on although the service fails more requests with the change.
    #[arg(long, conflicts_with = "no_restart")]
    no_error_guard: bool,
    /// Exit without waiting for the end of the rollout.
    #[arg(long)]
    no_wait: bool,
    /// How long to wait. The rollout continues after this time.
    #[arg(long, default_value = "1h", value_parser = parse_duration)]
    timeout: Duration,
}

impl SettingsRolloutOptions {
    /// Returns these options with `--no-restart`, for a change that a later one will roll out.
    pub fn deferred(self) -> Self {
        Self { no_restart: true, ..self }
    }

    /// Changes settings, and follows their rollout.
    pub async fn change(
        &self,
        globals: &GlobalOptions,
        group: &GroupName,
        request: SettingsRequest,
    ) -> CommandResult {
        let Self { no_restart, no_error_guard, no_wait, timeout } = *self;
        let (context, request) = (
            globals.client_context(),
            SettingsRequest { no_restart, no_error_guard, person: user_name(), ..request },
        );
        let SettingsChangeResponse { changed, rollout } = context
            .client
            .change_settings(&group, &request)
            .await
            .map_err(|failed| failed.in_group(group))?;
        let is_removed = |name: &&String| {
            matches!(request.vars.get(*name), Some(None))
                || matches!(request.variables.get(*name), Some(None))
        };
        let (unset_names, set_names): (Vec<_>, Vec<_>) = changed.iter().partition(is_removed);
        let describe_names = |(verb, names): (&str, Vec<&String>)| {
            (!names.is_empty()).then(|| {
                format!("{verb} {}", Vec::from_iter(names.into_iter().cloned()).join(", "))
            })
        };
        let mut message = match Vec::from_iter(
            [(if request.undo { "restore" } else { "set" }, set_names), ("unset", unset_names)]
                .into_iter()
                .filter_map(describe_names),
        ) {
            parts if parts.is_empty() => format!("{group} has these settings already"),
            parts => format!(
                "{}{} for {group}",
                if request.dry_run { "would " } else { "" },
                parts.join(" and ")
            ),
        };
        if !request.dry_run {
            let effects = context.client.effects(&group).await.unwrap_or_default();
            let names =
                effects.overriding.iter().filter(|name| request.variables.contains_key(*name));
            effects
                .without_effect
                .iter()
                .chain(&override_warning(group.as_str(), names))
                .for_each(|it| eprint_line(&format!("warning: {it}")));
        }
        let view = fetch_group(globals, group).await?;
        // This is the case after `baton import`. The rollout cannot proceed until a later command
        // names the servers.
        let has_no_servers = view.settings.defined
            && view.settings.servers.is_empty()
            && view.serving == Some(0)
            && view.states.values().all(|it| *it == ServiceState::Silent);
        if rollout.is_some() && !no_wait && !has_no_servers {
            globals.print_progress(|| message);
            return wait(&context, group, rollout, timeout).await;
        }
        if rollout.is_some() && has_no_servers {
            message += &format!(
                "\nthe servers get the change once they are named: {}",
                suggest(Fix::create_group(group).option("--servers", "SERVER,…"))
            );
        } else if rollout.is_some() {
            message += &format!(
                "\nthe rollout is in progress. To wait for its end: {}",
                suggest(Fix::wait_for_rollout(group))
            );
        } else if request.dry_run {
            message += "\nnothing was changed";
        } else if retry_command(&view).is_some()
            && (request.build == Some(true) || request.build_only)
        {
            message += "\nthe last rollout has failed. To build with these settings, deploy the project again";
        } else if let Some(retry) = retry_command(&view) {
            message += &format!(
                "\nthe last rollout has failed. To try it again with these settings: {retry}"
            );
        } else if !view.settings.pending.is_empty() {
            message += &format!(
                "\nthe next deployment brings the change. To apply it now: {}",
                suggest(Fix::restart(group))
            );
        }
        print_done(
            globals.output,
            json!({"group": group, "changed": changed, "rollout": rollout}),
            &message,
        );
        Ok(Exit::Done)
    }
}

/// Returns the command that retries the group's last rollout, if a failure has stopped it.
pub fn retry_command(view: &GroupView) -> Option<String> {
    let failed_rollout = view.last_rollout.as_ref().filter(|rollout| rollout.awaits_correction)?;
    Some(suggest(Fix::deploy(&failed_rollout.version, &view.name)))
}

/// Warns about settings that have no effect on some servers, and about files that visitors will
/// miss because the servers do not share them.
pub async fn warn_of_effects(globals: &GlobalOptions, group: &GroupName) {
    // Errors are ignored: each deployment repeats the warning.
    let effects = globals.client().effects(&group).await.unwrap_or_default();
    effects
        .without_effect
        .iter()
        .chain(&effects.unshared)
        .for_each(|it| eprint_line(&format!("warning: {it}")));
}

/// Returns a group as the leader sees it.
pub async fn fetch_group(
    globals: &GlobalOptions,
    group: &GroupName,
) -> Result<GroupView, CommandError> {
    find_group(globals.client().groups().await?, group)
}

pub fn find_group(groups: Vec<GroupView>, group: &GroupName) -> Result<GroupView, CommandError> {
    let view = groups.into_iter().find(|it| it.name == group.as_str());
    view.ok_or_else(|| {
        CommandError::refused(format!(
            "there is no group {group}; to list them: {}",
            suggest(Fix::list_groups())
        ))
    })
}

/// Waits until the servers have joined a group, and a leader is known again. The local daemon may
/// be among those that restart.
pub async fn await_joined(
    globals: &GlobalOptions,
    group: &GroupName,
    servers: &[NodeName],
) -> Result<(), CommandError> {
    let (client, paused) =
        (globals.client(), |message| CommandError { exit: Exit::Paused, message });
    wait_until(JOIN_TIMEOUT, || async {
        let mut missing = servers.iter().map(NodeName::to_string).collect_set();
        let (nodes, status) = tokio::join!(client.nodes(), client.status());
        for node in nodes.unwrap_or_default() {
            if node.groups.iter().any(|it| it == group.as_str()) {
                missing.remove(&node.name);
            }
        }
        require(missing.is_empty(), || {
            paused(format!(
                "{group} is defined, and has not been taken up yet on {}. A server that is off follows when it is back. On any \
                 other, see: journalctl -u baton. Then repeat this command",
                Vec::from_iter(missing.clone()).join(", ")
            ))
        })?;
        // Only a status from the leader lists the unreachable servers.
        require(status.is_ok_and(|it| it.silent.is_some()), || {
            paused(format!("the mesh has no leader: {}", suggest(Fix::doctor())))
        })
    })
    .await
}

/// Waits until the servers run their group's release and receive traffic. Returns the message to
/// print.
pub async fn await_serving(
    globals: &GlobalOptions,
    group: &GroupName,
    servers: &[NodeName],
) -> Result<String, CommandError> {
    let names = Vec::from_iter(servers.iter().map(NodeName::to_string));
    let (mut down_since, deadline) = (None, Instant::now() + WAIT_TIMEOUT);
    let (mut causes, mut failing_since, mut held_since) = (DelayCauses::default(), None, None);
    loop {
        let status = globals.client().status().await.ok().filter(|it| it.silent.is_some());
        let view = status.and_then(|leader_status| {
            leader_status.groups.into_iter().find(|candidate| candidate.name == group.as_str())
        });
        let is_down = |name: &&String| {
            view.as_ref().is_none_or(|group_view| {
                matches!(
                    group_view.states.get(*name),
                    Some(ServiceState::Down | ServiceState::Silent)
                )
            })
        };
        let down_servers = Vec::from_iter(names.iter().filter(is_down).cloned());
        down_since = down_since.or(Some(Instant::now())).filter(|_| !down_servers.is_empty());
        if let Some(view) = view {
            let held_back_servers = view.held.iter().filter(|(name, _)| names.contains(name));
            let held_back_problems =
                Vec::from_iter(held_back_servers.filter_map(|(name, missing)| {
                    rules::held_back_problem(group.as_str(), name, missing)
                }));
            held_since =
                held_since.or(Some(Instant::now())).filter(|_| !held_back_problems.is_empty());
            if held_since.is_some_and(|since| since.elapsed() >= HELD_BACK_TIMEOUT) {
                let lines = Vec::from_iter(
                    held_back_problems
                        .iter()
                        .flat_map(|problem| problem.lines(baton_api::shell::context())),
                );
                return Err(CommandError { exit: Exit::Paused, message: lines.join("\n") });
            }
            let mut blockers = view.obstacles.iter().filter(|(name, _)| names.contains(name));
            for name in &names {
                // A service that is ready may still wait for a balancer.
                let unavailable_reason =
                    view.unavailable.get(name).filter(|_| down_servers.contains(name));
                let cause =
                    view.obstacles.get(name).map(|blocker| &blocker.cause).or(unavailable_reason);
                causes
                    .update(name, cause.map(String::as_str))
                    .into_iter()
                    .for_each(|it| globals.print_progress(|| it));
            }
            if let Some((name, blocker)) =
                blockers.find(|(_, it)| it.outlook != BlockerOutlook::Starting)
                && (failing_since.get_or_insert_with(Instant::now).elapsed() >= FAILING_TIMEOUT
                    || blocker.outlook == BlockerOutlook::GivenUp)
            {
                let message = format!(
                    "{group} is not in service yet on {name}: {}\nMend that. For the next step: {}",
                    blocker.cause,
                    suggest(Fix::doctor())
                );
                return Err(CommandError { exit: Exit::Paused, message });
            }
            let (servers, is_single_server) = (names.join(", "), names.len() == 1);
            let Some(version) = view.version else {
                return Ok(format!("{group} has {servers}, and no release yet"));
            };
            // `states` lists only the members that are not yet proven to serve.
            if !names.iter().any(|it| view.states.contains_key(it)) {
                let (runs, them) = if is_single_server { ("runs", "it") } else { ("run", "them") };
                let balancers = match view.watchers.as_slice() {
                    _ if view.settings.behind.is_some() => {
                        Some(format!(". Your own balancer must list {them}"))
                    }
                    [] => None,
                    [balancer] => Some(format!(", and {balancer} sends to {them}")),
                    balancer_names => Some(format!(
                        ", and the balancers on {} send to {them}",
                        list_names(balancer_names)
                    )),
                };
                return Ok(format!("{servers} {runs} {version}{}", balancers.unwrap_or_default()));
            }
        }
        if down_since.is_some_and(|it| it.elapsed() >= DOWN_TIMEOUT) || Instant::now() >= deadline {
            let late_servers = if down_servers.is_empty() { names } else { down_servers };
            return Err(CommandError {
                exit: Exit::Paused,
                message: format!(
                    "{group} is not in service yet on {}: {}",
                    late_servers.join(", "),
                    suggest(Fix::doctor())
                ),
            });
        }
        sleep(POLL_INTERVAL).await;
    }
}
