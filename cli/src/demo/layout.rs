//! Layout of a demo: directories, ports, and the nodes' config files.

use std::io;
use std::net::TcpListener;
use std::path::{Path, PathBuf};

use baton_document::policy::cap::{Cap, CapError, ParseCapError};

/// Port range of the demo. It lies below the kernel's default ephemeral range, so no outgoing
/// connection can take a port before the demo binds it.
const PORT_FIRST: u16 = 20_000;
const PORT_LAST: u16 = 31_999;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DemoNode {
    /// Name: n1, n2, …
    pub name: String,
    pub dir: PathBuf,
    /// Port at which other nodes reach the node.
    pub mesh_port: u16,
    /// Port of the load balancer's agent-check.
    pub agent_port: u16,
    pub service_port: u16,
}

impl DemoNode {
    /// Returns the API socket. Its path must be short: the limit is 107 bytes.
    pub fn socket_path(&self) -> PathBuf {
        self.dir.join("api.sock")
    }

    /// Returns the directory for keys, state and releases.
    pub fn data_dir(&self) -> PathBuf {
        self.dir.join("data")
    }

    pub fn log_path(&self) -> PathBuf {
        self.dir.join("node.log")
    }

    pub fn config_path(&self) -> PathBuf {
        self.dir.join("node.toml")
    }

    /// Returns the node's `node.toml`. All nodes except the founder need a `token` file. `haproxy`
    /// is the stats socket, which only one node reads.
    pub fn config_text(&self, token: Option<&Path>, haproxy: Option<&Path>) -> String {
        let toml_string = |path: &Path| toml::Value::String(path.display().to_string());
        let token =
            token.map(|file| format!("token_file = {}\n", toml_string(file))).unwrap_or_default();
        let balancer_section = |socket| {
            format!("\n[balancer]\ngroups = [\"web\"]\nhaproxy = {}\n", toml_string(socket))
        };
        let balancer = haproxy.map(balancer_section).unwrap_or_default();
        format!(
            "data_dir = {}\nname = \"{}\"\n{token}listen = \"127.0.0.1:{mesh}\"\n\
             advertise = [\"127.0.0.1:{mesh}\"]\nagent_check = \"127.0.0.1:{}\"\n\
             web_listen = \"off\"\napi_socket = {}\nrun_dir = {}\n\n[groups.web]\nvars = {{ port = \"{}\" }}\n{balancer}",
            toml_string(&self.data_dir()),
            self.name,
            self.agent_port,
            toml_string(&self.socket_path()),
            toml_string(&self.dir.join("run")),
            self.service_port,
            mesh = self.mesh_port,
        )
    }
}

/// Assigns ports, and directories below `dir`, to `nodes` nodes. Also returns a port for the load
/// balancer. Fails if too few ports are free.
pub fn allocate(dir: &Path, nodes: usize) -> io::Result<(Vec<DemoNode>, u16)> {
    // Three ports for each node, and one for the balancer.
    let mut ports = free_ports(3 * nodes + 1)?.into_iter();
    let mut next_port = || ports.next().ok_or_else(|| io::Error::other("no free port"));
    let frontend_port = next_port()?;
    let node = |n: usize, mesh, agent, service| {
        let name = format!("n{n}");
        DemoNode {
            dir: dir.join(&name),
            name,
            mesh_port: mesh,
            agent_port: agent,
            service_port: service,
        }
    };
    let demo_nodes = (1..=nodes).map(|n| Ok(node(n, next_port()?, next_port()?, next_port()?)));
    Ok((demo_nodes.collect::<io::Result<_>>()?, frontend_port))
}

/// Returns ports on which nobody listens. The search starts at a random port.
fn free_ports(count: usize) -> io::Result<Vec<u16>> {
    let span = PORT_LAST - PORT_FIRST + 1;
    let mut bytes = [0; 2];
    getrandom::fill(&mut bytes).map_err(|error| io::Error::other(error.to_string()))?;
    let start_offset = u16::from_ne_bytes(bytes) % span;
    let candidates = (0..span).map(|n| PORT_FIRST + (start_offset + n) % span);
    let ports: Vec<_> = candidates.filter(|port| is_free(*port)).take(count).collect();
    if ports.len() < count {
        return Err(io::Error::other(format!("{count} free ports are needed")));
    }
    Ok(ports)
}

fn is_free(port: u16) -> bool {
    TcpListener::bind(("127.0.0.1", port)).is_ok()
}

/// Returns how many of `nodes` nodes may be down at once under `max_unavailable`, by the same rules
/// as the mesh.
///
/// # Errors
/// Fails if the value is invalid, or allows no node or too many.
pub fn cap(max_unavailable: &str, nodes: usize) -> Result<usize, String> {
    let cap: Cap = max_unavailable.trim().parse().map_err(|it: ParseCapError| it.to_string())?;
    match cap.limit(nodes) {
        Ok(limit) => Ok(limit as usize),
        Err(CapError::Half { limit, members, max_without_flag: most }) => Err(format!(
            "max_unavailable {limit} of {members} nodes is half or more: at most {most} here"
        )),
        Err(error) => Err(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentage_rounds_down_and_zero_is_an_error() {
        assert_eq!(cap("10%", 20), Ok(2));
        assert_eq!(cap("10%", 29), Ok(2));
        assert_eq!(cap("3", 20), Ok(3));
        assert!(cap("10%", 9).unwrap_err().contains("12%"));
        assert!(cap("0", 9).is_err());
        assert_eq!(cap("9", 20), Ok(9));
        assert!(cap("10", 20).unwrap_err().contains("at most 9"));
        assert!(cap("many", 9).is_err());
        assert!(cap("101%", 9).is_err());
    }

    #[test]
    fn nodes_get_distinct_ports_and_matching_configs() {
        let (nodes, frontend_port) = allocate(Path::new("/tmp/btn-x"), 3).unwrap();
        let mut ports: Vec<_> =
            nodes.iter().flat_map(|n| [n.mesh_port, n.agent_port, n.service_port]).collect();
        ports.push(frontend_port);
        ports.sort_unstable();
        ports.dedup();
        assert_eq!(ports.len(), 10);
        let node = nodes.first().unwrap();
        let text = node.config_text(Some(Path::new("/tmp/btn-x/token")), None);
        let table: toml::Table = text.parse().unwrap();
        assert_eq!(table["token_file"].as_str(), Some("/tmp/btn-x/token"));
        let port = table["groups"]["web"]["vars"]["port"].as_str().unwrap();
        assert_eq!(port, node.service_port.to_string());
        assert!(!node.config_text(None, None).contains("token"));
    }
}
