//! Findings of the leader about a rollout, and what follows from them: whether a correction may replace it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::agent::request_counts::RequestCount;
use crate::agent::visit::BalancerSite;
use crate::cluster::ClusterState;
use crate::cluster::group::Group;
use crate::cluster::health::AlarmKind;
use crate::cluster::rollout::{Rollout, RolloutPhase};
use crate::cluster::task::{RolloutTask, TaskOutcome};
use baton_base::codec::Field;
use baton_base::id::{LogIndex, NodeId, ReleaseId};
use baton_base::level::Level;
use baton_base::mutant::{self, Mutant};
use baton_spec::intended::IntendedResponses;

/// Findings that come with a decision, and stay with its rollout.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolloutObservations {
    /// Requests so far, if the error guard watches the rollout.
    pub errors: Option<ErrorRecord>,
    /// Whether the rollout has stopped because something has failed, and not for an approval or a freeze window.
    pub has_failed: bool,
    /// Silent servers without which the rollout has ended.
    pub left_behind: BTreeSet<NodeId>,
    /// Whether the rollout ends with a release of files, which every server can replace by a switch.
    pub switches_files: bool,
    /// Line of a balancer's configuration because of which the error guard does not see all requests.
    #[serde(with = "Field::<5>")]
    pub uncounted: Option<String>,
    /// Site that a balancer has in front of the group. Visits send its name.
    #[serde(with = "Field::<5>")]
    pub site: Option<BalancerSite>,
    /// Whether a visit has seen a reason for which the release answers with more redirects.
    #[serde(with = "Field::<5>")]
    pub redirects_are_meant: bool,
    /// Routes of which the requests of a completed rollout say nothing.
    #[serde(with = "Field::<6>")]
    pub coverage: Option<RouteCoverage>,
    /// Status of the real site's front page with the previous release, for the next leader.
    #[serde(with = "Field::<6>")]
    pub front_page: Option<u16>,
}

/// Unserved routes that a rollout names.
pub const UNSERVED_MAX: usize = 8;

/// Knowledge of the routes at the end of a rollout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RouteCoverage {
    /// The balancer counts requests, and tells no paths.
    NoRoutes,
    /// The balancer tells them.
    Routes {
        /// Most important of the usual routes that the release has not served.
        unserved: Vec<String>,
        /// Number of the others.
        more: u64,
        /// Requests that still wait for the release, if they are unusually many.
        stalled: u32,
    },
}

/// Requests by which the error guard judges a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorRecord {
    /// Requests to the group in the minutes before the rollout.
    pub before: RequestCount,
    /// Requests to the previous release during the rollout.
    pub previous: RequestCount,
    /// Requests to the release.
    pub release: RequestCount,
    /// Judgment so far.
    pub result: GuardResult,
}

/// Judgment of the error guard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum GuardResult {
    /// No balancer counts the requests.
    Uncounted,
    /// With so few requests, the guard would not have noticed a release that fails all of them.
    TooFewRequests,
    /// The release does not clearly fail more requests than the previous one.
    Passed,
    /// The release fails clearly more requests.
    Failed,
}

impl Rollout {
    /// Records the findings of a decision. On the way back, they have no record of errors, and the last one stays.
    pub(super) fn record_observations(&mut self, findings: &RolloutObservations) {
        self.findings = RolloutObservations {
            errors: findings.errors.or(self.findings.errors),
            ..findings.clone()
        };
    }

    /// Returns the entry after which crashes count against the release.
    pub fn attempt_began(&self) -> LogIndex {
        self.id.0.max(self.resumed_at)
    }
}

impl ClusterState {
    /// Returns the answers that a release gives on purpose.
    pub fn intended_responses(&self, release: ReleaseId) -> &IntendedResponses {
        static NONE: IntendedResponses = IntendedResponses(Vec::new());
        self.releases.get(&release).map_or(&NONE, |known| &known.header.intended)
    }

    /// Returns whether the rollout under way has failed or has never got ready, so that a correction may replace it.
    pub fn awaits_fix(&self, group: &Group) -> bool {
        let Some(rollout) = group.active().filter(|_| self.level >= Level::FOURTH) else {
            return false;
        };
        if self.task_permit(&rollout.group).is_some()
            || rollout.tasks.iter().any(has_unknown_outcome)
        {
            return false;
        }
        match rollout.phase {
            _ if mutant::active(Mutant::AnyRolloutReplaced) => true,
            RolloutPhase::Paused { ordered: false, .. } => {
                rollout.findings.has_failed || rollout.tasks.iter().any(RolloutTask::is_unsettled)
            }
            RolloutPhase::Blocked { .. } => {
                group.stable.is_none()
                    || (self.level >= Level::FIFTH && rollout.findings.has_failed)
                    || group.health.alarms.contains_key(&AlarmKind::SharedFailure)
            }
            _ => false,
        }
    }

    /// Returns the rollout that stands in the way of one of `release`; `None` stands for any new release.
    pub fn conflicting_rollout<'a>(
        &self,
        group: &'a Group,
        release: Option<ReleaseId>,
    ) -> Option<&'a Rollout> {
        let is_replaceable = |rollout: &Rollout| match rollout.catches_up {
            true => {
                self.task_permit(&rollout.group).is_none()
                    && !rollout.tasks.iter().any(has_unknown_outcome)
            }
            false => {
                (Some(rollout.release) != release || group.settings.newest != group.last_settings())
                    && self.awaits_fix(group)
            }
        };
        group.active().filter(|it| !is_replaceable(it))
    }
}

/// Returns whether nobody knows how a task has ended, and so in which state the database is.
fn has_unknown_outcome(task: &RolloutTask) -> bool {
    matches!(task.outcome, Some(TaskOutcome::Unknown { .. }))
}
