//! States of a service controller, and every transition between them.
//!
//! ```text
//! Steady → Requesting → Recording → Draining → Stopping → Recording → Starting → Probing → Steady
//!                                       ╰──────────────╴ Failed ╶───────────────────╯
//! side by side:         Recording → Preparing → Recording → Probing → Steady
//! ```
//! [`ServiceState::may_become`] has the complete list. Every change of state goes through
//! [`ServiceController::enter`]. A permit is the leader's permission to take the service out of
//! use, and the node that has it is its holder. The journal is the controller's state on disk.

use super::drain::Drain;
use super::{ControllerContext, ServiceController};
use baton_base::assertion;
use baton_base::backoff::Backoff;
use baton_base::id::{Nonce, PermitId};
use baton_base::time::Instant;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ServiceState {
    /// Nothing is under way: the service is supervised, or waits for a permit.
    Steady,
    /// The holder of a permit waits for the log to confirm its `Begin`.
    Requesting {
        permit: PermitId,
        nonce: Nonce,
        /// Time of the first request under this permit.
        first_requested_at: Instant,
        /// Time of the first request with this nonce.
        nonce_requested_at: Instant,
        retry_at: Instant,
        /// Backoff after rejections by the leader.
        rejections: Backoff,
    },
    /// The journal is on its way to the disk.
    Recording(AfterRecording),
    /// The target release starts in the spare slot, and has to prove there that it is ready.
    Preparing {
        since: Instant,
        /// Whether the slot is free of the instance that it had before.
        is_slot_cleared: bool,
    },
    /// The balancers send no new requests, and running ones end.
    Draining(Drain),
    Stopping,
    /// The slot is drained, and waits for its new port, or until the server has left the group.
    Vacant,
    Starting,
    /// The target release runs, and has to prove that it is ready.
    Probing {
        since: Instant,
        /// Whether it was ready for long enough. The log does not know it yet.
        is_proven: bool,
    },
    /// The holder could not bring the target release into service.
    Failed {
        reason: String,
        /// Whether the log records the failure. When the log clears it, the holder tries again.
        is_logged: bool,
    },
}

/// Step that follows once the journal is on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AfterRecording {
    /// Request to begin under the permit.
    Request,
    /// Count the running release as the installed one.
    Adopt,
    /// Take the first disruptive step.
    Move {
        requested_at: Instant,
        /// Whether nothing was changed under this permit before, in any run of the daemon.
        untouched: bool,
    },
    /// Start the release that the journal names.
    Start,
    /// Send traffic to the slot that the journal names.
    Shift,
}

impl ServiceState {
    /// Returns whether `next` may follow. The holder of a permit reaches the disruptive states only
    /// through [`AfterRecording::Move`]. A new member needs no permit, and stops or starts its
    /// service from `Steady`.
    fn may_become(&self, next: &Self) -> bool {
        use AfterRecording::{Adopt, Move, Request, Shift, Start};
        let next_is_steady = matches!(next, Self::Steady);
        let next_is_replacement_step = matches!(
            next,
            Self::Preparing { .. }
                | Self::Draining { .. }
                | Self::Probing { .. }
                | Self::Recording(Start)
                | Self::Starting
                | Self::Vacant
        );
        match self {
            Self::Steady => {
                let next_is_recording =
                    matches!(next, Self::Recording(Request | Adopt | Start | Shift));
                next_is_steady
                    || next_is_recording
                    || matches!(next, Self::Requesting { .. } | Self::Stopping)
            }
            Self::Requesting { .. } => {
                next_is_steady
                    || matches!(next, Self::Requesting { .. } | Self::Recording(Move { .. }))
            }
            Self::Recording(Request | Adopt) => next_is_steady,
            Self::Recording(Move { .. }) => next_is_steady || next_is_replacement_step,
            Self::Recording(Start) => next_is_steady || matches!(next, Self::Starting),
            Self::Recording(Shift) => next_is_steady || matches!(next, Self::Probing { .. }),
            Self::Preparing { .. } => {
                next_is_steady
                    || next_is_replacement_step
                    || matches!(next, Self::Recording(Shift) | Self::Failed { .. })
            }
            Self::Draining { .. } => {
                next_is_steady
                    || next_is_replacement_step
                    || matches!(next, Self::Stopping | Self::Failed { .. })
            }
            Self::Stopping => matches!(next, Self::Recording(Start) | Self::Vacant),
            Self::Vacant => next_is_steady || next_is_replacement_step,
            Self::Starting => {
                next_is_steady || matches!(next, Self::Probing { .. } | Self::Failed { .. })
            }
            Self::Probing { .. } | Self::Failed { .. } => {
                next_is_steady || next_is_replacement_step || matches!(next, Self::Failed { .. })
            }
        }
    }

    /// Whether only the holder of a permit that has begun can be in this state.
    pub(super) fn is_under_permit(&self) -> bool {
        matches!(
            self,
            Self::Preparing { .. }
                | Self::Draining { .. }
                | Self::Probing { .. }
                | Self::Failed { .. }
                | Self::Vacant
        )
    }

    /// Whether the service is meant to run, so that an exit is a failure.
    pub(super) fn should_run(&self) -> bool {
        match self {
            Self::Steady
            | Self::Requesting { .. }
            | Self::Recording(
                AfterRecording::Request | AfterRecording::Adopt | AfterRecording::Shift,
            )
            | Self::Preparing { .. }
            | Self::Probing { .. }
            | Self::Failed { .. } => true,
            Self::Recording(AfterRecording::Move { .. } | AfterRecording::Start)
            | Self::Draining { .. }
            | Self::Stopping
            | Self::Vacant
            | Self::Starting => false,
        }
    }
}

impl ServiceController {
    /// Takes every step that is due now.
    pub fn advance(&mut self, context: ControllerContext<'_>) {
        self.update_min_healthy(context.release_manager);
        self.expire_readiness(context);
        self.update_weights(context);
        self.retarget(context);
        self.advance_withdrawal(context);
        self.track_first_release(context);
        self.visit_new_instance(context);
        match self.state.clone() {
            _ if self.awaits_correction(context) => self.handle_relapse(context),
            ServiceState::Steady => self.advance_steady(context),
            ServiceState::Requesting { .. } => self.advance_request(context),
            ServiceState::Recording(AfterRecording::Request) => {
                self.advance_recording_request(context)
            }
            ServiceState::Recording(AfterRecording::Adopt) => {
                self.sync_balancers_with_readiness(context)
            }
            ServiceState::Recording(
                AfterRecording::Move { .. } | AfterRecording::Start | AfterRecording::Shift,
            ) => {}
            ServiceState::Preparing { since, is_slot_cleared: cleared } => {
                self.advance_preparing(context, since, cleared)
            }
            ServiceState::Draining(drain) => self.advance_draining(context, drain),
            ServiceState::Stopping => self.advance_stopping(),
            ServiceState::Vacant => self.advance_vacant(context),
            ServiceState::Starting => self.advance_starting(context),
            ServiceState::Probing { since, .. } => self.advance_probing(context, since),
            ServiceState::Failed { reason, is_logged: is_failure_logged } => {
                self.advance_failed(context, reason, is_failure_logged)
            }
        }
        self.advance_spare(context);
        self.start_preparation(context);
        self.copy_upcoming_release(context.release_manager);
        self.start_due_hooks(context.now);
        self.update_files_report(context.release_manager);
        self.wake_at = self.next_wake_at(context);
    }

    /// Panics if the state contradicts the journal.
    pub(crate) fn check(&self) {
        assertion::invariant(
            !self.state.is_under_permit() || self.journal.begun_permit().is_some(),
            || format!("{} is in {:?} without a permit that has begun", self.group, self.state),
        );
        let is_recording = matches!(self.state, ServiceState::Recording(_));
        assertion::invariant(!is_recording || self.pending_writes > 0, || {
            format!("{} waits for a journal that is on disk", self.group)
        });
    }

    pub(super) fn enter(&mut self, next: ServiceState) {
        assertion::invariant(self.state.may_become(&next), || {
            format!("the service of {} goes from {:?} to {next:?}", self.group, self.state)
        });
        self.state = next;
    }
}
