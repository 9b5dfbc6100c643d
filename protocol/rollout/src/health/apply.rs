//! Records crashes and alarms, and finds crash loops among them.

use super::state::{
    Alarm, CRASH_LOOP_WINDOW_SECS, CRASHES_MAX, Crash, CrashLoop, CrashReport, HealthRecord,
};
use crate::group::state::Group;
use crate::log::event::{ClusterEvent, CommandRejection};
use crate::state::ClusterState;
use baton_base::collect::CollectTree as _;
use baton_base::id::{LogIndex, ReleaseId};
use baton_base::limits::REASON_BYTES_MAX;
use baton_base::text;
use baton_base::time::UnixTime;

/// Number of crashes, across all servers, that make a crash loop.
const CRASH_LOOP_THRESHOLD: u32 = 3;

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
    pub(crate) fn record_health(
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
