//! File handling that works on any Unix machine: permissions, atomic replacement, and the
//! directories and container images that become releases.
//!
//! - [`access`] creates all files and directories, [`file`] replaces files, and [`remove`] deletes
//!   trees without crossing a [`mount`]. [`disk`] reads the free space.
//! - [`text_file`] reads text files that admins have edited, and [`paths`] has the default paths.
//! - [`walk`] lists a directory that is to be released, using its [`exclusions`] and [`stamp`]s.
//!   [`runnable`] checks it against its `baton.toml`.
//! - [`image`] stores a container image as files, and [`engine`] runs Docker or podman.
//! - [`error`] has the error types.

pub mod access;
pub mod disk;
pub mod engine;
pub mod error;
pub mod exclusions;
pub mod file;
pub mod image;
pub mod mount;
pub mod parallel;
pub mod paths;
pub mod remove;
pub mod runnable;
pub mod search_path;
pub mod stamp;
pub mod text_file;
pub mod time_zone;
pub mod walk;
