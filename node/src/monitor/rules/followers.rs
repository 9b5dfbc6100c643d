//! Rules for `baton follow`, which deploys each push automatically. They report pushes that are not
//! being deployed.

use super::Observations;
use baton_api::fix::Fix;
use baton_api::health::{FollowerState, LostFollower, follower_unit};
use baton_api::problems::{Problem, ProblemKind};

/// Reports followers (running `baton follow` commands) that cannot deploy the latest push or
/// release, or that have waited for a long time.
pub fn check_blocked(observations: &Observations) -> Vec<Problem> {
    let problem = |(server, state): (&str, &FollowerState)| {
        let FollowerState { group, obstacle, waits, is_held_up, .. } = state;
        let reason = obstacle.as_ref().or(waits.as_ref().filter(|_| *is_held_up))?;
        let problem = ProblemKind::Follower
            .for_server(server, format!("cannot deploy what it follows for {group}: {reason}"));
        Some(
            problem
                .in_group(group.as_str())
                .with_fix(Fix::journal(follower_unit(group)).on(server).hint("for its messages")),
        )
    };
    observations
        .per_server(&observations.status.followers, |node| &node.followers)
        .filter_map(problem)
        .collect()
}

/// Reports followers that are not running, or whose server is gone.
pub fn check_stopped_or_lost(observations: &Observations) -> Vec<Problem> {
    let stopped_followers = observations
        .health
        .nodes
        .iter()
        .flat_map(|node| node.stopped_followers.iter().map(move |group| (&node.node, group)));
    let stopped_problems = stopped_followers.map(|(server, group)| {
        let unit = follower_unit(group);
        ProblemKind::Follower
            .for_server(server, format!("deploys no push to {group}, because {unit} does not run"))
            .in_group(group.as_str())
            .with_topic("stopped")
            .with_fixes([
                Fix::start_unit(&unit).on(server),
                Fix::journal(&unit).on(server).hint("if it stops again"),
            ])
    });
    let followers =
        || observations.per_server(&observations.status.followers, |node| &node.followers);
    let lost_followers = observations
        .status
        .lost_followers
        .iter()
        .filter(|lost| followers().all(|(_, state)| state.group != lost.state.group));
    stopped_problems.chain(lost_followers.map(lost_problem)).collect()
}

fn lost_problem(LostFollower { server, state, successor }: &LostFollower) -> Problem {
    let FollowerState { group, source, arguments, .. } = state;
    let follow_fix = Fix::follow(group, arguments.first().map_or("SOURCE", String::as_str))
        .with_options(arguments.iter().skip(1).cloned());
    let follow_fix = match successor {
        Some(successor) => follow_fix.on(successor),
        None => follow_fix.hint("on a server that has a key to deploy"),
    };
    ProblemKind::Follower
        .for_group(
            group.as_str(),
            format!(
                "no push is deployed, because the server {server} that followed {source} is gone"
            ),
        )
        .with_fixes([
            follow_fix,
            Fix::manual("if that is meant, the next deployment ends this problem"),
        ])
}
