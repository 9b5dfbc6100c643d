//! What the leader has observed during a rollout, such as error counts, and whether a new rollout
//! with a fix may replace a failed one.
//!
//! - A decision is the log entry in which the leader advances a rollout.
//! - The error guard stops a rollout if its release makes clearly more requests fail.
//! - A visit is baton's own test request to the site.
//! - The level is the version of the mesh's formats and rules. `Field::<N>` marks a field that
//!   exists from level N on.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::cluster::ClusterState;
use crate::cluster::group::Group;
use crate::cluster::health::AlarmKind;
use crate::cluster::rollout::{Rollout, RolloutPhase};
use crate::cluster::task::{RolloutTask, TaskOutcome};
use baton_base::codec::Field;
use baton_base::id::{LogIndex, NodeId, ReleaseId};
use baton_base::mutant::{self, Mutant};
use baton_guard::record::ErrorRecord;
use baton_guard::request_counts::RequestCount;
use baton_spec::intended::IntendedResponses;
use baton_traffic::visit::BalancerSite;

/// Observations that the leader sends with a decision. They are stored with the rollout.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolloutObservations {
    /// Request counts so far, if the error guard watches the rollout.
    #[serde(rename = "errors")]
    pub error_record: Option<ErrorRecord>,
    /// Whether the rollout has stopped because something has failed, and not for an approval or a
    /// freeze window.
    pub has_failed: bool,
    /// Servers that were unreachable, and still not updated when the rollout ended.
    #[serde(rename = "left_behind")]
    pub unreachable_servers: BTreeSet<NodeId>,
    /// Whether the rollout ends on a release that consists of files only, which every server can
    /// replace without a restart.
    #[serde(rename = "switches_files")]
    pub can_switch_files: bool,
    /// The line of a balancer's configuration that hides some requests from the error guard.
    #[serde(rename = "uncounted", with = "Field::<5>")]
    pub request_hiding_config_line: Option<String>,
    /// The site that a balancer serves for the group. Visits send its host name.
    #[serde(with = "Field::<5>")]
    pub site: Option<BalancerSite>,
    /// Whether a visit has found a legitimate reason for the release to respond with more
    /// redirects.
    #[serde(rename = "redirects_are_meant", with = "Field::<5>")]
    pub are_redirects_intended: bool,
    /// Routes that the traffic during a completed rollout did not exercise.
    #[serde(rename = "coverage", with = "Field::<6>")]
    pub route_coverage: Option<RouteCoverage>,
    /// HTTP status of the live site's front page on the previous release. Stored so that the next
    /// leader knows it.
    #[serde(rename = "front_page", with = "Field::<6>")]
    pub front_page_status: Option<u16>,
    /// Requests of the previous release since a task of this rollout has broken it.
    #[serde(with = "Field::<7>")]
    pub broken_previous: Option<RequestCount>,
    /// Routes that had always worked, and that the release only answers with 404 or 405.
    #[serde(with = "Field::<7>")]
    pub missing_routes: Vec<String>,
}

/// Maximum number of unserved routes that a rollout lists.
pub const UNSERVED_ROUTES_MAX: usize = 8;

/// Which routes the release had served by the end of a rollout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RouteCoverage {
    /// The balancer counts requests, but does not report their paths.
    NoRoutes,
    /// The balancer reports paths.
    Routes {
        /// Most important of the usual routes that the release has not served.
        unserved: Vec<String>,
        /// Number of further unserved routes.
        #[serde(rename = "more")]
        more_unserved: u64,
        /// Requests that still wait for a response from the release, if they are unusually many.
        #[serde(rename = "stalled")]
        stalled_requests: u32,
    },
}

impl Rollout {
    /// Stores the observations of a decision. During a rollback they have no error record, so the
    /// previous record is kept.
    pub(super) fn record_observations(&mut self, observations: &RolloutObservations) {
        self.observations = RolloutObservations {
            error_record: observations.error_record.or(self.observations.error_record),
            broken_previous: observations.broken_previous.or_else(|| {
                self.observations.broken_previous.filter(|_| observations.error_record.is_none())
            }),
            ..observations.clone()
        };
    }

    /// Names the tasks that have begun, such as "the task migrate". No rollback undoes their work.
    pub fn describe_begun_tasks(&self) -> Option<String> {
        let begun = self.tasks.iter().filter(|task| task.permit.is_some());
        let names = Vec::from_iter(begun.map(|task| task.summary.name.as_str()));
        let noun = if names.len() == 1 { "task" } else { "tasks" };
        (!names.is_empty()).then(|| format!("the {noun} {}", names.join(", ")))
    }

    /// Returns the reason of the rollback, with the tasks past which it goes.
    pub fn describe_rollback(&self) -> Option<String> {
        let tasks =
            self.describe_begun_tasks().map(|it| format!("\nThe rollback does not undo {it}"));
        Some(self.rollback_reason()?.clone() + &tasks.unwrap_or_default())
    }

    /// Returns the log index at which the rollout was started or last resumed. Only later crashes
    /// count against the release.
    pub fn attempt_start_index(&self) -> LogIndex {
        self.id.0.max(self.resumed_at)
    }
}

impl ClusterState {
    /// Returns the responses that a release declares as intentional.
    pub fn intended_responses(&self, release: ReleaseId) -> &IntendedResponses {
        static EMPTY: IntendedResponses = IntendedResponses(Vec::new());
        self.releases
            .get(&release)
            .map_or(&EMPTY, |registered| &registered.header.intended_responses)
    }

    /// Returns whether the active rollout has failed or never became ready, so that a rollout with
    /// a fix may replace it.
    pub fn awaits_fix(&self, group: &Group) -> bool {
        let Some(rollout) = group.active_rollout() else {
            return false;
        };
        // A rollout is not replaced while one of its tasks runs, or has an unknown outcome.
        if self.task_permit(&rollout.group).is_some()
            || rollout.tasks.iter().any(has_unknown_outcome)
        {
            return false;
        }
        match rollout.phase {
            _ if mutant::active(Mutant::AnyRolloutReplaced) => true,
            RolloutPhase::Paused { is_manual: false, .. } => {
                rollout.observations.has_failed
                    || rollout.tasks.iter().any(RolloutTask::is_unsettled)
            }
            // A blocked rollout may be replaced if it is the group's first, if it has failed, or if
            // most servers fail their probe.
            RolloutPhase::Blocked { .. } => {
                group.stable.is_none()
                    || rollout.observations.has_failed
                    || group.health.alarms.contains_key(&AlarmKind::SharedFailure)
            }
            _ => false,
        }
    }

    /// Returns the active rollout if it blocks a new rollout of `release`. `None` means any new
    /// release.
    pub fn conflicting_rollout<'a>(
        &self,
        group: &'a Group,
        release: Option<ReleaseId>,
    ) -> Option<&'a Rollout> {
        // A catch-up rollout (for servers that missed an earlier one) yields unless a task is
        // running or has an unknown outcome. Any other rollout yields only if it has failed, and
        // the new one brings another release or other settings.
        let is_replaceable = |rollout: &Rollout| match rollout.is_catch_up {
            true => {
                self.task_permit(&rollout.group).is_none()
                    && !rollout.tasks.iter().any(has_unknown_outcome)
            }
            false => {
                (Some(rollout.release) != release || group.settings.newest != group.last_settings())
                    && self.awaits_fix(group)
            }
        };
        group.active_rollout().filter(|it| !is_replaceable(it))
    }
}

/// Returns whether the outcome of a task is unknown, which leaves the state of the database unknown
/// too.
fn has_unknown_outcome(task: &RolloutTask) -> bool {
    matches!(task.outcome, Some(TaskOutcome::Unknown { .. }))
}
