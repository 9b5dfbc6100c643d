//! Messages about the node in the daemon's log.

use std::time::Duration;

use baton_protocol::node::{Input, NodeDiagnostic};
use baton_rollout::agent::releases::StoreEvent;

use super::Driver;
use baton_host::config::TokenFile;
use baton_host::{clock, keys};

/// Time without a connection before the node warns, and the pause between two warnings.
pub(super) const ALONE_FOR: Duration = Duration::from_secs(5);
const WARN_EVERY: Duration = Duration::from_secs(60);

impl Driver {
    /// Logs a note of the node, and records whether the mesh has admitted this node.
    pub(super) fn take_note(&mut self, note: &NodeDiagnostic) {
        write(note);
        match note {
            NodeDiagnostic::NotAdmitted { reason } => self.means.contact.refused(reason),
            NodeDiagnostic::Member { name } => {
                self.means.contact.admitted();
                if *name != self.config.name {
                    let wanted = &self.config.name;
                    tracing::warn!(
                        "the mesh knows this node as {name}; the name {wanted} is not used"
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
                "delete {}, because whoever reads it may be able to join the mesh",
                path.display()
            ),
        }
    }

    /// Keeps room for the steps of a rollout, in which a balancer writes although it stores nothing. Otherwise fills the reserve.
    pub(super) fn tend_reserve(&mut self) {
        let reserve = self.means.room.reserve();
        if self
            .node
            .cluster()
            .groups()
            .values()
            .any(|group| group.active().is_some_and(|rollout| rollout.may_start()))
        {
            tokio::task::spawn_blocking(move || reserve.make_room());
        } else if clock::now() >= self.reserve_at && baton_service::systemd::runs_this_process() {
            self.reserve_at = clock::now().after(WARN_EVERY);
            tokio::task::spawn_blocking(move || {
                reserve
                    .fill()
                    .inspect_err(|error| tracing::debug!(%error, "the disk has no reserve"))
            });
        }
    }

    /// While the state cannot be written: deletes a release that nothing needs, and says each minute what is full.
    pub(super) fn tend_full_disk(&mut self) {
        let Some(text) = self.means.room.shortage() else { return };
        self.feed(Input::Store(StoreEvent::NoRoomToSeed { missing: 1 }));
        if clock::now() >= self.disk_warn_at {
            self.disk_warn_at = clock::now().after(WARN_EVERY);
            tracing::error!("{text}");
        }
    }

    /// Logs each minute which addresses do not answer, while this node is connected to no other one.
    pub(super) fn warn_if_alone(&mut self) {
        let now = clock::now();
        if self.node.connected().next().is_some() {
            self.warn_at = now.after(ALONE_FOR);
        } else if now >= self.warn_at {
            self.warn_at = now.after(WARN_EVERY);
            for (address, reason) in self.means.contact.unreachable() {
                tracing::warn!("cannot reach {address}: {reason}");
            }
        }
    }
}

fn write(note: &NodeDiagnostic) {
    match note {
        NodeDiagnostic::Member { name } => tracing::info!(%name, "member of the mesh"),
        NodeDiagnostic::NotAdmitted { reason } => {
            tracing::error!(reason, "the mesh does not let this node in")
        }
        NodeDiagnostic::Leader(Some(leader)) => tracing::info!(leader = leader.short(), "leader"),
        NodeDiagnostic::Leader(None) => tracing::warn!("this node knows of no leader"),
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
