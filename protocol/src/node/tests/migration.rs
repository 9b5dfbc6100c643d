//! Tests of how migrated servers agree on one state. `tests/released/` has real data to migrate.

use super::TODAY;
use super::attacks::{ATTACKER, FOUNDER, Host, MEMBER, Mesh, ROOT, key};
use crate::node::Node;
use crate::node::event::Operation;
use baton_base::codec;
use baton_base::disk::DiskKey;
use baton_base::id::Term;
use baton_rollout::state::ClusterState;

/// Returns a host that has migrated `state`, from a log that ends in `term`.
fn migrated(mesh: &mut Mesh, number: u8, mut state: ClusterState, term: u64) -> Host {
    state.mark_migrated(Term(term));
    let incarnation = mesh.host(number).disk[&DiskKey::Incarnation].clone();
    let disk = [
        (DiskKey::Incarnation, incarnation),
        (DiskKey::ClusterState, codec::encode(&state).into()),
    ];
    let mut config = mesh.host(number).peer.config().clone();
    // Several servers may have the root key.
    config.recovery_key = Some(key(ROOT));
    Host::new(Node::start(config, mesh.now, TODAY, &disk.into()).unwrap())
}

/// Returns a mesh, and its states before each of three new groups.
fn history() -> (Mesh, [ClusterState; 3]) {
    let mut mesh = Mesh::voters();
    mesh.restart(FOUNDER);
    mesh.advance(20);
    let states = ["a", "b", "c"].map(|group| {
        let state = mesh.host(FOUNDER).peer.cluster().clone();
        let (group, person) = (group.parse().unwrap(), String::new());
        mesh.submit(
            FOUNDER,
            Operation::EditGroup(Box::new(
                baton_rollout::log::command::ClusterCommand::SetGroupV7(
                    baton_rollout::group::stored_v7::SetGroup {
                        group,
                        change: Default::default(),
                        person,
                    },
                ),
            )),
        );
        mesh.advance(2);
        assert_eq!(mesh.host(FOUNDER).peer.cluster().groups().len(), state.groups().len() + 1);
        state
    });
    (mesh, states)
}

fn add(mesh: &mut Mesh, host: Host) {
    mesh.hosts.insert(0, host);
    mesh.connect(0);
    mesh.advance(30);
}

#[test]
fn new_log_waits_for_the_founder_and_a_majority_and_begins_with_the_newest_old_one() {
    // The founder's log ends in a lower term, so its last entry was never committed.
    let (mut old, [oldest, committed, longest]) = history();
    let mut mesh = Mesh { hosts: Vec::new(), now: old.now };
    add(&mut mesh, migrated(&mut old, FOUNDER, longest, 1));
    assert!(mesh.host(FOUNDER).peer.cluster().awaits_new_log());
    add(&mut mesh, migrated(&mut old, MEMBER, committed.clone(), 2));
    add(&mut mesh, migrated(&mut old, ATTACKER, oldest, 2));
    for Host { peer, .. } in &mesh.hosts {
        assert!(peer.leader().is_some() && peer.cluster().voters().voters.len() == 3);
        assert_eq!(peer.cluster().groups(), committed.groups());
    }
}

#[test]
fn no_other_server_begins_a_log_while_the_founder_is_a_member() {
    let (mut old, [state, ..]) = history();
    let mut mesh = Mesh { hosts: Vec::new(), now: old.now };
    for number in [MEMBER, ATTACKER] {
        add(&mut mesh, migrated(&mut old, number, state.clone(), 1));
    }
    assert!(mesh.hosts.iter().all(|host| host.peer.cluster().awaits_new_log()));
}

#[test]
fn founder_from_an_old_backup_follows_the_running_mesh() {
    let (mut mesh, [state, ..]) = history();
    let founder = migrated(&mut mesh, FOUNDER, state, 9);
    mesh.lose(FOUNDER);
    mesh.restart(MEMBER);
    mesh.restart(ATTACKER);
    mesh.advance(20);
    add(&mut mesh, founder);
    for Host { peer, .. } in &mesh.hosts {
        assert_eq!((peer.cluster().groups().len(), peer.cluster().awaits_new_log()), (4, false));
    }
}

#[test]
fn voter_that_has_lost_its_state_is_no_part_of_the_majority() {
    let (mut old, [stale, _, committed]) = history();
    let mut mesh = Mesh { hosts: Vec::new(), now: old.now };
    add(&mut mesh, migrated(&mut old, FOUNDER, stale, 1));
    let mut disk = old.host(MEMBER).disk.clone();
    disk.retain(|key, _| *key == DiskKey::Incarnation);
    let config = old.host(MEMBER).peer.config().clone();
    add(&mut mesh, Host::new(Node::start(config, old.now, TODAY, &disk).unwrap()));
    mesh.advance(60);
    assert!(mesh.host(FOUNDER).peer.cluster().awaits_new_log());
    add(&mut mesh, migrated(&mut old, ATTACKER, committed.clone(), 1));
    mesh.advance(60);
    for Host { peer, .. } in &mesh.hosts {
        assert_eq!(peer.cluster().groups(), committed.groups());
    }
}
