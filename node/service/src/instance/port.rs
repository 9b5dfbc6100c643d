//! Check that the group's port belongs to the instance, before its first probe counts.

use std::path::PathBuf;

use baton_rollout::agent::port_owner::{PortCheck, PortCheckResult};
use baton_rollout::agent::service::ServiceEvent;

use super::Service;
use crate::kind::Start;
use crate::listener::{self, Family};
use crate::supervisor::Supervisor;
use baton_files::access::Access;
use baton_host::store::write_atomically;

/// Name of the file that marks a group whose releases must own its port. Older versions of baton did not ask that of a group.
const PORT_REQUIRED: &str = "port-required";

impl<S: Supervisor> Service<S> {
    /// Returns the file, which is the same for both slots.
    fn port_mark(&self) -> PathBuf {
        self.setup.dir.with_file_name(self.setup.group.as_str()).join(PORT_REQUIRED)
    }

    /// Returns the check for a process that is about to start. Must be called before the group's link points at its release.
    pub(super) fn port_check_at_start(&self) -> Result<PortCheck, String> {
        let (launcher, mark) = (&self.setup.launcher, self.port_mark());
        if !launcher.has_run(&launcher.group) && launcher.kind.start() != Start::DropIn {
            Access::Private
                .directory(mark.parent().unwrap_or(&mark))
                .map_err(|error| format!("{}: {error}", mark.display()))?;
            write_atomically(&mark, b"").map_err(|it| it.to_string())?;
        }
        Ok(if mark.exists() { PortCheck::Required } else { PortCheck::WarnOnly })
    }

    /// Decides whether a probe counts that has passed.
    pub(super) async fn check_port(&mut self) -> Result<(), String> {
        let Some(running) = self.running.as_ref().filter(|_| self.port.is_due()) else {
            return Ok(());
        };
        let launcher = &self.setup.launcher;
        let port = launcher.port(self.audience()).and_then(|it| it.parse().ok());
        // A web server reads files, and an engine starts no container whose published port is taken.
        let Some(port) =
            port.filter(|_| running.kind.has_process() && running.isolated().is_none())
        else {
            return Ok(());
        };
        let main = match &running.container {
            Some(container) => container.process().await,
            None => self.supervisor.process(),
        };
        let family = main.map(|main| match launcher.kind.start() {
            Start::Shim => Family::Shim(main),
            Start::WrittenUnit | Start::DropIn => {
                Family::Units { main, others: launcher.config.unit_names() }
            }
        });
        let look = move || listener::on_port(port, &family.ok_or("its process does not run")?);
        let looked = tokio::task::spawn_blocking(look).await;
        let listeners = match looked.unwrap_or_else(|panic| Err(panic.to_string())) {
            Ok(listeners) => listeners,
            Err(why) if self.port.is_required() => {
                return Err(format!("port {port} answers, and its owner is not known: {why}"));
            }
            // The next probe looks again.
            Err(_) => return Ok(()),
        };
        let mut addresses = listeners.iter().map(|it| it.address.ip().to_canonical());
        let local = addresses.clone().min().filter(|_| addresses.all(|it| it.is_loopback()));
        // A socket that systemd passes on is the server's choice, and not the release's.
        if let Some(address) = local.filter(|_| launcher.socket().is_none()) {
            self.tell(ServiceEvent::ListensLocally(address)).await;
        }
        match self.port.evaluate(&listeners, launcher.config.port_owner.as_deref()) {
            PortCheckResult::Passed => Ok(()),
            PortCheckResult::Failed(why) => Err(why),
            PortCheckResult::Warned(warning) => {
                tracing::warn!(group = %self.setup.group, "{warning}");
                self.tell(ServiceEvent::ForeignPort(warning)).await;
                Ok(())
            }
        }
    }
}
