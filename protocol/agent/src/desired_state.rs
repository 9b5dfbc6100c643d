//! The part of the cluster state that concerns one node: its assignments (one for each of its
//! groups), its permits (permissions to take a service out of use or to run a task) and the
//! releases that it needs.
//!
//! The agent sees the replicated log only through [`DesiredState`].

use std::collections::{BTreeMap, BTreeSet};

use crate::controller::{Assignment, HeldPermit, VariableAccess};
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, Incarnation, NodeId, PermitId, ReleaseId};
use baton_base::level::Level;
use baton_base::mutant::{self, Mutant};
use baton_document::policy::Policy;
use baton_mesh::signed_header::SignedHeader;
use baton_rollout::gate::state::GatedStages;
use baton_rollout::group::state::{Group, GroupMember, MemberState};
use baton_rollout::job::state::{OpenRun, RunId};
use baton_rollout::maintenance::agent::HeldMaintenance;
use baton_rollout::maintenance::state::Maintenance;
use baton_rollout::permit::state::{Permit, RolloutStep};
use baton_rollout::release::prefetch::ReleaseHistory;
use baton_rollout::rollout::state::Rollout;
use baton_rollout::state::ClusterState;
use baton_rollout::task::agent::HeldTask;
use baton_rollout::worker::state::{WorkerLimits, WorkerLimitsByGroup};
use baton_traffic::visit::VisitRule;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DesiredState {
    /// Last incarnation (run of the daemon) that the log has confirmed for the node; `None` while
    /// it is not a member.
    pub incarnation: Option<Incarnation>,
    /// Releases that were removed from the mesh.
    pub abandoned_releases: Vec<ReleaseId>,
    /// Feature level of the mesh.
    pub level: Level,
    /// Assignment of the node in each of its groups.
    pub assignments: BTreeMap<GroupName, Assignment>,
    /// Open permit for maintenance of the node.
    pub maintenance: Option<HeldMaintenance>,
    /// Open permit for a task that the node runs.
    pub task: Option<HeldTask>,
    /// Runs of jobs that the leader has given to the node.
    pub job_runs: BTreeMap<RunId, OpenRun>,
    /// Latest job runs on this node that the log records as interrupted.
    pub interrupted_runs: BTreeSet<RunId>,
    /// Removed groups whose services the node must stop.
    pub removed_groups: BTreeSet<GroupName>,
    /// Release history of each group of the node. The newest releases of these services are fetched
    /// in advance.
    pub histories: BTreeMap<GroupName, ReleaseHistory>,
    /// Releases that the node's groups run, roll out or may roll back to.
    pub required_releases: BTreeMap<ReleaseId, SignedHeader>,
    /// Releases that were seeded for groups of the node.
    pub seeded_releases: Vec<SignedHeader>,
    /// Releases that predate this log. The node keeps those that it has, and gives them their new
    /// signatures.
    pub inherited_releases: BTreeMap<ReleaseId, SignedHeader>,
    /// Stages whose gates are to be measured, if the node can measure any.
    pub gated_stages: GatedStages,
    /// Limits for the workers of each group.
    pub worker_limits: WorkerLimitsByGroup,
}

impl DesiredState {
    /// Extracts the state that concerns `node`.
    pub fn for_node(cluster: &ClusterState, node: NodeId) -> Self {
        let incarnation = cluster.members().get(&node).map(|it| it.incarnation);
        let maintenance = cluster.permit_of(node).and_then(|permit| {
            let is_upgrade = permit.maintenance()?.is_upgrade();
            let Maintenance { state, unhealthy_in: ill_in, .. } = permit.maintenance()?.clone();
            Some(HeldMaintenance {
                permit: permit.id,
                phase: permit.phase,
                state,
                unhealthy_in: ill_in,
                is_upgrade,
            })
        });
        let task = cluster.permits_of(node).find_map(|permit| {
            Some(HeldTask { permit: permit.id, phase: permit.phase, run: permit.task()?.clone() })
        });
        let mut desired =
            Self { incarnation, level: cluster.level(), maintenance, ..Self::default() };
        desired.job_runs = cluster.open_runs().filter(|(_, run)| run.node == node).collect_map();
        let job_releases = desired.job_runs.values().map(|run| run.release);
        let releases_in_use = job_releases.chain(task.as_ref().map(|task| task.run.release));
        let with_header = |id| Some((id, cluster.releases().get(&id)?.signed.clone()));
        desired.required_releases = releases_in_use.filter_map(with_header).collect_map();
        let pending_removals = cluster
            .pending_group_removals()
            .filter(|(_, uncleared_nodes)| uncleared_nodes.contains(&node));
        desired.removed_groups = pending_removals.map(|(name, _)| name.clone()).collect_set();
        desired.abandoned_releases = cluster.abandoned_releases().to_vec();
        desired.task = task;
        desired.inherited_releases =
            cluster.inherited_releases().map(|(id, it)| (id, it.signed.clone())).collect_map();
        desired.worker_limits = desired
            .removed_groups
            .iter()
            .map(|name| (name.clone(), WorkerLimits::default()))
            .collect_map();
        for (name, group) in cluster.groups() {
            desired
                .worker_limits
                .extend(WorkerLimits::for_node(group, node).map(|limits| (name.clone(), limits)));
            for job in group.job_schedule.jobs.values() {
                desired
                    .interrupted_runs
                    .extend(job.interrupted_on(node).map(|due| job.id(name, due)));
            }
            if let Some(member) = group.members.get(&node) {
                desired.add_group(cluster, (name, group), (node, member));
            }
        }
        desired
    }

    /// Returns the releases that the node is about to start, each with its permit. A new member
    /// needs no permit, and a member that waits in a rollout has none yet.
    pub(super) fn pending_starts(&self) -> BTreeSet<(Option<PermitId>, ReleaseId)> {
        let pending_start = |assignment: &Assignment| match &assignment.held_permit {
            Some(held) => Some((Some(held.id), held.release)),
            None => assignment
                .installable_release
                .filter(|_| assignment.member_state == MemberState::New)
                .or(assignment.upcoming_release)
                .map(|it| (None, it)),
        };
        let task = self.task.as_ref().map(|task| (Some(task.permit), task.run.release));
        self.assignments.values().filter_map(pending_start).chain(task).collect_set()
    }

    fn add_group(
        &mut self,
        cluster: &ClusterState,
        (name, group): (&GroupName, &Group),
        (node, member): (NodeId, &GroupMember),
    ) {
        let permit = cluster.permit_in(name, node);
        let permit_and_step = permit.and_then(|permit| Some((permit, permit.step()?)));
        let permit_and_step = permit_and_step.filter(|(_, step)| step.group == *name);
        let assignment = Assignment {
            member_state: member.state,
            installable_release: group.installable_release(),
            catch_up_release: cluster.desired_release(name, node),
            target: group.active_rollout().and_then(Rollout::target),
            upcoming_release: upcoming_release(cluster, (name, group), member).filter(|_| {
                permit_and_step.is_none()
                    && permit.is_none_or(|open_permit| open_permit.task().is_none())
            }),
            last_rollout: group.last_rollout(),
            min_healthy: cluster.min_healthy(group),
            may_skip_min_healthy: group.document.policy.min_healthy
                == Policy::default().min_healthy,
            is_rollback: group.is_rolling_back(),
            shares_failures: group.members.len() > 1,
            is_last_server: is_last_server(cluster, group, node),
            is_joining: cluster.is_joining(group, node),
            is_first_release: group.stable.is_none()
                && member.state == MemberState::New
                && !group.has_activation(),
            attempt: group.active_rollout().map(|active| (active.id, active.resume_count)),
            held_permit: permit_and_step.map(|(permit, step)| held_permit(group, permit, step)),
            is_watched: group.is_watched(),
            has_external_balancer: group.has_external_balancer(),
            is_retry: group.is_retrying(),
            may_be_down: group.document.policy.allow_downtime
                || (group.has_downtime_consent() && group.counted_members().count() == 1),
            has_hooks: false,
            has_activation: false,
            mixes_files: group.members.len() > 1
                && (!group.has_balancer_site() || group.can_switch_files),
            has_port: false,
            persist_paths: Vec::new(),
            side_by_side: None,
            slots_changing_port: [false; 2],
            loses_second_port: group.is_defined && group.document.second_port.is_none(),
            leaves_group: group.is_draining_to_leave(node),
            running_release: member.running,
            standby: group.standby(),
            assets_release: group
                .active_rollout()
                .and_then(|rollout| cluster.assets_to_share(rollout)),
            room_release: cluster.release_needing_room(group),
            canary: group.canary_stage(),
            outdated_settings: member.outdated_settings.clone(),
            settings: cluster.desired_settings(name, node),
            access: match group.settings.is_readable_by(node) {
                true => cluster
                    .inconsistency(group, node)
                    .map_or(VariableAccess::Open, VariableAccess::Blocked),
                false if cluster.may_read(name, node) => VariableAccess::Awaited,
                false => VariableAccess::Denied,
            },
            visit_rule: visit_rule(cluster, group, permit_and_step.map(|(permit, _)| permit)),
            site: group.rollouts.iter().rev().find_map(|it| it.observations.site.clone()),
        };
        let active = group.active_rollout();
        let rollout_releases =
            active.map(|it| [Some(it.release), it.previous]).into_iter().flatten();
        let release_ids =
            rollout_releases.chain([group.stable, permit_and_step.map(|(_, step)| step.release)]);
        for id in release_ids.flatten() {
            if let Some(release) = cluster.releases().get(&id) {
                self.required_releases.insert(id, release.signed.clone());
            }
        }
        self.assignments.insert(name.clone(), assignment);
        self.seeded_releases.extend(cluster.seeded_releases(group).map(|it| it.signed.clone()));
        let history = cluster.release_history(name).map(|history| (name.clone(), history));
        self.histories.extend(history);
    }
}

/// Returns whether all other members are new, absent or in maintenance (rule Last server of
/// `docs/safety.md`).
fn is_last_server(cluster: &ClusterState, group: &Group, node: NodeId) -> bool {
    let may_serve = |(other, member): (&NodeId, &GroupMember)| {
        *other != node
            && matches!(member.state, MemberState::Counted | MemberState::Quarantined)
            && !cluster
                .permits_of(*other)
                .any(|permit| permit.maintenance().is_some() && permit.has_begun())
    };
    group.present_members().any(|present| present == node)
        && !group.members.iter().any(may_serve)
        && !mutant::active(Mutant::LastServerLeaves)
}

/// Returns how the visit (baton's own test requests to a new instance) affects the rollout. A
/// permit of an aborted rollout keeps its rule, so that an abort cannot put a failed instance into
/// service.
fn visit_rule(cluster: &ClusterState, group: &Group, permit_held: Option<&Permit>) -> VisitRule {
    let rollout = group
        .rollouts
        .iter()
        .next_back()
        .filter(|rollout| permit_held.is_some() || !rollout.phase.is_over());
    match rollout {
        _ if cluster.is_trusted_rollback(group) => VisitRule::Off,
        // A page request would reach the database that an admin is working on.
        _ if group.maintenance().is_some() => VisitRule::Off,
        Some(it)
            if it.is_rolling_back() || permit_held.is_some_and(|permit| it.is_control(permit)) =>
        {
            VisitRule::Off
        }
        Some(it) if it.skips_error_guard || !group.document.policy.error_guard => VisitRule::Warns,
        Some(_) => VisitRule::Decides,
        None => VisitRule::Off,
    }
}

fn held_permit(group: &Group, permit: &Permit, step: &RolloutStep) -> HeldPermit {
    let active = group.active_rollout().filter(|active| active.id == step.rollout);
    let may_start = active.is_some_and(Rollout::may_start);
    HeldPermit {
        id: permit.id,
        rollout: step.rollout,
        release: step.release,
        phase: permit.phase,
        has_failed: step.failure.is_some(),
        may_start,
        only_prepares: step.only_prepares && !mutant::active(Mutant::ShiftBeforeSwitch),
        forces_restart: active.is_some_and(Rollout::restarts_all),
        is_rollback: group.active_rollback_target().is_some(),
    }
}

/// Returns the rollout's release if this member has yet to start it, but only once a task or
/// another member has got a permit. Preparing any earlier would only slow down the first member.
fn upcoming_release(
    cluster: &ClusterState,
    (name, group): (&GroupName, &Group),
    member: &GroupMember,
) -> Option<ReleaseId> {
    let target = group
        .active_rollout()?
        .target()
        .filter(|release| member.running.is_some_and(|running| running != *release))?;
    let mut steps = cluster.permits_in(name).filter_map(|permit| permit.step());
    let has_begun = steps.any(|step| step.group == *name && step.release == target)
        || cluster.task_permit(name).is_some()
        || group.active_rollout()?.tasks.iter().any(|task| task.permit.is_some())
        || group.members.values().any(|it| it.running == Some(target));
    has_begun.then_some(target)
}
