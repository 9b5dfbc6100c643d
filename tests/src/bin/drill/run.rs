//! Runs the steps of one drill, and lets the judge check the rules after each.

use std::path::Path;
use std::thread::{ScopedJoinHandle, sleep};
use std::time::{Duration, Instant};

use crate::environment::DrillEnvironment;
use crate::judge::{Judge, JudgeResult, Rule, Violation};
use crate::operator::{ActionOutcome, Operator};
use crate::plan::{
    CommandMode, DrillFault, DrillFrontend, DrillPlan, DrillServiceKind, DrillStep, OperatorAction,
    to_line,
};
use crate::terminal::{DrillTerminal, TerminalOutput};
use crate::users::Users;

/// Interval at which the judge runs `baton status` while commands are in progress.
const STATUS_INTERVAL: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, Default)]
pub struct DrillCounts {
    pub commands: usize,
    pub faults: usize,
    /// Steps for which there was no time.
    pub skipped_steps: usize,
    pub requests: usize,
    pub failed: usize,
}

/// Runs a plan. After `deadline`, it skips the remaining steps and only ends the active faults.
/// After a failure, it saves the servers' journals in `directory`.
pub fn run_drill(
    plan: &DrillPlan,
    terminal: &DrillTerminal,
    directory: &Path,
    deadline: Option<Instant>,
    counts: &mut DrillCounts,
) -> Result<(), String> {
    let site = DrillEnvironment::boot(&plan.setup, terminal)?;
    let whole = std::panic::AssertUnwindSafe(|| {
        let recovery_key = site.initialize();
        let judge = Judge::new(
            &site,
            Users::start(
                &site.endpoint(),
                !matches!(plan.setup.kind, DrillServiceKind::Static | DrillServiceKind::Plain),
            ),
        );
        let (excuse, forget) =
            (|| judge.start_grace_period(), |name: &str| judge.record_deleted_orders(name));
        let run = Run {
            site: &site,
            judge: &judge,
            operator: Operator::new(&site, &excuse, &forget),
            recovery_key,
        };
        let verdict = run.run_steps(&plan.steps, deadline, counts);
        (counts.requests, counts.failed) = judge.counts();
        counts.faults = site.faults_caused();
        verdict.map_err(|violation| violation.to_string())?;
        match counts.skipped_steps == plan.steps.len() {
            true => Err("has run no step, and so has shown nothing".to_owned()),
            false => Ok(()),
        }
    });
    let result = std::panic::catch_unwind(whole)
        .unwrap_or_else(|_| Err("cannot go on: see the panic above".to_owned()));
    if let Err(reason) = &result {
        terminal.note(reason);
        site.save_journals(directory);
    }
    result
}

struct Run<'a> {
    site: &'a DrillEnvironment<'a>,
    judge: &'a Judge<'a>,
    operator: Operator<'a>,
    recovery_key: String,
}

impl Run<'_> {
    fn run_steps(
        &self,
        steps: &[DrillStep],
        deadline: Option<Instant>,
        counts: &mut DrillCounts,
    ) -> JudgeResult {
        // An external balancer needs a few health checks before it uses a new site.
        self.judge.start_grace_period();
        self.judge.await_users()?;
        if !self.site.setup.released {
            self.judge.settle()?;
        }
        for together in steps.chunk_by(|step, next| {
            matches!(step, DrillStep::Do(_, CommandMode::Overlapping(_)))
                && *next != DrillStep::Mend
        }) {
            if deadline.is_some_and(|deadline| Instant::now() > deadline) {
                counts.skipped_steps += together.len();
                continue;
            }
            counts.commands += together
                .iter()
                .filter(|step| matches!(step, DrillStep::Do(..) | DrillStep::Mend))
                .count();
            match together {
                [DrillStep::Mend] => self.recover()?,
                _ => self.run_overlapping(together)?,
            }
        }
        if self.site.has_fault() {
            self.recover()?;
        }
        self.judge.check_records()
    }

    /// Runs steps that overlap, and checks the rules when all have ended.
    fn run_overlapping(&self, steps: &[DrillStep]) -> JudgeResult {
        let members = if steps.iter().any(|step| matches!(step, DrillStep::Break(..))) {
            self.operator.members()
        } else {
            Vec::new()
        };
        if steps.len() == 1 && !self.site.has_fault() {
            self.operator.follow_refusals();
        }
        let outcomes = std::thread::scope(|scope| {
            let mut running = Vec::new();
            for step in steps {
                self.site.terminal.note(&format!("== {}", to_line(step)));
                match step {
                    DrillStep::Do(action, manner) => {
                        running.push(scope.spawn(|| self.operator.act(*action, *manner)))
                    }
                    DrillStep::Break(fault, choice) => self.inject(*fault, *choice, &members),
                    DrillStep::Shell(name, line) => {
                        self.site.terminal.record(&format!("{name}$ {line}"));
                        let output = self.site.lab[name].shell(line);
                        self.site.terminal.note(&format!(
                            "ends with {}:\n{}{}",
                            output.code, output.stdout, output.stderr
                        ));
                    }
                    DrillStep::Mend => unreachable!("no step overlaps it"),
                }
                if let DrillStep::Do(_, CommandMode::Overlapping(milliseconds)) = step {
                    sleep(Duration::from_millis(*milliseconds));
                }
            }
            self.await_all(running)
        })?;
        self.operator.take_dead_end().map_or(Ok(()), Err)?;
        self.judge.record_claims(&Vec::from_iter(
            outcomes.iter().filter_map(|outcome| outcome.change.clone()),
        ));
        self.judge.check_done()?;
        if self.site.has_fault() {
            self.judge.await_diagnosis()?;
        } else {
            self.judge.check_served()?;
            // Overlapping commands may have to wait, or fail along with another one. None may end
            // in a generic error (exit code 1), unless a server reboots.
            let reboots = steps
                .iter()
                .any(|step| matches!(step, DrillStep::Do(OperatorAction::Reboot(_), _)));
            let mut surprises = outcomes.iter().filter_map(|outcome| outcome.unexpected.as_ref());
            if let Some(TerminalOutput { code, text }) =
                surprises.find(|result| outcomes.len() == 1 || (result.code == Some(1) && !reboots))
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
        self.judge.check_served().and_then(|()| self.judge.check_kept())
    }

    fn await_all(
        &self,
        running: Vec<ScopedJoinHandle<'_, ActionOutcome>>,
    ) -> JudgeResult<Vec<ActionOutcome>> {
        let mut last_check = Instant::now();
        while !running.iter().all(ScopedJoinHandle::is_finished) {
            sleep(Duration::from_millis(50));
            if last_check.elapsed() > STATUS_INTERVAL {
                self.judge.check_status()?;
                last_check = Instant::now();
            }
        }
        Ok(running.into_iter().map(|action| action.join().unwrap()).collect())
    }

    fn inject(&self, fault: DrillFault, choice: usize, members: &[String]) {
        let setup = &self.site.setup;
        let has_own_nginx = (setup.front == DrillFrontend::Behind
            && setup.kind != DrillServiceKind::Plain)
            || matches!(setup.kind, DrillServiceKind::Static | DrillServiceKind::Php);
        let fits = |name: &&String| {
            // A server that reboots may not answer at all.
            let code = self.site.lab[name].shell("systemctl is-system-running").code;
            let is_running = matches!(code, 0 | 1) && !self.site.is_broken(name);
            is_running
                && (fault != DrillFault::StoppedBalancer
                    || has_own_nginx
                    || self.site.is_balancer(name))
        };
        let fitting = Vec::from_iter(members.iter().filter(fits));
        let Some(name) = fitting.get(choice % fitting.len().max(1)) else {
            return self.site.terminal.record(&format!("# {fault:?} fits no machine"));
        };
        // The loss of a majority, or of the only certificate, needs more than a new machine.
        let is_replaceable = members.len() > 2
            && !(setup.front == DrillFrontend::Domain && setup.balancers == [name.as_str()]);
        let injected_fault = match fault {
            DrillFault::Loss if !is_replaceable => DrillFault::PowerCut,
            DrillFault::DamagedState if members.len() <= 2 => DrillFault::PowerCut,
            fault => fault,
        };
        // The services do not depend on baton's state.
        if ![DrillFault::HungDisk, DrillFault::FailingDisk].contains(&injected_fault) {
            self.judge.start_grace_period();
        }
        self.site.inject(injected_fault, &self.site.lab[name]);
        if fault == DrillFault::Loss {
            self.judge.record_deleted_orders(name);
        }
    }

    fn recover(&self) -> JudgeResult {
        for lost in self.site.end_faults() {
            if let Some(reason) = self.operator.replace(&lost, &self.recovery_key) {
                return Err(Violation(Rule::WayOut, reason));
            }
            self.site.add_haproxy_frontend(&lost);
        }
        self.judge.settle()?;
        self.judge.check_done()?;
        self.run_overlapping(&[DrillStep::Do(OperatorAction::Deploy, CommandMode::Whole)])
    }
}
