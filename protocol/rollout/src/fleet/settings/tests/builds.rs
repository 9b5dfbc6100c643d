//! Tests of the variables of builds, and of the reuse of a build.

use proptest::prelude::*;

use super::*;
use crate::agent::balancer::Server;
use crate::agent::journal::Journal;
use crate::agent::remark::{Effect, Remark};
use crate::agent::report::Report;
use crate::agent::report::{Condition, ServiceReport};
use crate::agent::requests::Details;
use crate::agent::visit::{Site, VisitReport, VisitWord};
use crate::fleet::findings::Findings;
use crate::fleet::job::{JobCommand, RunId, RunReport};
use crate::fleet::level::Rise;
use crate::fleet::settings::definition::Builder;
use crate::fleet::settings::edit::Reach;
use baton_base::id::NodeId;
use baton_base::id::{ChunkHash, Nonce};
use baton_base::level::Level;
use baton_base::time::UnixTime;
use baton_release::build::{BuildRecord, Choice, EarlierBuild, Wish};
use baton_release::header::Header;
use baton_spec::service::{Probe, Readiness};

/// Message about a visit, as a node sends it: the number of its variant, and its fields.
#[derive(serde::Serialize)]
struct VisitMessage(u32, GroupName, #[serde(with = "codec::Variant::<5>")] VisitWord);

const RISE: Command = Command::RaiseLevel(Rise { level: Level::FIFTH, person: None });

impl Mesh {
    /// Returns a mesh of the fifth level whose first server is in `staging`, too.
    fn with_staging() -> (Self, GroupName) {
        let (mut mesh, staging) = (Self::defined(), "staging".parse().unwrap());
        mesh.ok(1, RISE);
        mesh.ok(1, definition(&staging, &[1], 9000));
        (mesh, staging)
    }

    fn put_variable(
        &mut self,
        group: &GroupName,
        name: &str,
        value: Option<&str>,
        reach: Reach,
    ) -> Command {
        let (variables, activation) = (
            [(name.to_owned(), value.map(|it| Secret(it.to_owned())))].into(),
            Activation::Deferred,
        );
        let edit = Edit {
            group: group.clone(),
            vars: BTreeMap::new(),
            variables,
            reach: Some(reach),
            activation,
            person: String::new(),
        };
        let seed =
            SecretKey::from_seed(*blake3::hash(&self.fleet.applied().0.to_le_bytes()).as_bytes());
        let command =
            Command::Settings(SettingsCommand::Change(self.fleet.seal(&edit, &seed).unwrap()));
        self.order_as(Rights::all(), command.clone()).unwrap();
        command
    }

    /// Returns the header of a release that is built for a group now.
    fn built_for(&self, group: &GroupName, sources: u8) -> Header {
        let variables = self.fleet.compare_builds(group, Vec::new()).keys();
        let build = Some(BuildRecord {
            sources: ChunkHash([sources; 32]),
            group: group.clone(),
            variables,
            runtimes: [("node".to_owned(), "22.1.0".to_owned())].into(),
        });
        Header { build, ..self.fleet.releases()[&self.new].header.clone() }
    }

    /// Returns whether a server would take a release instead of building for a group.
    fn reuses(&self, server: u8, group: &GroupName, sources: u8, header: &Header) -> bool {
        let earlier = [EarlierBuild {
            is_revoked: false,
            id: self.new,
            service: header.service.clone(),
            version: header.version.clone(),
            sequence: header.sequence,
            origin: None,
            sources: header.build.as_ref().map(|it| it.sources),
            other_values: self.fleet.compare_builds(group, vec![&key(server)]).other_values(header),
        }];
        let wish = Wish {
            is_clean: false,
            service: &header.service,
            version: Some(&header.version),
            origin: None,
            sources: ChunkHash([sources; 32]),
        };
        matches!(wish.choose(&earlier), Choice::Reuse(_))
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
        let (mut mesh, staging) = Mesh::with_staging();
        let web = mesh.group.clone();
        for (name, (value, is_build_only)) in &values {
            mesh.put_variable(&staging, name, Some(value), Reach::Both);
            mesh.put_variable(&web, name, Some(value), if *is_build_only { Reach::Builds } else { Reach::Both });
        }
        let header = mesh.built_for(if is_same_group { &web } else { &staging }, 1);
        mesh.put_variable(&web, "OF_SERVICE", Some("does not count"), Reach::Service);
        prop_assert!(mesh.reuses(1, &web, 1, &header));
        // The second server cannot read the values of staging.
        prop_assert_eq!(mesh.reuses(2, &web, 1, &header), is_same_group);

        let (name, (value, _)) = *chosen.get(&Vec::from_iter(&values));
        let other = format!("{value}x");
        match change {
            0 => {}
            1 => _ = mesh.put_variable(&web, name, Some(&other), Reach::Both),
            2 => _ = mesh.put_variable(&web, name, None, Reach::Both),
            3 => _ = mesh.put_variable(&web, name, Some(value), Reach::Service),
            4 => _ = mesh.put_variable(&web, "NEW", Some(""), Reach::Builds),
            // Both groups agree again, and neither has the value of the build.
            _ => [&web, &staging].into_iter().for_each(|it| _ = mesh.put_variable(it, name, Some(&other), Reach::Both)),
        }
        let sources = if change == 0 { 2 } else { 1 };
        prop_assert!(!mesh.reuses(1, &web, sources, &header));
    }
}

#[test]
fn a_variable_for_builds_only_reaches_no_service_and_restarts_none() {
    let (mut mesh, _) = Mesh::with_staging();
    let web = mesh.group.clone();
    let for_build = |mesh: &Mesh| {
        mesh.fleet.build_variables(&web, &[&key(2)]).remove("KEY").and_then(|(_, it)| Some(it?.0))
    };
    mesh.put_variable(&web, "KEY", Some("token"), Reach::Builds);
    assert!(!mesh.fleet.groups()[&web].needs_new_settings());
    assert_eq!((mesh.given(2), for_build(&mesh)), (None, Some("token".to_owned())));
    mesh.set("rotated", Activation::Now).unwrap();
    assert!(mesh.fleet.groups()[&web].active().is_none());
    assert_eq!((mesh.given(2), for_build(&mesh)), (None, Some("rotated".to_owned())));
    mesh.put_variable(&web, "KEY", None, Reach::Builds);
    assert!(for_build(&mesh).is_none() && mesh.fleet.groups()[&web].settings.keys().is_empty());
}

fn builds_on(group: &GroupName, builder: Builder<NodeId>) -> Command {
    let added = Definition { builder: Some(builder), ..Definition::default() };
    let order = DefinitionOrder { group: group.clone(), added, person: String::new() };
    Command::Settings(SettingsCommand::Define(order))
}

#[test]
fn a_builder_gets_the_values_of_builds_and_no_key() {
    let (mut mesh, staging) = Mesh::with_staging();
    let handed = |mesh: &Mesh, to| {
        let all = mesh.fleet.variables_for_builder(&staging, node(to), &[&key(1)])?;
        Some(Vec::from_iter(all.into_values().map(|(_, it)| it.unwrap().0)))
    };
    let order = builds_on(&staging, Builder::Server(node(2)));
    assert!(mesh.order_as(Rights::for_commands(only("staging")), order.clone()).is_err());
    mesh.order_as(Rights::all(), order).unwrap();
    mesh.put_variable(&staging, "TOKEN", Some("of builds"), Reach::Both);
    mesh.put_variable(&staging, "PASSWORD", Some("of the service"), Reach::Service);
    assert_eq!((handed(&mesh, 2), handed(&mesh, 3)), (Some(vec!["of builds".to_owned()]), None));
    let keys = mesh.fleet.groups()[&staging].settings.keys();
    assert!(keys.values().all(|it| !it.servers.contains_key(&node(2))));
    assert!(mesh.fleet.missing_copies(&staging).is_empty());
    mesh.order_as(Rights::all(), builds_on(&staging, Builder::Any)).unwrap();
    assert_eq!(handed(&mesh, 2), None);
}

#[test]
fn the_forms_of_the_fifth_level_are_pinned() {
    let (mut mesh, _) = Mesh::with_staging();
    let group = mesh.group.clone();
    let change = mesh.put_variable(&group, "KEY", Some("token"), Reach::Builds);
    let run = RunId { group: group.clone(), job: "mail".parse().unwrap(), due: UnixTime(60) };
    let killed = Command::Job(JobCommand::Report(
        run,
        Nonce(0),
        RunReport::Killed((mesh.new, "late".to_owned())),
    ));
    let remark = Remark { effect: Effect::Uncounted, problem: "line".into(), fix: "edit".into() };
    let site = Site { host: Some("shop.example".into()), is_https: true, ..Site::default() };
    let visit =
        VisitReport { doubted: vec!["/".into()], is_unreached: true, ..VisitReport::default() };
    let service = ServiceReport { visit, ..ServiceReport::new(None, Condition::Absent) };
    let report = Report {
        remarks: [(group.clone(), vec![remark])].into(),
        sites: [(group.clone(), site.clone())].into(),
        services: [(group.clone(), service)].into(),
        ..Report::default()
    };
    let details = Details { unanswered: 1, lingering: 2, redirected: 3, slow: 4, log_time: 5 };
    let server = Server {
        address: "10.0.0.1:80".parse().ok(),
        requests: Some(details.into()),
        failing_paths: vec![("GET /".into(), 2)],
        ..Server::up()
    };
    let (uncounted, site) = (Some("line".into()), Some(site));
    let findings = Findings { uncounted, site, redirects_are_meant: true, ..Findings::default() };
    let ready = Readiness { pages: Some(vec!["/a".into()]), ..Readiness::by(Probe::Nothing(())) };
    let values = [
        ("RaiseLevel", codec::encode(&RISE)),
        ("Change", codec::encode(&change)),
        ("builder", codec::encode(&builds_on(&group, Builder::Server(node(2))))),
        ("Killed", codec::encode(&killed)),
        ("header", codec::encode(&mesh.built_for(&group, 1))),
        ("state", codec::encode(&mesh.fleet)),
        ("report", codec::encode(&report)),
        ("server", codec::encode(&server)),
        ("findings", codec::encode(&findings)),
        ("ready", codec::encode(&ready)),
        ("word", codec::encode(&VisitMessage(22, group, VisitWord::Unreached("lb1".into())))),
        ("journal", codec::encode(&Journal { old_front_page: Some(200), ..Journal::default() })),
    ];
    assert!(values.iter().all(|(_, frame)| Level::for_frame(frame) == Level::FIFTH));
    crate::golden::holds("fifth.txt", include_str!("../../../../../golden/fifth.txt"), &values);
}
