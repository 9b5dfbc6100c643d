//! Tests of group settings: rolling out variables, and who can decrypt them.

mod builds;
mod snippets;

use std::collections::BTreeMap;

use super::command::{SettingsActivation, SettingsCommand};
use super::edit::SettingsEdit;
use crate::group::removal::GroupRemoval;
use crate::group::stored_v7::DefineGroup;
use crate::log::command::{CloseProof, ClusterCommand, Decision, RolloutOperation, RolloutVerdict};
use crate::log::event::CommandRejection;
use crate::log::signed_command::{CommandAuthor, SignedCommand};
use crate::permit::state::PermitKind;
use crate::tests::{TestCluster, key, new_token, node, test_signer};
use baton_base::codec;
use baton_base::id::{GroupName, Incarnation, RevisionId};
use baton_base::secret::Secret;
use baton_document::stored_v7::GroupDefinition;
use baton_document::stored_v7::ServiceLayout;
use baton_mesh::trust::certificate::ServerRights;
use baton_mesh::trust::credential::{Rights, Scope, Signer};
use baton_mesh::trust::key::SecretKey;
use baton_traffic::balancer::ports::Ports;

fn only<T: core::str::FromStr + Ord>(name: &str) -> Scope<T> {
    Scope::Only(name.parse().ok().into_iter().collect())
}

fn definition(group: &GroupName, servers: &[u8], port: u16) -> ClusterCommand {
    let layout = ServiceLayout { port: Some(port), ..ServiceLayout::default() };
    let added = GroupDefinition {
        layout,
        servers: servers.iter().map(|it| node(*it)).collect(),
        ..GroupDefinition::default()
    };
    ClusterCommand::Settings(SettingsCommand::DefineV7(DefineGroup {
        group: group.clone(),
        added,
        person: String::new(),
    }))
}

impl TestCluster {
    /// Returns an idle cluster whose group definition lists its three servers.
    fn with_definition() -> Self {
        let mut mesh = Self::new(3, "1");
        mesh.skip_entry();
        mesh.complete();
        mesh.submit_ok(1, definition(&mesh.group, &[1, 2, 3], 8000));
        mesh
    }

    fn change(&self, value: &str, activation: SettingsActivation) -> ClusterCommand {
        let variables = [("KEY".to_owned(), Some(Secret(value.to_owned())))].into();
        let (group, person) = (self.group.clone(), String::new());
        let edit = SettingsEdit {
            for_builds: Default::default(),
            group,
            vars: BTreeMap::new(),
            variables,
            scope: None,
            activation,
            person,
        };
        let seed = blake3::hash(&self.cluster.applied().0.to_le_bytes());
        ClusterCommand::Settings(SettingsCommand::Change(
            self.cluster.seal(&edit, &SecretKey::from_seed(*seed.as_bytes())).unwrap(),
        ))
    }

    pub(crate) fn submit_with_rights(
        &mut self,
        rights: Rights,
        command: ClusterCommand,
    ) -> Result<(), CommandRejection> {
        let signer = Signer::issue(
            &test_signer().0,
            SecretKey::from_seed(*blake3::hash(rights.to_string().as_bytes()).as_bytes()),
            "eve".parse().unwrap(),
            rights,
            None,
        );
        let author = CommandAuthor {
            mesh: self.cluster.mesh().unwrap().0,
            key: &key(1),
            operator: Some(&signer),
        };
        let outcome = self
            .apply_signed(SignedCommand::sign(
                author,
                self.cluster.applied().0,
                self.cluster.applied(),
                command,
            ))
            .outcome;
        self.rollout = self.cluster.groups()[&self.group].last_rollout().unwrap_or(self.rollout);
        outcome.map(drop)
    }

    fn set(&mut self, value: &str, activation: SettingsActivation) -> Result<(), CommandRejection> {
        self.submit_with_rights(Rights::all(), self.change(value, activation))
    }

    fn value(&self, id: RevisionId, holder: &SecretKey) -> Option<String> {
        let settings = &self.cluster.groups()[&self.group].settings;
        let mut values = self.cluster.vault(&self.group)?.open(
            settings.keys(),
            &settings.revision(id),
            &[holder],
        );
        values.remove("KEY").map(|it| it.0)
    }

    /// Returns the value with which a server would start a release.
    fn start_value(&self, number: u8) -> Option<String> {
        self.value(
            self.cluster.desired_settings(&self.group, node(number)).for_release(self.new_release),
            &key(number),
        )
    }

    fn newest(&self, holder: &SecretKey) -> Option<String> {
        self.value(self.cluster.groups()[&self.group].settings.newest, holder)
    }

    fn proof(&self, number: u8) -> CloseProof {
        let settings =
            self.cluster.desired_settings(&self.group, node(number)).for_release(self.new_release);
        CloseProof::Ready { release: self.new_release, rollout: self.rollout, settings }
    }

    fn restart_server(&mut self, number: u8) {
        self.grant(&[number], PermitKind::Restart, &[]).unwrap();
        self.begin(number).unwrap();
        self.close(number, number, self.proof(number)).unwrap();
    }

    fn put_in_force(&mut self, value: &str) {
        self.set(value, SettingsActivation::Now).unwrap();
        (1..=3).for_each(|number| self.restart_server(number));
        self.submit_ok(
            1,
            ClusterCommand::Decide(Decision {
                verdict: Some(RolloutVerdict::Done),
                ..self.decision()
            }),
        );
    }

    fn join_by_itself(&mut self, number: u8) {
        self.submit_ok(
            number,
            ClusterCommand::JoinGroup {
                has_activation: false,
                group: self.group.clone(),
                ports: Ports::default(),
                incarnation: Incarnation(1),
            },
        );
    }

    fn share(&mut self, holder: &SecretKey) {
        let copies = self.cluster.make_copies(self.cluster.vault(&self.group).unwrap(), &[holder]);
        self.submit_ok(
            1,
            ClusterCommand::Settings(SettingsCommand::Share(self.group.clone(), copies)),
        );
    }
}

#[test]
fn value_reaches_each_server_under_its_permit_and_rollback_restores_it() {
    let mut mesh = TestCluster::with_definition();
    mesh.put_in_force("old");
    let before = mesh.cluster.groups()[&mesh.group].rollback_target();
    mesh.set("new", SettingsActivation::Now).unwrap();
    assert!(matches!(
        mesh.set("newer", SettingsActivation::Deferred),
        Err(CommandRejection::Conflict { .. })
    ));
    mesh.restart_server(1);
    mesh.grant(&[2], PermitKind::Restart, &[]).unwrap();
    assert_eq!([1, 2, 3].map(|it| mesh.start_value(it).unwrap()), ["new", "old", "old"]);
    mesh.begin(2).unwrap();
    let late = mesh.proof(2);
    assert_eq!(mesh.start_value(2).unwrap(), "new");

    mesh.steer(RolloutOperation::Rollback).unwrap();
    assert_eq!([1, 2, 3].map(|it| mesh.start_value(it).unwrap()), ["old"; 3]);
    assert!(mesh.close(2, 2, late).is_err());
    mesh.close(2, 2, mesh.proof(2)).unwrap();
    assert_eq!(
        Vec::from_iter(
            mesh.cluster.pending_members(&mesh.cluster.groups()[&mesh.group], mesh.new_release)
        ),
        [node(1)]
    );
    mesh.restart_server(1);
    mesh.submit_ok(
        1,
        ClusterCommand::Decide(Decision {
            verdict: Some(RolloutVerdict::RolledBack),
            ..mesh.decision()
        }),
    );
    assert_eq!(mesh.newest(&key(3)).unwrap(), "old");
    assert_eq!(mesh.cluster.groups()[&mesh.group].rollback_target(), before);
}

#[test]
fn an_abort_leaves_no_server_without_values_and_can_be_undone() {
    let mut mesh = TestCluster::with_definition();
    mesh.put_in_force("old");
    mesh.set("failed", SettingsActivation::Now).unwrap();
    mesh.steer(RolloutOperation::Rollback).unwrap();
    mesh.steer(RolloutOperation::Abort).unwrap();
    assert_eq!([1, 2, 3].map(|it| mesh.start_value(it).unwrap()), ["old"; 3]);

    let mut mesh = TestCluster::with_definition();
    mesh.set("unwanted", SettingsActivation::Now).unwrap();
    mesh.restart_server(1);
    mesh.steer(RolloutOperation::Abort).unwrap();
    let ClusterCommand::Settings(SettingsCommand::Change(mut undoing)) =
        mesh.change("", SettingsActivation::Now)
    else {
        panic!()
    };
    undoing.variables.insert("KEY".to_owned(), None);
    mesh.submit_with_rights(
        Rights::all(),
        ClusterCommand::Settings(SettingsCommand::Change(undoing)),
    )
    .unwrap();
    mesh.restart_server(1);
    assert_eq!(mesh.start_value(1), None);
}

#[test]
fn servers_with_unwanted_settings_are_counted_apart_until_they_are_undone() {
    let mut mesh = TestCluster::with_definition();
    let counted_revisions = |mesh: &TestCluster, reported: [RevisionId; 2]| {
        let group = &mesh.cluster.groups()[&mesh.group];
        reported.map(|it| group.deployment_on_server(group.stable.unwrap(), it).revision)
    };
    mesh.set("unwanted", SettingsActivation::Now).unwrap();
    let settings = &mesh.cluster.groups()[&mesh.group].settings;
    let revisions = [settings.in_force, settings.newest];
    assert_eq!(counted_revisions(&mesh, revisions), revisions);
    mesh.restart_server(1);
    mesh.steer(RolloutOperation::Abort).unwrap();
    let mut undo = mesh.change("", SettingsActivation::Now);
    let ClusterCommand::Settings(SettingsCommand::Change(change)) = &mut undo else { panic!() };
    (change.restores, change.variables) = (Some(revisions[0]), BTreeMap::new());
    mesh.submit_with_rights(Rights::all(), undo).unwrap();
    assert_eq!(mesh.cluster.groups()[&mesh.group].last_settings(), revisions[0]);
    assert_eq!(counted_revisions(&mesh, revisions), revisions);
}

#[test]
fn deferred_value_ships_with_the_next_release_but_not_with_a_rollback() {
    let mut mesh = TestCluster::with_definition();
    mesh.put_in_force("old");
    mesh.set("new", SettingsActivation::Deferred).unwrap();
    let earlier = mesh.cluster.groups()[&mesh.group].rollback_target().unwrap();
    mesh.submit_with_rights(Rights::all(), ClusterCommand::CreateRollout(mesh.rollback(earlier)))
        .unwrap();
    mesh.complete();
    assert_eq!(mesh.start_value(1).unwrap(), "old");
    let next = mesh.register_changed(3, |_| ());
    mesh.roll_out(next);
    let desired = mesh.cluster.desired_settings(&mesh.group, node(1));
    assert_eq!(
        [earlier, next].map(|release| mesh.value(desired.for_release(release), &key(1)).unwrap()),
        ["old", "new"]
    );
    mesh.complete();
    mesh.submit_with_rights(
        Rights::all(),
        ClusterCommand::CreateRollout(mesh.rollback(mesh.new_release)),
    )
    .unwrap();
    assert_eq!(mesh.start_value(1).unwrap(), "new");
}

#[test]
fn only_servers_that_were_named_for_the_group_can_read_its_values() {
    let mut mesh = TestCluster::with_definition();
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

    mesh.submit_ok(1, definition(&mesh.group, &[6], 8000));
    let mut forged = mesh.cluster.make_copies(mesh.cluster.vault(&mesh.group).unwrap(), &[&key(2)]);
    forged[0].copy.0[40] ^= 1;
    assert!(
        mesh.submit(
            4,
            ClusterCommand::Settings(SettingsCommand::Share(mesh.group.clone(), forged))
        )
        .outcome
        .is_err()
    );
    mesh.share(&test_signer().0);
    assert_eq!(mesh.newest(&key(6)).unwrap(), "hunter2");

    mesh.submit_ok(1, ClusterCommand::Remove { node: node(5), person: String::new() });
    let later = mesh.change("hunter3", SettingsActivation::Deferred);
    assert!(
        matches!(&later, ClusterCommand::Settings(SettingsCommand::Change(it)) if !it.key.1.servers.contains_key(&node(5)))
    );
    mesh.submit_with_rights(Rights::all(), later).unwrap();
    assert_eq!([4, 5, 6].map(|it| mesh.newest(&key(it)).is_some()), [false, false, true]);
    assert!(!codec::encode(&mesh.cluster).windows(6).any(|it| it == b"hunter"));
}

#[test]
fn a_new_group_does_not_inherit_the_admissions_of_a_removed_one() {
    let mut mesh = TestCluster::with_definition();
    let group = mesh.group.clone();
    let is_admitted = |mesh: &TestCluster| mesh.cluster.members()[&node(2)].is_admitted_to(&group);
    assert!(is_admitted(&mesh));
    let removal = GroupRemoval::Order { group: group.clone(), person: String::new() };
    mesh.cluster.apply_removal(node(1), &removal).unwrap();
    assert!(!is_admitted(&mesh));
}

/// The holder of the recovery key passes keys on automatically, and must not be tricked into giving
/// production's keys to staging.
#[test]
fn a_key_that_is_copied_into_another_group_opens_nothing_there() {
    let mut mesh = TestCluster::with_definition();
    let ClusterCommand::Settings(SettingsCommand::Change(mut copied)) =
        mesh.change("hunter2", SettingsActivation::Now)
    else {
        panic!()
    };
    copied.group = "staging".parse().unwrap();
    mesh.admit(4);
    mesh.submit_ok(1, definition(&copied.group, &[4], 8000));
    mesh.submit_with_rights(
        Rights::all(),
        ClusterCommand::Settings(SettingsCommand::Change(copied.clone())),
    )
    .unwrap();
    assert_eq!(mesh.cluster.missing_copies(&copied.group).len(), 1);
    assert!(
        mesh.cluster
            .make_copies(mesh.cluster.vault(&copied.group).unwrap(), &[&test_signer().0])
            .is_empty()
    );
}

#[test]
fn a_variable_needs_an_operator_of_the_group_who_may_release_its_service() {
    let mut mesh = TestCluster::with_definition();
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
            mesh.submit_with_rights(refused, mesh.change("x", SettingsActivation::Deferred)),
            Err(CommandRejection::MissingRight { .. })
        ));
    }
    let of_web = rights(only("web"), only("web"), Scope::nothing());
    assert_eq!(
        mesh.submit_with_rights(of_web.clone(), mesh.change("x", SettingsActivation::Deferred)),
        Ok(())
    );
    assert!(mesh.submit_with_rights(of_web, definition(&mesh.group, &[1], 8000)).is_err());
}

#[test]
fn change_that_would_take_a_group_down_is_rejected() {
    let mut mesh = TestCluster::new(3, "1");
    assert!(
        mesh.set("x", SettingsActivation::Deferred)
            .unwrap_err()
            .to_string()
            .contains("baton server allow")
    );
    mesh.submit_ok(1, definition(&mesh.group, &[1, 2, 3], 8000));
    mesh.join(
        5,
        &new_token(20, 1, ServerRights { groups: only("db"), balancers: Scope::nothing() }),
    )
    .unwrap();
    let before = mesh.cluster.groups().clone();
    assert!(matches!(
        mesh.set("x", SettingsActivation::Now),
        Err(CommandRejection::Conflict { .. })
    ));
    for order in [
        definition(&mesh.group, &[], 9000),
        definition(&mesh.group, &[5], 8000),
        definition(&"db".parse().unwrap(), &[1], 8000),
    ] {
        assert!(mesh.submit(1, order).outcome.is_err());
    }
    assert_eq!(*mesh.cluster.groups(), before);
}

#[test]
fn settings_encodings_match_golden_file() {
    let mut mesh = TestCluster::with_definition();
    let (defining, change) =
        (definition(&mesh.group, &[1], 8000), mesh.change("hunter2", SettingsActivation::Now));
    mesh.submit_with_rights(Rights::all(), change.clone()).unwrap();
    mesh.admit(4);
    mesh.submit_ok(1, definition(&mesh.group, &[4], 8000));
    let copies = mesh.cluster.make_copies(mesh.cluster.vault(&mesh.group).unwrap(), &[&key(1)]);
    let share = ClusterCommand::Settings(SettingsCommand::Share(mesh.group.clone(), copies));
    let values = [("Define", defining), ("Change", change), ("Share", share)]
        .map(|(name, it)| (name, codec::encode(&it)));
    crate::golden::assert_matches(
        "settings.txt",
        include_str!("../../../golden/settings.txt"),
        &values,
    );
}

#[test]
fn undo_restores_the_variables_of_a_removed_group_for_its_servers_only() {
    let mut mesh = TestCluster::with_definition();
    mesh.set("secret", SettingsActivation::Deferred).unwrap();
    let group = mesh.group.clone();
    let removal = GroupRemoval::Order { group: group.clone(), person: String::new() };
    mesh.submit_ok(1, ClusterCommand::RemoveGroup(removal));
    for number in 1..=3 {
        mesh.submit_ok(number, ClusterCommand::RemoveGroup(GroupRemoval::Cleared(group.clone())));
    }
    mesh.submit_ok(1, definition(&group, &[1], 8000));
    assert_eq!(mesh.newest(&key(1)), None);
    let ClusterCommand::Settings(SettingsCommand::Change(mut undo)) =
        mesh.change("unused", SettingsActivation::Now)
    else {
        unreachable!()
    };
    undo.restores = Some(mesh.cluster.restorable_variables(&group).unwrap().newest);
    mesh.submit_with_rights(Rights::all(), ClusterCommand::Settings(SettingsCommand::Change(undo)))
        .unwrap();
    assert_eq!([mesh.newest(&key(1)), mesh.newest(&key(2))], [Some("secret".to_owned()), None]);
    assert!(mesh.cluster.removed_variables(&group).is_none());
}
