//! Released content: file trees, cut into content-addressed chunks.
//!
//! * [`header`]: the small signed description of a release, which gossip carries; [`origin`]: the commit that it names; [`build`]: what went into it
//! * [`manifest`]: the description of the whole tree, which itself travels as chunks; [`portion`]: chunks that travel before it
//! * [`chunker`], [`path`], [`dedup`]: how files are cut, which paths are safe, which chunks need not travel

pub mod build;
pub mod chunker;
pub mod dedup;
pub mod header;
mod links;
pub mod manifest;
pub mod origin;
pub mod path;
pub mod portion;
