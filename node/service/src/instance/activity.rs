//! Tracks when a draining service got its newest connection and its last request.

use std::collections::HashMap;
use std::net::SocketAddr;

use baton_agent::service::Connections;
use tokio::time::Instant;

use super::requests::RequestSniffer;

#[derive(Debug, Default)]
pub(super) struct DrainActivity {
    /// When each open connection was first seen, by client address. Connections from the first
    /// count have no time, because they predate the drain.
    first_seen: Option<HashMap<SocketAddr, Option<Instant>>>,
    requests: Option<RequestSniffer>,
}

impl DrainActivity {
    /// Starts watching for requests. Does nothing after the first count.
    pub(super) fn watch(&mut self, listen_address: SocketAddr, ready_path: Option<String>) {
        if self.first_seen.is_none() {
            let warn = |error: &_| tracing::warn!(%error, "the drain sees only new connections, and no requests on open ones");
            self.requests =
                RequestSniffer::watch(listen_address, ready_path).inspect_err(warn).ok();
        }
    }

    /// Records the clients that are connected at `now`, and returns the summary.
    pub(super) fn count(&mut self, now: Instant, clients: &[SocketAddr]) -> Connections {
        let first_seen_at =
            |client| self.first_seen.as_ref()?.get(client).copied().unwrap_or(Some(now));
        let first_seen: HashMap<_, _> =
            clients.iter().map(|client| (*client, first_seen_at(client))).collect();
        let newest_age = first_seen.values().flatten().max().map(|seen_at| now - *seen_at);
        self.first_seen = Some(first_seen);
        let last_request = self.requests.as_mut().and_then(|it| it.poll(now)).map(|at| now - at);
        Connections {
            open: u32::try_from(clients.len()).unwrap_or(u32::MAX),
            newest_age,
            last_request_age: last_request,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn only_connections_opened_during_the_drain_have_an_age() {
        let (mut activity, start) = (DrainActivity::default(), Instant::now());
        let mut count = |second, ports: &[u16]| {
            let clients: Vec<_> = ports.iter().map(|port| ([10, 0, 0, 1], *port).into()).collect();
            let count = activity.count(start + Duration::from_secs(second), &clients);
            (count.open, count.newest_age.map(|age| age.as_secs()))
        };
        assert_eq!(count(0, &[1]), (1, None));
        assert_eq!(count(1, &[1, 2]), (2, Some(0)));
        assert_eq!(count(3, &[1, 2, 3]), (3, Some(0)));
        assert_eq!(count(4, &[1, 2]), (2, Some(3)));
        assert_eq!(count(5, &[1]), (1, None));
    }
}
