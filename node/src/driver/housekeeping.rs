//! Logs the node's diagnostics (events that an admin should know of), and does the periodic checks
//! of connectivity and disk space.

use std::time::Duration;

use baton_agent::releases::StoreEvent;
use baton_protocol::node::{Input, NodeDiagnostic};
use baton_rollout::health::report::WriteFault;

use super::Driver;
use crate::disk_reserve::DiskReserve;
use baton_host::config::TokenFile;
use baton_host::{clock, keys};

/// How long the node must be without any connection before it warns.
pub(super) const ISOLATION_WARNING_DELAY: Duration = Duration::from_secs(5);
pub(super) const WARNING_INTERVAL: Duration = Duration::from_secs(60);

impl Driver {
    /// Logs a diagnostic of the node, and records whether the mesh has admitted this node.
    pub(super) fn handle_diagnostic(&mut self, diagnostic: &NodeDiagnostic) {
        log_diagnostic(diagnostic);
        match diagnostic {
            NodeDiagnostic::NotAdmitted { reason } => {
                self.resources.connectivity.record_rejection(reason)
            }
            NodeDiagnostic::Member { name } => {
                self.resources.connectivity.record_admission();
                if *name != self.config.name {
                    let configured = &self.config.name;
                    tracing::warn!(
                        "the mesh knows this server as {name}; the name {configured} is not used"
                    );
                }
                let certificate = &self.node.config().certificate;
                if let Err(error) = keys::mark_admitted(&self.config.data_dir, certificate) {
                    tracing::warn!(%error, "cannot record that the mesh has admitted this node");
                }
                self.delete_token();
            }
            _ => {}
        }
    }

    /// Deletes the file with the join token, which others could read and use.
    fn delete_token(&self) {
        let Some(TokenFile { path, token: Some(_) }) = &self.config.token_file else { return };
        match std::fs::remove_file(path) {
            Ok(()) => tracing::info!(path = %path.display(), "deleted the used join token"),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => tracing::warn!(
                %error,
                "delete {}, because anyone who reads it may be able to join the mesh",
                path.display()
            ),
        }
    }

    /// During a rollout, frees disk space for its steps, because a balancer writes files even if it
    /// stores no release. Otherwise fills the reserve.
    pub(super) fn maintain_disk_reserve(&mut self) {
        let reserve = DiskReserve::new(&self.config.data_dir);
        if self
            .node
            .cluster()
            .groups()
            .values()
            .any(|group| group.active_rollout().is_some_and(|rollout| rollout.may_start()))
        {
            tokio::task::spawn_blocking(move || reserve.make_room());
        } else if clock::now() >= self.fill_reserve_at
            && baton_service::systemd::runs_this_process()
        {
            self.fill_reserve_at = clock::now().after(WARNING_INTERVAL);
            tokio::task::spawn_blocking(move || {
                reserve
                    .fill()
                    .inspect_err(|error| tracing::debug!(%error, "the disk has no reserve"))
            });
        }
    }

    /// Reports a failed write to the node. On a full disk, the node also deletes an unused release.
    pub(super) fn handle_write_failure(&mut self, fault: WriteFault) {
        if fault == WriteFault::Full {
            self.feed(Input::Store(StoreEvent::NoRoomToSeed { missing_bytes: 1 }));
        }
        self.feed(Input::WriteFailed(fault));
    }

    /// While this node has no connection to any other node, logs the unreachable addresses once a
    /// minute.
    pub(super) fn warn_if_isolated(&mut self) {
        let now = clock::now();
        if self.node.connected().next().is_some() {
            self.isolation_warn_at = now.after(ISOLATION_WARNING_DELAY);
        } else if now >= self.isolation_warn_at {
            self.isolation_warn_at = now.after(WARNING_INTERVAL);
            for (address, reason) in self.resources.connectivity.unreachable_addresses() {
                tracing::warn!("cannot reach {address}: {reason}");
            }
        }
    }
}

fn log_diagnostic(diagnostic: &NodeDiagnostic) {
    match diagnostic {
        NodeDiagnostic::WriteFault(Some(fault)) => tracing::error!(
            "this server cannot write its state: {fault}. Its services keep running, and it takes part again once the disk works"
        ),
        NodeDiagnostic::WriteFault(None) => tracing::info!("this server can write its state again"),
        NodeDiagnostic::Member { name } => tracing::info!(%name, "member of the mesh"),
        NodeDiagnostic::NotAdmitted { reason } => {
            tracing::error!(reason, "the mesh does not let this server in")
        }
        NodeDiagnostic::Leader(Some(leader)) => tracing::info!(leader = leader.short(), "leader"),
        NodeDiagnostic::Leader(None) => tracing::warn!("this server knows of no leader"),
        NodeDiagnostic::Misbehaved { node, reason } => {
            tracing::warn!(node = node.short(), reason, "a peer misbehaves");
        }
        NodeDiagnostic::Rollout { group, rollout, phase } => {
            tracing::debug!(%group, %rollout, phase, "rollout"); // people get events instead
        }
        NodeDiagnostic::Superseded { by } => tracing::warn!(
            incarnation = by.0,
            "the mesh knows a later start of this server than its disk does. Unless a copy of it runs, it takes its place again"
        ),
        NodeDiagnostic::LogStopped { level, .. } if *level < baton_base::level::Level::PREVIOUS => {
            tracing::error!(
                %level,
                "the mesh's level is too low for this baton. Remove this server, and add it again after: baton level raise"
            )
        }
        NodeDiagnostic::LogStopped { index, level } => tracing::error!(
            %index,
            %level,
            "this baton is too old for the next entry of the log, and applies no more; its services keep running. Upgrade it"
        ),
        NodeDiagnostic::VoterFailed { reason } => {
            tracing::error!(
                reason,
                "this server stopped voting after an internal error; its services keep running. Restart the daemon"
            );
        }
    }
}
