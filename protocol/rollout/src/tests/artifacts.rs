//! Tests of plain releases, of seeding before the first rollout, and of activation commands.

use super::{TestCluster, node};
use crate::group::state::{Group, MemberState};
use crate::health::report::FilesReport;
use crate::log::command::{ClusterCommand, NewRollout};
use crate::log::event::CommandRejection;
use crate::release::prefetch::ReleaseCommand;
use crate::rollout::state::{HoldReason, RolloutDirection, RolloutObservations};
use crate::settings::command::SettingsCommand;
use crate::settings::consistency::ConsistencyReport;
use crate::settings::state::{Consistency, Inconsistency};
use baton_base::codec;
use baton_base::id::{GroupName, Incarnation, ReleaseId};
use baton_base::level::Level;
use baton_base::time::UnixTime;
use baton_document::activation::Activation;
use baton_document::policy::{Policy, ZonePolicy};
use baton_document::stored::StoredDocument;
use baton_document::stored_v7::GroupDefinition;
use baton_problem::fix::{Fix, explain};
use baton_release::header::{Header, SourceKind};
use baton_traffic::balancer::ports::Ports;

fn models() -> GroupName {
    "models".parse().unwrap()
}

fn join(has_activation: bool) -> ClusterCommand {
    let (ports, incarnation) = (Ports::default(), Incarnation(1));
    ClusterCommand::JoinGroup { group: models(), ports, incarnation, has_activation }
}

fn prefetch(release: ReleaseId) -> ClusterCommand {
    ClusterCommand::Prefetch(ReleaseCommand { group: models(), release, person: "ann".into() })
}

impl TestCluster {
    fn with_models() -> Self {
        let mut mesh = Self::new(3, "1");
        mesh.complete();
        mesh.submit_ok(1, join(true));
        mesh
    }

    /// Returns the forms that level 8 has for artifacts.
    pub(crate) fn retention_encodings() -> [(&'static str, Vec<u8>); 6] {
        let release = ReleaseId([1; 32]);
        #[derive(serde::Serialize)]
        struct StoredPolicy(#[serde(with = "baton_document::stored_v7::policy")] StoredDocument);
        let policy =
            Policy { keep_releases: Some(3), zones: ZonePolicy::Ignore, ..Policy::default() };
        let policy = StoredPolicy(StoredDocument::default().with_policy(policy));
        [
            ("RemoveRelease", codec::encode(&remove(release))),
            (
                "CheckAndOwner",
                codec::encode(&Activation {
                    check: Some("a".into()),
                    owner: Some("b".into()),
                    ..Default::default()
                }),
            ),
            ("KeepReleases", codec::encode(&policy)),
            (
                "Canary",
                codec::encode(&NewRollout {
                    canary: Some(5),
                    ..Self::new(3, "1").rollback(release)
                }),
            ),
            (
                "Subject",
                codec::encode(&baton_release::origin::Origin {
                    subject: "a".into(),
                    ..Default::default()
                }),
            ),
            ("SeededAhead", codec::encode(&Group { seeded_ahead: vec![release], ..Group::new() })),
        ]
    }

    /// Returns the forms that level 7 has for artifacts, for the test of their encodings.
    fn artifact_encodings() -> [(&'static str, Vec<u8>); 5] {
        let mut mesh = Self::with_models();
        let release = mesh.register_changed(3, |header| header.source_kind = SourceKind::Plain);
        let activation = Activation {
            directory: Some("/srv/model".into()),
            command: Some("load".into()),
            ..Default::default()
        };
        let room = Some((release, Err("full".to_owned())));
        [
            ("JoinGroup", codec::encode(&join(true))),
            ("Prefetch", codec::encode(&prefetch(release))),
            ("Header", codec::encode(&mesh.cluster.releases[&release].header)),
            ("Definition", codec::encode(&GroupDefinition { activation, ..Default::default() })),
            ("FilesReport", codec::encode(&FilesReport { room, ..Default::default() })),
        ]
    }
}

#[test]
fn member_with_an_activation_command_counts_before_its_first_release() {
    let mut mesh = TestCluster::with_models();
    mesh.submit_ok(2, join(false));
    let state = |mesh: &TestCluster| mesh.cluster.groups()[&models()].members[&node(2)].state;
    assert_eq!(state(&mesh), MemberState::New);
    mesh.submit_ok(2, join(true));
    assert_eq!(state(&mesh), MemberState::Counted);
}

#[test]
fn seeded_release_is_fetched_and_binds_the_group_to_nothing() {
    let mut mesh = TestCluster::with_models();
    let [first, second] = [(3, "weights"), (4, "rules")].map(|(sequence, service)| {
        mesh.register_changed(sequence, |header| header.service = service.parse().unwrap())
    });
    let fetched =
        |mesh: &TestCluster| [first, second].map(|it| mesh.cluster.is_fetched_by(&models(), it));
    assert_eq!(fetched(&mesh), [false, false]);
    mesh.submit_ok(1, prefetch(first));
    assert_eq!(fetched(&mesh), [true, false]);
    mesh.submit_ok(1, prefetch(second));
    assert_eq!(fetched(&mesh), [false, true]);
    assert!(mesh.cluster.groups()[&models()].rollouts.is_empty());
    assert!(mesh.submit(1, prefetch(ReleaseId([9; 32]))).outcome.is_err());
}

#[test]
fn group_that_has_had_a_baton_toml_takes_no_plain_release() {
    let mesh = TestCluster::with_models();
    let allows = |name: &GroupName| mesh.cluster.allows_plain_release(&mesh.cluster.groups()[name]);
    assert!(allows(&models()) && !allows(&mesh.group));
}

impl TestCluster {
    fn register_plain(&mut self, sequence: u64) -> ReleaseId {
        self.register_changed(sequence, |header| {
            (header.service, header.source_kind) = ("models".parse().unwrap(), SourceKind::Plain)
        })
    }

    /// Records a release as the models' latest, as the end of its rollout does.
    fn assume_completed(&mut self, release: ReleaseId) {
        let Header { service, sequence, .. } = self.cluster.releases[&release].header.clone();
        let group = self.cluster.group_mut(&models()).unwrap();
        (group.stable, group.service, group.sequence) =
            (Some(release), Some(service), Some(sequence));
        group.completed.push(release);
    }

    fn check_forward(&self, name: &GroupName, release: ReleaseId) -> Result<(), CommandRejection> {
        let group = &self.cluster.groups()[name];
        let rollout = NewRollout {
            group: name.clone(),
            release,
            expected_generation: group.generation,
            direction: RolloutDirection::Forward,
            skips_error_guard: false,
            allow_downtime: true,
            person: "ann".into(),
            canary: None,
        };
        self.cluster.check_rollout(group, &rollout, UnixTime(0))
    }
}

fn remove(release: ReleaseId) -> ClusterCommand {
    ClusterCommand::RemoveRelease(ReleaseCommand { group: models(), release, person: "ann".into() })
}

#[test]
fn log_refuses_a_plain_release_for_a_group_that_runs_a_service() {
    let mut mesh = TestCluster::with_models();
    let release = mesh.register_changed(9, |header| header.source_kind = SourceKind::Plain);
    let rejection = mesh.check_forward(&mesh.group, release).unwrap_err().to_string();
    assert!(rejection.contains("runs a service"), "{rejection}");
}

#[test]
fn seeded_release_outlives_a_hotfix_and_an_old_release_cannot_be_replayed() {
    let mut mesh = TestCluster::with_models();
    let [old, first, seeded, hotfix] = [3, 4, 5, 6].map(|sequence| mesh.register_plain(sequence));
    mesh.assume_completed(first);
    mesh.submit_ok(1, prefetch(seeded));
    mesh.assume_completed(hotfix);
    mesh.submit_ok(1, prefetch(old));
    assert_eq!(mesh.check_forward(&models(), seeded), Ok(()));
    assert!(matches!(mesh.check_forward(&models(), old), Err(CommandRejection::NotForward(_))));
    assert_eq!(mesh.cluster.release_history(&models()).unwrap().seeded_ahead, [seeded]);

    assert!(mesh.submit(1, remove(hotfix)).outcome.is_err());
    mesh.submit_ok(1, remove(seeded));
    assert_eq!(mesh.cluster.abandoned_releases(), [seeded]);
    assert_eq!(mesh.register_plain(5), seeded);
    assert!(matches!(mesh.check_forward(&models(), seeded), Err(CommandRejection::NotForward(_))));
}

#[test]
fn group_keeps_two_plain_releases_or_as_many_as_its_policy_says() {
    let mut mesh = TestCluster::with_models();
    for sequence in 3..15 {
        let release = mesh.register_plain(sequence);
        mesh.assume_completed(release);
    }
    for (keep_releases, earlier_count) in [(None, 1), (Some(1), 0), (Some(10), 9)] {
        mesh.cluster.group_mut(&models()).unwrap().document.policy.keep_releases = keep_releases;
        let history = mesh.cluster.release_history(&models()).unwrap();
        assert_eq!(history.rollback_targets.len(), earlier_count);
    }
}

#[test]
fn level_7_encodings_are_stable() {
    let consistency_command = |consistency| {
        let (group, person) = ("web".parse().unwrap(), String::new());
        let report =
            ConsistencyReport { group, node: node(2), snippets_key: None, consistency, person };
        ClusterCommand::Settings(SettingsCommand::Parity(report))
    };
    let values = [
        (
            "Files",
            codec::encode(&consistency_command(Consistency::Lacks(Inconsistency::Files(
                "/srv".to_owned(),
            )))),
        ),
        (
            "Pause",
            codec::encode(
                &HoldReason::Other.pause(explain("no").suggest(": ", Fix::doctor().on("lb1"))),
            ),
        ),
        (
            "Observations",
            codec::encode(&RolloutObservations {
                missing_routes: vec!["GET /".to_owned()],
                ..Default::default()
            }),
        ),
        ("Needed", codec::encode(&consistency_command(Consistency::Needed(())))),
    ];
    let values = [&values[..], &TestCluster::artifact_encodings()].concat();
    assert!(values.iter().all(|(_, frame)| Level::for_frame(frame) == Level(7)));
    crate::golden::assert_matches(
        "seventh.txt",
        include_str!("../../../golden/seventh.txt"),
        &values,
    );
}
