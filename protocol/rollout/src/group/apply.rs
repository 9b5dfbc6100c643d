//! Applies the commands with which a group's policy changes, and its members join and leave.

use super::state::{Group, GroupMember, MemberState};
use crate::log::event::{ClusterEvent, CommandRejection};
use crate::settings::state::{Suspension, SuspensionKind};
use crate::state::ClusterState;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId, ReleaseId, RolloutId};
use baton_base::limits::{GROUPS_MAX, REASON_BYTES_MAX, WATCHERS_MAX};
use baton_base::slot::Slot;
use baton_base::text;
use baton_base::time::UnixTime;
use baton_document::policy::absence::ABSENT_AFTER_MIN;
use baton_document::policy::cap::CapError;
use baton_document::policy::{KEEP_MAX, Policy, RolloutStrategy};
use baton_mesh::trust::certificate::MemberRole;
use baton_traffic::balancer::ports::Ports;

impl Group {
    /// Describes the freeze window that the group is in, with its time zone.
    pub fn freeze_at(&self, now: UnixTime) -> Option<String> {
        let zone = &self.document.policy.time_zone;
        if let Some(Suspension { since, person, reason, .. }) =
            self.settings.suspensions.get(&SuspensionKind::Freeze)
        {
            return Some(format!(
                "from {} until `baton group freeze --end` ({person}: {reason})",
                zone.describe(*since)
            ));
        }
        let local_time = zone.local_time(now)?;
        let window =
            self.document.policy.freeze.iter().find(|window| window.contains(local_time))?;
        Some(format!("{window} ({})", zone.name))
    }

    /// Describes the freeze window that holds back `release`. A release that the group has
    /// completed is never held back, so restarts and rollbacks pass.
    pub fn freeze_for(&self, release: ReleaseId, now: UnixTime) -> Option<String> {
        self.freeze_at(now).filter(|_| !self.completed.contains(&release))
    }
}

const STAGES_MAX: usize = 32;

const GATES_MAX: usize = 16;

const FREEZE_WINDOWS_MAX: usize = 64;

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

    /// Validates `group` after a change of its policy.
    pub(crate) fn check_new_policy(
        &self,
        name: &GroupName,
        group: &Group,
    ) -> Result<(), CommandRejection> {
        check_policy(&group.document.policy)?;
        let old_policy = self
            .groups
            .get(name)
            .map(|old_group| old_group.document.policy.clone())
            .unwrap_or_default();
        match group.planned_limit() {
            // A sole server needs consent to downtime for an update, but not for a policy change
            // that leaves the cap alone, or that revokes the consent.
            Err(CapError::SingleServer)
                if group.document.policy.cap() == old_policy.cap() || old_policy.allow_downtime => {
            }
            limit => _ = limit?,
        }
        self.groups.get(name).map_or(Ok(()), |old_group| old_group.check_share_kept(group))
    }

    pub(crate) fn join_group(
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
    pub(crate) fn leave_group(
        &mut self,
        name: &GroupName,
        node: NodeId,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        if let Some(permit) = self.permit_in(name, node) {
            let text = format!("the node leaves {name} once its permit {} is closed", permit.id);
            return Err(CommandRejection::InvalidState(text));
        }
        let group = self.group_mut(name)?;
        group.forget_server(node);
        if group.members_mut().remove(&node).is_none() {
            return Ok(Vec::new());
        }
        group.generation = group.generation.next();
        Ok(vec![ClusterEvent::GroupChanged(name.clone())])
    }

    pub(crate) fn set_outdated(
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

    pub(crate) fn watch_balancer(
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

    pub(crate) fn quarantine(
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

    pub(crate) fn enroll(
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

    pub(crate) fn group_mut(&mut self, name: &GroupName) -> Result<&mut Group, CommandRejection> {
        self.groups.get_mut(name).ok_or_else(|| CommandRejection::Unknown(format!("group {name}")))
    }

    pub(crate) fn group_or_new(
        &mut self,
        name: &GroupName,
    ) -> Result<&mut Group, CommandRejection> {
        if self.groups.len() >= GROUPS_MAX && !self.groups.contains_key(name) {
            return Err(CommandRejection::Limit(format!("a mesh has at most {GROUPS_MAX} groups")));
        }
        Ok(self.groups.entry(name.clone()).or_insert_with(Group::new))
    }
}

pub(super) fn check_policy(policy: &Policy) -> Result<(), CommandRejection> {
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
