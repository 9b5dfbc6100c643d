//! Configuration of the HAProxy that balances the demo's services, if HAProxy is installed.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use super::layout::DemoNode;

/// Returns the stats socket of the HAProxy in `dir`. The founding node reads it to see when a drain
/// has taken effect.
pub fn socket(dir: &Path) -> PathBuf {
    dir.join("haproxy.sock")
}

/// Returns the configuration: one frontend, and a backend in which each service has a health check
/// and its node's agent-check.
///
/// Each request has its own connection to a server (`http-reuse never`) and one attempt
/// (`retries 0`), so that a service that stops without a drain causes a failed request.
///
/// Without `agent-send`, HAProxy 2.2 gets no response from the agent within 200 ms, and so never
/// drains a server. Without `timeout check`, each check times out after its interval, which a busy
/// machine can miss.
pub fn config(nodes: &[DemoNode], frontend_port: u16, dir: &Path) -> String {
    let mut text = format!(
        "global\n  maxconn 500\n  nbthread 1\n  stats socket {} mode 600 level admin\n\
         defaults\n  mode http\n  timeout connect 2s\n  timeout check 2s\n  timeout client 10s\n  timeout server 10s\n\
         \x20 retries 0\n  http-reuse never\n\
         frontend front\n  bind 127.0.0.1:{frontend_port}\n  default_backend web\n\
         backend web\n  balance roundrobin\n  option httpchk GET /ready\n  http-check expect status 200\n\
         \x20 default-server check inter 500ms fall 2 rise 1 agent-check agent-inter 200ms weight 100 agent-send \"web\\n\"\n",
        socket(dir).display()
    );
    for node in nodes {
        let (name, service, agent) = (&node.name, node.service_port, node.agent_port);
        // Writing to a String cannot fail.
        let _ = writeln!(text, "  server {name} 127.0.0.1:{service} agent-port {agent}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_server_has_its_own_agent() {
        let (nodes, frontend_port) =
            super::super::layout::allocate(Path::new("/tmp/btn-x"), 2).unwrap();
        let text = config(&nodes, frontend_port, Path::new("/tmp/btn-x"));
        for node in &nodes {
            let line = text.lines().find(|line| line.contains(&format!("server {} ", node.name)));
            let line = line.unwrap();
            assert!(line.contains(&format!(":{} ", node.service_port)));
            assert!(line.ends_with(&format!("agent-port {}", node.agent_port)));
        }
        assert!(text.contains("retries 0") && text.contains("http-reuse never"));
    }
}
