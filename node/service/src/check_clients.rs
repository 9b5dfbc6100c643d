//! Remembers how each client of the agent-check behaves, to decide how long to wait for its line.
//!
//! HAProxy without `agent-send` sends nothing, and expects a quick response. Every other client
//! sends a line, which is late if the client is busy or a packet is lost. If it then got the response
//! for no line, an HTTP check would fail, and a daemon beside nginx would mistake the state of the
//! idle first slot for that of the second.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

pub(super) const SHORT_TIMEOUT: Duration = Duration::from_millis(100);

/// A daemon beside nginx gives up sooner than this.
pub(super) const LONG_TIMEOUT: Duration = Duration::from_millis(1500);

/// Number of addresses at which all are forgotten.
const CLIENTS_MAX: usize = 256;

/// If several clients share an address, the last of these variants counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ClientKind {
    Http,
    /// Has sent nothing until the timeout.
    Silent,
    NginxDaemon,
}

#[derive(Debug, Default)]
pub(super) struct CheckClients(BTreeMap<IpAddr, ClientKind>);

impl CheckClients {
    pub(super) fn line_timeout(&self, client: IpAddr) -> Duration {
        match self.0.get(&client) {
            Some(ClientKind::Http | ClientKind::NginxDaemon) => LONG_TIMEOUT,
            Some(ClientKind::Silent) | None => SHORT_TIMEOUT,
        }
    }

    pub(super) fn record(&mut self, client: IpAddr, kind: ClientKind) {
        if self.0.len() >= CLIENTS_MAX && !self.0.contains_key(&client) {
            self.0.clear();
        }
        let known = self.0.entry(client).or_insert(kind);
        *known = kind.max(*known);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn haproxy_is_not_kept_waiting_for_an_http_client_on_its_machine() {
        let (mut clients, address) = (CheckClients::default(), IpAddr::from([10, 0, 0, 1]));
        for (kind, timeout) in [
            (ClientKind::Http, LONG_TIMEOUT),
            (ClientKind::Silent, SHORT_TIMEOUT),
            (ClientKind::Http, SHORT_TIMEOUT),
            (ClientKind::NginxDaemon, LONG_TIMEOUT),
            (ClientKind::Silent, LONG_TIMEOUT),
        ] {
            clients.record(address, kind);
            assert_eq!(clients.line_timeout(address), timeout, "{kind:?}");
        }
    }
}
