//! Lists the open connections of a service, to decide when it is drained.
//!
//! The kernel lists the established TCP sockets of one local port over netlink (sock_diag(7)). It
//! filters them itself, so other connections of the host cost nothing. If the kernel lacks that
//! interface, `/proc/net/tcp` and `tcp6` are read instead.
//!
//! Only established connections count. A connection whose client has closed its half (CLOSE_WAIT)
//! does not, because a service that forgets to close would never be drained. Connections that wait
//! to be accepted are established for the kernel, and do count.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use rustix::net::sockopt::Timeout;
use rustix::net::sockopt::set_socket_timeout;
use rustix::net::{RecvFlags, SendFlags, recv, send};

use baton_host::{kernel, tcp_table};

const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
const IPPROTO_TCP: u8 = 6;

/// `TCP_ESTABLISHED` of the kernel's `enum`.
const ESTABLISHED: u8 = 1;

/// linux/netlink.h and linux/sock_diag.h.
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLMSG_ERROR: u16 = 2;
const NLMSG_DONE: u16 = 3;
const NLM_F_REQUEST_DUMP: u16 = 0x001 | 0x300;
const HEADER_BYTES: usize = 16;

/// `struct inet_diag_req_v2` with its header (linux/inet_diag.h).
const REQUEST_BYTES: usize = HEADER_BYTES + 56;

/// Offsets of the port and the address of both ends in `struct inet_diag_msg`.
const LOCAL_OFFSETS: (usize, usize) = (4, 8);
const PEER_OFFSETS: (usize, usize) = (6, 24);

/// Type of the attribute that holds `struct tcp_info`. The kernel appends it to the
/// `struct inet_diag_msg` of each socket if the bit of this type is set in `idiag_ext`.
const INET_DIAG_INFO: u16 = 2;
const MESSAGE_BYTES: usize = 72;

/// Offsets in `struct tcp_info` (linux/tcp.h): milliseconds since data was last sent and received,
/// and bytes so far.
const LAST_DATA_SENT: usize = 44;
const LAST_DATA_RECEIVED: usize = 52;
const BYTES_ACKED: usize = 120;
const BYTES_RECEIVED: usize = 128;

/// Buffer size for one response. The kernel uses no more than 32 KiB.
const RESPONSE_BYTES: usize = 32 * 1024;

/// Limit on the responses to one request. It is enough for a few million connections.
const RESPONSES_MAX: usize = 10_000;

/// The kernel normally responds within microseconds.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the client address of each established connection to `listen_address`. An unspecified
/// address (`0.0.0.0`, `::`) matches every address of the host, both IPv4 and IPv6.
///
/// Blocks for about a millisecond per thousand connections.
///
/// # Errors
/// Both netlink and `/proc` fail. The service then does not count as drained.
pub fn established_peers(listen_address: SocketAddr) -> io::Result<Vec<SocketAddr>> {
    peers_from_netlink(listen_address, |_| true).or_else(|_| peers_from_proc(listen_address))
}

/// Like [`established_peers`], but omits connections on which the service sent last, since these
/// are idle between two requests. A response that is streamed with pauses looks the same, so use
/// this only for a service that will be stopped anyway.
pub fn peers_awaiting_response(listen_address: SocketAddr) -> io::Result<Vec<SocketAddr>> {
    peers_from_netlink(listen_address, is_awaiting_response)
        .or_else(|_| peers_from_proc(listen_address))
}

/// Returns whether the client sent last. `message` is a `struct inet_diag_msg` with its attributes.
fn is_awaiting_response(message: &[u8]) -> bool {
    let Some(info) = tcp_info(message) else { return true };
    let milliseconds =
        |offset: usize| Some(u32::from_ne_bytes(*info.get(offset..)?.first_chunk()?));
    let bytes = |offset: usize| Some(u64::from_ne_bytes(*info.get(offset..)?.first_chunk()?));
    let client_sent_last = milliseconds(LAST_DATA_RECEIVED) < milliseconds(LAST_DATA_SENT);
    // These times are too coarse for a first request that comes together with the connection.
    let is_first_request = bytes(BYTES_RECEIVED) > Some(0) && bytes(BYTES_ACKED) == Some(0);
    client_sent_last || is_first_request
}

fn tcp_info(message: &[u8]) -> Option<&[u8]> {
    let mut attributes = message.get(MESSAGE_BYTES..)?;
    loop {
        let length = usize::from(u16::from_ne_bytes(*attributes.first_chunk()?));
        let kind = u16::from_ne_bytes(*attributes.get(2..)?.first_chunk()?);
        if kind == INET_DIAG_INFO {
            return attributes.get(4..length);
        }
        attributes = attributes.get(length.max(4).next_multiple_of(4)..)?;
    }
}

fn peers_from_netlink(
    listen_address: SocketAddr,
    filter: fn(&[u8]) -> bool,
) -> io::Result<Vec<SocketAddr>> {
    Ok([dump(AF_INET, listen_address, filter)?, dump(AF_INET6, listen_address, filter)?].concat())
}

fn dump(
    family: u8,
    listen_address: SocketAddr,
    filter: fn(&[u8]) -> bool,
) -> io::Result<Vec<SocketAddr>> {
    let socket = kernel::open_diagnostics()?;
    set_socket_timeout(&socket, Timeout::Recv, Some(RESPONSE_TIMEOUT))?;
    send(&socket, &request(family, listen_address.port()), SendFlags::empty())?;
    let mut buffer = vec![0; RESPONSE_BYTES];
    let mut peers = Vec::new();
    for _ in 0..RESPONSES_MAX {
        let (size, _) = recv(&socket, buffer.as_mut_slice(), RecvFlags::empty())?;
        let response = buffer.get(..size).unwrap_or_default();
        match parse_response(response, family, listen_address, filter)? {
            DumpResponse::More(new_peers) => peers.extend(new_peers),
            DumpResponse::Done(new_peers) => return Ok([peers, new_peers].concat()),
        }
    }
    Err(io::Error::other("the kernel's answer has no end"))
}

fn request(family: u8, port: u16) -> [u8; REQUEST_BYTES] {
    let mut bytes = [0; REQUEST_BYTES];
    let mut put = |offset: usize, field: &[u8]| {
        for (to, from) in bytes.iter_mut().skip(offset).zip(field) {
            *to = *from;
        }
    };
    // The netlink header has the length, the type and the flags. The request has the family, the
    // protocol, the extensions, the mask of TCP states and the local port.
    put(0, &(REQUEST_BYTES as u32).to_ne_bytes());
    put(4, &SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    put(6, &NLM_F_REQUEST_DUMP.to_ne_bytes());
    put(HEADER_BYTES, &[family, IPPROTO_TCP, 1 << (INET_DIAG_INFO - 1)]);
    put(HEADER_BYTES + 4, &(1u32 << ESTABLISHED).to_ne_bytes());
    put(HEADER_BYTES + 8, &port.to_be_bytes());
    bytes
}

enum DumpResponse {
    More(Vec<SocketAddr>),
    Done(Vec<SocketAddr>),
}

fn parse_response(
    mut bytes: &[u8],
    family: u8,
    listen_address: SocketAddr,
    filter: fn(&[u8]) -> bool,
) -> io::Result<DumpResponse> {
    let mut peers = Vec::new();
    while let Some((kind, body, rest)) = next_message(bytes) {
        match kind {
            SOCK_DIAG_BY_FAMILY => {
                let is_for_listener = parse_endpoint(body, family, LOCAL_OFFSETS)
                    .is_some_and(|it| is_accepted_by(it, listen_address));
                peers.extend(
                    parse_endpoint(body, family, PEER_OFFSETS)
                        .filter(|_| is_for_listener && filter(body)),
                );
            }
            NLMSG_DONE => return Ok(DumpResponse::Done(peers)),
            NLMSG_ERROR => return Err(io::Error::other("sock_diag is refused")),
            _ => {}
        }
        bytes = rest;
    }
    Ok(DumpResponse::More(peers))
}

/// Splits off the first message: its type, its body, and the rest after padding to 4 bytes.
fn next_message(bytes: &[u8]) -> Option<(u16, &[u8], &[u8])> {
    let length = u32::from_ne_bytes(*bytes.first_chunk()?) as usize;
    let kind = u16::from_ne_bytes(*bytes.get(4..)?.first_chunk()?);
    let body = bytes.get(HEADER_BYTES..length)?;
    let rest = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
    Some((kind, body, rest))
}

/// Reads one end of a connection in a `struct inet_diag_msg`, by the offsets of its port and its
/// address.
fn parse_endpoint(body: &[u8], family: u8, (port, address): (usize, usize)) -> Option<SocketAddr> {
    let port = u16::from_be_bytes(*body.get(port..)?.first_chunk()?);
    let address = body.get(address..)?;
    let ip = if family == AF_INET {
        IpAddr::V4(Ipv4Addr::from(*address.first_chunk::<4>()?))
    } else {
        IpAddr::V6(Ipv6Addr::from(*address.first_chunk::<16>()?))
    };
    Some(SocketAddr::new(ip, port))
}

/// Returns whether a socket with the local address `source` was accepted by this listening socket.
fn is_accepted_by(source: SocketAddr, listen_address: SocketAddr) -> bool {
    let listen_ip = listen_address.ip().to_canonical();
    let is_wildcard = listen_address.ip().is_unspecified();
    source.port() == listen_address.port()
        && (is_wildcard || source.ip().to_canonical() == listen_ip)
}

/// Like [`established_peers`], for a port in the network namespace of `process`, such as a
/// container's. Fails if the process has exited.
pub fn established_peers_in(process: u32, port: u16) -> io::Result<Vec<SocketAddr>> {
    peers_in_tcp_table(process, (Ipv4Addr::UNSPECIFIED, port).into())
}

fn peers_from_proc(listen_address: SocketAddr) -> io::Result<Vec<SocketAddr>> {
    peers_in_tcp_table(std::process::id(), listen_address)
}

fn peers_in_tcp_table(process: u32, listen_address: SocketAddr) -> io::Result<Vec<SocketAddr>> {
    let connections = tcp_table::connections(process)?.into_iter();
    Ok(connections
        .filter(|it| is_accepted_by(it.local, listen_address))
        .map(|it| it.peer)
        .collect())
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::{TcpListener, TcpStream};
    use std::time::Instant;

    use super::*;

    /// Waits until both sources agree, because the kernel takes a moment to close a connection.
    fn assert_count(address: SocketAddr, expected: usize) {
        let deadline = Instant::now() + Duration::from_secs(5);
        loop {
            let mut new_peers =
                [established_peers(address).unwrap(), peers_from_proc(address).unwrap()];
            new_peers.iter_mut().for_each(|peers| peers.sort());
            if new_peers[0] == new_peers[1] && new_peers[0].len() == expected {
                return;
            }
            assert!(Instant::now() < deadline, "{new_peers:?} instead of {expected}");
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    #[test]
    fn connections_are_counted_until_they_are_closed() {
        for any in ["127.0.0.1:0", "0.0.0.0:0", "[::]:0", "[::1]:0"] {
            let Ok(listener) = TcpListener::bind(any) else { continue };
            let bound = listener.local_addr().unwrap();
            let host = if any.contains("::1") { "[::1]" } else { "127.0.0.1" };
            let target = format!("{host}:{}", bound.port());
            assert_count(bound, 0);
            let clients: Vec<TcpStream> =
                (0..3).map(|_| TcpStream::connect(&target).unwrap()).collect();
            // Two are accepted; the third still waits in the queue.
            let accepted: Vec<TcpStream> = (0..2).map(|_| listener.accept().unwrap().0).collect();
            assert_count(bound, 3);
            drop(clients);
            drop(accepted);
            assert_count(bound, 0);
        }
    }

    #[test]
    fn connection_awaits_response_from_request_until_reply() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let mut client = TcpStream::connect(address).unwrap();
        let mut server = listener.accept().unwrap().0;
        // The kernel's times advance in steps of up to 10 ms.
        let speak = |from: &mut TcpStream, to: &mut TcpStream| {
            std::thread::sleep(Duration::from_millis(30));
            from.write_all(b"x").unwrap();
            to.read_exact(&mut [0]).unwrap();
            std::thread::sleep(Duration::from_millis(30));
            peers_from_netlink(address, is_awaiting_response).unwrap().len()
        };
        assert_eq!(peers_from_netlink(address, is_awaiting_response).unwrap().len(), 0);
        for _ in 0..2 {
            assert_eq!(speak(&mut client, &mut server), 1);
            assert_eq!(speak(&mut server, &mut client), 0);
        }
        assert_eq!(established_peers(address).unwrap(), [client.local_addr().unwrap()]);
    }

    #[test]
    fn another_services_connections_are_not_counted() {
        let ours = TcpListener::bind("127.0.0.1:0").unwrap();
        let theirs = TcpListener::bind("127.0.0.1:0").unwrap();
        // An outgoing connection has the other service's port only at its remote end.
        let _client = TcpStream::connect(theirs.local_addr().unwrap()).unwrap();
        assert_count(ours.local_addr().unwrap(), 0);
        assert_count(theirs.local_addr().unwrap(), 1);
        let elsewhere = SocketAddr::new([127, 0, 0, 2].into(), theirs.local_addr().unwrap().port());
        assert_count(elsewhere, 0);
    }

    #[test]
    fn many_connections_are_all_counted() {
        // Only 400 connections, because a test may not count on more than the usual 1024
        // descriptors.
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let pairs: Vec<(TcpStream, TcpStream)> = (0..400)
            .map(|_| (TcpStream::connect(address).unwrap(), listener.accept().unwrap().0))
            .collect();
        assert_eq!(peers_from_netlink(address, |_| true).unwrap().len(), pairs.len());
    }
}
