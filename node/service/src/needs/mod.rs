//! Needs that a release has of a server beyond baton: a processor, programs, shared libraries and packages.
//!
//! * [`demands`]: finds these in a release, or in its `baton.toml` before the build; [`lacks`]: compares them with this server

pub mod demands;
pub mod lacks;
#[cfg(test)]
mod tests;

/// Directories in which systemd looks for a program.
pub(crate) const PROGRAMS: [&str; 6] =
    ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"];
