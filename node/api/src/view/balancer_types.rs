//! Types that describe a group for the configuration of its load balancer.

use std::path::PathBuf;

use baton_base::slot::Slot;
use baton_document::policy::RolloutStrategy;
use serde::{Deserialize, Serialize};

/// Group, as a load balancer in front of it needs to know it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct BalancerView {
    /// Name of the group.
    pub group: String,
    /// Path of the service's HTTP readiness check, if its release defines one.
    pub check_path: Option<String>,
    /// Whether the servers speak only HTTP/2, as those of gRPC do.
    pub is_http2: bool,
    /// Whether the group's release is a process, and not files that a web server shares with other sites; `None` before the first one.
    pub has_process: Option<bool>,
    /// Backend that this node reads for the group; empty if there is none.
    pub backend: String,
    /// Whether this node reads a balancer in front of the group.
    pub read_here: bool,
    /// Whether any node reads a balancer in front of the group.
    pub watched: bool,
    /// Whether the configuration of this node lets it change the servers of a backend.
    pub may_follow: bool,
    /// Program that this node reads for the group, if any.
    pub balancer: Option<crate::balancer_kind::BalancerKind>,
    /// Strategy of the group's rollouts.
    pub strategy: RolloutStrategy,
    /// Stats socket at which this node expects HAProxy.
    pub socket: PathBuf,
    /// Server-state file that this node keeps for HAProxy.
    pub state_file: PathBuf,
    /// Members of the group.
    pub servers: Vec<BalancerServer>,
}

/// Slot of a group member, as a server of a load balancer.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct BalancerServer {
    /// Name of the server: that of its node, with `:2` for the second slot.
    pub name: String,
    /// Slot of the instance.
    pub slot: Slot,
    /// Name or address of the node's host.
    pub host: Option<String>,
    /// Port on which the service answers.
    pub port: Option<u16>,
    /// Port of the node's agent-check.
    pub agent_port: Option<u16>,
    /// State in the balancer beside this node.
    pub state: Option<String>,
}
