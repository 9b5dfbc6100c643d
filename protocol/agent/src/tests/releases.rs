//! Tests of which releases a node keeps on disk, and of their checks.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::holder::signed;
use super::mesh;
use crate::desired_state::DesiredState;
use crate::releases::{ManifestContents, StoreCommand, StoreEvent};
use crate::{Agent, Input, Output};
use baton_base::id::{Incarnation, ReleaseId, Sequence};
use baton_base::machine::Machine as _;
use baton_base::rng::Rng;
use baton_base::time::Instant;
use baton_rollout::release::prefetch::ReleaseHistory;

/// If staged releases were reported one by one, the agent could prune in between. The store would
/// then drop a release that is not reported yet, and the agent would later count it as staged.
#[test]
fn releases_reported_as_staged_are_never_pruned_at_startup() {
    let mut agent = Agent::new(mesh(), Incarnation(1), [].into(), None, [].into(), Rng::new(1));
    let contents = ManifestContents { chunks: Arc::new([]), service: None };
    let staged = [5, 4, 3, 2, 6].map(|sequence| (signed(sequence), contents.clone())).to_vec();
    agent.handle(Instant::ZERO, Input::Store(StoreEvent::Loaded { staged }));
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
fn agent_with(sequences: impl IntoIterator<Item = u64>, history: ReleaseHistory) -> Agent {
    let mut agent = Agent::new(mesh(), Incarnation(1), [].into(), None, [].into(), Rng::new(1));
    let contents = ManifestContents { chunks: Arc::new([]), service: None };
    let staged = sequences.into_iter().map(|sequence| (signed(sequence), contents.clone()));
    agent.handle(Instant::ZERO, Input::Store(StoreEvent::Loaded { staged: staged.collect() }));
    let histories = [("web".parse().unwrap(), history)].into();
    let desired =
        DesiredState { incarnation: Some(Incarnation(1)), histories, ..DesiredState::default() };
    agent.handle(Instant::ZERO, Input::DesiredState(Box::new(desired)));
    agent
}

fn history(last: u64, returnable: &[u64], failed: &[u64]) -> ReleaseHistory {
    let release = |sequence: &u64| signed(*sequence).id();
    ReleaseHistory {
        seeded_ahead: Vec::new(),
        service: "web".parse().unwrap(),
        sequence: Some(Sequence(last)),
        rollback_targets: returnable.iter().map(release).collect(),
        failed: failed.iter().map(release).collect(),
    }
}

/// Returns the sequences of the agent's releases.
fn kept(agent: &Agent) -> Vec<u64> {
    let staged = agent.report(Instant::ZERO).staged;
    (1..30).filter(|sequence| staged.contains(&signed(*sequence).id())).collect()
}

/// Newer releases that failed must not displace the rollback target.
#[test]
fn rollback_targets_stay_and_releases_that_cannot_run_are_deleted() {
    let agent = agent_with(1..=9, history(6, &[5, 2, 1], &[3, 4]));
    assert_eq!(kept(&agent), [1, 2, 5, 7, 8, 9]);
}

#[test]
fn needed_release_is_fetched_beside_any_number_of_kept_ones() {
    let targets = Vec::from_iter(1..=100);
    let mut agent = agent_with(1..=100, history(100, &targets, &[]));
    agent.handle(Instant::ZERO, Input::Announced(signed(101)));
    let report = agent.report(Instant::ZERO);
    assert_eq!((report.staged.len(), report.fetching.len()), (100, 1));
}

#[test]
fn full_disk_evicts_failed_releases_first_and_then_the_oldest() {
    let mut agent = agent_with([1, 2, 5, 7, 8, 9], history(6, &[5, 2, 1], &[8]));
    let mut went = Vec::new();
    loop {
        let before: BTreeSet<u64> = kept(&agent).into_iter().collect();
        agent.handle(Instant::ZERO, Input::Store(StoreEvent::NoRoomToSeed { missing_bytes: 1 }));
        let after = kept(&agent).into_iter().collect();
        let Some(gone) = before.difference(&after).next() else { break };
        went.push(*gone);
    }
    assert_eq!(went, [8, 1, 2, 5, 7, 9]);
}

#[test]
fn nothing_is_evicted_for_a_release_that_would_not_fit_anyway() {
    let mut agent = agent_with([1, 2, 5], history(6, &[5, 2, 1], &[]));
    agent.handle(Instant::ZERO, Input::Store(StoreEvent::NoRoomToSeed { missing_bytes: 4 }));
    assert_eq!(kept(&agent), [1, 2, 5]);
    agent.handle(Instant::ZERO, Input::Store(StoreEvent::NoRoomToSeed { missing_bytes: 2 }));
    assert_eq!(kept(&agent), [5]);
}

/// Otherwise two releases that do not both fit would displace each other forever.
#[test]
fn release_evicts_only_lower_ranked_releases() {
    let mut agent = agent_with([1, 7], history(6, &[1], &[]));
    agent.handle(Instant::ZERO, Input::Announced(signed(8)));
    let release: ReleaseId = signed(8).id();
    let full =
        || Input::Store(StoreEvent::NoRoom { release, missing_bytes: 1, reason: "full".into() });
    agent.handle(Instant::ZERO, full());
    assert_eq!(kept(&agent), [7]);
    agent.handle(Instant::ZERO, full());
    assert!(kept(&agent).is_empty());
    agent.handle(Instant::ZERO, Input::Announced(signed(7)));
    let (release, reason) = (signed(7).id(), "full".to_owned());
    agent.handle(
        Instant::ZERO,
        Input::Store(StoreEvent::NoRoom { release, missing_bytes: 1, reason }),
    );
    let fetching: Vec<_> = agent.report(Instant::ZERO).fetching.into_keys().collect();
    assert!(fetching.contains(&signed(8).id()), "{fetching:?}");
}

/// The store keeps a seeded release until `Retain` names it for the first time.
#[test]
fn locally_seeded_release_is_listed_in_retain() {
    let mut agent = agent_with([], history(6, &[], &[]));
    let contents = ManifestContents { chunks: Arc::new([]), service: None };
    let seeded = StoreEvent::Present { header: signed(7), contents, origin: true };
    agent.handle(Instant::ZERO, Input::Store(seeded));
    let named = |output: Output| match output {
        Output::Store(StoreCommand::Retain { keep }) => keep.contains(&signed(7).id()),
        _ => false,
    };
    assert!(core::iter::from_fn(|| agent.poll_output()).any(named));
}

/// To roll back to a release that no node has any more, an operator seeds it again.
#[test]
fn an_old_release_that_is_seeded_again_stays_until_it_is_rolled_out() {
    let mut agent = agent_with([5, 6, 7], history(6, &[5], &[]));
    let contents = ManifestContents { chunks: Arc::new([]), service: None };
    let seeded = StoreEvent::Present { header: signed(1), contents, origin: true };
    agent.handle(Instant::ZERO, Input::Store(seeded));
    agent.handle(Instant::ZERO, Input::Announced(signed(8)));
    assert_eq!(kept(&agent), [1, 5, 7]);
}

#[test]
fn a_seed_sends_its_release_once_and_counts_it_as_staged_only_after_the_sync() {
    let mut agent = agent_with([], history(1, &[], &[]));
    let (header, contents) = (signed(2), ManifestContents { chunks: Arc::new([]), service: None });
    let mut take = |event| {
        agent.handle(Instant::ZERO, Input::Store(event));
        let outputs = Vec::from_iter(std::iter::from_fn(|| agent.poll_output()));
        let sent = outputs
            .iter()
            .filter(|output| matches!(output, Output::Want(want) if want.is_origin))
            .count();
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
fn check_requested_during_another_check_runs_afterward() {
    let mut agent = agent_with([1], history(1, &[1], &[]));
    let release = signed(1).id();
    let mut checks = |input| {
        agent.handle(Instant::ZERO, input);
        let outputs = std::iter::from_fn(|| agent.poll_output());
        let count = outputs
            .filter(|output| matches!(output, Output::Store(StoreCommand::Check { .. })))
            .count();
        (count, agent.release_manager().is_startable(release))
    };
    let sound = || Input::Store(StoreEvent::Checked { release, damage: None });
    let inputs = [Input::Scrub, Input::Scrub, sound(), sound()];
    assert_eq!(inputs.map(&mut checks), [(1, false), (0, false), (1, false), (0, true)]);
}

#[test]
fn corrupt_release_is_not_startable_and_is_fetched_again() {
    let (mut agent, release) = (agent_with([1], history(1, &[1], &[])), signed(1).id());
    agent.handle(Instant::ZERO, Input::Store(StoreEvent::Corrupt { release }));
    assert!(!agent.release_manager().is_startable(release));
    let damage = Some("a file".to_owned());
    agent.handle(Instant::ZERO, Input::Store(StoreEvent::Checked { release, damage }));
    let mut outputs = std::iter::from_fn(|| agent.poll_output());
    assert!(outputs.any(|output| output == Output::Store(StoreCommand::Prepare { release })));
}
