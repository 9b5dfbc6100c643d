//! Draining: the balancers stop sending to an instance, and its open connections get time to end
//! (rule Drain of `docs/safety.md`).
//!
//! A replacement, a withdrawal for maintenance and the spare slot all follow the same [`Drain`].

use core::time::Duration;

use super::instance::Instance;
use super::output::TrafficHook;
use super::state::ServiceState;
use super::timing::probe_time;
use super::{ControllerContext, ServiceController};
use crate::service::Connections;
use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;
use baton_problem::fix::Fix;
use baton_rollout::legacy_text::WAITS_FOR_CONNECTIONS;
use baton_spec::service::{DRAIN_TIMEOUT, OnTimeout, ServiceSpec};
use baton_traffic::balancer::external::{DEREGISTRATION_DELAY, HEALTH_PATH};
use baton_traffic::balancer::reading::{AgentCheckState, InstanceTraffic};

/// How long a drain waits for a traffic update if a node reads the balancers. The leader asks every
/// second, a reading takes half a second, and HAProxy runs an agent-check every two seconds by
/// default.
const TRAFFIC_UPDATE_TIMEOUT: Duration = Duration::from_secs(10);

/// Interval between checks of a drain. A gap longer than `SLEEP_THRESHOLD` means that the node was
/// suspended.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const SLEEP_THRESHOLD: Duration = Duration::from_secs(1);

/// An open connection younger than this suggests that a balancer still sends. Health checks and
/// probes close at once, so they leave gaps in which no connection is that young.
const ARRIVAL_AGE_MAX: Duration = Duration::from_secs(5);

/// How long after `drain.timeout` a drain waits for a gap without young connections. That is long
/// enough for a single late connection to age.
const ARRIVALS_TIMEOUT: Duration = Duration::from_secs(10);

/// The status mentions the wait for open connections only after this time. Ordinary requests finish
/// sooner.
const WAIT_REPORT_DELAY: Duration = Duration::from_secs(3);

pub(super) fn balancer_delay(spec: Option<&ServiceSpec>) -> Duration {
    spec.map_or(Duration::ZERO, |spec| spec.drain.balancer_delay)
}

/// Returns the time that an unmonitored balancer, which no node reads, needs to take a server back.
pub(super) fn return_delay(spec: Option<&ServiceSpec>) -> Duration {
    spec.and_then(|it| it.drain.return_delay).unwrap_or(balancer_delay(spec))
}

/// Drain of one instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Drain {
    /// Start of the wait for the balancers.
    started_at: Instant,
    /// Time of the last check. After a longer gap, the node has slept.
    checked_at: Instant,
    /// Time from which the balancers have sent nothing. `drain.timeout` counts from here.
    cut_off_at: Option<Instant>,
    /// Time at which the balancers were first found to be late.
    overdue_since: Option<Instant>,
    /// Last count since the balancers have stopped sending.
    connections: Option<Connections>,
    pub(super) progress: DrainProgress,
}

/// Result of the last check of a drain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DrainProgress {
    /// The balancers may still send.
    AwaitsBalancers,
    /// The balancers send nothing. The duration is the total time that open connections get.
    AwaitsConnections(Duration),
    /// The instance may stop, with this number of connections that have outlasted `drain.timeout`.
    Ended { left_open: u32 },
    /// The time is up, and new requests may still reach the instance.
    Stuck(DrainBlocker),
}

/// Reason why new requests may still reach an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DrainBlocker {
    /// The hook `before_drain` has not succeeded.
    Hook,
    /// A balancer is seen to send.
    Balancer,
    /// New connections or requests keep arriving from a balancer that no node reads.
    Arrivals,
}

impl Drain {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            started_at: now,
            checked_at: now,
            cut_off_at: None,
            overdue_since: None,
            connections: None,
            progress: DrainProgress::AwaitsBalancers,
        }
    }

    pub(super) fn record_connections(&mut self, connections: Connections) {
        self.connections = Some(connections);
    }

    /// Restarts the wait for the balancers, because they have got a new instruction.
    pub(super) fn restart_wait(&mut self, now: Instant) {
        self.started_at = now;
    }

    /// Whether the balancers have stopped sending.
    pub(super) fn is_cut_off(&self) -> bool {
        !matches!(
            self.progress,
            DrainProgress::AwaitsBalancers
                | DrainProgress::Stuck(DrainBlocker::Hook | DrainBlocker::Balancer)
        )
    }

    /// Returns the name of a step, with the wait for open connections if that takes long.
    pub(super) fn describe(&self, step: &str) -> String {
        let is_long =
            self.cut_off_at.is_some_and(|since| self.checked_at.since(since) >= WAIT_REPORT_DELAY);
        match self.progress {
            DrainProgress::AwaitsConnections(timeout) if is_long => {
                format!("{step}: {WAITS_FOR_CONNECTIONS} {timeout:?}")
            }
            _ => step.to_owned(),
        }
    }

    /// Discounts the time for which the node was suspended. No balancer could query it meanwhile,
    /// and its service may have been suspended too.
    fn discount_sleep(&mut self, now: Instant) {
        let gap = now.since(self.checked_at);
        if gap > SLEEP_THRESHOLD {
            (self.started_at, self.overdue_since) = (now, None);
            self.cut_off_at = self.cut_off_at.map(|since| since.after(gap));
        }
        self.checked_at = now;
    }

    /// Checks the open connections of an instance to which the balancers have stopped sending.
    ///
    /// `requests` holds the balancers' counts of requests in progress and of requests on their way
    /// to the instance; `None` if no node reads the balancers. With `counts_arrivals`, new
    /// connections and requests are assumed to come from a balancer.
    fn check_connections(
        &mut self,
        now: Instant,
        timeout: Duration,
        requests: Option<(u32, u32)>,
        counts_arrivals: bool,
    ) -> DrainProgress {
        let deadline = self.cut_off_at.get_or_insert(now).after(timeout);
        let (sessions, waiting) = requests.unzip();
        // The server also counts connections that a balancer keeps for later requests, so the
        // smaller number is the true one.
        let open_count = self.connections.map(|count| count.open).into_iter().chain(sessions).min();
        let open_count = open_count.map(|open| open.saturating_add(waiting.unwrap_or(0)));
        let newest_age = self.connections.and_then(|count| count.newest_age);
        let is_recent =
            |age: Option<Duration>| counts_arrivals && age.is_some_and(|it| it < ARRIVAL_AGE_MAX);
        let has_request = is_recent(self.connections.and_then(|count| count.last_request_age));
        let has_arrival = has_request || is_recent(newest_age);
        if open_count == Some(0) && !has_request || mutant::active(Mutant::ConnectionsCutShort) {
            DrainProgress::Ended { left_open: 0 }
        } else if now < deadline || (has_arrival && now < deadline.after(ARRIVALS_TIMEOUT)) {
            DrainProgress::AwaitsConnections(timeout)
        } else if has_arrival {
            DrainProgress::Stuck(DrainBlocker::Arrivals)
        } else {
            DrainProgress::Ended { left_open: open_count.unwrap_or_default() }
        }
    }
}

impl ServiceController {
    pub(super) fn advance_draining(&mut self, context: ControllerContext<'_>, mut drain: Drain) {
        if self.move_sticky_clients(context) {
            drain.restart_wait(context.now);
        }
        if self.active.process.release().is_none() {
            return self.record_and_start();
        }
        let drain = self.check_drain(drain, &self.active, context);
        self.enter(ServiceState::Draining(drain));
        match drain.progress {
            DrainProgress::AwaitsBalancers | DrainProgress::AwaitsConnections(_) => {}
            DrainProgress::Ended { left_open: open @ 1.. } if self.keeps_connections(context) => {
                let timeout = self.drain_timeout(&self.active, context);
                self.give_up(
                    context,
                    format!(
                        "not drained within {timeout:?}: {open} of its connections are still open, \
                     and the running release has on_timeout = \"fail\". To end them, deploy a \
                     release with timeout = \"0s\" under [drain]"
                    ),
                );
            }
            DrainProgress::Ended { left_open } => {
                self.connections_left_open = left_open;
                self.stop();
            }
            DrainProgress::Stuck(blocker) => {
                let timeout = self.drain_timeout(&self.active, context);
                let reason = self.describe_blocker(blocker, &self.active);
                self.give_up(context, format!("not drained within {timeout:?}: {reason}"));
            }
        }
    }

    /// Whether the running release would rather fail the rollout than close a connection. This
    /// never blocks a rollback, or the replacement of a service that is not ready.
    fn keeps_connections(&self, context: ControllerContext<'_>) -> bool {
        let fails_on_timeout = self
            .active
            .spec(context.release_manager)
            .is_some_and(|it| it.drain.on_timeout == OnTimeout::Fail);
        fails_on_timeout
            && !mutant::active(Mutant::ConnectionsNotKept)
            && self.begun_permit().is_some_and(|held| !held.is_rollback)
            && !self.drain_timeout(&self.active, context).is_zero()
            && !self.active.process.is_failing()
    }

    /// Returns the drain of `instance` with its progress updated.
    pub(super) fn check_drain(
        &self,
        mut drain: Drain,
        instance: &Instance,
        context: ControllerContext<'_>,
    ) -> Drain {
        drain.discount_sleep(context.now);
        let spec = instance.spec(context.release_manager);
        let timeout = self.drain_timeout(instance, context);
        // The delay is a property of the balancer. So a release that corrects it applies at once,
        // and not only in the next deployment.
        let mut unmonitored_wait = self
            .unmonitored_balancer_wait(spec)
            .max(balancer_delay(self.target_spec(context.release_manager)));
        // The local nginx keeps sending to the last instance until the external balancer has taken
        // the whole server out.
        let is_last_instance = self.assignment.has_external_balancer
            && instance.slot == self.active.slot
            && !instance.process.is_failing();
        if is_last_instance
            && balancer_delay(spec)
                .max(balancer_delay(self.target_spec(context.release_manager)))
                .is_zero()
        {
            unmonitored_wait = DEREGISTRATION_DELAY;
        }
        // An admin has accepted downtime, so requests that keep arriving do not hold up the drain.
        if self.assignment.may_be_down
            && let Some(count) = &mut drain.connections
        {
            count.last_request_age = None;
        }
        let is_unmonitored_wait_over =
            context.now >= drain.started_at.max(instance.instructed_at).after(unmonitored_wait);
        // A release without a process is served by a web server, whose connections may belong to
        // other sites.
        let has_port = self.assignment.has_port && !spec.is_some_and(|it| it.is_files_only);
        let can_count_connections = has_port || spec.is_some_and(|it| it.drain.listen.is_some());
        let deadline = drain.started_at.after(unmonitored_wait + timeout);
        let mut blocked_by = |blocker| {
            // Connections that were counted before the balancers reacted prove nothing, and later
            // ones get the whole timeout.
            (drain.connections, drain.cut_off_at) = (None, None);
            // A reload of HAProxy sends for a moment. `overdue_at` stays set, so that reloads
            // cannot prolong a drain for ever.
            let overdue_at =
                (context.now >= deadline).then(|| *drain.overdue_since.get_or_insert(context.now));
            match overdue_at {
                Some(since) if context.now >= since.after(probe_time(spec)) => {
                    DrainProgress::Stuck(blocker)
                }
                _ => DrainProgress::AwaitsBalancers,
            }
        };
        drain.progress = match if is_last_instance {
            InstanceTraffic::Unread(())
        } else {
            self.traffic(instance, context.now)
        } {
            _ if self.awaits_hook(instance, TrafficHook::BeforeDrain) => {
                blocked_by(DrainBlocker::Hook)
            }
            InstanceTraffic::Everywhere | InstanceTraffic::Somewhere | InstanceTraffic::Sticky => {
                blocked_by(DrainBlocker::Balancer)
            }
            InstanceTraffic::Nowhere { sessions, waiting } => {
                drain.check_connections(context.now, timeout, Some((sessions, waiting)), false)
            }
            InstanceTraffic::Unknown | InstanceTraffic::Unread(()) if !is_unmonitored_wait_over => {
                drain.connections = None;
                DrainProgress::AwaitsBalancers
            }
            InstanceTraffic::Unknown | InstanceTraffic::Unread(()) if can_count_connections => {
                // The probes and health checks of a hanging service stay open, and must not block
                // its replacement. Likewise, a balancer whose node is unreachable must not keep the
                // users on a bad release.
                let is_rollback = self.assignment.is_watched
                    && self.begun_permit().is_some_and(|it| it.is_rollback);
                let counts_arrivals =
                    !timeout.is_zero() && !instance.process.is_failing() && !is_rollback;
                drain.check_connections(context.now, timeout, None, counts_arrivals)
            }
            InstanceTraffic::Unknown | InstanceTraffic::Unread(()) => {
                DrainProgress::Ended { left_open: 0 }
            }
        };
        drain
    }

    /// Returns the time that the open connections of `instance` get, as set by its release.
    ///
    /// A timeout of 0 in the replacing release also applies. Otherwise a service that users connect
    /// to constantly, without any balancer, could never be replaced.
    pub(super) fn drain_timeout(
        &self,
        instance: &Instance,
        context: ControllerContext<'_>,
    ) -> Duration {
        let target_without_timeout = self
            .target_spec(context.release_manager)
            .filter(|target| target.drain.timeout.is_zero());
        target_without_timeout
            .or(instance.spec(context.release_manager))
            .map_or(DRAIN_TIMEOUT, |spec| spec.drain.timeout)
    }

    /// Describes why new requests may still reach `instance`, and the remedy.
    pub(super) fn describe_blocker(&self, blocker: DrainBlocker, instance: &Instance) -> String {
        let group = &self.group;
        let agent_check =
            self.traffic_update.map(|(_, update)| update.agent_check).unwrap_or_default();
        match (blocker, agent_check) {
            (DrainBlocker::Hook, _) => instance
                .hook_error()
                .unwrap_or_else(|| "the hook before_drain has not ended".to_owned()),
            (DrainBlocker::Arrivals, _) if self.assignment.has_external_balancer => format!(
                "new connections keep arriving, so the outer balancer still sends to this \
                 server. Let it check {HEALTH_PATH}, and set balancer_delay under [drain] to the \
                 time that it needs"
            ),
            (DrainBlocker::Arrivals, _) => format!(
                "new connections keep arriving, or requests on open ones, so a balancer to which \
                 baton is not connected still sends to this server. Let it check the health path, \
                 /{group} on port 7401, or use hooks. To stop the service regardless, deploy a \
                 release with timeout = \"0s\" under [drain]"
            ),
            (DrainBlocker::Balancer, AgentCheckState::Works) => {
                "the balancer still sends".to_owned()
            }
            (DrainBlocker::Balancer, AgentCheckState::Unreachable) => format!(
                "the balancer still sends, because it cannot connect to the agent-check of this \
                 server (tcp/7401, or `agent_check` in node.toml). For the cause: {}",
                Fix::doctor()
            ),
            (DrainBlocker::Balancer, AgentCheckState::Missing) => format!(
                "the balancer still sends, because it has no agent-check for this server: on its \
                 machine, run {}",
                Fix::apply_haproxy(group)
            ),
        }
    }

    /// Returns how long a drain waits for balancers whose state is unknown.
    pub(super) fn unmonitored_balancer_wait(&self, spec: Option<&ServiceSpec>) -> Duration {
        let update_timeout =
            if self.assignment.is_watched { TRAFFIC_UPDATE_TIMEOUT } else { Duration::ZERO };
        balancer_delay(spec).max(update_timeout)
    }

    /// Returns when the wait for balancers whose state is unknown ends.
    pub(super) fn unmonitored_wait_ends_at(
        &self,
        drain: &Drain,
        context: ControllerContext<'_>,
    ) -> Instant {
        drain
            .started_at
            .after(self.unmonitored_balancer_wait(self.active.spec(context.release_manager)))
    }
}
