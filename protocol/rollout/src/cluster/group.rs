//! Groups. A group is the set of nodes that run one service, with its policy and its rollouts.
//!
//! The cap limits how many members may be out of service at once, and a member needs a permit to go
//! out. Only counted members (N in `docs/safety.md`) make up the size of a group for the cap. New,
//! quarantined and absent members do not count.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::cluster::ClusterState;
use crate::cluster::absence::ABSENT_AFTER_MIN;
use crate::cluster::balancers::Balancers;
use crate::cluster::cap::CapError;
use crate::cluster::command::RolloutDirection;
use crate::cluster::event::{ClusterEvent, CommandRejection};
use crate::cluster::health::GroupHealth;
use crate::cluster::job::JobSchedule;
use crate::cluster::policy::{Policy, PolicyChange, RolloutStrategy};
use crate::cluster::prefetch::{KEEP_DEFAULT, KEEP_MAX};
use crate::cluster::release::RegisteredRelease;
use crate::cluster::rollout::{Rollout, RolloutPhase};
use crate::cluster::settings::ReplicatedSettings;
use crate::cluster::zones::ZonePolicy;
use baton_base::codec::Field;
use baton_base::collect::CollectTree as _;
use baton_base::id::{Generation, GroupName, NodeId, ReleaseId, RolloutId, Sequence, ServiceName};
use baton_base::limits::{GROUPS_MAX, REASON_BYTES_MAX, WATCHERS_MAX};
use baton_base::mutant::{self, Mutant};
use baton_base::slot::{SideBySide, Slot};
use baton_base::text;
use baton_mesh::trust::certificate::MemberRole;
use baton_spec::task::TaskTime;

const STAGES_MAX: usize = 32;

const GATES_MAX: usize = 16;

const FREEZE_WINDOWS_MAX: usize = 64;

/// Group of nodes that run the same service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    pub policy: Policy,
    /// Number that grows with each change of the policy, the members, the watchers or a rollout's
    /// phase.
    pub generation: Generation,
    pub members: Arc<BTreeMap<NodeId, GroupMember>>,
    /// Service of the group, set by its first rollout or by an admin.
    pub service: Option<ServiceName>,
    /// Last release that a rollout completed.
    pub stable: Option<ReleaseId>,
    /// Releases that rollouts have completed, oldest first. A rollback to one of them needs no new
    /// signature.
    pub completed: Vec<ReleaseId>,
    /// Highest release sequence number that a rollout has completed.
    pub sequence: Option<Sequence>,
    /// Rollouts, oldest first. Only the last one can be under way.
    pub rollouts: Vec<Rollout>,
    /// Release of the last rollout that a git push has started. No later push starts another
    /// rollout of this release.
    #[serde(rename = "followed")]
    pub last_followed_release: Option<ReleaseId>,
    /// Members that watch the group's balancers, and report where those send traffic.
    pub watchers: BTreeSet<NodeId>,
    /// Scheduled jobs.
    #[serde(rename = "timetable", with = "Field::<4>")]
    pub job_schedule: JobSchedule,
    /// Crashes and alarms.
    #[serde(with = "Field::<4>")]
    pub health: GroupHealth,
    /// Whether `stable` consists of files only, so that every server can replace it without a
    /// restart.
    #[serde(rename = "switches_files", with = "Field::<4>")]
    pub can_switch_files: bool,
    /// Definition, variables and secrets.
    #[serde(with = "Field::<4>")]
    pub settings: ReplicatedSettings,
    /// Balancers that are off or lost, and the certificates of each.
    #[serde(with = "Field::<5>")]
    pub balancers: Balancers,
    /// Only the previous release reads this. Every group protects its databases.
    #[serde(with = "Field::<6>")]
    pub protects_databases: bool,
    /// Release that was last seeded for the group while it had no service.
    #[serde(with = "Field::<7>")]
    pub seeded_release: Option<ReleaseId>,
    /// Plain releases that were seeded ahead of their rollouts, oldest first. Each was newer than all
    /// that the group had completed, and stays so until it is completed or removed.
    #[serde(with = "Field::<8>")]
    pub seeded_ahead: Vec<ReleaseId>,
}

/// State of a node as a member of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupMember {
    /// The member's state, which decides whether it counts.
    #[serde(rename = "standing")]
    pub state: MemberState,
    /// Release on which the member last proved ready, or to which it was switched.
    pub running: Option<ReleaseId>,
    /// Whether the member has proved a green instance ready in the last rollout.
    pub prepared: bool,
    /// Slot of the last green instance that the member has proved under a permit.
    pub green_slot: Slot,
    /// Ports that the member reported.
    pub ports: Ports,
    /// Names of the settings that have changed on the node since the service was started. A restart
    /// applies them.
    #[serde(rename = "outdated")]
    pub outdated_settings: Option<String>,
    /// Whether the member runs an activation command (rule Activation of `docs/safety.md`). The
    /// program that this command reloads serves without baton, so the member counts from its join on.
    #[serde(with = "Field::<7>")]
    pub has_activation: bool,
}

/// Ports of a member's service, as far as its configuration names them. Balancers are configured
/// with them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ports {
    /// Port of the service.
    pub service: Option<u16>,
    /// Port of the node's agent check.
    pub agent_check: Option<u16>,
    /// How the second slot is reached, if the member has one.
    pub side_by_side: Option<SideBySide>,
}

impl Ports {
    /// Returns whether the second slot has its own port, so that balancers see each slot as a
    /// separate server.
    pub fn has_second_port(self) -> bool {
        matches!(self.side_by_side, Some(SideBySide::Port(_)))
    }

    /// Returns the slots that are servers in the balancers.
    pub fn balanced_slots(self) -> impl Iterator<Item = Slot> {
        Slot::BOTH.into_iter().filter(move |slot| *slot == Slot::First || self.has_second_port())
    }

    /// Returns the port on which the instance in a slot serves.
    pub fn for_slot(self, slot: Slot) -> Option<u16> {
        match (slot, self.side_by_side) {
            (Slot::Second, Some(SideBySide::Port(port))) => Some(port),
            _ => self.service,
        }
    }
}

/// Role of a member in the group's count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[cfg_attr(feature = "schemas", schemars(rename = "Standing"))]
pub enum MemberState {
    /// Member that has never proved ready. Neither counted nor reported as unavailable, and needs no permit.
    New,
    /// Member that counts (in N).
    Counted,
    /// Member that a person has excluded from the count, because it is unhealthy for long.
    Quarantined,
    /// Member that has been silent for long, and gets no users. It counts again when it is back.
    Absent,
}

baton_base::display_as_serialized!(MemberState);

impl Group {
    pub(crate) fn new() -> Self {
        Self {
            policy: Policy { zones: ZonePolicy::Keep, ..Policy::default() },
            generation: Generation(1),
            members: Arc::default(),
            service: None,
            stable: None,
            completed: Vec::new(),
            sequence: None,
            rollouts: Vec::new(),
            last_followed_release: None,
            watchers: BTreeSet::new(),
            job_schedule: JobSchedule::default(),
            health: GroupHealth::default(),
            can_switch_files: false,
            settings: ReplicatedSettings::default(),
            balancers: Balancers::default(),
            protects_databases: true,
            seeded_release: None,
            seeded_ahead: Vec::new(),
        }
    }

    /// Returns the members that count (N), ordered by id.
    pub fn counted_members(&self) -> impl Iterator<Item = NodeId> {
        let is_counted =
            |(_, member): &(&NodeId, &GroupMember)| member.state == MemberState::Counted;
        self.members.iter().filter(is_counted).map(|(node, _)| *node)
    }

    /// Returns whether the group has a server left if `node` is quarantined.
    pub fn can_do_without(&self, node: NodeId) -> bool {
        self.present_members().any(|other| other != node)
    }

    /// Returns the members that count now or will count: all except the quarantined and the absent
    /// ones.
    pub fn present_members(&self) -> impl Iterator<Item = NodeId> {
        let is_present = |(_, member): &(&NodeId, &GroupMember)| {
            matches!(member.state, MemberState::New | MemberState::Counted)
        };
        self.members.iter().filter(is_present).map(|(node, _)| *node)
    }

    /// Returns how many members must be updated by the end of `stage`, rounded up.
    pub fn stage_quota(&self, stage: usize) -> usize {
        let total = self.counted_members().count();
        let share = self.policy.stages.get(stage).copied().unwrap_or(100);
        (total * usize::from(share)).div_ceil(100).clamp(1.min(total), total)
    }

    /// Returns whether `node` counts (is in N).
    pub fn counts(&self, node: NodeId) -> bool {
        self.members.get(&node).is_some_and(|member| member.state == MemberState::Counted)
    }

    pub(super) fn members_mut(&mut self) -> &mut BTreeMap<NodeId, GroupMember> {
        Arc::make_mut(&mut self.members)
    }

    /// Returns the rollout under way.
    pub fn active_rollout(&self) -> Option<&Rollout> {
        self.rollouts.last().filter(|rollout| !rollout.phase.is_over())
    }

    pub(super) fn active_rollout_mut(&mut self) -> Option<&mut Rollout> {
        self.rollouts.last_mut().filter(|rollout| !rollout.phase.is_over())
    }

    /// Returns whether no member has yet proved that it can run the active rollout's release. Until
    /// one has, only one server is updated. A release that the group completed earlier counts as
    /// proven, except for a restart.
    pub fn awaits_first_proof(&self) -> bool {
        if mutant::active(Mutant::FirstNotAlone) {
            return false;
        }
        self.active_rollout().is_some_and(|rollout| {
            let has_proved_release = |member: &GroupMember| {
                member.state == MemberState::Counted
                    && (member.prepared || member.running == Some(rollout.release))
            };
            !rollout.is_rolling_back()
                && (rollout.is_restart || !self.completed.contains(&rollout.release))
                && !self.members.values().any(has_proved_release)
        })
    }

    /// Returns the release that a member without a permit installs: the stable one, or that of the
    /// first rollout, once its tasks are done.
    pub fn installable_release(&self) -> Option<ReleaseId> {
        let first_rollout =
            self.active_rollout().filter(|rollout| rollout.next_task(TaskTime::Before).is_none());
        self.stable.or_else(|| first_rollout.map(|rollout| rollout.release))
    }

    /// Returns the facts by which admins have lifted problems.
    pub fn intended(&self) -> &BTreeSet<String> {
        static NONE: BTreeSet<String> = BTreeSet::new();
        self.settings.definition.as_ref().map_or(&NONE, |definition| &definition.intended)
    }

    /// Returns the release that the group is rolling back to, after a failure or at an admin's
    /// request.
    pub fn active_rollback_target(&self) -> Option<ReleaseId> {
        let is_rollback = |rollout: &&Rollout| {
            rollout.is_rolling_back()
                || self.rollback_candidates().any(|old| old == rollout.release)
        };
        self.active_rollout().filter(is_rollback)?.target()
    }

    /// Returns the releases that were in service before the current one, latest first. The group
    /// can roll back to them as long as its members keep them.
    pub fn rollback_candidates(&self) -> impl Iterator<Item = ReleaseId> {
        let earlier_releases =
            self.completed.iter().rev().filter(|release| self.stable != Some(**release));
        let count = self.policy.keep_releases.unwrap_or_default().max(KEEP_DEFAULT) - 1;
        earlier_releases.take(count.into()).copied()
    }

    /// Returns the release that a rollback of the last rollout leads to. A repeated rollback must
    /// not bring back the release that the first rollback removed. Restarts change no release, so
    /// they are skipped.
    pub fn rollback_target(&self) -> Option<ReleaseId> {
        if let Some(release) = self.aborted_rollback_target() {
            return Some(release);
        }
        let is_relevant = |rollout: &Rollout| {
            (rollout.previous.is_some() && !rollout.is_restart)
                || !(rollout.phase.is_over() || rollout.is_catch_up)
        };
        let position = self.rollouts.iter().rposition(is_relevant)?;
        let (earlier_rollouts, [last_change, restarts @ ..]) =
            self.rollouts.split_at_checked(position)?
        else {
            return None;
        };
        // After an aborted rollout, a restart has already brought the previous release back.
        if !restarts.is_empty() && last_change.phase != RolloutPhase::Done {
            return None;
        }
        let has_returned = last_change.phase.is_over()
            && earlier_rollouts.iter().any(|it| it.shows_completed(last_change.release));
        last_change.previous.filter(|_| !last_change.is_rolling_back() && !has_returned)
    }

    /// If the last rollout was a rollback and was aborted, returns the release that it was to reach.
    fn aborted_rollback_target(&self) -> Option<ReleaseId> {
        let (last, earlier_rollouts) = self.rollouts.split_last()?;
        let first_position =
            |release| earlier_rollouts.iter().position(|it| Some(it.release) == release);
        let is_rollback = match self.stable == Some(last.release) {
            true => self.runs_several_releases(),
            // Otherwise it was to bring back a release that a rollback has removed.
            false => {
                self.completed.contains(&last.release)
                    && first_position(Some(last.release)) <= first_position(self.stable)
            }
        };
        (last.phase == RolloutPhase::Aborted && is_rollback).then_some(last.release)
    }

    /// Returns the direction of a rollout to `release`: back if it is a rollback candidate, forward
    /// otherwise.
    pub fn direction_to(&self, release: ReleaseId) -> RolloutDirection {
        match self.rollback_candidates().any(|earlier| earlier == release) {
            true => RolloutDirection::Back,
            false => RolloutDirection::Forward,
        }
    }

    /// Switches the group to `service`. Each service has its own sequence numbers, so the group's
    /// sequence is recomputed.
    pub(super) fn set_service(
        &mut self,
        service: &ServiceName,
        releases: &BTreeMap<ReleaseId, RegisteredRelease>,
    ) {
        if self.service.replace(service.clone()).is_some_and(|earlier| earlier != *service) {
            let completed = self.completed.iter().filter_map(|it| Some(&releases.get(it)?.header));
            self.sequence =
                completed.filter(|it| it.service == *service).map(|it| it.sequence).max();
        }
    }

    /// Returns whether any member runs an activation command.
    pub fn has_activation(&self) -> bool {
        self.members.values().any(|member| member.has_activation)
    }

    /// Returns the latest rollout, whether it is over or not.
    pub fn last_rollout(&self) -> Option<RolloutId> {
        self.rollouts.last().map(|rollout| rollout.id)
    }
}

impl ClusterState {
    /// Finds an earlier release of the group by its version, for a rollback. Two services may have
    /// the same version. The release that served before the last rollout wins, and then a release
    /// of the current service.
    pub fn earlier_release(&self, name: &GroupName, version: &str) -> Option<ReleaseId> {
        let group = self.groups.get(name)?;
        let header = |release: &ReleaseId| self.releases.get(release).map(|it| &it.header);
        let completed = || group.completed.iter().rev().copied();
        let releases_of_service = completed().filter(|release| {
            header(release).map(|header| &header.service) == group.service.as_ref()
        });
        let mut candidates =
            group.rollback_target().into_iter().chain(releases_of_service).chain(completed());
        candidates.find(|release| {
            header(release).is_some_and(|header| header.version.as_str() == version)
        })
    }

    pub(super) fn set_group(
        &mut self,
        name: &GroupName,
        change: &PolicyChange,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let group = self.groups.get(name).cloned().unwrap_or_else(Group::new);
        let policy = change.applied_to(&group.policy);
        check_policy(&policy)?;
        let mut group = Group { policy, generation: group.generation.next(), ..group };
        if let Some(service) =
            change.service.as_ref().filter(|it| group.service.as_ref() != Some(it))
        {
            group.active_rollout().map_or(Ok(()), |active| Err(active.conflict()))?;
            group.set_service(service, &self.releases);
        }
        self.check_new_policy(name, &group)?;
        *self.group_or_new(name)? = group;
        Ok(vec![ClusterEvent::GroupChanged(name.clone())])
    }

    /// Validates `group` after a change of its policy.
    pub(super) fn check_new_policy(
        &self,
        name: &GroupName,
        group: &Group,
    ) -> Result<(), CommandRejection> {
        check_policy(&group.policy)?;
        let old_policy =
            self.groups.get(name).map(|old_group| old_group.policy.clone()).unwrap_or_default();
        match group.planned_limit() {
            // A sole server needs consent to downtime for an update, but not for a policy change
            // that leaves the cap alone, or that revokes the consent.
            Err(CapError::SingleServer)
                if group.policy.max_unavailable == old_policy.max_unavailable
                    || old_policy.max_unavailable.allow_downtime => {}
            limit => _ = limit?,
        }
        self.groups.get(name).map_or(Ok(()), |old_group| old_group.check_share_kept(group))
    }

    pub(super) fn join_group(
        &mut self,
        name: &GroupName,
        node: NodeId,
        ports: Ports,
        has_activation: bool,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        if self.member_mut(node)?.role == MemberRole::Witness {
            return Err(CommandRejection::InvalidState("a witness runs no service".to_owned()));
        }
        self.check_joinable(name, node)?;
        let old_state = self.groups.get(name).and_then(|group| group.members.get(&node));
        let old_state = old_state.map(|member| member.state);
        let state = match old_state {
            None | Some(MemberState::New) if has_activation => {
                self.check_may_start_counting(name, node)?;
                MemberState::Counted
            }
            _ => old_state.unwrap_or(MemberState::New),
        };
        let group = self.group_or_new(name)?;
        let member = group.members_mut().entry(node).or_insert(GroupMember {
            state,
            running: None,
            prepared: false,
            green_slot: Slot::First,
            ports,
            outdated_settings: None,
            has_activation,
        });
        (member.state, member.ports, member.has_activation) = (state, ports, has_activation);
        if old_state != Some(state) {
            group.generation = group.generation.next();
        }
        Ok(vec![ClusterEvent::GroupChanged(name.clone())])
    }

    /// Removes `node` from a group. Fails while it holds a permit, because its service may be down.
    pub(super) fn leave_group(
        &mut self,
        name: &GroupName,
        node: NodeId,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        if let Some(permit) = self.permit_in(name, node) {
            let text = format!("the node leaves {name} once its permit {} is closed", permit.id);
            return Err(CommandRejection::InvalidState(text));
        }
        let group = self.group_mut(name)?;
        group.settings.remove_server(node);
        if group.members_mut().remove(&node).is_none() {
            return Ok(Vec::new());
        }
        group.generation = group.generation.next();
        Ok(vec![ClusterEvent::GroupChanged(name.clone())])
    }

    pub(super) fn set_outdated(
        &mut self,
        name: &GroupName,
        node: NodeId,
        changed_settings: Option<&str>,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let member = self.group_mut(name)?.members_mut().get_mut(&node);
        let member =
            member.ok_or_else(|| CommandRejection::Unknown(format!("node {node:?} in {name}")))?;
        member.outdated_settings =
            changed_settings.map(|names| text::shorten(names, REASON_BYTES_MAX));
        Ok(vec![ClusterEvent::GroupChanged(name.clone())])
    }

    pub(super) fn watch_balancer(
        &mut self,
        name: &GroupName,
        node: NodeId,
        is_watching: bool,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let node_name = self.members.get(&node).map(|it| it.name.clone());
        let group = self.group_mut(name)?;
        if is_watching
            && group.shared_watchers().count() >= WATCHERS_MAX
            && !group.watchers.contains(&node)
        {
            let text = format!("at most {WATCHERS_MAX} servers may read the balancers of {name}");
            return Err(CommandRejection::Limit(text));
        }
        if let Some(node_name) = node_name.filter(|_| is_watching) {
            group.balancers.mark_active(node, &node_name);
        }
        let changed =
            if is_watching { group.watchers.insert(node) } else { group.watchers.remove(&node) };
        if !changed {
            return Ok(Vec::new());
        }
        group.generation = group.generation.next();
        Ok(vec![ClusterEvent::GroupChanged(name.clone())])
    }

    pub(super) fn quarantine(
        &mut self,
        name: &GroupName,
        node: NodeId,
        is_quarantined: bool,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        if !is_quarantined {
            self.check_may_start_counting(name, node)?;
        }
        let group = self.group_mut(name)?;
        let member = group.members_mut().get_mut(&node);
        let member =
            member.ok_or_else(|| CommandRejection::Unknown(format!("node {node:?} in {name}")))?;
        member.state = match (is_quarantined, member.running) {
            (true, _) => MemberState::Quarantined,
            (false, None) if !member.has_activation => MemberState::New,
            (false, _) => MemberState::Counted,
        };
        group.generation = group.generation.next();
        Ok(vec![ClusterEvent::GroupChanged(name.clone())])
    }

    pub(super) fn enroll(
        &mut self,
        name: &GroupName,
        node: NodeId,
        release: ReleaseId,
        rollout: Option<RolloutId>,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        self.check_may_start_counting(name, node)?;
        let group = self.group_mut(name)?;
        let (installable, last_rollout) = (group.installable_release(), group.last_rollout());
        let member = group.members_mut().get_mut(&node);
        let member =
            member.ok_or_else(|| CommandRejection::Unknown(format!("node {node:?} in {name}")))?;
        if member.state != MemberState::New {
            return Ok(self.record_catch_up(name, node, release));
        }
        // The release to install has changed since the member sent this. A new member needs no
        // permit to install a release, so it may have stopped its service already. Counting it now
        // would exceed the cap.
        if last_rollout != rollout || installable.is_some_and(|it| it != release) {
            return Err(CommandRejection::InvalidState(format!(
                "{release} is not what {name} installs now"
            )));
        }
        (member.state, member.running) = (MemberState::Counted, Some(release));
        group.generation = group.generation.next();
        Ok(vec![ClusterEvent::GroupChanged(name.clone())])
    }

    /// Fails if `node` holds a permit that is not for this group's service, such as one for
    /// maintenance. If the node started to count in this group, one more member would be out of
    /// service without a check of the cap.
    fn check_may_start_counting(
        &self,
        name: &GroupName,
        node: NodeId,
    ) -> Result<(), CommandRejection> {
        match self.permit_in(name, node) {
            Some(permit) if !permit.is_for_group(name) => {
                Err(CommandRejection::InvalidState(format!(
                    "the node has permit {}; it counts in {name} once that is closed",
                    permit.id
                )))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn group_mut(&mut self, name: &GroupName) -> Result<&mut Group, CommandRejection> {
        self.groups.get_mut(name).ok_or_else(|| CommandRejection::Unknown(format!("group {name}")))
    }

    pub(super) fn group_or_new(
        &mut self,
        name: &GroupName,
    ) -> Result<&mut Group, CommandRejection> {
        if self.groups.len() >= GROUPS_MAX && !self.groups.contains_key(name) {
            return Err(CommandRejection::Limit(format!("a mesh has at most {GROUPS_MAX} groups")));
        }
        Ok(self.groups.entry(name.clone()).or_insert_with(Group::new))
    }
}

fn check_policy(policy: &Policy) -> Result<(), CommandRejection> {
    let stages = &policy.stages;
    let is_increasing = stages.windows(2).all(|pair| pair.first() < pair.last());
    if stages.len() > STAGES_MAX || !is_increasing || stages.last() != Some(&100) {
        let text = "stages are growing percentages, the last of them 100, such as 5,25,100";
        return Err(CommandRejection::Policy(text.to_owned()));
    }
    if stages.first() == Some(&0) {
        return Err(CommandRejection::Policy("a stage of 0% would update nobody".to_owned()));
    }
    let gates = policy.gates.iter().collect_set();
    if gates.len() != policy.gates.len() || gates.len() > GATES_MAX {
        let text = format!("gates are up to {GATES_MAX} different names");
        return Err(CommandRejection::Policy(text));
    }
    if policy.strategy == RolloutStrategy::BlueGreen && stages.len() > 1 {
        let text = "blue-green switches all servers at once, and has no stages: add --stages 100";
        return Err(CommandRejection::Policy(text.to_owned()));
    }
    if !gates.is_empty() && stages.len() < 2 && policy.strategy != RolloutStrategy::BlueGreen {
        let text = "gates are measured between two stages: add --stages, such as 10,100, or remove them: --gates none";
        return Err(CommandRejection::Policy(text.to_owned()));
    }
    let has_pause = !gates.is_empty() || !policy.soak.is_zero();
    if policy.strategy == RolloutStrategy::Canary && (stages.len() < 2 || !has_pause) {
        let text = "a canary needs shares of the users, and time or a gate for each: add for example --stages 5,25,100 --soak 5m";
        return Err(CommandRejection::Policy(text.to_owned()));
    }
    if policy.freeze.len() > FREEZE_WINDOWS_MAX || !policy.time_zone.is_valid() {
        let text =
            format!("a group has up to {FREEZE_WINDOWS_MAX} freeze windows, in a valid time zone");
        return Err(CommandRejection::Policy(text));
    }
    if policy.absent_after.duration().is_some_and(|time| time < ABSENT_AFTER_MIN) {
        let text = format!("absent_after is at least {ABSENT_AFTER_MIN:?}, or never");
        return Err(CommandRejection::Policy(text));
    }
    if policy.keep_releases.is_some_and(|count| !(1..=KEEP_MAX).contains(&count)) {
        return Err(CommandRejection::Policy(format!("a group keeps 1 to {KEEP_MAX} releases")));
    }
    if policy.min_healthy.is_zero() && !policy.allow_unproven {
        let text = "min_healthy 0 takes a service's first good answer for a proof, and the next one is \
                    stopped on it: use some seconds, or say --allow-unproven";
        return Err(CommandRejection::Policy(text.to_owned()));
    }
    Ok(())
}
