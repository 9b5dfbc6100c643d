//! Runs a visit (baton's own test requests to the service's pages) against an instance: chooses the
//! address to connect to, and collects the service's output if a page fails.

use std::time::Duration;

use baton_agent::service::ServiceEvent;
use baton_spec::http_probe::HttpProbeOptions;
use baton_spec::service::ReadinessProbe;
use baton_traffic::visit::{VisitRequest, VisitResult};
use hyper::Uri;

use super::InstanceTask;
use crate::excerpt;
use crate::launch::Launch;
use crate::supervisor::Supervisor;
use crate::visit::VisitClient;
use baton_api::wall_clock::unix_time;

/// Lines of the service's output that are quoted with a failed page.
const QUOTED_LINES: usize = 6;

/// How long the service gets to write those lines.
const LOG_FLUSH_DELAY: Duration = Duration::from_millis(200);

impl<S: Supervisor> InstanceTask<S> {
    /// Visits the service in the background. If it has no reachable address, the result is empty.
    pub(super) fn start_visit(&self, request: VisitRequest) {
        let launcher = &self.context.launcher;
        let port = launcher.port(self.audience());
        let target = self.running_launch.as_ref().and_then(|it| visit_target(it, port, &request));
        let needs_user = target.as_ref().is_some_and(|(_, options)| options.socket.is_some());
        let user = needs_user.then(|| self.supervisor.process_user().ok()).flatten().flatten();
        let (read_output, secrets) = (self.output_reader(), launcher.secrets.clone());
        self.report_when_done(async move {
            let (mut result, started_at) = (VisitResult::default(), unix_time());
            if let Some((authority, options)) = target {
                let client = VisitClient {
                    authority,
                    options,
                    site: request.site,
                    user,
                    timeout: request.timeout,
                };
                result.resources = client.visit(&request.pages).await;
            }
            if !result.broken_pages().is_empty() {
                tokio::time::sleep(LOG_FLUSH_DELAY).await;
                let read_task = tokio::task::spawn_blocking(move || read_output(started_at));
                let lines = secrets.redact(&read_task.await.unwrap_or_default().join("\n"));
                result.output = excerpt::extract_for_request(&lines, QUOTED_LINES).join("\n");
            }
            ServiceEvent::Visited(request.number, result)
        });
    }
}

/// Returns the host and port at which an instance gets user requests, and the HTTP options for it.
/// These are the probe's, unless a balancer is known to send to another port.
fn visit_target(
    launch: &Launch,
    port: Option<String>,
    request: &VisitRequest,
) -> Option<(String, HttpProbeOptions)> {
    let ready = &launch.spec.ready;
    let probe_authority = match &ready.probe {
        ReadinessProbe::Http(address) => address.parse::<Uri>().ok()?.authority().cloned(),
        ReadinessProbe::Tcp(address) => address.parse().ok(),
        ReadinessProbe::Command(_) | ReadinessProbe::Grpc(_) | ReadinessProbe::Nothing(()) => None,
    };
    let mut options = ready.http_options.clone();
    let differs_from_probe = |port: &String| {
        probe_authority.as_ref().and_then(|it| it.port_u16()) != port.parse().ok()
            && launch.kind.has_process()
            && options.socket.is_none()
    };
    let is_http = matches!(ready.probe, ReadinessProbe::Http(_));
    let authority = match port
        .filter(|candidate| !is_http || (request.site.is_some() && differs_from_probe(candidate)))
    {
        Some(port) => {
            options.has_tls = false;
            format!("{}:{port}", probe_authority.as_ref().map_or("127.0.0.1", |it| it.host()))
        }
        None => probe_authority?.to_string(),
    };
    if let Some(site) = &request.site {
        let scheme = if site.is_https { "https" } else { "http" };
        options.headers.entry("x-forwarded-proto".to_owned()).or_insert(scheme.to_owned());
        if let Some(host) = &site.host {
            options.headers.entry("host".to_owned()).or_insert(host.clone());
        }
    }
    Some((authority, options))
}
