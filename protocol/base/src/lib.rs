//! Basic types that all crates in `protocol/` share: ids, time, the byte format with its
//! compatibility levels, and limits.
//!
//! Start with [`machine::Machine`], the interface of each state machine, and then [`codec`].
//! Nothing here does I/O or reads a clock.

pub mod assertion;
pub mod backoff;
pub mod codec;
pub mod collect;
pub mod disk;
pub mod failpoint;
pub mod id;
pub mod level;
pub mod limits;
pub mod machine;
pub mod mutant;
pub mod path;
pub mod rng;
pub mod secret;
pub mod slot;
pub mod text;
pub mod time;
