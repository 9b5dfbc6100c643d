//! The table `[groups.NAME.container]`: the network, volumes and resources that this server grants
//! to a group's containers.

use baton_files::engine::ContainerEngine;
use serde::{Deserialize, Serialize};

use super::values;

/// Placeholder for the port of a slot, which is one of the two instances of a service that can run
/// side by side.
pub const PORT_VARIABLE: &str = "${port}";

/// Settings of this server for the containers of a group. The values are those of `docker run`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table such as [groups.web.container]")]
pub struct ContainerConfig {
    #[serde(deserialize_with = "values::engine")]
    pub engine: ContainerEngine,
    /// Name of the service's container in the first slot. With `None`, it is named after its unit.
    #[serde(default, deserialize_with = "values::container_name")]
    pub name: Option<String>,
    /// Network; `None` for the engine's default.
    pub network: Option<String>,
    /// Address of the service in that network.
    pub ip: Option<String>,
    /// Further names of the service in that network.
    #[serde(default, deserialize_with = "values::texts")]
    pub aliases: Vec<String>,
    /// Published ports. If empty, the port in the variable `port` is published.
    #[serde(default, deserialize_with = "values::texts")]
    pub ports: Vec<String>,
    /// Named volumes and bind mounts.
    #[serde(default, deserialize_with = "values::texts")]
    pub volumes: Vec<String>,
    /// User inside the containers.
    pub user: Option<String>,
    pub memory: Option<String>,
    pub cpus: Option<String>,
    /// Extra options for the engine.
    #[serde(default, deserialize_with = "values::engine_arguments")]
    pub arguments: Vec<String>,
}

impl ContainerConfig {
    /// Whether the containers share the network of the server.
    pub fn has_host_network(&self) -> bool {
        self.network.as_deref() == Some("host")
    }

    /// Whether a connection succeeds even if the service does not listen, because Docker's proxy
    /// accepts it.
    pub fn has_proxy(&self) -> bool {
        self.engine == ContainerEngine::Docker && !self.has_host_network()
    }

    /// Returns the settings for the slot that uses `port`. Inside the container, the service
    /// listens on `container_port`, or by default on the same port.
    pub fn for_port(&self, port: &str, container_port: Option<String>) -> Self {
        let mut ports: Vec<_> =
            self.ports.iter().map(|it| it.replace(PORT_VARIABLE, port)).collect();
        if ports.is_empty() && !self.has_host_network() {
            ports.push(format!("{port}:{}", container_port.as_deref().unwrap_or(port)));
        }
        Self { ports, ..self.clone() }
    }

    /// Returns the container port that a published host port maps to.
    pub fn container_port(&self, port: u16) -> u16 {
        let map_port = |published: &String| {
            // Both sides may be ranges, as in 8000-8009:80-89.
            let mut parts = published.trim_end_matches("/tcp").rsplit(':').map(parse_port_range);
            let (container_ports, host_ports) = (parts.next()??, parts.next()??);
            let offset = host_ports.contains(&port).then(|| port - host_ports.start())?;
            Some(container_ports.start().saturating_add(offset).min(*container_ports.end()))
        };
        self.ports.iter().find_map(map_port).unwrap_or(port)
    }

    /// Returns the options for the engine.
    pub fn options(&self) -> Vec<String> {
        let option_values = [
            ("network", self.network.as_slice()),
            ("ip", self.ip.as_slice()),
            ("network-alias", &self.aliases),
            ("publish", &self.ports),
            ("volume", &self.volumes),
            ("user", self.user.as_slice()),
            ("memory", self.memory.as_slice()),
            ("cpus", self.cpus.as_slice()),
        ];
        let options = option_values.into_iter().flat_map(|(option, values)| {
            values.iter().map(move |value| format!("--{option}={value}"))
        });
        // Otherwise a setuid executable in the image could escape from the user that the server has
        // chosen.
        let needs_no_new_privileges = self.user.is_some()
            && !self.arguments.iter().any(|it| it.contains("no-new-privileges"));
        options
            .chain(needs_no_new_privileges.then(|| "--security-opt=no-new-privileges".to_owned()))
            .chain(self.arguments.clone())
            .collect()
    }

    /// Whether two containers could run at once, each with its own address.
    pub(super) fn allows_two_slots(&self) -> bool {
        self.ip.is_none()
            && self.aliases.is_empty()
            && self.ports.iter().all(|it| it.contains(PORT_VARIABLE))
    }
}

/// Parses a port, or a range such as `80-89`.
fn parse_port_range(text: &str) -> Option<core::ops::RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Some(first.parse().ok()?..=last.parse().ok()?)
}

pub(super) fn parse_name(text: &str) -> Result<String, String> {
    super::unit::parse_credential_name(text)
        .map_err(|_| format!("\"{text}\" is not the name of a container, such as shop"))
}

/// Rejects an option that would take the container out of its unit's control, or that has a
/// dedicated key.
pub(super) fn parse_argument(text: &str) -> Result<String, String> {
    match text.split('=').next().unwrap_or_default() {
        "-d" | "--detach" | "--restart" | "--rm" | "--pull" => {
            Err(format!("remove {text}: baton starts, restarts and removes the container"))
        }
        "--name" | "--net" | "--network" | "--ip" | "--network-alias" | "-p" | "--publish" => {
            Err(format!("instead of {text}, use the key name, network, ip, aliases or ports"))
        }
        _ => Ok(text.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn published_port_maps_to_the_container_port() {
        let mut config: ContainerConfig = toml::from_str("engine = 'docker'").unwrap();
        assert_eq!(config.for_port("8001", Some("80".into())).container_port(8001), 80);
        config.ports =
            ["8001:53/udp", "9000:90", "[::1]:${port}:3000/tcp"].map(String::from).into();
        assert_eq!(config.for_port("8001", None).container_port(8001), 3000);
        config.ports = vec!["8000-8009:80-89".to_owned()];
        assert_eq!(config.container_port(8001), 81);
    }
}
