//! Monitors the services, with or without a rollout.
//!
//! The leader notifies servers of shared failures (most servers of a group fail at once), records
//! alarms and crashes, and tracks servers that join, leave or become absent (unreachable and
//! without traffic).

use core::time::Duration;

use super::alarms::AlarmCheck;
use crate::group::leader::DEPARTURE_DELAY;
use crate::leader::{Coordinator, Output};
use crate::log::command::ClusterCommand;
use crate::member::departure::Departure;
use crate::settings::command::SettingsCommand;
use crate::settings::consistency::ConsistencyReport;
use crate::settings::state::{Consistency, Inconsistency};
use crate::state::ClusterState;
use baton_base::id::NodeId;
use baton_base::time::{Instant, UnixTime};

/// Each check of the services adds at most two entries per group to the log.
const SERVICE_CHECK_INTERVAL: Duration = Duration::from_millis(1_900);

/// How long no server may serve before a new server starts without the group's files. A restart of
/// a daemon takes less.
const UNSERVED_TIMEOUT: Duration = Duration::from_secs(10);

impl Coordinator {
    /// Tells each failing server whether it stays in the balancers. The message is sent at once,
    /// and again in each round because it may be lost.
    pub(crate) fn notify_failing_servers(&mut self, now: Instant, cluster: &ClusterState) {
        self.reports.update_outages(now, cluster);
        let previously_sent = core::mem::take(&mut self.sent_shared_failures);
        for name in cluster.groups().keys() {
            // A new leader that has not heard from most servers yet must not revoke what the
            // previous leader has told them.
            let outage = self.reports.outage(name).filter(|outage_state| {
                outage_state.is_shared || self.reports.has_waited_for_reports(now)
            });
            let Some(outage) = outage else { continue };
            let stays_in_balancers = outage.keeps_failing_servers();
            let message = (stays_in_balancers, self.reports.round());
            for key in outage.partly_failing.iter().map(|node| (*node, name.clone())) {
                if previously_sent.get(&key) != Some(&message) {
                    self.outputs.push_back(Output::SharedFailure(
                        key.0,
                        name.clone(),
                        stays_in_balancers,
                    ));
                }
                self.sent_shared_failures.insert(key, message);
            }
        }
    }

    /// Records crashes and alarms, and tracks the servers that become absent, return or leave.
    pub(crate) fn check_services(
        &mut self,
        (now, wall_time): (Instant, UnixTime),
        cluster: &ClusterState,
    ) {
        if now < self.next_service_check_at || !self.reports.has_waited_for_reports(now) {
            return;
        }
        self.next_service_check_at = now.after(SERVICE_CHECK_INTERVAL);
        self.reports.prune_requests(now, cluster);
        let reports = &self.reports;
        for (name, group) in cluster.groups() {
            let health_update = AlarmCheck { now, wall_time, cluster, reports, name, group }
                .health_update()
                .map(ClusterCommand::RecordHealth);
            // Only one of these is proposed: a change of presence raises the group's generation,
            // and a catch-up names the generation that it expects.
            let presence = reports
                .next_presence_change(now, cluster, (name, group))
                .map(ClusterCommand::SetPresence);
            let membership_command = presence.or_else(|| {
                reports.next_catch_up(now, cluster, (name, group)).map(ClusterCommand::CatchUp)
            });
            self.outputs
                .extend(health_update.into_iter().chain(membership_command).map(Output::Propose));
        }
        self.admit_needed_servers(now, cluster);
        self.remove_departed_members(now, cluster);
    }

    /// Lets new servers start without the files of a group that no other server has served for a
    /// while.
    fn admit_needed_servers(&mut self, now: Instant, cluster: &ClusterState) {
        let previous_unserved_since = core::mem::take(&mut self.unserved_since);
        for (name, group) in cluster.groups() {
            let awaits_files = |node: &NodeId| {
                matches!(cluster.inconsistency(group, *node), Some(Inconsistency::Files(_)))
            };
            let waiting_servers =
                Vec::from_iter(group.members.keys().copied().filter(awaits_files));
            // A server that a rollout restarts is back before a new one could start.
            let is_serving = |node| {
                self.reports.is_serving(now, cluster, name, node)
                    || self
                        .reports
                        .outage(name)
                        .is_some_and(|outage| outage.keeps_in_balancer(node))
                    || self.reports.is_restarting(now, cluster, name, node)
            };
            if waiting_servers.is_empty() || group.counted_members().any(is_serving) {
                continue;
            }
            let since = previous_unserved_since.get(name).copied().unwrap_or(now);
            self.unserved_since.insert(name.clone(), since);
            for node in waiting_servers.into_iter().filter(|_| now.since(since) >= UNSERVED_TIMEOUT)
            {
                let (group, person) = (name.clone(), String::new());
                let report = ConsistencyReport {
                    group,
                    node,
                    snippets_key: None,
                    consistency: Consistency::Needed(()),
                    person,
                };
                self.outputs.push_back(Output::Propose(ClusterCommand::Settings(
                    SettingsCommand::Parity(report),
                )));
            }
        }
    }

    /// Removes the members that have left, once they have had time to receive the log entry about
    /// it.
    fn remove_departed_members(&mut self, now: Instant, cluster: &ClusterState) {
        self.left_since.retain(|node, _| cluster.has_left(*node));
        for (node, _) in cluster.members().iter().filter(|(_, member)| member.has_left) {
            if now.since(*self.left_since.entry(*node).or_insert(now)) >= DEPARTURE_DELAY {
                self.outputs
                    .push_back(Output::Propose(ClusterCommand::Depart(Departure::Complete(*node))));
            }
        }
    }
}
