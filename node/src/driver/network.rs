//! Translates network events into inputs for the node.

use std::net::SocketAddr;
use std::sync::Arc;

use baton_mesh::membership::ConnectionEvent;
use baton_mesh::swarm::TransferEvent;
use baton_protocol::node::Input;

use super::Driver;
use super::uploads::Upload;
use baton_net::NetEvent;

impl Driver {
    pub(super) fn handle_net_event(&mut self, event: NetEvent) {
        let input = match event {
            NetEvent::Connected { node, address, level } => {
                address
                    .iter()
                    .for_each(|address| self.resources.connectivity.record_success(address));
                let address = address.and_then(|address| address.parse().ok());
                Input::Connection(ConnectionEvent::Connected { node, address, level })
            }
            NetEvent::Disconnected { node, reason } => {
                tracing::info!(node = node.short(), reason, "disconnected");
                self.uploads.cancel_all_to(node);
                Input::Connection(ConnectionEvent::Disconnected { node })
            }
            NetEvent::DialFailed { address, failure } => {
                tracing::debug!(address, reason = ?failure, "dial failed");
                match failure {
                    None => self.resources.connectivity.record_success(&address),
                    Some(failure) => self.resources.connectivity.record_failure(&address, failure),
                }
                match address.parse() {
                    Ok(address) => Input::Connection(ConnectionEvent::DialFailed { address }),
                    Err(_) => return,
                }
            }
            NetEvent::Control { from, bytes, .. } => Input::Control { from, frame: bytes },
            NetEvent::BulkSent { ticket, wire_bytes } => match self.uploads.finish_sent(ticket) {
                Some(Upload { to, object, chunks }) => {
                    Input::Transfer(TransferEvent::Uploaded { to, object, chunks, wire_bytes })
                }
                None => return,
            },
            NetEvent::BulkDropped { ticket } => return self.handle_upload_failure(ticket),
        };
        self.feed(input);
    }

    pub(super) fn handle_upload_failure(&mut self, ticket: u64) {
        if let Some(Upload { to, object, chunks }) = self.uploads.finish(ticket) {
            self.feed(Input::Transfer(TransferEvent::UploadFailed { to, object, chunks }));
        }
    }

    /// Reserves connection slots for the members whose IP addresses are in the roster (the member
    /// list of the log).
    pub(super) fn reserve_connection_slots(&mut self) {
        let roster = self.node.replica().roster();
        if Arc::ptr_eq(roster, &self.reserved_roster) {
            return;
        }
        self.reserved_roster = Arc::clone(roster);
        let members = roster.nodes().filter_map(|node| roster.get(node));
        let addresses = members.flat_map(|member| &member.addresses);
        let sockets = addresses.filter_map(|address| address.as_str().parse::<SocketAddr>().ok());
        self.resources.net.reserve(roster.len(), sockets.map(|socket| socket.ip()));
    }
}
