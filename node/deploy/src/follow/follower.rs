//! Main loop of `baton follow`: collects the facts that `baton_operations::follow` needs, and runs the
//! steps that it decides on. A target is a push or a GitHub release to deploy.

use std::sync::Arc;
use std::time::{Duration, Instant};

use baton_base::id::{GroupName, Sequence};
use baton_operations::follow::{
    self, Attempt, AttemptOutcome, CHECK_INTERVAL_MIN, DeploymentStatus, FollowFacts, FollowStep,
    FollowTarget, KnownRelease, PastPhase, ReleaseChoice, RolloutSummary,
};
use baton_rollout::rollout::state::RolloutDirection;
use tokio::sync::Notify;

use super::FollowSettings;
use super::report::{GithubReporter, GithubStatus};
use super::source::{FollowedSource, LatestTarget};
use crate::input::{FileInput, Input, SourceLocation};
use crate::{DeployOptions, plan};
use baton_api::context::ClientContext;
use baton_api::exit::{CommandError, Exit};
use baton_api::health::FollowerState;
use baton_api::problem::{self, ProblemKind};
use baton_api::request::Accepted;
use baton_api::view::{self, ReleaseView, RolloutState, first_line};
use baton_host::keys::{local_signer, not_a_publisher};
use baton_host::{clock, follower_state};
use baton_source::asset::AssetOptions;
use baton_source::git::Repository;
use baton_source::github::GithubClient;

/// Checks that this server may make releases and deploy them. Otherwise it would report each push
/// as a failure, although another server may deploy it.
fn check_key(context: &ClientContext, group: &GroupName) -> Result<(), CommandError> {
    let signer = local_signer(context)?;
    let rights = signer.as_ref().map(|signer| &signer.credential().rights);
    let may_deploy = rights.is_some_and(|rights| {
        let may_submit = rights.groups.contains(group) || rights.deployments.contains(group);
        may_submit && !rights.services.is_empty()
    });
    may_deploy.then_some(()).ok_or_else(|| CommandError::refused(not_a_publisher()))
}

/// Polls a source, and deploys what is new there.
pub(super) struct FollowDriver<'a> {
    context: &'a ClientContext,
    pub(super) source: FollowedSource,
    group: &'a GroupName,
    /// Group that gets each target first.
    predecessor: Option<&'a GroupName>,
    reporter: Option<GithubReporter>,
    state_machine: follow::Follower,
    /// Why the last check decided to wait.
    wait_reason: Option<String>,
    /// Since when pushes have been waiting for the group `predecessor`.
    waiting_since: Option<Instant>,
    arguments: Vec<String>,
}

/// A wait for the `--after` group that lasts this long is reported as a problem.
const HELD_UP_THRESHOLD: Duration = Duration::from_secs(30 * 60);

/// Returns the arguments with which another server would follow the same source.
fn arguments(settings: &FollowSettings) -> Vec<String> {
    let FollowSettings {
        source,
        follows_releases: releases,
        asset,
        predecessor: after,
        token_file,
        api_url: api,
        ..
    } = settings;
    // In an ssh URL, the user name is not a token, so it can stay.
    let is_safe_to_show = source.starts_with("git+ssh://")
        && Repository::parse(source).is_some_and(|repository| !repository.has_password());
    let args = [
        Some(if is_safe_to_show {
            source.clone()
        } else {
            Repository::without_credentials(source)
        }),
        releases.then(|| "--releases".to_owned()),
        asset.as_ref().map(|name| format!("--asset={name}")),
        after.as_ref().map(|predecessor| format!("--after={predecessor}")),
        token_file.as_ref().map(|path| format!("--github-token-file={}", path.display())),
        (api != baton_source::github::DEFAULT_API_URL && !api.contains('@'))
            .then(|| format!("--api={api}")),
    ];
    args.into_iter().flatten().collect()
}

impl<'a> FollowDriver<'a> {
    pub(super) fn new(
        context: &'a ClientContext,
        settings: &'a FollowSettings,
    ) -> Result<Self, CommandError> {
        let FollowSettings { source, group, api_url: api, .. } = settings;
        check_key(context, group)?;
        let repository = Repository::parse(source).ok_or_else(|| {
            let text = format!(
                "{source} names no repository: write github:OWNER/REPOSITORY#BRANCH, or put git+ before an address of git: git+URL#BRANCH"
            );
            CommandError::refused(text)
        })?;
        let repository = repository.with_token(settings.token_file.as_deref())?;
        let reporter = match repository.token() {
            Some(_) => Some(GithubReporter::new(
                GithubClient::new(&repository, api)?,
                group,
                Arc::clone(&context.console),
            )),
            None => None,
        };
        let source = match settings.follows_releases {
            true => {
                let (asset, api) = (settings.asset.clone(), Some(api.clone()));
                let asset = AssetOptions { asset, api, ..AssetOptions::default() };
                FollowedSource::releases(repository, asset)?
            }
            false => FollowedSource::Branch(repository),
        };
        Ok(Self {
            context,
            source,
            group,
            predecessor: settings.predecessor.as_ref(),
            reporter,
            state_machine: follow::Follower::new(group.clone(), settings.predecessor.clone()),
            wait_reason: None,
            waiting_since: None,
            arguments: arguments(settings),
        })
    }

    /// Polls the source forever. `trigger` starts a check early.
    pub(super) async fn follow(&mut self, interval: Duration, trigger: &Notify) {
        self.context.console.print(&format!("following {} for {}", self.source, self.group));
        let mut last_error = String::new();
        loop {
            let previous_wait_reason = self.wait_reason.take();
            let check_result = self.check().await;
            if let Some(reason) =
                self.wait_reason.as_ref().filter(|_| self.wait_reason != previous_wait_reason)
            {
                self.context.console.print(reason);
            }
            self.store_state(check_result.as_ref().err());
            let is_rollout_running = match check_result {
                Ok(is_running) => {
                    last_error.clear();
                    is_running
                }
                Err(error) => {
                    // Print a persistent error only once.
                    if error.message != last_error {
                        self.context.console.print(&error.message);
                        last_error = error.message;
                    }
                    false
                }
            };
            if is_rollout_running {
                tokio::time::sleep(CHECK_INTERVAL_MIN).await;
                continue;
            }
            let pause = self.source.min_interval();
            tokio::time::sleep(pause).await;
            tokio::select! {
                () = tokio::time::sleep(interval.saturating_sub(pause)) => {}
                () = trigger.notified() => {}
            }
        }
    }

    /// Records the state after a check. Errors are ignored, as the journal has the same facts.
    fn store_state(&self, error: Option<&CommandError>) {
        let (freeze_reason, failure) = match error {
            Some(CommandError { message, exit: Exit::Frozen }) => (Some(message), None),
            other => (None, other.map(|error| error.message.clone())),
        };
        let rejection = self.state_machine.rejection_reason();
        let state = FollowerState {
            group: self.group.clone(),
            source: self.source.to_string(),
            waits: freeze_reason.or(self.wait_reason.as_ref()).map(|it| first_line(it).to_owned()),
            obstacle: failure.or(rejection).map(|it| first_line(&it).to_owned()),
            is_held_up: self
                .waiting_since
                .is_some_and(|since| since.elapsed() >= HELD_UP_THRESHOLD),
            arguments: self.arguments.clone(),
        };
        let _ = follower_state::store(&self.context.data_dir, &state);
    }

    /// Reports the result of the last deployment, and starts the next one. Returns whether a
    /// rollout is in progress, in which case only the mesh needs polling.
    async fn check(&mut self) -> Result<bool, CommandError> {
        let mut facts = FollowFacts::new(self.past_rollouts().await?);
        let waiting_since = self.waiting_since.take();
        loop {
            match self.state_machine.next(clock::now(), &facts) {
                FollowStep::AwaitRollout { reason } => {
                    self.wait_reason = reason;
                    return Ok(true);
                }
                FollowStep::Conclude(result) => {
                    self.store_state(None); // the next steps can take minutes, and the old reason to wait is gone
                    if let Some(result) = result {
                        self.report(&result);
                    }
                }
                FollowStep::ReadSource => match self.latest().await? {
                    LatestTarget::Ready(target) => {
                        if let Some(reason) = self.backport_reason(&target, &facts).await? {
                            if self.wait_reason.replace(reason.clone()).as_ref() != Some(&reason) {
                                self.context.console.print(&reason);
                            }
                            return Ok(false);
                        }
                        facts.latest_target = Some(target);
                    }
                    LatestTarget::Incomplete(reason) => return Err(CommandError::error(reason)),
                },
                FollowStep::ReadPredecessor(predecessor) => {
                    facts.predecessor_rollouts = Some(self.past_rollouts_of(&predecessor).await?)
                }
                FollowStep::Report(result) => self.report(&result),
                FollowStep::Wait { reason } => {
                    self.waiting_since =
                        reason.as_ref().map(|_| waiting_since.unwrap_or_else(Instant::now));
                    let skip_reason = || {
                        facts.latest_target.as_ref()?.skip_reason(self.group, &facts.past_rollouts)
                    };
                    self.wait_reason = reason.or_else(skip_reason);
                    return Ok(false);
                }
                FollowStep::Deploy(target) => return self.deploy(&target, &facts).await,
            }
        }
    }

    /// Fails on a wrong address or a missing permission. Returns why the latest release cannot be
    /// deployed yet, if it cannot.
    pub(super) async fn validate(&self) -> Result<Option<String>, CommandError> {
        let latest = self.latest().await?;
        let past_rollouts = self.past_rollouts().await?;
        self.past_rollouts_of(self.predecessor.unwrap_or(self.group)).await?;
        Ok(match latest {
            LatestTarget::Ready(target) => target.skip_reason(self.group, &past_rollouts),
            LatestTarget::Incomplete(reason) => Some(reason),
        })
    }

    /// Returns why a release is left out that GitHub marks as the latest, as it does with each new one.
    /// Deleting the release in service still leads back to an earlier one.
    async fn backport_reason(
        &self,
        target: &FollowTarget,
        facts: &FollowFacts,
    ) -> Result<Option<String>, CommandError> {
        let Some(running) = target.newer_in_service(&facts.past_rollouts) else { return Ok(None) };
        let (source, version) = (self.source.clone(), running.to_owned());
        let is_published = tokio::task::spawn_blocking(move || source.is_published(&version));
        Ok(is_published.await.map_err(CommandError::error)??.then(|| {
            format!("{target} is not deployed, because {} runs the newer {running}", self.group)
        }))
    }

    /// Returns the latest push or release.
    async fn latest(&self) -> Result<LatestTarget, CommandError> {
        let (source, previous_target) = (self.source.clone(), self.state_machine.latest().cloned());
        tokio::task::spawn_blocking(move || source.latest(previous_target))
            .await
            .map_err(CommandError::error)?
    }

    async fn past_rollouts(&self) -> Result<Vec<RolloutSummary>, CommandError> {
        self.past_rollouts_of(self.group).await
    }

    async fn past_rollouts_of(
        &self,
        group: &GroupName,
    ) -> Result<Vec<RolloutSummary>, CommandError> {
        self.context.client.past_rollouts(group).await?.into_iter().map(summary_from_view).collect()
    }

    /// Starts the rollout of a target. Returns whether it is under way.
    async fn deploy(
        &mut self,
        target: &FollowTarget,
        facts: &FollowFacts,
    ) -> Result<bool, CommandError> {
        // The first check after a freeze window deploys whatever is the latest by then.
        let plan = plan::fetch(&self.context.client, self.group, None).await?;
        problem::stop(plan.problems_of(ProblemKind::Freeze))?;
        // A build that has failed stays a problem while it is tried again.
        let rejection = self.state_machine.rejection_reason().map(CommandError::refused);
        let attempt = self.state_machine.begin_attempt(target.clone(), facts);
        self.context.console.print(&format!("new {target}"));
        let release_choice = attempt.choose_release(&self.releases().await?);
        if let ReleaseChoice::New(_) = release_choice {
            self.wait_reason = Some(format!("{target} is being fetched and built"));
        }
        self.store_state(rejection.as_ref());
        let started_at = Instant::now();
        let start_result = self.start_rollout(&attempt, release_choice.clone()).await;
        self.wait_reason = None;
        let outcome = match start_result {
            Ok(_) => {
                if let Some(reporter) = &self.reporter {
                    reporter.report(
                        target.commit(),
                        GithubStatus::Pending,
                        "the rollout is under way",
                    );
                }
                AttemptOutcome::UnderWay
            }
            Err(_) if self.is_overtaken(&attempt, &release_choice).await? => {
                AttemptOutcome::UnderWay
            }
            Err(CommandError { message, exit: Exit::Refused }) => {
                AttemptOutcome::Refused { reason: message, took: started_at.elapsed() }
            }
            Err(error) => return Err(error),
        };
        let is_under_way = outcome == AttemptOutcome::UnderWay;
        if let Some(result) = self.state_machine.end_attempt(clock::now(), attempt, outcome) {
            self.report(&result);
        }
        Ok(is_under_way)
    }

    async fn is_overtaken(
        &self,
        attempt: &Attempt,
        release_choice: &ReleaseChoice,
    ) -> Result<bool, CommandError> {
        let last_rollout = FollowFacts::new(self.past_rollouts().await?).last_rollout();
        Ok(attempt.is_overtaken(release_choice, last_rollout, &self.releases().await?))
    }

    /// Makes the release if necessary, and starts its rollout.
    async fn start_rollout(
        &self,
        attempt: &Attempt,
        release_choice: ReleaseChoice,
    ) -> Result<Accepted, CommandError> {
        let expected_last_rollout = Some(attempt.preceding_rollout());
        let (input_name, input, version, direction) = match release_choice {
            ReleaseChoice::Known(id, direction) => {
                (id.to_string(), Input::Release(id.to_string()), None, direction)
            }
            ReleaseChoice::New(version) => {
                let repository =
                    self.source.repository().with_reference(attempt.target().reference());
                let (repository_name, location) =
                    (repository.to_string(), SourceLocation::Repository(repository));
                let files = FileInput {
                    location,
                    asset: self.source.asset(),
                    image: Default::default(),
                    runs_build: false,
                    is_named: true,
                };
                (repository_name, Input::Files(files), version, RolloutDirection::Once)
            }
        };
        let options = DeployOptions {
            expected_last_rollout,
            version,
            direction,
            ..DeployOptions::new(input_name, self.group.clone())
        };
        crate::deploy(self.context, &input, &options).await
    }

    /// Returns the registered releases of the group's service.
    async fn releases(&self) -> Result<Vec<KnownRelease>, CommandError> {
        let status = self.context.client.status().await?;
        let service_of = |name: &GroupName| status.group(name)?.service.clone();
        // Before its first deployment, a group has no service. Unless it follows its own asset, it
        // uses the service of the group `predecessor`.
        let predecessor = self.predecessor.filter(|_| self.source.asset().asset.is_none());
        let Some(service) = service_of(self.group).or_else(|| service_of(predecessor?)) else {
            return Ok(Vec::new());
        };
        let builds = self.context.client.builds(&self.group).await?.releases;
        let outdated_builds =
            builds.iter().filter(|build| build.is_revoked || !build.other_values.is_empty());
        // An asset was built elsewhere, so this server's build variables do not matter for it.
        let outdated_ids = Vec::from_iter(
            outdated_builds
                .filter(|_| self.source.asset().asset.is_none())
                .map(|it| it.id.to_string()),
        );
        let to_known_release = |release: ReleaseView| {
            Ok(KnownRelease {
                has_different_variables: outdated_ids.contains(&release.id),
                id: release.id.parse().map_err(CommandError::error)?,
                version: release.version,
                commit: release
                    .origin
                    .filter(|origin| !origin.is_modified)
                    .map(|origin| origin.commit),
                sequence: Sequence(release.sequence),
            })
        };
        let releases = self.context.client.releases().await?.into_iter();
        releases.filter(|it| it.registered && it.service == service).map(to_known_release).collect()
    }

    /// Prints the result for a target, and reports it to GitHub. The next deployment does not wait
    /// for GitHub.
    fn report(
        &self,
        follow::TargetReport { target, status: verdict, description }: &follow::TargetReport,
    ) {
        let state = match verdict {
            DeploymentStatus::Success => GithubStatus::Success,
            DeploymentStatus::Failure => GithubStatus::Failure,
            DeploymentStatus::Error => GithubStatus::Error,
        };
        self.context.console.print(&format!("{target}: {state}: {description}"));
        if let Some(reporter) = &self.reporter {
            reporter.report(target.commit(), state, description);
        }
    }
}

fn summary_from_view(view: view::PastRolloutView) -> Result<RolloutSummary, CommandError> {
    let phase = match (view.over, view.phase) {
        _ if view.awaits_correction => PastPhase::Failed,
        (false, Some(RolloutState::Paused)) => PastPhase::Paused { is_rolling_back: view.back },
        (false, _) => PastPhase::UnderWay,
        (true, Some(RolloutState::Done)) => PastPhase::Done,
        (true, Some(RolloutState::RolledBack)) => PastPhase::RolledBack,
        (true, _) => PastPhase::Aborted,
    };
    let id = view.id.parse().map_err(CommandError::error)?;
    Ok(RolloutSummary {
        id,
        version: view.version,
        commit: view.commit,
        phase,
        reason: view.reason,
    })
}
