//! Tests whether other members accept new connections. An established connection does not prove
//! that a firewall lets new ones in.

use std::io::ErrorKind;
use std::time::Duration;

use baton_rollout::cluster::roster::Member;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::net::TcpStream;
use tokio::time::timeout;

use baton_api::health::{DialFailure, UnreachableMember};

/// Allows for a name lookup and one retransmission on a slow link.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct DialTarget {
    name: String,
    addresses: Vec<String>,
}

impl From<&Member> for DialTarget {
    fn from(member: &Member) -> Self {
        let addresses = member.addresses.iter().map(ToString::to_string).collect();
        Self { name: member.name.to_string(), addresses }
    }
}

impl DialTarget {
    /// Tries all addresses at once. Returns `None` if one of them accepts.
    pub(super) async fn dial(&self) -> Option<UnreachableMember> {
        let mut attempts: FuturesUnordered<_> = self.addresses.iter().map(|it| dial(it)).collect();
        let mut failures = Vec::new();
        while let Some(result) = attempts.next().await {
            failures.push(result.err()?);
        }
        let failure = failures.into_iter().min()?;
        Some(UnreachableMember {
            node: self.name.clone(),
            address: self.addresses.first()?.clone(),
            failure,
        })
    }
}

async fn dial(address: &str) -> Result<(), DialFailure> {
    match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
        Err(_) => Err(DialFailure::NoAnswer),
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => Err(DialFailure::Refused),
        Ok(Err(error)) => Err(DialFailure::Error(error.to_string())),
        Ok(Ok(_)) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn one_address_that_accepts_is_enough() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let open = listener.local_addr().unwrap().to_string();
        let closed =
            TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().to_string();
        let target = |addresses: &[&String]| DialTarget {
            name: "web2".to_owned(),
            addresses: addresses.iter().map(|it| (*it).clone()).collect(),
        };
        assert_eq!(target(&[&closed, &open]).dial().await, None);
        let failed = target(&[&closed]).dial().await.unwrap();
        assert_eq!((failed.address, failed.failure), (closed, DialFailure::Refused));
    }
}
