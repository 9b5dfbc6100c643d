//! Golden tests that pin the stored encoding of the commands. The frozen data of each release
//! pins that of the state.

use core::time::Duration;

use super::{TestCluster, candidate, key, new_token, node, test_signer};
use crate::log::command::{CloseProof, ClusterCommand, Decision, RolloutOperation, RolloutVerdict};
use crate::log::event::CommandRejection;
use crate::log::signed_command::{CommandAuthor, LogCommand, SignedCommand};
use crate::maintenance::state::WorkState;
use crate::permit::state::{PermitKind, PermitPhase};
use baton_base::codec;
use baton_base::id::{Incarnation, KeyId, LogIndex, MeshId, Nonce};
use baton_base::level::Level;
use baton_base::time::UnixTime;
use baton_document::stored_v7::PolicyChange;
use baton_mesh::trust;
use baton_mesh::trust::certificate::ServerRights;
use baton_mesh::trust::credential::SignedCredential;
use baton_mesh::trust::takeover::{SignedTakeover, Takeover};

/// Returns the encoded commands about crashes, errors and rollbacks.
fn health_and_rollback_encodings() -> Vec<(&'static str, Vec<u8>)> {
    use crate::health::state::{CrashReport, HealthRecord};
    use crate::rollout::rollback::RollbackLimitsCommand;
    use crate::rollout::state::{RollbackLimits, RolloutObservations};
    use baton_guard::alarm::AlarmKind;
    use baton_guard::record::{ErrorRecord, GuardResult};
    use baton_guard::request_counts::RequestCount;

    let mut mesh = TestCluster::new(3, "1");
    mesh.skip_entry();
    let rise = ClusterCommand::RaiseLevel(crate::log::command::LevelRaise {
        level: Level(4),
        person: None,
    });
    let (group, rollout) = (mesh.group.clone(), mesh.rollout);
    let crash = CrashReport { count: 3, release: mesh.new_release, reason: "no".into() };
    let health = HealthRecord {
        causes: Default::default(),
        group: group.clone(),
        alarms: [(AlarmKind::CrashLoop, "no".to_owned())].into(),
        crashes: [(node(2), (Incarnation(1), crash))].into(),
    };
    let count = RequestCount { refused: 2, ..RequestCount::new(9, 1) };
    let errors = ErrorRecord {
        before_rollout: count,
        previous_release: count,
        release: count,
        result: GuardResult::Failed,
    };
    let findings = RolloutObservations {
        error_record: Some(errors),
        has_failed: true,
        unreachable_servers: [node(3)].into(),
        can_switch_files: true,
        ..RolloutObservations::default()
    };
    let decision = Decision {
        verdict: Some(RolloutVerdict::Retry(())),
        observations: findings,
        ..mesh.decision()
    };
    let limits = RollbackLimits { max_unavailable: Some(2), allow_downtime: true };
    let limits =
        RollbackLimitsCommand { group: group.clone(), rollout, limits, person: "ann".into() };
    let (expected, servers) = (baton_base::id::Generation(7), [node(3)].into());
    let stale = crate::log::command::CatchUp {
        group: group.clone(),
        expected_generation: expected,
        servers,
    };
    let presence = crate::group::absence::PresenceChange { group, node: node(3), is_absent: true };
    let dismissal =
        crate::member::departure::Departure::Dismiss { node: node(3), person: "ann".into() };
    vec![
        ("RaiseLevel, level 4", codec::encode(&rise)),
        ("RecordHealth", codec::encode(&ClusterCommand::RecordHealth(health))),
        ("Decide, level 4", codec::encode(&ClusterCommand::Decide(decision))),
        ("LimitRollback", codec::encode(&ClusterCommand::LimitRollback(limits))),
        ("CatchUp", codec::encode(&ClusterCommand::CatchUp(stale))),
        ("SetPresence", codec::encode(&ClusterCommand::SetPresence(presence))),
        ("Depart", codec::encode(&ClusterCommand::Depart(dismissal))),
    ]
}

/// Covers every command, as it is stored in logs.
#[test]
fn command_encodings_match_golden_file() {
    let mut mesh = TestCluster::new(5, "1");
    let (group, person) = (mesh.group.clone(), "ann".to_owned());
    let addresses = vec!["n1.example:7400".parse().unwrap()];
    mesh.submit_ok(
        1,
        ClusterCommand::Describe { addresses, incarnation: Incarnation(1), zone: None },
    );
    mesh.submit_ok(1, ClusterCommand::AllotVoter { node: node(2) });
    mesh.submit_ok(5, ClusterCommand::Live { incarnation: Incarnation(2) });
    let incarnation = Incarnation(2);
    mesh.submit_ok(
        5,
        ClusterCommand::WatchBalancer { group: group.clone(), on: true, incarnation },
    );
    let incarnation = Incarnation(1);
    mesh.grant(&[2], PermitKind::Restart, &[]).unwrap();
    mesh.begin(2).unwrap();
    let (permit, release) = (mesh.permit(2), mesh.new_release);
    mesh.submit_ok(
        2,
        ClusterCommand::Fail {
            permit,
            incarnation,
            release,
            reason: "no".into(),
            settings: Default::default(),
        },
    );
    assert!(mesh.steer(RolloutOperation::Promote).is_err(), "no server has the release");
    for order in [RolloutOperation::Pause, RolloutOperation::Resume, RolloutOperation::Rollback] {
        mesh.steer(order).unwrap();
    }
    mesh.begin(2).unwrap();
    let (release, rollout) =
        (mesh.cluster.permits()[&permit].step().unwrap().release, mesh.rollout);
    mesh.submit_ok(
        2,
        ClusterCommand::Close {
            permit,
            incarnation,
            proof: CloseProof::Ready { release, rollout, settings: Default::default() },
        },
    );
    mesh.steer(RolloutOperation::Abort).unwrap();
    mesh.roll_out(mesh.new_release);
    mesh.grant(&[3], PermitKind::Repair, &[]).unwrap();
    let permit = mesh.permit(3);
    mesh.submit_ok(3, ClusterCommand::Close { permit, incarnation, proof: CloseProof::NeverBegan });
    mesh.grant(&[3], PermitKind::Restart, &[]).unwrap();
    mesh.begin(3).unwrap();
    let permit = mesh.permit(3);
    let PermitPhase::Begun { nonce: begun, .. } = mesh.cluster.permits()[&permit].phase else {
        panic!("it has begun")
    };
    mesh.submit_ok(
        3,
        ClusterCommand::Close {
            permit,
            incarnation,
            proof: CloseProof::Serves { release, begin_nonce: begun },
        },
    );
    mesh.grant(&[3], PermitKind::Restart, &[]).unwrap();
    let permit = mesh.permit(3);
    let (fenced, reason) = (true, "gone".to_owned());
    let phase = mesh.cluster.permits()[&permit].phase;
    mesh.submit_ok(
        1,
        ClusterCommand::Override { permit, phase, fenced, reason, person: person.clone() },
    );
    let (node, on) = (node(4), true);
    mesh.submit_ok(
        1,
        ClusterCommand::Quarantine { group: group.clone(), node, on, person: person.clone() },
    );
    for verdict in [
        RolloutVerdict::Advance,
        RolloutVerdict::Block { hold: None, fixes: Vec::new(), reason: "no".into() },
        RolloutVerdict::Unblock,
        RolloutVerdict::Pause { hold: None, fixes: Vec::new(), reason: "no".into() },
        RolloutVerdict::Rollback { reason: "no".into() },
    ] {
        let decision = Decision { verdict: Some(verdict), ..mesh.decision() };
        mesh.submit_ok(1, ClusterCommand::Decide(decision));
    }
    mesh.submit_ok(1, ClusterCommand::Remove { node, person: person.clone() });
    let changed = Some("COLOR".to_owned());
    mesh.submit_ok(
        5,
        ClusterCommand::Outdated {
            group: group.clone(),
            changed_settings: changed,
            incarnation: Incarnation(2),
        },
    );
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
        mesh.submit_ok(1, ClusterCommand::ReportWork { node, maintenance, state, person });
    }
    let permit = mesh.permit(2);
    assert!(
        mesh.submit(1, ClusterCommand::Close { permit, incarnation, proof: CloseProof::Restored })
            .outcome
            .is_err()
    );
    mesh.submit_ok(
        2,
        ClusterCommand::Close { permit, incarnation, proof: CloseProof::LeftUnready },
    );
    mesh.steer(RolloutOperation::Abort).unwrap();
    let expected = mesh.cluster.groups()[&group].generation;
    mesh.submit_ok(
        1,
        ClusterCommand::Restart { group, expected_generation: expected, person, only_node: None },
    );
    let (group, rollout, task) = (mesh.group.clone(), mesh.rollout, "migrate".parse().unwrap());
    let (permit, is_done, person) = (None, true, "ann".into());
    let settle = ClusterCommand::SettleTask { group, rollout, task, permit, is_done, person };
    assert!(matches!(mesh.submit(1, settle).outcome, Err(CommandRejection::Unknown(_))));
    let (root, signer) = test_signer();
    let credential = SignedCredential::issue(&root, &signer.credential().revocation());
    mesh.submit_ok(1, ClusterCommand::SetCredential { credential, person: "ann".into() });
    let token = new_token(9, 1, ServerRights::all());
    let (id, grant) = (KeyId(key(9).public()), token.signed_grant());
    mesh.submit_ok(1, ClusterCommand::AnnounceToken { grant, person: "ann".into() });
    mesh.submit_ok(1, ClusterCommand::WithdrawToken { token: id, person: "ann".into() });
    let rights = ServerRights::all();
    mesh.submit_ok(
        1,
        ClusterCommand::ExtendRights { node: self::node(2), rights, person: "ann".into() },
    );
    let (voter, lost) = (self::node(1), [self::node(3)].into());
    let takeover = Takeover {
        mesh: MeshId(root.public()),
        voter,
        start_index: LogIndex(9),
        lost_servers: lost,
    };
    let takeover = SignedTakeover::issue(&root, &takeover);
    mesh.submit_ok(1, ClusterCommand::TakeOver { takeover, person: "ann".into() });
    assert!(!mesh.cluster.members().contains_key(&self::node(3)));
    let mut values: Vec<_> = mesh
        .commands
        .iter()
        .map(|(name, bytes)| (name.trim_end_matches("V7"), bytes.clone()))
        .collect();
    values[0].1 = found(Level::LOWEST);
    let author =
        CommandAuthor { mesh: MeshId(root.public()), key: &key(1), operator: Some(&signer) };
    let order = ClusterCommand::Remove { node, person: "ann".into() };
    let signed = SignedCommand::sign(author, 1, LogIndex(2), order);
    let in_log = LogCommand { signed, at: UnixTime(50), rejection: Some("gone".into()) };
    values.push(("log-command", codec::encode(&in_log)));
    values.extend(level_3_encodings());
    values.extend(job_and_removal_encodings());
    values.extend(health_and_rollback_encodings());
    crate::golden::assert_matches(
        "commands.txt",
        include_str!("../../../golden/commands.txt"),
        &values,
    );
}

fn job_and_removal_encodings() -> Vec<(&'static str, Vec<u8>)> {
    use crate::group::removal::GroupRemoval;
    use crate::job::state::{JobCommand, MissedRuns, RunDecision, RunId, RunReport};

    let mut mesh = TestCluster::new(3, "1");
    mesh.skip_entry();
    mesh.steer(RolloutOperation::Abort).unwrap();
    let (name, schedule) = ("mail".parse().unwrap(), "* * * * *".parse().unwrap());
    let title = baton_spec::job::JobSummary { name, schedule, timeout: Duration::from_secs(9) };
    let release = mesh.register_changed(3, |header| header.jobs.push(title));
    mesh.roll_out(release);
    mesh.complete();
    let group = mesh.group.clone();
    let run =
        |due| RunId { group: group.clone(), job: "mail".parse().unwrap(), due: UnixTime(due) };
    let decide = |due, decision| JobCommand::Decide(run(due), decision);
    let report = |due, report| JobCommand::Report(run(due), Nonce(5), report);
    let missed = MissedRuns { until: UnixTime(240), count: Some(2), reason: "no".into() };
    let mut encodings = Vec::new();
    for (name, command) in [
        ("Job Plan", JobCommand::Plan(group.clone())),
        ("Job Assign", decide(60, RunDecision::Assign(node(1)))),
        ("Job Begin", report(60, RunReport::Begin)),
        ("Job Return", report(60, RunReport::Return)),
        ("Job Begin", report(60, RunReport::Begin)),
        ("Job Skip", decide(120, RunDecision::Skip)),
        ("Job End", report(60, RunReport::End(crate::task::state::TaskOutcome::Succeeded))),
        ("Job Miss", decide(180, RunDecision::Miss(missed))),
        ("Job Assign", decide(300, RunDecision::Assign(node(1)))),
        ("Job Begin", report(300, RunReport::Begin)),
        ("Job GiveUp", decide(300, RunDecision::GiveUp("no".into()))),
        ("Job Assign", decide(360, RunDecision::Assign(node(1)))),
    ] {
        encodings.push((name, codec::encode(&ClusterCommand::Job(command.clone()))));
        mesh.submit_ok(1, ClusterCommand::Job(command));
    }
    let (jobs, service, person) = (Some(false), "chat".parse().ok(), "ann".to_owned());
    let change = PolicyChange { jobs, service, ..PolicyChange::default() };
    let order = GroupRemoval::Order { group: group.clone(), person: person.clone() };
    for (name, command) in [
        (
            "SetGroup, level 4",
            ClusterCommand::SetGroupV7(crate::group::stored_v7::SetGroup {
                group: group.clone(),
                change,
                person,
            }),
        ),
        ("RemoveGroup Order", ClusterCommand::RemoveGroup(order)),
        ("RemoveGroup Cleared", ClusterCommand::RemoveGroup(GroupRemoval::Cleared(group))),
    ] {
        encodings.push((name, codec::encode(&command)));
        mesh.submit_ok(1, command);
    }
    encodings
}

fn level_3_encodings() -> [(&'static str, Vec<u8>); 3] {
    let level = Level(3);
    let rise = ClusterCommand::RaiseLevel(crate::log::command::LevelRaise {
        level,
        person: Some("ann".into()),
    });
    let (work, person, kind) =
        ("patch".into(), "ann".into(), Some(crate::maintenance::state::MaintenanceKind::Upgrade));
    let request =
        ClusterCommand::RequestMaintenance { node: node(2), work, person, ends_boot: None, kind };
    [
        ("Found, level 3", found(level)),
        ("RaiseLevel", codec::encode(&rise)),
        ("RequestMaintenance, level 3", codec::encode(&request)),
    ]
}

fn found(level: Level) -> Vec<u8> {
    let (root, _) = test_signer();
    let founder = candidate(trust::founder_certificate(&root, [9; 32], node(1)), 1);
    let (mesh, name) = (MeshId(root.public()), "test".parse().unwrap());
    codec::encode(&ClusterCommand::Found { mesh, name, founder, level })
}
