//! Errors that keep a node from starting, or that stop it.

use std::net::SocketAddr;

use baton_base::id::GroupName;
use baton_mesh::membership::NodeAddress;
use baton_problem::fix::Explanation;
use baton_protocol::node::StartError;

use crate::join::JoinError;
use crate::restore::MeshRestoreError;
use crate::state_db::StateDbError;
use baton_files::error::StoreError;
use baton_host::keys::KeyError;
use baton_net::NetError;

#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The node is in no mesh and has no token.
    #[error(
        "this server is in no mesh yet: found one with `baton init NAME`, or join one with `baton join` or a \
         `token_file` in the config"
    )]
    NoMesh,
    /// The node is in no mesh, and the configured token file does not exist.
    #[error(
        "this server is in no mesh yet, and token_file names {0}, which does not exist: write a token there (baton token)"
    )]
    NoTokenFile(String),
    /// A group has settings that only a systemd unit can apply.
    #[error(
        "[groups.{0}] has user, socket, container, reload, env_file, env_command or credentials. They need a daemon that systemd has \
         started: systemctl start baton"
    )]
    NeedsSystemd(GroupName),
    /// The configuration lacks a slot that is in use.
    #[error(
        "[groups.{0}] has no second_port, but an instance of {0} runs in the second slot. Put second_port back and start baton. \
         You can remove it when `baton rollout show -g {0}` shows only slot 1 for this server; `baton restart` changes the slot"
    )]
    SlotInUse(GroupName),
    /// Joining with the token from the config failed.
    #[error(transparent)]
    Join(#[from] JoinError),
    #[error(transparent)]
    Keys(#[from] KeyError),
    /// The state that the founder has inherited is unusable.
    #[error(transparent)]
    Inherited(#[from] MeshRestoreError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Disk(#[from] StateDbError),
    /// The state is damaged or missing, and no other voter has it.
    #[error(
        "{loss}. This server knows no other voter to fetch it from. Nothing was changed, and the services keep running. {advice}"
    )]
    StateLost { loss: String, advice: Explanation },
    /// The thread that polls the balancer cannot be started.
    #[error("cannot read the load balancer: {0}")]
    Balancer(std::io::Error),
    /// The data directory is a copy of one that is in use.
    #[error(
        "this server's data directory is a copy: its original runs at {original}, and keeps its place in the mesh. To let this \
         server join as a new one, give it a name of its own, delete its data directory (rm -r /var/lib/baton), and run: baton join"
    )]
    CopiedDataDir { original: NodeAddress },
    /// The mesh knew a later state of this node. The daemon has caught up, and must restart.
    #[error("this server's disk was restored from an older copy; the daemon starts again")]
    RestartAfterRestore,
    /// The configuration has changed, so the daemon must restart.
    #[error("the daemon starts again with its new configuration")]
    RestartForReload,
    /// The state on disk is invalid.
    #[error(transparent)]
    Unreadable(#[from] StartError),
    #[error(transparent)]
    Net(#[from] NetError),
    #[error(
        "cannot answer HAProxy's agent-check on {address}: {cause}; set `agent_check`, or \"off\""
    )]
    AgentCheck { address: SocketAddr, cause: std::io::Error },
    #[error("{0}")]
    System(#[from] std::io::Error),
}
