//! Detects user requests that reach a draining service, including requests on keep-alive
//! connections.
//!
//! The kernel copies the first packet of each plain HTTP/1 request to a packet socket. Only its
//! time is kept. Byte counters would not work, because they also grow on a WebSocket.

use std::collections::HashMap;
use std::io::{self, Read as _};
use std::net::{IpAddr, SocketAddr};

use baton_host::kernel::{Instruction, watch_packets};
use socket2::Socket;
use tokio::time::Instant;

/// Bytes of a packet that are copied.
const PACKET_BYTES_MAX: u16 = 2048;

/// Limit on the packets that one poll reads. The kernel drops those that do not fit its buffer.
const PACKETS_MAX: usize = 256;

/// Connections whose last request is remembered.
const CONNECTIONS_MAX: usize = 4096;

const METHOD_PREFIXES: [&[u8; 4]; 7] =
    [b"GET ", b"HEAD", b"OPTI", b"POST", b"PUT ", b"PATC", b"DELE"];

/// Headers that a balancer adds to user requests, but not to its health checks.
const FORWARDING_HEADERS: [&str; 3] = ["\nx-forwarded-for:", "\nforwarded:", "\nx-real-ip:"];

/// Watches the requests to one address.
#[derive(Debug)]
pub(super) struct RequestSniffer {
    socket: Option<Socket>,
    listen_address: SocketAddr,
    /// Paths that probes and metrics collectors request.
    monitoring_paths: Vec<String>,
    /// TCP sequence number of the last request on each connection.
    last_sequence: HashMap<SocketAddr, u32>,
    last_request: Option<Instant>,
}

impl RequestSniffer {
    /// Needs the capability `CAP_NET_RAW`.
    pub(super) fn watch(
        listen_address: SocketAddr,
        ready_path: Option<String>,
    ) -> io::Result<Self> {
        let socket = watch_packets(&bpf_program(listen_address.port()))?;
        let monitoring_paths = ready_path.into_iter().chain(["/metrics".to_owned()]).collect();
        Ok(Self {
            socket: Some(socket),
            listen_address,
            monitoring_paths,
            last_sequence: HashMap::new(),
            last_request: None,
        })
    }

    /// Reads the pending packets, and returns the time of the last user request.
    pub(super) fn poll(&mut self, now: Instant) -> Option<Instant> {
        let mut buffer = [0; PACKET_BYTES_MAX as usize];
        for _ in 0..PACKETS_MAX {
            let Some(Ok(length)) = self.socket.as_ref().map(|mut it| it.read(&mut buffer)) else {
                break;
            };
            if buffer
                .get(..length)
                .and_then(TcpSegment::parse)
                .is_some_and(|it| self.is_user_request(&it))
            {
                self.last_request = Some(now);
            }
        }
        self.last_request
    }

    /// Distinguishes user requests from health checks. A health check uses a read-only method, has
    /// no forwarding header, and opens a new connection.
    fn is_user_request(&mut self, segment: &TcpSegment<'_>) -> bool {
        let (to, listen_address) = (segment.to, self.listen_address);
        let is_for_service = to.port() == listen_address.port()
            && (listen_address.ip().is_unspecified() || listen_address.ip() == to.ip());
        let head = String::from_utf8_lossy(segment.data);
        let mut parts = head.lines().next().unwrap_or_default().split(' ');
        let (Some(method), Some(path)) =
            (parts.next(), parts.next().filter(|it| is_for_service && it.starts_with('/')))
        else {
            return false;
        };
        if self.last_sequence.len() >= CONNECTIONS_MAX {
            self.last_sequence.clear();
        }
        // A later connection from the same port has a very different sequence number.
        let previous_sequence = self.last_sequence.entry(segment.from).or_insert(segment.sequence);
        let is_keep_alive =
            (1..1 << 20).contains(&segment.sequence.wrapping_sub(*previous_sequence));
        *previous_sequence = segment.sequence;
        let lowercase = head.to_ascii_lowercase();
        FORWARDING_HEADERS.iter().any(|it| lowercase.contains(it))
            && !self.monitoring_paths.iter().any(|it| it == path && it != "/")
            || matches!(method, "POST" | "PUT" | "PATCH" | "DELETE")
            || is_keep_alive && !self.monitoring_paths.iter().any(|it| it == path)
    }
}

/// Closes the socket on another thread, because the kernel takes tens of milliseconds to close a
/// packet socket.
impl Drop for RequestSniffer {
    fn drop(&mut self) {
        let socket = self.socket.take();
        let _ = std::thread::Builder::new().spawn(move || drop(socket));
    }
}

struct TcpSegment<'a> {
    from: SocketAddr,
    to: SocketAddr,
    sequence: u32,
    data: &'a [u8],
}

impl<'a> TcpSegment<'a> {
    fn parse(packet: &'a [u8]) -> Option<Self> {
        fn array_at<const N: usize>(bytes: &[u8], start: usize) -> Option<[u8; N]> {
            bytes.get(start..)?.first_chunk().copied()
        }
        let first_byte = *packet.first()?;
        // The first four bits are the IP version. The offsets are those of the addresses in an IPv4
        // or IPv6 header.
        let (from, to, header_len): (IpAddr, IpAddr, _) = match first_byte >> 4 {
            4 => (
                array_at::<4>(packet, 12)?.into(),
                array_at::<4>(packet, 16)?.into(),
                usize::from(first_byte & 15) * 4,
            ),
            _ => (array_at::<16>(packet, 8)?.into(), array_at::<16>(packet, 24)?.into(), 40),
        };
        let tcp = packet.get(header_len..)?;
        Some(Self {
            from: SocketAddr::new(from, u16::from_be_bytes(array_at(tcp, 0)?)),
            to: SocketAddr::new(to, u16::from_be_bytes(array_at(tcp, 2)?)),
            sequence: u32::from_be_bytes(array_at(tcp, 4)?),
            data: tcp.get(usize::from(tcp.get(12)? >> 4) * 4..)?,
        })
    }
}

/// Returns a classic BPF program that accepts incoming TCP segments for `port` whose payload starts
/// with an HTTP method.
fn bpf_program(port: u16) -> Vec<Instruction> {
    /// Offset of the packet type, and the type of an outgoing packet.
    const TYPE: u32 = 0xffff_f004;
    const OUTGOING: u32 = 4;
    // Opcodes: `0x20` and `0x30` load a word or a byte at a fixed offset, `0x40`, `0x48` and `0x50`
    // a word, half word or byte relative to X. `0x01`, `0x07` and `0xb1` set X. `0x0c` adds X,
    // `0x54` masks, `0x74` shifts right, `0x05` jumps, `0x15` jumps if equal, and `0x06` returns.
    let instruction = |code, value| (code, 0, 0, value);
    let equals = |value, then_skip, else_skip| (0x15, then_skip, else_skip, value);
    let reject = || instruction(0x06, 0);
    let mut program = vec![
        instruction(0x20, TYPE),
        equals(OUTGOING, 0, 1),
        reject(),
        instruction(0x30, 0),
        instruction(0x74, 4), // A = the version of IP
        equals(4, 0, 3),
        instruction(0xb1, 0), // X = the length of the header of IPv4
        instruction(0x30, 9),
        instruction(0x05, 2),
        instruction(0x01, 40), // X = that of IPv6
        instruction(0x30, 6),
        equals(6, 1, 0), // TCP
        reject(),
        instruction(0x48, 2),
        equals(port.into(), 1, 0),
        reject(),
        instruction(0x50, 12),
        instruction(0x54, 0xf0),
        instruction(0x74, 2),
        instruction(0x0c, 0),
        instruction(0x07, 0), // X = the beginning of the data
        instruction(0x40, 0),
    ];
    for method in METHOD_PREFIXES {
        program.extend([
            equals(u32::from_be_bytes(*method), 0, 1),
            instruction(0x06, PACKET_BYTES_MAX.into()),
        ]);
    }
    program.push(reject());
    program
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_checks_and_websocket_frames_are_not_user_requests() {
        let (listen_address, monitoring_paths) =
            ("0.0.0.0:8000".parse().unwrap(), vec!["/ready".to_owned()]);
        let mut requests = RequestSniffer {
            socket: None,
            listen_address,
            monitoring_paths,
            last_sequence: HashMap::new(),
            last_request: None,
        };
        let mut is_user_request = |port, sequence, data: &str| {
            let (from, to) = (([10, 0, 0, 1], port).into(), ([10, 0, 0, 2], 8000).into());
            requests.is_user_request(&TcpSegment { from, to, sequence, data: data.as_bytes() })
        };
        assert!(!is_user_request(1, 100, "GET /health HTTP/1.0\r\n\r\n"));
        assert!(
            !is_user_request(1, 100, "GET /health HTTP/1.0\r\n\r\n"),
            "the same packet on another interface"
        );
        assert!(
            !is_user_request(2, 100, "GET /ready HTTP/1.1\r\n\r\n")
                && !is_user_request(2, 150, "GET /ready HTTP/1.1\r\n\r\n")
        );
        assert!(!is_user_request(2, 200, "GET \x01\x02"));
        assert!(is_user_request(1, 150, "GET /cart HTTP/1.1\r\n\r\n"));
        assert!(is_user_request(3, 100, "POST /cart HTTP/1.1\r\n\r\n"));
        assert!(is_user_request(4, 100, "GET / HTTP/1.1\r\nX-Forwarded-For: 192.0.2.1\r\n\r\n"));
    }
}
