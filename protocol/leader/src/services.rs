//! Monitors the services, with or without a rollout.
//!
//! The leader notifies servers of shared failures (most servers of a group fail at once), records
//! alarms and crashes, and tracks servers that join, leave or become absent (unreachable and
//! without traffic).

use core::time::Duration;

use crate::alarms::AlarmCheck;
use crate::{Coordinator, Output};
use baton_base::id::NodeId;
use baton_base::time::{Instant, UnixTime};
use baton_rollout::health::leader::observations::Observations;
use baton_rollout::health::leader::status::GroupStatus;
use baton_rollout::log::command::ClusterCommand;
use baton_rollout::member::departure::Departure;
use baton_rollout::settings::command::SettingsCommand;
use baton_rollout::settings::consistency::ConsistencyReport;
use baton_rollout::settings::state::{Consistency, Inconsistency};
use baton_rollout::state::ClusterState;

/// Each check of the services adds at most two entries per group to the log.
const SERVICE_CHECK_INTERVAL: Duration = Duration::from_millis(1_900);

/// How long no server may serve before a new server starts without the group's files. A restart of
/// a daemon takes less.
const UNSERVED_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a server that has left stays in the member list, so that it receives the log entry
/// about its departure.
const DEPARTURE_DELAY: Duration = Duration::from_secs(3);

impl Coordinator {
    /// Tells each failing server whether it stays in the balancers. The message is sent at once,
    /// and again in each round because it may be lost.
    pub(crate) fn notify_failing_servers(&mut self, now: Instant) {
        let previously_sent = core::mem::take(&mut self.sent_shared_failures);
        for (name, Observations { outage, .. }) in &self.reports.observations {
            // A new leader that has not heard from most servers yet must not revoke what the
            // previous leader has told them.
            if !outage.is_shared && !self.reports.has_waited_for_reports(now) {
                continue;
            }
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
        self.prune_requests(now, cluster);
        for status in self.reports.groups(now, cluster) {
            let health_update =
                AlarmCheck { status, wall_time }.health_update().map(ClusterCommand::RecordHealth);
            // Only one of these is proposed: a change of presence raises the group's generation,
            // and a catch-up names the generation that it expects.
            let presence = status.next_presence_change().map(ClusterCommand::SetPresence);
            let membership_command =
                presence.or_else(|| status.next_catch_up().map(ClusterCommand::CatchUp));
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
        for status @ GroupStatus { name, group, .. } in self.reports.groups(now, cluster) {
            let awaits_files = |node: &NodeId| {
                matches!(cluster.inconsistency(group, *node), Some(Inconsistency::Files(_)))
            };
            let waiting_servers =
                Vec::from_iter(group.members.keys().copied().filter(awaits_files));
            // A server that a rollout restarts is back before a new one could start.
            let is_serving = |node| {
                status.is_serving(node)
                    || status.outage().is_some_and(|outage| outage.keeps_in_balancer(node))
                    || status.is_restarting(node)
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
