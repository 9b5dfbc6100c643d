//! Keeps the log's record of this node up to date: its incarnation (the counter of its starts),
//! addresses, groups and balancers. The node repeats each announcement until the log has it.

use core::time::Duration;

use crate::node::Node;
use crate::node::event::{NodeDiagnostic, Output};
use baton_agent::Input;
use baton_agent::service::ServiceEvent;
use baton_base::id::GroupName;
use baton_base::machine::Machine as _;
use baton_base::mutant::{self, Mutant};
use baton_base::slot::Slot;
use baton_base::time::Instant;
use baton_mesh::swarm::{ObjectId, ReleasePart};
use baton_rollout::group::state::Group;
use baton_rollout::log::command::ClusterCommand;
use baton_rollout::log::event::CommandRejection;
use baton_rollout::maintenance::state::WorkState;
use baton_traffic::balancer::ports::Ports;

/// Interval at which the node repeats facts about itself that the log does not have yet.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);

/// Progress of this node's announcements about itself.
#[derive(Debug, Default)]
pub(super) struct Registration {
    pub(super) next_announce_at: Instant,
    is_membership_logged: bool,
    next_progress_report_at: Instant,
}

impl Registration {
    pub(super) fn new(now: Instant) -> Self {
        Self { next_announce_at: now, ..Self::default() }
    }
}

impl Node {
    pub(super) fn update_registration(&mut self, now: Instant) {
        self.report_fetch_progress(now);
        if now < self.registration.next_announce_at {
            return;
        }
        self.registration.next_announce_at = now.after(ANNOUNCE_INTERVAL);
        self.expire_leader(now);
        self.settle_removals(now);
        self.search_voter(now);
        self.raise_level_when_due(now);
        self.complete_migration(now);
        let Some(member) = self.cluster().members().get(&self.config.node).cloned() else {
            return self.request_admission(now);
        };
        if !self.registration.is_membership_logged {
            self.registration.is_membership_logged = true;
            let name = member.name.clone();
            self.outputs.push_back(Output::Diagnostic(NodeDiagnostic::Member { name }));
        }
        if member.addresses != self.config.addresses {
            self.update_local_addresses(now);
        }
        if member.incarnation < self.incarnation {
            self.propose(now, ClusterCommand::Live { incarnation: self.incarnation });
        } else if member.incarnation > self.incarnation {
            return self.search_twin(now, &member); // the log would refuse everything else
        }
        if member.has_left {
            return;
        }
        let changed_zone = Some(self.config.zone.clone())
            .filter(|configured_zone| *configured_zone != member.zone);
        if member.addresses != self.config.addresses || changed_zone.is_some() {
            let (addresses, incarnation) = (self.config.addresses.clone(), self.incarnation);
            self.propose(
                now,
                ClusterCommand::Describe { addresses, incarnation, zone: changed_zone },
            );
        }
        self.join_groups(now);
        self.report_unconfigured_groups(now);
        self.watch_balancers(now);
        self.share_keys(now);
        self.report_boot(now);
    }

    /// Marks a reboot maintenance as successful once the machine has rebooted.
    fn report_boot(&mut self, now: Instant) {
        let node = self.config.node;
        let Some(reboot) = self.cluster().maintenance_of(node) else { return };
        let has_rebooted = reboot.ends_boot.is_some_and(|boot_to_end| {
            boot_to_end != self.config.boot || mutant::active(Mutant::RebootAssumed)
        });
        if has_rebooted && reboot.state == WorkState::Open {
            let (maintenance, person) = (reboot.id, reboot.person.clone());
            let state = WorkState::Succeeded;
            self.propose(now, ClusterCommand::ReportWork { node, maintenance, state, person });
        }
    }

    fn join_groups(&mut self, now: Instant) {
        let me = self.config.node;
        let is_outdated = |(name, ports): &(&GroupName, &Ports)| {
            let member = self.cluster().groups().get(name).and_then(|it| it.members.get(&me));
            member.map(|it| (it.ports, it.has_activation))
                != Some((**ports, self.has_activation(name)))
                && self.cluster().check_joinable(name, me).is_ok()
        };
        let outdated_groups = self.config.groups.iter().filter(is_outdated);
        for command in Vec::from_iter(outdated_groups.map(|group| self.join_command(group))) {
            self.register(now, command);
        }
    }

    fn join_command(&self, (group, ports): (&GroupName, &Ports)) -> ClusterCommand {
        ClusterCommand::JoinGroup {
            group: group.clone(),
            ports: *ports,
            incarnation: self.incarnation,
            has_activation: self.has_activation(group),
        }
    }

    /// Returns whether the rule Activation applies to this node in a group.
    pub(super) fn has_activation(&self, group: &GroupName) -> bool {
        self.config.groups_with_activation.contains(group)
            && !mutant::active(Mutant::ActivationWithoutPermit)
    }

    /// Reports the groups that the node is in, although its configuration no longer has them.
    /// Nothing supervises their services.
    fn report_unconfigured_groups(&mut self, now: Instant) {
        let groups = self.cluster().groups().iter();
        let is_unconfigured = |(name, group): &(&GroupName, &Group)| {
            group.members.contains_key(&self.config.node) && !self.config.groups.contains_key(name)
        };
        for name in groups.filter(is_unconfigured).map(|(name, _)| name.clone()).collect::<Vec<_>>()
        {
            let reason = format!(
                "without [groups.{name}] in its node.toml, so nothing supervises its service. \
                 Put that back, or stop the service on all servers: baton group remove {name}"
            );
            let event = ServiceEvent::SwitchedOff { reason };
            self.agent.handle(now, Input::Service(Slot::First.with_name(&name), event));
        }
    }

    /// Proposes a command about this node's groups, unless its token does not allow the group. In
    /// that case an admin must act.
    fn register(&mut self, now: Instant, command: ClusterCommand) {
        match self.cluster().check_author(self.wall_clock, self.config.node, None, &command) {
            Err(CommandRejection::GroupNotAllowed { .. }) => {}
            _ => self.propose(now, command),
        }
    }

    /// Returns why this node may not take part in some groups of its configuration.
    pub fn group_rejections(&self) -> Vec<CommandRejection> {
        let incarnation = self.incarnation;
        let joins = self.config.groups.iter().map(|group| self.join_command(group));
        let watches = self.config.watched_groups.iter().map(|group| {
            ClusterCommand::WatchBalancer { group: group.clone(), on: true, incarnation }
        });
        let check = |command: ClusterCommand| {
            let node = self.config.node;
            let rejection =
                self.cluster().check_author(self.wall_clock, node, None, &command).err();
            rejection
                .filter(|rejection| matches!(rejection, CommandRejection::GroupNotAllowed { .. }))
        };
        let unknown_groups =
            self.config.groups.keys().filter(|name| !self.cluster().groups().contains_key(name));
        let unknown_group_rejections = unknown_groups
            .filter_map(|name| self.cluster().check_joinable(name, self.config.node).err());
        joins.chain(watches).filter_map(check).chain(unknown_group_rejections).collect()
    }

    /// Updates the log with the groups whose balancer this node watches.
    fn watch_balancers(&mut self, now: Instant) {
        let (me, watches) = (self.config.node, &self.config.watched_groups);
        let watch_change = |(name, group): (&GroupName, &Group)| {
            let is_watched = watches.contains(name);
            (group.watchers.contains(&me) != is_watched).then(|| (name.clone(), is_watched))
        };
        let changes: Vec<_> = self.cluster().groups().iter().filter_map(watch_change).collect();
        for (group, is_watched) in changes {
            let incarnation = self.incarnation;
            self.register(
                now,
                ClusterCommand::WatchBalancer { group, on: is_watched, incarnation },
            );
        }
    }

    fn report_fetch_progress(&mut self, now: Instant) {
        if now < self.registration.next_progress_report_at {
            return;
        }
        self.registration.next_progress_report_at = now.after(ANNOUNCE_INTERVAL);
        let fetching_releases: Vec<_> = self.agent.release_manager().fetching().collect();
        for release in fetching_releases {
            let object = ObjectId { release, part: ReleasePart::Content };
            let Some(progress) = self.swarm.progress(object) else { continue };
            let permille = progress.bytes_have.saturating_mul(1000);
            let permille = permille.checked_div(progress.bytes_total).unwrap_or(1000);
            let permille = u16::try_from(permille).unwrap_or(1000);
            self.agent.handle(now, Input::Progress(release, permille));
        }
    }
}
