//! Daemons of two levels in one mesh. The simulator adds faults to this.

use super::TODAY;
use super::attacks::{
    ATTACKER, FOUNDER, Host, MEMBER, Mesh, ROOT, TOMORROW, certificate, config_of, key, node,
    operator, release,
};
use crate::node::event::{Input, Operation};
use crate::node::{Node, NodeConfig, RISES_AFTER};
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
use baton_rollout::fleet::maintenance::MaintenanceKind;
use baton_rollout::released_text::UPGRADE;

const ALL: [u8; 3] = [FOUNDER, MEMBER, ATTACKER];

fn old_joiner(number: u8) -> Node {
    let config = config_of(number, certificate(number, MemberRole::Member, TOMORROW, 10));
    Node::start(NodeConfig { level: Level::LOWEST, ..config }, Instant::ZERO, TODAY, &[].into())
        .unwrap()
}

impl Mesh {
    /// Creates three voters of the lowest level, and upgrades some of them.
    fn upgraded(numbers: &[u8]) -> Self {
        let config = config_of(FOUNDER, founder_certificate(&key(ROOT), [8; 32], node(FOUNDER)));
        let config = NodeConfig { level: Level::LOWEST, ..config };
        let first = Node::found(config, Instant::ZERO, TODAY, "shop".parse().unwrap()).unwrap();
        let mut mesh = Self::of([first, old_joiner(MEMBER), old_joiner(ATTACKER)]);
        mesh.passes(20);
        numbers.iter().for_each(|number| mesh.upgrade(*number));
        mesh
    }

    fn upgrade(&mut self, number: u8) {
        let at = self.place_of(node(number)).unwrap();
        let config = &mut self.hosts[at].peer.config;
        (config.level, config.upgraded_at) = (Level::HIGHEST, TODAY);
        self.restart(number);
    }

    /// Gives an order at the founder, and returns the failure, if there is one.
    fn failure_of(&mut self, operation: Operation) -> Option<String> {
        let before = self.at(FOUNDER).answers.len();
        self.order(FOUNDER, operation);
        self.passes(70);
        self.at(FOUNDER).answers[before].as_ref().err().map(ToString::to_string)
    }

    fn raise(&mut self) -> Option<String> {
        self.failure_of(Operation::RaiseLevel { person: "ann".to_owned() })
    }

    fn levels(&self) -> Vec<Level> {
        self.hosts.iter().map(|host| host.peer.fleet().level()).collect()
    }
}

#[test]
fn the_level_rises_only_once_every_member_is_upgraded() {
    let mut mesh = Mesh::upgraded(&[FOUNDER, MEMBER]);
    let failure = mesh.raise().unwrap();
    assert!(failure.contains("web-13 needs the upgrade first"), "{failure}");
    assert_eq!(mesh.levels(), [Level::LOWEST; 3]);
    mesh.upgrade(ATTACKER);
    assert_eq!(mesh.raise(), None);
    assert_eq!(mesh.levels(), [Level::HIGHEST; 3]);
}

#[test]
fn a_silent_member_holds_the_level_down() {
    let mut mesh = Mesh::upgraded(&ALL);
    mesh.lose(ATTACKER);
    mesh.passes(10);
    let failure = mesh.raise().unwrap();
    assert!(failure.contains("web-13 does not answer"), "{failure}");
    assert_eq!(mesh.levels(), [Level::LOWEST; 2]);
}

#[test]
fn the_level_rises_by_itself_a_week_after_the_last_upgrade() {
    let mut mesh = Mesh::upgraded(&ALL);
    for (after, level) in [(RISES_AFTER - 1, Level::LOWEST), (RISES_AFTER, Level::HIGHEST)] {
        (0..3).for_each(|at| mesh.tell(at, Input::WallClock(UnixTime(TODAY.0 + after))));
        mesh.passes(10);
        assert_eq!(mesh.levels(), [level; 3]);
    }
}

#[test]
fn an_old_daemon_cannot_join_after_the_rise() {
    let mut mesh = Mesh::upgraded(&ALL);
    mesh.raise();
    mesh.hosts.push(Host::new(old_joiner(14)));
    (0..3).for_each(|at| mesh.connect(at));
    mesh.passes(10);
    assert_eq!(mesh.at(FOUNDER).peer.fleet().members().len(), 3);
}

#[test]
fn a_release_of_a_newer_form_waits_for_the_rise() {
    let mut mesh = Mesh::upgraded(&ALL);
    let header = operator()
        .sign_frame(codec::encode_with_min_level(Level::THIRD, &release(ROOT).header().unwrap()));
    let failure = mesh.failure_of(Operation::Register { header: header.clone() }).unwrap();
    assert!(failure.contains("level"), "{failure}");
    mesh.raise();
    assert_eq!(mesh.failure_of(Operation::Register { header }), None);
}

#[test]
fn maintenance_keeps_its_kind_at_each_level_whatever_its_text_says() {
    let misleading = format!("{UPGRADE}nothing");
    for (kind, work) in
        [(MaintenanceKind::Work, misleading.as_str()), (MaintenanceKind::Upgrade, "patch")]
    {
        for upgraded in [&ALL[..1], &ALL] {
            let mut mesh = Mesh::upgraded(upgraded);
            let has_risen = mesh.raise().is_none();
            let (work, person) = (work.to_owned(), "ann".to_owned());
            let maintain = Operation::Maintain {
                node: None,
                work: work.clone(),
                person,
                reboots: false,
                kind,
            };
            assert_eq!(mesh.failure_of(maintain), None);
            let seen = mesh.at(MEMBER).peer.fleet().maintenance_of(node(FOUNDER)).unwrap();
            assert_eq!((seen.kind(), seen.work == work), (kind, has_risen));
        }
    }
}

#[test]
fn a_replica_applies_nothing_from_an_unreadable_entry_on() {
    let mut replica = Replica::default();
    let entries =
        [CommittedEntry::Nothing, CommittedEntry::Command(vec![200, 1]), CommittedEntry::Nothing];
    for (index, entry) in (1..).zip(entries) {
        replica.handle(Instant::ZERO, replica::Input::Committed(LogIndex(index), entry));
    }
    assert_eq!(replica.fleet().applied(), LogIndex(1));
    assert_eq!(replica.stopped_at(), Some((LogIndex(2), Level(200))));
}
