//! Tests of the variables of builds, and of the reuse of a build.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::{definition, only};
use crate::group::stored_v7::DefineGroup;
use crate::health::report::{HealthReport, ServiceCondition, ServiceReport};
use crate::job::state::{JobCommand, RunId, RunReport};
use crate::log::command::{ClusterCommand, LevelRaise};
use crate::permit::journal::Journal;
use crate::rollout::state::RolloutObservations;
use crate::settings::command::{SettingsActivation, SettingsCommand};
use crate::settings::edit::SettingsEdit;
use crate::settings::state::VariableScope;
use crate::tests::{TestCluster, key, node};
use baton_base::codec::{self, Variant};
use baton_base::id::{ChunkHash, GroupName, NodeId, Nonce};
use baton_base::level::Level;
use baton_base::secret::Secret;
use baton_base::time::UnixTime;
use baton_document::stored_v7::BuildLocation;
use baton_document::stored_v7::GroupDefinition;
use baton_guard::request_counts::Details;
use baton_mesh::trust::credential::Rights;
use baton_mesh::trust::key::SecretKey;
use baton_release::build::{BuildDecision, BuildRecord, BuildRequest, EarlierBuild};
use baton_release::header::Header;
use baton_spec::service::{Readiness, ReadinessProbe};
use baton_traffic::balancer::config_warning::{BalancerConfigWarning, ConfigImpact};
use baton_traffic::balancer::reading::BackendServer;
use baton_traffic::visit::{BalancerSite, VisitMessage, VisitReport};

/// Message about a visit, as a node sends it: the number of its variant, and its fields.
#[derive(serde::Serialize)]
struct VisitEnvelope(u32, GroupName, #[serde(with = "Variant::<5>")] VisitMessage);

const RAISE_TO_LEVEL_5: ClusterCommand =
    ClusterCommand::RaiseLevel(LevelRaise { level: Level(5), person: None });

impl TestCluster {
    /// Returns a cluster at level 5 whose first server is also in the group `staging`.
    fn with_staging() -> (Self, GroupName) {
        let (mut mesh, staging) = (Self::with_definition(), "staging".parse().unwrap());
        mesh.skip_entry();
        mesh.submit_ok(1, definition(&staging, &[1], 9000));
        (mesh, staging)
    }

    fn put_variable(
        &mut self,
        group: &GroupName,
        name: &str,
        value: Option<&str>,
        reach: VariableScope,
    ) -> ClusterCommand {
        let (variables, activation) = (
            [(name.to_owned(), value.map(|it| Secret(it.to_owned())))].into(),
            SettingsActivation::Deferred,
        );
        let edit = SettingsEdit {
            for_builds: Default::default(),
            group: group.clone(),
            vars: BTreeMap::new(),
            variables,
            scope: Some(reach),
            activation,
            person: String::new(),
        };
        let seed =
            SecretKey::from_seed(*blake3::hash(&self.cluster.applied().0.to_le_bytes()).as_bytes());
        let command = ClusterCommand::Settings(SettingsCommand::Change(
            self.cluster.seal(&edit, &seed).unwrap(),
        ));
        self.submit_with_rights(Rights::all(), command.clone()).unwrap();
        command
    }

    /// Returns the header of a release that is built for a group now.
    fn built_for(&self, group: &GroupName, sources: u8) -> Header {
        let variables = self.cluster.compare_builds(group, Vec::new()).keys();
        let build = Some(BuildRecord {
            sources: ChunkHash([sources; 32]),
            group: group.clone(),
            variables,
            runtimes: [("node".to_owned(), "22.1.0".to_owned())].into(),
        });
        Header { build, ..self.cluster.releases()[&self.new_release].header.clone() }
    }

    /// Returns whether `server` would reuse the release with `header` instead of building for
    /// `group`.
    fn reuses(&self, server: u8, group: &GroupName, sources: u8, header: &Header) -> bool {
        let earlier = [EarlierBuild {
            is_revoked: false,
            id: self.new_release,
            service: header.service.clone(),
            version: header.version.clone(),
            sequence: header.sequence,
            origin: None,
            sources: header.build.as_ref().map(|it| it.sources),
            other_values: self
                .cluster
                .compare_builds(group, vec![&key(server)])
                .changed_variables(header),
        }];
        let wish = BuildRequest {
            forces_rebuild: false,
            service: &header.service,
            version: Some(&header.version),
            origin: None,
            sources: ChunkHash([sources; 32]),
        };
        matches!(wish.choose(&earlier), BuildDecision::Reuse(_))
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_build_is_reused_exactly_if_none_of_its_inputs_has_changed(
        values in proptest::collection::btree_map("[A-C]", ("[a-z]{0,8}", any::<bool>()), 1..4),
        is_same_group: bool,
        change in 0..6,
        chosen: prop::sample::Index,
    ) {
        let (mut mesh, staging) = TestCluster::with_staging();
        let web = mesh.group.clone();
        for (name, (value, is_build_only)) in &values {
            mesh.put_variable(&staging, name, Some(value), VariableScope::Both);
            mesh.put_variable(&web, name, Some(value), if *is_build_only { VariableScope::Builds } else { VariableScope::Both });
        }
        let header = mesh.built_for(if is_same_group { &web } else { &staging }, 1);
        mesh.put_variable(&web, "OF_SERVICE", Some("does not count"), VariableScope::Service);
        prop_assert!(mesh.reuses(1, &web, 1, &header));
        // The second server cannot read the values of staging.
        prop_assert_eq!(mesh.reuses(2, &web, 1, &header), is_same_group);

        let (name, (value, _)) = *chosen.get(&Vec::from_iter(&values));
        let other = format!("{value}x");
        match change {
            0 => {}
            1 => _ = mesh.put_variable(&web, name, Some(&other), VariableScope::Both),
            2 => _ = mesh.put_variable(&web, name, None, VariableScope::Both),
            3 => _ = mesh.put_variable(&web, name, Some(value), VariableScope::Service),
            4 => _ = mesh.put_variable(&web, "NEW", Some(""), VariableScope::Builds),
            // Both groups agree again, and neither has the value of the build.
            _ => [&web, &staging].into_iter().for_each(|group| _ = mesh.put_variable(group, name, Some(&other), VariableScope::Both)),
        }
        let sources = if change == 0 { 2 } else { 1 };
        prop_assert!(!mesh.reuses(1, &web, sources, &header));
    }
}

#[test]
fn build_only_variable_reaches_no_service_and_restarts_none() {
    let (mut mesh, _) = TestCluster::with_staging();
    let web = mesh.group.clone();
    let for_build = |mesh: &TestCluster| {
        mesh.cluster.build_variables(&web, &[&key(2)]).remove("KEY").and_then(|(_, it)| Some(it?.0))
    };
    mesh.put_variable(&web, "KEY", Some("token"), VariableScope::Builds);
    assert!(!mesh.cluster.groups()[&web].needs_new_settings());
    assert_eq!((mesh.start_value(2), for_build(&mesh)), (None, Some("token".to_owned())));
    mesh.set("rotated", SettingsActivation::Now).unwrap();
    assert!(mesh.cluster.groups()[&web].active_rollout().is_none());
    assert_eq!((mesh.start_value(2), for_build(&mesh)), (None, Some("rotated".to_owned())));
    mesh.put_variable(&web, "KEY", None, VariableScope::Builds);
    assert!(for_build(&mesh).is_none() && mesh.cluster.groups()[&web].settings.keys().is_empty());
}

fn builds_on(group: &GroupName, builder: BuildLocation<NodeId>) -> ClusterCommand {
    let added = GroupDefinition { builder: Some(builder), ..GroupDefinition::default() };
    let order = DefineGroup { group: group.clone(), added, person: String::new() };
    ClusterCommand::Settings(SettingsCommand::DefineV7(order))
}

#[test]
fn a_builder_gets_the_values_of_builds_and_no_key() {
    let (mut mesh, staging) = TestCluster::with_staging();
    let handed = |mesh: &TestCluster, to| {
        let all = mesh.cluster.variables_for_builder(&staging, node(to), &[&key(1)])?;
        Some(Vec::from_iter(all.into_values().map(|(_, it)| it.unwrap().0)))
    };
    let order = builds_on(&staging, BuildLocation::Server(node(2)));
    assert!(mesh.submit_with_rights(Rights::for_commands(only("staging")), order.clone()).is_err());
    mesh.submit_with_rights(Rights::all(), order).unwrap();
    mesh.put_variable(&staging, "TOKEN", Some("of builds"), VariableScope::Both);
    mesh.put_variable(&staging, "PASSWORD", Some("of the service"), VariableScope::Service);
    assert_eq!((handed(&mesh, 2), handed(&mesh, 3)), (Some(vec!["of builds".to_owned()]), None));
    let keys = mesh.cluster.groups()[&staging].settings.keys();
    assert!(keys.values().all(|it| !it.servers.contains_key(&node(2))));
    assert!(mesh.cluster.missing_copies(&staging).is_empty());
    mesh.submit_with_rights(Rights::all(), builds_on(&staging, BuildLocation::Any)).unwrap();
    assert_eq!(handed(&mesh, 2), None);
}

#[test]
fn level_5_encodings_match_golden_file() {
    let (mut mesh, _) = TestCluster::with_staging();
    let group = mesh.group.clone();
    let change = mesh.put_variable(&group, "KEY", Some("token"), VariableScope::Builds);
    let run = RunId { group: group.clone(), job: "mail".parse().unwrap(), due: UnixTime(60) };
    let killed = ClusterCommand::Job(JobCommand::Report(
        run,
        Nonce(0),
        RunReport::Killed((mesh.new_release, "late".to_owned())),
    ));
    let remark = BalancerConfigWarning {
        impact: ConfigImpact::Uncounted,
        problem: "line".into(),
        fix: "edit".into(),
    };
    let site = BalancerSite {
        host: Some("shop.example".into()),
        is_https: true,
        ..BalancerSite::default()
    };
    let visit = VisitReport {
        failing_pages: vec!["/".into()],
        is_unreached: true,
        ..VisitReport::default()
    };
    let service = ServiceReport { visit, ..ServiceReport::new(None, ServiceCondition::Absent) };
    let report = HealthReport {
        config_warnings: [(group.clone(), vec![remark])].into(),
        sites: [(group.clone(), site.clone())].into(),
        services: [(group.clone(), service)].into(),
        ..HealthReport::default()
    };
    let details = Details { unanswered: 1, lingering: 2, redirected: 3, slow: 4, log_time: 5 };
    let server = BackendServer {
        address: "10.0.0.1:80".parse().ok(),
        requests: Some(details.into()),
        failing_paths: vec![("GET /".into(), 2)],
        ..BackendServer::up()
    };
    let (uncounted, site) = (Some("line".into()), Some(site));
    let findings = RolloutObservations {
        request_hiding_config_line: uncounted,
        site,
        are_redirects_intended: true,
        ..RolloutObservations::default()
    };
    let ready = Readiness {
        pages: Some(vec!["/a".into()]),
        ..Readiness::with_probe(ReadinessProbe::Nothing(()))
    };
    let values = [
        ("RaiseLevel", codec::encode(&RAISE_TO_LEVEL_5)),
        ("Change", codec::encode(&change)),
        ("builder", codec::encode(&builds_on(&group, BuildLocation::Server(node(2))))),
        ("Killed", codec::encode(&killed)),
        ("header", codec::encode(&mesh.built_for(&group, 1))),
        ("report", codec::encode(&report)),
        ("server", codec::encode(&server)),
        ("findings", codec::encode(&findings)),
        ("ready", codec::encode(&ready)),
        ("word", codec::encode(&VisitEnvelope(22, group, VisitMessage::Unreached("lb1".into())))),
        (
            "journal",
            codec::encode(&Journal { old_front_page_status: Some(200), ..Journal::default() }),
        ),
    ];
    assert!(values.iter().all(|(_, frame)| Level::for_frame(frame) == Level(5)));
    crate::golden::assert_matches(
        "fifth.txt",
        include_str!("../../../../golden/fifth.txt"),
        &values,
    );
}
