//! What a release requires of a server besides baton: a CPU architecture, executables, shared
//! libraries and packages.
//!
//! - [`detection`]: finds the requirements in a release, or in its `baton.toml` before the build
//! - [`missing`]: checks them against this server

pub mod detection;
pub mod missing;
#[cfg(test)]
mod tests;

/// Directories in which systemd looks for an executable.
pub(crate) const SYSTEM_PATH: [&str; 6] =
    ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"];
