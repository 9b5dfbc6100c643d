//! Problems of `baton follow`: pushes that are not deployed.

use super::Observations;
use baton_api::finding::{Finding, FindingKind};
use baton_api::fix::Fix;
use baton_api::health::{FollowerState, LostFollower, follower_unit};

/// Names followers that cannot deploy the latest push or release, or have waited for long.
pub fn obstacles(seen: &Observations) -> Vec<Finding> {
    let finding = |(server, state): (&str, &FollowerState)| {
        let FollowerState { group, obstacle, waits, is_held_up, .. } = state;
        let why = obstacle.as_ref().or(waits.as_ref().filter(|_| *is_held_up))?;
        let finding = FindingKind::Follower
            .of_server(server, format!("cannot deploy what it follows for {group}: {why}"));
        Some(
            finding
                .in_group(group.as_str())
                .fix(Fix::journal(follower_unit(group)).on(server).hint("for its messages")),
        )
    };
    seen.of_each(&seen.status.followers, |node| &node.followers).filter_map(finding).collect()
}

/// Names followers that do not run, or are gone with their servers.
pub fn absences(seen: &Observations) -> Vec<Finding> {
    let stopped = seen
        .health
        .nodes
        .iter()
        .flat_map(|node| node.stopped_followers.iter().map(move |group| (&node.node, group)));
    let stopped = stopped.map(|(server, group)| {
        let unit = follower_unit(group);
        FindingKind::Follower
            .of_server(server, format!("deploys no push to {group}, because {unit} does not run"))
            .in_group(group.as_str())
            .about("stopped")
            .fixes([
                Fix::start_unit(&unit).on(server),
                Fix::journal(&unit).on(server).hint("if it stops again"),
            ])
    });
    let followers = || seen.of_each(&seen.status.followers, |node| &node.followers);
    let gone = seen
        .status
        .lost_followers
        .iter()
        .filter(|lost| followers().all(|(_, state)| state.group != lost.state.group));
    stopped.chain(gone.map(lost)).collect()
}

fn lost(LostFollower { server, state, successor }: &LostFollower) -> Finding {
    let FollowerState { group, source, arguments, .. } = state;
    let follow = Fix::follow(group, arguments.first().map_or("SOURCE", String::as_str))
        .with(arguments.iter().skip(1).cloned());
    let follow = match successor {
        Some(successor) => follow.on(successor),
        None => follow.hint("on a server that has a key to deploy"),
    };
    FindingKind::Follower
        .of_group(
            group.as_str(),
            format!(
                "no push is deployed, because the server {server} that followed {source} is gone"
            ),
        )
        .fixes([follow, Fix::manual("if that is meant, the next deployment ends this problem")])
}
