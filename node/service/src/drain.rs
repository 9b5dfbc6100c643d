//! Lists the open connections of a service, to decide when it is drained.
//!
//! Only established connections count. A connection whose client has closed its half (CLOSE_WAIT)
//! does not, because a service that forgets to close would never be drained. Connections that wait
//! to be accepted are established for the kernel, and do count.

use std::io;
use std::net::SocketAddr;

use baton_host::kernel::{self, TcpConnection};
use baton_host::tcp_table;

/// Returns the client address of each established connection to `listen_address`. An unspecified
/// address (`0.0.0.0`, `::`) matches every address of the host, both IPv4 and IPv6.
///
/// Blocks for about a millisecond per thousand connections.
///
/// # Errors
/// The kernel refuses. The service then does not count as drained.
pub fn established_peers(listen_address: SocketAddr) -> io::Result<Vec<SocketAddr>> {
    peers(listen_address, |_| true)
}

/// Like [`established_peers`], but omits connections on which the service sent last, since these
/// are idle between two requests. A response that is streamed with pauses looks the same, so use
/// this only for a service that will be stopped anyway.
pub fn peers_awaiting_response(listen_address: SocketAddr) -> io::Result<Vec<SocketAddr>> {
    // The times are too coarse for a first request that comes together with the connection.
    peers(listen_address, |it| {
        it.received_ms_ago < it.sent_ms_ago || (it.has_received && !it.has_sent)
    })
}

fn peers(
    listen_address: SocketAddr,
    filter: fn(&TcpConnection) -> bool,
) -> io::Result<Vec<SocketAddr>> {
    let connections = kernel::established_connections(listen_address.port())?.into_iter();
    let accepted = connections.filter(|it| is_accepted_by(it.local, listen_address) && filter(it));
    Ok(accepted.map(|it| it.peer).collect())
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
    let connections = tcp_table::connections(process)?.into_iter();
    Ok(connections.filter(|it| it.local.port() == port).map(|it| it.peer).collect())
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::{TcpListener, TcpStream};
    use std::time::{Duration, Instant};

    use super::*;

    /// Waits, because the kernel takes a moment to close a connection.
    fn assert_count(address: SocketAddr, expected: usize) {
        let deadline = Instant::now() + Duration::from_secs(5);
        loop {
            let new_peers = established_peers(address).unwrap();
            if new_peers.len() == expected {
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
            peers_awaiting_response(address).unwrap().len()
        };
        assert_eq!(peers_awaiting_response(address).unwrap().len(), 0);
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
        assert_eq!(established_peers(address).unwrap().len(), pairs.len());
    }
}
