//! Life of a service: actions of its daemon, the time that each step takes, and probes.

use core::time::Duration;
use std::sync::Arc;

use baton_base::id::ReleaseId;
use baton_protocol::node::Input;
use baton_rollout::agent::controller::ServiceAction;
use baton_rollout::agent::service::ServiceEvent;
use baton_rollout::agent::visit::{VisitResponse, VisitResult};
use baton_rollout::slot::Slot;

use crate::engine::daemon_events::News;
use crate::engine::event::{Event, Host, Step};
use crate::engine::world::World;
use crate::faults::triggered_actions::Moment;
use crate::host::service::{Follow, Process};
use crate::host::store::ReleaseBehavior;
use crate::host::users::Breaks;
use crate::report::tally::count;
use crate::run::mesh::group;

/// Interval at which a daemon probes its service.
pub(crate) const PROBE_EVERY: Duration = Duration::from_millis(500);

/// Additional time until a slow service is ready. It is still within its deadline of 20 s.
const SLOW_START: Duration = Duration::from_secs(10);

/// Maximum time for which a wavering service is ready at first, and then is not.
const WAVER_WITHIN: Duration = Duration::from_secs(4);

/// Time for which a release that crashes runs.
const CRASHES_AFTER: Duration = Duration::from_secs(30);
/// Longest time in which a host copies the static files of a release.
const ASSETS_WITHIN: Duration = Duration::from_secs(5);

/// Longest time of a visit.
const VISIT_WITHIN: Duration = Duration::from_millis(50);

impl World {
    /// Carries out an action on the service of `host`.
    pub(crate) fn act(&mut self, host: Host, slot: Slot, action: &ServiceAction) {
        if self.hosts[host].shutdown.is_some() {
            return;
        }
        self.note(&format!("host {} service {action:?}", slot.with_name(&host)));
        self.follow_choice(host);
        if let ServiceAction::Start { release } | ServiceAction::Prepare { release } = action
            && !self.hosts[host].store.is_sealed(*release)
        {
            self.judge.fail(&format!("host {host} starts {release:?}, which is not whole"));
        }
        if let ServiceAction::Start { release } | ServiceAction::Prepare { release } = action
            && self.hosts[host].store.is_rotten(*release)
        {
            count(&mut self.tally.unnoticed, "start of a release that has rotted");
        }
        let Self { judge, hosts, now, .. } = self;
        judge.acts(*now, hosts, host, slot, action);
        if let ServiceAction::Start { release } | ServiceAction::Prepare { release } = action {
            self.start_with_settings(host, slot, *release);
        }
        let follow = self.hosts[host].instance_mut(slot).act(action);
        self.judge.service_changed(self.now, &self.hosts, host);
        let daemon_run = self.hosts[host].daemon_run;
        match follow {
            Follow::Nothing => {}
            Follow::Hook(hook) => self.run_hook(host, slot, hook),
            Follow::Answer(event) => {
                self.after(
                    Duration::from_millis(1),
                    Event::News(host, News::Seen { daemon_run, slot, event }),
                );
            }
            Follow::Visit(number) => {
                let (delay, tour) = (self.within(VISIT_WITHIN), self.front_page(host, slot));
                let event = ServiceEvent::Visited(number, VisitResult::from_front_page("/", tour));
                self.after(delay, Event::News(host, News::Seen { daemon_run, slot, event }));
            }
            Follow::Assets(release) => {
                let (delay, event) =
                    (self.within(ASSETS_WITHIN), ServiceEvent::AssetsShared(release, Ok(())));
                self.after(delay, Event::News(host, News::Seen { daemon_run, slot, event }));
            }
            Follow::Later(step) => {
                let most = match step {
                    Step::Started => 300,
                    Step::Drained => 2500,
                    _ => 1500,
                };
                let delay = self.pace(Duration::from_millis(10), Duration::from_millis(most));
                self.step_after(delay, host, slot, step);
            }
        }
    }

    fn start_with_settings(&mut self, host: Host, slot: Slot, release: ReleaseId) {
        let machine = &mut self.hosts[host];
        self.judge.starts_with(host, machine, &machine.offer);
        let (settings, daemon_run) =
            (Arc::clone(machine.offer.revision_for(release)), machine.daemon_run);
        let id = settings.id;
        if core::mem::replace(&mut machine.instance_mut(slot).settings, settings).id != id {
            self.tally.happened("start with other settings");
            let event = ServiceEvent::StartedWith(id);
            self.after(
                Duration::from_millis(1),
                Event::News(host, News::Seen { daemon_run, slot, event }),
            );
        }
    }

    /// Follows the agent's choice of the slot that serves. The checks of the other slot do not rely on this choice.
    pub(crate) fn follow_choice(&mut self, host: Host) {
        let machine = &mut self.hosts[host];
        let Some(daemon) = machine.side_by_side().and(machine.daemon.as_ref()) else { return };
        let report = daemon.agent().report(machine.local(self.now));
        if let Some(slot) =
            report.services.values().map(|it| it.slot).find(|it| *it != machine.service.slot)
        {
            machine.choose(slot);
            self.tally.happened(if machine.shares_socket() {
                "shift by socket"
            } else {
                "shift by port"
            });
        }
    }

    pub(super) fn behavior(&self, host: Host, slot: Slot) -> Option<ReleaseBehavior> {
        let release = match self.hosts[host].instance(slot).process {
            Process::Running { release, .. } | Process::Starting(release) => release,
            Process::None | Process::Ending(_) => return None,
        };
        if crate::run::settings::is_fatal(&self.hosts[host].instance(slot).settings) {
            return Some(ReleaseBehavior::Dies);
        }
        self.catalog.get(&release).map(|made| made.behavior)
    }

    /// Returns the answer of an instance to a visit. The front page needs the database, and fails in a burst that spares no request.
    pub(super) fn front_page(&self, host: Host, slot: Slot) -> VisitResponse {
        let (share, until) = self.around.burst;
        let is_down = self.now < self.around.database_from
            || (self.now < until
                && share == 1_000
                && self.load().is_none_or(|load| load.breaks == Breaks::Everything));
        match self.behavior(host, slot) {
            None => VisitResponse::Silence("connection refused".to_owned()),
            Some(it) if it == ReleaseBehavior::Broken || is_down => VisitResponse::Status(500),
            Some(_) => VisitResponse::Status(200),
        }
    }

    pub(crate) fn service_step(&mut self, host: Host, process: u64, step: Step) {
        let machine = &self.hosts[host];
        let Some(slot) = machine.slots().find(|slot| machine.instance(*slot).number == process)
        else {
            return;
        };
        if step == Step::Ready && self.now < self.around.database_from {
            return self.at(self.around.database_from, Event::Service { host, process, step });
        }
        if step != Step::Drained {
            self.note(&format!("host {} process {step:?}", slot.with_name(&host)));
        }
        let seen = self.hosts[host].instance_mut(slot).step(step);
        self.judge.service_changed(self.now, &self.hosts, host);
        if step == Step::Started {
            let delay = self.pace(Duration::from_millis(200), Duration::from_secs(4));
            let delay = self.hosts[host].started_on_socket(self.now, slot, delay);
            match self.behavior(host, slot) {
                Some(
                    ReleaseBehavior::Good
                    | ReleaseBehavior::Errs
                    | ReleaseBehavior::Broken
                    | ReleaseBehavior::Hangs,
                ) => self.step_after(delay, host, slot, Step::Ready),
                Some(ReleaseBehavior::Slow) => {
                    self.step_after(SLOW_START + delay, host, slot, Step::Ready)
                }
                Some(ReleaseBehavior::Wavers) => {
                    self.step_after(delay, host, slot, Step::Ready);
                    let pause = self.within(WAVER_WITHIN);
                    self.step_after(delay + pause, host, slot, Step::Unready);
                    self.step_after(delay + pause * 2, host, slot, Step::Ready);
                }
                Some(ReleaseBehavior::Crashes) => {
                    self.step_after(delay, host, slot, Step::Ready);
                    self.step_after(CRASHES_AFTER, host, slot, Step::Dies);
                }
                Some(ReleaseBehavior::Dies) => self.step_after(delay, host, slot, Step::Dies),
                Some(ReleaseBehavior::NeverReady) | None => {}
            }
        }
        if let Some(event) = seen
            && self.hosts[host].daemon.is_some()
            && self.hosts[host].shutdown.is_none()
        {
            self.feed(host, Input::Service(slot.with_name(&group()), event));
        }
        if step == Step::Ready
            && self.judge.newest().permit_of(self.hosts[host].config.node).is_some()
        {
            self.spring(Moment::Ready(host));
        }
    }

    fn step_after(&mut self, delay: Duration, host: Host, slot: Slot, step: Step) {
        let process = self.hosts[host].instance(slot).number;
        self.after(delay, Event::Service { host, process, step });
    }

    pub(crate) fn probe(&mut self, host: Host, daemon_run: u64) {
        if self.hosts[host].daemon_run != daemon_run || self.hosts[host].daemon.is_none() {
            return;
        }
        if let Some(input) = self.probed(host, daemon_run) {
            self.feed(host, input);
        }
        self.probe_site(host);
        if let Some(event) = self.hosts[host].probe(self.now, Slot::Second) {
            self.feed(host, Input::Service(Slot::Second.with_name(&group()), event));
        }
        for slot in self.hosts[host].slots() {
            if self.hosts[host].instance(slot).is_watched() {
                self.step_after(PROBE_EVERY, host, slot, Step::Drained);
            }
        }
    }

    /// Returns the result of a probe of the first slot, and schedules the next probe.
    pub(crate) fn probed(&mut self, host: Host, daemon_run: u64) -> Option<Input> {
        self.after(PROBE_EVERY, Event::Probe { host, daemon_run });
        self.hosts[host]
            .probe(self.now, Slot::First)
            .map(|event| Input::Service(Slot::First.with_name(&group()), event))
    }
}
