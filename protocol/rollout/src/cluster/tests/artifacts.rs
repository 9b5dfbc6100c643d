//! Tests of plain releases, of seeding before the first rollout, and of activation commands.

use super::*;
use crate::agent::report::FilesReport;
use crate::cluster::document::activation::Activation;
use crate::cluster::group::MemberState;
use crate::cluster::prefetch::PrefetchCommand;
use crate::cluster::settings::definition::GroupDefinition;

fn models() -> GroupName {
    "models".parse().unwrap()
}

fn join(has_activation: bool) -> ClusterCommand {
    let (ports, incarnation) = (Ports::default(), Incarnation(1));
    ClusterCommand::JoinGroup { group: models(), ports, incarnation, has_activation }
}

fn prefetch(release: ReleaseId) -> ClusterCommand {
    ClusterCommand::Prefetch(PrefetchCommand { group: models(), release, person: "ann".into() })
}

impl TestCluster {
    fn with_models() -> Self {
        let mut mesh = Self::new(3, "1");
        mesh.complete();
        mesh.submit_ok(1, join(true));
        mesh
    }

    /// Returns the forms that level 7 has for artifacts, for the test of their encodings.
    pub(crate) fn artifact_encodings() -> [(&'static str, Vec<u8>); 5] {
        let mut mesh = Self::with_models();
        let release = mesh.register_changed(3, |header| header.is_plain = true);
        let activation =
            Activation { directory: Some("/srv/model".into()), command: Some("load".into()) };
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
