//! The kernel's tables of TCP sockets in a network namespace, `/proc/PID/net/tcp` and `tcp6`.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader};
use std::net::SocketAddr;

use procfs_core::net::TcpNetEntries;
pub use procfs_core::net::TcpState;
use procfs_core::{ExplicitSystemInfo, FromBufReadSI as _};

/// The parser needs only the byte order.
const SYSTEM: ExplicitSystemInfo = ExplicitSystemInfo {
    boot_time_secs: 0,
    ticks_per_second: 0,
    page_size: 0,
    is_little_endian: cfg!(target_endian = "little"),
};

/// An established connection or a listening socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TcpTableEntry {
    pub local: SocketAddr,
    pub peer: SocketAddr,
    /// Inode of the socket, as it appears in `/proc/PID/fd` of its owner.
    pub inode: u64,
}

/// Returns the established connections in the network namespace of a process, such as a
/// container's.
pub fn connections(process: u32) -> io::Result<Vec<TcpTableEntry>> {
    read(process, TcpState::Established)
}

/// Returns the listening sockets in this process's network namespace.
pub fn listening() -> io::Result<Vec<TcpTableEntry>> {
    read(std::process::id(), TcpState::Listen)
}

/// Returns the sockets in one state, in the network namespace of a process.
pub fn read(process: u32, state: TcpState) -> io::Result<Vec<TcpTableEntry>> {
    let open = |name| File::open(format!("/proc/{process}/net/{name}"));
    let mut sockets = Vec::new();
    // A host without IPv6 has no second table.
    for table in [open("tcp")?].into_iter().chain(open("tcp6")) {
        // The kernel lists the listening sockets first, and a busy server has a hundred thousand others.
        let is_needed = |line: &String| state != TcpState::Listen || !line.contains(" 01 ");
        let lines = BufReader::new(table).lines().map_while(Result::ok).take_while(is_needed);
        let text = Vec::from_iter(lines).join("\n");
        let entries =
            TcpNetEntries::from_buf_read(text.as_bytes(), &SYSTEM).map_err(io::Error::other)?;
        sockets.extend(entries.0.into_iter().filter(|it| it.state == state).map(|it| {
            TcpTableEntry { local: it.local_address, peer: it.remote_address, inode: it.inode }
        }));
    }
    Ok(sockets)
}
