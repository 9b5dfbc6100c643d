//! Own lines, the new servers that wait for them, and what goes with a removed group.

use super::*;
use crate::fleet::settings::lines::Lines;
use crate::fleet::settings::newcomers::{Lack, Parity, ParityReport};

fn lines() -> Lines {
    Lines([("site/own.conf".to_owned(), Secret("deny all;".to_owned()))].into())
}

impl Mesh {
    fn lines_order(&self, seed: u8) -> Command {
        let order =
            self.fleet.seal_lines(&self.group, &lines(), (&key(seed), node(1)), String::new());
        Command::Settings(SettingsCommand::Lines(order.unwrap()))
    }

    fn parity(&self, parity: Parity) -> Command {
        let lines = self.fleet.groups()[&self.group].settings.lines.as_ref().map(|lines| lines.key);
        let report = ParityReport {
            group: self.group.clone(),
            node: node(3),
            lines,
            parity,
            person: String::new(),
        };
        Command::Settings(SettingsCommand::Parity(report))
    }

    fn lacks(&self) -> [Option<Lack>; 2] {
        [2, 3].map(|number| self.fleet.lack(&self.fleet.groups()[&self.group], node(number)))
    }
}

#[test]
fn only_a_key_with_all_rights_stores_lines_and_no_stranger_reads_them() {
    let mut mesh = Mesh::at_sixth_level(3);
    mesh.ok(1, definition(&mesh.group, &[2], 8000));
    for rights in [
        Rights::for_commands(Scope::All),
        Rights { groups: only(mesh.group.as_str()), ..Rights::all() },
    ] {
        assert!(matches!(
            mesh.order_as(rights, mesh.lines_order(90)),
            Err(Refusal::OtherGroup { .. })
        ));
    }
    mesh.order_as(Rights::all(), mesh.lines_order(90)).unwrap();
    let read = [1, 2, 3].map(|number| mesh.fleet.open_lines(&mesh.group, &[&key(number)]));
    assert_eq!(read, [Some(lines()), Some(lines()), None]);
}

#[test]
fn only_a_new_server_waits_and_only_the_present_lines_or_a_person_end_that() {
    let mut mesh = Mesh::at_sixth_level(3);
    mesh.complete();
    mesh.rejoin(3);
    mesh.order_as(Rights::all(), mesh.lines_order(90)).unwrap();
    let (late, waiver) = (mesh.parity(Parity::Equal), mesh.parity(Parity::Waived));
    assert!(!late.is_order(node(3)) && late.is_order(node(2)) && waiver.is_order(node(3)));
    mesh.order_as(Rights::all(), mesh.lines_order(91)).unwrap();
    mesh.ok(3, late);
    assert_eq!(mesh.lacks(), [None, Some(Lack::Comparison)]);
    mesh.ok(1, waiver);
    let lack = mesh.parity(Parity::Lacks(Lack::Storage("/srv".to_owned())));
    let mut values =
        vec![("Lines", codec::encode(&mesh.lines_order(92))), ("Parity", codec::encode(&lack))];
    mesh.ok(3, lack);
    assert_eq!(mesh.lacks(), [None, None]);
    values.push(("Settings", codec::encode(&mesh.fleet.groups()[&mesh.group].settings)));
    crate::golden::holds("lines.txt", include_str!("../../../../../golden/lines.txt"), &values);
}

#[test]
fn releases_go_with_their_group_unless_another_one_could_get_them() {
    for has_other in [false, true] {
        let mut mesh = Mesh::at_sixth_level(3);
        mesh.complete();
        if has_other {
            mesh.ok(1, definition(&"other".parse().unwrap(), &[], 9000));
        }
        mesh.ok(
            1,
            Command::RemoveGroup(GroupRemoval::Order {
                group: mesh.group.clone(),
                person: String::new(),
            }),
        );
        assert_eq!(mesh.fleet.releases().contains_key(&mesh.new), has_other);
        assert_eq!(mesh.fleet.abandoned().contains(&mesh.new), !has_other);
    }
}
