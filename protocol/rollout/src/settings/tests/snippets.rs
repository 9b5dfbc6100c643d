//! Tests of config snippets, of new servers that wait for them, and of the releases of a removed
//! group.

use super::{definition, only};
use crate::group::removal::GroupRemoval;
use crate::log::command::ClusterCommand;
use crate::log::event::CommandRejection;
use crate::settings::command::SettingsCommand;
use crate::settings::consistency::ConsistencyReport;
use crate::settings::state::{Consistency, Inconsistency};
use crate::tests::{TestCluster, key, node};
use baton_base::codec;
use baton_base::secret::Secret;
use baton_mesh::trust::credential::{Rights, Scope};
use baton_traffic::site::snippets::ConfigSnippets;

fn snippets() -> ConfigSnippets {
    ConfigSnippets([("site/own.conf".to_owned(), Secret("deny all;".to_owned()))].into())
}

impl TestCluster {
    fn snippets_command(&self, seed: u8) -> ClusterCommand {
        let order = self.cluster.seal_snippets(
            &self.group,
            &snippets(),
            (&key(seed), node(1)),
            String::new(),
        );
        ClusterCommand::Settings(SettingsCommand::Lines(order.unwrap()))
    }

    fn consistency_command(&self, parity: Consistency) -> ClusterCommand {
        let lines =
            self.cluster.groups()[&self.group].settings.snippets.as_ref().map(|lines| lines.key);
        let report = ConsistencyReport {
            group: self.group.clone(),
            node: node(3),
            snippets_key: lines,
            consistency: parity,
            person: String::new(),
        };
        ClusterCommand::Settings(SettingsCommand::Parity(report))
    }

    fn inconsistencies(&self) -> [Option<Inconsistency>; 2] {
        [2, 3].map(|number| {
            self.cluster.inconsistency(&self.cluster.groups()[&self.group], node(number))
        })
    }
}

#[test]
fn snippets_need_all_rights_to_store_and_only_admitted_servers_read_them() {
    let mut mesh = TestCluster::new(3, "1");
    mesh.submit_ok(1, definition(&mesh.group, &[2], 8000));
    for rights in [
        Rights::for_commands(Scope::All),
        Rights { groups: only(mesh.group.as_str()), ..Rights::all() },
    ] {
        assert!(matches!(
            mesh.submit_with_rights(rights, mesh.snippets_command(90)),
            Err(CommandRejection::MissingRight { .. })
        ));
    }
    mesh.submit_with_rights(Rights::all(), mesh.snippets_command(90)).unwrap();
    let read = [1, 2, 3].map(|number| mesh.cluster.open_snippets(&mesh.group, &[&key(number)]));
    assert_eq!(read, [Some(snippets()), Some(snippets()), None]);
}

#[test]
fn new_server_waits_until_it_has_current_snippets_or_an_admin_waives() {
    let mut mesh = TestCluster::new(3, "1");
    mesh.skip_entry();
    mesh.complete();
    mesh.rejoin(3);
    mesh.submit_with_rights(Rights::all(), mesh.snippets_command(90)).unwrap();
    let (late, waiver) = (
        mesh.consistency_command(Consistency::Equal),
        mesh.consistency_command(Consistency::Waived),
    );
    assert!(
        !late.needs_operator(node(3))
            && late.needs_operator(node(2))
            && waiver.needs_operator(node(3))
    );
    mesh.submit_with_rights(Rights::all(), mesh.snippets_command(91)).unwrap();
    mesh.submit_ok(3, late);
    assert_eq!(mesh.inconsistencies(), [None, Some(Inconsistency::Comparison)]);
    mesh.submit_ok(1, waiver);
    let lack =
        mesh.consistency_command(Consistency::Lacks(Inconsistency::Storage("/srv".to_owned())));
    let mut values = vec![
        ("Lines", codec::encode(&mesh.snippets_command(92))),
        ("Parity", codec::encode(&lack)),
    ];
    mesh.submit_ok(3, lack);
    assert_eq!(mesh.inconsistencies(), [None, None]);
    values.push(("Settings", codec::encode(&mesh.cluster.groups()[&mesh.group].settings)));
    crate::golden::assert_matches(
        "lines.txt",
        include_str!("../../../../golden/lines.txt"),
        &values,
    );
}

#[test]
fn releases_are_removed_with_their_group_unless_another_could_use_them() {
    for has_other in [false, true] {
        let mut mesh = TestCluster::new(3, "1");
        mesh.complete();
        if has_other {
            mesh.submit_ok(1, definition(&"other".parse().unwrap(), &[], 9000));
        }
        mesh.submit_ok(
            1,
            ClusterCommand::RemoveGroup(GroupRemoval::Order {
                group: mesh.group.clone(),
                person: String::new(),
            }),
        );
        assert_eq!(mesh.cluster.releases().contains_key(&mesh.new_release), has_other);
        assert_eq!(mesh.cluster.abandoned_releases().contains(&mesh.new_release), !has_other);
    }
}
