//! Plans for work on several servers. A plan is a function from what is desired and what is
//! observed to the next [`WorkflowStep`]. The command line and the simulator carry out the same
//! plans.
//!
//! - [`turns`]: the same work on each server, as in `upgrade`, `guard --all` and provisioning
//! - [`upgrade`]: one server's turn in an upgrade of baton
//! - [`document_change`]: the restarts after a group has changed its ports or lost a server
//!
//! No plan keeps the cap. Work that takes a service down still needs a permit.

pub mod document_change;
pub mod turns;
pub mod upgrade;

use core::time::Duration;
use std::collections::BTreeSet;

/// What the executor of a workflow does next. `T` is a turn: one piece of work.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WorkflowStep<T> {
    Start(T),
    /// Wait until a running turn ends.
    Join,
    /// Observe again after a moment.
    Wait(WorkflowBlocker),
    Done,
    /// End with work left. A repetition of the command goes on from there.
    Stop(WorkflowBlocker),
}

/// Why the next turn cannot start.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
pub enum WorkflowBlocker {
    #[display("the work on a server has failed")]
    TurnFailed,
    /// The server has had its turn, and does not serve again yet.
    #[display("{_0} is not back in service")]
    NotBack(String),
    /// These daemons have not taken up the group's document yet.
    #[display("the change has not arrived on {}. There, see: journalctl -u baton",
                _0.join(", "))]
    NotArrived(Vec<String>),
    /// The server has restarted, and still differs from the document.
    #[display("{_0} has restarted, and has not followed")]
    NotFollowed(String),
    /// A restart would be blocked, for this reason from its plan.
    #[display("{}", _0)]
    Restart(String),
}

/// What an executor has done so far.
#[derive(Clone, Debug)]
pub struct WorkflowProgress<T> {
    pub running: BTreeSet<T>,
    /// In the order in which they have ended.
    pub done: Vec<T>,
    pub failed: BTreeSet<T>,
    /// Time since a turn last began or ended.
    pub waited: Duration,
}

impl<T> Default for WorkflowProgress<T> {
    fn default() -> Self {
        let (running, failed) = (BTreeSet::new(), BTreeSet::new());
        Self { running, done: Vec::new(), failed, waited: Duration::ZERO }
    }
}

impl<T: Ord> WorkflowProgress<T> {
    pub fn has_started(&self, turn: &T) -> bool {
        self.running.contains(turn) || self.done.contains(turn) || self.failed.contains(turn)
    }

    pub fn begin(&mut self, turn: T) {
        self.running.insert(turn);
        self.waited = Duration::ZERO;
    }

    pub fn end(&mut self, turn: T, has_succeeded: bool) {
        self.running.remove(&turn);
        match has_succeeded {
            true => self.done.push(turn),
            false => _ = self.failed.insert(turn),
        }
        self.waited = Duration::ZERO;
    }
}
