//! Model of gates: checks of metrics that a stage of a rollout must pass. The simulated metrics
//! show whether a release responds with errors, and are sometimes missing.

use core::time::Duration;

use baton_base::time::Instant;
use baton_guard::gates::GateResult;
use baton_protocol::node::Input;
use baton_rollout::gate::agent::GateMeasurement;

use crate::engine::event::{Event, Host};
use crate::engine::world::World;
use crate::host::store::ReleaseBehavior;
use crate::run::mesh::group;

/// Longest time that most measurements take.
const USUAL_DURATION_MAX: Duration = Duration::from_secs(3);

/// Longest time that a slow measurement takes: longer than a stage needs to start over with more
/// servers.
const SLOW_DURATION_MAX: Duration = Duration::from_secs(60);

/// Longest time without metrics. It is longer than a rollout waits for a result.
const METRICS_OUTAGE_MAX: Duration = Duration::from_secs(40);

/// Measurement in progress on a host.
#[derive(Clone, Debug)]
pub(crate) struct MeasurementInProgress {
    host: Host,
    daemon_run: u64,
    measurement: GateMeasurement,
    started_at: Instant,
}

impl World {
    /// Begins a measurement for the daemon of `host`.
    pub(crate) fn start_measurement(&mut self, host: Host, measurement: GateMeasurement) {
        let (daemon_run, started_at) = (self.hosts[host].daemon_run, self.now);
        let is_slow = self.rng.chance(1, 10);
        let duration =
            self.random_up_to(if is_slow { SLOW_DURATION_MAX } else { USUAL_DURATION_MAX });
        let progress = MeasurementInProgress { host, daemon_run, measurement, started_at };
        self.schedule_in(duration, Event::Measured(Box::new(progress)));
    }

    /// Ends a measurement, unless its daemon has ended.
    pub(crate) fn finish_measurement(&mut self, progress: MeasurementInProgress) {
        let MeasurementInProgress { host, daemon_run, measurement, started_at: begun } = progress;
        if self.hosts[host].daemon_run != daemon_run || self.hosts[host].daemon.is_none() {
            return;
        }
        if self.now >= self.metrics_missing_until && self.rng.chance(1, 60) {
            self.metrics_missing_until = self.now.after(self.random_up_to(METRICS_OUTAGE_MAX));
        }
        let result = self.gate_result(&measurement);
        self.note(&format!("host {host} measures {measurement:?}: {result}"));
        if matches!(result, GateResult::Passed { .. }) {
            self.checker.record_gate_passed(measurement.stage, begun);
        }
        self.feed(host, Input::Measured(measurement, result));
    }

    fn gate_result(&mut self, measurement: &GateMeasurement) -> GateResult {
        if self.now < self.metrics_missing_until {
            self.tally.record("gate without data");
            return GateResult::Inconclusive { reason: "no data".to_owned() };
        }
        let rollouts =
            self.checker.newest_state().groups().get(&group()).map(|it| it.rollouts.iter());
        let mut rollouts = rollouts.into_iter().flatten();
        let release = rollouts.find(|it| it.id == measurement.stage.rollout).map(|it| it.release);
        let simulated_release = release.and_then(|release| self.catalog.get(&release));
        if simulated_release
            .is_some_and(|simulated_release| simulated_release.behavior == ReleaseBehavior::Errs)
        {
            self.tally.record("gate failed");
            return GateResult::Failed { finding: "7 % errors".to_owned() };
        }
        self.tally.record("gate passed");
        GateResult::Passed { finding: "no errors".to_owned() }
    }
}
