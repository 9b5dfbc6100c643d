//! Socket helpers for connections between nodes: the wait for a dialer's first bytes, and Linux's
//! receive low-water mark.

use std::io;
use std::os::fd::AsRawFd as _;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::timeout;

/// The dialer sends first, so this needs to cover only one round trip on a long link, and a few
/// lost packets.
const FIRST_BYTES_TIMEOUT: Duration = Duration::from_secs(3);

/// Waits until the dialer of an accepted connection has sent something.
pub(super) async fn await_first_bytes(stream: &TcpStream) -> io::Result<()> {
    timeout(FIRST_BYTES_TIMEOUT, stream.readable()).await?
}

/// Sets `SO_RCVLOWAT`: the socket counts as readable only once it holds `bytes` bytes, or is
/// closed. A failure is harmless, because the reader is then only woken more often.
pub(super) fn set_receive_low_water(stream: &TcpStream, bytes: usize) {
    let bytes = libc::c_int::try_from(bytes).unwrap_or(1);
    let (value, size) = ((&raw const bytes).cast(), size_of_val(&bytes) as libc::socklen_t);
    // SAFETY: the descriptor is open as long as `stream` is borrowed, and `value` points at `size`
    // bytes.
    #[allow(unsafe_code)] // neither socket2 nor rustix has this option
    let result = unsafe {
        libc::setsockopt(stream.as_raw_fd(), libc::SOL_SOCKET, libc::SO_RCVLOWAT, value, size)
    };
    if result != 0 {
        tracing::debug!(error = %io::Error::last_os_error(), "socket option");
    }
}
