//! The release format. A release is a file tree that is cut into chunks, with its `baton.toml` and
//! its signatures.
//!
//! Start with [`header`], the small signed description that gossip carries. It refers to the
//! [`manifest`], which describes the whole tree. A [`portion`] is a part of a large file that is
//! sent before the manifest is complete. [`dedup`] finds the chunks that a node already has. This
//! crate does no I/O.

pub mod build;
pub mod dedup;
pub mod format_v1;
pub mod header;
mod links;
pub mod manifest;
pub mod origin;
pub mod portion;
pub mod trust;
