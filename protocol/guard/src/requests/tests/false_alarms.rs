//! Measures the false alarm rate of the comparison, in simulated rollouts of good releases whose
//! requests fail for other reasons.

use core::ops::Range;
use core::time::Duration;

use super::*;
use crate::judge::Judge;
use crate::record::{ErrorRecord, GuardResult};
use crate::requests::hold::CONTROLS_MAX;
use crate::routes::counts::{RequestOutcome, RouteCount};
use crate::trial::{Processes, Requests, Server, Stakes, Trial};
use crate::verdict::{Blame, Need, Verdict};
use baton_base::rng::Rng;
use baton_base::time::Instant;

/// Seconds before the rollout, seconds to drain a server, and seconds to prove it ready.
const BASELINE_SECONDS: u64 = 60;
const DRAIN_SECONDS: u64 = 2;
const PROOF_SECONDS: u64 = 10;

/// The traffic during one rollout, and the causes of its failed requests. Shares are in
/// thousandths.
struct TrafficScenario {
    servers: u8,
    /// Requests in ten seconds.
    rate: u64,
    /// Whether requests come at a steady pace and go to the servers in turn. Otherwise both are
    /// random.
    is_round_robin: bool,
    base_failure_share: u64,
    bad_server: Option<(u8, u64)>,
    /// Bursts and outages, which hit all servers.
    outages: Vec<(Range<u64>, u64)>,
    /// Seconds for which a new instance is cold, and the factor by which it is slower then.
    cold: (u64, u64),
    /// Share of the pages that take 3 s instead of 60 ms.
    slow_pages: u64,
    /// Share of the clients that leave after a second.
    impatient: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RolloutResult {
    Done,
    Paused,
    RolledBack,
}

impl TrafficScenario {
    fn random(rng: &mut Rng) -> Self {
        let servers = *rng.pick(&[2_u8, 2, 3, 4, 8]).unwrap();
        let (rate, usual) = (
            *rng.pick(&[1, 5, 10, 100, 500, 1_000, 2_000]).unwrap(),
            rng.below(125).saturating_sub(24),
        );
        let bad_server =
            rng.chance(1, 2).then(|| (rng.below(servers.into()) as u8, 50 + rng.below(951)));
        let (bursts, outages) = (rng.below(2) * (1 + rng.below(3)), rng.below(2));
        let mut draw = |longest, share: Option<u64>| {
            let from =
                BASELINE_SECONDS + rng.below(u64::from(servers) * (DRAIN_SECONDS + PROOF_SECONDS));
            (from..from + 1 + rng.below(longest), share.unwrap_or_else(|| 100 + rng.below(901)))
        };
        let shared = (0..bursts + outages)
            .map(|index| if index < bursts { draw(15, None) } else { draw(60, Some(500)) })
            .collect();
        let mut half = |most| rng.below(2) * rng.below(most);
        let (cold, slow_pages, impatient) = ((half(16), 10 + half(91)), half(601), half(1_001));
        let is_round_robin = rng.chance(1, 2);
        Self {
            servers,
            rate,
            is_round_robin,
            base_failure_share: usual,
            bad_server,
            outages: shared,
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

    /// Returns `total` requests of one server in a second. `rise` is the share that fails because
    /// of the release.
    fn requests(
        &self,
        rng: &mut Rng,
        (second, server): (u64, u8),
        total: u64,
        (is_cold, rise): (bool, u64),
    ) -> RequestCount {
        let shared =
            self.outages.iter().filter(|(time, _)| time.contains(&second)).map(|(_, share)| *share);
        let own = self.bad_server.filter(|(bad, _)| *bad == server).map(|(_, share)| share);
        let causes = shared.chain(own).chain([rise]);
        let succeeds = causes
            .fold(1_000 - self.base_failure_share, |rest, share| rest * (1_000 - share) / 1_000);
        let mut some = |of: u64, share| {
            (0..of).filter(|_| share > 0 && rng.chance(share, 1_000)).count() as u64
        };
        let served = some(total, succeeds);
        let (slow, factor) = (some(served, self.slow_pages), if is_cold { self.cold.1 } else { 1 });
        let pages = [(served - slow, 60 * factor), (slow, 3_000 * factor)].map(|(count, time)| {
            let unanswered = if time > 1_000 { some(count, self.impatient) } else { 0 };
            failed_of(0, count - unanswered)
                + Details { unanswered, ..Details::timed(count - unanswered, time) }.into()
        });
        failed_of(total - served, total - served) + pages[0] + pages[1]
    }
}

/// Routes of a site, each with its own failure rate in thousandths. The first routes get most
/// requests.
struct Routes(Vec<(RouteCount, u64)>);

impl Routes {
    /// Generates routes of which 0 %, 2 % or 10 % are flaky. A flaky route fails up to half of its
    /// requests.
    fn random(rng: &mut Rng, number: u64) -> Self {
        let flaky = *rng.pick(&[0, 20, 100]).unwrap();
        let route = |number| {
            let ended = RouteCount {
                route: format!("GET /{number}"),
                outcome: RequestOutcome::Served,
                count: 1,
            };
            (ended, if rng.chance(flaky, 1_000) { rng.below(501) } else { 0 })
        };
        Self((0..number).map(route).collect())
    }

    /// Gives each request a route, and returns the requests with the failures of these routes.
    fn assign_routes(
        &mut self,
        rng: &mut Rng,
        mut count: RequestCount,
        is_broken: bool,
        mut add: impl FnMut(&RouteCount),
    ) -> RequestCount {
        let all = [
            (RequestOutcome::Served, count.served),
            (RequestOutcome::Error(500), count.failed),
            (RequestOutcome::Hung, count.details.unanswered),
        ];
        for outcome in
            all.into_iter().flat_map(|(outcome, number)| (0..number).map(move |_| outcome))
        {
            let rank =
                (self.0.len() as f64 + 1.0).powf(rng.below(10_000) as f64 / 10_000.0) as usize - 1;
            let Some((ended, share)) = self.0.get_mut(rank) else { break };
            ended.outcome = outcome;
            if outcome == RequestOutcome::Served
                && (rng.chance(*share, 1_000) || (is_broken && rank == 3))
            {
                (ended.outcome, count.served, count.failed) =
                    (RequestOutcome::Error(500), count.served - 1, count.failed + 1);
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

/// Rolls out a release one server at a time, and returns what the error guard decides.
fn roll_out(seed: u64, routes: u64, fault: Fault) -> RolloutResult {
    let (mut rng, mut route_rng) = (Rng::new(seed), Rng::new(!seed));
    let (scenario, mut history) = (TrafficScenario::random(&mut rng), RequestHistory::default());
    let mut routes = Routes::random(&mut route_rng, routes);
    // The release of each server, and the second in which its update began.
    let mut servers = vec![(OLD, None); scenario.servers.into()];
    let (mut moving, mut before, mut judge, mut turn, mut controls) =
        (None, None, Judge::default(), 0, 0);
    for second in 0.. {
        let age = |server: u8| {
            servers[usize::from(server)].1.map_or(Some(u64::MAX), |began: u64| {
                u64::checked_sub(second, began + DRAIN_SECONDS)
            })
        };
        let mut totals = Vec::from_iter(
            (0..scenario.servers).filter(|server| age(*server).is_some()).map(|server| (server, 0)),
        );
        for _ in 0..scenario.arrivals(&mut rng, second) {
            turn = if scenario.is_round_robin { turn + 1 } else { rng.below(840) as usize };
            let at = turn % totals.len();
            totals[at].1 += 1;
        }
        for (server, total) in totals {
            let instance = (NodeId([server; 32]), servers[usize::from(server)].0);
            let has = |kind| instance.1 == NEW && fault == kind;
            let state = (
                age(server) < Some(scenario.cold.0),
                if has(Fault::EveryRequest) { 1_000 } else { 0 },
            );
            let count = scenario.requests(&mut rng, (second, server), total, state);
            let count =
                routes.assign_routes(&mut route_rng, count, has(Fault::OneRoute), |ended| {
                    history.routes.add(second, instance, ended)
                });
            history.add(second, instance, count);
        }
        if second + 1 < BASELINE_SECONDS {
            continue;
        }
        moving.take_if(|server| age(*server) >= Some(PROOF_SECONDS - 1));
        let before_rollout =
            *before.get_or_insert_with(|| baseline_requests(&history.series(0, |_, _| true)));
        let at = |second| Instant::ZERO.after(Duration::from_secs(second));
        let server = |number| Server {
            node: NodeId([number; 32]),
            is_reachable: true,
            is_updated: false,
            runs_other_release: false,
            fails_probe_since: None,
            worker_failure: None,
            has_worker_crashed: false,
        };
        let result = GuardResult::TooFewRequests;
        let trial = Trial {
            now: at(second),
            rollout: RolloutId::default(),
            started_at: at(BASELINE_SECONDS),
            candidate: NEW,
            baseline: Some(OLD),
            failure: None,
            suspicions: Vec::new(),
            processes: Processes {
                servers: (0..scenario.servers).map(server).collect(),
                ..Processes::default()
            },
            requests: Requests {
                history: Some(&history),
                from_second: BASELINE_SECONDS,
                record: Some(ErrorRecord { before_rollout, result, ..ErrorRecord::default() }),
                awaits_control: moving.is_some_and(|it| servers[usize::from(it)].0 == OLD),
                ..Requests::default()
            },
        };
        let old = (0..scenario.servers).find(|server| servers[usize::from(*server)].0 == OLD);
        let stakes = Stakes {
            has_time: false,
            is_rollback_free: false,
            may_roll_back_unproven: old.is_none(),
            can_have_control: true,
        };
        judge.observe(&trial);
        let failures = |server: &u8| {
            history
                .seconds((NodeId([*server; 32]), NEW), second - 10)
                .map(|(_, count)| count.failed)
                .sum::<u64>()
        };
        let (server, release) = match (judge.verdict(&trial, stakes), old) {
            (Verdict::Fail(Blame::Candidate, _), _) => return RolloutResult::RolledBack,
            (Verdict::Fail(..), _) => return RolloutResult::Paused,
            (Verdict::Wait(Need::ControlServer(_)), None) if controls < CONTROLS_MAX => {
                controls += 1;
                (moving.or((0..scenario.servers).max_by_key(failures)).unwrap(), OLD)
            }
            (Verdict::Wait(_), _) => continue,
            _ if moving.is_some() => continue,
            (_, Some(next)) => (next, NEW),
            (_, None) => break,
        };
        (moving, servers[usize::from(server)]) = (Some(server), (release, Some(second + 1)));
    }
    RolloutResult::Done
}

fn assert_few_false_alarms(routes: u64, fault: Fault, noticed_min: usize) {
    let ends = Vec::from_iter((0..5_000).map(|seed| (seed, roll_out(seed, routes, Fault::None))));
    let [back, paused] = [RolloutResult::RolledBack, RolloutResult::Paused].map(|expected| {
        Vec::from_iter(ends.iter().filter(|(_, end)| *end == expected).map(|(seed, _)| seed))
    });
    std::println!("false rollbacks: {back:?}\nfalse pauses: {paused:?}");
    let noticed =
        (0..100).filter(|seed| roll_out(*seed, routes, fault) == RolloutResult::RolledBack).count();
    std::println!("bad releases that go back: {noticed} of 100");
    assert!(back.len() <= 5 && paused.len() <= 25 && noticed > noticed_min);
}

#[test]
fn at_most_5_of_5000_good_releases_roll_back_and_25_pause() {
    assert_few_false_alarms(0, Fault::EveryRequest, 60);
}

/// Three of seven sites are too quiet to ask for the broken route more than twice.
#[test]
fn at_most_5_of_5000_good_releases_with_200_routes_roll_back_and_25_pause() {
    assert_few_false_alarms(200, Fault::OneRoute, 40);
}
