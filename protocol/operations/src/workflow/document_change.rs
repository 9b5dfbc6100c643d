//! The plan for the restarts by which servers follow their group's document: they move to a new
//! port, or leave the group.
//!
//! The work that is left is observed anew before each step, so a repeated command resumes it.

use core::time::Duration;
use std::collections::BTreeSet;

use super::{WorkflowBlocker, WorkflowProgress, WorkflowStep};
use crate::preview::ChangePreview;
use baton_base::id::NodeName;

/// How long the daemons may take to restart and to move their idle slots (where the next release
/// starts) to a new port, and the balancers to follow.
pub const ADJUST_TIMEOUT: Duration = Duration::from_secs(60);

/// One restart, which is a rollout of its own.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChangeTurn {
    /// The server is drained, and leaves.
    Leave(NodeName),
    /// The server moves to the new port.
    Move(NodeName),
    /// All these servers move, in the stages of the group's policy.
    MoveAll(BTreeSet<NodeName>),
}

impl ChangeTurn {
    /// Returns the one server that restarts; `None` for the whole group.
    pub fn server(&self) -> Option<&NodeName> {
        match self {
            Self::Leave(server) | Self::Move(server) => Some(server),
            Self::MoveAll(_) => None,
        }
    }

    fn includes(&self, server: &NodeName) -> bool {
        match self {
            Self::MoveAll(servers) => servers.contains(server),
            _ => self.server() == Some(server),
        }
    }
}

/// The state of a group whose document has changed.
#[derive(Clone, Debug, Default)]
pub struct ChangeObservation {
    /// Preview of the current document.
    pub work_left: ChangePreview,
    /// Servers that were silent before the change. Nobody waits for them.
    pub unreachable: BTreeSet<NodeName>,
    /// Number of servers in service.
    pub counted: usize,
    /// Whether an admin has deferred a change of variables, which a restart of all would apply.
    pub has_deferred_settings: bool,
    /// Why a restart could not begin now, although the group has servers that can take turns.
    pub restart_blocker: Option<String>,
}

/// Returns the blocker while a daemon, other than the `unreachable` ones, has not taken up the
/// current document.
pub fn arrival_blocker(
    work_left: &ChangePreview,
    unreachable: &BTreeSet<NodeName>,
) -> Option<WorkflowBlocker> {
    let late = &work_left.reloads | &(&work_left.silent - unreachable);
    (!late.is_empty()).then(|| not_arrived(&late))
}

fn not_arrived(servers: &BTreeSet<NodeName>) -> WorkflowBlocker {
    WorkflowBlocker::NotArrived(servers.iter().map(NodeName::to_string).collect())
}

impl ChangeObservation {
    pub fn next_step(&self, progress: &WorkflowProgress<ChangeTurn>) -> WorkflowStep<ChangeTurn> {
        let Self { work_left, .. } = self;
        if !progress.running.is_empty() {
            return WorkflowStep::Join;
        }
        if !progress.failed.is_empty() {
            return WorkflowStep::Stop(WorkflowBlocker::TurnFailed);
        }
        let has_timed_out = progress.waited >= ADJUST_TIMEOUT;
        let adjusting = (!work_left.adjusts.is_empty()).then(|| not_arrived(&work_left.adjusts));
        match (adjusting.or(arrival_blocker(work_left, &self.unreachable)), &self.restart_blocker) {
            (Some(blocker), _) if has_timed_out => return WorkflowStep::Stop(blocker),
            (Some(blocker), _) => return WorkflowStep::Wait(blocker),
            // If this blocker lasts, go on: the restart reports it.
            (None, Some(reason)) if !has_timed_out => {
                return WorkflowStep::Wait(WorkflowBlocker::Restart(reason.clone()));
            }
            (None, _) => {}
        }
        let Some(server) = work_left.leaves.first().or(work_left.restarts.first()) else {
            return WorkflowStep::Done;
        };
        if progress.done.iter().any(|turn| turn.includes(server)) {
            return WorkflowStep::Stop(WorkflowBlocker::NotFollowed(server.to_string()));
        }
        WorkflowStep::Start(if !work_left.leaves.is_empty() {
            ChangeTurn::Leave(server.clone())
        } else if work_left.restarts.len() == self.counted && !self.has_deferred_settings {
            ChangeTurn::MoveAll(work_left.restarts.clone())
        } else {
            ChangeTurn::Move(server.clone())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(text: &str) -> BTreeSet<NodeName> {
        text.split_whitespace().map(|name| name.parse().unwrap()).collect()
    }

    fn observe(change: impl FnOnce(&mut ChangePreview)) -> ChangeObservation {
        let mut observation = ChangeObservation { counted: 2, ..ChangeObservation::default() };
        change(&mut observation.work_left);
        observation
    }

    fn step_after(waited: Duration, observation: &ChangeObservation) -> WorkflowStep<ChangeTurn> {
        observation.next_step(&WorkflowProgress { waited, ..WorkflowProgress::default() })
    }

    fn step(observation: &ChangeObservation) -> WorkflowStep<ChangeTurn> {
        step_after(Duration::ZERO, observation)
    }

    #[test]
    fn servers_leave_before_the_others_move() {
        let observation = observe(|work| (work.restarts, work.leaves) = (names("a"), names("b")));
        assert_eq!(
            step(&observation),
            WorkflowStep::Start(ChangeTurn::Leave("b".parse().unwrap()))
        );
        assert_eq!(step(&observe(|_| {})), WorkflowStep::Done);
    }

    #[test]
    fn group_restarts_as_a_whole_only_if_that_changes_nothing_else() {
        let first_alone = WorkflowStep::Start(ChangeTurn::Move("a".parse().unwrap()));
        let mut all = observe(|work| work.restarts = names("a b"));
        assert_eq!(step(&all), WorkflowStep::Start(ChangeTurn::MoveAll(names("a b"))));
        all.has_deferred_settings = true;
        assert_eq!(step(&all), first_alone);
        assert_eq!(step(&observe(|work| work.restarts = names("a"))), first_alone);
    }

    #[test]
    fn no_server_restarts_before_each_reachable_daemon_has_the_change() {
        let changes: [fn(&mut ChangePreview); 3] = [
            |work| work.adjusts = names("b"),
            |work| work.reloads = names("b"),
            |work| work.silent = names("b off"),
        ];
        for change in changes {
            let mut observation = observe(change);
            (observation.work_left.restarts, observation.unreachable) = (names("a"), names("off"));
            let blocker = not_arrived(&names("b"));
            assert_eq!(step(&observation), WorkflowStep::Wait(blocker.clone()));
            assert_eq!(step_after(ADJUST_TIMEOUT, &observation), WorkflowStep::Stop(blocker));
        }
    }

    #[test]
    fn lasting_blocker_is_left_to_the_restart() {
        let mut observation = observe(|work| work.restarts = names("a"));
        observation.restart_blocker = Some("b is down".to_owned());
        assert!(matches!(step(&observation), WorkflowStep::Wait(WorkflowBlocker::Restart(_))));
        assert!(matches!(step_after(ADJUST_TIMEOUT, &observation), WorkflowStep::Start(_)));
    }

    #[test]
    fn no_server_restarts_after_one_has_failed() {
        let mut progress = WorkflowProgress::default();
        progress.end(ChangeTurn::Move("a".parse().unwrap()), false);
        let step = observe(|work| work.restarts = names("b")).next_step(&progress);
        assert_eq!(step, WorkflowStep::Stop(WorkflowBlocker::TurnFailed));
    }

    #[test]
    fn no_server_restarts_twice() {
        let mut progress = WorkflowProgress::default();
        progress.end(ChangeTurn::MoveAll(names("a b")), true);
        let step = observe(|work| work.restarts = names("b")).next_step(&progress);
        assert_eq!(step, WorkflowStep::Stop(WorkflowBlocker::NotFollowed("b".to_owned())));
    }
}
