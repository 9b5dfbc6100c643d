//! Waits for the end of a rollout.

use std::time::{Duration, Instant};

use baton_base::id::GroupName;

use baton_api::context::{ClientContext, RolloutReporter, SilentReporter};
use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::fix::Fix;
use baton_api::request::RolloutQuery;
use baton_api::shell::suggest;
use baton_api::view::{RolloutState, RolloutView, SiteView, first_line};
use baton_api::wait::observe_until;

/// Between these bounds, the polls make a wait at most a twentieth longer.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(25);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(250);

/// How long a rollout may be blocked before the wait ends. Some blockers clear by themselves.
const BLOCKED_TIMEOUT: Duration = Duration::from_secs(60);

/// Replaces `BLOCKED_TIMEOUT` for a failure that most servers share, such as the restart of a
/// database.
const DEPENDENCY_TIMEOUT: Duration = Duration::from_secs(600);
/// How long the node may be unreachable during the wait, as while its daemon is updated.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long the log may have no leader before the wait ends: enough for many elections.
const LEADERLESS_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a balancer may take to send to the first servers of a group.
const FIRST_SERVERS_TIMEOUT: Duration = Duration::from_secs(10);

/// Waits for the end of a rollout, and reports its progress. Without an id, this is the group's
/// last rollout. Ctrl-C ends only the wait.
pub async fn wait(
    context: &ClientContext,
    group: &GroupName,
    rollout_id: Option<String>,
    timeout: Duration,
) -> CommandResult {
    let mut reporter = context.console.rollout_reporter();
    let wait = async {
        let (exit, mut view) =
            poll_rollout(context, &mut *reporter, group, rollout_id, timeout).await?;
        if exit == Exit::Done {
            view.sites = visit_sites(context, group).await;
        }
        reporter.finish(&view);
        check_balancers(&view.sites).map(|()| exit)
    };
    until_interrupted(group, wait).await
}

/// Waits for a rollout that is one step of a command, which prints a result of its own.
pub async fn wait_silently(
    context: &ClientContext,
    group: &GroupName,
    rollout_id: Option<String>,
    timeout: Duration,
) -> CommandResult {
    let wait = async {
        Ok(poll_rollout(context, &mut SilentReporter, group, rollout_id, timeout).await?.0)
    };
    until_interrupted(group, wait).await
}

async fn until_interrupted(
    group: &GroupName,
    wait: impl Future<Output = CommandResult>,
) -> CommandResult {
    tokio::select! {
        biased;
        _ = tokio::signal::ctrl_c() => {
            let fix = suggest(Fix::wait_for_rollout(group));
            let message = format!("the rollout continues. To wait for it again: {fix}");
            Err(CommandError { message, exit: Exit::TimedOut })
        }
        exit = wait => exit,
    }
}

/// Returns what each balancer answers for the group's site. A rollout does not wait for the balancers
/// to take up a server that was not in service, and without a server they answer 502 or 503.
async fn visit_sites(context: &ClientContext, group: &GroupName) -> Vec<SiteView> {
    let has_servers =
        |site: &SiteView| site.problem.is_none() || !matches!(site.status, Some(502 | 503));
    // The rollout is done even if this request fails.
    let visit = || async { context.client.sites(group).await.unwrap_or_default() };
    observe_until(FIRST_SERVERS_TIMEOUT, visit, |sites| sites.iter().all(has_servers)).await
}

/// Fails if a balancer still gets no response from the servers. A 503 may be the release's own
/// maintenance page.
fn check_balancers(sites: &[SiteView]) -> Result<(), CommandError> {
    let failing = sites.iter().filter(|site| site.problem.is_some() && site.status == Some(502));
    let balancers = Vec::from_iter(failing.map(|site| site.balancer.as_str())).join(", ");
    if balancers.is_empty() {
        return Ok(());
    }
    let message = format!(
        "the release is in service, but the site answers 502 through {balancers}. To find the cause: {}",
        suggest(Fix::doctor())
    );
    Err(CommandError { message, exit: Exit::Paused })
}

async fn poll_rollout(
    context: &ClientContext,
    reporter: &mut dyn RolloutReporter,
    group: &GroupName,
    rollout_id: Option<String>,
    timeout: Duration,
) -> Result<(Exit, RolloutView), CommandError> {
    let started_at = Instant::now();
    let deadline = started_at + timeout;
    let mut rollout_id = rollout_id;
    let (mut blocked_since, mut leaderless_since) = (None, None);
    let (mut last_response_at, mut reason_suffix) = (Instant::now(), None);
    loop {
        match context.client.rollout(group, &RolloutQuery { id: rollout_id.clone() }).await {
            Ok(view) => {
                last_response_at = Instant::now();
                reporter.update(&view);
                reason_suffix = view.reason.as_deref().map(|it| format!(" ({})", first_line(it)));
                // Keep the id: a later rollout of this group is somebody else's.
                rollout_id.get_or_insert_with(|| view.id.clone());
                if let Some(exit) = exit_code(view.phase, view.back, view.paused_by_person) {
                    return Ok((exit, view));
                }
                if has_persisted(&mut leaderless_since, view.leader.is_none(), LEADERLESS_TIMEOUT) {
                    return Err(CommandError {
                        message: no_quorum_message(group),
                        exit: Exit::NoQuorum,
                    });
                }
                let blocked_timeout =
                    match view.nodes.iter().any(|node| node.start_failure.is_some()) {
                        true => Duration::ZERO,
                        false if view.awaits_dependency => DEPENDENCY_TIMEOUT,
                        false => BLOCKED_TIMEOUT,
                    };
                if has_persisted(
                    &mut blocked_since,
                    view.phase == RolloutState::Blocked,
                    blocked_timeout,
                ) {
                    return Ok((Exit::Paused, view));
                }
            }
            // Without an id, there is no rollout to wait for. With one, the rollout may not have
            // reached this node yet.
            Err(error) if rollout_id.is_none() && error.exit == Exit::Refused => return Err(error),
            Err(error) if last_response_at.elapsed() > UNREACHABLE_TIMEOUT => return Err(error),
            Err(_) => {}
        }
        if Instant::now() >= deadline {
            let text = format!(
                "the rollout is still in progress{}. To continue waiting: {}",
                reason_suffix.unwrap_or_default(),
                suggest(Fix::wait_for_rollout(group))
            );
            return Err(CommandError { message: text, exit: Exit::TimedOut });
        }
        tokio::time::sleep((started_at.elapsed() / 20).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX))
            .await;
    }
}

/// Returns whether a condition has held for at least `duration`.
fn has_persisted(since: &mut Option<Instant>, holds: bool, duration: Duration) -> bool {
    if !holds {
        *since = None;
        return false;
    }
    since.get_or_insert_with(Instant::now).elapsed() >= duration
}

fn no_quorum_message(group: &GroupName) -> String {
    format!(
        "no quorum: there has been no leader for {LEADERLESS_TIMEOUT:?}, because too few voters reach each other \
         ({}). Services keep running, and no other service is restarted until there is a leader. To \
         continue waiting: {}",
        suggest(Fix::status()),
        suggest(Fix::wait_for_rollout(group))
    )
}

/// Returns the exit code of a rollout that needs no more waiting.
fn exit_code(phase: RolloutState, is_rollback: bool, paused_by_admin: bool) -> Option<Exit> {
    match phase {
        RolloutState::Done => Some(Exit::Done),
        RolloutState::RolledBack => Some(Exit::RolledBack),
        RolloutState::Paused if is_rollback && !paused_by_admin => Some(Exit::RollbackIncomplete),
        RolloutState::Paused => Some(Exit::Paused),
        RolloutState::Aborted => Some(Exit::Error),
        RolloutState::Forward | RolloutState::Blocked | RolloutState::RollingBack => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unintended_bad_gateway_fails_the_command() {
        let site = |balancer: &str, status, problem: Option<&str>| SiteView {
            balancer: balancer.to_owned(),
            status: Some(status),
            problem: problem.map(str::to_owned),
            ..SiteView::default()
        };
        let sites =
            [site("lb1", 502, None), site("lb2", 503, Some("")), site("lb3", 502, Some(""))];
        check_balancers(&sites[..2]).unwrap();
        let failure = check_balancers(&sites).unwrap_err();
        assert_eq!(failure.exit, Exit::Paused);
        assert!(failure.message.contains("502 through lb3."), "{}", failure.message);
    }

    #[test]
    fn paused_rollback_is_incomplete_unless_an_admin_paused_it() {
        let paused =
            |is_rollback, by_admin| exit_code(RolloutState::Paused, is_rollback, by_admin).unwrap();
        assert_eq!(paused(false, false), Exit::Paused);
        assert_eq!(paused(true, true), Exit::Paused);
        assert_eq!(paused(true, false), Exit::RollbackIncomplete);
    }
}
