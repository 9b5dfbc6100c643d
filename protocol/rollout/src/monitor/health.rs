//! Events about the health of services: crashes, alarms, and certificate problems.

use super::event::{EventKind, MonitorEvent};
use crate::cluster::ClusterState;
use crate::cluster::group::Group;
use crate::cluster::health::{AlarmKind, Crash};
use baton_base::id::{GroupName, LogIndex};

/// Returns the events that the log has recorded after the entry `seen`.
pub(super) fn observe(cluster: &ClusterState, seen: LogIndex) -> Vec<MonitorEvent> {
    let mut events = Vec::new();
    for (name, group) in cluster.groups() {
        let crashes = group.health.crashes.iter().filter(|it| it.index > seen);
        events.extend(crashes.map(|crash| crash_event(cluster, name, crash)));
        events.extend(certificate_events(cluster, (name, group), seen));
        for (kind, alarm) in group.health.alarms.iter().filter(|(_, it)| it.index > seen) {
            let detail = Some(cluster.describe_alarm(name, group, (kind, alarm)));
            let (kind, what) = match kind {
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
                format!("{name}: {what}"),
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
    seen: LogIndex,
) -> Vec<MonitorEvent> {
    let mut events = Vec::new();
    for (node, known) in &group.balancers.certificates {
        for (domain, (index, at)) in known.raised.iter().filter(|(_, (index, _))| *index > seen) {
            let trouble = known.report.domains.get(domain).and_then(|it| it.trouble.as_ref());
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
