//! Judge of a drill, who compares what the users get with what baton says. `docs/testing.md` has the five rules.

mod recovery;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display};
use std::sync::Mutex;
use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::operator::{Claim, Facet};
use crate::project::CLOSED_TEXT;
use crate::site::Site;
use crate::users::{Purpose, Users, Visit};

/// Time for which a fifth of the requests may fail beside "All is well". The regular visit comes each minute, and looks twice.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(90);

/// Time from the end of a fault or a command until all is well, with the fixes that the operator runs meanwhile.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(180);

/// Time of requests that shows what the users get, and the time within which a new server gets one of them.
const SAMPLE: Duration = Duration::from_secs(2);
const FIRST_USER_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    Served,
    True,
    Done,
    WayOut,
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
            Rule::Kept => "kept",
        };
        write!(f, "breaks the rule \"{rule}\": {}", self.1.trim_end())
    }
}

pub type Verdict<T = ()> = Result<T, Violation>;

pub struct Judge<'a> {
    site: &'a Site<'a>,
    users: Users,
    began: Instant,
    /// Times in which requests may fail. The last one may be open.
    excuses: Mutex<Vec<(Instant, Option<Instant>)>>,
    claims: Mutex<BTreeMap<Facet, Claim>>,
    /// Orders that machines had when they were deleted.
    deleted_orders: Mutex<BTreeSet<String>>,
}

impl<'a> Judge<'a> {
    pub fn new(site: &'a Site<'a>, users: Users) -> Self {
        let (excuses, claims, deleted_orders) = Default::default();
        Self { site, users, began: Instant::now(), excuses, claims, deleted_orders }
    }

    /// Lets requests fail from now until all is well again.
    pub fn excuse(&self) {
        let mut excuses = self.excuses.lock().unwrap();
        if excuses.last().is_none_or(|(_, end)| end.is_some()) {
            excuses.push((Instant::now(), None));
        }
    }

    /// Notes the orders on a machine that is about to be deleted.
    pub fn forget(&self, name: &str) {
        self.deleted_orders.lock().unwrap().extend(self.orders_on(name));
    }

    fn orders_on(&self, name: &str) -> Vec<String> {
        self.site.lab[name]
            .read_all("ledger", &["srv", "var/lib"])
            .split_whitespace()
            .map(str::to_owned)
            .collect()
    }

    /// Notes what commands that ran at the same time have said. If two have changed one facet, either may have won.
    pub fn hear(&self, changes: &[(Facet, Option<Claim>)]) {
        let mut claims = self.claims.lock().unwrap();
        claims.retain(|_, claim| !matches!(claim, Claim::Some(..)));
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

    fn describe(&self, visit: &Visit) -> String {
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

    fn violation(&self, rule: Rule, what: &str, visits: &[&Visit]) -> Verdict {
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

    pub fn served(&self) -> Verdict {
        let (visits, excuses) =
            (self.users.since(self.began), self.excuses.lock().unwrap().clone());
        let is_excused = |visit: &Visit| {
            excuses
                .iter()
                .any(|(from, to)| visit.ended >= *from && to.is_none_or(|to| visit.began <= to))
        };
        self.violation(
            Rule::Served,
            "failed requests",
            &Vec::from_iter(visits.iter().filter(|visit| visit.has_failed() && !is_excused(visit))),
        )
    }

    pub fn kept(&self) -> Verdict {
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
        let is_lost = |visit: &&Visit| {
            let order = visit.path.split_once('?').unwrap().1;
            // A container does not know its server.
            let mut own = ledgers
                .iter()
                .filter(|(name, _)| visit.fact("server").is_none_or(|server| server == **name));
            !deleted.contains(order) && !own.any(|(_, orders)| orders.contains(order))
        };
        let confirmed =
            visits.iter().filter(|visit| visit.purpose == Purpose::Order && !visit.has_failed());
        self.violation(
            Rule::Kept,
            "confirmed orders that are on no disk",
            &Vec::from_iter(confirmed.filter(is_lost)),
        )
    }

    /// Looks for values of variables in what baton has stored for people.
    pub fn kept_in_records(&self) -> Verdict {
        for words in [
            "audit",
            "events",
            "rollout list -g web",
            "rollout show -g web",
            "env list -g web",
            "status -o json",
        ] {
            self.site.show(&format!("baton {words}"));
        }
        for server in self.site.machines() {
            self.site.terminal.inspect(
                &format!("{}$ journalctl -u baton", server.name),
                &server.shell("journalctl -u baton; journalctl -t sudo").stdout,
            );
        }
        self.kept()
    }

    /// Returns the requests that have begun and ended in the next seconds.
    fn sample(&self) -> Vec<Visit> {
        let from = Instant::now();
        sleep(SAMPLE);
        self.users.since(from).into_iter().filter(|visit| visit.began >= from).collect()
    }

    pub fn done(&self) -> Verdict {
        let (from, visits, claims) =
            (Instant::now(), self.sample(), self.claims.lock().unwrap().clone());
        let pages = || visits.iter().filter(|visit| visit.purpose == Purpose::Page);
        for claim in claims.values() {
            let against = match claim {
                Claim::All(fact, value) => Vec::from_iter(
                    pages().filter(|page| page.fact(fact).is_some_and(|other| other != value)),
                ),
                Claim::None(fact, value) => {
                    Vec::from_iter(pages().filter(|page| page.fact(fact) == Some(value)))
                }
                Claim::Some(..) if self.site.has_fault() => continue,
                Claim::Some(fact, value) => {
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
                        sleep(SAMPLE);
                    }
                    continue;
                }
            };
            self.violation(Rule::Done, &format!("pages that contradict {claim:?}"), &against)?;
        }
        Ok(())
    }

    /// Asks `baton status`, and judges its verdict. Returns its text unless all is well.
    pub fn look(&self) -> Verdict<Option<String>> {
        let status = self.site.show("baton status").text;
        // Two servers have a problem that the drill leaves them with: no voter may fail.
        let lacks_only_a_voter = status.contains("1 problem needs you\n")
            && status.contains("members  2, 2 connected")
            && status.contains("  of the voters, ");
        if !status.lines().any(|line| line.starts_with("All is well")) && !lacks_only_a_voter {
            return Ok(Some(status));
        }
        // A server that the operator has left drained is no problem for baton, and must return all the same.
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
        if (0..6).all(is_bad_in) && !self.are_users_content() {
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

    /// Returns whether the users get the shop now.
    fn are_users_content(&self) -> bool {
        let visits = self.sample();
        !visits.is_empty() && !visits.iter().any(Visit::has_failed)
    }

    /// Waits until the users get the shop, and ends the excuse for failed requests.
    pub fn await_users(&self) -> Verdict {
        while !self.are_users_content() {
            if self.began.elapsed() > RECOVERY_TIMEOUT {
                return Err(Violation(Rule::Served, "the site does not open".to_owned()));
            }
        }
        self.end_excuse(Instant::now());
        Ok(())
    }

    fn end_excuse(&self, at: Instant) {
        if let Some((_, end @ None)) = self.excuses.lock().unwrap().last_mut() {
            *end = Some(at);
        }
    }

    /// Waits until baton names a problem, or the users do not notice the fault.
    pub fn await_diagnosis(&self) -> Verdict {
        let began = Instant::now();
        while !self.are_users_content() && began.elapsed() < RECOVERY_TIMEOUT {
            if let Some(status) = self.look()? {
                self.site.terminal.note(&status);
                break;
            }
        }
        Ok(())
    }
}
