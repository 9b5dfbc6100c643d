//! Decisions about a group in which one server has all users.

use super::*;
use crate::agent::report::Failing;
use crate::fleet::settings::definition::{Definition, DefinitionOrder, Layout};
use crate::fleet::settings::newcomers::{Lack, Parity, ParityReport};
use baton_base::codec;
use baton_base::level::Level;

impl Lead {
    fn at_seventh_level(count: u8) -> Self {
        let mut lead = Self::new(count, "1");
        lead.mesh.raise_to(Level::SEVENTH);
        lead
    }

    fn answers_slowly(&mut self, number: u8) {
        self.says(number, unready(), self.old());
        let services = self.services.get_mut(&node(number)).unwrap();
        services.get_mut(&self.mesh.group).unwrap().failing = Some(Failing::Partly);
    }

    fn keeps_in(&self, number: u8) -> bool {
        self.coordinator.evidence().outage(&self.mesh.group).unwrap().keeps_in(node(number))
    }

    /// Returns a leader whose second server is new, and waits for the files of the first.
    fn with_waiting_server() -> Self {
        let mut lead = Self::at_seventh_level(2);
        let group = lead.mesh.group.clone();
        lead.mesh.complete();
        lead.mesh.rejoin(2);
        let layout = Layout { persist: ["uploads".to_owned()].into(), ..Layout::default() };
        let added = Definition { layout, ..Definition::default() };
        let order = DefinitionOrder { group, added, person: String::new() };
        lead.mesh.ok(1, Command::Settings(SettingsCommand::Define(order)));
        lead.mesh.ok(2, lead.parity(Parity::Lacks(Lack::Files("/srv/uploads".to_owned()))));
        lead.says(1, Condition::Available, lead.old());
        lead.says(2, Condition::Absent, lead.old());
        lead.handle(Input::Changed { roster: true });
        lead
    }

    fn parity(&self, parity: Parity) -> Command {
        let (group, person) = (self.mesh.group.clone(), String::new());
        let report = ParityReport { group, node: node(2), lines: None, parity, person };
        Command::Settings(SettingsCommand::Parity(report))
    }

    /// Lets time pass, with the leader's regular checks of the services.
    fn checks_for(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.passes(1);
            self.handle(Input::WallClock(self.mesh.now));
        }
    }

    fn is_second_waiting(&self) -> bool {
        let fleet = &self.mesh.fleet;
        let group = &fleet.groups()[&self.mesh.group];
        fleet.lack(group, node(2)).is_some() && !group.needs(node(2))
    }
}

#[test]
fn slow_server_stays_in_the_balancer_only_while_the_other_is_silent() {
    let mut lead = Lead::at_seventh_level(2);
    lead.mesh.complete();
    lead.answers_slowly(1);
    lead.passes(20);
    assert!(!lead.keeps_in(1));
    lead.silent.insert(node(2));
    lead.passes(20);
    assert!(lead.keeps_in(1));
}

#[test]
fn update_does_not_restart_the_last_server_while_the_other_is_silent() {
    let mut lead = Lead::at_seventh_level(2);
    lead.silent.insert(node(2));
    lead.answers_slowly(1);
    lead.passes(20);
    assert!(lead.keeps_in(1));
    assert_eq!(lead.holders(), []);
}

#[test]
fn blocked_rollout_does_not_advise_quarantining_the_only_server() {
    let mut lead = Lead::at_seventh_level(2);
    let (group, person) = (lead.mesh.group.clone(), String::new());
    let change = PolicyChange { allow_downtime: Some(true), ..PolicyChange::default() };
    lead.mesh.ok(1, Command::SetGroup { group, change, person });
    lead.mesh.leave(2);
    lead.silent.insert(node(1));
    lead.passes(120);
    let phase = &lead.mesh.fleet.groups()[&lead.mesh.group].active().unwrap().phase;
    let RolloutPhase::Blocked { reason, .. } = phase else { panic!("{phase:?}") };
    assert!(reason.contains("only server") && !reason.contains("quarantine"), "{reason}");
}

#[test]
fn new_server_waits_for_the_files_until_no_other_one_serves() {
    let mut lead = Lead::with_waiting_server();
    lead.checks_for(60);
    lead.answers_slowly(1);
    lead.checks_for(60);
    assert!(lead.is_second_waiting());
    lead.says(1, dead(), lead.old());
    lead.checks_for(5);
    assert!(lead.is_second_waiting());
    lead.checks_for(10);
    assert!(!lead.is_second_waiting());
}

#[test]
fn new_server_stops_waiting_when_the_other_one_leaves_the_group() {
    let mut lead = Lead::with_waiting_server();
    lead.mesh.leave(1);
    assert!(!lead.is_second_waiting());
}

#[test]
fn leader_ends_no_wait_for_lines_or_shared_storage() {
    let mut lead = Lead::with_waiting_server();
    lead.mesh.ok(2, lead.parity(Parity::Lacks(Lack::Lines)));
    lead.mesh.ok(1, lead.parity(Parity::Needed(())));
    assert!(lead.is_second_waiting());
}

#[test]
fn forms_of_the_seventh_level_stay_as_they_are() {
    let lead = Lead::with_waiting_server();
    let values = [
        ("Files", codec::encode(&lead.parity(Parity::Lacks(Lack::Files("/srv".to_owned()))))),
        ("Needed", codec::encode(&lead.parity(Parity::Needed(())))),
    ];
    assert!(values.iter().all(|(_, frame)| Level::for_frame(frame) == Level::SEVENTH));
    crate::golden::holds("seventh.txt", include_str!("../../../../../golden/seventh.txt"), &values);
}
