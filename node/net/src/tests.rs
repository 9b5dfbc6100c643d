//! Tests with peers that speak libp2p correctly, but violate the rest of the protocol.

use std::future::poll_fn;
use std::time::Duration;

use futures::future::{BoxFuture, join_all, select_all};
use futures::stream::FuturesUnordered;
use futures::{AsyncReadExt as _, AsyncWriteExt as _, StreamExt as _};
use libp2p::core::Endpoint;
use libp2p::core::muxing::StreamMuxerExt as _;
use libp2p::core::transport::{DialOpts, PortUse, Transport as _};
use libp2p::identity::Keypair;
use libp2p::multiaddr::{Multiaddr, Protocol};
use tokio::time::timeout;

use super::behaviour::UNPROVEN_MAX;
use super::{Net, NetConfig, NetEvent, transport};
use baton_host::connection_limit::ConnectionLimiter;

const SHORT_TIMEOUT: Duration = Duration::from_millis(300);
const LONG_TIMEOUT: Duration = Duration::from_secs(20);

fn config(number: u8) -> NetConfig {
    let listen = vec!["127.0.0.1:0".parse().unwrap()];
    NetConfig { key_seed: [number; 32], listen, open_timeout: SHORT_TIMEOUT }
}

fn address(net: &Net) -> Multiaddr {
    let port = net.handle.listen_addresses()[0].port();
    Multiaddr::from(std::net::Ipv4Addr::LOCALHOST).with(Protocol::Tcp(port))
}

/// Connects to `net` with a key. Returns a future that ends once `net` has closed the connection.
/// `purpose` is the stream that the peer opens, if any.
async fn connect_peer(net: &Net, key: &Keypair, purpose: Option<&str>) -> BoxFuture<'static, ()> {
    let mut transport = transport::build(key, LONG_TIMEOUT, ConnectionLimiter::new(1)).unwrap();
    let options = DialOpts { role: Endpoint::Dialer, port_use: PortUse::New };
    // On a busy machine even the handshake may time out.
    let Ok((_, mut muxer)) = transport.dial(address(net), options).unwrap().await else {
        return Box::pin(async {});
    };
    let mut stream = poll_fn(|context| muxer.poll_outbound_unpin(context)).await.unwrap();
    let line = |text: &str| format!("{}{text}\n", char::from(text.len() as u8 + 1));
    let request =
        purpose.map(|name| line("/multistream/1.0.0") + &line(&format!("/baton/{name}/1")));
    let _ = stream.write_all(request.unwrap_or_default().as_bytes()).await;
    let _ = stream.flush().await;
    Box::pin(async move {
        let _ = stream.read_to_end(&mut Vec::new()).await;
        drop(muxer);
    })
}

#[tokio::test]
async fn peer_that_sends_nothing_is_disconnected() {
    let net = Net::start(config(1)).await.unwrap();
    let address = net.handle.listen_addresses()[0];
    let mut stream = tokio::net::TcpStream::connect(address).await.unwrap();
    let mut bytes = Vec::new();
    let read =
        timeout(LONG_TIMEOUT, tokio::io::AsyncReadExt::read_to_end(&mut stream, &mut bytes)).await;
    assert!(read.is_ok(), "held open");
}

#[tokio::test]
async fn peer_that_does_not_open_both_streams_is_disconnected() {
    let net = Net::start(config(1)).await.unwrap();
    for purpose in [None, Some("control"), Some("bulk")] {
        let closed = connect_peer(&net, &Keypair::generate_ed25519(), purpose).await;
        timeout(LONG_TIMEOUT / 4, closed).await.expect("the connection is closed in time");
    }
}

#[tokio::test]
async fn connections_per_peer_are_limited() {
    let net = Net::start(NetConfig { open_timeout: LONG_TIMEOUT, ..config(1) }).await.unwrap();
    let key = Keypair::generate_ed25519();
    let all = join_all((0..40).map(|_| connect_peer(&net, &key, None))).await;
    let mut closed: FuturesUnordered<_> = all.into_iter().collect();
    let refused = timeout(LONG_TIMEOUT, closed.by_ref().take(32).count()).await;
    refused.expect("32 of 40 are refused in time");
    assert!(timeout(SHORT_TIMEOUT, closed.next()).await.is_err(), "the others stay");
}

#[tokio::test]
async fn unproven_peers_displace_each_other_but_not_a_member() {
    let mut net = Net::start(NetConfig { open_timeout: LONG_TIMEOUT, ..config(1) }).await.unwrap();
    let member = Net::start(NetConfig { open_timeout: LONG_TIMEOUT, ..config(2) }).await.unwrap();
    member.handle.dial(net.handle.listen_addresses()[0].to_string(), None);
    let connected = timeout(LONG_TIMEOUT, net.events.recv()).await.unwrap();
    let Some(NetEvent::Connected { node, .. }) = connected else { panic!("{connected:?}") };
    net.handle.admit(node);

    let keys: Vec<_> = (0..=UNPROVEN_MAX).map(|_| Keypair::generate_ed25519()).collect();
    let strangers = join_all(keys.iter().map(|key| connect_peer(&net, key, None))).await;
    timeout(LONG_TIMEOUT / 4, select_all(strangers)).await.expect("one is closed");
    assert!(timeout(SHORT_TIMEOUT, net.events.recv()).await.is_err(), "the member stays");
}
