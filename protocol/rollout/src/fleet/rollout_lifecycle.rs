//! Life cycle of rollouts: creation, verdicts, orders of people and end.

use crate::fleet::Fleet;
use crate::fleet::command::{Command, Decision, Direction, NewRollout, Order, Verdict};
use crate::fleet::event::{Event, Refusal};
use crate::fleet::findings::{Findings, GuardResult};
use crate::fleet::group::{Group, Standing};
use crate::fleet::permit::Permit;
use crate::fleet::release::Release;
use crate::fleet::rollout::HoldReason;
use crate::fleet::rollout::{Rollout, RolloutPhase};
use crate::fleet::signed_command::VerifiedCommand;
use crate::fleet::task::TaskOutcome;
use crate::fleet::way_back::RollbackLimits;
use baton_base::id::{Generation, GroupName, LogIndex, NodeId, ReleaseId, RolloutId, ServiceName};
use baton_base::level::Level;
use baton_base::limits::ROLLOUT_HISTORY;
use baton_base::mutant::{self, Mutant};
use baton_base::time::UnixTime;
use baton_release::trust::release::ReleaseError;

/// Order to restart a group, or one of its members.
#[derive(Clone, Copy, Debug)]
pub(super) struct RestartOrder<'a> {
    pub(super) group: &'a GroupName,
    pub(super) expected: Generation,
    pub(super) person: &'a str,
    pub(super) only: Option<NodeId>,
}

impl Fleet {
    pub(super) fn create_rollout(
        &mut self,
        index: LogIndex,
        verified: &VerifiedCommand,
        new: &NewRollout,
    ) -> Result<Vec<Event>, Refusal> {
        let origin = (verified.by, verified.request);
        let group = self.group(&new.group)?;
        // Any server may order its own restart, which corrects nothing.
        let in_the_way = match verified.command {
            Command::CreateRollout(_) | Command::Settings(_) => {
                self.rollout_in_the_way(group, Some(new.release))
            }
            _ => group.active(),
        };
        if let Some(active) = in_the_way {
            // The answer to the first request was lost, and the node repeats the request. It gets the same rollout.
            return if active.origin == origin {
                Ok(vec![Event::RolloutChanged(active.id)])
            } else {
                Err(active.conflict())
            };
        }
        self.check_rollout(group, new, verified.at)?;
        let id = RolloutId(index);
        let header = self.releases.get(&new.release).map(|it| &it.header);
        let titles = header.map(|header| header.tasks.as_slice()).unwrap_or_default();
        let tasks = group.tasks_of(new.release, titles);
        // Stages try a new release on a few servers first. They must not slow down the way back from a bad one.
        let is_proven = group.stable.is_none() || group.completed.contains(&new.release);
        let last_stage = group.policy.stages.len().saturating_sub(1);
        let is_sixth_level = self.level >= Level::SIXTH;
        let has_owner =
            self.level >= Level::SIXTH && matches!(verified.command, Command::CreateRollout(_));
        let mut rollout = Rollout {
            id,
            group: new.group.clone(),
            release: new.release,
            previous: group.stable.filter(|stable| *stable != new.release),
            phase: RolloutPhase::Forward,
            stage: if is_proven { last_stage } else { 0 },
            switch: group.first_switch_step(new.release),
            promoted: false,
            failed: std::collections::BTreeMap::new(),
            resumed: 0,
            person: new.person.clone(),
            origin,
            created_at: verified.at,
            ended_at: None,
            restart: false,
            urgent: new.direction == Direction::Urgent,
            tasks,
            skips_guard: new.skips_guard,
            resumed_at: LogIndex::default(),
            findings: Findings::default(),
            limits: RollbackLimits { max_unavailable: None, allow_downtime: new.allow_downtime },
            replaced_by: None,
            catches_up: false,
            settings: None,
            only: None,
            owner: verified.operator.as_ref().filter(|_| has_owner).map(|operator| operator.key),
            approved: false,
            controls: 0,
            last_hold: is_sixth_level.then_some(HoldReason::Other),
        };
        rollout.pause_for_task(None);
        // A restart must not undo the choice of another service whose first release is still to come.
        let is_restart = !matches!(verified.command, Command::CreateRollout(_))
            && group.stable == Some(new.release);
        let keeps_service = is_restart && self.level >= Level::FOURTH;
        let unknown = || Refusal::Unknown(format!("group {}", new.group));
        let group = self.groups.get_mut(&new.group).ok_or_else(unknown)?;
        if new.direction == Direction::Once {
            group.followed = Some(new.release);
        }
        if let Some(header) = header.filter(|_| !keeps_service) {
            group.take_service(&header.service, &self.releases);
        }
        if let Some(failed) = group.active_mut() {
            (failed.phase, failed.ended_at) = (RolloutPhase::Aborted, Some(verified.at));
            failed.replaced_by = Some(new.release);
        }
        group.forget_prepared();
        group.generation = group.generation.next();
        let last_settings = group.last_settings();
        group.rollouts.push(rollout);
        group.carry_settings(&verified.command, last_settings);
        if group.rollouts.len() > ROLLOUT_HISTORY {
            group.rollouts.remove(group.least_needed_rollout());
        }
        let mut events = vec![Event::RolloutChanged(id)];
        events.extend(self.reassign_permits(&new.group));
        Ok(events)
    }

    /// Starts a rollout of the group's stable release. The members to restart are behind until they prove ready again.
    pub(super) fn restart(
        &mut self,
        index: LogIndex,
        verified: &VerifiedCommand,
        order: &RestartOrder<'_>,
    ) -> Result<Vec<Event>, Refusal> {
        let RestartOrder { group: name, expected, person, only } = *order;
        let group = self.group(name)?;
        // A server needs no operator to restart itself, and must not keep other groups busy by that.
        if let Some(node) = only.filter(|node| !group.members.contains_key(node)) {
            return Err(Refusal::Order(format!("{} is not in group {name}", self.called(node))));
        }
        // The new rollout would take over the open steps of other servers, which needs an operator.
        let is_open = |permit: &Permit| permit.is_for(name) && permit.node != verified.by;
        if only == Some(verified.by)
            && group.active().is_none()
            && self.permits.values().any(is_open)
        {
            let text =
                format!("the last rollout of {name} has left a step open: deploy a release first");
            return Err(Refusal::Order(text));
        }
        let nothing = || Refusal::Order(format!("{name} has no release in service yet"));
        let release = group.stable.ok_or_else(nothing)?;
        let is_new = group.active().is_none();
        if is_new && group.runs_several_releases() {
            let text =
                format!("{name} runs more than one release: deploy one of them everywhere first");
            return Err(Refusal::Order(text));
        }
        let (group, person) = (name.clone(), person.to_owned());
        let new = NewRollout {
            group,
            release,
            expected,
            direction: Direction::Back,
            person,
            skips_guard: false,
            allow_downtime: false,
        };
        let events = self.create_rollout(index, verified, &new)?;
        let recorded = only.filter(|_| self.level >= Level::SIXTH);
        let group = self.group_mut(name)?;
        if let Some(rollout) = group.active_mut().filter(|_| is_new) {
            (rollout.restart, rollout.only) = (true, recorded);
            let members = group.members_mut().iter_mut();
            members
                .filter(|(node, it)| {
                    it.standing == Standing::Counted && only.is_none_or(|only| only == **node)
                })
                .for_each(|(_, it)| it.running = None);
        }
        Ok(events)
    }

    /// Returns the release of a rollout, if all servers must have its static files before any serves it.
    pub fn assets_to_share(&self, rollout: &Rollout) -> Option<ReleaseId> {
        let has_assets = self.releases.get(&rollout.release)?.header.has_assets;
        (has_assets && !rollout.restart && !rollout.is_back()).then_some(rollout.release)
    }

    /// Returns whether `permit` belongs to a rollout that restarts services on the release that they run.
    pub fn restarts(&self, permit: &Permit) -> bool {
        permit.step().is_some_and(|step| {
            let rollouts = self.groups.get(&step.group).map(|group| group.rollouts.iter());
            let mut rollouts = rollouts.into_iter().flatten();
            rollouts.any(|rollout| rollout.id == step.rollout && rollout.renews())
        })
    }

    /// Moves permits that an aborted rollout left open to the new rollout, which ends their work. While tasks must run
    /// first or green starts, their holders return to the last complete release instead: a server with a failed release would otherwise
    /// keep the place under the cap that the task needs.
    pub(super) fn reassign_permits(&mut self, name: &GroupName) -> Vec<Event> {
        let Some(group) = self.groups.get(name) else { return Vec::new() };
        let Some(active) = group.active() else { return Vec::new() };
        let (id, waits) = (active.id, active.awaits_first_task() || active.prepares());
        let target = if waits { group.stable } else { active.target() };
        let Some(release) = target else { return Vec::new() };
        let members = &self.members;
        let left = self.permits.values_mut().filter(|it| it.is_for(name) && !it.is_of(id));
        let left = left.filter(|permit| members.contains_key(&permit.node));
        let taken = left.filter_map(|permit| {
            let step = permit.step_mut().filter(|step| !waits || step.release != release)?;
            (step.release, step.failure, step.prepares) = (release, None, false);
            if !waits {
                step.rollout = id;
            }
            Some(Event::PermitChanged(permit.id, permit.node))
        });
        taken.collect()
    }

    /// Checks whether a rollout could be created now. No other one stands in its way.
    ///
    /// # Errors
    /// The reason why the log would refuse it.
    pub fn check_rollout(
        &self,
        group: &Group,
        new: &NewRollout,
        now: UnixTime,
    ) -> Result<(), Refusal> {
        if group.generation != new.expected {
            return Err(Refusal::Stale(group.generation));
        }
        let release = self.releases.get(&new.release);
        let release =
            release.ok_or_else(|| Refusal::Unknown(format!("release {}", new.release)))?;
        let header = &release.header;
        self.check_service((&new.group, group), release)?;
        self.check_cap(group, new)?;
        // What a group runs can restart, and be repaired, also after its publisher was revoked.
        if group.stable != Some(new.release) {
            let checked = self.check_publisher(release);
            checked.map_err(|error| Refusal::Untrusted(error.to_string()))?;
        }
        let had_it = group.followed == Some(new.release)
            || group.rollouts.iter().any(|rollout| rollout.release == new.release);
        if had_it && new.direction == Direction::Once {
            return Err(Refusal::HadRollout(header.version.clone()));
        }
        let is_back = new.direction == Direction::Back || group.stable == Some(new.release);
        if group.completed.contains(&new.release) && is_back {
            return Ok(());
        }
        if header.expires.is_some_and(|expires| expires <= now) {
            return Err(Refusal::ReleaseExpired);
        }
        if group.sequence.is_some_and(|last| header.sequence <= last) {
            let has_failed = group.rollouts.iter().any(|it| {
                it.release == new.release && matches!(it.phase, RolloutPhase::RolledBack { .. })
            });
            let (name, version) = (&new.group, &header.version);
            // A group can only return to a release that it has had on all servers.
            let advice = match group.completed.contains(&new.release) {
                true => {
                    format!("to go back to it: baton rollout rollback -g {name} --to {version}")
                }
                false => "to deploy its files, make a new release of them with another version"
                    .to_owned(),
            };
            let past = if has_failed { ", and was rolled back before" } else { "" };
            let text = format!(
                "{} {version} is not newer than what {name} had{past}; {advice}",
                header.service
            );
            return Err(Refusal::NotForward(text));
        }
        if let Some(obstacle) = self.blue_green_obstacle(&new.group, group) {
            return Err(Refusal::Policy(obstacle));
        }
        let is_urgent = new.direction == Direction::Urgent || mutant::active(Mutant::FreezeIgnored);
        match group.freeze_for(new.release, now).filter(|_| !is_urgent) {
            Some(window) => Err(Refusal::Frozen { group: new.group.clone(), window }),
            None => Ok(()),
        }
    }

    /// Checks that a group takes releases of this service. It can always return to a release that it has had.
    fn check_service(
        &self,
        (name, group): (&GroupName, &Group),
        release: &Release,
    ) -> Result<(), Refusal> {
        let other = &release.header.service;
        match group.service.as_ref().filter(|service| *service != other) {
            Some(_) if group.completed.contains(&release.signed.id()) => Ok(()),
            Some(service) => Err(self.other_service(name, service, other)),
            None => Ok(()),
        }
    }

    /// Returns the refusal of a release of the service `other` on a group that runs `service`.
    pub fn other_service(
        &self,
        name: &GroupName,
        service: &ServiceName,
        other: &ServiceName,
    ) -> Refusal {
        Refusal::NotForward(match self.level >= Level::FOURTH {
            true => format!(
                "{name} runs another service than {other}: {service}. If {other} is to replace it: baton group set {name} --service {other}"
            ),
            false => format!("{name} runs another service than {other}"),
        })
    }

    pub(super) fn decide(
        &mut self,
        index: LogIndex,
        now: UnixTime,
        decision: &Decision,
    ) -> Result<Vec<Event>, Refusal> {
        let name = self.group_of_active(decision.rollout)?;
        let generation = self.group(&name)?.generation;
        if generation != decision.expected {
            return Err(Refusal::Stale(generation));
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
    ) -> Result<Vec<Event>, Refusal> {
        let rollout = self.active(name)?;
        // During a restart, a server that runs the release may still have to restart.
        if let Some(target) = rollout.target().filter(|_| !rollout.renews()) {
            for node in &decision.found_on_target {
                if self.permit_in(name, *node).is_none() {
                    self.set_running(name, *node, Some(target));
                }
            }
        }
        let mut events = Vec::new();
        if !decision.found_on_target.is_empty() {
            events.push(Event::GroupChanged(name.clone())); // the stage may be complete now
        }
        self.active_mut(name)?.take_findings(&decision.findings);
        if let Some(verdict) = &decision.verdict {
            events.push(Event::RolloutChanged(decision.rollout));
            events.extend(self.pronounce(name, verdict, now)?);
        }
        if let Some(node) = decision.task {
            events.extend(self.grant_task(index, name, node, decision)?);
        }
        if !decision.grants.is_empty() {
            let rollout = self.active(name)?;
            let is_control = matches!(decision.verdict, Some(Verdict::Compare(_)));
            let target = if is_control { rollout.previous } else { rollout.target() };
            let target = target.filter(|_| rollout.may_start());
            let target = target.ok_or_else(|| Refusal::Order("no permits now".to_owned()))?;
            events.extend(self.grant(index, name, target, decision)?);
        }
        Ok(events)
    }

    fn pronounce(
        &mut self,
        name: &GroupName,
        verdict: &Verdict,
        now: UnixTime,
    ) -> Result<Vec<Event>, Refusal> {
        let mut events = vec![Event::GroupChanged(name.clone())];
        match verdict {
            Verdict::Advance => self.advance(name, now)?,
            Verdict::Done => self.complete(name, now)?,
            Verdict::Block { reason, hold } => {
                let rollout = self.active_mut(name)?;
                let (reason, back) = (reason.clone(), rollout.back().cloned());
                (rollout.phase, rollout.last_hold) =
                    (RolloutPhase::Blocked { reason, back }, *hold);
            }
            Verdict::Unblock => {
                let rollout = self.active_mut(name)?;
                if matches!(rollout.phase, RolloutPhase::Blocked { .. }) {
                    rollout.phase = RolloutPhase::under_way(rollout.back().cloned());
                }
            }
            Verdict::Pause { reason, hold } => {
                let rollout = self.active_mut(name)?;
                rollout.pause(reason, false);
                rollout.last_hold = *hold;
            }
            Verdict::Rollback { reason } => events.extend(self.turn_back(name, reason)?),
            Verdict::Retry(()) => {
                let rollout = self.active_mut(name)?;
                begin_attempt(rollout);
                let id = rollout.id;
                events.extend(self.try_again(name, id));
            }
            Verdict::Compare(node) => events.extend(self.begin_control(name, *node)?),
            Verdict::RolledBack => self.complete_rollback(name, now)?,
            Verdict::Switch { servers } => events.extend(self.switch(name, servers, now)?),
            Verdict::CompleteSwitch => self.active_mut(name)?.complete_switch()?,
        }
        let group = self.group_mut(name)?;
        group.generation = group.generation.next();
        Ok(events)
    }

    /// Begins the next stage.
    fn advance(&mut self, name: &GroupName, now: UnixTime) -> Result<(), Refusal> {
        let last = self.group(name)?.policy.stages.len().saturating_sub(1);
        if !self.pause_in_freeze(name, now)? {
            let rollout = self.active_mut(name)?;
            (rollout.stage, rollout.promoted) = ((rollout.stage + 1).min(last), false);
            rollout.approved = false;
        }
        Ok(())
    }

    /// Pauses a rollout that would reach more users in a freeze window without an order, and returns whether it did.
    pub(super) fn pause_in_freeze(
        &mut self,
        name: &GroupName,
        now: UnixTime,
    ) -> Result<bool, Refusal> {
        let (group, rollout) = (self.group(name)?, self.active(name)?);
        let is_ordered =
            rollout.promoted || rollout.urgent || mutant::active(Mutant::StageInFreeze);
        let Some(window) = group.freeze_for(rollout.release, now).filter(|_| !is_ordered) else {
            return Ok(false);
        };
        let reason = format!(
            "the freeze window {window} has begun. After its end: baton rollout resume -g {name}. To go on now: baton \
             rollout promote -g {name}"
        );
        self.active_mut(name)?.pause(&reason, false);
        Ok(true)
    }

    /// Turns the rollout back, together with its open permits. A holder that has begun ends on the previous
    /// release. A holder that has not begun has nothing left to do.
    fn turn_back(&mut self, name: &GroupName, reason: &str) -> Result<Vec<Event>, Refusal> {
        let rollout = self.active_mut(name)?;
        if rollout.is_back() {
            return Err(Refusal::Order("the rollout is on its way back already".to_owned()));
        }
        let Some(previous) = rollout.previous else {
            let text = "there is no earlier release to go back to";
            return Err(Refusal::Order(text.to_owned()));
        };
        rollout.phase = RolloutPhase::RollingBack { reason: reason.to_owned() };
        let id = rollout.id;
        let of_rollout = self.permits.values_mut().filter(|permit| permit.is_of(id));
        let retargeted = of_rollout.filter_map(|permit| {
            let step = permit.step_mut()?;
            (step.release, step.failure, step.prepares) = (previous, None, false);
            Some(Event::PermitChanged(permit.id, permit.node))
        });
        let mut events: Vec<_> = retargeted.collect();
        self.group_mut(name)?.switch_back(previous);
        self.group_mut(name)?.take_settings_back();
        events.extend(self.reassign_permits(name));
        Ok(events)
    }

    fn complete(&mut self, name: &GroupName, now: UnixTime) -> Result<(), Refusal> {
        let rollout = self.active(name)?;
        let (id, release, switches_files) =
            (rollout.id, rollout.release, rollout.findings.switches_files);
        if rollout.tasks.iter().any(|task| task.outcome != Some(TaskOutcome::Succeeded)) {
            return Err(Refusal::Order("not every task is done".to_owned()));
        }
        self.check_complete(name, id, release)?;
        // After a restart, the release may be of the service that the group is about to leave.
        let service = self.group(name)?.service.as_ref();
        let header = self.releases.get(&release).map(|it| &it.header);
        let header = header.filter(|it| self.level < Level::FOURTH || service == Some(&it.service));
        let (sequence, level) = (header.map(|it| it.sequence), self.level);
        let group = self.group_mut(name)?;
        (group.stable, group.switches_files) = (Some(release), switches_files);
        group.completed.retain(|earlier| *earlier != release);
        group.completed.push(release);
        group.sequence = group.sequence.max(sequence);
        group.complete_settings(level);
        self.end(name, RolloutPhase::Done, now)
    }

    fn complete_rollback(&mut self, name: &GroupName, now: UnixTime) -> Result<(), Refusal> {
        let rollout = self.active(name)?;
        let Some(reason) = rollout.back().cloned() else {
            return Err(Refusal::Order("the rollout is not on its way back".to_owned()));
        };
        let (id, previous) = (rollout.id, rollout.previous);
        if let Some(previous) = previous {
            self.check_complete(name, id, previous)?;
        }
        // The rollout may have been a change of service.
        let restored = previous.filter(|_| self.level >= Level::FOURTH);
        let restored = restored.and_then(|it| self.releases.get(&it));
        if let Some((group, release)) = self.groups.get_mut(name).zip(restored) {
            group.take_service(&release.header.service, &self.releases);
        }
        self.end(name, RolloutPhase::RolledBack { reason }, now)
    }

    fn end(&mut self, name: &GroupName, phase: RolloutPhase, now: UnixTime) -> Result<(), Refusal> {
        let rollout = self.active_mut(name)?;
        rollout.phase = phase;
        rollout.ended_at = Some(now);
        Ok(())
    }

    fn check_complete(
        &self,
        name: &GroupName,
        rollout: RolloutId,
        release: ReleaseId,
    ) -> Result<(), Refusal> {
        let (group, left) = (self.group(name)?, &self.active(name)?.findings.left_behind);
        let open = self.awaited_permits(group, rollout).next().is_some();
        let behind = self
            .behind(group, release)
            .any(|node| !(self.is_on_way_back(group) && left.contains(&node)));
        if open || behind {
            return Err(Refusal::Order("not every member is there yet".to_owned()));
        }
        Ok(())
    }

    /// Returns the open permits that keep a rollout from its end. That of an absent holder only uses up the cap.
    pub fn awaited_permits<'a>(
        &'a self,
        group: &'a Group,
        rollout: RolloutId,
    ) -> impl Iterator<Item = &'a Permit> {
        self.permits.values().filter(move |it| it.is_of(rollout) && !group.is_absent(it.node))
    }

    /// Returns whether all servers run a new release, and its rollout stays open for the time of the group's watch.
    pub fn is_under_watch(&self, group: &Group) -> bool {
        let has_arrived =
            |it: &Rollout| it.previous.is_some() && self.behind(group, it.release).next().is_none();
        !group.policy.watch.is_zero()
            && !group.is_going_back()
            && group.active().is_some_and(has_arrived)
    }

    /// Returns the members that count and either hold a permit for a rollout or have not proved ready on `release`.
    /// Maintenance keeps no rollout from its end.
    pub fn behind<'a>(
        &'a self,
        group: &'a Group,
        release: ReleaseId,
    ) -> impl Iterator<Item = NodeId> + 'a {
        let name = group.rollouts.last().map(|rollout| &rollout.group);
        let moves = move |node| name.and_then(|name| self.permit_in(name, node)?.step()).is_some();
        let arrived = move |node: NodeId, running: Option<ReleaseId>| {
            running == Some(release) && !moves(node)
        };
        let counted = group.members.iter().filter(|(_, it)| it.standing == Standing::Counted);
        counted.filter(move |(node, it)| !arrived(**node, it.running)).map(|(node, _)| *node)
    }

    pub(super) fn steer(
        &mut self,
        name: &GroupName,
        (id, stage): (RolloutId, usize),
        order: &Order,
        now: UnixTime,
    ) -> Result<Vec<Event>, Refusal> {
        let group = self.group(name)?;
        let revoked = self.check_active(group).err();
        let is_complete = self.is_stage_complete(group) || self.is_under_watch(group);
        let is_fourth = self.level >= Level::FOURTH;
        let has_failed = self.awaits_correction(group);
        let rollout = self.active_mut(name)?;
        if rollout.id != id {
            return Err(rollout.conflict());
        }
        let mut events = vec![Event::RolloutChanged(id), Event::GroupChanged(name.clone())];
        let promotes = *order == Order::Promote && rollout.stage == stage;
        if promotes && rollout.is_back() {
            let text = "the rollout goes back, and has no next stage";
            return Err(Refusal::Order(text.to_owned()));
        }
        if promotes && !is_complete {
            let text = match rollout.switch {
                None => format!(
                    "stage {} is not complete yet: wait until its servers run the release",
                    stage + 1
                ),
                Some(_) if rollout.prepares() => {
                    "green does not run on every server yet: wait for that".to_owned()
                }
                Some(_) => "the servers are switched already".to_owned(),
            };
            return Err(Refusal::Order(text));
        }
        let is_paused = matches!(rollout.phase, RolloutPhase::Paused { .. });
        let has_gone_on = is_fourth && !is_paused && rollout.is_back() && rollout.resumed > 0;
        if (*order == Order::Resume && !has_gone_on) || (promotes && is_paused) {
            if let Some(error) = revoked {
                return Err(Refusal::Untrusted(error.to_string()));
            }
            resume(rollout)?;
            if has_failed {
                self.take_present_settings(name);
            }
            events.extend(self.try_again(name, id));
        }
        let rollout = self.active_mut(name)?;
        match order {
            Order::Pause => {
                let reason =
                    format!("paused by a person; to continue: baton rollout resume -g {name}");
                rollout.pause(&reason, true);
            }
            Order::Resume => {}
            Order::Promote => rollout.promoted |= promotes,
            Order::Abort => {
                rollout.phase = RolloutPhase::Aborted;
                rollout.ended_at = Some(now);
            }
            Order::Rollback => {
                let reason = "ordered by a person";
                events.extend(self.turn_back(name, reason)?);
            }
        }
        let group = self.group_mut(name)?;
        group.generation = group.generation.next();
        Ok(events)
    }

    /// Pauses the rollouts of releases whose keys were revoked.
    pub(super) fn pause_revoked(&mut self) -> Vec<Event> {
        let groups = self.groups.iter();
        let revoked = groups.filter_map(|(name, group)| {
            self.check_active(group).err().map(|error| (name.clone(), error))
        });
        let revoked: Vec<_> = revoked.collect();
        let mut events = Vec::new();
        for (name, error) in revoked {
            let Some(group) = self.groups.get_mut(&name) else { continue };
            group.generation = group.generation.next();
            let Some(rollout) = group.active_mut() else { continue };
            let reason = format!(
                "{error}. To go back: baton rollout rollback -g {name}; to stop here: baton rollout abort -g {name}"
            );
            rollout.pause(&reason, false);
            events.extend([Event::RolloutChanged(rollout.id), Event::GroupChanged(name)]);
        }
        events
    }

    /// Checks that the release of a rollout under way may be installed on further servers.
    pub(super) fn check_active(&self, group: &Group) -> Result<(), ReleaseError> {
        let is_new = |it: &&Rollout| !it.is_back() && group.stable != Some(it.release);
        let release = group.active().filter(is_new).and_then(|it| self.releases.get(&it.release));
        release.map_or(Ok(()), |release| self.check_publisher(release))
    }

    /// Clears the failures of a rollout that goes on. The holders try again under the same permits.
    pub(super) fn try_again(&mut self, name: &GroupName, rollout: RolloutId) -> Vec<Event> {
        let active = self.groups.get_mut(name).and_then(Group::active_mut);
        if let Some(active) = active.filter(|_| self.level >= Level::FOURTH) {
            active.resumed_at = self.applied;
        }
        // A control server that has failed follows the rollout again.
        let target =
            self.active(name).ok().filter(|active| active.controls > 0).and_then(Rollout::target);
        let permits = self.permits.values_mut();
        let failed = permits.filter(|it| it.is_of(rollout) && it.failure().is_some());
        let again = failed.filter_map(|permit| {
            let step = permit.step_mut()?;
            (step.release, step.failure) = (target.unwrap_or(step.release), None);
            Some(Event::PermitChanged(permit.id, permit.node))
        });
        again.collect()
    }

    /// Returns the group of a rollout that is under way.
    fn group_of_active(&self, rollout: RolloutId) -> Result<GroupName, Refusal> {
        let active = self
            .groups
            .iter()
            .find(|(_, group)| group.active().is_some_and(|active| active.id == rollout));
        let name = active.map(|(name, _)| name.clone());
        name.ok_or_else(|| Refusal::Unknown(format!("rollout {rollout} under way")))
    }

    pub(super) fn group(&self, name: &GroupName) -> Result<&Group, Refusal> {
        self.groups.get(name).ok_or_else(|| Refusal::Unknown(format!("group {name}")))
    }

    pub(super) fn active(&self, name: &GroupName) -> Result<&Rollout, Refusal> {
        self.group(name)?.active().ok_or_else(|| nothing_under_way(name))
    }

    pub(super) fn active_mut(&mut self, name: &GroupName) -> Result<&mut Rollout, Refusal> {
        self.group_mut(name)?.active_mut().ok_or_else(|| nothing_under_way(name))
    }
}

fn nothing_under_way(name: &GroupName) -> Refusal {
    Refusal::Unknown(format!("rollout under way on {name}"))
}

/// Lets a rollout go on in its direction, without the failures so far.
pub(super) fn begin_attempt(rollout: &mut Rollout) {
    if !rollout.is_back() {
        rollout.failed.clear();
    }
    rollout.findings.has_failed = false;
    rollout.resumed = rollout.resumed.saturating_add(1);
    rollout.phase = RolloutPhase::under_way(rollout.back().cloned());
}

fn resume(rollout: &mut Rollout) -> Result<(), Refusal> {
    let RolloutPhase::Paused { back, .. } = &rollout.phase else {
        return Err(Refusal::Order("the rollout is not paused".to_owned()));
    };
    if let Some(task) = rollout.tasks.iter().find(|it| back.is_none() && it.is_unsettled()) {
        let (name, group) = (&task.title.name, &rollout.group);
        let text = format!(
            "the task {name} is not settled: run it again (baton task again {name} -g {group}), or say that its work is \
             done (baton task done {name} -g {group})"
        );
        return Err(Refusal::Order(text));
    }
    // The person has seen the failures, and the guard would only find the same errors again.
    rollout.skips_guard |=
        rollout.findings.errors.is_some_and(|it| it.result == GuardResult::Failed);
    rollout.promoted = false;
    begin_attempt(rollout);
    Ok(())
}
