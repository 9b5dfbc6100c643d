//! Servers that are removed at once, and a mesh that has lost the majority of its voters.

use super::TODAY;
use super::attacks::{
    ATTACKER, FOUNDER, Host, MEMBER, Mesh, ROOT, TOMORROW, certificate, joins, key, node, operator,
};
use crate::node::SignedBatch;
use crate::node::event::{Answer, Failure, Input, Operation};
use crate::node::{Node, NodeConfig};
use crate::wire::Message;
use baton_base::disk::DiskKey;
use baton_base::id::{LogIndex, MeshId, NodeId, RequestId};
use baton_mesh::consensus::CommittedEntry;
use baton_mesh::membership::ConnectionEvent;
use baton_mesh::trust::certificate::MemberRole;
use baton_mesh::trust::takeover::{ENTRIES_SKIPPED, SignedTakeover, Takeover};
use baton_rollout::fleet::command::Command;
use baton_rollout::fleet::policy::PolicyChange;
use baton_rollout::fleet::signed_command::{Author, SignedCommand};

/// Member beside the three voters.
const FOURTH: u8 = 14;

impl Mesh {
    /// Creates three voters, and a fourth node that does not vote.
    fn of_four() -> Self {
        let mut mesh = Self::voters();
        let fourth = joins(FOURTH, certificate(FOURTH, MemberRole::Member, TOMORROW, 10));
        mesh.hosts.push(Host::new(fourth));
        (0..3).for_each(|at| mesh.connect(at));
        mesh.passes(5);
        assert_eq!(mesh.at(FOURTH).peer.fleet().members().len(), 4);
        mesh
    }

    pub(super) fn at(&self, number: u8) -> &Host {
        &self.hosts[self.place_of(node(number)).unwrap()]
    }

    /// Ends a node for good.
    pub(super) fn lose(&mut self, number: u8) {
        let lost = self.place_of(node(number)).unwrap();
        self.hosts.remove(lost);
        self.disconnect(number);
    }

    /// Restarts a node from its disk, as a server where people may give orders.
    pub(super) fn restart(&mut self, number: u8) {
        let at = self.place_of(node(number)).unwrap();
        let host = self.hosts.remove(at);
        self.disconnect(number);
        self.start(host);
    }

    fn disconnect(&mut self, number: u8) {
        for at in 0..self.hosts.len() {
            let node = node(number);
            self.tell(at, Input::Connection(ConnectionEvent::Disconnected { node }));
        }
    }

    fn start(&mut self, Host { peer, disk, .. }: Host) {
        let config = NodeConfig { operator: Some(operator()), ..peer.config().clone() };
        let again = Node::start(config, self.now, TODAY, &disk).unwrap();
        self.hosts.push(Host { disk, ..Host::new(again) });
        (0..self.hosts.len()).for_each(|at| self.connect(at));
        self.passes(10);
    }

    pub(super) fn order(&mut self, number: u8, operation: Operation) {
        let at = self.place_of(node(number)).unwrap();
        self.tell(at, Input::Operate(RequestId(1), operation));
    }

    /// Lets a node take over without the lost ones, and returns the answer.
    fn take_over(&mut self, number: u8, root: u8, lost: &[u8]) -> Option<Result<Answer, Failure>> {
        let voter = node(number);
        let at = self.at(number).peer.log_floor().0 + ENTRIES_SKIPPED;
        let (mesh, lost) = (MeshId(key(ROOT).public()), lost.iter().copied().map(node).collect());
        let takeover = Takeover { mesh, voter, at: LogIndex(at), lost };
        let takeover = SignedTakeover::issue(&key(root), &takeover);
        self.order(
            number,
            Operation::TakeOver { takeover, as_is: false, person: "ann".to_owned() },
        );
        self.passes(10);
        self.at(number).answers.last().cloned()
    }

    fn names_of_voters(&self, number: u8) -> Vec<NodeId> {
        self.at(number).peer.fleet().voters().voters.values().copied().collect()
    }
}

#[test]
fn any_server_that_is_left_takes_over_and_the_others_follow_it() {
    for (next, other) in [(MEMBER, FOURTH), (FOURTH, MEMBER)] {
        let mut mesh = Mesh::of_four();
        mesh.lose(FOUNDER);
        mesh.lose(ATTACKER);
        mesh.passes(20);
        assert_eq!(mesh.at(next).peer.leader(), None);
        assert_eq!(mesh.take_over(next, ROOT, &[FOUNDER, ATTACKER]), Some(Ok(Answer::Done)));
        mesh.passes(20);
        for number in [next, other] {
            let peer = &mesh.at(number).peer;
            assert_eq!(peer.leader(), Some(node(next)), "{number}");
            assert!(peer.fleet().members().keys().eq([node(MEMBER), node(FOURTH)].iter()));
            assert!(
                peer.fleet().audit().tail().any(|it| it.what.contains("goes on as the only voter"))
            );
        }
        // The mesh works as before: it takes orders, and survives a restart.
        mesh.restart(next);
        mesh.passes(20);
        let change =
            PolicyChange { max_unavailable: Some("1".parse().unwrap()), ..PolicyChange::default() };
        let (group, person) = ("web".parse().unwrap(), "ann".to_owned());
        mesh.order(next, Operation::SetGroup { group, change, person });
        mesh.passes(5);
        assert_eq!(mesh.at(next).answers, [Ok(Answer::Done)]);
        let groups = mesh.at(other).peer.fleet().groups();
        assert_eq!(groups[&"web".parse().unwrap()].policy.max_unavailable.to_string(), "1");
    }
}

#[test]
fn a_server_that_was_away_during_the_takeover_follows_it_later() {
    let mut mesh = Mesh::of_four();
    let away = mesh.place_of(node(FOURTH)).unwrap();
    let away = mesh.hosts.remove(away);
    mesh.disconnect(FOURTH);
    mesh.lose(FOUNDER);
    mesh.lose(ATTACKER);
    mesh.passes(20);
    assert_eq!(mesh.take_over(MEMBER, ROOT, &[FOUNDER, ATTACKER]), Some(Ok(Answer::Done)));
    mesh.start(away);
    mesh.passes(20);
    assert_eq!(mesh.at(FOURTH).peer.leader(), Some(node(MEMBER)));
    assert!(mesh.at(FOURTH).disk.contains_key(&DiskKey::Takeover));
    assert_eq!(mesh.at(FOURTH).peer.fleet().members().len(), 2);
}

#[test]
fn lost_voters_that_come_back_stop_voting() {
    let mut mesh = Mesh::of_four();
    let lost = [FOUNDER, ATTACKER].map(|number| {
        let at = mesh.place_of(node(number)).unwrap();
        let host = mesh.hosts.remove(at);
        mesh.disconnect(number);
        host
    });
    mesh.passes(20);
    assert_eq!(mesh.take_over(MEMBER, ROOT, &[FOUNDER, ATTACKER]), Some(Ok(Answer::Done)));
    lost.into_iter().for_each(|host| mesh.start(host));
    mesh.passes(20);
    for number in [FOUNDER, ATTACKER] {
        assert!(mesh.at(number).peer.voter().is_none(), "{number}");
        assert_eq!(mesh.at(number).peer.leader(), None);
    }
    assert_eq!(mesh.at(FOURTH).peer.leader(), Some(node(MEMBER)));
}

#[test]
fn a_second_takeover_replaces_the_first_one() {
    let mut mesh = Mesh::of_four();
    mesh.lose(FOUNDER);
    mesh.lose(ATTACKER);
    mesh.passes(20);
    assert_eq!(mesh.take_over(MEMBER, ROOT, &[FOUNDER, ATTACKER]), Some(Ok(Answer::Done)));
    mesh.lose(MEMBER);
    mesh.passes(20);
    assert_eq!(mesh.take_over(FOURTH, ROOT, &[MEMBER]), Some(Ok(Answer::Done)));
    assert_eq!(mesh.at(FOURTH).peer.fleet().members().len(), 1);
}

/// An order reaches the fourth node last, through the leader, which is then lost.
#[test]
fn a_server_first_fetches_the_changes_that_only_another_one_knows() {
    let mut mesh = Mesh::of_four();
    let stale = mesh.place_of(node(MEMBER)).unwrap();
    let stale = mesh.hosts.remove(stale);
    mesh.disconnect(MEMBER);
    mesh.restart(FOUNDER);
    mesh.passes(20);
    mesh.lose(FOUNDER);
    mesh.lose(ATTACKER);
    mesh.start(stale);
    let applied = |mesh: &Mesh, number| mesh.at(number).peer.fleet().applied();
    assert!(applied(&mesh, MEMBER) < applied(&mesh, FOURTH));
    let first = mesh.take_over(MEMBER, ROOT, &[FOUNDER, ATTACKER]);
    assert!(matches!(first, Some(Err(Failure::Conflict(_)))), "{first:?}");
    assert_eq!(applied(&mesh, MEMBER), applied(&mesh, FOURTH));
    assert_eq!(mesh.take_over(MEMBER, ROOT, &[FOUNDER, ATTACKER]), Some(Ok(Answer::Done)));
}

#[test]
fn nobody_takes_over_a_mesh_that_works_or_without_the_root_key() {
    let mut mesh = Mesh::of_four();
    let refused = |answer: Option<Result<Answer, Failure>>, text: &str| match answer {
        Some(Err(Failure::Refused(reason))) => assert!(reason.contains(text), "{reason}"),
        other => panic!("{other:?}"),
    };
    refused(mesh.take_over(MEMBER, ROOT, &[FOUNDER, ATTACKER]), "still has a majority");
    mesh.lose(FOUNDER);
    mesh.lose(ATTACKER);
    mesh.passes(20);
    refused(mesh.take_over(MEMBER, ROOT, &[FOUNDER]), "votes and does not answer");
    refused(mesh.take_over(MEMBER, 2, &[FOUNDER, ATTACKER]), "not signed");
    assert_eq!(mesh.at(MEMBER).peer.leader(), None);
    // A member that sends such a takeover to others has no effect, either.
    let mesh_id = MeshId(key(ROOT).public());
    let takeover =
        Takeover { mesh: mesh_id, voter: node(FOURTH), at: LogIndex(9_000_000), lost: [].into() };
    let forged = SignedTakeover::issue(&key(2), &takeover);
    let at = mesh.place_of(node(MEMBER)).unwrap();
    mesh.say(FOURTH, at, &Message::Takeover(forged));
    assert!(!mesh.at(MEMBER).disk.contains_key(&DiskKey::Takeover));
}

fn removal(of: u8, by_operator: bool) -> SignedCommand {
    let (mesh, key, operator) = (MeshId(key(ROOT).public()), key(MEMBER), operator());
    let operator = by_operator.then_some(&operator);
    let command = Command::Remove { node: node(of), person: "ann".to_owned() };
    SignedCommand::sign(Author { mesh, key: &key, operator }, 1, LogIndex(9), command)
}

/// Two of three voters are lost, so that the log records nothing.
#[test]
fn a_removed_server_is_cut_off_without_a_quorum_and_stays_so_after_a_restart() {
    let mut mesh = Mesh::of_four();
    mesh.lose(FOUNDER);
    mesh.lose(ATTACKER);
    mesh.passes(15);
    let fifth = |mesh: &Mesh| mesh.at(MEMBER).peer.connected().any(|it| it == node(FOURTH));
    assert!(fifth(&mesh));
    let at = mesh.place_of(node(MEMBER)).unwrap();
    // Only an operator may order it.
    mesh.say(FOURTH, at, &Message::Removal(removal(FOURTH, false)));
    assert!(fifth(&mesh));
    mesh.say(FOURTH, at, &Message::Removal(removal(FOURTH, true)));
    mesh.passes(1);
    assert!(!fifth(&mesh));

    mesh.restart(MEMBER);
    assert!(!fifth(&mesh));
}

#[test]
fn no_member_can_deliver_the_batches_of_a_voter_that_was_cut_off() {
    let mut mesh = Mesh::of_four();
    let at = mesh.place_of(node(FOURTH)).unwrap();
    mesh.say(MEMBER, at, &Message::Removal(removal(FOUNDER, true)));
    let applied = mesh.at(FOURTH).peer.fleet().applied();
    let (mesh_id, entries) = (MeshId(key(ROOT).public()), [CommittedEntry::Nothing]);
    let batch = SignedBatch::sign(&key(FOUNDER), mesh_id, applied.next(), &entries);
    mesh.say(MEMBER, at, &Message::Batches(vec![batch]));
    assert_eq!(mesh.at(FOURTH).peer.fleet().applied(), applied);
}

/// Whoever has stolen one operator's key must not be able to stop the mesh.
#[test]
fn no_order_cuts_off_the_majority_of_the_voters() {
    let mut mesh = Mesh::of_four();
    let at = mesh.place_of(node(FOURTH)).unwrap();
    for number in [FOUNDER, ATTACKER] {
        mesh.say(MEMBER, at, &Message::Removal(removal(number, true)));
    }
    mesh.passes(1);
    let connected: Vec<_> = mesh.at(FOURTH).peer.connected().collect();
    assert!(!connected.contains(&node(FOUNDER)) && connected.contains(&node(ATTACKER)));
    // The leader records the removal, also if its author is silent.
    mesh.passes(40);
    assert!(!mesh.at(FOURTH).peer.fleet().members().contains_key(&node(FOUNDER)));
}

#[test]
fn the_mesh_keeps_its_majority_when_a_person_removes_a_voter() {
    let mut mesh = Mesh::of_four();
    mesh.restart(MEMBER);
    let remove = |number: u8| {
        let node = format!("web-{number}").parse().unwrap();
        Operation::Remove { node, person: "ann".to_owned() }
    };
    mesh.order(MEMBER, remove(ATTACKER));
    mesh.passes(30);
    assert_eq!(mesh.at(MEMBER).answers, [Ok(Answer::Done)]);
    assert_eq!(mesh.at(MEMBER).peer.fleet().members().len(), 3);
    assert!(
        mesh.names_of_voters(MEMBER).contains(&node(FOURTH)),
        "it votes in place of the removed one"
    );
    // With one of the three voters away, the other two are needed.
    mesh.lose(FOUNDER);
    mesh.passes(10);
    mesh.order(MEMBER, remove(FOURTH));
    mesh.passes(1);
    let Some(Err(Failure::Refused(reason))) = mesh.at(MEMBER).answers.last() else {
        panic!("{:?}", mesh.at(MEMBER).answers)
    };
    assert!(reason.contains("the mesh has no majority"), "{reason}");
}
