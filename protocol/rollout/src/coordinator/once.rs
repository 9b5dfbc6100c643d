//! Choice of the server that runs the workers with `once` (rule Once of `docs/safety.md`).

use crate::agent::report::Condition;
use crate::coordinator::evidence::Evidence;
use crate::fleet::Fleet;
use crate::fleet::command::Command;
use crate::fleet::group::Group;
use crate::fleet::once::SeatChange;
use crate::fleet::settings::SettingsCommand;
use baton_base::id::{GroupName, NodeId};
use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;

/// Knowledge of the leader about the seat of one group.
#[derive(Clone, Copy)]
pub struct Seating<'a> {
    now: Instant,
    fleet: &'a Fleet,
    evidence: &'a Evidence,
    name: &'a GroupName,
    group: &'a Group,
}

/// Whereabouts of the workers with `once`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum Placement {
    /// A server that answers is to run them.
    Placed,
    /// They are on their way to another server.
    Moving,
    /// No server is fit to start them.
    Nowhere,
    /// Their server does not answer, and may still run them.
    Stranded,
}

/// Returns the decisions that the log still lacks.
pub(super) fn decisions(now: Instant, fleet: &Fleet, evidence: &Evidence) -> Vec<Command> {
    let decide = |group: (&GroupName, &Group)| {
        let change = Seating::of(now, fleet, evidence, group).next_change()?;
        Some(Command::Settings(SettingsCommand::Seat((group.0.clone(), change))))
    };
    fleet.groups().iter().filter_map(decide).collect()
}

impl<'a> Seating<'a> {
    /// Looks at a group.
    pub fn of(
        now: Instant,
        fleet: &'a Fleet,
        evidence: &'a Evidence,
        (name, group): (&'a GroupName, &'a Group),
    ) -> Self {
        Self { now, fleet, evidence, name, group }
    }

    fn next_change(self) -> Option<SeatChange> {
        let Some(seat) = self.group.settings.seat else {
            return self
                .fleet
                .needs_seat(self.group)
                .then(|| self.successor())?
                .map(SeatChange::Give);
        };
        let report = self.evidence.fresh(self.now, self.fleet, seat.node);
        let is_given_up = report.is_none() && mutant::active(Mutant::OnceAfterSilence);
        if !seat.is_recalled {
            let is_due = report.is_some() && self.must_move(seat.node);
            return (is_due || is_given_up).then_some(SeatChange::Recall(seat.id));
        }
        let has_stopped =
            report.and_then(|report| report.workers.get(self.name)?.seat) == Some(seat);
        let is_free = has_stopped && !self.evidence.is_double(self.now, seat.node);
        (is_free || is_given_up).then_some(SeatChange::Free(seat.id))
    }

    /// Whether `node` has the seat, and is to give it up. Its maintenance waits for that, so that the workers run during its reboot.
    pub(super) fn is_handed_over_by(self, node: NodeId) -> bool {
        self.group
            .settings
            .seat
            .is_some_and(|seat| seat.node == node && (seat.is_recalled || self.must_move(node)))
    }

    /// Returns the whereabouts; `None` if the group has no such worker.
    pub fn placement(self) -> Option<Placement> {
        self.fleet.needs_seat(self.group).then(|| match self.group.settings.seat {
            Some(seat) if self.evidence.fresh(self.now, self.fleet, seat.node).is_none() => {
                Placement::Stranded
            }
            Some(seat) if self.is_handed_over_by(seat.node) => Placement::Moving,
            Some(seat) if self.is_broken(seat.node) => Placement::Nowhere,
            Some(_) => Placement::Placed,
            None if self.successor().is_some() => Placement::Moving,
            None => Placement::Nowhere,
        })
    }

    fn must_move(self, node: NodeId) -> bool {
        !self.fleet.needs_seat(self.group)
            || !self.group.members.contains_key(&node)
            || ((!self.may_stay(node) || self.is_broken(node)) && self.successor().is_some())
    }

    /// Workers start only beside a service that is ready. Under a permit, that is a matter of the rollout.
    fn is_broken(self, node: NodeId) -> bool {
        self.group.stable.is_some()
            && self.fleet.permit_in(self.name, node).is_none()
            && matches!(
                self.condition(node),
                Some(
                    Condition::Dead { .. }
                        | Condition::SwitchedOff { .. }
                        | Condition::Unready { .. }
                )
            )
    }

    fn may_stay(self, node: NodeId) -> bool {
        let Self { fleet, group, .. } = self;
        let running = group.members.get(&node).and_then(|member| member.running);
        (group.counts(node) || group.stable.is_none())
            && !group.settings.edits.leaving.contains(&node)
            && fleet.maintenance_of(node).is_none_or(|work| work.is_upgrade())
            && (group.active().is_some() || running.is_none_or(|release| fleet.has_once(release)))
    }

    /// On a first deployment, no service is available before its workers have run.
    fn successor(self) -> Option<NodeId> {
        let is_ready =
            |condition: &Condition| condition.is_available() || self.group.stable.is_none();
        self.group.members.keys().copied().find(|node| {
            self.may_stay(*node)
                && self.condition(*node).is_some_and(is_ready)
                && !self.evidence.is_double(self.now, *node)
        })
    }

    fn condition(self, node: NodeId) -> Option<&'a Condition> {
        self.evidence
            .service(self.now, self.fleet, self.name, node)
            .map(|service| &service.condition)
    }
}
