//! Tests of the level 6 rules: repeated commands, retries, and consent to downtime.

use super::{TestCluster, key, node, test_signer};
use crate::group::stored_v7::DefineGroup;
use crate::log::command::{
    CloseProof, ClusterCommand, Decision, NewRollout, RolloutOperation, RolloutVerdict,
};
use crate::permit::state::PermitKind;
use crate::rollout::state::{Rollout, RolloutDirection, RolloutObservations, RouteCoverage};
use crate::settings::command::SettingsCommand;
use crate::task::state::TaskOutcome;
use baton_base::codec;
use baton_base::level::Level;
use baton_document::policy::cap::CapError;
use baton_document::stored_v7::GroupDefinition;
use baton_guard::record::{ErrorRecord, GuardResult};
use baton_guard::routes::counts::{RequestOutcome, RouteCount};
use baton_mesh::trust::credential::{Permission, Rights, Scope, Signer};
use baton_spec::task::{TaskSummary, TaskTime};
use baton_traffic::balancer::reading::BackendServer;
use baton_traffic::visit::real_site::{ServingRelease, SiteVisitRequest, SiteVisitResult};
use baton_traffic::visit::{VisitMessage, VisitResponse, VisitResult};

impl TestCluster {
    fn same_deployment(&self) -> NewRollout {
        NewRollout { direction: RolloutDirection::Forward, ..self.rollback(self.new_release) }
    }

    fn deploy_again(&mut self) -> Rollout {
        self.submit_ok(1, ClusterCommand::CreateRollout(self.same_deployment()));
        let rollout = self.cluster.groups()[&self.group].active_rollout().unwrap().clone();
        assert_eq!(rollout.id, self.rollout);
        rollout
    }
}

#[test]
fn repeated_deployment_overrules_neither_an_admin_nor_the_error_guard() {
    let mut mesh = TestCluster::new(3, "1");
    mesh.steer(RolloutOperation::Pause).unwrap();
    assert!(!mesh.deploy_again().may_start());
    mesh.steer(RolloutOperation::Resume).unwrap();
    mesh.steer(RolloutOperation::Resume).unwrap();

    let (before, previous, release) = Default::default();
    let errors = Some(ErrorRecord {
        before_rollout: before,
        previous_release: previous,
        release,
        result: GuardResult::Failed,
    });
    let findings = RolloutObservations {
        error_record: errors,
        has_failed: true,
        ..RolloutObservations::default()
    };
    let verdict =
        Some(RolloutVerdict::Pause { hold: None, fixes: Vec::new(), reason: "errors".to_owned() });
    mesh.submit_ok(
        1,
        ClusterCommand::Decide(Decision { verdict, observations: findings, ..mesh.decision() }),
    );
    assert!(!mesh.deploy_again().may_start());
    mesh.submit_ok(
        1,
        ClusterCommand::CreateRollout(NewRollout {
            skips_error_guard: true,
            ..mesh.same_deployment()
        }),
    );
    assert!(mesh.deploy_again().may_start());
}

#[test]
fn a_retry_repeats_a_task_only_if_that_is_known_to_have_failed() {
    let reason = String::new;
    for (outcome, runs) in [
        (TaskOutcome::Failed { reason: reason() }, true),
        (TaskOutcome::Unknown { reason: reason() }, false),
    ] {
        let mut mesh = TestCluster::new(3, "1");
        mesh.complete();
        let title = TaskSummary {
            name: "migrate".parse().unwrap(),
            when: TaskTime::Before,
            each_server: false,
        };
        mesh.new_release = mesh.register_with_tasks(&test_signer().1, 3, vec![title]);
        mesh.roll_out(mesh.new_release);
        mesh.submit_ok(
            1,
            ClusterCommand::Decide(Decision { task_runner: Some(node(2)), ..mesh.decision() }),
        );
        mesh.begin(2).unwrap();
        let early = mesh.same_deployment();
        mesh.close(2, 2, CloseProof::TaskEnded(outcome)).unwrap();
        mesh.submit(1, ClusterCommand::CreateRollout(early));
        assert!(!mesh.cluster.groups()[&mesh.group].active_rollout().unwrap().may_start());
        let rollout = mesh.deploy_again();
        assert_eq!((rollout.may_start(), rollout.tasks[0].outcome.is_none()), (runs, runs));
    }
}

#[test]
fn a_consent_to_downtime_holds_for_one_rollout_and_needs_an_operator() {
    let mut mesh = TestCluster::new(2, "1");
    let (group, old) = (mesh.group.clone(), mesh.cluster.groups()[&mesh.group].stable.unwrap());
    mesh.submit_ok(
        1,
        ClusterCommand::Quarantine {
            group: group.clone(),
            node: node(2),
            on: true,
            person: String::new(),
        },
    );
    assert_eq!(mesh.grant(&[1], PermitKind::Restart, &[]), Err(CapError::SingleServer.into()));
    let consent = ClusterCommand::CreateRollout(NewRollout {
        allow_downtime: true,
        ..mesh.same_deployment()
    });
    let rights = Rights { deployments: Scope::All, groups: Scope::nothing(), ..Rights::all() };
    let ci = Signer::issue(&test_signer().0, key(203), "ci".parse().unwrap(), rights, None);
    assert!(mesh.cluster.check_author(mesh.now, node(1), Some(ci.credential()), &consent).is_err());
    mesh.submit_ok(1, consent);
    mesh.grant(&[1], PermitKind::Restart, &[]).unwrap();
    mesh.close(1, 1, CloseProof::NeverBegan).unwrap();
    mesh.complete();
    mesh.new_release = mesh.register_changed(3, |_| {});
    assert_eq!(
        mesh.submit(1, ClusterCommand::CreateRollout(mesh.same_deployment())).outcome,
        Err(CapError::SingleServer.into())
    );
    mesh.submit_ok(1, ClusterCommand::CreateRollout(mesh.rollback(old)));
}

#[test]
fn level_6_encodings_match_golden_file() {
    let mut mesh = TestCluster::new(2, "1");
    let consent = ClusterCommand::CreateRollout(NewRollout {
        allow_downtime: true,
        ..mesh.same_deployment()
    });
    let added = GroupDefinition {
        disposable: Some(["/app/cache.db".to_owned()].into()),
        ..GroupDefinition::default()
    };
    let order = DefineGroup { group: "new".parse().unwrap(), added, person: String::new() };
    let define = ClusterCommand::Settings(SettingsCommand::DefineV7(order));
    let mut values =
        vec![("CreateRollout", codec::encode(&consent)), ("Define", codec::encode(&define))];
    mesh.submit_ok(1, consent);
    mesh.submit_ok(1, define);
    mesh.complete();
    let NewRollout { group, expected_generation: expected, person, .. } = mesh.same_deployment();
    mesh.submit_ok(
        1,
        ClusterCommand::Restart {
            group,
            expected_generation: expected,
            person,
            only_node: Some(node(2)),
        },
    );
    let file = "[files]\nroot = 'www'\nclosed = ['www/a']\nfallback = 'b.html'\n[ready]\nintended = [403, 'POST /a 503']";
    let spec = baton_spec::service::parse(file).unwrap().spec.unwrap();
    let closing = mesh.register_changed(9, |header| {
        (header.blocked_paths, header.intended_responses) =
            (spec.site.closed.clone(), spec.ready.intended.clone())
    });
    let report = crate::health::report::HealthReport {
        site_visits: [(
            mesh.group.clone(),
            SiteVisitResult {
                results: vec![(
                    ServingRelease::Old,
                    VisitResult::from_front_page("/", VisitResponse::Loop),
                )],
                ..SiteVisitResult::default()
            },
        )]
        .into(),
        old_sites: [mesh.group.clone()].into(),
        ..Default::default()
    };
    values.push(("ServiceSpec", codec::encode(&spec)));
    values.push(("Header", codec::encode(&mesh.cluster.releases()[&closing].header)));
    values.push(("Report", codec::encode(&report)));
    let permissions = [
        Permission::Rollback,
        Permission::Promote,
        Permission::Logs,
        Permission::Build,
        Permission::Dockerfile,
    ]
    .into();
    values.push((
        "Credential",
        codec::encode(&test_signer().1.credential().with_permissions(permissions)),
    ));
    let pause = crate::rollout::state::HoldReason::IncompleteRollback.pause("no".to_owned());
    let routes = [
        RequestOutcome::Served,
        RequestOutcome::CookieRedirect,
        RequestOutcome::Error(500),
        RequestOutcome::Hung,
    ]
    .map(|outcome| RouteCount { route: "GET /".into(), outcome, count: 2 });
    let order = SiteVisitRequest {
        addresses_by_release: [(ServingRelease::New, ["10.0.0.1:80".parse().unwrap()].into())]
            .into(),
        ..SiteVisitRequest::default()
    };
    let coverage = Some(RouteCoverage::Routes {
        unserved: vec!["POST /a".into()],
        more_unserved: 1,
        stalled_requests: 2,
    });
    values.extend([
        (
            "Server",
            codec::encode(&BackendServer {
                routes: Some(routes.into()),
                stalled_requests: Some(3),
                ..BackendServer::up()
            }),
        ),
        ("VisitWord", codec::encode(&VisitMessage::RealSite(order))),
        (
            "Findings",
            codec::encode(&RolloutObservations {
                route_coverage: coverage,
                ..RolloutObservations::default()
            }),
        ),
        ("Compare", codec::encode(&RolloutVerdict::Compare(node(2)))),
    ]);
    values.push(("Verdict", codec::encode(&pause)));
    assert!(values.iter().all(|(_, frame)| Level::for_frame(frame) == Level(6)));
    crate::golden::assert_matches("sixth.txt", include_str!("../../../golden/sixth.txt"), &values);
}
