//! Maintenance of this server: its services leave their balancers before the work, and return after
//! it.
//!
//! The server needs a permit, the leader's permission to go out of service. It withdraws the
//! services once the log has confirmed the permit ([`PermitHandshake`]). Each new incarnation (run
//! of the daemon) repeats that handshake. Until it has, the balancers keep their last instructions.

use std::collections::BTreeSet;

use super::state::WorkState;
use crate::log::command::{CloseProof, ClusterCommand};
use crate::permit::agent::{HolderOutput, PermitHandshake};
use crate::permit::state::PermitPhase;
use crate::permit::timing::REPEAT_INTERVAL;
use baton_base::failpoint::{self, Failpoint};
use baton_base::id::{GroupName, Incarnation, Nonce, PermitId};
use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;

/// Whether maintenance lets the balancers use a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServiceUsage {
    /// Balancers send requests while the service is ready.
    InUse,
    /// An earlier run of the daemon may have withdrawn the service. Its balancers are not told to
    /// send again.
    Undecided,
    /// Balancers send no new requests.
    Withdrawn,
}

/// How long services have to get ready if an admin has returned the server, or if they were
/// unhealthy before the work. After that the permit closes anyway, so that a rollout can repair
/// them. Equals the default start timeout of a service.
const READY_TIMEOUT: core::time::Duration = core::time::Duration::from_secs(60);

/// Minimum time from a command's success until the permit closes. Commands such as `reboot` and
/// `systemctl restart` return before their effect is seen here.
const SETTLE_DELAY: core::time::Duration = core::time::Duration::from_secs(10);

/// Open permit for maintenance, as its holder sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldMaintenance {
    pub permit: PermitId,
    /// Progress of the permit in the log.
    pub phase: PermitPhase,
    pub state: WorkState,
    /// Groups in which the server was out of service already before the work.
    pub unhealthy_in: BTreeSet<GroupName>,
    /// Whether the work only replaces the daemon, so that the services stay in use.
    pub is_upgrade: bool,
}

/// Holder of permits for maintenance of this node.
#[derive(Debug)]
pub struct MaintenanceHolder {
    incarnation: Incarnation,
    held_permit: Option<HeldMaintenance>,
    /// Progress until the services are withdrawn.
    handshake: PermitHandshake,
    /// When the work finished and the services began to return to their balancers.
    returning_since: Option<Instant>,
    /// When to check again whether the permit can be closed.
    repeat_at: Instant,
}

impl MaintenanceHolder {
    /// Creates a holder that continues from its journal. Its requests use nonces above `nonce`.
    pub fn new(incarnation: Incarnation, journal: Option<PermitId>, nonce: Nonce) -> Self {
        let handshake = PermitHandshake::new(journal, nonce);
        Self {
            incarnation,
            held_permit: None,
            handshake,
            returning_since: None,
            repeat_at: Instant::ZERO,
        }
    }

    pub fn permit(&self) -> Option<PermitId> {
        self.held_permit.as_ref().map(|held| held.permit)
    }

    /// Whether the open permit is for an upgrade of baton, which leaves the services in use.
    pub fn is_upgrade(&self) -> bool {
        self.held_permit.as_ref().is_some_and(|held| held.is_upgrade)
    }

    /// Returns the use of this node's services that the maintenance allows.
    pub fn usage(&self) -> ServiceUsage {
        if self.is_upgrade() {
            return ServiceUsage::InUse;
        }
        if self.handshake.has_begun() {
            return ServiceUsage::Withdrawn;
        }
        let ignores_journal =
            self.returning_since.is_some() || mutant::active(Mutant::MaintenanceForgotten);
        let may_be_out = self.handshake.journal().is_some() || self.has_begun_earlier();
        if may_be_out && !ignores_journal { ServiceUsage::Undecided } else { ServiceUsage::InUse }
    }

    /// Whether an earlier incarnation may have withdrawn the services. The journal does not know
    /// this on a disk that was restored from an image.
    fn has_begun_earlier(&self) -> bool {
        self.held_permit.as_ref().is_some_and(|held| match held.phase {
            PermitPhase::Granted => false,
            PermitPhase::Begun { incarnation, .. } => {
                (incarnation != self.incarnation || self.handshake.inherits(held.permit))
                    && !held.state.is_over()
            }
        })
    }

    /// Follows the log. A permit that is closed ends the maintenance, and a new one begins with a
    /// new request.
    pub fn update_permit(&mut self, held: Option<HeldMaintenance>) {
        if held.as_ref().map(|held| held.permit) != self.permit() {
            self.handshake.stop();
            self.returning_since = None;
        }
        self.held_permit = held;
    }

    /// Takes every step that is due.
    ///
    /// `incarnation` is `None` until the log has confirmed it, because the log may be stale before
    /// that. `unready` holds the groups whose services are not yet proven ready and in use, and the
    /// time that their balancers need to take a server back.
    pub fn advance(
        &mut self,
        now: Instant,
        incarnation: Option<Incarnation>,
        unready: (&BTreeSet<GroupName>, core::time::Duration),
    ) {
        let Some(incarnation) = incarnation else { return };
        self.handshake.forget_closed(self.permit());
        let Some(held) = self.held_permit.clone() else { return };
        if held.state.is_over() {
            return self.return_services(now, incarnation, &held, unready);
        }
        self.handshake.advance(now, incarnation, held.permit, held.phase);
    }

    /// Puts the services back into use, and closes the permit once they are proven ready.
    fn return_services(
        &mut self,
        now: Instant,
        incarnation: Incarnation,
        held: &HeldMaintenance,
        (unready_groups, balancer_delay): (&BTreeSet<GroupName>, core::time::Duration),
    ) {
        let Some(since) = self.returning_since else {
            failpoint::reach(Failpoint::MaintenanceOver);
            self.handshake.stop();
            (self.returning_since, self.repeat_at) = (Some(now), now);
            return;
        };
        if now < self.repeat_at {
            return;
        }
        self.repeat_at = now.after(REPEAT_INTERVAL);
        let waited = now.since(since);
        let is_late = waited >= READY_TIMEOUT + balancer_delay;
        let has_settled =
            held.is_upgrade || held.state != WorkState::Succeeded || waited >= SETTLE_DELAY;
        let may_stay_unready =
            held.state == WorkState::Returned || unready_groups.is_subset(&held.unhealthy_in);
        let proof = if (unready_groups.is_empty() && has_settled)
            || mutant::active(Mutant::CloseUnproven)
        {
            failpoint::reach(Failpoint::MaintenanceRestored);
            CloseProof::Restored
        } else if is_late && may_stay_unready {
            CloseProof::LeftUnready
        } else {
            return;
        };
        self.handshake.propose(ClusterCommand::Close { permit: held.permit, incarnation, proof });
    }

    /// Repeats the request to begin soon, as the leader rejected it.
    pub fn on_rejected(&mut self, now: Instant) {
        self.handshake.on_rejected(now);
    }

    /// Continues once the oldest pending journal is on disk.
    pub fn on_persisted(&mut self, now: Instant) {
        self.handshake.on_persisted(now);
    }

    pub fn poll_output(&mut self) -> Option<HolderOutput> {
        self.handshake.poll_output()
    }

    /// Returns when [`MaintenanceHolder::advance`] has something to do without any input.
    pub fn poll_timeout(&self) -> Option<Instant> {
        match self.returning_since {
            Some(_) => Some(self.repeat_at),
            None => self.handshake.poll_timeout(self.permit()?),
        }
    }
}
