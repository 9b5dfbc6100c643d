//! Operator of a drill, who turns each action into commands, and notes what baton has said that it did.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use rustix::process::Signal;

use crate::advice;
use crate::plan::{Action, Flaw, Kind, Manner, Strategy};
use crate::project::{FATAL, SECRET};
use crate::site::{PACKAGE, Site};
use crate::terminal::Said;

/// Time after which the operator presses Ctrl-C, with a fault and without one.
const PATIENCE_IN_A_FAULT: Duration = Duration::from_secs(45);
const PATIENCE: Duration = Duration::from_secs(240);

/// Exit codes with which baton has changed nothing.
const REFUSALS: [i32; 3] = [2, 5, 8];

/// Part of the shop that a command may change.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Facet {
    Release,
    Color,
    Port,
    Server(String),
}

/// Statement of a command about the pages that users get.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Claim {
    /// Each page has this fact with this value.
    All(&'static str, String),
    /// No page has it.
    None(&'static str, String),
    /// Some page has it.
    Some(&'static str, String),
}

/// Result of an action.
#[derive(Debug, Default)]
pub struct Outcome {
    /// Facet that may have changed, with what baton has said of it.
    pub change: Option<(Facet, Option<Claim>)>,
    /// Command that has gone wrong, unless a fault or another command was in its way.
    pub surprise: Option<Said>,
}

pub struct Operator<'a> {
    site: &'a Site<'a>,
    /// Called before the operator deploys something bad, or consents to downtime.
    accept_failures: &'a (dyn Fn() + Sync),
    /// Called before a machine is deleted.
    forget: &'a (dyn Fn(&str) + Sync),
    /// Servers of the mesh at the last answer of baton.
    members: Mutex<BTreeSet<String>>,
}

impl<'a> Operator<'a> {
    pub fn new(
        site: &'a Site<'a>,
        accept_failures: &'a (dyn Fn() + Sync),
        forget: &'a (dyn Fn(&str) + Sync),
    ) -> Self {
        Self { site, accept_failures, forget, members: Mutex::default() }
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

    pub fn act(&self, action: Action, manner: Manner) -> Outcome {
        let simply = |line: &str| Outcome {
            change: None,
            surprise: surprise(&self.type_in(line, manner), &[]),
        };
        match action {
            Action::Deploy => self.deploy(None, manner),
            Action::DeployBad(flaw) => self.deploy(Some(flaw), manner),
            Action::Rollback => {
                let said = self.type_in("baton rollback -g web", manner);
                outcome(
                    &said,
                    Facet::Release,
                    word_after(&said, "goes back to ")
                        .map(|release| Claim::All("release", release)),
                )
            }
            Action::Restart => simply("baton restart -g web"),
            Action::SetVariable => self.set_variable(self.site.next_number(), manner),
            Action::SetFatalVariable => self.set_variable(FATAL, manner),
            Action::UndoVariable => {
                outcome(&self.type_in("baton env undo -g web", manner), Facet::Color, None)
            }
            Action::MovePort => {
                let (old, new) =
                    if self.settings()["port"] == 8000 { (8000, 9000) } else { (9000, 8000) };
                let said = self.type_in(&format!("baton group set web --port {new} --yes"), manner);
                outcome(&said, Facet::Port, Some(Claim::None("port", old.to_string())))
            }
            Action::ToggleSecondPort => {
                let port = if self.settings()["second_port"].is_null() { "8001" } else { "none" };
                simply(&format!("baton group set web --second-port {port} --yes"))
            }
            Action::SetStrategy(Strategy::Rolling) => {
                simply("baton group set web --strategy rolling --stages 100")
            }
            Action::SetStrategy(Strategy::Canary) => simply(
                "baton group set web --strategy canary --stages 25,100 --soak 3s --gates none",
            ),
            Action::SetStrategy(Strategy::BlueGreen) => simply(
                "baton group set web --second-port 8001 --strategy blue-green --stages 100 --keep 5s --gates none --yes",
            ),
            Action::SetUploadLimit => simply(&format!(
                "baton group set web --max-upload {}MB --yes",
                self.site.next_number()
            )),
            Action::ShowMaintenancePage => {
                (self.accept_failures)();
                self.type_in("baton group maintenance web --reason drill", manner);
                self.undo("baton group maintenance web --end")
            }
            Action::AddServer => self.add_server(manner),
            Action::Shrink(choice)
            | Action::Leave(choice)
            | Action::Reboot(choice)
            | Action::DrainAndReturn(choice) => {
                let servers = self.servers();
                let working =
                    Vec::from_iter(servers.iter().filter(|name| !self.site.is_broken(name)));
                if working.is_empty() {
                    return Outcome::default();
                }
                self.work_on(working[choice % working.len()], &servers, action, manner)
            }
            Action::Upgrade => {
                let line = format!("baton upgrade {PACKAGE}");
                let mut said = self.type_in(&line, manner);
                if said.code == Some(ABANDONED) {
                    said = self.type_in(&line, Manner::Whole);
                }
                Outcome { change: None, surprise: refusal(&said).or(surprise(&said, &[])) }
            }
            Action::RaiseLevel => simply("baton level raise"),
        }
    }

    fn settings(&self) -> serde_json::Value {
        self.site.json("status")["groups"][0]["settings"].clone()
    }

    /// Returns the servers of the group.
    fn servers(&self) -> Vec<String> {
        serde_json::from_value(self.settings()["servers"].clone()).unwrap_or_default()
    }

    fn deploy(&self, flaw: Option<Flaw>, manner: Manner) -> Outcome {
        let (release, line) = self.site.write_release(flaw);
        if flaw.is_some() {
            (self.accept_failures)();
        }
        let mut said = self.type_in(&line, manner);
        if let Some(fix) = advice::commands(&said.text)
            .first()
            .filter(|_| said.code == Some(2) && !self.site.has_fault())
        {
            self.type_in(fix, Manner::Whole);
            said = self.type_in(&line, Manner::Whole);
        }
        let mut outcome = outcome(&said, Facet::Release, Some(Claim::All("release", release)));
        if let Some(previous) =
            word_after(&said, "rolled back to ").filter(|_| said.code == Some(3))
        {
            outcome.change = Some((Facet::Release, Some(Claim::All("release", previous))));
        }
        outcome.surprise = match flaw {
            Some(_) => surprise(&said, &[3, 4]),
            None => refusal(&said).or(outcome.surprise),
        };
        outcome
    }

    fn set_variable(&self, number: u32, manner: Manner) -> Outcome {
        if number == FATAL {
            (self.accept_failures)();
        }
        let said = self
            .type_in(&format!("printf %s {number}{SECRET} | baton env set COLOR -g web"), manner);
        // In a paused rollout, the command says that it restarts nothing.
        let is_shown = self.site.setup.kind != Kind::Static && said.text.contains("done:");
        match said.code {
            Some(3) if number == FATAL => Outcome {
                change: Some((Facet::Color, Some(Claim::None("color", FATAL.to_string())))),
                surprise: None,
            },
            _ => outcome(
                &said,
                Facet::Color,
                is_shown.then(|| Claim::All("color", number.to_string())),
            ),
        }
    }

    fn add_server(&self, manner: Manner) -> Outcome {
        let (members, servers) = (self.members(), self.servers());
        let is_free = |name: &&String| {
            name.starts_with("web") && !servers.contains(name) && !self.site.is_broken(name)
        };
        let Some(name) = self.site.machines().map(|server| &server.name).find(is_free) else {
            return Outcome::default();
        };
        let line = match members.contains(name) {
            true => format!("baton group set web --servers {},{name} --yes", servers.join(",")),
            false => format!("baton server add dev@{name} --yes"),
        };
        let is_shown = matches!(self.site.setup.kind, Kind::Process | Kind::Php);
        outcome(
            &self.type_in(&line, manner),
            Facet::Server(name.clone()),
            is_shown.then(|| Claim::Some("server", name.clone())),
        )
    }

    fn work_on(&self, name: &str, servers: &[String], action: Action, manner: Manner) -> Outcome {
        let gone = |said: &Said| {
            outcome(
                said,
                Facet::Server(name.to_owned()),
                Some(Claim::None("server", name.to_owned())),
            )
        };
        // baton says that the balancer's users are cut off, and does not refuse.
        let is_needed = self.site.is_balancer(name) || servers.len() == 1;
        match action {
            Action::Leave(_) if !self.site.is_balancer(name) => {
                let said = self.type_in(&format!("baton --ssh dev@{name} leave"), manner);
                if said.code == Some(0) && !self.site.is_broken(name) {
                    (self.forget)(name);
                    self.site.renew(name);
                }
                gone(&said)
            }
            Action::Reboot(_) => {
                if is_needed {
                    (self.accept_failures)();
                }
                Outcome {
                    change: None,
                    surprise: surprise(
                        &self.type_in(&format!("baton --ssh dev@{name} guard --reboot"), manner),
                        &[],
                    ),
                }
            }
            Action::DrainAndReturn(_) => {
                self.type_in(&format!("baton drain {name}"), manner);
                self.undo(&format!("baton return {name}"))
            }
            _ => {
                let others = Vec::from_iter(
                    servers.iter().map(String::as_str).filter(|other| *other != name),
                );
                if others.is_empty() {
                    return Outcome::default();
                }
                let others = others.join(",");
                gone(&self.type_in(
                    &format!("baton group set web --servers {others} --yes --allow-removal"),
                    manner,
                ))
            }
        }
    }

    /// Types the second command of a pair.
    fn undo(&self, line: &str) -> Outcome {
        Outcome { change: None, surprise: surprise(&self.type_in(line, Manner::Whole), &[]) }
    }

    /// Replaces a lost server by the new machine with its name, as the guide says. Returns what has gone wrong.
    pub fn replace(&self, name: &str, recovery_key: &str) -> Option<String> {
        let line = format!("baton server replace dev@{name} --yes");
        let mut said = self.type_in(&line, Manner::Whole);
        if said.code != Some(0) && said.text.contains("recover") {
            self.type_in(&format!("echo {recovery_key} | baton recover"), Manner::Whole);
        }
        if said.code != Some(0) {
            said = self.type_in(&line, Manner::Whole);
        }
        if let Some(permit) = word_after(&said, "baton rollout override ") {
            // The command asks for this statement if the lost server has held a permit.
            self.type_in(
                &format!("baton rollout override {permit} --fenced --reason lost"),
                Manner::Whole,
            );
        }
        (said.code != Some(0)).then(|| format!("`{line}` fails twice:\n{}", said.text))
    }

    /// Types a command. If baton asks for a consent by an option, the operator repeats the command with that option.
    fn type_in(&self, line: &str, manner: Manner) -> Said {
        let said = self.type_as(line, manner);
        if !matches!(said.code, Some(2 | 4) | None) {
            return said;
        }
        if let Some(hash) = word_after(&said, "--accept-lines ") {
            return self.type_as(&format!("{line} --accept-lines {hash}"), manner);
        }
        if said.text.contains("--allow-downtime")
            && ["baton deploy", "baton rollback"].iter().any(|words| line.contains(words))
        {
            (self.accept_failures)();
            return self.type_as(&format!("{line} --allow-downtime"), Manner::Whole);
        }
        said
    }

    fn type_as(&self, line: &str, manner: Manner) -> Said {
        let once = |early: Option<(u64, Signal)>| {
            let stop = |age: Duration| match early {
                Some((at, signal)) if age.as_millis() > at.into() => Some(signal),
                _ => (age > if self.site.has_fault() { PATIENCE_IN_A_FAULT } else { PATIENCE })
                    .then_some(Signal::INT),
            };
            self.site.terminal.type_in(self.site.laptop(), line, stop)
        };
        let first = once(match manner {
            Manner::Interrupted(at) | Manner::Abandoned(at) => Some((at, Signal::INT)),
            Manner::Disconnected(at) => Some((at, Signal::KILL)),
            _ => None,
        });
        match (manner, first.code) {
            (Manner::Abandoned(_), None) => Said { code: Some(ABANDONED), ..first },
            (Manner::Interrupted(_) | Manner::Disconnected(_), None) => match once(None) {
                // The first command may have done the work.
                second @ Said { code: Some(2), .. } => Said { code: Some(ABANDONED), ..second },
                second if line.ends_with("--reboot") && second.text.contains("connection") => {
                    Said { code: Some(ABANDONED), ..second }
                }
                second => second,
            },
            // A server that has left or reboots takes no second command.
            (Manner::Repeated, Some(0)) if !line.starts_with("baton --ssh") => match once(None) {
                Said { code: Some(2), .. } => first,
                second => second,
            },
            _ => first,
        }
    }
}

/// Exit code that stands for a command whose result the operator does not know: a shell's code for Ctrl-C.
const ABANDONED: i32 = 130;

/// Returns the outcome of a command that changes a facet, and that makes this claim if it succeeds.
fn outcome(said: &Said, facet: Facet, claim: Option<Claim>) -> Outcome {
    let is_refused = said.code.is_some_and(|code| REFUSALS.contains(&code));
    Outcome {
        change: (!is_refused).then(|| (facet, claim.filter(|_| said.code == Some(0)))),
        surprise: surprise(said, &[]),
    }
}

fn surprise(said: &Said, expected: &[i32]) -> Option<Said> {
    (!said.code.is_some_and(|code| [0, 2, ABANDONED].contains(&code) || expected.contains(&code)))
        .then(|| said.clone())
}

/// Returns the refusal of a command that must work.
fn refusal(said: &Said) -> Option<Said> {
    (said.code == Some(2)).then(|| said.clone())
}

fn word_after(said: &Said, words: &str) -> Option<String> {
    Some(
        said.text
            .rsplit_once(words)?
            .1
            .split_whitespace()
            .next()?
            .trim_end_matches(['.', ',', ':', ';'])
            .to_owned(),
    )
}
