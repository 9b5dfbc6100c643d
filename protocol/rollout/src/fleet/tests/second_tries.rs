//! Rules of the sixth level: repeated orders, retries, and the consent to downtime.

use super::*;
use crate::agent::balancer::Server;
use crate::agent::routes::{Outcome, RouteCount};
use crate::agent::visit::real_site::{Side, SiteOrder, SiteVisit};
use crate::agent::visit::{Answer, Tour, VisitWord};
use crate::fleet::findings::{Coverage, ErrorRecord, Findings, GuardResult};
use crate::fleet::level::Rise;
use crate::fleet::policy::CapError;
use crate::fleet::rollout::Rollout;
use crate::fleet::settings::SettingsCommand;
use crate::fleet::settings::definition::{Definition, DefinitionOrder};
use crate::fleet::task::TaskOutcome;
use baton_mesh::trust::credential::Permission;
use baton_spec::task::TaskTime;

impl Mesh {
    pub(crate) fn at_sixth_level(count: u8) -> Self {
        let mut mesh = Self::new(count, "1");
        mesh.ok(1, Command::RaiseLevel(Rise { level: Level::SIXTH, person: None }));
        mesh
    }

    pub(crate) fn raise_to(&mut self, level: Level) {
        self.ok(1, Command::RaiseLevel(Rise { level, person: None }));
    }

    fn same_deployment(&self) -> NewRollout {
        NewRollout { direction: Direction::Forward, ..self.rollback(self.new) }
    }

    fn deploy_again(&mut self) -> Rollout {
        self.ok(1, Command::CreateRollout(self.same_deployment()));
        let rollout = self.fleet.groups()[&self.group].active().unwrap().clone();
        assert_eq!(rollout.id, self.rollout);
        rollout
    }
}

#[test]
fn a_repeated_deployment_overrules_neither_a_person_nor_the_error_guard() {
    let mut mesh = Mesh::at_sixth_level(3);
    mesh.steer(Order::Pause).unwrap();
    assert!(!mesh.deploy_again().may_start());
    mesh.steer(Order::Resume).unwrap();
    mesh.steer(Order::Resume).unwrap();

    let (before, previous, release) = Default::default();
    let errors = Some(ErrorRecord { before, previous, release, result: GuardResult::Failed });
    let findings = Findings { errors, has_failed: true, ..Findings::default() };
    let verdict = Some(Verdict::Pause { hold: None, reason: "errors".to_owned() });
    mesh.ok(1, Command::Decide(Decision { verdict, findings, ..mesh.decision() }));
    assert!(!mesh.deploy_again().may_start());
    mesh.ok(1, Command::CreateRollout(NewRollout { skips_guard: true, ..mesh.same_deployment() }));
    assert!(mesh.deploy_again().may_start());
}

#[test]
fn a_retry_repeats_a_task_only_if_that_is_known_to_have_failed() {
    let reason = String::new;
    for (outcome, runs) in [
        (TaskOutcome::Failed { reason: reason() }, true),
        (TaskOutcome::Unknown { reason: reason() }, false),
    ] {
        let mut mesh = Mesh::at_sixth_level(3);
        mesh.complete();
        let title = TaskTitle {
            name: "migrate".parse().unwrap(),
            when: TaskTime::Before,
            each_server: false,
        };
        mesh.new = mesh.register_with_tasks(&test_signer().1, 3, vec![title]);
        mesh.roll_out(mesh.new);
        mesh.ok(1, Command::Decide(Decision { task: Some(node(2)), ..mesh.decision() }));
        mesh.begin(2).unwrap();
        let early = mesh.same_deployment();
        mesh.close(2, 2, CloseProof::TaskEnded(outcome)).unwrap();
        mesh.say(1, Command::CreateRollout(early));
        assert!(!mesh.fleet.groups()[&mesh.group].active().unwrap().may_start());
        let rollout = mesh.deploy_again();
        assert_eq!((rollout.may_start(), rollout.tasks[0].outcome.is_none()), (runs, runs));
    }
}

#[test]
fn a_consent_to_downtime_holds_for_one_rollout_and_needs_an_operator() {
    let mut mesh = Mesh::at_sixth_level(2);
    let (group, old) = (mesh.group.clone(), mesh.fleet.groups()[&mesh.group].stable.unwrap());
    mesh.ok(
        1,
        Command::Quarantine {
            group: group.clone(),
            node: node(2),
            on: true,
            person: String::new(),
        },
    );
    assert_eq!(mesh.grant(&[1], PermitKind::Restart, &[]), Err(CapError::Alone.into()));
    let consent =
        Command::CreateRollout(NewRollout { allow_downtime: true, ..mesh.same_deployment() });
    let rights = Rights { deployments: Scope::All, groups: Scope::nothing(), ..Rights::all() };
    let ci = Signer::issue(&test_signer().0, key(203), "ci".parse().unwrap(), rights, None);
    assert!(mesh.fleet.check_author(mesh.now, node(1), Some(ci.credential()), &consent).is_err());
    mesh.ok(1, consent);
    mesh.grant(&[1], PermitKind::Restart, &[]).unwrap();
    mesh.close(1, 1, CloseProof::NeverBegan).unwrap();
    mesh.complete();
    mesh.new = mesh.register_changed(3, |_| {});
    assert_eq!(
        mesh.say(1, Command::CreateRollout(mesh.same_deployment())).outcome,
        Err(CapError::Alone.into())
    );
    mesh.ok(1, Command::CreateRollout(mesh.rollback(old)));
}

#[test]
fn the_forms_of_the_sixth_level_are_pinned() {
    let mut mesh = Mesh::at_sixth_level(2);
    let consent =
        Command::CreateRollout(NewRollout { allow_downtime: true, ..mesh.same_deployment() });
    let added = Definition {
        disposable: Some(["/app/cache.db".to_owned()].into()),
        ..Definition::default()
    };
    let order = DefinitionOrder { group: "new".parse().unwrap(), added, person: String::new() };
    let define = Command::Settings(SettingsCommand::Define(order));
    let mut values =
        vec![("CreateRollout", codec::encode(&consent)), ("Define", codec::encode(&define))];
    mesh.ok(1, consent);
    mesh.ok(1, define);
    mesh.complete();
    let NewRollout { group, expected, person, .. } = mesh.same_deployment();
    mesh.ok(1, Command::Restart { group, expected, person, only: Some(node(2)) });
    values.push(("Fleet", codec::encode(&mesh.fleet)));
    let file = "[files]\nroot = 'www'\nclosed = ['www/a']\nfallback = 'b.html'\n[ready]\nintended = [403, 'POST /a 503']";
    let spec = baton_spec::service::parse(file).unwrap().spec.unwrap();
    let closing = mesh.register_changed(9, |header| {
        (header.closed, header.intended) = (spec.site.closed.clone(), spec.ready.intended.clone())
    });
    let report = crate::agent::report::Report {
        site_visits: [(
            mesh.group.clone(),
            SiteVisit {
                tours: vec![(Side::Old, Tour::of_front_page("/", Answer::Loop))],
                ..SiteVisit::default()
            },
        )]
        .into(),
        old_sites: [mesh.group.clone()].into(),
        ..Default::default()
    };
    values.push(("ServiceSpec", codec::encode(&spec)));
    values.push(("Header", codec::encode(&mesh.fleet.releases()[&closing].header)));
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
    let pause = crate::fleet::rollout::HoldReason::IncompleteRollback.pause("no".to_owned());
    let routes = [Outcome::Served, Outcome::CookieRedirect, Outcome::Error(500), Outcome::Hung]
        .map(|outcome| RouteCount { route: "GET /".into(), outcome, count: 2 });
    let order = SiteOrder {
        sides: [(Side::New, ["10.0.0.1:80".parse().unwrap()].into())].into(),
        ..SiteOrder::default()
    };
    let coverage = Some(Coverage::Routes { unserved: vec!["POST /a".into()], more: 1, stalled: 2 });
    values.extend([
        (
            "Server",
            codec::encode(&Server {
                routes: Some(routes.into()),
                stalled: Some(3),
                ..Server::up()
            }),
        ),
        ("VisitWord", codec::encode(&VisitWord::RealSite(order))),
        ("Findings", codec::encode(&Findings { coverage, ..Findings::default() })),
        ("Compare", codec::encode(&Verdict::Compare(node(2)))),
    ]);
    values.push(("Verdict", codec::encode(&pause)));
    assert!(values.iter().all(|(_, frame)| Level::for_frame(frame) == Level::SIXTH));
    crate::golden::holds("sixth.txt", include_str!("../../../../golden/sixth.txt"), &values);
}
