//! Model of traffic hooks: the user's commands that take a server out of a balancer and put it
//! back. They take a random time, and some fail.

use core::time::Duration;

use baton_agent::controller::TrafficHook;
use baton_agent::service::ServiceEvent;
use baton_base::slot::Slot;
use baton_protocol::node::Input;

use crate::engine::event::{Event, Host};
use crate::engine::world::World;
use crate::run::mesh::group;

/// Longest time that most hooks take.
const USUAL_DURATION_MAX: Duration = Duration::from_secs(1);

/// Longest time that a slow hook takes: longer than a drain or a proof of readiness.
const SLOW_DURATION_MAX: Duration = Duration::from_secs(12);

impl World {
    /// Starts a hook for the daemon of `host`.
    pub(crate) fn run_hook(&mut self, host: Host, slot: Slot, hook: TrafficHook) {
        let is_slow = self.rng.chance(1, 10);
        let duration =
            self.random_up_to(if is_slow { SLOW_DURATION_MAX } else { USUAL_DURATION_MAX });
        self.schedule_in(
            duration,
            Event::HookEnded { host, slot, daemon_run: self.hosts[host].daemon_run, hook },
        );
    }

    /// Ends a hook, unless its daemon has ended.
    pub(crate) fn hook_ended(
        &mut self,
        host: Host,
        slot: Slot,
        daemon_run: u64,
        hook: TrafficHook,
    ) {
        if self.hosts[host].daemon_run != daemon_run || self.hosts[host].daemon.is_none() {
            return;
        }
        let result = if self.rng.chance(1, 20) {
            self.tally.record("hook failed");
            Err("exit code 1".to_owned())
        } else {
            self.hosts[host].instance_mut(slot).last_hook = Some(hook);
            Ok(())
        };
        self.note(&format!("host {host} hook {hook:?}: {result:?}"));
        self.feed(host, Input::Service(slot.with_name(&group()), ServiceEvent::HookEnded(result)));
    }
}
