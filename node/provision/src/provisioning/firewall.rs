//! Warns about ports that an active ufw blocks. baton never changes the rules of an admin's firewall.

use baton_document::kind::GroupKind;
use baton_host::config::{Config, ContainerConfig};
use baton_operations::proxy_chain::{IngressRule, IngressSource};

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
    // The rules of ufw for incoming connections do not apply to a container's published port.
    let mut rules = request.ingress.clone();
    rules.retain(|rule| Some(rule.port) != published_port);
    closed_ports_note(status, &rules).into_iter().collect()
}

/// Returns a note if ufw blocks some of these ports.
fn closed_ports_note(status: &str, rules: &[IngressRule]) -> Option<String> {
    let commands = rules.iter().filter(|rule| is_closed(status, rule)).flat_map(|rule| {
        let allow_from =
            |source: &str| format!("ufw allow proto tcp from {source} to any port {}", rule.port);
        match &rule.source {
            IngressSource::Clients | IngressSource::Cdn => {
                vec![format!("ufw allow {}/tcp", rule.port)]
            }
            IngressSource::Balancers => vec![allow_from("BALANCER")],
            IngressSource::ExternalBalancer(networks) => {
                networks.iter().map(|network| allow_from(&network.to_string())).collect()
            }
        }
    });
    let commands = Vec::from_iter(commands).join("; ");
    (!commands.is_empty())
        .then(|| format!("ufw is active, and closes what the group needs. To open it: {commands}"))
}

/// Returns whether ufw blocks a port. The first matching rule decides. A port for clients must be
/// open to everyone, and any allowed source is enough for other ports.
fn is_closed(status: &str, ingress: &IngressRule) -> bool {
    let (port, is_public) = (ingress.port, ingress.source == IngressSource::Clients);
    let first_rule_closes = status.lines().find_map(|line| {
        let (target_and_action, source) = line.split_once(" IN ")?;
        let (target, action) = target_and_action.rsplit_once(' ')?;
        let closes = matches!(action, "DENY" | "REJECT");
        let source_matches = source.trim_start().starts_with("Anywhere") || !(closes || is_public);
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
    fn published_port_is_not_reported_as_closed() {
        let notes = |kind: &str, table: &str| {
            let request = serde_json::json!({"group": "web", "port": 8000, "kind": kind, "ingress": [{"port": 8000, "source": "Balancers"}]});
            let request = serde_json::from_value(request).unwrap();
            notes_for("Status: active\n", &request, &super::super::parse_config(table).unwrap())
                .join("\n")
        };
        assert_eq!(notes("docker", ""), "");
        assert!(notes("php", "").contains("closes what the group needs"));
        let table = "[groups.web.container]\nengine = \"docker\"\n";
        assert!(notes("docker", &format!("{table}network = \"host\"")).contains("closes"));
    }

    #[test]
    fn the_first_rule_for_a_port_decides() {
        let closed = |rules: &str| {
            let status = format!(
                "Status: active\nDefault: deny (incoming), allow (outgoing)\n22/tcp   LIMIT IN    Anywhere\n{rules}"
            );
            let sources = [
                (80, IngressSource::Clients),
                (443, IngressSource::Clients),
                (8000, IngressSource::Balancers),
            ];
            sources.map(|(port, source)| is_closed(&status, &IngressRule { port, source }))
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
        assert!(!is_closed(
            "Status: inactive\n",
            &IngressRule { port: 80, source: IngressSource::Clients }
        ));
    }

    #[test]
    fn port_for_an_external_balancer_is_opened_only_to_its_networks() {
        let networks = ["10.0.0.0/16".parse().unwrap()].into();
        let rules = [IngressRule { port: 80, source: IngressSource::ExternalBalancer(networks) }];
        let note = closed_ports_note("Status: active\n", &rules).unwrap();
        insta::assert_snapshot!(note, @"ufw is active, and closes what the group needs. To open it: ufw allow proto tcp from 10.0.0.0/16 to any port 80");
        let opened = "Status: active\n80/tcp  ALLOW IN  10.0.0.0/16";
        assert_eq!(closed_ports_note(opened, &rules), None);
    }
}
