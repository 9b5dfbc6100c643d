//! Drives a service over time: carries out the actions of its daemon, schedules each step of the
//! process, and runs the probes.

use core::time::Duration;
use std::sync::Arc;

use baton_agent::controller::ServiceAction;
use baton_agent::service::ServiceEvent;
use baton_base::id::ReleaseId;
use baton_base::slot::Slot;
use baton_protocol::node::Input;
use baton_traffic::visit::{VisitResponse, VisitResult};

use crate::engine::daemon_events::DaemonEvent;
use crate::engine::event::{Event, Host, ProcessStep};
use crate::engine::world::World;
use crate::faults::triggered_actions::TriggerEvent;
use crate::host::service::{FollowUp, ProcessState};
use crate::host::store::ReleaseBehavior;
use crate::host::users::BrokenPart;
use crate::report::tally::count;
use crate::run::mesh::group;

/// Interval at which a daemon probes its service.
pub(crate) const PROBE_INTERVAL: Duration = Duration::from_millis(500);

/// Additional time until a slow service is ready. It is still within its deadline of 20 s.
const SLOW_START_DELAY: Duration = Duration::from_secs(10);

/// Longest time that a wavering service is ready at first. It is then unready for the same time.
const WAVER_DURATION_MAX: Duration = Duration::from_secs(4);

/// Time from the start of a crashing release to its crash.
const CRASH_DELAY: Duration = Duration::from_secs(30);
/// Longest time in which a host copies the static files of a release.
const ASSET_COPY_DURATION_MAX: Duration = Duration::from_secs(5);

/// Longest time of a visit: the daemon's own test requests to an instance.
const VISIT_DURATION_MAX: Duration = Duration::from_millis(50);

impl World {
    /// Carries out an action on the service of `host`.
    pub(crate) fn act_on_service(&mut self, host: Host, slot: Slot, action: &ServiceAction) {
        if self.hosts[host].shutdown.is_some() {
            return;
        }
        self.note(&format!("host {} service {action:?}", slot.with_name(&host)));
        self.sync_serving_slot(host);
        if let ServiceAction::Start { release } | ServiceAction::Prepare { release } = action
            && !self.hosts[host].store.is_sealed(*release)
        {
            self.checker.fail(&format!("host {host} starts {release:?}, which is not whole"));
        }
        if let ServiceAction::Start { release } | ServiceAction::Prepare { release } = action
            && self.hosts[host].store.is_corrupt(*release)
        {
            count(&mut self.tally.unnoticed_problems, "start of a release that has rotted");
        }
        let Self { checker, hosts, now, .. } = self;
        checker.on_service_action(*now, hosts, host, slot, action);
        if let ServiceAction::Start { release } | ServiceAction::Prepare { release } = action {
            self.start_with_settings(host, slot, *release);
        }
        let follow_up = self.hosts[host].instance_mut(slot).act(action);
        self.checker.on_service_changed(self.now, &self.hosts, host);
        let daemon_run = self.hosts[host].daemon_run;
        match follow_up {
            FollowUp::Nothing => {}
            FollowUp::Hook(hook) => self.run_hook(host, slot, hook),
            FollowUp::Report(event) => {
                self.schedule_in(
                    Duration::from_millis(1),
                    Event::Daemon(host, DaemonEvent::Service { daemon_run, slot, event }),
                );
            }
            FollowUp::Visit(number) => {
                let (delay, response) =
                    (self.random_up_to(VISIT_DURATION_MAX), self.front_page(host, slot));
                let event =
                    ServiceEvent::Visited(number, VisitResult::from_front_page("/", response));
                self.schedule_in(
                    delay,
                    Event::Daemon(host, DaemonEvent::Service { daemon_run, slot, event }),
                );
            }
            FollowUp::Assets(release) => {
                let (delay, event) = (
                    self.random_up_to(ASSET_COPY_DURATION_MAX),
                    ServiceEvent::AssetsShared(release, Ok(())),
                );
                self.schedule_in(
                    delay,
                    Event::Daemon(host, DaemonEvent::Service { daemon_run, slot, event }),
                );
            }
            FollowUp::Later(step) => {
                let spread_millis = match step {
                    ProcessStep::Started => 300,
                    ProcessStep::Drained => 2500,
                    _ => 1500,
                };
                let delay = self
                    .step_duration(Duration::from_millis(10), Duration::from_millis(spread_millis));
                self.step_after(delay, host, slot, step);
            }
        }
    }

    fn start_with_settings(&mut self, host: Host, slot: Slot, release: ReleaseId) {
        let machine = &mut self.hosts[host];
        self.checker.check_start_settings(host, machine, &machine.process_settings);
        let (settings, daemon_run) =
            (Arc::clone(machine.process_settings.revision_for(release)), machine.daemon_run);
        let revision_id = settings.id;
        if core::mem::replace(&mut machine.instance_mut(slot).settings, settings).id != revision_id
        {
            self.tally.record("start with other settings");
            let event = ServiceEvent::StartedWith(revision_id);
            self.schedule_in(
                Duration::from_millis(1),
                Event::Daemon(host, DaemonEvent::Service { daemon_run, slot, event }),
            );
        }
    }

    /// Follows the agent's choice of the slot that serves. The checks of the other slot do not rely
    /// on this choice.
    pub(crate) fn sync_serving_slot(&mut self, host: Host) {
        let machine = &mut self.hosts[host];
        let Some(daemon) = machine.side_by_side().and(machine.daemon.as_ref()) else { return };
        let report = daemon.agent().report(machine.local_time(self.now));
        if let Some(slot) =
            report.services.values().map(|it| it.slot).find(|it| *it != machine.service.slot)
        {
            machine.choose_slot(slot);
            self.tally.record(if machine.shares_socket() {
                "shift by socket"
            } else {
                "shift by port"
            });
        }
    }

    pub(super) fn release_behavior(&self, host: Host, slot: Slot) -> Option<ReleaseBehavior> {
        let release = match self.hosts[host].instance(slot).process {
            ProcessState::Running { release, .. } | ProcessState::Starting(release) => release,
            ProcessState::None | ProcessState::Ending(_) => return None,
        };
        if crate::run::settings::is_fatal(&self.hosts[host].instance(slot).settings) {
            return Some(ReleaseBehavior::Dies);
        }
        self.catalog.get(&release).map(|built| built.behavior)
    }

    /// Returns the response of an instance to a visit. The front page needs the database, and also
    /// fails during a burst that fails all requests.
    pub(super) fn front_page(&self, host: Host, slot: Slot) -> VisitResponse {
        let (burst_permille, burst_until) = self.conditions.burst;
        let is_down = self.now < self.conditions.database_down_until
            || self.shape.broken_new_server == Some(host)
            || (self.now < burst_until
                && burst_permille == 1_000
                && self.load().is_none_or(|load| load.breaks == BrokenPart::Everything));
        match self.release_behavior(host, slot) {
            None => VisitResponse::Silence("connection refused".to_owned()),
            Some(behavior) if behavior == ReleaseBehavior::Broken || is_down => {
                VisitResponse::Status(500)
            }
            Some(_) => VisitResponse::Status(200),
        }
    }

    pub(crate) fn service_step(&mut self, host: Host, process: u64, step: ProcessStep) {
        let machine = &self.hosts[host];
        let Some(slot) =
            machine.slots().find(|slot| machine.instance(*slot).process_number == process)
        else {
            return;
        };
        // No probe succeeds without the database, so postpone the step.
        if step == ProcessStep::Ready && self.now < self.conditions.database_down_until {
            return self.schedule_at(
                self.conditions.database_down_until,
                Event::Service { host, process, step },
            );
        }
        if step != ProcessStep::Drained {
            self.note(&format!("host {} process {step:?}", slot.with_name(&host)));
        }
        let runtime_event = self.hosts[host].instance_mut(slot).step(step);
        self.checker.on_service_changed(self.now, &self.hosts, host);
        if step == ProcessStep::Started {
            let delay = self.step_duration(Duration::from_millis(200), Duration::from_secs(4));
            let delay = self.hosts[host].started_on_socket(self.now, slot, delay);
            match self.release_behavior(host, slot) {
                Some(
                    ReleaseBehavior::Good
                    | ReleaseBehavior::Errs
                    | ReleaseBehavior::Broken
                    | ReleaseBehavior::Hangs,
                ) => self.step_after(delay, host, slot, ProcessStep::Ready),
                Some(ReleaseBehavior::Slow) => {
                    self.step_after(SLOW_START_DELAY + delay, host, slot, ProcessStep::Ready)
                }
                Some(ReleaseBehavior::Wavers) => {
                    self.step_after(delay, host, slot, ProcessStep::Ready);
                    let pause = self.random_up_to(WAVER_DURATION_MAX);
                    self.step_after(delay + pause, host, slot, ProcessStep::Unready);
                    self.step_after(delay + pause * 2, host, slot, ProcessStep::Ready);
                }
                Some(ReleaseBehavior::Crashes) => {
                    self.step_after(delay, host, slot, ProcessStep::Ready);
                    self.step_after(CRASH_DELAY, host, slot, ProcessStep::Dies);
                }
                Some(ReleaseBehavior::Dies) => {
                    self.step_after(delay, host, slot, ProcessStep::Dies)
                }
                Some(ReleaseBehavior::NeverReady) | None => {}
            }
        }
        if let Some(event) = runtime_event
            && self.hosts[host].daemon.is_some()
            && self.hosts[host].shutdown.is_none()
        {
            self.feed(host, Input::Service(slot.with_name(&group()), event));
        }
        if step == ProcessStep::Ready
            && self.checker.newest_state().permit_of(self.hosts[host].config.node).is_some()
        {
            self.fire_triggers(TriggerEvent::Ready(host));
        }
    }

    fn step_after(&mut self, delay: Duration, host: Host, slot: Slot, step: ProcessStep) {
        let process = self.hosts[host].instance(slot).process_number;
        self.schedule_in(delay, Event::Service { host, process, step });
    }

    pub(crate) fn probe(&mut self, host: Host, daemon_run: u64) {
        if self.hosts[host].daemon_run != daemon_run || self.hosts[host].daemon.is_none() {
            return;
        }
        if let Some(input) = self.probe_first_slot(host, daemon_run) {
            self.feed(host, input);
        }
        self.probe_site(host);
        if let Some(event) = self.hosts[host].probe(self.now, Slot::Second) {
            self.feed(host, Input::Service(Slot::Second.with_name(&group()), event));
        }
        for slot in self.hosts[host].slots() {
            if self.hosts[host].instance(slot).reports_connections() {
                self.step_after(PROBE_INTERVAL, host, slot, ProcessStep::Drained);
            }
        }
    }

    /// Returns the result of a probe of the first slot, and schedules the next probe.
    pub(crate) fn probe_first_slot(&mut self, host: Host, daemon_run: u64) -> Option<Input> {
        self.schedule_in(PROBE_INTERVAL, Event::Probe { host, daemon_run });
        self.hosts[host]
            .probe(self.now, Slot::First)
            .map(|event| Input::Service(Slot::First.with_name(&group()), event))
    }
}
