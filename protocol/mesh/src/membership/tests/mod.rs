//! Tests of membership in a simulated network.

mod net;

use core::time::Duration;

use crate::membership::view::NEIGHBORS_MIN;
use crate::membership::{ConnectionCommand, ConnectionEvent, Input, Membership, Output};
use baton_base::level::Level;
use baton_base::machine::Machine as _;
use baton_base::rng::Rng;
use baton_base::time::Instant;

use net::{Net, SECOND, address, node_id, roster, shared};

const NEIGHBORS_MAX: usize = 32;

#[test]
fn twenty_nodes_form_a_full_mesh_with_one_dial_per_link() {
    let mut net = Net::started(&roster(20, 3), 1);
    net.run(10 * SECOND);
    assert_eq!(net.links.len(), 190);
    assert_eq!((net.dials(), net.duplicate_dials), (190, 0));
}

/// Once all connections are open, none needs to be dialed or closed any more.
#[test]
fn idle_mesh_keeps_its_connections() {
    for count in [20, 200] {
        let mut net = Net::started(&roster(count, 4), 2);
        net.run(20 * SECOND);
        let (links, dials) = (net.links.clone(), net.dials());
        net.run(60 * SECOND);
        assert!((&net.links, net.dials()) == (&links, dials), "{count}");
        assert!(net.hosts.iter().all(|host| host.writes <= 2), "the book is written rarely");
    }
}

#[test]
fn nodes_of_a_large_mesh_have_about_thirty_neighbors_for_any_zone_count() {
    for zones in [1, 2, 3, 5, 10, 40, 200] {
        let mut net = Net::started(&roster(200, zones), 3);
        net.run(5 * SECOND);
        let others = |at: usize| net.neighbors(at).into_iter().filter(|other| *other >= 5).count();
        let degrees: Vec<_> = (5..200).map(|at| net.neighbors(at).len()).collect();
        let (least, most) = (*degrees.iter().min().unwrap(), *degrees.iter().max().unwrap());
        println!("{zones} zones: {least} to {most} neighbors, {} dials", net.dials());
        assert!(least >= NEIGHBORS_MIN && most <= NEIGHBORS_MAX, "{least} to {most}");
        assert!((0..5).all(|voter| others(voter) <= NEIGHBORS_MAX));
        assert!((0..5).all(|a| (a + 1..5).all(|b| net.links.contains(&(a, b)))), "voters");
        assert!(net.is_connected(|_| true));
        assert!(net.dials() <= net.links.len() * 11 / 10, "{} dials", net.dials());
    }
}

/// The meshes are so small that the same nodes are next to each other on several rings.
#[test]
fn mesh_just_above_the_full_mesh_limit_keeps_the_neighbor_minimum() {
    for (count, zones) in [(65, 1), (65, 3), (66, 30), (70, 2), (80, 1), (100, 5)] {
        let mut net = Net::started(&roster(count, zones), 3);
        net.run(5 * SECOND);
        let degrees = (5..count).map(|at| net.neighbors(at).len());
        let (least, most) = (degrees.clone().min().unwrap(), degrees.max().unwrap());
        println!("{count} in {zones} zones: {least} to {most} neighbors");
        assert!(least >= NEIGHBORS_MIN && most <= NEIGHBORS_MAX, "{least} to {most}");
    }
}

/// All nodes are connected to the leader. If it were near to all, it would have to pass everything
/// on to all of them.
#[test]
fn leader_has_no_extra_neighbors_and_both_ends_agree() {
    for (count, zones) in [(65, 1), (66, 30), (70, 2), (100, 3)] {
        let mut net = Net::started(&roster(count, zones), 3);
        let leader = 7;
        for at in 0..count {
            net.feed(at, Input::Leader(Some(node_id(leader))));
        }
        net.run(5 * SECOND);
        assert_eq!(net.neighbors(leader).len(), count - 1);
        for (at, host) in net.hosts.iter().enumerate() {
            let near = host.near.len();
            assert!((NEIGHBORS_MIN..=NEIGHBORS_MAX + 4).contains(&near), "{at}: {near}");
            assert!(host.near.iter().all(|other| net.hosts[*other].near.contains(&at)), "{at}");
        }
    }
}

#[test]
fn neighbors_change_with_the_roster() {
    let mut net = Net::started(&roster(100, 3), 3);
    net.set_roster(&roster(64, 3));
    net.run(5 * SECOND);
    let all_but = |at: usize| (0..64).filter(move |other| *other != at);
    assert!((0..64).all(|at| all_but(at).all(|other| net.hosts[at].near.contains(&other))));
    net.set_roster(&roster(100, 3));
    net.run(5 * SECOND);
    for (at, host) in net.hosts.iter().enumerate() {
        assert!((NEIGHBORS_MIN..=NEIGHBORS_MAX + 4).contains(&host.near.len()), "{at}");
        assert!(host.near.iter().all(|other| net.hosts[*other].near.contains(&at)), "{at}");
    }
}

#[test]
fn nodes_agree_on_neighbors_when_rosters_arrive_at_different_times() {
    let mut net = Net::new(100, 3);
    let mut rng = Rng::new(1);
    for members in [70, 100, 66, 90] {
        for at in 0..100 {
            match at < members {
                true if net.hosts[at].membership.is_none() => net.start(at),
                false => net.crash(at),
                true => {}
            }
        }
        let mut order: Vec<_> = (0..members).collect();
        rng.shuffle(&mut order);
        for at in order {
            net.feed(at, Input::Roster(shared(&roster(members, 3))));
            net.feed(at, Input::Leader(Some(node_id(7))));
            net.run(Duration::from_millis(rng.below(100)));
        }
        net.run(40 * SECOND);
        for (at, host) in net.hosts[..members].iter().enumerate() {
            let near = host.near.len();
            assert!((NEIGHBORS_MIN..=NEIGHBORS_MAX + 4).contains(&near), "{at}: {near}");
            assert!(host.near.iter().all(|other| net.hosts[*other].near.contains(&at)), "{at}");
        }
    }
}

#[test]
fn removed_member_does_not_become_a_neighbor() {
    let mut membership = Membership::new(node_id(0), 1);
    let mut outputs = |input: Input| {
        membership.handle(Instant::ZERO, input);
        core::iter::from_fn(|| membership.poll_output()).collect::<Vec<_>>()
    };
    outputs(Input::Roster(shared(&roster(100, 3))));
    let is_near = |output: &Output| matches!(output, Output::Near { .. });
    let mut far = 0;
    for node in (1..100).map(node_id) {
        outputs(Input::Connection(ConnectionEvent::Connected {
            node,
            address: None,
            level: Level::HIGHEST,
        }));
        far += usize::from(!outputs(Input::Admitted { node }).iter().any(is_near));
    }
    assert!(far > 50, "{far}");
    let after = outputs(Input::Roster(shared(&roster(1, 3))));
    let hang_ups = after
        .iter()
        .filter(|output| matches!(output, Output::Connection(ConnectionCommand::HangUp { .. })))
        .count();
    assert_eq!((hang_ups, after.iter().any(is_near)), (99, false));
}

#[test]
fn neighbor_is_reported_again_when_its_zone_changes() {
    let mut membership = Membership::new(node_id(0), 1);
    let mut near = |input: Input| {
        membership.handle(Instant::ZERO, input);
        let outputs = core::iter::from_fn(|| membership.poll_output());
        let zones = outputs.filter_map(|output| match output {
            Output::Near { zone, .. } => Some(zone.map(|zone| zone.to_string())),
            _ => None,
        });
        zones.collect::<Vec<_>>()
    };
    let node = node_id(1);
    near(Input::Connection(ConnectionEvent::Connected {
        node,
        address: None,
        level: Level::HIGHEST,
    }));
    assert_eq!(near(Input::Admitted { node }), [None], "it has not learnt yet who is a member");
    assert_eq!(near(Input::Roster(shared(&roster(2, 2)))), [Some("zone1".to_owned())]);
}

#[test]
fn most_links_stay_within_a_zone_and_all_zones_are_linked() {
    let mut net = Net::started(&roster(200, 4), 4);
    net.run(20 * SECOND);
    let same_zone =
        net.links.iter().filter(|(a, b)| a % 4 == b % 4).count() * 100 / net.links.len();
    assert!((60..75).contains(&same_zone), "{same_zone} % of the links are within a zone");
    for (a, b) in [(0, 1), (0, 2), (0, 3), (1, 2), (1, 3), (2, 3)] {
        let across = net.links.iter().filter(|(x, y)| [(a, b), (b, a)].contains(&(x % 4, y % 4)));
        assert!(across.count() > 20);
    }
}

#[test]
fn mesh_stays_connected_after_losing_a_third_of_its_nodes() {
    for seed in 0..20 {
        let mut net = Net::started(&roster(200, 4), 5);
        net.run(5 * SECOND);
        let mut hosts: Vec<_> = (0..200).collect();
        Rng::new(seed).shuffle(&mut hosts);
        for at in &hosts[..60] {
            net.crash(*at);
        }
        assert!(net.is_connected(|at| net.hosts[at].membership.is_some()), "seed {seed}");
    }
}

/// A node that is down for long is dialed now and then, and is back in the mesh soon after it is
/// up.
#[test]
fn dead_node_is_dialed_rarely_but_indefinitely() {
    let mut net = Net::started(&roster(20, 3), 6);
    net.run(10 * SECOND);
    net.crash(7);
    let before = net.dials();
    net.run(600 * SECOND);
    let dials = net.dials() - before;
    assert!((19 * 50..=19 * 90).contains(&dials), "{dials} dials of 19 nodes in ten minutes");
    net.start(7);
    net.feed(7, Input::Roster(shared(&roster(20, 3))));
    net.run(3 * SECOND);
    assert_eq!(net.neighbors(7).len(), 19);
}

#[test]
fn partition_heals_within_the_maximum_backoff() {
    for count in [20, 200] {
        let mut net = Net::started(&roster(count, 4), 7);
        net.run(10 * SECOND);
        let links = net.links.clone();
        net.split(count / 3);
        net.run(60 * SECOND);
        net.split_at = None;
        net.run(13 * SECOND);
        let lost = links.difference(&net.links).count();
        assert_eq!(lost, 0, "links that did not come back");
    }
}

#[test]
fn one_bootstrap_address_is_enough_to_join() {
    let mut net = Net::started(&roster(19, 3), 8);
    net.hosts.push(net::Host::default());
    net.run(5 * SECOND);
    net.start(19);
    net.feed(19, Input::Bootstrap(vec![address(19), address(4)]));
    net.run(2 * SECOND);
    assert_eq!(net.neighbors(19), vec![4]);
    // The node is accepted as a member.
    net.set_roster(&roster(20, 3));
    net.run(5 * SECOND);
    assert_eq!(net.neighbors(19).len(), 19);
    assert_eq!((net.duplicate_dials, net.hosts[19].self_dials), (0, 1));
}

/// Two joining nodes that found only each other must keep dialing.
#[test]
fn joining_node_keeps_dialing_all_bootstrap_addresses() {
    let mut net = Net::new(3, 9);
    for at in [0, 1] {
        net.start(at);
        net.feed(at, Input::Bootstrap(vec![address(0), address(1), address(2)]));
    }
    net.run(60 * SECOND);
    assert_eq!(net.neighbors(0), vec![1]);
    net.start(2);
    net.run(13 * SECOND);
    assert_eq!(net.neighbors(2), vec![0, 1]);
}

#[test]
fn node_reconnects_from_its_address_book_without_bootstrap_addresses() {
    let mut net = Net::started(&roster(200, 3), 10);
    net.run(30 * SECOND);
    net.crash(11);
    for at in 100..200 {
        net.crash(at);
    }
    let book = net.hosts[11].book.clone().unwrap();
    net.start(11);
    net.feed(11, Input::Bootstrap(vec!["gone:1".parse().unwrap()]));
    net.feed(11, Input::RestoreAddressBook(book));
    let before = net.hosts[11].dials;
    net.run(3 * SECOND);
    assert!(!net.neighbors(11).is_empty());
    assert!(net.hosts[11].dials - before < 40, "it does not dial the whole book at once");
}

#[test]
fn corrupt_address_book_is_ignored() {
    let mut membership = Membership::new(node_id(0), 1);
    for book in [vec![], vec![1, 255, 255], b"\x01garbage".to_vec()] {
        membership.handle(Instant::ZERO, Input::RestoreAddressBook(book));
    }
    assert_eq!(membership.poll_output(), None);
}

#[test]
fn removed_member_is_disconnected_and_not_dialed_again() {
    let mut net = Net::started(&roster(20, 3), 11);
    net.run(10 * SECOND);
    let rest = roster(19, 3);
    for at in 0..19 {
        net.feed(at, Input::Roster(shared(&rest)));
    }
    assert_eq!(net.neighbors(19), Vec::<usize>::new());
    net.crash(19);
    let dials = net.dials();
    net.run(60 * SECOND);
    assert_eq!(net.dials(), dials);
}

#[test]
fn growing_mesh_closes_unneeded_links() {
    let mut net = Net::started(&roster(60, 3), 12);
    net.run(10 * SECOND);
    assert_eq!(net.links.len(), 60 * 59 / 2);
    for at in 60..200 {
        net.hosts.push(net::Host::default());
        net.start(at);
    }
    net.set_roster(&roster(200, 3));
    net.run(60 * SECOND);
    let most = (5..200).map(|at| net.neighbors(at).len()).max().unwrap();
    assert!(most <= NEIGHBORS_MAX, "{most}");
    assert!(net.is_connected(|_| true));
}

#[test]
fn all_nodes_connect_to_the_current_leader() {
    let mut net = Net::started(&roster(200, 3), 13);
    net.run(10 * SECOND);
    for leader in [2, 4] {
        for at in 0..200 {
            net.feed(at, Input::Leader(Some(node_id(leader))));
        }
        net.run(2 * SECOND);
        assert_eq!(net.neighbors(leader).len(), 199);
    }
    net.run(40 * SECOND);
    assert!(net.neighbors(2).len() < 40, "the old leader is left");
}

#[test]
fn connected_node_that_sends_nothing_counts_as_unreachable() {
    let mut net = Net::started(&roster(3, 1), 14);
    net.run(10 * SECOND);
    let is_heard = |net: &Net| {
        let membership = net.hosts[0].membership.as_ref().unwrap();
        membership.connections.get(&node_id(1)).is_some_and(|link| membership.is_alive(link))
    };
    assert!(is_heard(&net));
    net.hosts[1].mute = true;
    net.run(4 * SECOND);
    assert!(is_heard(&net));
    net.run(3 * SECOND);
    assert!(!is_heard(&net));
    assert_eq!(net.neighbors(0), vec![1, 2]);
    net.hosts[1].mute = false;
    net.run(2 * SECOND);
    assert!(is_heard(&net));
    net.cut(0, 1);
    assert!(!is_heard(&net));
}

/// A connection that is closed as soon as it opens must not be opened four times a second.
#[test]
fn node_that_disconnects_at_once_is_dialed_with_backoff() {
    let mut membership = Membership::new(node_id(0), 1);
    membership.handle(Instant::ZERO, Input::Roster(shared(&roster(2, 1))));
    let mut dials = 0;
    for tick in 0..2400 {
        let now = Instant::ZERO.after(Duration::from_millis(50) * tick);
        membership.handle(now, Input::Timeout);
        while let Some(output) = membership.poll_output() {
            let Output::Connection(ConnectionCommand::Dial { address, .. }) = output else {
                continue;
            };
            dials += 1;
            let node = node_id(1);
            let address = Some(address);
            membership.handle(
                now,
                Input::Connection(ConnectionEvent::Connected {
                    node,
                    address,
                    level: Level::HIGHEST,
                }),
            );
            membership.handle(now, Input::Connection(ConnectionEvent::Disconnected { node }));
        }
    }
    assert!((10..30).contains(&dials), "{dials} dials in two minutes");
}

#[test]
fn an_address_that_leads_to_the_node_itself_is_dialed_once() {
    let mut membership = Membership::new(node_id(0), 1);
    membership.handle(Instant::ZERO, Input::Bootstrap(vec![address(0)]));
    let dial =
        Output::Connection(ConnectionCommand::Dial { address: address(0), expected_node: None });
    assert_eq!(membership.poll_output(), Some(dial));
    let node = node_id(0);
    let connected = Input::Connection(ConnectionEvent::Connected {
        node,
        address: Some(address(0)),
        level: Level::HIGHEST,
    });
    membership.handle(Instant::ZERO, connected);
    assert!(matches!(
        membership.poll_output(),
        Some(Output::Connection(ConnectionCommand::HangUp { .. }))
    ));
    for second in 0..100 {
        membership.handle(Instant::ZERO.after(SECOND * second), Input::Timeout);
        assert_eq!(membership.poll_output(), None);
    }
}

#[test]
fn the_address_that_worked_is_tried_first_from_then_on() {
    let mut members = roster(2, 1);
    let two = ["dead:1", "good:1"].map(|text| text.parse().unwrap());
    members[1].addresses = two.to_vec();
    let mut membership = Membership::new(node_id(0), 1);
    let mut now = Instant::ZERO;
    let mut wait_for_dial = |membership: &mut Membership| loop {
        if let Some(Output::Connection(ConnectionCommand::Dial { address, .. })) =
            membership.poll_output()
        {
            return (now, address);
        }
        now = now.after(Duration::from_millis(50));
        membership.handle(now, Input::Timeout);
    };
    membership.handle(Instant::ZERO, Input::Roster(shared(&members)));
    assert_eq!(wait_for_dial(&mut membership).1, two[0]);
    let (at, second) = wait_for_dial(&mut membership);
    assert_eq!(second, two[1], "the first does not answer");
    let node = node_id(1);
    membership.handle(
        at,
        Input::Connection(ConnectionEvent::Connected {
            node,
            address: Some(second),
            level: Level::HIGHEST,
        }),
    );
    membership.handle(at, Input::Admitted { node });
    membership
        .handle(at.after(10 * SECOND), Input::Connection(ConnectionEvent::Disconnected { node }));
    assert_eq!(wait_for_dial(&mut membership).1, two[1]);
}

#[test]
fn a_seed_gives_the_same_trace_each_time() {
    let run = |seed| {
        let mut net = Net::started(&roster(30, 3), seed);
        net.run(10 * SECOND);
        net.split(9);
        net.run(60 * SECOND);
        net.trace
    };
    assert_eq!(run(1), run(1));
    assert_ne!(run(1), run(2));
}
