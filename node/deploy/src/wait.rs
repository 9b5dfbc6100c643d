//! Waits for the end of a rollout.

use std::time::{Duration, Instant};

use baton_base::id::GroupName;

use baton_api::caller::{Caller, RolloutReport};
use baton_api::exit::{Exit, Failed, Outcome};
use baton_api::request::Which;
use baton_api::view::{RolloutState, RolloutView, first_line};

/// Interval at which a rollout is polled.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// How long a rollout may be blocked before the wait ends. Some obstacles pass by themselves.
const BLOCKED_FOR: Duration = Duration::from_secs(60);

/// The same for a failure that most servers share, such as the restart of a database.
const DEPENDENCY_FOR: Duration = Duration::from_secs(600);
/// How long the node may be unreachable during the wait, as while its daemon is updated.
const AWAY_FOR: Duration = Duration::from_secs(30);

/// How long the log may have no leader before the wait ends: enough for many elections.
const LEADERLESS_FOR: Duration = Duration::from_secs(30);

/// Waits for the end of a rollout, and reports its progress. Without an id, this is the group's last rollout.
/// Ctrl-C ends only the wait.
pub async fn wait(
    caller: &Caller,
    group: &GroupName,
    id: Option<String>,
    timeout: Duration,
) -> Outcome {
    follow(caller, caller.console.rollout_report(), group, id, timeout).await
}

/// Like [`wait`], for a command that prints a result of its own.
pub async fn wait_silently(
    caller: &Caller,
    group: &GroupName,
    id: Option<String>,
    timeout: Duration,
) -> Outcome {
    follow(caller, Box::new(Silent), group, id, timeout).await
}

pub(crate) struct Silent;

impl RolloutReport for Silent {
    fn update(&mut self, _: &RolloutView) {}

    fn finish(&mut self, _: &RolloutView) {}
}

async fn follow(
    caller: &Caller,
    mut report: Box<dyn RolloutReport>,
    group: &GroupName,
    id: Option<String>,
    timeout: Duration,
) -> Outcome {
    let until = Instant::now() + timeout;
    let mut id = id;
    let (mut blocked_since, mut leaderless_since) = (None, None);
    let (mut seen_at, mut reason) = (Instant::now(), None);
    loop {
        match caller.client.rollout(group, &Which { id: id.clone() }).await {
            Ok(mut view) => {
                seen_at = Instant::now();
                report.update(&view);
                reason = view.reason.as_deref().map(|it| format!(" ({})", first_line(it)));
                // Keep the id: a later rollout of this group is somebody else's.
                id.get_or_insert_with(|| view.id.clone());
                if let Some(exit) = exit_of(view.phase, view.back, view.paused_by_person) {
                    if exit == Exit::Done {
                        // The rollout is done, whatever becomes of this question. An older daemon does not know it.
                        view.sites = caller.client.sites(group).await.unwrap_or_default();
                    }
                    report.finish(&view);
                    return Ok(exit);
                }
                if lasts(&mut leaderless_since, view.leader.is_none(), LEADERLESS_FOR) {
                    return Err(Failed { message: no_quorum(group), exit: Exit::NoQuorum });
                }
                let patience = if view.awaits_dependency { DEPENDENCY_FOR } else { BLOCKED_FOR };
                if lasts(&mut blocked_since, view.phase == RolloutState::Blocked, patience) {
                    report.finish(&view);
                    return Ok(Exit::Paused);
                }
            }
            // Without an id, there is no rollout to wait for. With one, the rollout may not have reached this node
            // yet.
            Err(failed) if id.is_none() && failed.exit == Exit::Refused => return Err(failed),
            Err(failed) if seen_at.elapsed() > AWAY_FOR => return Err(failed),
            Err(_) => {}
        }
        if Instant::now() >= until {
            let text = format!(
                "the rollout is still in progress{}. To continue waiting: baton rollout show -g {group} --wait",
                reason.unwrap_or_default()
            );
            return Err(Failed { message: text, exit: Exit::TimedOut });
        }
        tokio::select! {
            () = tokio::time::sleep(LOOK_EVERY) => {}
            _ = tokio::signal::ctrl_c() => {
                let text = format!("the rollout continues. To wait for it again: baton rollout show -g {group} --wait");
                return Err(Failed { message: text, exit: Exit::TimedOut });
            }
        }
    }
}

/// Returns whether a condition has held for at least `long`.
fn lasts(since: &mut Option<Instant>, is_so: bool, long: Duration) -> bool {
    if !is_so {
        *since = None;
        return false;
    }
    since.get_or_insert_with(Instant::now).elapsed() >= long
}

fn no_quorum(group: &GroupName) -> String {
    format!(
        "no quorum: there has been no leader for {LEADERLESS_FOR:?}, because too few voters reach each other \
         (baton status). Services keep running, and no other service is restarted until there is a leader. To \
         continue waiting: baton rollout show -g {group} --wait"
    )
}

/// Returns the exit code of a rollout that needs no more waiting.
fn exit_of(phase: RolloutState, back: bool, paused_by_person: bool) -> Option<Exit> {
    match phase {
        RolloutState::Done => Some(Exit::Done),
        RolloutState::RolledBack => Some(Exit::RolledBack),
        RolloutState::Paused if back && !paused_by_person => Some(Exit::RollbackIncomplete),
        RolloutState::Paused => Some(Exit::Paused),
        RolloutState::Aborted => Some(Exit::Error),
        RolloutState::Forward | RolloutState::Blocked | RolloutState::RollingBack => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rollback_that_a_person_pauses_is_paused_and_one_that_fails_is_incomplete() {
        let paused = |back, by_person| exit_of(RolloutState::Paused, back, by_person).unwrap();
        assert_eq!(paused(false, false), Exit::Paused);
        assert_eq!(paused(true, true), Exit::Paused);
        assert_eq!(paused(true, false), Exit::RollbackIncomplete);
    }
}
