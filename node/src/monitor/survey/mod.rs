//! The *survey* holds the data behind the list of problems: the self-checks of all servers, and the
//! results of site visits (baton's own test requests).
//!
//! The leader refreshes the survey in rounds. The other nodes copy it, so that the next leader can
//! continue from it. The survey is not in the Raft log: without a leader, each node surveys the
//! servers that it can reach.

mod followers;
mod problem_events;
mod rounds;
mod sites;

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use baton_operations::events::event::MonitorEvent;
use baton_operations::monitor::problem_tracker::ProblemTracker;
use baton_operations::monitor::returns::Returns;
use serde::{Deserialize, Serialize};

use super::EVENTS_DIRECTORY;
use super::rules::Observations;
use baton_api::health::{LocalSetup, MeshHealth};
use baton_api::problems::Problem;
use baton_api::view::{MeshStatus, SiteRecord};
pub(super) use rounds::run;

/// Result of the last round.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Survey {
    pub(super) health: MeshHealth,
    sites: BTreeMap<String, SiteRecord>,
    followers: followers::Followers,
    /// The local setup of each server, which an admin needs to replace a dead server.
    #[serde(rename = "local_setups")]
    server_setups: BTreeMap<String, LocalSetup>,
    returns: Returns,
    tracker: ProblemTracker<Problem>,
    /// The latest problem events. Each node adds the ones that it lacks to its event log.
    #[serde(rename = "news")]
    recent_events: Vec<MonitorEvent>,
    /// Whether this survey derives from one that a leader made.
    is_established: bool,
}

impl Survey {
    fn file(data_dir: &Path) -> PathBuf {
        data_dir.join(EVENTS_DIRECTORY).join("survey.json")
    }

    /// Loads the survey that was stored before a restart. Without it, problems are announced again.
    pub(super) fn load(data_dir: &Path) -> Self {
        let read_result = std::fs::read(Self::file(data_dir))
            .and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
        read_result.unwrap_or_else(|error| {
            if error.kind() != ErrorKind::NotFound {
                tracing::warn!(%error, "cannot read the earlier problems");
            }
            Self::default()
        })
    }

    /// Omits self-checks and visits, because they would be outdated after a restart.
    fn encode_for_disk(&self) -> Vec<u8> {
        let mut stored_survey = Self { health: MeshHealth::default(), ..self.clone() };
        stored_survey.sites.values_mut().for_each(|site| site.views.clear());
        serde_json::to_vec(&stored_survey).unwrap_or_default()
    }

    /// Returns the events that an `earlier` survey did not have. A new node gets none, because they
    /// happened before it joined.
    fn events_since(&self, earlier: &Self) -> Vec<MonitorEvent> {
        let is_new = |event: &&MonitorEvent| {
            earlier.is_established && !earlier.recent_events.contains(event)
        };
        self.recent_events.iter().filter(is_new).cloned().collect()
    }

    /// Copies the local setups from the self-checks. An unreachable server keeps its last one.
    fn update_server_setups(&mut self, members: &[String]) {
        self.server_setups.extend(
            self.health
                .nodes
                .iter()
                .map(|server| (server.node.clone(), server.local_setup.clone())),
        );
        self.server_setups
            .retain(|server, setup| members.contains(server) && *setup != LocalSetup::default());
    }

    fn observations(&self, mut status: MeshStatus) -> Observations {
        for work in &mut status.maintenance {
            work.overdue |= self.returns.is_overdue(work.id);
        }
        let status = MeshStatus {
            sites: self.sites.clone(),
            lost_followers: self.followers.lost_followers(),
            local_setups: self.server_setups.clone(),
            ..status
        };
        Observations { status, health: self.health.clone() }
    }

    /// Returns the status with its problems and notices.
    pub(super) fn add_problems(&self, status: MeshStatus) -> MeshStatus {
        self.observations(status).into_status(&self.tracker)
    }
}
