//! A server has up to two *slots* for the service of a group, so that a new release can start
//! beside the old one. An *instance* is the service in one slot.

use core::fmt;
use core::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::id::{GroupName, NodeName};

/// Suffix of a name in the second slot. It is unambiguous, because names of nodes and groups have
/// no colon.
const SECOND_SUFFIX: &str = ":2";

/// Place of an instance on its server. The slots take turns from one release to the next.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum Slot {
    /// Slot that every server has.
    #[default]
    First,
    /// Slot of servers that run two instances side by side.
    Second,
}

impl Slot {
    pub const BOTH: [Self; 2] = [Self::First, Self::Second];

    pub fn other(self) -> Self {
        self.pick([Self::Second, Self::First])
    }

    /// Returns the element of the pair that belongs to this slot.
    pub fn pick<T>(self, [first, second]: [T; 2]) -> T {
        match self {
            Self::First => first,
            Self::Second => second,
        }
    }

    /// Combines the name of a node or group with this slot.
    pub fn with_name<N: Clone>(self, name: &N) -> SlotName<N> {
        SlotName { name: name.clone(), slot: self }
    }
}

/// How two instances share the requests of one server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SideBySide {
    /// The second slot has this port, and is a server of its own in the balancers.
    Port(u16),
    /// Both instances accept connections from the same listening socket. Balancers see one server.
    Socket,
}

/// Name with a slot: `web` for the first slot, and `web:2` for the second.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SlotName<N> {
    /// Name of the node or group.
    pub name: N,
    pub slot: Slot,
}

/// Name of an instance among those of a node.
pub type InstanceName = SlotName<GroupName>;

/// Name of an instance in the balancers of its group.
pub type ServerName = SlotName<NodeName>;

impl<N: fmt::Display> fmt::Display for SlotName<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.name, self.slot.pick(["", SECOND_SUFFIX]))
    }
}

impl<N: FromStr> FromStr for SlotName<N> {
    type Err = N::Err;

    fn from_str(text: &str) -> Result<Self, N::Err> {
        let (name, slot) = text
            .strip_suffix(SECOND_SUFFIX)
            .map_or((text, Slot::First), |name| (name, Slot::Second));
        Ok(Self { name: name.parse()?, slot })
    }
}
