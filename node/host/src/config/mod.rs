//! The node's configuration: `node.toml` and its overrides.
//!
//! The table [`KEYS`] defines every key, with its default and its description. The keys of the
//! file, the environment variables (`BATON_<KEY>`), the command-line flags and the commented
//! example are all derived from that table. Flags override the environment, which overrides the
//! file, which overrides the defaults.

pub mod activation;
mod container;
mod definitions;
pub mod edit;
mod error;
mod file;
mod gate;
mod group;
mod hooks;
mod key_table;
mod layers;
mod notification;
#[cfg(test)]
mod tests;
mod unit;
mod values;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use baton_base::collect::CollectTree as _;
use baton_base::id::{GateName, GroupName, NodeName, ZoneName};
use baton_files::engine::ContainerEngine;
use baton_mesh::swarm::Bandwidth;
use baton_mesh::trust::token::{JoinToken, TOKEN_ADDRESS_BYTES_MAX, TokenError};

pub use baton_api::balancer_kind::BalancerKind;
pub use error::{ConfigError, SettingSource};
pub use file::read;
pub use key_table::{ConfigKey, KEYS, ValueType};

pub use container::{ContainerConfig, PORT_VARIABLE};
pub use definitions::{GroupDefinitions, GroupSources, group_directory};
pub use gate::{GateCheck, GateConfig, PrometheusCheck, Threshold};
pub use group::{GroupConfig, SecondSlot};
pub use hooks::{Hook, HooksConfig};
pub use notification::{EmailConfig, NotificationChannel, NotificationConfig, WebhookFormat};
pub use unit::generated_unit_name;
pub use unit::{UnitConfig, UnitEnvironment, UnitOrigin};

use file::{ConfigFile, NamedTables};
use layers::Layers;

/// Maximum length of a Unix socket path: the size of `sun_path`, minus the terminating NUL.
const SOCKET_PATH_BYTES_MAX: usize = 107;

/// Configuration of one node.
#[derive(Clone, Debug)]
pub struct Config {
    /// Directory of keys, state and releases.
    pub data_dir: PathBuf,
    pub name: NodeName,
    /// Address that other nodes connect to.
    pub listen: SocketAddr,
    /// Addresses (`host:port`) announced to other nodes. If empty, the node derives them from its
    /// local addresses.
    pub advertise: Vec<String>,
    pub token_file: Option<TokenFile>,
    /// Join token that was given directly instead of in a file.
    pub token: Option<JoinToken>,
    /// Failure domain of the node.
    pub zone: Option<ZoneName>,
    /// Whether the node only votes.
    pub witness: bool,
    /// Address that answers HAProxy's agent-check; `None` if it is off.
    pub agent_check: Option<SocketAddr>,
    /// Address for deployments from outside the mesh; `None` if they are off.
    pub remote_listen: Option<SocketAddr>,
    /// Unix socket of the API.
    pub api_socket: PathBuf,
    /// Directory with a subdirectory for each service's shim (the process that runs the service).
    pub run_dir: PathBuf,
    /// Addresses (`host:port`) of the nodes to contact first.
    pub bootstrap: Vec<String>,
    /// Rate limits for transferring releases.
    pub bandwidth: Bandwidth,
    pub balancer: BalancerConfig,
    /// Settings of this node for each of its groups.
    pub groups: BTreeMap<GroupName, GroupConfig>,
    /// The inputs from which `groups` is resolved.
    pub sources: GroupSources,
    /// Groups whose Dockerfiles may be built here, each with its engine.
    pub builds: BTreeMap<GroupName, ContainerEngine>,
    /// Gates (checks of a release during a rollout) that this node measures.
    pub gates: BTreeMap<GateName, GateConfig>,
    /// Web page, metrics and log.
    pub monitoring: MonitoringConfig,
    /// Destinations of notifications, by their names.
    pub notifications: BTreeMap<String, NotificationConfig>,
}

/// Settings of the web page, the metrics and the log.
#[derive(Clone, Debug)]
pub struct MonitoringConfig {
    /// Address of the web page; `None` if it is off.
    pub web_listen: Option<SocketAddr>,
    /// Host names under which browsers may request the page.
    pub web_names: Vec<String>,
    /// Whether the page requires signing in.
    pub web_sign_in: bool,
    /// Address that offers only the metrics; `None` if it is off.
    pub metrics_listen: Option<SocketAddr>,
    /// How long a server, or the leader, must be unreachable before it is reported as lost.
    pub lost_after: Duration,
    pub log_format: LogFormat,
}

/// Format of the daemon's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Structured entries if standard error goes to journald, and text otherwise.
    Auto,
    Text,
    Json,
}

/// Minimum of `lost_after`, which must leave time for an election.
const LOST_AFTER_MIN: Duration = Duration::from_secs(5);

/// Settings for a load balancer on the same machine as the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BalancerConfig {
    /// HAProxy's stats socket.
    pub haproxy: PathBuf,
    /// The HAProxy backend of each group. If empty, the node does not read HAProxy's state.
    pub backends: BTreeMap<GroupName, String>,
    /// Whether the node updates the server lists of the backends that `--apply` has put under its
    /// management.
    pub manages_backends: bool,
    /// Groups that the local nginx balances.
    pub nginx: BTreeSet<GroupName>,
}

impl BalancerConfig {
    /// Returns each group whose balancer the node reads.
    pub fn groups(&self) -> impl Iterator<Item = (&GroupName, BalancerKind)> {
        let haproxy_groups = self.backends.keys().map(|group| (group, BalancerKind::Haproxy));
        haproxy_groups.chain(self.nginx.iter().map(|group| (group, BalancerKind::Nginx)))
    }
}

impl Config {
    /// Reads the file, if one is given, and applies the environment and then the flags on top.
    /// `env` returns the value of a variable, and `flag` returns the command-line value for a key.
    /// In both, list items are separated by commas.
    ///
    /// # Errors
    /// Each message is one line that says where the mistake is and how to correct it.
    pub fn load(
        path: Option<&Path>,
        env: impl Fn(&str) -> Option<String>,
        flag: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, ConfigError> {
        let mut layers = Layers::defaults()?;
        let apply_file = |path: &Path| {
            let text =
                read(path).map_err(|error| ConfigError::Read { path: path.to_owned(), error })?;
            ConfigFile { path, text: &text }.apply(&mut layers)
        };
        let tables = path.map(apply_file).transpose()?;
        layers.apply_env(env)?;
        layers.apply_flags(flag)?;
        Self::build(&layers, tables.unwrap_or_default())
    }

    /// Parses and validates the text of a `node.toml` as the daemon would.
    pub fn from_text(text: &str) -> Result<Self, ConfigError> {
        let mut layers = Layers::defaults()?;
        let path = Path::new(baton_files::paths::DEFAULT_CONFIG);
        let tables = ConfigFile { path, text }.apply(&mut layers)?;
        Self::build(&layers, tables)
    }

    /// Returns the groups whose service runs under a unit that the administrator wrote.
    pub fn adopted_units(&self) -> impl Iterator<Item = (&GroupName, &UnitConfig)> {
        let units = self.groups.iter().map(|(name, group)| (name, &group.unit));
        units.filter(|(_, unit)| unit.is_adopted())
    }

    /// Returns the groups whose service has any hook.
    pub fn groups_with_hooks(&self) -> impl Iterator<Item = &GroupName> {
        self.groups.iter().filter(|(_, it)| !it.hooks.commands.is_empty()).map(|(name, _)| name)
    }

    /// Returns a commented file that sets every key to its default.
    pub fn example() -> String {
        key_table::example()
    }

    fn build(layers: &Layers, tables: NamedTables) -> Result<Self, ConfigError> {
        let parse_path = |text: &str| Ok(PathBuf::from(text));
        let parse_rate = |text: &str| text.parse().map_err(error_message);
        let data_dir = layers.required("data_dir", parse_path)?;
        let sources = GroupSources::load(tables.groups, &data_dir)?;
        let backends = layers.list("balancer.groups", parse_backend)?.collect_map();
        let parse_nginx_group = |text: &str| match text.parse().map_err(error_message)? {
            group if backends.contains_key(&group) => Err(format!(
                "{text} is in balancer.groups, too, and a server can have only one balancer of a group"
            )),
            group => Ok(group),
        };
        let nginx = layers.list("balancer.nginx", parse_nginx_group)?.into_iter().collect_set();
        Ok(Self {
            name: match layers.text("name", parse_name)? {
                Some(name) => name,
                None => host_name()?,
            },
            listen: layers.required("listen", parse_socket_address)?,
            advertise: layers.list("advertise", parse_host_and_port)?,
            token_file: layers.text("token_file", TokenFile::read)?,
            token: layers.text("token", read_token)?.flatten(),
            zone: layers.text("zone", |text| text.parse().map_err(error_message))?,
            witness: layers.switch("witness"),
            agent_check: layers.required("agent_check", parse_address_or_off)?,
            remote_listen: layers.required("remote_listen", parse_address_or_off)?,
            api_socket: api_socket(layers, &data_dir)?,
            run_dir: layers.text("run_dir", parse_path)?.unwrap_or_else(|| data_dir.join("run")),
            bootstrap: layers.list("bootstrap", parse_host_and_port)?,
            bandwidth: Bandwidth {
                upload: layers.text("bandwidth.upload", parse_rate)?,
                download: layers.text("bandwidth.download", parse_rate)?,
                between_zones: layers.text("bandwidth.between_zones", parse_rate)?,
            },
            balancer: BalancerConfig {
                haproxy: layers.required("balancer.haproxy", parse_path)?,
                backends,
                nginx,
                manages_backends: layers.switch("balancer.follow"),
            },
            groups: sources.resolve(&data_dir),
            sources,
            builds: tables.builds,
            gates: tables.gates,
            monitoring: MonitoringConfig {
                web_listen: layers.required("web_listen", parse_address_or_off)?,
                web_names: layers.list("web_names", |text| Ok(text.to_ascii_lowercase()))?,
                web_sign_in: layers.switch("web_sign_in"),
                metrics_listen: layers.required("metrics_listen", parse_address_or_off)?,
                lost_after: layers.required("lost_after", parse_lost_after)?,
                log_format: layers.required("log_format", parse_log_format)?,
            },
            notifications: tables.notifications,
            data_dir,
        })
    }
}

fn error_message(error: impl std::error::Error) -> String {
    error.to_string()
}

/// Parses a join token. A format 1 token is a leftover from before `baton migrate`, and is ignored.
fn read_token(text: &str) -> Result<Option<JoinToken>, String> {
    match text.parse() {
        Err(TokenError::FormatV1) => Ok(None),
        result => result.map(Some).map_err(error_message),
    }
}

fn parse_name(text: &str) -> Result<NodeName, String> {
    text.parse().map_err(error_message)
}

/// Returns the host's name, for a node without a configured one.
fn host_name() -> Result<NodeName, ConfigError> {
    let uname = rustix::system::uname();
    parse_name(&uname.nodename().to_string_lossy()).map_err(|error| ConfigError::Value {
        at: SettingSource::Default,
        key: "name".to_owned(),
        reason: format!("the host's name does not do: {error}; set name"),
    })
}

fn parse_socket_address(text: &str) -> Result<SocketAddr, String> {
    let reason = || format!("\"{text}\" is not an address: write ip:port, such as 0.0.0.0:7400");
    text.parse().map_err(|_| reason())
}

fn parse_address_or_off(text: &str) -> Result<Option<SocketAddr>, String> {
    match text.trim() {
        off if off.eq_ignore_ascii_case("off") => Ok(None),
        text => parse_socket_address(text).map(Some).map_err(|reason| format!("{reason}, or off")),
    }
}

fn parse_lost_after(text: &str) -> Result<Duration, String> {
    let time = gate::parse_duration(text)?;
    (time >= LOST_AFTER_MIN)
        .then_some(time)
        .ok_or_else(|| format!("write {LOST_AFTER_MIN:?} or more"))
}

fn parse_log_format(text: &str) -> Result<LogFormat, String> {
    match text.trim().to_ascii_lowercase().as_str() {
        "auto" => Ok(LogFormat::Auto),
        "text" => Ok(LogFormat::Text),
        "json" => Ok(LogFormat::Json),
        _ => Err(format!("\"{text}\" is not a format: write auto, text or json")),
    }
}

/// Parses a group and its backends: `web`, `web=shop` or `web=shop+api`. A backend's name is sent
/// to HAProxy in a command, so it may contain only the characters that HAProxy allows.
fn parse_backend(text: &str) -> Result<(GroupName, String), String> {
    let (group, backend) = text.split_once('=').unwrap_or((text, text));
    let group = group.parse().map_err(error_message)?;
    let is_allowed_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | ':');
    if !backend.split('+').all(|name| !name.is_empty() && name.chars().all(is_allowed_char)) {
        return Err(format!("\"{backend}\" is not the name of a backend: use a-z A-Z 0-9 - _ . :"));
    }
    Ok((group, backend.to_owned()))
}

/// Validates a `host:port`. An IPv6 address must be in brackets.
fn parse_host_and_port(text: &str) -> Result<String, String> {
    let is_valid = text.rsplit_once(':').is_some_and(|(host, port)| {
        let is_allowed_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
        let is_host_name = !host.is_empty() && host.chars().all(is_allowed_char);
        let is_ip_address = text.parse::<SocketAddr>().is_ok();
        (is_host_name || is_ip_address) && port.parse::<u16>().is_ok_and(|port| port != 0)
    });
    if is_valid && text.len() <= TOKEN_ADDRESS_BYTES_MAX {
        return Ok(text.to_owned());
    }
    Err(format!("\"{text}\" is not host:port: write web-1.example:7400 or [2001:db8::1]:7400"))
}

fn api_socket(layers: &Layers, data_dir: &Path) -> Result<PathBuf, ConfigError> {
    let configured_path = layers.text("api_socket", |text| Ok(PathBuf::from(text)))?;
    let is_default = configured_path.is_none();
    let path = configured_path.unwrap_or_else(|| data_dir.join("baton.sock"));
    let bytes = path.as_os_str().len();
    if bytes <= SOCKET_PATH_BYTES_MAX {
        return Ok(path);
    }
    Err(ConfigError::Value {
        at: layers.source(if is_default { "data_dir" } else { "api_socket" }),
        key: "api_socket".to_owned(),
        reason: format!(
            "{} has {bytes} bytes, and the system takes {SOCKET_PATH_BYTES_MAX}: set a shorter path",
            path.display()
        ),
    })
}

/// File with a join token. The node deletes it once it is a member.
#[derive(Clone, Debug)]
pub struct TokenFile {
    pub path: PathBuf,
    /// Token in the file; `None` if there is no file, as after the first start.
    pub token: Option<JoinToken>,
}

impl TokenFile {
    fn read(text: &str) -> Result<Self, String> {
        let path = PathBuf::from(text);
        let token = match read(&path) {
            Ok(token) => read_token(&token).map_err(|error| format!("{text}: {error}"))?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(format!("{text} cannot be read: {error}")),
        };
        Ok(Self { path, token })
    }
}
