//! Tests of a mesh whose daemons have two different levels. The simulator covers the same cases
//! with faults.

use super::TODAY;
use super::attacks::{
    ATTACKER, FOUNDER, Host, MEMBER, Mesh, ROOT, TOMORROW, certificate, config_for, key, node,
    operator, release,
};
use crate::node::event::{Input, Operation};
use crate::node::{LEVEL_RISE_DELAY, Node, NodeConfig};
use crate::replica::{self, Replica};
use baton_base::codec;
use baton_base::id::LogIndex;
use baton_base::level::Level;
use baton_base::machine::Machine as _;
use baton_base::time::{Instant, UnixTime};
use baton_mesh::consensus::CommittedEntry;
use baton_mesh::trust::certificate::MemberRole;
use baton_mesh::trust::token::founder_certificate;
use baton_release::header::ReadHeader as _;

const ALL: [u8; 3] = [FOUNDER, MEMBER, ATTACKER];

fn old_joiner(number: u8) -> Node {
    let config = config_for(number, certificate(number, MemberRole::Member, TOMORROW, 10));
    Node::start(NodeConfig { level: Level::PREVIOUS, ..config }, Instant::ZERO, TODAY, &[].into())
        .unwrap()
}

impl Mesh {
    /// Creates three voters of the previous release, and upgrades some of them.
    fn upgraded(numbers: &[u8]) -> Self {
        let config = config_for(FOUNDER, founder_certificate(&key(ROOT), [8; 32], node(FOUNDER)));
        let config = NodeConfig { level: Level::PREVIOUS, ..config };
        let first =
            Node::found_mesh(config, Instant::ZERO, TODAY, "shop".parse().unwrap()).unwrap();
        let mut mesh = Self::new([first, old_joiner(MEMBER), old_joiner(ATTACKER)]);
        mesh.advance(20);
        numbers.iter().for_each(|number| mesh.upgrade(*number));
        mesh
    }

    fn upgrade(&mut self, number: u8) {
        let at = self.index_of(node(number)).unwrap();
        let config = &mut self.hosts[at].peer.config;
        (config.level, config.upgraded_at) = (Level::HIGHEST, TODAY);
        self.restart(number);
    }

    /// Submits an operation at the founder, and returns its error, if any.
    fn try_operation(&mut self, operation: Operation) -> Option<String> {
        let before = self.host(FOUNDER).responses.len();
        self.submit(FOUNDER, operation);
        self.advance(70);
        self.host(FOUNDER).responses[before].as_ref().err().map(ToString::to_string)
    }

    fn raise_level(&mut self) -> Option<String> {
        self.try_operation(Operation::RaiseLevel { person: "ann".to_owned() })
    }

    fn levels(&self) -> Vec<Level> {
        self.hosts.iter().map(|host| host.peer.cluster().level()).collect()
    }
}

#[test]
fn the_level_rises_only_once_every_member_is_upgraded() {
    let mut mesh = Mesh::upgraded(&[FOUNDER, MEMBER]);
    let failure = mesh.raise_level().unwrap();
    insta::assert_snapshot!(failure, @"no quorum: web-13 needs the upgrade first; nothing was changed that this server knows of. Chunks still spread; permits wait until a majority of the voters is back");
    assert_eq!(mesh.levels(), [Level::PREVIOUS; 3]);
    mesh.upgrade(ATTACKER);
    assert_eq!(mesh.raise_level(), None);
    assert_eq!(mesh.levels(), [Level::HIGHEST; 3]);
}

#[test]
fn unreachable_member_keeps_the_level_from_rising() {
    let mut mesh = Mesh::upgraded(&ALL);
    mesh.lose(ATTACKER);
    mesh.advance(10);
    let failure = mesh.raise_level().unwrap();
    insta::assert_snapshot!(failure, @"no quorum: web-13 does not answer, so its level is unknown; nothing was changed that this server knows of. Chunks still spread; permits wait until a majority of the voters is back");
    assert_eq!(mesh.levels(), [Level::PREVIOUS; 2]);
}

#[test]
fn the_level_rises_by_itself_a_week_after_the_last_upgrade() {
    let mut mesh = Mesh::upgraded(&ALL);
    for (after, level) in
        [(LEVEL_RISE_DELAY - 1, Level::PREVIOUS), (LEVEL_RISE_DELAY, Level::HIGHEST)]
    {
        (0..3).for_each(|at| mesh.feed(at, Input::WallClock(UnixTime(TODAY.0 + after))));
        mesh.advance(10);
        assert_eq!(mesh.levels(), [level; 3]);
    }
}

#[test]
fn an_old_daemon_cannot_join_after_the_rise() {
    let mut mesh = Mesh::upgraded(&ALL);
    mesh.raise_level();
    mesh.hosts.push(Host::new(old_joiner(14)));
    (0..3).for_each(|at| mesh.connect(at));
    mesh.advance(10);
    assert_eq!(mesh.host(FOUNDER).peer.cluster().members().len(), 3);
}

#[test]
fn release_of_a_higher_level_is_rejected_until_the_level_rises() {
    let mut mesh = Mesh::upgraded(&ALL);
    let header = operator()
        .sign_frame(codec::encode_with_min_level(Level::HIGHEST, &release(ROOT).header().unwrap()));
    let failure = mesh.try_operation(Operation::Register { header: header.clone() }).unwrap();
    insta::assert_snapshot!(failure, @"this needs level 8, and the mesh is at level 7, at which its servers may run an older baton. For the servers that need the upgrade, and for the order that raises the level: baton level");
    mesh.raise_level();
    assert_eq!(mesh.try_operation(Operation::Register { header }), None);
}

#[test]
fn replica_stops_at_an_unreadable_entry() {
    let mut replica = Replica::default();
    let entries =
        [CommittedEntry::Nothing, CommittedEntry::Command(vec![200, 1]), CommittedEntry::Nothing];
    for (index, entry) in (1..).zip(entries) {
        replica.handle(Instant::ZERO, replica::Input::Committed(LogIndex(index), entry));
    }
    assert_eq!(replica.cluster().applied(), LogIndex(1));
    assert_eq!(replica.stopped_at(), Some((LogIndex(2), Level(200))));
}

#[test]
fn replica_applies_no_log_whose_rules_are_missing() {
    let config = config_for(FOUNDER, founder_certificate(&key(ROOT), [8; 32], node(FOUNDER)));
    let config = NodeConfig { level: Level(6), ..config };
    let mesh = Mesh::new([
        Node::found_mesh(config, Instant::ZERO, TODAY, "shop".parse().unwrap()).unwrap()
    ]);
    assert_eq!(mesh.hosts[0].peer.replica().stopped_at(), Some((LogIndex(2), Level(6))));
}
