//! Deployment of each push to a branch, or of each release on GitHub, without a CI system. This runs in a process of its own.
//!
//! * `source`: what is followed; `webhook`: starts a check early; `report`: tells GitHub the results
//! * `unit`: the systemd unit of the process; [`state`]: what the daemon learns of it

mod report;
mod source;
pub mod state;
mod unit;
mod webhook;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use baton_protocol::fleet::command::Direction;
use baton_protocol::id::GroupName;
use tokio::sync::Notify;

use crate::admission::credential::signer_here;
use crate::api::health::FollowerState;
use crate::api::request::Accepted;
use crate::api::view::{PastRollout, ReleaseView, RolloutState, first_line};
use crate::caller::Caller;
use crate::deploy::{self, Request, plan};
use crate::driver::SeedError;
use crate::exit::{Exit, Failed};
use crate::source::asset::AssetChoice;
use crate::source::git::Repository;
use crate::source::github::{Github, read_token};
use report::{Report, Reporter, State};
use source::{Latest, Source, Target};

pub use unit::uninstall;

/// Shortest pause between two checks, however many webhooks arrive. Also the pause while a rollout is under way.
const PAUSE: Duration = Duration::from_secs(2);

/// Longest pause between two attempts to deploy a push or a release that is refused.
const RETRY_MAX: Duration = Duration::from_secs(3600);

/// Source that a server follows for a group.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Branch or repository, as a person has written it.
    pub source: String,
    /// Whether the releases on GitHub are followed, and not a branch.
    pub releases: bool,
    /// Name of the archive that is attached to each release.
    pub asset: Option<String>,
    /// Group to deploy to.
    pub group: GroupName,
    /// Group that gets each push first.
    pub after: Option<GroupName>,
    /// Time between two checks.
    pub every: Duration,
    /// Address for webhooks.
    pub webhook: Option<SocketAddr>,
    /// Full path of the file with a token of GitHub.
    pub token_file: Option<PathBuf>,
    /// Address of GitHub's API.
    pub api: String,
}

/// Installs and starts a systemd unit that follows the source. Returns the name of the unit.
pub async fn install(caller: &Caller, settings: &Settings) -> Result<String, Failed> {
    let mut follower = Follower::new(caller, settings)?;
    // This finds a wrong address or a missing right before anything is installed.
    if let Latest::Incomplete(why) = follower.latest().await? {
        caller.tell(|| why);
    }
    follower.past().await?;
    follower.past_of(follower.after.unwrap_or(follower.group)).await?;
    unit::install(caller, settings, follower.source.repository()).await
}

/// Follows the source in this process, until `end` completes.
pub async fn run(caller: &Caller, settings: &Settings, end: impl Future) -> Result<(), Failed> {
    let mut follower = Follower::new(caller, settings)?;
    let trigger = Arc::new(Notify::new());
    if let Some(address) = settings.webhook {
        tokio::spawn(webhook::listen(address, Arc::clone(&trigger)).await?);
    }
    tokio::select! {
        () = follower.follow(settings.every, &trigger) => {}
        _ = end => {}
    }
    let _ = state::remove(&caller.data_dir, &settings.group); // none before the first check
    Ok(())
}

/// Checks that this server may make releases and deploy them. Otherwise it would report each push as a failure, although another
/// server may deploy it.
fn check_key(caller: &Caller, group: &GroupName) -> Result<(), Failed> {
    let signer = signer_here(caller)?;
    let rights = signer.as_ref().map(|signer| &signer.credential().rights);
    let may_deploy = rights.is_some_and(|rights| {
        let may_order = rights.groups.contains(group) || rights.deployments.contains(group);
        may_order && !rights.services.is_empty()
    });
    may_deploy.then_some(()).ok_or_else(|| Failed::refused(SeedError::NotAPublisher))
}

/// Checks a source, and deploys what is new there.
struct Follower<'a> {
    caller: &'a Caller,
    source: Source,
    group: &'a GroupName,
    /// Group that gets each target first.
    after: Option<&'a GroupName>,
    reporter: Option<Reporter>,
    /// Target that the last check has found.
    latest: Option<Target>,
    /// Target that is being deployed, by this server or another one.
    under_way: Option<UnderWay>,
    /// Target whose deployment is over and reported.
    settled: Option<Target>,
    /// Target that could not be deployed yet.
    refused: Option<Attempts>,
    /// Reason to wait that the last check has found.
    waits_for: Option<String>,
}

/// Target whose result is still to be reported.
struct UnderWay {
    target: Target,
    report: Option<Report>,
}

/// Attempts to deploy a target that is refused, for example because its `baton.toml` is wrong or the disk is full.
struct Attempts {
    target: Target,
    reason: String,
    pause: Duration,
    again_at: Instant,
}

impl<'a> Follower<'a> {
    fn new(caller: &'a Caller, settings: &'a Settings) -> Result<Self, Failed> {
        let Settings { source, group, api, .. } = settings;
        check_key(caller, group)?;
        let repository = Repository::parse(source).ok_or_else(|| {
            let text = format!(
                "{source} names no repository: write github:OWNER/REPOSITORY#BRANCH, or put git+ before an address of git: git+URL#BRANCH"
            );
            Failed::refused(text)
        })?;
        let token = settings.token_file.as_deref().map(read_token).transpose()?;
        let repository = repository.with_token(token);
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
        let (latest, under_way, settled, refused) = (None, None, None, None);
        Ok(Self {
            caller,
            source,
            group,
            after: settings.after.as_ref(),
            reporter,
            latest,
            under_way,
            settled,
            refused,
            waits_for: None,
        })
    }

    /// Checks the source again and again.
    async fn follow(&mut self, every: Duration, trigger: &Notify) {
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
                tokio::time::sleep(PAUSE).await;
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
        let is_open = |it: &&Attempts| {
            Some(&it.target) == self.latest.as_ref() && self.settled != self.latest
        };
        let refusal =
            self.refused.as_ref().filter(is_open).map(|it| format!("{}: {}", it.target, it.reason));
        let state = FollowerState {
            group: self.group.clone(),
            source: self.source.to_string(),
            waits: frozen.or(self.waits_for.as_ref()).map(|it| first_line(it).to_owned()),
            obstacle: failure.or(refusal).map(|it| first_line(&it).to_owned()),
        };
        let _ = state::store(&self.caller.data_dir, &state);
    }

    /// Reports the result of the last deployment, and begins the next one. Returns whether a rollout is under way: then only the mesh
    /// has news.
    async fn check(&mut self) -> Result<bool, Failed> {
        let past = self.past().await?;
        if let Some(open) = past.iter().find(|rollout| !rollout.over) {
            if let (Some(RolloutState::Paused), Some(reason)) = (open.phase, &open.reason) {
                let (version, group, reason) = (&open.version, self.group, first_line(reason));
                // An aborted rollback would leave the bad release on some servers.
                let order = if open.back { "resume" } else { "abort" };
                self.waits_for = Some(format!(
                    "later pushes wait, because the rollout of {version} is paused: {reason}. To let them through: baton rollout {order} -g {group}"
                ));
            }
            return Ok(true);
        }
        if self.under_way.is_some() {
            self.record(None); // the next steps can take minutes, and the old reason to wait is gone
        }
        if let Some(UnderWay { target, report }) = self.under_way.take()
            && let Some((state, why)) = result_of(&target, self.group, &past)
        {
            self.tell(&target, report, state, &why);
            self.settled = Some(target);
        }
        let target = match self.latest().await? {
            Latest::Ready(target) => target,
            Latest::Incomplete(why) => return Err(Failed::error(why)),
        };
        if self.settled.as_ref() == Some(&target) {
            return Ok(false);
        }
        match result_of(&target, self.group, &past) {
            // This server has just started, and does not know whether the result was reported.
            Some((state, why)) => {
                self.tell(&target, None, state, &why);
                self.settled = Some(target);
                Ok(false)
            }
            None if self.is_due(&target).await? => self.deploy(&target).await,
            None => Ok(false),
        }
    }

    /// Returns the latest push or release.
    async fn latest(&mut self) -> Result<Latest, Failed> {
        let (source, last) = (self.source.clone(), self.latest.clone());
        let latest = tokio::task::spawn_blocking(move || source.latest(last)).await;
        let latest = latest.map_err(Failed::error)??;
        if let Latest::Ready(target) = &latest {
            self.latest = Some(target.clone());
        }
        Ok(latest)
    }

    async fn past(&self) -> Result<Vec<PastRollout>, Failed> {
        self.past_of(self.group).await
    }

    async fn past_of(&self, group: &GroupName) -> Result<Vec<PastRollout>, Failed> {
        self.caller.client.past_rollouts(&group).await
    }

    /// Returns whether the group that goes first runs the target.
    async fn is_due(&mut self, target: &Target) -> Result<bool, Failed> {
        let Some(first) = self.after else { return Ok(true) };
        let runs = |it: &PastRollout| {
            it.phase == Some(RolloutState::Done) && target.is(&it.version, it.commit.as_deref())
        };
        let is_due = self.past_of(first).await?.first().is_some_and(runs);
        if !is_due {
            self.waits_for = Some(format!("{target} waits until {first} runs it"));
        }
        Ok(is_due)
    }

    /// Starts the rollout of a target. Returns whether it is under way.
    async fn deploy(&mut self, target: &Target) -> Result<bool, Failed> {
        let is_same = |it: &Attempts| it.target == *target;
        if self.refused.as_ref().is_some_and(|it| is_same(it) && Instant::now() < it.again_at) {
            return Ok(false);
        }
        // The first check after a freeze window deploys whatever is the latest by then.
        plan::check_freeze(&plan::planned(&self.caller.client, self.group, None).await?)?;
        let last = self.refused.take().filter(is_same);
        self.caller.console.print(&format!("new {target}"));
        let known = self.release_of(target).await?;
        let started = Instant::now();
        let Err(failed) = self.begin(target, known.clone()).await else {
            let report = self.reporter.as_ref().map(|reporter| reporter.begin(target.commit()));
            self.under_way = Some(UnderWay { target: target.clone(), report });
            return Ok(true);
        };
        // Another server that follows the source may have been faster.
        let is_target = |it: &PastRollout| target.is(&it.version, it.commit.as_deref());
        if self.past().await?.iter().any(is_target)
            || (known.is_none() && self.release_of(target).await?.is_some())
        {
            self.under_way = Some(UnderWay { target: target.clone(), report: None });
            return Ok(true);
        }
        if failed.exit == Exit::Refused {
            if last.is_none() {
                self.tell(target, None, State::Error, &failed.message);
            }
            // A build that fails after a long time must not run all the time.
            let pause = last.map_or(PAUSE, |last| last.pause * 2).max(started.elapsed());
            let pause = pause.min(RETRY_MAX);
            let again_at = Instant::now() + pause;
            self.refused =
                Some(Attempts { target: target.clone(), reason: failed.message, pause, again_at });
            return Ok(false);
        }
        Err(failed)
    }

    /// Starts the rollout of the release `known`, or else of a new one.
    async fn begin(&self, target: &Target, known: Option<String>) -> Result<Accepted, Failed> {
        let (caller, group) = (self.caller, self.group.clone());
        if let Some(release) = known {
            let request = Request::of(release, group);
            return deploy::begin(caller, &request, None, Direction::Once).await;
        }
        let repository = self.source.repository().at(target.reference());
        let request = Request::of(format!("{repository}"), group);
        let request = Request { asset: self.source.asset(), ..request };
        deploy::begin(caller, &request, Some(&repository), Direction::Once).await
    }

    /// Returns the id of the group's release of a target, if the mesh has one.
    async fn release_of(&self, target: &Target) -> Result<Option<String>, Failed> {
        let status = self.caller.client.status().await?;
        let service_of = |name: &GroupName| status.group(name)?.service.clone();
        // Before its first deployment, a group has no service. Without an asset of its own, it gets that of the first group.
        let first = self.after.filter(|_| self.source.asset().asset.is_none());
        let Some(service) = service_of(self.group).or_else(|| service_of(first?)) else {
            return Ok(None);
        };
        let releases = self.caller.client.releases().await?;
        let is_meant = |it: &ReleaseView| {
            let origin = it.origin.as_ref().filter(|origin| !origin.is_modified);
            let commit = origin.map(|origin| origin.commit.as_str());
            it.registered && it.service == service && target.is(&it.version, commit)
        };
        Ok(releases.into_iter().find(is_meant).map(|release| release.id))
    }

    /// Reports the result of a target here and on GitHub. The next deployment does not wait for GitHub.
    fn tell(&self, target: &Target, begun: Option<Report>, state: State, why: &str) {
        self.caller.console.print(&format!("{target}: {state}: {why}"));
        if let Some(reporter) = &self.reporter {
            reporter.end(target.commit(), begun, state, why);
        }
    }
}

/// Returns the result of a target; `None` if it was not deployed yet. `past` has the last rollouts, the latest first.
fn result_of(target: &Target, group: &GroupName, past: &[PastRollout]) -> Option<(State, String)> {
    let at = past.iter().position(|it| target.is(&it.version, it.commit.as_deref()))?;
    let rollout = past.get(at)?;
    let (version, reason) = (&rollout.version, rollout.reason.clone().unwrap_or_default());
    Some(match rollout.phase {
        Some(RolloutState::Done) if at == 0 => (State::Success, format!("{group} runs {version}")),
        Some(RolloutState::Done) => {
            let text = format!(
                "{version} was deployed before; to return to it: baton rollback -g {group} --to {version}"
            );
            (State::Success, text)
        }
        Some(RolloutState::RolledBack) => (State::Failure, format!("rolled back: {reason}")),
        _ => (State::Error, format!("stopped by a person {reason}").trim().to_owned()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_commit_of_the_last_rollout_is_said_to_run() {
        let past = |commit: &str, phase| PastRollout {
            commit: Some(commit.to_owned()),
            version: commit.to_owned(),
            phase: Some(phase),
            over: true,
            ..PastRollout::default()
        };
        let history = [past("b", RolloutState::Done), past("a", RolloutState::Done)];
        let push = |commit: &str| Target::Push { commit: commit.to_owned() };
        let result = |commit| result_of(&push(commit), &"web".parse().unwrap(), &history);
        assert_eq!(result("b").unwrap().1, "web runs b");
        assert!(result("a").unwrap().1.starts_with("a was deployed before"));
        assert_eq!(result("c"), None);
        let failed = [past("c", RolloutState::RolledBack)];
        let state = result_of(&push("c"), &"web".parse().unwrap(), &failed).unwrap().0;
        assert_eq!(state, State::Failure);
    }
}
