//! Warns about ports that an active ufw blocks, and about container ports that it does not protect.
//! baton never changes a firewall.

use baton_host::config::{Config, ContainerConfig};
use baton_rollout::cluster::settings::definition::GroupKind;

use super::ProvisionRequest;
use super::change::run_command;

/// Returns what an admin must know about ufw and the group's ports.
pub(super) fn notes(request: &ProvisionRequest, config: &Config) -> Vec<String> {
    let status = run_command(&["env", "LC_ALL=C", "LANGUAGE=C", "ufw", "status", "verbose"]);
    notes_for(&status.unwrap_or_default(), request, config)
}

fn notes_for(status: &str, request: &ProvisionRequest, config: &Config) -> Vec<String> {
    let container = config.groups.get(&request.group).and_then(|group| group.container.as_ref());
    let has_engine =
        container.is_some() || matches!(request.kind, Some(GroupKind::Docker | GroupKind::Podman));
    let is_published = has_engine
        && !request.only_builds
        && !container.is_some_and(ContainerConfig::has_host_network);
    let published_port = request.port.filter(|_| is_published);
    let mut ports = request.open_ports();
    ports.retain(|port| Some(*port) != published_port);
    let unprotected_port = published_port.filter(|_| {
        status.starts_with("Status: active")
            && !container.is_some_and(binds_only_specific_addresses)
    });
    let warning = unprotected_port.map(|port| {
        format!(
            "warning: ufw does not protect port {port}, because its rules for incoming connections do not apply to a container's published \
             port. To limit the addresses, set `ports` under [groups.{}.container] in node.toml, such as [\"127.0.0.1:${{port}}:80\", \
             \"10.0.0.1:${{port}}:80\"], or use your provider's firewall",
            request.group
        )
    });
    closed_ports_note(status, &ports).into_iter().chain(warning).collect()
}

fn binds_only_specific_addresses(container: &ContainerConfig) -> bool {
    let is_limited = |port_mapping: &String| {
        port_mapping
            .rsplitn(3, ':')
            .nth(2)
            .is_some_and(|address| !matches!(address, "" | "0.0.0.0" | "[::]"))
    };
    !container.ports.is_empty() && container.ports.iter().all(is_limited)
}

/// Returns a note if ufw lets nobody reach some of these ports.
fn closed_ports_note(status: &str, ports: &[u16]) -> Option<String> {
    let closed_ports = ports.iter().filter(|port| is_closed(status, **port));
    let commands = closed_ports.map(|port| match port {
        80 | 443 => format!("ufw allow {port}/tcp"),
        _ => format!("ufw allow proto tcp from BALANCER to any port {port}"),
    });
    let commands = Vec::from_iter(commands).join("; ");
    (!commands.is_empty())
        .then(|| format!("ufw is active, and closes what the group needs. To open it: {commands}"))
}

/// Returns whether ufw blocks a port. The first matching rule decides. Ports 80 and 443 must be
/// open to everyone, and any allowed source is enough for other ports.
fn is_closed(status: &str, port: u16) -> bool {
    let first_rule_closes = status.lines().find_map(|line| {
        let (target_and_action, source) = line.split_once(" IN ")?;
        let (target, action) = target_and_action.rsplit_once(' ')?;
        let closes = matches!(action, "DENY" | "REJECT");
        let source_matches =
            source.trim_start().starts_with("Anywhere") || !(closes || matches!(port, 80 | 443));
        (source_matches && rule_covers_port(target, port)).then_some(closes)
    });
    status.starts_with("Status: active")
        && first_rule_closes.unwrap_or_else(|| !status.contains("allow (incoming)"))
}

fn rule_covers_port(target: &str, port: u16) -> bool {
    let parse_ranges = |word: &str| -> Option<Vec<(u16, u16)>> {
        let ends = word
            .trim_end_matches("/tcp")
            .split(',')
            .map(|range| range.split_once(':').unwrap_or((range, range)));
        ends.map(|(first, last)| first.parse().ok().zip(last.parse().ok())).collect()
    };
    let port_ranges = target.split_whitespace().find_map(parse_ranges);
    !target.contains("/udp")
        && !target.trim_end().ends_with(" on lo")
        && port_ranges.is_none_or(|ranges| {
            ranges.iter().any(|(first, last)| (*first..=*last).contains(&port))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn published_port_is_reported_as_unprotected_and_not_as_closed() {
        let notes = |kind: &str, table: &str| {
            let request = serde_json::json!({"group": "web", "port": 8000, "kind": kind});
            let request = serde_json::from_value(request).unwrap();
            notes_for("Status: active\n", &request, &super::super::parse_config(table).unwrap())
                .join("\n")
        };
        let open = notes("docker", "");
        assert!(open.contains("does not protect port 8000") && !open.contains("closes"), "{open}");
        assert!(notes("php", "").contains("closes what the group needs"));
        let table = "[groups.web.container]\nengine = \"docker\"\n";
        assert_eq!(notes("docker", &format!("{table}ports = [\"10.0.0.1:8000:80\"]")), "");
        assert!(notes("docker", &format!("{table}network = \"host\"")).contains("closes"));
    }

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
