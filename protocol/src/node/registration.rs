//! Registration: what this node announces about itself until the log has it.

use core::time::Duration;

use crate::node::Node;
use crate::node::event::{Note, Output};
use baton_base::id::GroupName;
use baton_base::level::Level;
use baton_base::machine::Machine as _;
use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;
use baton_mesh::swarm::{ObjectId, ReleasePart};
use baton_rollout::agent;
use baton_rollout::agent::service::ServiceEvent;
use baton_rollout::fleet::command::Command;
use baton_rollout::fleet::event::Refusal;
use baton_rollout::fleet::group::{Group, Ports};
use baton_rollout::fleet::maintenance::WorkState;
use baton_rollout::slot::Slot;

/// Interval at which the node repeats facts about itself that the log does not have yet.
const REPEAT_EVERY: Duration = Duration::from_secs(1);

/// Progress of this node's announcements about itself.
#[derive(Debug, Default)]
pub(super) struct Registration {
    pub(super) again_at: Instant,
    member_noted: bool,
    progress_at: Instant,
}

impl Registration {
    pub(super) fn new(now: Instant) -> Self {
        Self { again_at: now, ..Self::default() }
    }
}

impl Node {
    pub(super) fn update_registration(&mut self, now: Instant) {
        self.tell_progress(now);
        if now < self.registration.again_at {
            return;
        }
        self.registration.again_at = now.after(REPEAT_EVERY);
        self.forget_silent_leader(now);
        self.settle_removals(now);
        self.search_voter(now);
        self.raise_level_when_due(now);
        let Some(member) = self.fleet().members().get(&self.config.node).cloned() else {
            return self.apply(now);
        };
        if !self.registration.member_noted {
            self.registration.member_noted = true;
            let name = member.name.clone();
            self.outputs.push_back(Output::Note(Note::Member { name }));
        }
        if member.addresses != self.config.addresses {
            self.note_own_addresses(now);
        }
        if member.incarnation < self.incarnation {
            self.propose(now, Command::Live { incarnation: self.incarnation });
        } else if member.incarnation > self.incarnation {
            return self.seek_twin(now, &member); // the log would refuse everything else
        }
        if member.has_left {
            return;
        }
        let zone = Some(self.config.zone.clone())
            .filter(|it| *it != member.zone && self.fleet().level() >= Level::FIFTH);
        if member.addresses != self.config.addresses || zone.is_some() {
            let (addresses, incarnation) = (self.config.addresses.clone(), self.incarnation);
            self.propose(now, Command::Describe { addresses, incarnation, zone });
        }
        self.join_groups(now);
        self.report_unconfigured(now);
        self.watch_balancers(now);
        self.share_keys(now);
        self.report_boot(now);
    }

    /// Reports a maintenance as successful whose work was the reboot that has happened.
    fn report_boot(&mut self, now: Instant) {
        let node = self.config.node;
        let Some(reboot) = self.fleet().maintenance_of(node) else { return };
        let is_over = reboot.ends_boot.is_some_and(|ended| {
            ended != self.config.boot || mutant::active(Mutant::RebootAssumed)
        });
        if is_over && reboot.state == WorkState::Open {
            let (maintenance, person) = (reboot.id, reboot.person.clone());
            let state = WorkState::Succeeded;
            self.propose(now, Command::ReportWork { node, maintenance, state, person });
        }
    }

    fn join_groups(&mut self, now: Instant) {
        let (me, groups) = (self.config.node, self.fleet().groups());
        let known = |name: &GroupName| {
            groups.get(name).and_then(|it| it.members.get(&me)).map(|it| it.ports)
        };
        let differs = |(name, ports): &(&GroupName, &Ports)| known(name) != Some(**ports);
        let missing = self.config.groups.iter().filter(differs);
        let missing: Vec<_> = missing.map(|(name, ports)| (name.clone(), *ports)).collect();
        for (group, ports) in missing {
            let incarnation = self.incarnation;
            if self.fleet().check_joinable(&group, me).is_ok() {
                self.register(now, Command::JoinGroup { group, ports, incarnation });
            }
        }
    }

    /// Reports the groups that the node is in, although its configuration no longer has them. Nothing supervises their services.
    fn report_unconfigured(&mut self, now: Instant) {
        let groups = self.fleet().groups().iter();
        let is_unconfigured = |(name, group): &(&GroupName, &Group)| {
            group.members.contains_key(&self.config.node) && !self.config.groups.contains_key(name)
        };
        for name in groups.filter(is_unconfigured).map(|(name, _)| name.clone()).collect::<Vec<_>>()
        {
            let reason = format!(
                "without [groups.{name}] in its node.toml, so nothing supervises its service. Put that back, or stop the service \
                 on all servers: baton group remove {name}"
            );
            let event = ServiceEvent::SwitchedOff { reason };
            self.agent.handle(now, agent::Input::Service(Slot::First.of(&name), event));
        }
    }

    /// Proposes a command about this node's groups. If its token does not allow that, a person must act.
    fn register(&mut self, now: Instant, command: Command) {
        match self.fleet().check_author(self.wall_clock, self.config.node, None, &command) {
            Err(Refusal::GroupNotAllowed { .. }) => {}
            _ => self.propose(now, command),
        }
    }

    /// Returns why this node may not take part in some groups of its configuration.
    pub fn refused_groups(&self) -> Vec<Refusal> {
        let incarnation = self.incarnation;
        let joins = self.config.groups.iter().map(|(group, ports)| Command::JoinGroup {
            group: group.clone(),
            ports: *ports,
            incarnation,
        });
        let watches = self.config.watches.iter().map(|group| Command::WatchBalancer {
            group: group.clone(),
            on: true,
            incarnation,
        });
        let check = |command: Command| {
            let node = self.config.node;
            let refused = self.fleet().check_author(self.wall_clock, node, None, &command).err();
            refused.filter(|refusal| matches!(refusal, Refusal::GroupNotAllowed { .. }))
        };
        let removed =
            self.config.groups.keys().filter(|it| !self.fleet().groups().contains_key(it));
        let removed =
            removed.filter_map(|it| self.fleet().check_joinable(it, self.config.node).err());
        joins.chain(watches).filter_map(check).chain(removed).collect()
    }

    /// Updates the log with the groups whose balancer this node watches.
    fn watch_balancers(&mut self, now: Instant) {
        let (me, watches) = (self.config.node, &self.config.watches);
        let differs = |(name, group): (&GroupName, &Group)| {
            let on = watches.contains(name);
            (group.watchers.contains(&me) != on).then(|| (name.clone(), on))
        };
        let changes: Vec<_> = self.fleet().groups().iter().filter_map(differs).collect();
        for (group, on) in changes {
            let incarnation = self.incarnation;
            self.register(now, Command::WatchBalancer { group, on, incarnation });
        }
    }

    fn tell_progress(&mut self, now: Instant) {
        if now < self.registration.progress_at {
            return;
        }
        self.registration.progress_at = now.after(REPEAT_EVERY);
        let fetching: Vec<_> = self.agent.library().fetching().collect();
        for release in fetching {
            let object = ObjectId { release, part: ReleasePart::Content };
            let Some(progress) = self.swarm.progress(object) else { continue };
            let share = progress.bytes_have.saturating_mul(1000);
            let share = share.checked_div(progress.bytes_total).unwrap_or(1000);
            let share = u16::try_from(share).unwrap_or(1000);
            self.agent.handle(now, agent::Input::Progress(release, share));
        }
    }
}
