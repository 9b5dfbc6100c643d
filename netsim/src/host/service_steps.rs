//! Life of a service: actions of its daemon, the time that each step takes, and probes.

use core::time::Duration;

use baton_protocol::agent::controller::ServiceAction;
use baton_protocol::agent::service::ServiceEvent;
use baton_protocol::node::Input;

use crate::engine::daemon_events::News;
use crate::engine::event::{Event, Host, Step};
use crate::engine::world::World;
use crate::host::service::{Follow, Process};
use crate::host::store::ReleaseBehavior;
use crate::report::tally::count;
use crate::run::mesh::group;

/// Interval at which a daemon probes its service.
pub(crate) const PROBE_EVERY: Duration = Duration::from_millis(500);

/// Additional time until a slow service is ready. It is still within its deadline of 20 s.
const SLOW_START: Duration = Duration::from_secs(10);

/// Maximum time for which a wavering service is ready at first, and then is not.
const WAVER_WITHIN: Duration = Duration::from_secs(4);

impl World {
    /// Carries out an action on the service of `host`.
    pub(crate) fn act(&mut self, host: Host, action: &ServiceAction) {
        self.note(&format!("host {host} service {action:?}"));
        if let ServiceAction::Start { release } = action
            && !self.hosts[host].store.is_sealed(*release)
        {
            self.judge.fail(&format!("host {host} starts {release:?}, which is not whole"));
        }
        if let ServiceAction::Start { release } = action
            && self.hosts[host].store.is_rotten(*release)
        {
            count(&mut self.tally.unnoticed, "start of a release that has rotted");
        }
        let Self { judge, hosts, now, .. } = self;
        judge.acts(*now, hosts, host, action);
        let follow = self.hosts[host].service.act(action);
        self.judge.service_changed(self.now, &self.hosts, host);
        let daemon_run = self.hosts[host].daemon_run;
        match follow {
            Follow::Nothing => {}
            Follow::Hook(hook) => self.run_hook(host, hook),
            Follow::Gone => {
                let event = ServiceEvent::Exited { reason: "there was none".to_owned() };
                self.after(
                    Duration::from_millis(1),
                    Event::News(host, News::Seen { daemon_run, event }),
                );
            }
            Follow::Later(step) => {
                let most = match step {
                    Step::Started => 300,
                    Step::Drained => 2500,
                    _ => 1500,
                };
                let delay = self.pace(Duration::from_millis(10), Duration::from_millis(most));
                let process = self.hosts[host].service.number;
                self.after(delay, Event::Service { host, process, step });
            }
        }
    }

    fn behavior(&self, host: Host) -> Option<ReleaseBehavior> {
        let release = match self.hosts[host].service.process {
            Process::Running { release, .. } | Process::Starting(release) => release,
            Process::None | Process::Ending(_) => return None,
        };
        self.catalog.get(&release).map(|made| made.behavior)
    }

    pub(crate) fn service_step(&mut self, host: Host, process: u64, step: Step) {
        if self.hosts[host].service.number != process {
            return;
        }
        if step != Step::Drained {
            self.note(&format!("host {host} process {step:?}"));
        }
        let seen = self.hosts[host].service.step(step);
        self.judge.service_changed(self.now, &self.hosts, host);
        if step == Step::Started {
            let delay = self.pace(Duration::from_millis(200), Duration::from_secs(4));
            match self.behavior(host) {
                Some(ReleaseBehavior::Good | ReleaseBehavior::Errs) => {
                    self.step_after(delay, host, Step::Ready)
                }
                Some(ReleaseBehavior::Slow) => {
                    self.step_after(SLOW_START + delay, host, Step::Ready)
                }
                Some(ReleaseBehavior::Wavers) => {
                    self.step_after(delay, host, Step::Ready);
                    let pause = self.within(WAVER_WITHIN);
                    self.step_after(delay + pause, host, Step::Unready);
                    self.step_after(delay + pause * 2, host, Step::Ready);
                }
                Some(ReleaseBehavior::Dies) => self.step_after(delay, host, Step::Dies),
                Some(ReleaseBehavior::NeverReady) | None => {}
            }
        }
        if let Some(event) = seen
            && self.hosts[host].daemon.is_some()
        {
            self.feed(host, Input::Service(group(), event));
        }
    }

    fn step_after(&mut self, delay: Duration, host: Host, step: Step) {
        let process = self.hosts[host].service.number;
        self.after(delay, Event::Service { host, process, step });
    }

    pub(crate) fn probe(&mut self, host: Host, daemon_run: u64) {
        if self.hosts[host].daemon_run != daemon_run || self.hosts[host].daemon.is_none() {
            return;
        }
        if let Some(input) = self.probed(host, daemon_run) {
            self.feed(host, input);
        }
        if self.hosts[host].service.is_watched() {
            let process = self.hosts[host].service.number;
            self.after(PROBE_EVERY, Event::Service { host, process, step: Step::Drained });
        }
    }

    /// Returns the result of a probe, and schedules the next probe.
    pub(crate) fn probed(&mut self, host: Host, daemon_run: u64) -> Option<Input> {
        self.after(PROBE_EVERY, Event::Probe { host, daemon_run });
        self.hosts[host].service.probe().map(|event| Input::Service(group(), event))
    }
}
