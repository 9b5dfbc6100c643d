//! Counts this machine's TCP connections by peer, and the *stalled* ones: those that have sent a
//! request and are still waiting for the response.
//!
//! Before a request ends, only the kernel knows this. It reports when each connection last sent and
//! received data (sock_diag(7)).

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Once;

use baton_host::tcp_table;

/// Milliseconds without a response after which a request counts as stalled.
const STALL_THRESHOLD_MS: u32 = 3_000;

/// Bytes of `nlmsghdr` and of `inet_diag_msg`, after which the attributes follow.
const HEADER_BYTES: usize = 16;
const SOCKET_BYTES: usize = 72;

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLMSG_DONE: u16 = 3;
const INET_DIAG_INFO: u16 = 2;
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;

/// Numbers of connections, by peer address.
#[derive(Debug, Default)]
pub(crate) struct ConnectionCounts {
    pub(crate) open: BTreeMap<SocketAddr, u64>,
    /// `None` if the kernel does not report this.
    pub(crate) stalled: Option<BTreeMap<SocketAddr, u32>>,
}

impl ConnectionCounts {
    pub(crate) fn count() -> io::Result<Self> {
        Self::count_with_threshold(STALL_THRESHOLD_MS).or_else(|error| {
            static WARNING: Once = Once::new();
            WARNING.call_once(|| tracing::warn!(%error, "cannot ask the kernel which requests wait; a page that hangs is noticed later"));
            let mut counts = Self::default();
            for connection in tcp_table::connections(std::process::id())? {
                *counts.open.entry(connection.peer).or_default() += 1;
            }
            Ok(counts)
        })
    }

    fn count_with_threshold(threshold_ms: u32) -> io::Result<Self> {
        let (mut open, mut stalled) = (BTreeMap::new(), BTreeMap::new());
        for family in [AF_INET, AF_INET6] {
            for_each_socket(family, |socket| {
                let Some(peer) = peer(socket) else { return };
                *open.entry(peer).or_default() += 1;
                if waiting_ms(socket).is_some_and(|waited| waited >= threshold_ms) {
                    *stalled.entry(peer).or_default() += 1;
                }
            })?;
        }
        Ok(Self { open, stalled: Some(stalled) })
    }
}

fn bytes_at<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

/// Returns the remote address from an `inet_diag_msg`: `idiag_dst` at offset 24, and `idiag_dport`
/// at offset 6.
fn peer(socket: &[u8]) -> Option<SocketAddr> {
    let ip = if *socket.first()? == AF_INET {
        IpAddr::from(bytes_at::<4>(socket, 24)?)
    } else {
        IpAddr::from(bytes_at::<16>(socket, 24)?)
    };
    Some(SocketAddr::new(ip, u16::from_be_bytes(bytes_at(socket, 6)?)))
}

/// Returns the milliseconds since a connection last sent data, if it has received nothing since.
fn waiting_ms(socket: &[u8]) -> Option<u32> {
    let mut attributes = socket.get(SOCKET_BYTES..)?;
    // Each attribute starts with its length and its type, two bytes each, and is padded to four
    // bytes.
    while u16::from_ne_bytes(bytes_at(attributes, 2)?) != INET_DIAG_INFO {
        let length = usize::from(u16::from_ne_bytes(bytes_at(attributes, 0)?));
        attributes = attributes.get(length.max(4).next_multiple_of(4)..)?;
    }
    let tcp_info = attributes.get(4..)?;
    // The offsets are those in the kernel's `struct tcp_info`. Both times are in milliseconds ago.
    let [last_data_sent, last_data_recv] =
        [bytes_at(tcp_info, 44)?, bytes_at(tcp_info, 52)?].map(u32::from_ne_bytes);
    let bytes_received = u64::from_ne_bytes(bytes_at(tcp_info, 128)?);
    (last_data_recv > last_data_sent || bytes_received == 0).then_some(last_data_sent)
}

/// Calls `on_socket` with the `inet_diag_msg` of each established TCP connection.
fn for_each_socket(family: u8, mut on_socket: impl FnMut(&[u8])) -> io::Result<()> {
    use io::{Read as _, Write as _};
    let (request_and_dump, tcp, established) = (0x301_u16, 6, 1_u32 << 1);
    // The request has 72 bytes: this `nlmsghdr`, and an `inet_diag_req_v2` that asks for
    // `tcp_info`.
    let header = [
        &72_u32.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &request_and_dump.to_ne_bytes(),
        &[0; 8],
    ]
    .concat();
    let (mut kernel, mut buffer) = (open_netlink_socket()?, vec![0; 32 * 1024]);
    kernel.write_all(
        &[
            &header[..],
            &[family, tcp, 1 << (INET_DIAG_INFO - 1), 0],
            &established.to_ne_bytes(),
            &[0; 48],
        ]
        .concat(),
    )?;
    loop {
        let count = kernel.read(&mut buffer)?;
        let mut messages = buffer
            .get(..count)
            .filter(|read| !read.is_empty())
            .ok_or(io::ErrorKind::UnexpectedEof)?;
        while let Some((length, kind)) = bytes_at(messages, 0).zip(bytes_at(messages, 4)) {
            let length = u32::from_ne_bytes(length) as usize;
            let body = messages.get(HEADER_BYTES..length).ok_or(io::ErrorKind::InvalidData)?;
            match (u16::from_ne_bytes(kind), bytes_at(body, 0).map_or(0, i32::from_ne_bytes)) {
                (SOCK_DIAG_BY_FAMILY, _) => on_socket(body),
                (NLMSG_DONE, 0) => return Ok(()),
                (_, code) => return Err(io::Error::from_raw_os_error(code.saturating_neg())),
            }
            messages = messages.get(length.next_multiple_of(4)..).unwrap_or_default();
        }
    }
}

#[cfg(target_os = "linux")]
fn open_netlink_socket() -> io::Result<std::fs::File> {
    use rustix::net::{AddressFamily, SocketFlags, SocketType, netlink, socket_with};
    Ok(socket_with(
        AddressFamily::NETLINK,
        SocketType::DGRAM,
        SocketFlags::CLOEXEC,
        Some(netlink::SOCK_DIAG),
    )?
    .into())
}

#[cfg(not(target_os = "linux"))]
fn open_netlink_socket() -> io::Result<std::fs::File> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn request_is_stalled_until_its_response_starts_even_on_a_reused_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let (client, (server, _)) =
            (TcpStream::connect(address).unwrap(), listener.accept().unwrap());
        let stalled = [(&client, &server), (&server, &client), (&client, &server)].map(
            |(mut from, mut to)| {
                from.write_all(b"x").unwrap();
                to.read_exact(&mut [0]).unwrap();
                std::thread::sleep(std::time::Duration::from_millis(60));
                let counts = ConnectionCounts::count_with_threshold(20).unwrap();
                assert_eq!(counts.open[&address], 1);
                counts.stalled.unwrap().contains_key(&address)
            },
        );
        assert_eq!(stalled, [true, false, true]);
    }
}
