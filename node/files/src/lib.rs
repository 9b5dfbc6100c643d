//! Files on any Unix machine: their modes, their replacement, and the directories and images that become releases.
//!
//! * [`access`]: makes all files and directories; [`file`]: replaces them; [`remove`]: deletes trees, never across a [`mount`]
//! * [`text_file`]: reads them as people save them; [`paths`]: usual places
//! * [`walk`]: lists a directory that is to be released, with its [`exclusions`] and [`stamp`]s; [`runnable`]: checks it against its `baton.toml`
//! * [`image`]: a container's image as files, and its [`engine`]; [`error`]: what goes wrong with all these

pub mod access;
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
pub mod stamp;
pub mod text_file;
pub mod time_zone;
pub mod walk;
