//! Visits of an instance: the way to it, and its last lines if a page fails.

use std::time::Duration;

use baton_rollout::agent::service::ServiceEvent;
use baton_rollout::agent::visit::{VisitRequest, VisitResult};
use baton_spec::http_probe::HttpProbeOptions;
use baton_spec::service::ReadinessProbe;
use hyper::Uri;

use super::Service;
use crate::kind::Start;
use crate::launch::Launch;
use crate::supervisor::Supervisor;
use crate::systemd::journal;
use crate::visit::Visitor;
use crate::{excerpt, logs};
use baton_api::wall_clock::since_1970;

/// Lines of the service that are quoted with a page that fails.
const LINES: usize = 6;

/// Time that a service gets to write them.
const WRITES_WITHIN: Duration = Duration::from_millis(200);

impl<S: Supervisor> Service<S> {
    /// Visits the service in the background. Without a way to it, the visit is empty.
    pub(super) fn start_visit(&self, order: VisitRequest) {
        let launcher = &self.setup.launcher;
        let port = launcher.port(self.audience());
        let way = self.running.as_ref().and_then(|it| way_to(it, port, &order));
        let needs_user = way.as_ref().is_some_and(|(_, question)| question.socket.is_some());
        let user = needs_user.then(|| self.supervisor.process_user().ok()).flatten().flatten();
        let unit = (launcher.kind.start() != Start::Shim)
            .then(|| launcher.config.unit_of(launcher.slot).name);
        let (dir, secrets) = (self.setup.dir.clone(), launcher.secrets.clone());
        self.tell_later(async move {
            let (mut tour, began) = (VisitResult::default(), since_1970());
            if let Some((authority, question)) = way {
                let visitor =
                    Visitor { authority, question, site: order.site, user, within: order.timeout };
                tour.stops = visitor.visit(&order.pages).await;
            }
            if !tour.broken_pages().is_empty() {
                tokio::time::sleep(WRITES_WITHIN).await;
                let read = tokio::task::spawn_blocking(move || match unit {
                    Some(unit) => journal::lines_since(&unit, began),
                    None => logs::tail(&dir, excerpt::READ_MAX).unwrap_or_default(),
                });
                let lines = secrets.hide(&read.await.unwrap_or_default().join("\n"));
                tour.output = excerpt::of_request(&lines, LINES).join("\n");
            }
            ServiceEvent::Visited(order.number, tour)
        });
    }
}

/// Returns the host and port at which an instance gets the requests of users, and how it is asked there. That is the way of its
/// probe, unless a balancer is known to send to another port.
fn way_to(
    launch: &Launch,
    port: Option<String>,
    order: &VisitRequest,
) -> Option<(String, HttpProbeOptions)> {
    let ready = &launch.spec.ready;
    let probed = match &ready.probe {
        ReadinessProbe::Http(address) => address.parse::<Uri>().ok()?.authority().cloned(),
        ReadinessProbe::Tcp(address) => address.parse().ok(),
        ReadinessProbe::Command(_) | ReadinessProbe::Grpc(_) | ReadinessProbe::Nothing(()) => None,
    };
    let mut question = ready.question.clone();
    let is_elsewhere = |port: &String| {
        probed.as_ref().and_then(|it| it.port_u16()) != port.parse().ok()
            && launch.kind.has_process()
            && question.socket.is_none()
    };
    let is_http = matches!(ready.probe, ReadinessProbe::Http(_));
    let authority = match port.filter(|it| !is_http || (order.site.is_some() && is_elsewhere(it))) {
        Some(port) => {
            question.has_tls = false;
            format!("{}:{port}", probed.as_ref().map_or("127.0.0.1", |it| it.host()))
        }
        None => probed?.to_string(),
    };
    if let Some(site) = &order.site {
        let scheme = if site.is_https { "https" } else { "http" };
        question.headers.entry("x-forwarded-proto".to_owned()).or_insert(scheme.to_owned());
        if let Some(host) = &site.host {
            question.headers.entry("host".to_owned()).or_insert(host.clone());
        }
    }
    Some((authority, question))
}
