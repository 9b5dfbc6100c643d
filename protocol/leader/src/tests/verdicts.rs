//! Bad and good releases of a shop on two servers behind nginx, with five requests a second. Each
//! row has what the servers and the balancer report, and what the leader must make of it.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use crate::Input;
use crate::tests::leader::TestLeader;
use baton_base::id::{Incarnation, ReleaseId};
use baton_base::rng::Rng;
use baton_guard::alarm::cause::AlarmCause;
use baton_guard::request_counts::{Details, RequestCount};
use baton_guard::routes::counts::{RequestOutcome, RouteCount};
use baton_operations::monitor::alarm_advice::explain_alarm;
use baton_rollout::health::report::{HealthReport, ServiceCondition, ServiceReport};
use baton_rollout::health::state::CrashReport;
use baton_rollout::log::command::{CloseProof, ClusterCommand, RolloutOperation};
use baton_rollout::task::state::TaskOutcome;
use baton_rollout::tests::{TestCluster, node};
use baton_spec::task::{TaskSummary, TaskTime};
use baton_traffic::balancer::reading::{BackendServer, BalancerReading, BalancerStatus};

const ROUTES: [(&str, u64); 4] =
    [("GET /", 40), ("GET /product/:id", 30), ("GET /search", 20), ("POST /checkout", 10)];

const DEPLOYED_AT: u64 = 120;

/// What a request meets.
#[derive(Clone, Copy)]
struct Request {
    route: &'static str,
    is_new: bool,
    is_migrated: bool,
    /// Seconds since the deployment began.
    elapsed: i64,
    /// Seconds for which the instance has run.
    age: u64,
    server: u8,
    /// Random number below 100.
    luck: u64,
}

struct Row {
    name: &'static str,
    has_task: bool,
    /// Returns the status and the milliseconds of a response.
    respond: fn(Request) -> (u16, u64),
    /// Changes the report of a server on which the new release has run for some seconds.
    report: fn(&mut ServiceReport, u64),
    /// Parts of the summary, and with `!` what it must not have.
    expected: &'static [&'static str],
}

const GOOD: Row = Row {
    name: "",
    has_task: false,
    respond: |_| (200, 70),
    report: |_, _| {},
    expected: &["Done", "!alarm", "!slower"],
};

fn fail_if(fails: bool, status: u16) -> (u16, u64) {
    (if fails { status } else { 200 }, 70)
}

fn is_old_schema(request: Request) -> bool {
    !request.is_new && request.is_migrated && request.route == "GET /product/:id"
}

const BAD_RELEASES: [Row; 9] = [
    Row {
        name: "migration breaks the old release, and the new one fails the checkout",
        has_task: true,
        respond: |it| {
            fail_if(is_old_schema(it) || (it.is_new && it.route == "POST /checkout"), 500)
        },
        expected: &[
            "Paused",
            "v1 does worse since the task migrate",
            "rollout resume",
            "baton rollback",
            "2 on the new",
            "!To go back to v1",
        ],
        ..GOOD
    },
    Row {
        name: "checkout removed",
        respond: |it| fail_if(it.is_new && it.route == "POST /checkout", 404),
        expected: &[
            "Done",
            "alarm Deployment",
            "POST /checkout with 404",
            "To go back to v1: baton rollback -g web",
        ],
        ..GOOD
    },
    Row {
        name: "product page fails for logged-in users",
        respond: |it| fail_if(it.is_new && it.route == "GET /product/:id" && it.luck < 30, 500),
        expected: &["RolledBack", "!alarm"],
        ..GOOD
    },
    Row {
        name: "migration breaks only the old release",
        has_task: true,
        respond: |it| fail_if(is_old_schema(it), 500),
        expected: &["Done", "previous is broken", "!alarm"],
        ..GOOD
    },
    Row {
        name: "worker crashes after its proof",
        report: |report, age| {
            report.has_worker_crashed = (14..24).contains(&age);
            report.worker_failure =
                report.has_worker_crashed.then(|| "the worker mail has ended".into());
        },
        expected: &["RolledBack", "the worker mail has ended"],
        ..GOOD
    },
    Row {
        name: "leak kills it after 70 s",
        report: |report, age| {
            let (count, release) = ((age / 70) as u32, report.release.unwrap());
            report.crashes =
                (count > 0).then(|| CrashReport { count, release, reason: "killed".into() });
        },
        expected: &["Done", "alarm Deployment", "has crashed", "To go back to v1"],
        ..GOOD
    },
    Row {
        name: "70 ms become 700 ms",
        respond: |it| (200, if it.is_new { 700 } else { 70 }),
        expected: &["Done", "slower", "!alarm"],
        ..GOOD
    },
    // The next two look like good releases from outside. The manual's limits name them.
    Row { name: "JSON route gives HTML with 200", ..GOOD },
    Row { name: "sessions invalid", respond: |it| fail_if(it.is_new && it.luck < 3, 302), ..GOOD },
];

const GOOD_RELEASES: [Row; 6] = [
    Row {
        name: "routes renamed with 301",
        respond: |it| fail_if(it.is_new && it.route == "GET /search", 301),
        ..GOOD
    },
    Row {
        name: "endpoint retired with 410",
        respond: |it| fail_if(it.is_new && it.route == "GET /search", 410),
        ..GOOD
    },
    Row {
        name: "bots cause 500s on both releases",
        respond: |it| {
            fail_if(
                (-30..40).contains(&it.elapsed) && it.route == "GET /search" && it.luck < 90,
                500,
            )
        },
        expected: &["Done", "!To go back"],
        ..GOOD
    },
    Row {
        name: "payment provider is down",
        respond: |it| {
            fail_if((-20..100).contains(&it.elapsed) && it.route == "POST /checkout", 502)
        },
        expected: &["Done", "!To go back"],
        ..GOOD
    },
    Row {
        name: "45 s of slow warm-up",
        respond: |it| (200, if it.is_new && it.age < 45 { 900 } else { 70 }),
        expected: &["Done", "!alarm"],
        ..GOOD
    },
    // The agent reports no failure for it: see its tests of workers.
    Row { name: "worker exits with 0", ..GOOD },
];

const SITUATIONS: [Row; 3] = [
    Row {
        name: "database down after a good deployment",
        respond: |it| fail_if(it.elapsed > 100 && it.route != "GET /", 500),
        expected: &["Done", "alarm AllReleases", "baton logs -g web", "!baton rollback"],
        ..GOOD
    },
    Row {
        name: "one server has lost a file",
        respond: |it| fail_if(it.elapsed > 100 && it.server == 2, 502),
        expected: &[
            "Done",
            "alarm OneServer",
            "baton restart -g web --server n2",
            "!baton rollback",
        ],
        ..GOOD
    },
    Row {
        name: "the new release fails more than the old one, which its migration has broken",
        has_task: true,
        respond: |it| fail_if(it.is_new || is_old_schema(it), 500),
        expected: &[
            "RolledBack",
            "does not undo the task migrate",
            "alarm Task",
            "!baton rollback",
        ],
        ..GOOD
    },
];

/// A leader with two servers that carry out their permits, and a balancer beside the first.
struct Shop {
    leader: TestLeader,
    rng: Rng,
    second: u64,
    is_migrated: bool,
    /// Release of each server, the second in which it gets users, and the balancer's counter.
    servers: BTreeMap<u8, (ReleaseId, u64, RequestCount)>,
    /// Advice of all alarms so far.
    advice: BTreeSet<String>,
}

impl Shop {
    fn new(seed: u64) -> Self {
        let mut leader = TestLeader::new(2, "1");
        leader.mesh.steer(RolloutOperation::Abort).unwrap();
        let (group, incarnation) = (leader.mesh.group.clone(), Incarnation(1));
        leader.mesh.submit_ok(1, ClusterCommand::WatchBalancer { group, on: true, incarnation });
        let servers = [1, 2].map(|it| (it, (leader.first, 0, RequestCount::default()))).into();
        Self {
            leader,
            rng: Rng::new(seed),
            second: 0,
            is_migrated: false,
            servers,
            advice: [].into(),
        }
    }

    fn deploy(&mut self, row: &Row) {
        let migrate = TaskSummary {
            name: "migrate".parse().unwrap(),
            when: TaskTime::Before,
            each_server: false,
        };
        let mesh = &mut self.leader.mesh;
        mesh.new_release =
            mesh.register_changed(3, |it| it.tasks.extend(row.has_task.then_some(migrate)));
        mesh.roll_out(mesh.new_release);
    }

    /// A server drains for 2 s, and proves ready for 10 s.
    fn follow_permit(&mut self, number: u8) {
        let mesh = &mut self.leader.mesh;
        let Some(permit) = mesh.cluster.permit_in(&mesh.group, node(number)).cloned() else {
            return;
        };
        if !permit.has_begun() {
            mesh.begin(number).unwrap();
        }
        let Some(release) = permit.step().map(|it| it.release) else {
            self.is_migrated = true;
            mesh.close(number, number, CloseProof::TaskEnded(TaskOutcome::Succeeded)).unwrap();
            return;
        };
        let (running, since, _) = self.servers.get_mut(&number).unwrap();
        if core::mem::replace(running, release) != release {
            *since = self.second + 2;
        }
        if self.second >= *since + 10 {
            let proof =
                CloseProof::Ready { release, rollout: mesh.rollout, settings: Default::default() };
            mesh.close(number, number, proof).unwrap();
        }
    }

    fn serve(&mut self, row: &Row) -> BTreeMap<u8, Vec<RouteCount>> {
        let serving =
            Vec::from_iter(self.servers.iter().filter(|it| it.1.1 < self.second).map(|it| *it.0));
        let mut routes = BTreeMap::<u8, Vec<RouteCount>>::new();
        for index in 0..5 {
            let server = serving[(self.second as usize + index) % serving.len()];
            let (release, since, counter) = self.servers.get_mut(&server).unwrap();
            let shares = ROUTES
                .iter()
                .flat_map(|(route, share)| core::iter::repeat_n(*route, *share as usize));
            let route = shares.clone().nth(self.rng.below(100) as usize).unwrap();
            let (status, milliseconds) = (row.respond)(Request {
                route,
                is_new: *release != self.leader.first,
                is_migrated: self.is_migrated,
                elapsed: self.second as i64 - DEPLOYED_AT as i64,
                age: self.second - *since,
                server,
                luck: self.rng.below(100),
            });
            *counter += match status {
                500.. => RequestCount::new(0, 1),
                _ => RequestCount {
                    refused: (status >= 400).into(),
                    details: Details::timed(1, milliseconds),
                    ..RequestCount::new(1, 0)
                },
            };
            let outcome =
                if status < 400 { RequestOutcome::Served } else { RequestOutcome::Error(status) };
            routes.entry(server).or_default().push(RouteCount {
                route: route.to_owned(),
                outcome,
                count: 1,
            });
        }
        routes
    }

    fn pass_second(&mut self, row: &Row) {
        self.second += 1;
        self.leader.now = self.leader.now.after(Duration::from_secs(1));
        self.leader.mesh.now.0 += 1;
        [1, 2].into_iter().for_each(|number| self.follow_permit(number));
        self.leader.handle(Input::Changed { members_changed: true });
        self.leader.handle(Input::Timeout);
        self.leader.handle(Input::WallClock(self.leader.mesh.now));
        let (mut routes, mut backend) = (self.serve(row), BTreeMap::new());
        for (number, (release, since, counter)) in self.servers.clone() {
            let gets_requests = since <= self.second;
            let condition = match gets_requests {
                true => ServiceCondition::Available,
                false => ServiceCondition::Moving { step: "starting".into() },
            };
            self.leader.set_service(number, condition, release);
            if release != self.leader.first {
                let report =
                    self.leader.services.get_mut(&node(number)).unwrap().values_mut().next();
                (row.report)(report.unwrap(), self.second.saturating_sub(since));
            }
            let routes = Some(routes.remove(&number).unwrap_or_default());
            let server = BackendServer {
                gets_requests,
                requests: Some(counter),
                routes,
                ..BackendServer::up()
            };
            backend.insert(format!("n{number}").parse().unwrap(), server);
        }
        self.leader.handle(Input::Report(node(2), self.leader.report(node(2))));
        let reading =
            BalancerReading { round: self.leader.round, status: BalancerStatus::Seen(backend) };
        let balancers = [(self.leader.mesh.group.clone(), reading)].into();
        self.leader.handle(Input::Report(
            node(1),
            HealthReport { balancers, ..self.leader.report(node(1)) },
        ));
        self.advice.extend(self.alarms().into_iter().map(|(_, text)| text));
    }

    fn alarms(&self) -> Vec<(Option<AlarmCause>, String)> {
        let TestCluster { cluster, group: name, .. } = &self.leader.mesh;
        let group = &cluster.groups()[name];
        let explain = |alarm| {
            let (text, fixes) = explain_alarm(cluster, name, group, alarm);
            (alarm.1.cause, baton_problem::fix::explain(text).with_fixes(fixes).text)
        };
        group.health.alarms.iter().map(explain).collect()
    }

    /// Returns the verdict, the alarms at the end, and all advice that was given.
    fn summary(&self) -> String {
        let (rollout, new_release) = (self.leader.rollout(), self.leader.mesh.new_release);
        let observed = &rollout.observations;
        let facts = [
            Some(format!("{:?} {:?}", rollout.phase, rollout.describe_rollback())),
            Some(format!(
                "{} on the new",
                self.servers.values().filter(|it| it.0 == new_release).count()
            )),
            observed.broken_previous.map(|_| "previous is broken".to_owned()),
            observed.error_record.and_then(|it| it.slowdown()).map(|_| "slower".to_owned()),
        ];
        let alarms =
            self.alarms().into_iter().map(|(cause, _)| format!("alarm {:?}", cause.unwrap()));
        let advice = self.advice.iter().map(|it| it.replace("the alarm", "it"));
        Vec::from_iter(facts.into_iter().flatten().chain(alarms).chain(advice)).join("\n")
    }
}

#[test]
fn each_release_gets_its_verdict_and_its_fix() {
    let mut mistakes = Vec::new();
    for row in BAD_RELEASES.iter().chain(&GOOD_RELEASES).chain(&SITUATIONS) {
        for seed in 1..=3 {
            let mut shop = Shop::new(seed);
            (0..DEPLOYED_AT).for_each(|_| shop.pass_second(row));
            shop.deploy(row);
            (0..300).for_each(|_| shop.pass_second(row));
            let summary = shop.summary();
            let is_met = |part: &&&str| match part.strip_prefix('!') {
                Some(forbidden) => !summary.contains(forbidden),
                None => summary.contains(**part),
            };
            if let Some(part) = row.expected.iter().find(|it| !is_met(it)) {
                mistakes
                    .push(format!("{}, seed {seed}: expected {part:?} in\n{summary}", row.name));
            }
        }
    }
    assert!(mistakes.is_empty(), "{}", mistakes.join("\n\n"));
}
