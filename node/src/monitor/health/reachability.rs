//! Tests whether other members accept new connections. An established connection does not prove
//! that a firewall lets new ones in.

use std::cmp::Reverse;
use std::net::SocketAddr;

use baton_base::id::NodeId;
use baton_mesh::diagnosis::{ConnectionFailure, is_private, share_subnet};
use baton_rollout::member::state::Member;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;

use baton_api::health::UnreachableMember;
use baton_host::connection::probe;

pub(super) struct DialTarget {
    node: NodeId,
    name: String,
    addresses: Vec<String>,
    is_connected: bool,
}

impl DialTarget {
    pub(super) fn new(node: NodeId, member: &Member, is_connected: bool) -> Self {
        let addresses = member.addresses.iter().map(ToString::to_string).collect();
        Self { node, name: member.name.to_string(), addresses, is_connected }
    }

    /// Tries all addresses at once. Returns the member's name if it proves its key at one of them,
    /// and `None` if the attempts prove nothing.
    pub(super) async fn dial(&self) -> Option<Result<String, UnreachableMember>> {
        let mut attempts = FuturesUnordered::from_iter(
            self.addresses.iter().enumerate().map(async |(index, it)| (index, probe(it).await)),
        );
        let mut failures = Vec::new();
        while let Some((index, result)) = attempts.next().await {
            let failure = match result {
                Ok(response) if response.node == self.node => return Some(Ok(self.name.clone())),
                Ok(_) => ConnectionFailure::WrongNode,
                Err(failure) => failure,
            };
            failures.push((
                failure,
                self.addresses.get(index).is_some_and(|it| is_routable(it)),
                Reverse(index),
            ));
        }
        let (failure, _, Reverse(index)) = failures.into_iter().max()?;
        // The port is open and the mesh's connection works, so the daemon is only busy.
        if self.is_connected && failure == ConnectionFailure::HandshakeTimeout {
            return None;
        }
        let address = self.addresses.get(index)?.clone();
        Some(Err(UnreachableMember::new(self.name.clone(), address, failure)))
    }
}

/// Whether an address is public, or in a subnet of this machine. Of two addresses that fail alike, that
/// is the one which should have worked.
fn is_routable(address: &str) -> bool {
    address.parse::<SocketAddr>().map_or(true, |address| {
        let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
        !is_private(address.ip()) || interfaces.iter().any(|it| share_subnet(it.ip(), address.ip()))
    })
}

#[cfg(test)]
mod tests {
    use baton_host::connection::{accept, tls_config};
    use baton_mesh::trust::key::SecretKey;
    use tokio::net::TcpListener;

    use super::*;

    /// Returns the address of a listener that proves the key with this seed.
    async fn node_with(seed: u8) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                accept(tls_config([seed; 32]).unwrap(), stream).await;
            }
        });
        address
    }

    #[tokio::test]
    async fn one_address_with_the_right_key_is_enough() {
        let (right, wrong) = (node_with(1).await, node_with(2).await);
        let closed =
            TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().to_string();
        let dial = async |addresses: &[&String]| {
            let target = DialTarget {
                node: NodeId(SecretKey::from_seed([1; 32]).public()),
                name: "web2".to_owned(),
                addresses: addresses.iter().map(|it| (*it).clone()).collect(),
                is_connected: false,
            };
            target.dial().await.unwrap().map_err(|it| (it.detail(), it.address))
        };
        assert_eq!(dial(&[&closed, &wrong, &right]).await, Ok("web2".to_owned()));
        assert_eq!(dial(&[&wrong]).await, Err((ConnectionFailure::WrongNode, wrong.clone())));
        assert_eq!(
            dial(&[&wrong, &closed]).await,
            Err((ConnectionFailure::Refused, closed.clone()))
        );
    }
}
