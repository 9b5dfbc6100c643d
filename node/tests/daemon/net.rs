//! Tests of the network, on loopback.

use std::time::Duration;

use baton_base::id::{NodeId, ReleaseId};
use baton_mesh::chunk::ChunkSet;
use baton_mesh::compression::Encoding;
use baton_mesh::swarm::{ObjectId, ReleasePart};
use baton_mesh::trust::key::SecretKey;
use baton_net::{BulkFrame, DEFAULT_OPEN_TIMEOUT, Net, NetConfig, NetEvent};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::time::timeout;

const EVENT_TIMEOUT: Duration = Duration::from_secs(20);

/// For tests that are not about the handshake timeout. All nodes share one thread on a busy
/// machine.
const LONG_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(120);

struct TestNode {
    id: NodeId,
    net: Net,
}

impl Drop for TestNode {
    fn drop(&mut self) {
        self.net.handle.shutdown();
    }
}

async fn start_node(number: u8) -> TestNode {
    start_node_with_timeout(number, DEFAULT_OPEN_TIMEOUT).await
}

async fn start_node_with_timeout(number: u8, open_timeout: Duration) -> TestNode {
    let key_seed = [number; 32];
    let listen = vec!["127.0.0.1:0".parse().unwrap()];
    let net = Net::start(NetConfig { key_seed, listen, open_timeout }).await.unwrap();
    TestNode { id: NodeId(SecretKey::from_seed(key_seed).public()), net }
}

fn address(node: &TestNode) -> String {
    node.net.handle.listen_addresses()[0].to_string()
}

async fn next_event(node: &mut TestNode) -> NetEvent {
    timeout(EVENT_TIMEOUT, node.net.events.recv())
        .await
        .expect("an event in time")
        .expect("a running net")
}

async fn expect_connected(node: &mut TestNode) -> NodeId {
    match next_event(node).await {
        NetEvent::Connected { node, .. } => node,
        other => panic!("not connected: {other:?}"),
    }
}

/// Returns two nodes, the first of which has dialed the second.
async fn pair() -> (TestNode, TestNode) {
    pair_with_timeout(DEFAULT_OPEN_TIMEOUT).await
}

async fn pair_with_timeout(open_timeout: Duration) -> (TestNode, TestNode) {
    let (mut a, mut b) = (
        start_node_with_timeout(1, open_timeout).await,
        start_node_with_timeout(2, open_timeout).await,
    );
    a.net.handle.dial(address(&b), Some(b.id));
    assert_eq!(expect_connected(&mut a).await, b.id);
    assert_eq!(expect_connected(&mut b).await, a.id);
    (a, b)
}

#[tokio::test]
async fn leader_accepts_connections_from_hundreds_of_members() {
    const MEMBERS: u16 = 330;
    let most = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: most, maximum: most }).unwrap();
    let (mut leader, mut members) = (start_node(255).await, Vec::new());
    leader.net.handle.reserve(MEMBERS.into(), []);
    for number in 0..MEMBERS {
        let key_seed = *blake3::hash(&number.to_le_bytes()).as_bytes();
        let config = NetConfig { key_seed, listen: Vec::new(), open_timeout: DEFAULT_OPEN_TIMEOUT };
        let mut member = Net::start(config).await.unwrap();
        member.handle.dial(address(&leader), Some(leader.id));
        let id = expect_connected(&mut leader).await;
        leader.net.handle.admit(id);
        // A node can admit only a peer that it knows to be connected. Without admission, it would
        // disconnect the leader after `DEFAULT_OPEN_TIMEOUT`.
        let event = timeout(EVENT_TIMEOUT, member.events.recv()).await.unwrap();
        assert!(matches!(event, Some(NetEvent::Connected { .. })), "{event:?}");
        member.handle.admit(leader.id);
        members.push(member);
    }
}

#[tokio::test]
async fn control_frames_arrive_while_bulk_transfer_is_stalled() {
    let (a, mut b) = pair().await;
    a.net.handle.admit(b.id);
    b.net.handle.admit(a.id);
    let bytes = vec![7; 1 << 20];
    for ticket in 0..32 {
        let frame = BulkFrame {
            object: ObjectId { release: ReleaseId([3; 32]), part: ReleasePart::Content },
            chunks: ChunkSet::single(5),
            encoding: Encoding::Plain,
            payload: bytes.clone().into(),
        };
        assert!(a.net.handle.send_bulk(b.id, ticket, frame));
    }
    // Nobody takes chunks from the queue of b yet.
    a.net.handle.send_control(b.id, b"hello".to_vec());
    assert!(
        matches!(next_event(&mut b).await, NetEvent::Control { bytes, .. } if bytes == b"hello")
    );
    for _ in 0..32 {
        let chunk = timeout(EVENT_TIMEOUT, b.net.bulk.recv()).await.unwrap().unwrap();
        assert_eq!(
            (chunk.from, chunk.frame.chunks.first(), chunk.frame.payload.len()),
            (a.id, 5, 1 << 20)
        );
    }
}

#[tokio::test]
async fn dial_fails_if_the_peer_has_an_unexpected_id() {
    let (mut a, b) = (start_node(1).await, start_node(2).await);
    a.net.handle.dial(address(&b), Some(NodeId(SecretKey::from_seed([9; 32]).public())));
    assert!(matches!(next_event(&mut a).await, NetEvent::DialFailed { .. }));
}

#[tokio::test]
async fn simultaneous_dials_leave_one_pair_of_connections() {
    let (mut a, mut b) = (
        start_node_with_timeout(1, LONG_HANDSHAKE_TIMEOUT).await,
        start_node_with_timeout(2, LONG_HANDSHAKE_TIMEOUT).await,
    );
    a.net.handle.dial(address(&b), Some(b.id));
    b.net.handle.dial(address(&a), Some(a.id));
    let mut up = 0_i32;
    // The first pair of connections may be replaced, so wait until a pair has been up for two
    // seconds without events.
    while let Ok(event) =
        timeout(if up == 0 { EVENT_TIMEOUT } else { Duration::from_secs(2) }, next_event(&mut a))
            .await
    {
        match event {
            NetEvent::Connected { .. } => up += 1,
            NetEvent::Disconnected { .. } => up -= 1,
            _ => {}
        }
    }
    assert_eq!(up, 1, "one pair, up");
    a.net.handle.send_control(b.id, b"still here".to_vec());
    loop {
        if let NetEvent::Control { bytes, .. } = next_event(&mut b).await {
            assert_eq!(bytes, b"still here");
            break;
        }
    }
}

#[tokio::test]
async fn dialing_a_connected_node_again_keeps_its_connections() {
    let (mut a, mut b) = pair().await;
    a.net.handle.admit(b.id);
    b.net.handle.admit(a.id);
    a.net.handle.dial(address(&b), None);
    assert!(matches!(next_event(&mut a).await, NetEvent::DialFailed { failure: None, .. }));
    a.net.handle.send_control(b.id, b"still here".to_vec());
    assert!(
        matches!(next_event(&mut b).await, NetEvent::Control { bytes, .. } if bytes == b"still here")
    );
}

#[tokio::test]
async fn a_frame_over_the_limit_ends_the_connection() {
    let (a, mut b) = pair().await;
    // Without admission the connection would end anyway, whatever the size of the frame.
    a.net.handle.admit(b.id);
    b.net.handle.admit(a.id);
    a.net.handle.send_control(b.id, vec![0; 2 << 20]);
    assert!(matches!(next_event(&mut b).await, NetEvent::Disconnected { .. }));
}

#[tokio::test]
async fn unadmitted_peer_is_disconnected() {
    let (mut a, _b) = pair().await;
    assert!(matches!(next_event(&mut a).await, NetEvent::Disconnected { .. }));
}

#[tokio::test]
async fn admitted_peer_may_stay_idle() {
    // The pair must also connect within this time, on a busy machine.
    let open_timeout = Duration::from_secs(3);
    let (mut a, mut b) = pair_with_timeout(open_timeout).await;
    a.net.handle.admit(b.id);
    b.net.handle.admit(a.id);
    tokio::time::sleep(2 * open_timeout).await;
    a.net.handle.send_control(b.id, b"still here".to_vec());
    assert!(
        matches!(next_event(&mut b).await, NetEvent::Control { bytes, .. } if bytes == b"still here")
    );
    assert!(a.net.events.try_recv().is_err(), "nothing happened");
}

#[tokio::test]
async fn long_frame_waits_until_its_sender_is_admitted() {
    let (a, mut b) = pair().await;
    a.net.handle.send_control(b.id, vec![1; 200 << 10]);
    a.net.handle.send_control(b.id, vec![2; 8]);
    let early = timeout(Duration::from_millis(300), b.net.events.recv()).await;
    assert!(early.is_err(), "{early:?}");
    b.net.handle.admit(a.id);
    for length in [200 << 10, 8] {
        let received = next_event(&mut b).await;
        assert!(matches!(&received, NetEvent::Control { bytes, .. } if bytes.len() == length));
    }
}

#[tokio::test]
async fn peer_that_does_not_read_is_dropped_before_memory_runs_out() {
    let (mut a, b) = pair().await;
    // Node a is not admitted at b, so b does not read these frames.
    (0..64).for_each(|_| a.net.handle.send_control(b.id, vec![0; 1 << 20]));
    match next_event(&mut a).await {
        NetEvent::Disconnected { reason, .. } => {
            assert!(reason.contains("does not read"), "{reason}")
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn receive_queues_are_limited_by_bytes() {
    let (a, b) = pair().await;
    a.net.handle.admit(b.id);
    b.net.handle.admit(a.id);
    let reaches = async |length: &dyn Fn() -> usize, expected| {
        let grown = async {
            while length() < expected {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(EVENT_TIMEOUT, grown).await.expect("it arrives in time");
    };
    for sent in 1..=24 {
        a.net.handle.send_control(b.id, vec![0; 1 << 20]);
        reaches(&|| b.net.events.len(), sent.min(16)).await;
    }
    for ticket in 0..4 {
        let frame = BulkFrame {
            object: ObjectId { release: ReleaseId([3; 32]), part: ReleasePart::Content },
            chunks: ChunkSet::single(0),
            encoding: Encoding::Plain,
            payload: vec![0; 16 << 20].into(),
        };
        assert!(a.net.handle.send_bulk(b.id, ticket, frame));
    }
    reaches(&|| b.net.bulk.len(), 2).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!((b.net.events.len(), b.net.bulk.len()), (16, 2));
}

#[tokio::test]
async fn bind_error_names_the_port_in_use() {
    let a = start_node(1).await;
    let listen = vec![a.net.handle.listen_addresses()[0]];
    let error =
        Net::start(NetConfig { key_seed: [5; 32], listen, open_timeout: DEFAULT_OPEN_TIMEOUT })
            .await
            .err()
            .unwrap();
    assert!(error.to_string().contains(&address(&a)), "{error}");
}

#[tokio::test]
async fn bind_waits_for_a_port_that_is_being_closed() {
    let closing = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let listen = vec![closing.local_addr().unwrap()];
    let config =
        NetConfig { key_seed: [5; 32], listen: listen.clone(), open_timeout: DEFAULT_OPEN_TIMEOUT };
    // `Net::start` is polled first, and runs until it has to wait.
    let (net, ()) = tokio::join!(Net::start(config), async { drop(closing) });
    assert_eq!(net.unwrap().handle.listen_addresses(), listen);
}

#[tokio::test]
async fn twenty_nodes_make_a_full_mesh() {
    let mut nodes = Vec::new();
    for number in 1..=20 {
        nodes.push(start_node_with_timeout(number, LONG_HANDSHAKE_TIMEOUT).await);
    }
    for (at, from) in nodes.iter().enumerate() {
        for to in &nodes[at + 1..] {
            from.net.handle.dial(address(to), Some(to.id));
        }
    }
    for node in &mut nodes {
        let mut met = std::collections::BTreeSet::new();
        while met.len() < 19 {
            if let NetEvent::Connected { node, .. } =
                timeout(LONG_HANDSHAKE_TIMEOUT, node.net.events.recv()).await.unwrap().unwrap()
            {
                met.insert(node);
            }
        }
    }
}
