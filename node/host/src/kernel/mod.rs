//! System calls that differ between Linux and macOS. All other code is the same for both.
//!
//! The feature `laptop-only` builds the macOS variant on Linux, so that the tests can run it.

#[cfg_attr(all(target_os = "linux", not(feature = "laptop-only")), path = "linux.rs")]
#[cfg_attr(any(not(target_os = "linux"), feature = "laptop-only"), path = "laptop.rs")]
mod system;

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd as _};
use std::time::Duration;

use rustix::event::{FdSetElement, Timespec, fd_set_insert, fd_set_num_elements, select};
pub use system::*;

/// A classic BPF instruction: opcode, jump if true, jump if false, and operand.
pub type Instruction = (u16, u8, u8, u32);

/// An established TCP connection, with the milliseconds since data was last sent and received.
#[derive(Clone, Copy, Debug)]
pub struct TcpConnection {
    pub local: SocketAddr,
    pub peer: SocketAddr,
    pub sent_ms_ago: u32,
    pub received_ms_ago: u32,
    pub has_sent: bool,
    pub has_received: bool,
}

/// Waits until a terminal has input. Returns `false` on timeout. Uses select(2), because poll(2)
/// does not work for devices on macOS.
#[allow(unsafe_code)] // select(2) takes raw descriptors
pub fn wait_for_input(terminal: impl AsFd, timeout: Option<Duration>) -> io::Result<bool> {
    let descriptor = terminal.as_fd().as_raw_fd();
    let timeout = timeout.and_then(|it| Timespec::try_from(it).ok());
    let ready = rustix::io::retry_on_intr(|| {
        let mut set = vec![FdSetElement::default(); fd_set_num_elements(1, descriptor + 1)];
        fd_set_insert(&mut set, descriptor);
        // SAFETY: the only descriptor in the set is open as long as `terminal` lives.
        unsafe { select(descriptor + 1, Some(&mut set), None, None, timeout.as_ref()) }
    });
    Ok(ready? > 0)
}

/// Returns whether this process was started with SIGHUP ignored, as by `nohup`.
#[allow(unsafe_code)] // rustix has no sigaction
pub fn ignores_hangup() -> bool {
    // SAFETY: an all-zero `sigaction` is valid. Without a new action, the call only reads the
    // current one.
    unsafe {
        let mut current: libc::sigaction = std::mem::zeroed();
        libc::sigaction(libc::SIGHUP, std::ptr::null(), &raw mut current) == 0
            && current.sa_sigaction == libc::SIG_IGN
    }
}
