//! Retention of releases on a node's disk.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::holder::signed;
use super::mesh;
use crate::agent::desired_state::DesiredState;
use crate::agent::releases::{Contents, StoreCommand, StoreEvent};
use crate::agent::retention::History;
use crate::agent::{Agent, Input, Output};
use baton_base::id::{Incarnation, ReleaseId, Sequence};
use baton_base::machine::Machine;
use baton_base::rng::Rng;
use baton_base::time::Instant;

/// If staged releases were reported one by one, the agent could learn in between what it needs. The store would then
/// drop one that is not reported yet, but is taken for staged later.
#[test]
fn what_is_found_staged_is_on_the_disk_still_when_it_is_taken_for_staged() {
    let mut agent = Agent::new(mesh(), Incarnation(1), [].into(), None, [].into(), Rng::new(1));
    let contents = Contents { chunks: Arc::new([]), service: None };
    let staged = [5, 4, 3, 2, 6].map(|sequence| (signed(sequence), contents.clone())).to_vec();
    agent.handle(Instant::ZERO, Input::Store(StoreEvent::Found { staged }));
    let desired = DesiredState { incarnation: Some(Incarnation(1)), ..DesiredState::default() };
    agent.handle(Instant::ZERO, Input::DesiredState(Box::new(desired)));
    let mut kept = Vec::new();
    while let Some(output) = agent.poll_output() {
        if let Output::Store(StoreCommand::Retain { keep }) = output {
            kept.push(keep);
        }
    }
    assert!(!kept.is_empty(), "there is more than it needs");
    let believed = agent.report(Instant::ZERO).staged;
    assert!(believed.contains(&signed(6).id()));
    assert!(kept.iter().all(|keep| believed.iter().all(|id| keep.contains(id))), "{kept:?}");
}

/// Creates an agent with these releases on disk, and a group with this history.
fn keeper(sequences: impl IntoIterator<Item = u64>, history: History) -> Agent {
    let mut agent = Agent::new(mesh(), Incarnation(1), [].into(), None, [].into(), Rng::new(1));
    let contents = Contents { chunks: Arc::new([]), service: None };
    let staged = sequences.into_iter().map(|sequence| (signed(sequence), contents.clone()));
    agent.handle(Instant::ZERO, Input::Store(StoreEvent::Found { staged: staged.collect() }));
    let histories = [("web".parse().unwrap(), history)].into();
    let desired =
        DesiredState { incarnation: Some(Incarnation(1)), histories, ..DesiredState::default() };
    agent.handle(Instant::ZERO, Input::DesiredState(Box::new(desired)));
    agent
}

fn history(last: u64, returnable: &[u64], failed: &[u64]) -> History {
    let release = |sequence: &u64| signed(*sequence).id();
    History {
        service: "web".parse().unwrap(),
        sequence: Some(Sequence(last)),
        returnable: returnable.iter().map(release).collect(),
        failed: failed.iter().map(release).collect(),
    }
}

/// Returns the sequences of the agent's releases.
fn kept(agent: &Agent) -> Vec<u64> {
    let staged = agent.report(Instant::ZERO).staged;
    (1..30).filter(|sequence| staged.contains(&signed(*sequence).id())).collect()
}

/// Newer releases that failed must not displace the release to go back to.
#[test]
fn what_was_in_service_stays_and_what_can_never_run_goes() {
    let agent = keeper(1..=9, history(6, &[5, 2, 1], &[3, 4]));
    assert_eq!(kept(&agent), [1, 2, 5, 7, 8, 9]);
}

#[test]
fn where_the_disk_is_full_the_failed_go_first_and_then_the_oldest() {
    let mut agent = keeper([1, 2, 5, 7, 8, 9], history(6, &[5, 2, 1], &[8]));
    let mut went = Vec::new();
    loop {
        let before: BTreeSet<u64> = kept(&agent).into_iter().collect();
        agent.handle(Instant::ZERO, Input::Store(StoreEvent::NoRoomToSeed { missing: 1 }));
        let after = kept(&agent).into_iter().collect();
        let Some(gone) = before.difference(&after).next() else { break };
        went.push(*gone);
    }
    assert_eq!(went, [8, 1, 2, 5, 7, 9]);
}

#[test]
fn nothing_is_deleted_for_a_release_that_would_not_fit_all_the_same() {
    let mut agent = keeper([1, 2, 5], history(6, &[5, 2, 1], &[]));
    agent.handle(Instant::ZERO, Input::Store(StoreEvent::NoRoomToSeed { missing: 4 }));
    assert_eq!(kept(&agent), [1, 2, 5]);
    agent.handle(Instant::ZERO, Input::Store(StoreEvent::NoRoomToSeed { missing: 2 }));
    assert_eq!(kept(&agent), [5]);
}

/// Otherwise two releases that do not both fit would displace each other forever.
#[test]
fn a_release_without_room_drives_out_only_what_is_worth_less() {
    let mut agent = keeper([1, 7], history(6, &[1], &[]));
    agent.handle(Instant::ZERO, Input::Heard(signed(8)));
    let release: ReleaseId = signed(8).id();
    let full = || Input::Store(StoreEvent::NoRoom { release, missing: 1, reason: "full".into() });
    agent.handle(Instant::ZERO, full());
    assert_eq!(kept(&agent), [7]);
    agent.handle(Instant::ZERO, full());
    assert!(kept(&agent).is_empty());
    agent.handle(Instant::ZERO, Input::Heard(signed(7)));
    let (release, reason) = (signed(7).id(), "full".to_owned());
    agent.handle(Instant::ZERO, Input::Store(StoreEvent::NoRoom { release, missing: 1, reason }));
    let fetching: Vec<_> = agent.report(Instant::ZERO).fetching.into_keys().collect();
    assert!(fetching.contains(&signed(8).id()), "{fetching:?}");
}

/// The store keeps a seeded release until `Retain` names it for the first time.
#[test]
fn a_release_that_is_seeded_here_is_named_to_the_store() {
    let mut agent = keeper([], history(6, &[], &[]));
    let contents = Contents { chunks: Arc::new([]), service: None };
    let seeded = StoreEvent::Present { header: signed(7), contents, origin: true };
    agent.handle(Instant::ZERO, Input::Store(seeded));
    let named = |output: Output| match output {
        Output::Store(StoreCommand::Retain { keep }) => keep.contains(&signed(7).id()),
        _ => false,
    };
    assert!(core::iter::from_fn(|| agent.poll_output()).any(named));
}

/// To go back to a release that no node has any more, an operator seeds it again.
#[test]
fn an_old_release_that_is_seeded_again_stays_until_it_is_rolled_out() {
    let mut agent = keeper([5, 6, 7], history(6, &[5], &[]));
    let contents = Contents { chunks: Arc::new([]), service: None };
    let seeded = StoreEvent::Present { header: signed(1), contents, origin: true };
    agent.handle(Instant::ZERO, Input::Store(seeded));
    agent.handle(Instant::ZERO, Input::Heard(signed(8)));
    assert_eq!(kept(&agent), [1, 5, 7]);
}

#[test]
fn a_seed_sends_its_release_once_and_counts_it_as_staged_only_after_the_sync() {
    let mut agent = keeper([], history(1, &[], &[]));
    let (header, contents) = (signed(2), Contents { chunks: Arc::new([]), service: None });
    let mut take = |event| {
        agent.handle(Instant::ZERO, Input::Store(event));
        let outputs = Vec::from_iter(std::iter::from_fn(|| agent.poll_output()));
        let sent =
            outputs.iter().filter(|it| matches!(it, Output::Want(want) if want.origin)).count();
        let is_published = outputs.iter().any(|it| matches!(it, Output::Publish(_)));
        (sent, is_published, agent.report(Instant::ZERO).staged.len())
    };
    assert_eq!(
        take(StoreEvent::Offered { header: header.clone(), contents: contents.clone() }),
        (2, true, 0)
    );
    assert_eq!(take(StoreEvent::Present { header, contents, origin: true }), (0, true, 1));
}

#[test]
fn a_check_that_is_asked_for_during_another_one_follows_it() {
    let mut agent = keeper([1], history(1, &[1], &[]));
    let release = signed(1).id();
    let mut checks = |input| {
        agent.handle(Instant::ZERO, input);
        let outputs = std::iter::from_fn(|| agent.poll_output());
        let count =
            outputs.filter(|it| matches!(it, Output::Store(StoreCommand::Check { .. }))).count();
        (count, agent.library().is_startable(release))
    };
    let sound = || Input::Store(StoreEvent::Checked { release, damage: None });
    let inputs = [Input::Scrub, Input::Scrub, sound(), sound()];
    assert_eq!(inputs.map(&mut checks), [(1, false), (0, false), (1, false), (0, true)]);
}

#[test]
fn a_release_that_the_scrub_finds_corrupt_starts_no_more_and_is_fetched_again() {
    let (mut agent, release) = (keeper([1], history(1, &[1], &[])), signed(1).id());
    agent.handle(Instant::ZERO, Input::Store(StoreEvent::Corrupt { release }));
    assert!(!agent.library().is_startable(release));
    let damage = Some("a file".to_owned());
    agent.handle(Instant::ZERO, Input::Store(StoreEvent::Checked { release, damage }));
    let mut outputs = std::iter::from_fn(|| agent.poll_output());
    assert!(outputs.any(|output| output == Output::Store(StoreCommand::Prepare { release })));
}
