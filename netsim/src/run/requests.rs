//! Requests of operators to a daemon, and its answers.

use core::time::Duration;

use baton_base::id::RequestId;
use baton_protocol::node::{Input, Operation, OperationError, OperationResponse};

use crate::engine::event::{Event, Host};
use crate::engine::world::World;
use crate::host::simulated_host::{Asked, Asker};
use crate::host::store::Made;
use crate::report::tally::count;

/// Maximum number of attempts at an operator's request.
const TRIES_MAX: u32 = 40;

impl World {
    /// Stores a release on a host, as `baton seed` does.
    pub(crate) fn seed(&mut self, host: Host, made: Made) {
        self.note(&format!("host {host} seeds {:?}", made.signed.id()));
        let event = self.hosts[host].store.seed(&made);
        self.catalog.insert(made.signed.id(), made);
        let daemon_run = self.hosts[host].daemon_run;
        self.tell(host, daemon_run, Input::Store(event));
    }

    pub(crate) fn operate(&mut self, host: Host, operation: Operation, tries: u32) {
        if self.hosts[host].daemon.is_none() {
            return self.again(host, operation, tries);
        }
        self.request(host, operation, Asker::Operator { tries });
    }

    /// Passes a request to the daemon of `host`, which runs.
    pub(crate) fn request(&mut self, host: Host, operation: Operation, asker: Asker) {
        let machine = &mut self.hosts[host];
        machine.requested += 1;
        let id = RequestId(machine.requested);
        let since = self.judge.log_end();
        let asked = Asked { operation: operation.clone(), asker, since };
        self.hosts[host].requests.insert(id, asked);
        self.note(&format!("host {host} is asked for {}", brief(&operation)));
        self.feed(host, Input::Operate(id, operation));
    }

    pub(crate) fn answered(
        &mut self,
        host: Host,
        id: RequestId,
        answer: Result<OperationResponse, OperationError>,
    ) {
        let Some(asked) = self.hosts[host].requests.remove(&id) else { return };
        let Asked { operation, asker, since } = asked;
        self.judge.answered(&self.hosts[host], since, &operation, &answer);
        self.note(&format!("host {host} answers {}: {answer:?}", brief(&operation)));
        count(&mut self.tally.answers, answer_kind(&answer));
        let is_open = matches!(answer, Err(OperationError::NoQuorum(_) | OperationError::Busy));
        match asker {
            Asker::Operator { tries } if is_open && tries < TRIES_MAX => {
                self.again(host, operation, tries)
            }
            Asker::Operator { .. } => {}
            Asker::Follower { run } => {
                self.at(self.now, Event::Follower { host, run, answer: Box::new(answer) });
            }
        }
    }

    /// Repeats an operator's request later, on another node that runs. One that is about the `asked` node itself stays there.
    pub(crate) fn again(&mut self, asked: Host, operation: Operation, tries: u32) {
        let other = self.rng.pick(&self.alive()).copied().unwrap_or_default();
        let host = match is_about_itself(&operation) {
            true if tries >= TRIES_MAX => return,
            true => asked,
            false => other,
        };
        let operation = Box::new(operation);
        let event = Event::Operate { host, operation, tries: tries + 1 };
        self.after(Duration::from_secs(2), event);
    }
}

fn is_about_itself(operation: &Operation) -> bool {
    matches!(
        operation,
        Operation::Leave { .. }
            | Operation::Maintain { node: None, .. }
            | Operation::ReportWork { node: None, .. }
    )
}

fn answer_kind(answer: &Result<OperationResponse, OperationError>) -> &'static str {
    match answer {
        Ok(_) => "done",
        Err(OperationError::Refused(_)) => "refused",
        Err(OperationError::Conflict(_)) => "conflict",
        Err(OperationError::Frozen(_)) => "frozen",
        Err(OperationError::NoQuorum(_)) => "no quorum",
        Err(OperationError::Busy) => "busy",
    }
}

fn brief(operation: &Operation) -> String {
    match operation {
        Operation::Register { header } => format!("Register({:?})", header.id()),
        other => format!("{other:?}"),
    }
}
