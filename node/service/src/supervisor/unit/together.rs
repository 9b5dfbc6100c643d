//! The `together` setting: additional adopted units that also serve requests. Unlike workers, they
//! restart with the service, while the server is still drained.

use std::path::Path;

use tokio::time::sleep;

use super::UnitSupervisor;
use super::generated::error_at;
use crate::systemd::{JOB_POLL_INTERVAL, UNIT_DIR, UnitState, drop_in};
use baton_host::config::UnitConfig;

impl UnitSupervisor {
    /// Points the `together` units at the release in `link`, or at their own files if it is `None`.
    /// Removes the drop-in of each unit that is not in `node.toml` any more. Returns whether
    /// systemd must reload.
    pub(super) fn write_together_drop_ins(
        &self,
        service: &UnitConfig,
        link: Option<&Path>,
        writable_mounts: &str,
    ) -> Result<bool, String> {
        let (config, group) = (&self.launcher.config, &self.launcher.group);
        let current_link = self.launcher.store.current_link(group.as_str());
        let result = drop_in::remove_others(&current_link, &config.unit_names());
        let removed_units = result.map_err(error_at(Path::new(UNIT_DIR)))?;
        for unit in &removed_units {
            tracing::warn!(%group, unit, "the unit has left the group, and keeps its release until you restart it");
        }
        let mut has_changed = !removed_units.is_empty();
        for unit in config.together.iter().map(|name| service.with_name(name)) {
            let text = link.map(|link| {
                drop_in::render(&unit, Some(link), self.export_handling) + writable_mounts
            });
            has_changed |= drop_in::write_or_remove(&unit, text.as_deref())
                .map_err(error_at(&drop_in::path(&unit)))?;
        }
        Ok(has_changed)
    }

    /// Queues a restart of the `together` units. systemd respects their `After=` ordering.
    pub(super) async fn restart_together(&mut self) -> Result<(), String> {
        for name in &self.launcher.config.together {
            let result = self.systemd.restart(name).await;
            result
                .map_err(|error| format!("{name}, which `together` in node.toml names: {error}"))?;
        }
        Ok(())
    }

    /// Waits for the restarts to finish, so that the server gets no traffic before then. Needs no
    /// timeout, because systemd ends every job by itself.
    pub(super) async fn wait_for_together_restarts(&mut self) -> Result<(), String> {
        for name in self.launcher.config.together.clone() {
            while self.systemd.has_job(&name).await.unwrap_or(true) {
                sleep(JOB_POLL_INTERVAL).await;
            }
            let text = format!("{name}, which restarts together with the service, has ended");
            match self.systemd.state(&name).await.map_err(|it| it.to_string())? {
                UnitState::Running { .. } | UnitState::Starting => {}
                UnitState::Inactive => return Err(text),
                UnitState::Ended { invocation } | UnitState::Failed { invocation, .. } => {
                    return Err(self.failure_report(&name, &text, &invocation).await);
                }
            }
        }
        Ok(())
    }
}
