//! Turns the cluster state and the health reports into the observations that the guard judges.

use super::{RolloutEvaluation, RolloutProgress};
use crate::group::state::MemberState;
use crate::health::leader::observations::first_second_after;
use crate::health::report::ServiceCondition;
use baton_base::id::{GateName, LogIndex, NodeId, ReleaseId};
use baton_guard::Deployment;
use baton_guard::gates::GateObservation;
use baton_guard::requests::history::second;
use baton_guard::trial::{CrashLoop, Processes, Requests, Server, Stakes, Trial};
use baton_guard::verdict::{Blame, Evidence};

impl<'a> RolloutEvaluation<'a> {
    pub fn candidate(self) -> Deployment {
        self.group.candidate(self.rollout)
    }

    /// Returns what the guard compares with; `None` if the guard is off for this
    /// rollout.
    pub fn baseline(self) -> Option<Deployment> {
        let is_on = self.group.document.policy.error_guard && !self.rollout.skips_error_guard;
        self.status()
            .baseline(self.rollout)
            .filter(|_| is_on && !self.cluster.is_trusted_rollback(self.group))
    }

    pub(super) fn trial(self, progress: &mut RolloutProgress) -> Trial<'a> {
        let Self { now, rollout, .. } = self;
        let observed = self.status().observed();
        let shared_at = observed.and_then(|it| it.outage.shared_at.max(it.page_shared_at));
        let from_second = second(progress.attempt_started_at).max(first_second_after(shared_at));
        let site =
            observed.and_then(|it| it.site.as_ref()?.assess(from_second, self.has_no_old_server()));
        // During a long wait for an approval, a single failure may have any cause.
        let is_moving = rollout.may_start() && !rollout.is_rolling_back();
        Trial {
            now,
            rollout: rollout.id,
            started_at: progress.attempt_started_at,
            candidate: self.candidate(),
            baseline: self.baseline(),
            failure: is_moving.then(|| self.failure(progress)).flatten(),
            suspicions: Vec::from_iter(site),
            processes: Processes {
                servers: self.group.members.keys().map(|node| self.server(*node)).collect(),
                is_new_release: rollout.previous.is_some() && !self.group.is_rolling_back(),
                counts_single_crashes: is_moving && !progress.awaits_first_reports(now),
                crash_loop: self.crash_loop(),
            },
            requests: Requests {
                history: self.status().requests(),
                from_second,
                record: rollout.observations.error_record,
                broken_baseline: rollout.observations.broken_previous,
                has_begun_task: rollout.tasks.iter().any(|task| task.permit.is_some()),
                has_had_control: rollout.comparison_count > 0,
                awaits_control: self.control_permit().is_some(),
                awaits_visit: self.awaits_real_site(),
                redirects_are_intended: self.redirects_are_intended(),
            },
        }
    }

    pub(super) fn stakes(self, progress: &RolloutProgress) -> Stakes {
        let Self { group, rollout, .. } = self;
        let has_slots =
            |node| group.members.get(&node).is_some_and(|it| it.ports.side_by_side.is_some());
        let is_sole_server_with_slots =
            group.counted_members().count() == 1 && group.counted_members().all(has_slots);
        Stakes {
            has_time: !rollout.may_start()
                || self.soak_left(progress).is_some_and(|it| !it.is_zero())
                || self.watch_left(progress).is_some(),
            is_rollback_free: is_sole_server_with_slots
                || rollout.has_switched()
                || !group.document.policy.watch.is_zero(),
            may_roll_back_unproven: self.may_roll_back_unproven(),
            can_have_control: self.can_have_control(),
        }
    }

    fn server(self, node: NodeId) -> Server<'a> {
        let (service, release) = (self.service(node), self.rollout.release);
        let is_counted =
            self.group.members.get(&node).is_some_and(|it| it.state == MemberState::Counted);
        let workers = service.filter(|_| is_counted);
        Server {
            node,
            is_reachable: service.is_some(),
            is_updated: is_counted && self.has_arrived(node, release),
            runs_other_release: service.is_some_and(|it| it.release != Some(release)),
            fails_probe_since: self
                .status()
                .outage()
                .and_then(|it| it.failing_since.get(&node).copied()),
            worker_failure: workers.and_then(|it| it.worker_failure.as_deref()),
            has_worker_crashed: workers.is_some_and(|it| it.has_worker_crashed),
        }
    }

    fn crash_loop(self) -> Option<CrashLoop<'a>> {
        let Self { group, rollout, .. } = self;
        let last_at = group.health.crashes.back()?.at;
        let crashes = group.crash_loop(rollout.release, rollout.attempt_start_index(), last_at)?;
        Some(CrashLoop {
            count: crashes.count,
            server_count: crashes.servers.len(),
            last: (crashes.last.node, &crashes.last.report.reason),
            baseline_crashes_too: group
                .crash_loop(rollout.previous?, LogIndex::default(), last_at)
                .is_some(),
        })
    }

    /// Returns a failure that a server reports.
    fn failure(self, progress: &mut RolloutProgress) -> Option<(Blame, Evidence)> {
        if let Some(evidence) = self.shared_page_failure() {
            return Some((Blame::Both, evidence.clone()));
        }
        if let Some(permit) = self.control_permit()
            && let Some(output) = permit.failure()
        {
            return Some((
                Blame::Baseline,
                Evidence::Process { node: permit.node, output: output.into() },
            ));
        }
        let (node, output) = self
            .rollout
            .failed_members
            .first_key_value()
            .map(|(node, output)| (*node, output.clone()))
            .or_else(|| self.find_dead_member(progress))
            .or_else(|| self.find_dead_spare(progress, self.rollout.release))?;
        Some((Blame::Candidate, Evidence::Process { node, output }))
    }

    /// Returns the evidence of a shared failure, as when a database is down, unless the rollout may
    /// still be its fix.
    pub(super) fn shared_failure(self) -> Option<Evidence> {
        let outage = self.status().outage().filter(|it| it.is_recent(self.now))?;
        let target = self.rollout.target()?;
        let failure =
            self.permits().find_map(|permit| Some((permit.node, permit.failure()?.to_owned())));
        let is_not_fixed = outage.is_shared
            && outage.failing_since.keys().any(|node| self.has_arrived(*node, target));
        (is_not_fixed || failure.is_some() || self.failed_gate().is_some())
            .then_some(Evidence::Probes { failure })
    }

    /// Returns a page that fails both on a new instance and on the servers that have repeated the
    /// visit.
    pub(super) fn shared_page_failure(self) -> Option<&'a Evidence> {
        self.status().observed()?.shared_page.as_ref()
    }

    pub(super) fn observe_gate(self, gate: &'a GateName) -> GateObservation<'a> {
        let Self { now, cluster, reports, name, .. } = self;
        let stage = cluster.gated_stage(self.group);
        let readings = reports
            .gate_readings(now, cluster, name, gate)
            .filter(|(_, it)| Some(it.stage) == stage);
        GateObservation {
            gate,
            obstacle: reports.unmeasurable_reason(now, cluster, name, gate),
            results: readings.map(|(server, it)| (server, it.last_result.as_ref())).collect(),
        }
    }

    /// Whether the next step waits for a visit of the real site.
    pub(super) fn awaits_real_site(self) -> bool {
        self.status().observed().is_some_and(|it| it.awaits_visit)
    }

    /// Whether a visit in this rollout has found a legitimate reason for more redirects.
    pub(super) fn redirects_are_intended(self) -> bool {
        let mut services = self.group.present_members().filter_map(|it| self.service(it));
        self.rollout.observations.are_redirects_intended
            || services.any(|service| service.visit.redirects_since == Some(self.rollout.id))
    }

    /// Finds a member whose instance of `release` has died while it waited for a switch.
    pub(super) fn find_dead_spare(
        self,
        progress: &mut RolloutProgress,
        release: ReleaseId,
    ) -> Option<(NodeId, String)> {
        if self.rollout.switch.is_none() || progress.awaits_first_reports(self.now) {
            return None;
        }
        self.prepared_members().find_map(|node| match self.service(node)?.spare_on(release)? {
            ServiceCondition::Dead { reason } => Some((node, reason.clone())),
            _ => None,
        })
    }

    /// Finds an updated member on which the release has died by itself. In a group's first rollout,
    /// new members are included. An instance also counts as dead if it listens where no balancer
    /// can reach it.
    fn find_dead_member(self, progress: &mut RolloutProgress) -> Option<(NodeId, String)> {
        if progress.awaits_first_reports(self.now) {
            return None; // reports may be older than this attempt
        }
        let holders = self.holders();
        let updated_members = self.group.members.iter().filter(|(node, member)| {
            member.state == MemberState::Counted
                && member.running == Some(self.rollout.release)
                && !holders.contains(node)
        });
        let new_members = self.new_members().filter(|_| self.rollout.previous.is_none());
        let mut members_on_release = updated_members.map(|(node, _)| *node).chain(new_members);
        members_on_release.find_map(|node| {
            let service = self.service(node)?;
            match &service.condition {
                _ if service.release != Some(self.rollout.release) => None,
                ServiceCondition::Dead { reason } => Some((node, reason.clone())),
                ServiceCondition::Unready { reason } if service.visit.is_unreached => {
                    Some((node, reason.clone()))
                }
                _ => None,
            }
        })
    }
}
