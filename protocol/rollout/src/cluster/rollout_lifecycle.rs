//! The life cycle of a rollout: creating it, applying the coordinator's verdicts and the admins'
//! actions, and ending it.
//!
//! A permit allows one server, its holder, to go out of service, and the cap limits how many may be
//! out at once. The level is the version of the mesh's formats and rules: checks of it keep older
//! log entries under their old rules.

use crate::cluster::ClusterState;
use crate::cluster::command::{
    ClusterCommand, Decision, NewRollout, RolloutDirection, RolloutOperation, RolloutVerdict,
};
use crate::cluster::event::{ClusterEvent, CommandRejection};
use crate::cluster::group::{Group, MemberState};
use crate::cluster::observations::RolloutObservations;
use crate::cluster::permit::Permit;
use crate::cluster::release::RegisteredRelease;
use crate::cluster::rollback::RollbackLimits;
use crate::cluster::rollout::HoldReason;
use crate::cluster::rollout::{Rollout, RolloutPhase};
use crate::cluster::signed_command::VerifiedCommand;
use crate::cluster::task::TaskOutcome;
use crate::fix::{Explanation, Fix, explain};
use baton_base::id::{Generation, GroupName, LogIndex, NodeId, ReleaseId, RolloutId, ServiceName};
use baton_base::level::Level;
use baton_base::limits::ROLLOUT_HISTORY;
use baton_base::mutant::{self, Mutant};
use baton_base::time::UnixTime;
use baton_guard::record::GuardResult;
use baton_release::trust::release::ReleaseError;

/// A request to restart a group, or one of its members.
#[derive(Clone, Copy, Debug)]
pub(super) struct GroupRestartRequest<'a> {
    pub(super) group: &'a GroupName,
    pub(super) expected_generation: Generation,
    pub(super) person: &'a str,
    pub(super) only_node: Option<NodeId>,
}

impl ClusterState {
    pub(super) fn create_rollout(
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
        // Stages try a new release on a few servers first. They must not slow down a rollback.
        let skips_stages = group.stable.is_none() || group.completed.contains(&new_rollout.release);
        let last_stage = group.policy.stages.len().saturating_sub(1);
        let has_owner = matches!(verified.command, ClusterCommand::CreateRollout(_));
        let mut rollout = Rollout {
            id,
            group: new_rollout.group.clone(),
            release: new_rollout.release,
            previous: group.stable.filter(|stable| *stable != new_rollout.release),
            phase: RolloutPhase::Forward,
            stage: if skips_stages { last_stage } else { 0 },
            switch: group.first_switch_step(new_rollout.release),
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
    pub(super) fn restart(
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
    pub(super) fn reassign_permits(&mut self, name: &GroupName) -> Vec<ClusterEvent> {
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
                "{} has no baton.toml, and {} runs a service. Deploy it to a group with only a --directory",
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
        if let Some(blocker) = self.blue_green_blocker(&new_rollout.group, group) {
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
            "{name} runs another service than {release_service}: {service}. If {release_service} is to replace it: baton group \
             set {name} --service {release_service}"
        ))
    }

    pub(super) fn decide(
        &mut self,
        index: LogIndex,
        now: UnixTime,
        decision: &Decision,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let name = self.group_of_active(decision.rollout)?;
        let generation = self.group(&name)?.generation;
        if generation != decision.expected_generation {
            return Err(CommandRejection::Stale(generation));
        }
        let group = self.group(&name)?.clone();
        let permits = self.permits.clone();
        let result = self.apply_decision(index, now, &name, decision);
        if result.is_err() {
            self.groups.insert(name, group); // a refused entry changes nothing
            self.permits = permits;
        }
        result
    }

    fn apply_decision(
        &mut self,
        index: LogIndex,
        now: UnixTime,
        name: &GroupName,
        decision: &Decision,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let rollout = self.active_rollout(name)?;
        // During a restart, a server that runs the release may still have to restart.
        if let Some(target) = rollout.target().filter(|_| !rollout.restarts_all()) {
            for node in &decision.already_updated {
                if self.permit_in(name, *node).is_none() {
                    self.set_running(name, *node, Some(target));
                }
            }
        }
        let mut events = Vec::new();
        if !decision.already_updated.is_empty() {
            events.push(ClusterEvent::GroupChanged(name.clone())); // the stage may be complete now
        }
        self.active_rollout_mut(name)?.record_observations(&decision.observations);
        if let Some(verdict) = &decision.verdict {
            events.push(ClusterEvent::RolloutChanged(decision.rollout));
            events.extend(self.apply_verdict(name, verdict, now)?);
        }
        if let Some(node) = decision.task_runner {
            events.extend(self.grant_task(index, name, node, decision)?);
        }
        if !decision.grants.is_empty() {
            let rollout = self.active_rollout(name)?;
            let is_control = matches!(decision.verdict, Some(RolloutVerdict::Compare(_)));
            let target = if is_control { rollout.previous } else { rollout.target() };
            let target = target.filter(|_| rollout.may_start());
            let target = target
                .ok_or_else(|| CommandRejection::InvalidState("no permits now".to_owned()))?;
            events.extend(self.grant(index, name, target, decision)?);
        }
        Ok(events)
    }

    fn apply_verdict(
        &mut self,
        name: &GroupName,
        verdict: &RolloutVerdict,
        now: UnixTime,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let mut events = vec![ClusterEvent::GroupChanged(name.clone())];
        match verdict {
            RolloutVerdict::Advance => self.advance(name, now)?,
            RolloutVerdict::Done => self.complete(name, now)?,
            RolloutVerdict::Block { reason, hold, fixes } => {
                let rollout = self.active_rollout_mut(name)?;
                rollout.last_hold_fixes.clone_from(fixes);
                let (reason, back) = (reason.clone(), rollout.rollback_reason().cloned());
                (rollout.phase, rollout.last_hold_reason) =
                    (RolloutPhase::Blocked { reason, rollback_reason: back }, *hold);
            }
            RolloutVerdict::Unblock => {
                let rollout = self.active_rollout_mut(name)?;
                if matches!(rollout.phase, RolloutPhase::Blocked { .. }) {
                    rollout.phase = RolloutPhase::running(rollout.rollback_reason().cloned());
                }
            }
            RolloutVerdict::Pause { reason, hold, fixes } => {
                let rollout = self.active_rollout_mut(name)?;
                rollout.pause(Explanation { text: reason.clone(), fixes: fixes.clone() }, false);
                rollout.last_hold_reason = *hold;
            }
            RolloutVerdict::Rollback { reason } => {
                events.extend(self.start_rollback(name, reason)?)
            }
            RolloutVerdict::Retry(()) => {
                let rollout = self.active_rollout_mut(name)?;
                begin_attempt(rollout);
                let id = rollout.id;
                events.extend(self.retry_failed_permits(name, id));
            }
            RolloutVerdict::Compare(node) => events.extend(self.begin_control(name, *node)?),
            RolloutVerdict::RolledBack => self.complete_rollback(name, now)?,
            RolloutVerdict::Switch { servers } => events.extend(self.switch(name, servers, now)?),
            RolloutVerdict::CompleteSwitch => self.active_rollout_mut(name)?.complete_switch()?,
        }
        let group = self.group_mut(name)?;
        group.generation = group.generation.next();
        Ok(events)
    }

    /// Begins the next stage.
    fn advance(&mut self, name: &GroupName, now: UnixTime) -> Result<(), CommandRejection> {
        let last_stage = self.group(name)?.policy.stages.len().saturating_sub(1);
        if !self.pause_in_freeze(name, now)? {
            let rollout = self.active_rollout_mut(name)?;
            (rollout.stage, rollout.promoted) = ((rollout.stage + 1).min(last_stage), false);
            rollout.approved = false;
        }
        Ok(())
    }

    /// Pauses a rollout that would reach more users during a freeze window, unless it was promoted
    /// or is urgent. Returns whether it paused.
    pub(super) fn pause_in_freeze(
        &mut self,
        name: &GroupName,
        now: UnixTime,
    ) -> Result<bool, CommandRejection> {
        let (group, rollout) = (self.group(name)?, self.active_rollout(name)?);
        let is_exempt =
            rollout.promoted || rollout.is_urgent || mutant::active(Mutant::StageInFreeze);
        let Some(window) = group.freeze_for(rollout.release, now).filter(|_| !is_exempt) else {
            return Ok(false);
        };
        let reason = explain(format!("the freeze window {window} has begun")).with_fixes([
            Fix::resume(name).hint("after its end"),
            Fix::promote(name).hint("to go on now"),
        ]);
        self.active_rollout_mut(name)?.pause(reason, false);
        Ok(true)
    }

    /// Starts rolling back, and retargets the open permits. A holder that has begun ends on the
    /// previous release. A holder that has not begun has nothing left to do.
    fn start_rollback(
        &mut self,
        name: &GroupName,
        reason: &str,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let rollout = self.active_rollout_mut(name)?;
        if rollout.is_rolling_back() {
            return Err(CommandRejection::InvalidState(
                "the rollout is on its way back already".to_owned(),
            ));
        }
        let Some(previous) = rollout.previous else {
            let text = "there is no earlier release to go back to";
            return Err(CommandRejection::InvalidState(text.to_owned()));
        };
        rollout.phase = RolloutPhase::RollingBack { reason: reason.to_owned() };
        let id = rollout.id;
        let rollout_permits = self.permits.values_mut().filter(|permit| permit.belongs_to(id));
        let retarget_events = rollout_permits.filter_map(|permit| {
            let step = permit.step_mut()?;
            (step.release, step.failure, step.only_prepares) = (previous, None, false);
            Some(ClusterEvent::PermitChanged(permit.id, permit.node))
        });
        let mut events: Vec<_> = retarget_events.collect();
        self.group_mut(name)?.switch_back(previous);
        self.group_mut(name)?.revert_settings();
        events.extend(self.reassign_permits(name));
        Ok(events)
    }

    fn complete(&mut self, name: &GroupName, now: UnixTime) -> Result<(), CommandRejection> {
        let rollout = self.active_rollout(name)?;
        let (id, release, switches_files) =
            (rollout.id, rollout.release, rollout.observations.can_switch_files);
        if rollout.tasks.iter().any(|task| task.outcome != Some(TaskOutcome::Succeeded)) {
            return Err(CommandRejection::InvalidState("not every task is done".to_owned()));
        }
        self.check_complete(name, id, release)?;
        // After a restart, the release may be of the service that the group is about to leave.
        let service = self.group(name)?.service.as_ref();
        let header = self.releases.get(&release).map(|it| &it.header);
        let header = header.filter(|header| service == Some(&header.service));
        let sequence = header.map(|it| it.sequence);
        let group = self.group_mut(name)?;
        (group.stable, group.can_switch_files) = (Some(release), switches_files);
        group.completed.retain(|earlier| *earlier != release);
        group.completed.push(release);
        group.seeded_ahead.retain(|seeded| *seeded != release);
        group.sequence = group.sequence.max(sequence);
        group.complete_settings();
        self.end(name, RolloutPhase::Done, now)
    }

    fn complete_rollback(
        &mut self,
        name: &GroupName,
        now: UnixTime,
    ) -> Result<(), CommandRejection> {
        let rollout = self.active_rollout(name)?;
        let Some(reason) = rollout.rollback_reason().cloned() else {
            return Err(CommandRejection::InvalidState(
                "the rollout is not on its way back".to_owned(),
            ));
        };
        let (id, previous) = (rollout.id, rollout.previous);
        if let Some(previous) = previous {
            self.check_complete(name, id, previous)?;
        }
        // The rollout may have been a change of service.
        let restored_release = previous.and_then(|it| self.releases.get(&it));
        if let Some((group, release)) = self.groups.get_mut(name).zip(restored_release) {
            group.set_service(&release.header.service, &self.releases);
        }
        self.end(name, RolloutPhase::RolledBack { reason }, now)
    }

    fn end(
        &mut self,
        name: &GroupName,
        phase: RolloutPhase,
        now: UnixTime,
    ) -> Result<(), CommandRejection> {
        let rollout = self.active_rollout_mut(name)?;
        rollout.phase = phase;
        rollout.ended_at = Some(now);
        Ok(())
    }

    fn check_complete(
        &self,
        name: &GroupName,
        rollout: RolloutId,
        release: ReleaseId,
    ) -> Result<(), CommandRejection> {
        let (group, unreachable_servers) =
            (self.group(name)?, &self.active_rollout(name)?.observations.unreachable_servers);
        let has_open_permits = self.awaited_permits(group, rollout).next().is_some();
        let has_pending_members = self
            .pending_members(group, release)
            .any(|node| !(group.is_rolling_back() && unreachable_servers.contains(&node)));
        if has_open_permits || has_pending_members {
            return Err(CommandRejection::InvalidState("not every member is there yet".to_owned()));
        }
        Ok(())
    }

    /// Returns the open permits that keep a rollout from ending. The permit of an absent holder
    /// does not, although it counts against the cap.
    pub fn awaited_permits<'a>(
        &'a self,
        group: &'a Group,
        rollout: RolloutId,
    ) -> impl Iterator<Item = &'a Permit> {
        self.permits
            .values()
            .filter(move |permit| permit.belongs_to(rollout) && !group.is_absent(permit.node))
    }

    /// Returns whether all servers run the new release, and the rollout only stays open for the
    /// policy's `watch` time.
    pub fn is_in_watch_period(&self, group: &Group) -> bool {
        let has_arrived = |rollout: &Rollout| {
            rollout.previous.is_some()
                && self.pending_members(group, rollout.release).next().is_none()
        };
        !group.policy.watch_period.is_zero()
            && !group.is_rolling_back()
            && group.active_rollout().is_some_and(has_arrived)
    }

    /// Returns the counted members that hold a rollout permit or have not proved ready on
    /// `release`. Maintenance permits are ignored, so they do not keep a rollout from ending.
    pub fn pending_members<'a>(
        &'a self,
        group: &'a Group,
        release: ReleaseId,
    ) -> impl Iterator<Item = NodeId> + 'a {
        let name = group.rollouts.last().map(|rollout| &rollout.group);
        let has_rollout_permit =
            move |node| name.and_then(|name| self.permit_in(name, node)?.step()).is_some();
        let is_updated = move |node: NodeId, running: Option<ReleaseId>| {
            running == Some(release) && !has_rollout_permit(node)
        };
        let counted_members =
            group.members.iter().filter(|(_, it)| it.state == MemberState::Counted);
        counted_members
            .filter(move |(node, it)| !is_updated(**node, it.running))
            .map(|(node, _)| *node)
    }

    pub(super) fn apply_rollout_operation(
        &mut self,
        name: &GroupName,
        (id, stage): (RolloutId, usize),
        operation: &RolloutOperation,
        now: UnixTime,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let group = self.group(name)?;
        let publisher_error = self.check_active_publisher(group).err();
        let is_complete = self.is_stage_complete(group) || self.is_in_watch_period(group);
        let has_failed = self.awaits_fix(group);
        let rollout = self.active_rollout_mut(name)?;
        if rollout.id != id {
            return Err(rollout.conflict());
        }
        let mut events =
            vec![ClusterEvent::RolloutChanged(id), ClusterEvent::GroupChanged(name.clone())];
        let promotes = *operation == RolloutOperation::Promote && rollout.stage == stage;
        if promotes && rollout.is_rolling_back() {
            let text = "the rollout goes back, and has no next stage";
            return Err(CommandRejection::InvalidState(text.to_owned()));
        }
        if promotes && !is_complete {
            let text = match rollout.switch {
                None => format!(
                    "stage {} is not complete yet: wait until its servers run the release",
                    stage + 1
                ),
                Some(_) if rollout.is_preparing() => {
                    "green does not run on every server yet: wait for that".to_owned()
                }
                Some(_) => "the servers are switched already".to_owned(),
            };
            return Err(CommandRejection::InvalidState(text));
        }
        let is_paused = matches!(rollout.phase, RolloutPhase::Paused { .. });
        let is_already_resumed =
            !is_paused && rollout.is_rolling_back() && rollout.resume_count > 0;
        if (*operation == RolloutOperation::Resume && !is_already_resumed)
            || (promotes && is_paused)
        {
            if let Some(error) = publisher_error {
                return Err(CommandRejection::Untrusted(error.to_string()));
            }
            resume(rollout)?;
            if has_failed {
                self.refresh_rollout_settings(name);
            }
            events.extend(self.retry_failed_permits(name, id));
        }
        let rollout = self.active_rollout_mut(name)?;
        match operation {
            RolloutOperation::Pause => {
                let reason =
                    explain("paused by a person").suggest("; to continue: ", Fix::resume(name));
                rollout.pause(reason, true);
            }
            RolloutOperation::Resume => {}
            RolloutOperation::Promote => rollout.promoted |= promotes,
            RolloutOperation::Abort => {
                rollout.phase = RolloutPhase::Aborted;
                rollout.ended_at = Some(now);
            }
            RolloutOperation::Rollback => {
                let reason = "ordered by a person";
                events.extend(self.start_rollback(name, reason)?);
            }
        }
        let group = self.group_mut(name)?;
        group.generation = group.generation.next();
        Ok(events)
    }

    /// Pauses the rollouts of releases whose keys were revoked.
    pub(super) fn pause_revoked(&mut self) -> Vec<ClusterEvent> {
        let groups = self.groups.iter();
        let publisher_errors = groups.filter_map(|(name, group)| {
            self.check_active_publisher(group).err().map(|error| (name.clone(), error))
        });
        let publisher_errors: Vec<_> = publisher_errors.collect();
        let mut events = Vec::new();
        for (name, error) in publisher_errors {
            let Some(group) = self.groups.get_mut(&name) else { continue };
            group.generation = group.generation.next();
            let Some(rollout) = group.active_rollout_mut() else { continue };
            let text = format!(
                "{error}. To go back: baton rollout rollback -g {name}; to stop here: baton rollout abort -g {name}"
            );
            let fixes = vec![Fix::roll_back(&name), Fix::abort(&name)];
            rollout.pause(Explanation { text, fixes }, false);
            events.extend([
                ClusterEvent::RolloutChanged(rollout.id),
                ClusterEvent::GroupChanged(name),
            ]);
        }
        events
    }

    /// Checks that the active rollout's release may still be installed on more servers, which a
    /// revoked publisher key forbids.
    pub(super) fn check_active_publisher(&self, group: &Group) -> Result<(), ReleaseError> {
        let installs_new_release = |rollout: &&Rollout| {
            !rollout.is_rolling_back() && group.stable != Some(rollout.release)
        };
        let release = group
            .active_rollout()
            .filter(installs_new_release)
            .and_then(|it| self.releases.get(&it.release));
        release.map_or(Ok(()), |release| self.check_publisher(release))
    }

    /// Clears the failures of a resumed rollout. The holders try again under the same permits.
    pub(super) fn retry_failed_permits(
        &mut self,
        name: &GroupName,
        rollout: RolloutId,
    ) -> Vec<ClusterEvent> {
        if let Some(active) = self.groups.get_mut(name).and_then(Group::active_rollout_mut) {
            active.resumed_at = self.applied_index;
        }
        // A control server (see [`Rollout::is_control`]) that has failed follows the rollout again.
        let target = self
            .active_rollout(name)
            .ok()
            .filter(|active| active.comparison_count > 0)
            .and_then(Rollout::target);
        let permits = self.permits.values_mut();
        let failed_permits =
            permits.filter(|permit| permit.belongs_to(rollout) && permit.failure().is_some());
        let events = failed_permits.filter_map(|permit| {
            let step = permit.step_mut()?;
            (step.release, step.failure) = (target.unwrap_or(step.release), None);
            Some(ClusterEvent::PermitChanged(permit.id, permit.node))
        });
        events.collect()
    }

    /// Returns the group of a rollout that is under way.
    fn group_of_active(&self, rollout: RolloutId) -> Result<GroupName, CommandRejection> {
        let group_entry = self
            .groups
            .iter()
            .find(|(_, group)| group.active_rollout().is_some_and(|active| active.id == rollout));
        let name = group_entry.map(|(name, _)| name.clone());
        name.ok_or_else(|| CommandRejection::Unknown(format!("rollout {rollout} under way")))
    }

    pub(super) fn group(&self, name: &GroupName) -> Result<&Group, CommandRejection> {
        self.groups.get(name).ok_or_else(|| CommandRejection::Unknown(format!("group {name}")))
    }

    pub(super) fn active_rollout(&self, name: &GroupName) -> Result<&Rollout, CommandRejection> {
        self.group(name)?.active_rollout().ok_or_else(|| no_active_rollout(name))
    }

    pub(super) fn active_rollout_mut(
        &mut self,
        name: &GroupName,
    ) -> Result<&mut Rollout, CommandRejection> {
        self.group_mut(name)?.active_rollout_mut().ok_or_else(|| no_active_rollout(name))
    }
}

fn no_active_rollout(name: &GroupName) -> CommandRejection {
    CommandRejection::Unknown(format!("rollout under way on {name}"))
}

/// Lets a rollout continue in its current direction, and clears its failures so far.
pub(super) fn begin_attempt(rollout: &mut Rollout) {
    if !rollout.is_rolling_back() {
        rollout.failed_members.clear();
    }
    rollout.observations.has_failed = false;
    rollout.resume_count = rollout.resume_count.saturating_add(1);
    rollout.phase = RolloutPhase::running(rollout.rollback_reason().cloned());
}

fn resume(rollout: &mut Rollout) -> Result<(), CommandRejection> {
    let RolloutPhase::Paused { rollback_reason: back, .. } = &rollout.phase else {
        return Err(CommandRejection::InvalidState("the rollout is not paused".to_owned()));
    };
    if let Some(task) = rollout.tasks.iter().find(|it| back.is_none() && it.is_unsettled()) {
        let (name, group) = (&task.summary.name, &rollout.group);
        let text = format!(
            "the task {name} is not settled: run it again (baton task again {name} -g {group}), or say that its work is \
             done (baton task done {name} -g {group})"
        );
        return Err(CommandRejection::InvalidState(text));
    }
    // The admin has seen the failures, and the guard would only find the same errors again.
    rollout.skips_error_guard |=
        rollout.observations.error_record.is_some_and(|it| it.result == GuardResult::Failed);
    rollout.promoted = false;
    begin_attempt(rollout);
    Ok(())
}
