//! The mesh, its members and its groups.

use core::fmt;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use baton_protocol::agent::report::Condition;
use baton_protocol::artifact::origin::Origin;
use baton_protocol::coordinator::users::Trouble;
use baton_protocol::fleet::Fleet;
use baton_protocol::fleet::freeze::FreezeWindow;
use baton_protocol::fleet::group::{Group, Standing};
use baton_protocol::fleet::health::AlarmKind;
use baton_protocol::fleet::policy::{OnFailure, Policy, Strategy};
use baton_protocol::fleet::roster::Member;
use baton_protocol::id::{GateName, GroupName, NodeId};
use baton_protocol::node::Node;
use baton_protocol::time::{Instant, UnixTime};
use baton_protocol::trust::certificate::{MemberRole, ServerRights};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::front::FrontView;
use super::job::jobs_of;
use super::level::{LevelView, level};
use super::maintenance::{MaintenanceView, maintenance};
use super::notice::Notice;
use super::obstacle::{Obstacle, obstacles};
use super::overview::{ServiceState, service_state};
use super::rollout::{RolloutState, RolloutView, phase_and_reason, rollout_summary};
use super::site::SiteRecord;
use super::spread::{SpreadingRelease, spreading};
use super::traffic::{self, VersionTraffic};
use crate::finding::Finding;
use crate::health::{FollowerState, LostFollower};
use crate::settings::SettingsView;
use crate::wall_clock::since_1970;

/// The mesh, as one node sees it.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Status {
    /// Name of the mesh; `None` until the node has joined it.
    pub mesh: Option<String>,
    /// This node's id.
    pub id: String,
    /// Name of this node in the mesh; `None` until it is a member.
    pub node: Option<String>,
    /// Whether this node has left the mesh. It may not hear of its removal afterwards.
    #[serde(default)]
    pub has_left: bool,
    /// Number of members.
    pub members: usize,
    /// Number of members to which this node is connected, itself included.
    pub connected: usize,
    /// Leader of the log.
    pub leader: Option<String>,
    /// Voters of the log.
    pub voters: Vec<String>,
    /// Number of voters that can be lost without losing the quorum.
    pub voters_to_spare: usize,
    /// Nodes that report under two incarnations, as from a cloned or a restored disk. They get no permit. Only
    /// the leader knows them.
    #[serde(default)]
    pub there_twice: Option<Vec<String>>,
    /// Addresses of nodes that this node fails to reach.
    #[serde(default)]
    pub unreachable: Vec<UnreachableView>,
    /// Reason why the mesh did not admit this node when it last asked.
    #[serde(default)]
    pub refused: Option<String>,
    /// Reasons why this node may not take part in some groups of its configuration.
    #[serde(default)]
    pub refused_groups: Vec<String>,
    /// Removed groups, each with the servers that have not stopped its service yet.
    #[serde(default)]
    pub uncleared: BTreeMap<String, BTreeSet<String>>,
    /// Index of the last log entry that this node has applied.
    pub applied: u64,
    /// Log index above which a takeover of the mesh by one server begins.
    #[serde(default)]
    pub log_floor: u64,
    /// Level of the mesh; `None` if the daemon is older than levels.
    #[serde(default)]
    pub level: Option<LevelView>,
    /// Servers in maintenance, or waiting for it.
    #[serde(default)]
    pub maintenance: Vec<MaintenanceView>,
    /// Sources that this node follows.
    #[serde(default)]
    pub followers: Vec<FollowerState>,
    /// Members that do not answer the leader; `None` if no leader has told.
    pub silent: Option<Vec<String>>,
    /// Releases that servers are fetching.
    #[serde(default)]
    pub spreading: Vec<SpreadingRelease>,
    /// Destinations to which this node fails to send notifications, each with the error.
    #[serde(default)]
    pub undelivered: Vec<String>,
    /// Words on what is full, while this node cannot write its state.
    #[serde(default)]
    pub full_disk: Option<String>,
    /// Last regular visit of each group's site.
    #[serde(default)]
    pub sites: BTreeMap<String, SiteRecord>,
    /// Followers that are gone with their servers.
    #[serde(default)]
    pub lost_followers: Vec<LostFollower>,
    /// Problems of the whole mesh, the most urgent first.
    #[serde(default)]
    pub problems: Vec<Finding>,
    /// Problems, activities and advice, in this order. All is well if there is no problem.
    #[serde(default)]
    pub notices: Vec<Notice>,
    /// The groups.
    pub groups: Vec<GroupView>,
}

impl Status {
    /// Describes the outage that a reboot of `node` causes, if no other node reads a balancer of some group.
    pub fn outage_without(&self, node: &str) -> Option<String> {
        let groups = self.groups.iter().filter(|group| group.watchers == [node]);
        let names: Vec<_> = groups.map(|group| group.name.as_str()).collect();
        (!names.is_empty()).then(|| {
            format!(
                "{node} is the only load balancer of {} that baton knows, so all requests fail until {node} has booted",
                names.join(", ")
            )
        })
    }

    /// Returns the group with this name.
    pub fn group(&self, name: &GroupName) -> Option<&GroupView> {
        self.groups.iter().find(|group| group.name == name.as_str())
    }
}

/// Address at which no node is reached.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct UnreachableView {
    /// `host:port`.
    pub address: String,
    /// Node that has the address, if known.
    pub node: Option<String>,
    /// Reason, in the system's words.
    pub reason: String,
}

impl fmt::Display for UnreachableView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { address, node, reason } = self;
        match node {
            Some(node) => write!(f, "cannot reach {node} at {address}: {reason}"),
            None => write!(f, "cannot reach {address}: {reason}"),
        }
    }
}

/// A member.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct NodeView {
    /// Name of the node.
    pub name: String,
    /// Id of the node.
    pub id: String,
    /// Role of the node.
    pub role: MemberRole,
    /// Failure domain of the node.
    pub zone: Option<String>,
    /// Addresses of the node.
    pub addresses: Vec<String>,
    /// Groups in which the node may take part.
    pub rights: ServerRights,
    /// Whether the node votes.
    pub votes: bool,
    /// Whether this node is connected to it, or is it.
    pub connected: bool,
    /// Groups whose services the node runs.
    #[serde(default)]
    pub groups: Vec<String>,
    /// Groups in which a person has quarantined the node.
    #[serde(default)]
    pub quarantined_in: Vec<String>,
    /// Maintenance of the node, with the command that ends it.
    #[serde(default)]
    pub maintenance: Option<String>,
}

/// A group.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct GroupView {
    /// Name of the group.
    pub name: String,
    /// Service whose releases the group runs.
    pub service: Option<String>,
    /// Version of the last completed rollout.
    pub version: Option<String>,
    /// Number of members that run each other version, as during a rollout or after an aborted one.
    #[serde(default)]
    pub other_versions: BTreeMap<String, usize>,
    /// Commit from which that version was made, if known.
    #[serde(default)]
    pub origin: Option<Origin>,
    /// Reason why the release of that version could not be deployed anew: its key was revoked.
    #[serde(default)]
    pub untrusted: Option<String>,
    /// Members that count for the cap.
    pub counted: usize,
    /// Members that count and are proven to serve; known to the leader alone.
    #[serde(default)]
    pub serving: Option<usize>,
    /// Further members that get users while their proof is renewed, as after a reload of their daemon; known to the leader alone.
    #[serde(default)]
    pub settling: usize,
    /// Members that count and are not proven to serve, each with the reason; known to the leader alone.
    #[serde(default)]
    pub unavailable: BTreeMap<String, String>,
    /// State of each member that is not proven to serve; known to the leader alone.
    #[serde(default)]
    pub states: BTreeMap<String, ServiceState>,
    /// Obstacle of each new member that does not serve; known to the leader alone.
    #[serde(default)]
    pub obstacles: BTreeMap<String, Obstacle>,
    /// Number of all members.
    pub members: usize,
    /// Members that a person has quarantined.
    #[serde(default)]
    pub quarantined: Vec<String>,
    /// Members that have left the count, because they are silent and get no users.
    #[serde(default)]
    pub absent: Vec<String>,
    /// Configured cap.
    pub max_unavailable: String,
    /// Other rules for rollouts; `None` if an older version of baton has answered.
    #[serde(default)]
    pub policy: Option<PolicyView>,
    /// Members that may be down at once.
    pub limit: Option<u32>,
    /// Reason if no member may be down.
    pub obstacle: Option<String>,
    /// Number of members with a permit.
    pub permits: usize,
    /// Phase of the last rollout.
    pub rollout: Option<RolloutState>,
    /// Last rollout, without the state of each member.
    pub last_rollout: Option<RolloutView>,
    /// Nodes that read a balancer in front of the group.
    pub watchers: Vec<String>,
    /// State of these balancers, and their certificates.
    #[serde(default)]
    pub front: FrontView,
    /// Members that have changed settings since their service was started, with the names of these.
    #[serde(default)]
    pub outdated: Vec<String>,
    /// Settings that the mesh has for the group.
    #[serde(default)]
    pub settings: SettingsView,
    /// Members whose `node.toml` overrides settings of the group, with the names of these; known to the leader alone.
    #[serde(default)]
    pub overrides: BTreeMap<String, Vec<String>>,
    /// Members that get no secrets, because no order or token has named the group for them.
    #[serde(default)]
    pub unadmitted: Vec<String>,
    /// Members whose service a person has stopped, each with the command that starts it; known to the leader alone.
    #[serde(default)]
    pub switched_off: Vec<String>,
    /// The same sentences, by the names of the members.
    #[serde(default)]
    pub stopped: BTreeMap<String, String>,
    /// Members on which a worker does not run, each with the reason; known to the leader alone.
    #[serde(default)]
    pub failed_workers: Vec<String>,
    /// The same reasons, by the names of the members.
    #[serde(default)]
    pub worker_failures: BTreeMap<String, String>,
    /// Members that fail to fetch the release of the rollout under way, each with the error; known to the leader alone.
    #[serde(default)]
    pub failed_transfers: Vec<String>,
    /// Problems of scheduled jobs, each with the command that helps.
    #[serde(default)]
    pub job_problems: Vec<String>,
    /// Trouble that the users have, each with the command that helps.
    #[serde(default)]
    pub alarms: BTreeMap<AlarmKind, String>,
    /// Traffic of each version in the last minute; known to the leader alone.
    #[serde(default)]
    pub traffic: Vec<VersionTraffic>,
    /// Reason why baton would not notice failed requests.
    pub blind_spot: Option<String>,
    /// Servers on which another program has the port of the service, each with the warning; known to the leader alone.
    #[serde(default)]
    pub foreign_ports: BTreeMap<String, String>,
    /// Reason why the users may not be served; known to the leader alone.
    #[serde(default)]
    pub trouble: Option<Trouble>,
    /// Servers on which `baton unadopt` was interrupted; known to the leader alone.
    #[serde(default)]
    pub half_given_back: Vec<String>,
    /// Whether a balancer has an HTTP check of its own; known to the leader alone.
    #[serde(default)]
    pub has_http_check: bool,
    /// Members that get users with another release than the last rollout has ended on; known to the leader alone.
    #[serde(default)]
    pub stale: Vec<String>,
    /// Open permits whose holders were removed from the mesh, each with that server.
    #[serde(default)]
    pub orphaned_permits: BTreeMap<String, String>,
}

/// Rules for rollouts on a group, beside its cap. `baton group set` changes them.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PolicyView {
    /// Whether half of the members or more may be down at once.
    pub allow_half: bool,
    /// Whether the only member may be down.
    pub allow_downtime: bool,
    /// Time for which a service must be ready before it counts as available, in milliseconds.
    pub min_healthy_ms: u64,
    /// Whether that time may be zero.
    pub allow_unproven: bool,
    /// Way in which a new release reaches the users.
    pub strategy: Strategy,
    /// Stages of a rollout, as growing percentages of the members, and for canaries also of the users.
    pub stages: Vec<u8>,
    /// Length of the pause after each stage but the last, in milliseconds.
    pub soak_ms: u64,
    /// Time for which blue keeps running after a switch to green, in milliseconds.
    pub keep_ms: u64,
    /// Gates that a release must pass after each stage but the last.
    #[serde(default)]
    pub gates: Vec<GateName>,
    /// Reaction to a node that fails.
    pub on_failure: OnFailure,
    /// Times at which the group takes no new release.
    pub freeze: Vec<FreezeWindow>,
    /// Time zone of these times, and of the schedules of jobs.
    pub time_zone: String,
    /// Whether the group runs the scheduled jobs of its releases.
    #[serde(default = "is_on")]
    pub jobs: bool,
    /// Whether failed requests stop a rollout and raise an alarm.
    #[serde(default = "is_on")]
    pub error_guard: bool,
    /// Time for which a rollout is watched after its last server, in milliseconds.
    #[serde(default)]
    pub watch_ms: u64,
    /// Silence after which a server that gets no users leaves the count, in milliseconds; 0 for never.
    #[serde(default)]
    pub absent_after_ms: u64,
    /// Regard for the zones of the servers.
    #[serde(default)]
    pub zones: baton_protocol::fleet::zones::Zones,
}

/// Returns the default of a switch that an older daemon does not name.
fn is_on() -> bool {
    true
}

impl From<&Policy> for PolicyView {
    fn from(policy: &Policy) -> Self {
        let milliseconds = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        Self {
            allow_half: policy.max_unavailable.allow_half,
            allow_downtime: policy.max_unavailable.allow_downtime,
            min_healthy_ms: milliseconds(policy.min_healthy),
            allow_unproven: policy.allow_unproven,
            strategy: policy.strategy,
            stages: policy.stages.clone(),
            soak_ms: milliseconds(policy.soak),
            keep_ms: milliseconds(policy.keep),
            gates: policy.gates.clone(),
            on_failure: policy.on_failure,
            freeze: policy.freeze.clone(),
            time_zone: policy.time_zone.name.clone(),
            jobs: !policy.jobs_off,
            error_guard: !policy.error_guard_off,
            watch_ms: milliseconds(policy.watch),
            absent_after_ms: policy.absent_after.time().map_or(0, milliseconds),
            zones: policy.zones,
        }
    }
}

/// Returns the mesh.
pub fn status(this: &Node, now: Instant) -> Status {
    let fleet = this.fleet();
    let there_twice = this.coordinator().map(|coordinator| {
        let twice = |node: &&NodeId| coordinator.evidence().is_double(now, **node);
        fleet.members().keys().filter(twice).map(|node| fleet.called(*node)).collect()
    });
    let voters: Vec<_> = fleet.voters().voters.values().map(|node| fleet.called(*node)).collect();
    Status {
        mesh: fleet.mesh().map(|(_, name)| name.to_string()),
        id: this.id().to_string(),
        node: fleet.members().get(&this.id()).map(|member| member.name.to_string()),
        members: fleet.members().len(),
        connected: this.connected().count() + 1,
        leader: this.leader().map(|node| fleet.called(node)),
        voters_to_spare: voters.len().saturating_sub(1) / 2,
        voters,
        there_twice,
        unreachable: Vec::new(),
        refused: None,
        refused_groups: this.refused_groups().iter().map(crate::with_todays_names).collect(),
        uncleared: fleet
            .uncleared_groups()
            .map(|(name, left)| {
                (name.to_string(), left.iter().map(|it| fleet.called(*it)).collect())
            })
            .collect(),
        applied: fleet.applied().0,
        has_left: fleet.has_left(this.id()),
        log_floor: this.log_floor().0,
        level: Some(level(this, now)),
        maintenance: maintenance(this, now),
        followers: Vec::new(),
        silent: this.coordinator().map(|leader| {
            let silent = leader.evidence().silent(now, fleet).into_iter();
            silent.map(|it| fleet.called(it.node)).collect::<BTreeSet<_>>().into_iter().collect()
        }),
        spreading: spreading(this, now),
        undelivered: Vec::new(),
        full_disk: None,
        sites: BTreeMap::new(),
        lost_followers: Vec::new(),
        problems: Vec::new(),
        notices: Vec::new(),
        groups: groups(this, now),
    }
}

/// Returns those of the `failed` addresses, each with its reason, whose nodes have no other connection to this
/// node.
pub fn unreachable(this: &Node, failed: Vec<(String, String)>) -> Vec<UnreachableView> {
    let (fleet, connected): (_, BTreeSet<_>) = (this.fleet(), this.connected().collect());
    let owner = |address: &str| {
        let has = |member: &Member| member.addresses.iter().any(|it| it.as_str() == address);
        fleet.members().iter().find(|(_, member)| has(member)).map(|(node, _)| *node)
    };
    let view = |(address, reason): (String, String)| {
        let owner = owner(&address);
        let needed = match owner {
            Some(node) => node != this.id() && !connected.contains(&node),
            None => connected.is_empty(),
        };
        let node = owner.map(|node| fleet.called(node));
        needed.then_some(UnreachableView { address, node, reason })
    };
    failed.into_iter().filter_map(view).collect()
}

/// Returns the members.
pub fn nodes(this: &Node) -> Vec<NodeView> {
    let fleet = this.fleet();
    let connected: BTreeSet<_> = this.connected().collect();
    let view = |(node, member): (&NodeId, &Member)| NodeView {
        name: member.name.to_string(),
        id: node.to_string(),
        role: member.role,
        zone: member.zone.as_ref().map(ToString::to_string),
        addresses: member.addresses.iter().map(ToString::to_string).collect(),
        rights: member.rights.clone(),
        votes: fleet.votes(*node),
        connected: *node == this.id() || connected.contains(node),
        groups: groups_with(fleet, |group| group.members.contains_key(node)),
        quarantined_in: groups_with(fleet, |group| is_quarantined(group, *node)),
        maintenance: fleet.describe_maintenance(*node),
    };
    let mut nodes: Vec<_> = fleet.members().iter().map(view).collect();
    nodes.sort_by(|a, b| super::words::by_name(&a.name, &b.name));
    nodes
}

fn is_quarantined(group: &Group, node: NodeId) -> bool {
    group.members.get(&node).is_some_and(|it| it.standing == Standing::Quarantined)
}

fn groups_with(fleet: &Fleet, condition: impl Fn(&Group) -> bool) -> Vec<String> {
    let groups = fleet.groups().iter().filter(|(_, group)| condition(group));
    groups.map(|(name, _)| name.to_string()).collect()
}

/// Returns the groups.
pub fn groups(this: &Node, now: Instant) -> Vec<GroupView> {
    let fleet = this.fleet();
    let evidence = this.coordinator().map(|coordinator| coordinator.evidence());
    let view = |(group_name, group): (&GroupName, &Group)| {
        let (limit, counted) = (group.planned_limit(fleet.level()), group.counted().count());
        let stable = group.stable.and_then(|release| fleet.releases().get(&release));
        let quarantined = group.members.keys().filter(|node| is_quarantined(group, **node));
        let outdated = group.members.iter().filter_map(|(node, member)| {
            let changed = member.outdated.as_ref()?;
            Some(format!("{} ({changed})", fleet.called(*node)))
        });
        let outdated: BTreeSet<_> = outdated.collect(); // by name, as people expect
        let switched_off = group.members.keys().filter_map(|node| {
            let service = evidence?.service(now, fleet, group_name, *node)?;
            let Condition::SwitchedOff { reason } = &service.condition else { return None };
            Some((fleet.called(*node), format!("{} is {reason}", fleet.called(*node))))
        });
        let stopped = BTreeMap::from_iter(switched_off);
        let failed_workers = group.members.keys().filter_map(|node| {
            let reason =
                evidence?.service(now, fleet, group_name, *node)?.worker_failure.as_ref()?;
            Some((fleet.called(*node), reason.lines().next()?.to_owned()))
        });
        let worker_failures = BTreeMap::from_iter(failed_workers);
        let balanced = evidence.into_iter().flat_map(|evidence| {
            group.watchers.iter().flat_map(move |watcher| {
                evidence.balanced(now, fleet, (group_name, group), *watcher)
            })
        });
        let settling = BTreeSet::from_iter(balanced.filter_map(|(id, server, service)| {
            let is_settling =
                matches!(service?.0.condition, Condition::Settling | Condition::Unseen);
            (server.sends && is_settling).then_some(id.node)
        }));
        let foreign_ports = group.members.keys().filter_map(|node| {
            let warning = evidence?.service(now, fleet, group_name, *node)?.foreign_port.clone()?;
            Some((fleet.called(*node), warning))
        });
        let half_given_back = group.members.keys().filter(|node| {
            evidence
                .and_then(|it| it.service(now, fleet, group_name, **node))
                .is_some_and(|it| it.is_half_given_back)
        });
        let unavailable = evidence.map(|it| {
            let out = it
                .unavailable(now, fleet, group_name, group)
                .into_iter()
                .filter(|node| !it.is_in_use(now, fleet, (group_name, group), *node));
            let reason = |node| it.reason_for_absence(now, fleet, group_name, node);
            out.map(|node| (fleet.called(node), reason(node))).collect::<BTreeMap<_, _>>()
        });
        let mut other_versions = BTreeMap::new();
        for release in group.members.values().filter_map(|member| member.running) {
            if Some(release) != group.stable {
                *other_versions.entry(fleet.version_of(release)).or_default() += 1;
            }
        }
        let failed_transfers = group.members.keys().filter_map(|node| {
            let (report, release) =
                (evidence?.fresh(now, fleet, *node)?, group.active()?.target()?);
            let why =
                report.troubles.get(&release).filter(|_| !report.staged.contains(&release))?;
            Some(format!(
                "{} cannot fetch {}: {why}",
                fleet.called(*node),
                fleet.version_of(release)
            ))
        });
        let states = group.members.keys().filter_map(|node| {
            let state = service_state(this, now, (group_name, group), *node);
            (evidence.is_some() && state != ServiceState::Serving)
                .then(|| (fleet.called(*node), state))
        });
        let wall = UnixTime(since_1970().as_secs());
        let jobs = jobs_of(fleet, (group_name, group), wall);
        let is_counted = evidence.is_none_or(|it| {
            it.requests(group_name).is_some()
                || it.blindness(now, fleet, group_name, group).is_some()
        });
        let orphaned = fleet.permits_in(group_name).filter(|it| {
            fleet.removed().contains_key(&it.node)
                && fleet.disrupted(group_name, group).contains(&it.node)
        });
        let overrides = group.members.keys().filter_map(|node| {
            let names = &evidence?.service(now, fleet, group_name, *node)?.settings.overrides;
            (!names.is_empty()).then(|| (fleet.called(*node), names.clone()))
        });
        let unadmitted = group.members.keys().filter(|node| fleet.is_shut_out(group_name, **node));
        GroupView {
            states: states.collect(),
            obstacles: obstacles(this, now, (group_name, group)),
            settings: SettingsView::of(fleet, group),
            overrides: overrides.collect(),
            unadmitted: unadmitted.map(|node| fleet.called(*node)).collect(),
            alarms: group
                .health
                .alarms
                .iter()
                .map(|it| (*it.0, fleet.describe_alarm(group_name, group, it)))
                .collect(),
            traffic: traffic::recent(this, now, (group_name, group)),
            blind_spot: evidence
                .and_then(|it| it.uncounted(now, fleet, (group_name, group)))
                .or_else(|| traffic::blind_spot(fleet, group, is_counted).map(str::to_owned))
                .filter(|_| counted > 0),
            foreign_ports: foreign_ports.collect(),
            trouble: evidence.and_then(|it| it.trouble(now, fleet, (group_name, group))),
            half_given_back: half_given_back.map(|node| fleet.called(*node)).collect(),
            has_http_check: evidence.is_some_and(|it| it.has_http_check(now, fleet, group_name)),
            stale: evidence
                .into_iter()
                .flat_map(|it| it.stale(now, fleet, (group_name, group)))
                .map(|node| fleet.called(node))
                .collect(),
            orphaned_permits: orphaned
                .map(|it| (it.id.to_string(), fleet.called(it.node)))
                .collect(),
            failed_transfers: failed_transfers.collect(),
            job_problems: jobs.iter().filter_map(|job| job.problem(wall)).collect(),
            last_rollout: rollout_summary(this, now, group_name, None),
            switched_off: stopped.values().cloned().collect(),
            stopped,
            failed_workers: worker_failures
                .iter()
                .map(|(server, why)| format!("on {server}, {why}"))
                .collect(),
            worker_failures,
            settling: settling.len(),
            other_versions,
            name: group_name.to_string(),
            service: group.service.as_ref().map(ToString::to_string),
            version: group.stable.map(|release| fleet.version_of(release)),
            origin: stable.and_then(|it| it.header.origin.clone()),
            untrusted: stable
                .and_then(|it| fleet.check_publisher(it).err())
                .map(|it| it.to_string()),
            counted,
            serving: unavailable.as_ref().map(|out| counted - out.len()),
            unavailable: unavailable.unwrap_or_default(),
            members: group.members.len(),
            quarantined: quarantined.map(|node| fleet.called(*node)).collect(),
            absent: group.absent().map(|node| fleet.called(node)).collect(),
            max_unavailable: group.policy.max_unavailable.to_string(),
            policy: Some(PolicyView::from(&group.policy)),
            limit: limit.as_ref().ok().copied(),
            obstacle: limit.err().map(|error| error.to_string()),
            permits: fleet.disrupted(group_name, group).len(),
            rollout: group.rollouts.last().map(|rollout| phase_and_reason(&rollout.phase).0),
            watchers: BTreeSet::from_iter(group.watchers.iter().map(|node| fleet.called(*node)))
                .into_iter()
                .collect(),
            front: FrontView::of(this, now, (group_name, group)),
            outdated: outdated.into_iter().collect(),
        }
    };
    fleet.groups().iter().map(view).collect()
}
