//! Events about the health of services: crashes, alarms, and certificate problems.

use super::event::{EventKind, MonitorEvent};
use crate::monitor::alarm_advice::explain_alarm;
use baton_base::id::{GroupName, LogIndex};
use baton_guard::alarm::AlarmKind;
use baton_rollout::group::state::Group;
use baton_rollout::health::state::Crash;
use baton_rollout::state::ClusterState;

/// Returns the events that the log has recorded after the entry `last_seen_index`.
pub(super) fn observe(cluster: &ClusterState, last_seen_index: LogIndex) -> Vec<MonitorEvent> {
    let mut events = Vec::new();
    for (name, group) in cluster.groups() {
        let crashes = group.health.crashes.iter().filter(|it| it.index > last_seen_index);
        events.extend(crashes.map(|crash| crash_event(cluster, name, crash)));
        events.extend(certificate_events(cluster, (name, group), last_seen_index));
        for (kind, alarm) in group.health.alarms.iter().filter(|(_, it)| it.index > last_seen_index)
        {
            let (text, fixes) = explain_alarm(cluster, name, group, (kind, alarm));
            let detail = Some(baton_problem::fix::explain(&text).with_fixes(fixes).text);
            let (kind, description) = match kind {
                AlarmKind::SharedFailure => {
                    (EventKind::SharedFailure, "most servers fail their probe")
                }
                AlarmKind::CrashLoop => {
                    (EventKind::CrashLoop, "the service crashes again and again")
                }
                AlarmKind::ErrorRise | AlarmKind::ManyErrors => {
                    (EventKind::RequestsFailing, "requests are failing")
                }
            };
            let event = MonitorEvent::new(
                kind,
                &alarm.index.to_string(),
                alarm.at,
                format!("{name}: {description}"),
            );
            events.push(MonitorEvent { detail, group: Some(name.to_string()), ..event });
        }
    }
    events
}

fn crash_event(
    cluster: &ClusterState,
    name: &GroupName,
    Crash { index, at, node, report }: &Crash,
) -> MonitorEvent {
    let (server, version) = (cluster.node_name(*node), cluster.version_of(report.release));
    let times = if report.count > 1 { format!(" {} times", report.count) } else { String::new() };
    let summary = format!("{name}: {version} has crashed{times} on {server}");
    MonitorEvent {
        detail: Some(report.reason.clone()),
        group: Some(name.to_string()),
        server: Some(server),
        version: Some(version),
        ..MonitorEvent::new(
            EventKind::ServiceCrashed,
            &format!("{index}/{}", node.short()),
            *at,
            summary,
        )
    }
}

fn certificate_events(
    cluster: &ClusterState,
    (name, group): (&GroupName, &Group),
    last_seen_index: LogIndex,
) -> Vec<MonitorEvent> {
    let mut events = Vec::new();
    for (node, certificates) in &group.balancers.certificates {
        for (domain, (index, at)) in
            certificates.escalated_at.iter().filter(|(_, (index, _))| *index > last_seen_index)
        {
            let trouble =
                certificates.report.domains.get(domain).and_then(|it| it.problem.as_ref());
            let (Some((_, message)), server) = (trouble, cluster.node_name(*node)) else {
                continue;
            };
            let summary = format!("{name}: the certificate of {domain} on {server} needs you");
            events.push(MonitorEvent {
                detail: Some(message.clone()),
                group: Some(name.to_string()),
                server: Some(server),
                ..MonitorEvent::new(
                    EventKind::CertificateFailing,
                    &format!("{index}/{domain}"),
                    *at,
                    summary,
                )
            });
        }
    }
    events
}
