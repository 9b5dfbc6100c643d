//! Creates a rollout, for a release or for a restart.

use super::canary::CANARY_SHARES;
use super::state::{
    HoldReason, RollbackLimits, Rollout, RolloutDirection, RolloutObservations, RolloutPhase,
};
use crate::group::state::{Group, MemberState};
use crate::log::command::{ClusterCommand, NewRollout};
use crate::log::event::{ClusterEvent, CommandRejection};
use crate::log::signed_command::VerifiedCommand;
use crate::permit::state::Permit;
use crate::release::state::RegisteredRelease;
use crate::state::ClusterState;
use baton_base::id::{Generation, GroupName, LogIndex, NodeId, ReleaseId, RolloutId, ServiceName};
use baton_base::level::Level;
use baton_base::limits::ROLLOUT_HISTORY;
use baton_base::mutant::{self, Mutant};
use baton_base::time::UnixTime;

/// A request to restart a group, or one of its members.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GroupRestartRequest<'a> {
    pub(crate) group: &'a GroupName,
    pub(crate) expected_generation: Generation,
    pub(crate) person: &'a str,
    pub(crate) only_node: Option<NodeId>,
}

impl ClusterState {
    pub(crate) fn create_rollout(
        &mut self,
        index: LogIndex,
        verified: &VerifiedCommand,
        new_rollout: &NewRollout,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let origin = (verified.by, verified.request_number);
        let group = self.group(&new_rollout.group)?;
        // A restart never replaces an active rollout: any server may request its own restart, and
        // that fixes nothing.
        let conflicting_rollout = match verified.command {
            ClusterCommand::CreateRollout(_) | ClusterCommand::Settings(_) => {
                self.conflicting_rollout(group, Some(new_rollout.release))
            }
            _ => group.active_rollout(),
        };
        if let Some(active) = conflicting_rollout {
            // If the origin matches, the response to the first request was lost and the node is
            // retrying. It gets the same rollout.
            return if active.origin == origin {
                Ok(vec![ClusterEvent::RolloutChanged(active.id)])
            } else {
                Err(active.conflict())
            };
        }
        self.check_rollout(group, new_rollout, verified.at)?;
        let id = RolloutId(index);
        let header = self.releases.get(&new_rollout.release).map(|it| &it.header);
        let task_summaries = header.map(|header| header.tasks.as_slice()).unwrap_or_default();
        let tasks = group.tasks_for_rollout(new_rollout.release, task_summaries);
        let skips_stages = group.skips_stages(new_rollout.release);
        let canary = new_rollout.canary.filter(|_| !skips_stages);
        let last_stage = group.document.policy.stages.len().saturating_sub(1);
        let has_owner = matches!(verified.command, ClusterCommand::CreateRollout(_));
        let mut rollout = Rollout {
            id,
            group: new_rollout.group.clone(),
            release: new_rollout.release,
            previous: group.stable.filter(|stable| *stable != new_rollout.release),
            phase: RolloutPhase::Forward,
            stage: if skips_stages { last_stage } else { 0 },
            switch: group.first_switch_step(new_rollout.release).filter(|_| canary.is_none()),
            canary,
            promoted: false,
            failed_members: std::collections::BTreeMap::new(),
            resume_count: 0,
            person: new_rollout.person.clone(),
            origin,
            created_at: verified.at,
            ended_at: None,
            is_restart: false,
            is_urgent: new_rollout.direction == RolloutDirection::Urgent,
            tasks,
            skips_error_guard: new_rollout.skips_error_guard,
            resumed_at: LogIndex::default(),
            observations: RolloutObservations::default(),
            limits: RollbackLimits {
                max_unavailable: None,
                allow_downtime: new_rollout.allow_downtime,
            },
            replaced_by: None,
            is_catch_up: false,
            settings: None,
            only_node: None,
            owner: verified.operator.as_ref().filter(|_| has_owner).map(|operator| operator.key),
            approved: false,
            comparison_count: 0,
            last_hold_fixes: Vec::new(),
            last_hold_reason: Some(HoldReason::Other),
        };
        rollout.pause_for_task(None);
        // A restart must not undo a switch to another service whose first release is still to come.
        let is_restart = !matches!(verified.command, ClusterCommand::CreateRollout(_))
            && group.stable == Some(new_rollout.release);
        let unknown_group_error =
            || CommandRejection::Unknown(format!("group {}", new_rollout.group));
        let group = self.groups.get_mut(&new_rollout.group).ok_or_else(unknown_group_error)?;
        if new_rollout.direction == RolloutDirection::Once {
            group.last_followed_release = Some(new_rollout.release);
        }
        if let Some(header) = header.filter(|_| !is_restart) {
            group.set_service(&header.service, &self.releases);
        }
        if let Some(replaced_rollout) = group.active_rollout_mut() {
            (replaced_rollout.phase, replaced_rollout.ended_at) =
                (RolloutPhase::Aborted, Some(verified.at));
            replaced_rollout.replaced_by = Some(new_rollout.release);
        }
        group.clear_prepared();
        group.generation = group.generation.next();
        let last_settings = group.last_settings();
        group.rollouts.push(rollout);
        group.attach_pending_settings(&verified.command, last_settings);
        if group.rollouts.len() > ROLLOUT_HISTORY {
            group.rollouts.remove(group.least_needed_rollout(self.level));
        }
        let mut events = vec![ClusterEvent::RolloutChanged(id)];
        events.extend(self.reassign_permits(&new_rollout.group));
        Ok(events)
    }

    /// Starts a rollout of the group's stable release. The members to restart count as outdated
    /// until they prove ready again.
    pub(crate) fn restart(
        &mut self,
        index: LogIndex,
        verified: &VerifiedCommand,
        request: &GroupRestartRequest<'_>,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let GroupRestartRequest {
            group: name,
            expected_generation: expected,
            person,
            only_node: only,
        } = *request;
        let group = self.group(name)?;
        // A server needs no operator key to restart itself, and must not be able to keep other
        // groups busy that way.
        if let Some(node) = only.filter(|node| !group.members.contains_key(node)) {
            return Err(CommandRejection::InvalidState(format!(
                "{} is not in group {name}",
                self.node_name(node)
            )));
        }
        // The new rollout would take over the open steps of other servers, which needs an operator.
        let is_other_servers_permit =
            |permit: &Permit| permit.is_for_group(name) && permit.node != verified.by;
        if only == Some(verified.by)
            && group.active_rollout().is_none()
            && self.permits.values().any(is_other_servers_permit)
        {
            let text =
                format!("the last rollout of {name} has left a step open: deploy a release first");
            return Err(CommandRejection::InvalidState(text));
        }
        let no_release_error =
            || CommandRejection::InvalidState(format!("{name} has no release in service yet"));
        let release = group.stable.ok_or_else(no_release_error)?;
        let is_new_rollout = group.active_rollout().is_none();
        if is_new_rollout && group.runs_several_releases() {
            let text =
                format!("{name} runs more than one release: deploy one of them everywhere first");
            return Err(CommandRejection::InvalidState(text));
        }
        let (group, person) = (name.clone(), person.to_owned());
        let new_rollout = NewRollout {
            group,
            release,
            expected_generation: expected,
            direction: RolloutDirection::Back,
            person,
            skips_error_guard: false,
            allow_downtime: false,
            canary: None,
        };
        let events = self.create_rollout(index, verified, &new_rollout)?;
        let group = self.group_mut(name)?;
        if let Some(rollout) = group.active_rollout_mut().filter(|_| is_new_rollout) {
            (rollout.is_restart, rollout.only_node) = (true, only);
            let members = group.members_mut().iter_mut();
            members
                .filter(|(node, member)| {
                    member.state == MemberState::Counted && only.is_none_or(|only| only == **node)
                })
                .for_each(|(_, it)| it.running = None);
        }
        Ok(events)
    }

    /// Returns the release of a rollout, if all servers must have its static files before any
    /// serves it.
    pub fn assets_to_share(&self, rollout: &Rollout) -> Option<ReleaseId> {
        let has_assets = self.releases.get(&rollout.release)?.header.has_assets;
        (has_assets && !rollout.is_restart && !rollout.is_rolling_back()).then_some(rollout.release)
    }

    /// Returns whether `permit` belongs to a rollout that restarts services on the release that
    /// they run.
    pub fn is_restart_permit(&self, permit: &Permit) -> bool {
        permit.step().is_some_and(|step| {
            let rollouts = self.groups.get(&step.group).map(|group| group.rollouts.iter());
            let mut rollouts = rollouts.into_iter().flatten();
            rollouts.any(|rollout| rollout.id == step.rollout && rollout.restarts_all())
        })
    }

    /// Moves the permits that an aborted rollout left open to the new rollout, which finishes their
    /// work.
    ///
    /// While the new rollout waits for its first tasks or for green to start, the holders return to
    /// the stable release instead. Otherwise a server with a failed release would keep the room
    /// under the cap that the task needs.
    pub(crate) fn reassign_permits(&mut self, name: &GroupName) -> Vec<ClusterEvent> {
        let Some(group) = self.groups.get(name) else { return Vec::new() };
        let Some(active) = group.active_rollout() else { return Vec::new() };
        let (id, is_waiting) = (active.id, active.awaits_first_task() || active.is_preparing());
        let target = if is_waiting { group.stable } else { active.target() };
        let Some(release) = target else { return Vec::new() };
        let members = &self.members;
        let leftover_permits = self
            .permits
            .values_mut()
            .filter(|permit| permit.is_for_group(name) && !permit.belongs_to(id));
        let permits_of_members =
            leftover_permits.filter(|permit| members.contains_key(&permit.node));
        let events = permits_of_members.filter_map(|permit| {
            let step = permit.step_mut().filter(|step| !is_waiting || step.release != release)?;
            (step.release, step.failure, step.only_prepares) = (release, None, false);
            if !is_waiting {
                step.rollout = id;
            }
            Some(ClusterEvent::PermitChanged(permit.id, permit.node))
        });
        events.collect()
    }

    /// Checks whether this rollout could be created now, assuming that no other rollout conflicts
    /// with it.
    pub fn check_rollout(
        &self,
        group: &Group,
        new_rollout: &NewRollout,
        now: UnixTime,
    ) -> Result<(), CommandRejection> {
        if group.generation != new_rollout.expected_generation {
            return Err(CommandRejection::Stale(group.generation));
        }
        if new_rollout.canary.is_some_and(|share| !CANARY_SHARES.contains(&share)) {
            return Err(CommandRejection::Policy(
                "a canary gets 1 to 99 % of the users".to_owned(),
            ));
        }
        let release = self.registered(new_rollout.release)?;
        let header = &release.header;
        self.check_service((&new_rollout.group, group), release)?;
        self.check_cap(group, new_rollout)?;
        // The release that a group runs can be restarted and repaired even after its publisher's
        // key was revoked.
        if group.stable != Some(new_rollout.release) {
            let publisher_check = self.check_publisher(release);
            publisher_check.map_err(|error| CommandRejection::Untrusted(error.to_string()))?;
        }
        let was_deployed = group.last_followed_release == Some(new_rollout.release)
            || group.rollouts.iter().any(|rollout| rollout.release == new_rollout.release);
        if was_deployed && new_rollout.direction == RolloutDirection::Once {
            return Err(CommandRejection::AlreadyDeployed(header.version.clone()));
        }
        let is_back = new_rollout.direction == RolloutDirection::Back
            || group.stable == Some(new_rollout.release);
        if group.completed.contains(&new_rollout.release) && is_back {
            return Ok(());
        }
        if header.expires.is_some_and(|expires| expires <= now) {
            return Err(CommandRejection::ReleaseExpired);
        }
        if self.level >= Level::EIGHTH
            && header.source_kind.is_plain()
            && !self.allows_plain_release(group)
        {
            return Err(CommandRejection::Policy(format!(
                "{} has no baton.toml, and {} runs a service. Deploy it to a group with only a \
                 --directory",
                header.version, new_rollout.group
            )));
        }
        if Some(header.sequence) <= group.sequence
            && !group.seeded_ahead.contains(&new_rollout.release)
        {
            let has_failed = group.rollouts.iter().any(|rollout| {
                rollout.release == new_rollout.release
                    && matches!(rollout.phase, RolloutPhase::RolledBack { .. })
            });
            let (name, version) = (&new_rollout.group, &header.version);
            // A group can only return to a release that it has had on all servers.
            let advice = match group.completed.contains(&new_rollout.release) {
                true => {
                    format!("to go back to it: baton rollout rollback -g {name} --to {version}")
                }
                false => "to deploy its files, make a new release of them with another version"
                    .to_owned(),
            };
            let rollback_note = if has_failed { ", and was rolled back before" } else { "" };
            let text = format!(
                "{} {version} is not newer than what {name} had{rollback_note}; {advice}",
                header.service
            );
            return Err(CommandRejection::NotForward(text));
        }
        if new_rollout.canary.is_none()
            && let Some(blocker) = self.blue_green_blocker(&new_rollout.group, group)
        {
            return Err(CommandRejection::Policy(blocker));
        }
        let is_urgent = new_rollout.direction == RolloutDirection::Urgent
            || mutant::active(Mutant::FreezeIgnored);
        match group.freeze_for(new_rollout.release, now).filter(|_| !is_urgent) {
            Some(window) => {
                Err(CommandRejection::Frozen { group: new_rollout.group.clone(), window })
            }
            None => Ok(()),
        }
    }

    /// Checks that the group accepts releases of this service. A rollback to a release that it has
    /// completed is always allowed.
    fn check_service(
        &self,
        (name, group): (&GroupName, &Group),
        release: &RegisteredRelease,
    ) -> Result<(), CommandRejection> {
        let release_service = &release.header.service;
        match group.service.as_ref().filter(|service| *service != release_service) {
            Some(_) if group.completed.contains(&release.signed.id()) => Ok(()),
            Some(service) => Err(self.wrong_service_error(name, service, release_service)),
            None => Ok(()),
        }
    }

    /// Returns the rejection for a release of another service than the one that the group runs.
    pub fn wrong_service_error(
        &self,
        name: &GroupName,
        service: &ServiceName,
        release_service: &ServiceName,
    ) -> CommandRejection {
        CommandRejection::NotForward(format!(
            "{name} runs another service than {release_service}: {service}. If {release_service} \
             is to replace it: baton group set {name} --service {release_service}"
        ))
    }
}
