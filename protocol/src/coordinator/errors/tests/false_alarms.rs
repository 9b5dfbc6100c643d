//! The comparison alone, in rollouts of good releases whose requests fail for other causes.

use core::ops::Range;

use super::*;
use crate::rng::Rng;

/// Seconds before the rollout; for which a server is drained, and then proven.
const BEFORE: u64 = 60;
const DRAINED: u64 = 2;
const PROVEN: u64 = 10;

/// Users of one rollout, and the causes of their failed requests. Shares are in thousandths.
struct Weather {
    servers: u8,
    /// Requests in ten seconds.
    rate: u64,
    /// Whether requests come at a steady pace and go to the servers in turn. Otherwise both are random.
    is_round_robin: bool,
    usual: u64,
    bad_server: Option<(u8, u64)>,
    /// Bursts and outages, which hit all servers.
    shared: Vec<(Range<u64>, u64)>,
    /// Seconds for which a new instance is cold, and the factor by which it is slower then.
    cold: (u64, u64),
    /// Share of the pages that take 3 s instead of 60 ms.
    slow_pages: u64,
    /// Share of the clients that leave after a second.
    impatient: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Done,
    Paused,
    Back,
}

impl Weather {
    fn draw(rng: &mut Rng) -> Self {
        let servers = *rng.pick(&[2_u8, 2, 3, 4, 8]).unwrap();
        let (rate, usual) = (
            *rng.pick(&[1, 5, 10, 100, 500, 1_000, 2_000]).unwrap(),
            rng.below(125).saturating_sub(24),
        );
        let bad_server =
            rng.chance(1, 2).then(|| (rng.below(servers.into()) as u8, 50 + rng.below(951)));
        let (bursts, outages) = (rng.below(2) * (1 + rng.below(3)), rng.below(2));
        let mut draw = |longest, share: Option<u64>| {
            let from = BEFORE + rng.below(u64::from(servers) * (DRAINED + PROVEN));
            (from..from + 1 + rng.below(longest), share.unwrap_or_else(|| 100 + rng.below(901)))
        };
        let shared = (0..bursts + outages)
            .map(|it| if it < bursts { draw(15, None) } else { draw(60, Some(500)) })
            .collect();
        let mut half = |most| rng.below(2) * rng.below(most);
        let (cold, slow_pages, impatient) = ((half(16), 10 + half(91)), half(601), half(1_001));
        let is_round_robin = rng.chance(1, 2);
        Self {
            servers,
            rate,
            is_round_robin,
            usual,
            bad_server,
            shared,
            cold,
            slow_pages,
            impatient,
        }
    }

    /// Returns the number of requests in a second.
    fn arrivals(&self, rng: &mut Rng, second: u64) -> u64 {
        match self.is_round_robin {
            true => (second + 1) * self.rate / 10 - second * self.rate / 10,
            false => {
                self.rate / 10 + (0..10).filter(|_| rng.chance(self.rate % 10, 100)).count() as u64
            }
        }
    }

    /// Returns `total` requests of one server in a second. `rise` is the share that fails for the release.
    fn requests(
        &self,
        rng: &mut Rng,
        (second, server): (u64, u8),
        total: u64,
        (is_cold, rise): (bool, u64),
    ) -> RequestCount {
        let shared =
            self.shared.iter().filter(|(time, _)| time.contains(&second)).map(|(_, share)| *share);
        let own = self.bad_server.filter(|(bad, _)| *bad == server).map(|(_, share)| share);
        let causes = shared.chain(own).chain([rise]);
        let succeeds =
            causes.fold(1_000 - self.usual, |rest, share| rest * (1_000 - share) / 1_000);
        let mut some = |of: u64, share| {
            (0..of).filter(|_| share > 0 && rng.chance(share, 1_000)).count() as u64
        };
        let served = some(total, succeeds);
        let (slow, factor) = (some(served, self.slow_pages), if is_cold { self.cold.1 } else { 1 });
        let pages = [(served - slow, 60 * factor), (slow, 3_000 * factor)].map(|(count, time)| {
            let unanswered = if time > 1_000 { some(count, self.impatient) } else { 0 };
            of(0, count - unanswered)
                + Details { unanswered, ..Details::timed(count - unanswered, time) }.into()
        });
        of(total - served, total - served) + pages[0] + pages[1]
    }
}

/// Rolls out a release, one server after the other, and returns what the guard makes of it. It adds `rise` to the failures.
fn roll_out(seed: u64, rise: u64) -> End {
    let mut rng = Rng::new(seed);
    let (weather, mut history) = (Weather::draw(&mut rng), RequestHistory::default());
    let (mut began, mut before, mut hold, mut turn) = (vec![BEFORE], None, Hold::default(), 0);
    for second in 0.. {
        let (moving, since) = (began.len() as u8 - 1, began[began.len() - 1]);
        let is_drained = (since..since + DRAINED).contains(&second);
        let mut totals = Vec::from_iter(
            (0..weather.servers).filter(|it| !is_drained || *it != moving).map(|it| (it, 0)),
        );
        for _ in 0..weather.arrivals(&mut rng, second) {
            turn = if weather.is_round_robin { turn + 1 } else { rng.below(840) as usize };
            let at = turn % totals.len();
            totals[at].1 += 1;
        }
        for (server, total) in totals {
            let age =
                began.get(usize::from(server)).and_then(|it| second.checked_sub(it + DRAINED));
            let state = age.map_or((false, 0), |age| (age < weather.cold.0, rise));
            let count = weather.requests(&mut rng, (second, server), total, state);
            history.add(second, (NodeId([server; 32]), age.map_or(OLD, |_| NEW)), count);
        }
        if second < BEFORE {
            continue;
        }
        let before = *before.get_or_insert_with(|| usual(&history.series(0, |_, _| true)));
        let compared = Comparison {
            history: &history,
            release: NEW,
            previous: OLD,
            before,
            from: BEFORE,
            redirects_are_meant: false,
        }
        .run();
        let stance = hold.follow(second, compared);
        if compared.is_proven(false) || stance == Stance::Expired {
            return if compared.is_proven(stance == Stance::Expired) {
                End::Back
            } else {
                End::Paused
            };
        }
        if stance == Stance::GoesOn && second + 1 >= since + DRAINED + PROVEN {
            if moving + 1 == weather.servers {
                break;
            }
            began.push(second + 1);
        }
    }
    End::Done
}

#[test]
fn of_5000_good_releases_at_most_5_go_back_and_25_pause() {
    let ends = Vec::from_iter((0..5_000).map(|seed| roll_out(seed, 0)));
    let seeds = |end| {
        Vec::from_iter(
            (0..).zip(&ends).filter(|(_, it)| **it == end).map(|(seed, _): (u64, _)| seed),
        )
    };
    let (back, paused) = (seeds(End::Back), seeds(End::Paused));
    std::println!("false rollbacks: {back:?}\nfalse pauses: {paused:?}");
    assert!(back.len() <= 5 && paused.len() <= 25, "the seeds {back:?} and {paused:?}");
    let noticed = (0..100).filter(|seed| roll_out(*seed, 1_000) == End::Back).count();
    assert!(noticed > 60, "of 100 releases that fail every request, only {noticed} go back");
}
