//! Tests of a follower's decisions and messages.

use super::*;
use baton_base::id::{LogIndex, ReleaseId, Sequence};
use baton_rollout::rollout::state::RolloutDirection;

const IDLE: FollowStep = FollowStep::Wait { reason: None };

fn at(seconds: u64) -> Instant {
    Instant::from_micros(seconds * 1_000_000)
}

fn follower() -> Follower {
    Follower::new("web".parse().unwrap(), None)
}

fn push(commit: &str) -> FollowTarget {
    FollowTarget::Push { commit: commit.to_owned() }
}

fn rollout(commit: &str, phase: PastPhase) -> RolloutSummary {
    let (version, commit) = (commit.to_owned(), Some(commit.to_owned()));
    RolloutSummary { id: RolloutId(LogIndex(1)), version, commit, phase, reason: None }
}

/// Numbers the rollouts, of which the latest comes first.
fn facts(latest: &str, past: &[RolloutSummary]) -> FollowFacts {
    let mut past = past.to_vec();
    (1..).zip(past.iter_mut().rev()).for_each(|(id, it)| it.id = RolloutId(LogIndex(id)));
    FollowFacts { latest_target: Some(push(latest)), ..FollowFacts::new(past) }
}

fn done(commits: &str) -> Vec<RolloutSummary> {
    commits.split_whitespace().map(|commit| rollout(commit, PastPhase::Done)).collect()
}

/// Returns a follower that has reported the result of the commit at the tip of its branch.
fn follower_after_report(facts: &FollowFacts) -> Follower {
    let mut follower = follower();
    assert!(matches!(follower.next(at(0), facts), FollowStep::Report(_)));
    assert_eq!(follower.next(at(0), facts), IDLE);
    follower
}

fn known(commit: &str, sequence: u8) -> KnownRelease {
    let (version, commit) = (commit.to_owned(), Some(commit.to_owned()));
    let id: ReleaseId = format!("{sequence:02x}").repeat(32).parse().unwrap();
    KnownRelease {
        id,
        version,
        commit,
        sequence: Sequence(sequence.into()),
        has_different_variables: false,
    }
}

fn report(commit: &str, verdict: DeploymentStatus, description: &str) -> TargetReport {
    TargetReport { target: push(commit), status: verdict, description: description.to_owned() }
}

/// Lets the follower deploy a commit that it must consider due.
fn attempt(
    follower: &mut Follower,
    now: u64,
    commit: &str,
    outcome: AttemptOutcome,
) -> Option<TargetReport> {
    assert_eq!(follower.next(at(now), &facts(commit, &[])), FollowStep::Deploy(push(commit)));
    let attempt = follower.begin_attempt(push(commit), &facts(commit, &[]));
    follower.end_attempt(at(now), attempt, outcome)
}

fn refused(took: u64) -> AttemptOutcome {
    AttemptOutcome::Refused {
        reason: "the disk is full".to_owned(),
        took: Duration::from_secs(took),
    }
}

#[test]
fn result_of_a_push_is_reported_once_before_the_source_is_read() {
    let mut follower = follower();
    assert_eq!(follower.next(at(0), &FollowFacts::new(Vec::new())), FollowStep::ReadSource);
    assert_eq!(attempt(&mut follower, 0, "a", AttemptOutcome::UnderWay), None);
    assert_eq!(follower.latest(), Some(&push("a")));
    let open = FollowFacts::new(vec![rollout("a", PastPhase::UnderWay)]);
    assert_eq!(follower.next(at(2), &open), FollowStep::AwaitRollout { reason: None });
    let done = FollowFacts::new(vec![rollout("a", PastPhase::Done)]);
    let success = report("a", DeploymentStatus::Success, "web runs a");
    assert_eq!(follower.next(at(4), &done), FollowStep::Conclude(Some(success)));
    assert_eq!(follower.next(at(4), &done), FollowStep::ReadSource);
    assert_eq!(follower.next(at(4), &facts("a", &done.past_rollouts)), IDLE);
    assert_eq!(
        follower.next(at(6), &facts("b", &done.past_rollouts)),
        FollowStep::Deploy(push("b"))
    );
}

#[test]
fn a_restarted_follower_reports_a_past_rollout_and_does_not_repeat_it() {
    let because = |reason: &str, base| RolloutSummary { reason: Some(reason.to_owned()), ..base };
    let past = [
        rollout("e", PastPhase::Done),
        because("web1 is not ready", rollout("d", PastPhase::RolledBack)),
        rollout("c", PastPhase::Aborted),
        because("after the task migrate had failed", rollout("b", PastPhase::Aborted)),
        rollout("a", PastPhase::Done),
    ];
    let before = "web has gone on to e; to return: baton rollback -g web --to a";
    for (commit, verdict, description) in [
        ("e", DeploymentStatus::Success, "web runs e"),
        ("d", DeploymentStatus::Failure, "rolled back: web1 is not ready"),
        ("c", DeploymentStatus::Error, "stopped by a person"),
        ("b", DeploymentStatus::Error, "stopped by a person after the task migrate had failed"),
        ("a", DeploymentStatus::Error, before),
    ] {
        let (mut follower, facts) = (follower(), facts(commit, &past));
        assert_eq!(
            follower.next(at(0), &facts),
            FollowStep::Report(report(commit, verdict, description))
        );
        assert_eq!(follower.next(at(0), &facts), IDLE);
    }
}

#[test]
fn paused_rollout_suggests_the_command_that_unblocks_later_pushes() {
    for (back, subcommand) in [(false, "abort"), (true, "resume")] {
        let reason = Some("web1 has failed\nits last lines".to_owned());
        let paused =
            RolloutSummary { reason, ..rollout("a", PastPhase::Paused { is_rolling_back: back }) };
        let reason = Some(format!(
            "later pushes wait, because the rollout of a is paused: web1 has failed. To let them \
             through: baton rollout {subcommand} -g web"
        ));
        assert_eq!(
            follower().next(at(0), &facts("b", &[paused])),
            FollowStep::AwaitRollout { reason }
        );
    }
}

#[test]
fn push_waits_until_the_predecessor_group_runs_it() {
    let first: GroupName = "staging".parse().unwrap();
    let mut follower = Follower::new("web".parse().unwrap(), Some(first.clone()));
    assert_eq!(follower.next(at(0), &facts("a", &[])), FollowStep::ReadPredecessor(first));
    let mut next = |past: &[RolloutSummary]| {
        follower.next(
            at(0),
            &FollowFacts { predecessor_rollouts: Some(past.to_vec()), ..facts("a", &[]) },
        )
    };
    let waits =
        FollowStep::Wait { reason: Some("commit a waits until staging runs it".to_owned()) };
    assert_eq!(next(&[]), waits);
    assert_eq!(next(&[rollout("a", PastPhase::UnderWay)]), waits);
    assert_eq!(next(&[rollout("a", PastPhase::RolledBack)]), waits);
    assert_eq!(next(&[rollout("b", PastPhase::Done), rollout("a", PastPhase::Done)]), waits);
    assert_eq!(next(&[rollout("a", PastPhase::Done)]), FollowStep::Deploy(push("a")));
}

#[test]
fn rejected_push_is_reported_once_and_retried_with_backoff_up_to_an_hour() {
    let (mut follower, mut now) = (follower(), 0);
    for pause in [2, 4, 8, 16, 32, 64, 128, 256, 512, 1024, 2048, 3600, 3600] {
        let first = (now == 0).then(|| report("a", DeploymentStatus::Error, "the disk is full"));
        assert_eq!(attempt(&mut follower, now, "a", refused(0)), first);
        now += pause;
        assert_eq!(follower.next(at(now - 1), &facts("a", &[])), IDLE);
    }
    assert_eq!(follower.rejection_reason().unwrap(), "commit a: the disk is full");
}

#[test]
fn backoff_is_at_least_as_long_as_the_attempt() {
    let mut follower = follower();
    attempt(&mut follower, 0, "a", refused(300));
    assert_eq!(follower.next(at(299), &facts("a", &[])), IDLE);
    attempt(&mut follower, 300, "a", refused(1));
    assert_eq!(follower.next(at(899), &facts("a", &[])), IDLE);
}

#[test]
fn new_push_skips_the_backoff_of_a_rejected_push() {
    let mut follower = follower();
    attempt(&mut follower, 0, "a", refused(300));
    assert_eq!(follower.next(at(1), &facts("b", &[])), FollowStep::Deploy(push("b")));
    assert_eq!(follower.rejection_reason(), None);
    assert!(attempt(&mut follower, 1, "b", refused(0)).is_some());
    assert_eq!(follower.next(at(3), &facts("b", &[])), FollowStep::Deploy(push("b")));
}

#[test]
fn rejection_clears_when_another_server_deploys_the_push() {
    let mut follower = follower();
    attempt(&mut follower, 0, "a", refused(300));
    let step = follower.next(at(9), &facts("a", &[rollout("a", PastPhase::Done)]));
    assert_eq!(step, FollowStep::Report(report("a", DeploymentStatus::Success, "web runs a")));
    assert_eq!(follower.rejection_reason(), None);
}

#[test]
fn a_push_is_deployed_if_the_faster_follower_never_began_its_rollout() {
    let mut follower = follower();
    attempt(&mut follower, 0, "a", AttemptOutcome::UnderWay);
    assert_eq!(follower.next(at(2), &facts("a", &[])), FollowStep::Conclude(None));
    assert_eq!(follower.next(at(2), &facts("a", &[])), FollowStep::Deploy(push("a")));
}

#[test]
fn a_dropped_attempt_is_repeated_at_the_next_check() {
    let mut follower = follower();
    attempt(&mut follower, 0, "a", refused(0));
    drop(follower.begin_attempt(push("a"), &facts("a", &[])));
    assert_eq!(follower.rejection_reason(), None);
    assert!(attempt(&mut follower, 2, "a", refused(0)).is_some());
}

#[test]
fn a_push_is_known_by_its_commit_and_a_release_by_its_version() {
    assert!(push("a").matches("1.0", Some("a")));
    assert!(!push("a").matches("a", None));
    let (tag, version) = ("v1.0".to_owned(), "1.0".parse().unwrap());
    let release = FollowTarget::Release { tag, version, commit: "a".to_owned() };
    assert!(release.matches("1.0", None));
    assert!(release.matches("1.0-again", None));
    assert!(!release.matches("1.1", Some("a")) && !release.matches("1.0.1", Some("a")));
    assert_eq!((release.commit(), release.reference()), ("a", "v1.0"));
    assert_eq!(release.to_string(), "release v1.0");
}

#[test]
fn a_force_push_to_an_earlier_commit_returns_to_its_release_once() {
    let mut follower = follower_after_report(&facts("b", &done("b a")));
    let moved = facts("a", &done("b a"));
    assert_eq!(follower.next(at(1), &moved), FollowStep::Deploy(push("a")));
    let attempt = follower.begin_attempt(push("a"), &moved);
    let releases = [known("a", 1), known("b", 2)];
    assert_eq!(
        attempt.choose_release(&releases),
        ReleaseChoice::Known(releases[0].id, RolloutDirection::Back)
    );
    assert_eq!(attempt.preceding_rollout(), moved.past_rollouts[0].id);
    follower.end_attempt(at(1), attempt, AttemptOutcome::UnderWay);
    let success = report("a", DeploymentStatus::Success, "web runs a");
    assert_eq!(
        follower.next(at(2), &facts("a", &done("a b a"))),
        FollowStep::Conclude(Some(success))
    );
    // An admin deploys b again.
    let left = facts("a", &done("b a b a"));
    assert!(
        matches!(follower.next(at(3), &left), FollowStep::Report(it) if it.status == DeploymentStatus::Error)
    );
    assert_eq!(follower.next(at(3), &left), IDLE);
}

#[test]
fn commit_is_rebuilt_if_the_rollback_to_its_release_is_rejected() {
    let (mut follower, moved) =
        (follower_after_report(&facts("b", &done("b a"))), facts("a", &done("b a")));
    assert_eq!(follower.next(at(1), &moved), FollowStep::Deploy(push("a")));
    let attempt = follower.begin_attempt(push("a"), &moved);
    follower.end_attempt(at(1), attempt, refused(0));
    assert_eq!(follower.next(at(3), &moved), FollowStep::Deploy(push("a")));
    let supply =
        follower.begin_attempt(push("a"), &moved).choose_release(&[known("a", 1), known("b", 2)]);
    assert_eq!(supply, ReleaseChoice::New("a-again".parse().ok()));
}

#[test]
fn rolled_back_commit_is_not_redeployed_when_its_fix_is_withdrawn() {
    for fix in [PastPhase::RolledBack, PastPhase::Done] {
        let past = [vec![rollout("c", fix)], done("a b a")].concat();
        let step = follower_after_report(&facts("c", &past)).next(at(1), &facts("b", &past));
        assert!(matches!(step, FollowStep::Report(it) if it.status == DeploymentStatus::Error));
    }
}

#[test]
fn a_push_that_has_waited_is_not_built_again_to_replace_a_hotfix() {
    let (mut follower, due) =
        (follower_after_report(&facts("a", &done("a"))), facts("b", &done("hotfix a")));
    assert_eq!(follower.next(at(1), &due), FollowStep::Deploy(push("b")));
    let releases = [known("b", 2), known("hotfix", 3)];
    let supply = follower.begin_attempt(push("b"), &due).choose_release(&releases);
    assert_eq!(supply, ReleaseChoice::Known(releases[0].id, RolloutDirection::Once));
}

#[test]
fn force_push_seen_late_does_not_override_a_later_manual_rollout() {
    let mut follower = follower_after_report(&facts("b", &done("b a")));
    assert!(matches!(follower.next(at(1), &facts("a", &done("b a b a"))), FollowStep::Report(_)));
}

#[test]
fn force_push_to_the_running_or_a_failed_commit_starts_no_rollout() {
    let past = [rollout("b", PastPhase::RolledBack), rollout("a", PastPhase::Done)];
    let mut follower = follower_after_report(&facts("b", &past));
    let success = report("a", DeploymentStatus::Success, "web runs a");
    assert_eq!(follower.next(at(1), &facts("a", &past)), FollowStep::Report(success));
    let step = follower.next(at(2), &facts("b", &past));
    assert!(matches!(step, FollowStep::Report(it) if it.status == DeploymentStatus::Failure));
}

#[test]
fn push_superseded_before_the_next_check_is_a_success() {
    let mut follower = follower();
    attempt(&mut follower, 0, "a", AttemptOutcome::UnderWay);
    let success = report("a", DeploymentStatus::Success, "web runs a");
    assert_eq!(
        follower.next(at(9), &facts("b", &done("b a"))),
        FollowStep::Conclude(Some(success))
    );
}

#[test]
fn only_a_new_push_is_rebuilt_to_get_a_higher_sequence_number() {
    let (releases, facts_of_b) = ([known("b", 1), known("a", 2)], facts("b", &done("a")));
    let supply = |mut follower: Follower, releases: &[KnownRelease]| {
        assert_eq!(follower.next(at(1), &facts_of_b), FollowStep::Deploy(push("b")));
        follower.begin_attempt(push("b"), &facts_of_b).choose_release(releases)
    };
    let watching = || follower_after_report(&facts("a", &done("a")));
    assert_eq!(supply(watching(), &releases), ReleaseChoice::New("b-again".parse().ok()));
    assert_eq!(
        supply(follower(), &releases),
        ReleaseChoice::Known(releases[0].id, RolloutDirection::Once)
    );
    assert_eq!(supply(watching(), &releases[1..]), ReleaseChoice::New(None));
    let in_order = [known("a", 1), known("b", 2)];
    assert_eq!(
        supply(watching(), &in_order),
        ReleaseChoice::Known(in_order[1].id, RolloutDirection::Once)
    );
}

#[test]
fn build_with_other_variables_is_skipped_and_a_rebuild_matches_its_target() {
    let attempt = follower().begin_attempt(push("a"), &facts("a", &[]));
    let of_staging = KnownRelease { has_different_variables: true, ..known("a", 2) };
    assert_eq!(
        attempt.choose_release(core::slice::from_ref(&of_staging)),
        ReleaseChoice::New(None)
    );
    let own = KnownRelease { version: "a-build2".to_owned(), ..known("a", 1) };
    assert_eq!(
        attempt.choose_release(&[of_staging, own.clone()]),
        ReleaseChoice::Known(own.id, RolloutDirection::Once)
    );

    let (tag, version, commit) = ("v1".to_owned(), "v1".parse().unwrap(), "a".to_owned());
    let release = FollowTarget::Release { tag, version, commit };
    let is_of_it =
        ["v1-build2", "v1-build2-again", "v1-builder", "v10"].map(|it| release.matches(it, None));
    assert_eq!(is_of_it, [true, true, false, false]);
}

#[test]
fn release_with_a_lower_number_finds_the_newer_one_in_service() {
    let is_older = |version: &str, running: &str| {
        let (tag, commit) = (version.to_owned(), String::new());
        let target = FollowTarget::Release { version: version.parse().unwrap(), tag, commit };
        target.newer_in_service(&done(running)).is_some()
    };
    for (older, newer) in
        [("v1.9.1", "v2.0.0"), ("1.9", "v1.10-2"), ("shop-2026.9.1", "shop-2026.10.1")]
    {
        assert!(is_older(older, newer) && !is_older(newer, older), "{older}");
    }
    for (one, other) in
        [("v2.0", "v2.0.0"), ("v2.0.0", "v2.0.0-rc1"), ("api-1", "web-2"), ("a", "b")]
    {
        assert!(!is_older(one, other) && !is_older(other, one), "{one}");
    }
}
