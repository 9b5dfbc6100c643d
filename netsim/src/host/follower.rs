//! Model of the `baton follow` process on a host. It builds a release for each push, and asks the
//! local daemon to roll it out. The process survives a crash of the daemon, and forgets everything
//! when it crashes itself.

use core::time::Duration;

use baton_base::id::{ReleaseId, Sequence};
use baton_base::time::Instant;
use baton_operations::follow::{
    Attempt, AttemptOutcome, CHECK_INTERVAL_MIN, FollowFacts, FollowStep, Follower, KnownRelease,
    PastPhase, ReleaseChoice, RolloutSummary, TargetReport,
};
use baton_protocol::node::{Node, Operation, OperationError, OperationResponse};
use baton_rollout::rollout::state::{Rollout, RolloutDirection, RolloutPhase};
use baton_rollout::state::ClusterState;

use crate::engine::event::{Event, Host};
use crate::engine::world::World;
use crate::host::simulated_host::Requester;
use crate::run::mesh::{group, name};

/// User name under which followers deploy.
pub(crate) const FOLLOWER: &str = "follower";

/// Longest random delay that is added to the pause between two checks of the source.
const CHECK_JITTER_MAX: Duration = Duration::from_secs(4);

/// Longest time of a build. Two followers often build the same push at the same time.
const BUILD_DURATION_MAX: Duration = Duration::from_secs(6);

const PACK_DURATION_MAX: Duration = Duration::from_secs(1);

pub(crate) struct FollowerProcess {
    /// Number of this start. Events of earlier ones are ignored.
    run: u64,
    follower: Follower,
    deployment: Option<Deployment>,
}

/// Deployment attempt that waits for a build, or for a response of the daemon.
struct Deployment {
    attempt: Attempt,
    /// Start, by the clock of the host.
    started_at: Instant,
    /// Release that was chosen at the start.
    release_choice: ReleaseChoice,
    stage: DeploymentStage,
}

#[derive(Clone, Copy)]
enum DeploymentStage {
    Building,
    Packing(Sequence),
    Registering(ReleaseId),
    RequestingRollout,
}

impl World {
    /// Starts the follower of a host after `wait`, replacing the current one.
    pub(crate) fn start_follower(&mut self, host: Host, wait: Duration) {
        let run = self.followers.get(&host).map_or(0, |previous_process| previous_process.run + 1);
        let predecessor_group = self.source.has_predecessor().then(|| name("staging"));
        let follower = Follower::new(group(), predecessor_group);
        self.followers.insert(host, FollowerProcess { run, follower, deployment: None });
        self.wake_follower_after(wait, host);
    }

    /// Ends the follower of a host, and starts it again after `wait`. Returns whether the host has
    /// one.
    pub(crate) fn crash_follower(&mut self, host: Host, wait: Duration) -> bool {
        let has_follower = self.followers.contains_key(&host);
        if has_follower {
            self.start_follower(host, wait);
        }
        has_follower
    }

    fn wake_follower_after(&mut self, delay: Duration, host: Host) {
        let Some(run) = self.followers.get(&host).map(|it| it.run) else { return };
        self.schedule_in(
            delay,
            Event::Follower {
                host,
                follower_run: run,
                response: Box::new(Ok(OperationResponse::Done)),
            },
        );
    }

    /// Continues a follower whose pause, build or request is over.
    pub(crate) fn wake_follower(
        &mut self,
        host: Host,
        run: u64,
        response: Result<OperationResponse, OperationError>,
    ) {
        let Some(process) = self.followers.get_mut(&host).filter(|it| it.run == run) else {
            return;
        };
        let Some(deployment) = process.deployment.take() else { return self.check_source(host) };
        match (deployment.stage, response) {
            (_, Err(failure)) => self.deployment_failed(host, deployment, failure),
            (DeploymentStage::Building, Ok(_)) => self.pack_build(host, deployment),
            (DeploymentStage::Packing(sequence), Ok(_)) => {
                self.register_build(host, deployment, sequence)
            }
            (DeploymentStage::Registering(release), Ok(_)) => {
                self.request_rollout(host, deployment, release, RolloutDirection::Once)
            }
            (DeploymentStage::RequestingRollout, Ok(_)) => {
                self.end_attempt(host, deployment.attempt, AttemptOutcome::UnderWay)
            }
        }
    }

    /// Returns the cluster state of `host`, if its daemon responds.
    fn cluster_at(&self, host: Host) -> Option<&ClusterState> {
        let machine = &self.hosts[host];
        machine.daemon.as_ref().filter(|_| machine.suspended.is_none()).map(Node::cluster)
    }

    fn check_source(&mut self, host: Host) {
        let Some(rollouts) = self.cluster_at(host).and_then(past_rollouts) else {
            return self.schedule_source_check(host);
        };
        let (mut facts, local_now) =
            (FollowFacts::new(rollouts), self.hosts[host].local_time(self.now));
        while let Some(process) = self.followers.get_mut(&host) {
            match process.follower.next(local_now, &facts) {
                FollowStep::AwaitRollout { .. } => {
                    return self.wake_follower_after(CHECK_INTERVAL_MIN, host);
                }
                FollowStep::Conclude(report) => self.trace_report(host, report),
                FollowStep::Report(report) => self.trace_report(host, Some(report)),
                FollowStep::ReadSource => match self.source.latest(self.now) {
                    Some(target) => facts.latest_target = Some(target),
                    None => return self.schedule_source_check(host),
                },
                FollowStep::ReadPredecessor(_) => {
                    facts.predecessor_rollouts = Some(self.source.predecessor_rollouts(self.now))
                }
                FollowStep::Wait { .. } => return self.schedule_source_check(host),
                FollowStep::Deploy(target) => {
                    let attempt = process.follower.begin_attempt(target, &facts);
                    return self.begin_deployment(host, attempt, local_now);
                }
            }
        }
    }

    fn schedule_source_check(&mut self, host: Host) {
        let pause = CHECK_INTERVAL_MIN + self.random_up_to(CHECK_JITTER_MAX);
        self.wake_follower_after(pause, host);
    }

    fn begin_deployment(&mut self, host: Host, attempt: Attempt, started_at: Instant) {
        self.note(&format!("host {host} follower: new {}", attempt.target()));
        let release_choice =
            attempt.choose_release(&self.cluster_at(host).map(releases).unwrap_or_default());
        let duration_min = self.source.push_of(attempt.target().commit()).map(|it| it.builds_for);
        let deployment =
            Deployment { attempt, started_at, release_choice, stage: DeploymentStage::Building };
        if let ReleaseChoice::Known(release, direction) = deployment.release_choice {
            return self.request_rollout(host, deployment, release, direction);
        }
        let duration = duration_min.unwrap_or_default() + self.random_up_to(BUILD_DURATION_MAX);
        self.work_for(duration, host, deployment);
    }

    fn work_for(&mut self, duration: Duration, host: Host, deployment: Deployment) {
        if let Some(process) = self.followers.get_mut(&host) {
            process.deployment = Some(deployment);
        }
        self.wake_follower_after(duration, host);
    }

    /// Chooses the sequence number as a daemon does: before packing, and from the releases that the
    /// daemon knows.
    fn pack_build(&mut self, host: Host, deployment: Deployment) {
        let Some(cluster) = self.cluster_at(host) else { return self.schedule_source_check(host) };
        let highest_sequence = cluster.releases().values().map(|it| it.header.sequence).max();
        let duration_min =
            self.source.push_of(deployment.attempt.target().commit()).map(|it| it.packs_for);
        let duration = duration_min.unwrap_or_default() + self.random_up_to(PACK_DURATION_MAX);
        let stage = DeploymentStage::Packing(highest_sequence.unwrap_or_default().next());
        self.work_for(duration, host, Deployment { stage, ..deployment });
    }

    fn register_build(&mut self, host: Host, deployment: Deployment, sequence: Sequence) {
        let commit = deployment.attempt.target().commit();
        let Some(behavior) = self.source.build(self.now, commit) else {
            let failure = OperationError::refused("the build has failed".to_owned());
            return self.deployment_failed(host, deployment, failure);
        };
        if self.cluster_at(host).is_none() {
            return self.schedule_source_check(host);
        }
        // Each build is a separate release, so only the version shows that two builds come from the
        // same push.
        let version = match &deployment.release_choice {
            ReleaseChoice::New(Some(version)) => {
                self.tally.record("push built again");
                version.clone()
            }
            _ => name(commit),
        };
        let number = self.catalog.len() as u64 + 1;
        let release =
            self.mesh.build(number, commit, (version, sequence), behavior, &mut self.rng.fork());
        let (stage, header) =
            (DeploymentStage::Registering(release.signed.id()), release.signed.clone());
        self.seed(host, release);
        self.send_follower_request(
            host,
            Deployment { stage, ..deployment },
            Operation::Register { header },
        );
    }

    fn request_rollout(
        &mut self,
        host: Host,
        deployment: Deployment,
        release: ReleaseId,
        direction: RolloutDirection,
    ) {
        let (group, person) = (group(), FOLLOWER.to_owned());
        let operation = Operation::Deploy {
            group,
            release,
            direction,
            expected_last_rollout: Some(deployment.attempt.preceding_rollout()),
            person,
            skips_guard: false,
            allow_downtime: false,
            canary: None,
        };
        self.send_follower_request(
            host,
            Deployment { stage: DeploymentStage::RequestingRollout, ..deployment },
            operation,
        );
    }

    fn send_follower_request(&mut self, host: Host, deployment: Deployment, operation: Operation) {
        if self.cluster_at(host).is_none() {
            return self.schedule_source_check(host);
        }
        let Some(process) = self.followers.get_mut(&host) else { return };
        process.deployment = Some(deployment);
        let run = process.run;
        self.request(host, operation, Requester::Follower { run });
    }

    fn deployment_failed(&mut self, host: Host, deployment: Deployment, failure: OperationError) {
        let Deployment { attempt, started_at: began, release_choice: supply, .. } = deployment;
        let Some(cluster) = self.cluster_at(host) else { return self.schedule_source_check(host) };
        let last_rollout = cluster.groups().get(&group()).and_then(|it| it.last_rollout());
        let is_overtaken =
            attempt.is_overtaken(&supply, last_rollout.unwrap_or_default(), &releases(cluster));
        let outcome = match failure {
            _ if is_overtaken => {
                self.tally.record("follower overtaken");
                AttemptOutcome::UnderWay
            }
            OperationError::Refused(reason) => {
                self.tally.record("push refused");
                AttemptOutcome::Refused {
                    reason: reason.text,
                    took: self.hosts[host].local_time(self.now).since(began),
                }
            }
            _ => return self.schedule_source_check(host),
        };
        self.end_attempt(host, attempt, outcome);
    }

    fn end_attempt(&mut self, host: Host, attempt: Attempt, outcome: AttemptOutcome) {
        let local_now = self.hosts[host].local_time(self.now);
        let Some(process) = self.followers.get_mut(&host) else { return };
        let report = process.follower.end_attempt(local_now, attempt, outcome);
        self.trace_report(host, report);
        self.schedule_source_check(host);
    }

    fn trace_report(&mut self, host: Host, report: Option<TargetReport>) {
        if let Some(TargetReport { target, status: verdict, description }) = report {
            self.note(&format!("host {host} follower: {target}: {verdict:?}: {description}"));
        }
    }
}

/// Returns the last rollouts of the group, the latest first.
fn past_rollouts(cluster: &ClusterState) -> Option<Vec<RolloutSummary>> {
    let summarize = |rollout: &Rollout| {
        let (phase, reason) = match &rollout.phase {
            RolloutPhase::Forward => (PastPhase::UnderWay, None),
            RolloutPhase::Blocked { reason, .. } | RolloutPhase::RollingBack { reason } => {
                (PastPhase::UnderWay, Some(reason))
            }
            RolloutPhase::Paused { reason, rollback_reason: back, .. } => {
                (PastPhase::Paused { is_rolling_back: back.is_some() }, Some(reason))
            }
            RolloutPhase::Done => (PastPhase::Done, None),
            RolloutPhase::RolledBack { reason } => (PastPhase::RolledBack, Some(reason)),
            RolloutPhase::Aborted => (PastPhase::Aborted, None),
        };
        let origin =
            cluster.releases().get(&rollout.release).and_then(|it| it.header.origin.as_ref());
        let (version, commit) =
            (cluster.version_of(rollout.release), origin.map(|it| it.commit.clone()));
        RolloutSummary { id: rollout.id, version, commit, phase, reason: reason.cloned() }
    };
    Some(cluster.groups().get(&group())?.rollouts.iter().rev().map(summarize).collect())
}

/// Returns the registered releases.
fn releases(cluster: &ClusterState) -> Vec<KnownRelease> {
    let known_releases = cluster.releases().iter().map(|(id, release)| KnownRelease {
        id: *id,
        version: release.header.version.to_string(),
        commit: release.header.origin.as_ref().map(|origin| origin.commit.clone()),
        sequence: release.header.sequence,
        has_different_variables: false,
    });
    known_releases.collect()
}
