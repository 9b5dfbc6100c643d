//! Explains why a rollout makes no progress, and what the admin can do about it.

use std::collections::BTreeSet;

use super::{DisruptionBudget, RolloutEvaluation};
use crate::agent::report::ServiceCondition;
use crate::cluster::cap::{CapError, CapRule};
use crate::cluster::permit::Permit;
use baton_base::collect::CollectTree as _;
use baton_base::id::{NodeId, ReleaseId};
use baton_base::level::Level;
use baton_base::text;

/// Number of members that a reason names. Further ones are only counted.
const NAMED_MAX: usize = 3;

/// Maximum bytes of the description of each unavailable member.
const DESCRIPTION_BYTES_MAX: usize = 400;

impl<'a> RolloutEvaluation<'a> {
    /// Returns why no member of `behind` gets a permit for `target`; `None` if the rollout only
    /// waits for a server that makes progress.
    pub(super) fn blocker(self, behind: &BTreeSet<NodeId>, target: ReleaseId) -> Option<String> {
        // The cap does not block the installation on new members.
        if let Err(error) = self.cluster.cap_rule(self.group, true)
            && !behind.is_empty()
        {
            return Some(self.hotfix_advice(behind).unwrap_or_else(|| error.to_string()));
        }
        let restarts = |node: &NodeId| {
            let report = self.reports.fresh_report(self.now, self.cluster, *node);
            report.is_some_and(|it| it.staged.contains(&target))
                && !self.reports.switches_to(self.now, self.cluster, self.name, *node, target)
                && self.cluster.permit_in(self.name, *node).is_none()
        };
        if matches!(self.cluster.cap_rule(self.group, true), Ok(CapRule::FileSwitchOnly))
            && behind.iter().any(restarts)
        {
            return Some(CapError::SingleServer.to_string());
        }
        if let Some(node) = self.awaited_upgrade() {
            return Some(format!(
                "{} is {}",
                self.node_name(node),
                self.cluster.describe_maintenance(node)?
            ));
        }
        if self.is_any_server_progressing() {
            return None;
        }
        let reason = self
            .lost_holder_blocker()
            .or_else(|| self.slow_disk_blocker(behind, target))
            .or_else(|| self.hotfix_advice(behind))
            .or_else(|| self.task_blocker())
            .or_else(|| self.other_group_task_blocker())
            .or_else(|| {
                self.reports.blocking_balancer(self.now, self.cluster, (self.name, self.group))
            })
            .or_else(|| self.balancer_blocker())
            .or_else(|| self.connection_blocker())
            .or_else(|| self.cluster.blue_green_blocker(self.name, self.group))
            .or_else(|| self.last_server_blocker(behind))
            .or_else(|| {
                Some(
                    self.zone_blocker_prefix(behind).unwrap_or_default()
                        + &self.unavailable_servers_blocker()?,
                )
            })
            .or_else(|| self.traffic_share_blocker(behind))
            .or_else(|| self.missing_assets())
            .or_else(|| {
                self.prepared_members()
                    .filter(|_| self.rollout.is_preparing())
                    .find_map(|node| self.green_blocker(node))
            })
            .or_else(|| self.incomplete_switch(target))
            .or_else(|| self.other_group_cap_blocker(behind))
            .unwrap_or_else(|| self.not_staged_blocker(behind, target));
        Some(reason)
    }

    /// Advises how to allow the downtime that the group's last server needs, if that server is
    /// still to be updated.
    fn hotfix_advice(self, behind: &BTreeSet<NodeId>) -> Option<String> {
        let Self { cluster, name, group, rollout, .. } = self;
        let is_due = !group.has_downtime_consent(cluster.level())
            && !group.is_rolling_back()
            && behind.iter().any(|node| !self.is_unreachable(*node));
        let advice = cluster
            .hotfix_advice((name, group), Some(rollout.release), |node| self.is_unreachable(node));
        advice.filter(|_| is_due)
    }

    /// Whether a holder of this rollout is in a step with its own deadline.
    pub(super) fn is_holder_moving(self) -> bool {
        let mut holders = self
            .permits()
            .filter(|permit| !self.has_stale_port(permit.node))
            .filter_map(|permit| self.service(permit.node));
        holders.any(|holder| {
            matches!(holder.condition, ServiceCondition::Moving { .. } | ServiceCondition::Settling)
        })
    }

    /// Whether a holder must wait until a balancer has its new port. That wait has no deadline.
    fn has_stale_port(self, node: NodeId) -> bool {
        self.reports.stale_port_blocker(self.now, self.cluster, self.name, node).is_some()
    }

    /// Whether a holder is updating its service, which has its own deadlines, or a service is still
    /// starting or waiting for `min_healthy`.
    fn is_any_server_progressing(self) -> bool {
        let condition = |node| self.service(node).map(|service| &service.condition);
        let moves = |node| match condition(node) {
            _ if self.has_stale_port(node) => false,
            Some(ServiceCondition::Moving { .. }) => true,
            Some(ServiceCondition::AwaitsBalancer) | None => false,
            Some(_) => {
                let is_working = self
                    .cluster
                    .permit_in(self.name, node)
                    .is_some_and(|it| it.has_begun() && it.failure().is_none());
                is_working && self.service(node).is_some_and(|service| service.spare.is_some())
            }
        };
        let settles = |node| matches!(condition(node), Some(ServiceCondition::Settling));
        // Only an admin can end maintenance, so the rollout reports it as a blocker.
        let mut steps = self.permits_under_cap().filter(|permit| permit.step().is_some());
        let runs = |permit: &Permit| permit.task().is_some() && !self.is_unreachable(permit.node);
        self.permits_under_cap().any(runs)
            || steps.any(|permit| moves(permit.node))
            || self.group.present().any(settles)
            || self.new_members().any(|node| {
                condition(node)
                    .is_some_and(|state| state.is_starting() && *state != ServiceCondition::Unseen)
            })
    }

    /// Returns the members that are to get `target` and are busy with its files. The result is
    /// empty while a server is lost or down.
    pub(super) fn busy_disks(
        self,
        behind: &BTreeSet<NodeId>,
        target: ReleaseId,
    ) -> impl Iterator<Item = NodeId> {
        let is_busy = move |node: &NodeId| {
            let report = self.reports.fresh_report(self.now, self.cluster, *node);
            // A repair or a retry may go on forever, so it does not count.
            report.is_some_and(|fresh| {
                fresh.awaits_disk.contains(&target) && !fresh.troubles.contains_key(&target)
            })
        };
        let busy = behind.iter().copied().chain(self.new_members()).filter(is_busy).collect_set();
        let counts = !busy.is_empty()
            && self.lost_holder_blocker().is_none()
            && self.reports.unavailable(self.now, self.cluster, self.name, self.group).is_empty();
        busy.into_iter().filter(move |_| counts)
    }

    fn slow_disk_blocker(self, behind: &BTreeSet<NodeId>, target: ReleaseId) -> Option<String> {
        let nodes =
            join_truncated(self.busy_disks(behind, target).map(|it| self.node_name(it)).collect())?;
        Some(format!(
            "the files of the release are still being written or checked on {nodes}: look at the disk and the load there"
        ))
    }

    /// Describes the task of another group that a task of this group waits for. A server runs one
    /// task at a time.
    fn other_group_task_blocker(self) -> Option<String> {
        let task = self.rollout.due_task().filter(|_| {
            self.rollout.awaits_first_task()
                || self.awaited_members(self.rollout.release).is_empty()
        })?;
        let left =
            self.cluster.task_servers(self.name).filter(|node| !task.servers.done.contains(node));
        let (node, other) = left
            .flat_map(|node| self.cluster.permits_of(node))
            .find_map(|it| Some((it.node, it.task()?)))?;
        Some(format!(
            "the task {} waits until {} has ended the task {} of the group {}",
            task.title.name,
            self.node_name(node),
            other.name,
            other.group
        ))
    }

    /// Returns the permits, of any rollout, that count against this group's cap. The permits for
    /// the group's tasks are always included, because no member counts yet on the first deployment.
    fn permits_under_cap(self) -> impl Iterator<Item = &'a Permit> {
        let disrupted = self.cluster.disrupted(self.name, self.group);
        self.cluster.permits_in(self.name).filter(move |permit| {
            let runs_task = permit.task().is_some_and(|task| task.group == *self.name);
            disrupted.contains(&permit.node) || runs_task
        })
    }

    fn lost_holder_blocker(self) -> Option<String> {
        let removed = |node: NodeId| self.cluster.removed().contains_key(&node);
        let lost = |permit: &&Permit| removed(permit.node) || self.is_unreachable(permit.node);
        let permit = self.permits_under_cap().find(lost)?;
        let how =
            if removed(permit.node) { "was removed:" } else { "is silent: bring it back, or" };
        // A task keeps running when the balancer sends no requests.
        let fenced = match permit.task() {
            Some(task) => format!("powered off, so that its task {} has ended", task.name),
            None => "powered off or out of the balancer".to_owned(),
        };
        Some(format!(
            "{} holds permit {} and {how} if it is {fenced}: baton rollout override {} \
             --fenced --reason WHY{}",
            self.node_name(permit.node),
            permit.id,
            permit.id,
            self.wider_cap_advice().unwrap_or_default()
        ))
    }

    /// Describes the first server that a balancer could not follow. An unreachable server is
    /// skipped: it has no agent-check, and is reported as unreachable instead.
    fn balancer_blocker(self) -> Option<String> {
        let blocker = |node| self.reports.balancer_blocker(self.now, self.cluster, self.name, node);
        self.group.counted().filter(|node| !self.is_unreachable(*node)).find_map(blocker)
    }

    fn unavailable_servers_blocker(self) -> Option<String> {
        let unavailable = self.reports.unavailable(self.now, self.cluster, self.name, self.group);
        let new_members =
            self.new_members().filter(|node| self.reports.last_report(*node).is_some());
        let duplicates =
            self.group.counted().filter(|node| self.reports.is_duplicated(self.now, *node));
        let unhealthy = unavailable.into_iter().chain(new_members).chain(duplicates).collect_set();
        let mut named: Vec<_> = unhealthy.iter().map(|node| self.describe_member(*node)).collect();
        // A holder that does not count in the group any more still counts against the cap.
        let uncounted = self.permits_under_cap().filter(|permit| !self.group.counts(permit.node));
        named.extend(
            uncounted.map(|permit| {
                format!("{} holds permit {}", self.node_name(permit.node), permit.id)
            }),
        );
        let out = join_truncated(named)?;
        let name = self.name;
        if self.group.stable.is_none()
            && self.group.counted().next().is_none()
            && self.cluster.level() >= Level::FOURTH
        {
            return Some(format!(
                "{out}; mend it, or deploy a correction. For the cause, there: {}",
                self.log_hint()
            ));
        }
        let first = unhealthy
            .first()
            .copied()
            .or_else(|| self.permits_under_cap().next().map(|it| it.node))?;
        let wider = self
            .permits_under_cap()
            .next()
            .and_then(|_| self.wider_cap_advice())
            .unwrap_or_default();
        if !self.group.can_do_without(first) {
            return Some(match self.is_unreachable(first) {
                true => format!("{out}; it is the only server of {name}, so bring it back{wider}"),
                false => format!(
                    "{out}; it is the only server of {name}, so mend it. For the cause, there: {}{wider}",
                    self.log_hint()
                ),
            });
        }
        let is_awaited = self.is_unreachable(first)
            && self.group.counts(first)
            && self.group.can_spare_one()
            && self.reports.is_cut_off(self.now, self.cluster, name, first);
        let after = self.group.policy.absent_after.duration();
        let advice = match after.filter(|_| is_awaited && self.cluster.level() >= Level::FOURTH) {
            Some(after) => format!(
                "after {} s of silence, the rollout goes on without it. To go on now",
                after.as_secs()
            ),
            None => "mend it, or take it out of the count".to_owned(),
        };
        Some(format!(
            "{out}; {advice}: baton server quarantine {} -g {name}{wider}",
            self.node_name(first)
        ))
    }

    /// Returns the start of a reason if a server must stay in service because it is the last one in
    /// its zone.
    fn zone_blocker_prefix(self, behind: &BTreeSet<NodeId>) -> Option<String> {
        let budget = DisruptionBudget::for_group(self.now, self.cluster, self.reports, self.name);
        behind.iter().find_map(|node| {
            Some(
                self.cluster.last_in_zone_message(*node, self.name, budget.emptied_zone(*node)?)
                    + ", as ",
            )
        })
    }

    /// Describes members that the cap of another of their groups blocks. That happens only below
    /// level 4.
    fn other_group_cap_blocker(self, behind: &BTreeSet<NodeId>) -> Option<String> {
        let budget = DisruptionBudget::for_group(self.now, self.cluster, self.reports, self.name);
        let full = |node: NodeId| {
            let names: Vec<_> = budget
                .full_groups(node)
                .filter(|it| *it != self.name)
                .map(ToString::to_string)
                .collect();
            let of = names.join(", ");
            (!names.is_empty())
                .then(|| format!("{} is in {of} too, whose cap is used up (from level 4 on, groups are independent: baton level)", self.node_name(node)))
        };
        join_truncated(behind.iter().filter_map(|node| full(*node)).collect())
    }

    fn not_staged_blocker(self, behind: &BTreeSet<NodeId>, target: ReleaseId) -> String {
        let describe_missing = |node: &NodeId| {
            let report = self.reports.fresh_report(self.now, self.cluster, *node)?;
            if report.staged.contains(&target) {
                return None;
            }
            let trouble = report.troubles.get(&target).map(|trouble| format!(" ({trouble})"));
            Some(format!("{}{}", self.node_name(*node), trouble.unwrap_or_default()))
        };
        let missing = join_truncated(behind.iter().filter_map(describe_missing).collect());
        missing.map_or_else(
            || {
                let names =
                    join_truncated(behind.iter().map(|node| self.node_name(*node)).collect());
                format!(
                    "no recent report from {}. For the cause: baton doctor",
                    names.as_deref().unwrap_or("the servers that are still to be updated")
                )
            },
            |nodes| format!("the release is not whole yet on {nodes}"),
        )
    }

    fn describe_member(self, node: NodeId) -> String {
        let description =
            self.reports.describe_unavailability(self.now, self.cluster, self.name, node);
        let exclusion = self.reports.describe_exclusion(self.now, self.cluster, self.name, node);
        let exclusion = exclusion.map(|exclusion| format!(", and {exclusion}")).unwrap_or_default();
        let trouble = self
            .reports
            .fresh_report(self.now, self.cluster, node)
            .and_then(|it| it.troubles.get(&self.rollout.release));
        let description = description
            + &trouble
                .map(|error| format!(", and cannot fetch the release ({error})"))
                .unwrap_or_default();
        let description = text::shorten(&description, DESCRIPTION_BYTES_MAX);
        format!("{} is {description}{exclusion}", self.node_name(node))
    }
}

/// Joins the first few of `named` and the number of the others; `None` if there are none.
fn join_truncated(mut named: Vec<String>) -> Option<String> {
    let more = named.len().saturating_sub(NAMED_MAX);
    named.truncate(NAMED_MAX);
    if more > 0 {
        named.push(format!("and {more} more"));
    }
    (!named.is_empty()).then(|| named.join("; "))
}
