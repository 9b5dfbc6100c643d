//! Brings the mesh back to "All is well" by running the fixes that baton suggests.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::{Duration, Instant};

use super::{Judge, JudgeResult, RECOVERY_TIMEOUT, Rule, Violation};
use crate::advice;
use crate::environment::PACKAGE;
use crate::operator::Facet;
use crate::project::{FATAL_COLOR, is_bad};
use crate::terminal::interrupt_after;
use crate::users::UserRequest;

/// Time that a problem gets to resolve itself before the operator runs the next fix.
const FIX_DELAY: Duration = Duration::from_secs(12);

impl Judge<'_> {
    /// Follows baton's advice until all is well, no rollout is in progress, and the users' requests
    /// succeed.
    pub fn settle(&self) -> JudgeResult {
        let (began, mut last_fix, mut tried, mut noted) =
            (Instant::now(), Instant::now(), BTreeSet::new(), String::new());
        loop {
            let status = self.check_status()?;
            match &status {
                None if self.is_at_rest()? => return Ok(()),
                None => last_fix = Instant::now(),
                Some(status) => {
                    let problems = String::from_iter(
                        status
                            .lines()
                            .take(1)
                            .chain(status.split_once("\nWhat ").map(|parts| parts.1))
                            .map(|part| format!("{part}\n")),
                    );
                    if std::mem::replace(&mut noted, problems.clone()) != problems {
                        self.site.terminal.note(&format!("baton status: {problems}"));
                    }
                    if last_fix.elapsed() > FIX_DELAY && self.run_next_fix(&problems, &mut tried)? {
                        last_fix = Instant::now();
                    }
                }
            }
            if began.elapsed() > RECOVERY_TIMEOUT {
                let is_false_alarm =
                    status.is_some() && tried.is_empty() && self.are_users_served();
                let (rule, status) = (
                    if is_false_alarm { Rule::True } else { Rule::WayOut },
                    self.site.query("baton status").text,
                );
                return Err(Violation(
                    rule,
                    format!(
                        "{RECOVERY_TIMEOUT:?} after the last fault or command, and after {tried:?}:\n{status}"
                    ),
                ));
            }
            sleep(Duration::from_secs(1));
        }
    }

    /// Returns whether no rollout is in progress and all requests succeed. If so, it ends the grace
    /// period, unless the release or the variable is a bad one.
    fn is_at_rest(&self) -> JudgeResult<bool> {
        let status = self.site.json("status");
        let group = &status["groups"][0];
        let has_ended =
            ["done", "rolled-back", "aborted"].iter().any(|state| group["rollout"] == *state);
        if !has_ended || status["maintenance"] != serde_json::json!([]) {
            return Ok(false);
        }
        let (from, visits, release) =
            (Instant::now(), self.sample(), group["version"].as_str().unwrap_or_default());
        if visits.is_empty() || visits.iter().any(UserRequest::has_failed) {
            return Ok(false);
        }
        let others = Vec::from_iter(
            visits
                .iter()
                .filter(|visit| visit.fact("release").is_some_and(|other| other != release)),
        );
        // A command whose connection was lost may have begun its rollout meanwhile.
        if !others.is_empty()
            && self.site.json("status")["groups"][0]["last_rollout"] != group["last_rollout"]
        {
            return Ok(false);
        }
        self.violation(
            Rule::True,
            &format!("all is well with {release}, and other releases answer"),
            &others,
        )?;
        let is_fatal =
            visits.iter().any(|visit| visit.fact("color") == Some(&FATAL_COLOR.to_string()));
        if !is_bad(release) && !is_fatal {
            self.end_grace_period(from);
        }
        Ok(true)
    }

    /// Runs the first command of the advice that has not run yet, and returns whether there was
    /// one. Checks the rule "advice": baton does not refuse a command that it advises.
    fn run_next_fix(&self, problems: &str, tried: &mut BTreeSet<String>) -> JudgeResult<bool> {
        let commands = |text: &str| {
            advice::suggested_commands(&text.replace("upgrade FILE", &format!("upgrade {PACKAGE}")))
        };
        let (shows, mut fixes): (Vec<_>, Vec<_>) =
            commands(problems).into_iter().partition(|command| advice::is_diagnostic(command));
        for show in BTreeSet::from_iter(shows) {
            let shown = self.site.query(&show).text;
            self.site.terminal.note(&format!("{show}: {shown}"));
            fixes.extend(
                commands(&shown).into_iter().filter(|command| !advice::is_diagnostic(command)),
            );
        }
        let Some(fix) = fixes.into_iter().find(|fix| tried.insert(fix.clone())) else {
            return Ok(false);
        };
        if fix.contains("--allow-downtime") {
            self.start_grace_period();
        }
        let changes = [
            ("rollback", Facet::Release),
            ("deploy", Facet::Release),
            ("env", Facet::Color),
            ("--port", Facet::Port),
        ];
        self.record_claims(&Vec::from_iter(
            changes
                .into_iter()
                .filter(|(word, _)| fix.contains(word))
                .map(|(_, facet)| (facet, None)),
        ));
        let result = self.site.terminal.run_and_record(
            self.site.laptop(),
            &advice::confirmed(&fix),
            interrupt_after(RECOVERY_TIMEOUT / 2),
        );
        // The problem may have ended by itself just before the command.
        let is_still_advised = || {
            ["status", "doctor", "rollout show -g web"].iter().any(|query| {
                commands(&self.site.query(&format!("baton {query}")).text).contains(&fix)
            })
        };
        if result.code == Some(2) && is_still_advised() {
            let text = format!("baton advises `{fix}`, and refuses it:\n{problems}{}", result.text);
            return Err(Violation(Rule::Advice, text));
        }
        Ok(true)
    }
}
