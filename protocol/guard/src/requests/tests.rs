//! Tests of how requests are counted and compared. The simulator tests the same code in whole
//! rollouts.

mod false_alarms;

use core::ops::Range;

use super::baseline::baseline_requests;
use super::comparison::{Rates, ReleaseComparison};
use super::history::{CounterId, RequestHistory, RequestObservation};
use super::hold::HoldTimers;
use super::sequential_test::Certainty;
use crate::Deployment;
use crate::request_counts::{Details, RequestCount};
use crate::suspicion::{Analysis, Proof, Suspicion};
use crate::verdict::Evidence;
use baton_base::id::{LogIndex, NodeId, ReleaseId, RevisionId, RolloutId};
use baton_base::slot::Slot;

const OLD: Deployment = Deployment { release: ReleaseId([1; 32]), revision: RevisionId(1) };
const NEW: Deployment = Deployment { release: ReleaseId([1; 32]), revision: RevisionId(2) };

fn failed_of(failed: u64, total: u64) -> RequestCount {
    RequestCount::new(total - failed, failed)
}

/// Servers, their release, the seconds, and how many of each server's 1,000 requests fail in each
/// second.
type Stretch = (Range<u8>, Deployment, Range<u64>, u64);

fn compare(stretches: &[Stretch]) -> Rates {
    let mut history = RequestHistory::default();
    for (nodes, release, seconds, failed) in stretches {
        for (node, second) in
            nodes.clone().flat_map(|node| seconds.clone().map(move |it| (node, it)))
        {
            history.add(second, (NodeId([node; 32]), *release), failed_of(*failed, 1_000));
        }
    }
    ReleaseComparison {
        history: &history,
        candidate: NEW,
        previous: OLD,
        requests_before: failed_of(0, 100_000),
        from_second: 0,
        redirects_are_intended: false,
    }
    .rates()
}

#[test]
fn difference_counts_only_if_it_is_lasting_and_large() {
    let first = |seconds, new, old| {
        compare(&[(1..8, OLD, 0..seconds, old), (0..1, NEW, 0..seconds, new)]).certainty()
    };
    assert_eq!(first(2, 1_000, 0), Certainty::Suspect);
    assert_eq!(first(3, 1_000, 0), Certainty::Worse);
    assert_eq!(first(3, 900, 0), Certainty::Suspect);
    assert_eq!(first(4, 900, 0), Certainty::Worse);
    assert_eq!(first(200, 9, 0), Certainty::Alike);
    assert_eq!(first(200, 11, 0), Certainty::Worse);
    assert_eq!(first(200, 190, 100), Certainty::Alike);
    assert_eq!(first(200, 1_000, 600), Certainty::Worse);
}

#[test]
fn client_errors_count_only_if_they_dominate_and_were_rare() {
    let judged = |new, old| {
        let (mut history, refusing) =
            (RequestHistory::default(), |refused| RequestCount { refused, ..failed_of(0, 100) });
        for second in 0..20 {
            history.add(second, (NodeId([0; 32]), NEW), refusing(new));
            history.add(second, (NodeId([1; 32]), OLD), refusing(old));
        }
        ReleaseComparison {
            history: &history,
            candidate: NEW,
            previous: OLD,
            requests_before: refusing(old),
            from_second: 0,
            redirects_are_intended: false,
        }
        .rates()
        .certainty()
    };
    assert_eq!([judged(100, 0), judged(60, 10)], [Certainty::Worse; 2]);
    assert_eq!([judged(40, 0), judged(100, 40), judged(90, 90)], [Certainty::Alike; 3]);
}

/// Compares the releases on two servers after `seconds`. The servers alternate, and each gets a
/// request every `pause` seconds.
fn compare_quiet_site(
    seconds: u64,
    pause: u64,
    new: impl Fn(u64) -> RequestCount,
    old: RequestCount,
) -> Rates {
    let mut history = RequestHistory::default();
    for second in 0..seconds {
        let turn = |offset, count| if second % pause == offset { count } else { failed_of(0, 0) };
        history.add(second, (NodeId([0; 32]), NEW), turn(0, new(second)));
        history.add(second, (NodeId([1; 32]), OLD), turn(pause / 2, old));
    }
    let (before, redirects_are_meant) = ((0..20).map(|_| old).sum(), false);
    ReleaseComparison {
        history: &history,
        candidate: NEW,
        previous: OLD,
        requests_before: before,
        from_second: 0,
        redirects_are_intended: redirects_are_meant,
    }
    .rates()
}

#[test]
fn quiet_site_is_doubtful_after_one_failure_and_worse_after_seven() {
    let after = |failures: u64| {
        compare_quiet_site(failures * 4 - 3, 4, |_| failed_of(1, 1), failed_of(0, 1)).certainty()
    };
    assert_eq!(
        [1, 2, 6, 7].map(after),
        [Certainty::Doubtful, Certainty::Suspect, Certainty::Suspect, Certainty::Worse]
    );
    assert_eq!(
        compare_quiet_site(60, 4, |_| failed_of(1, 1), failed_of(1, 1)).certainty(),
        Certainty::Alike
    );
}

#[test]
fn successes_end_a_suspicion_and_waiting_does_not() {
    let burst = |seconds| {
        compare_quiet_site(
            seconds,
            1,
            |second| failed_of(if second == 0 { 9 } else { 0 }, 10),
            failed_of(0, 10),
        )
    };
    assert_eq!(
        [burst(2).certainty(), burst(5).certainty()],
        [Certainty::Suspect, Certainty::Alike]
    );
    let evidence = Evidence::Probes { failure: None };
    let suspicion = Suspicion { certainty: burst(2).certainty(), proof: Proof::None, evidence };
    let analysis = Analysis { suspicions: vec![suspicion], ..Analysis::default() };
    let mut hold = HoldTimers::default();
    let states = [0, 89, 90].map(|second| {
        hold.update(second, &analysis);
        (hold.holds(&analysis), hold.is_expired(&analysis))
    });
    assert_eq!(states, [(true, false), (true, false), (true, true)]);
}

#[test]
fn hangs_and_slow_answers_count_once_an_instance_is_warm() {
    let timed = |milliseconds| failed_of(0, 5) + Details::timed(5, milliseconds).into();
    let hung = RequestCount::from(Details { unanswered: 5, ..Details::default() });
    for bad in [hung, timed(3_000)] {
        let judged = |seconds, lasts| {
            compare_quiet_site(seconds, 1, |it| if it < lasts { bad } else { timed(60) }, timed(60))
                .certainty()
        };
        assert_eq!([judged(10, 99), judged(25, 99)], [Certainty::Doubtful, Certainty::Worse]);
        assert_eq!(judged(25, 19), Certainty::Alike);
    }
    assert_eq!(
        compare_quiet_site(60, 1, |_| timed(1_200), timed(600)).certainty(),
        Certainty::Alike
    );
}

#[test]
fn baseline_excludes_an_incident_that_has_ended() {
    let of_shares = |failed: fn(u64) -> u64| {
        baseline_requests(&(0..200).map(|it| (it, failed_of(failed(it), 10))).collect())
    };
    assert_eq!(
        of_shares(|second| if (120..170).contains(&second) { 10 } else { 0 }),
        failed_of(0, 300)
    );
    assert_eq!(of_shares(|it| it % 2), failed_of(100, 2_000));
}

#[test]
fn scanner_on_the_first_server_causes_no_rollback() {
    let mut history = RequestHistory::default();
    for second in 0..20 {
        history.add(
            second,
            (NodeId([0; 32]), NEW),
            RequestCount { refused: 100, ..failed_of(0, 105) },
        );
        history.add(second, (NodeId([1; 32]), OLD), failed_of(0, 5));
    }
    let compared = ReleaseComparison {
        history: &history,
        candidate: NEW,
        previous: OLD,
        requests_before: failed_of(0, 500),
        from_second: 0,
        redirects_are_intended: false,
    }
    .rates();
    assert_eq!(compared.certainty(), Certainty::Alike);
}

#[test]
fn errors_that_begin_late_are_not_diluted_by_the_time_before() {
    let late =
        compare(&[(1..8, OLD, 0..204, 0), (0..1, NEW, 0..200, 0), (0..1, NEW, 200..204, 50)]);
    assert_eq!(
        (late.concurrent.certainty, late.concurrent.judged),
        (Certainty::Worse, failed_of(200, 4_000))
    );
}

#[test]
fn one_bad_server_does_not_condemn_a_release() {
    let after = |failed| {
        compare(&[(1..8, OLD, 0..80, 0), (0..1, OLD, 0..60, 200), (0..1, NEW, 62..80, failed)])
            .certainty()
    };
    assert_eq!(after(200), Certainty::Alike);
    assert_eq!(after(900), Certainty::Worse);
    let beside = |failed| {
        compare(&[(2..8, OLD, 0..20, 0), (0..1, NEW, 0..20, 900), (1..2, NEW, 0..20, failed)])
            .certainty()
    };
    assert_eq!(beside(0), Certainty::Suspect);
    assert_eq!(beside(100), Certainty::Worse);
}

#[test]
fn error_burst_on_one_server_stops_counting_once_it_ends() {
    let after = |end| {
        let (old, good) = ((2..8, OLD, 0..end, 0), (1..2, NEW, 0..end, 0));
        compare(&[old, good, (0..1, NEW, 0..5, 900), (0..1, NEW, 5..end, 0)]).certainty()
    };
    assert_eq!([after(6), after(20)], [Certainty::Suspect, Certainty::Alike]);
}

#[test]
fn outage_that_began_on_the_previous_release_is_not_blamed_on_the_new_one() {
    let after = |failed| {
        compare(&[(0..2, OLD, 0..60, 0), (0..2, OLD, 60..62, failed), (0..2, NEW, 62..80, 500)])
            .alone
            .certainty
    };
    assert_eq!(after(0), Certainty::Worse);
    assert_eq!(after(500), Certainty::Alike);
}

#[test]
fn restarts_and_balancer_reloads_add_no_failures_to_either_release() {
    let (mut history, node) = (RequestHistory::default(), NodeId([0; 32]));
    let readings = [
        (OLD, true, failed_of(0, 100)),
        (OLD, true, failed_of(0, 110)),
        (OLD, false, failed_of(0, 110)),
        (NEW, false, failed_of(20, 130)),
        (NEW, false, failed_of(30, 140)),
        (NEW, true, failed_of(40, 150)),
        (NEW, true, failed_of(41, 160)),
        (NEW, true, failed_of(0, 3)),
        (NEW, true, failed_of(1, 13)),
    ];
    for (second, (release, sends, count)) in (0..).zip(readings) {
        let release = sends.then_some(release);
        let observation = RequestObservation {
            deployment: release,
            gets_requests: sends,
            count,
            ..Default::default()
        };
        history.observe(second, CounterId { watcher: node, node, slot: Slot::First }, observation);
    }
    assert_eq!(
        Vec::from_iter(history.totals(0)),
        [((node, OLD), failed_of(0, 10)), ((node, NEW), failed_of(2, 20))]
    );
}

#[test]
fn a_rollout_of_a_day_keeps_every_request_in_a_bounded_timeline() {
    let mut history = RequestHistory::default();
    history.timeline.track_rollout(0, Some(RolloutId(LogIndex(1))));
    (0..86_400).for_each(|second| history.add(second, (NodeId([0; 32]), NEW), failed_of(1, 2)));
    history.prune(86_400);
    assert_eq!(history.timeline.total(NEW), failed_of(86_400, 172_800));
    assert!((30..=60).contains(&history.timeline.deployments[&NEW].len()));
    assert_eq!(history.series(0, |_, _| true).len(), 300);
}
