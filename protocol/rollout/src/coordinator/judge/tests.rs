//! Decisions of a leader on its members' reports.

mod blocked;
mod canary;
mod gates;
mod groups;
mod jobs;
mod last_reports;
mod last_server;
mod maintenance;

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use crate::agent::balancer::{BalancerReading, BalancerStatus, Server, Weighting};
use crate::agent::gates::GateResult;
use crate::agent::report::{Condition, Report, ServiceReport};
use crate::coordinator::{Coordinator, Input, Output};
use crate::fleet::command::{CloseProof, Command, Order};
use crate::fleet::group::Ports;
use crate::fleet::permit::PermitKind;
use crate::fleet::policy::{Cap, PolicyChange};
use crate::fleet::rollout::{Rollout, RolloutPhase};
use crate::fleet::settings::SettingsCommand;
use crate::fleet::tests::{Mesh, node};
use baton_base::id::{GroupName, Incarnation, NodeId, ReleaseId, Round, Term};
use baton_base::time::Instant;

const TERM: Term = Term(5);

/// Leader, with the reports that its members would send.
struct Lead {
    mesh: Mesh,
    coordinator: Coordinator,
    now: Instant,
    round: Round,
    services: BTreeMap<NodeId, BTreeMap<GroupName, ServiceReport>>,
    /// Servers in the balancer beside the first node, if it is read.
    listed: Option<Vec<u8>>,
    /// Weight of each of these servers.
    weighting: Weighting,
    silent: BTreeSet<NodeId>,
    /// Result of the gate `errors` on each node that measures it.
    measured: BTreeMap<NodeId, GateResult>,
    /// Release that all members ran at first.
    first: ReleaseId,
    /// Releases that no member has any more.
    gone: BTreeSet<ReleaseId>,
    /// Releases on whose files all members work.
    awaits_disk: BTreeSet<ReleaseId>,
}

fn dead() -> Condition {
    Condition::Dead { reason: "exit 1".into() }
}

fn unready() -> Condition {
    Condition::Unready { reason: "status 503".into() }
}

impl Lead {
    /// Creates a mesh of `count` nodes that serve the old release, while the new one is rolled out.
    fn new(count: u8, cap: &str) -> Self {
        let mesh = Mesh::new(count, cap);
        let mut lead = Self {
            coordinator: Coordinator::new(Instant::ZERO, TERM),
            now: Instant::ZERO,
            round: Round::default(),
            services: BTreeMap::new(),
            listed: None,
            weighting: Server::up().weighting,
            silent: BTreeSet::new(),
            measured: BTreeMap::new(),
            first: mesh.fleet.groups()[&mesh.group].stable.unwrap(),
            gone: BTreeSet::new(),
            awaits_disk: BTreeSet::new(),
            mesh,
        };
        for number in 1..=count {
            lead.says(number, Condition::Available, lead.old());
        }
        lead.coordinator.handle(lead.now, &lead.mesh.fleet, Input::Changed { roster: true });
        lead
    }

    fn old(&self) -> ReleaseId {
        self.mesh.fleet.groups()[&self.mesh.group].stable.unwrap()
    }

    fn says(&mut self, number: u8, condition: Condition, release: ReleaseId) {
        self.says_in("web", number, condition, release);
    }

    fn says_in(&mut self, group: &str, number: u8, condition: Condition, release: ReleaseId) {
        let report = ServiceReport::new(Some(release), condition);
        let services = self.services.entry(node(number)).or_default();
        services.insert(group.parse().unwrap(), report);
    }

    fn report(&self, node: NodeId) -> Report {
        Report {
            round: self.round,
            incarnation: Incarnation(1),
            staged: &BTreeSet::from([self.first, self.mesh.new]) - &self.gone,
            services: self.services[&node].clone(),
            balancers: self.reading(node).into_iter().collect(),
            gates: self.gate_readings(node),
            awaits_disk: self.awaits_disk.clone(),
            ..Report::default()
        }
    }

    fn reading(&self, watcher: NodeId) -> Option<(GroupName, BalancerReading)> {
        let listed = self.listed.as_ref().filter(|_| watcher == node(1))?;
        let server = || Server { weighting: self.weighting.clone(), ..Server::up() };
        let servers = listed.iter().map(|it| (format!("n{it}").parse().unwrap(), server()));
        let look =
            BalancerReading { round: self.round, status: BalancerStatus::Seen(servers.collect()) };
        Some((self.mesh.group.clone(), look))
    }

    fn passes(&mut self, seconds: u64) {
        for _ in 0..seconds * 2 {
            self.now = self.now.after(Duration::from_millis(500));
            self.handle(Input::Timeout);
            for node in self.services.keys().copied().collect::<Vec<_>>() {
                if !self.silent.contains(&node) {
                    self.handle(Input::Report(node, self.report(node)));
                }
            }
        }
    }

    fn handle(&mut self, input: Input) {
        self.coordinator.handle(self.now, &self.mesh.fleet, input);
        while let Some(output) = self.coordinator.poll_output() {
            match output {
                Output::Ask(round) => self.round = round,
                Output::Propose(
                    command @ (Command::Decide(_)
                    | Command::GrantMaintenance(_)
                    | Command::Job(_)
                    | Command::Settings(SettingsCommand::Parity(_))),
                ) => {
                    self.mesh.say(1, command);
                    let fleet = &self.mesh.fleet;
                    self.coordinator.handle(self.now, fleet, Input::Changed { roster: true });
                    self.coordinator.handle(self.now, fleet, Input::Decided);
                }
                Output::Propose(_)
                | Output::Visit(..)
                | Output::Voters(_)
                | Output::SharedFailure(..)
                | Output::Tell(..) => {}
            }
        }
    }

    fn holders(&self) -> Vec<(NodeId, PermitKind)> {
        let permits = self.mesh.fleet.permits().values();
        permits.filter_map(|permit| Some((permit.node, permit.step()?.kind))).collect()
    }

    /// Makes the holder serve the new release and close its permit.
    fn arrives(&mut self, number: u8) {
        let (release, rollout, incarnation) = (self.mesh.new, self.mesh.rollout, Incarnation(1));
        let permit = self.mesh.permit(number);
        self.mesh.begin(number).unwrap();
        let proof = CloseProof::Ready { release, rollout, settings: Default::default() };
        self.mesh.ok(number, Command::Close { permit, incarnation, proof });
        self.says(number, Condition::Available, release);
        self.handle(Input::Changed { roster: true });
    }

    /// Lets the first server go alone and get ready.
    fn first_arrives(&mut self) {
        self.passes(2);
        let [(first, _)] = self.holders()[..] else { panic!("{:?}", self.holders()) };
        self.arrives((1..=20).find(|number| node(*number) == first).unwrap());
    }

    /// Makes the holder begin and start the new release, which is not ready yet.
    fn starts(&mut self, number: u8) {
        self.mesh.begin(number).unwrap();
        self.says(number, Condition::Moving { step: "probing".into() }, self.mesh.new);
        self.handle(Input::Changed { roster: true });
    }

    fn policy(&mut self, change: PolicyChange) {
        let (group, person) = (self.mesh.group.clone(), String::new());
        self.mesh.ok(1, Command::SetGroup { group, change, person });
        self.handle(Input::Changed { roster: true });
    }

    fn rollout(&self) -> &Rollout {
        self.mesh.fleet.groups()[&self.mesh.group].rollouts.last().unwrap()
    }
}

#[test]
fn everybody_is_asked_half_as_often_while_nothing_is_to_be_decided() {
    let mut lead = Lead::new(3, "1");
    lead.silent = (1..=3).map(node).collect();
    lead.passes(1);
    let questions = |lead: &mut Lead| {
        let before = lead.round;
        lead.passes(10);
        lead.round.number - before.number
    };
    assert_eq!(questions(&mut lead), 10);
    let (group, rollout, person) = (lead.mesh.group.clone(), lead.mesh.rollout, String::new());
    let order = Order::Abort;
    lead.mesh.ok(1, Command::Steer { group, rollout, stage: 0, order, person });
    assert_eq!(questions(&mut lead), 5);
}

#[test]
fn a_server_whose_service_a_person_has_stopped_counts_as_down_and_gets_no_permit() {
    let mut lead = Lead::new(5, "2");
    let off = Condition::SwitchedOff { reason: "stopped by a person".into() };
    lead.says(2, off, lead.old());
    lead.first_arrives();
    for _ in 0..3 {
        lead.passes(2);
        let [(holder, _)] = lead.holders()[..] else { panic!("{:?}", lead.holders()) };
        assert_ne!(holder, node(2));
        lead.arrives((1..=5).find(|number| node(*number) == holder).unwrap());
    }
    lead.passes(20);
    assert_eq!(lead.holders(), []);
    let RolloutPhase::Blocked { reason, .. } = &lead.rollout().phase else {
        panic!("{:?}", lead.rollout())
    };
    assert!(reason.contains("n2 is stopped by a person"), "{reason}");
}

#[test]
fn no_server_follows_while_another_one_takes_longer_than_those_before_it() {
    let mut lead = Lead::new(20, "2");
    lead.passes(2);
    let number = |of: NodeId| (1..=20).find(|number| node(*number) == of).unwrap();
    let [(first, _)] = lead.holders()[..] else { panic!("not alone: {:?}", lead.holders()) };
    lead.starts(number(first));
    lead.passes(3);
    lead.arrives(number(first));
    lead.passes(1);
    let [(good, _), (bad, _)] = lead.holders()[..] else { panic!("{:?}", lead.holders()) };
    for holder in [good, bad] {
        lead.starts(number(holder));
    }
    lead.passes(2);
    lead.arrives(number(good));
    lead.passes(1);
    let [_, (next, _)] = lead.holders()[..] else { panic!("2 s are not late after one of 3 s") };
    lead.starts(number(next));
    lead.passes(1);
    lead.arrives(number(next));
    lead.passes(10);
    assert_eq!(lead.holders(), [(bad, PermitKind::Restart)], "it may be about to fail");
    lead.says(number(bad), Condition::Settling, lead.mesh.new);
    lead.passes(1);
    assert_eq!(lead.holders().len(), 2, "it is ready");
}

#[test]
fn a_ready_server_that_waits_for_its_balancer_holds_up_nobody() {
    let mut lead = Lead::new(8, "2");
    lead.first_arrives();
    lead.passes(1);
    let number = |of: NodeId| (1..=8).find(|number| node(*number) == of).unwrap();
    let [(waiting, _), (other, _)] = lead.holders()[..] else { panic!("{:?}", lead.holders()) };
    lead.starts(number(waiting));
    lead.says(number(waiting), Condition::AwaitsBalancer, lead.mesh.new);
    lead.passes(20);
    lead.arrives(number(other));
    lead.passes(1);
    assert_eq!(lead.holders().len(), 2, "{:?}", lead.rollout().phase);
}

#[test]
fn a_server_that_was_removed_while_it_started_holds_up_nobody() {
    let mut lead = Lead::new(8, "2");
    lead.first_arrives();
    lead.passes(1);
    let [(lost, _), (other, _)] = lead.holders()[..] else { panic!("{:?}", lead.holders()) };
    let number = |of: NodeId| (1..=8).find(|number| node(*number) == of).unwrap();
    lead.starts(number(lost));
    lead.passes(1);
    lead.silent.insert(lost);
    lead.arrives(number(other));
    lead.passes(20);
    assert_eq!(lead.holders(), [(lost, PermitKind::Restart)], "it may be about to fail");
    lead.mesh.ok(1, Command::Remove { node: lost, person: String::new() });
    lead.handle(Input::Changed { roster: true });
    lead.passes(3);
    assert_eq!(lead.holders().len(), 2, "{:?}", lead.rollout().phase);
}

#[test]
fn one_that_serves_badly_is_mended_before_one_that_serves_well_is_touched() {
    let mut lead = Lead::new(8, "1");
    lead.says(6, unready(), lead.old());
    lead.passes(2);
    assert_eq!(lead.holders(), [(node(6), PermitKind::Restart)]);
}

#[test]
fn those_that_serve_badly_use_the_cap_up() {
    let mut lead = Lead::new(8, "1");
    for number in [6, 7] {
        lead.says(number, unready(), lead.old());
    }
    lead.passes(2);
    assert_eq!(lead.holders(), [], "not even one of them: two would be out, and one may");
    lead.passes(12);
    let RolloutPhase::Blocked { reason, .. } = &lead.rollout().phase else {
        panic!("{:?}", lead.rollout())
    };
    assert!(reason.contains("n6 is not ready: status 503"), "{reason}");
}

/// As in a peer, each wake-up brings the progress of the voters, and then a timeout.
#[test]
fn a_leader_sleeps_between_judgments() {
    let mut lead = Lead::new(8, "1");
    lead.passes(2);
    lead.handle(Input::Report(node(5), lead.report(node(5))));
    let until = lead.now.after(Duration::from_secs(1));
    let mut wakes = 0;
    while let Some(at) = lead.coordinator.poll_timeout().filter(|at| *at < until) {
        lead.now = at.max(lead.now);
        lead.handle(Input::Voters(BTreeMap::new()));
        lead.handle(Input::Timeout);
        wakes += 1;
        assert!(wakes <= 10, "it is awake all the time");
    }
    assert!(wakes > 0);
}

#[test]
fn the_dead_are_mended_whoever_else_is_out() {
    let mut lead = Lead::new(8, "1");
    for number in [5, 6, 7] {
        lead.says(number, dead(), lead.old());
    }
    lead.passes(2);
    assert_eq!(lead.holders(), [(node(5), PermitKind::Repair)]);
}

#[test]
fn answers_to_an_earlier_term_s_questions_prove_nothing() {
    let mut lead = Lead::new(4, "1");
    lead.handle(Input::Timeout);
    for number in 1..=4 {
        let round = Round { term: Term(TERM.0 - 1), ..lead.round };
        let report = Report { round, ..lead.report(node(number)) };
        lead.handle(Input::Report(node(number), report));
    }
    assert_eq!(lead.holders(), []);
}

#[test]
fn a_soak_begins_anew_when_one_that_had_arrived_falls_ill() {
    let mut lead = Lead::new(8, "1");
    let (stages, soak) = (Some(vec![10, 100]), Some(Duration::from_secs(20)));
    lead.policy(PolicyChange { stages, soak, ..PolicyChange::default() });
    lead.passes(2);
    let [(canary, _)] = lead.holders()[..] else { panic!("{:?}", lead.holders()) };
    let number = (1..=8).find(|number| node(*number) == canary).unwrap();
    lead.arrives(number);
    lead.passes(15);
    lead.says(number, unready(), lead.mesh.new);
    lead.passes(15);
    assert_eq!(lead.rollout().stage, 0, "it is ill");
    lead.says(number, Condition::Available, lead.mesh.new);
    lead.passes(15);
    assert_eq!(lead.rollout().stage, 0, "it has been well for 15 s");
    lead.passes(7);
    assert_eq!(lead.rollout().stage, 1);
}

#[test]
fn a_release_that_dies_after_it_arrived_is_turned_back() {
    let mut lead = Lead::new(8, "1");
    let (stages, soak) = (Some(vec![10, 100]), Some(Duration::from_secs(600)));
    lead.policy(PolicyChange { stages, soak, ..PolicyChange::default() });
    lead.passes(6);
    let [(canary, _)] = lead.holders()[..] else { panic!("{:?}", lead.holders()) };
    let number = (1..=8).find(|number| node(*number) == canary).unwrap();
    lead.arrives(number);
    lead.says(number, dead(), lead.mesh.new);
    lead.passes(2);
    assert!(lead.rollout().is_back(), "{:?}", lead.rollout().phase);
    assert_eq!(lead.holders(), [(canary, PermitKind::Repair)]);
}

#[test]
fn a_node_that_is_there_twice_gets_no_permit() {
    let mut lead = Lead::new(4, "1");
    for number in 2..=4 {
        lead.says(number, unready(), lead.mesh.new);
    }
    lead.mesh.ok(1, Command::Live { incarnation: Incarnation(2) });
    lead.handle(Input::Changed { roster: true });
    lead.passes(3); // only the older incarnation answers
    for number in 2..=4 {
        lead.says(number, Condition::Available, lead.old());
    }
    for _ in 0..5 {
        lead.passes(1);
        let young = Report { incarnation: Incarnation(2), ..lead.report(node(1)) };
        lead.handle(Input::Report(node(1), young));
    }
    assert!(lead.holders().iter().all(|(holder, _)| *holder != node(1)), "{:?}", lead.holders());
    assert!(!lead.holders().is_empty());
}

#[test]
fn of_the_permits_above_a_cap_that_has_fallen_only_the_oldest_may_begin() {
    let mut lead = Lead::new(12, "3");
    lead.first_arrives();
    lead.passes(1);
    let max_unavailable = Some(Cap { count: Some(1), ..Cap::default() });
    lead.policy(PolicyChange { max_unavailable, ..PolicyChange::default() });
    lead.passes(1);
    let (fleet, evidence) = (&lead.mesh.fleet, &lead.coordinator.evidence);
    let may_begin = |permit| super::evidence_allows(lead.now, fleet, evidence, permit);
    assert_eq!(fleet.permits().values().map(may_begin).collect::<Vec<_>>(), [true, false, false]);
}

/// The permit takes a place under the cap, but no other member's turn.
#[test]
fn a_holder_that_is_removed_leaves_the_rest_their_turns() {
    let mut lead = Lead::new(8, "2");
    lead.first_arrives();
    lead.passes(1);
    let [(other, _), (lost, _)] = lead.holders()[..] else { panic!("{:?}", lead.holders()) };
    let number = |of: NodeId| (1..=8).find(|number| node(*number) == of).unwrap();
    lead.mesh.begin(number(lost)).unwrap();
    lead.silent.insert(lost);
    lead.mesh.ok(1, Command::Remove { node: lost, person: String::new() });
    lead.arrives(number(other));
    for _ in 0..5 {
        lead.passes(2);
        let next = lead.holders().into_iter().find(|(holder, _)| *holder != lost);
        let (next, _) = next.expect("each gets its turn");
        lead.arrives(number(next));
    }
}

#[test]
fn who_is_ill_in_another_group_only_does_not_count_here() {
    let mut lead = Lead::new(4, "1");
    let (db, incarnation): (GroupName, _) = ("db".parse().unwrap(), Incarnation(1));
    for number in [1, 2] {
        let (group, release) = (db.clone(), lead.old());
        lead.mesh.ok(
            number,
            Command::JoinGroup {
                group: db.clone(),
                ports: Ports::default(),
                incarnation: Incarnation(1),
            },
        );
        lead.mesh.ok(number, Command::Enroll { group, release, rollout: None, incarnation });
    }
    lead.says_in("db", 1, Condition::Available, lead.old());
    lead.says_in("db", 2, unready(), lead.old());
    lead.handle(Input::Changed { roster: true });
    lead.passes(2);
    let [(holder, _)] = lead.holders()[..] else { panic!("{:?}", lead.holders()) };
    assert_ne!(holder, node(1), "db has no room for it");
}

/// The permit closes with a proof that says nothing about the other group.
#[test]
fn who_holds_a_permit_for_one_group_is_named_among_the_ill_of_another() {
    let mut lead = Lead::new(4, "1");
    let (db, incarnation): (GroupName, _) = ("db".parse().unwrap(), Incarnation(1));
    for number in 1..=3 {
        let (group, release) = (db.clone(), lead.old());
        lead.mesh.ok(
            number,
            Command::JoinGroup {
                group: db.clone(),
                ports: Ports::default(),
                incarnation: Incarnation(1),
            },
        );
        lead.mesh.ok(number, Command::Enroll { group, release, rollout: None, incarnation });
        lead.says_in("db", number, Condition::Available, lead.old());
    }
    lead.says(1, unready(), lead.old());
    lead.says_in("db", 1, dead(), lead.old());
    lead.handle(Input::Changed { roster: true });
    lead.passes(2);
    assert_eq!(lead.holders(), [(node(1), PermitKind::Restart)], "the ill go first");
    let (fleet, web) = (&lead.mesh.fleet, &lead.mesh.group);
    let budget = super::DisruptionBudget::around(lead.now, fleet, lead.coordinator.evidence(), web);
    let named: BTreeMap<_, Vec<_>> =
        budget.unavailable_beside(node(2)).map(|(name, nodes)| (name, nodes.collect())).collect();
    assert_eq!(named, [(&db, vec![node(1)]), (web, vec![])].into());
}

#[test]
fn a_way_back_to_a_release_that_nobody_has_is_refused_and_the_others_are_named() {
    let mut lead = Lead::new(3, "1");
    lead.mesh.complete();
    let back = |lead: &Lead, release| {
        let command = Command::CreateRollout(lead.mesh.rollback(release));
        lead.coordinator.refuse_return(lead.now, &lead.mesh.fleet, &command)
    };
    lead.gone = [lead.mesh.new].into();
    lead.passes(1);
    assert!(back(&lead, lead.mesh.new).is_err(), "a new leader has not heard everybody");
    lead.passes(4);
    let Ok(Some(reason)) = back(&lead, lead.mesh.new) else { panic!("it would wait without end") };
    assert!(reason.starts_with("no server has v2 any more; web can go back to v1."), "{reason}");
    assert_eq!(back(&lead, lead.first), Ok(None));
}

/// The last line of a traceback names the cause.
#[test]
fn the_reason_of_a_rollback_has_the_last_line_of_the_service() {
    let mut lead = Lead::new(3, "1");
    lead.passes(1);
    let frames = "  File \"app.py\", line 7\n".repeat(80);
    let reason = format!("ended with exit code 1: Traceback\n{frames}KeyError: 'STRIPE_KEY'");
    let (holder, _) = lead.holders()[0];
    let number = (1..=3).find(|number| node(*number) == holder).unwrap();
    let (permit, release, incarnation) = (lead.mesh.permit(number), lead.mesh.new, Incarnation(1));
    lead.mesh.begin(number).unwrap();
    lead.mesh.ok(
        number,
        Command::Fail { permit, incarnation, release, reason, settings: Default::default() },
    );
    lead.passes(1);
    let RolloutPhase::RollingBack { reason } = &lead.rollout().phase else { panic!("it goes on") };
    assert!(
        reason.contains("exit code 1") && reason.contains("KeyError: 'STRIPE_KEY'"),
        "{reason}"
    );
}
