//! Problems that need an admin's attention. `baton status`, `baton doctor`, the web page, the
//! metrics and notifications all show the same list. The checks before a change return problems,
//! too, and those may block the change.

pub mod fix;

use std::collections::BTreeSet;
use std::fmt::Display;

use serde::{Deserialize, Serialize};

use crate::fix::{Explanation, Fix, ShellContext};
use baton_base::limits::REASON_BYTES_MAX;
use baton_base::text::{first_line, list_names, shorten};

/// The same problem on at least this many servers is reported in one line.
const MERGED_SERVERS_MIN: usize = 3;

/// Longer topics are cut in a [fact](Problem::fact).
const FACT_TOPIC_BYTES_MAX: usize = 200;

/// Problem that needs a person.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "Finding"))]
pub struct Problem {
    /// Kind of the problem.
    pub kind: ProblemKind,
    /// Urgency.
    pub severity: Severity,
    /// Whether it keeps the planned change from beginning or ending.
    #[serde(default)]
    pub blocks: bool,
    /// Server or group that the description is about, unless the description names it.
    pub subject: Option<String>,
    /// Group that is affected.
    pub group: Option<String>,
    /// Servers that have the problem. The description and the fixes are those of the first one.
    pub servers: Vec<String>,
    /// Text that tells this problem from others of the same kind, group and server, such as the path of a disk.
    pub topic: String,
    /// Time at which it was first seen, in seconds since 1970; missing in its first seconds.
    pub since: Option<u64>,
    /// Description.
    pub problem: String,
    /// Steps that help, the likeliest first.
    pub fixes: Vec<Fix>,
}

/// Urgency of a problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum Severity {
    /// Users are affected, or nothing could be rolled back.
    Critical,
    /// Neither is known to be so.
    Warning,
}

/// Which changes of a problem emit the events `problem` and `problem-ended`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventPolicy {
    /// The start and the end.
    Both,
    /// Only the end, because the start has a dedicated event.
    End,
    /// Neither: the problem has dedicated events, or only an admin on the server could see it.
    Neither,
}

macro_rules! kinds {
    ($($(#[$attribute:meta])* $name:ident => $check:literal, $severity:ident, $announcement:ident;)*) => {
        /// Kind of a problem.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
        #[cfg_attr(feature = "schemas", schemars(rename = "FindingKind"))]
        #[serde(rename_all = "kebab-case")]
        pub enum ProblemKind { $($(#[$attribute])* $name),* }

        impl ProblemKind {
            /// Returns the name of the `baton doctor` check. Several kinds may share one check.
            pub fn check(self) -> &'static str {
                match self { $(Self::$name => $check),* }
            }

            pub fn announcement(self) -> EventPolicy {
                match self { $(Self::$name => EventPolicy::$announcement),* }
            }

            fn severity(self) -> Severity {
                match self { $(Self::$name => Severity::$severity),* }
            }
        }
    };
}

kinds! {
    /// The daemon of the asked server does not run.
    Daemon => "daemon", Warning, Neither;
    /// A private file has a wrong owner or mode.
    Permissions => "permissions", Warning, Neither;
    /// The asked server is in no mesh.
    Membership => "membership", Warning, Neither;
    /// There is no leader.
    Quorum => "quorum", Critical, Neither;
    /// No voter may fail.
    Voters => "voters", Warning, Neither;
    /// The baton of a server is too old for the mesh.
    Level => "level", Warning, Both;
    /// The servers run different versions of baton.
    Versions => "versions", Warning, Neither;
    /// A server does not answer.
    Silent => "connections", Warning, Neither;
    /// A server accepts no connection from another one.
    Connection => "connections", Warning, Both;
    /// A server runs twice.
    Copy => "copies", Warning, Both;
    /// A clock is wrong.
    Clock => "clocks", Warning, Both;
    /// A disk is full or nearly so, hangs, or fails.
    Disk => "disks", Warning, Both;
    /// A file differs from its release, and is not repaired yet.
    Damage => "disks", Warning, Both;
    /// A server may not take part in a group of its configuration.
    RefusedGroup => "groups", Warning, Both;
    /// Notifications cannot be sent.
    Notifications => "notifications", Warning, Both;
    /// A service is not ready, or was stopped.
    Service => "services", Warning, Both;
    /// A worker does not run, or ends again and again.
    Worker => "services", Warning, Both;
    /// A server gets no secrets.
    Unadmitted => "services", Warning, Both;
    /// A server differs from what its group needs.
    Drift => "services", Warning, Both;
    /// A service does not get a variable.
    Variables => "variables", Warning, Both;
    /// A unit is half given back.
    Adoption => "adoptions", Warning, Both;
    /// A server cannot fetch a release.
    Transfer => "transfers", Warning, Both;
    /// A balancer is lost, cannot be read, or has a wrong configuration.
    Balancer => "balancer", Warning, Both;
    /// nginx logs an error of its own.
    Nginx => "balancer", Critical, Both;
    /// A timer reboots the only balancer.
    Reboots => "reboots", Warning, Neither;
    /// A certificate is missing, or is not renewed.
    Certificate => "certificates", Warning, End;
    /// The site gives users no page, or one without its styles or scripts.
    Site => "site", Critical, Both;
    /// An alarm is on.
    Alarm => "users", Critical, End;
    /// Many requests fail. No daemon reports this any more: it raises an alarm instead.
    Requests => "users", Critical, Both;
    /// Servers run a release that they should not.
    Release => "releases", Warning, Both;
    /// A scheduled job fails, or does not run.
    Job => "jobs", Warning, End;
    /// A removed server holds a permit.
    Permit => "permits", Warning, Both;
    /// A rollout is paused, blocked or left half done.
    Rollout => "rollouts", Warning, Neither;
    /// The maintenance of a server has failed.
    Maintenance => "maintenance", Warning, Neither;
    /// Pushes are not deployed.
    Follower => "follow", Warning, Both;
    /// Another rollout is under way.
    Conflict => "plan", Warning, Neither;
    /// The group is in a freeze window.
    Freeze => "plan", Warning, Neither;
    /// The mesh would refuse the command, for example because of the cap or the rights of a key.
    Rejected => "plan", Warning, Neither;
    /// The restart of the group's only server would be downtime.
    Downtime => "plan", Warning, Neither;
    /// No server can measure a gate.
    Gate => "plan", Warning, Neither;
    /// A canary cannot get its share of the users.
    Canary => "plan", Warning, Neither;
    /// Every server has deleted the release.
    DeletedRelease => "plan", Warning, Neither;
    /// No balancer keeps requests from a server during its restart.
    NoBalancer => "plan", Warning, Neither;
    /// A server may lack memory for a second instance.
    Memory => "plan", Warning, Neither;
    /// A server gives no facts, so the checks say nothing about it.
    Unchecked => "plan", Warning, Neither;
    /// The release cannot start on a server, or may not.
    Requirements => "plan", Warning, Neither;
    /// A setting has no effect.
    Setting => "plan", Warning, Neither;
    /// Data would not outlast the release.
    Persist => "plan", Warning, Neither;
    /// A container has data outside its volumes.
    ContainerData => "plan", Warning, Neither;
    /// A container cannot be searched for such data.
    UninspectedContainer => "plan", Warning, Neither;
    /// Each server would have its own uploads or database.
    SplitData => "plan", Warning, Neither;
    /// No task applies the migrations of a database.
    Migration => "plan", Warning, Neither;
    /// A task runs on one server, although each has its own database.
    SingleTask => "plan", Warning, Neither;
    /// The release was built with other values than the group has.
    BuildValues => "plan", Warning, Neither;
    /// A task has run since the release to which the group goes back.
    Rollback => "plan", Warning, Neither;
    /// A file of an artifact has lost its content.
    EmptyFile => "plan", Warning, Neither;
    /// The files are not those that the command means.
    Source => "plan", Warning, Neither;
    /// The checkout lacks the commit that is in service.
    LostCommit => "plan", Warning, Neither;
    /// `persist` hides files of the release.
    HiddenFiles => "plan", Warning, Neither;
    /// The first release lacks files that the site serves today.
    DroppedFiles => "plan", Warning, Neither;
    /// A site would publish files that the project closes.
    PublicFiles => "plan", Warning, Neither;
    /// A balancer that baton does not know would no longer reach the group's port.
    OpenPort => "plan", Warning, Neither;
    /// A framework would show its debug pages to users.
    DebugMode => "plan", Warning, Neither;
    /// A framework would refuse requests that come through the balancer.
    Proxy => "plan", Warning, Neither;
    /// A kind that only a later version of baton knows.
    #[serde(other)]
    Other => "other", Warning, Neither;
}

baton_base::display_as_serialized!(ProblemKind);

baton_base::display_as_serialized!(Severity);

impl ProblemKind {
    /// Kinds that an admin can declare as intended.
    pub const INTENDABLE: [Self; 13] = [
        Self::BuildValues,
        Self::DebugMode,
        Self::DroppedFiles,
        Self::EmptyFile,
        Self::HiddenFiles,
        Self::LostCommit,
        Self::OpenPort,
        Self::Proxy,
        Self::PublicFiles,
        Self::Rollback,
        Self::SingleTask,
        Self::Site,
        Self::UninspectedContainer,
    ];

    /// Returns whether a blocking problem of this kind also holds for a restart on the same
    /// release.
    /// The others exist with or without the restart, which may be what repairs a service.
    pub fn concerns_restart(self) -> bool {
        matches!(
            self,
            Self::Requirements | Self::Variables | Self::ContainerData | Self::UninspectedContainer
        )
    }

    /// Creates a problem that blocks a change.
    pub fn blocker(self, problem: impl Display) -> Problem {
        Problem { blocks: true, ..self.with_message(problem) }
    }

    /// Creates a problem without a subject, for a description that is complete by itself.
    pub fn with_message(self, problem: impl Display) -> Problem {
        let (subject, group, servers, topic, since, fixes) = Default::default();
        let problem = shorten(&problem.to_string(), REASON_BYTES_MAX);
        Problem {
            kind: self,
            severity: self.severity(),
            blocks: false,
            subject,
            group,
            servers,
            topic,
            since,
            problem,
            fixes,
        }
    }

    /// Returns a problem whose subject is a server.
    pub fn for_server(self, server: &str, problem: impl Display) -> Problem {
        Problem { subject: Some(server.to_owned()), ..self.with_message(problem).on_server(server) }
    }

    /// Returns a problem whose subject is a group.
    pub fn for_group(self, group: &str, problem: impl Display) -> Problem {
        Problem { subject: Some(group.to_owned()), ..self.with_message(problem).in_group(group) }
    }
}

impl Problem {
    #[must_use]
    pub fn on_server(self, server: &str) -> Self {
        Self { servers: vec![server.to_owned()], ..self }
    }

    #[must_use]
    pub fn in_group(self, group: &str) -> Self {
        Self { group: Some(group.to_owned()), ..self }
    }

    #[must_use]
    pub fn with_topic(self, topic: impl Display) -> Self {
        Self { topic: shorten(&topic.to_string(), REASON_BYTES_MAX), ..self }
    }

    #[must_use]
    pub fn with_fix(self, fix: Fix) -> Self {
        self.with_fixes([fix])
    }

    #[must_use]
    pub fn with_fixes(mut self, fixes: impl IntoIterator<Item = Fix>) -> Self {
        self.fixes.extend(fixes);
        self
    }

    /// Returns whether a command must end before it changes anything. The other blocking problems
    /// may clear while the rollout waits, or the log has the last word on them.
    pub fn stops_command(&self) -> bool {
        use ProblemKind::{Balancer, Gate, Quorum, Rejected, Silent};
        self.blocks && !matches!(self.kind, Quorum | Silent | Balancer | Gate | Rejected)
    }

    /// Returns the entry of a group's `intended` that lifts this problem.
    pub fn fact(&self) -> String {
        let topic = self.topic.replace(char::is_control, "?");
        format!("{}:{}", self.kind, shorten(&topic, FACT_TOPIC_BYTES_MAX))
    }

    /// Returns `None` if the group's admins have declared this problem as `intended`. Otherwise
    /// adds the command that does so, under the `condition` that makes it right.
    pub fn unless_intended(
        self,
        (group, intended): (impl Display, &BTreeSet<String>),
        condition: impl Display,
    ) -> Option<Self> {
        let fact = self.fact();
        let fix = Fix::set_group(group).option("--intended", &fact).hint(condition);
        (!intended.contains(&fact)).then(|| self.with_fix(fix))
    }

    /// Merges the problems that differ only in their server.
    pub fn merge_servers(problems: impl IntoIterator<Item = Self>) -> Vec<Self> {
        let mut merged = Vec::<Self>::new();
        for problem in problems {
            let is_same = |other: &&mut Self| {
                (other.kind, other.blocks, &other.topic, &other.fixes, &other.problem)
                    == (
                        problem.kind,
                        problem.blocks,
                        &problem.topic,
                        &problem.fixes,
                        &problem.problem,
                    )
            };
            match merged.iter_mut().find(is_same) {
                Some(other) => {
                    other.servers.extend(problem.servers);
                    other.servers.dedup();
                }
                None => merged.push(problem),
            }
        }
        merged
    }

    /// Returns the servers, the whole description and all fixes, as a plan shows them.
    pub fn describe(&self, shell: &ShellContext) -> String {
        let servers = match self.servers.as_slice() {
            [] => String::new(),
            servers => format!("on {}: ", servers.join(", ")),
        };
        let separator = if self.fixes.len() > 1 { "\n" } else { " " };
        let fixes = self.fixes.iter().map(|fix| format!("{separator}{}", fix.to_sentence(shell)));
        let period = if self.fixes.is_empty() { "" } else { "." };
        format!("{servers}{}{period}{}", self.problem, String::from_iter(fixes))
    }

    /// Returns the refusal of a command that these problems stop, or `None` if none does.
    pub fn refusal<'a>(
        problems: impl IntoIterator<Item = &'a Self>,
        shell: &ShellContext,
    ) -> Option<Explanation> {
        let stops = Vec::from_iter(problems.into_iter().filter(|problem| problem.stops_command()));
        (!stops.is_empty()).then(|| Explanation {
            text: Vec::from_iter(stops.iter().map(|stop| stop.describe(shell))).join("\n"),
            fixes: stops.iter().flat_map(|stop| stop.fixes.clone()).collect(),
        })
    }

    /// Returns an id that is stable for as long as the problem lasts.
    pub fn id(&self) -> String {
        format!(
            "{}/{}/{}/{}",
            self.kind,
            self.group.as_deref().unwrap_or_default(),
            self.servers.join(","),
            self.topic
        )
    }

    /// Merges a problem that many servers have into one entry.
    pub fn merge_similar(problems: Vec<Self>) -> Vec<Self> {
        let mut batches = Vec::<Vec<Self>>::new();
        for problem in problems {
            let is_similar = |other: &Self| {
                (other.kind, &other.group, &other.topic)
                    == (problem.kind, &problem.group, &problem.topic)
                    && !other.servers.is_empty()
                    && !problem.servers.is_empty()
                    && other.servers != problem.servers
            };
            match batches.iter_mut().find(|others| others.last().is_some_and(is_similar)) {
                Some(others) => others.push(problem),
                None => batches.push(vec![problem]),
            }
        }
        for batch in batches.iter_mut().filter(|batch| batch.len() >= MERGED_SERVERS_MIN) {
            let others = batch.split_off(1);
            batch[0].since =
                others.iter().filter_map(|other| other.since).chain(batch[0].since).min();
            batch[0].servers.extend(others.into_iter().flat_map(|other| other.servers));
        }
        batches.concat()
    }

    /// Returns the "Also affected are" sentence for the servers after the first one. Empty if there
    /// are none.
    pub fn also_affected(&self) -> String {
        match self.servers.as_slice() {
            [_, others @ ..] if !others.is_empty() => {
                format!(". Also affected are {}", list_names(others))
            }
            _ => String::new(),
        }
    }

    /// Returns the subject and the description in one line.
    pub fn summary(&self) -> String {
        let subject = match (self.kind, &self.subject) {
            (_, None) => String::new(),
            (ProblemKind::Silent, Some(server)) => format!("no answer from {server}: "),
            (_, Some(subject)) => format!("{subject}: "),
        };
        format!("{subject}{}{}", first_line(&self.problem), self.also_affected())
    }

    /// Returns the summary with the first fix, and then each further fix.
    pub fn lines(&self, shell: &ShellContext) -> Vec<String> {
        let sentence = |fix: &Fix| fix.to_sentence(shell);
        let first_sentence = match self.fixes.first() {
            None => self.summary(),
            Some(fix) if fix.parts(shell).0.is_empty() => {
                format!("{}: {}", self.summary(), sentence(fix))
            }
            Some(fix) => format!("{}. {}", self.summary(), sentence(fix)),
        };
        [first_sentence].into_iter().chain(self.fixes.iter().skip(1).map(sentence)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_problem_on_many_servers_is_one_line() {
        let full = |number| {
            ProblemKind::Disk.for_server(&format!("n{number}"), "full").with_fix(Fix::doctor())
        };
        assert_eq!(Problem::merge_similar((1..=2).map(full).collect()).len(), 2);
        let [all] = Problem::merge_similar((1..=20).map(full).collect()).try_into().unwrap();
        assert_eq!(
            all.lines(&ShellContext::default()),
            ["n1: full. Also affected are n2, n3, n4, n5 and 15 more: baton doctor"]
        );
    }

    #[test]
    fn intended_problem_is_lifted_only_for_its_topic() {
        let intended = BTreeSet::from(["empty-file:a.bin".to_owned()]);
        let check = |path| {
            let problem = ProblemKind::EmptyFile.blocker("it is empty").with_topic(path);
            problem.unless_intended(("ml", &intended), "if that is right")
        };
        assert_eq!(check("a.bin"), None);
        let problems = Problem::merge_servers(
            ["n1", "n2"].map(|server| check("b c.bin").unwrap().on_server(server)),
        );
        assert_eq!(
            Problem::refusal(&problems, &ShellContext::default()).unwrap().text,
            "on n1, n2: it is empty. If that is right: baton group set ml --intended \
             'empty-file:b c.bin'"
        );
    }

    #[test]
    fn unknown_problem_kind_parses_as_other() {
        assert_eq!(serde_json::from_str::<ProblemKind>("\"weather\"").unwrap(), ProblemKind::Other);
    }
}
