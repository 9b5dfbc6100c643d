//! Preview of a rollout: what it would restart, and what blocks it.
//!
//! The cap is the number of members that may be down at once, and a member needs a permit to go
//! down. A watcher is a node that reads a load balancer. A gate is a check that a release must pass
//! after a stage.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use baton_base::collect::CollectTree as _;
use baton_base::id::{GateName, GroupName, NodeId, ReleaseId, ServiceName};
use baton_base::level::Level;
use baton_base::time::{Instant, UnixTime};
use baton_protocol::node::Node;
use baton_rollout::agent::balancer::AgentCheckState;
use baton_rollout::agent::report::MemoryShortage;
use baton_rollout::cluster::ClusterState;
use baton_rollout::cluster::cap::CapError;
use baton_rollout::cluster::command::{NewRollout, RolloutDirection};
use baton_rollout::cluster::event::CommandRejection;
use baton_rollout::cluster::group::{Group, MemberState};
use baton_rollout::cluster::policy::RolloutStrategy;
use baton_rollout::cluster::rollout::{Rollout, RolloutPhase};
use baton_rollout::cluster::task::{RolloutTask, TaskOutcome};
use baton_rollout::legacy_text::{self, NO_BALANCER};
use baton_rollout::slot::SideBySide;
use baton_spec::service::ServiceSpec;
use baton_spec::task::TaskSummary;
use serde::{Deserialize, Serialize};

use super::find_release;
use crate::command_names::with_current_names;
use crate::fix::Fix;
use crate::shell::suggest;
use crate::wall_clock::unix_time;
use baton_files::paths::is_database;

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
    #[serde(default)]
    pub plain_service: Option<ServiceName>,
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
    /// Some paths of `persist`, if this is the first rollout of a group in which each of several servers has its own.
    #[serde(default)]
    pub own_files: Vec<String>,
    /// Reasons against the rollout.
    pub blocked: Option<String>,
    /// Whether the plan was made without the leader, or has an obstacle that the next report of a server may remove.
    #[serde(default)]
    pub is_provisional: bool,
    /// Another rollout that is under way, as the reason to refuse this one.
    #[serde(default)]
    pub conflict: Option<String>,
    /// Reason why the release cannot get its shares of the users, and is refused.
    pub share_obstacle: Option<String>,
    /// Reason why the release cannot be deployed again: every server has deleted it.
    #[serde(default)]
    pub deleted: Option<String>,
    /// Freeze window that the group is in, as the reason to refuse the release.
    pub frozen: Option<String>,
    /// Problems, such as at the balancer, each with a remedy.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// Lines of the servers' variables that the service does not get as they are written, each with its servers.
    #[serde(default)]
    pub variables: Vec<String>,
    /// Paths of `persist` and volumes that would not outlast a release, each with its servers and its remedy.
    #[serde(default)]
    pub lost_data: Vec<String>,
    /// Warning that the group does not fit the database that its variables name.
    #[serde(default)]
    pub database: Option<String>,
    /// Further settings of the group that have no effect, each with its servers and its remedy.
    #[serde(default)]
    pub without_effect: Vec<String>,
    /// Sentence about the tasks that have run since the group had this release.
    #[serde(default)]
    pub tasks_since: Option<String>,
    /// Servers on which the release would not start, each with the reason. The release is refused.
    #[serde(default)]
    pub unfit: BTreeMap<String, String>,
    /// Databases that the rollout would discard with their containers, as the reason to refuse it.
    #[serde(default)]
    pub discarded: Option<String>,
}

impl RolloutPlan {
    /// Groups `(server, text)` pairs by text, and returns one line for each text: "on web1, web2:
    /// text".
    pub fn group_by_text<'a>(
        messages: impl Iterator<Item = (&'a String, &'a String)>,
    ) -> Vec<String> {
        let mut texts: Vec<(&String, Vec<&str>)> = Vec::new();
        for (server, text) in messages {
            match texts.iter_mut().find(|(known_text, _)| *known_text == text) {
                Some((_, servers)) if servers.contains(&server.as_str()) => {}
                Some((_, servers)) => servers.push(server),
                None => texts.push((text, vec![server])),
            }
        }
        texts
            .into_iter()
            .map(|(text, servers)| format!("on {}: {text}", servers.join(", ")))
            .collect()
    }

    /// Returns why the release would not start on some servers, or must not replace their
    /// containers.
    pub fn preflight_failure(&self) -> Option<String> {
        let unfit_message =
            (!self.unfit.is_empty()).then(|| Self::group_by_text(self.unfit.iter()).join("; "));
        unfit_message.or_else(|| self.discarded.clone())
    }

    /// Adjusts the plan to the release's traits, which are not in the replicated log.
    #[must_use]
    pub fn for_release(mut self, traits: Option<ReleaseTraits>) -> Self {
        if traits.is_some_and(|traits| traits.is_files_only || traits.has_balancer_delay) {
            self.warnings.retain(|it| !legacy_text::is_missing_balancer(it));
        }
        match traits.map(|it| it.is_files_only) {
            Some(true) => self.is_files = true,
            Some(false) if self.only_switches && !self.restarts.is_empty() => {
                (self.limit, self.blocked) =
                    (None, Some(CapError::SingleServer.to_string().replace("GROUP", &self.group)));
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

/// Previews a rollout on a group. Changes nothing.
///
/// # Errors
/// There is no such group or release.
pub fn plan(
    local_node: &Node,
    now: Instant,
    group_name: &GroupName,
    planned: &PlannedRelease,
    allow_downtime: bool,
) -> Result<RolloutPlan, String> {
    let cluster = local_node.cluster();
    let group = cluster.groups().get(group_name).ok_or_else(|| {
        format!(
            "there is no group {group_name}; to list the groups: {}. To make one: baton group create. After a change of node.toml: {}",
            suggest(Fix::list_groups()),
            suggest(Fix::reload_config())
        )
    })?;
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
        && group.policy.stages.len() > 1;
    let is_blue_green =
        release.map_or(group.is_blue_green(), |it| group.first_switch_step(it).is_some());
    let freeze_window =
        group.freeze_at(UnixTime(unix_time().as_secs())).filter(|_| !has_run_before);
    let mut plan = RolloutPlan {
        group: group_name.to_string(),
        version: release.map(|release| cluster.version_of(release)),
        previous: group.stable.map(|release| cluster.version_of(release)),
        installs: Vec::new(),
        restarts: Vec::new(),
        is_files: release.is_some_and(|release| cluster.is_plain(release)),
        activates: false,
        plain_service: None,
        only_switches: group.can_switch_files
            && group.limit(cluster.level()) == Err(CapError::SingleServer),
        side_by_side: Vec::new(),
        keep_seconds: is_blue_green.then_some(group.policy.keep_blue.as_secs()),
        current: Vec::new(),
        tasks: planned_tasks(cluster, group, planned, release),
        stages: if has_stages { planned_stages(group) } else { Vec::new() },
        soak_seconds: group.policy.soak.as_secs(),
        gates: if has_stages || (is_blue_green && !has_run_before) {
            group.policy.gates.clone()
        } else {
            Vec::new()
        },
        max_unavailable: group.policy.max_unavailable.to_string(),
        limit: group.planned_limit(cluster.level()).ok(),
        took_seconds: past_durations(group),
        unavailable: None,
        starting: Vec::new(),
        own_files: Vec::new(),
        variables: Vec::new(),
        lost_data: Vec::new(),
        database: None,
        without_effect: Vec::new(),
        tasks_since: release.and_then(|it| cluster.describe_tasks_since(group, it)),
        unfit: BTreeMap::new(),
        discarded: None,
        blocked: None,
        is_provisional: false,
        conflict: cluster
            .conflicting_rollout(group, release)
            .map(|active| with_current_names(active.conflict())),
        share_obstacle: None,
        deleted: release
            .and_then(|release| deleted_release_blocker(local_node, now, group, release)),
        frozen: freeze_window.map(|window| {
            CommandRejection::Frozen { group: group_name.clone(), window }.to_string()
        }),
        warnings: balancer_warnings(local_node, now, group_name, group),
    };
    if plan.is_files {
        plan.warnings.retain(|warning| !legacy_text::is_missing_balancer(warning));
    }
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
                plan.warnings.extend(memory_warning(local_node, now, group_name, *node));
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
    if let Some(coordinator) = local_node.coordinator() {
        let mut unavailable = coordinator.reports().unavailable(now, cluster, group_name, group);
        unavailable.retain(|node| {
            !coordinator.reports().is_in_use(now, cluster, (group_name, group), *node)
        });
        let service = |node| coordinator.reports().service(now, cluster, group_name, node);
        let is_starting =
            |node: &&NodeId| service(**node).is_some_and(|it| it.condition.is_starting());
        plan.starting =
            unavailable.iter().filter(is_starting).map(|node| cluster.node_name(*node)).collect();
        plan.unavailable =
            Some(unavailable.into_iter().map(|node| cluster.node_name(node)).collect());
        let persisted_paths =
            group.present_members().filter_map(service).flat_map(|it| &it.files.persist_paths);
        let persisted_paths =
            persisted_paths.filter(|_| group.present_members().count() > 1).collect_set();
        plan.warnings.extend(single_migration_warning(&plan.tasks, &persisted_paths));
        plan.own_files =
            persisted_paths.into_iter().filter(|_| group.stable.is_none()).cloned().collect();
    }
    if let Some(coordinator) = local_node.coordinator().filter(|_| has_stages) {
        let advice = cluster.hotfix_advice((group_name, group), release, |node| {
            coordinator.reports().is_silent_for_all(now, cluster, node)
        });
        let blocker = coordinator.reports().traffic_share_blocker(now, cluster, group_name, group);
        plan.share_obstacle = blocker.map(|blocker| advice.unwrap_or(blocker).text);
        plan.warnings.extend(sticky_cookie_warning(local_node, now, group_name, group));
    }
    let mut blockers = blockers(local_node, now, group_name, group, planned, release);
    blockers.extend(plan.share_obstacle.iter().chain(&plan.deleted).cloned());
    blockers.dedup();
    plan.blocked = (!blockers.is_empty()).then(|| blockers.join("; "));
    plan.is_provisional = plan.deleted.is_some()
        || local_node.coordinator().is_none_or(|leader| {
            let is_unreachable = |node| leader.reports().fresh_report(now, cluster, node).is_none();
            plan.blocked.is_some()
                && group.counted_members().chain(group.watchers.iter().copied()).any(is_unreachable)
        });
    Ok(plan)
}

/// Returns the group as a rollout with `allow_downtime` would find it, once its dead servers no
/// longer count for the cap.
fn with_downtime_allowed(local_node: &Node, now: Instant, group: &Group) -> Group {
    let mut group = group.clone();
    group.policy.max_unavailable.allow_downtime = true;
    for node in Vec::from_iter(
        group.counted_members().filter(|node| is_unreachable(local_node, now, *node)),
    ) {
        if group.can_spare_one()
            && let Some(member) = Arc::make_mut(&mut group.members).get_mut(&node)
        {
            member.state = MemberState::Absent;
        }
    }
    if group.policy.strategy == RolloutStrategy::Canary && group.counted_members().count() == 1 {
        group.policy.stages = vec![100];
    }
    group
}

/// Returns whether this node is the leader and has no recent report from `node`.
fn is_unreachable(local_node: &Node, now: Instant, node: NodeId) -> bool {
    local_node.coordinator().is_some_and(|leader| {
        leader.reports().fresh_report(now, local_node.cluster(), node).is_none()
    })
}

/// Warns about a task that runs on only one server, although each server has its own database among
/// the persisted paths.
fn single_migration_warning(
    tasks: &[TaskSummary],
    persisted_paths: &BTreeSet<&String>,
) -> Option<String> {
    let task = tasks
        .iter()
        .find(|it| !it.each_server)
        .filter(|_| tasks.iter().all(|it| !it.each_server))?;
    let database = persisted_paths.iter().find(|it| is_database(Path::new(it)))?;
    Some(format!(
        "each server has its own SQLite database {}, and the task {} runs on only one of them. If it changes the database, give it \
         each_server = true in baton.toml",
        database.escape_debug(),
        task.name
    ))
}

pub(super) fn planned_stages(group: &Group) -> Vec<PlannedStage> {
    let stage = |stage| PlannedStage {
        servers: group.stage_quota(stage),
        share_of_users: group.share_of_users(stage),
    };
    (0..group.policy.stages.len()).map(stage).collect()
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

/// Reports a release of an earlier rollout that every server has deleted. A new rollout would wait
/// for it forever.
fn deleted_release_blocker(
    local_node: &Node,
    now: Instant,
    group: &Group,
    release: ReleaseId,
) -> Option<String> {
    let reports = local_node.coordinator()?.reports();
    let is_earlier =
        group.stable != Some(release) && group.rollouts.iter().any(|it| it.release == release);
    let is_deleted =
        reports.has_waited_for_reports(now) && reports.nodes_with_release(release).next().is_none();
    (is_earlier && is_deleted).then(|| {
        format!(
            "no server has {} any more: build it again, and deploy its files with another --version",
            local_node.cluster().version_of(release)
        )
    })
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

/// Returns the reasons why the balancer would not notice a drain. Only the leader knows whether the
/// agent-checks work.
fn balancer_warnings(
    local_node: &Node,
    now: Instant,
    group_name: &GroupName,
    group: &Group,
) -> Vec<String> {
    let cluster = local_node.cluster();
    if !group.is_watched() {
        let shows_plain_files = group.stable.is_some_and(|release| cluster.is_plain(release));
        if group.has_activation() || shows_plain_files {
            return Vec::new();
        }
        let has_hooks = |node| {
            let service = local_node
                .coordinator()
                .and_then(|leader| leader.reports().service(now, cluster, group_name, node));
            service.is_some_and(|it| it.has_hooks)
        };
        // A server with a shared socket is never drained.
        if group.members.iter().all(|(node, member)| {
            member.ports.side_by_side == Some(SideBySide::Socket) || has_hooks(*node)
        }) {
            return Vec::new();
        }
        let text = format!(
            "{NO_BALANCER} of {group_name}: requests that reach a server during its restart fail, unless hooks or a \
             balancer_delay keep them away. If HAProxy sends to {group_name}, run on its server: {}. If nginx does: {}. For any other balancer: {}, or let it check the health path, /{group_name} on port 7401",
            suggest(Fix::apply_haproxy(group_name)),
            suggest(Fix::apply_nginx(group_name)),
            suggest(Fix::create_group(group_name).option("--behind", "ITS_ADDRESS"))
        );
        return vec![text];
    }
    let Some(coordinator) = local_node.coordinator() else { return Vec::new() };
    if let Some(read_problem) = coordinator.reports().read_problem(now, cluster, group_name, group)
    {
        return vec![read_problem.text];
    }
    let reports = coordinator.reports();
    let agent_check_of = |node: &NodeId| {
        let traffic = reports.traffic(now, cluster, group_name, *node)?;
        let servers = group.watchers.iter().flat_map(|watcher| {
            reports.balancer_entries(now, cluster, (group_name, group), *watcher)
        });
        let mut own_servers = servers.filter(|(id, server, _)| {
            id.node == *node && server.agent_check == traffic.agent_check
        });
        Some((
            cluster.node_name(*node)
                + &own_servers.next().map(|(_, it, _)| it.address_suffix()).unwrap_or_default(),
            traffic.agent_check,
        ))
    };
    let agent_checks = group.members.keys().filter_map(agent_check_of);
    let warning = |(server, state)| match state {
        AgentCheckState::Works => None,
        AgentCheckState::Unreachable => Some(format!(
            "the balancer cannot connect to the agent-check of {server}. For the cause: {}",
            suggest(Fix::doctor())
        )),
        AgentCheckState::Missing => Some(format!(
            "the balancer has no agent-check for {server}, and would go on sending to it: on its machine, \
             run {}",
            suggest(Fix::apply_haproxy(group_name))
        )),
    };
    let config_warnings = reports.config_warnings(now, cluster, (group_name, group));
    let config_warnings = config_warnings.map(|(node, config_warning)| {
        format!(
            "on {}, {}\n    {}",
            cluster.node_name(node),
            config_warning.problem,
            config_warning.fix
        )
    });
    agent_checks.filter_map(warning).chain(config_warnings).collect()
}

fn memory_warning(
    local_node: &Node,
    now: Instant,
    group: &GroupName,
    node: NodeId,
) -> Option<String> {
    let service =
        local_node.coordinator()?.reports().service(now, local_node.cluster(), group, node)?;
    let MemoryShortage { used_mib, available_mib } = service.memory_shortage?;
    Some(format!(
        "{} may lack memory for a second instance: the service uses up to {used_mib} MiB, and {available_mib} MiB are available",
        local_node.cluster().node_name(node)
    ))
}

/// Warns about a balancer whose own sticky cookie sends a canary more than its share of the users.
fn sticky_cookie_warning(
    local_node: &Node,
    now: Instant,
    name: &GroupName,
    group: &Group,
) -> Option<String> {
    group.share_of_users(0)?;
    let balancer_node =
        local_node.coordinator()?.reports().sticky_balancer(now, local_node.cluster(), name)?;
    Some(format!(
        "HAProxy on {balancer_node} binds users to servers with `cookie`, so earlier users of a canary's server return to it, beyond \
         its share. To let baton bind them, remove that option, and on {balancer_node}: {}",
        suggest(Fix::apply_haproxy(name))
    ))
}

/// Returns the reasons why a rollout would be rejected, or would wait for an admin.
fn blockers(
    local_node: &Node,
    now: Instant,
    name: &GroupName,
    group: &Group,
    planned: &PlannedRelease,
    release: Option<ReleaseId>,
) -> Vec<String> {
    let cluster = local_node.cluster();
    let mut blockers = Vec::new();
    if local_node.leader().is_none() {
        blockers.push(format!(
            "no quorum: too few voters reach each other ({})",
            suggest(Fix::status())
        ));
    }
    let conflicting_rollout = cluster.conflicting_rollout(group, release);
    match (planned, conflicting_rollout, &group.service) {
        (_, Some(active), _) => blockers.push(active.conflict().to_string()),
        (PlannedRelease::New(service, _), None, Some(current_service))
            if service != current_service =>
        {
            blockers.push(cluster.wrong_service_error(name, current_service, service).to_string());
        }
        _ => {}
    }
    match release {
        Some(release) if conflicting_rollout.is_none() => {
            let direction = match planned {
                PlannedRelease::NewOrEarlier(_) => group.direction_to(release),
                _ => RolloutDirection::Forward,
            };
            let rejection = rejection(local_node, name, group, release, direction);
            blockers.extend(rejection.map(|it| it.to_string()));
        }
        _ => {
            blockers.extend(group.planned_limit(cluster.level()).err().map(|it| it.to_string()));
            blockers.extend(cluster.blue_green_blocker(name, group));
        }
    }
    let is_rollback = cluster.level() >= Level::FOURTH
        && release.is_some_and(|id| group.completed.contains(&id) && group.stable != Some(id));
    match cluster.hotfix_advice((name, group), release, |node| {
        local_node
            .coordinator()
            .is_some_and(|it| it.reports().is_silent_for_all(now, cluster, node))
    }) {
        _ if is_rollback => {}
        Some(advice) => {
            blockers.retain(|blocker| *blocker != CapError::SingleServer.to_string());
            blockers.push(advice.text);
        }
        None => blockers.extend(unreachable_members_blocker(local_node, now, group)),
    }
    blockers.extend(
        balancer_blocker(local_node, now, name, group)
            .filter(|_| !is_rollback || cluster.level() < Level::FIFTH),
    );
    blockers.extend(unmeasurable_gate(local_node, now, name, group));
    // Replace `GROUP` only as part of the command: a version or a variable name may contain it too.
    let command = format!("group set {name}");
    blockers
        .iter()
        .map(|text| with_current_names(text).replace("group set GROUP", &command))
        .collect()
}

/// Returns why the replicated log would reject the rollout now, ignoring freeze windows.
fn rejection(
    local_node: &Node,
    name: &GroupName,
    group: &Group,
    release: ReleaseId,
    direction: RolloutDirection,
) -> Option<CommandRejection> {
    let (group_name, expected, person) = (name.clone(), group.generation, String::new());
    let new_rollout = NewRollout {
        group: group_name,
        release,
        expected_generation: expected,
        direction,
        person,
        skips_error_guard: false,
        allow_downtime: false,
    };
    let rejection = local_node
        .cluster()
        .check_rollout(group, &new_rollout, UnixTime(unix_time().as_secs()))
        .err();
    rejection.filter(|rejection| !matches!(rejection, CommandRejection::Frozen { .. }))
}

/// Names a balancer that its node cannot read, or that cannot follow a shift to a second port.
fn balancer_blocker(
    local_node: &Node,
    now: Instant,
    name: &GroupName,
    group: &Group,
) -> Option<String> {
    group.counted_members().next()?;
    let (cluster, reports) = (local_node.cluster(), local_node.coordinator()?.reports());
    let has_second_port =
        |node: &NodeId| group.members.get(node).is_some_and(|it| it.ports.has_second_port());
    let blocker = || {
        group
            .counted_members()
            .filter(has_second_port)
            .find_map(|node| reports.balancer_blocker(now, cluster, name, node))
    };
    reports.read_problem(now, cluster, name, group).or_else(blocker).map(|it| it.text)
}

/// Names a gate that no server can measure. The rollout would wait for it.
fn unmeasurable_gate(
    local_node: &Node,
    now: Instant,
    name: &GroupName,
    group: &Group,
) -> Option<String> {
    let (cluster, reports) = (local_node.cluster(), local_node.coordinator()?.reports());
    let mut gates = group.policy.gates.iter().filter(|gate| !gate.is_approval());
    gates.find_map(|gate| reports.unmeasurable_reason(now, cluster, name, gate))
}

/// Names the unreachable members if they use up the cap, because then no other member gets a
/// permit.
fn unreachable_members_blocker(local_node: &Node, now: Instant, group: &Group) -> Option<String> {
    let (cluster, reports) = (local_node.cluster(), local_node.coordinator()?.reports());
    let limit = group.planned_limit(cluster.level()).ok()? as usize;
    let unreachable_members =
        group.counted_members().filter(|node| reports.fresh_report(now, cluster, *node).is_none());
    let unreachable_members: Vec<_> =
        unreachable_members.map(|node| cluster.node_name(node)).collect();
    (unreachable_members.len() >= limit.max(1)).then(|| {
        let names = unreachable_members.join(", ");
        match group.can_switch_files {
            true => format!(
                "{names} cannot be reached, so the rollout could not end: bring it back first"
            ),
            false => format!(
                "{names} cannot be reached, and at most {limit} may be down: bring it back first"
            ),
        }
    })
}
