//! Format of a release: a file tree that is cut into chunks, with its `baton.toml` and its signatures.
//!
//! Start with [`header`], the small signed description that gossip carries. It names the [`manifest`], which describes the whole tree.
//! [`portion`]s travel before the manifest, and [`dedup`] finds the chunks that need not travel. Nothing here does I/O.

pub mod build;
pub mod dedup;
pub mod format_v1;
pub mod header;
mod links;
pub mod manifest;
pub mod origin;
pub mod portion;
pub mod trust;
