//! `baton status`: whether all is well, what runs where, what is happening, and what to do.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::net::UnixStream;
use std::path::Path;

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::problems::Problem;
use baton_api::view::{
    GroupView, MessageLevel, Overview, ServiceState, StatusMessage, format_duration,
    format_local_time,
};
use baton_api::wall_clock::unix_time;
use baton_files::paths::{DATA_DIR, DEFAULT_CONFIG};
use baton_host::config::Config;
use baton_rollout::monitor::problems::CONFIRM_DELAY;

use crate::cli::advice::for_reader;
use crate::laptop::relay;
use crate::options::shared::Shared;
use crate::terminal::output::{Format, in_one_line, or_dash, print_line, show};
use crate::views::groups::groups_table;

/// Number of servers in one state that are named. Further ones are counted.
const NAMED_MAX: usize = 6;

pub async fn run(shared: &Shared, check: bool) -> CommandResult {
    let explain = |failed| with_config_error(shared, failed);
    if check {
        outwait_reloads(shared).await;
    }
    let status = match shared.output {
        Format::Json => {
            let mut status = shared.client().status().await.map_err(explain)?;
            status.render_problems(relay::reader());
            show(Format::Json, &status, |_| String::new());
            status
        }
        Format::Text => {
            let mut overview = shared.client().overview().await.map_err(explain)?;
            let (unshared, deployers) = tokio::join!(
                unshared(shared, &overview.status.groups),
                crate::provision::deployers::notice(shared)
            );
            overview.status.notices.extend(unshared.into_iter().chain(deployers));
            print_line(&in_words(&overview));
            overview.status
        }
    };
    let has_problem = status.messages_at(MessageLevel::Problem).next().is_some();
    Ok(if check && has_problem { Exit::Paused } else { Exit::Done })
}

/// Waits a moment for the end of problems that are all new: daemons miss each other while they take up a change.
async fn outwait_reloads(shared: &Shared) {
    let is_new = |problem: &Problem| {
        problem.since.is_none_or(|since| unix_time().as_secs().abs_diff(since) < CONFIRM_DELAY)
    };
    for _ in 0..CONFIRM_DELAY {
        if shared
            .client()
            .status()
            .await
            .is_ok_and(|status| status.problems.is_empty() || !status.problems.iter().all(is_new))
        {
            return;
        }
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    }
}

/// Asks the servers whether they share their users' files. A daemon does that only on demand, because it writes a file.
async fn unshared(shared: &Shared, groups: &[GroupView]) -> Vec<StatusMessage> {
    let (client, mut asked) = (&shared.client(), Vec::new());
    for group in groups.iter().filter(|it| it.members > 1 && !it.settings.separate_files) {
        asked.push(async move {
            let text =
                format!("{}: {}", group.name, client.effects(&group.name).await.ok()?.unshared?);
            Some(StatusMessage { level: MessageLevel::Advice, text })
        });
    }
    futures::future::join_all(asked).await.into_iter().flatten().collect()
}

/// Replaces the advice to start the daemon, if the daemon would refuse this machine's `node.toml`.
fn with_config_error(shared: &Shared, failed: CommandError) -> CommandError {
    let (socket, file) = (shared.socket_path(), Path::new(DEFAULT_CONFIG));
    // A user who cannot read the file or use the socket needs other advice.
    let is_down =
        UnixStream::connect(&socket).is_err_and(|it| it.kind() != ErrorKind::PermissionDenied);
    if !is_down || socket.parent() != Some(Path::new(DATA_DIR)) || File::open(file).is_err() {
        return failed;
    }
    let Err(why) = Config::load(Some(file), |_| None, |_| None) else { return failed };
    let message = format!(
        "no baton node answers, and none can start with this configuration:\n{why}\nCorrect the file, and run: systemctl restart baton"
    );
    CommandError { message, ..failed }
}

fn in_words(overview: &Overview) -> String {
    let it = &overview.status;
    if it.node.is_none() {
        return it.describe_pending_join();
    }
    let mesh = format!(
        "mesh     {}\nnode     {}\nmembers  {}, {} connected\nleader   {}\nvoters   {} ({})",
        or_dash(it.mesh.as_ref()),
        or_dash(it.node.as_ref()),
        it.members,
        it.connected,
        it.leader.as_deref().unwrap_or("none"),
        it.voters.join(", "),
        it.describe_fault_tolerance(),
    );
    let places: String = it.groups.iter().map(|group| places(overview, group)).collect();
    let verdict = match it.messages_at(MessageLevel::Problem).next() {
        None => format!("{} (to check everything anew: baton doctor)", it.headline()),
        Some(_) => it.headline(),
    };
    let mut parts = vec![verdict, mesh, groups_table(&it.groups) + &places];
    // Problems come last, where the eye is after a long output.
    for (level, heading) in MessageLevel::HEADINGS.into_iter().rev() {
        let lines: String = match level {
            MessageLevel::Problem if !it.problems.is_empty() => {
                it.problems.iter().map(problem_lines).collect()
            }
            _ => it
                .messages_at(level)
                .map(|text| format!("\n  {}", in_one_line(&for_reader(text))))
                .collect(),
        };
        parts.extend((!lines.is_empty()).then(|| format!("{heading}{lines}")));
    }
    parts.join("\n\n")
}

/// Returns a problem so that each command ends a line, and its age from a minute on.
fn problem_lines(problem: &Problem) -> String {
    let age = problem
        .since
        .map(|since| unix_time().as_secs().saturating_sub(since))
        .filter(|seconds| *seconds >= 60);
    let lines = problem
        .lines(relay::reader())
        .into_iter()
        .chain(age.map(|seconds| format!("First seen {} ago", format_duration(seconds))));
    format!(
        "\n  {}",
        Vec::from_iter(lines.map(|line| in_one_line(&for_reader(&line)).into_owned()))
            .join("\n    ")
    )
}

/// Says which servers of a group run which version, and since when.
fn places(overview: &Overview, group: &GroupView) -> String {
    let mut servers: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (server, service) in overview.members(&group.name) {
        let state = match (service.state, &service.version) {
            (ServiceState::Unknown, Some(version)) => format!("last known, {version} on"),
            (ServiceState::Serving, Some(version)) => {
                format!("{version} on")
            }
            (state, _) => format!("{state}:"),
        };
        servers.entry((service.state, state)).or_default().push(server.name.as_str());
    }
    let place = |((_, state), names): ((_, String), Vec<&str>)| match names.len() {
        ..=NAMED_MAX => format!("{state} {}", names.join(", ")),
        count => format!("{state} {count} servers"),
    };
    let ended = group.last_rollout.as_ref().and_then(|it| it.ended_at).map(|at| {
        let ago = format_duration(unix_time().as_secs().saturating_sub(at));
        format!("the last rollout ended {ago} ago ({})", format_local_time(at))
    });
    let once = group
        .once
        .as_ref()
        .filter(|_| group.maintenance().is_none())
        .and_then(|once| Some(format!("workers with once on {}", once.server.as_ref()?)));
    let parts: Vec<_> = servers.into_iter().map(place).chain(once).chain(ended).collect();
    let traffic = group
        .traffic
        .iter()
        .filter(|it| it.requests.is_some() || it.restarts > 0)
        .map(ToString::to_string);
    let traffic = traffic
        .reduce(|a, b| format!("{a}; {b}"))
        .map(|it| format!("\n{}, last minute: {it}", group.name));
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
    use crate::views::samples::{overview, two_servers};

    #[test]
    fn one_screen_says_what_runs_where_what_is_happening_and_what_is_wrong() {
        let said = in_words(&two_servers());
        assert!(said.starts_with("2 problems need you\n"), "{said}");
        assert!(said.contains("while web1 is down") && said.contains("--witness"), "{said}");
        let end = "\nweb: v1 on web1; down: web2\n\n\
                   Good to know\n  baton has no good answer from the site of web\n\n\
                   What is happening\n  web: this server follows main of shop; commit 1 waits until api runs it\n\n\
                   What needs you\n";
        assert!(said.contains(end), "{said}");
        assert!(said.ends_with("\n  web: web2 is out of service: refused\\u001b[2J"), "{said}");
    }

    #[test]
    fn a_node_outside_of_a_mesh_says_why_and_nothing_of_voters() {
        let status = json!({
            "mesh": null, "id": "x", "node": null, "members": 0, "connected": 1, "leader": null,
            "voters": [], "voters_to_spare": 0, "applied": 0, "groups": [],
            "refused": "the join token has expired",
            "unreachable": [{"address": "10.0.0.1:7400", "node": null, "reason": "timed out"}],
        });
        assert_eq!(
            in_words(&overview(status, json!([]))),
            "not a member of a mesh yet\n\
             the mesh does not let this server join: the join token has expired\n\
             cannot reach 10.0.0.1:7400: timed out"
        );
    }
}
