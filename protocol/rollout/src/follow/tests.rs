//! Tests of a follower's decisions and messages.

use super::*;
use crate::fleet::command::Direction;
use baton_base::id::{LogIndex, ReleaseId, Sequence};

const IDLE: Step = Step::Wait { reason: None };

fn at(seconds: u64) -> Instant {
    Instant::from_micros(seconds * 1_000_000)
}

fn follower() -> Follower {
    Follower::new("web".parse().unwrap(), None)
}

fn push(commit: &str) -> Target {
    Target::Push { commit: commit.to_owned() }
}

fn rollout(commit: &str, phase: Phase) -> PastRollout {
    let (version, commit) = (commit.to_owned(), Some(commit.to_owned()));
    PastRollout { id: RolloutId(LogIndex(1)), version, commit, phase, reason: None }
}

/// Numbers the rollouts, of which the latest comes first.
fn facts(latest: &str, past: &[PastRollout]) -> Facts {
    let mut past = past.to_vec();
    (1..).zip(past.iter_mut().rev()).for_each(|(id, it)| it.id = RolloutId(LogIndex(id)));
    Facts { latest: Some(push(latest)), ..Facts::new(past) }
}

fn done(commits: &str) -> Vec<PastRollout> {
    commits.split_whitespace().map(|commit| rollout(commit, Phase::Done)).collect()
}

/// Returns a follower that has reported the result of the commit at the end of its branch.
fn settled(facts: &Facts) -> Follower {
    let mut follower = follower();
    assert!(matches!(follower.next(at(0), facts), Step::Report(_)));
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
        has_other_values: false,
    }
}

fn report(commit: &str, verdict: Verdict, why: &str) -> Report {
    Report { target: push(commit), verdict, why: why.to_owned() }
}

/// Lets the follower deploy a commit that it must consider due.
fn attempt(follower: &mut Follower, now: u64, commit: &str, outcome: Outcome) -> Option<Report> {
    assert_eq!(follower.next(at(now), &facts(commit, &[])), Step::Deploy(push(commit)));
    let attempt = follower.begin_attempt(push(commit), &facts(commit, &[]));
    follower.end_attempt(at(now), attempt, outcome)
}

fn refused(took: u64) -> Outcome {
    Outcome::Refused { reason: "the disk is full".to_owned(), took: Duration::from_secs(took) }
}

#[test]
fn a_push_is_deployed_and_its_result_reported_once_before_the_source_is_read() {
    let mut follower = follower();
    assert_eq!(follower.next(at(0), &Facts::new(Vec::new())), Step::ReadSource);
    assert_eq!(attempt(&mut follower, 0, "a", Outcome::UnderWay), None);
    assert_eq!(follower.latest(), Some(&push("a")));
    let open = Facts::new(vec![rollout("a", Phase::UnderWay)]);
    assert_eq!(follower.next(at(2), &open), Step::AwaitRollout { reason: None });
    let done = Facts::new(vec![rollout("a", Phase::Done)]);
    let success = report("a", Verdict::Success, "web runs a");
    assert_eq!(follower.next(at(4), &done), Step::Conclude(Some(success)));
    assert_eq!(follower.next(at(4), &done), Step::ReadSource);
    assert_eq!(follower.next(at(4), &facts("a", &done.past)), IDLE);
    assert_eq!(follower.next(at(6), &facts("b", &done.past)), Step::Deploy(push("b")));
}

#[test]
fn a_restarted_follower_reports_a_past_rollout_and_does_not_repeat_it() {
    let because = |reason: &str, it| PastRollout { reason: Some(reason.to_owned()), ..it };
    let past = [
        rollout("e", Phase::Done),
        because("web1 is not ready", rollout("d", Phase::RolledBack)),
        rollout("c", Phase::Aborted),
        because("after the task migrate had failed", rollout("b", Phase::Aborted)),
        rollout("a", Phase::Done),
    ];
    let before = "web has gone on to e; to return: baton rollback -g web --to a";
    for (commit, verdict, why) in [
        ("e", Verdict::Success, "web runs e"),
        ("d", Verdict::Failure, "rolled back: web1 is not ready"),
        ("c", Verdict::Error, "stopped by a person"),
        ("b", Verdict::Error, "stopped by a person after the task migrate had failed"),
        ("a", Verdict::Error, before),
    ] {
        let (mut follower, facts) = (follower(), facts(commit, &past));
        assert_eq!(follower.next(at(0), &facts), Step::Report(report(commit, verdict, why)));
        assert_eq!(follower.next(at(0), &facts), IDLE);
    }
}

#[test]
fn a_paused_rollout_names_the_order_that_lets_later_pushes_through() {
    for (back, order) in [(false, "abort"), (true, "resume")] {
        let reason = Some("web1 has failed\nits last lines".to_owned());
        let paused = PastRollout { reason, ..rollout("a", Phase::Paused { back }) };
        let reason = Some(format!(
            "later pushes wait, because the rollout of a is paused: web1 has failed. To let them through: baton rollout {order} -g web"
        ));
        assert_eq!(follower().next(at(0), &facts("b", &[paused])), Step::AwaitRollout { reason });
    }
}

#[test]
fn a_push_waits_until_the_last_rollout_of_the_first_group_has_completed_it() {
    let first: GroupName = "staging".parse().unwrap();
    let mut follower = Follower::new("web".parse().unwrap(), Some(first.clone()));
    assert_eq!(follower.next(at(0), &facts("a", &[])), Step::ReadFirst(first));
    let mut next = |past: &[PastRollout]| {
        follower.next(at(0), &Facts { past_of_first: Some(past.to_vec()), ..facts("a", &[]) })
    };
    let waits = Step::Wait { reason: Some("commit a waits until staging runs it".to_owned()) };
    assert_eq!(next(&[]), waits);
    assert_eq!(next(&[rollout("a", Phase::UnderWay)]), waits);
    assert_eq!(next(&[rollout("a", Phase::RolledBack)]), waits);
    assert_eq!(next(&[rollout("b", Phase::Done), rollout("a", Phase::Done)]), waits);
    assert_eq!(next(&[rollout("a", Phase::Done)]), Step::Deploy(push("a")));
}

#[test]
fn a_refused_push_is_reported_once_and_tried_after_pauses_that_double_up_to_an_hour() {
    let (mut follower, mut now) = (follower(), 0);
    for pause in [2, 4, 8, 16, 32, 64, 128, 256, 512, 1024, 2048, 3600, 3600] {
        let first = (now == 0).then(|| report("a", Verdict::Error, "the disk is full"));
        assert_eq!(attempt(&mut follower, now, "a", refused(0)), first);
        now += pause;
        assert_eq!(follower.next(at(now - 1), &facts("a", &[])), IDLE);
    }
    assert_eq!(follower.refusal().unwrap(), "commit a: the disk is full");
}

#[test]
fn the_pause_after_a_refusal_is_as_long_as_the_attempt_at_least() {
    let mut follower = follower();
    attempt(&mut follower, 0, "a", refused(300));
    assert_eq!(follower.next(at(299), &facts("a", &[])), IDLE);
    attempt(&mut follower, 300, "a", refused(1));
    assert_eq!(follower.next(at(899), &facts("a", &[])), IDLE);
}

#[test]
fn a_new_push_does_not_wait_for_the_pause_of_a_refused_one() {
    let mut follower = follower();
    attempt(&mut follower, 0, "a", refused(300));
    assert_eq!(follower.next(at(1), &facts("b", &[])), Step::Deploy(push("b")));
    assert_eq!(follower.refusal(), None);
    assert!(attempt(&mut follower, 1, "b", refused(0)).is_some());
    assert_eq!(follower.next(at(3), &facts("b", &[])), Step::Deploy(push("b")));
}

#[test]
fn a_refusal_ends_when_another_server_has_deployed_the_push() {
    let mut follower = follower();
    attempt(&mut follower, 0, "a", refused(300));
    let step = follower.next(at(9), &facts("a", &[rollout("a", Phase::Done)]));
    assert_eq!(step, Step::Report(report("a", Verdict::Success, "web runs a")));
    assert_eq!(follower.refusal(), None);
}

#[test]
fn a_push_is_deployed_if_the_faster_follower_never_began_its_rollout() {
    let mut follower = follower();
    attempt(&mut follower, 0, "a", Outcome::UnderWay);
    assert_eq!(follower.next(at(2), &facts("a", &[])), Step::Conclude(None));
    assert_eq!(follower.next(at(2), &facts("a", &[])), Step::Deploy(push("a")));
}

#[test]
fn a_dropped_attempt_is_repeated_at_the_next_check() {
    let mut follower = follower();
    attempt(&mut follower, 0, "a", refused(0));
    drop(follower.begin_attempt(push("a"), &facts("a", &[])));
    assert_eq!(follower.refusal(), None);
    assert!(attempt(&mut follower, 2, "a", refused(0)).is_some());
}

#[test]
fn a_push_is_known_by_its_commit_and_a_release_by_its_version() {
    assert!(push("a").is("1.0", Some("a")));
    assert!(!push("a").is("a", None));
    let (tag, version) = ("v1.0".to_owned(), "1.0".parse().unwrap());
    let release = Target::Release { tag, version, commit: "a".to_owned() };
    assert!(release.is("1.0", None));
    assert!(release.is("1.0-again", None));
    assert!(!release.is("1.1", Some("a")) && !release.is("1.0.1", Some("a")));
    assert_eq!((release.commit(), release.reference()), ("a", "v1.0"));
    assert_eq!(release.to_string(), "release v1.0");
}

#[test]
fn a_force_push_to_an_earlier_commit_returns_to_its_release_once() {
    let mut follower = settled(&facts("b", &done("b a")));
    let moved = facts("a", &done("b a"));
    assert_eq!(follower.next(at(1), &moved), Step::Deploy(push("a")));
    let attempt = follower.begin_attempt(push("a"), &moved);
    let releases = [known("a", 1), known("b", 2)];
    assert_eq!(attempt.supply(&releases), Supply::Known(releases[0].id, Direction::Back));
    assert_eq!(attempt.after(), moved.past[0].id);
    follower.end_attempt(at(1), attempt, Outcome::UnderWay);
    let success = report("a", Verdict::Success, "web runs a");
    assert_eq!(follower.next(at(2), &facts("a", &done("a b a"))), Step::Conclude(Some(success)));
    // A person goes to b again.
    let left = facts("a", &done("b a b a"));
    assert!(
        matches!(follower.next(at(3), &left), Step::Report(it) if it.verdict == Verdict::Error)
    );
    assert_eq!(follower.next(at(3), &left), IDLE);
}

#[test]
fn a_commit_to_whose_release_the_group_cannot_return_is_built_again() {
    let (mut follower, moved) = (settled(&facts("b", &done("b a"))), facts("a", &done("b a")));
    assert_eq!(follower.next(at(1), &moved), Step::Deploy(push("a")));
    let attempt = follower.begin_attempt(push("a"), &moved);
    follower.end_attempt(at(1), attempt, refused(0));
    assert_eq!(follower.next(at(3), &moved), Step::Deploy(push("a")));
    let supply = follower.begin_attempt(push("a"), &moved).supply(&[known("a", 1), known("b", 2)]);
    assert_eq!(supply, Supply::New("a-again".parse().ok()));
}

#[test]
fn a_commit_that_a_person_has_rolled_back_does_not_return_when_its_fix_is_withdrawn() {
    for fix in [Phase::RolledBack, Phase::Done] {
        let past = [vec![rollout("c", fix)], done("a b a")].concat();
        let step = settled(&facts("c", &past)).next(at(1), &facts("b", &past));
        assert!(matches!(step, Step::Report(it) if it.verdict == Verdict::Error));
    }
}

#[test]
fn a_push_that_has_waited_is_not_built_again_to_replace_a_hotfix() {
    let (mut follower, due) = (settled(&facts("a", &done("a"))), facts("b", &done("hotfix a")));
    assert_eq!(follower.next(at(1), &due), Step::Deploy(push("b")));
    let releases = [known("b", 2), known("hotfix", 3)];
    let supply = follower.begin_attempt(push("b"), &due).supply(&releases);
    assert_eq!(supply, Supply::Known(releases[0].id, Direction::Once));
}

#[test]
fn a_follower_that_sees_a_force_push_late_leaves_a_later_choice_of_a_person_alone() {
    let mut follower = settled(&facts("b", &done("b a")));
    assert!(matches!(follower.next(at(1), &facts("a", &done("b a b a"))), Step::Report(_)));
}

#[test]
fn a_force_push_needs_no_rollout_after_a_rollback_and_gets_none_for_a_failed_commit() {
    let past = [rollout("b", Phase::RolledBack), rollout("a", Phase::Done)];
    let mut follower = settled(&facts("b", &past));
    let success = report("a", Verdict::Success, "web runs a");
    assert_eq!(follower.next(at(1), &facts("a", &past)), Step::Report(success));
    let step = follower.next(at(2), &facts("b", &past));
    assert!(matches!(step, Step::Report(it) if it.verdict == Verdict::Failure));
}

#[test]
fn a_push_that_was_replaced_before_its_follower_looked_again_is_a_success() {
    let mut follower = follower();
    attempt(&mut follower, 0, "a", Outcome::UnderWay);
    let success = report("a", Verdict::Success, "web runs a");
    assert_eq!(follower.next(at(9), &facts("b", &done("b a"))), Step::Conclude(Some(success)));
}

#[test]
fn only_a_new_push_is_built_again_if_the_group_has_a_release_with_a_higher_number() {
    let (releases, facts_of_b) = ([known("b", 1), known("a", 2)], facts("b", &done("a")));
    let supply = |mut follower: Follower, releases: &[KnownRelease]| {
        assert_eq!(follower.next(at(1), &facts_of_b), Step::Deploy(push("b")));
        follower.begin_attempt(push("b"), &facts_of_b).supply(releases)
    };
    let watching = || settled(&facts("a", &done("a")));
    assert_eq!(supply(watching(), &releases), Supply::New("b-again".parse().ok()));
    assert_eq!(supply(follower(), &releases), Supply::Known(releases[0].id, Direction::Once));
    assert_eq!(supply(watching(), &releases[1..]), Supply::New(None));
    let in_order = [known("a", 1), known("b", 2)];
    assert_eq!(supply(watching(), &in_order), Supply::Known(in_order[1].id, Direction::Once));
}

#[test]
fn a_build_with_other_values_is_not_taken_and_a_further_build_belongs_to_its_target() {
    let attempt = follower().begin_attempt(push("a"), &facts("a", &[]));
    let of_staging = KnownRelease { has_other_values: true, ..known("a", 2) };
    assert_eq!(attempt.supply(core::slice::from_ref(&of_staging)), Supply::New(None));
    let own = KnownRelease { version: "a-build2".to_owned(), ..known("a", 1) };
    assert_eq!(attempt.supply(&[of_staging, own.clone()]), Supply::Known(own.id, Direction::Once));

    let (tag, version, commit) = ("v1".to_owned(), "v1".parse().unwrap(), "a".to_owned());
    let release = Target::Release { tag, version, commit };
    let is_of_it =
        ["v1-build2", "v1-build2-again", "v1-builder", "v10"].map(|it| release.is(it, None));
    assert_eq!(is_of_it, [true, true, false, false]);
}
