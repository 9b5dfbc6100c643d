//! The simulated operator of a drill. It turns each action into baton commands, and records what
//! baton claims to have done, so that the judge can check the claims.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use rustix::process::Signal;

use crate::advice::{self, RefusalAdvice};
use crate::environment::{DrillEnvironment, PACKAGE};
use crate::judge::{Rule, Violation};
use crate::plan::{CommandMode, DrillServiceKind, DrillStrategy, OperatorAction, ReleaseDefect};
use crate::project::{FATAL_COLOR, SECRET_SUFFIX};
use crate::terminal::TerminalOutput;

/// Time after which the operator presses Ctrl-C, with a fault and without one.
const FAULT_COMMAND_TIMEOUT: Duration = Duration::from_secs(45);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(240);

/// Exit codes that mean that baton has changed nothing.
const REJECTION_CODES: [i32; 3] = [2, 5, 8];

/// Part of the shop that a command may change.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Facet {
    Release,
    Color,
    Port,
    Server(String),
}

/// What a command's output implies about the pages that users get. A fact is a pair such as
/// `release=v3` in a page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PageClaim {
    /// Each page has this fact with this value.
    All(&'static str, String),
    /// No page has this fact with this value.
    None(&'static str, String),
    /// At least one page has this fact with this value.
    Some(&'static str, String),
}

#[derive(Debug, Default)]
pub struct ActionOutcome {
    /// The facet that may have changed, and what baton claimed about it.
    pub change: Option<(Facet, Option<PageClaim>)>,
    /// Result of a command that ended unexpectedly. This is a violation unless a fault or another
    /// command interfered.
    pub unexpected: Option<TerminalOutput>,
}

pub struct Operator<'a> {
    site: &'a DrillEnvironment<'a>,
    /// Called before the operator deploys something bad, or consents to downtime.
    accept_failures: &'a (dyn Fn() + Sync),
    before_delete: &'a (dyn Fn(&str) + Sync),
    /// Servers of the mesh, as baton last listed them.
    members: Mutex<BTreeSet<String>>,
    /// Refusals whose advice has not helped. `None` while a fault or another command may be the
    /// reason for a refusal.
    dead_ends: Mutex<Option<Vec<Violation>>>,
}

impl<'a> Operator<'a> {
    pub fn new(
        site: &'a DrillEnvironment<'a>,
        accept_failures: &'a (dyn Fn() + Sync),
        forget: &'a (dyn Fn(&str) + Sync),
    ) -> Self {
        let (members, dead_ends) = Default::default();
        Self { site, accept_failures, before_delete: forget, members, dead_ends }
    }

    /// Follows the advice of each refusal from now on, until [`Self::take_dead_end`].
    pub fn follow_refusals(&self) {
        *self.dead_ends.lock().unwrap() = Some(Vec::new());
    }

    /// Returns the first refusal that has named no working fix.
    pub fn take_dead_end(&self) -> Option<Violation> {
        self.dead_ends.lock().unwrap().take()?.into_iter().next()
    }

    /// Returns the servers of the mesh.
    pub fn members(&self) -> Vec<String> {
        let (list, mut members) = (self.site.json("server list"), self.members.lock().unwrap());
        if let Some(list) = list.as_array() {
            *members =
                list.iter().map(|server| server["name"].as_str().unwrap().to_owned()).collect();
        }
        members.iter().cloned().collect()
    }

    pub fn act(&self, action: OperatorAction, mode: CommandMode) -> ActionOutcome {
        let run_plain = |line: &str| ActionOutcome {
            change: None,
            unexpected: unexpected_exit(&self.run(line, mode), &[]),
        };
        match action {
            OperatorAction::Deploy => self.deploy(None, mode),
            OperatorAction::DeployBad(flaw) => self.deploy(Some(flaw), mode),
            OperatorAction::Rollback => {
                let result = self.run("baton rollback -g web", mode);
                outcome(
                    &result,
                    Facet::Release,
                    word_after(&result, "goes back to ")
                        .map(|release| PageClaim::All("release", release)),
                )
            }
            OperatorAction::AbortRollback => {
                if self.run("baton rollback -g web --no-wait", CommandMode::Whole).code == Some(0) {
                    // The rollback may have ended already, and this is then refused.
                    self.run_in_mode("baton rollout abort -g web", mode);
                }
                ActionOutcome { change: Some((Facet::Release, None)), unexpected: None }
            }
            OperatorAction::Restart => run_plain("baton restart -g web"),
            OperatorAction::SetVariable => self.set_variable(self.site.next_number(), mode),
            OperatorAction::SetFatalVariable => self.set_variable(FATAL_COLOR, mode),
            OperatorAction::UndoVariable => {
                outcome(&self.run("baton env undo -g web", mode), Facet::Color, None)
            }
            OperatorAction::MovePort => {
                let (old, new) =
                    if self.settings()["port"] == 8000 { (8000, 9000) } else { (9000, 8000) };
                let result = self.run(&format!("baton group set web --port {new} --yes"), mode);
                outcome(&result, Facet::Port, Some(PageClaim::None("port", old.to_string())))
            }
            OperatorAction::ToggleSecondPort => {
                let port = if self.settings()["second_port"].is_null() { "8001" } else { "none" };
                run_plain(&format!("baton group set web --second-port {port} --yes"))
            }
            OperatorAction::SetStrategy(DrillStrategy::Rolling) => {
                run_plain("baton group set web --strategy rolling --stages 100")
            }
            OperatorAction::SetStrategy(DrillStrategy::Canary) => run_plain(
                "baton group set web --strategy canary --stages 25,100 --soak 3s --gates none",
            ),
            OperatorAction::SetStrategy(DrillStrategy::BlueGreen) => run_plain(
                "baton group set web --second-port 8001 --strategy blue-green --stages 100 --keep 5s --gates none --yes",
            ),
            OperatorAction::SetUploadLimit => run_plain(&format!(
                "baton group set web --max-upload {}MB --yes",
                self.site.next_number()
            )),
            OperatorAction::ShowMaintenancePage => {
                (self.accept_failures)();
                self.run("baton group maintenance web --reason drill", mode);
                self.undo("baton group maintenance web --end")
            }
            OperatorAction::AddServer => self.add_server(mode),
            OperatorAction::Shrink(choice)
            | OperatorAction::Leave(choice)
            | OperatorAction::Reboot(choice)
            | OperatorAction::DrainAndReturn(choice) => {
                let servers = self.servers();
                let working =
                    Vec::from_iter(servers.iter().filter(|name| !self.site.is_broken(name)));
                if working.is_empty() {
                    return ActionOutcome::default();
                }
                self.act_on_server(working[choice % working.len()], &servers, action, mode)
            }
            OperatorAction::Upgrade => {
                let line = format!("baton upgrade {PACKAGE}");
                let mut result = self.run(&line, mode);
                if result.code == Some(ABANDONED) {
                    result = self.run(&line, CommandMode::Whole);
                }
                ActionOutcome {
                    change: None,
                    unexpected: rejection(&result).or(unexpected_exit(&result, &[])),
                }
            }
            OperatorAction::RaiseLevel => run_plain("baton level raise"),
        }
    }

    fn settings(&self) -> serde_json::Value {
        self.site.json("status")["groups"][0]["settings"].clone()
    }

    /// Returns the servers of the group.
    fn servers(&self) -> Vec<String> {
        serde_json::from_value(self.settings()["servers"].clone()).unwrap_or_default()
    }

    fn deploy(&self, flaw: Option<ReleaseDefect>, mode: CommandMode) -> ActionOutcome {
        let (release, line) = self.site.write_release(flaw);
        if flaw.is_some() {
            (self.accept_failures)();
        }
        let result = self.run(&line, mode);
        let mut outcome =
            outcome(&result, Facet::Release, Some(PageClaim::All("release", release)));
        if let Some(previous) =
            word_after(&result, "rolled back to ").filter(|_| result.code == Some(3))
        {
            outcome.change = Some((Facet::Release, Some(PageClaim::All("release", previous))));
        }
        outcome.unexpected = match flaw {
            Some(_) => unexpected_exit(&result, &[3, 4]),
            None => rejection(&result).or(outcome.unexpected),
        };
        outcome
    }

    fn set_variable(&self, number: u32, mode: CommandMode) -> ActionOutcome {
        if number == FATAL_COLOR {
            (self.accept_failures)();
        }
        let result = self
            .run(&format!("printf %s {number}{SECRET_SUFFIX} | baton env set COLOR -g web"), mode);
        // In a paused rollout, the command says that it restarts nothing.
        let is_shown =
            self.site.setup.kind != DrillServiceKind::Static && result.text.contains("done:");
        match result.code {
            Some(3) if number == FATAL_COLOR => ActionOutcome {
                change: Some((
                    Facet::Color,
                    Some(PageClaim::None("color", FATAL_COLOR.to_string())),
                )),
                unexpected: None,
            },
            _ => outcome(
                &result,
                Facet::Color,
                is_shown.then(|| PageClaim::All("color", number.to_string())),
            ),
        }
    }

    fn add_server(&self, mode: CommandMode) -> ActionOutcome {
        let (members, servers) = (self.members(), self.servers());
        let is_free = |name: &&String| {
            name.starts_with("web") && !servers.contains(name) && !self.site.is_broken(name)
        };
        let Some(name) = self.site.machines().map(|server| &server.name).find(is_free) else {
            return ActionOutcome::default();
        };
        let line = match members.contains(name) {
            true => format!("baton group set web --servers {},{name} --yes", servers.join(",")),
            false => format!("baton server add dev@{name} --yes"),
        };
        let is_shown =
            matches!(self.site.setup.kind, DrillServiceKind::Process | DrillServiceKind::Php);
        outcome(
            &self.run(&line, mode),
            Facet::Server(name.clone()),
            is_shown.then(|| PageClaim::Some("server", name.clone())),
        )
    }

    fn act_on_server(
        &self,
        name: &str,
        servers: &[String],
        action: OperatorAction,
        mode: CommandMode,
    ) -> ActionOutcome {
        let gone = |result: &TerminalOutput| {
            outcome(
                result,
                Facet::Server(name.to_owned()),
                Some(PageClaim::None("server", name.to_owned())),
            )
        };
        // baton warns that the balancer's users are cut off, but does not reject the command.
        let is_needed = self.site.is_balancer(name) || servers.len() == 1;
        match action {
            OperatorAction::Leave(_) if !self.site.is_balancer(name) => {
                let result = self.run(&format!("baton --ssh dev@{name} leave"), mode);
                if result.code == Some(0) && !self.site.is_broken(name) {
                    (self.before_delete)(name);
                    self.site.recreate_machine(name);
                }
                gone(&result)
            }
            OperatorAction::Reboot(_) => {
                if is_needed || self.site.setup.kind == DrillServiceKind::Plain {
                    (self.accept_failures)();
                }
                ActionOutcome {
                    change: None,
                    unexpected: unexpected_exit(
                        &self.run(
                            &format!("baton --ssh dev@{name} guard --reboot --allow-downtime"),
                            mode,
                        ),
                        &[],
                    ),
                }
            }
            OperatorAction::DrainAndReturn(_) => {
                self.run(&format!("baton drain {name}"), mode);
                self.undo(&format!("baton return {name}"))
            }
            _ => {
                let others = Vec::from_iter(
                    servers.iter().map(String::as_str).filter(|other| *other != name),
                );
                if others.is_empty() {
                    return ActionOutcome::default();
                }
                let others = others.join(",");
                gone(&self.run(
                    &format!("baton group set web --servers {others} --yes --allow-removal"),
                    mode,
                ))
            }
        }
    }

    /// Runs the command that reverses the previous one.
    fn undo(&self, line: &str) -> ActionOutcome {
        ActionOutcome {
            change: None,
            unexpected: unexpected_exit(&self.run(line, CommandMode::Whole), &[]),
        }
    }

    /// Replaces a lost server with the new machine of the same name, as the guide describes.
    /// Returns an error message if that fails.
    pub fn replace(&self, name: &str, recovery_key: &str) -> Option<String> {
        let line = format!("baton server replace dev@{name} --yes");
        let mut result = self.run_with_consent(&line, CommandMode::Whole);
        if result.code != Some(0) && result.text.contains("recover") {
            self.run_with_consent(
                &format!("echo {recovery_key} | baton recover"),
                CommandMode::Whole,
            );
        }
        if result.code != Some(0) {
            result = self.run_with_consent(&line, CommandMode::Whole);
        }
        if let Some(permit) = word_after(&result, "baton rollout override ") {
            // The command asks for this statement if the lost server has held a permit.
            self.run_with_consent(
                &format!("baton rollout override {permit} --fenced --reason lost"),
                CommandMode::Whole,
            );
        }
        (result.code != Some(0)).then(|| format!("`{line}` fails twice:\n{}", result.text))
    }

    /// Runs a command. If baton refuses it although all is well, runs the fix that it names, and
    /// then the command again.
    fn run(&self, line: &str, mode: CommandMode) -> TerminalOutput {
        let refusal = self.run_with_consent(line, mode);
        if refusal.code != Some(2) || self.dead_ends.lock().unwrap().is_none() {
            return refusal;
        }
        let record = |rule, reason: &str| {
            let text = format!("`{line}` is refused, and {reason}:\n{}", refusal.text);
            self.dead_ends.lock().unwrap().get_or_insert_default().push(Violation(rule, text));
        };
        let record_dead_end = |reason: &str| record(Rule::WayOut, reason);
        let fix = match advice::for_refusal(&refusal.text) {
            RefusalAdvice::Run(fix) => fix,
            RefusalAdvice::AddOption(option) => {
                let result = self.run_with_consent(&format!("{line} {option}"), CommandMode::Whole);
                if result.code != Some(0) {
                    record_dead_end(&format!("{option} does not help"));
                }
                return result;
            }
            RefusalAdvice::NeedsAdmin | RefusalAdvice::NothingToDo => return refusal,
            RefusalAdvice::Missing => {
                record_dead_end("the message names no fix");
                return refusal;
            }
        };
        let allows_downtime = fix.contains("group set web --allow-downtime");
        if allows_downtime {
            (self.accept_failures)();
        }
        let confirmed = advice::confirmed(&fix);
        let fixed = self.run_in_mode(&confirmed, CommandMode::Whole);
        let result = self.run_with_consent(line, CommandMode::Whole);
        if allows_downtime {
            // Otherwise later commands would fail requests, and the judge would not know why. After a
            // reboot, the server needs some time to answer.
            let revoke = "for _ in $(seq 60); do baton group set web --allow-downtime=false && break; sleep 1; done";
            self.run_in_mode(revoke, CommandMode::Whole);
        }
        if fixed.code == Some(2) {
            record(Rule::Advice, &format!("so is `{fix}`:\n{}", fixed.text));
        } else if fixed.code != Some(0) || result.text == refusal.text {
            record_dead_end(&format!("`{fix}` does not help"));
        }
        result
    }

    /// Runs a command. If baton asks for consent through an option, repeats the command with that
    /// option.
    fn run_with_consent(&self, line: &str, mode: CommandMode) -> TerminalOutput {
        let result = self.run_in_mode(line, mode);
        if !matches!(result.code, Some(2 | 4) | None) {
            return result;
        }
        if let Some(hash) = word_after(&result, "--accept-lines ") {
            return self.run_in_mode(&format!("{line} --accept-lines {hash}"), mode);
        }
        if result.text.contains("--allow-downtime")
            && ["baton deploy", "baton rollback"].iter().any(|phrase| line.contains(phrase))
        {
            (self.accept_failures)();
            return self.run_in_mode(&format!("{line} --allow-downtime"), CommandMode::Whole);
        }
        result
    }

    fn run_in_mode(&self, line: &str, mode: CommandMode) -> TerminalOutput {
        let once = |early: Option<(u64, Signal)>| {
            let stop = |age: Duration| match early {
                Some((at, signal)) if age.as_millis() > at.into() => Some(signal),
                _ => (age
                    > if self.site.has_fault() { FAULT_COMMAND_TIMEOUT } else { COMMAND_TIMEOUT })
                .then_some(Signal::INT),
            };
            self.site.terminal.run_and_record(self.site.laptop(), line, stop)
        };
        let first = once(match mode {
            CommandMode::Interrupted(at) | CommandMode::Abandoned(at) => Some((at, Signal::INT)),
            CommandMode::Disconnected(at) => Some((at, Signal::KILL)),
            _ => None,
        });
        match (mode, first.code) {
            (CommandMode::Abandoned(_), None) => TerminalOutput { code: Some(ABANDONED), ..first },
            (CommandMode::Interrupted(_) | CommandMode::Disconnected(_), None) => {
                match once(None) {
                    // The first command may have done the work.
                    second @ TerminalOutput { code: Some(2), .. } => {
                        TerminalOutput { code: Some(ABANDONED), ..second }
                    }
                    second if line.contains("--reboot") && second.text.contains("connection") => {
                        TerminalOutput { code: Some(ABANDONED), ..second }
                    }
                    second => second,
                }
            }
            // A server that has left or reboots takes no second command.
            (CommandMode::Repeated, Some(0)) if !line.starts_with("baton --ssh") => {
                match once(None) {
                    TerminalOutput { code: Some(2), .. } => first,
                    second => second,
                }
            }
            _ => first,
        }
    }
}

/// Exit code for a command whose result the operator does not know. It is a shell's code for
/// Ctrl-C.
const ABANDONED: i32 = 130;

/// Returns the outcome of a command that changes a facet, and that makes this claim if it succeeds.
fn outcome(result: &TerminalOutput, facet: Facet, claim: Option<PageClaim>) -> ActionOutcome {
    let is_refused = result.code.is_some_and(|code| REJECTION_CODES.contains(&code));
    // A balancer that baton does not know may still send to a server that was left out.
    let is_complete = result.code == Some(0) && !result.text.contains("left out ");
    ActionOutcome {
        change: (!is_refused).then(|| (facet, claim.filter(|_| is_complete))),
        unexpected: unexpected_exit(result, &[]),
    }
}

fn unexpected_exit(result: &TerminalOutput, expected: &[i32]) -> Option<TerminalOutput> {
    (!result.code.is_some_and(|code| [0, 2, ABANDONED].contains(&code) || expected.contains(&code)))
        .then(|| result.clone())
}

/// Returns the result if baton rejected the command. Used for commands that must be accepted.
fn rejection(result: &TerminalOutput) -> Option<TerminalOutput> {
    (result.code == Some(2)).then(|| result.clone())
}

fn word_after(result: &TerminalOutput, phrase: &str) -> Option<String> {
    Some(
        result
            .text
            .rsplit_once(phrase)?
            .1
            .split_whitespace()
            .next()?
            .trim_end_matches(['.', ',', ':', ';'])
            .to_owned(),
    )
}
