//! Generates a group's backend section for HAProxy.

use super::additions::{BackendAdditions, DEFAULTS, UNWATCHED_LINES};
use super::health_check::HealthCheck;
use baton_api::view::{BalancerServer, BalancerView};

/// Returns the backend `name` with the group's servers, and with everything that an admin has added
/// to it.
///
/// If no node reads HAProxy, a drain waits until the service has no connections. HAProxy would keep
/// a connection to a server open as long as the client that last used it stays connected.
/// `http-server-close` closes it after each response.
///
/// After loading its configuration, HAProxy considers each server available until the first check,
/// even one that is restarting. `redispatch` immediately sends a request whose connection is
/// refused to another server.
///
/// The agent's percentages refer to the weight of 100. HAProxy does not treat an unreachable agent
/// as an error, so each server also has a health check, which detects a dead machine.
///
/// # Errors
/// Fails if a member has no address or no port.
pub fn render(name: &str, view: &BalancerView, check: &HealthCheck<'_>) -> Result<String, String> {
    let additions = BackendAdditions::from_lines(&check.current_lines, view);
    let mut lines = vec![format!("backend {name}")];
    lines.extend(
        DEFAULTS.iter().filter(|it| !additions.overrides(it)).map(|it| format!("    {it}")),
    );
    lines.extend(check.lines().iter().map(|line| format!("    {line}")));
    if !view.watched {
        lines.extend(UNWATCHED_LINES.map(|it| format!("    {it}")));
    }
    lines.extend(additions.settings());
    lines.extend(additions.default_servers(view.is_http2));
    for server in &view.servers {
        lines.push(additions.with_options(server_line(server, &view.group)?));
    }
    lines.extend(additions.custom_server_lines());
    Ok(lines.join("\n") + "\n")
}

fn server_line(server: &BalancerServer, group: &str) -> Result<String, String> {
    let name = &server.name;
    let host = server.host.as_ref().ok_or_else(|| {
        format!("{name} has announced no address; set `advertise` in its configuration")
    })?;
    let port = server.port.ok_or_else(|| {
        format!(
            "{name} does not say where its service answers: give it a variable `port` with a number in its config \
             ([groups.{group}], vars = {{ port = \"8080\" }})"
        )
    })?;
    let instance = server.slot.with_name(&group);
    let agent = server
        .agent_port
        .map(|agent| format!(" agent-check agent-port {agent} agent-send \"{instance}\\n\""));
    Ok(format!("    server {name} {host}:{port} check{}", agent.unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(port: Option<u16>, agent_port: Option<u16>) -> BalancerView {
        let (name, host) = ("web1".to_owned(), Some("10.0.0.1".to_owned()));
        let servers = vec![BalancerServer {
            name,
            host,
            port,
            agent_port,
            state: None,
            slot: Default::default(),
        }];
        let group = "web".to_owned();
        BalancerView { group, read_here: true, watched: true, servers, ..BalancerView::default() }
    }

    #[test]
    fn each_member_gets_a_server_line_with_check_and_agent() {
        let text = render("shop", &view(Some(8080), Some(7401)), &HealthCheck::default()).unwrap();
        insta::assert_snapshot!(text, @r#"
        backend shop
            balance roundrobin
            option redispatch 1
            default-server weight 100 inter 1s fall 3 rise 2 agent-inter 500ms init-addr last,libc,none
            server web1 10.0.0.1:8080 check agent-check agent-port 7401 agent-send "web\n"
        "#);
        assert!(!text.contains("http"), "{text}");
        let line = "    server web1 10.0.0.1:8080 check agent-check agent-port 7401 agent-send \"web\\n\"\n";
        assert!(text.ends_with(line), "{text}");
    }

    fn rewritten(current: &str, view: &BalancerView) -> String {
        let check =
            HealthCheck { current_lines: current.lines().collect(), ..HealthCheck::default() };
        render("web", view, &check).unwrap()
    }

    #[test]
    fn custom_additions_survive_and_a_new_server_copies_their_options() {
        let mut view = view(Some(8080), Some(7401));
        let edited = rewritten("", &view)
            .replace("roundrobin", "leastconn")
            .replace("    default-server", "    mode tcp # for gRPC\n    timeout server 1h\n    default-server")
            .replace("libc,none", "libc,none fall 5 maxconn 20")
            .replace("\\n\"\n", "\\n\" proto h2 cookie one addr 10.0.1.1 # the first\n    server sorry 10.0.0.9:80 backup\n");
        let again = rewritten(&edited, &view);
        let sorted =
            |text: &str| std::collections::BTreeSet::from_iter(text.lines().map(str::to_owned));
        assert_eq!(sorted(&again), sorted(&edited));
        assert_eq!(rewritten(&again, &view), again);

        view.servers[0].name = "web2".to_owned();
        let moved = rewritten(&again, &view);
        assert!(!moved.contains("web1") && moved.contains("server sorry"), "{moved}");
        insta::assert_snapshot!(moved, @r#"
        backend web
            option redispatch 1
            balance leastconn
            mode tcp # for gRPC
            timeout server 1h
            default-server weight 100 inter 1s fall 3 rise 2 agent-inter 500ms init-addr last,libc,none fall 5 maxconn 20
            server web2 10.0.0.1:8080 check agent-check agent-port 7401 agent-send "web\n" proto h2 cookie web2
            server sorry 10.0.0.9:80 backup
        "#);
    }

    #[test]
    fn obsolete_generated_lines_are_removed() {
        let watched = view(Some(8080), None);
        let mut unread = BalancerView { watched: false, ..watched.clone() };
        unread.servers[0].name = "gone".to_owned();
        assert_eq!(rewritten(&rewritten("", &unread), &watched), rewritten("", &watched));
    }

    #[test]
    fn only_an_unwatched_balancer_gets_http_server_close() {
        let option = "    option http-server-close\n";
        let watched = view(Some(8080), Some(7401));
        let unread = BalancerView { watched: false, ..watched.clone() };
        assert!(!render("web", &watched, &HealthCheck::default()).unwrap().contains(option));
        assert!(render("web", &unread, &HealthCheck::default()).unwrap().contains(option));
    }

    #[test]
    fn member_needs_a_port_but_no_agent() {
        let text_of = |port, agent| render("web", &view(port, agent), &HealthCheck::default());
        assert!(text_of(Some(80), None).unwrap().ends_with("server web1 10.0.0.1:80 check\n"));
        assert!(text_of(None, None).unwrap_err().starts_with("web1 does not say where"));
    }
}
