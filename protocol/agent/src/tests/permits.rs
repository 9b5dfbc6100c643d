//! Tests of a permit holder: the handshake to begin, recovery from crashes and restored disks, and
//! the proof of readiness.

use core::time::Duration;

use super::holder::{EARLIER, EARLIER_NONCE, Holder, INCARNATION, PERMIT, held_permit, signed};
use super::web;
use crate::Input;
use crate::controller::{HeldPermit, ServiceAction};
use crate::service::ServiceEvent;
use baton_base::id::{Incarnation, LogIndex, PermitId, ReleaseId, Round, Term};
use baton_base::slot::{SideBySide, Slot};
use baton_rollout::group::state::MemberState;
use baton_rollout::health::report::ServiceCondition;
use baton_rollout::log::command::ClusterCommand;
use baton_rollout::permit::journal::JournalStep;
use baton_rollout::permit::state::PermitPhase;
use baton_rollout::rollout::blue_green::Standby;
use baton_spec::service::parse;

#[test]
fn holder_drains_only_after_the_echo_and_the_journal_write() {
    let mut holder = Holder::new(None);
    holder.sync_log();
    holder.find_running(Some(Holder::old_release()));
    holder.grant_in_phase(PermitPhase::Granted);
    assert!(holder.begin_nonce().is_none(), "the question is not on disk yet");
    holder.persist_request();
    assert!(!holder.has_drained());
    holder.echo_begin();
    assert_eq!(holder.journals.len(), 1);
    assert!(!holder.has_drained(), "the journal is not on disk yet");
    holder.persist_journal(0);
    assert!(holder.has_drained());
}

/// The leader may be the last to apply a permit that it has granted.
#[test]
fn rejected_begin_is_retried_with_backoff() {
    let mut holder = Holder::new(None);
    holder.sync_log();
    holder.find_running(Some(Holder::old_release()));
    holder.grant();
    let mut pauses = Vec::new();
    for _ in 0..7 {
        let asked_at = holder.now;
        holder.proposals.clear();
        holder.handle(Input::ProposalRejected);
        while holder.begin_nonce().is_none() {
            holder.now = holder.now.after(Duration::from_millis(10));
            holder.handle(Input::Timeout);
        }
        pauses.push(holder.now.since(asked_at).as_millis());
    }
    assert_eq!(pauses, [20, 40, 80, 160, 320, 640, 1000]);
}

/// An operator may override the first permit before it has begun.
#[test]
fn replacement_permit_needs_its_own_request() {
    let mut holder = Holder::new(None);
    holder.sync_log();
    holder.find_running(Some(Holder::old_release()));
    holder.grant();
    assert!(holder.begin_nonce().is_some());
    holder.proposals.clear();
    let other = PermitId { granted_at: LogIndex(12), ordinal: 0 };
    holder.assignment.held_permit =
        Some(HeldPermit { id: other, ..held_permit(PermitPhase::Granted) });
    holder.sync_log();
    holder.run_seconds(3);
    assert!(holder.begin_nonce().is_none(), "this question is not on disk");
    holder.persist_request();
    assert!(holder.begin_nonce().is_some());
}

/// The disk was copied before the permit began, and restored afterwards. The next incarnation has
/// the same number as after a crash before that step.
#[test]
fn journal_without_a_request_never_hands_back_a_begun_permit() {
    let mut holder = Holder::new(None);
    holder.grant_in_phase(EARLIER);
    holder.find_running(Some(Holder::new_release()));
    holder.run_seconds(20);
    assert!(!holder.handed_back());
    holder.echo_begin();
    holder.persist_journal(0);
    holder.run_seconds(2);
    assert!(holder.has_proved());
}

/// The permit is closed, and the service kept running while an older disk was restored.
#[test]
fn restored_journal_adopts_the_running_release() {
    let mut holder = Holder::new(None);
    holder.sync_log();
    holder.find_running(Some(Holder::new_release()));
    assert_eq!(holder.journals.last().unwrap().1.installed, Some(Holder::new_release()));
    holder.handle(Input::Service(
        Slot::First.with_name(&web()),
        ServiceEvent::Exited { reason: "x".into() },
    ));
    holder.run_seconds(5);
    assert!(
        holder.actions.iter().all(|action| !matches!(action, ServiceAction::Start { .. })),
        "on disk?"
    );
    holder.persist_journal(0);
    holder.run_seconds(5);
    let release = Holder::new_release();
    assert!(holder.actions.contains(&ServiceAction::Start { release }));
    holder.handle(Input::Service(Slot::First.with_name(&web()), ServiceEvent::Started { release }));
    holder.pass_probe();
    holder.run_seconds(2);
    assert_eq!(holder.condition(), Some(ServiceCondition::Available));
}

/// An older disk was restored under a running service, and the node has joined anew meanwhile.
#[test]
fn new_member_stops_a_wrong_release_regardless_of_its_journal() {
    let mut holder = Holder::new(None);
    holder.assignment.member_state = MemberState::New;
    holder.sync_log();
    holder.find_running(Some(Holder::new_release()));
    assert!(holder.actions.contains(&ServiceAction::Stop));
    holder.handle(Input::Service(
        Slot::First.with_name(&web()),
        ServiceEvent::Exited { reason: "stopped".into() },
    ));
    holder.persist_journal(0);
    let release = Holder::old_release();
    assert!(holder.actions.contains(&ServiceAction::Start { release }));
    holder.handle(Input::Service(Slot::First.with_name(&web()), ServiceEvent::Started { release }));
    holder.pass_probe();
    holder.run_seconds(2);
    let enrolls = |command: &ClusterCommand| matches!(command, ClusterCommand::Enroll { release: enrolled, .. } if *enrolled == release);
    assert!(holder.proposals.iter().any(enrolls));
}

/// Whether a holder with this journal hands its permit back.
fn hands_back_with_journal(step: JournalStep, running: ReleaseId) -> bool {
    let mut holder = Holder::with_journal_step(step, None);
    holder.assignment.held_permit = Some(HeldPermit { may_start: false, ..held_permit(EARLIER) });
    holder.sync_log();
    holder.find_running(Some(running));
    holder.run_seconds(20);
    holder.handed_back()
}

#[test]
fn journal_with_the_last_request_and_no_move_hands_the_permit_back() {
    let asked = |number| JournalStep::Asked(PERMIT, Incarnation(number));
    assert!(hands_back_with_journal(asked(1), Holder::old_release()));
    assert!(
        !hands_back_with_journal(asked(0), Holder::old_release()),
        "another incarnation has begun since"
    );
    assert!(!hands_back_with_journal(asked(1), Holder::new_release()), "it was moved");
    let other = PermitId { granted_at: LogIndex(3), ordinal: 0 };
    assert!(!hands_back_with_journal(
        JournalStep::Asked(other, Incarnation(1)),
        Holder::old_release()
    ));
}

/// The `NeverBegan` proposal may be delayed, and would be false if the holder began in the
/// meantime.
#[test]
fn handed_back_permit_is_not_begun_when_the_service_dies() {
    let mut holder = Holder::new(None);
    holder.sync_log();
    holder.find_running(Some(Holder::old_release()));
    holder.grant();
    let first = holder.begin_nonce().unwrap();
    holder.run_seconds(6);
    holder.grant_in_phase(PermitPhase::Begun { incarnation: INCARNATION, nonce: first }); // too late
    holder.run_seconds(6);
    assert!(holder.handed_back());
    holder.proposals.clear();
    holder.handle(Input::Service(
        Slot::First.with_name(&web()),
        ServiceEvent::Exited { reason: "x".into() },
    ));
    holder.run_seconds(12);
    assert!(holder.handed_back());
    assert!(holder.begin_nonce().is_none());
}

#[test]
fn service_that_dies_before_the_request_is_on_disk_restarts() {
    let mut holder = Holder::new(None);
    holder.sync_log();
    holder.find_running(Some(Holder::old_release()));
    holder.grant_in_phase(PermitPhase::Granted);
    holder.handle(Input::Service(
        Slot::First.with_name(&web()),
        ServiceEvent::Exited { reason: "x".into() },
    ));
    holder.run_seconds(2);
    assert!(holder.actions.contains(&ServiceAction::Start { release: Holder::old_release() }));
    assert!(holder.begin_nonce().is_none());
}

#[test]
fn write_of_an_older_journal_does_not_trigger_the_request() {
    let mut holder = Holder::new(Some(PermitId { granted_at: LogIndex(3), ordinal: 0 }));
    holder.sync_log();
    holder.find_running(Some(Holder::old_release()));
    assert_eq!(holder.journals.len(), 1, "an override is taken note of");
    holder.grant_in_phase(PermitPhase::Granted);
    holder.persist_journal(0);
    assert!(holder.begin_nonce().is_none());
    holder.persist_request();
    assert!(holder.begin_nonce().is_some());
}

#[test]
fn slow_journal_write_repeats_the_request_to_begin() {
    let mut holder = Holder::new(None);
    holder.sync_log();
    holder.find_running(Some(Holder::old_release()));
    holder.grant();
    let first = holder.begin_nonce();
    holder.echo_begin();
    holder.run_seconds(6);
    holder.persist_journal(0);
    assert!(!holder.has_drained(), "on evidence that is old by now");
    let condition = holder.condition();
    assert!(!matches!(condition, Some(ServiceCondition::Moving { .. })), "{condition:?}");
    holder.persist_request();
    assert!(holder.begin_nonce() > first, "the log takes no lower number");
    holder.echo_begin();
    holder.persist_journal(1);
    assert!(holder.has_drained());
}

/// The replicated state on a daemon's disk may be seconds older than its last permit.
#[test]
fn stale_log_does_not_clear_the_journal() {
    let mut holder = Holder::new(Some(PERMIT));
    holder.incarnation = Incarnation(1);
    holder.sync_log();
    holder.find_running(Some(Holder::new_release()));
    assert!(holder.journals.is_empty(), "that a permit has begun is forgotten");
    holder.incarnation = INCARNATION;
    holder.grant();
    holder.run_seconds(2);
    assert!(!holder.handed_back(), "it did begin");
}

#[test]
fn stale_log_installs_nothing() {
    let mut holder = Holder::new(None);
    holder.assignment.member_state = MemberState::New;
    holder.assignment.installable_release = Some(Holder::new_release());
    holder.incarnation = Incarnation(1);
    holder.sync_log();
    holder.find_running(Some(Holder::old_release()));
    assert!(!holder.actions.contains(&ServiceAction::Stop), "it may count by now");
    holder.incarnation = INCARNATION;
    holder.sync_log();
    assert!(holder.actions.contains(&ServiceAction::Stop));
}

#[test]
fn service_that_crashes_during_the_handshake_restarts() {
    let mut holder = Holder::new(None);
    holder.sync_log();
    holder.find_running(Some(Holder::old_release()));
    holder.grant();
    holder.handle(Input::Service(
        Slot::First.with_name(&web()),
        ServiceEvent::Exited { reason: "x".into() },
    ));
    holder.run_seconds(2);
    assert!(holder.actions.contains(&ServiceAction::Start { release: Holder::old_release() }));
}

/// The leader lets a holder continue if its service is down, whatever else is down. A service that
/// the daemon has just found still serves, although it is not proven ready. So does a service whose
/// earlier incarnation only recorded that it had begun.
#[test]
fn holder_reports_resuming_only_if_its_service_is_down() {
    let old = Some(Holder::old_release());
    let of_journal = [(Some(PERMIT), None, true), (Some(PERMIT), old, false), (None, old, false)];
    for (begun, runs, goes_on) in of_journal {
        let mut holder = Holder::new(begun);
        holder.grant();
        holder.find_running(runs);
        let condition = holder.condition().unwrap();
        assert_eq!(matches!(condition, ServiceCondition::Moving { .. }), goes_on, "{condition:?}");
        assert!(!condition.is_available());
    }
    let mut holder = Holder::new(Some(PERMIT));
    holder.grant();
    holder.handle(Input::Service(
        Slot::First.with_name(&web()),
        ServiceEvent::Found { running: old },
    ));
    assert_eq!(holder.condition(), Some(ServiceCondition::Unseen));
    holder.handle(Input::Service(
        Slot::First.with_name(&web()),
        ServiceEvent::Probed(Err("status 503".to_owned().into())),
    ));
    assert!(matches!(holder.condition(), Some(ServiceCondition::Moving { .. })));
}

/// Another holder may be waiting for this one.
#[test]
fn restarted_holder_returns_its_permit_once_proven_to_serve() {
    let text = "[run]\ncommand = ['x']\nstop_timeout = '15s'\n[ready]\ntcp = '127.0.0.1:80'";
    let service = parse(text).unwrap().spec;
    let mut holder = Holder::with_spec(Some(PERMIT), service.as_ref());
    holder.grant_in_phase(EARLIER);
    holder.find_running(Some(Holder::old_release()));
    holder.run_seconds(14);
    assert!(holder.begin_nonce().is_some());
    assert_eq!(holder.closed_as_serving(), None, "a stop may be under way");
    holder.run_seconds(2);
    assert_eq!(holder.closed_as_serving(), Some((Holder::old_release(), EARLIER_NONCE)));
    holder.proposals.clear();
    holder.handle(Input::Service(
        Slot::First.with_name(&web()),
        ServiceEvent::Exited { reason: "x".into() },
    ));
    holder.run_seconds(3);
    assert_eq!(holder.closed_as_serving(), None, "it serves no more");
    assert!(holder.begin_nonce().is_some(), "it goes on");
}

/// An operator wrongly states that the node is fenced, and the leader grants a new permit at once.
#[test]
fn permit_that_replaces_a_begun_one_needs_its_own_handshake() {
    let text = "[run]\ncommand = ['x']\n[ready]\ntcp = '127.0.0.1:80'\n\
                [drain]\nbalancer_delay = '3s'";
    let mut holder = Holder::with_spec(None, parse(text).unwrap().spec.as_ref());
    holder.sync_log();
    holder.find_running(Some(Holder::old_release()));
    holder.grant();
    holder.echo_begin();
    holder.persist_journal(0);
    assert!(holder.has_drained());
    holder.proposals.clear();
    holder.actions.clear();
    let other = PermitId { granted_at: LogIndex(12), ordinal: 0 };
    let release = signed(3).id();
    holder.assignment.held_permit =
        Some(HeldPermit { id: other, release, ..held_permit(PermitPhase::Granted) });
    holder.sync_log();
    holder.run_seconds(30);
    assert!(!holder.has_drained() && !holder.actions.contains(&ServiceAction::Stop));
    assert_ne!(holder.condition(), None);
    assert!(!matches!(holder.condition(), Some(ServiceCondition::Moving { .. })));
}

/// Otherwise a leader could mistake a service without a probe for one that is not ready.
#[test]
fn unprobed_service_is_not_reported_as_unready() {
    let mut holder = Holder::new(None);
    holder.grant();
    holder.handle(Input::Service(
        Slot::First.with_name(&web()),
        ServiceEvent::Found { running: Some(Holder::old_release()) },
    ));
    assert_eq!(holder.condition(), Some(ServiceCondition::Unseen));
    holder.handle(Input::Service(
        Slot::First.with_name(&web()),
        ServiceEvent::Probed(Err("status 503".to_owned().into())),
    ));
    let reason = "status 503".to_owned();
    assert_eq!(holder.condition(), Some(ServiceCondition::Unready { reason }));
    holder.handle(Input::Service(Slot::First.with_name(&web()), ServiceEvent::Probed(Ok(()))));
    assert_eq!(holder.condition(), Some(ServiceCondition::Settling));
}

#[test]
fn a_holder_whose_release_is_damaged_moves_nothing_and_hands_its_permit_back() {
    let mut holder = Holder::new(None);
    holder.damage = Some("damage in bin/web".to_owned());
    holder.sync_log();
    holder.find_running(Some(Holder::old_release()));
    holder.grant();
    holder.run_seconds(1);
    assert!(holder.handed_back() && holder.begin_nonce().is_none() && !holder.has_drained());
    let report = holder.agent.report(holder.now);
    assert_eq!(report.fetch_errors[&Holder::new_release()], "damage in bin/web");
    assert!(!report.staged.contains(&Holder::new_release()));
}

#[test]
fn holder_without_an_echo_hands_its_permit_back() {
    let mut holder = Holder::new(None);
    holder.sync_log();
    holder.find_running(Some(Holder::old_release()));
    holder.grant();
    holder.run_seconds(9);
    assert!(!holder.handed_back());
    holder.run_seconds(2);
    assert!(holder.handed_back());
}

#[test]
fn a_service_that_is_not_ready_within_its_deadline_fails() {
    let mut holder = Holder::new(None);
    holder.start_new_release();
    holder.run_seconds(59);
    assert!(!holder.has_failed());
    holder.run_seconds(5);
    assert!(holder.has_failed());
}

#[test]
fn a_deadline_that_passed_while_the_machine_slept_is_no_failure() {
    let mut holder = Holder::new(None);
    holder.start_new_release();
    holder.now = holder.now.after(Duration::from_secs(3600));
    holder.handle(Input::Timeout);
    holder.run_seconds(1);
    holder.handle(Input::Service(Slot::First.with_name(&web()), ServiceEvent::Probed(Ok(()))));
    holder.run_seconds(2);
    assert!(!holder.has_failed() && holder.has_proved());
}

/// The rollout may have been aborted. Then nobody can resume it, and nothing else would close the
/// permit.
#[test]
fn service_that_gets_ready_after_a_failure_is_still_proven() {
    let mut holder = Holder::new(None);
    holder.start_new_release();
    holder.run_seconds(64);
    assert!(holder.has_failed());
    if let Some(held) = &mut holder.assignment.held_permit {
        (held.has_failed, held.may_start) = (true, false);
    }
    holder.sync_log();
    holder.handle(Input::Service(Slot::First.with_name(&web()), ServiceEvent::Probed(Ok(()))));
    holder.run_seconds(2);
    assert!(holder.has_proved());
}

#[test]
fn readiness_expires_while_the_machine_sleeps() {
    let mut holder = Holder::new(None);
    holder.sync_log();
    holder.find_running(Some(Holder::old_release()));
    holder.run_seconds(2);
    assert_eq!(holder.condition(), Some(ServiceCondition::Available));
    holder.now = holder.now.after(Duration::from_secs(3600));
    holder.handle(Input::ReportRequested(Round { term: Term(1), number: 1 }));
    assert_eq!(holder.condition(), Some(ServiceCondition::Unseen));
}

/// A balancer may delay a proof for long.
#[test]
fn each_sleep_during_a_proof_gets_time_for_another_probe() {
    let mut holder = Holder::new(None);
    holder.assignment.min_healthy = Duration::from_secs(60);
    holder.start_new_release();
    for _ in 0..2 {
        holder.now = holder.now.after(Duration::from_secs(3600));
        holder.handle(Input::Timeout);
        assert!(!holder.has_failed());
        holder.pass_probe();
        holder.run_seconds(10);
    }
    holder.run_seconds(60);
    assert!(!holder.has_failed() && holder.has_proved());
}

#[test]
fn sleep_does_not_count_toward_min_healthy() {
    let mut holder = Holder::new(None);
    holder.start_new_release();
    holder.pass_probe();
    holder.now = holder.now.after(Duration::from_secs(3600));
    holder.handle(Input::Timeout);
    assert!(!holder.has_proved(), "nobody has looked for an hour");
    holder.pass_probe();
    assert!(!holder.has_proved(), "it is ready anew since now");
    holder.run_seconds(1);
    assert!(holder.has_proved());
}

/// The rollout may have been aborted. Then nobody can resume it.
#[test]
fn a_service_that_died_after_it_failed_is_started_again() {
    let mut holder = Holder::new(None);
    holder.start_new_release();
    holder.handle(Input::Service(
        Slot::First.with_name(&web()),
        ServiceEvent::Exited { reason: "killed".into() },
    ));
    assert!(holder.has_failed());
    if let Some(held) = &mut holder.assignment.held_permit {
        (held.has_failed, held.may_start) = (true, false);
    }
    holder.sync_log();
    holder.actions.clear();
    holder.run_seconds(5);
    let release = Holder::new_release();
    assert_eq!(holder.actions, [ServiceAction::Start { release }]);
    holder.handle(Input::Service(Slot::First.with_name(&web()), ServiceEvent::Started { release }));
    holder.pass_probe();
    holder.run_seconds(2);
    assert!(holder.has_proved());
}

/// The rollout is rolled back while the old release drains. That release has been ready all along,
/// but the balancer does not send to it yet.
#[test]
fn unmonitored_balancer_gets_its_delay_after_a_canceled_drain() {
    let text = "[run]\ncommand = ['./web']\n[ready]\ntcp = '127.0.0.1:1'\n\
                [drain]\nbalancer_delay = '3s'";
    let spec = parse(text).unwrap().spec;
    let mut holder = Holder::with_spec(None, spec.as_ref());
    holder.sync_log();
    holder.find_running(Some(Holder::old_release()));
    holder.run_seconds(60);
    holder.grant();
    holder.echo_begin();
    holder.persist_journal(0);
    assert!(holder.has_drained());
    if let Some(held) = &mut holder.assignment.held_permit {
        held.release = Holder::old_release();
    }
    holder.sync_log();
    holder.run_seconds(2);
    assert!(!holder.has_proved(), "its balancer was told to send 2 s ago");
    holder.run_seconds(1);
    assert!(holder.has_proved());
}

#[test]
fn restart_permit_restarts_the_same_release_exactly_once() {
    let (release, mut holder) = (Holder::old_release(), Holder::new(None));
    holder.sync_log();
    holder.find_running(Some(release));
    let held = HeldPermit { release, forces_restart: true, ..held_permit(PermitPhase::Granted) };
    holder.assignment.held_permit = Some(held);
    holder.sync_log();
    holder.persist_request();
    holder.echo_begin();
    holder.persist_journal(0);
    assert!(holder.has_drained());
    holder.handle(Input::Service(
        Slot::First.with_name(&web()),
        ServiceEvent::Exited { reason: "stopped".into() },
    ));
    holder.persist_journal(1);
    holder.handle(Input::Service(Slot::First.with_name(&web()), ServiceEvent::Started { release }));
    holder.pass_probe();
    holder.run_seconds(2);
    let starts = holder.actions.iter().filter(|it| **it == ServiceAction::Start { release });
    assert_eq!((starts.count(), holder.has_proved()), (1, true));
}

#[test]
fn a_holder_waits_for_a_correction_that_has_not_arrived_yet() {
    use crate::releases::{ManifestContents, StoreEvent};

    let (mut holder, header) = (Holder::new(None), signed(3));
    holder.start_new_release();
    holder.assignment.held_permit.as_mut().unwrap().release = header.id();
    let (actions, journals) = (holder.actions.len(), holder.journals.len());
    holder.sync_log();
    holder.run_seconds(90);
    assert!(!holder.has_failed());
    assert_eq!((holder.actions.len(), holder.journals.len()), (actions, journals));

    let contents = ManifestContents { chunks: [].into(), service: None };
    holder.handle(Input::Store(StoreEvent::Present { header, contents, origin: false }));
    assert!(holder.actions[actions..].contains(&ServiceAction::Stop), "{:?}", holder.actions);
}

#[test]
fn crashes_of_green_count_and_those_of_blue_do_not() {
    let release = Holder::new_release();
    for (standby, expected) in [
        (Standby::Green(release), Some((release, 1))),
        (Standby::Blue(release, Duration::MAX), None),
    ] {
        let mut holder = Holder::new(None);
        holder.level = baton_base::level::Level(7);
        holder.assignment.side_by_side = Some(SideBySide::Port(8001));
        holder.assignment.standby = Some(standby);
        holder.sync_log();
        holder.find_running(Some(Holder::old_release()));
        for event in [
            ServiceEvent::Found { running: Some(release) },
            ServiceEvent::Crashed { reason: "x".into() },
        ] {
            holder.handle(Input::Service(Slot::Second.with_name(&web()), event));
        }
        let crashes = holder.agent.report(holder.now).services[&web()].crashes.clone();
        assert_eq!(crashes.map(|report| (report.release, report.count)), expected);
    }
}

/// The old process ends by itself while `Stop` is on its way, which the runtime then answers, too.
#[test]
fn late_answer_to_a_stop_is_no_failure_of_the_next_release() {
    let mut holder = Holder::with_spec(None, parse("[files]").unwrap().spec.as_ref());
    holder.assignment.has_activation = true;
    holder.sync_log();
    holder.find_running(Some(Holder::old_release()));
    holder.run_seconds(1);
    holder.grant();
    holder.echo_begin();
    holder.persist_journal(0);
    let report = |holder: &mut Holder, event| {
        holder.handle(Input::Service(Slot::First.with_name(&web()), event));
    };
    let reason = "the check fails".to_owned();
    report(&mut holder, ServiceEvent::StartFailed { release: Holder::old_release(), reason });
    holder.persist_journal(1);
    report(&mut holder, ServiceEvent::Exited { reason: "replaced".into() });
    report(&mut holder, ServiceEvent::Started { release: Holder::new_release() });
    holder.pass_probe();
    assert!(!holder.has_failed());

    report(&mut holder, ServiceEvent::Exited { reason: "code 1".into() });
    assert!(holder.has_failed(), "the new release itself has ended");
}

#[test]
fn files_are_proven_at_once_unless_something_observes_them() {
    let is_proven_at_once = |file: &str, may_skip, has_activation| {
        let spec = parse(file).unwrap().spec;
        let mut holder = Holder::with_spec(None, spec.as_ref());
        holder.assignment.may_skip_min_healthy = may_skip;
        holder.assignment.has_activation = has_activation;
        holder.sync_log();
        holder.find_running(Some(Holder::old_release()));
        holder.run_seconds(1);
        holder.grant();
        holder.echo_begin();
        holder.persist_journal(0);
        let report = |holder: &mut Holder, event| {
            holder.handle(Input::Service(Slot::First.with_name(&web()), event));
        };
        if has_activation {
            report(&mut holder, ServiceEvent::Exited { reason: "replaced".into() });
        }
        holder.persist_journal(1);
        report(&mut holder, ServiceEvent::Started { release: Holder::new_release() });
        holder.pass_probe();
        holder.has_proved()
    };
    assert!(is_proven_at_once("[files]", true, false) && is_proven_at_once("[files]", true, true));
    assert!(!is_proven_at_once("[files]", false, true), "a check, or a time of the admin's");
    assert!(!is_proven_at_once("[files]\n[ready]\nhttp = 'http://127.0.0.1:80/'", true, false));
}
