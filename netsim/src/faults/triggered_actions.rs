//! Faults and operator commands at critical moments. A triggered action waits for an event, such as
//! the grant of a permit (the leader's permission for a node to take its service down), and then
//! fires. Scenario files call these actions traps.

use core::time::Duration;

use baton_base::id::NodeId;
use baton_base::rng::Rng;
use baton_base::time::Instant;
use baton_protocol::node::Operation;
use baton_rollout::log::command::RolloutOperation;
use baton_rollout::rollout::state::RolloutDirection;
use serde::Deserialize;

use crate::engine::event::{Event, Host};
use crate::engine::world::World;
use crate::faults::fault::Fault;
use crate::report::tally::count;
use crate::run::mesh::group;

/// Maximum delay of an action after its trigger.
const DELAY_MAX: Duration = Duration::from_millis(60);

/// Minimum time in maintenance: longer than a node with a permit needs to restart its service and
/// prove it healthy.
const MAINTENANCE_DURATION_MIN: Duration = Duration::from_secs(20);

/// Minimum time for which a node is cut off: until the next run of a job is due.
const ISOLATION_DURATION_MIN: Duration = Duration::from_secs(70);

/// Event that can trigger an action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TriggerEvent {
    /// The node was granted a permit.
    Granted(NodeId),
    /// A permit has begun, so the node may take its service down.
    Begun(NodeId),
    /// The node's permit has ended successfully.
    Closed(NodeId),
    /// The node's permit has failed.
    Failed(NodeId),
    /// A rollout was created.
    Created,
    /// The set of voters has changed.
    Voters,
    /// A step of a blue-green switch is in the log.
    Switched,
    /// The mesh's compatibility level has risen.
    LevelRaised,
    /// A host has started a task of a release. Unlike the others, this event is not in the log yet.
    TaskStarted(Host),
    JobAssigned(NodeId),
    /// A host has started a run of the job. This is not in the log either.
    JobStarted(Host),
    /// The service of a permit holder has become ready, but has not proved itself healthy yet.
    Ready(Host),
}

/// Kind of event that triggers an action. See `TriggerEvent` for the meaning of each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Trigger {
    Granted,
    Begun,
    Closed,
    Failed,
    Created,
    Voters,
    /// A step of a blue-green switch is in the log.
    Switched,
    LevelRaised,
    TaskStarted,
    JobAssigned,
    JobStarted,
    Ready,
}

/// What a triggered action does. "The node" is the one that the triggering event concerns.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Action {
    /// Isolates the node, and takes down as many other machines as the cap allows.
    Squeeze,
    CrashNode,
    /// Takes the node's machine down for a while.
    NodeAway,
    /// Loses the node's machine forever.
    LoseNode,
    /// Isolates the node for more than a minute.
    CutNode,
    /// Loses the leader's machine forever.
    LoseLeader,
    /// Reboots the node's machine cleanly.
    ShutDownNode,
    ServiceDies,
    /// Suspends the node's daemon for a while.
    StopNode,
    CrashLeader,
    /// Suspends the leader for a while.
    StopLeader,
    /// Isolates the leader with a few others.
    CutLeader,
    /// Operator command: pause, resume, promote, abort or roll back the rollout.
    Order(RolloutOperation),
    /// Operator command: set the cap, which is the number of servers that may be down at once.
    Cap(u32),
    Remove,
    Quarantine,
    /// Operator command: override a permit that has not begun.
    Override,
    /// Puts the node into maintenance at the balancer.
    Maintain,
    /// Operator command, a little later: roll back to the release that is stable at the time of the
    /// trigger.
    GoBack,
    /// Gives the node the daemon of the lowest level.
    Downgrade,
}

/// Action that waits for its trigger.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TriggeredAction {
    pub(crate) trigger: Trigger,
    /// Number of matching events to ignore first.
    pub(crate) skip: u64,
    pub(crate) action: Action,
    /// Time at which the action is discarded.
    pub(crate) until: Instant,
}

impl Trigger {
    /// Triggers to draw from. One that is listed twice is twice as likely.
    pub(crate) const WEIGHTED: [Self; 8] = [
        Self::Granted,
        Self::Granted,
        Self::Begun,
        Self::Begun,
        Self::Closed,
        Self::Failed,
        Self::Created,
        Self::Voters,
    ];

    fn name(self) -> &'static str {
        match self {
            Self::Granted => "at a grant",
            Self::Begun => "at a begin",
            Self::Closed => "at a closing",
            Self::Failed => "at a failure",
            Self::Created => "at a rollout's begin",
            Self::Voters => "at a change of voters",
            Self::Switched => "at a switch",
            Self::LevelRaised => "at a rise of the level",
            Self::TaskStarted => "at a task's start",
            Self::JobAssigned => "at a job's assignment",
            Self::Ready => "when a holder is ready",
            Self::JobStarted => "at a job's start",
        }
    }
}

impl Action {
    /// Longest effect of an action, which is that of taking a machine down.
    pub(crate) const DURATION_MAX: Duration = Duration::from_secs(60);

    pub(crate) fn random(rng: &mut Rng) -> Self {
        match rng.below(22) {
            0..=3 => Self::Squeeze,
            4 => Self::CrashNode,
            5 => Self::NodeAway,
            6 => Self::ServiceDies,
            7 => Self::StopNode,
            8 => Self::CrashLeader,
            9 => Self::StopLeader,
            10 => Self::CutLeader,
            11 => Self::Order(RolloutOperation::Pause),
            12 => Self::Order(RolloutOperation::Abort),
            13 => Self::Order(RolloutOperation::Rollback),
            14 => Self::Order(RolloutOperation::Promote),
            15 => Self::Cap(1 + u32::try_from(rng.below(3)).unwrap_or_default()),
            // A removal tests something only if the node holds a permit. This is rare, so draw more
            // removals.
            16..=19 => Self::Remove,
            20 => Self::Quarantine,
            _ => Self::Override,
        }
    }
}

impl TriggeredAction {
    fn matches(&self, event: TriggerEvent) -> bool {
        let trigger = match event {
            TriggerEvent::Granted(_) => Trigger::Granted,
            TriggerEvent::Begun(_) => Trigger::Begun,
            TriggerEvent::Closed(_) => Trigger::Closed,
            TriggerEvent::Failed(_) => Trigger::Failed,
            TriggerEvent::Created => Trigger::Created,
            TriggerEvent::Voters => Trigger::Voters,
            TriggerEvent::Switched => Trigger::Switched,
            TriggerEvent::LevelRaised => Trigger::LevelRaised,
            TriggerEvent::TaskStarted(_) => Trigger::TaskStarted,
            TriggerEvent::JobAssigned(_) => Trigger::JobAssigned,
            TriggerEvent::Ready(_) => Trigger::Ready,
            TriggerEvent::JobStarted(_) => Trigger::JobStarted,
        };
        self.trigger == trigger
    }
}

impl World {
    /// Carries out the actions that wait for this event.
    pub(crate) fn fire_triggers(&mut self, event: TriggerEvent) {
        let now = self.now;
        self.triggered_actions.retain(|triggered| triggered.until >= now);
        let mut fired_actions = Vec::new();
        self.triggered_actions.retain_mut(|triggered| {
            if !triggered.matches(event) {
                return true;
            }
            if triggered.skip > 0 {
                triggered.skip -= 1;
                return true;
            }
            fired_actions.push((triggered.trigger, triggered.action.clone()));
            false
        });
        for (trigger, action) in fired_actions {
            count(&mut self.tally.triggered_actions, trigger.name());
            self.note(&format!("TRAP {action:?} at {event:?}"));
            self.run_triggered_action(event, action);
        }
    }

    fn host_of(&mut self, event: TriggerEvent) -> Host {
        let event_host = match event {
            TriggerEvent::Granted(node)
            | TriggerEvent::Begun(node)
            | TriggerEvent::Closed(node)
            | TriggerEvent::JobAssigned(node)
            | TriggerEvent::Failed(node) => self.host_by_node.get(&node).copied(),
            TriggerEvent::Created | TriggerEvent::Voters => self.leader(),
            TriggerEvent::Switched | TriggerEvent::LevelRaised => {
                Some(self.rng.below(self.hosts.len() as u64) as Host)
            }
            TriggerEvent::TaskStarted(host)
            | TriggerEvent::JobStarted(host)
            | TriggerEvent::Ready(host) => Some(host),
        };
        event_host.unwrap_or_default()
    }

    fn run_triggered_action(&mut self, event: TriggerEvent, action: Action) {
        let host = self.host_of(event);
        let leader = self.leader().unwrap_or(host);
        let wait = Duration::from_secs(2) + self.random_up_to(Duration::from_secs(20));
        let fault = match action {
            Action::Squeeze => return self.exhaust_cap(host),
            Action::GoBack => return self.schedule_rollback(host, wait),
            Action::Downgrade => Fault::Downgrade { host },
            Action::CrashNode => Fault::Crash { host, wait },
            Action::NodeAway => Fault::Away { host, wait: wait * 2 },
            Action::LoseNode => Fault::Lose { host },
            Action::CutNode => {
                Fault::CutOff { host, others: 0, wait: ISOLATION_DURATION_MIN + wait }
            }
            Action::LoseLeader => Fault::Lose { host: leader },
            Action::ShutDownNode => Fault::ShutDown { host, wait: wait / 2 },
            Action::ServiceDies => Fault::ServiceDies { host },
            Action::StopNode => Fault::Pause { host, wait },
            Action::CrashLeader => Fault::CrashLeader { wait },
            Action::StopLeader => Fault::Pause { host: leader, wait },
            Action::CutLeader => {
                let others = self.rng.below(self.hosts.len() as u64 / 3) as usize;
                Fault::CutOff { host: leader, others, wait }
            }
            Action::Order(operation) => Fault::Steer { order: operation },
            Action::Cap(count) => Fault::Cap { count },
            Action::Remove => Fault::Remove { host },
            Action::Quarantine => Fault::Quarantine { host },
            Action::Override => Fault::Override { host },
            Action::Maintain => Fault::Maintenance { host, wait: MAINTENANCE_DURATION_MIN + wait },
        };
        let delay = self.random_up_to(DELAY_MAX);
        self.schedule_in(delay, Event::Fault(Box::new(fault)));
    }

    fn schedule_rollback(&mut self, host: Host, delay: Duration) {
        let Some(release) =
            self.checker.newest_state().groups().get(&group()).and_then(|it| it.stable)
        else {
            return;
        };
        let operation = Operation::Deploy {
            group: group(),
            release,
            direction: RolloutDirection::Back,
            expected_last_rollout: None,
            person: "ann".to_owned(),
            skips_guard: false,
            allow_downtime: false,
            canary: None,
        };
        self.schedule_in(
            delay,
            Event::OperatorRequest { host, operation: Box::new(operation), tries: 0 },
        );
    }

    /// Isolates `host`, and takes down other machines to use up the cap. They stay down until after
    /// `host` returns and requests to begin.
    fn exhaust_cap(&mut self, host: Host) {
        let downtime = Duration::from_secs(30) + self.random_up_to(Duration::from_secs(30));
        let delay = self.random_up_to(Duration::from_millis(3));
        // Isolate the node at once, so that it learns of its permit only when it returns. Otherwise
        // its request to begin would fail, and it would give the permit back too early.
        let wait = Duration::from_secs(12) + self.random_up_to(Duration::from_secs(10));
        self.schedule_in(
            Duration::ZERO,
            Event::Fault(Box::new(Fault::CutOff { host, others: 0, wait })),
        );
        let mut other_hosts: Vec<Host> = (0..self.hosts.len()).filter(|it| *it != host).collect();
        self.rng.shuffle(&mut other_hosts);
        other_hosts.truncate(self.checker.current_cap() as usize);
        for host in other_hosts {
            self.schedule_in(delay, Event::Fault(Box::new(Fault::Away { host, wait: downtime })));
        }
    }
}
