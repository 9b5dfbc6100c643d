//! Runs two instances of a service side by side. Each slot has its own unit, which is enabled while
//! the slot holds an instance.
//!
//! A *trial* is an instance that listens on a separate socket, where only probes reach it.

use std::io;

use baton_base::slot::Slot;
use baton_files::remove::remove_file_if_exists;

use super::UnitSupervisor;
use crate::container::rescue;
use crate::launch::{Audience, slot_link};
use crate::retry::Retry;
use crate::settings_hashes::SETTINGS_FILE;
use crate::systemd::socket::SocketUnit;
use crate::systemd::{SystemdError, UnitState, drop_in, environment, unit_file};
use baton_files::access::FileAccess;
use baton_host::store::write_atomically;

/// Marker file that exists while the unit may be running as a trial.
const TRIAL_MARKER: &str = "trial";

impl UnitSupervisor {
    /// Returns whether the unit is set up to serve users or only probes.
    pub(super) fn audience(&self) -> Audience {
        if self.dir.join(TRIAL_MARKER).exists() { Audience::Probes } else { Audience::Users }
    }

    /// Records whom the next process serves. A trial is stopped before its marker is removed, so
    /// that it is never mistaken for an instance that serves users.
    pub(super) async fn set_audience(&mut self, audience: Audience) -> Result<(), String> {
        if self.audience() == Audience::Probes {
            self.empty_slot().await;
        }
        if audience == Audience::Probes {
            FileAccess::Private
                .ensure_directory(&self.dir)
                .map_err(|error| format!("{}: {error}", self.dir.display()))?;
            write_atomically(&self.dir.join(TRIAL_MARKER), b"")
                .map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    fn socket(&self) -> Option<SocketUnit> {
        let ([shared_port, trial_port], unit) =
            (self.launcher.shared_socket()?.ports, &self.launcher.config.unit);
        Some(match self.audience() {
            Audience::Users => SocketUnit::shared(unit, shared_port),
            Audience::Probes => SocketUnit::trial(unit, trial_port),
        })
    }

    /// Adds the lines for the socket to the text of the unit, if the instances share one.
    pub(super) fn with_socket(&self, text: String) -> String {
        text + &self.socket().map(|socket| socket.lines()).unwrap_or_default()
    }

    /// Writes the unit file with all that it refers to. Returns whether anything has changed.
    pub(super) fn put_unit(&self, text: &str) -> io::Result<bool> {
        if self.launcher.slot == Slot::Second {
            unit_file::share_drop_ins(&self.launcher.config.unit, &self.unit)?;
        }
        let has_socket_changed = self.socket().map_or(Ok(false), |socket| socket.write())?;
        Ok(has_socket_changed | unit_file::install(&self.unit, text)?)
    }

    /// Points an adopted unit at its group's link again, after the group has gone back to one slot.
    pub(super) async fn relink_to_group(&mut self) -> Result<(), String> {
        let text = std::fs::read_to_string(drop_in::path(&self.unit)).unwrap_or_default();
        if self.launcher.config.second_slot.is_none()
            && text.contains(&slot_link(&self.launcher.instance()))
        {
            self.configure_release(self.next_release()?).await?;
        }
        Ok(())
    }

    /// Makes the slot ready for a start.
    pub(super) async fn occupy_slot(&mut self) -> Result<(), SystemdError> {
        if self.launcher.config.second_slot.is_none() || self.audience() == Audience::Probes {
            return Ok(());
        }
        self.systemd.set_enabled(&self.unit.name, true).await?;
        if let Some(socket) = self.socket()
            && !self.systemd.is_active(&socket.name).await?
        {
            // An instance that started before `socket = true` was set has opened the port itself,
            // and cannot hand it over.
            let other_unit = self.launcher.config.slot_unit(self.launcher.slot.other());
            self.systemd.stop(&other_unit.name).await?;
        }
        Ok(())
    }

    /// Stops and disables the unit. Retries until it succeeds, because the slot's next instance
    /// needs the port.
    pub(super) async fn empty_slot(&mut self) {
        let group = self.launcher.group.clone();
        let mut retry = Retry::new(&group, "stopping an instance");
        while let Err(error) = self.try_empty_slot().await {
            retry.wait_after_failure(&error).await;
        }
        retry.log_success();
        self.last_state = Some(UnitState::Inactive);
    }

    async fn try_empty_slot(&mut self) -> Result<(), SystemdError> {
        // If this file remained, the next daemon would conclude that an admin stopped the unit.
        self.remove_state_file(SETTINGS_FILE)?;
        if self.has_drop_in() || unit_file::path(&self.unit).exists() {
            self.systemd.set_enabled(&self.unit.name, false).await?;
        }
        self.systemd.stop(&self.unit.name).await?;
        environment::remove_kept_output(&self.unit.name);
        self.remove_adopted_container().await;
        self.remove_state_file(TRIAL_MARKER)
    }

    /// Removes the stopped container that was adopted, if it still exists. Its restart policy would
    /// start it at the next boot.
    async fn remove_adopted_container(&self) {
        if let Some(config) = &self.launcher.config.container
            && let (Some(name), Slot::First) = (&config.name, self.launcher.slot)
        {
            let group = &self.launcher.group;
            match rescue::before_removal(group, config.engine, name).await {
                Ok(copy) => {
                    if let Some(copy) = copy {
                        tracing::warn!(%group, copy = %copy.display(), "the adopted container had a database outside its volumes");
                    }
                    let _ = config.engine.query(&["rm", name]).await;
                }
                Err(error) => {
                    tracing::warn!(%group, error, "the adopted container stays, because its databases have no full copy");
                }
            }
        }
    }

    pub(super) fn remove_state_file(&self, name: &str) -> Result<(), SystemdError> {
        let path = self.dir.join(name);
        remove_file_if_exists(&path).map_err(|error| SystemdError::File(path, error))
    }
}
