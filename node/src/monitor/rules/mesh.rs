//! Check of the quorum.

use super::{Finding, Observations};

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
    let first = "if this server was down or cut off, first run baton server list on another server. If this server is not listed there, it was \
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

#[cfg(test)]
mod tests {
    use super::super::judge;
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
        assert!(judge(&seen)[0].fix.contains("--witness"));
        seen.status.members = 1;
        assert_eq!(judge(&seen), []);
    }
}
