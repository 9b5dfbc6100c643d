//! Shim: a small process that owns one service, so that the daemon can end, crash or be upgraded while the
//! service goes on.
//!
//! Each group has a shim. The shim is the same program as the daemon, entered by [`main`], and has a directory
//! of its own:
//!
//! | file | content |
//! | --- | --- |
//! | `shim.sock` | socket for the daemon's requests, see [`message`] |
//! | `shim.lock` | held by the one shim that may serve this directory |
//! | `shim.pid` | identity of the shim: process id, start time and boot id |
//! | `shim.log` | log of the shim itself |
//! | `record` | identity of the child, so that a new shim finds it again |
//! | `output.fifo` | pipe for the child's stdout and stderr |
//! | `output.log`, `output.log.1` | log of that output, bounded |
//!
//! If a shim is killed, its child goes on. The child's output goes to a FIFO that the child holds open for
//! reading *and* writing, so that no write fails for lack of a reader. Once the pipe is full, writes wait until
//! the daemon has started the next shim. The new shim adopts the child by its record and reads on where the
//! last one stopped. Only the exit code of an adopted child is lost, because the kernel reports it to the
//! parent alone.
//!
//! The shim never restarts a child by itself. It reports the end, and the daemon decides.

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
