//! Events of services: crashes and alarms.

use super::event::{Event, EventKind};
use crate::fleet::Fleet;
use crate::fleet::health::{AlarmKind, Crash};
use crate::id::{GroupName, LogIndex};

/// Returns the events that the log has recorded after the entry `seen`.
pub(super) fn observe(fleet: &Fleet, seen: LogIndex) -> Vec<Event> {
    let mut events = Vec::new();
    for (name, group) in fleet.groups() {
        let crashes = group.health.crashes.iter().filter(|it| it.index > seen);
        events.extend(crashes.map(|crash| crashed(fleet, name, crash)));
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
