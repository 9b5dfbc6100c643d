//! The judge of a drill compares what the users get with what baton reports. It checks the six
//! rules in `docs/testing.md`.
//!
//! Requests may fail only in a grace period, which starts with a fault or a deliberately bad
//! release and lasts until all is well again.

mod recovery;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display};
use std::sync::Mutex;
use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::environment::DrillEnvironment;
use crate::operator::{Facet, PageClaim};
use crate::project::CLOSED_TEXT;
use crate::users::{RequestPurpose, UserRequest, Users};

/// How long a fifth of the requests may fail while `baton status` says "All is well". baton's
/// regular visit runs once a minute, and checks twice.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(90);

/// Time limit from the end of a fault or a command until all is well, including the fixes that the
/// operator runs.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(180);

/// How long requests are sampled to see what the users get, and the time within which a new server
/// must get one of them.
const SAMPLE_DURATION: Duration = Duration::from_secs(2);
const FIRST_USER_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    Served,
    True,
    Done,
    WayOut,
    Advice,
    Kept,
}

#[derive(Debug)]
pub struct Violation(pub Rule, pub String);

impl Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rule = match self.0 {
            Rule::Served => "served",
            Rule::True => "true",
            Rule::Done => "done",
            Rule::WayOut => "way out",
            Rule::Advice => "advice",
            Rule::Kept => "kept",
        };
        write!(f, "breaks the rule \"{rule}\": {}", self.1.trim_end())
    }
}

pub type JudgeResult<T = ()> = Result<T, Violation>;

pub struct Judge<'a> {
    site: &'a DrillEnvironment<'a>,
    users: Users,
    began: Instant,
    /// Periods in which requests may fail. The last one may still be open.
    grace_periods: Mutex<Vec<(Instant, Option<Instant>)>>,
    claims: Mutex<BTreeMap<Facet, PageClaim>>,
    /// Shop orders that were stored on machines when they were deleted.
    deleted_orders: Mutex<BTreeSet<String>>,
}

impl<'a> Judge<'a> {
    pub fn new(site: &'a DrillEnvironment<'a>, users: Users) -> Self {
        let (grace_periods, claims, deleted_orders) = Default::default();
        Self { site, users, began: Instant::now(), grace_periods, claims, deleted_orders }
    }

    /// Lets requests fail from now until all is well again.
    pub fn start_grace_period(&self) {
        let mut grace_periods = self.grace_periods.lock().unwrap();
        if grace_periods.last().is_none_or(|(_, end)| end.is_some()) {
            grace_periods.push((Instant::now(), None));
        }
    }

    /// Records the shop orders on a machine that is about to be deleted, so that they do not count
    /// as lost.
    pub fn record_deleted_orders(&self, name: &str) {
        self.deleted_orders.lock().unwrap().extend(self.orders_on(name));
    }

    fn orders_on(&self, name: &str) -> Vec<String> {
        self.site.lab[name]
            .read_all("ledger", &["srv", "var/lib"])
            .split_whitespace()
            .map(str::to_owned)
            .collect()
    }

    /// Records the claims of commands that ran concurrently. If two changed the same facet, either
    /// may have won, so neither claim is kept.
    pub fn record_claims(&self, changes: &[(Facet, Option<PageClaim>)]) {
        let mut claims = self.claims.lock().unwrap();
        claims.retain(|_, claim| !matches!(claim, PageClaim::Some(..)));
        for (facet, claim) in changes {
            claims.remove(facet);
            if changes.iter().filter(|(other, _)| other == facet).count() == 1 {
                claims.extend(claim.clone().map(|claim| (facet.clone(), claim)));
            }
        }
    }

    /// Returns the numbers of all requests, and of the failed ones.
    pub fn counts(&self) -> (usize, usize) {
        let visits = self.users.since(self.began);
        (visits.len(), visits.iter().filter(|visit| visit.has_failed()).count())
    }

    fn describe(&self, visit: &UserRequest) -> String {
        let (at, text) = (
            self.site.terminal.seconds(visit.began),
            Vec::from_iter(visit.text.split_whitespace()).join(" "),
        );
        let status = visit.status.map_or("no answer".to_owned(), |status| status.to_string());
        format!(
            "[{at:.1}] {} gets {status} after {:.1?}: {text:.160}",
            visit.path,
            visit.ended - visit.began
        )
    }

    fn violation(&self, rule: Rule, what: &str, visits: &[&UserRequest]) -> JudgeResult {
        let (Some(first), Some(last)) = (visits.first(), visits.last()) else { return Ok(()) };
        Err(Violation(
            rule,
            format!(
                "{what}: {}, from\n{}\nto\n{}",
                visits.len(),
                self.describe(first),
                self.describe(last)
            ),
        ))
    }

    /// Checks the rule "served": no request fails outside a grace period.
    pub fn check_served(&self) -> JudgeResult {
        let (visits, grace_periods) =
            (self.users.since(self.began), self.grace_periods.lock().unwrap().clone());
        let is_excused = |visit: &UserRequest| {
            grace_periods
                .iter()
                .any(|(from, to)| visit.ended >= *from && to.is_none_or(|to| visit.began <= to))
        };
        self.violation(
            Rule::Served,
            "failed requests",
            &Vec::from_iter(visits.iter().filter(|visit| visit.has_failed() && !is_excused(visit))),
        )
    }

    /// Checks the rule "kept": no secret or closed file is exposed, and no confirmed shop order is
    /// lost.
    pub fn check_kept(&self) -> JudgeResult {
        if let Some(leak) = self.site.terminal.leak() {
            return Err(Violation(Rule::Kept, leak));
        }
        let visits = self.users.since(self.began);
        self.violation(
            Rule::Kept,
            "answers from a closed path",
            &Vec::from_iter(visits.iter().filter(|visit| visit.text.contains(CLOSED_TEXT))),
        )?;
        let ledgers = BTreeMap::from_iter(self.site.machines().map(|server| {
            (server.name.as_str(), BTreeSet::from_iter(self.orders_on(&server.name)))
        }));
        let deleted = self.deleted_orders.lock().unwrap();
        let is_lost = |visit: &&UserRequest| {
            let order = visit.path.split_once('?').unwrap().1;
            // A container does not know its server.
            let mut own = ledgers
                .iter()
                .filter(|(name, _)| visit.fact("server").is_none_or(|server| server == **name));
            !deleted.contains(order) && !own.any(|(_, orders)| orders.contains(order))
        };
        let confirmed = visits
            .iter()
            .filter(|visit| visit.purpose == RequestPurpose::Order && !visit.has_failed());
        self.violation(
            Rule::Kept,
            "confirmed orders that are on no disk",
            &Vec::from_iter(confirmed.filter(is_lost)),
        )
    }

    /// Checks that no value of a variable appears in baton's audit log, listings or journals.
    pub fn check_records(&self) -> JudgeResult {
        for args in [
            "audit",
            "events",
            "rollout list -g web",
            "rollout show -g web",
            "env list -g web",
            "status -o json",
        ] {
            self.site.query(&format!("baton {args}"));
        }
        for server in self.site.machines() {
            self.site.terminal.check_for_leak(
                &format!("{}$ journalctl -u baton", server.name),
                &server.shell("journalctl -u baton; journalctl -t sudo").stdout,
            );
        }
        self.check_kept()
    }

    /// Waits for `SAMPLE_DURATION`, and returns the requests that began and ended in that time.
    fn sample(&self) -> Vec<UserRequest> {
        let from = Instant::now();
        sleep(SAMPLE_DURATION);
        self.users.since(from).into_iter().filter(|visit| visit.began >= from).collect()
    }

    /// Checks the rule "done": the pages that users get match baton's claims.
    pub fn check_done(&self) -> JudgeResult {
        let (from, visits, claims) =
            (Instant::now(), self.sample(), self.claims.lock().unwrap().clone());
        let pages = || visits.iter().filter(|visit| visit.purpose == RequestPurpose::Page);
        for claim in claims.values() {
            let contradicting = match claim {
                PageClaim::All(fact, value) => Vec::from_iter(
                    pages().filter(|page| page.fact(fact).is_some_and(|other| other != value)),
                ),
                PageClaim::None(fact, value) => {
                    Vec::from_iter(pages().filter(|page| page.fact(fact) == Some(value)))
                }
                PageClaim::Some(..) if self.site.has_fault() => continue,
                PageClaim::Some(fact, value) => {
                    while !self
                        .users
                        .since(from)
                        .iter()
                        .any(|visit| visit.fact(fact) == Some(value))
                    {
                        if from.elapsed() > FIRST_USER_TIMEOUT {
                            return Err(Violation(
                                Rule::Done,
                                format!("no page has {fact}={value}"),
                            ));
                        }
                        sleep(SAMPLE_DURATION);
                    }
                    continue;
                }
            };
            self.violation(
                Rule::Done,
                &format!("pages that contradict {claim:?}"),
                &contradicting,
            )?;
        }
        Ok(())
    }

    /// Runs `baton status`, and checks that an "All is well" is true. Returns the output if it
    /// reports a problem.
    pub fn check_status(&self) -> JudgeResult<Option<String>> {
        let status = self.site.query("baton status").text;
        // A mesh of two servers always has one problem, which the drill accepts: no voter may fail.
        let lacks_only_a_voter = status.contains("1 problem needs you\n")
            && status.contains("members  2, 2 connected")
            && status.contains("  of the voters, ");
        if !status.lines().any(|line| line.starts_with("All is well")) && !lacks_only_a_voter {
            return Ok(Some(status));
        }
        // baton does not count a drained server as a problem, but the server must still return to
        // service.
        if status.contains("when the work is over: ") {
            return Ok(Some(status));
        }
        let Some(from) =
            Instant::now().checked_sub(DIAGNOSIS_TIMEOUT).filter(|from| *from > self.began)
        else {
            return Ok(None);
        };
        let visits = self.users.since(from);
        let is_bad_in = |sixth: u32| {
            let times =
                from + DIAGNOSIS_TIMEOUT * sixth / 6..from + DIAGNOSIS_TIMEOUT * (sixth + 1) / 6;
            let own = || visits.iter().filter(|visit| times.contains(&visit.ended));
            own().filter(|visit| visit.has_failed()).count() * 5 >= own().count()
        };
        if (0..6).all(is_bad_in) && !self.are_users_served() {
            let what = format!(
                "after {DIAGNOSIS_TIMEOUT:?}, baton status still says:\n{status}\nfailed requests"
            );
            self.violation(
                Rule::True,
                &what,
                &Vec::from_iter(visits.iter().filter(|visit| visit.has_failed())),
            )?;
        }
        Ok(None)
    }

    /// Returns whether all sampled requests succeed.
    fn are_users_served(&self) -> bool {
        let visits = self.sample();
        !visits.is_empty() && !visits.iter().any(UserRequest::has_failed)
    }

    /// Waits until all requests succeed, and ends the grace period.
    pub fn await_users(&self) -> JudgeResult {
        while !self.are_users_served() {
            if self.began.elapsed() > RECOVERY_TIMEOUT {
                return Err(Violation(Rule::Served, "the site does not open".to_owned()));
            }
        }
        self.end_grace_period(Instant::now());
        Ok(())
    }

    fn end_grace_period(&self, at: Instant) {
        if let Some((_, end @ None)) = self.grace_periods.lock().unwrap().last_mut() {
            *end = Some(at);
        }
    }

    /// Waits until baton reports a problem, or until the fault does not affect the users.
    pub fn await_diagnosis(&self) -> JudgeResult {
        let began = Instant::now();
        while !self.are_users_served() && began.elapsed() < RECOVERY_TIMEOUT {
            if let Some(status) = self.check_status()? {
                self.site.terminal.note(&status);
                break;
            }
        }
        Ok(())
    }
}
