//! Has the guard judge what is in service, and records its verdicts as alarms.

use std::collections::BTreeMap;

use baton_base::collect::CollectTree as _;
use baton_base::id::{LogIndex, NodeId};
use baton_base::time::UnixTime;
use baton_guard::Deployment;
use baton_guard::alarm::cause::{AlarmCause, Suspect, SuspectState};
use baton_guard::alarm::{AlarmKind, BLAME_WINDOW_SECS, LastChange, Service};
use baton_guard::request_counts::RequestCount;
use baton_guard::requests::history::second;
use baton_guard::verdict::{Blame, Evidence, Verdict};
use baton_rollout::health::leader::observations::first_second_after;
use baton_rollout::health::leader::status::GroupStatus;
use baton_rollout::health::state::{CRASHES_MAX, CrashLoop, HealthRecord};
use baton_rollout::rollout::state::{Rollout, RolloutPhase};

/// A cause is corrected only this often, so that one which wavers cannot fill the log.
const CAUSE_INTERVAL_SECONDS: u64 = 5;

type Running = BTreeMap<NodeId, Deployment>;

#[derive(Clone, Copy, Debug)]
pub(crate) struct AlarmCheck<'a> {
    pub status: GroupStatus<'a>,
    pub wall_time: UnixTime,
}

impl AlarmCheck<'_> {
    /// Returns the health of the service if it differs from the health in the log.
    pub(crate) fn health_update(self) -> Option<HealthRecord> {
        let GroupStatus { now, cluster, reports, name, group } = self.status;
        let (health, mut crashes, mut running) = (&group.health, BTreeMap::new(), BTreeMap::new());
        for (node, report) in reports.fresh_reports(now, cluster, group.members.keys().copied()) {
            let Some((report, service)) = report.and_then(|it| Some((it, it.services.get(name)?)))
            else {
                continue;
            };
            running.extend(service.deployment(group).map(|it| (node, it)));
            if let Some(reported) = &service.crashes
                && health.unrecorded_crash_count(node, report.incarnation, reported) > 0
                && crashes.len() < CRASHES_MAX
            {
                crashes.insert(node, (report.incarnation, reported.clone()));
            }
        }
        // A shared failure explains the errors, so they raise no alarm of their own.
        let requests = self.shared_failure().or_else(|| self.request_verdict(&running));
        let (mut alarms, mut causes) = (BTreeMap::new(), BTreeMap::new());
        for verdict in requests.into_iter().chain(self.crash_loop(&running)) {
            let Verdict::Fail(blame, evidence) = verdict else { continue };
            let kind = AlarmKind::of(blame, &evidence);
            alarms.insert(kind, self.status.describe(group.last_change(), blame, &evidence));
            causes.insert(kind, self.cause(kind, &evidence).unwrap_or(AlarmCause::AllReleases));
        }
        let has_new_cause = second(now).is_multiple_of(CAUSE_INTERVAL_SECONDS)
            && health.alarms.iter().any(|(kind, it)| it.cause != causes.get(kind).copied());
        let has_changed =
            !crashes.is_empty() || has_new_cause || !alarms.keys().eq(health.alarms.keys());
        has_changed.then(|| HealthRecord { group: name.clone(), alarms, crashes, causes })
    }

    fn shared_failure(self) -> Option<Verdict> {
        let node = *self.status.outage().filter(|it| it.is_shared)?.partly_failing.first()?;
        Some(Verdict::Fail(Blame::Both, Evidence::Outage { node }))
    }

    fn crash_loop(self, running: &Running) -> Option<Verdict> {
        let group = self.status.group;
        let releases = running.values().map(|it| it.release).collect_set();
        let CrashLoop { count, servers, last } = releases.into_iter().find_map(|release| {
            // An admin who restarts the service has usually removed the cause.
            let last_rollout = group.rollouts.iter().rfind(|it| it.release == release);
            let since = last_rollout.map_or(LogIndex::default(), Rollout::attempt_start_index);
            group.crash_loop(release, since, self.wall_time)
        })?;
        let (release, node, output) = (last.report.release, last.node, last.report.reason.clone());
        let is_only_server =
            servers.len() == 1 && running.values().filter(|it| it.release == release).count() > 1;
        let evidence = Evidence::Crashes { release, count, node, output, is_only_server };
        Some(Verdict::Fail(Blame::Candidate, evidence))
    }

    fn request_verdict(self, running: &Running) -> Option<Verdict> {
        let status @ GroupStatus { group, .. } = self.status;
        let service = Service {
            now: second(status.now),
            history: status.requests().filter(|_| group.document.policy.error_guard)?,
            from_second: first_second_after(status.outage()?.shared_at),
            running,
            stable: group.stable.map(|it| group.deployment(it)),
            is_rolling_out: group.active_rollout().is_some(),
            last_change: group.last_change().map(|rollout| LastChange {
                baseline: status.baseline(rollout),
                requests_before: self.requests_before(rollout),
                is_rollback: group.is_rollback(rollout),
                redirects_are_intended: rollout.observations.are_redirects_intended,
            }),
            raised: &Vec::from_iter(group.health.alarms.keys().copied()),
        };
        Some(service.verdict())
    }

    /// Returns the requests before a change, if it would be blamed for a rise of errors.
    fn requests_before(self, change: &Rollout) -> Option<RequestCount> {
        let group = self.status.group;
        let is_recent = self.wall_time.0.abs_diff(change.ended_at?.0) < BLAME_WINDOW_SECS
            && group.active_rollout().is_none();
        let is_raised = group.health.alarms.contains_key(&AlarmKind::ErrorRise);
        let record = change.observations.error_record.filter(|_| is_recent || is_raised)?;
        Some(match change.observations.broken_previous {
            // What a task has broken is no measure.
            Some(_) => record.before_rollout,
            None => record.before_rollout + record.previous_release,
        })
    }

    /// Returns `None` if no rollout can be the cause.
    fn cause(self, kind: AlarmKind, evidence: &Evidence) -> Option<AlarmCause> {
        let status @ GroupStatus { cluster, group, .. } = self.status;
        if let Some(node) = evidence.only_server() {
            return Some(AlarmCause::OneServer(node));
        }
        let rollout = group.rollouts.iter().rfind(|it| it.is_change());
        let rollout = rollout.filter(|_| kind != AlarmKind::SharedFailure)?;
        let alarm = group.health.alarms.get(&kind);
        // The evidence fades, and an election loses it.
        let settled_cause = alarm.filter(|it| rollout.ended_at.is_some_and(|at| at < it.at));
        if let cause @ Some(AlarmCause::Deployment | AlarmCause::Task(_)) =
            settled_cause.and_then(|it| it.cause)
        {
            return cause;
        }
        let is_rollback = group.is_rollback(rollout) && !rollout.is_restart;
        let state = match rollout.phase {
            RolloutPhase::Done => SuspectState::Done {
                is_rollback,
                goes_past_task: is_rollback
                    && cluster.describe_tasks_since(group, rollout.release).is_some(),
                is_later_than_alarm: alarm.is_some_and(|it| it.index < rollout.id.0),
            },
            RolloutPhase::RolledBack { .. } => SuspectState::RolledBack {
                has_begun_task: rollout.describe_begun_tasks().is_some(),
            },
            _ => SuspectState::Running,
        };
        let baseline = status.baseline(rollout)?;
        let since_end = |time: UnixTime| Some(time.0.saturating_sub(rollout.ended_at?.0));
        let suspect = Suspect {
            now: second(status.now),
            history: status.requests(),
            candidate: group.candidate(rollout),
            baseline,
            state,
            result: rollout.target().map(|it| group.deployment(it)).zip(since_end(self.wall_time)),
            alarm_delay: since_end(alarm.map_or(self.wall_time, |it| it.at)).unwrap_or(0),
            record: rollout.observations.error_record,
            is_baseline_broken: rollout.observations.broken_previous.is_some(),
            has_baseline_crashed: (group.health.crashes_of(baseline.release, LogIndex::default()))
                .any(|crash| !rollout.is_settings_only() || crash.index < rollout.id.0),
        };
        Some(suspect.cause(evidence))
    }
}
