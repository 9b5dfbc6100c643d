//! Loop of a follower: collects the facts that `baton_rollout::follow` asks for, and carries out its steps.

use std::sync::Arc;
use std::time::{Duration, Instant};

use baton_base::id::{GroupName, Sequence};
use baton_rollout::cluster::command::RolloutDirection;
use baton_rollout::follow::{
    self, Attempt, AttemptOutcome, CHECK_INTERVAL_MIN, DeploymentStatus, FollowFacts, FollowStep,
    FollowTarget, KnownRelease, PastPhase, ReleaseChoice, RolloutSummary,
};
use tokio::sync::Notify;

use super::Settings;
use super::report::{Reporter, State};
use super::source::{Latest, Source};
use crate::input::{Files, Input, Place};
use crate::{Request, plan};
use baton_api::caller::Caller;
use baton_api::exit::{Exit, Failed};
use baton_api::health::FollowerState;
use baton_api::request::Accepted;
use baton_api::view;
use baton_api::view::{ReleaseView, RolloutState, first_line};
use baton_host::clock;
use baton_host::follower_state;
use baton_host::keys::{NOT_A_PUBLISHER, signer_here};
use baton_source::asset::AssetChoice;
use baton_source::git::Repository;
use baton_source::github::Github;

/// Checks that this server may make releases and deploy them. Otherwise it would report each push as a failure, although another
/// server may deploy it.
fn check_key(caller: &Caller, group: &GroupName) -> Result<(), Failed> {
    let signer = signer_here(caller)?;
    let rights = signer.as_ref().map(|signer| &signer.credential().rights);
    let may_deploy = rights.is_some_and(|rights| {
        let may_order = rights.groups.contains(group) || rights.deployments.contains(group);
        may_order && !rights.services.is_empty()
    });
    may_deploy.then_some(()).ok_or_else(|| Failed::refused(NOT_A_PUBLISHER))
}

/// Checks a source, and deploys what is new there.
pub(super) struct Follower<'a> {
    caller: &'a Caller,
    pub(super) source: Source,
    group: &'a GroupName,
    /// Group that gets each target first.
    after: Option<&'a GroupName>,
    reporter: Option<Reporter>,
    decisions: follow::Follower,
    /// Reason to wait that the last check has found.
    waits_for: Option<String>,
    /// Time since which pushes have waited for the first group.
    waits_since: Option<Instant>,
    arguments: Vec<String>,
}

/// Time after which the wait for the first group is a problem.
const HELD_UP_AFTER: Duration = Duration::from_secs(30 * 60);

/// Returns the words with which another server would follow the same source.
fn arguments(settings: &Settings) -> Vec<String> {
    let Settings { source, releases, asset, after, token_file, api, .. } = settings;
    // In an address of ssh, the user is no token.
    let is_plain = source.starts_with("git+ssh://")
        && Repository::parse(source).is_some_and(|repository| !repository.has_password());
    let words = [
        Some(if is_plain { source.clone() } else { Repository::without_credentials(source) }),
        releases.then(|| "--releases".to_owned()),
        asset.as_ref().map(|name| format!("--asset={name}")),
        after.as_ref().map(|first| format!("--after={first}")),
        token_file.as_ref().map(|path| format!("--github-token-file={}", path.display())),
        (api != baton_source::github::API && !api.contains('@')).then(|| format!("--api={api}")),
    ];
    words.into_iter().flatten().collect()
}

impl<'a> Follower<'a> {
    pub(super) fn new(caller: &'a Caller, settings: &'a Settings) -> Result<Self, Failed> {
        let Settings { source, group, api, .. } = settings;
        check_key(caller, group)?;
        let repository = Repository::parse(source).ok_or_else(|| {
            let text = format!(
                "{source} names no repository: write github:OWNER/REPOSITORY#BRANCH, or put git+ before an address of git: git+URL#BRANCH"
            );
            Failed::refused(text)
        })?;
        let repository = repository.with_token(settings.token_file.as_deref())?;
        let reporter = match repository.token() {
            Some(_) => Some(Reporter::new(
                Github::of(&repository, api)?,
                group,
                Arc::clone(&caller.console),
            )),
            None => None,
        };
        let source = match settings.releases {
            true => {
                let (asset, api) = (settings.asset.clone(), Some(api.clone()));
                let asset = AssetChoice { asset, api, ..AssetChoice::default() };
                Source::releases(repository, asset)?
            }
            false => Source::Branch(repository),
        };
        Ok(Self {
            caller,
            source,
            group,
            after: settings.after.as_ref(),
            reporter,
            decisions: follow::Follower::new(group.clone(), settings.after.clone()),
            waits_for: None,
            waits_since: None,
            arguments: arguments(settings),
        })
    }

    /// Checks the source again and again.
    pub(super) async fn follow(&mut self, every: Duration, trigger: &Notify) {
        self.caller.console.print(&format!("following {} for {}", self.source, self.group));
        let mut last_obstacle = String::new();
        loop {
            let waited = self.waits_for.take();
            let checked = self.check().await;
            if let Some(reason) = self.waits_for.as_ref().filter(|_| self.waits_for != waited) {
                self.caller.console.print(reason);
            }
            self.record(checked.as_ref().err());
            let waits = match checked {
                Ok(waits) => {
                    last_obstacle.clear();
                    waits
                }
                Err(failed) => {
                    // An obstacle that lasts is reported once.
                    if failed.message != last_obstacle {
                        self.caller.console.print(&failed.message);
                        last_obstacle = failed.message;
                    }
                    false
                }
            };
            if waits {
                tokio::time::sleep(CHECK_INTERVAL_MIN).await;
                continue;
            }
            let pause = self.source.pause();
            tokio::time::sleep(pause).await;
            tokio::select! {
                () = tokio::time::sleep(every.saturating_sub(pause)) => {}
                () = trigger.notified() => {}
            }
        }
    }

    /// Records the state after a check. Errors are ignored, as the journal has the same facts.
    fn record(&self, failed: Option<&Failed>) {
        let (frozen, failure) = match failed {
            Some(Failed { message, exit: Exit::Frozen }) => (Some(message), None),
            other => (None, other.map(|failed| failed.message.clone())),
        };
        let refusal = self.decisions.rejection_reason();
        let state = FollowerState {
            group: self.group.clone(),
            source: self.source.to_string(),
            waits: frozen.or(self.waits_for.as_ref()).map(|it| first_line(it).to_owned()),
            obstacle: failure.or(refusal).map(|it| first_line(&it).to_owned()),
            is_held_up: self.waits_since.is_some_and(|since| since.elapsed() >= HELD_UP_AFTER),
            arguments: self.arguments.clone(),
        };
        let _ = follower_state::store(&self.caller.data_dir, &state);
    }

    /// Reports the result of the last deployment, and begins the next one. Returns whether a rollout is under way: then only the mesh
    /// has news.
    async fn check(&mut self) -> Result<bool, Failed> {
        let mut facts = FollowFacts::new(self.past().await?);
        let waits_since = self.waits_since.take();
        loop {
            match self.decisions.next(clock::now(), &facts) {
                FollowStep::AwaitRollout { reason } => {
                    self.waits_for = reason;
                    return Ok(true);
                }
                FollowStep::Conclude(result) => {
                    self.record(None); // the next steps can take minutes, and the old reason to wait is gone
                    if let Some(result) = result {
                        self.tell(&result);
                    }
                }
                FollowStep::ReadSource => match self.latest().await? {
                    Latest::Ready(target) => facts.latest = Some(target),
                    Latest::Incomplete(why) => return Err(Failed::error(why)),
                },
                FollowStep::ReadPredecessor(first) => {
                    facts.past_of_predecessor = Some(self.past_of(&first).await?)
                }
                FollowStep::Report(result) => self.tell(&result),
                FollowStep::Wait { reason } => {
                    self.waits_since =
                        reason.as_ref().map(|_| waits_since.unwrap_or_else(Instant::now));
                    let withheld = || facts.latest.as_ref()?.skip_reason(self.group, &facts.past);
                    self.waits_for = reason.or_else(withheld);
                    return Ok(false);
                }
                FollowStep::Deploy(target) => return self.deploy(&target, &facts).await,
            }
        }
    }

    /// Finds a wrong address or a missing right. Returns why the latest release cannot be deployed yet, if that is so.
    pub(super) async fn try_out(&self) -> Result<Option<String>, Failed> {
        let latest = self.latest().await?;
        let past = self.past().await?;
        self.past_of(self.after.unwrap_or(self.group)).await?;
        Ok(match latest {
            Latest::Ready(target) => target.skip_reason(self.group, &past),
            Latest::Incomplete(why) => Some(why),
        })
    }

    /// Returns the latest push or release.
    async fn latest(&self) -> Result<Latest, Failed> {
        let (source, last) = (self.source.clone(), self.decisions.latest().cloned());
        tokio::task::spawn_blocking(move || source.latest(last)).await.map_err(Failed::error)?
    }

    async fn past(&self) -> Result<Vec<RolloutSummary>, Failed> {
        self.past_of(self.group).await
    }

    async fn past_of(&self, group: &GroupName) -> Result<Vec<RolloutSummary>, Failed> {
        self.caller.client.past_rollouts(group).await?.into_iter().map(fact_of).collect()
    }

    /// Starts the rollout of a target. Returns whether it is under way.
    async fn deploy(&mut self, target: &FollowTarget, facts: &FollowFacts) -> Result<bool, Failed> {
        // The first check after a freeze window deploys whatever is the latest by then.
        plan::check_freeze(&plan::planned(&self.caller.client, self.group, None).await?)?;
        // A build that has failed stays a problem while it is tried again.
        let refusal = self.decisions.rejection_reason().map(Failed::refused);
        let attempt = self.decisions.begin_attempt(target.clone(), facts);
        self.caller.console.print(&format!("new {target}"));
        let supply = attempt.choose_release(&self.releases().await?);
        if let ReleaseChoice::New(_) = supply {
            self.waits_for = Some(format!("{target} is being fetched and built"));
        }
        self.record(refusal.as_ref());
        let started = Instant::now();
        let begun = self.begin(&attempt, supply.clone()).await;
        self.waits_for = None;
        let outcome = match begun {
            Ok(_) => {
                if let Some(reporter) = &self.reporter {
                    reporter.report(target.commit(), State::Pending, "the rollout is under way");
                }
                AttemptOutcome::UnderWay
            }
            Err(_) if self.is_overtaken(&attempt, &supply).await? => AttemptOutcome::UnderWay,
            Err(Failed { message, exit: Exit::Refused }) => {
                AttemptOutcome::Refused { reason: message, took: started.elapsed() }
            }
            Err(failed) => return Err(failed),
        };
        let is_under_way = outcome == AttemptOutcome::UnderWay;
        if let Some(result) = self.decisions.end_attempt(clock::now(), attempt, outcome) {
            self.tell(&result);
        }
        Ok(is_under_way)
    }

    async fn is_overtaken(
        &self,
        attempt: &Attempt,
        supply: &ReleaseChoice,
    ) -> Result<bool, Failed> {
        let last_rollout = FollowFacts::new(self.past().await?).last_rollout();
        Ok(attempt.is_overtaken(supply, last_rollout, &self.releases().await?))
    }

    /// Makes the release if necessary, and starts its rollout.
    async fn begin(&self, attempt: &Attempt, supply: ReleaseChoice) -> Result<Accepted, Failed> {
        let after = Some(attempt.after());
        let (what, input, version, direction) = match supply {
            ReleaseChoice::Known(id, direction) => {
                (id.to_string(), Input::Release(id.to_string()), None, direction)
            }
            ReleaseChoice::New(version) => {
                let repository = self.source.repository().at(attempt.target().reference());
                let (what, place) = (repository.to_string(), Place::Repository(repository));
                let files = Files {
                    place,
                    asset: self.source.asset(),
                    image: Default::default(),
                    builds: false,
                };
                (what, Input::Files(files), version, RolloutDirection::Once)
            }
        };
        let request =
            Request { after, version, direction, ..Request::of(what, self.group.clone()) };
        crate::begin(self.caller, &input, &request).await
    }

    /// Returns the registered releases of the group's service.
    async fn releases(&self) -> Result<Vec<KnownRelease>, Failed> {
        let status = self.caller.client.status().await?;
        let service_of = |name: &GroupName| status.group(name)?.service.clone();
        // Before its first deployment, a group has no service. Without an asset of its own, it gets that of the first group.
        let first = self.after.filter(|_| self.source.asset().asset.is_none());
        let Some(service) = service_of(self.group).or_else(|| service_of(first?)) else {
            return Ok(Vec::new());
        };
        let builds = self.caller.client.builds(&self.group).await?.releases;
        let builds = builds.iter().filter(|it| it.is_revoked || !it.other_values.is_empty());
        // An asset was built elsewhere.
        let other = Vec::from_iter(
            builds.filter(|_| self.source.asset().asset.is_none()).map(|it| it.id.to_string()),
        );
        let known = |it: ReleaseView| {
            Ok(KnownRelease {
                has_different_variables: other.contains(&it.id),
                id: it.id.parse().map_err(Failed::error)?,
                version: it.version,
                commit: it.origin.filter(|origin| !origin.is_modified).map(|origin| origin.commit),
                sequence: Sequence(it.sequence),
            })
        };
        let releases = self.caller.client.releases().await?.into_iter();
        releases.filter(|it| it.registered && it.service == service).map(known).collect()
    }

    /// Reports the result of a target here and on GitHub. The next deployment does not wait for GitHub.
    fn tell(
        &self,
        follow::TargetReport { target, verdict, description: why }: &follow::TargetReport,
    ) {
        let state = match verdict {
            DeploymentStatus::Success => State::Success,
            DeploymentStatus::Failure => State::Failure,
            DeploymentStatus::Error => State::Error,
        };
        self.caller.console.print(&format!("{target}: {state}: {why}"));
        if let Some(reporter) = &self.reporter {
            reporter.report(target.commit(), state, why);
        }
    }
}

fn fact_of(view: view::PastRollout) -> Result<RolloutSummary, Failed> {
    let phase = match (view.over, view.phase) {
        _ if view.awaits_correction => PastPhase::Failed,
        (false, Some(RolloutState::Paused)) => PastPhase::Paused { back: view.back },
        (false, _) => PastPhase::UnderWay,
        (true, Some(RolloutState::Done)) => PastPhase::Done,
        (true, Some(RolloutState::RolledBack)) => PastPhase::RolledBack,
        (true, _) => PastPhase::Aborted,
    };
    let id = view.id.parse().map_err(Failed::error)?;
    Ok(RolloutSummary {
        id,
        version: view.version,
        commit: view.commit,
        phase,
        reason: view.reason,
    })
}
