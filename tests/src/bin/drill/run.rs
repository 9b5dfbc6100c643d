//! Course of one drill: its steps, with the judge after each.

use std::path::Path;
use std::thread::{ScopedJoinHandle, sleep};
use std::time::{Duration, Instant};

use crate::judge::{Judge, Rule, Verdict, Violation};
use crate::operator::{Operator, Outcome};
use crate::plan::{Action, Fault, Front, Kind, Manner, Plan, Step, to_line};
use crate::site::Site;
use crate::terminal::{Said, Terminal};
use crate::users::Users;

/// Interval at which the judge asks `baton status` while commands run.
const LOOK_EVERY: Duration = Duration::from_secs(20);

/// Numbers of a drill, or of several.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    pub commands: usize,
    pub faults: usize,
    /// Steps for which there was no time.
    pub left: usize,
    pub requests: usize,
    pub failed: usize,
}

/// Runs a plan. After `deadline`, it takes only the steps that end a fault. After a failure, `directory` has the journals.
pub fn drill(
    plan: &Plan,
    terminal: &Terminal,
    directory: &Path,
    deadline: Option<Instant>,
    counts: &mut Counts,
) -> Result<(), String> {
    let site = Site::boot(&plan.setup, terminal)?;
    let whole = std::panic::AssertUnwindSafe(|| {
        let recovery_key = site.open();
        let judge =
            Judge::new(&site, Users::start(&site.entrance(), plan.setup.kind != Kind::Static));
        let (excuse, forget) = (|| judge.excuse(), |name: &str| judge.forget(name));
        let run = Run {
            site: &site,
            judge: &judge,
            operator: Operator::new(&site, &excuse, &forget),
            recovery_key,
        };
        let verdict = run.all(&plan.steps, deadline, counts);
        (counts.requests, counts.failed) = judge.counts();
        counts.faults = site.faults_caused();
        verdict.map_err(|violation| violation.to_string())
    });
    let result = std::panic::catch_unwind(whole)
        .unwrap_or_else(|_| Err("cannot go on: see the panic above".to_owned()));
    if let Err(why) = &result {
        terminal.note(why);
        site.keep_journals(directory);
    }
    result
}

struct Run<'a> {
    site: &'a Site<'a>,
    judge: &'a Judge<'a>,
    operator: Operator<'a>,
    recovery_key: String,
}

impl Run<'_> {
    fn all(&self, steps: &[Step], deadline: Option<Instant>, counts: &mut Counts) -> Verdict {
        // An outer balancer needs some checks for a new site.
        self.judge.excuse();
        self.judge.await_users()?;
        if !self.site.setup.released {
            self.judge.settle()?;
        }
        for together in steps.chunk_by(|step, next| {
            matches!(step, Step::Do(_, Manner::Overlapping(_))) && *next != Step::Mend
        }) {
            if deadline.is_some_and(|deadline| Instant::now() > deadline) {
                counts.left += together.len();
                continue;
            }
            counts.commands +=
                together.iter().filter(|step| matches!(step, Step::Do(..) | Step::Mend)).count();
            match together {
                [Step::Mend] => self.mend()?,
                _ => self.take(together)?,
            }
        }
        if self.site.has_fault() {
            self.mend()?;
        }
        self.judge.kept_in_records()
    }

    /// Takes steps that overlap, and judges when all have ended.
    fn take(&self, steps: &[Step]) -> Verdict {
        let members = if steps.iter().any(|step| matches!(step, Step::Break(..))) {
            self.operator.members()
        } else {
            Vec::new()
        };
        let outcomes = std::thread::scope(|scope| {
            let mut running = Vec::new();
            for step in steps {
                self.site.terminal.note(&format!("== {}", to_line(step)));
                match step {
                    Step::Do(action, manner) => {
                        running.push(scope.spawn(|| self.operator.act(*action, *manner)))
                    }
                    Step::Break(fault, choice) => self.cause(*fault, *choice, &members),
                    Step::Shell(name, line) => {
                        self.site.terminal.record(&format!("{name}$ {line}"));
                        let ended = self.site.lab[name].shell(line);
                        self.site.terminal.note(&format!(
                            "ends with {}:\n{}{}",
                            ended.code, ended.stdout, ended.stderr
                        ));
                    }
                    Step::Mend => unreachable!("no step overlaps it"),
                }
                if let Step::Do(_, Manner::Overlapping(milliseconds)) = step {
                    sleep(Duration::from_millis(*milliseconds));
                }
            }
            self.await_all(running)
        })?;
        self.judge
            .hear(&Vec::from_iter(outcomes.iter().filter_map(|outcome| outcome.change.clone())));
        self.judge.done()?;
        if self.site.has_fault() {
            self.judge.await_diagnosis()?;
        } else {
            self.judge.served()?;
            // Of commands that overlap, each may have to wait, or share the fate of another. None may end in a plain error, unless its server reboots.
            let reboots = steps.iter().any(|step| matches!(step, Step::Do(Action::Reboot(_), _)));
            let mut surprises = outcomes.iter().filter_map(|outcome| outcome.surprise.as_ref());
            if let Some(Said { code, text }) =
                surprises.find(|said| outcomes.len() == 1 || (said.code == Some(1) && !reboots))
            {
                let end =
                    code.map_or("does not end".to_owned(), |code| format!("ends with {code}"));
                return Err(Violation(
                    Rule::WayOut,
                    format!("all was well, and a command {end}:\n{text}"),
                ));
            }
            self.judge.settle()?;
        }
        self.judge.served().and_then(|()| self.judge.kept())
    }

    fn await_all(&self, running: Vec<ScopedJoinHandle<'_, Outcome>>) -> Verdict<Vec<Outcome>> {
        let mut looked = Instant::now();
        while !running.iter().all(ScopedJoinHandle::is_finished) {
            sleep(Duration::from_millis(50));
            if looked.elapsed() > LOOK_EVERY {
                self.judge.look()?;
                looked = Instant::now();
            }
        }
        Ok(running.into_iter().map(|action| action.join().unwrap()).collect())
    }

    fn cause(&self, fault: Fault, choice: usize, members: &[String]) {
        let setup = &self.site.setup;
        let has_own_nginx =
            setup.front == Front::Behind || matches!(setup.kind, Kind::Static | Kind::Php);
        let fits = |name: &&String| {
            // A server that reboots may not answer at all.
            let code = self.site.lab[name].shell("systemctl is-system-running").code;
            let is_running = matches!(code, 0 | 1) && !self.site.is_broken(name);
            is_running
                && (fault != Fault::StoppedBalancer || has_own_nginx || self.site.is_balancer(name))
        };
        let fitting = Vec::from_iter(members.iter().filter(fits));
        let Some(name) = fitting.get(choice % fitting.len().max(1)) else {
            return self.site.terminal.record(&format!("# {fault:?} fits no machine"));
        };
        // The loss of a majority, or of the only certificate, needs more than a new machine.
        let is_replaceable = members.len() > 2
            && !(setup.front == Front::Domain && setup.balancers == [name.as_str()]);
        self.judge.excuse();
        self.site.cause(
            if fault == Fault::Loss && !is_replaceable { Fault::PowerCut } else { fault },
            &self.site.lab[name],
        );
        if fault == Fault::Loss {
            self.judge.forget(name);
        }
    }

    fn mend(&self) -> Verdict {
        for lost in self.site.mend() {
            if let Some(why) = self.operator.replace(&lost, &self.recovery_key) {
                return Err(Violation(Rule::WayOut, why));
            }
            self.site.let_users_in(&lost);
        }
        self.judge.settle()?;
        self.judge.done()?;
        self.take(&[Step::Do(Action::Deploy, Manner::Whole)])
    }
}
