//! Mandate that `--apply` gives to the node beside a balancer: one backend or upstream of one file, whose servers the node keeps up to date.
//!
//! Each group has a file in the data directory. Older daemons ignore it.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use baton_base::id::GroupName;
use baton_rollout::agent::server_list::ServerList;
use baton_rollout::cluster::group::Ports;
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};

use crate::domains::ManagedSite;
use crate::nginx::HashWeights;
use crate::state_file::NextPorts;
use baton_files::access::FileAccess;
use baton_files::file;
use baton_host::config::BalancerKind;

pub(crate) const DIRECTORY: &str = "balancer";

/// Backend that the node keeps up to date.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManagedUpstream {
    /// Program that has the backend.
    pub balancer: BalancerKind,
    /// Options that the servers had in an upstream that baton has taken over.
    pub server_options: Vec<String>,
    /// Order and weights that they had there, if a hash goes by these.
    #[serde(default)]
    pub shares: HashWeights,
    /// Whether the group has other balancers, too.
    #[serde(default)]
    pub is_shared: bool,
    /// Maintenance of the group, as the log had it last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub maintenance: Option<baton_base::id::LogIndex>,
    /// Site that baton writes for the group, if a person has given it domains.
    #[serde(default)]
    pub site: Option<ManagedSite>,
    /// Configuration file that has the backend.
    pub file: PathBuf,
    /// Main backend of the group.
    pub backend: String,
    /// Other backends that are drained with it.
    pub further: Vec<String>,
    /// Whether the users of a canary get no cookie.
    pub no_cookie: bool,
    /// Command that makes HAProxy load the file.
    pub reload: String,
    /// Ports that the servers had at the `--apply`. No server gets in with others.
    pub ports: Vec<Ports>,
    /// Servers that the backend has.
    pub list: ServerList,
    /// Texts of the file before and after a change whose trial has not ended.
    pub untried: Option<[String; 2]>,
    /// New ports of that change.
    #[serde(default, skip_serializing_if = "NextPorts::is_empty")]
    pub untried_ports: NextPorts,
    /// Reasons why the list does not follow the group, each with the command that helps.
    pub problems: Vec<(String, String)>,
}

fn path(data_dir: &Path, group: &GroupName) -> PathBuf {
    data_dir.join(DIRECTORY).join(format!("{group}.json"))
}

impl ManagedUpstream {
    /// Returns the mandate for a group, if there is one.
    pub fn load(data_dir: &Path, group: &GroupName) -> io::Result<Option<Self>> {
        match fs::read(path(data_dir, group)) {
            Ok(bytes) => Ok(Some(serde_json::from_slice(&bytes)?)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Replaces the group's mandate on the disk.
    pub fn store(&self, data_dir: &Path, group: &GroupName) -> io::Result<()> {
        file::replace(&path(data_dir, group), &serde_json::to_string_pretty(self)?)
    }

    /// Deletes the group's mandate, if there is one.
    pub fn remove(data_dir: &Path, group: &GroupName) -> io::Result<()> {
        match fs::remove_file(path(data_dir, group)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

/// Waits until neither a command nor the daemon changes a balancer's files. They wait in turn until the result is dropped.
pub fn lock(data_dir: &Path) -> io::Result<File> {
    let directory = data_dir.join(DIRECTORY);
    FileAccess::Private.ensure_directory(&directory)?;
    let file = FileAccess::Private.open_or_create(directory.join("lock"))?;
    flock(&file, FlockOperation::LockExclusive)?;
    Ok(file)
}
