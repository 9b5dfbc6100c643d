//! Response types for monitoring: events, test notifications, and sign-in links for the web page.

use std::net::SocketAddr;

use baton_base::time::UnixTime;
use baton_operations::events::event::MonitorEvent;
use serde::{Deserialize, Serialize};

/// Number of an event on one node. Later events have higher ones.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    derive_more::Display,
)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(transparent)]
pub struct EventId(pub u64);

impl EventId {
    /// Returns when this node detected the event.
    pub fn detected_at(self) -> UnixTime {
        UnixTime(self.0 / 1_000)
    }
}

/// Event with its number on this node.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct NumberedEvent {
    /// Number of the event.
    pub id: EventId,
    /// Event.
    #[serde(flatten)]
    pub event: MonitorEvent,
}

/// Result of a test of one destination.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "Trial"))]
pub struct NotificationTestResult {
    /// Name of the destination.
    pub destination: String,
    /// Reason why the message was not delivered.
    pub error: Option<String>,
}

/// Link that signs a person in.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "Link"))]
pub struct SignInLink {
    /// Address on which the node serves the page.
    pub address: SocketAddr,
    /// Secret that works once: /#sign-in=CODE
    pub code: String,
    /// Seconds for which the link works.
    pub seconds: u64,
}
