//! A slot (one of the two places in which a server runs a service) is vacant when no user depends
//! on it. Only then may it change its port, or its server leave the group (rules Ports and Leaving
//! of `docs/safety.md`).
//!
//! A new port takes effect with a restart of the daemon. As after a crash, the daemon continues
//! under the same permit (the leader's permission to take the service out of use). Until then,
//! nothing starts in the slot.

use super::state::ServiceState;
use super::{ControllerContext, ServiceController};
use crate::service::InstanceProcess;
use baton_base::mutant::{self, Mutant};
use baton_base::slot::Slot;
use baton_base::time::Instant;
use baton_rollout::group::state::MemberState;
use baton_rollout::log::command::{CloseProof, ClusterCommand};
use baton_traffic::balancer::reading::InstanceTraffic;

impl ServiceController {
    /// Whether a slot must get another port, or be removed.
    pub(super) fn is_changing_port(&self, slot: Slot) -> bool {
        slot.pick(self.assignment.slots_changing_port)
    }

    /// Whether the active slot stays empty after its drain under a permit.
    pub(super) fn stays_vacant(&self) -> bool {
        self.begun_permit().is_some()
            && (self.assignment.leaves_group
                || (self.is_changing_port(self.active.slot) && !self.loses_active_slot()))
    }

    /// Whether the users must first move to the other slot, because the active one is being
    /// removed.
    fn loses_active_slot(&self) -> bool {
        self.active.slot == Slot::Second && self.assignment.loses_second_port
    }

    /// Whether the node changes its port before it begins under its permit. For a release without a
    /// process, the web server has both ports open, so the change takes no capacity away.
    pub(super) fn changes_port_before_begin(&self) -> bool {
        self.is_changing_port(self.active.slot)
            && self.files_report.file_switch_target.is_some()
            && self.assignment.held_permit.is_some()
    }

    /// Returns whether a slot may change its port now.
    pub fn is_vacant(&self, now: Instant, slot: Slot) -> bool {
        if mutant::active(Mutant::PortMovedInUse) {
            return true;
        }
        if slot != self.active.slot {
            // Once the slots have swapped roles, a new daemon would restart the service once more.
            let is_daemon_restart_harmless = self.assignment.held_permit.is_none()
                || matches!(
                    self.state,
                    ServiceState::Preparing { .. } | ServiceState::Failed { .. }
                );
            return self.is_spare_empty() && self.pending_writes == 0 && is_daemon_restart_harmless;
        }
        let gets_no_traffic =
            matches!(self.traffic(&self.active, now), InstanceTraffic::Nowhere { .. });
        match self.state {
            _ if self.loses_active_slot() => false,
            ServiceState::Vacant => true,
            // The new port does not work, and an admin has corrected it.
            ServiceState::Failed { .. } => {
                self.active.process.is_failing()
                    || (gets_no_traffic && self.active.ready_since().is_none())
            }
            ServiceState::Probing { .. } => gets_no_traffic && self.waits_for_balancer(now),
            _ if self.assignment.member_state == MemberState::New => {
                self.active.process.is_failing()
                    || matches!(self.active.process, InstanceProcess::Stopped { .. })
            }
            _ => self.changes_port_before_begin(),
        }
    }

    pub(super) fn advance_vacant(&mut self, context: ControllerContext<'_>) {
        if !self.stays_vacant() {
            return self.record_and_start();
        }
        if let Some((permit, incarnation)) = self.permit().zip(context.incarnation)
            && self.assignment.leaves_group
            && self.try_reserve_proposal(context.now)
        {
            self.propose(ClusterCommand::Close {
                permit,
                incarnation,
                proof: CloseProof::Left(()),
            });
        }
    }

    /// Returns the names of the settings that a restart would apply.
    pub(super) fn outdated_settings(&self) -> Option<String> {
        let port_setting = self
            .is_changing_port(self.active.slot)
            .then(|| self.active.slot.pick(["port", "second_port"]).to_owned());
        self.active.outdated_settings.clone().or(port_setting)
    }
}
