//! Commands that only show information.

use baton_node::api::view::{
    AuditView, GroupView, MaintenanceView, PermitView, PurposeView, ReleaseView, Status,
    UnreachableView,
};
use baton_node::health::FollowerState;
use baton_protocol::artifact::origin::Origin;
use baton_protocol::id::GroupName;

use crate::commands::group::groups_table;
use crate::commands::maintenance;
use crate::context::Shared;
use crate::exit::{Exit, Outcome};
use crate::output::{Format, bytes, first_line, local_time, or_dash, short_id, show, table, yes};
use crate::ssh::{Remote, destination};

/// Maximum number of nodes that a table lists by name; more are counted.
const NAMED_MAX: usize = 4;

/// Arguments of `baton logs`.
#[derive(Debug, clap::Args)]
pub struct LogArguments {
    /// Group of the service on this node.
    #[arg(short, long)]
    group: GroupName,
    /// Number of lines to show.
    #[arg(short = 'n', long, default_value_t = 50)]
    lines: u32,
    /// Show the lines of this server instead, over ssh with your own keys.
    #[arg(long, value_name = "[USER@]HOST", value_parser = destination)]
    on: Option<String>,
}

/// `baton status`.
pub async fn status(shared: &Shared) -> Outcome {
    let status: Status = shared.client().get("/v1/status").await?;
    show(shared.output, &status, in_words);
    Ok(Exit::Done)
}

/// Explains why a node is not a member of a mesh yet.
pub fn not_a_member(it: &Status) -> String {
    let mut lines = vec!["not a member of a mesh yet".to_owned()];
    lines.extend(it.refused.iter().map(|why| format!("the mesh does not admit this node: {why}")));
    lines.extend(unreachable(it));
    if lines.len() == 1 {
        lines.push(match it.connected {
            0 | 1 => "looking for the mesh".to_owned(),
            _ => "connected; waiting for the quorum of the mesh to admit this node".to_owned(),
        });
    }
    lines.join("\n")
}

fn unreachable(it: &Status) -> impl Iterator<Item = String> {
    it.unreachable.iter().map(|UnreachableView { address, node, reason }| match node {
        Some(node) => format!("cannot reach {node} at {address}: {reason}"),
        None => format!("cannot reach {address}: {reason}"),
    })
}

fn in_words(it: &Status) -> String {
    if it.node.is_none() {
        return not_a_member(it);
    }
    let leader = it
        .leader
        .as_deref()
        .unwrap_or("none: no permit can be granted. If servers are lost for good: baton recover");
    format!(
        "mesh     {}\nnode     {}\nmembers  {}, {} connected\nleader   {leader}\n\
         voters   {} ({})\n{}{}{}\n{}",
        or_dash(it.mesh.as_ref()),
        or_dash(it.node.as_ref()),
        it.members,
        it.connected,
        it.voters.join(", "),
        to_spare(it),
        there_twice(it),
        unread_balancers(it),
        unreachable(it)
            .chain(it.refused_groups.clone())
            .map(|line| line + "\n")
            .collect::<String>(),
        groups_table(&it.groups)
            + &out_of_service(it)
            + &in_maintenance(&it.maintenance)
            + &followed(&it.followers)
            + &outdated(&it.groups)
            + &untrusted(&it.groups)
            + &stopped(&it.groups)
    )
}

/// Explains why not all servers of a group are in service, unless another line of the status does.
fn out_of_service(status: &Status) -> String {
    if status.leader.is_some() && status.groups.iter().any(|group| group.serving.is_none()) {
        return "\nthe leader does not answer, so this state may be old: baton doctor".to_owned();
    }
    let mut lines = String::new();
    for group in &status.groups {
        let is_explained = |node: &String| {
            status.maintenance.iter().any(|it| it.node == *node && it.permit.is_some())
                || group.switched_off.iter().any(|it| it.split(' ').next() == Some(node))
        };
        let out: Vec<_> =
            group.unavailable.iter().filter(|(node, _)| !is_explained(node)).collect();
        for (node, why) in out.iter().take(NAMED_MAX) {
            lines += &format!("\n{}: {node} is out of service: {}", group.name, first_line(why));
        }
        if out.len() > NAMED_MAX {
            let (name, more) = (&group.name, out.len() - NAMED_MAX);
            lines += &format!("\n{name}: and {more} more: baton rollout status -g {name}");
        }
        let new = group.members.saturating_sub(group.counted + group.quarantined.len());
        if new > 0 && group.version.is_some() {
            lines += &format!(
                "\n{}: new servers that are not ready yet: {new}. If that lasts: baton doctor",
                group.name
            );
        }
    }
    lines
}

/// Names the sources that this server follows, and why the latest push is not deployed.
fn followed(all: &[FollowerState]) -> String {
    let line = |FollowerState { group, source, waits, obstacle }: &FollowerState| {
        let obstacle = obstacle.as_ref().map(|why| format!("; cannot deploy: {why}"));
        let state = obstacle.or_else(|| waits.as_ref().map(|why| format!("; {why}")));
        format!("\n{group}: this server follows {source}{}", state.unwrap_or_default())
    };
    all.iter().map(line).collect()
}

/// Names the servers in maintenance, and those that wait for it.
fn in_maintenance(all: &[MaintenanceView]) -> String {
    all.iter().map(|it| format!("\n{}", maintenance::describe(it))).collect()
}

/// Names the servers that need a restart to apply a changed configuration.
fn outdated(groups: &[GroupView]) -> String {
    let lines = groups.iter().filter(|group| !group.outdated.is_empty()).map(|group| {
        let (names, name) = (group.outdated.join(", "), &group.name);
        format!(
            "\n{name}: settings have changed since the service was started on {names}; to apply them: \
             baton restart -g {name}"
        )
    });
    lines.collect()
}

/// Names the groups that run a release of a revoked key.
fn untrusted(groups: &[GroupView]) -> String {
    let line = |group: &GroupView| {
        let (why, version) = (group.untrusted.as_ref()?, group.version.as_deref()?);
        Some(format!("\n{} runs {version}: {why}", group.name))
    };
    groups.iter().filter_map(line).collect()
}

/// Names the services that a person has stopped, and the workers that do not run.
fn stopped(groups: &[GroupView]) -> String {
    let of = |group: &GroupView| {
        let name = group.name.clone();
        group
            .switched_off
            .clone()
            .into_iter()
            .chain(group.failed_workers.clone())
            .map(move |server| format!("\n{name}: {server}"))
    };
    groups.iter().flat_map(of).collect()
}

/// Says how many voters may fail. If none may, as with two servers and no witness, explains the consequence.
pub fn to_spare(it: &Status) -> String {
    match it.voters_to_spare {
        0 if it.members > 2 => "none may fail yet: three running servers are needed".to_owned(),
        0 => format!(
            "none may fail: while {} is down, nothing can be deployed or rolled back; add a node, or a \
             witness on a third machine: baton join --witness",
            it.voters.join(" or ")
        ),
        some => format!("any {some} may fail"),
    }
}

/// Names nodes that run twice, from a cloned disk. Only the leader knows them.
fn there_twice(it: &Status) -> String {
    match it.there_twice.as_deref().unwrap_or_default() {
        [] => String::new(),
        names => format!(
            "copies   {}: running twice, from a cloned or restored disk; no permit until one copy is stopped\n",
            names.join(", ")
        ),
    }
}

/// Names groups whose balancer no node reads. This is no fault if a group has no balancer.
fn unread_balancers(it: &Status) -> String {
    let unread = it.groups.iter().filter(|group| group.counted > 0 && group.watchers.is_empty());
    match unread.map(|group| group.name.as_str()).collect::<Vec<_>>().as_slice() {
        [] => String::new(),
        names => format!(
            "balancer not read by any node, for {}: baton cannot see whether it still sends requests (baton plan)\n",
            names.join(", ")
        ),
    }
}

/// `baton releases`.
pub async fn releases(shared: &Shared) -> Outcome {
    let releases: Vec<ReleaseView> = shared.client().get("/v1/releases").await?;
    show(shared.output, &releases, |releases| {
        let row = |it: &ReleaseView| {
            vec![
                it.service.clone(),
                it.version.clone(),
                it.sequence.to_string(),
                bytes(it.size_bytes),
                it.files.to_string(),
                held(it),
                yes(it.registered),
                or_dash(it.origin.as_ref().and_then(short_commit).as_ref()),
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

/// Returns the first digits of a commit's id, with a plus sign if files had changed since.
pub fn short_commit(origin: &Origin) -> Option<String> {
    let digits = origin.commit.get(..10)?;
    Some(format!("{digits}{}", if origin.is_modified { "+" } else { "" }))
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

/// `baton permits`.
pub async fn permits(shared: &Shared) -> Outcome {
    let permits: Vec<PermitView> = shared.client().get("/v1/permits").await?;
    show(shared.output, &permits, |permits| {
        let row = |it: &PermitView| {
            let dash = || "-".to_owned();
            let (group, version, kind, state) = match &it.purpose {
                PurposeView::Rollout { group, version, kind } => {
                    (group.clone(), version.clone(), kind.to_string(), or_dash(it.failure.as_ref()))
                }
                PurposeView::Task { group, version, task } => {
                    (group.clone(), version.clone(), format!("task {task}"), dash())
                }
                PurposeView::Maintenance { state, .. } => {
                    (dash(), dash(), "maintenance".to_owned(), state.clone())
                }
            };
            vec![it.id.clone(), it.node.clone(), group, version, kind, yes(it.begun), state]
        };
        let rows: Vec<_> = permits.iter().map(row).collect();
        table(&["PERMIT", "NODE", "GROUP", "VERSION", "KIND", "BEGUN", "STATE"], &rows)
    });
    Ok(Exit::Done)
}

/// `baton logs`.
pub async fn logs(shared: &Shared, arguments: LogArguments) -> Outcome {
    let LogArguments { group, lines, on } = &arguments;
    if let Some(host) = on {
        let output = if shared.output == Format::Json { "json" } else { "text" };
        let script = format!("exec baton logs -g {group} -n {lines} -o {output}");
        return Err(Remote::connect(host.as_str())?.hand_over(&script, false));
    }
    let path = format!("/v1/logs/{group}?lines={lines}");
    let lines: Vec<String> = shared.client().get(&path).await?;
    show(shared.output, &lines, |lines| match lines.is_empty() {
        true => format!("the service of {} has written nothing on this server", arguments.group),
        false => lines.join("\n"),
    });
    Ok(Exit::Done)
}

/// `baton audit`.
pub async fn audit(shared: &Shared) -> Outcome {
    let entries: Vec<AuditView> = shared.client().get("/v1/audit").await?;
    show(shared.output, &entries, |entries| {
        let row = |it: &AuditView| {
            let refused = it.refused.as_ref().map(|why| format!(" (refused: {why})"));
            vec![
                it.index.to_string(),
                local_time(it.at),
                it.node.clone(),
                or_dash(it.person.as_ref()),
                or_dash(it.key.as_ref()),
                format!("{}{}", it.what, refused.unwrap_or_default()),
            ]
        };
        let rows: Vec<_> = entries.iter().map(row).collect();
        table(&["ENTRY", "TIME", "NODE", "PERSON", "KEY", "WHAT"], &rows)
    });
    Ok(Exit::Done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_two_servers_without_a_witness_cost_is_said() {
        let status = serde_json::json!({
            "mesh": "acme", "id": "x", "node": "web1", "members": 2, "connected": 2, "leader": "web1",
            "voters": ["web1"], "voters_to_spare": 0, "applied": 9,
            "groups": [{
                "name": "web", "service": null, "version": null, "counted": 1, "members": 2,
                "quarantined": ["web2"], "max_unavailable": "1", "limit": 1, "obstacle": null,
                "permits": 0, "rollout": null, "watchers": [], "outdated": ["web1 (COLOR)"],
            }],
        });
        let said = in_words(&serde_json::from_value(status).unwrap());
        assert!(said.contains("while web1 is down") && said.contains("--witness"), "{said}");
        assert!(
            said.contains("started on web1 (COLOR); to apply them: baton restart -g web"),
            "{said}"
        );
        assert!(said.contains("QUARANTINED") && said.contains("web2"), "{said}");
    }

    #[test]
    fn servers_out_of_service_and_a_push_that_waits_are_named() {
        let status = serde_json::json!({
            "mesh": "acme", "id": "x", "node": "web1", "members": 3, "connected": 3, "leader": "web1",
            "voters": ["web1"], "voters_to_spare": 0, "applied": 9,
            "followers": [{"group": "api", "source": "main of shop", "waits": "commit 1 waits until web runs it"}],
            "groups": [{
                "name": "api", "version": "v1", "counted": 2, "serving": 1, "members": 3, "max_unavailable": "1",
                "limit": 1, "permits": 0, "watchers": [], "unavailable": {"web2": "connection refused"},
            }],
        });
        let mut status: Status = serde_json::from_value(status).unwrap();
        let lines = "\napi: web2 is out of service: connection refused\n\
                     api: new servers that are not ready yet: 1. If that lasts: baton doctor\n\
                     api: this server follows main of shop; commit 1 waits until web runs it";
        assert!(in_words(&status).ends_with(lines), "{}", in_words(&status));
        status.groups[0].serving = None;
        assert!(in_words(&status).contains("the leader does not answer"));
    }

    #[test]
    fn a_node_outside_of_a_mesh_says_why_and_nothing_of_voters() {
        let status = serde_json::json!({
            "mesh": null, "id": "x", "node": null, "members": 0, "connected": 1, "leader": null,
            "voters": [], "voters_to_spare": 0, "applied": 0, "groups": [],
            "refused": "the join token has expired",
            "unreachable": [{"address": "10.0.0.1:7400", "node": null, "reason": "timed out"}],
        });
        let said = in_words(&serde_json::from_value(status).unwrap());
        assert_eq!(
            said,
            "not a member of a mesh yet\n\
             the mesh does not admit this node: the join token has expired\n\
             cannot reach 10.0.0.1:7400: timed out"
        );
    }
}
