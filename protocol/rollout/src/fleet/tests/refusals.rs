//! Commands that the replicated state refuses, whoever proposes them.

use super::*;

#[test]
fn a_permit_over_the_cap_is_refused_and_changes_nothing() {
    let mut mesh = Mesh::new(8, "2");
    mesh.prove_release(6);
    mesh.grant(&[1, 2], PermitKind::Restart, &[]).unwrap();
    let before = mesh.fleet.permits().clone();
    let refused = mesh.grant(&[3], PermitKind::Restart, &[]).unwrap_err();
    assert_eq!(refused, Refusal::CapUsedUp { group: mesh.group.clone(), limit: 2 });
    assert_eq!(*mesh.fleet.permits(), before);
}

#[test]
fn a_second_rollback_does_not_bring_the_bad_release_back() {
    let mut mesh = Mesh::new(3, "1");
    let target = |mesh: &Mesh| mesh.fleet.groups()[&mesh.group].rollback_target();
    let good = mesh.fleet.groups()[&mesh.group].stable.unwrap();
    mesh.complete();
    assert_eq!(target(&mesh), Some(good));
    let applied = mesh.say(1, Command::CreateRollout(mesh.rollback(good)));
    mesh.rollout = RolloutId(applied.index);
    mesh.complete();
    assert_eq!(target(&mesh), None);
}

#[test]
fn a_rollback_after_a_restart_undoes_the_last_deployment() {
    let mut mesh = Mesh::new(3, "1");
    let good = mesh.fleet.groups()[&mesh.group].stable;
    mesh.complete();
    let (group, person) = (mesh.group.clone(), String::new());
    let expected = mesh.fleet.groups()[&group].generation;
    let applied = mesh.say(1, Command::Restart { group, expected, person, only: None });
    mesh.rollout = RolloutId(applied.index);
    let release = mesh.fleet.groups()[&mesh.group].stable.unwrap();
    for number in 1..=3 {
        mesh.grant(&[number], PermitKind::Restart, &[]).unwrap();
        mesh.begin(number).unwrap();
        mesh.close(
            number,
            number,
            CloseProof::Ready { release, rollout: mesh.rollout, settings: Default::default() },
        )
        .unwrap();
    }
    mesh.complete();
    assert_eq!(mesh.fleet.groups()[&mesh.group].rollback_target(), good);
}

#[test]
fn a_decision_is_taken_as_a_whole_or_not_at_all() {
    let mut mesh = Mesh::new(8, "2");
    mesh.prove_release(6);
    assert!(mesh.grant(&[1, 2, 3], PermitKind::Restart, &[]).is_err());
    assert!(mesh.fleet.permits().is_empty());
}

#[test]
fn what_is_down_already_counts_and_mending_it_does_not() {
    let mut mesh = Mesh::new(8, "2");
    mesh.prove_release(6);
    mesh.grant(&[1], PermitKind::Restart, &[7]).unwrap();
    assert!(mesh.grant(&[2], PermitKind::Restart, &[7]).is_err());
    mesh.grant(&[7], PermitKind::Repair, &[7]).unwrap();
    assert!(mesh.grant(&[8], PermitKind::Repair, &[7, 8]).is_err(), "D alone is at the cap");
}

#[test]
fn the_first_server_of_a_rollout_goes_alone() {
    let mut mesh = Mesh::new(20, "10%");
    let alone = Refusal::FirstGoesAlone(mesh.group.clone());
    assert_eq!(mesh.grant(&[1, 2], PermitKind::Restart, &[]), Err(alone.clone()));
    mesh.grant(&[1], PermitKind::Restart, &[]).unwrap();
    assert_eq!(mesh.grant(&[2], PermitKind::Repair, &[]), Err(alone));
    mesh.begin(1).unwrap();
    mesh.close(
        1,
        1,
        CloseProof::Ready {
            release: mesh.new,
            rollout: mesh.rollout,
            settings: Default::default(),
        },
    )
    .unwrap();
    mesh.grant(&[2, 3], PermitKind::Restart, &[]).unwrap();
}

#[test]
fn a_restart_is_a_rollout_of_the_release_that_runs_which_each_server_proves_anew() {
    let mut mesh = Mesh::new(20, "2");
    let group = mesh.group.clone();
    let restart = |mesh: &mut Mesh| {
        let (group, person) = (mesh.group.clone(), String::new());
        let expected = mesh.fleet.groups()[&group].generation;
        let applied = mesh.say(2, Command::Restart { group, expected, person, only: None });
        mesh.rollout = RolloutId(applied.index);
        applied.outcome
    };
    assert!(matches!(restart(&mut mesh), Err(Refusal::Conflict { .. })), "a rollout is under way");
    mesh.rollout = mesh.fleet.groups()[&group].last_rollout().unwrap();
    mesh.steer(Order::Abort).unwrap();
    restart(&mut mesh).unwrap();
    let behind = |mesh: &Mesh| {
        let group = &mesh.fleet.groups()[&mesh.group];
        mesh.fleet.behind(group, group.stable.unwrap()).count()
    };
    mesh.prove_release(6);
    assert_eq!(behind(&mesh), 20, "that it runs the release says nothing");
    assert!(mesh.grant(&[1, 2], PermitKind::Restart, &[]).is_err(), "the first one goes alone");
    mesh.grant(&[1], PermitKind::Restart, &[]).unwrap();
    mesh.begin(1).unwrap();
    let release = mesh.fleet.groups()[&group].stable.unwrap();
    mesh.close(
        1,
        1,
        CloseProof::Ready { release, rollout: mesh.rollout, settings: Default::default() },
    )
    .unwrap();
    assert_eq!(behind(&mesh), 19);
    mesh.grant(&[2, 3], PermitKind::Restart, &[]).unwrap();
}

#[test]
fn one_server_is_restarted_alone_and_leaves_once_its_permit_is_closed() {
    let mut mesh = Mesh::new(4, "1");
    mesh.steer(Order::Abort).unwrap();
    let (group, person) = (mesh.group.clone(), String::new());
    let expected = mesh.fleet.groups()[&group].generation;
    let restart = Command::Restart { group: group.clone(), expected, person, only: Some(node(3)) };
    let applied = mesh.say(1, restart);
    applied.outcome.unwrap();
    mesh.rollout = RolloutId(applied.index);
    let release = mesh.fleet.groups()[&group].stable.unwrap();
    let behind: Vec<_> = mesh.fleet.behind(&mesh.fleet.groups()[&group], release).collect();
    assert_eq!(behind, [node(3)]);
    mesh.grant(&[3], PermitKind::Restart, &[]).unwrap();
    let (incarnation, person) = (Incarnation(1), String::new());
    let leave =
        || Command::LeaveGroup { group: group.clone(), incarnation, person: person.clone() };
    assert!(matches!(mesh.say(3, leave()).outcome, Err(Refusal::Order(_))));
    mesh.begin(3).unwrap();
    mesh.close(
        3,
        3,
        CloseProof::Ready { release, rollout: mesh.rollout, settings: Default::default() },
    )
    .unwrap();
    mesh.ok(3, leave());
    assert_eq!(mesh.fleet.groups()[&group].counted().count(), 3);
}

#[test]
fn a_group_on_two_releases_is_not_restarted() {
    let mut mesh = Mesh::new(4, "1");
    mesh.prove_release(2);
    mesh.steer(Order::Abort).unwrap();
    let (group, person) = (mesh.group.clone(), String::new());
    let expected = mesh.fleet.groups()[&group].generation;
    let refused =
        mesh.say(1, Command::Restart { group, expected, person, only: None }).outcome.unwrap_err();
    assert!(refused.to_string().contains("more than one release"), "{refused}");
}

/// The judgment does not name the holder of the closed permit, which may be unhealthy.
#[test]
fn grants_that_were_judged_before_a_permit_closed_without_a_proof_are_refused() {
    let mut mesh = Mesh::new(8, "1");
    mesh.grant(&[1], PermitKind::Restart, &[]).unwrap();
    let judged = mesh.decision();
    mesh.close(1, 1, CloseProof::NeverBegan).unwrap();
    let nobody = [(mesh.group.clone(), BTreeSet::new())].into();
    let grants = [(node(2), PermitKind::Restart)].into();
    let decision = Decision { grants, unavailable: nobody, ..judged };
    let outcome = mesh.say(1, Command::Decide(decision.clone())).outcome;
    assert!(matches!(outcome, Err(Refusal::JudgedTooEarly(_))), "{outcome:?}");
    assert!(mesh.fleet.permits().is_empty());
    mesh.ok(1, Command::Decide(Decision { judged_at: mesh.fleet.applied(), ..decision }));
}

#[test]
fn a_permit_closes_by_its_holder_s_proof_in_the_incarnation_that_began_it_and_not_otherwise() {
    let mut mesh = Mesh::new(4, "1");
    mesh.grant(&[2], PermitKind::Restart, &[]).unwrap();
    let ready = CloseProof::Ready {
        release: mesh.new,
        rollout: mesh.rollout,
        settings: Default::default(),
    };
    assert!(mesh.close(2, 2, ready.clone()).is_err(), "it has not begun");
    mesh.begin(2).unwrap();
    assert!(mesh.close(2, 3, ready.clone()).is_err(), "another node's");
    assert!(
        mesh.close(
            2,
            2,
            CloseProof::Ready {
                release: ReleaseId([4; 32]),
                rollout: mesh.rollout,
                settings: Default::default()
            }
        )
        .is_err()
    );
    mesh.ok(2, Command::Live { incarnation: Incarnation(2) });
    assert!(mesh.close(2, 2, ready.clone()).is_err(), "an old incarnation's");
    let (permit, incarnation) = (mesh.permit(2), Incarnation(2));
    mesh.ok(2, Command::Begin { permit, incarnation, nonce: Nonce(6) });
    mesh.ok(2, Command::Close { permit, incarnation, proof: ready });
    assert!(mesh.fleet.permits().is_empty());
    assert_eq!(mesh.fleet.groups()[&mesh.group].members[&node(2)].running, Some(mesh.new));
}

/// A proof for one rollout is void once another release was wanted, because the holder may be installing that one.
#[test]
fn a_proof_for_one_rollout_closes_nothing_in_a_later_one_of_the_same_release() {
    let mut mesh = Mesh::new(4, "1");
    let (first, release) = (mesh.rollout, mesh.new);
    mesh.grant(&[2], PermitKind::Restart, &[]).unwrap();
    mesh.begin(2).unwrap();
    let another = mesh.register(&test_signer().1, 3);
    for wanted in [another, release] {
        mesh.steer(Order::Abort).unwrap();
        mesh.roll_out(wanted);
    }
    let rollout = mesh.rollout;
    assert!(
        mesh.close(
            2,
            2,
            CloseProof::Ready { release, rollout: first, settings: Default::default() }
        )
        .is_err()
    );
    mesh.close(2, 2, CloseProof::Ready { release, rollout, settings: Default::default() }).unwrap();
}

#[test]
fn who_serves_in_a_later_incarnation_gives_back_what_it_has_not_begun_anew() {
    let mut mesh = Mesh::new(4, "1");
    let old = mesh.fleet.groups()[&mesh.group].stable.unwrap();
    let serves = |begun| CloseProof::Serves { release: old, begun: Nonce(begun) };
    mesh.grant(&[2], PermitKind::Restart, &[]).unwrap();
    assert!(mesh.close(2, 2, serves(0)).is_err(), "it has not begun");
    mesh.begin(2).unwrap();
    let PermitPhase::Begun { nonce: first, .. } = mesh.fleet.permit_of(node(2)).unwrap().phase
    else {
        panic!("it has begun")
    };
    mesh.ok(2, Command::Live { incarnation: Incarnation(2) });
    let (permit, incarnation) = (mesh.permit(2), Incarnation(2));
    let nonce = Nonce(first.0 + 1);
    mesh.ok(2, Command::Begin { permit, incarnation, nonce });
    let close = |begun| Command::Close { permit, incarnation, proof: serves(begun) };
    assert!(mesh.say(2, close(first.0)).outcome.is_err(), "said before it began anew");
    let again = Command::Begin { permit, incarnation, nonce: first };
    assert!(mesh.say(2, again).outcome.is_err(), "it would be given back by a proof of that time");
    mesh.ok(2, Command::Begin { permit, incarnation, nonce });
    mesh.ok(2, close(nonce.0));
    assert!(mesh.fleet.permits().is_empty());
    assert_eq!(mesh.fleet.groups()[&mesh.group].members[&node(2)].running, Some(old));
}

#[test]
fn a_permit_that_has_begun_is_overridden_only_with_the_word_that_its_node_is_fenced() {
    let mut mesh = Mesh::new(4, "1");
    mesh.grant(&[2], PermitKind::Restart, &[]).unwrap();
    mesh.begin(2).unwrap();
    let permit = mesh.permit(2);
    let over = |phase, fenced| Command::Override {
        permit,
        phase,
        fenced,
        reason: "x".into(),
        person: "y".into(),
    };
    let phase = mesh.fleet.permits()[&permit].phase;
    let granted = mesh.say(1, over(PermitPhase::Granted, true)).outcome;
    assert_eq!(granted, Err(Refusal::MovedOn(permit)), "that was said before it had begun");
    assert_eq!(mesh.say(1, over(phase, false)).outcome, Err(Refusal::NotFenced(permit)));
    mesh.ok(1, over(phase, true));
    assert!(mesh.fleet.permits().is_empty());
    let member = &mesh.fleet.groups()[&mesh.group].members[&node(2)];
    assert_eq!(member.running, None, "it may come back with either release");
}

/// A new member that is ready on an old release may be replacing it already, with its service down and no permit.
#[test]
fn a_new_member_counts_only_on_what_is_to_be_installed_now() {
    let mut mesh = Mesh::new(4, "1");
    let (group, incarnation) = (mesh.group.clone(), Incarnation(1));
    let [old, new] = [mesh.fleet.groups()[&group].stable.unwrap(), mesh.new];
    mesh.admit(5);
    mesh.ok(
        5,
        Command::JoinGroup {
            group: group.clone(),
            ports: Ports::default(),
            incarnation: Incarnation(1),
        },
    );
    assert!(!mesh.fleet.groups()[&group].counts(node(5)));
    let enroll = |release, rollout| {
        let (group, rollout) = (group.clone(), Some(rollout));
        Command::Enroll { group, release, rollout, incarnation }
    };
    let earlier = mesh.rollout;
    assert!(mesh.say(5, enroll(new, earlier)).outcome.is_err());
    mesh.steer(Order::Abort).unwrap();
    mesh.roll_out(new);
    let late = mesh.say(5, enroll(old, earlier)).outcome;
    assert!(late.is_err(), "it may have been told to install something else since");
    assert!(!mesh.fleet.groups()[&group].counts(node(5)));
    mesh.ok(5, enroll(old, mesh.rollout));
    assert!(mesh.fleet.groups()[&group].counts(node(5)));
}

#[test]
fn a_removed_holder_still_counts() {
    let mut mesh = Mesh::new(9, "1");
    mesh.grant(&[2], PermitKind::Restart, &[]).unwrap();
    mesh.begin(2).unwrap();
    mesh.ok(1, Command::Remove { node: node(2), person: String::new() });
    assert!(mesh.grant(&[3], PermitKind::Restart, &[]).is_err());
}

#[test]
fn a_cap_that_falls_revokes_nothing_and_grants_nothing() {
    let mut mesh = Mesh::new(8, "2");
    mesh.prove_release(6);
    mesh.grant(&[1, 2], PermitKind::Restart, &[]).unwrap();
    let max_unavailable = Some("1".parse().unwrap());
    let change = PolicyChange { max_unavailable, ..PolicyChange::default() };
    let group = mesh.group.clone();
    mesh.ok(1, Command::SetGroup { group, change, person: String::new() });
    assert_eq!(mesh.fleet.permits().len(), 2);
    mesh.begin(1).unwrap();
    mesh.close(
        1,
        1,
        CloseProof::Ready {
            release: mesh.new,
            rollout: mesh.rollout,
            settings: Default::default(),
        },
    )
    .unwrap();
    assert!(mesh.grant(&[3], PermitKind::Restart, &[]).is_err());
}

#[test]
fn no_time_of_proof_must_be_allowed_in_so_many_words() {
    let mut mesh = Mesh::new(8, "2");
    let mut set = |min_healthy, allow_unproven| {
        let min_healthy = Some(Duration::from_secs(min_healthy));
        let change = PolicyChange { min_healthy, allow_unproven, ..PolicyChange::default() };
        let (group, person) = (mesh.group.clone(), String::new());
        mesh.say(1, Command::SetGroup { group, change, person }).outcome
    };
    let refused = set(0, None).unwrap_err().to_string();
    assert!(refused.contains("--allow-unproven"), "{refused}");
    assert!(set(1, None).is_ok());
    assert!(set(0, Some(true)).is_ok());
    assert!(set(0, None).is_ok(), "what is allowed stays allowed");
    assert!(set(0, Some(false)).is_err());
}

#[test]
fn turning_back_retargets_the_permits_that_are_out() {
    let mut mesh = Mesh::new(8, "2");
    mesh.prove_release(6);
    mesh.grant(&[1, 2], PermitKind::Restart, &[]).unwrap();
    mesh.begin(1).unwrap();
    let (permit, incarnation) = (mesh.permit(1), Incarnation(1));
    let release = mesh.new;
    mesh.ok(
        1,
        Command::Fail {
            permit,
            incarnation,
            release,
            reason: "no".into(),
            settings: Default::default(),
        },
    );
    let back = Verdict::Rollback { reason: "no".into() };
    let decision = Decision { verdict: Some(back), ..mesh.decision() };
    mesh.ok(1, Command::Decide(decision));
    let targets: BTreeSet<_> =
        mesh.fleet.permits().values().map(|it| it.step().unwrap().release).collect();
    assert_eq!(targets.len(), 1);
    assert!(!targets.contains(&mesh.new));
}

#[test]
fn who_resumes_lets_those_that_failed_try_again() {
    let mut mesh = Mesh::new(4, "1");
    mesh.grant(&[1], PermitKind::Restart, &[]).unwrap();
    mesh.begin(1).unwrap();
    let (permit, incarnation) = (mesh.permit(1), Incarnation(1));
    let release = mesh.new;
    mesh.ok(
        1,
        Command::Fail {
            permit,
            incarnation,
            release,
            reason: "no".into(),
            settings: Default::default(),
        },
    );
    mesh.steer(Order::Pause).unwrap();
    assert!(mesh.fleet.permits()[&permit].failure().is_some(), "a pause forgets nothing");
    let events = mesh.steer(Order::Resume).unwrap();
    assert!(mesh.fleet.permits()[&permit].failure().is_none());
    assert!(events.contains(&Event::PermitChanged(permit, node(1))), "its holder is told");
}

/// The first failure has turned the rollout back. The second report is about the release that failed.
#[test]
fn a_failure_on_what_a_permit_is_no_longer_for_is_old_news() {
    let mut mesh = Mesh::new(8, "2");
    mesh.prove_release(6);
    mesh.grant(&[1, 2], PermitKind::Restart, &[]).unwrap();
    mesh.begin(2).unwrap();
    let (permit, incarnation, release) = (mesh.permit(2), Incarnation(1), mesh.new);
    let back = Verdict::Rollback { reason: "no".into() };
    let decision = Decision { verdict: Some(back), ..mesh.decision() };
    mesh.ok(1, Command::Decide(decision));
    let late = Command::Fail {
        permit,
        incarnation,
        release,
        reason: "no".into(),
        settings: Default::default(),
    };
    assert!(mesh.say(2, late).outcome.is_err());
    assert_eq!(mesh.fleet.permits()[&permit].failure(), None);
}

#[test]
fn what_an_aborted_rollout_left_under_way_ends_in_the_next_one() {
    let mut mesh = Mesh::new(8, "1");
    mesh.grant(&[1], PermitKind::Restart, &[]).unwrap();
    mesh.begin(1).unwrap();
    let (permit, incarnation, release) = (mesh.permit(1), Incarnation(1), mesh.new);
    mesh.ok(
        1,
        Command::Fail {
            permit,
            incarnation,
            release,
            reason: "no".into(),
            settings: Default::default(),
        },
    );
    mesh.steer(Order::Abort).unwrap();
    let next = mesh.register(&test_signer().1, 3);
    mesh.roll_out(next);
    let left = &mesh.fleet.permits()[&permit];
    let step = left.step().unwrap();
    assert_eq!((step.rollout, step.release, &step.failure), (mesh.rollout, next, &None));
    assert!(left.has_begun(), "its holder goes on from where it is");
}

#[test]
fn an_order_said_twice_steers_no_other_rollout_and_promotes_no_other_stage() {
    let mut mesh = Mesh::new(4, "1");
    let old = mesh.rollout;
    mesh.steer(Order::Abort).unwrap();
    mesh.roll_out(mesh.new);
    let late = |order| Command::Steer {
        group: "web".parse().unwrap(),
        rollout: old,
        stage: 0,
        order,
        person: String::new(),
    };
    let refused = mesh.say(1, late(Order::Abort)).outcome.unwrap_err();
    assert!(
        matches!(refused, Refusal::Conflict { rollout, .. } if rollout == mesh.rollout),
        "{refused}"
    );
    let stages = Some(vec![25, 50, 100]);
    let change = PolicyChange { stages, ..PolicyChange::default() };
    let group = mesh.group.clone();
    mesh.ok(1, Command::SetGroup { group, change, person: String::new() });
    let advance = Decision { verdict: Some(Verdict::Advance), ..mesh.decision() };
    mesh.ok(1, Command::Decide(advance));
    mesh.steer(Order::Promote).unwrap();
    let promoted = |mesh: &Mesh| mesh.fleet.groups()[&mesh.group].active().unwrap().promoted;
    assert!(!promoted(&mesh), "that was for the stage before");
}

/// A node in two groups has one permit for both. It cannot join the count of the second while it holds a permit.
#[test]
fn a_holder_comes_to_count_in_no_other_group() {
    let mut mesh = Mesh::new(4, "1");
    let db: GroupName = "db".parse().unwrap();
    let incarnation = Incarnation(1);
    let old = mesh.fleet.groups()[&mesh.group].stable.unwrap();
    let enroll = Command::Enroll { group: db.clone(), release: old, rollout: None, incarnation };
    mesh.ok(
        1,
        Command::JoinGroup {
            group: db.clone(),
            ports: Ports::default(),
            incarnation: Incarnation(1),
        },
    );
    mesh.grant(&[1], PermitKind::Restart, &[]).unwrap();
    assert!(mesh.say(1, enroll.clone()).outcome.is_err());
    mesh.begin(1).unwrap();
    mesh.close(
        1,
        1,
        CloseProof::Ready {
            release: mesh.new,
            rollout: mesh.rollout,
            settings: Default::default(),
        },
    )
    .unwrap();
    mesh.ok(1, enroll);
}

#[test]
fn a_removed_holder_counts_in_every_group_that_it_was_in() {
    let mut mesh = Mesh::new(4, "1");
    let db: GroupName = "db".parse().unwrap();
    let old = mesh.fleet.groups()[&mesh.group].stable.unwrap();
    for number in [1, 2, 3] {
        let (group, incarnation) = (db.clone(), Incarnation(1));
        mesh.ok(
            number,
            Command::JoinGroup {
                group: db.clone(),
                ports: Ports::default(),
                incarnation: Incarnation(1),
            },
        );
        mesh.ok(number, Command::Enroll { group, release: old, rollout: None, incarnation });
    }
    mesh.grant(&[2], PermitKind::Restart, &[]).unwrap_err(); // no evidence about db
    let nobody = [(mesh.group.clone(), BTreeSet::new()), (db.clone(), BTreeSet::new())].into();
    let grants = [(node(2), PermitKind::Restart)].into();
    let decision = Decision { grants, unavailable: nobody, ..mesh.decision() };
    mesh.ok(1, Command::Decide(decision));
    mesh.ok(1, Command::Remove { node: node(2), person: String::new() });
    assert_eq!(mesh.fleet.disrupted(&db, &mesh.fleet.groups()[&db]), [node(2)].into());
}

#[test]
fn a_text_without_end_is_refused() {
    let mut mesh = Mesh::new(4, "1");
    let (group, person) = (mesh.group.clone(), "x".repeat(100_000));
    let change = PolicyChange::default();
    let said = mesh.say(1, Command::SetGroup { group, change, person });
    assert!(matches!(said.outcome, Err(Refusal::Limit(_))), "{said:?}");
}

#[test]
fn a_second_rollout_and_one_on_a_stale_look_are_refused() {
    let mut mesh = Mesh::new(4, "1");
    let group = mesh.group.clone();
    let expected = mesh.fleet.groups()[&group].generation;
    let release = mesh.new;
    let new = NewRollout {
        group,
        release,
        expected,
        direction: Direction::Forward,
        person: String::new(),
        skips_guard: false,
        allow_downtime: false,
    };
    let refused = mesh.say(2, Command::CreateRollout(new)).outcome.unwrap_err();
    assert!(
        matches!(refused, Refusal::Conflict { rollout, .. } if rollout == mesh.rollout),
        "{refused}"
    );
}

#[test]
fn two_that_take_the_same_log_are_the_same() {
    let (one, two) = (Mesh::new(5, "1"), Mesh::new(5, "1"));
    assert_eq!(codec::encode(&one.fleet), codec::encode(&two.fleet));
}

#[test]
fn who_reads_a_balancer_is_known_until_it_stops_or_is_removed() {
    let mut mesh = Mesh::new(3, "1");
    let incarnation = Incarnation(1);
    let watch =
        |group: &str, on| Command::WatchBalancer { group: group.parse().unwrap(), on, incarnation };
    let watchers = |mesh: &Mesh| mesh.fleet.groups()[&mesh.group].watchers.clone();
    let stale = mesh.decision();
    mesh.ok(2, watch("web", true));
    mesh.ok(3, watch("web", true));
    assert_eq!(watchers(&mesh), [node(2), node(3)].into());
    let outcome = mesh.say(1, Command::Decide(stale)).outcome;
    assert!(matches!(outcome, Err(Refusal::Stale(_))), "judged without a watcher: {outcome:?}");
    assert!(matches!(mesh.say(2, watch("typo", true)).outcome, Err(Refusal::Unknown(_))));
    mesh.ok(2, Command::Live { incarnation: Incarnation(2) });
    let late = mesh.say(2, watch("web", false)).outcome;
    assert_eq!(late, Err(Refusal::Incarnation), "an earlier incarnation's");
    let (group, incarnation) = (mesh.group.clone(), Incarnation(2));
    mesh.ok(2, Command::WatchBalancer { group, on: false, incarnation });
    mesh.ok(1, Command::Remove { node: node(3), person: String::new() });
    assert_eq!(watchers(&mesh), BTreeSet::new());
}

#[test]
fn a_member_that_joins_again_only_says_where_it_is_reached() {
    let mut mesh = Mesh::new(2, "1");
    let before = mesh.fleet.groups()[&mesh.group].clone();
    let ports = Ports { service: Some(80), agent_check: Some(7401), side_by_side: None };
    mesh.ok(
        2,
        Command::JoinGroup { group: mesh.group.clone(), ports, incarnation: Incarnation(1) },
    );
    let after = &mesh.fleet.groups()[&mesh.group];
    assert_eq!(after.members[&node(2)].ports, ports);
    assert_eq!((after.generation, after.counts(node(2))), (before.generation, true));
}

/// A running release must be able to restart, whatever happened to the key that signed it.
#[test]
fn a_revoked_key_releases_nothing_more_and_takes_nothing_down() {
    let mut mesh = Mesh::new(3, "1");
    let (root, signer) = test_signer();
    let (group, person) = (mesh.group.clone(), String::new());
    let stable = mesh.fleet.groups()[&group].stable.unwrap();
    let credential = SignedCredential::issue(&root, &signer.credential().revocation());
    mesh.ok(1, Command::SetCredential { credential, person: person.clone() });
    let older = signer.signed_credential().clone();
    let replayed = Command::SetCredential { credential: older, person: person.clone() };
    assert_eq!(mesh.say(1, replayed).outcome, Err(Refusal::Credential));

    let phase = &mesh.fleet.groups()[&group].active().unwrap().phase;
    assert!(matches!(phase, RolloutPhase::Paused { .. }), "{phase:?}");
    assert!(matches!(mesh.steer(Order::Resume), Err(Refusal::Untrusted(_))));
    mesh.steer(Order::Abort).unwrap();
    let release = mesh.new;
    let mut roll_out = |release, direction| {
        let expected = mesh.fleet.groups()[&group].generation;
        let (group, person) = (group.clone(), person.clone());
        mesh.say(
            1,
            Command::CreateRollout(NewRollout {
                group,
                release,
                expected,
                direction,
                person,
                skips_guard: false,
                allow_downtime: false,
            }),
        )
        .outcome
    };
    assert!(matches!(roll_out(release, Direction::Forward), Err(Refusal::Untrusted(_))));
    assert!(matches!(roll_out(release, Direction::Back), Err(Refusal::Untrusted(_))));
    assert!(roll_out(stable, Direction::Back).is_ok());
}
