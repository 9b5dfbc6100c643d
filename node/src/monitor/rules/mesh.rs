//! Rules for the mesh as a whole: membership, quorum, feature levels, copied servers and failed
//! maintenance.

use super::Observations;
use baton_api::fix::Fix;
use baton_api::problems::{Problem, ProblemKind};
use baton_api::shell::suggest;
use baton_api::view::{MaintenanceState, MeshStatus};

/// Explains why this server is in no mesh. All other problems follow from that.
pub fn membership_problem(status: &MeshStatus) -> Problem {
    ProblemKind::Membership
        .for_server("this server", status.describe_pending_join())
        .with_fix(Fix::new_token().hint("for a new token, on a server of the mesh"))
}

pub fn check(observations: &Observations) -> Vec<Problem> {
    let status = &observations.status;
    let level_problems = status
        .level
        .iter()
        .flat_map(|level| level.problems())
        .map(|text| ProblemKind::Level.with_message(text));
    let copy_problems = status.there_twice.iter().flatten().map(|name| {
        ProblemKind::Copy
            .for_server(name, "runs twice, from a copied or restored disk, and gets no permit")
            .with_fix(Fix::disable_unit("baton").hint("on the copy"))
            .with_fix(Fix::manual(
                "then delete /var/lib/baton there. The original takes its place again by itself",
            ))
    });
    let maintenance_problems = status.maintenance.iter().filter(|it| it.is_stuck()).map(|work| {
        match work.state {
            MaintenanceState::Failed => {
                ProblemKind::Maintenance.with_message(work).on_server(&work.node)
            }
            // No event announces this, and the problems of a server in maintenance are not announced either.
            _ => ProblemKind::Service.with_message(work).with_topic(&work.node).with_fix(
                Fix::manual("repair the service there. The server then returns by itself"),
            ),
        }
    });
    quorum_problem(observations)
        .into_iter()
        .chain(voters_problem(status))
        .chain(level_problems)
        .chain(copy_problems)
        .chain(maintenance_problems)
        .collect()
}

fn quorum_problem(observations: &Observations) -> Option<Problem> {
    let status = &observations.status;
    if status.awaits_migration {
        return Some(ProblemKind::Quorum.with_message(
            "there is no leader until the founder and a majority of the voters have run baton migrate, and their daemons",
        ));
    }
    let silent_voters =
        Vec::from_iter((status.voters.iter()).filter(|name| {
            observations.health.silent.contains(name) && !observations.is_heard(name)
        }));
    // The status still names a lost leader for a few seconds. A self-check may predate the return
    // of a server.
    if silent_voters.len() <= status.voters.len().saturating_sub(1) / 2
        || status.connected >= status.members
    {
        let problem = match (&status.leader, &status.silent) {
            (None, _) => "there is no leader, so no permit can be granted",
            (_, None) => "the leader does not answer, so this state may be old",
            _ => return None,
        };
        // Such servers answer, and must not vote until a majority has given them the state.
        let recover = Fix::recover()
            .hint("if most voters have set a damaged state aside, stop their daemons, and run on another server");
        let fixes = [Fix::doctor()].into_iter().chain(status.leader.is_none().then_some(recover));
        return Some(ProblemKind::Quorum.with_message(problem).with_fixes(fixes));
    }
    let problem = format!(
        "no quorum: {} of {} voters do not answer, so nothing can be deployed or rolled back from here. If only this server is cut off, the others still work",
        silent_voters.len(),
        status.voters.len()
    );
    // A removed server is not notified, and running `baton recover` on it would create a second
    // mesh.
    let caution = format!(
        "if this server was down or cut off, first run {} on another server. If this server is not listed there, it was \
        removed: stop its daemon, delete /var/lib/baton, and add it again",
        suggest(Fix::list_servers())
    );
    let start_fixes = silent_voters.iter().map(|name| Fix::start_unit("baton").on(name));
    let recover =
        Fix::recover().on(status.node.as_ref()?).hint("otherwise, if they are lost for good");
    Some(
        ProblemKind::Quorum
            .with_message(problem)
            .with_fixes(start_fixes)
            .with_fixes([Fix::manual(caution), recover]),
    )
}

/// Reports a mesh of several servers that cannot lose a single voter.
fn voters_problem(status: &MeshStatus) -> Option<Problem> {
    let fix = match status.connected {
        _ if !status.missing_links.is_empty() => Fix::doctor(),
        ..=2 => Fix::add_server().hint("to add a server"),
        _ => Fix::manual("further servers are about to vote"),
    };
    let problem = format!("of the voters, {}", status.describe_fault_tolerance());
    // A silent voter and a missing leader are problems of their own.
    let is_whole = status.leader.is_some() && status.silent_voters().is_empty();
    (status.members > 1 && status.voters_to_spare == 0 && is_whole)
        .then(|| ProblemKind::Voters.with_message(problem).with_fix(fix))
}

#[cfg(test)]
mod tests {
    use super::super::tests::{text, three_servers};
    use super::*;

    #[test]
    fn lost_quorum_lists_the_unreachable_voters() {
        let mut observations = three_servers();
        assert_eq!(check(&observations), []);
        (observations.status.leader, observations.status.connected) = (None, 1);
        observations.health.silent = vec!["lb1".to_owned(), "web2".to_owned()];
        observations.health.nodes.retain(|it| it.node == "web1");
        let found = text(&check(&observations)[0]);
        insta::assert_snapshot!(found, @"
        no quorum: 2 of 3 voters do not answer, so nothing can be deployed or rolled back from here. If only this server is cut off, the others still work
            on lb1: systemctl start baton
            on web2: systemctl start baton
            if this server was down or cut off, first run baton server list on another server. If this server is not listed there, it was removed: stop its daemon, delete /var/lib/baton, and add it again
            otherwise, if they are lost for good, on web1: baton recover
        ");
    }

    #[test]
    fn server_that_does_not_return_from_its_maintenance_is_a_problem() {
        let mut observations = three_servers();
        let work = serde_json::json!({"node": "web2", "work": "reboot", "state": "returning", "reason": "llm: not ready"});
        observations.status.maintenance = vec![baton_sparse::from_value(work)];
        assert_eq!(check(&observations), []);
        observations.status.maintenance[0].overdue = true;
        insta::assert_snapshot!(text(&check(&observations)[0]), @"
        web2 returns from its maintenance (reboot): llm: not ready
            repair the service there. The server then returns by itself
        ");
    }

    #[test]
    fn two_servers_need_a_witness_and_one_alone_does_not() {
        let mut observations = three_servers();
        (
            observations.status.members,
            observations.status.connected,
            observations.status.voters_to_spare,
        ) = (2, 2, 0);
        assert!(text(&check(&observations)[0]).contains("--witness"));
        observations.status.members = 1;
        assert_eq!(check(&observations), []);
    }
}
