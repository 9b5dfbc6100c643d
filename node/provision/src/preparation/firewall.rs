//! Ports that an active ufw closes. baton names them, and changes no firewall.

use super::change::output;

/// Returns a note if ufw lets nobody reach some of these ports.
pub(super) fn note(ports: &[u16]) -> Option<String> {
    let status = output(&["env", "LC_ALL=C", "LANGUAGE=C", "ufw", "status", "verbose"]).ok()?;
    let closed = ports.iter().filter(|port| is_closed(&status, **port));
    let commands = closed.map(|port| match port {
        80 | 443 => format!("ufw allow {port}/tcp"),
        _ => format!("ufw allow proto tcp from BALANCER to any port {port}"),
    });
    let commands = Vec::from_iter(commands).join("; ");
    (!commands.is_empty())
        .then(|| format!("ufw is active, and closes what the group needs. To open it: {commands}"))
}

/// The first rule that matches decides. The whole world must reach ports 80 and 443, and any source will do for another one.
fn is_closed(status: &str, port: u16) -> bool {
    let decision = status.lines().find_map(|line| {
        let (before, source) = line.split_once(" IN ")?;
        let (target, action) = before.rsplit_once(' ')?;
        let closes = matches!(action, "DENY" | "REJECT");
        let has_source =
            source.trim_start().starts_with("Anywhere") || !(closes || matches!(port, 80 | 443));
        (has_source && covers(target, port)).then_some(closes)
    });
    status.starts_with("Status: active")
        && decision.unwrap_or_else(|| !status.contains("allow (incoming)"))
}

fn covers(target: &str, port: u16) -> bool {
    let ranges = |word: &str| -> Option<Vec<(u16, u16)>> {
        let ends = word
            .trim_end_matches("/tcp")
            .split(',')
            .map(|range| range.split_once(':').unwrap_or((range, range)));
        ends.map(|(first, last)| first.parse().ok().zip(last.parse().ok())).collect()
    };
    let listed = target.split_whitespace().find_map(ranges);
    !target.contains("/udp")
        && !target.trim_end().ends_with(" on lo")
        && listed.is_none_or(|ranges| {
            ranges.iter().any(|(first, last)| (*first..=*last).contains(&port))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_rule_for_a_port_decides() {
        let closed = |rules: &str| {
            let status = format!(
                "Status: active\nDefault: deny (incoming), allow (outgoing)\n22/tcp   LIMIT IN    Anywhere\n{rules}"
            );
            [80, 443, 8000].map(|port| is_closed(&status, port))
        };
        assert_eq!(closed("443/udp  ALLOW IN    Anywhere"), [true; 3]);
        assert_eq!(
            closed("80  DENY IN  Anywhere\n80,443/tcp (Nginx Full (v6)) ALLOW IN    Anywhere (v6)"),
            [true, false, true]
        );
        assert_eq!(closed("Anywhere   ALLOW IN    10.0.0.7"), [true, true, false]);
        assert_eq!(
            closed("10.0.0.1 7999:8001/tcp on eth1  ALLOW IN    Anywhere"),
            [true, true, false]
        );
        assert!(!is_closed("Status: inactive\n", 80));
    }
}
