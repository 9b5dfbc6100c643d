//! Tests of the count of requests and of their comparison. The simulator runs them in whole rollouts.

mod false_alarms;

use core::ops::Range;

use super::comparison::{Compared, Comparison};
use super::history::{CounterId, RequestHistory};
use super::hold::{Hold, Stance};
use super::statistics::Certainty;
use super::usual::usual;
use crate::agent::balancer::Server;
use crate::agent::report::{Condition, ServiceReport};
use crate::agent::requests::{Details, RequestCount};
use crate::fleet::group::Ports;
use crate::slot::Slot;
use baton_base::id::{LogIndex, NodeId, ReleaseId, RolloutId};

const OLD: ReleaseId = ReleaseId([1; 32]);
const NEW: ReleaseId = ReleaseId([2; 32]);

fn of(failed: u64, total: u64) -> RequestCount {
    RequestCount::new(total - failed, failed)
}

/// Servers, their release, the seconds, and how many of each server's 1,000 requests fail in each second.
type Stretch = (Range<u8>, ReleaseId, Range<u64>, u64);

fn compare(stretches: &[Stretch]) -> Compared {
    let mut history = RequestHistory::default();
    for (nodes, release, seconds, failed) in stretches {
        for (node, second) in
            nodes.clone().flat_map(|node| seconds.clone().map(move |it| (node, it)))
        {
            history.add(second, (NodeId([node; 32]), *release), of(*failed, 1_000));
        }
    }
    Comparison {
        history: &history,
        release: NEW,
        previous: OLD,
        before: of(0, 100_000),
        from: 0,
        redirects_are_meant: false,
    }
    .run()
}

#[test]
fn a_difference_must_last_and_matter() {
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
fn refused_requests_count_only_if_they_are_most_and_were_rare() {
    let judged = |new, old| {
        let (mut history, refusing) =
            (RequestHistory::default(), |refused| RequestCount { refused, ..of(0, 100) });
        for second in 0..20 {
            history.add(second, (NodeId([0; 32]), NEW), refusing(new));
            history.add(second, (NodeId([1; 32]), OLD), refusing(old));
        }
        Comparison {
            history: &history,
            release: NEW,
            previous: OLD,
            before: refusing(old),
            from: 0,
            redirects_are_meant: false,
        }
        .run()
        .certainty()
    };
    assert_eq!([judged(100, 0), judged(60, 10)], [Certainty::Worse; 2]);
    assert_eq!([judged(40, 0), judged(100, 40), judged(90, 90)], [Certainty::Alike; 3]);
}

/// Compares the releases on two servers after `seconds`. Each of these gets a request every `pause` seconds, in turn.
fn quiet(
    seconds: u64,
    pause: u64,
    new: impl Fn(u64) -> RequestCount,
    old: RequestCount,
) -> Compared {
    let mut history = RequestHistory::default();
    for second in 0..seconds {
        let turn = |offset, count| if second % pause == offset { count } else { of(0, 0) };
        history.add(second, (NodeId([0; 32]), NEW), turn(0, new(second)));
        history.add(second, (NodeId([1; 32]), OLD), turn(pause / 2, old));
    }
    let (before, redirects_are_meant) = ((0..20).map(|_| old).sum(), false);
    Comparison {
        history: &history,
        release: NEW,
        previous: OLD,
        before,
        from: 0,
        redirects_are_meant,
    }
    .run()
}

#[test]
fn on_a_quiet_site_one_failure_holds_and_seven_are_enough() {
    let after = |failures: u64| quiet(failures * 4 - 3, 4, |_| of(1, 1), of(0, 1)).certainty();
    assert_eq!(
        [1, 2, 6, 7].map(after),
        [Certainty::Doubtful, Certainty::Suspect, Certainty::Suspect, Certainty::Worse]
    );
    assert_eq!(quiet(60, 4, |_| of(1, 1), of(1, 1)).certainty(), Certainty::Alike);
}

#[test]
fn successes_end_a_suspicion_and_waiting_does_not() {
    let burst = |seconds| quiet(seconds, 1, |it| of(if it == 0 { 9 } else { 0 }, 10), of(0, 10));
    assert_eq!(
        [burst(2).certainty(), burst(5).certainty()],
        [Certainty::Suspect, Certainty::Alike]
    );
    let (mut hold, suspect) = (Hold::default(), burst(2));
    assert_eq!(
        [0, 89, 90].map(|it| hold.follow(it, suspect)),
        [Stance::Holds, Stance::Holds, Stance::Expired]
    );
}

#[test]
fn hangs_and_slow_answers_count_once_an_instance_is_warm() {
    let timed = |milliseconds| of(0, 5) + Details::timed(5, milliseconds).into();
    let hung = RequestCount::from(Details { unanswered: 5, ..Details::default() });
    for bad in [hung, timed(3_000)] {
        let judged = |seconds, lasts| {
            quiet(seconds, 1, |it| if it < lasts { bad } else { timed(60) }, timed(60)).certainty()
        };
        assert_eq!([judged(10, 99), judged(25, 99)], [Certainty::Doubtful, Certainty::Worse]);
        assert_eq!(judged(25, 19), Certainty::Alike);
    }
    assert_eq!(quiet(60, 1, |_| timed(1_200), timed(600)).certainty(), Certainty::Alike);
}

#[test]
fn an_incident_that_has_ended_is_no_measure() {
    let of_shares =
        |failed: fn(u64) -> u64| usual(&(0..200).map(|it| (it, of(failed(it), 10))).collect());
    assert_eq!(of_shares(|it| if (120..170).contains(&it) { 10 } else { 0 }), of(0, 300));
    assert_eq!(of_shares(|it| it % 2), of(100, 2_000));
}

#[test]
fn a_scanner_on_the_first_server_takes_no_release_back() {
    let mut history = RequestHistory::default();
    for second in 0..20 {
        history.add(second, (NodeId([0; 32]), NEW), RequestCount { refused: 100, ..of(0, 105) });
        history.add(second, (NodeId([1; 32]), OLD), of(0, 5));
    }
    let compared = Comparison {
        history: &history,
        release: NEW,
        previous: OLD,
        before: of(0, 500),
        from: 0,
        redirects_are_meant: false,
    }
    .run();
    assert_eq!(compared.certainty(), Certainty::Alike);
}

#[test]
fn errors_that_begin_late_are_not_diluted_by_the_time_before() {
    let late =
        compare(&[(1..8, OLD, 0..204, 0), (0..1, NEW, 0..200, 0), (0..1, NEW, 200..204, 50)]);
    assert_eq!((late.beside.certainty, late.beside.tried), (Certainty::Worse, of(200, 4_000)));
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
fn a_bad_moment_of_one_server_holds_nothing_up_once_it_is_over() {
    let after = |end| {
        let (old, good) = ((2..8, OLD, 0..end, 0), (1..2, NEW, 0..end, 0));
        compare(&[old, good, (0..1, NEW, 0..5, 900), (0..1, NEW, 5..end, 0)]).certainty()
    };
    assert_eq!([after(6), after(20)], [Certainty::Suspect, Certainty::Alike]);
}

#[test]
fn an_outage_that_the_last_old_server_has_had_too_is_no_rise() {
    let after = |failed| {
        compare(&[(0..2, OLD, 0..60, 0), (0..2, OLD, 60..62, failed), (0..2, NEW, 62..80, 500)])
            .alone
            .certainty
    };
    assert_eq!(after(0), Certainty::Worse);
    assert_eq!(after(500), Certainty::Alike);
}

#[test]
fn connections_that_a_restart_ends_count_for_neither_release_and_a_reload_adds_nothing() {
    let (mut history, node) = (RequestHistory::default(), NodeId([0; 32]));
    let readings = [
        (OLD, true, of(0, 100)),
        (OLD, true, of(0, 110)),
        (OLD, false, of(0, 110)),
        (NEW, false, of(20, 130)),
        (NEW, false, of(30, 140)),
        (NEW, true, of(40, 150)),
        (NEW, true, of(41, 160)),
        (NEW, true, of(0, 3)),
        (NEW, true, of(1, 13)),
    ];
    for (second, (release, sends, count)) in (0..).zip(readings) {
        let service = ServiceReport::new(
            Some(release),
            if sends { Condition::Available } else { Condition::moving("", 0) },
        );
        let server = Server { sends, requests: Some(count), ..Server::up() };
        history.read(
            second,
            CounterId { watcher: node, node, slot: Slot::First },
            &server,
            Some((&service, Ports::default())),
            |_| None,
        );
    }
    assert_eq!(
        Vec::from_iter(history.totals(0)),
        [((node, OLD), of(0, 10)), ((node, NEW), of(2, 20))]
    );
}

#[test]
fn a_rollout_of_a_day_keeps_every_request_in_a_bounded_timeline() {
    let mut history = RequestHistory::default();
    history.timeline.follow(0, Some(RolloutId(LogIndex(1))));
    (0..86_400).for_each(|second| history.add(second, (NodeId([0; 32]), NEW), of(1, 2)));
    history.tidy(86_400);
    assert_eq!(history.timeline.total(NEW), of(86_400, 172_800));
    assert!((30..=60).contains(&history.timeline.releases[&NEW].len()));
    assert_eq!(history.series(0, |_, _| true).len(), 300);
}
