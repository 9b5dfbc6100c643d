//! Preview of a rollout: what it would restart, and what blocks it.
//!
//! The cap is the number of members that may be down at once, and a member needs a permit to go
//! down. A watcher is a node that reads a load balancer. A gate is a check that a release must pass
//! after a stage.

use std::collections::BTreeSet;
use std::sync::Arc;

use baton_base::id::{GateName, GroupName, NodeId, ReleaseId, ServiceName};
use baton_base::level::Level;
use baton_base::time::Instant;
use baton_document::policy::RolloutStrategy;
use baton_document::policy::cap::CapError;
use baton_protocol::node::Node;
use baton_rollout::group::state::{Group, MemberState};
use baton_rollout::health::leader::status::GroupStatus;
use baton_rollout::rollout::state::{Rollout, RolloutPhase};
use baton_rollout::state::ClusterState;
use baton_rollout::task::state::{RolloutTask, TaskOutcome};
use baton_spec::service::ServiceSpec;
use baton_spec::task::TaskSummary;
use serde::{Deserialize, Serialize};

use super::find_release;
use crate::fix::Fix;
use crate::problem::{self, Problem, ProblemKind};
use crate::shell::suggest;
use checks::{PlannedChange, single_server};

mod checks;

/// Number of earlier rollouts whose duration is shown.
const PAST_DURATIONS_MAX: usize = 3;

/// The settings in a release's `baton.toml` that affect its plan.
#[derive(Clone, Copy, Debug)]
pub struct ReleaseTraits {
    is_files_only: bool,
    has_balancer_delay: bool,
}

impl ReleaseTraits {
    pub fn from_spec(spec: &ServiceSpec) -> Self {
        Self {
            is_files_only: spec.is_files_only,
            has_balancer_delay: !spec.drain.balancer_delay.is_zero(),
        }
    }
}

/// Preview of a rollout.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "Plan"))]
pub struct RolloutPlan {
    /// Group to roll out.
    pub group: String,
    /// Version that would be rolled out.
    pub version: Option<String>,
    /// Version that the group has now.
    pub previous: Option<String>,
    /// Whether a release may have the subject of its commit, which all servers must be able to read.
    #[serde(default)]
    pub takes_subject: bool,
    /// Highest sequence number that the group has had. A new release needs a higher one.
    pub sequence: Option<u64>,
    /// Members that install without a permit, as they have never been ready.
    pub installs: Vec<String>,
    /// Members that would restart under a permit.
    pub restarts: Vec<String>,
    /// Whether the release is known to have no process, so that these members only switch its files.
    #[serde(default)]
    pub is_files: bool,
    /// Whether a command of the servers makes a release of files take effect: `activate`, or the hook `after_ready`.
    #[serde(default)]
    pub activates: bool,
    /// Service that a file or a directory without `baton.toml` gets, if the group takes such a release.
    pub plain_service: Option<ServiceName>,
    /// CPU architecture of the servers, such as `amd64`, if all that answer have the same.
    pub architecture: Option<String>,
    /// Whether the group's only server may switch files, and must not restart.
    #[serde(default)]
    pub only_switches: bool,
    /// Members among those that start the release beside the old one.
    pub side_by_side: Vec<String>,
    /// Seconds for which blue is kept after the switch; `None` unless the rollout is blue-green.
    pub keep_seconds: Option<u64>,
    /// Members that already run the release.
    pub current: Vec<String>,
    /// Tasks that would run.
    #[serde(default)]
    pub tasks: Vec<TaskSummary>,
    /// Stages; empty if the release goes everywhere without a pause.
    #[serde(default)]
    pub stages: Vec<PlannedStage>,
    /// Length of the pause after each stage but the last, in seconds.
    #[serde(default)]
    pub soak_seconds: u64,
    /// Gates that the release must pass after each stage but the last.
    #[serde(default)]
    pub gates: Vec<GateName>,
    /// Configured cap.
    pub max_unavailable: String,
    /// Members that may be down at once.
    pub limit: Option<u32>,
    /// Durations of the last finished rollouts on this group, in seconds, the latest first.
    #[serde(default)]
    pub took_seconds: Vec<u64>,
    /// Members that are not proven available now, and so count against the cap; known to the leader alone.
    pub unavailable: Option<Vec<String>>,
    /// Members among those that are well, and only have not been seen ready for long enough.
    #[serde(default)]
    pub starting: Vec<String>,
    /// Whether the plan was made without the leader, or has an obstacle that the next report of a server may remove.
    #[serde(default)]
    pub is_provisional: bool,
    /// Domains of the group, the main one first.
    #[serde(default)]
    pub domains: Vec<String>,
    /// Problems that the group's admins have declared as intended, each as `KIND:SUBJECT`.
    #[serde(default)]
    pub intended: BTreeSet<String>,
    /// Results of all checks.
    #[serde(default)]
    pub problems: Vec<Problem>,
}

impl RolloutPlan {
    /// Returns the problems of one kind.
    pub fn problems_of(&self, kind: ProblemKind) -> impl Iterator<Item = &Problem> {
        self.problems.iter().filter(move |problem| problem.kind == kind)
    }

    pub fn has_problem(&self, kind: ProblemKind) -> bool {
        self.problems_of(kind).next().is_some()
    }

    /// Returns the descriptions of all blocking problems, or `None` if nothing blocks.
    pub fn describe_blockers(&self) -> Option<String> {
        let blockers = self.problems.iter().filter(|problem| problem.blocks);
        blockers.map(problem::describe).reduce(|all, next| format!("{all}; {next}"))
    }

    /// Removes the problems that exist with or without a restart on the current release.
    #[must_use]
    pub fn for_restart(mut self) -> Self {
        let is_release_check = |problem: &Problem| {
            problem.stops_command()
                && !problem.kind.concerns_restart()
                && !matches!(problem.kind, ProblemKind::Conflict | ProblemKind::Freeze)
        };
        self.problems.retain(|problem| !is_release_check(problem));
        self
    }

    /// Returns the group's name and its `intended` entries, for [`Problem::unless_intended`].
    pub fn intentions(&self) -> (&str, &BTreeSet<String>) {
        (&self.group, &self.intended)
    }

    /// Adjusts the plan to the release's traits, which are not in the replicated log.
    #[must_use]
    pub fn for_release(mut self, traits: Option<ReleaseTraits>) -> Self {
        if traits.is_some_and(|traits| traits.is_files_only || traits.has_balancer_delay) {
            self.problems.retain(|problem| problem.kind != ProblemKind::NoBalancer);
        }
        match traits.map(|it| it.is_files_only) {
            Some(true) => self.is_files = true,
            Some(false) if self.only_switches && !self.restarts.is_empty() => {
                if self.limit.take().is_some() {
                    self.problems.push(single_server(ProblemKind::Downtime, &self.group));
                }
            }
            Some(false) | None => {}
        }
        self
    }
}

/// Stage of a planned rollout.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct PlannedStage {
    /// Number of servers that run the release at the end of the stage.
    pub servers: usize,
    /// Percentage of the users that these servers get, if they are canaries.
    pub share_of_users: Option<u8>,
}

/// Release to roll out.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "Planned"))]
pub enum PlannedRelease {
    /// No release that is known yet.
    Nothing,
    /// Registered release, by its version or id.
    Release(String),
    /// Registered release, by its version or id. If the group had it earlier, the group goes back to it.
    NewOrEarlier(String),
    /// New release of this service, with these tasks.
    New(ServiceName, Vec<TaskSummary>),
}

/// Options of one deployment that change its plan.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct PlanOptions {
    pub allow_downtime: bool,
    /// Percentage of the users for a canary of this release alone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub canary: Option<u8>,
}

/// Previews a rollout on a group. Changes nothing.
///
/// # Errors
/// There is no such group or release.
pub fn plan(
    local_node: &Node,
    now: Instant,
    group_name: &GroupName,
    planned: &PlannedRelease,
    PlanOptions { allow_downtime, canary }: PlanOptions,
) -> Result<RolloutPlan, String> {
    let cluster = local_node.cluster();
    let group = cluster.groups().get(group_name).ok_or_else(|| {
        format!(
            "there is no group {group_name}; to list the groups: {}. To make one: baton group create. After a change of node.toml: {}",
            suggest(Fix::list_groups()),
            suggest(Fix::reload_config())
        )
    })?;
    if canary.is_some() && cluster.level() < Level::EIGHTH {
        return Err(format!(
            "--canary needs this version of baton on all servers: {}",
            suggest(Fix::upgrade())
        ));
    }
    let group = &group.for_next_rollout(canary);
    let group_with_downtime = allow_downtime.then(|| with_downtime_allowed(local_node, now, group));
    let group = group_with_downtime.as_ref().unwrap_or(group);
    let release = match planned {
        PlannedRelease::Release(text) | PlannedRelease::NewOrEarlier(text) => {
            Some(find_release(local_node, group_name, text).ok_or_else(|| {
                format!(
                    "{group_name} has no release {text}; to list those that it has: {}",
                    suggest(Fix::list_releases())
                )
            })?)
        }
        PlannedRelease::Nothing | PlannedRelease::New(..) => None,
    };
    // A release that the group has run before goes to all servers without stages. So does its first
    // release, unless that needs permits.
    let has_run_before = release.is_some_and(|release| group.completed.contains(&release));
    let has_stages = (group.stable.is_some() || group.has_activation())
        && !has_run_before
        && group.document.policy.stages.len() > 1;
    let is_blue_green =
        release.map_or(group.is_blue_green(), |it| group.first_switch_step(it).is_some());
    let mut plan = RolloutPlan {
        group: group_name.to_string(),
        version: release.map(|release| cluster.version_of(release)),
        previous: group.stable.map(|release| cluster.version_of(release)),
        takes_subject: cluster.level() >= Level::EIGHTH,
        sequence: group.sequence.map(|sequence| sequence.0),
        installs: Vec::new(),
        restarts: Vec::new(),
        is_files: release.is_some_and(|release| cluster.is_plain(release)),
        activates: false,
        plain_service: None,
        architecture: None,
        only_switches: group.can_switch_files && group.limit() == Err(CapError::SingleServer),
        side_by_side: Vec::new(),
        keep_seconds: is_blue_green.then_some(group.document.policy.keep.as_secs()),
        current: Vec::new(),
        tasks: planned_tasks(cluster, group, planned, release),
        stages: if has_stages { planned_stages(group) } else { Vec::new() },
        soak_seconds: group.document.policy.soak.as_secs(),
        gates: if has_stages || (is_blue_green && !has_run_before) {
            group.document.policy.gates.clone()
        } else {
            Vec::new()
        },
        max_unavailable: group.document.policy.cap().to_string(),
        limit: group.planned_limit().ok(),
        took_seconds: past_durations(group),
        unavailable: None,
        starting: Vec::new(),
        is_provisional: false,
        domains: group.domains().iter().map(ToString::to_string).collect(),
        intended: group.document.intended.clone(),
        problems: Vec::new(),
    };
    // Deploying the current release again restarts its servers if settings are pending.
    let applies_new_settings = release == group.stable && group.needs_new_settings();
    for (node, member) in group.members.iter() {
        let list = match member.state {
            MemberState::New => &mut plan.installs,
            MemberState::Counted
                if release.is_some() && member.running == release && !applies_new_settings =>
            {
                &mut plan.current
            }
            MemberState::Counted => {
                plan.side_by_side
                    .extend(member.ports.side_by_side.map(|_| cluster.node_name(*node)));
                &mut plan.restarts
            }
            MemberState::Quarantined | MemberState::Absent => continue,
        };
        list.push(cluster.node_name(*node));
    }
    for list in [&mut plan.installs, &mut plan.restarts, &mut plan.side_by_side, &mut plan.current]
    {
        list.sort();
    }
    if let Some(status) = local_node.group_status(now, group_name) {
        // `group` may be a copy in which dead servers are absent.
        let status = GroupStatus { group, ..status };
        let mut unavailable = status.unavailable();
        unavailable.retain(|node| !status.is_in_use(*node));
        let service = |node| status.service(node);
        let is_starting =
            |node: &&NodeId| service(**node).is_some_and(|it| it.condition.is_starting());
        plan.starting =
            unavailable.iter().filter(is_starting).map(|node| cluster.node_name(*node)).collect();
        plan.unavailable =
            Some(unavailable.into_iter().map(|node| cluster.node_name(node)).collect());
    }
    let change = PlannedChange {
        node: local_node,
        now,
        name: group_name,
        group,
        planned,
        release,
        canary,
        plan: &plan,
    };
    plan.problems = change.problems();
    plan.is_provisional = plan.has_problem(ProblemKind::DeletedRelease)
        || local_node.coordinator().is_none_or(|leader| {
            let is_unreachable = |node| leader.reports().fresh_report(now, cluster, node).is_none();
            plan.problems.iter().any(|it| it.blocks && it.kind != ProblemKind::Freeze)
                && group.counted_members().chain(group.watchers.iter().copied()).any(is_unreachable)
        });
    Ok(plan)
}

/// Returns the group as a rollout with `allow_downtime` would find it, once its dead servers no
/// longer count for the cap.
fn with_downtime_allowed(local_node: &Node, now: Instant, group: &Group) -> Group {
    let mut group = group.clone();
    group.document.policy.allow_downtime = true;
    for node in Vec::from_iter(
        group.counted_members().filter(|node| is_unreachable(local_node, now, *node)),
    ) {
        if group.can_spare_one()
            && let Some(member) = Arc::make_mut(&mut group.members).get_mut(&node)
        {
            member.state = MemberState::Absent;
        }
    }
    if group.document.policy.strategy == RolloutStrategy::Canary
        && group.counted_members().count() == 1
    {
        group.document.policy.stages = vec![100];
    }
    group
}

/// Returns whether this node is the leader and has no recent report from `node`.
fn is_unreachable(local_node: &Node, now: Instant, node: NodeId) -> bool {
    local_node.coordinator().is_some_and(|leader| {
        leader.reports().fresh_report(now, local_node.cluster(), node).is_none()
    })
}

pub(super) fn planned_stages(group: &Group) -> Vec<PlannedStage> {
    let stage = |stage| PlannedStage {
        servers: group.stage_quota(stage),
        share_of_users: group.share_of_users(stage),
    };
    (0..group.active_policy().stages.len()).map(stage).collect()
}

/// Returns whether this node's configuration names the group, but the replicated log does not yet
/// have the node in it with these ports.
pub fn is_joining(local_node: &Node, name: &GroupName) -> bool {
    let group = local_node.cluster().groups().get(name);
    let member = group.and_then(|group| group.members.get(&local_node.id()));
    local_node
        .config()
        .groups
        .get(name)
        .is_some_and(|ports| member.is_none_or(|it| it.ports != *ports))
}

/// Returns how many seconds the last finished rollouts took, the latest first. Restarts are left
/// out.
fn past_durations(group: &Group) -> Vec<u64> {
    let duration_seconds = |rollout: &Rollout| {
        let is_done = rollout.phase == RolloutPhase::Done && !rollout.is_restart;
        rollout
            .ended_at
            .filter(|_| is_done)
            .map(|ended| ended.0.saturating_sub(rollout.created_at.0))
    };
    group.rollouts.iter().rev().filter_map(duration_seconds).take(PAST_DURATIONS_MAX).collect()
}

/// Returns the tasks that the rollout would run.
fn planned_tasks(
    cluster: &ClusterState,
    group: &Group,
    planned: &PlannedRelease,
    release: Option<ReleaseId>,
) -> Vec<TaskSummary> {
    if let PlannedRelease::New(_, tasks) = planned {
        return tasks.clone();
    }
    let registered_tasks =
        release.and_then(|id| Some((id, &cluster.releases().get(&id)?.header.tasks)));
    let tasks = registered_tasks
        .map(|(id, summaries)| group.tasks_for_rollout(id, summaries))
        .unwrap_or_default();
    let is_pending = |task: &RolloutTask| task.outcome != Some(TaskOutcome::Succeeded);
    tasks.into_iter().filter(is_pending).map(|task| task.summary).collect()
}
