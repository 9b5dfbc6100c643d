//! Model of a second group on the same hosts: a static site, whose files a web server serves. The
//! site has no process, and survives a crash of its daemon.

use core::time::Duration;

use baton_agent::controller::ServiceAction;
use baton_agent::service::ServiceEvent;
use baton_base::slot::Slot;
use baton_protocol::node::Input;
use baton_traffic::visit::{VisitRequest, VisitResponse, VisitResult};

use crate::engine::daemon_events::DaemonEvent;
use crate::engine::event::{Event, Host};
use crate::engine::world::World;
use crate::host::store::ReleaseBehavior;
use crate::run::mesh::site;

/// Longest time until the runtime answers.
const RESPONSE_DELAY_MAX: Duration = Duration::from_millis(300);

impl World {
    /// Carries out an action on the site of `host`.
    pub(crate) fn act_on_site(&mut self, host: Host, action: &ServiceAction) {
        self.note(&format!("host {host} site {action:?}"));
        self.checker.check_site_action(host, &self.hosts[host], action);
        match *action {
            ServiceAction::Start { release } => {
                if self.hosts[host].site.replace(release).is_some_and(|it| it != release) {
                    self.tally.record("files switched");
                }
                self.report_site_event(host, ServiceEvent::Started { release });
            }
            ServiceAction::Stop => {
                self.report_site_event(host, ServiceEvent::Exited { reason: "stopped".to_owned() })
            }
            ServiceAction::CheckRoom { release } => {
                let result =
                    if self.rng.chance(1, 10) { Err("no room".to_owned().into()) } else { Ok(()) };
                self.hosts[host].fitting_releases.extend(result.is_ok().then_some(release));
                self.report_site_event(host, ServiceEvent::RoomChecked(release, result));
            }
            ServiceAction::Visit(VisitRequest { number, .. }) => {
                let result = VisitResult::from_front_page("/", VisitResponse::Status(200));
                self.report_site_event(host, ServiceEvent::Visited(number, result));
            }
            _ => {}
        }
    }

    /// Reports an event of the site to the daemon of `host`, after a short delay.
    pub(crate) fn report_site_event(&mut self, host: Host, event: ServiceEvent) {
        let (delay, daemon_run) =
            (self.random_up_to(RESPONSE_DELAY_MAX), self.hosts[host].daemon_run);
        self.schedule_in(delay, Event::Daemon(host, DaemonEvent::Site { daemon_run, event }));
    }

    /// Gives the daemon of `host` the result of a probe of its site, if it has one.
    pub(crate) fn probe_site(&mut self, host: Host) {
        let Some(release) = self.hosts[host].site else { return };
        let is_good =
            self.catalog.get(&release).is_some_and(|it| it.behavior == ReleaseBehavior::Good);
        let result = match is_good && self.now >= self.site_down_until {
            true => Ok(()),
            false => Err("status 503".to_owned().into()),
        };
        self.feed(
            host,
            Input::Service(Slot::First.with_name(&site()), ServiceEvent::Probed(result)),
        );
    }
}
