//! Preflight check: what a release requires of each server (processor, binaries, libraries,
//! packages), and what the servers report as missing.

use std::collections::{BTreeMap, BTreeSet};

use baton_base::id::NodeName;
use serde::{Deserialize, Serialize};

use crate::problem::{self, Problem, ProblemKind};

/// Things that a release needs of each server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[cfg_attr(feature = "schemas", schemars(rename = "Demands"))]
pub struct ReleaseRequirements {
    /// Processor for which its programs are built, such as `amd64`.
    pub processor: Option<String>,
    /// Programs of the system, by their names or their paths.
    pub programs: BTreeMap<String, Necessity>,
    /// Shared libraries of the system, such as `libpq.so.5`.
    pub libraries: BTreeMap<String, Necessity>,
    /// Packages of the system, by Debian's names.
    pub packages: BTreeSet<String>,
    /// Second number of the newest version of glibc that a program names: 36 for 2.36.
    pub glibc: Option<u32>,
}

/// Degree to which a release needs something.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "schemas", schemars(rename = "Need"))]
pub enum Necessity {
    /// The release may find it elsewhere, or do without it.
    Likely,
    /// The release cannot work without it.
    Certain,
}

/// Request to ask servers for the needs of a release.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "NeedsRequest"))]
pub struct RequirementsRequest {
    /// Servers to ask. They need not be in the group.
    pub servers: Vec<NodeName>,
    /// Needs to ask for. Without them, those of the release that the group runs.
    pub demands: Option<ReleaseRequirements>,
}

/// Answers of the servers. One that is silent says nothing.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "Lacking"))]
pub struct MissingRequirements {
    /// Things that a server certainly lacks, with the command that installs them, by the name of that server.
    pub missing: BTreeMap<String, String>,
    /// Warnings, each with its servers.
    pub doubts: Vec<String>,
}

impl MissingRequirements {
    /// Lists everything that is missing, or returns `None` if nothing is. Servers that miss the
    /// same things share a line.
    pub fn rejection_message(&self) -> Option<String> {
        let problems =
            Problem::merge_servers(self.missing.iter().map(|(server, message)| {
                ProblemKind::Requirements.blocker(message).on_server(server)
            }));
        problem::stop(&problems).err().map(|error| error.message)
    }
}
