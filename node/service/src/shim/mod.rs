//! The shim: a small process that owns one service, so that the service keeps running while the
//! daemon exits, crashes or is upgraded.
//!
//! Each group has a shim. It is the same binary as the daemon, entered through [`main`], and has
//! its own directory:
//!
//! | file | content |
//! | --- | --- |
//! | `shim.sock` | socket for the daemon's requests, see [`message`] |
//! | `shim.lock` | held by the one shim that may serve this directory |
//! | `shim.pid` | identity of the shim: process id, start time and boot id |
//! | `shim.log` | the shim's own log |
//! | `record` | identity of the child, so that a new shim can find it |
//! | `output.fifo` | pipe for the child's stdout and stderr |
//! | `output.log`, `output.log.1` | size-limited log of that output |
//!
//! If a shim is killed, its child keeps running. The child holds its output FIFO open for reading
//! *and* writing, so a write never fails for lack of a reader. Once the pipe is full, writes block
//! until the daemon starts the next shim. The new shim finds the child through the record, adopts
//! it, and continues reading where the last shim stopped. Only the exit code of an adopted child is
//! lost, because the kernel reports it only to the parent.
//!
//! The shim never restarts a child. It reports the exit, and the daemon decides.

mod child;
pub mod client;
mod containment;
mod entry;
mod event_loop;
#[cfg(test)]
mod golden;
mod identity;
mod launch;
mod live_service;
pub mod message;
mod output;
mod record;
mod server;

/// Name of the socket in a shim's directory.
pub const SOCKET_FILE: &str = "shim.sock";

pub use entry::main;
pub use identity::ProcessIdentity;
