//! A group is the set of nodes that run one service, with its policy and its rollouts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::health::state::GroupHealth;
use crate::job::state::JobSchedule;
use crate::log::event::CommandRejection;
use crate::release::state::RegisteredRelease;
use crate::rollout::state::{Rollout, RolloutDirection, RolloutPhase};
use crate::settings::state::ReplicatedSettings;
use baton_base::codec::Field;
use baton_base::id::{Generation, NodeId, ReleaseId, RolloutId, Sequence, ServiceName};
use baton_base::mutant::{self, Mutant};
use baton_base::slot::Slot;
use baton_document::policy::KEEP_DEFAULT;
use baton_document::stored::StoredDocument;
use baton_document::stored_v7;
use baton_spec::task::TaskTime;
use baton_traffic::balancer::ports::Ports;
use baton_traffic::balancer::state::Balancers;

/// Group of nodes that run the same service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Group {
    /// Its `servers` include those that are about to leave: see [`Self::desired_document`].
    #[serde(with = "stored_v7::policy")]
    pub document: StoredDocument,
    /// Whether a key outside of the policy was ever set. Otherwise only the `node.toml` files of
    /// its servers describe the group.
    #[serde(skip)]
    pub is_defined: bool,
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
    /// Variables and secrets.
    #[serde(with = "Field::<4>")]
    pub settings: ReplicatedSettings,
    /// Balancers that are off or lost, and what each has reported on its sites.
    #[serde(with = "Field::<5>")]
    pub balancers: Balancers,
    /// Only the previous release reads this. Every group protects its databases.
    #[serde(with = "Field::<6>")]
    pub protects_databases: bool,
    /// Release that was last seeded for the group while it had no service.
    #[serde(with = "Field::<7>")]
    pub seeded_release: Option<ReleaseId>,
    /// Plain releases that were seeded ahead of their rollouts, oldest first. Each was newer than
    /// all that the group had completed, and stays so until it is completed or removed.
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
    /// program that this command reloads serves without baton, so the member counts from its join
    /// on.
    #[serde(with = "Field::<7>")]
    pub has_activation: bool,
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
            document: StoredDocument::default(),
            is_defined: false,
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
        self.servers_for(self.active_policy().stages.get(stage).copied().unwrap_or(100))
    }

    /// Returns how many members are `share` percent of the group, rounded up.
    pub(crate) fn servers_for(&self, share: u8) -> usize {
        let total = self.counted_members().count();
        (total * usize::from(share)).div_ceil(100).clamp(1.min(total), total)
    }

    /// Returns whether `node` counts (is in N).
    pub fn counts(&self, node: NodeId) -> bool {
        self.members.get(&node).is_some_and(|member| member.state == MemberState::Counted)
    }

    pub(crate) fn members_mut(&mut self) -> &mut BTreeMap<NodeId, GroupMember> {
        Arc::make_mut(&mut self.members)
    }

    /// Returns the rollout under way.
    pub fn active_rollout(&self) -> Option<&Rollout> {
        self.rollouts.last().filter(|rollout| !rollout.phase.is_over())
    }

    pub(crate) fn active_rollout_mut(&mut self) -> Option<&mut Rollout> {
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
        let count = self.document.policy.keep_releases.unwrap_or_default().max(KEEP_DEFAULT) - 1;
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

    /// If the last rollout was a rollback and was aborted, returns the release that it was to
    /// reach.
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

    /// Refuses another service while a rollout is under way.
    pub(crate) fn check_service_change(
        &self,
        service: &ServiceName,
    ) -> Result<(), CommandRejection> {
        let rollout = self.active_rollout().filter(|_| self.service.as_ref() != Some(service));
        rollout.map_or(Ok(()), |rollout| Err(rollout.conflict()))
    }

    /// Switches the group to `service`. Each service has its own sequence numbers, so the group's
    /// sequence is recomputed.
    pub(crate) fn set_service(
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

    /// Takes a server out of the document, and deletes its copies of the keys.
    pub(crate) fn forget_server(&mut self, node: NodeId) {
        self.document.servers.remove(&node);
        self.settings.remove_server(node);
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
