//! Everything that tells people about the mesh.
//!
//! * `overview`: the state that `baton status` and the web page show; `health`: self-checks, for `baton doctor`
//! * `events`: what has happened; `notifications`: sends it to people; `metrics`: figures for Prometheus
//! * `queries`: questions between the monitors of two nodes; `fitness`: the one that a plan asks; `output`: that of `baton logs`;
//!   `site`: what a user gets; `builder`: the inputs of a build; `needs`: what a server lacks

pub(crate) mod build_jobs;
pub(crate) mod builder;
pub(crate) mod data;
mod databases;
pub(crate) mod deployers;
pub(crate) mod events;
pub(crate) mod fitness;
pub(crate) mod health;
pub mod metrics;
pub(crate) mod needs;
pub(crate) mod notifications;
pub(crate) mod output;
pub(crate) mod overview;
pub(crate) mod queries;
pub mod rules;
pub(crate) mod site;
mod storage;

use std::time::Duration;

use baton_protocol::node::Node;
use baton_protocol::time::Instant;

use crate::driver::NodeHandle;
use baton_api::problem::Problem;
use events::EventLog;
use notifications::Notifier;

/// Directory in the data directory with the latest events.
const EVENTS_DIRECTORY: &str = "events";

/// Running node, with its events and notifications. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Monitor {
    pub(crate) node: NodeHandle,
    pub(crate) events: EventLog,
    pub(crate) notifier: Notifier,
}

impl Monitor {
    /// Begins to find events, and to send notifications. A server is lost once it has been silent for `lost_after`.
    pub(crate) fn start(node: NodeHandle, notifier: Notifier, lost_after: Duration) -> Self {
        let events = EventLog::open(&node.data_dir.join(EVENTS_DIRECTORY));
        let monitor = Self { node, events, notifier };
        tokio::spawn(events::watch(monitor.clone(), lost_after));
        tokio::spawn(monitor.notifier.clone().run(monitor.clone()));
        monitor
    }

    /// Runs `view` between two inputs of the node.
    async fn look<T: Send + 'static>(
        &self,
        view: impl FnOnce(&Node, Instant) -> T + Send + 'static,
    ) -> Result<T, Problem> {
        self.node.look(view).await.ok_or_else(|| Problem::busy("the node is shutting down"))
    }
}
