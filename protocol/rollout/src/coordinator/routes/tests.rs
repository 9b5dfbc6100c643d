//! Routes on two servers, of which the second gets a new release after a minute.

use super::judgment::RouteComparison;
use crate::agent::requests::RequestCount;
use crate::agent::routes::{Outcome, RouteCount};
use crate::coordinator::errors::history::RequestHistory;
use crate::coordinator::errors::statistics::Certainty::{self, Alike, Doubtful, Suspect, Worse};
use baton_base::id::{NodeId, ReleaseId};

const RELEASES: [ReleaseId; 2] = [ReleaseId([1; 32]), ReleaseId([2; 32])];

/// Plays one request for a route in each second, beside ten that work. The new release serves `S`, fails `F`, refuses `R`, or lets `H`
/// hang; small letters are those of the old one.
fn play(before: &str, course: &str) -> RequestHistory {
    let mut history = RequestHistory::default();
    for (second, sign) in (0..).zip(format!("{before:.<60}{course}").chars()) {
        let instance =
            |number: u8| (NodeId([number; 32]), RELEASES[usize::from(number == 1 && second >= 60)]);
        for number in 0..2 {
            history.add(second, instance(number), RequestCount::new(5, 0));
            history.routes.add(
                second,
                instance(number),
                &RouteCount { route: "GET /".into(), outcome: Outcome::Served, count: 5 },
            );
        }
        let outcome = match sign.to_ascii_lowercase() {
            's' => Outcome::Served,
            'f' => Outcome::Error(500),
            'r' => Outcome::Error(403),
            'h' => Outcome::Hung,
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

fn judged(before: &str, course: &str) -> Certainty {
    let comparison = RouteComparison {
        history: &play(before, course),
        previous: Some(RELEASES[0]),
        release: RELEASES[1],
        from: 60,
    };
    comparison.worst(|_| true).map_or(Alike, |broken| broken.case.certainty)
}

#[test]
fn a_few_failures_decide_if_the_old_release_serves_in_between() {
    for (course, wanted) in [
        ("F", Doubtful),
        ("F....R....", Doubtful),
        ("FFFS", Alike),
        ("FFFFFFFFFss", Suspect),
        ("FsFsFF", Worse),
        ("FfFfFfFF", Alike),
        ("HsHsHH", Doubtful),
        ("....................HsHsHH", Worse),
    ] {
        assert_eq!(judged("ssssssssss", course), wanted, "{course}");
    }
}

#[test]
fn unknown_and_flaky_routes_decide_nothing() {
    assert_eq!(
        [judged("", "FFFFFFFF"), judged("rrrr", "FrFrFF"), judged("fsfsfsfs", "FsFsFF")],
        [Alike, Alike, Doubtful]
    );
}

#[test]
fn usual_routes_are_named_until_the_release_serves_them() {
    let unserved = |before, course| play(before, course).routes.unserved(RELEASES[1]).concat();
    assert_eq!(
        [unserved("sssss", "sF"), unserved("sssss", "S"), unserved("s", ".")],
        ["POST /pay", "", ""]
    );
}

#[test]
fn a_route_stays_broken_however_long_both_releases_have_failed_it() {
    let history = &play("ssssssssssssssssssss", &"fF".repeat(500));
    let broken =
        RouteComparison { history, previous: None, release: RELEASES[1], from: 0 }.worst(|_| true);
    assert_eq!(broken.map(|broken| broken.case.certainty), Some(Worse));
}
