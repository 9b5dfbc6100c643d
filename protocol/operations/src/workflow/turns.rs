//! The plan for the same work on each of several servers.

use core::time::Duration;
use std::collections::BTreeSet;

use super::{WorkflowBlocker, WorkflowProgress, WorkflowStep};

/// How long a server may take to serve again after its turn. That includes an election.
const RETURN_TIMEOUT: Duration = Duration::from_secs(60);

/// What decides a server's place in the order.
#[derive(Clone, Debug, Default)]
pub struct TurnCandidate {
    pub name: String,
    pub votes: bool,
    pub leads: bool,
    pub is_out_of_service: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TurnPlan {
    /// The servers that need the work.
    pub order: Vec<String>,
    /// Number of servers that may have their turn at once, after the first has succeeded alone.
    pub concurrency: usize,
}

impl TurnPlan {
    /// Plans work that restarts each daemon: non-voters first and the leader last, so that one
    /// election is enough.
    pub fn for_daemons(mut servers: Vec<TurnCandidate>) -> Self {
        servers.sort_by_key(|server| (server.leads, server.votes));
        Self { order: servers.into_iter().map(|server| server.name).collect(), concurrency: 1 }
    }

    /// Plans work that takes each service down. A server that is out of service comes first,
    /// because it already counts against the `cap`.
    pub fn for_services(mut servers: Vec<TurnCandidate>, cap: Option<u32>) -> Self {
        servers.sort_by_key(|server| !server.is_out_of_service);
        Self {
            order: servers.into_iter().map(|server| server.name).collect(),
            concurrency: cap.map_or(1, |cap| cap.max(1) as usize),
        }
    }

    /// Returns the servers whose turn has not begun.
    pub fn remaining<'a>(
        &'a self,
        progress: &'a WorkflowProgress<String>,
    ) -> impl Iterator<Item = &'a String> {
        self.order.iter().filter(|server| !progress.has_started(server))
    }

    /// `missing` are the servers that served when the work began, and are not seen to serve now.
    /// It may be empty for work under a permit, which closes only when its server is back.
    pub fn next_step(
        &self,
        progress: &WorkflowProgress<String>,
        missing: &BTreeSet<String>,
    ) -> WorkflowStep<String> {
        let concurrency = if progress.done.is_empty() { 1 } else { self.concurrency };
        let next = self.remaining(progress).next().filter(|_| progress.failed.is_empty());
        let Some(next) = next.filter(|_| progress.running.len() < concurrency) else {
            return match (progress.running.is_empty(), progress.failed.is_empty()) {
                (false, _) => WorkflowStep::Join,
                (true, true) => WorkflowStep::Done,
                (true, false) => WorkflowStep::Stop(WorkflowBlocker::TurnFailed),
            };
        };
        let not_back = progress.done.iter().find(|server| missing.contains(*server));
        match not_back.cloned().map(WorkflowBlocker::NotBack) {
            None => WorkflowStep::Start(next.clone()),
            Some(_) if !progress.running.is_empty() => WorkflowStep::Join,
            Some(blocker) if progress.waited < RETURN_TIMEOUT => WorkflowStep::Wait(blocker),
            Some(blocker) => WorkflowStep::Stop(blocker),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn servers(names: &str) -> Vec<TurnCandidate> {
        let server = |name: &str| TurnCandidate {
            name: name.to_owned(),
            votes: ["voter", "leader"].contains(&name),
            leads: name == "leader",
            is_out_of_service: name == "down",
        };
        names.split(' ').map(server).collect()
    }

    /// Runs a plan, in which the oldest running turn ends first. Returns its steps.
    fn transcript(plan: &TurnPlan, failing: &str) -> String {
        let (mut progress, mut steps) = (WorkflowProgress::default(), Vec::new());
        loop {
            match plan.next_step(&progress, &BTreeSet::new()) {
                WorkflowStep::Start(server) => {
                    steps.push(format!("+{server}"));
                    progress.begin(server);
                }
                WorkflowStep::Join => {
                    let server =
                        plan.order.iter().find(|it| progress.running.contains(*it)).unwrap();
                    steps.push(format!("-{server}"));
                    progress.end(server.clone(), server != failing);
                }
                end => return format!("{} {end:?}", steps.join(" ")),
            }
        }
    }

    #[test]
    fn daemons_restart_one_at_a_time_and_the_leader_last() {
        let plan = TurnPlan::for_daemons(servers("leader voter a"));
        assert_eq!(transcript(&plan, ""), "+a -a +voter -voter +leader -leader Done");
        assert_eq!(transcript(&plan, "voter"), "+a -a +voter -voter Stop(TurnFailed)");
    }

    #[test]
    fn first_service_goes_alone_and_then_as_many_as_the_cap_allows() {
        let plan = TurnPlan::for_services(servers("a b c down"), Some(2));
        assert_eq!(transcript(&plan, ""), "+down -down +a +b -a +c -b -c Done");
        assert_eq!(transcript(&plan, "down"), "+down -down Stop(TurnFailed)");
    }

    #[test]
    fn running_turns_end_after_a_failure_and_no_further_one_starts() {
        let plan = TurnPlan::for_services(servers("a b c d"), Some(2));
        assert_eq!(transcript(&plan, "b"), "+a -a +b +c -b -c Stop(TurnFailed)");
    }

    #[test]
    fn next_turn_waits_until_the_last_server_is_back() {
        let (plan, mut progress) =
            (TurnPlan::for_daemons(servers("a b")), WorkflowProgress::default());
        let (missing, blocker) =
            (["a".to_owned()].into(), WorkflowBlocker::NotBack("a".to_owned()));
        assert_eq!(plan.next_step(&progress, &missing), WorkflowStep::Start("a".to_owned()));
        progress.end("a".to_owned(), true);
        assert_eq!(plan.next_step(&progress, &missing), WorkflowStep::Wait(blocker.clone()));
        assert_eq!(
            plan.next_step(&progress, &BTreeSet::new()),
            WorkflowStep::Start("b".to_owned())
        );
        progress.waited = RETURN_TIMEOUT;
        assert_eq!(plan.next_step(&progress, &missing), WorkflowStep::Stop(blocker));
    }
}
