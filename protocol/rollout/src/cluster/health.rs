//! The health of a group's service as the leader has recorded it: crashes, and alarms for admins.
//!
//! It is kept in the log so that every node derives the same events, and a new leader continues
//! where the last one stopped.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

use crate::cluster::ClusterState;
use crate::cluster::event::{ClusterEvent, CommandRejection};
use crate::cluster::group::Group;
use crate::fix::{Explanation, Fix, explain};
use baton_base::codec::Field;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, Incarnation, LogIndex, NodeId, ReleaseId};
use baton_base::limits::REASON_BYTES_MAX;
use baton_base::text;
use baton_base::time::UnixTime;

/// Number of crashes that a group remembers, and that one entry records.
pub const CRASHES_MAX: usize = 32;
/// How long a crash counts toward a crash loop.
pub const CRASH_LOOP_WINDOW_SECS: u64 = 600;
/// How long after the end of a rollout a rise in errors is attributed to that rollout.
pub const BLAME_WINDOW_SECS: u64 = 1_800;
/// Number of crashes, across all servers, that make a crash loop.
const CRASH_LOOP_THRESHOLD: u32 = 3;

/// Recorded health of a group's service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupHealth {
    /// Active alarms.
    pub alarms: BTreeMap<AlarmKind, Alarm>,
    /// Latest crashes, the oldest first.
    pub crashes: VecDeque<Crash>,
    /// Number of crashes that each daemon had reported when they were last recorded.
    #[serde(rename = "recorded")]
    recorded_crash_counts: BTreeMap<NodeId, (Incarnation, u32)>,
}

/// Kind of trouble that the users of a service have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum AlarmKind {
    /// Most servers fail their probe, and stay in the balancer.
    SharedFailure,
    /// The service crashes again and again.
    CrashLoop,
    /// Clearly more requests fail than before the last rollout.
    ErrorRise,
    /// A large share of the requests fails, in the group or on one server.
    ManyErrors,
}

/// An active alarm.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alarm {
    /// Entry that has raised the alarm.
    pub index: LogIndex,
    /// Time of that entry.
    pub at: UnixTime,
    /// What was observed at that time, in one line.
    #[serde(rename = "finding")]
    pub description: String,
    /// `None` below level 7.
    #[serde(with = "Field::<7>")]
    pub cause: Option<AlarmCause>,
}

/// What the evidence says about the cause of an alarm. The advice follows from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AlarmCause {
    /// The other servers do well with the same release.
    OneServer(NodeId),
    /// No other release is known to do better.
    AllReleases,
    /// The last change of the release or the settings. What it has replaced did well.
    Deployment,
    /// A task has run that the release does not expect. Holds the release that has done well since.
    Task(Option<ReleaseId>),
}

/// Crashes of one server's service since the previous record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Crash {
    /// Entry that has recorded them.
    pub index: LogIndex,
    /// Time of that entry.
    pub at: UnixTime,
    pub node: NodeId,
    /// Number of the crashes, and the last of them.
    pub report: CrashReport,
}

/// Health of a group's service, as the leader sees it now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthRecord {
    pub group: GroupName,
    /// All active alarms, each with what was observed.
    pub alarms: BTreeMap<AlarmKind, String>,
    /// Reports of the daemons that have counted further crashes.
    pub crashes: BTreeMap<NodeId, (Incarnation, CrashReport)>,
    #[serde(with = "Field::<7>")]
    pub causes: BTreeMap<AlarmKind, AlarmCause>,
}

/// Crashes of one release that form a loop.
#[derive(Clone, Debug)]
pub struct CrashLoop<'a> {
    pub count: u32,
    /// Servers on which the service crashed.
    pub servers: BTreeSet<NodeId>,
    /// The most recent crash.
    pub last: &'a Crash,
}

/// Unexpected exits of a service's processes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CrashReport {
    /// Number of the crashes.
    pub count: u32,
    /// Release of the last one.
    pub release: ReleaseId,
    /// Cause of the last one, with the last lines of output.
    pub reason: String,
}

impl GroupHealth {
    /// Returns how many of the crashes that a daemon reports are not recorded yet.
    pub fn unrecorded_crash_count(
        &self,
        node: NodeId,
        incarnation: Incarnation,
        report: &CrashReport,
    ) -> u32 {
        let recorded_entry = self
            .recorded_crash_counts
            .get(&node)
            .filter(|(recorded_incarnation, _)| *recorded_incarnation == incarnation);
        report.count.saturating_sub(recorded_entry.map_or(0, |(_, count)| *count))
    }

    /// Returns the crashes of a release after the entry `after_index`.
    pub fn crashes_of(
        &self,
        release: ReleaseId,
        after_index: LogIndex,
    ) -> impl Iterator<Item = &Crash> + Clone {
        self.crashes
            .iter()
            .filter(move |crash| crash.report.release == release && crash.index > after_index)
    }
}

impl Group {
    /// Returns the recent crashes of `release` after the entry `after_index`, if they form a loop:
    /// at least three, or one on each server of a group of two.
    pub fn crash_loop(
        &self,
        release: ReleaseId,
        after_index: LogIndex,
        now: UnixTime,
    ) -> Option<CrashLoop<'_>> {
        let recent_crashes = self
            .health
            .crashes_of(release, after_index)
            .filter(|crash| now.0.abs_diff(crash.at.0) < CRASH_LOOP_WINDOW_SECS);
        let last = recent_crashes.clone().last()?;
        let count = recent_crashes.clone().map(|it| it.report.count).fold(0, u32::saturating_add);
        let servers = recent_crashes.map(|it| it.node).collect_set();
        let is_everywhere = servers.len() >= self.counted_members().count().max(2);
        (count >= CRASH_LOOP_THRESHOLD || is_everywhere).then_some(CrashLoop {
            count,
            servers,
            last,
        })
    }
}

impl ClusterState {
    pub(super) fn record_health(
        &mut self,
        (index, at): (LogIndex, UnixTime),
        record: &HealthRecord,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let Group { health, members, .. } = self.group_mut(&record.group)?;
        health.alarms.retain(|kind, _| record.alarms.contains_key(kind));
        for (kind, description) in &record.alarms {
            let description = text::shorten(description, REASON_BYTES_MAX);
            let alarm =
                health.alarms.entry(*kind).or_insert(Alarm { index, at, description, cause: None });
            alarm.cause = record.causes.get(kind).copied();
        }
        for (node, (incarnation, report)) in &record.crashes {
            let count = health.unrecorded_crash_count(*node, *incarnation, report);
            if count > 0 {
                health.recorded_crash_counts.insert(*node, (*incarnation, report.count));
                let report = CrashReport {
                    count,
                    release: report.release,
                    reason: text::shorten(&report.reason, REASON_BYTES_MAX),
                };
                health.crashes.push_back(Crash { index, at, node: *node, report });
            }
        }
        health.crashes.drain(..health.crashes.len().saturating_sub(CRASHES_MAX));
        health.recorded_crash_counts.retain(|node, _| members.contains_key(node));
        Ok(Vec::new())
    }
}

/// Tells the admin where to find out why a service fails. A release that consists of files only has
/// no output of its own.
pub fn log_hint(name: &GroupName, is_files_only: bool) -> Explanation {
    match is_files_only {
        true => explain(
            "the error log of the web server or of PHP, usually in /var/log/nginx or /var/log/apache2",
        ),
        false => explain("").suggest("", Fix::logs(name)),
    }
}
