//! Tests of the settings in the log.

mod builds;
mod lines;

use std::collections::BTreeMap;

use super::SettingsCommand;
use super::definition::{Definition, DefinitionOrder, Layout};
use super::edit::Edit;
use super::keys::Secret;
use super::revision::Activation;
use crate::fleet::command::{CloseProof, Command, Decision, Order, Verdict};
use crate::fleet::event::Refusal;
use crate::fleet::group::Ports;
use crate::fleet::permit::PermitKind;
use crate::fleet::removed_group::GroupRemoval;
use crate::fleet::signed_command::{Author, SignedCommand};
use crate::fleet::tests::test_signer;
use crate::fleet::tests::{Mesh, key, new_token, node};
use baton_base::codec;
use baton_base::id::{GroupName, Incarnation, RevisionId};
use baton_mesh::trust::certificate::ServerRights;
use baton_mesh::trust::credential::{Rights, Scope, Signer};
use baton_mesh::trust::key::SecretKey;

fn only<T: core::str::FromStr + Ord>(name: &str) -> Scope<T> {
    Scope::Only(name.parse().ok().into_iter().collect())
}

fn definition(group: &GroupName, servers: &[u8], port: u16) -> Command {
    let layout = Layout { port: Some(port), ..Layout::default() };
    let added = Definition {
        layout,
        servers: servers.iter().map(|it| node(*it)).collect(),
        ..Definition::default()
    };
    Command::Settings(SettingsCommand::Define(DefinitionOrder {
        group: group.clone(),
        added,
        person: String::new(),
    }))
}

impl Mesh {
    /// Returns a mesh at rest, whose three servers are named for their group.
    fn defined() -> Self {
        let mut mesh = Self::new(3, "1");
        mesh.raise_level();
        mesh.complete();
        mesh.ok(1, definition(&mesh.group, &[1, 2, 3], 8000));
        mesh
    }

    fn change(&self, value: &str, activation: Activation) -> Command {
        let variables = [("KEY".to_owned(), Some(Secret(value.to_owned())))].into();
        let (group, person) = (self.group.clone(), String::new());
        let edit =
            Edit { group, vars: BTreeMap::new(), variables, reach: None, activation, person };
        let seed = blake3::hash(&self.fleet.applied().0.to_le_bytes());
        Command::Settings(SettingsCommand::Change(
            self.fleet.seal(&edit, &SecretKey::from_seed(*seed.as_bytes())).unwrap(),
        ))
    }

    fn order_as(&mut self, rights: Rights, command: Command) -> Result<(), Refusal> {
        let signer = Signer::issue(
            &test_signer().0,
            SecretKey::from_seed(*blake3::hash(rights.to_string().as_bytes()).as_bytes()),
            "eve".parse().unwrap(),
            rights,
            None,
        );
        let author =
            Author { mesh: self.fleet.mesh().unwrap().0, key: &key(1), operator: Some(&signer) };
        let outcome = self
            .put(SignedCommand::sign(author, self.fleet.applied().0, self.fleet.applied(), command))
            .outcome;
        self.rollout = self.fleet.groups()[&self.group].last_rollout().unwrap();
        outcome.map(drop)
    }

    fn set(&mut self, value: &str, activation: Activation) -> Result<(), Refusal> {
        self.order_as(Rights::all(), self.change(value, activation))
    }

    fn value(&self, id: RevisionId, holder: &SecretKey) -> Option<String> {
        let settings = &self.fleet.groups()[&self.group].settings;
        let mut values =
            self.fleet.vault(&self.group)?.open(settings.keys(), &settings.revision(id), &[holder]);
        values.remove("KEY").map(|it| it.0)
    }

    /// Returns the value with which a server would start a release.
    fn given(&self, number: u8) -> Option<String> {
        self.value(self.fleet.wanted_settings(&self.group, node(number)).of(self.new), &key(number))
    }

    fn newest(&self, holder: &SecretKey) -> Option<String> {
        self.value(self.fleet.groups()[&self.group].settings.newest, holder)
    }

    fn proof(&self, number: u8) -> CloseProof {
        let settings = self.fleet.wanted_settings(&self.group, node(number)).of(self.new);
        CloseProof::Ready { release: self.new, rollout: self.rollout, settings }
    }

    fn restart_server(&mut self, number: u8) {
        self.grant(&[number], PermitKind::Restart, &[]).unwrap();
        self.begin(number).unwrap();
        self.close(number, number, self.proof(number)).unwrap();
    }

    fn put_in_force(&mut self, value: &str) {
        self.set(value, Activation::Now).unwrap();
        (1..=3).for_each(|number| self.restart_server(number));
        self.ok(1, Command::Decide(Decision { verdict: Some(Verdict::Done), ..self.decision() }));
    }

    fn join_by_itself(&mut self, number: u8) {
        self.ok(
            number,
            Command::JoinGroup {
                group: self.group.clone(),
                ports: Ports::default(),
                incarnation: Incarnation(1),
            },
        );
    }

    fn share(&mut self, holder: &SecretKey) {
        let copies = self.fleet.make_copies(self.fleet.vault(&self.group).unwrap(), &[holder]);
        self.ok(1, Command::Settings(SettingsCommand::Share(self.group.clone(), copies)));
    }
}

#[test]
fn a_value_reaches_each_server_under_its_permit_and_the_old_one_returns() {
    let mut mesh = Mesh::defined();
    mesh.put_in_force("old");
    let before = mesh.fleet.groups()[&mesh.group].rollback_target();
    mesh.set("new", Activation::Now).unwrap();
    assert!(matches!(mesh.set("newer", Activation::Deferred), Err(Refusal::Conflict { .. })));
    mesh.restart_server(1);
    mesh.grant(&[2], PermitKind::Restart, &[]).unwrap();
    assert_eq!([1, 2, 3].map(|it| mesh.given(it).unwrap()), ["new", "old", "old"]);
    mesh.begin(2).unwrap();
    let late = mesh.proof(2);
    assert_eq!(mesh.given(2).unwrap(), "new");

    mesh.steer(Order::Rollback).unwrap();
    assert_eq!([1, 2, 3].map(|it| mesh.given(it).unwrap()), ["old"; 3]);
    assert!(mesh.close(2, 2, late).is_err());
    mesh.close(2, 2, mesh.proof(2)).unwrap();
    assert_eq!(
        Vec::from_iter(mesh.fleet.behind(&mesh.fleet.groups()[&mesh.group], mesh.new)),
        [node(1)]
    );
    mesh.restart_server(1);
    mesh.ok(1, Command::Decide(Decision { verdict: Some(Verdict::RolledBack), ..mesh.decision() }));
    assert_eq!(mesh.newest(&key(3)).unwrap(), "old");
    assert_eq!(mesh.fleet.groups()[&mesh.group].rollback_target(), before);
}

#[test]
fn an_abort_leaves_no_server_without_values_and_can_be_undone() {
    let mut mesh = Mesh::defined();
    mesh.put_in_force("old");
    mesh.set("failed", Activation::Now).unwrap();
    mesh.steer(Order::Rollback).unwrap();
    mesh.steer(Order::Abort).unwrap();
    assert_eq!([1, 2, 3].map(|it| mesh.given(it).unwrap()), ["old"; 3]);

    let mut mesh = Mesh::defined();
    mesh.set("unwanted", Activation::Now).unwrap();
    mesh.restart_server(1);
    mesh.steer(Order::Abort).unwrap();
    let Command::Settings(SettingsCommand::Change(mut undoing)) = mesh.change("", Activation::Now)
    else {
        panic!()
    };
    undoing.variables.insert("KEY".to_owned(), None);
    mesh.order_as(Rights::all(), Command::Settings(SettingsCommand::Change(undoing))).unwrap();
    mesh.restart_server(1);
    assert_eq!(mesh.given(1), None);
}

#[test]
fn a_deferred_value_comes_with_the_next_release_and_never_with_a_way_back() {
    let mut mesh = Mesh::defined();
    mesh.put_in_force("old");
    mesh.set("new", Activation::Deferred).unwrap();
    let earlier = mesh.fleet.groups()[&mesh.group].rollback_target().unwrap();
    mesh.order_as(Rights::all(), Command::CreateRollout(mesh.rollback(earlier))).unwrap();
    mesh.complete();
    assert_eq!(mesh.given(1).unwrap(), "old");
    let next = mesh.register_changed(3, |_| ());
    mesh.roll_out(next);
    let wanted = mesh.fleet.wanted_settings(&mesh.group, node(1));
    assert_eq!(
        [earlier, next].map(|it| mesh.value(wanted.of(it), &key(1)).unwrap()),
        ["old", "new"]
    );
    mesh.complete();
    mesh.order_as(Rights::all(), Command::CreateRollout(mesh.rollback(mesh.new))).unwrap();
    assert_eq!(mesh.given(1).unwrap(), "new");
}

#[test]
fn only_servers_that_were_named_for_the_group_can_read_its_values() {
    let mut mesh = Mesh::defined();
    mesh.put_in_force("hunter2");
    mesh.admit(4);
    mesh.join(
        5,
        &new_token(20, 1, ServerRights { groups: only("web"), balancers: Scope::nothing() }),
    )
    .unwrap();
    mesh.admit(6);
    [4, 5].into_iter().for_each(|number| mesh.join_by_itself(number));
    mesh.share(&key(4));
    assert_eq!(mesh.newest(&key(5)), None);
    mesh.share(&key(2));
    assert_eq!([4, 5, 6].map(|it| mesh.newest(&key(it))), [None, Some("hunter2".to_owned()), None]);

    mesh.ok(1, definition(&mesh.group, &[6], 8000));
    let mut forged = mesh.fleet.make_copies(mesh.fleet.vault(&mesh.group).unwrap(), &[&key(2)]);
    forged[0].copy.0[40] ^= 1;
    assert!(
        mesh.say(4, Command::Settings(SettingsCommand::Share(mesh.group.clone(), forged)))
            .outcome
            .is_err()
    );
    mesh.share(&test_signer().0);
    assert_eq!(mesh.newest(&key(6)).unwrap(), "hunter2");

    mesh.ok(1, Command::Remove { node: node(5), person: String::new() });
    let later = mesh.change("hunter3", Activation::Deferred);
    assert!(
        matches!(&later, Command::Settings(SettingsCommand::Change(it)) if !it.key.1.servers.contains_key(&node(5)))
    );
    mesh.order_as(Rights::all(), later).unwrap();
    assert_eq!([4, 5, 6].map(|it| mesh.newest(&key(it)).is_some()), [false, false, true]);
    assert!(!codec::encode(&mesh.fleet).windows(6).any(|it| it == b"hunter"));
}

#[test]
fn a_new_group_does_not_inherit_the_admissions_of_a_removed_one() {
    let mut mesh = Mesh::defined();
    let group = mesh.group.clone();
    let is_admitted = |mesh: &Mesh| mesh.fleet.members()[&node(2)].is_admitted_to(&group);
    assert!(is_admitted(&mesh));
    let removal = GroupRemoval::Order { group: group.clone(), person: String::new() };
    mesh.fleet.apply_removal(node(1), &removal).unwrap();
    assert!(!is_admitted(&mesh));
}

/// The holder of the recovery key passes keys on by itself, and must not be led to give those of production to staging.
#[test]
fn a_key_that_is_copied_into_another_group_opens_nothing_there() {
    let mut mesh = Mesh::defined();
    let Command::Settings(SettingsCommand::Change(mut copied)) =
        mesh.change("hunter2", Activation::Now)
    else {
        panic!()
    };
    copied.group = "staging".parse().unwrap();
    mesh.admit(4);
    mesh.ok(1, definition(&copied.group, &[4], 8000));
    mesh.order_as(Rights::all(), Command::Settings(SettingsCommand::Change(copied.clone())))
        .unwrap();
    assert_eq!(mesh.fleet.missing_copies(&copied.group).len(), 1);
    assert!(
        mesh.fleet
            .make_copies(mesh.fleet.vault(&copied.group).unwrap(), &[&test_signer().0])
            .is_empty()
    );
}

#[test]
fn a_variable_needs_an_operator_of_the_group_who_may_release_its_service() {
    let mut mesh = Mesh::defined();
    let rights = |services, groups, deployments| Rights {
        groups,
        ..Rights::deployer(services, deployments)
    };
    for refused in [
        Rights::for_commands(Scope::All),
        rights(only("web"), Scope::nothing(), only("web")),
        rights(only("other"), only("web"), Scope::nothing()),
        rights(only("web"), only("db"), Scope::nothing()),
    ] {
        assert!(matches!(
            mesh.order_as(refused, mesh.change("x", Activation::Deferred)),
            Err(Refusal::OtherGroup { .. })
        ));
    }
    let of_web = rights(only("web"), only("web"), Scope::nothing());
    assert_eq!(mesh.order_as(of_web.clone(), mesh.change("x", Activation::Deferred)), Ok(()));
    assert!(mesh.order_as(of_web, definition(&mesh.group, &[1], 8000)).is_err());
}

#[test]
fn what_would_take_a_group_down_is_refused_and_changes_nothing() {
    let mut mesh = Mesh::new(3, "1");
    mesh.raise_level();
    assert!(
        mesh.set("x", Activation::Deferred).unwrap_err().to_string().contains("baton server allow")
    );
    mesh.ok(1, definition(&mesh.group, &[1, 2, 3], 8000));
    mesh.join(
        5,
        &new_token(20, 1, ServerRights { groups: only("db"), balancers: Scope::nothing() }),
    )
    .unwrap();
    let before = mesh.fleet.groups().clone();
    assert!(matches!(mesh.set("x", Activation::Now), Err(Refusal::Conflict { .. })));
    for order in [
        definition(&mesh.group, &[], 9000),
        definition(&mesh.group, &[5], 8000),
        definition(&"db".parse().unwrap(), &[1], 8000),
    ] {
        assert!(mesh.say(1, order).outcome.is_err());
    }
    assert_eq!(*mesh.fleet.groups(), before);
}

#[test]
fn the_forms_of_settings_are_pinned() {
    let mut mesh = Mesh::defined();
    let (defining, change) =
        (definition(&mesh.group, &[1], 8000), mesh.change("hunter2", Activation::Now));
    mesh.order_as(Rights::all(), change.clone()).unwrap();
    mesh.admit(4);
    mesh.ok(1, definition(&mesh.group, &[4], 8000));
    let copies = mesh.fleet.make_copies(mesh.fleet.vault(&mesh.group).unwrap(), &[&key(1)]);
    let share = Command::Settings(SettingsCommand::Share(mesh.group.clone(), copies));
    let values = [("Define", defining), ("Change", change), ("Share", share)]
        .map(|(name, it)| (name, codec::encode(&it)));
    let values = [&values[..], &[("state", codec::encode(&mesh.fleet))]].concat();
    crate::golden::holds("settings.txt", include_str!("../../../../golden/settings.txt"), &values);
}
