//! Tests of the immediate removal of servers, and of the takeover after the majority of the voters
//! was lost.

use super::TODAY;
use super::attacks::{
    ATTACKER, FOUNDER, Host, MEMBER, Mesh, ROOT, TOMORROW, certificate, joining_node, key, node,
    operator,
};
use crate::node::event::{Input, Operation, OperationError, OperationResponse};
use crate::node::{Node, NodeConfig, SignedBatch};
use crate::wire::Message;
use baton_base::disk::DiskKey;
use baton_base::id::{LogIndex, MeshId, NodeId, RequestId};
use baton_mesh::consensus::CommittedEntry;
use baton_mesh::membership::ConnectionEvent;
use baton_mesh::trust::certificate::MemberRole;
use baton_mesh::trust::takeover::{ENTRIES_SKIPPED, SignedTakeover, Takeover};
use baton_rollout::log::command::ClusterCommand;
use baton_rollout::log::signed_command::{CommandAuthor, SignedCommand};

/// The member that is not one of the three voters.
const FOURTH: u8 = 14;

impl Mesh {
    /// Creates three voters, and a fourth node that does not vote.
    fn with_four_nodes() -> Self {
        let mut mesh = Self::voters();
        let fourth = joining_node(FOURTH, certificate(FOURTH, MemberRole::Member, TOMORROW, 10));
        mesh.hosts.push(Host::new(fourth));
        (0..3).for_each(|at| mesh.connect(at));
        mesh.advance(5);
        assert_eq!(mesh.host(FOURTH).peer.cluster().members().len(), 4);
        mesh
    }

    pub(super) fn host(&self, number: u8) -> &Host {
        &self.hosts[self.index_of(node(number)).unwrap()]
    }

    /// Stops a node permanently.
    pub(super) fn lose(&mut self, number: u8) {
        let lost = self.index_of(node(number)).unwrap();
        self.hosts.remove(lost);
        self.disconnect(number);
    }

    /// Restarts a node from its disk, with an operator key so that it can submit commands.
    pub(super) fn restart(&mut self, number: u8) {
        let at = self.index_of(node(number)).unwrap();
        let host = self.hosts.remove(at);
        self.disconnect(number);
        self.start(host);
    }

    fn disconnect(&mut self, number: u8) {
        for at in 0..self.hosts.len() {
            let node = node(number);
            self.feed(at, Input::Connection(ConnectionEvent::Disconnected { node }));
        }
    }

    fn start(&mut self, Host { peer, disk, .. }: Host) {
        let config = NodeConfig { operator: Some(operator()), ..peer.config().clone() };
        let again = Node::start(config, self.now, TODAY, &disk).unwrap();
        self.hosts.push(Host { disk, ..Host::new(again) });
        (0..self.hosts.len()).for_each(|at| self.connect(at));
        self.advance(10);
    }

    pub(super) fn submit(&mut self, number: u8, operation: Operation) {
        let at = self.index_of(node(number)).unwrap();
        self.feed(at, Input::Operate(RequestId(1), operation));
    }

    /// Makes a node take over without the `lost` nodes, and returns the response.
    fn take_over(
        &mut self,
        number: u8,
        root: u8,
        lost: &[u8],
    ) -> Option<Result<OperationResponse, OperationError>> {
        let voter = node(number);
        let at = self.host(number).peer.takeover_index_floor().0 + ENTRIES_SKIPPED;
        let (mesh, lost) = (MeshId(key(ROOT).public()), lost.iter().copied().map(node).collect());
        let takeover = Takeover { mesh, voter, start_index: LogIndex(at), lost_servers: lost };
        let takeover = SignedTakeover::issue(&key(root), &takeover);
        self.submit(
            number,
            Operation::TakeOver { takeover, skip_catch_up: false, person: "ann".to_owned() },
        );
        self.advance(10);
        self.host(number).responses.last().cloned()
    }

    fn voter_ids(&self, number: u8) -> Vec<NodeId> {
        self.host(number).peer.cluster().voters().voters.values().copied().collect()
    }
}

#[test]
fn any_server_that_is_left_takes_over_and_the_others_follow_it() {
    for (next, other) in [(MEMBER, FOURTH), (FOURTH, MEMBER)] {
        let mut mesh = Mesh::with_four_nodes();
        mesh.lose(FOUNDER);
        mesh.lose(ATTACKER);
        mesh.advance(20);
        assert_eq!(mesh.host(next).peer.leader(), None);
        assert_eq!(
            mesh.take_over(next, ROOT, &[FOUNDER, ATTACKER]),
            Some(Ok(OperationResponse::Done))
        );
        mesh.advance(20);
        for number in [next, other] {
            let peer = &mesh.host(number).peer;
            assert_eq!(peer.leader(), Some(node(next)), "{number}");
            assert!(peer.cluster().members().keys().eq([node(MEMBER), node(FOURTH)].iter()));
            assert!(
                peer.cluster()
                    .audit()
                    .tail()
                    .any(|entry| entry.description.contains("goes on as the only voter"))
            );
        }
        // The mesh works as before: it accepts commands, and survives a restart.
        mesh.restart(next);
        mesh.advance(20);
        let cluster = mesh.host(next).peer.cluster();
        let mut document = cluster.document(&"web".parse().unwrap());
        document.policy.max_unavailable = "1".parse().ok();
        let document = (&document, document.generation.unwrap());
        let command = cluster.replace_command(document, |_| unreachable!(), "ann".to_owned());
        mesh.submit(next, Operation::EditGroup(Box::new(command.unwrap().into())));
        mesh.advance(5);
        assert_eq!(mesh.host(next).responses, [Ok(OperationResponse::Done)]);
        let groups = mesh.host(other).peer.cluster().groups();
        assert_eq!(groups[&"web".parse().unwrap()].document.policy.cap().to_string(), "1");
    }
}

#[test]
fn a_server_that_was_away_during_the_takeover_follows_it_later() {
    let mut mesh = Mesh::with_four_nodes();
    let away = mesh.index_of(node(FOURTH)).unwrap();
    let away = mesh.hosts.remove(away);
    mesh.disconnect(FOURTH);
    mesh.lose(FOUNDER);
    mesh.lose(ATTACKER);
    mesh.advance(20);
    assert_eq!(
        mesh.take_over(MEMBER, ROOT, &[FOUNDER, ATTACKER]),
        Some(Ok(OperationResponse::Done))
    );
    mesh.start(away);
    mesh.advance(20);
    assert_eq!(mesh.host(FOURTH).peer.leader(), Some(node(MEMBER)));
    assert!(mesh.host(FOURTH).disk.contains_key(&DiskKey::Takeover));
    assert_eq!(mesh.host(FOURTH).peer.cluster().members().len(), 2);
}

#[test]
fn lost_voters_that_come_back_stop_voting() {
    let mut mesh = Mesh::with_four_nodes();
    let lost = [FOUNDER, ATTACKER].map(|number| {
        let at = mesh.index_of(node(number)).unwrap();
        let host = mesh.hosts.remove(at);
        mesh.disconnect(number);
        host
    });
    mesh.advance(20);
    assert_eq!(
        mesh.take_over(MEMBER, ROOT, &[FOUNDER, ATTACKER]),
        Some(Ok(OperationResponse::Done))
    );
    lost.into_iter().for_each(|host| mesh.start(host));
    mesh.advance(20);
    for number in [FOUNDER, ATTACKER] {
        assert!(mesh.host(number).peer.voter().is_none(), "{number}");
        assert_eq!(mesh.host(number).peer.leader(), None);
    }
    assert_eq!(mesh.host(FOURTH).peer.leader(), Some(node(MEMBER)));
}

#[test]
fn a_second_takeover_replaces_the_first_one() {
    let mut mesh = Mesh::with_four_nodes();
    mesh.lose(FOUNDER);
    mesh.lose(ATTACKER);
    mesh.advance(20);
    assert_eq!(
        mesh.take_over(MEMBER, ROOT, &[FOUNDER, ATTACKER]),
        Some(Ok(OperationResponse::Done))
    );
    mesh.lose(MEMBER);
    mesh.advance(20);
    assert_eq!(mesh.take_over(FOURTH, ROOT, &[MEMBER]), Some(Ok(OperationResponse::Done)));
    assert_eq!(mesh.host(FOURTH).peer.cluster().members().len(), 1);
}

/// A command reaches the fourth node last, through the leader, which is then lost.
#[test]
fn takeover_first_fetches_entries_that_only_another_server_has() {
    let mut mesh = Mesh::with_four_nodes();
    let stale = mesh.index_of(node(MEMBER)).unwrap();
    let stale = mesh.hosts.remove(stale);
    mesh.disconnect(MEMBER);
    mesh.restart(FOUNDER);
    mesh.advance(20);
    mesh.lose(FOUNDER);
    mesh.lose(ATTACKER);
    mesh.start(stale);
    let applied = |mesh: &Mesh, number| mesh.host(number).peer.cluster().applied();
    assert!(applied(&mesh, MEMBER) < applied(&mesh, FOURTH));
    let first = mesh.take_over(MEMBER, ROOT, &[FOUNDER, ATTACKER]);
    assert!(matches!(first, Some(Err(OperationError::Conflict(_)))), "{first:?}");
    assert_eq!(applied(&mesh, MEMBER), applied(&mesh, FOURTH));
    assert_eq!(
        mesh.take_over(MEMBER, ROOT, &[FOUNDER, ATTACKER]),
        Some(Ok(OperationResponse::Done))
    );
}

#[test]
fn takeover_is_rejected_for_a_working_mesh_or_without_the_root_key() {
    let mut mesh = Mesh::with_four_nodes();
    let refused =
        |response: Option<Result<OperationResponse, OperationError>>, text: &str| match response {
            Some(Err(OperationError::Refused(reason))) => {
                assert!(reason.contains(text), "{reason}")
            }
            other => panic!("{other:?}"),
        };
    refused(mesh.take_over(MEMBER, ROOT, &[FOUNDER, ATTACKER]), "still has a majority");
    mesh.lose(FOUNDER);
    mesh.lose(ATTACKER);
    mesh.advance(20);
    refused(mesh.take_over(MEMBER, ROOT, &[FOUNDER]), "votes and does not answer");
    refused(mesh.take_over(MEMBER, 2, &[FOUNDER, ATTACKER]), "not signed");
    assert_eq!(mesh.host(MEMBER).peer.leader(), None);
    // A member that sends such a takeover to others has no effect, either.
    let mesh_id = MeshId(key(ROOT).public());
    let takeover = Takeover {
        mesh: mesh_id,
        voter: node(FOURTH),
        start_index: LogIndex(9_000_000),
        lost_servers: [].into(),
    };
    let forged = SignedTakeover::issue(&key(2), &takeover);
    let at = mesh.index_of(node(MEMBER)).unwrap();
    mesh.send(FOURTH, at, &Message::Takeover(forged));
    assert!(!mesh.host(MEMBER).disk.contains_key(&DiskKey::Takeover));
}

fn removal(target: u8, by_operator: bool) -> SignedCommand {
    let (mesh, key, operator) = (MeshId(key(ROOT).public()), key(MEMBER), operator());
    let operator = by_operator.then_some(&operator);
    let command = ClusterCommand::Remove { node: node(target), person: "ann".to_owned() };
    SignedCommand::sign(CommandAuthor { mesh, key: &key, operator }, 1, LogIndex(9), command)
}

/// Two of three voters are lost, so that the log records nothing.
#[test]
fn a_removed_server_is_cut_off_without_a_quorum_and_stays_so_after_a_restart() {
    let mut mesh = Mesh::with_four_nodes();
    mesh.lose(FOUNDER);
    mesh.lose(ATTACKER);
    mesh.advance(15);
    let is_fourth_connected =
        |mesh: &Mesh| mesh.host(MEMBER).peer.connected().any(|it| it == node(FOURTH));
    assert!(is_fourth_connected(&mesh));
    let at = mesh.index_of(node(MEMBER)).unwrap();
    // Only an operator may remove a server.
    mesh.send(FOURTH, at, &Message::Removal(removal(FOURTH, false)));
    assert!(is_fourth_connected(&mesh));
    mesh.send(FOURTH, at, &Message::Removal(removal(FOURTH, true)));
    mesh.advance(1);
    assert!(!is_fourth_connected(&mesh));

    mesh.restart(MEMBER);
    assert!(!is_fourth_connected(&mesh));
}

#[test]
fn no_member_can_deliver_the_batches_of_a_voter_that_was_cut_off() {
    let mut mesh = Mesh::with_four_nodes();
    let at = mesh.index_of(node(FOURTH)).unwrap();
    mesh.send(MEMBER, at, &Message::Removal(removal(FOUNDER, true)));
    let applied = mesh.host(FOURTH).peer.cluster().applied();
    let (mesh_id, entries) = (MeshId(key(ROOT).public()), [CommittedEntry::Nothing]);
    let batch = SignedBatch::sign(&key(FOUNDER), mesh_id, applied.next(), &entries);
    mesh.send(MEMBER, at, &Message::Batches(vec![batch]));
    assert_eq!(mesh.host(FOURTH).peer.cluster().applied(), applied);
}

/// Whoever has stolen one operator's key must not be able to stop the mesh.
#[test]
fn removals_never_cut_off_the_majority_of_the_voters() {
    let mut mesh = Mesh::with_four_nodes();
    let at = mesh.index_of(node(FOURTH)).unwrap();
    for number in [FOUNDER, ATTACKER] {
        mesh.send(MEMBER, at, &Message::Removal(removal(number, true)));
    }
    mesh.advance(1);
    let connected: Vec<_> = mesh.host(FOURTH).peer.connected().collect();
    assert!(!connected.contains(&node(FOUNDER)) && connected.contains(&node(ATTACKER)));
    // The leader records the removal even if its author does not submit it.
    mesh.advance(40);
    assert!(!mesh.host(FOURTH).peer.cluster().members().contains_key(&node(FOUNDER)));
}

#[test]
fn mesh_keeps_its_majority_when_an_admin_removes_a_voter() {
    let mut mesh = Mesh::with_four_nodes();
    mesh.restart(MEMBER);
    let remove = |number: u8| {
        let node = format!("web-{number}").parse().unwrap();
        Operation::Remove { node, person: "ann".to_owned() }
    };
    mesh.submit(MEMBER, remove(ATTACKER));
    mesh.advance(30);
    assert_eq!(mesh.host(MEMBER).responses, [Ok(OperationResponse::Done)]);
    assert_eq!(mesh.host(MEMBER).peer.cluster().members().len(), 3);
    assert!(mesh.voter_ids(MEMBER).contains(&node(FOURTH)), "it votes in place of the removed one");
    // With one of the three voters away, the other two are needed.
    mesh.lose(FOUNDER);
    mesh.advance(10);
    mesh.submit(MEMBER, remove(FOURTH));
    mesh.advance(1);
    let Some(Err(OperationError::Refused(reason))) = mesh.host(MEMBER).responses.last() else {
        panic!("{:?}", mesh.host(MEMBER).responses)
    };
    assert!(reason.contains("the mesh has no majority"), "{reason}");
}

#[test]
fn removed_server_learns_of_its_removal_and_remembers_it() {
    let mut mesh = Mesh::with_four_nodes();
    let name = mesh.host(FOURTH).peer.config().name.clone();
    mesh.restart(FOUNDER);
    mesh.submit(FOUNDER, Operation::Remove { node: name, person: "ann".to_owned() });
    mesh.advance(10);
    mesh.restart(FOURTH);
    assert!(mesh.host(FOURTH).peer.is_removed());
    let Host { peer, disk, .. } = mesh.host(FOURTH);
    assert!(Node::start(peer.config().clone(), mesh.now, TODAY, disk).unwrap().is_removed());
}

#[test]
fn only_a_voter_is_believed_about_a_removal() {
    let mut mesh = Mesh::with_four_nodes();
    let frame = baton_base::codec::encode(&Message::Removed(()));
    let at = mesh.index_of(node(MEMBER)).unwrap();
    mesh.feed(at, Input::Control { from: node(FOURTH), frame });
    assert!(!mesh.host(MEMBER).peer.is_removed());
}
