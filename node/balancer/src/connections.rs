//! Counts this machine's TCP connections by peer, and the *stalled* ones: those that have sent a
//! request and are still waiting for the response.
//!
//! Before a request ends, only the kernel knows this. It reports when each connection last sent and
//! received data (sock_diag(7)).

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;

/// Milliseconds without a response after which a request counts as stalled.
const STALL_THRESHOLD_MS: u32 = 3_000;

/// Numbers of connections, by peer address.
#[derive(Debug, Default)]
pub(crate) struct ConnectionCounts {
    pub(crate) open: BTreeMap<SocketAddr, u64>,
    /// `None` if they were not counted.
    pub(crate) stalled: Option<BTreeMap<SocketAddr, u32>>,
}

impl ConnectionCounts {
    pub(crate) fn count() -> io::Result<Self> {
        Self::count_with_threshold(STALL_THRESHOLD_MS)
    }

    fn count_with_threshold(threshold_ms: u32) -> io::Result<Self> {
        let (mut open, mut stalled) = (BTreeMap::new(), BTreeMap::new());
        for connection in baton_host::kernel::established_connections(0)? {
            *open.entry(connection.peer).or_default() += 1;
            let waits =
                connection.received_ms_ago > connection.sent_ms_ago || !connection.has_received;
            if waits && connection.sent_ms_ago >= threshold_ms {
                *stalled.entry(connection.peer).or_default() += 1;
            }
        }
        Ok(Self { open, stalled: Some(stalled) })
    }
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
