//! Process of `baton follow` on a host. It builds releases, and asks the daemon beside it for their rollouts. It outlives a crash of
//! that daemon, and remembers nothing after its own.

use core::time::Duration;

use baton_protocol::fleet::Fleet;
use baton_protocol::fleet::command::Direction;
use baton_protocol::fleet::rollout::{Rollout, RolloutPhase};
use baton_protocol::follow::{
    Attempt, Facts, Follower, Outcome, PAUSE, PastRollout, Phase, Report, Step, Target,
};
use baton_protocol::id::ReleaseId;
use baton_protocol::node::{Answer, Failure, Node, Operation};
use baton_protocol::time::Instant;

use crate::engine::event::{Event, Host};
use crate::engine::world::World;
use crate::host::simulated_host::Asker;
use crate::run::mesh::{group, name};

/// Person in whose name followers deploy.
pub(crate) const FOLLOWER: &str = "follower";

/// Longest time between two checks, beyond the shortest pause.
const CHECK_WITHIN: Duration = Duration::from_secs(4);

/// Longest time of a build. Two followers often build the same push at the same time.
const BUILD_WITHIN: Duration = Duration::from_secs(6);

pub(crate) struct FollowerProcess {
    /// Number of this start. Events of earlier ones are ignored.
    run: u64,
    follower: Follower,
    deployment: Option<Deployment>,
}

/// Attempt that waits for a build, or for an answer of the daemon.
struct Deployment {
    attempt: Attempt,
    /// Start, by the clock of the host.
    began: Instant,
    /// Whether the mesh had a release of the target at the start.
    was_known: bool,
    stage: Stage,
}

#[derive(Clone, Copy)]
enum Stage {
    Building,
    Registering(ReleaseId),
    Ordering,
}

impl World {
    /// Starts the follower of a host after `wait`, in place of the present one.
    pub(crate) fn start_follower(&mut self, host: Host, wait: Duration) {
        let run = self.followers.get(&host).map_or(0, |last| last.run + 1);
        let first = self.source.has_first_group().then(|| name("staging"));
        let follower = Follower::new(group(), first);
        self.followers.insert(host, FollowerProcess { run, follower, deployment: None });
        self.wake_follower_after(wait, host);
    }

    /// Ends the follower of a host, and starts it again after `wait`. Returns whether the host has one.
    pub(crate) fn crash_follower(&mut self, host: Host, wait: Duration) -> bool {
        let has_one = self.followers.contains_key(&host);
        if has_one {
            self.start_follower(host, wait);
        }
        has_one
    }

    fn wake_follower_after(&mut self, delay: Duration, host: Host) {
        let Some(run) = self.followers.get(&host).map(|it| it.run) else { return };
        self.after(delay, Event::Follower { host, run, answer: Box::new(Ok(Answer::Done)) });
    }

    /// Continues a follower whose pause, build or request is over.
    pub(crate) fn wake_follower(&mut self, host: Host, run: u64, answer: Result<Answer, Failure>) {
        let Some(process) = self.followers.get_mut(&host).filter(|it| it.run == run) else {
            return;
        };
        let Some(deployment) = process.deployment.take() else { return self.check_source(host) };
        match (deployment.stage, answer) {
            (_, Err(failure)) => self.deployment_failed(host, deployment, failure),
            (Stage::Building, Ok(_)) => self.register_build(host, deployment),
            (Stage::Registering(release), Ok(_)) => self.order_rollout(host, deployment, release),
            (Stage::Ordering, Ok(_)) => {
                self.end_attempt(host, deployment.attempt, Outcome::UnderWay)
            }
        }
    }

    /// Returns the state of the log, if the daemon of `host` answers.
    fn fleet_at(&self, host: Host) -> Option<&Fleet> {
        let machine = &self.hosts[host];
        machine.daemon.as_ref().filter(|_| machine.stopped.is_none()).map(Node::fleet)
    }

    fn check_source(&mut self, host: Host) {
        let Some(past) = self.fleet_at(host).and_then(past_rollouts) else {
            return self.check_again(host);
        };
        let (mut facts, local) = (Facts::new(past), self.hosts[host].local(self.now));
        while let Some(process) = self.followers.get_mut(&host) {
            match process.follower.next(local, &facts) {
                Step::AwaitRollout { .. } => return self.wake_follower_after(PAUSE, host),
                Step::Conclude(report) => self.note_report(host, report),
                Step::Report(report) => self.note_report(host, Some(report)),
                Step::ReadSource => match self.source.latest(self.now) {
                    Some(target) => facts.latest = Some(target),
                    None => return self.check_again(host),
                },
                Step::ReadFirst(_) => {
                    facts.past_of_first = Some(self.source.past_of_first(self.now))
                }
                Step::Wait { .. } => return self.check_again(host),
                Step::Deploy(target) => {
                    let attempt = process.follower.begin_attempt(target);
                    return self.begin_deployment(host, attempt, local);
                }
            }
        }
    }

    fn check_again(&mut self, host: Host) {
        let pause = PAUSE + self.within(CHECK_WITHIN);
        self.wake_follower_after(pause, host);
    }

    fn begin_deployment(&mut self, host: Host, attempt: Attempt, began: Instant) {
        self.note(&format!("host {host} follower: new {}", attempt.target()));
        let known = self.fleet_at(host).and_then(|fleet| release_of(fleet, attempt.target()));
        let deployment =
            Deployment { attempt, began, was_known: known.is_some(), stage: Stage::Building };
        if let Some(release) = known {
            return self.order_rollout(host, deployment, release);
        }
        if let Some(process) = self.followers.get_mut(&host) {
            process.deployment = Some(deployment);
        }
        let build = self.within(BUILD_WITHIN);
        self.wake_follower_after(build, host);
    }

    fn register_build(&mut self, host: Host, deployment: Deployment) {
        let commit = deployment.attempt.target().commit();
        let Some(behavior) = self.source.build(self.now, commit) else {
            let failure = Failure::Refused("the build has failed".to_owned());
            return self.deployment_failed(host, deployment, failure);
        };
        if self.fleet_at(host).is_none() {
            return self.check_again(host);
        }
        // Each build is a release of its own, so only its version tells the log that two builds are of one push.
        let sequence = self.catalog.len() as u64 + 1;
        let made = self.mesh.build(sequence, commit, behavior, &mut self.rng.fork());
        let (stage, header) = (Stage::Registering(made.signed.id()), made.signed.clone());
        self.seed(host, made);
        self.ask_daemon(host, Deployment { stage, ..deployment }, Operation::Register { header });
    }

    fn order_rollout(&mut self, host: Host, deployment: Deployment, release: ReleaseId) {
        let (group, person) = (group(), FOLLOWER.to_owned());
        let operation = Operation::Deploy {
            group,
            release,
            direction: Direction::Once,
            person,
            skips_guard: false,
        };
        self.ask_daemon(host, Deployment { stage: Stage::Ordering, ..deployment }, operation);
    }

    fn ask_daemon(&mut self, host: Host, deployment: Deployment, operation: Operation) {
        if self.fleet_at(host).is_none() {
            return self.check_again(host);
        }
        let Some(process) = self.followers.get_mut(&host) else { return };
        process.deployment = Some(deployment);
        let run = process.run;
        self.request(host, operation, Asker::Follower { run });
    }

    fn deployment_failed(&mut self, host: Host, deployment: Deployment, failure: Failure) {
        let Deployment { attempt, began, was_known, .. } = deployment;
        let Some(fleet) = self.fleet_at(host) else { return self.check_again(host) };
        let target = attempt.target();
        let has_rollout =
            past_rollouts(fleet).is_some_and(|past| past.iter().any(|it| it.is_of(target)));
        let is_overtaken = has_rollout || (!was_known && release_of(fleet, target).is_some());
        let outcome = match failure {
            _ if is_overtaken => {
                self.tally.happened("follower overtaken");
                Outcome::UnderWay
            }
            Failure::Refused(reason) => {
                self.tally.happened("push refused");
                Outcome::Refused { reason, took: self.hosts[host].local(self.now).since(began) }
            }
            _ => return self.check_again(host),
        };
        self.end_attempt(host, attempt, outcome);
    }

    fn end_attempt(&mut self, host: Host, attempt: Attempt, outcome: Outcome) {
        let local = self.hosts[host].local(self.now);
        let Some(process) = self.followers.get_mut(&host) else { return };
        let report = process.follower.end_attempt(local, attempt, outcome);
        self.note_report(host, report);
        self.check_again(host);
    }

    fn note_report(&mut self, host: Host, report: Option<Report>) {
        if let Some(Report { target, verdict, why }) = report {
            self.note(&format!("host {host} follower: {target}: {verdict:?}: {why}"));
        }
    }
}

/// Returns the last rollouts of the group, the latest first.
fn past_rollouts(fleet: &Fleet) -> Option<Vec<PastRollout>> {
    let past = |rollout: &Rollout| {
        let (phase, reason) = match &rollout.phase {
            RolloutPhase::Forward => (Phase::UnderWay, None),
            RolloutPhase::Blocked { reason, .. } | RolloutPhase::RollingBack { reason } => {
                (Phase::UnderWay, Some(reason))
            }
            RolloutPhase::Paused { reason, back, .. } => {
                (Phase::Paused { back: back.is_some() }, Some(reason))
            }
            RolloutPhase::Done => (Phase::Done, None),
            RolloutPhase::RolledBack { reason } => (Phase::RolledBack, Some(reason)),
            RolloutPhase::Aborted => (Phase::Aborted, None),
        };
        let origin =
            fleet.releases().get(&rollout.release).and_then(|it| it.header.origin.as_ref());
        let (version, commit) =
            (fleet.version_of(rollout.release), origin.map(|it| it.commit.clone()));
        PastRollout { version, commit, phase, reason: reason.cloned() }
    };
    Some(fleet.groups().get(&group())?.rollouts.iter().rev().map(past).collect())
}

/// Returns the registered release of a target.
fn release_of(fleet: &Fleet, target: &Target) -> Option<ReleaseId> {
    fleet.releases().iter().find_map(|(id, release)| {
        let commit = release.header.origin.as_ref().map(|origin| origin.commit.as_str());
        target.is(release.header.version.as_str(), commit).then_some(*id)
    })
}
