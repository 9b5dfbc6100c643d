//! Chunks that are being sent to other nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use baton_protocol::id::NodeId;
use baton_protocol::mutant::{self, Mutant};
use baton_protocol::swarm::{ObjectId, Part};
use tokio::sync::mpsc;

use super::recent_chunks::RecentChunks;
use super::storage;
use crate::net::{BulkFrame, NetHandle};
use crate::store::Store;

/// Chunk on its way to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Upload {
    pub(super) to: NodeId,
    pub(super) object: ObjectId,
    pub(super) index: u32,
}

/// Uploads that have not ended, by the ticket under which the network reports on them.
pub(super) struct Uploads {
    store: Arc<Store>,
    net: NetHandle,
    recent: RecentChunks,
    under_way: BTreeMap<u64, Upload>,
    last_ticket: u64,
    failed: mpsc::UnboundedSender<u64>,
}

impl Uploads {
    /// Also returns the tickets of chunks that could not be read or queued. The swarm limits the number of uploads
    /// to some dozens, and with it this queue.
    pub(super) fn new(store: Arc<Store>, net: NetHandle) -> (Self, mpsc::UnboundedReceiver<u64>) {
        let (failed, failures) = mpsc::unbounded_channel();
        let (recent, under_way) = Default::default();
        (Self { store, net, recent, under_way, last_ticket: 0, failed }, failures)
    }

    /// Sends a chunk, from memory or from the disk.
    pub(super) fn start(&mut self, upload: Upload) {
        self.last_ticket += 1;
        let ticket = self.last_ticket;
        self.under_way.insert(ticket, upload);
        let (net, failed) = (self.net.clone(), self.failed.clone());
        let send = move |bytes: Option<Vec<u8>>| {
            if !bytes.is_some_and(|bytes| net.send_bulk(upload.to, ticket, frame(upload, bytes))) {
                let _ = failed.send(ticket);
            }
        };
        if let Some(bytes) = self.recent.get(upload.object, upload.index) {
            return send(Some(bytes));
        }
        let (store, recent) = (Arc::clone(&self.store), self.recent.clone());
        tokio::task::spawn_blocking(move || {
            match storage::read(&store, upload.object, upload.index) {
                Ok(bytes) => {
                    recent.add(upload.object, upload.index, &bytes);
                    send(Some(bytes));
                }
                Err(error) => {
                    tracing::warn!(%error, "a chunk cannot be served; to repair it: baton release scrub");
                    send(None);
                }
            }
        });
    }

    /// Stops an upload, unless it has ended.
    pub(super) fn cancel(&mut self, upload: Upload) {
        let ticket =
            self.under_way.iter().find(|(_, it)| **it == upload).map(|(ticket, _)| *ticket);
        if let Some(ticket) = ticket {
            self.under_way.remove(&ticket);
            self.net.cancel_bulk(upload.to, ticket);
        }
    }

    /// Returns the upload that has ended; `None` if it was canceled or its receiver is gone.
    pub(super) fn ended(&mut self, ticket: u64) -> Option<Upload> {
        self.under_way.remove(&ticket)
    }

    /// Drops the uploads to a node that is gone.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.under_way.retain(|_, upload| upload.to != node);
    }
}

fn frame(upload: Upload, mut bytes: Vec<u8>) -> BulkFrame {
    let Upload { object: ObjectId { release, part }, index, .. } = upload;
    if mutant::active(Mutant::ServesWrongBytes) {
        bytes.reverse();
    }
    BulkFrame { release, manifest: part == Part::Manifest, index, bytes }
}
