//! Pushes new log entries from the leader to its followers. In a large mesh, only the affected
//! nodes get them at once; the others get them in batches.

use core::time::Duration;
use std::collections::BTreeSet;
use std::sync::Arc;

use crate::replica::{LogMessage, Output, first_that_fit};
use baton_base::id::{LogIndex, NodeId};
use baton_base::time::Instant;
use baton_mesh::consensus::CommittedEntry;
use baton_mesh::membership::FULL_MESH_MAX;
use baton_rollout::log::apply::AppliedEntry;
use baton_rollout::log::event::ClusterEvent;

/// Batching delay in a large mesh for entries that concern only single nodes, such as their permits
/// (permissions to disrupt a server). Each batch costs every node a request to a neighbor and the
/// check of a signature.
const BATCH_DELAY: Duration = Duration::from_millis(500);

/// Entries that the leader has applied and not yet sent to all followers.
#[derive(Debug, Default)]
pub(super) struct PushQueue {
    entries: Vec<Arc<CommittedEntry>>,
    /// Nodes affected by log entries that have not been announced yet.
    affected_nodes: BTreeSet<NodeId>,
    /// Time at which the entries are sent to all followers.
    due_at: Option<Instant>,
}

impl PushQueue {
    /// Adds an entry that was applied in a mesh of `member_count` nodes.
    pub(super) fn add(
        &mut self,
        now: Instant,
        entry: Arc<CommittedEntry>,
        applied: &AppliedEntry,
        member_count: usize,
    ) {
        let mut affects_few = member_count > FULL_MESH_MAX;
        self.entries.push(entry);
        self.affected_nodes.extend(applied.origin.map(|(node, _)| node));
        for event in applied.outcome.iter().flatten() {
            match event {
                ClusterEvent::PermitChanged(_, node)
                | ClusterEvent::MaintenanceChanged(_, node)
                | ClusterEvent::RunChanged(node) => {
                    self.affected_nodes.insert(*node);
                }
                ClusterEvent::RosterChanged
                | ClusterEvent::VoterAllotted(..)
                | ClusterEvent::GroupChanged(_)
                | ClusterEvent::ReleaseRegistered
                | ClusterEvent::RolloutChanged(_) => affects_few = false,
            }
        }
        let deadline = if affects_few { now.after(BATCH_DELAY) } else { now };
        self.due_at = Some(self.due_at.map_or(deadline, |due| due.min(deadline)));
    }

    /// Returns the time of the next push to all followers.
    pub(super) fn due_at(&self) -> Option<Instant> {
        self.due_at
    }

    /// Returns the messages to send now. `applied_index` is the index of the last applied entry.
    pub(super) fn take(&mut self, now: Instant, applied_index: LogIndex) -> Vec<Output> {
        let affected = core::mem::take(&mut self.affected_nodes);
        if self.due_at.is_none_or(|due| now < due) {
            // Send all pending entries, not just the new ones, because an affected node may be
            // missing the earlier ones too.
            let messages = affected.into_iter().flat_map(|node| {
                let frames = split_into_frames(&self.entries, applied_index);
                frames.map(move |(first_index, entries)| {
                    Output::SendIfFollower(
                        node,
                        LogMessage::Entries { first: first_index, entries },
                    )
                })
            });
            return messages.collect();
        }
        self.due_at = None;
        let entries = core::mem::take(&mut self.entries);
        split_into_frames(&entries, applied_index)
            .map(|(first_index, entries)| Output::Push(first_index, entries))
            .collect()
    }

    /// Drops all pending entries, as after a change of leader.
    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }
}

/// Splits the last entries up to `applied_index` into frames within the size limit.
fn split_into_frames(
    entries: &[Arc<CommittedEntry>],
    applied_index: LogIndex,
) -> impl Iterator<Item = (LogIndex, Vec<CommittedEntry>)> {
    let mut rest = entries;
    core::iter::from_fn(move || {
        let first_index = LogIndex(applied_index.0 + 1 - rest.len() as u64);
        let entries = first_that_fit(rest.iter().map(AsRef::as_ref));
        rest = rest.get(entries.len()..).unwrap_or_default();
        (!entries.is_empty()).then_some((first_index, entries))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use baton_base::id::PermitId;
    use baton_base::limits::COMMAND_BYTES_MAX;

    const NOW: Instant = Instant::ZERO;

    fn applied(index: u64, by: u8, outcome: Vec<ClusterEvent>) -> AppliedEntry {
        let origin = Some((NodeId([by; 32]), 0));
        AppliedEntry { index: LogIndex(index), origin, outcome: Ok(outcome) }
    }

    fn nothing() -> Arc<CommittedEntry> {
        Arc::new(CommittedEntry::Nothing)
    }

    fn permit_of(node: u8) -> ClusterEvent {
        let id = PermitId { granted_at: LogIndex(1), ordinal: 0 };
        ClusterEvent::PermitChanged(id, NodeId([node; 32]))
    }

    /// Returns the receiver (`None`: everybody), the first entry and the number of entries of each
    /// message.
    fn sent(push: &mut PushQueue, now: Instant, applied: u64) -> Vec<(Option<u8>, u64, usize)> {
        let summarize = |output| match output {
            Output::SendIfFollower(node, LogMessage::Entries { first, entries }) => {
                (Some(node.0[0]), first.0, entries.len())
            }
            Output::Push(first_index, entries) => (None, first_index.0, entries.len()),
            other => panic!("{other:?}"),
        };
        push.take(now, LogIndex(applied)).into_iter().map(summarize).collect()
    }

    #[test]
    fn large_mesh_sends_a_permit_to_its_holder_at_once_and_batches_the_rest() {
        let mut push = PushQueue::default();
        push.add(NOW, nothing(), &applied(7, 1, vec![permit_of(2)]), FULL_MESH_MAX + 1);
        assert_eq!(sent(&mut push, NOW, 7), [(Some(1), 7, 1), (Some(2), 7, 1)]);
        let later = NOW.after(BATCH_DELAY / 2);
        push.add(later, nothing(), &applied(8, 3, vec![permit_of(3)]), FULL_MESH_MAX + 1);
        assert_eq!(sent(&mut push, later, 8), [(Some(3), 7, 2)], "it lacks what came before");
        assert_eq!(sent(&mut push, later, 8), []);
        assert_eq!(push.due_at(), Some(NOW.after(BATCH_DELAY)));
        assert_eq!(sent(&mut push, NOW.after(BATCH_DELAY), 8), [(None, 7, 2)]);
        assert_eq!((push.due_at(), sent(&mut push, later, 8)), (None, vec![]));
    }

    #[test]
    fn entries_too_large_for_one_frame_are_split() {
        let large = Arc::new(CommittedEntry::Command(vec![0; COMMAND_BYTES_MAX]));
        let messages: Vec<_> = split_into_frames(&vec![large; 5], LogIndex(9))
            .map(|(first_index, entries)| (first_index.0, entries.len()))
            .collect();
        assert_eq!(messages, [(5, 2), (7, 2), (9, 1)]);
        assert_eq!(split_into_frames(&vec![nothing(); 300], LogIndex(300)).count(), 2);
    }

    #[test]
    fn entry_that_affects_all_nodes_is_pushed_at_once() {
        let mut push = PushQueue::default();
        push.add(NOW, nothing(), &applied(7, 1, vec![permit_of(2)]), FULL_MESH_MAX + 1);
        push.add(
            NOW,
            nothing(),
            &applied(8, 1, vec![ClusterEvent::RosterChanged]),
            FULL_MESH_MAX + 1,
        );
        assert_eq!(sent(&mut push, NOW, 8), [(None, 7, 2)]);
        push.add(NOW, nothing(), &applied(9, 1, vec![permit_of(2)]), FULL_MESH_MAX);
        assert_eq!(sent(&mut push, NOW, 9), [(None, 9, 1)]);
    }
}
