//! Checks that the instance itself listens on the group's port, before its first successful probe
//! counts.

use std::path::PathBuf;

use baton_agent::port_owner::{PortCheck, PortCheckResult};
use baton_agent::service::ServiceEvent;

use super::InstanceTask;
use crate::kind::StartMethod;
use crate::listener::{self, ServiceProcesses};
use crate::supervisor::Supervisor;
use baton_files::access::FileAccess;
use baton_host::store::write_atomically;

/// Marker file for a group whose releases must own its port. Groups that began under an older
/// version of baton have no such marker.
const PORT_REQUIRED_FILE: &str = "port-required";

impl<S: Supervisor> InstanceTask<S> {
    /// Both slots share this file.
    fn port_marker_path(&self) -> PathBuf {
        self.context.dir.with_file_name(self.context.group.as_str()).join(PORT_REQUIRED_FILE)
    }

    /// Returns the check for a process that is about to start. Must be called before the group's
    /// link points at its release.
    pub(super) fn port_check_at_start(&self) -> Result<PortCheck, String> {
        let (launcher, marker) = (&self.context.launcher, self.port_marker_path());
        if !launcher.has_run(&launcher.group) && launcher.kind.start_method() != StartMethod::DropIn
        {
            FileAccess::Private
                .ensure_directory(marker.parent().unwrap_or(&marker))
                .map_err(|error| format!("{}: {error}", marker.display()))?;
            write_atomically(&marker, b"").map_err(|it| it.to_string())?;
        }
        Ok(if marker.exists() { PortCheck::Required } else { PortCheck::WarnOnly })
    }

    pub(super) async fn service_processes(&self) -> Option<ServiceProcesses> {
        let launcher = &self.context.launcher;
        let main_pid = match &self.running_launch.as_ref()?.container {
            Some(container) => container.pid().await,
            None => self.supervisor.main_pid(),
        }?;
        Some(match launcher.kind.start_method() {
            StartMethod::Shim => ServiceProcesses::Shim(main_pid),
            StartMethod::GeneratedUnit | StartMethod::DropIn => {
                ServiceProcesses::Units { main_pid, other_units: launcher.config.unit_names() }
            }
        })
    }

    /// Decides whether a successful probe counts.
    pub(super) async fn check_port(&mut self) -> Result<(), String> {
        let Some(running) = self.running_launch.as_ref().filter(|_| self.port_check.is_due())
        else {
            return Ok(());
        };
        let launcher = &self.context.launcher;
        let port = launcher.port(self.audience()).and_then(|it| it.parse().ok());
        // No check is needed for files, which a web server reads, or for a container: an engine
        // does not start one whose published port is taken.
        let Some(port) =
            port.filter(|_| running.kind.has_process() && running.isolated_container().is_none())
        else {
            return Ok(());
        };
        let processes = self.service_processes().await;
        let find_listeners = move || {
            listener::listeners_on_port(port, &processes.ok_or("its process does not run")?)
        };
        let result = tokio::task::spawn_blocking(find_listeners).await;
        let listeners = match result.unwrap_or_else(|panic| Err(panic.to_string())) {
            Ok(listeners) => listeners,
            Err(reason) if self.port_check.is_required() => {
                return Err(format!("port {port} answers, and its owner is not known: {reason}"));
            }
            // The next probe checks again.
            Err(_) => return Ok(()),
        };
        let mut addresses = listeners.iter().map(|it| it.address.ip().to_canonical());
        let loopback_address =
            addresses.clone().min().filter(|_| addresses.all(|it| it.is_loopback()));
        // If systemd passes the socket, its address was chosen by the server and not by the
        // release.
        let is_ipv4_only = !listeners.is_empty() && listeners.iter().all(|it| it.address.is_ipv4());
        let event = (loopback_address.map(ServiceEvent::ListensLocally))
            .or(is_ipv4_only.then_some(ServiceEvent::ListensOnIpv4Only));
        if let Some(event) = event.filter(|_| launcher.shared_socket().is_none()) {
            self.report(event).await;
        }
        match self.port_check.evaluate(&listeners, launcher.config.port_owner.as_deref()) {
            PortCheckResult::Passed => Ok(()),
            PortCheckResult::Failed(reason) => Err(reason),
            PortCheckResult::Warned(warning) => {
                tracing::warn!(group = %self.context.group, "{warning}");
                self.report(ServiceEvent::ForeignPort(warning)).await;
                Ok(())
            }
        }
    }
}
