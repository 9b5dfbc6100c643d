//! Invariant: until the level of the mesh rises, every server can downgrade to its old daemon, and
//! the level rises only when no server needs the old daemon (rule Levels). The level is the version
//! of the formats that the mesh may store and send.

use core::time::Duration;

use baton_base::disk::{DiskKey, WriteBatch};
use baton_base::level::Level;
use baton_base::limits::HEALTH_REPORT_AGE_MAX;
use baton_base::time::Instant;
use baton_protocol::wire::Message;
use baton_rollout::log::signed_command::VerifiedCommand;

use super::InvariantChecker;
use crate::engine::event::Host;
use crate::host::simulated_host::SimulatedHost;

/// Time for which the leader may not know that a member has downgraded: the member's last report
/// may be that old, plus its time in transit.
const DOWNGRADE_DETECTION_DELAY: Duration =
    HEALTH_REPORT_AGE_MAX.saturating_add(Duration::from_secs(1));

impl InvariantChecker {
    /// Records a command that was written to a disk for the first time. If it raises the level, no
    /// member may be behind.
    pub(super) fn check_level_raise(
        &mut self,
        now: Instant,
        hosts: &[SimulatedHost],
        verified: &VerifiedCommand,
    ) {
        let Some(level) =
            verified.command.new_level().filter(|level| *level > self.newest_state.level())
        else {
            return;
        };
        self.decided_level = self.decided_level.max(level);
        let is_behind = |machine: &SimulatedHost| {
            self.newest_state.members().contains_key(&machine.config.node)
                && machine.config.level < level
                && now.since(machine.installed_at) > DOWNGRADE_DETECTION_DELAY
        };
        if let Some(host) = hosts.iter().position(is_behind) {
            self.fail(&format!(
                "rule Levels: the level rises to {level}, and host {host} is behind"
            ));
        }
    }

    /// Checks that a batch has nothing that a daemon of the mesh's level cannot read.
    pub(super) fn check_stored_formats(&mut self, host: Host, batch: &WriteBatch) {
        // A snapshot begins with a length, so it is skipped. The same state is checked under its
        // own key.
        let frames = batch.writes.iter().filter(|(key, _)| *key != DiskKey::Snapshot);
        for (key, frame) in frames.filter_map(|(key, value)| Some((key, value.as_ref()?))) {
            if Level::for_frame(frame) > self.decided_level {
                self.fail(&format!(
                    "rule Levels: host {host} stores {key:?} in a form above the mesh's level"
                ));
            }
        }
    }

    /// Checks that a node proposes nothing above the mesh's level, except for the command that
    /// raises the level.
    pub(super) fn check_sent_format(&mut self, host: Host, frame: &[u8], message: &Message) {
        let Message::Propose(signed) = message else { return };
        let raises_level = || signed.envelope().is_ok_and(|it| it.command.new_level().is_some());
        if Level::for_frame(frame) > self.decided_level && !raises_level() {
            self.fail(&format!(
                "rule Levels: host {host} sends a command in a form above the mesh's level"
            ));
        }
    }

    /// Returns whether a daemon may fail to start, because it is older than the level that the mesh
    /// has reached.
    pub(crate) fn is_too_old(&self, machine: &SimulatedHost) -> bool {
        machine.config.level < self.decided_level
    }
}
