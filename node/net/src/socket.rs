//! Options of the sockets between nodes that only Linux has.

use std::io;
use std::os::fd::AsRawFd as _;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::timeout;

/// Timeout for the first bytes of a dialer. The dialer speaks first, so this covers one round trip on a long
/// link and some lost packets.
const FIRST_BYTES_TIMEOUT: Duration = Duration::from_secs(3);

/// Waits until the dialer of an accepted connection has sent something.
pub(super) async fn await_first_bytes(stream: &TcpStream) -> io::Result<()> {
    timeout(FIRST_BYTES_TIMEOUT, stream.readable()).await?
}

/// Makes a socket count as readable only once it holds so many bytes, or has ended. A kernel without this option only wakes the reader
/// more often.
pub(super) fn set_receive_low_water(stream: &TcpStream, bytes: usize) {
    let bytes = libc::c_int::try_from(bytes).unwrap_or(1);
    let (value, size) = ((&raw const bytes).cast(), size_of_val(&bytes) as libc::socklen_t);
    // SAFETY: the descriptor is open as long as `stream` is borrowed, and `value` points at `size` bytes.
    #[allow(unsafe_code)] // neither socket2 nor rustix has this option
    let result = unsafe {
        libc::setsockopt(stream.as_raw_fd(), libc::SOL_SOCKET, libc::SO_RCVLOWAT, value, size)
    };
    if result != 0 {
        tracing::debug!(error = %io::Error::last_os_error(), "socket option");
    }
}
