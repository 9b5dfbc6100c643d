//! Requests of operators to a daemon, with their responses and retries.

use core::time::Duration;

use baton_base::id::RequestId;
use baton_protocol::node::{Input, Operation, OperationError, OperationResponse};

use crate::engine::event::{Event, Host};
use crate::engine::world::World;
use crate::host::simulated_host::{OpenRequest, Requester};
use crate::host::store::SimulatedRelease;
use crate::report::tally::count;

/// Maximum number of attempts for one request.
const TRIES_MAX: u32 = 40;

impl World {
    /// Stores a release on a host, as `baton release seed` does.
    pub(crate) fn seed(&mut self, host: Host, release: SimulatedRelease) {
        self.note(&format!("host {host} seeds {:?}", release.signed.id()));
        let event = self.hosts[host].store.seed(&release);
        self.catalog.insert(release.signed.id(), release);
        let daemon_run = self.hosts[host].daemon_run;
        self.feed_if_current(host, daemon_run, Input::Store(event));
    }

    pub(crate) fn send_operator_request(&mut self, host: Host, operation: Operation, tries: u32) {
        if self.hosts[host].daemon.is_none() {
            return self.retry_request(host, operation, tries);
        }
        self.request(host, operation, Requester::Operator { tries });
    }

    /// Passes a request to the daemon of `host`, which must be running.
    pub(crate) fn request(&mut self, host: Host, operation: Operation, requester: Requester) {
        let machine = &mut self.hosts[host];
        machine.request_count += 1;
        let id = RequestId(machine.request_count);
        let log_end_at_request = self.checker.log_end();
        let open_request =
            OpenRequest { operation: operation.clone(), requester, log_end_at_request };
        self.hosts[host].requests.insert(id, open_request);
        self.note(&format!("host {host} is asked for {}", describe_operation(&operation)));
        self.feed(host, Input::Operate(id, operation));
    }

    pub(crate) fn handle_response(
        &mut self,
        host: Host,
        id: RequestId,
        response: Result<OperationResponse, OperationError>,
    ) {
        let Some(open_request) = self.hosts[host].requests.remove(&id) else { return };
        let OpenRequest { operation, requester, log_end_at_request } = open_request;
        self.checker.on_response(&self.hosts[host], log_end_at_request, &operation, &response);
        self.note(&format!("host {host} answers {}: {response:?}", describe_operation(&operation)));
        count(&mut self.tally.responses, response_kind(&response));
        let is_retryable =
            matches!(response, Err(OperationError::NoQuorum(_) | OperationError::Busy));
        match requester {
            Requester::Operator { tries } if is_retryable && tries < TRIES_MAX => {
                self.retry_request(host, operation, tries)
            }
            Requester::Operator { .. } => {}
            Requester::Follower { run } => {
                self.schedule_at(
                    self.now,
                    Event::Follower { host, follower_run: run, response: Box::new(response) },
                );
            }
        }
    }

    /// Retries an operator's request later, on a random running node. A request about the node on
    /// `original_host` itself is retried on that node.
    pub(crate) fn retry_request(&mut self, original_host: Host, operation: Operation, tries: u32) {
        let random_host = self.rng.pick(&self.alive()).copied().unwrap_or_default();
        let host = match is_about_itself(&operation) {
            true if tries >= TRIES_MAX => return,
            true => original_host,
            false => random_host,
        };
        let operation = Box::new(operation);
        let event = Event::OperatorRequest { host, operation, tries: tries + 1 };
        self.schedule_in(Duration::from_secs(2), event);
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

fn response_kind(response: &Result<OperationResponse, OperationError>) -> &'static str {
    match response {
        Ok(_) => "done",
        Err(OperationError::Refused(_)) => "refused",
        Err(OperationError::Conflict(_)) => "conflict",
        Err(OperationError::Frozen(_)) => "frozen",
        Err(OperationError::NoQuorum(_)) => "no quorum",
        Err(OperationError::Busy) => "busy",
    }
}

fn describe_operation(operation: &Operation) -> String {
    match operation {
        Operation::Register { header } => format!("Register({:?})", header.id()),
        other => format!("{other:?}"),
    }
}
