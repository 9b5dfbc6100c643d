//! A *managed upstream* is an HAProxy backend or nginx upstream whose servers the local node keeps
//! up to date. `baton lb … --apply` creates the record that permits this.
//!
//! Each group's record is a file in the data directory. Older daemons ignore it.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use baton_agent::server_list::ServerList;
use baton_base::id::GroupName;
use baton_files::remove::remove_file_if_exists;
use baton_traffic::balancer::ports::Ports;
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};

use crate::domains::ManagedSite;
use crate::nginx::HashWeights;
use crate::state_file::NextPorts;
use baton_files::access::FileAccess;
use baton_files::file;
use baton_host::config::BalancerKind;

pub(crate) const DIRECTORY: &str = "balancer";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManagedUpstream {
    pub balancer: BalancerKind,
    /// nginx only: options that the servers had in an upstream that baton has taken over.
    pub server_options: Vec<String>,
    /// nginx only: order and weights of the servers in that upstream, if it balances by a hash.
    #[serde(rename = "shares", default)]
    pub hash_weights: HashWeights,
    /// Whether the group has other balancers, too.
    #[serde(default)]
    pub is_shared: bool,
    /// Whether the group keeps each user on one server, as last seen.
    #[serde(default)]
    pub has_affinity: bool,
    /// Index of the Raft log entry that identifies the group's current maintenance, as last seen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub maintenance: Option<baton_base::id::LogIndex>,
    /// nginx site that baton writes for the group, if an admin has given the group domains.
    pub site: Option<ManagedSite>,
    /// Configuration file that has the backend.
    pub file: PathBuf,
    /// Main backend of the group.
    pub backend: String,
    /// Extra backends, which are drained together with the main one.
    #[serde(rename = "further")]
    pub extra_backends: Vec<String>,
    /// Whether users get no cookie.
    pub no_cookie: bool,
    /// Command that makes HAProxy load the file.
    pub reload: String,
    /// Ports that the servers had at the `--apply`. A server with other ports is not added.
    pub ports: Vec<Ports>,
    /// Servers that the backend has.
    pub list: ServerList,
    /// Text of the file before and after a change that is not verified yet. It allows an undo after
    /// a crash.
    #[serde(rename = "untried")]
    pub unverified_edit: Option<[String; 2]>,
    /// New ports of the unverified change.
    #[serde(rename = "untried_ports", default, skip_serializing_if = "NextPorts::is_empty")]
    pub unverified_ports: NextPorts,
    /// Reasons why the server list does not follow the group, each with the command that fixes it.
    pub problems: Vec<(String, String)>,
}

impl ManagedUpstream {
    pub fn path(data_dir: &Path, group: &GroupName) -> PathBuf {
        data_dir.join(DIRECTORY).join(format!("{group}.json"))
    }

    pub fn load(data_dir: &Path, group: &GroupName) -> io::Result<Option<Self>> {
        match fs::read(Self::path(data_dir, group)) {
            Ok(bytes) => Ok(Some(serde_json::from_slice(&bytes)?)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    pub fn store(&self, data_dir: &Path, group: &GroupName) -> io::Result<()> {
        file::replace(&Self::path(data_dir, group), &serde_json::to_string_pretty(self)?)
    }

    /// Deletes the group's record, if there is one.
    pub fn remove(data_dir: &Path, group: &GroupName) -> io::Result<()> {
        remove_file_if_exists(Self::path(data_dir, group))
    }
}

/// Takes the lock that commands and the daemon hold while they change a balancer's files. Blocks
/// until it is free. Dropping the result releases it.
pub fn lock(data_dir: &Path) -> io::Result<File> {
    let directory = data_dir.join(DIRECTORY);
    FileAccess::Private.ensure_directory(&directory)?;
    let file = FileAccess::Private.open_or_create(directory.join("lock"))?;
    flock(&file, FlockOperation::LockExclusive)?;
    Ok(file)
}
