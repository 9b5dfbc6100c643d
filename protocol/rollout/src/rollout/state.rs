//! The state of a rollout, which installs one release on the servers of one group.
//!
//! A server needs a permit to go out of service, and is then its holder. The error guard stops a
//! rollout whose release makes clearly more requests fail. `Field::<N>` marks a field that exists
//! from level N on, where the level is the version of the mesh's formats and rules.
//!
//! Its transitions are in `creation`, `apply` and `steering`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::legacy_text::{AWAITS_APPROVAL, INCOMPLETE, SHARED_FAILURE, SHARED_PAGE};
use crate::log::event::CommandRejection;
use crate::settings::state::SettingsTransition;
use crate::task::state::RolloutTask;
use baton_base::codec::{Field, Variant};
use baton_base::id::{GroupName, KeyId, LogIndex, NodeId, ReleaseId, RolloutId};
use baton_base::time::UnixTime;
use baton_guard::record::ErrorRecord;
use baton_guard::request_counts::RequestCount;
use baton_problem::fix::{Explanation, Fix};
use baton_traffic::visit::BalancerSite;

/// Step of a blue-green rollout. A rollback repeats the last two, with the colors exchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum SwitchStep {
    /// Green starts and is tested, while blue serves everybody.
    Preparing,
    /// Both get traffic, until the balancers are seen to send to all of green.
    Overlapping,
    /// Only green gets traffic.
    Switched,
}

/// Condition under which a group takes a release.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[cfg_attr(feature = "schemas", schemars(rename = "Direction"))]
pub enum RolloutDirection {
    /// The release is newer than those that the group had, or the one that it has.
    #[default]
    Forward,
    /// The release is newer, and the group never had a rollout of it. So nothing that failed, or that a person has rolled back, is
    /// deployed again by itself.
    Once,
    /// The group completed the release earlier, and goes back to it.
    Back,
    /// Like `Forward`, but also in a freeze window. A key that may only deploy cannot order this.
    Urgent,
}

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

/// Limits that an admin has set for one rollback.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RollbackLimits {
    /// Number of permits that may be open at once, instead of the group's cap.
    pub max_unavailable: Option<u32>,
    /// Whether the last server that is serving may restart.
    pub allow_downtime: bool,
}

/// Why a rollout is paused or blocked. Only the reasons that some code depends on are
/// distinguished.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HoldReason {
    /// The next step awaits an approval.
    Approval,
    /// Most servers fail their probe.
    SharedFailure,
    /// A page fails on old and new instances alike.
    SharedPage,
    /// A server is not ready on the previous release either.
    IncompleteRollback,
    /// Any other failure or blocker.
    Other,
    /// The group's first release has failed on a server.
    StartFailure(#[serde(with = "Variant::<7>")] ()),
}

/// Rollout that is under way or has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollout {
    pub id: RolloutId,
    pub group: GroupName,
    /// Release that the rollout installs.
    pub release: ReleaseId,
    /// Release that a rollback returns to.
    pub previous: Option<ReleaseId>,
    pub phase: RolloutPhase,
    /// Index of the current stage in the policy's stages.
    pub stage: usize,
    /// Step of a blue-green rollout; `None` for other strategies.
    pub switch: Option<SwitchStep>,
    /// Whether an admin has promoted the rollout to the next stage.
    pub promoted: bool,
    /// Members that failed on `release`, with their errors.
    #[serde(rename = "failed")]
    pub failed_members: BTreeMap<NodeId, String>,
    /// Number of times that an admin has resumed the rollout. Each time, members that have given up
    /// try again.
    #[serde(rename = "resumed")]
    pub resume_count: u32,
    /// Admin who requested the rollout.
    pub person: String,
    /// Node and request number that created the rollout. A repeated request finds the rollout by
    /// them.
    pub origin: (NodeId, u64),
    /// Start, by the leader's wall clock.
    pub created_at: UnixTime,
    /// End, by the leader's wall clock.
    pub ended_at: Option<UnixTime>,
    /// Whether the rollout restarts services on the release that they already run.
    #[serde(rename = "restart")]
    pub is_restart: bool,
    /// Whether the rollout ignores freeze windows.
    #[serde(rename = "urgent")]
    pub is_urgent: bool,
    /// Tasks of the release, in order.
    pub tasks: Vec<RolloutTask>,
    /// Whether the error guard leaves this rollout alone.
    #[serde(rename = "skips_guard", with = "Field::<4>")]
    pub skips_error_guard: bool,
    /// Entry at which the rollout was last resumed.
    #[serde(with = "Field::<4>")]
    pub resumed_at: LogIndex,
    /// What the leader has observed during the rollout.
    #[serde(rename = "findings", with = "Field::<4>")]
    pub observations: RolloutObservations,
    /// Limits that an admin has set for the rollback. From level 6 on, the consent to downtime
    /// applies in both directions.
    #[serde(with = "Field::<4>")]
    pub limits: RollbackLimits,
    /// Release whose rollout has replaced this one.
    #[serde(with = "Field::<4>")]
    pub replaced_by: Option<ReleaseId>,
    /// Whether the leader has started the rollout to catch up stale servers. Any deployment or
    /// rollback replaces it.
    #[serde(rename = "catches_up", with = "Field::<4>")]
    pub is_catch_up: bool,
    /// New settings that the rollout brings.
    #[serde(with = "Field::<4>")]
    pub settings: Option<SettingsTransition>,
    /// Only member that a restart is for.
    #[serde(rename = "only", with = "Field::<6>")]
    pub only_node: Option<NodeId>,
    /// Key that started the deployment.
    #[serde(with = "Field::<6>")]
    pub owner: Option<KeyId>,
    /// Whether the owner has approved the next stage. Any pause withdraws the approval.
    #[serde(with = "Field::<6>")]
    pub approved: bool,
    /// Kind of the last reason to pause or block. `None` below level 6, where it is derived from
    /// the reason's text.
    #[serde(rename = "last_hold", with = "Field::<6>")]
    pub last_hold_reason: Option<HoldReason>,
    /// Number of times that a server has returned to the previous release for a comparison.
    #[serde(rename = "controls", with = "Field::<6>")]
    pub comparison_count: u8,
    /// Commands that the last reason to pause or block suggests.
    #[serde(with = "Field::<7>")]
    pub last_hold_fixes: Vec<Fix>,
    /// Share of a canary that was ordered for this rollout alone: see `Group::policy_of`.
    #[serde(with = "Field::<8>")]
    pub canary: Option<u8>,
}

/// State of a rollout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RolloutPhase {
    /// Permits for `release` are granted.
    Forward,
    /// The rollout cannot proceed. It continues by itself when the blocker is gone.
    Blocked {
        /// The blocker, and how to remove it.
        reason: String,
        /// Reason of the rollback, if the rollout is rolling back.
        #[serde(rename = "back")]
        rollback_reason: Option<String>,
    },
    /// The rollout waits for an admin.
    Paused {
        /// Reason of the pause, and what to do.
        reason: String,
        /// Reason of the rollback, if the rollout was rolling back.
        #[serde(rename = "back")]
        rollback_reason: Option<String>,
        /// Whether an admin requested the pause. Nothing is wrong in that case.
        #[serde(rename = "ordered")]
        is_manual: bool,
    },
    /// Permits for `previous` are granted.
    RollingBack {
        /// Reason of the rollback.
        reason: String,
    },
    /// Every member runs `release`.
    Done,
    /// Every member runs `previous` again.
    RolledBack {
        /// Reason of the rollback.
        reason: String,
    },
    /// An admin stopped the rollout where it was, or a newer rollout replaced it.
    Aborted,
}

impl RolloutPhase {
    /// Returns the phase of a running rollout: rolling back if `rollback_reason` gives a reason,
    /// forward otherwise.
    pub fn running(rollback_reason: Option<String>) -> Self {
        rollback_reason.map_or(Self::Forward, |reason| Self::RollingBack { reason })
    }

    /// Returns whether the rollout has ended.
    pub fn is_over(&self) -> bool {
        matches!(self, Self::Done | Self::RolledBack { .. } | Self::Aborted)
    }
}

impl Rollout {
    /// Returns the rejection for a command that conflicts with this rollout.
    pub fn conflict(&self) -> CommandRejection {
        CommandRejection::Conflict { rollout: self.id, group: self.group.clone() }
    }

    /// Returns the reason of the rollback, if the rollout is rolling back, or was when it was
    /// paused or ended.
    pub fn rollback_reason(&self) -> Option<&String> {
        match &self.phase {
            RolloutPhase::RollingBack { reason } | RolloutPhase::RolledBack { reason } => {
                Some(reason)
            }
            RolloutPhase::Paused { rollback_reason: back, .. }
            | RolloutPhase::Blocked { rollback_reason: back, .. } => back.as_ref(),
            _ => None,
        }
    }

    /// Returns whether the rollout is rolling back, or was when it was paused or ended.
    pub fn is_rolling_back(&self) -> bool {
        self.rollback_reason().is_some()
    }

    /// Returns whether this rollout proves that the whole group has run `release`.
    pub(crate) fn shows_completed(&self, release: ReleaseId) -> bool {
        (self.release == release && self.phase == RolloutPhase::Done)
            || self.previous == Some(release)
    }

    /// Returns whether holders that have not begun yet may begin.
    pub fn may_start(&self) -> bool {
        !self.phase.is_over() && !matches!(self.phase, RolloutPhase::Paused { .. })
    }

    /// Returns whether the stage has passed its soak (waiting time) and its gates (checks), and
    /// only an approval is missing.
    pub fn awaits_approval(&self) -> bool {
        matches!(&self.phase, RolloutPhase::Paused { is_manual: false, rollback_reason: None, .. })
            && self.hold_reason() == Some(HoldReason::Approval)
    }

    /// Returns why the rollout is paused or blocked, if it is.
    pub fn hold_reason(&self) -> Option<HoldReason> {
        let (RolloutPhase::Paused { reason, .. } | RolloutPhase::Blocked { reason, .. }) =
            &self.phase
        else {
            return None;
        };
        Some(self.last_hold_reason.unwrap_or_else(|| parse_hold_reason(reason)))
    }

    /// Returns the commands that can end the pause or the block, if there is one.
    pub fn fixes(&self) -> &[Fix] {
        self.hold_reason().map_or(&[], |_| &self.last_hold_fixes)
    }

    pub(crate) fn pause(&mut self, reason: Explanation, is_manual: bool) {
        let (Explanation { text: reason, fixes }, rollback_reason) =
            (reason, self.rollback_reason().cloned());
        self.last_hold_fixes = fixes;
        self.phase = RolloutPhase::Paused { reason, rollback_reason, is_manual };
        self.approved = false;
        // A rollout that began below level 6 keeps `None`, as it does in the previous release.
        self.last_hold_reason = self.last_hold_reason.and(Some(HoldReason::Other));
    }

    /// Returns the release that the members run at the end, if the rollout keeps its direction.
    pub fn target(&self) -> Option<ReleaseId> {
        if self.is_rolling_back() { self.previous } else { Some(self.release) }
    }
}

/// Classifies the reason for which a rollout was paused or blocked below level 6.
pub(crate) fn parse_hold_reason(reason: &str) -> HoldReason {
    // Other reasons have a colon before anything that they quote.
    if reason.split_once(AWAITS_APPROVAL).is_some_and(|(subject, _)| !subject.contains(':')) {
        return HoldReason::Approval;
    }
    let kinds = [
        (SHARED_FAILURE, HoldReason::SharedFailure),
        (SHARED_PAGE, HoldReason::SharedPage),
        (INCOMPLETE, HoldReason::IncompleteRollback),
    ];
    kinds
        .into_iter()
        .find(|(prefix, _)| reason.starts_with(prefix))
        .map_or(HoldReason::Other, |(_, hold)| hold)
}
