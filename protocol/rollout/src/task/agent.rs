//! Runs a release's task, such as a database migration, on this server. A task starts at most once
//! under its permit (the leader's permission to run it), even if the daemon crashes. An incarnation
//! is one run of the daemon.

use super::state::{TaskOutcome, TaskRun};
use crate::log::command::{CloseProof, ClusterCommand};
use crate::permit::agent::{HolderOutput, PermitHandshake};
use crate::permit::state::PermitPhase;
use crate::permit::timing::REPEAT_INTERVAL;
use baton_base::id::{Incarnation, Nonce, PermitId};
use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;

/// Open permit for a task, as its holder sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldTask {
    pub permit: PermitId,
    pub phase: PermitPhase,
    pub run: TaskRun,
}

/// Action of the runtime for a task. The runtime answers with the result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TaskAction {
    Start(PermitId, TaskRun),
    /// Find out how the task ends or has ended. An earlier incarnation may have started it.
    Find(PermitId, TaskRun),
}

/// Holder of permits for tasks on this node.
#[derive(Debug)]
pub struct TaskHolder {
    held_task: Option<HeldTask>,
    /// Progress until the task may start.
    handshake: PermitHandshake,
    /// Permit under which the runtime was told to start or to find the task.
    dispatched_permit: Option<PermitId>,
    /// Result, until the permit is closed.
    result: Option<(PermitId, TaskOutcome)>,
    /// When to propose the result again.
    repeat_at: Instant,
    action: Option<TaskAction>,
}

impl TaskHolder {
    /// Creates a holder whose requests use nonces above `nonce`. It needs no journal: a permit that
    /// an earlier incarnation has begun is never begun again.
    pub fn new(nonce: Nonce) -> Self {
        Self {
            held_task: None,
            handshake: PermitHandshake::without_journal(nonce),
            dispatched_permit: None,
            result: None,
            repeat_at: Instant::ZERO,
            action: None,
        }
    }

    pub(crate) fn permit(&self) -> Option<PermitId> {
        self.held_task.as_ref().map(|held| held.permit)
    }

    pub fn update_permit(&mut self, held: Option<HeldTask>) {
        if held.as_ref().map(|held| held.permit) != self.permit() {
            self.handshake.stop();
        }
        self.held_task = held;
    }

    /// Takes every step that is due. `incarnation` is `None` until the log has confirmed it.
    pub fn advance(&mut self, now: Instant, incarnation: Option<Incarnation>) {
        let Some(incarnation) = incarnation else { return };
        let Some(HeldTask { permit, phase, run }) = self.held_task.clone() else { return };
        if let Some((_, outcome)) =
            self.result.as_ref().filter(|(ended_permit, _)| *ended_permit == permit)
        {
            if now >= self.repeat_at {
                self.repeat_at = now.after(REPEAT_INTERVAL);
                let proof = CloseProof::TaskEnded(outcome.clone());
                self.handshake.propose(ClusterCommand::Close { permit, incarnation, proof });
            }
            return;
        }
        if self.dispatched_permit == Some(permit) {
            return;
        }
        let began_in_earlier_incarnation = match phase {
            PermitPhase::Granted => false,
            PermitPhase::Begun { incarnation: begun_incarnation, .. } => {
                begun_incarnation != incarnation
            }
        };
        if began_in_earlier_incarnation && !mutant::active(Mutant::TaskForgotten) {
            return self.dispatch(permit, TaskAction::Find(permit, run));
        }
        self.handshake.advance(now, incarnation, permit, phase);
        if self.handshake.has_begun() {
            self.dispatch(permit, TaskAction::Start(permit, run));
        }
    }

    fn dispatch(&mut self, permit: PermitId, action: TaskAction) {
        self.dispatched_permit = Some(permit);
        self.action = Some(action);
    }

    /// Records the result of the current task. Other results are ignored: an admin may have closed
    /// an earlier task's permit while that task still ran.
    pub fn on_ended(&mut self, now: Instant, permit: PermitId, outcome: TaskOutcome) {
        if self.permit() == Some(permit) {
            self.result = Some((permit, outcome));
            self.repeat_at = now;
        }
    }

    /// Repeats the request to begin soon, as the leader rejected it.
    pub fn on_rejected(&mut self, now: Instant) {
        self.handshake.on_rejected(now);
    }

    /// Returns the next command for the leader.
    pub fn poll_command(&mut self) -> Option<ClusterCommand> {
        match self.handshake.poll_output()? {
            HolderOutput::Propose(command) => Some(command),
            HolderOutput::Persist(_) => None,
        }
    }

    pub fn poll_action(&mut self) -> Option<TaskAction> {
        self.action.take()
    }

    /// Returns when [`TaskHolder::advance`] has something to do without any input.
    pub fn poll_timeout(&self) -> Option<Instant> {
        let permit = self.permit()?;
        match &self.result {
            Some((ended_permit, _)) if *ended_permit == permit => Some(self.repeat_at),
            _ if self.dispatched_permit == Some(permit) => None,
            _ => self.handshake.poll_timeout(permit),
        }
    }
}

#[cfg(test)]
mod tests {
    use core::time::Duration;

    use super::*;
    use baton_base::id::{LogIndex, ReleaseId, RolloutId};

    const PERMIT: PermitId = PermitId { granted_at: LogIndex(9), ordinal: 0 };

    /// Holder with the log's view of its permit.
    struct Node {
        holder: TaskHolder,
        now: Instant,
        incarnation: Incarnation,
        phase: PermitPhase,
        actions: Vec<TaskAction>,
        proofs: Vec<CloseProof>,
    }

    fn run() -> TaskRun {
        let (group, name) = ("web".parse().unwrap(), "migrate".parse().unwrap());
        TaskRun { rollout: RolloutId::default(), group, release: ReleaseId([1; 32]), name }
    }

    impl Node {
        fn new(incarnation: u64, phase: PermitPhase) -> Self {
            let holder = TaskHolder::new(Nonce(1));
            let (now, incarnation) = (Instant::ZERO, Incarnation(incarnation));
            Self { holder, now, incarnation, phase, actions: Vec::new(), proofs: Vec::new() }
        }

        /// Lets a second pass, in which the log commits each request to begin.
        fn tick(&mut self) {
            self.now = self.now.after(Duration::from_secs(1));
            for _ in 0..4 {
                let held = HeldTask { permit: PERMIT, phase: self.phase, run: run() };
                self.holder.update_permit(Some(held));
                self.holder.advance(self.now, Some(self.incarnation));
                while let Some(command) = self.holder.poll_command() {
                    match command {
                        ClusterCommand::Begin { incarnation, nonce, .. } => {
                            self.phase = PermitPhase::Begun { incarnation, nonce };
                        }
                        ClusterCommand::Close { proof, .. } => self.proofs.push(proof),
                        other => panic!("{other:?}"),
                    }
                }
                self.actions.extend(self.holder.poll_action());
            }
        }
    }

    #[test]
    fn a_task_starts_once_and_its_result_is_reported_until_the_permit_closes() {
        let mut node = Node::new(1, PermitPhase::Granted);
        (0..20).for_each(|_| node.tick());
        assert_eq!(node.actions, [TaskAction::Start(PERMIT, run())]);
        assert_eq!(node.proofs, []);
        node.holder.on_ended(node.now, PERMIT, TaskOutcome::Succeeded);
        (0..3).for_each(|_| node.tick());
        assert!(node.proofs.len() > 1);
        assert!(
            node.proofs.iter().all(|proof| *proof == CloseProof::TaskEnded(TaskOutcome::Succeeded))
        );
    }

    #[test]
    fn a_restarted_daemon_looks_for_the_task_and_never_starts_it_again() {
        let earlier = PermitPhase::Begun { incarnation: Incarnation(1), nonce: Nonce(5) };
        let mut node = Node::new(2, earlier);
        (0..20).for_each(|_| node.tick());
        assert_eq!(node.actions, [TaskAction::Find(PERMIT, run())]);
    }

    #[test]
    fn result_of_an_earlier_task_is_ignored() {
        let mut node = Node::new(1, PermitPhase::Granted);
        node.tick();
        node.holder.on_ended(node.now, PERMIT, TaskOutcome::Succeeded);
        let earlier = PermitId { granted_at: LogIndex(3), ordinal: 0 };
        let reason = "its server was fenced".to_owned();
        node.holder.on_ended(node.now, earlier, TaskOutcome::Unknown { reason });
        node.tick();
        assert_eq!(node.proofs, [CloseProof::TaskEnded(TaskOutcome::Succeeded)]);
    }
}
