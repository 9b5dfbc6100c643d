//! With default settings, a group's files, data and ports are closed to everyone who does not need them.

mod data;
mod files;
mod limits;
mod ports;

use baton_tests::lab::{Lab, LabImage};

/// Forms a mesh of `members`, whose first server may log in to the others. `outsiders` stay outside.
fn start(image: LabImage, members: &[&str], outsiders: &[&str]) -> Option<Lab> {
    let mut lab = Lab::start_with(image, members.iter().copied())?;
    lab.install_baton();
    lab.allow_ssh(members[0]);
    let others = String::from_iter(members[1..].iter().map(|name| format!(" --with {name}")));
    lab[members[0]].output(&format!("baton init acme{others}"));
    lab.add(outsiders.iter().copied()).unwrap();
    Some(lab)
}
