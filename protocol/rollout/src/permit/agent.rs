//! Handshake with the replicated log before the first step under a permit (the leader's permission
//! to act) for a whole server. Maintenance and tasks share it.
//!
//! ```text
//! Idle → Requesting → Recording → Begun
//! ```
//! The node that holds the permit proposes `Begin` with a nonce, and acts only if the log echoes
//! that nonce in time (rule Two steps of `docs/safety.md`). This proves that the permit is still
//! open. For maintenance, the permit must also be in the journal on disk first. An incarnation is
//! one run of the daemon.

use std::collections::VecDeque;

use super::state::PermitPhase;
use super::timing::{BEGIN_TIMEOUT, ECHO_TIMEOUT, REJECTION_BACKOFF, REPEAT_INTERVAL};
use crate::log::command::{CloseProof, ClusterCommand};
use baton_base::backoff::Backoff;
use baton_base::failpoint::{self, Failpoint};
use baton_base::id::{Incarnation, Nonce, PermitId};
use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HolderOutput {
    /// Write to disk the permit under which the holder has begun, or may have. Answered by
    /// [`PermitHandshake::on_persisted`].
    Persist(Option<PermitId>),
    /// Command for the leader. It may be lost or refused silently, and is repeated.
    Propose(ClusterCommand),
}

#[derive(Clone, Debug)]
enum State {
    Idle,
    /// The holder waits for the log to confirm its `Begin`.
    Requesting {
        /// Time of the first request under this permit.
        first_requested_at: Instant,
        /// Time of the first request with the current nonce.
        nonce_requested_at: Instant,
        retry_at: Instant,
        rejections: Backoff,
    },
    /// The permit is on its way to the disk.
    Recording {
        requested_at: Instant,
    },
    /// The holder may act.
    Begun,
}

/// Progress from the grant of a permit to the first step under it.
#[derive(Debug)]
pub(crate) struct PermitHandshake {
    state: State,
    /// Whether the disk must have the permit before the first step.
    has_journal: bool,
    /// Permit under which the holder has begun, or may have.
    journal: Option<PermitId>,
    /// Nonce of the last request.
    nonce: Nonce,
    /// Permit that this node has proposed to close as never begun.
    handed_back: Option<PermitId>,
    /// Permit under which an earlier incarnation has begun. It is remembered here, because the next
    /// `Begin` overwrites that fact in the log, and a restored disk has no journal.
    inherited_permit: Option<PermitId>,
    /// When to propose that close again.
    repeat_at: Instant,
    /// Number of journals that are not on disk yet.
    pending_writes: u32,
    outputs: VecDeque<HolderOutput>,
}

impl PermitHandshake {
    /// Continues from the journal on the disk. Requests use nonces above `nonce`.
    pub(crate) fn new(journal: Option<PermitId>, nonce: Nonce) -> Self {
        Self {
            state: State::Idle,
            has_journal: true,
            journal,
            nonce,
            handed_back: None,
            inherited_permit: None,
            repeat_at: Instant::ZERO,
            pending_writes: 0,
            outputs: VecDeque::new(),
        }
    }

    /// Creates a handshake that writes nothing to disk. The log is enough for work that a restarted
    /// daemon never begins again.
    pub(crate) fn without_journal(nonce: Nonce) -> Self {
        Self { has_journal: false, ..Self::new(None, nonce) }
    }

    /// Returns the permit under which, according to the journal, the holder has begun or may have.
    pub(crate) fn journal(&self) -> Option<PermitId> {
        self.journal
    }

    /// Returns whether the log has shown that an earlier incarnation has begun under `permit`.
    pub(crate) fn inherits(&self, permit: PermitId) -> bool {
        self.inherited_permit == Some(permit)
    }

    /// Returns whether the holder may act.
    pub(crate) fn has_begun(&self) -> bool {
        matches!(self.state, State::Begun)
    }

    /// Abandons the handshake. The next call of [`PermitHandshake::advance`] starts a new one.
    pub(crate) fn stop(&mut self) {
        self.state = State::Idle;
    }

    /// Clears the journal of a permit that is closed.
    pub(crate) fn forget_closed(&mut self, open_permit: Option<PermitId>) {
        if self.journal.is_some() && self.journal != open_permit {
            failpoint::reach(Failpoint::MaintenanceClosed);
            self.write_journal(None);
        }
    }

    /// Takes every step that is due under an open permit.
    pub(crate) fn advance(
        &mut self,
        now: Instant,
        incarnation: Incarnation,
        permit: PermitId,
        phase: PermitPhase,
    ) {
        if matches!(phase, PermitPhase::Begun { incarnation: begun_incarnation, .. } if begun_incarnation != incarnation)
        {
            self.inherited_permit = Some(permit);
        }
        if matches!(self.state, State::Idle) {
            self.start_request(now, now, phase);
        }
        self.advance_request(now, incarnation, permit, phase);
    }

    /// Starts a request to begin, with a higher nonce than any before.
    fn start_request(&mut self, now: Instant, first_requested_at: Instant, phase: PermitPhase) {
        let logged_nonce = match phase {
            PermitPhase::Begun { nonce, .. } => nonce,
            PermitPhase::Granted => Nonce::default(),
        };
        self.nonce = self.nonce.max(logged_nonce).next();
        self.state = State::Requesting {
            first_requested_at,
            nonce_requested_at: now,
            retry_at: now,
            rejections: REJECTION_BACKOFF,
        };
    }

    fn advance_request(
        &mut self,
        now: Instant,
        incarnation: Incarnation,
        permit: PermitId,
        phase: PermitPhase,
    ) {
        let State::Requesting {
            first_requested_at: first,
            nonce_requested_at: since,
            retry_at: retry_due_at,
            rejections,
        } = self.state
        else {
            return;
        };
        let nonce = self.nonce;
        // Once "never began" was proposed it must stay true, as the proposal may arrive late.
        let handed_back = self.handed_back == Some(permit);
        let is_late = now.since(first) >= BEGIN_TIMEOUT && self.is_untouched(permit);
        if handed_back || is_late {
            if now >= self.repeat_at {
                self.repeat_at = now.after(REPEAT_INTERVAL);
                self.handed_back = Some(permit);
                let proof = CloseProof::NeverBegan;
                self.propose(ClusterCommand::Close { permit, incarnation, proof });
            }
            return;
        }
        let in_time = now.since(since) <= ECHO_TIMEOUT || mutant::active(Mutant::LateEcho);
        if in_time && phase == (PermitPhase::Begun { incarnation, nonce }) {
            if !self.has_journal {
                self.state = State::Begun;
                return;
            }
            failpoint::reach(Failpoint::MaintenanceBegun);
            // The disk must have this before the first step. Otherwise a restarted daemon could not
            // know about it.
            self.state = State::Recording { requested_at: since };
            return self.write_journal(Some(permit));
        }
        if !in_time {
            self.start_request(now, first, phase);
            return self.advance_request(now, incarnation, permit, phase);
        }
        if now >= retry_due_at {
            let retry_at = now.after(REPEAT_INTERVAL);
            self.state = State::Requesting {
                first_requested_at: first,
                nonce_requested_at: since,
                retry_at,
                rejections,
            };
            self.propose(ClusterCommand::Begin { permit, incarnation, nonce });
        }
    }

    /// Whether nothing was done under this permit. An earlier incarnation that has begun may have
    /// done something.
    fn is_untouched(&self, permit: PermitId) -> bool {
        !self.inherits(permit) && self.journal != Some(permit)
    }

    /// Repeats the request soon, as the leader rejected it.
    pub(crate) fn on_rejected(&mut self, now: Instant) {
        if let State::Requesting { retry_at: next_retry_at, rejections, .. } = &mut self.state {
            *next_retry_at = now.after(rejections.fail()).min(*next_retry_at);
        }
    }

    /// Continues once the oldest pending journal is on disk.
    pub(crate) fn on_persisted(&mut self, now: Instant) {
        self.pending_writes = self.pending_writes.saturating_sub(1);
        if let State::Recording { requested_at: request_time } = self.state
            && self.pending_writes == 0
        {
            let is_late =
                now.since(request_time) > ECHO_TIMEOUT && !mutant::active(Mutant::LateEcho);
            self.state = if is_late { State::Idle } else { State::Begun };
            failpoint::reach(Failpoint::MaintenanceRecorded);
        }
    }

    pub(crate) fn propose(&mut self, command: ClusterCommand) {
        self.outputs.push_back(HolderOutput::Propose(command));
    }

    pub(crate) fn poll_output(&mut self) -> Option<HolderOutput> {
        self.outputs.pop_front()
    }

    /// Returns when [`PermitHandshake::advance`] has something to do under `permit` without any
    /// input.
    pub(crate) fn poll_timeout(&self, permit: PermitId) -> Option<Instant> {
        match self.state {
            State::Requesting { .. } if self.handed_back == Some(permit) => Some(self.repeat_at),
            State::Requesting { retry_at: next_retry_at, .. } => Some(next_retry_at),
            State::Idle | State::Recording { .. } | State::Begun => None,
        }
    }

    fn write_journal(&mut self, journal: Option<PermitId>) {
        self.journal = journal;
        self.pending_writes += 1;
        self.outputs.push_back(HolderOutput::Persist(journal));
    }
}
