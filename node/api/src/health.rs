//! Results of the nodes' self-checks: local facts, such as disk space and clock skew, that are not
//! in the replicated state.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use baton_base::id::GroupName;
use baton_mesh::diagnosis::ConnectionFailure;
use serde::{Deserialize, Serialize};

/// Self-checks of all nodes that were asked.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct MeshHealth {
    /// Results.
    pub nodes: Vec<NodeHealth>,
    /// Names of the nodes that did not answer.
    pub silent: Vec<String>,
}

/// Self-check of one node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct NodeHealth {
    /// Name of the node.
    pub node: String,
    /// Milliseconds by which the node's clock is ahead of the clock of the node that asked.
    pub clock_ahead_ms: i64,
    /// Free bytes on the disk with the data directory, if known.
    pub disk_free_bytes: Option<u64>,
    /// Number of files that can still be made on that disk, if it has such a limit.
    pub disk_free_inodes: Option<u64>,
    /// Whether the web page shows the mesh without a sign-in.
    pub has_open_page: bool,
    /// IP addresses of the machine.
    pub addresses: Vec<IpAddr>,
    /// Address that NAT gives the machine, if `init` or `server add` has found one.
    pub external_address: Option<IpAddr>,
    /// Address on which the daemon listens for other nodes.
    pub listen: Option<SocketAddr>,
    /// Members that have accepted a new connection from this node, and proved their keys.
    pub reached: Vec<String>,
    /// Members that accept no new connection from this node.
    pub unreachable: Vec<UnreachableMember>,
    /// Services of this node that are not ready.
    pub services: Vec<ServiceProblem>,
    /// Problems of the load balancer beside this node.
    pub balancer: Vec<BalancerProblem>,
    /// Lines in the configuration of that balancer which work against baton.
    pub remarks: Vec<BalancerWarning>,
    /// Sources that this node follows.
    pub followers: Vec<FollowerState>,
    /// Version of baton.
    pub version: String,
    /// Destinations to which this node fails to send notifications, each with the error.
    pub undelivered: Vec<String>,
    /// Groups whose service on this node is an adopted unit.
    pub adopted: Vec<GroupName>,
    /// Problems in the `env_file` and the `env_command` of each group.
    pub variables: BTreeMap<GroupName, Vec<VariablesProblem>>,
    /// Disks on which baton, the services or the balancer write.
    pub disks: Vec<Disk>,
    /// Whether the node cannot write its state for lack of room.
    pub lacks_room: bool,
    /// Damage that waits for its repair, by the service and version of its release.
    pub damaged_releases: BTreeMap<String, String>,
    /// Files that differ from their release, by an edit or a fault of the disk.
    pub differing_files: Vec<DifferingFile>,
    /// Reasons why this node may not take part in some groups of its configuration.
    pub refused_groups: Vec<String>,
    /// Whether the package's timer for reboots is enabled.
    pub reboots_by_timer: bool,
    /// Groups whose unit of `baton follow` does not run.
    pub stopped_followers: Vec<GroupName>,
    /// Groups whose release has turned the visit off.
    pub unvisited: Vec<GroupName>,
    /// Fault of nginx for each group for which it has logged three within two minutes.
    pub nginx_faults: BTreeMap<GroupName, String>,
    /// Error of each destination to which this node fails to send notifications.
    pub notification_errors: BTreeMap<String, String>,
    /// Files and programs that each group needs here, and that are missing or differ.
    pub drift: BTreeMap<GroupName, Vec<String>>,
    /// Static and PHP sites of this server whose nginx does not run.
    pub stopped_sites: Vec<GroupName>,
    /// Units that the server needs, and that would not start at its next boot.
    pub disabled_units: Vec<String>,
    /// Most frequent error in the output of each service that has an alarm.
    pub frequent_errors: BTreeMap<GroupName, FrequentError>,
    /// Releases of each group of plain files.
    #[serde(default)]
    pub directories: BTreeMap<GroupName, crate::view::DirectoryView>,
    /// Setup that the mesh does not have.
    pub local_setup: LocalSetup,
}

/// Line that a service has written several times.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct FrequentError {
    /// Last such line, without the values of variables.
    pub text: String,
    /// Number of lines that differ from it at most in their digits.
    pub count: usize,
}

/// File that the scrub has found different from its release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct DifferingFile {
    /// Path on the server.
    pub path: String,
    /// Group whose `directory` has the file; missing for a file in baton's store.
    pub group: Option<GroupName>,
}

/// Setup that only the disk of one server has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct LocalSetup {
    /// Names of its destinations for notifications.
    pub notifications: Vec<String>,
    /// Arguments of `baton follow` for each group.
    pub follows: BTreeMap<GroupName, Vec<String>>,
    /// Files with a person's lines that each group does not have, such as site/deny.conf.
    pub lines: BTreeMap<GroupName, Vec<String>>,
    /// Removed groups that its configuration still names.
    pub removed_groups: Vec<GroupName>,
    /// Groups whose site in nginx is that of baton 0.6, and gives the service a wrong scheme.
    pub outdated_sites: Vec<GroupName>,
}

/// File system of a server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Disk {
    /// Mount point.
    pub path: String,
    /// Whether the data directory lies there.
    pub has_data: bool,
    /// Size in bytes.
    pub bytes: u64,
    /// Bytes that any user may still write.
    pub free_bytes: u64,
    /// Number of files that it can hold; 0 if it has no such limit.
    pub inodes: u64,
    /// Number of files that can still be made.
    pub free_inodes: u64,
}

/// Line of a file with variables that the service does not get as it is written.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct VariablesProblem {
    /// Consequence.
    pub gravity: VariablesSeverity,
    /// File, line and variable, with the remedy. It has no value.
    pub text: String,
}

/// Consequence of a problem with variables, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[cfg_attr(feature = "schemas", schemars(rename = "Gravity"))]
pub enum VariablesSeverity {
    /// The service cannot start.
    Fatal,
    /// The service does not get a variable.
    Lost,
    /// The service may get another value than was meant.
    Unclear,
}

/// Service that is not ready.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ServiceProblem {
    /// Group of the service.
    pub group: String,
    /// Last observed problem.
    pub reason: String,
    /// Whether the service was ready before on this node.
    pub was_ready: bool,
    /// Whether the process takes connections, and does not answer in time.
    pub hangs: bool,
    /// Unit that systemd has given up.
    pub failed_unit: Option<String>,
}

/// Problem of a load balancer with a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct BalancerProblem {
    /// Name of the group.
    pub group: String,
    /// Program of the balancer.
    pub balancer: crate::balancer_kind::BalancerKind,
    /// Description.
    pub fault: BalancerFault,
}

/// Line in the configuration of a load balancer that works against baton.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "BalancerRemark"))]
pub struct BalancerWarning {
    /// Name of the group.
    pub group: String,
    /// Sentence that names the line.
    pub problem: String,
    /// Edit that helps.
    pub fix: String,
    /// Whether the line may be what a person wants.
    pub may_be_meant: bool,
}

/// Mistake in the configuration of a load balancer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum BalancerFault {
    /// The backend cannot be read.
    Unreadable {
        /// Cause.
        reason: String,
    },
    /// The backend lacks a member of the group.
    MissingServer {
        /// Name of the member.
        server: String,
    },
    /// The server line has no `agent-check`.
    NoAgentCheck {
        /// Name of the server.
        server: String,
    },
    /// HAProxy cannot connect to the agent-check.
    AgentUnreachable {
        /// Name of the server.
        server: String,
        /// Address that HAProxy has for the server.
        address: Option<IpAddr>,
        /// Ports that the balancer needs there.
        ports: Vec<u16>,
    },
    /// The node does not change the backend as the group would have it.
    NotFollowed {
        /// Reason.
        problem: String,
        /// Command that helps.
        fix: String,
    },
    /// The server line lacks `weight 100`.
    Weight {
        /// Name of the server.
        server: String,
        /// Weight in the configuration.
        weight: u32,
    },
}

/// Member that accepts no new connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "Unreachable"))]
pub struct UnreachableMember {
    /// Name of the member.
    pub node: String,
    /// Address of the member at which the attempt got furthest, as `host:port`.
    pub address: String,
    /// Result of the attempt.
    pub failure: DialFailure,
    /// The same result in more detail.
    detail: Option<ConnectionFailure>,
}

impl UnreachableMember {
    pub fn new(node: String, address: String, detail: ConnectionFailure) -> Self {
        let failure = match detail {
            ConnectionFailure::Refused => DialFailure::Refused,
            ConnectionFailure::NoAnswer => DialFailure::NoAnswer,
            other => DialFailure::Error(other.to_string()),
        };
        Self { node, address, failure, detail: Some(detail) }
    }

    pub fn detail(&self) -> ConnectionFailure {
        self.detail.unwrap_or(match self.failure {
            DialFailure::Refused => ConnectionFailure::Refused,
            DialFailure::NoAnswer => ConnectionFailure::NoAnswer,
            DialFailure::Error(_) => ConnectionFailure::NoRoute,
        })
    }
}

/// Reason why a connection was not accepted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum DialFailure {
    /// The machine answers that nothing listens on the port.
    Refused,
    /// Another error, in the system's words.
    Error(String),
    /// Nothing came back in time.
    NoAnswer,
}

/// State of `baton follow` for one group on one server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct FollowerState {
    /// Group that gets the deployments.
    pub group: GroupName,
    /// Description of the branch or the releases.
    pub source: String,
    /// Reason why the latest push has to wait, in one line.
    pub waits: Option<String>,
    /// Reason why the latest push cannot be deployed, in one line. All members can read it, so it has no output of a build.
    pub obstacle: Option<String>,
    /// Whether pushes have waited for another group for half an hour.
    pub is_held_up: bool,
    /// Source and options with which another server would follow the same, without any credentials.
    pub arguments: Vec<String>,
}

/// Follower whose server has left the mesh, so that no other one deploys its group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct LostFollower {
    /// Name of that server.
    pub server: String,
    /// Last state.
    pub state: FollowerState,
    /// Server with a key that could follow instead.
    pub successor: Option<String>,
}

/// Returns the name of a follower's systemd unit. Group names cannot contain `@`, so it never
/// collides with the unit of a service.
pub fn follower_unit(group: &GroupName) -> String {
    format!("baton-follow@{group}.service")
}
