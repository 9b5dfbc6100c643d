//! Tests of parsing, validating and applying group documents.

use proptest::prelude::*;
use proptest::sample::{select, subsequence};
use proptest::test_runner::RngSeed;

use super::suspension::SuspensionCommand;
use crate::log::command::{CloseProof, ClusterCommand};
use crate::log::event::CommandRejection;
use crate::permit::state::PermitKind;
use crate::settings::command::{ReplaceDocument, SettingsCommand};
use crate::settings::state::SuspensionKind;
use crate::tests::documents::{SHOP, read};
use crate::tests::{TestCluster, key, node, test_signer};
use crate::worker::apply::LeaseChange;
use baton_base::id::Incarnation;
use baton_document::GroupDocument;
use baton_mesh::trust::credential::{Rights, Scope, Signer};

#[test]
fn new_persist_path_with_a_sign_of_the_shell_is_refused() {
    let with = |path| read(&format!("{SHOP}persist = ['{path}']"));
    let check = |path| with(path).check_new_persist_paths(&read(SHOP));
    assert!(check("uploads/*").unwrap_err().contains("no patterns"));
    assert!(check("~/uploads").unwrap_err().contains("nothing of a home"));
    assert_eq!(check("a~"), Ok(()));
    assert_eq!(with("uploads/*").check_new_persist_paths(&with("uploads/*")), Ok(()));
}

fn documents() -> impl Strategy<Value = String> {
    let parts: [&'static [&'static str]; 11] = [
        &[
            "port = 8000",
            "port = 9000",
            "port = 8000\nsecond_port = 8001",
            "port = 8001\nsecond_port = 9001",
        ],
        &["", "", "", "kind = 'docker'"],
        &["", "builder = 'n3'"],
        &[
            "",
            "persist = ['uploads']\nseparate_files = true",
            "persist = ['a', 'none']",
            "disposable = ['/a.db']",
        ],
        &[
            "",
            "balancers = ['n1']",
            "balancers = ['n1', 'n2']\ndomains = ['b.example', 'a.example']",
            "balancers = ['n2']\ndomains = ['a.example']\nown_certificate = true",
            "behind = ['10.0.0.0/8']\nfront_port = 81",
        ],
        &["", "", "[site]\nmax_upload = '1536MB'\nrequest_timeout = '90s'\ncdn = ['fd00::/8']"],
        &["[policy]"],
        &["", "max_unavailable = '1'", "max_unavailable = '2,70%'\nallow_half = true"],
        &[
            "",
            "strategy = 'canary'\nstages = [5, 100]\ngates = ['approval']\nsoak = '1500ms'",
            "keep = '1h'\non_failure = 'pause'",
        ],
        &[
            "",
            "absent_after = 'never'\njobs = false\nfreeze = ['Fri 15:00..Mon 08:00']",
            "min_healthy = '0s'\nallow_unproven = true",
        ],
        &["", "zones = 'ignore'\nwatch = '1m'\nerror_guard = false\nallow_downtime = true"],
    ];
    (subsequence(vec!["n1", "n2", "n3"], 0..=3), parts.map(select))
        .prop_map(|(servers, lines)| format!("servers = {servers:?}\n{}", lines.join("\n")))
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, rng_seed: RngSeed::Fixed(6), ..ProptestConfig::default() })]

    #[test]
    fn document_is_applied_completely_or_not_at_all(
        texts in [documents(), documents()],
        name in select(&["web", "new"][..]),
    ) {
        let mut mesh = TestCluster::idle();
        for text in texts {
            let (document, before) = (read(&format!("name = '{name}'\n{text}")), mesh.cluster.clone());
            if let Err(refusal) = mesh.apply(&document) {
                prop_assert!(name == "web", "an idle group takes each document: {refusal}");
                prop_assert_eq!((mesh.cluster.groups(), mesh.cluster.members()), (before.groups(), before.members()));
                continue;
            }
            let (shown, applied) = (read(&mesh.cluster.document(&document.name).to_toml()), mesh.cluster.clone());
            prop_assert_eq!(GroupDocument { generation: None, ..shown.clone() }, document);
            prop_assert_eq!(&serde_json::from_str::<GroupDocument>(&serde_json::to_string(&shown).unwrap()).unwrap(), &shown);
            prop_assert_eq!(mesh.apply(&shown), Ok(()));
            prop_assert_eq!(mesh.cluster.groups(), applied.groups());
        }
    }
}

#[test]
fn alternative_spellings_parse_to_the_same_document() {
    let typed = "\u{feff}name = 'web'\r\nservers = ' n2, n1,'\r\nport = '8000'\r\nsecond_port = 'none'\r\nkind = 'PHP'\r\npersist = './uploads/'\r\n\
                 domains = ['https://Bücher.example/']\r\n[site]\r\nmax_upload = '1.5 GiB'\r\n[policy]\r\nmax_unavailable = 2\r\n\
                 strategy = 'Blue_Green'\r\nstages = ['100 %']\r\njobs = 'off'\r\nsoak = '1 min'";
    let clean = "name = 'web'\nservers = ['n1', 'n2']\nport = 8000\nkind = 'php'\npersist = ['uploads']\ndomains = ['xn--bcher-kva.example']\n\
                 site.max_upload = '1536MB'\npolicy = { max_unavailable = '2', strategy = 'blue-green', jobs = false, soak = '60s' }";
    assert_eq!(read(typed), read(clean));
}

#[test]
fn parse_error_names_the_line() {
    for (line, expected_text) in [
        ("prot = 1", "unknown key `prot`"),
        ("port = 70000", "1 to 65535"),
        ("site.max_upload = 5", "its unit"),
        ("policy.sock = '1s'", "`soak`"),
    ] {
        let error = GroupDocument::from_toml(&format!("name = 'web'\n\n{line}")).unwrap_err();
        assert!(error.contains("line 3") && error.contains(expected_text), "{error}");
    }
}

#[test]
fn each_changed_field_needs_its_right() {
    let mut mesh = TestCluster::with_shop();
    mesh.apply(&read("name = 'blog'\nbalancers = 'n1'\ndomains = 'blog.example'")).unwrap();
    let rights = Rights::for_commands(Scope::Only([mesh.group.clone()].into()));
    let signer = Signer::issue(&test_signer().0, key(90), "bob".parse().unwrap(), rights, None);
    let may = |old, new| {
        let command = mesh.replacement_for(&read(&SHOP.replace(old, new))).unwrap().into();
        mesh.cluster.check_author(mesh.now, node(1), Some(signer.credential()), &command).is_ok()
    };
    assert!(may("8000", "9000") && may("shop.", "other."));
    assert!(
        !may(",n3", "")
            && !may("'n1'", "'n2'")
            && !may("port", "builder = 'n1'\nport")
            && !may("shop.", "blog.")
    );
}

#[test]
fn a_server_in_service_leaves_under_its_own_permit_and_stays_out() {
    let mut mesh = TestCluster::with_shop();
    mesh.apply(&read(&SHOP.replace(",n3", ""))).unwrap();
    let (group, expected) = (mesh.group.clone(), mesh.cluster.groups()[&mesh.group].generation);
    mesh.submit_ok(
        1,
        ClusterCommand::Restart {
            group: group.clone(),
            expected_generation: expected,
            person: String::new(),
            only_node: Some(node(3)),
        },
    );
    mesh.rollout = mesh.cluster.groups()[&group].last_rollout().unwrap();
    mesh.grant(&[3], PermitKind::Restart, &[]).unwrap();
    let left = ClusterCommand::Close {
        permit: mesh.permit(3),
        incarnation: Incarnation(1),
        proof: CloseProof::Left(()),
    };
    assert!(
        mesh.submit(3, left.clone()).outcome.is_err()
            && mesh.cluster.groups()[&group].counts(node(3))
    );
    mesh.begin(3).unwrap();
    let replacement = mesh
        .replacement_for(&read(&format!(
            "{SHOP}[site]\nrequest_timeout = '5m'\nmax_upload = '1GB'\ncdn = '10.0.0.0/8'"
        )))
        .unwrap();
    let values = [
        ("Replace", baton_base::codec::encode(&ClusterCommand::from(replacement))),
        ("Left", baton_base::codec::encode(&left)),
        (
            "Seat",
            baton_base::codec::encode(&SettingsCommand::Seat((
                group.clone(),
                LeaseChange::Give(node(1)),
            ))),
        ),
        (
            "Suspend",
            baton_base::codec::encode(&SettingsCommand::Suspend(SuspensionCommand {
                group: group.clone(),
                kind: SuspensionKind::Freeze,
                reason: Some("sale".to_owned()),
                person: "ann".to_owned(),
            })),
        ),
        ("Settings", {
            let mut group = mesh.cluster.groups()[&group].clone();
            group.settings.definition_v7 = Some((&group.document).into());
            baton_base::codec::encode(&group.settings)
        }),
    ];
    assert!(values.iter().all(|(_, frame)| baton_base::level::Level::for_frame(frame).0 == 6));
    crate::golden::assert_matches(
        "document.txt",
        include_str!("../../../golden/document.txt"),
        &values,
    );
    mesh.submit_ok(3, left);
    mesh.submit_ok(
        3,
        ClusterCommand::RemoveGroup(crate::group::removal::GroupRemoval::Cleared(group.clone())),
    );
    assert!(
        mesh.cluster.check_joinable(&group, node(3)).is_err()
            && !mesh.cluster.may_read(&group, node(3))
    );
    mesh.apply(&read(SHOP)).unwrap();
    assert_eq!(mesh.cluster.check_joinable(&group, node(3)), Ok(()));
}

const MODELS: &str = "name = 'web'\ndirectory = '/srv/model/'\nactivate = 'load'\n";

impl TestCluster {
    fn apply_with_all_rights(&mut self, text: &str) -> Result<(), CommandRejection> {
        self.submit_with_rights(Rights::all(), self.replacement_for(&read(text))?.into())
    }
}

#[test]
fn only_a_key_with_all_rights_changes_the_directory_or_the_activation_command() {
    let mut mesh = TestCluster::idle();
    let may = |mesh: &TestCluster, rights: Rights, text: &str| {
        let signer = Signer::issue(&test_signer().0, key(90), "bob".parse().unwrap(), rights, None);
        let replacement = mesh.replacement_for(&read(text)).unwrap();
        let command = &ClusterCommand::from(replacement);
        mesh.cluster.check_author(mesh.now, node(1), Some(signer.credential()), command).is_ok()
    };
    let operator = || Rights::for_commands(Scope::All);
    assert!(may(&mesh, Rights::all(), MODELS) && !may(&mesh, operator(), MODELS));
    mesh.apply_with_all_rights(MODELS).unwrap();
    assert!(!may(&mesh, operator(), &MODELS.replace("load", "sh /tmp/x")));
    assert!(may(&mesh, operator(), &format!("{MODELS}[policy]\nmax_unavailable = '2'")));
}

#[test]
fn directory_stays_once_a_release_is_in_it() {
    let mut mesh = TestCluster::idle();
    mesh.apply_with_all_rights(MODELS).unwrap();
    let rejection = mesh.apply_with_all_rights(&MODELS.replace("model", "other")).unwrap_err();
    assert!(rejection.to_string().contains("show its release in /srv/model."), "{rejection}");
}

#[test]
fn certificates_are_checked_again_only_on_request() {
    let mut mesh = TestCluster::with_shop();
    let has_effect = |checks_certificates| {
        let before = mesh.cluster.groups().clone();
        let request =
            ReplaceDocument { checks_certificates, ..mesh.replacement_for(&read(SHOP)).unwrap() };
        mesh.submit_ok(1, request.into());
        *mesh.cluster.groups() != before
    };
    assert_eq!([false, true].map(has_effect), [false, true]);
}

#[test]
fn local_nginx_stays_while_the_group_has_a_second_port() {
    let mut mesh = TestCluster::idle();
    let group = "name = 'web'\nservers = 'n1,n2,n3'\nport = 8000\nsecond_port = 8001\n";
    mesh.apply(&read(&format!("{group}behind = '10.0.0.0/8'"))).unwrap();
    insta::assert_snapshot!(mesh.apply(&read(group)).unwrap_err(), @"each server's own nginx leads the users of web to the slot in use. First remove the second port, and let your own balancer send to the service's port. Then remove behind alone");
}

#[test]
fn new_group_must_differ_in_more_than_letter_case() {
    let mut mesh = TestCluster::idle();
    insta::assert_snapshot!(mesh.apply(&read("name = 'Web'")).unwrap_err(), @"the mesh has the group web, and nginx could not tell Web from it. Choose another name");
}

#[test]
fn only_server_can_revoke_its_consent_to_downtime() {
    let mut mesh = TestCluster::idle();
    for node in [node(2), node(3)] {
        let (group, person) = (mesh.group.clone(), String::new());
        mesh.submit_ok(1, ClusterCommand::Quarantine { group, node, on: true, person });
    }
    for allow_downtime in [true, false] {
        assert_eq!(
            mesh.apply(&read(&format!("name = 'web'\npolicy.allow_downtime = {allow_downtime}"))),
            Ok(())
        );
    }
}

#[test]
fn service_changes_with_the_document_or_not_at_all() {
    let mut mesh = TestCluster::new(3, "1");
    let name = mesh.group.clone();
    let change = || baton_document::stored_v7::PolicyChange {
        service: "chat".parse().ok(),
        jobs: Some(false),
        ..Default::default()
    };
    let before = mesh.cluster.groups()[&name].clone();
    assert!(mesh.submit(1, mesh.policy_command(&name, change())).outcome.is_err());
    assert_eq!(mesh.cluster.groups()[&name], before, "a rollout is under way");
}

#[test]
fn change_that_nobody_has_previewed_takes_no_domain_of_another_group() {
    let mesh = TestCluster::with_shop();
    let blog = |domain| read(&format!("name = 'blog'\nbalancers = 'n1'\ndomains = '{domain}'"));
    assert_eq!(mesh.cluster.check_unconfirmed(&blog("blog.example")), Ok(()));
    let refusal = mesh.cluster.check_unconfirmed(&blog("shop.example")).unwrap_err().to_string();
    assert!(refusal.contains("baton group set blog --domain shop.example"), "{refusal}");
}

#[test]
fn change_that_nobody_has_previewed_moves_no_port_in_use() {
    let mesh = TestCluster::with_shop();
    let mut document = read(SHOP);
    document.persist.insert("uploads".to_owned());
    assert_eq!(mesh.cluster.check_unconfirmed(&document), Ok(()));
    document.port = Some(9000);
    let refusal = mesh.cluster.check_unconfirmed(&document).unwrap_err().to_string();
    assert!(refusal.contains("baton group set web --port"), "{refusal}");
}
