//! Stored forms of the commands and the state.

use super::*;

/// Returns the commands about crashes, errors and the way back.
fn forms_of_health_and_rollbacks() -> Vec<(&'static str, Vec<u8>)> {
    use crate::agent::report::CrashReport;
    use crate::agent::requests::RequestCount;
    use crate::fleet::findings::{ErrorRecord, Findings, GuardResult};
    use crate::fleet::health::{AlarmKind, HealthRecord};
    use crate::fleet::way_back::{LimitsOrder, RollbackLimits};

    let mut mesh = Mesh::new(3, "1");
    mesh.raise_level();
    let rise =
        Command::RaiseLevel(crate::fleet::level::Rise { level: Level::FOURTH, person: None });
    let state = codec::encode(&mesh.fleet);
    assert_eq!(Level::for_frame(&state), Level::FOURTH, "an older daemon must not open this state");
    let (group, rollout) = (mesh.group.clone(), mesh.rollout);
    let crash = CrashReport { count: 3, release: mesh.new, reason: "no".into() };
    let health = HealthRecord {
        group: group.clone(),
        alarms: [(AlarmKind::CrashLoop, "no".to_owned())].into(),
        crashes: [(node(2), (Incarnation(1), crash))].into(),
    };
    let count = RequestCount { refused: 2, ..RequestCount::new(9, 1) };
    let errors =
        ErrorRecord { before: count, previous: count, release: count, result: GuardResult::Failed };
    let findings = Findings {
        errors: Some(errors),
        has_failed: true,
        left_behind: [node(3)].into(),
        switches_files: true,
        ..Findings::default()
    };
    let decision = Decision { verdict: Some(Verdict::Retry(())), findings, ..mesh.decision() };
    let limits = RollbackLimits { max_unavailable: Some(2), allow_downtime: true };
    let limits = LimitsOrder { group: group.clone(), rollout, limits, person: "ann".into() };
    let (expected, servers) = (baton_base::id::Generation(7), [node(3)].into());
    let stale = crate::fleet::convergence::CatchUp { group: group.clone(), expected, servers };
    let presence = crate::fleet::absence::Presence { group, node: node(3), is_absent: true };
    let dismissal =
        crate::fleet::departure::Departure::Dismiss { node: node(3), person: "ann".into() };
    vec![
        ("RaiseLevel, level 4", codec::encode(&rise)),
        ("state, level 4", state),
        ("RecordHealth", codec::encode(&Command::RecordHealth(health))),
        ("Decide, level 4", codec::encode(&Command::Decide(decision))),
        ("LimitRollback", codec::encode(&Command::LimitRollback(limits))),
        ("CatchUp", codec::encode(&Command::CatchUp(stale))),
        ("SetPresence", codec::encode(&Command::SetPresence(presence))),
        ("Depart", codec::encode(&Command::Depart(dismissal))),
    ]
}

/// Covers every command and the resulting state, as they are stored in logs, snapshots and on disks.
#[test]
fn commands_and_the_state_keep_their_form() {
    let mut mesh = Mesh::new(5, "1");
    let (group, person) = (mesh.group.clone(), "ann".to_owned());
    let addresses = vec!["n1.example:7400".parse().unwrap()];
    mesh.ok(1, Command::Describe { addresses, incarnation: Incarnation(1), zone: None });
    mesh.ok(1, Command::AllotVoter { node: node(2) });
    mesh.ok(5, Command::Live { incarnation: Incarnation(2) });
    let incarnation = Incarnation(2);
    mesh.ok(5, Command::WatchBalancer { group: group.clone(), on: true, incarnation });
    let incarnation = Incarnation(1);
    mesh.grant(&[2], PermitKind::Restart, &[]).unwrap();
    mesh.begin(2).unwrap();
    let (permit, release) = (mesh.permit(2), mesh.new);
    mesh.ok(
        2,
        Command::Fail {
            permit,
            incarnation,
            release,
            reason: "no".into(),
            settings: Default::default(),
        },
    );
    assert!(mesh.steer(Order::Promote).is_err(), "no server has the release");
    for order in [Order::Pause, Order::Resume, Order::Rollback] {
        mesh.steer(order).unwrap();
    }
    mesh.begin(2).unwrap();
    let (release, rollout) = (mesh.fleet.permits()[&permit].step().unwrap().release, mesh.rollout);
    mesh.ok(
        2,
        Command::Close {
            permit,
            incarnation,
            proof: CloseProof::Ready { release, rollout, settings: Default::default() },
        },
    );
    mesh.steer(Order::Abort).unwrap();
    mesh.roll_out(mesh.new);
    mesh.grant(&[3], PermitKind::Repair, &[]).unwrap();
    let permit = mesh.permit(3);
    mesh.ok(3, Command::Close { permit, incarnation, proof: CloseProof::NeverBegan });
    mesh.grant(&[3], PermitKind::Restart, &[]).unwrap();
    mesh.begin(3).unwrap();
    let permit = mesh.permit(3);
    let PermitPhase::Begun { nonce: begun, .. } = mesh.fleet.permits()[&permit].phase else {
        panic!("it has begun")
    };
    mesh.ok(
        3,
        Command::Close { permit, incarnation, proof: CloseProof::Serves { release, begun } },
    );
    mesh.grant(&[3], PermitKind::Restart, &[]).unwrap();
    let permit = mesh.permit(3);
    let (fenced, reason) = (true, "gone".to_owned());
    let phase = mesh.fleet.permits()[&permit].phase;
    mesh.ok(1, Command::Override { permit, phase, fenced, reason, person: person.clone() });
    let (node, on) = (node(4), true);
    mesh.ok(1, Command::Quarantine { group: group.clone(), node, on, person: person.clone() });
    for verdict in [
        Verdict::Advance,
        Verdict::Block { hold: None, reason: "no".into() },
        Verdict::Unblock,
        Verdict::Pause { hold: None, reason: "no".into() },
        Verdict::Rollback { reason: "no".into() },
    ] {
        let decision = Decision { verdict: Some(verdict), ..mesh.decision() };
        mesh.ok(1, Command::Decide(decision));
    }
    mesh.ok(1, Command::Remove { node, person: person.clone() });
    let changed = Some("COLOR".to_owned());
    mesh.ok(5, Command::Outdated { group: group.clone(), changed, incarnation: Incarnation(2) });
    let maintenance = mesh.request_maintenance(2, 1).unwrap();
    mesh.grant_maintenance(2, &[], &[]).unwrap();
    mesh.begin(2).unwrap();
    for state in [
        WorkState::Failed { reason: "no".into() },
        WorkState::Open,
        WorkState::Succeeded,
        WorkState::Returned,
    ] {
        let person = person.clone();
        let node = self::node(2);
        mesh.ok(1, Command::ReportWork { node, maintenance, state, person });
    }
    let permit = mesh.permit(2);
    assert!(
        mesh.say(1, Command::Close { permit, incarnation, proof: CloseProof::Restored })
            .outcome
            .is_err()
    );
    mesh.ok(2, Command::Close { permit, incarnation, proof: CloseProof::LeftUnready });
    mesh.steer(Order::Abort).unwrap();
    let expected = mesh.fleet.groups()[&group].generation;
    mesh.ok(1, Command::Restart { group, expected, person, only: None });
    let state = codec::encode(&mesh.fleet);
    let (group, rollout, task) = (mesh.group.clone(), mesh.rollout, "migrate".parse().unwrap());
    let (permit, is_done, person) = (None, true, "ann".into());
    let settle = Command::SettleTask { group, rollout, task, permit, is_done, person };
    assert!(matches!(mesh.say(1, settle).outcome, Err(Refusal::Unknown(_))));
    let (root, signer) = test_signer();
    let credential = SignedCredential::issue(&root, &signer.credential().revocation());
    mesh.ok(1, Command::SetCredential { credential, person: "ann".into() });
    let token = new_token(9, 1, ServerRights::all());
    let (id, grant) = (KeyId(key(9).public()), token.signed_grant());
    mesh.ok(1, Command::AnnounceToken { grant, person: "ann".into() });
    mesh.ok(1, Command::WithdrawToken { token: id, person: "ann".into() });
    let rights = ServerRights::all();
    mesh.ok(1, Command::ExtendRights { node: self::node(2), rights, person: "ann".into() });
    let (voter, lost) = (self::node(1), [self::node(3)].into());
    let takeover = Takeover { mesh: MeshId(root.public()), voter, at: LogIndex(9), lost };
    let takeover = SignedTakeover::issue(&root, &takeover);
    mesh.ok(1, Command::TakeOver { takeover, person: "ann".into() });
    assert!(!mesh.fleet.members().contains_key(&self::node(3)));
    let mut values: Vec<_> =
        mesh.said.iter().map(|(name, bytes)| (name.as_str(), bytes.clone())).collect();
    values.push(("state", state));
    let author = Author { mesh: MeshId(root.public()), key: &key(1), operator: Some(&signer) };
    let order = Command::Remove { node, person: "ann".into() };
    let signed = SignedCommand::sign(author, 1, LogIndex(2), order);
    let in_log = LogCommand { signed, at: UnixTime(50), refusal: Some("gone".into()) };
    values.push(("log-command", codec::encode(&in_log)));
    values.extend(forms_of_the_third_level());
    values.extend(forms_of_jobs_and_removals());
    values.extend(forms_of_health_and_rollbacks());
    crate::golden::holds("commands.txt", include_str!("../../../../golden/commands.txt"), &values);
}

fn forms_of_jobs_and_removals() -> Vec<(&'static str, Vec<u8>)> {
    use crate::fleet::job::{JobCommand, Missed, RunDecision, RunId, RunReport};
    use crate::fleet::removed_group::GroupRemoval;

    let mut mesh = Mesh::new(3, "1");
    mesh.raise_level();
    mesh.steer(Order::Abort).unwrap();
    let (name, schedule) = ("mail".parse().unwrap(), "* * * * *".parse().unwrap());
    let title = baton_spec::job::JobTitle { name, schedule, timeout: Duration::from_secs(9) };
    let release = mesh.register_changed(3, |header| header.jobs.push(title));
    mesh.roll_out(release);
    mesh.complete();
    let group = mesh.group.clone();
    let run =
        |due| RunId { group: group.clone(), job: "mail".parse().unwrap(), due: UnixTime(due) };
    let decide = |due, decision| JobCommand::Decide(run(due), decision);
    let report = |due, report| JobCommand::Report(run(due), Nonce(5), report);
    let missed = Missed { until: UnixTime(240), count: Some(2), reason: "no".into() };
    let mut forms = Vec::new();
    for (name, command) in [
        ("Job Plan", JobCommand::Plan(group.clone())),
        ("Job Assign", decide(60, RunDecision::Assign(node(1)))),
        ("Job Begin", report(60, RunReport::Begin)),
        ("Job Return", report(60, RunReport::Return)),
        ("Job Begin", report(60, RunReport::Begin)),
        ("Job Skip", decide(120, RunDecision::Skip)),
        ("Job End", report(60, RunReport::End(crate::fleet::task::TaskOutcome::Succeeded))),
        ("Job Miss", decide(180, RunDecision::Miss(missed))),
        ("Job Assign", decide(300, RunDecision::Assign(node(1)))),
        ("Job Begin", report(300, RunReport::Begin)),
        ("Job GiveUp", decide(300, RunDecision::GiveUp("no".into()))),
        ("Job Assign", decide(360, RunDecision::Assign(node(1)))),
    ] {
        forms.push((name, codec::encode(&Command::Job(command.clone()))));
        mesh.ok(1, Command::Job(command));
    }
    forms.push(("state with a job", codec::encode(&mesh.fleet)));
    let (jobs, service, person) = (Some(false), "chat".parse().ok(), "ann".to_owned());
    let change = PolicyChange { jobs, service, ..PolicyChange::default() };
    let order = GroupRemoval::Order { group: group.clone(), person: person.clone() };
    for (name, command) in [
        ("SetGroup, level 4", Command::SetGroup { group: group.clone(), change, person }),
        ("RemoveGroup Order", Command::RemoveGroup(order)),
        ("RemoveGroup Cleared", Command::RemoveGroup(GroupRemoval::Cleared(group))),
    ] {
        forms.push((name, codec::encode(&command)));
        mesh.ok(1, command);
    }
    forms.push(("state with a removed group", codec::encode(&mesh.fleet)));
    forms
}

fn forms_of_the_third_level() -> [(&'static str, Vec<u8>); 4] {
    let (mut mesh, level) = (Mesh::new(3, "1"), Level::THIRD);
    let rise = Command::RaiseLevel(crate::fleet::level::Rise { level, person: Some("ann".into()) });
    let (work, person, kind) =
        ("patch".into(), "ann".into(), Some(crate::fleet::maintenance::MaintenanceKind::Upgrade));
    let request =
        Command::RequestMaintenance { node: node(2), work, person, ends_boot: None, kind };
    let (root, _) = test_signer();
    let founder = candidate(trust::founder_certificate(&root, [9; 32], node(1)), 1);
    let found = Command::Found {
        mesh: MeshId(root.public()),
        name: "test".parse().unwrap(),
        founder,
        level,
    };
    mesh.ok(1, rise.clone());
    mesh.ask(1, 1, request.clone()).outcome.unwrap();
    [
        ("Found, level 3", codec::encode(&found)),
        ("RaiseLevel", codec::encode(&rise)),
        ("RequestMaintenance, level 3", codec::encode(&request)),
        ("state, level 3", codec::encode(&mesh.fleet)),
    ]
}
