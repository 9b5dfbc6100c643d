//! Explains why a rollout makes no progress, and what the admin can do about it.
//!
//! A permit lets one server, its holder, go out of service, and a group's cap limits how many may
//! be out at once. `behind` holds the members that are still to be updated.

use std::collections::BTreeSet;

use super::RolloutEvaluation;
use crate::health::report::ServiceCondition;
use crate::permit::cap::CapRule;
use crate::permit::state::Permit;
use baton_base::collect::CollectTree as _;
use baton_base::id::{NodeId, ReleaseId};
use baton_base::text;
use baton_document::policy::cap::CapError;
use baton_problem::fix::{Explanation, Fix, explain};

/// Number of members that a reason names. Further ones are only counted.
const NAMED_MAX: usize = 3;

/// Maximum bytes of the description of each unavailable member.
const DESCRIPTION_BYTES_MAX: usize = 400;

const CORRECTION_ADVICE: &str = "fix it, or deploy a correction. For the cause, there: ";

impl<'a> RolloutEvaluation<'a> {
    /// Returns why no member of `behind` gets a permit for `target`; `None` if the rollout only
    /// waits for a server that makes progress.
    pub(super) fn blocker(
        self,
        behind: &BTreeSet<NodeId>,
        target: ReleaseId,
    ) -> Option<Explanation> {
        // The cap does not block the installation on new members.
        if let Err(error) = self.cluster.cap_rule(self.group, true)
            && !behind.is_empty()
        {
            return Some(self.hotfix_advice(behind).unwrap_or_else(|| explain(error)));
        }
        let needs_restart = |node: &NodeId| {
            let report = self.status().report(*node);
            report.is_some_and(|it| it.staged.contains(&target))
                && !self.status().can_switch_files_to(*node, target)
                && self.cluster.permit_in(self.name, *node).is_none()
        };
        if matches!(self.cluster.cap_rule(self.group, true), Ok(CapRule::FileSwitchOnly))
            && behind.iter().any(needs_restart)
        {
            return Some(explain(CapError::SingleServer));
        }
        if let Some(node) = self.awaited_upgrade() {
            return Some(
                format!("{} is {}", self.node_name(node), self.cluster.describe_maintenance(node)?)
                    .into(),
            );
        }
        if self.is_any_server_progressing() {
            return None;
        }
        let reason = self
            .lost_holder_blocker()
            .or_else(|| self.write_fault_blocker(behind))
            .or_else(|| self.slow_disk_blocker(behind, target).map(explain))
            .or_else(|| self.hotfix_advice(behind))
            .or_else(|| self.task_blocker())
            .or_else(|| self.other_group_task_blocker().map(explain))
            .or_else(|| self.status().traffic().blocking_balancer())
            .or_else(|| self.balancer_blocker())
            .or_else(|| self.connection_blocker().map(explain))
            .or_else(|| self.cluster.blue_green_blocker(self.name, self.group).map(explain))
            .or_else(|| self.last_server_blocker(behind))
            .or_else(|| {
                let prefix = explain(self.zone_blocker_prefix(behind).unwrap_or_default());
                Some(prefix.append(self.unavailable_servers_blocker()?))
            })
            .or_else(|| self.traffic_share_blocker(behind))
            .or_else(|| self.missing_preparation().map(explain))
            .or_else(|| {
                self.prepared_members()
                    .filter(|_| self.rollout.is_preparing())
                    .find_map(|node| self.green_blocker(node))
            })
            .or_else(|| self.incomplete_switch(target))
            .unwrap_or_else(|| self.not_staged_blocker(behind, target));
        Some(reason)
    }

    /// Describes the first server on which the group's first release has failed.
    pub(super) fn start_failure_blocker(self) -> Option<Explanation> {
        let attempt = (self.rollout.id, self.rollout.resume_count);
        let (node, failure) = self.new_members().find_map(|node| {
            Some((
                node,
                self.service(node)?.start_failure.as_ref().filter(|it| it.attempt == attempt)?,
            ))
        })?;
        let finding =
            text::shorten(failure.reason.lines().next().unwrap_or_default(), DESCRIPTION_BYTES_MAX);
        let reason =
            format!("{} is not ready: {finding}; {CORRECTION_ADVICE}", self.node_name(node));
        Some(explain(reason).append(self.log_hint()))
    }

    /// Advises how to allow the downtime that the group's last server needs, if that server is
    /// still to be updated.
    fn hotfix_advice(self, behind: &BTreeSet<NodeId>) -> Option<Explanation> {
        let Self { cluster, name, group, rollout, .. } = self;
        let needs_consent = !group.has_downtime_consent()
            && !group.is_rolling_back()
            && behind.iter().any(|node| !self.is_unreachable(*node));
        let advice = cluster
            .hotfix_advice((name, group), Some(rollout.release), |node| self.is_unreachable(node));
        self.missing_link_blocker().or(advice.filter(|_| needs_consent))
    }

    /// Names a server of the group that other members hear, and the leader does not. Downtime is no
    /// remedy for that.
    pub(super) fn missing_link_blocker(self) -> Option<Explanation> {
        let node = self.group.counted_members().find(|node| {
            // The two copies of a cloned server take each other's connections.
            self.is_unreachable(*node)
                && !self.reports.is_duplicated(self.now, *node)
                && !self.reports.is_silent_for_all(self.now, self.cluster, *node)
        })?;
        let reason = format!("{} runs, but has no connection to the leader", self.node_name(node));
        Some(explain(reason).suggest(": ", Fix::doctor()))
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
        self.status().traffic().stale_port_blocker(node).is_some()
    }

    /// Whether a holder is updating its service, which has its own deadlines, or a service is still
    /// starting or waiting for `min_healthy`.
    fn is_any_server_progressing(self) -> bool {
        let condition = |node| self.service(node).map(|service| &service.condition);
        let is_updating = |node| match condition(node) {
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
        let is_settling = |node| matches!(condition(node), Some(ServiceCondition::Settling));
        // Only an admin can end maintenance, so the rollout reports it as a blocker.
        let mut rollout_permits = self.permits_under_cap().filter(|permit| permit.step().is_some());
        let runs_task =
            |permit: &Permit| permit.task().is_some() && !self.is_unreachable(permit.node);
        self.permits_under_cap().any(runs_task)
            || rollout_permits.any(|permit| is_updating(permit.node))
            || self.group.present_members().any(is_settling)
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
            let report = self.status().report(*node);
            // A repair or a retry may go on forever, so it does not count.
            report.is_some_and(|fresh_report| {
                fresh_report.awaits_disk.contains(&target)
                    && !fresh_report.fetch_errors.contains_key(&target)
            })
        };
        let busy_members =
            behind.iter().copied().chain(self.new_members()).filter(is_busy).collect_set();
        let is_only_obstacle = !busy_members.is_empty()
            && self.lost_holder_blocker().is_none()
            && self.status().unavailable().is_empty();
        busy_members.into_iter().filter(move |_| is_only_obstacle)
    }

    fn slow_disk_blocker(self, behind: &BTreeSet<NodeId>, target: ReleaseId) -> Option<String> {
        let nodes =
            join_truncated(self.busy_disks(behind, target).map(|it| self.node_name(it)).collect())?;
        Some(format!(
            "the files of the release are still being written or checked on {nodes}: check the \
             disk and the load there"
        ))
    }

    /// Describes the task of another group that a task of this group waits for. A server runs one
    /// task at a time.
    fn other_group_task_blocker(self) -> Option<String> {
        let task = self.rollout.due_task().filter(|_| {
            self.rollout.awaits_first_task()
                || self.awaited_members(self.rollout.release).is_empty()
        })?;
        let remaining_servers =
            self.cluster.task_servers(self.name).filter(|node| !task.progress.done.contains(node));
        let (node, other_task) = remaining_servers
            .flat_map(|node| self.cluster.permits_of(node))
            .find_map(|it| Some((it.node, it.task()?)))?;
        Some(format!(
            "the task {} waits until {} has ended the task {} of the group {}",
            task.summary.name,
            self.node_name(node),
            other_task.name,
            other_task.group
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

    fn lost_holder_blocker(self) -> Option<Explanation> {
        let is_removed = |node: NodeId| self.cluster.removed().contains_key(&node);
        let is_lost =
            |permit: &&Permit| is_removed(permit.node) || self.is_unreachable(permit.node);
        let permit = self.permits_under_cap().find(is_lost)?;
        let holder_state =
            if is_removed(permit.node) { "was removed:" } else { "is silent: bring it back, or" };
        // A task keeps running when the balancer sends no requests.
        let fenced_state = match permit.task() {
            Some(task) => format!("powered off, so that its task {} has ended", task.name),
            None => "powered off or out of the balancer".to_owned(),
        };
        let (holder, id) = (self.node_name(permit.node), permit.id);
        let reason =
            format!("{holder} holds permit {id} and {holder_state} if it is {fenced_state}");
        let reason = explain(reason).suggest(": ", Fix::override_permit(id));
        Some(reason.append(self.wider_cap_advice().unwrap_or_default()))
    }

    /// Describes the first server that a balancer could not follow. An unreachable server is
    /// skipped: it has no agent-check, and is reported as unreachable instead.
    fn balancer_blocker(self) -> Option<Explanation> {
        let blocker = |node| self.status().traffic().update_blocker(node);
        self.group.counted_members().filter(|node| !self.is_unreachable(*node)).find_map(blocker)
    }

    fn unavailable_servers_blocker(self) -> Option<Explanation> {
        let unavailable = self.status().unavailable();
        let new_members =
            self.new_members().filter(|node| self.reports.last_report(*node).is_some());
        let duplicates =
            self.group.counted_members().filter(|node| self.reports.is_duplicated(self.now, *node));
        let unhealthy = unavailable.into_iter().chain(new_members).chain(duplicates).collect_set();
        let mut descriptions: Vec<_> =
            unhealthy.iter().map(|node| self.describe_member(*node)).collect();
        // A holder that does not count in the group any more still counts against the cap.
        let uncounted_permits =
            self.permits_under_cap().filter(|permit| !self.group.counts(permit.node));
        descriptions.extend(
            uncounted_permits.map(|permit| {
                format!("{} holds permit {}", self.node_name(permit.node), permit.id)
            }),
        );
        let summary = join_truncated(descriptions)?;
        let name = self.name;
        if self.group.stable.is_none() && self.group.counted_members().next().is_none() {
            let reason = format!("{summary}; {CORRECTION_ADVICE}");
            return Some(explain(reason).append(self.log_hint()));
        }
        let first_server = unhealthy
            .first()
            .copied()
            .or_else(|| self.permits_under_cap().next().map(|it| it.node))?;
        let cap_advice = self
            .permits_under_cap()
            .next()
            .and_then(|_| self.wider_cap_advice())
            .unwrap_or_default();
        if !self.group.can_do_without(first_server) {
            let reason = explain(format!("{summary}; it is the only server of {name}, so "));
            let reason = match self.is_unreachable(first_server) {
                true => reason.append("bring it back"),
                false => reason.append("fix it. For the cause, there: ").append(self.log_hint()),
            };
            return Some(reason.append(cap_advice));
        }
        Some(explain(summary).append(self.exclusion_advice(first_server)).append(cap_advice))
    }

    /// Describes a server that is still to be updated, and cannot write its state.
    fn write_fault_blocker(self, behind: &BTreeSet<NodeId>) -> Option<Explanation> {
        let (node, fault, _) = self.reports.write_faults(self.now).find(|(node, ..)| {
            behind.contains(node) || self.permits_under_cap().any(|it| it.node == *node)
        })?;
        let reason = explain(format!("{} cannot write its state: {fault}", self.node_name(node)));
        let is_dispensable =
            self.group.can_do_without(node) && self.cluster.permit_in(self.name, node).is_none();
        Some(match is_dispensable {
            true => reason.append(self.exclusion_advice(node)),
            false => reason.append("; the rollout goes on once that disk works"),
        })
    }

    /// Says whether the rollout will go on without a server by itself, and how an admin lets it.
    fn exclusion_advice(self, node: NodeId) -> Explanation {
        let Self { now, reports, name, group, .. } = self;
        let delay = self
            .status()
            .absence_delay(node)
            .filter(|_| group.counts(node) && group.can_spare_one());
        let delay = delay.filter(|_| !reports.is_duplicated(now, node));
        let advice = match delay.map(|it| it.as_secs()) {
            Some(seconds) if self.is_unreachable(node) => {
                format!(
                    "; after {seconds} s of silence, the rollout goes on without it. To go on now"
                )
            }
            Some(seconds) if reports.write_faults(now).any(|(it, ..)| it == node) => {
                format!("; after {seconds} s, the rollout goes on without it. To go on now")
            }
            _ => "; fix it, or take it out of the count".to_owned(),
        };
        explain(advice).suggest(": ", Fix::quarantine(self.node_name(node), name))
    }

    /// Returns the start of a reason if a server must stay in service because it is the last one in
    /// its zone.
    fn zone_blocker_prefix(self, behind: &BTreeSet<NodeId>) -> Option<String> {
        let budget = self.budget();
        behind.iter().find_map(|node| {
            Some(
                self.cluster.last_in_zone_message(*node, self.name, budget.emptied_zone(*node)?)
                    + ", as ",
            )
        })
    }

    fn not_staged_blocker(self, behind: &BTreeSet<NodeId>, target: ReleaseId) -> Explanation {
        let describe_missing = |node: &NodeId| {
            let report = self.status().report(*node)?;
            if report.staged.contains(&target) {
                return None;
            }
            let unreached = report.unreached_members.iter().map(|it| self.node_name(*it));
            let missing_links = join_truncated(unreached.collect())
                .map(|it| format!("it has no connection to {it}"));
            let fetch_error = report
                .fetch_errors
                .get(&target)
                .cloned()
                .or(missing_links)
                .map(|it| format!(" ({it})"));
            Some(format!("{}{}", self.node_name(*node), fetch_error.unwrap_or_default()))
        };
        let missing = join_truncated(behind.iter().filter_map(describe_missing).collect());
        missing.map_or_else(
            || {
                let names =
                    join_truncated(behind.iter().map(|node| self.node_name(*node)).collect());
                let names = names.as_deref().unwrap_or("the servers that are still to be updated");
                explain(format!("no recent report from {names}"))
                    .suggest(". For the cause: ", Fix::doctor())
            },
            |nodes| explain(format!("the release is not whole yet on {nodes}")),
        )
    }

    fn describe_member(self, node: NodeId) -> String {
        let description = self.status().describe_unavailability(node);
        let exclusion = self.status().traffic().describe_exclusion(node);
        let exclusion = exclusion.map(|exclusion| format!(", and {exclusion}")).unwrap_or_default();
        let fetch_error = self
            .status()
            .report(node)
            .and_then(|report| report.fetch_errors.get(&self.rollout.release));
        let description = description
            + &fetch_error
                .map(|error| format!(", and cannot fetch the release ({error})"))
                .unwrap_or_default();
        let description = text::shorten(&description, DESCRIPTION_BYTES_MAX);
        format!("{} is {description}{exclusion}", self.node_name(node))
    }

    /// Describes a server that is ready on the release, but to which a balancer cannot connect.
    pub(super) fn connection_blocker(self) -> Option<String> {
        if self.group.is_rolling_back() {
            return None;
        }
        let has_release = |node: &NodeId| {
            self.service(*node)
                .is_some_and(|service| service.condition_on(self.rollout.release).is_some())
        };
        let mut updated_servers =
            self.group.counted_members().chain(self.new_members()).filter(has_release);
        updated_servers.find_map(|node| self.status().describe_failed_check(node))
    }
}

/// Joins the first few of `items` and the number of the others; `None` if there are none.
fn join_truncated(mut items: Vec<String>) -> Option<String> {
    let omitted_count = items.len().saturating_sub(NAMED_MAX);
    items.truncate(NAMED_MAX);
    if omitted_count > 0 {
        items.push(format!("and {omitted_count} more"));
    }
    (!items.is_empty()).then(|| items.join("; "))
}
