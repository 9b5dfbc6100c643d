//! Test fixture: a leader, with the reports that its members would send.

use crate::{Coordinator, Input, Output};
use baton_base::id::{GroupName, Incarnation, NodeId, ReleaseId, Round, Term};
use baton_base::time::Instant;
use baton_document::stored_v7::PolicyChange;
use baton_guard::gates::GateResult;
use baton_rollout::gate::state::{GateReading, GateReadings};
use baton_rollout::health::report::{HealthReport, ServiceCondition, ServiceReport};
use baton_rollout::log::command::{CloseProof, ClusterCommand};
use baton_rollout::permit::state::PermitKind;
use baton_rollout::rollout::state::Rollout;
use baton_rollout::settings::command::SettingsCommand;
use baton_rollout::tests::{TestCluster, node};
use baton_traffic::balancer::reading::{BackendServer, BalancerReading, BalancerStatus, Weighting};
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

pub(crate) const TERM: Term = Term(5);

/// Leader, with the reports that its members would send.
pub(crate) struct TestLeader {
    pub(crate) mesh: TestCluster,
    pub(crate) coordinator: Coordinator,
    pub(crate) now: Instant,
    pub(crate) round: Round,
    pub(crate) services: BTreeMap<NodeId, BTreeMap<GroupName, ServiceReport>>,
    /// Servers in the balancer beside the first node, if it is read.
    pub(crate) balancer_servers: Option<Vec<u8>>,
    /// Weight of each of these servers.
    pub(crate) weighting: Weighting,
    pub(crate) unreachable: BTreeSet<NodeId>,
    /// Result of the gate `errors` on each node that measures it.
    pub(crate) gate_results: BTreeMap<NodeId, GateResult>,
    /// Release that all members ran at first.
    pub(crate) first: ReleaseId,
    /// Releases that no member has any more.
    pub(crate) deleted_releases: BTreeSet<ReleaseId>,
    /// Releases whose files all members are busy writing or checking.
    pub(crate) awaits_disk: BTreeSet<ReleaseId>,
}

pub(crate) fn dead() -> ServiceCondition {
    ServiceCondition::Dead { reason: "exit 1".into() }
}

pub(crate) fn unready() -> ServiceCondition {
    ServiceCondition::Unready { reason: "status 503".into() }
}

impl TestLeader {
    /// Creates a mesh of `count` nodes that serve the old release, while the new one is rolled out.
    pub(crate) fn new(count: u8, cap: &str) -> Self {
        let mesh = TestCluster::new(count, cap);
        let mut leader = Self {
            coordinator: Coordinator::new(Instant::ZERO, TERM, false),
            now: Instant::ZERO,
            round: Round::default(),
            services: BTreeMap::new(),
            balancer_servers: None,
            weighting: BackendServer::up().weighting,
            unreachable: BTreeSet::new(),
            gate_results: BTreeMap::new(),
            first: mesh.cluster.groups()[&mesh.group].stable.unwrap(),
            deleted_releases: BTreeSet::new(),
            awaits_disk: BTreeSet::new(),
            mesh,
        };
        for number in 1..=count {
            leader.set_service(number, ServiceCondition::Available, leader.stable_release());
        }
        leader.coordinator.handle(
            leader.now,
            &leader.mesh.cluster,
            Input::Changed { members_changed: true },
        );
        leader
    }

    pub(crate) fn stable_release(&self) -> ReleaseId {
        self.mesh.cluster.groups()[&self.mesh.group].stable.unwrap()
    }

    pub(crate) fn set_service(
        &mut self,
        number: u8,
        condition: ServiceCondition,
        release: ReleaseId,
    ) {
        self.set_service_in("web", number, condition, release);
    }

    pub(crate) fn set_service_in(
        &mut self,
        group: &str,
        number: u8,
        condition: ServiceCondition,
        release: ReleaseId,
    ) {
        let report = ServiceReport::new(Some(release), condition);
        let services = self.services.entry(node(number)).or_default();
        services.insert(group.parse().unwrap(), report);
    }

    pub(crate) fn report(&self, node: NodeId) -> HealthReport {
        HealthReport {
            round: self.round,
            incarnation: Incarnation(1),
            staged: &BTreeSet::from([self.first, self.mesh.new_release]) - &self.deleted_releases,
            services: self.services[&node].clone(),
            balancers: self.reading(node).into_iter().collect(),
            gates: self.gate_readings(node),
            awaits_disk: self.awaits_disk.clone(),
            ..HealthReport::default()
        }
    }

    /// Returns the readings of a node that measures the gate `errors`.
    fn gate_readings(&self, node: NodeId) -> GateReadings {
        let Some(result) = self.gate_results.get(&node) else { return GateReadings::default() };
        let stage = self.mesh.cluster.gated_stage(&self.mesh.cluster.groups()[&self.mesh.group]);
        let last = Some((self.round, result.clone()));
        let reading = stage.map(|stage| GateReading { stage, last_result: last });
        let of_group = reading.map(|reading| (self.mesh.group.clone(), reading));
        [("errors".parse().unwrap(), of_group.into_iter().collect())].into()
    }

    fn reading(&self, watcher: NodeId) -> Option<(GroupName, BalancerReading)> {
        let listed = self.balancer_servers.as_ref().filter(|_| watcher == node(1))?;
        let server = || BackendServer { weighting: self.weighting.clone(), ..BackendServer::up() };
        let servers = listed.iter().map(|number| (format!("n{number}").parse().unwrap(), server()));
        let reading =
            BalancerReading { round: self.round, status: BalancerStatus::Seen(servers.collect()) };
        Some((self.mesh.group.clone(), reading))
    }

    pub(crate) fn advance(&mut self, seconds: u64) {
        for _ in 0..seconds * 2 {
            self.now = self.now.after(Duration::from_millis(500));
            self.handle(Input::Timeout);
            for node in self.services.keys().copied().collect::<Vec<_>>() {
                if !self.unreachable.contains(&node) {
                    self.handle(Input::Report(node, self.report(node)));
                }
            }
        }
    }

    pub(crate) fn handle(&mut self, input: Input) {
        self.coordinator.handle(self.now, &self.mesh.cluster, input);
        while let Some(output) = self.coordinator.poll_output() {
            match output {
                Output::RequestReports(round) => self.round = round,
                Output::Propose(
                    command @ (ClusterCommand::Decide(_)
                    | ClusterCommand::GrantMaintenance(_)
                    | ClusterCommand::Job(_)
                    | ClusterCommand::RecordHealth(_)
                    | ClusterCommand::Settings(SettingsCommand::Parity(_))),
                ) => {
                    self.mesh.submit(1, command);
                    let cluster = &self.mesh.cluster;
                    self.coordinator.handle(
                        self.now,
                        cluster,
                        Input::Changed { members_changed: true },
                    );
                    self.coordinator.handle(self.now, cluster, Input::Decided);
                }
                Output::Propose(_)
                | Output::Visit(..)
                | Output::Voters(_)
                | Output::RequestLinks { .. }
                | Output::Found(_)
                | Output::Carry(..)
                | Output::SharedFailure(..)
                | Output::SendTraffic(..) => {}
            }
        }
    }

    pub(crate) fn holders(&self) -> Vec<(NodeId, PermitKind)> {
        let permits = self.mesh.cluster.permits().values();
        permits.filter_map(|permit| Some((permit.node, permit.step()?.kind))).collect()
    }

    /// Makes the holder serve the new release and close its permit.
    pub(crate) fn complete_update(&mut self, number: u8) {
        let (release, rollout, incarnation) =
            (self.mesh.new_release, self.mesh.rollout, Incarnation(1));
        let permit = self.mesh.permit(number);
        self.mesh.begin(number).unwrap();
        let proof = CloseProof::Ready { release, rollout, settings: Default::default() };
        self.mesh.submit_ok(number, ClusterCommand::Close { permit, incarnation, proof });
        self.set_service(number, ServiceCondition::Available, release);
        self.handle(Input::Changed { members_changed: true });
    }

    /// Lets the first server go alone and get ready.
    pub(crate) fn complete_first_update(&mut self) {
        self.advance(2);
        let [(first, _)] = self.holders()[..] else { panic!("{:?}", self.holders()) };
        self.complete_update((1..=20).find(|number| node(*number) == first).unwrap());
    }

    /// Makes the holder begin and start the new release, which is not ready yet.
    pub(crate) fn start_update(&mut self, number: u8) {
        self.mesh.begin(number).unwrap();
        self.set_service(
            number,
            ServiceCondition::Moving { step: "probing".into() },
            self.mesh.new_release,
        );
        self.handle(Input::Changed { members_changed: true });
    }

    pub(crate) fn set_policy(&mut self, change: PolicyChange) {
        let group = self.mesh.group.clone();
        self.mesh.submit_ok(1, self.mesh.policy_command(&group, change));
        self.handle(Input::Changed { members_changed: true });
    }

    pub(crate) fn rollout(&self) -> &Rollout {
        self.mesh.cluster.groups()[&self.mesh.group].rollouts.last().unwrap()
    }
}
