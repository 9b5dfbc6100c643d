//! The comparison alone, in rollouts of good releases whose requests fail for other causes.

use core::ops::Range;

use super::*;
use crate::agent::routes::{Outcome, RouteCount};
use crate::fleet::control::CONTROLS_MAX;
use baton_base::rng::Rng;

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

/// Routes of a site, each with the share in thousandths that it fails by itself. The first ones get most requests.
struct Routes(Vec<(RouteCount, u64)>);

impl Routes {
    /// Draws routes of which none, a fiftieth or a tenth fail up to half of their requests.
    fn draw(rng: &mut Rng, number: u64) -> Self {
        let flaky = *rng.pick(&[0, 20, 100]).unwrap();
        let route = |number| {
            let ended =
                RouteCount { route: format!("GET /{number}"), outcome: Outcome::Served, count: 1 };
            (ended, if rng.chance(flaky, 1_000) { rng.below(501) } else { 0 })
        };
        Self((0..number).map(route).collect())
    }

    /// Gives each request a route, and returns the requests with the failures of these routes.
    fn spread(
        &mut self,
        rng: &mut Rng,
        mut count: RequestCount,
        is_broken: bool,
        mut add: impl FnMut(&RouteCount),
    ) -> RequestCount {
        let all = [
            (Outcome::Served, count.served),
            (Outcome::Error(500), count.failed),
            (Outcome::Hung, count.details.unanswered),
        ];
        for outcome in
            all.into_iter().flat_map(|(outcome, number)| (0..number).map(move |_| outcome))
        {
            let rank =
                (self.0.len() as f64 + 1.0).powf(rng.below(10_000) as f64 / 10_000.0) as usize - 1;
            let Some((ended, share)) = self.0.get_mut(rank) else { break };
            ended.outcome = outcome;
            if outcome == Outcome::Served && (rng.chance(*share, 1_000) || (is_broken && rank == 3))
            {
                (ended.outcome, count.served, count.failed) =
                    (Outcome::Error(500), count.served - 1, count.failed + 1);
            }
            add(ended);
        }
        count
    }
}

/// Fault of a release.
#[derive(Clone, Copy, PartialEq)]
enum Fault {
    None,
    EveryRequest,
    /// A route with 4 % of the requests fails.
    OneRoute,
}

/// Rolls out a release, one server after the other, and returns what the guard makes of it.
fn roll_out(seed: u64, routes: u64, fault: Fault) -> End {
    let (mut rng, mut of_routes) = (Rng::new(seed), Rng::new(!seed));
    let (weather, mut history) = (Weather::draw(&mut rng), RequestHistory::default());
    let mut routes = Routes::draw(&mut of_routes, routes);
    // Each server has its release, and the second in which it began to go there.
    let mut servers = vec![(OLD, None); weather.servers.into()];
    let (mut moving, mut before, mut hold, mut turn, mut controls) =
        (None, None, Hold::default(), 0, 0);
    for second in 0.. {
        let age = |server: u8| {
            servers[usize::from(server)]
                .1
                .map_or(Some(u64::MAX), |began: u64| u64::checked_sub(second, began + DRAINED))
        };
        let mut totals = Vec::from_iter(
            (0..weather.servers).filter(|server| age(*server).is_some()).map(|server| (server, 0)),
        );
        for _ in 0..weather.arrivals(&mut rng, second) {
            turn = if weather.is_round_robin { turn + 1 } else { rng.below(840) as usize };
            let at = turn % totals.len();
            totals[at].1 += 1;
        }
        for (server, total) in totals {
            let instance = (NodeId([server; 32]), servers[usize::from(server)].0);
            let has = |kind| instance.1 == NEW && fault == kind;
            let state = (
                age(server) < Some(weather.cold.0),
                if has(Fault::EveryRequest) { 1_000 } else { 0 },
            );
            let count = weather.requests(&mut rng, (second, server), total, state);
            let count = routes.spread(&mut of_routes, count, has(Fault::OneRoute), |ended| {
                history.routes.add(second, instance, ended)
            });
            history.add(second, instance, count);
        }
        if second + 1 < BEFORE {
            continue;
        }
        if moving
            .take_if(|server| age(*server) >= Some(PROVEN - 1))
            .is_some_and(|server| servers[usize::from(server)].0 == OLD)
        {
            hold = Hold::with_control(second);
        }
        let before = *before.get_or_insert_with(|| usual(&history.series(0, |_, _| true)));
        let comparison = Comparison {
            history: &history,
            release: NEW,
            previous: OLD,
            before,
            from: BEFORE,
            redirects_are_meant: false,
        };
        let compared = Compared {
            single: comparison.by_routes(second).map(|broken| broken.case).unwrap_or_default(),
            ..comparison.run()
        };
        let stance = hold.follow(second, compared);
        let old = (0..weather.servers).find(|server| servers[usize::from(*server)].0 == OLD);
        let failures = |server: &u8| {
            history
                .seconds((NodeId([*server; 32]), NEW), second - 10)
                .map(|(_, count)| count.failed)
                .sum::<u64>()
        };
        let (server, release) = match (stance, old) {
            _ if compared.is_proven(stance == Stance::Expired) => return End::Back,
            (Stance::Expired, None) => return End::Back,
            (Stance::Expired, Some(_)) => return End::Paused,
            (Stance::Holds, None)
                if controls < CONTROLS_MAX && hold.needs_control(second, compared) =>
            {
                controls += 1;
                (moving.or((0..weather.servers).max_by_key(failures)).unwrap(), OLD)
            }
            _ if stance == Stance::Holds || moving.is_some() => continue,
            (_, Some(next)) => (next, NEW),
            (_, None) => break,
        };
        (moving, servers[usize::from(server)]) = (Some(server), (release, Some(second + 1)));
    }
    End::Done
}

fn few_good_releases_are_stopped(routes: u64, fault: Fault, noticed_min: usize) {
    let ends = Vec::from_iter((0..5_000).map(|seed| (seed, roll_out(seed, routes, Fault::None))));
    let [back, paused] = [End::Back, End::Paused].map(|wanted| {
        Vec::from_iter(ends.iter().filter(|(_, end)| *end == wanted).map(|(seed, _)| seed))
    });
    std::println!("false rollbacks: {back:?}\nfalse pauses: {paused:?}");
    let noticed = (0..100).filter(|seed| roll_out(*seed, routes, fault) == End::Back).count();
    std::println!("bad releases that go back: {noticed} of 100");
    assert!(back.len() <= 5 && paused.len() <= 25 && noticed > noticed_min);
}

#[test]
fn of_5000_good_releases_at_most_5_go_back_and_25_pause() {
    few_good_releases_are_stopped(0, Fault::EveryRequest, 60);
}

/// Three of seven sites are too quiet to ask for the broken route more than twice.
#[test]
fn of_5000_good_releases_with_200_routes_at_most_5_go_back_and_25_pause() {
    few_good_releases_are_stopped(200, Fault::OneRoute, 40);
}
