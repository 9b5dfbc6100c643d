//! Names and numbers that identify things. Each has its own type, so that one cannot be mistaken
//! for another.

use core::cmp::Ordering;
use core::fmt;
use core::str::FromStr;
use std::sync::Arc;

use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};

use crate::limits::NAME_BYTES_MAX;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IdError {
    /// The name is empty, too long, starts with one of `. _ -`, or has characters other than
    /// `a-z A-Z 0-9 . _ -`.
    #[error(
        "\"{0}\" is not a name: use 1 to {NAME_BYTES_MAX} of a-z A-Z 0-9 . _ -, the first a \
         letter or digit"
    )]
    Name(String),
    /// The text is not 64 hexadecimal digits.
    #[error("\"{0}\" is not an id: write 64 hexadecimal digits")]
    Hex(String),
    /// The text is not the letter r and a number.
    #[error("\"{0}\" is not the id of a rollout, such as r26; `baton rollout show` shows it")]
    Rollout(String),
    /// The text is not the letter p and two numbers.
    #[error(
        "\"{0}\" is not the id of a permit, such as p26.0; `baton permit list` lists the open ones"
    )]
    Permit(String),
}

macro_rules! name {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize, derive_more::Display)]
        #[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
        #[serde(try_from = "String", into = "String")]
        pub struct $name(Arc<str>);

        impl Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(&self.0)
            }
        }

        impl $name {
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl FromStr for $name {
            type Err = IdError;

            fn from_str(text: &str) -> Result<Self, IdError> {
                is_name(text).then(|| Self(text.into())).ok_or_else(|| IdError::Name(text.to_owned()))
            }
        }

        impl TryFrom<String> for $name {
            type Error = IdError;

            fn try_from(text: String) -> Result<Self, IdError> {
                text.parse()
            }
        }

        impl From<$name> for String {
            fn from(name: $name) -> Self {
                name.as_str().to_owned()
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }
    };
}

fn is_name(text: &str) -> bool {
    let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    text.len() <= NAME_BYTES_MAX
        && text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(allowed)
}

name!(
    /// Name of a mesh.
    MeshName
);
name!(
    /// Name of a node, unique among the members of a mesh.
    NodeName
);
name!(
    /// Name of a group: the nodes that run one service under one policy.
    GroupName
);
name!(
    /// Name of a service, of which there are releases.
    ServiceName
);
name!(
    /// Name of a failure domain: a rack, a data center or a region.
    ZoneName
);
name!(
    /// Name of a task of a release, such as a migration.
    TaskName
);
name!(
    /// Name of a scheduled job of a release.
    JobName
);
name!(
    /// Name of a worker: a process of a release that gets no requests.
    WorkerName
);
name!(
    /// Name of a gate: a check that a release must pass.
    GateName
);
name!(
    /// Name of a signing key.
    KeyName
);
name!(
    /// Version of a release, as people write it.
    Version
);

impl Version {
    /// Whether `text` is the start of this version, as git abbreviates the id of a commit.
    pub fn is_abbreviated_by(&self, text: &str) -> bool {
        const DIGITS_MIN: usize = 7;
        let text = text.trim();
        text.len() >= DIGITS_MIN
            && self.as_str().starts_with(text)
            && self.as_str().bytes().all(|digit| digit.is_ascii_hexdigit())
    }

    /// Whether a user who pastes `text` can mean this version.
    pub fn is_named_by(&self, text: &str) -> bool {
        Self::parse_lenient(text).is_ok_and(|version| version == *self)
            || self.is_abbreviated_by(text)
    }

    /// Parses a version as users and git tags spell it. `+` and `/` become dashes, as in
    /// `v1.2.3+build.5` and `release/2026-12`.
    ///
    /// # Errors
    /// The text is not a valid name even after that replacement.
    pub fn parse_lenient(text: &str) -> Result<Self, IdError> {
        text.trim().replace(['+', '/'], "-").parse().or_else(|_| text.parse())
    }
}

macro_rules! bytes32 {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Hash)]
        pub struct $name(pub [u8; 32]);

        // Same order as that of the bytes. Comparing the first eight bytes as one number is faster:
        // keys and hashes nearly always differ there, and most lookups of a node are in maps of
        // them.
        impl Ord for $name {
            #[inline]
            fn cmp(&self, other: &Self) -> Ordering {
                let first = |id: &Self| id.0.first_chunk().map(|first| u64::from_be_bytes(*first));
                first(self).cmp(&first(other)).then_with(|| match self == other {
                    true => Ordering::Equal,
                    false => self.0.cmp(&other.0),
                })
            }
        }

        impl PartialOrd for $name {
            #[inline]
            fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
                Some(self.cmp(other))
            }
        }

        impl $name {
            /// Returns the first ten hexadecimal digits, for display.
            pub fn short(&self) -> String {
                let mut hex = HEXLOWER.encode(&self.0);
                hex.truncate(10);
                hex
            }
        }

        impl FromStr for $name {
            type Err = IdError;

            fn from_str(text: &str) -> Result<Self, IdError> {
                let bytes = HEXLOWER.decode(text.as_bytes()).ok();
                let bytes = bytes.and_then(|bytes| bytes.try_into().ok());
                bytes.map(Self).ok_or_else(|| IdError::Hex(text.to_owned()))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&HEXLOWER.encode(&self.0))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.short())
            }
        }

        // Hexadecimal text in human-readable formats (JSON), 32 raw bytes elsewhere.
        impl Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                if serializer.is_human_readable() {
                    serializer.collect_str(self)
                } else {
                    self.0.serialize(serializer)
                }
            }
        }

        #[cfg(feature = "schemas")]
        impl schemars::JsonSchema for $name {
            fn schema_name() -> std::borrow::Cow<'static, str> {
                stringify!($name).into()
            }

            fn json_schema(generator: &mut schemars::SchemaGenerator) -> schemars::Schema {
                <String as schemars::JsonSchema>::json_schema(generator)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                if deserializer.is_human_readable() {
                    let text = String::deserialize(deserializer)?;
                    text.parse().map_err(serde::de::Error::custom)
                } else {
                    <[u8; 32]>::deserialize(deserializer).map(Self)
                }
            }
        }
    };
}

bytes32!(
    /// A node: its Ed25519 public key, which its connections prove.
    NodeId
);
bytes32!(
    /// A mesh: the Ed25519 public key of its root.
    MeshId
);
bytes32!(
    /// The Ed25519 public key of a signer or a token.
    KeyId
);
bytes32!(
    /// The BLAKE3 hash of a chunk's bytes.
    ChunkHash
);
bytes32!(
    /// A release: the BLAKE3 hash of its header's bytes, signatures not included.
    ReleaseId
);

macro_rules! number {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize, derive_more::Display)]
        #[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
        #[serde(transparent)]
        pub struct $name(pub u64);

        impl $name {
            #[must_use]
            pub fn next(self) -> Self {
                Self(self.0.saturating_add(1))
            }
        }
    };
}

number!(
    /// Revision of a group's settings: the index of its entry in the log. 0 stands for no settings.
    RevisionId
);
number!(
    /// The place of an entry in the log; the first is 1.
    LogIndex
);
number!(
    /// A voter of the consensus. From a counter in the log: never given to a second node or disk.
    VoterId
);
number!(
    /// One run of a node's daemon. The upper 32 bits count the starts. The lower ones are
    /// random, so that two daemons that start on copies of one disk differ.
    Incarnation
);
number!(
    /// Generation of a group's rollout state. A new rollout names the generation that its author saw.
    Generation
);
number!(
    /// A release's place among the releases of its service. A rollout forward needs a higher one.
    Sequence
);
number!(
    /// Number of a node's request to begin a permit. It only grows within an incarnation of the node.
    Nonce
);
number!(
    /// Term of the log. Each term has at most one leader.
    Term
);
number!(
    /// Number of a user's request while it waits for its response.
    RequestId
);

/// Identifies one boot of a machine: the random number that its kernel generates for each boot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct BootId(pub u128);

/// Round in which a leader requests health reports from all members. Responses to a later round
/// show a later state, because a round of a newer term always sorts later.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub struct Round {
    /// Term of the leader.
    pub term: Term,
    /// Number of the round in that term; the first is 1.
    pub number: u64,
}

impl Round {
    /// Returns the round that follows in the same term.
    #[must_use]
    pub fn next(self) -> Self {
        Self { number: self.number.saturating_add(1), ..self }
    }
}

impl Incarnation {
    /// Returns the incarnation of the next start. `random` distinguishes daemons that start on
    /// copies of one disk.
    pub fn next_start(self, random: u32) -> Self {
        Self(
            self.without_random_part()
                .0
                .saturating_add(1 << u32::BITS)
                .saturating_add(random.into()),
        )
    }

    /// Returns the lowest incarnation with the same count of starts.
    pub fn without_random_part(self) -> Self {
        Self(self.0 & !u64::from(u32::MAX))
    }
}

/// Rollout, identified by the log index where it was created.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Default,
    Serialize,
    Deserialize,
    derive_more::Display,
)]
#[serde(transparent)]
#[display("r{_0}")]
pub struct RolloutId(pub LogIndex);

impl FromStr for RolloutId {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        let index = text.strip_prefix('r').and_then(|index| index.parse().ok());
        index.map(|index| Self(LogIndex(index))).ok_or_else(|| IdError::Rollout(text.to_owned()))
    }
}

/// Maintenance of one server, identified by the log index of its request.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(transparent)]
pub struct MaintenanceId(pub LogIndex);

/// Permit (the leader's permission to disrupt a server), identified by the log index of the entry
/// that granted it and its position among the permits of that entry.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Default,
    Serialize,
    Deserialize,
    derive_more::Display,
)]
#[display("p{granted_at}.{ordinal}")]
pub struct PermitId {
    /// Log index of the entry that granted the permit.
    pub granted_at: LogIndex,
    /// Position of the grant in that entry, from 0.
    pub ordinal: u32,
}

impl FromStr for PermitId {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        let parsed = text.strip_prefix('p').and_then(|rest| rest.split_once('.'));
        let parsed = parsed.and_then(|(index, ordinal)| {
            Some(Self { granted_at: LogIndex(index.parse().ok()?), ordinal: ordinal.parse().ok()? })
        });
        parsed.ok_or_else(|| IdError::Permit(text.to_owned()))
    }
}

/// Name of the manual approval gate. An admin passes it, and no server measures it.
const APPROVAL_GATE: &str = "approval";

impl GateName {
    /// Returns whether the name is `none`, which users write to remove all gates.
    pub fn is_none(&self) -> bool {
        self.as_str() == "none"
    }

    pub fn approval() -> Self {
        Self(APPROVAL_GATE.into())
    }

    /// Returns whether this is the manual approval gate.
    pub fn is_approval(&self) -> bool {
        self.as_str() == APPROVAL_GATE
    }
}

impl RevisionId {
    /// Placeholder for the revision of a process whose settings are unknown. It differs from every
    /// real revision.
    pub const UNKNOWN: Self = Self(u64::MAX);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incarnations_from_copies_of_one_disk_are_later_and_distinct() {
        let before = Incarnation(0).next_start(u32::MAX);
        let (one, other) = (before.next_start(1), before.next_start(2));
        assert!(before < one && one < other && other < one.next_start(0));
        assert_eq!(one.without_random_part(), other.without_random_part());
        assert_eq!(Incarnation(u64::MAX).next_start(1), Incarnation(u64::MAX)); // as read from a corrupt disk
    }

    #[test]
    fn permit_and_rollout_ids_round_trip_through_text() {
        let permit = PermitId { granted_at: LogIndex(26), ordinal: 3 };
        assert_eq!(permit.to_string().parse(), Ok(permit));
        assert_eq!(RolloutId(LogIndex(26)).to_string().parse(), Ok(RolloutId(LogIndex(26))));
        for bad in ["", "26", "r26", "p26", "p26.", "p.1", "p-1.0"] {
            assert!(bad.parse::<PermitId>().is_err(), "{bad}");
        }
        for bad in ["", "26", "r", "r-1", "p26.0"] {
            assert!(bad.parse::<RolloutId>().is_err(), "{bad}");
        }
    }

    #[test]
    fn invalid_names_are_rejected() {
        assert!("web-1.eu_2".parse::<NodeName>().is_ok());
        for bad in ["", "-a", ".", "..", "a/b", "ü", &"x".repeat(NAME_BYTES_MAX + 1)] {
            assert!(bad.parse::<NodeName>().is_err(), "{bad}");
        }
    }

    #[test]
    fn hashes_and_permit_ids_parse_from_text() {
        let id = ChunkHash([0xa7; 32]);
        assert_eq!(id.to_string().parse(), Ok(id));
        assert_eq!("p17.2".parse(), Ok(PermitId { granted_at: LogIndex(17), ordinal: 2 }));
        assert!("p17".parse::<PermitId>().is_err());
    }
}
