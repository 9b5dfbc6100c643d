//! The agent's on-disk state for one group. After a crash, the agent uses it to repeat interrupted
//! steps.
//!
//! A permit is the leader's permission to take the service out of use. A slot is one of the two
//! places in which a server can run an instance of the service.

use serde::{Deserialize, Serialize};

use baton_base::codec::Field;
use baton_base::id::{Incarnation, PermitId, ReleaseId};
use baton_base::slot::Slot;
use baton_traffic::balancer::weight::Weight;

/// Progress of a service, written before the step that it describes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Journal {
    /// Release that the service was last set to run.
    pub installed: Option<ReleaseId>,
    /// Slot in which that release runs.
    pub slot: Slot,
    /// Release that the other slot was last set to run.
    pub spare: Option<ReleaseId>,
    /// Progress under the last permit that the service held.
    pub step: JournalStep,
    /// Weight of the service in its balancers. It applies after a restart, until the node knows the
    /// log again.
    pub weight: Weight,
    /// HTTP status of the front page before the step under the last permit, if baton requested the
    /// page and it worked.
    #[serde(with = "Field::<5>")]
    pub old_front_page_status: Option<u16>,
}

impl Journal {
    /// Returns the permit under which the service is, or may be, out of service.
    pub fn begun_permit(&self) -> Option<PermitId> {
        match self.step {
            JournalStep::Begun(permit) => Some(permit),
            JournalStep::Nothing | JournalStep::Asked(..) => None,
        }
    }
}

/// Progress of this node under a permit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum JournalStep {
    /// No permit is known.
    #[default]
    Nothing,
    /// The service is, or may be, out of service.
    Begun(PermitId),
    /// The node has requested to begin in this incarnation (run of the daemon), and has changed
    /// nothing before that.
    Asked(PermitId, Incarnation),
}
