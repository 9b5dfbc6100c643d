//! Compatibility levels. A level is a numbered set of byte formats and of rules for applying the
//! log.
//!
//! A daemon understands all levels up to its highest one, and a mesh uses one level at a time. See
//! `docs/reference/formats.md`.

use core::fmt;
use core::str::FromStr;

use serde::{Deserialize, Serialize};

/// Set of formats, and of rules by which the log is applied. Each level includes those below it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Level(pub u8);

impl Level {
    /// Level of the daemons that predate levels.
    pub const LOWEST: Self = Self(2);
    /// From this level on, maintenance has a kind, and a new mesh can start from an earlier state.
    pub const THIRD: Self = Self(3);
    /// From this level on, the leader evaluates the responses that visitors get, and groups are
    /// independent.
    pub const FOURTH: Self = Self(4);
    /// From this level on, a release records the inputs of its build, and containers keep their
    /// data.
    pub const FIFTH: Self = Self(5);
    /// From this level on, a repeated operator command follows its rollout, and a single deployment
    /// can allow downtime.
    pub const SIXTH: Self = Self(6);
    /// From this level on, releases travel compressed, plain files are releases, an activation
    /// command needs a permit, and a new server waits while only one other server has the files of
    /// its group.
    pub const SEVENTH: Self = Self(7);
    /// From this level on, a server reports that it cannot write its state or has lost its vote.
    pub const EIGHTH: Self = Self(8);
    /// Highest level that this binary understands.
    pub const HIGHEST: Self = Self::EIGHTH;

    /// Returns the lowest level that can read `frame`. A frame without a valid version byte counts
    /// as the lowest level.
    pub fn for_frame(frame: &[u8]) -> Self {
        frame.first().and_then(|version| Self::from_version(*version)).unwrap_or_default()
    }

    /// Returns the level whose frames begin with this byte.
    pub(crate) fn from_version(version: u8) -> Option<Self> {
        // The lowest level is 2, but its frames begin with 1. So no frame begins with 0 or 2.
        match version {
            0 | 2 => None,
            1 => Some(Self::LOWEST),
            level => Some(Self(level)),
        }
    }

    /// Returns the first byte of the frames of this level, which is also the number in the name of
    /// its network protocol.
    pub fn version(self) -> u8 {
        if self <= Self::LOWEST { 1 } else { self.0 }
    }

    /// Returns this level and those below it, the highest first.
    pub fn and_lower(self) -> impl Iterator<Item = Self> {
        (Self::LOWEST.0..=self.0).rev().map(Self)
    }

    /// Describes the features that a mesh gains by going from this level to `higher`.
    pub fn features_up_to(self, higher: Self) -> Vec<&'static str> {
        let gained_features =
            FEATURES.iter().filter(|(level, _)| self < *level && *level <= higher);
        gained_features.map(|(_, feature)| *feature).collect()
    }
}

/// User-visible features, each with the level that introduces it.
const FEATURES: [(Level, &str); 30] = [
    (Level::THIRD, "upgrades are recorded as a kind of maintenance of their own"),
    (
        Level::THIRD,
        "baton.toml can have [files], drain.on_timeout, and probes with host, headers, status, socket or https",
    ),
    (
        Level::FOURTH,
        "baton.toml can have scheduled jobs, ready.grpc, writable, tasks on each server, and workers beside [files]",
    ),
    (Level::FOURTH, "a release can have names that differ only in case"),
    (Level::FOURTH, "a switch of files needs no server that could stand in"),
    (Level::FOURTH, "groups on the same servers do not wait for each other"),
    (Level::FOURTH, "a group can be removed, or given another service"),
    (Level::FOURTH, "failed requests and crashes are noticed, and stop a rollout"),
    (Level::FOURTH, "a failure that most servers share takes none of them out of the balancer"),
    (
        Level::FOURTH,
        "a rollback goes past dead servers, and a correction replaces a failed rollout",
    ),
    (
        Level::FOURTH,
        "stale servers catch up, absent ones leave the count, and servers can leave the mesh",
    ),
    (
        Level::FIFTH,
        "a release records what went into its build, and a variable can be for builds only",
    ),
    (
        Level::FIFTH,
        "each VOLUME of an image, and each path of persist in a container, outlives a deployment",
    ),
    (Level::FIFTH, "a run of a job whose background processes are killed counts as interrupted"),
    (
        Level::FIFTH,
        "a new instance is visited before it gets users, and baton.toml can have ready.pages",
    ),
    (Level::FIFTH, "the error guard notices requests that hang, redirects and slow answers"),
    (Level::FIFTH, "baton env undo brings the previous values back"),
    (Level::FIFTH, "a group can have --kind and --separate-files"),
    (Level::FIFTH, "a group can have --domain, and a dead balancer blocks no rollback"),
    (
        Level::FIFTH,
        "a group can have --behind and --zones, and baton.toml can have drain.return_delay",
    ),
    (Level::SIXTH, "a repeated command follows its rollout, and a retry uses the present settings"),
    (Level::SIXTH, "baton deploy --allow-downtime gets a release out while a server is dead"),
    (Level::SIXTH, "a new group stops a deployment that would discard a database in a container"),
    (Level::SIXTH, "baton.toml can have root, closed and fallback under [files]"),
    (
        Level::SIXTH,
        "a new key for a CI system builds, steers its own rollouts, and can have --promote, --logs and --dockerfile",
    ),
    (Level::SEVENTH, "a second server gets no users until it shares the files of persist"),
    (Level::SEVENTH, "releases travel compressed between servers, and updates as patches"),
    (Level::EIGHTH, "rollouts go on without a server that cannot write, and lost votes return"),
    (Level::EIGHTH, "a rollback past a task is judged, and a group can have --intended"),
    (
        Level::EIGHTH,
        "a removed server fails its health check, and a removed group's variables are kept",
    ),
];

impl Default for Level {
    fn default() -> Self {
        Self::LOWEST
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for Level {
    type Err = core::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse().map(Self)
    }
}
