//! Tests of route judgments on two servers, of which the second gets a new release after a minute.

use super::judgment::RouteComparison;
use crate::Deployment;
use crate::request_counts::RequestCount;
use crate::requests::history::RequestHistory;
use crate::requests::sequential_test::Certainty::{self, Alike, Doubtful, Suspect, Worse};
use crate::routes::counts::{RequestOutcome, RouteCount};
use baton_base::id::{NodeId, ReleaseId, RevisionId};

const RELEASES: [Deployment; 2] = [
    Deployment { release: ReleaseId([1; 32]), revision: RevisionId(1) },
    Deployment { release: ReleaseId([1; 32]), revision: RevisionId(2) },
];

/// Simulates one request per second for a route, beside ten requests that succeed. Each letter is
/// the outcome on the new release: `S` served, `F` failed, `R` refused, `H` hung. Lowercase letters
/// are outcomes on the old release.
fn simulate(before: &str, outcomes: &str) -> RequestHistory {
    let mut history = RequestHistory::default();
    for (second, sign) in (0..).zip(format!("{before:.<60}{outcomes}").chars()) {
        let instance =
            |number: u8| (NodeId([number; 32]), RELEASES[usize::from(number == 1 && second >= 60)]);
        for number in 0..2 {
            history.add(second, instance(number), RequestCount::new(5, 0));
            history.routes.add(
                second,
                instance(number),
                &RouteCount { route: "GET /".into(), outcome: RequestOutcome::Served, count: 5 },
            );
        }
        let outcome = match sign.to_ascii_lowercase() {
            's' => RequestOutcome::Served,
            'f' => RequestOutcome::Error(500),
            'r' => RequestOutcome::Error(403),
            'h' => RequestOutcome::Hung,
            _ => continue,
        };
        history.routes.add(
            second,
            instance(sign.is_uppercase().into()),
            &RouteCount { route: "POST /pay".into(), outcome, count: 1 },
        );
    }
    history
}

fn certainty_after(before: &str, outcomes: &str) -> Certainty {
    let comparison = RouteComparison {
        history: &simulate(before, outcomes),
        previous: Some(RELEASES[0]),
        candidate: RELEASES[1],
        from_second: 60,
    };
    comparison.worst(|_| true).map_or(Alike, |broken| broken.certainty)
}

#[test]
fn a_few_failures_decide_if_the_old_release_serves_in_between() {
    for (outcomes, expected) in [
        ("F", Doubtful),
        ("F....R....", Doubtful),
        ("FFFS", Alike),
        ("FFFFFFFFFss", Suspect),
        ("FsFsFF", Worse),
        ("FfFfFfFF", Alike),
        ("HsHsHH", Doubtful),
        ("....................HsHsHH", Worse),
    ] {
        assert_eq!(certainty_after("ssssssssss", outcomes), expected, "{outcomes}");
    }
}

#[test]
fn unknown_and_flaky_routes_decide_nothing() {
    assert_eq!(
        [
            certainty_after("", "FFFFFFFF"),
            certainty_after("rrrr", "FrFrFF"),
            certainty_after("fsfsfsfs", "FsFsFF")
        ],
        [Alike, Alike, Doubtful]
    );
}

#[test]
fn common_routes_are_listed_until_the_release_serves_them() {
    let unserved =
        |before, outcomes| simulate(before, outcomes).routes.unserved(RELEASES[1]).concat();
    assert_eq!(
        [unserved("sssss", "sF"), unserved("sssss", "S"), unserved("s", ".")],
        ["POST /pay", "", ""]
    );
}

#[test]
fn a_route_stays_broken_however_long_both_releases_have_failed_it() {
    let history = &simulate("ssssssssssssssssssss", &"fF".repeat(500));
    let broken =
        RouteComparison { history, previous: None, candidate: RELEASES[1], from_second: 0 }
            .worst(|_| true);
    assert_eq!(broken.map(|broken| broken.certainty), Some(Worse));
}
