//! `baton status`: whether all is well, what runs where, what is happening, and what to do.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::net::UnixStream;
use std::path::Path;

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::fix::Fix;
use baton_api::problems::Problem;
use baton_api::shell::suggest;
use baton_api::view::{
    GroupView, MeshStatus, MessageLevel, Overview, ServiceState, StatusMessage, format_duration,
    format_local_time,
};
use baton_api::wait::observe_until;
use baton_api::wall_clock::unix_time;
use baton_files::paths::{DATA_DIR, DEFAULT_CONFIG};
use baton_host::config::Config;
use baton_operations::monitor::problem_tracker::CONFIRM_DELAY_SECS;

use crate::options::global::GlobalOptions;
use crate::options::root_calls::root_calls;
use crate::terminal::output::{OutputFormat, or_dash, print_line, show, single_line};
use crate::views::groups::groups_table;
use baton_api::shell;

/// If more servers than this are in one state, their number is shown instead of their names.
const LISTED_SERVERS_MAX: usize = 6;

pub async fn run(globals: &GlobalOptions, check: bool) -> CommandResult {
    if check {
        wait_out_transient_problems(globals).await;
    }
    let status = match show_status(globals).await {
        Ok(status) => status,
        Err(failed) => {
            return Err(check_config(globals).await.err().unwrap_or(failed));
        }
    };
    let has_problem = status.messages_at(MessageLevel::Problem).next().is_some();
    Ok(if check && has_problem { Exit::Paused } else { Exit::Done })
}

async fn show_status(globals: &GlobalOptions) -> Result<MeshStatus, CommandError> {
    let (client, hints) = (globals.client(), status_hints(globals));
    match globals.output {
        OutputFormat::Json => {
            let (mut status, hints) = tokio::try_join!(client.status(), hints)?;
            status.notices.extend(hints);
            status.render_problems(shell::context());
            show(OutputFormat::Json, &status, |_| String::new());
            Ok(status)
        }
        OutputFormat::Text => {
            let (mut overview, hints) = tokio::try_join!(client.overview(), hints)?;
            overview.status.notices.extend(hints);
            print_line(&format_overview(&overview));
            Ok(overview.status)
        }
    }
}

root_calls! {
    /// Returns the hints that a daemon finds only on request.
    fn status_hints(globals) -> Vec<StatusMessage> {
        let groups = globals.client().groups().await.unwrap_or_default();
        let deployer_hint = crate::provision::deployers::status_hint(globals);
        let (hints, deployer_hint) = tokio::join!(unshared_files_hints(globals, &groups), deployer_hint);
        Ok(hints.into_iter().chain(deployer_hint).collect())
    }

    fn check_config(globals) -> () {
        config_error(globals).map_or(Ok(()), Err)
    }
}

/// Waits briefly while all problems are new. Daemons lose contact with each other while they
/// reload, and `--check` should not fail for that.
async fn wait_out_transient_problems(globals: &GlobalOptions) {
    let is_new = |problem: &Problem| {
        problem.since.is_none_or(|since| unix_time().as_secs().abs_diff(since) < CONFIRM_DELAY_SECS)
    };
    let is_settled =
        |status: &MeshStatus| status.problems.is_empty() || !status.problems.iter().all(is_new);
    let (client, timeout) = (globals.client(), std::time::Duration::from_secs(CONFIRM_DELAY_SECS));
    observe_until(timeout, || client.status(), |status| status.as_ref().is_ok_and(is_settled))
        .await
        .ok();
}

/// Returns a hint for each group whose servers do not share their uploaded files. A daemon checks
/// this only on request, because the check writes a file.
async fn unshared_files_hints(globals: &GlobalOptions, groups: &[GroupView]) -> Vec<StatusMessage> {
    let (client, mut requests) = (&globals.client(), Vec::new());
    for group in groups.iter().filter(|view| view.members > 1 && !view.settings.separate_files) {
        requests.push(async move {
            let text =
                format!("{}: {}", group.name, client.effects(&group.name).await.ok()?.unshared?);
            Some(text)
        });
    }
    let texts = futures::future::join_all(requests).await;
    let lines = texts.iter().flatten().flat_map(|text| text.lines());
    lines.map(|line| StatusMessage { level: MessageLevel::Advice, text: line.to_owned() }).collect()
}

/// Returns the error in this machine's `node.toml`, if the daemon is down. Advice to start the
/// daemon would not help then.
fn config_error(globals: &GlobalOptions) -> Option<CommandError> {
    let (socket, file) = (globals.socket_path(), Path::new(DEFAULT_CONFIG));
    // A user who cannot read the file or use the socket needs other advice.
    let is_down =
        UnixStream::connect(&socket).is_err_and(|it| it.kind() != ErrorKind::PermissionDenied);
    if !is_down || socket.parent() != Some(Path::new(DATA_DIR)) || File::open(file).is_err() {
        return None;
    }
    let reason = Config::load(Some(file), |_| None, |_| None).err()?;
    let message = format!(
        "no baton daemon answers, and none can start with this configuration:\n{reason}\nCorrect the file, and run: systemctl restart baton"
    );
    Some(CommandError::error(message))
}

fn format_overview(overview: &Overview) -> String {
    let status = &overview.status;
    if status.node.is_none() {
        return status.describe_pending_join();
    }
    let mesh = format!(
        "mesh     {}\nnode     {}\nmembers  {}, {} connected\nleader   {}\nvoters   {} ({})",
        or_dash(status.mesh.as_ref()),
        or_dash(status.node.as_ref()),
        status.members,
        status.connected,
        status.leader.as_deref().unwrap_or("none"),
        status.voters.join(", "),
        status.describe_fault_tolerance(),
    );
    let versions: String =
        status.groups.iter().map(|group| format_versions(overview, group)).collect();
    let verdict = match status.messages_at(MessageLevel::Problem).next() {
        None => {
            format!("{} (to check everything anew: {})", status.headline(), suggest(Fix::doctor()))
        }
        Some(_) => status.headline(),
    };
    let mut parts = vec![verdict, mesh, groups_table(&status.groups) + &versions];
    // Problems come last, so that they are still on the screen after a long output.
    for (level, heading) in MessageLevel::HEADINGS.into_iter().rev() {
        let lines: String = match level {
            MessageLevel::Problem if !status.problems.is_empty() => {
                status.problems.iter().map(format_problem).collect()
            }
            _ => status
                .messages_at(level)
                .map(|text| format!("\n  {}", single_line(&shell::adapt(text, &[]))))
                .collect(),
        };
        parts.extend((!lines.is_empty()).then(|| format!("{heading}{lines}")));
    }
    parts.join("\n\n")
}

/// Formats a problem so that each suggested command ends a line. Adds the problem's age if it is at
/// least a minute.
fn format_problem(problem: &Problem) -> String {
    let age = problem
        .since
        .map(|since| unix_time().as_secs().saturating_sub(since))
        .filter(|seconds| *seconds >= 60);
    let lines = problem
        .lines(shell::context())
        .into_iter()
        .chain(age.map(|seconds| format!("First seen {} ago", format_duration(seconds))));
    format!(
        "\n  {}",
        Vec::from_iter(lines.map(|line| single_line(&shell::adapt(&line, &[])).into_owned()))
            .join("\n    ")
    )
}

/// Describes which servers of a group run which version, and since when.
fn format_versions(overview: &Overview, group: &GroupView) -> String {
    let mut servers: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (server, service) in overview.members(&group.name) {
        let label = match (service.state, &service.version) {
            (ServiceState::Unknown, Some(version)) if group.serving.is_none() => {
                format!("last known, {version} on")
            }
            (ServiceState::Serving, Some(version)) => {
                format!("{version} on")
            }
            (state, _) => format!("{state}:"),
        };
        servers.entry((service.state, label)).or_default().push(server.name.as_str());
    }
    let format_state = |((_, state), names): ((_, String), Vec<&str>)| match names.len() {
        ..=LISTED_SERVERS_MAX => format!("{state} {}", names.join(", ")),
        count => format!("{state} {count} servers"),
    };
    let last_rollout_text = group.last_rollout.as_ref().and_then(|it| it.ended_at).map(|at| {
        let ago = format_duration(unix_time().as_secs().saturating_sub(at));
        format!("the last rollout ended {ago} ago ({})", format_local_time(at))
    });
    // Workers with `once` run on only one server of the group.
    let singleton_workers_text = group
        .once
        .as_ref()
        .filter(|_| group.maintenance().is_none())
        .and_then(|once| Some(format!("workers with once on {}", once.server.as_ref()?)));
    let parts: Vec<_> = servers
        .into_iter()
        .map(format_state)
        .chain(
            group
                .origin
                .as_ref()
                .map(|it| format!("commit {}, {}", it.marked_commit(), it.describe_change())),
        )
        .chain(singleton_workers_text)
        .chain(last_rollout_text)
        .collect();
    let traffic = group
        .traffic
        .iter()
        .filter(|it| it.requests.is_some() || it.restarts > 0)
        .map(ToString::to_string);
    let traffic = traffic
        .reduce(|a, b| format!("{a}; {b}"))
        .map(|text| format!("\n{}, last minute: {text}", group.name));
    if parts.is_empty() {
        String::new()
    } else {
        format!("\n{}: {}{}", group.name, parts.join("; "), traffic.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::views::fixtures::{overview, two_servers};

    #[test]
    fn status_shows_versions_activity_and_problems() {
        let output = format_overview(&two_servers());
        insta::assert_snapshot!(output, @r"
        2 problems need you

        mesh     acme
        node     web1
        members  2, 2 connected
        leader   web1
        voters   web1 (none may fail: while web1 is down, nothing can be deployed or rolled back; add a server, or a witness on a third machine: baton join --witness)

        GROUP  VERSION  IN SERVICE  MAX UNAVAILABLE  AT MOST DOWN  QUARANTINED  PERMITS  ROLLOUT  BALANCERS
        web    v1       1/2         1                1 of 2        -            0        -        web1
        web: v1 on web1; down: web2

        Good to know
          baton has no good answer from the site of web

        What is happening
          web: this server follows main of shop; commit 1 waits until api runs it

        What needs you
          of the voters, none may fail: while web1 is down, nothing can be deployed or rolled back; add a server, or a witness on a third machine: baton join --witness. To add a server: baton server add USER@HOST
          web: web2 is out of service: refused\u001b[2J
        ");
        let end = "\nweb: v1 on web1; down: web2\n\n\
                   Good to know\n  baton has no good answer from the site of web\n\n\
                   What is happening\n  web: this server follows main of shop; commit 1 waits until api runs it\n\n\
                   What needs you\n";
        assert!(output.contains(end), "{output}");
    }

    #[test]
    fn node_outside_a_mesh_shows_only_why_it_is_not_a_member() {
        let status = json!({
            "mesh": null, "id": "x", "node": null, "members": 0, "connected": 1, "leader": null,
            "voters": [], "voters_to_spare": 0, "applied": 0, "groups": [],
            "refused": "the join token has expired",
            "unreachable": [{"address": "10.0.0.1:7400", "node": null, "reason": "timed out"}],
        });
        assert_eq!(
            format_overview(&overview(status, json!([]))),
            "not a member of a mesh yet\n\
             the mesh does not let this server join: the join token has expired\n\
             cannot reach 10.0.0.1:7400: timed out"
        );
    }
}
