//! The comparison alone, in rollouts of good releases whose requests fail for other causes.

use core::ops::Range;

use super::*;
use crate::rng::Rng;

/// Seconds before the rollout; for which a server is drained, and then proven; for which a suspicion holds up the next server.
const BEFORE: u64 = 60;
const DRAINED: u64 = 2;
const PROVEN: u64 = 10;
const HELD_MAX: u64 = 30;

/// Causes of failed requests in one rollout. Shares are in thousandths.
struct Weather {
    servers: u8,
    rate: u64,
    usual: u64,
    bad_server: Option<(u8, u64)>,
    /// Bursts and outages, which hit all servers.
    shared: Vec<(Range<u64>, u64)>,
}

impl Weather {
    fn draw(rng: &mut Rng) -> Self {
        let servers = *rng.pick(&[2_u8, 2, 3, 4, 8]).unwrap();
        let (rate, usual) =
            (*rng.pick(&[1, 10, 50, 100, 200]).unwrap(), rng.below(125).saturating_sub(24));
        let bad_server =
            rng.chance(1, 2).then(|| (rng.below(servers.into()) as u8, 50 + rng.below(951)));
        let (bursts, outages) = (rng.below(2) * (1 + rng.below(3)), rng.below(2));
        let mut draw = |longest, share: Option<u64>| {
            let from = BEFORE + rng.below(u64::from(servers) * (DRAINED + PROVEN));
            (from..from + 1 + rng.below(longest), share.unwrap_or_else(|| 100 + rng.below(901)))
        };
        let shared = (0..bursts + outages)
            .map(|it| if it < bursts { draw(15, None) } else { draw(60, Some(500)) });
        Self { servers, rate, usual, bad_server, shared: shared.collect() }
    }

    /// Returns the requests of one server in a second, while `sharing` servers get any.
    fn requests(&self, rng: &mut Rng, (second, server): (u64, u8), sharing: u64) -> RequestCount {
        let shared =
            self.shared.iter().filter(|(time, _)| time.contains(&second)).map(|(_, share)| *share);
        let own = self.bad_server.filter(|(bad, _)| *bad == server).map(|(_, share)| share);
        let succeeds = shared
            .chain(own)
            .fold(1_000 - self.usual, |rest, share| rest * (1_000 - share) / 1_000);
        let total = self.rate / sharing + u64::from(rng.chance(self.rate % sharing, sharing));
        of((0..total).filter(|_| !rng.chance(succeeds, 1_000)).count() as u64, total)
    }
}

/// Rolls out a release, one server after the other, and returns whether the guard takes it back. It adds `rise` to the failures.
fn goes_back(seed: u64, rise: u64) -> bool {
    let mut rng = Rng::new(seed);
    let (weather, mut history) = (Weather::draw(&mut rng), RequestHistory::default());
    let (mut moving, mut began, mut before) = (0, BEFORE, RequestCount::default());
    for second in 0.. {
        let is_drained = (began..began + DRAINED).contains(&second);
        for server in (0..weather.servers).filter(|it| !is_drained || *it != moving) {
            let release = if second >= BEFORE && server <= moving { NEW } else { OLD };
            let count = weather.requests(
                &mut rng,
                (second, server),
                u64::from(weather.servers) - u64::from(is_drained),
            );
            let more = if release == NEW { count.served * rise / 1_000 } else { 0 };
            history.add(
                second,
                (NodeId([server; 32]), release),
                of(count.failed + more, count.total()),
            );
            before += if second < BEFORE { count } else { RequestCount::default() };
        }
        if second < BEFORE {
            continue;
        }
        let compared =
            Comparison { history: &history, release: NEW, previous: OLD, before, from: BEFORE }
                .run();
        // Without old servers beside the release, the guard only pauses.
        if compared.certainty() == Certainty::Worse {
            return compared.beside.certainty == Certainty::Worse;
        }
        let held = if compared.certainty() == Certainty::Suspect { HELD_MAX } else { 0 };
        if second + 1 >= began + DRAINED + PROVEN + held {
            (moving, began) = (moving + 1, second + 1);
        }
        if moving == weather.servers {
            break;
        }
    }
    false
}

#[test]
fn of_5000_good_releases_at_most_5_go_back() {
    let wrong = Vec::from_iter((0..5_000).filter(|seed| goes_back(*seed, 0)));
    std::println!("false rollbacks: {wrong:?}");
    assert!(wrong.len() <= 5, "the seeds {wrong:?}");
    let noticed = (0..100).filter(|seed| goes_back(*seed, 1_000)).count();
    assert!(noticed > 60, "of 100 releases that fail every request, only {noticed} go back");
}
