//! Compatibility levels. A level is a numbered set of byte formats and of rules for applying the
//! log.
//!
//! A daemon reads the formats of all levels, but has the rules of only two: its own, and those of
//! the release before it. A mesh uses one level at a time. See `FORMATS.md`.

use serde::{Deserialize, Serialize};

/// Set of formats, and of rules by which the log is applied. Each level includes those below it.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    derive_more::Display,
    derive_more::FromStr,
)]
pub struct Level(pub u8);

impl Level {
    /// Level of a frame whose value has no part that is marked with a higher one.
    pub const LOWEST: Self = Self(2);
    /// Level of the previous release. Data below it opens only by a migration.
    pub const PREVIOUS: Self = Self(7);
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
}

/// What a mesh gains by the rise from [`Level::PREVIOUS`].
pub const NEW_FEATURES: [&str; 4] = [
    "rollouts go on without a server that cannot write, and lost votes return",
    "a rollback past a task is judged, and a group can have --intended",
    "a removed server fails its health check, and a removed group's variables are kept",
    "a group can have --keep N, --check and --owner, and keeps what was seeded ahead",
];

impl Default for Level {
    fn default() -> Self {
        Self::LOWEST
    }
}
