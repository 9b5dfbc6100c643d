//! Options that are set on each socket.

use std::io;
use std::os::fd::AsRawFd as _;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Unsent bytes that the kernel may hold for one socket. More would only delay what follows: a canceled chunk
/// could not be taken back, and the node would answer late.
const NOT_SENT_MAX: u32 = 32 * 1024;

/// Time without an acknowledgment of data or a probe after which a connection counts as dead.
const DEAD_AFTER: Duration = Duration::from_secs(10);

/// Pause between two probes of an idle connection.
const PROBE_EVERY: Duration = Duration::from_secs(3);

/// Timeout for the first bytes of a dialer. The dialer speaks first, so this covers one round trip on a long
/// link and some lost packets.
const FIRST_BYTES_WITHIN: Duration = Duration::from_secs(3);

/// Waits until the dialer of an accepted connection has sent something.
pub(super) async fn await_first_bytes(stream: &TcpStream) -> io::Result<()> {
    timeout(FIRST_BYTES_WITHIN, stream.readable()).await?
}

/// Sets the options of a socket, so that a dead connection is noticed soon. An option that the kernel lacks costs speed or time,
/// and is no error.
pub(crate) fn set_options(stream: &TcpStream) {
    let socket = SockRef::from(stream);
    let keepalive = TcpKeepalive::new().with_time(PROBE_EVERY).with_interval(PROBE_EVERY);
    let results = [
        socket.set_tcp_nodelay(true),
        socket.set_tcp_notsent_lowat(NOT_SENT_MAX),
        socket.set_tcp_user_timeout(Some(DEAD_AFTER)),
        socket.set_tcp_keepalive(&keepalive),
    ];
    for error in results.into_iter().filter_map(Result::err) {
        tracing::debug!(%error, "socket option");
    }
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
