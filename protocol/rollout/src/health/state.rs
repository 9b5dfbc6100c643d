//! The health of a group's service as the leader has recorded it: crashes, and alarms for admins.
//!
//! It is kept in the log so that every node derives the same events, and a new leader continues
//! where the last one stopped.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

use baton_base::codec::Field;
use baton_base::id::{GroupName, Incarnation, LogIndex, NodeId, ReleaseId};
use baton_base::time::UnixTime;
use baton_guard::alarm::AlarmKind;
use baton_guard::alarm::cause::AlarmCause;

/// How long a failing service waits to hear from the leader whether the failure is shared. The
/// other servers probe once a second by default, and report at once.
pub const SHARED_FAILURE_TIMEOUT: Duration = Duration::from_secs(3);

/// Number of crashes that a group remembers, and that one entry records.
pub const CRASHES_MAX: usize = 32;
/// How long a crash counts toward a crash loop.
pub const CRASH_LOOP_WINDOW_SECS: u64 = 600;

/// Recorded health of a group's service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupHealth {
    /// Active alarms.
    pub alarms: BTreeMap<AlarmKind, Alarm>,
    /// Latest crashes, the oldest first.
    pub crashes: VecDeque<Crash>,
    /// Number of crashes that each daemon had reported when they were last recorded.
    #[serde(rename = "recorded")]
    pub(crate) recorded_crash_counts: BTreeMap<NodeId, (Incarnation, u32)>,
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
