//! Tests of the API's views, on a mesh with a single node.

use std::time::Duration;

use baton_base::id::{BootId, GroupName, MeshId, NodeId, RequestId, Sequence};
use baton_base::level::Level;
use baton_base::limits::LOG_TAIL_ENTRIES;
use baton_base::machine::Machine as _;
use baton_base::time::{Instant, UnixTime};
use baton_mesh::swarm::{AnnounceTiming, Bandwidth};
use baton_mesh::trust;
use baton_mesh::trust::credential::{Rights, Signer};
use baton_mesh::trust::key::SecretKey;
use baton_mesh::trust::token::KnownVoters;
use baton_protocol::node::{Input, Node, NodeConfig, Operation, Output};
use baton_release::header::{SignHeader as _, SourceKind};
use baton_rollout::rollout::state::RolloutDirection;
use baton_spec::service::MINIMAL_FILE;
use baton_traffic::balancer::local::BalancerEvent;
use baton_traffic::balancer::ports::Ports;
use baton_traffic::balancer::reading::{AgentCheckState, BackendServer, BalancerStatus};
use tempfile::tempdir;

use baton_api::view::{self, PlannedRelease};
use baton_host::store::{PackRequest, Store};

fn web() -> GroupName {
    "web".parse().unwrap()
}

fn root() -> SecretKey {
    SecretKey::from_seed([1; 32])
}

/// The node `web1`, which is the leader and is in the group `web`. Its disk writes complete at
/// once.
struct Founder {
    node: Node,
    now: Instant,
}

impl Founder {
    /// Founds a mesh. The node polls a balancer for the groups in `watches`.
    fn new(watches: Vec<GroupName>) -> Self {
        let key = SecretKey::from_seed([2; 32]);
        let node = NodeId(key.public());
        let name = "ann".parse().unwrap();
        let config = NodeConfig {
            node,
            key,
            operator: Some(Signer::issue(&root(), root(), name, Rights::all(), None)),
            recovery_key: None,
            mesh: MeshId(root().public()),
            certificate: trust::founder_certificate(&root(), [3; 32], node),
            boot: BootId(1),
            level: Level::HIGHEST,
            upgraded_at: UnixTime(0),
            name: "web1".parse().unwrap(),
            zone: None,
            addresses: vec!["10.0.0.1:7400".parse().unwrap()],
            token_voters: KnownVoters::default(),
            bootstrap_addresses: Vec::new(),
            groups: [(web(), Ports::default())].into(),
            watched_groups: watches,
            gates: Default::default(),
            groups_with_hooks: Default::default(),
            groups_with_check: Default::default(),
            groups_with_activation: Default::default(),
            persist_paths: Default::default(),
            fixed_ports: Default::default(),
            seed: 4,
            log_tail: LOG_TAIL_ENTRIES,
            announce_timing: AnnounceTiming::default(),
            bandwidth: Bandwidth::default(),
        };
        let (now, shop) = (Instant::ZERO, "shop".parse().unwrap());
        let mut founder =
            Self { node: Node::found_mesh(config, now, UnixTime(0), shop).unwrap(), now };
        founder.advance(5);
        assert!(founder.node.cluster().groups().contains_key(&web()));
        founder
    }

    fn advance(&mut self, seconds: u64) {
        for _ in 0..seconds * 10 {
            self.now = self.now.after(Duration::from_millis(100));
            self.handle(Input::Timeout);
        }
    }

    fn handle(&mut self, input: Input) {
        self.node.handle(self.now, input);
        while let Some(output) = self.node.poll_output() {
            if let Output::Persist(batch) = output {
                self.node.handle(self.now, Input::Persisted(batch.token));
            }
        }
    }
}

/// The node beside a balancer is often a witness, which holds no release.
#[test]
fn node_without_the_release_knows_its_health_check_path() {
    let (data, source) = (tempdir().unwrap(), tempdir().unwrap());
    std::fs::write(source.path().join("baton.toml"), MINIMAL_FILE).unwrap();
    let request = PackRequest {
        source: source.path().to_owned(),
        service: None,
        version: "v1".parse().unwrap(),
        sequence: Sequence(1),
        expires: None,
        origin: None,
        build: None,
        excluded_paths: Vec::new(),
        source_kind: SourceKind::Project,
        known_releases: Vec::new(),
    };
    let packed = Store::open(data.path()).unwrap().pack(&request, &|_| {}).unwrap();
    let name = "web1".parse().unwrap();
    let publisher = Signer::issue(&root(), root(), name, Rights::all(), None);
    let header = publisher.sign(&packed.header);

    let mut founder = Founder::new(Vec::new());
    let (group, release, person) = (web(), header.id(), String::new());
    let deploy = Operation::Deploy {
        group,
        release,
        direction: RolloutDirection::Forward,
        expected_last_rollout: None,
        person,
        skips_guard: false,
        allow_downtime: false,
        canary: None,
    };
    for (number, operation) in [(1, Operation::Register { header }), (2, deploy)] {
        founder.handle(Input::Operate(RequestId(number), operation));
        founder.advance(1);
    }
    assert!(!founder.node.agent().release_manager().is_staged(release));
    let view = view::balancer(
        &founder.node,
        founder.now,
        (&web(), &Default::default()),
        Default::default(),
        Default::default(),
    )
    .unwrap();
    assert_eq!(view.check_path.as_deref(), Some("/ready"));
}

#[test]
fn plan_warns_of_an_unwatched_balancer_or_a_missing_agent_check() {
    let warnings = |founder: &Founder| {
        let plan = view::plan(
            &founder.node,
            founder.now,
            &web(),
            &PlannedRelease::Nothing,
            Default::default(),
        )
        .unwrap();
        Vec::from_iter(
            plan.problems.iter().filter(|it| !it.blocks).map(baton_api::problem::describe),
        )
        .join("\n")
    };
    let unread = warnings(&Founder::new(Vec::new()));
    insta::assert_snapshot!(unread, @r"
    baton is not connected to a balancer of web: requests that reach a server during its restart fail, unless hooks or a balancer_delay keep them away.
    If HAProxy sends to web, run on its server: baton lb haproxy -g web --apply /etc/haproxy/haproxy.cfg
    If nginx does: baton lb nginx -g web --apply
    Any other balancer can check the health path, /web on port 7401, or: baton group create web --behind ITS_ADDRESS
    ");

    let mut founder = Founder::new(vec![web()]);
    let (state, agent) = ("UP".to_owned(), AgentCheckState::Missing);
    let server = BackendServer { state, agent_check: agent, ..BackendServer::up() };
    let status = BalancerStatus::Seen([("web1".parse().unwrap(), server)].into());
    for _ in 0..5 {
        founder.handle(Input::Balancer(web(), BalancerEvent::Status(status.clone())));
        founder.advance(1);
    }
    let unasked = warnings(&founder);
    insta::assert_snapshot!(unasked, @"the balancer has no agent-check for web1, and would go on sending to it. On its machine: baton lb haproxy -g web --apply /etc/haproxy/haproxy.cfg");
}
