//! Released content: file trees, cut into content-addressed chunks.
//!
//! * [`header`]: the small signed description of a release, which gossip carries; [`origin`]: the commit that it names; [`build`]: what went into it
//! * [`service`]: how the release's service is run, probed and drained (`baton.toml`); [`container`]: the same for an image
//! * [`question`]: details of a probe by HTTP; [`task`]: commands that run once for each release
//! * [`manifest`]: the description of the whole tree, which itself travels as chunks
//! * [`chunker`], [`path`], [`dedup`]: how files are cut, which paths are safe, which chunks need not travel
//! * [`keys`], [`duration`]: rules for all configuration files

pub mod build;
pub mod chunker;
pub mod container;
pub mod dedup;
pub mod duration;
pub mod header;
pub mod job;
pub mod keys;
mod links;
pub mod manifest;
pub mod origin;
pub mod path;
pub mod question;
pub mod schedule;
pub mod service;
mod service_file;
pub mod task;
mod template;
