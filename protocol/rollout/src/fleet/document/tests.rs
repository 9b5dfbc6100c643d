use core::time::Duration;

use proptest::prelude::*;
use proptest::sample::{select, subsequence};
use proptest::test_runner::RngSeed;

use super::preview::{Removal, ServerFit};
use super::replacement::Replacement;
use super::*;
use crate::fleet::command::{CloseProof, Command};
use crate::fleet::event::Refusal;
use crate::fleet::level::Rise;
use crate::fleet::once::SeatChange;
use crate::fleet::permit::PermitKind;
use crate::fleet::policy::PolicyChange;
use crate::fleet::settings::SettingsCommand;
use crate::fleet::suspension::{SuspensionKind, SuspensionOrder};
use crate::fleet::tests::test_signer;
use crate::fleet::tests::{Mesh, key, node};
use baton_base::id::Incarnation;
use baton_mesh::trust::credential::{Rights, Scope, Signer};

const SHOP: &str =
    "name = 'web'\nservers = 'n1,n2,n3'\nport = 8000\nbalancers = 'n1'\ndomains = 'shop.example'\n";

fn read(text: &str) -> Document {
    Document::from_toml(text).unwrap()
}

impl Mesh {
    fn at_rest(level: Level) -> Self {
        let mut mesh = Self::new(3, "1");
        mesh.ok(1, Command::RaiseLevel(Rise { level, person: None }));
        mesh.complete();
        mesh
    }

    fn with_shop() -> Self {
        let mut mesh = Self::at_rest(Level::SIXTH);
        mesh.apply(&read(SHOP)).unwrap();
        mesh
    }

    fn order(&self, document: &Document) -> Result<Replacement, Refusal> {
        self.fleet.replacement(
            (document, self.fleet.document_generation(&document.name)),
            |_| Err("unknown".to_owned()),
            "ann".to_owned(),
        )
    }

    fn carry_out(&mut self, order: &Replacement) -> Result<(), Refusal> {
        self.fleet
            .commands_for(order)?
            .into_iter()
            .try_for_each(|command| self.say(1, command).outcome.map(drop))
    }

    fn apply(&mut self, document: &Document) -> Result<(), Refusal> {
        self.carry_out(&self.order(document)?)
    }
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
    fn a_document_is_taken_whole_or_changes_nothing(
        texts in [documents(), documents()],
        name in select(&["web", "new"][..]),
        level in select(&[Level::FIFTH, Level::SIXTH, Level::SIXTH][..]),
    ) {
        let mut mesh = Mesh::at_rest(level);
        for text in texts {
            let (document, before) = (read(&format!("name = '{name}'\n{text}")), mesh.fleet.clone());
            if let Err(refusal) = mesh.apply(&document) {
                prop_assert!(name == "web" || level < Level::SIXTH, "an idle group takes each document: {refusal}");
                prop_assert_eq!((mesh.fleet.groups(), mesh.fleet.members()), (before.groups(), before.members()));
                continue;
            }
            let (shown, applied) = (read(&mesh.fleet.document(&document.name).to_toml()), mesh.fleet.clone());
            prop_assert_eq!(Document { generation: None, ..shown.clone() }, document);
            prop_assert_eq!(&serde_json::from_str::<Document>(&serde_json::to_string(&shown).unwrap()).unwrap(), &shown);
            prop_assert_eq!(mesh.apply(&shown), Ok(()));
            prop_assert_eq!(mesh.fleet.groups(), applied.groups());
        }
    }
}

#[test]
fn ordinary_spellings_give_the_clean_document() {
    let typed = "\u{feff}name = 'web'\r\nservers = ' n2, n1,'\r\nport = '8000'\r\nsecond_port = 'none'\r\nkind = 'PHP'\r\npersist = './uploads/'\r\n\
                 domains = ['https://Bücher.example/']\r\n[site]\r\nmax_upload = '1.5 GiB'\r\n[policy]\r\nmax_unavailable = 2\r\n\
                 strategy = 'Blue_Green'\r\nstages = ['100 %']\r\njobs = 'off'\r\nsoak = '1 min'";
    let clean = "name = 'web'\nservers = ['n1', 'n2']\nport = 8000\nkind = 'php'\npersist = ['uploads']\ndomains = ['xn--bcher-kva.example']\n\
                 site.max_upload = '1536MB'\npolicy = { max_unavailable = '2', strategy = 'blue-green', jobs = false, soak = '60s' }";
    assert_eq!(read(typed), read(clean));
}

#[test]
fn a_mistake_is_named_with_its_line() {
    for (line, words) in [
        ("prot = 1", "unknown key `prot`"),
        ("port = 70000", "1 to 65535"),
        ("site.max_upload = 5", "its unit"),
        ("policy.sock = '1s'", "`soak`"),
    ] {
        let error = Document::from_toml(&format!("name = 'web'\n\n{line}")).unwrap_err();
        assert!(error.contains("line 3") && error.contains(words), "{error}");
    }
}

#[test]
fn nobody_overwrites_a_change_unseen() {
    let mut mesh = Mesh::with_shop();
    let mut file = mesh.fleet.document(&mesh.group);
    let overwrites = |mesh: &Mesh, file: &Document| {
        mesh.fleet.preview(&mesh.order(file).unwrap(), &[].into()).unwrap().overwrites
    };
    for path in ["a", "b"] {
        file.persist.insert(path.to_owned());
        assert!(!overwrites(&mesh, &file), "the file has made each change since it was printed");
        mesh.apply(&file).unwrap();
    }
    let late = mesh.order(&file).unwrap();
    let change = PolicyChange { soak: Some(Duration::from_secs(1)), ..PolicyChange::default() };
    mesh.ok(1, Command::SetGroup { group: mesh.group.clone(), change, person: "bob".to_owned() });
    assert!(overwrites(&mesh, &file));
    assert!(matches!(mesh.carry_out(&late), Err(Refusal::Stale(_))));
}

#[test]
fn each_changed_field_needs_its_right() {
    let mut mesh = Mesh::with_shop();
    mesh.apply(&read("name = 'blog'\nbalancers = 'n1'\ndomains = 'blog.example'")).unwrap();
    let rights = Rights::for_commands(Scope::Only([mesh.group.clone()].into()));
    let signer = Signer::issue(&test_signer().0, key(90), "bob".parse().unwrap(), rights, None);
    let may = |old, new| {
        let commands =
            mesh.fleet.commands_for(&mesh.order(&read(&SHOP.replace(old, new))).unwrap()).unwrap();
        mesh.fleet.check_author(mesh.now, node(1), Some(signer.credential()), &commands[0]).is_ok()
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
fn a_domain_moves_in_one_entry_but_not_to_a_group_without_a_release() {
    let mut mesh = Mesh::with_shop();
    let blog = "name = 'blog'\nbalancers = 'n1'\ndomains = 'blog.example'";
    mesh.apply(&read(blog)).unwrap();
    assert!(
        mesh.apply(&read(&blog.replace("blog.", "shop.")))
            .unwrap_err()
            .to_string()
            .contains("no release")
    );
    let order =
        mesh.order(&read(&SHOP.replace("shop.example", "shop.example,blog.example"))).unwrap();
    assert!(matches!(
        mesh.fleet.preview(&order, &[].into()).unwrap().removals[..],
        [Removal::TakenDomain(..)]
    ));
    mesh.carry_out(&order).unwrap();
    assert_eq!(
        Vec::from_iter(mesh.fleet.groups().values().map(|group| group.domains().len())),
        [0, 2]
    );
}

#[test]
fn a_server_in_service_leaves_under_its_own_permit_and_stays_out() {
    let mut mesh = Mesh::with_shop();
    mesh.apply(&read(&SHOP.replace(",n3", ""))).unwrap();
    let (group, expected) = (mesh.group.clone(), mesh.fleet.groups()[&mesh.group].generation);
    mesh.ok(
        1,
        Command::Restart {
            group: group.clone(),
            expected,
            person: String::new(),
            only: Some(node(3)),
        },
    );
    mesh.rollout = mesh.fleet.groups()[&group].last_rollout().unwrap();
    mesh.grant(&[3], PermitKind::Restart, &[]).unwrap();
    let left = Command::Close {
        permit: mesh.permit(3),
        incarnation: Incarnation(1),
        proof: CloseProof::Left(()),
    };
    assert!(
        mesh.say(3, left.clone()).outcome.is_err() && mesh.fleet.groups()[&group].counts(node(3))
    );
    mesh.begin(3).unwrap();
    let order = mesh
        .order(&read(&format!(
            "{SHOP}[site]\nrequest_timeout = '5m'\nmax_upload = '1GB'\ncdn = '10.0.0.0/8'"
        )))
        .unwrap();
    let values = [
        ("Replace", baton_base::codec::encode(&mesh.fleet.commands_for(&order).unwrap()[0])),
        ("Left", baton_base::codec::encode(&left)),
        (
            "Seat",
            baton_base::codec::encode(&SettingsCommand::Seat((
                group.clone(),
                SeatChange::Give(node(1)),
            ))),
        ),
        (
            "Suspend",
            baton_base::codec::encode(&SettingsCommand::Suspend(SuspensionOrder {
                group: group.clone(),
                kind: SuspensionKind::Freeze,
                reason: Some("sale".to_owned()),
                person: "ann".to_owned(),
            })),
        ),
        ("Settings", baton_base::codec::encode(&mesh.fleet.groups()[&group].settings)),
    ];
    assert!(values.iter().all(|(_, frame)| Level::for_frame(frame) == Level::SIXTH));
    crate::golden::holds("document.txt", include_str!("../../../../golden/document.txt"), &values);
    mesh.ok(3, left);
    mesh.ok(
        3,
        Command::RemoveGroup(crate::fleet::removed_group::GroupRemoval::Cleared(group.clone())),
    );
    assert!(
        mesh.fleet.check_joinable(&group, node(3)).is_err()
            && !mesh.fleet.may_read(&group, node(3))
    );
    mesh.apply(&read(SHOP)).unwrap();
    assert_eq!(mesh.fleet.check_joinable(&group, node(3)), Ok(()));
}

#[test]
fn blue_green_is_refused_if_no_server_would_have_two_ports() {
    let mesh = Mesh::with_shop();
    let order = mesh
        .order(&read(&format!("{SHOP}second_port = 8001\npolicy.strategy = 'blue-green'")))
        .unwrap();
    let adopted = [1, 2, 3]
        .map(|number| (node(number), ServerFit { is_adopted: true, ..ServerFit::default() }));
    assert!(
        mesh.fleet
            .preview(&order, &adopted.into())
            .unwrap_err()
            .to_string()
            .contains("An adopted unit")
    );
}
