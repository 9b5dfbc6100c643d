//! Needs that a release has of a server beyond baton: a processor, programs, shared libraries and packages.
//!
//! * [`detection`]: finds these in a release, or in its `baton.toml` before the build; [`missing`]: compares them with this server

pub mod detection;
pub mod missing;
#[cfg(test)]
mod tests;

/// Directories in which systemd looks for a program.
pub(crate) const SYSTEM_PATH: [&str; 6] =
    ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"];
