//! Drains one instance when its machine shuts down (rule Shutdown of `docs/safety.md`).
//!
//! ```text
//! Withdraw → RunHook → Wait → Count ⇄ Wait
//!                               ↓
//!                              Stop
//! ```
//! Unlike a drain under a permit, this drain cannot fail or be canceled, because the machine goes
//! down in any case. So each step has a time limit. The driver carries out [`ShutdownDrain::step`],
//! and passes the result to [`ShutdownDrain::handle`].

use core::time::Duration;

use baton_base::mutant::{self, Mutant};
use baton_base::time::Instant;
use baton_spec::service::DrainSpec;

/// Reason that a service reports for being unready once the shutdown has started.
pub const REASON: &str = "the server is shutting down";

/// Minimum time for a balancer to notice the withdrawal: HAProxy runs its agent check every 2 s by
/// default. A longer `balancer_delay` takes precedence.
const BALANCER_DELAY_MIN: Duration = Duration::from_secs(3);

/// Short enough that the drain and the stop still fit into systemd's 90 s.
const HOOK_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause between two counts of the unanswered requests.
const COUNT_INTERVAL: Duration = Duration::from_millis(100);

/// What the driver must do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShutdownStep {
    /// Report a failed probe with [`REASON`], and make the agent check respond "down". Do not
    /// report that the service has exited, because an exit would count against its release.
    Withdraw,
    /// Run the hook `before_drain`, if there is one.
    RunHook { timeout: Duration },
    /// Do nothing for this time.
    Wait(Duration),
    /// Count the requests in flight.
    Count { timeout: Duration },
    /// Stop the service. This is the last step.
    Stop,
}

/// Result of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Input {
    /// The node and the agent check know that the service is going down.
    Withdrawn,
    /// The hook has ended, with or without success, or there is none.
    HookEnded,
    /// Number of unanswered requests; `None` if they cannot be counted.
    Counted(Option<usize>),
    /// The time that the step names is over.
    Timeout,
}

/// A wait that timed out, with its time limit. The driver logs it as a warning.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub enum ShutdownTimeout {
    /// The hook still runs.
    #[display("the hook before_drain has not ended within {_0:?}")]
    Hook(Duration),
    /// Some requests are still unanswered.
    #[display("requests are not answered within {_0:?}")]
    Requests(Duration),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Withdrawing,
    RunningHook,
    AwaitingBalancers,
    Counting { until: Instant, time_left: Duration },
    Pausing { until: Instant, time_left: Duration },
    Stopping,
}

/// Drain of one instance whose machine shuts down.
#[derive(Clone, Debug)]
pub struct ShutdownDrain {
    state: State,
    /// Time after which no balancer sends any more.
    balancer_delay: Duration,
    drain_timeout: Duration,
}

impl ShutdownDrain {
    /// Begins the drain, with the settings of the running release.
    pub fn new(drain: &DrainSpec, has_agent_check: bool) -> Self {
        let delay = match has_agent_check && !mutant::active(Mutant::ShutdownUnseen) {
            true => drain.balancer_delay.max(BALANCER_DELAY_MIN),
            false => drain.balancer_delay,
        };
        Self { state: State::Withdrawing, balancer_delay: delay, drain_timeout: drain.timeout }
    }

    /// Returns the current step. Its durations count from the last call of [`Self::handle`].
    pub fn step(&self) -> ShutdownStep {
        match self.state {
            State::Withdrawing => ShutdownStep::Withdraw,
            State::RunningHook => ShutdownStep::RunHook { timeout: HOOK_TIMEOUT },
            State::AwaitingBalancers => ShutdownStep::Wait(self.balancer_delay),
            State::Counting { time_left: left, .. } => ShutdownStep::Count { timeout: left },
            State::Pausing { time_left: left, .. } => ShutdownStep::Wait(left.min(COUNT_INTERVAL)),
            State::Stopping => ShutdownStep::Stop,
        }
    }

    /// Finishes the current step, and returns the wait that timed out, if any. An input that
    /// belongs to another step is ignored.
    pub fn handle(&mut self, now: Instant, input: Input) -> Option<ShutdownTimeout> {
        let mut timed_out_wait = None;
        self.state = match (self.state, input) {
            (State::Withdrawing, Input::Withdrawn) => State::RunningHook,
            // The delay begins only now, because the hook may be what tells the balancer.
            (State::RunningHook, Input::HookEnded) => State::AwaitingBalancers,
            (State::RunningHook, Input::Timeout) => {
                timed_out_wait = Some(ShutdownTimeout::Hook(HOOK_TIMEOUT));
                State::AwaitingBalancers
            }
            (State::AwaitingBalancers, Input::Timeout) => State::Counting {
                until: now.after(self.drain_timeout),
                time_left: self.drain_timeout,
            },
            (State::Counting { until, .. }, Input::Counted(Some(1..)))
                if !mutant::active(Mutant::ShutdownCutsRequests) =>
            {
                State::Pausing { until, time_left: until.since(now) }
            }
            (State::Counting { .. }, Input::Counted(_)) => State::Stopping,
            (State::Pausing { until, .. }, Input::Timeout) if now < until => {
                State::Counting { until, time_left: until.since(now) }
            }
            (State::Counting { .. } | State::Pausing { .. }, Input::Timeout) => {
                timed_out_wait = Some(ShutdownTimeout::Requests(self.drain_timeout));
                State::Stopping
            }
            (state, _) => state,
        };
        timed_out_wait
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn at(millis: u64) -> Instant {
        Instant::from_micros(millis * 1000)
    }

    /// Returns a drain whose hook runs, with a timeout of 30 s.
    fn withdrawn(balancer_delay: Duration, has_agent_check: bool) -> ShutdownDrain {
        let settings = DrainSpec {
            listen: None,
            timeout: 30 * SECOND,
            balancer_delay,
            return_delay: None,
            on_timeout: Default::default(),
        };
        let mut drain = ShutdownDrain::new(&settings, has_agent_check);
        assert_eq!(drain.step(), ShutdownStep::Withdraw);
        assert_eq!(drain.handle(at(0), Input::Withdrawn), None);
        assert_eq!(drain.step(), ShutdownStep::RunHook { timeout: 10 * SECOND });
        drain
    }

    /// Returns a drain that has begun to count after 4 s.
    fn counting() -> ShutdownDrain {
        let mut drain = withdrawn(SECOND, true);
        drain.handle(at(1000), Input::HookEnded);
        drain.handle(at(4000), Input::Timeout);
        assert_eq!(drain.step(), ShutdownStep::Count { timeout: 30 * SECOND });
        drain
    }

    #[test]
    fn balancer_with_agent_check_gets_at_least_three_seconds() {
        for (delay, has_agent_check, wait) in
            [(0, false, 0), (1, false, 1), (1, true, 3), (8, true, 8)]
        {
            let mut drain = withdrawn(delay * SECOND, has_agent_check);
            assert_eq!(drain.handle(at(500), Input::HookEnded), None);
            assert_eq!(drain.step(), ShutdownStep::Wait(wait * SECOND));
        }
    }

    #[test]
    fn a_hook_that_hangs_is_given_up_and_the_balancer_still_gets_its_time() {
        let mut drain = withdrawn(SECOND, true);
        let overdue = drain.handle(at(10_000), Input::Timeout).unwrap();
        assert_eq!(overdue.to_string(), "the hook before_drain has not ended within 10s");
        assert_eq!(drain.handle(at(10_001), Input::HookEnded), None);
        assert_eq!(drain.step(), ShutdownStep::Wait(3 * SECOND));
    }

    #[test]
    fn the_service_stops_when_its_last_request_is_answered() {
        let mut drain = counting();
        drain.handle(at(4000), Input::Counted(Some(2)));
        assert_eq!(drain.step(), ShutdownStep::Wait(COUNT_INTERVAL));
        drain.handle(at(4100), Input::Timeout);
        assert_eq!(drain.step(), ShutdownStep::Count { timeout: Duration::from_millis(29_900) });
        assert_eq!(drain.handle(at(4100), Input::Counted(Some(0))), None);
        assert_eq!(drain.step(), ShutdownStep::Stop);
    }

    #[test]
    fn requests_that_cannot_be_counted_are_not_waited_for() {
        let mut drain = counting();
        assert_eq!(drain.handle(at(4000), Input::Counted(None)), None);
        assert_eq!(drain.step(), ShutdownStep::Stop);
    }

    #[test]
    fn unanswered_requests_get_the_whole_timeout_and_no_more() {
        let mut drain = counting();
        drain.handle(at(33_960), Input::Counted(Some(1)));
        assert_eq!(drain.step(), ShutdownStep::Wait(Duration::from_millis(40)));
        let overdue = drain.handle(at(34_000), Input::Timeout).unwrap();
        assert_eq!(overdue.to_string(), "requests are not answered within 30s");
        assert_eq!(drain.step(), ShutdownStep::Stop);
    }

    #[test]
    fn a_count_that_hangs_ends_with_the_timeout() {
        let mut drain = counting();
        assert_eq!(
            drain.handle(at(34_000), Input::Timeout),
            Some(ShutdownTimeout::Requests(30 * SECOND))
        );
        assert_eq!(drain.step(), ShutdownStep::Stop);
    }
}
