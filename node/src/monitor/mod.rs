//! Monitoring: everything that informs admins about the mesh.
//!
//! The leader regularly collects a health report from every server, which is called the survey.
//! `rules` derives problems from the survey and the cluster state. The results reach admins through
//! `baton status`, the web page, events, notifications and metrics.
//!
//! This module also holds the queries that nodes send to each other, such as the preflight checks
//! of a plan and the requests of `baton logs`.

pub(crate) mod build_inputs;
pub(crate) mod build_jobs;
pub(crate) mod deployers;
pub(crate) mod events;
pub(crate) mod health;
pub mod metrics;
mod nginx_errors;
pub(crate) mod notifications;
pub(crate) mod overview;
pub(crate) mod preflight;
pub(crate) mod query;
pub(crate) mod query_handler;
pub(crate) mod repairs;
pub mod rules;
pub(crate) mod service_logs;
pub(crate) mod site_check;
mod survey;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use baton_base::id::GroupName;
use baton_base::time::Instant;
use baton_protocol::node::Node;
use tokio::sync::watch::Sender;

use crate::driver::{NodeHandle, ScrubHandle};
use baton_api::error::ApiError;
use baton_host::config::Config;
use events::EventLog;
use notifications::Notifier;
use survey::Survey;

/// Directory in the data directory with the latest events.
const EVENTS_DIRECTORY: &str = "events";

/// State shared between the monitor's tasks and the handler for queries from other nodes.
pub(crate) struct MonitorState {
    notifier: Notifier,
    /// The last survey: this node's own, or a copy of the leader's.
    survey: Sender<Survey>,
    /// Set when an admin was shown fresher data than the last survey has.
    is_survey_requested: AtomicBool,
    nginx_errors: Sender<BTreeMap<GroupName, String>>,
    scrub: OnceLock<ScrubHandle>,
    /// Weak, because the services hold the lock of the store, which a reload must get back.
    services: OnceLock<std::sync::Weak<baton_service::services::Services>>,
}

impl MonitorState {
    pub(crate) fn new(config: &Config) -> Arc<Self> {
        let (is_survey_requested, nginx_faults, scrub) = Default::default();
        let survey = Sender::new(Survey::load(&config.data_dir));
        Arc::new(Self {
            notifier: Notifier::new(config),
            survey,
            is_survey_requested,
            nginx_errors: nginx_faults,
            scrub,
            services: OnceLock::new(),
        })
    }
}

/// Running node, with its events and notifications. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Monitor {
    pub(crate) node: NodeHandle,
    pub(crate) events: EventLog,
    pub(crate) notifier: Notifier,
    state: Arc<MonitorState>,
}

impl Monitor {
    /// Starts the tasks that detect problems and events, and that send notifications.
    pub(crate) fn start(node: NodeHandle, state: Arc<MonitorState>, config: &Config) -> Self {
        let events = EventLog::open(&node.data_dir.join(EVENTS_DIRECTORY));
        state.scrub.get_or_init(|| node.scrub.clone());
        state.services.get_or_init(|| Arc::downgrade(&node.services));
        tokio::spawn(nginx_errors::forward(Arc::clone(&state), config.balancer.nginx.clone()));
        let monitor = Self { node, events, notifier: state.notifier.clone(), state };
        tokio::spawn(preflight::consistency::report(monitor.node.clone()));
        tokio::spawn(survey::run(monitor.clone()));
        tokio::spawn(events::watch(monitor.clone(), config.monitoring.lost_after));
        tokio::spawn(monitor.notifier.clone().run(monitor.clone()));
        monitor
    }

    /// Runs `read_state` between two inputs of the node.
    async fn inspect<T: Send + 'static>(
        &self,
        read_state: impl FnOnce(&Node, Instant) -> T + Send + 'static,
    ) -> Result<T, ApiError> {
        self.node
            .inspect(read_state)
            .await
            .ok_or_else(|| ApiError::busy("the daemon is shutting down"))
    }
}
