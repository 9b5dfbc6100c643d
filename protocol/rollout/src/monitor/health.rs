//! Events of services: crashes, alarms, and trouble with certificates.

use super::event::{Event, EventKind};
use crate::fleet::Fleet;
use crate::fleet::group::Group;
use crate::fleet::health::{AlarmKind, Crash};
use baton_base::id::{GroupName, LogIndex};

/// Returns the events that the log has recorded after the entry `seen`.
pub(super) fn observe(fleet: &Fleet, seen: LogIndex) -> Vec<Event> {
    let mut events = Vec::new();
    for (name, group) in fleet.groups() {
        let crashes = group.health.crashes.iter().filter(|it| it.index > seen);
        events.extend(crashes.map(|crash| crashed(fleet, name, crash)));
        events.extend(certificates(fleet, (name, group), seen));
        for (kind, alarm) in group.health.alarms.iter().filter(|(_, it)| it.index > seen) {
            let detail = Some(fleet.describe_alarm(name, group, (kind, alarm)));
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
            let event =
                Event::new(kind, &alarm.index.to_string(), alarm.at, format!("{name}: {what}"));
            events.push(Event { detail, group: Some(name.to_string()), ..event });
        }
    }
    events
}

fn crashed(fleet: &Fleet, name: &GroupName, Crash { index, at, node, report }: &Crash) -> Event {
    let (server, version) = (fleet.called(*node), fleet.version_of(report.release));
    let times = if report.count > 1 { format!(" {} times", report.count) } else { String::new() };
    let summary = format!("{name}: {version} has crashed{times} on {server}");
    Event {
        detail: Some(report.reason.clone()),
        group: Some(name.to_string()),
        server: Some(server),
        version: Some(version),
        ..Event::new(EventKind::ServiceCrashed, &format!("{index}/{}", node.short()), *at, summary)
    }
}

fn certificates(fleet: &Fleet, (name, group): (&GroupName, &Group), seen: LogIndex) -> Vec<Event> {
    let mut events = Vec::new();
    for (node, known) in &group.balancers.certificates {
        for (domain, (index, at)) in known.raised.iter().filter(|(_, (index, _))| *index > seen) {
            let trouble = known.report.domains.get(domain).and_then(|it| it.trouble.as_ref());
            let (Some((_, words)), server) = (trouble, fleet.called(*node)) else { continue };
            let summary = format!("{name}: the certificate of {domain} on {server} needs you");
            events.push(Event {
                detail: Some(words.clone()),
                group: Some(name.to_string()),
                server: Some(server),
                ..Event::new(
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
