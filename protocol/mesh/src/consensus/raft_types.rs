//! Re-exports all raft-rs types that this module uses, renamed where they clash with local names.

pub(super) use raft::eraftpb::{
    ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, ConfState,
    Entry as RaftEntry, EntryType, HardState as RaftHardState, Message as RaftMessage, MessageType,
    Snapshot as RaftSnapshot,
};
pub(super) use raft::{
    CAMPAIGN_TRANSFER, Config as RaftConfig, Error as RaftError, GetEntriesContext, INVALID_ID,
    ProgressState, RaftState, RawNode, Ready, SnapshotStatus, StateRole, Storage, StorageError,
};
