//! Checks of the mesh as a whole.

use super::{Finding, Observations};
use crate::api::view::{GroupView, RolloutState, Status, first_line};

/// Explains why this server is not a member of a mesh.
pub fn membership(status: &Status) -> Option<Finding> {
    let name = "this server";
    let fix = "open tcp/7400 on the servers of the mesh; for a new token, run there: baton token";
    status.node.is_none().then(|| Finding::of("membership", name, status.why_no_member(), fix))
}

/// Checks that the voters have a leader.
pub fn quorum(seen: &Observations) -> Vec<Finding> {
    let status = &seen.status;
    let silent = status.voters.iter().filter(|name| seen.health.silent.contains(name));
    let silent: Vec<_> = silent.map(String::as_str).collect();
    // A lost leader is still named for some seconds.
    if status.leader.is_some() && silent.len() <= status.voters_to_spare {
        return Vec::new();
    }
    // Nobody tells a removed server, and `baton recover` would make a second mesh there.
    let first = "if this server was down or cut off, first run baton nodes on another server. If this server is not listed there, it was \
        removed: systemctl stop baton && rm -r /var/lib/baton, and add it again.\n    Otherwise, ";
    let (problem, fix) = match silent.as_slice() {
        [] => (
            "no quorum: the voters elect no leader".to_owned(),
            "journalctl -u baton -n 20".to_owned(),
        ),
        names => (
            format!(
                "no quorum: {} of {} voters do not answer, so nothing can be deployed or rolled back from here. If only this server is cut off, the others still work",
                names.len(),
                status.voters.len()
            ),
            format!(
                "{first}on {}: systemctl start baton; if they are lost for good, here: baton recover",
                names.join(" and ")
            ),
        ),
    };
    vec![Finding::general("quorum", problem, fix)]
}

/// Checks that the mesh survives the failure of a voter. A single server cannot.
pub fn spare_voter(seen: &Observations) -> Vec<Finding> {
    let status = &seen.status;
    if status.members < 2 || status.voters_to_spare > 0 {
        return Vec::new();
    }
    let voters = status.voters.join(" or ");
    let problem = format!("while {voters} is down, nothing can be deployed or rolled back");
    if status.connected > 2 {
        return vec![Finding::general(
            "voters",
            problem,
            "further servers are about to vote. In a minute: baton doctor",
        )];
    }
    let fix = "add a server, or a witness that runs no service: baton init MESH --with HOST, or --witness HOST";
    vec![Finding::general("voters", problem, fix)]
}

/// Names servers that run twice, from a copied disk.
pub fn copies(seen: &Observations) -> Vec<Finding> {
    let names = seen.status.there_twice.iter().flatten();
    let finding = |name: &String| {
        let problem = "runs twice, from a copied or restored disk, and gets no permit";
        let fix = "on the copy: systemctl disable --now baton, then rm -r /var/lib/baton";
        Finding::of("copies", name, problem, fix)
    };
    names.map(finding).collect()
}

/// Names rollouts that wait for a person.
pub fn rollouts(seen: &Observations) -> Vec<Finding> {
    let finding = |group: &GroupView| {
        let name = &group.name;
        let problem = match group.rollout {
            Some(RolloutState::Paused) => "the rollout is paused",
            Some(RolloutState::Blocked) => "the rollout is blocked",
            _ => return None,
        };
        let reason = group.last_rollout.as_ref().and_then(|it| it.reason.as_deref());
        let problem = reason
            .map_or_else(|| problem.to_owned(), |why| format!("{problem}: {}", first_line(why)));
        Some(Finding::of("rollouts", name, problem, format!("baton rollout status -g {name}")))
    };
    seen.status.groups.iter().filter_map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::super::tests::three_servers;
    use super::*;

    #[test]
    fn without_a_leader_the_silent_voters_are_named() {
        let mut seen = three_servers();
        assert_eq!(quorum(&seen), []);
        seen.status.leader = None;
        seen.health.silent = vec!["lb1".to_owned(), "web2".to_owned()];
        let found = quorum(&seen)[0].to_text();
        assert!(found.starts_with("no quorum: 2 of 3 voters do not answer"), "{found}");
        assert!(found.contains("on lb1 and web2: systemctl start baton"), "{found}");
        assert!(found.ends_with("lost for good, here: baton recover"), "{found}");
    }

    #[test]
    fn two_servers_need_a_witness_and_one_alone_does_not() {
        let mut seen = three_servers();
        (seen.status.members, seen.status.connected, seen.status.voters_to_spare) = (2, 2, 0);
        assert!(spare_voter(&seen)[0].fix.contains("--witness"));
        seen.status.members = 1;
        assert_eq!(spare_voter(&seen), []);
    }
}
