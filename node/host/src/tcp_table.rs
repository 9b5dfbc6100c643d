//! Parses the kernel's tables of TCP sockets, `/proc/net/tcp` and `tcp6` (proc(5)).

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader};
use std::net::{IpAddr, SocketAddr};

/// `TCP_ESTABLISHED` in the column `st`.
const ESTABLISHED: &str = "01";

/// `TCP_LISTEN` in the column `st`.
const LISTEN: &str = "0A";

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
    let v4 = fs::read_to_string(format!("/proc/{process}/net/tcp"))?;
    // A host without IPv6 has no such file, and no such connections.
    let v6 = fs::read_to_string(format!("/proc/{process}/net/tcp6")).unwrap_or_default();
    Ok(v4.lines().chain(v6.lines()).filter_map(|line| parse_entry(line, ESTABLISHED)).collect())
}

/// Returns the listening sockets in this process's network namespace.
pub fn listening() -> io::Result<Vec<TcpTableEntry>> {
    // Stop at the first other socket: the kernel lists the listening ones first, and a busy server
    // has a hundred thousand others.
    let read = |file| {
        let lines = BufReader::new(file).lines().skip(1);
        lines.map_while(|line| parse_entry(&line.ok()?, LISTEN))
    };
    let (v4, v6) = (File::open("/proc/self/net/tcp")?, File::open("/proc/self/net/tcp6"));
    Ok(read(v4).chain(v6.into_iter().flat_map(read)).collect())
}

fn parse_entry(line: &str, state: &str) -> Option<TcpTableEntry> {
    let mut fields = line.split_ascii_whitespace().skip(1);
    let (local, peer) = (fields.next()?, fields.next()?);
    (fields.next()? == state).then_some(())?;
    // Skip the columns for the queues, the timer, retransmits, the UID and the timeout.
    let inode = fields.nth(5)?.parse().ok()?;
    Some(TcpTableEntry { local: parse_address(local)?, peer: parse_address(peer)?, inode })
}

/// Parses an address, which the kernel prints as hexadecimal 32-bit words in host byte order.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (address, port) = text.split_once(':')?;
    let words: Option<Vec<[u8; 4]>> = (0..address.len() / 8)
        .map(|n| u32::from_str_radix(address.get(n * 8..n * 8 + 8)?, 16).ok())
        .map(|word| word.map(u32::to_ne_bytes))
        .collect();
    let bytes = words?.concat();
    let ip = match <[u8; 4]>::try_from(bytes.as_slice()) {
        Ok(v4) => IpAddr::from(v4),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
    };
    Some(SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?))
}
