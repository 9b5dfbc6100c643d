//! Tests that drive one [`Agent`] with inputs and check its outputs, and the helpers that the
//! submodules share.

mod cluster_state;
mod drain;
mod holder;
mod last_server;
mod maintenance;
mod permits;
mod releases;
mod units;
mod watched_balancers;
mod workers;

use core::time::Duration;

use crate::controller::{Assignment, HeldPermit};
use crate::desired_state::DesiredState;
use crate::releases::{ManifestContents, StoreCommand, StoreEvent};
use crate::service::ServiceEvent;
use crate::{Agent, Input, Output};
use baton_base::id::{GroupName, Incarnation, MeshId, PermitId, ReleaseId, RolloutId, Sequence};
use baton_base::machine::Machine as _;
use baton_base::rng::Rng;
use baton_base::slot::Slot;
use baton_base::time::Instant;
use baton_mesh::chunk::ChunkRef;
use baton_mesh::signed_header::SignedHeader;
use baton_release::header::{Header, SignHeader as _, SourceKind};
use baton_rollout::group::state::MemberState;
use baton_rollout::health::report::ServiceCondition;
use baton_rollout::log::command::ClusterCommand;
use baton_rollout::permit::journal::Journal;
use baton_rollout::permit::state::PermitPhase;
use baton_rollout::tests::test_signer;

const RUNNING: ReleaseId = ReleaseId([7; 32]);

fn web() -> GroupName {
    "web".parse().expect("a name")
}

/// Returns the mesh whose publisher signs the releases of these tests.
fn mesh() -> MeshId {
    MeshId(test_signer().0.public())
}

fn agent() -> Agent {
    let journal = Journal { installed: Some(RUNNING), ..Journal::default() };
    Agent::new(mesh(), Incarnation(1), [(web(), journal)].into(), None, [].into(), Rng::new(1))
}

fn desired(groups: &[GroupName]) -> Input {
    let assignment = Assignment {
        member_state: MemberState::Counted,
        installable_release: None,
        catch_up_release: None,
        last_rollout: None,
        min_healthy: Duration::ZERO,
        may_skip_min_healthy: false,
        attempt: None,
        held_permit: None,
        is_watched: false,
        has_external_balancer: false,
        may_be_down: false,
        is_retry: false,
        has_hooks: false,
        mixes_files: false,
        target: None,
        persist_paths: Vec::new(),
        has_port: false,
        canary: None,
        outdated_settings: None,
        settings: Default::default(),
        access: Default::default(),
        side_by_side: None,
        slots_changing_port: [false; 2],
        loses_second_port: false,
        leaves_group: false,
        running_release: None,
        standby: None,
        assets_release: None,
        room_release: None,
        has_activation: false,
        upcoming_release: None,
        is_rollback: false,
        shares_failures: false,
        is_last_server: false,
        is_joining: false,
        is_first_release: false,
        visit_rule: Default::default(),
        site: None,
    };
    let assignments = groups.iter().map(|name| (name.clone(), assignment.clone())).collect();
    Input::DesiredState(Box::new(DesiredState {
        incarnation: Some(Incarnation(1)),
        assignments,
        ..DesiredState::default()
    }))
}

fn upgrade() -> SignedHeader {
    let header = Header {
        service: "web".parse().expect("a name"),
        version: "v2".parse().expect("a version"),
        sequence: Sequence(2),
        expires: None,
        manifest_pieces: vec![ChunkRef::from_bytes(b"manifest")],
        size_bytes: 1,
        file_count: 1,
        ready_path: None,
        is_grpc: false,
        has_once_worker: false,
        source_kind: SourceKind::Project,
        blocked_paths: Vec::new(),
        intended_responses: Default::default(),
        build: None,
        jobs: Vec::new(),
        has_assets: false,
        tasks: Vec::new(),
        origin: None,
    };
    test_signer().1.sign(&header)
}

fn receive(agent: &mut Agent, events: impl IntoIterator<Item = ServiceEvent>) {
    events.into_iter().for_each(|event| {
        agent.handle(Instant::ZERO, Input::Service(Slot::First.with_name(&web()), event))
    });
}

fn condition(agent: &Agent) -> Option<ServiceCondition> {
    agent.report(Instant::ZERO).services.get(&web()).map(|it| it.condition.clone())
}

/// A restarted daemon probes its services at once, before the leader has sent it the log.
#[test]
fn service_events_before_the_assignment_are_kept() {
    let mut agent = agent();
    let found = ServiceEvent::Found { running: Some(RUNNING) };
    receive(&mut agent, [found, ServiceEvent::Probed(Ok(()))]);
    agent.handle(Instant::ZERO, desired(&[web()]));
    assert_eq!(condition(&agent), Some(ServiceCondition::Available));
}

#[test]
fn process_state_survives_leaving_and_rejoining_a_group() {
    let mut agent = agent();
    agent.handle(Instant::ZERO, desired(&[web()]));
    receive(&mut agent, [ServiceEvent::Found { running: Some(RUNNING) }]);
    agent.handle(Instant::ZERO, desired(&[]));
    assert_eq!(condition(&agent), None);
    receive(&mut agent, [ServiceEvent::Probed(Ok(()))]);
    agent.handle(Instant::ZERO, desired(&[web()]));
    assert_eq!(condition(&agent), Some(ServiceCondition::Available));
}

#[test]
fn a_new_member_is_starting_until_its_first_probe_ends_or_its_deadline_passes() {
    let mut agent = agent();
    let Input::DesiredState(mut state) = desired(&[web()]) else { panic!("no state") };
    state
        .assignments
        .values_mut()
        .for_each(|assignment| assignment.member_state = MemberState::New);
    agent.handle(Instant::ZERO, Input::DesiredState(state));
    receive(
        &mut agent,
        [ServiceEvent::Found { running: None }, ServiceEvent::Started { release: RUNNING }],
    );
    assert_eq!(condition(&agent), Some(ServiceCondition::moving("starting", 0)));
    let late = agent.report(Instant::ZERO.after(Duration::from_secs(3600)));
    assert_eq!(late.services[&web()].condition, ServiceCondition::Unseen);
}

/// Returns the desired state of a holder whose permit is in `phase`.
fn held(release: ReleaseId, phase: PermitPhase) -> Input {
    let (id, rollout) = (PermitId::default(), RolloutId::default());
    let held = HeldPermit {
        id,
        rollout,
        release,
        phase,
        has_failed: false,
        may_start: true,
        forces_restart: false,
        is_rollback: false,
        only_prepares: false,
    };
    let assignment = Assignment {
        member_state: MemberState::Counted,
        installable_release: None,
        catch_up_release: None,
        last_rollout: None,
        min_healthy: Duration::from_secs(1),
        may_skip_min_healthy: false,
        attempt: None,
        is_watched: false,
        has_external_balancer: false,
        may_be_down: false,
        is_retry: false,
        has_hooks: false,
        mixes_files: false,
        target: None,
        persist_paths: Vec::new(),
        has_port: false,
        canary: None,
        outdated_settings: None,
        settings: Default::default(),
        access: Default::default(),
        held_permit: Some(held),
        side_by_side: None,
        slots_changing_port: [false; 2],
        loses_second_port: false,
        leaves_group: false,
        running_release: None,
        standby: None,
        assets_release: None,
        room_release: None,
        has_activation: false,
        upcoming_release: None,
        is_rollback: false,
        shares_failures: false,
        is_last_server: false,
        is_joining: false,
        is_first_release: false,
        visit_rule: Default::default(),
        site: None,
    };
    let assignments = [(web(), assignment)].into();
    Input::DesiredState(Box::new(DesiredState {
        incarnation: Some(Incarnation(1)),
        assignments,
        ..DesiredState::default()
    }))
}

/// Confirms every write, and returns the last proposed command.
fn settle(agent: &mut Agent, now: Instant) -> Option<ClusterCommand> {
    let mut proposed = None;
    while let Some(output) = agent.poll_output() {
        match output {
            Output::Persist(batch) => agent.handle(now, Input::Persisted(batch.token)),
            Output::Propose(command) => proposed = Some(command),
            Output::Store(StoreCommand::Check { release, .. }) => {
                agent.handle(now, Input::Store(StoreEvent::Checked { release, damage: None }));
            }
            _ => {}
        }
    }
    proposed
}

#[test]
fn waiting_server_checks_and_copies_the_release_while_it_serves() {
    let (mut agent, header) = (agent(), upgrade());
    let (release, now) = (header.id(), Instant::ZERO);
    let contents = ManifestContents { chunks: [].into(), service: None };
    agent.handle(
        now,
        Input::Store(StoreEvent::Present { header: header.clone(), contents, origin: false }),
    );
    let Input::DesiredState(mut state) = desired(&[web()]) else { panic!("no state") };
    state.required_releases.insert(release, header);
    agent.handle(now, Input::DesiredState(state.clone()));
    receive(
        &mut agent,
        [ServiceEvent::Found { running: Some(RUNNING) }, ServiceEvent::Probed(Ok(()))],
    );
    settle(&mut agent, now);
    let mut take = |input| {
        agent.handle(now, input);
        let outputs = std::iter::from_fn(|| agent.poll_output());
        Vec::from_iter(
            outputs.filter(|output| matches!(output, Output::Store(_) | Output::Service(..))),
        )
    };
    state.assignments.values_mut().for_each(|it| it.upcoming_release = Some(release));
    let check = StoreCommand::Check { release, scope: crate::releases::CheckScope::Unverified };
    assert_eq!(take(Input::DesiredState(state.clone())), [Output::Store(check)]);
    let copy = Output::Service(
        Slot::First.with_name(&web()),
        crate::controller::ServiceAction::CopyAhead { release },
    );
    assert_eq!(take(Input::Store(StoreEvent::Checked { release, damage: None })), [copy]);
    assert_eq!(take(Input::DesiredState(state)), []);
    assert_eq!(condition(&agent), Some(ServiceCondition::Available));
}

/// The leader grants the next permit as soon as the log has closed this one, without another
/// report.
#[test]
fn holder_reports_available_together_with_its_proof() {
    let (mut agent, header) = (agent(), upgrade());
    let (release, now) = (header.id(), Instant::ZERO);
    let contents = ManifestContents { chunks: [].into(), service: None };
    agent.handle(now, Input::Store(StoreEvent::Present { header, contents, origin: false }));
    agent.handle(now, held(release, PermitPhase::Granted));
    receive(&mut agent, [ServiceEvent::Found { running: Some(RUNNING) }]);
    let Some(ClusterCommand::Begin { nonce, .. }) = settle(&mut agent, now) else {
        panic!("no request")
    };
    agent.handle(now, held(release, PermitPhase::Begun { incarnation: Incarnation(1), nonce }));
    settle(&mut agent, now);
    receive(&mut agent, [ServiceEvent::Exited { reason: "stopped".to_owned() }]);
    settle(&mut agent, now);
    receive(&mut agent, [ServiceEvent::Started { release: RUNNING }]);
    assert_eq!(settle(&mut agent, now), None, "the late end of an earlier start is no failure");
    receive(&mut agent, [ServiceEvent::Started { release }, ServiceEvent::Probed(Ok(()))]);
    assert_eq!(settle(&mut agent, now), None);
    assert!(!condition(&agent).is_some_and(|it| it.is_available()), "ready, and not long enough");
    let proven = now.after(Duration::from_secs(1));
    agent.handle(proven, Input::Timeout);
    assert!(matches!(settle(&mut agent, proven), Some(ClusterCommand::Close { .. })));
    assert_eq!(condition(&agent), Some(ServiceCondition::Available));
}
