//! Model check of every interleaving of grant, act and close, on the real [`ClusterState`]. The
//! model has two holders, of which one may be down, three voters whose logs a new leader
//! overwrites, and messages that arrive arbitrarily late or never.
//!
//! The voters are the abstract ones of the Raft paper (Ongaro and Ousterhout, "In Search of an
//! Understandable Consensus Algorithm", 2014, figure 2). The holders reimplement the rules of
//! `agent/controller`. Only [`ClusterState::apply`] decides the result of a log. The bounds are
//! small on purpose, so that the search is exhaustive.
//!
//! - `state`: types of the model
//! - `founding`: initial mesh
//! - `log`: results of logs
//! - `transitions`: possible actions, and the properties that must hold

mod founding;
mod log;
mod state;
mod transitions;

use std::collections::BTreeSet;

use stateright::{Checker, HasDiscoveries, Model};

use log::PermitModel;
use state::{Bounds, Mistake};

/// Runs the model to its end, or to the first property that does not hold.
fn check(bounds: Bounds, mistake: Option<Mistake>) -> impl Checker<PermitModel> {
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let checker = PermitModel::new(bounds, mistake).checker().threads(threads);
    checker.finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join()
}

/// Two holders after each other, each with its grant, its begin and its close.
const ONE_LEADER: Bounds =
    Bounds { terms: 1, entries: 6, grants: 2, nonces: 1, crashes: 0, overrides: 1 };
const TWO_LEADERS: Bounds = Bounds { terms: 2, ..ONE_LEADER };
const ONE_CRASH: Bounds = Bounds { crashes: 1, ..ONE_LEADER };
/// Single holder, which may ask again after a crash.
const RETRY_AFTER_CRASH: Bounds = Bounds { grants: 1, nonces: 2, ..ONE_CRASH };
/// Single holder, which asks once more while a proof of its own is on its way.
const RETRY_DURING_PROOF: Bounds =
    Bounds { entries: 7, nonces: 3, overrides: 0, ..RETRY_AFTER_CRASH };

#[test]
fn no_interleaving_takes_two_holders_down() {
    for bounds in [TWO_LEADERS, ONE_CRASH] {
        let checker = check(bounds, None);
        println!("{bounds:?}: {} states", checker.unique_state_count());
        checker.assert_properties();
    }
}

#[test]
fn returned_permit_never_takes_a_service_down() {
    for bounds in [RETRY_AFTER_CRASH, RETRY_DURING_PROOF] {
        let checker = check(bounds, None);
        println!("{bounds:?}: {} states", checker.unique_state_count());
        let found: Vec<_> = checker.discoveries().into_keys().collect();
        assert!(found.is_empty(), "{found:?}");
    }
}

#[test]
fn the_model_finds_mistakes() {
    let found = |bounds, mistake| {
        let found = check(bounds, Some(mistake)).discoveries();
        BTreeSet::from_iter(found.into_keys())
    };
    let two_down = "no more than one is down";
    let uncovered = "who is down has a permit that has begun";
    let acts = found(ONE_LEADER, Mistake::ActsOnGrant);
    assert!(acts.contains(two_down) || acts.contains(uncovered), "{acts:?}");
    let forgets = found(ONE_LEADER, Mistake::ForgetsHandBack);
    assert!(forgets.contains(two_down) || forgets.contains(uncovered), "{forgets:?}");
    let gives_back = found(RETRY_AFTER_CRASH, Mistake::GivesBackAndActs);
    assert!(gives_back.contains(uncovered), "{gives_back:?}");
    let alone = found(TWO_LEADERS, Mistake::AgreesAlone);
    assert!(alone.contains("what was agreed stays"), "{alone:?}");
}
