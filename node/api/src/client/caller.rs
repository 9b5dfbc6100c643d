//! The console of a root call. What the call prints travels to the laptop as lines of JSON, ahead of
//! its result.

use std::sync::Arc;

use hyper::body::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::mpsc;

use crate::context::{Console, ProgressIndicator, RolloutReporter, SilentReporter};
use crate::exit::CommandError;
use crate::view::DeployPhase;

/// A call that has printed this many lines waits for the laptop, as it would for a terminal.
const QUEUED_EVENTS_MAX: usize = 64;

#[derive(Serialize, Deserialize)]
pub(super) enum CallEvent {
    Print(String),
    Warn(String),
    Phase(DeployPhase),
    Progress { done: u64, total: u64, label: String },
    ProgressEnd,
    End(Result<Value, CommandError>),
}

/// The laptop that has made a root call.
#[derive(Clone, Debug)]
pub struct Caller {
    events: mpsc::Sender<Bytes>,
    has_progress_bar: bool,
}

impl Caller {
    /// Also returns the body of the response.
    pub(super) fn new(has_progress_bar: bool) -> (Self, mpsc::Receiver<Bytes>) {
        let (events, body) = mpsc::channel(QUEUED_EVENTS_MAX);
        (Self { events, has_progress_bar }, body)
    }

    /// Waits until the laptop no longer waits for the call.
    pub async fn gone(&self) {
        self.events.closed().await;
    }

    pub(super) async fn send(&self, event: CallEvent) {
        let line = serde_json::to_string(&event).unwrap_or_default() + "\n";
        // The call goes on without the laptop.
        let _ = self.events.send(line.into()).await;
    }

    fn send_blocking(&self, event: CallEvent) {
        tokio::task::block_in_place(|| futures::executor::block_on(self.send(event)));
    }
}

impl Console for Caller {
    fn is_human_readable(&self) -> bool {
        true
    }

    fn print(&self, line: &str) {
        self.send_blocking(CallEvent::Print(line.to_owned()));
    }

    fn warn(&self, line: &str) {
        self.send_blocking(CallEvent::Warn(line.to_owned()));
    }

    fn confirm(&self, _: &str) -> bool {
        false
    }

    fn progress_bar(&self) -> Option<Arc<dyn ProgressIndicator>> {
        self.has_progress_bar.then(|| Arc::new(CallerBar(self.clone())) as _)
    }

    fn rollout_reporter(&self) -> Box<dyn RolloutReporter> {
        Box::new(SilentReporter)
    }

    fn enter_phase(&self, phase: DeployPhase) {
        self.send_blocking(CallEvent::Phase(phase));
    }
}

struct CallerBar(Caller);

impl ProgressIndicator for CallerBar {
    fn show(&self, done: u64, total: u64, label: &str) {
        self.0.send_blocking(CallEvent::Progress { done, total, label: label.to_owned() });
    }
}

impl Drop for CallerBar {
    fn drop(&mut self) {
        self.0.send_blocking(CallEvent::ProgressEnd);
    }
}
