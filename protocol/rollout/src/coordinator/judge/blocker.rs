//! Reason why nothing moves in a rollout, with the remedy.

use std::collections::BTreeSet;

use super::{DisruptionBudget, RolloutEvaluation};
use crate::agent::report::Condition;
use crate::fleet::cap::Allowance;
use crate::fleet::permit::Permit;
use crate::fleet::policy::CapError;
use baton_base::collect::CollectTree as _;
use baton_base::id::{NodeId, ReleaseId};
use baton_base::level::Level;
use baton_base::text;

/// Number of members that a reason names. Further ones are only counted.
const NAMED_MAX: usize = 3;

/// Maximum bytes of the complaint about each member.
const COMPLAINT_BYTES_MAX: usize = 400;

impl<'a> RolloutEvaluation<'a> {
    /// Returns why no member of `behind` gets a permit for `target`; `None` if the rollout only waits for a server that
    /// makes progress.
    pub(super) fn blocker(self, behind: &BTreeSet<NodeId>, target: ReleaseId) -> Option<String> {
        // The cap holds up no installation.
        if let Err(error) = self.fleet.allowance(self.group, true)
            && !behind.is_empty()
        {
            return Some(self.hotfix_advice(behind).unwrap_or_else(|| error.to_string()));
        }
        let restarts = |node: &NodeId| {
            let report = self.evidence.fresh(self.now, self.fleet, *node);
            report.is_some_and(|it| it.staged.contains(&target))
                && !self.evidence.switches_to(self.now, self.fleet, self.name, *node, target)
                && self.fleet.permit_in(self.name, *node).is_none()
        };
        if matches!(self.fleet.allowance(self.group, true), Ok(Allowance::Switches))
            && behind.iter().any(restarts)
        {
            return Some(CapError::Alone.to_string());
        }
        if let Some(node) = self.awaited_upgrade() {
            return Some(format!(
                "{} is {}",
                self.called(node),
                self.fleet.describe_maintenance(node)?
            ));
        }
        if self.is_one_on_its_way() {
            return None;
        }
        let reason = self
            .lost_holder()
            .or_else(|| self.slow_disks(behind, target))
            .or_else(|| self.hotfix_advice(behind))
            .or_else(|| self.task_obstacle())
            .or_else(|| self.other_task())
            .or_else(|| {
                self.evidence.blocking_balancer(self.now, self.fleet, (self.name, self.group))
            })
            .or_else(|| self.balancer_obstacle())
            .or_else(|| self.out_of_reach())
            .or_else(|| self.fleet.blue_green_obstacle(self.name, self.group))
            .or_else(|| self.last_serving(behind))
            .or_else(|| {
                Some(self.last_in_zone(behind).unwrap_or_default() + &self.out_of_service()?)
            })
            .or_else(|| self.wrong_share(behind))
            .or_else(|| self.missing_assets())
            .or_else(|| {
                self.prepared()
                    .filter(|_| self.rollout.prepares())
                    .find_map(|node| self.green_obstacle(node))
            })
            .or_else(|| self.unswitched(target))
            .or_else(|| self.elsewhere(behind))
            .unwrap_or_else(|| self.not_staged(behind, target));
        Some(reason)
    }

    /// Names the consent that the last server of the group needs, if that server is still to be updated.
    fn hotfix_advice(self, behind: &BTreeSet<NodeId>) -> Option<String> {
        let Self { fleet, name, group, rollout, .. } = self;
        let is_due = !group.has_consent(fleet.level())
            && !group.is_going_back()
            && behind.iter().any(|node| !self.is_silent(*node));
        let advice =
            fleet.hotfix_advice((name, group), Some(rollout.release), |node| self.is_silent(node));
        advice.filter(|_| is_due)
    }

    /// Whether a holder of this rollout is in a step with its own deadline.
    pub(super) fn is_holder_moving(self) -> bool {
        let mut holders = self
            .permits()
            .filter(|permit| !self.has_former_port(permit.node))
            .filter_map(|permit| self.service(permit.node));
        holders.any(|holder| {
            matches!(holder.condition, Condition::Moving { .. } | Condition::Settling)
        })
    }

    /// Whether a holder may not go on until a balancer has its new port, for which there is no deadline.
    fn has_former_port(self, node: NodeId) -> bool {
        self.evidence.former_port(self.now, self.fleet, self.name, node).is_some()
    }

    /// Whether a holder is moving its service, which has its own deadlines, or a service only starts or waits for `min_healthy`.
    fn is_one_on_its_way(self) -> bool {
        let condition = |node| self.service(node).map(|service| &service.condition);
        let moves = |node| match condition(node) {
            _ if self.has_former_port(node) => false,
            Some(Condition::Moving { .. }) => true,
            Some(Condition::AwaitsBalancer) | None => false,
            Some(_) => {
                let is_working = self
                    .fleet
                    .permit_in(self.name, node)
                    .is_some_and(|it| it.has_begun() && it.failure().is_none());
                is_working && self.service(node).is_some_and(|service| service.spare.is_some())
            }
        };
        let settles = |node| matches!(condition(node), Some(Condition::Settling));
        // The end of maintenance is up to people, so the rollout names it as an obstacle.
        let mut steps = self.places().filter(|permit| permit.step().is_some());
        let runs = |permit: &Permit| permit.task().is_some() && !self.is_silent(permit.node);
        self.places().any(runs)
            || steps.any(|permit| moves(permit.node))
            || self.group.present().any(settles)
            || self.newcomers().any(|node| {
                condition(node).is_some_and(|it| it.is_starting() && *it != Condition::Unseen)
            })
    }

    /// Returns the members that are to get `target`, and work on its files. None count while a server is lost or down.
    pub(super) fn busy_disks(
        self,
        behind: &BTreeSet<NodeId>,
        target: ReleaseId,
    ) -> impl Iterator<Item = NodeId> {
        let is_busy = move |node: &NodeId| {
            let report = self.evidence.fresh(self.now, self.fleet, *node);
            // A repair or a new attempt may go on for ever.
            report.is_some_and(|it| {
                it.awaits_disk.contains(&target) && !it.troubles.contains_key(&target)
            })
        };
        let busy = behind.iter().copied().chain(self.newcomers()).filter(is_busy).collect_set();
        let counts = !busy.is_empty()
            && self.lost_holder().is_none()
            && self.evidence.unavailable(self.now, self.fleet, self.name, self.group).is_empty();
        busy.into_iter().filter(move |_| counts)
    }

    fn slow_disks(self, behind: &BTreeSet<NodeId>, target: ReleaseId) -> Option<String> {
        let nodes = cut(self.busy_disks(behind, target).map(|it| self.called(it)).collect())?;
        Some(format!(
            "the files of the release are still being written or checked on {nodes}: look at the disk and the load there"
        ))
    }

    /// Names the task of another group for which one of this group waits: a server runs one task at a time.
    fn other_task(self) -> Option<String> {
        let task = self.rollout.due_task().filter(|_| {
            self.rollout.awaits_first_task() || self.awaited(self.rollout.release).is_empty()
        })?;
        let left =
            self.fleet.task_servers(self.name).filter(|node| !task.servers.done.contains(node));
        let (node, other) = left
            .flat_map(|node| self.fleet.permits_of(node))
            .find_map(|it| Some((it.node, it.task()?)))?;
        Some(format!(
            "the task {} waits until {} has ended the task {} of the group {}",
            task.title.name,
            self.called(node),
            other.name,
            other.group
        ))
    }

    /// Returns the permits that take a place under this group's cap, of any rollout, and those for its tasks: on the first
    /// deployment, no member counts yet.
    fn places(self) -> impl Iterator<Item = &'a Permit> {
        let disrupted = self.fleet.disrupted(self.name, self.group);
        self.fleet.permits_in(self.name).filter(move |permit| {
            let runs_task = permit.task().is_some_and(|task| task.group == *self.name);
            disrupted.contains(&permit.node) || runs_task
        })
    }

    fn lost_holder(self) -> Option<String> {
        let removed = |node: NodeId| self.fleet.removed().contains_key(&node);
        let lost = |it: &&Permit| removed(it.node) || self.is_silent(it.node);
        let permit = self.places().find(lost)?;
        let how =
            if removed(permit.node) { "was removed:" } else { "is silent: bring it back, or" };
        // Without requests from the balancer, a task goes on.
        let fenced = match permit.task() {
            Some(task) => format!("powered off, so that its task {} has ended", task.name),
            None => "powered off or out of the balancer".to_owned(),
        };
        Some(format!(
            "{} holds permit {} and {how} if it is {fenced}: baton rollout override {} \
             --fenced --reason WHY{}",
            self.called(permit.node),
            permit.id,
            permit.id,
            self.wider_cap().unwrap_or_default()
        ))
    }

    /// Names the first server that a balancer could not follow. A silent server has no agent-check, and is named for that.
    fn balancer_obstacle(self) -> Option<String> {
        let obstacle =
            |node| self.evidence.balancer_obstacle(self.now, self.fleet, self.name, node);
        self.group.counted().filter(|node| !self.is_silent(*node)).find_map(obstacle)
    }

    fn out_of_service(self) -> Option<String> {
        let unavailable = self.evidence.unavailable(self.now, self.fleet, self.name, self.group);
        let newcomers = self.newcomers().filter(|node| self.evidence.last_report(*node).is_some());
        let doubles = self.group.counted().filter(|node| self.evidence.is_double(self.now, *node));
        let ill = unavailable.into_iter().chain(newcomers).chain(doubles).collect_set();
        let mut named: Vec<_> = ill.iter().map(|node| self.complaint(*node)).collect();
        // A holder that no longer counts still takes a place under the cap.
        let uncounted = self.places().filter(|permit| !self.group.counts(permit.node));
        named.extend(
            uncounted
                .map(|permit| format!("{} holds permit {}", self.called(permit.node), permit.id)),
        );
        let out = cut(named)?;
        let name = self.name;
        if self.group.stable.is_none()
            && self.group.counted().next().is_none()
            && self.fleet.level() >= Level::FOURTH
        {
            return Some(format!(
                "{out}; mend it, or deploy a correction. For the cause, there: {}",
                self.log()
            ));
        }
        let first = ill.first().copied().or_else(|| self.places().next().map(|it| it.node))?;
        let wider = self.places().next().and_then(|_| self.wider_cap()).unwrap_or_default();
        if !self.group.can_do_without(first) {
            return Some(match self.is_silent(first) {
                true => format!("{out}; it is the only server of {name}, so bring it back{wider}"),
                false => format!(
                    "{out}; it is the only server of {name}, so mend it. For the cause, there: {}{wider}",
                    self.log()
                ),
            });
        }
        let is_awaited = self.is_silent(first)
            && self.group.counts(first)
            && self.group.can_spare_one()
            && self.evidence.is_cut_off(self.now, self.fleet, name, first);
        let after = self.group.policy.absent_after.time();
        let advice = match after.filter(|_| is_awaited && self.fleet.level() >= Level::FOURTH) {
            Some(after) => format!(
                "after {} s of silence, the rollout goes on without it. To go on now",
                after.as_secs()
            ),
            None => "mend it, or take it out of the count".to_owned(),
        };
        Some(format!(
            "{out}; {advice}: baton server quarantine {} -g {name}{wider}",
            self.called(first)
        ))
    }

    /// Returns the beginning of a reason if a server has to stay for its zone.
    fn last_in_zone(self, behind: &BTreeSet<NodeId>) -> Option<String> {
        let budget = DisruptionBudget::around(self.now, self.fleet, self.evidence, self.name);
        behind.iter().find_map(|node| {
            Some(self.fleet.last_in_zone(*node, self.name, budget.emptied_zone(*node)?) + ", as ")
        })
    }

    /// Names members for which another of their groups has no room, which matters only below the fourth level.
    fn elsewhere(self, behind: &BTreeSet<NodeId>) -> Option<String> {
        let budget = DisruptionBudget::around(self.now, self.fleet, self.evidence, self.name);
        let full = |node: NodeId| {
            let names: Vec<_> =
                budget.full(node).filter(|it| *it != self.name).map(ToString::to_string).collect();
            let of = names.join(", ");
            (!names.is_empty())
                .then(|| format!("{} is in {of} too, whose cap is used up (from level 4 on, groups are independent: baton level)", self.called(node)))
        };
        cut(behind.iter().filter_map(|node| full(*node)).collect())
    }

    fn not_staged(self, behind: &BTreeSet<NodeId>, target: ReleaseId) -> String {
        let lacks = |node: &NodeId| {
            let report = self.evidence.fresh(self.now, self.fleet, *node)?;
            if report.staged.contains(&target) {
                return None;
            }
            let trouble = report.troubles.get(&target).map(|trouble| format!(" ({trouble})"));
            Some(format!("{}{}", self.called(*node), trouble.unwrap_or_default()))
        };
        let lacking = cut(behind.iter().filter_map(lacks).collect());
        lacking.map_or_else(
            || {
                let names = cut(behind.iter().map(|node| self.called(*node)).collect());
                format!(
                    "no recent report from {}. For the cause: baton doctor",
                    names.as_deref().unwrap_or("the servers that are still to be updated")
                )
            },
            |nodes| format!("the release is not whole yet on {nodes}"),
        )
    }

    fn complaint(self, node: NodeId) -> String {
        let complaint = self.evidence.complaint(self.now, self.fleet, self.name, node);
        let refusal = self.evidence.refusal(self.now, self.fleet, self.name, node);
        let refusal = refusal.map(|refusal| format!(", and {refusal}")).unwrap_or_default();
        let trouble = self
            .evidence
            .fresh(self.now, self.fleet, node)
            .and_then(|it| it.troubles.get(&self.rollout.release));
        let complaint = complaint
            + &trouble
                .map(|it| format!(", and cannot fetch the release ({it})"))
                .unwrap_or_default();
        let complaint = text::shorten(&complaint, COMPLAINT_BYTES_MAX);
        format!("{} is {complaint}{refusal}", self.called(node))
    }
}

/// Joins the first few of `named` and the number of the others; `None` if there are none.
fn cut(mut named: Vec<String>) -> Option<String> {
    let more = named.len().saturating_sub(NAMED_MAX);
    named.truncate(NAMED_MAX);
    if more > 0 {
        named.push(format!("and {more} more"));
    }
    (!named.is_empty()).then(|| named.join("; "))
}
