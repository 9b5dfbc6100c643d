//! View of a group: its policy and the state of its servers.
//!
//! The cap is the number of members that may be down at once, and the counted members are those to
//! which it applies. A permit allows one server to go out of service. A watcher is a node that
//! reads a load balancer.

use std::collections::BTreeMap;
use std::time::Duration;

use baton_base::collect::CollectTree as _;
use baton_base::id::{GateName, GroupName, NodeId};
use baton_base::time::{Instant, UnixTime};
use baton_document::policy::freeze::FreezeWindow;
use baton_document::policy::{OnFailure, Policy, RolloutStrategy};
use baton_guard::alarm::AlarmKind;
use baton_guard::alarm::cause::AlarmCause;
use baton_operations::monitor::alarm_advice::explain_alarm;
use baton_problem::fix::{self, Fix};
use baton_protocol::node::Node;
use baton_release::origin::Origin;
use baton_rollout::group::state::{Group, MemberState};
use baton_rollout::health::leader::status::Trouble;
use baton_rollout::health::report::ServiceCondition;
use baton_rollout::settings::state::{Inconsistency, SuspensionKind};
use serde::{Deserialize, Serialize};

use super::blocker::{MemberBlocker, member_blockers};
use super::frontend::FrontendView;
use super::job::group_jobs;
use super::overview::{ServiceState, service_state};
use super::rollout::{RolloutState, RolloutView, phase_and_reason, rollout_summary};
use super::suspension::{self, MaintenanceLag, OnceWorkersView, SuspensionView};
use super::traffic::{self, VersionTraffic};
use crate::settings::SettingsView;
use crate::wall_clock::unix_time;

/// A group.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct GroupView {
    /// Name of the group.
    pub name: String,
    /// Service whose releases the group runs.
    pub service: Option<String>,
    /// Version of the last completed rollout.
    pub version: Option<String>,
    /// Number of members that run each other version, as during a rollout or after an aborted one.
    pub other_versions: BTreeMap<String, usize>,
    /// Commit from which that version was made, if known.
    pub origin: Option<Origin>,
    /// Reason why the release of that version could not be deployed anew: its key was revoked.
    pub untrusted: Option<String>,
    /// Members that count for the cap.
    pub counted: usize,
    /// Members that count and are proven to serve; known to the leader alone.
    pub serving: Option<usize>,
    /// Further members that get users while their proof is renewed, as after a reload of their daemon; known to the leader alone.
    pub settling: usize,
    /// Members that count and are not proven to serve, each with the reason; known to the leader alone.
    pub unavailable: BTreeMap<String, String>,
    /// Members that fail their probe and stay in the balancers, because no other server has users; known to the leader alone.
    pub kept_in: Vec<String>,
    /// State of each member that is not proven to serve; known to the leader alone.
    pub states: BTreeMap<String, ServiceState>,
    /// Obstacle of each new member that does not serve; known to the leader alone.
    pub obstacles: BTreeMap<String, MemberBlocker>,
    /// Number of all members.
    pub members: usize,
    /// Members that a person has quarantined.
    pub quarantined: Vec<String>,
    /// Members that have left the count, because they are silent and get no users.
    pub absent: Vec<String>,
    /// Configured cap.
    pub max_unavailable: String,
    /// Other rules for rollouts.
    pub policy: PolicyView,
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
    pub front: FrontendView,
    /// Members that have changed settings since their service was started, with the names of these.
    pub outdated: Vec<String>,
    /// New servers that get no users, each with what it lacks.
    pub held: BTreeMap<String, Inconsistency>,
    /// Settings that the mesh has for the group.
    pub settings: SettingsView,
    /// Members whose `node.toml` overrides settings of the group, with the names of these; known to the leader alone.
    pub overrides: BTreeMap<String, Vec<String>>,
    /// Members that get no secrets, because no order or token has named the group for them.
    pub unadmitted: Vec<String>,
    /// Members whose service a person has stopped, each with the command that starts it; known to the leader alone.
    pub switched_off: Vec<String>,
    /// The same sentences, by the names of the members.
    pub stopped: BTreeMap<String, String>,
    /// Members on which a worker does not run, each with the reason; known to the leader alone.
    pub failed_workers: Vec<String>,
    /// The same reasons, by the names of the members.
    pub worker_failures: BTreeMap<String, String>,
    /// Members that fail to fetch the release of the rollout under way, each with the error; known to the leader alone.
    pub failed_transfers: Vec<String>,
    /// Problems of scheduled jobs, each with the command that helps.
    pub job_problems: Vec<String>,
    /// Trouble that the users have, each with the command that helps.
    pub alarms: BTreeMap<AlarmKind, String>,
    /// The same alarms, with their causes and fixes.
    pub alarm_details: BTreeMap<AlarmKind, AlarmView>,
    /// Traffic of each version in the last minute; known to the leader alone.
    pub traffic: Vec<VersionTraffic>,
    /// Whether the group's release is a file or a directory without a `baton.toml`.
    pub is_plain: bool,
    /// Reason why baton would not notice failed requests.
    pub blind_spot: Option<String>,
    /// Servers on which another program has the port of the service, each with the warning; known to the leader alone.
    pub foreign_ports: BTreeMap<String, String>,
    /// Reason why the users may not be served; known to the leader alone.
    pub trouble: Option<Trouble>,
    /// Servers on which `baton unadopt` was interrupted; known to the leader alone.
    pub half_given_back: Vec<String>,
    /// Whether a balancer has an HTTP check of its own; known to the leader alone.
    pub has_http_check: bool,
    /// Members that get users with another release than the last rollout has ended on; known to the leader alone.
    pub stale: Vec<String>,
    /// Open permits whose holders were removed from the mesh, each with that server.
    pub orphaned_permits: BTreeMap<String, String>,
    /// Maintenance and freeze of the whole group, while they last.
    pub suspensions: BTreeMap<SuspensionKind, SuspensionView>,
    /// Freeze or freeze window that the group is in now.
    pub frozen: Option<String>,
    /// Servers that have not followed the beginning or the end of that maintenance.
    pub lags: BTreeMap<MaintenanceLag, Vec<String>>,
    /// Place of the workers with `once`, if the release has any.
    pub once: Option<OnceWorkersView>,
}

/// Rules for rollouts on a group, beside its cap. `baton group set` changes them.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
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
    pub strategy: RolloutStrategy,
    /// Stages of a rollout, as growing percentages of the members, and for canaries also of the users.
    pub stages: Vec<u8>,
    /// Length of the pause after each stage but the last, in milliseconds.
    pub soak_ms: u64,
    /// Time for which blue keeps running after a switch to green, in milliseconds.
    pub keep_ms: u64,
    /// Gates that a release must pass after each stage but the last.
    pub gates: Vec<GateName>,
    /// Reaction to a node that fails.
    pub on_failure: OnFailure,
    /// Times at which the group takes no new release.
    pub freeze: Vec<FreezeWindow>,
    /// Time zone of these times, and of the schedules of jobs.
    pub time_zone: String,
    /// Whether the group runs the scheduled jobs of its releases.
    pub jobs: bool,
    /// Whether failed requests stop a rollout and raise an alarm.
    pub error_guard: bool,
    /// Time for which a rollout is watched after its last server, in milliseconds.
    pub watch_ms: u64,
    /// Silence after which a server that gets no users leaves the count, in milliseconds; 0 for never.
    pub absent_after_ms: u64,
    /// Regard for the zones of the servers.
    #[serde(default)]
    pub zones: baton_document::policy::ZonePolicy,
}

impl From<&Policy> for PolicyView {
    fn from(policy: &Policy) -> Self {
        let milliseconds = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        Self {
            allow_half: policy.allow_half,
            allow_downtime: policy.allow_downtime,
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
            jobs: policy.jobs,
            error_guard: policy.error_guard,
            watch_ms: milliseconds(policy.watch),
            absent_after_ms: policy.absent_after.duration().map_or(0, milliseconds),
            zones: policy.zones,
        }
    }
}

/// Alarm of a group.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct AlarmView {
    /// Description.
    pub text: String,
    /// Cause.
    pub cause: Option<AlarmCauseView>,
    /// Steps that help, the likeliest first.
    pub fixes: Vec<Fix>,
}

/// What the evidence says about the cause of an alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum AlarmCauseView {
    /// The other servers do well with the same release.
    OneServer,
    /// No other release is known to do better.
    AllReleases,
    /// The last change of the release or the settings.
    Deployment,
    /// A task that the release does not expect.
    Task,
}

impl From<AlarmCause> for AlarmCauseView {
    fn from(cause: AlarmCause) -> Self {
        match cause {
            AlarmCause::OneServer(_) => Self::OneServer,
            AlarmCause::AllReleases => Self::AllReleases,
            AlarmCause::Deployment => Self::Deployment,
            AlarmCause::Task(_) => Self::Task,
        }
    }
}

pub(super) fn is_quarantined(group: &Group, node: NodeId) -> bool {
    group.members.get(&node).is_some_and(|it| it.state == MemberState::Quarantined)
}

pub fn groups(local_node: &Node, now: Instant) -> Vec<GroupView> {
    let cluster = local_node.cluster();
    let view = |(group_name, group): (&GroupName, &Group)| {
        let status = local_node.group_status(now, group_name);
        let (limit, counted_members) = (group.planned_limit(), group.counted_members().count());
        let stable_release = group.stable.and_then(|release| cluster.releases().get(&release));
        let is_plain = stable_release.is_some_and(|release| release.header.source_kind.is_plain());
        let is_awaiting_files = stable_release.is_none() && group.has_activation();
        let quarantined = group.members.keys().filter(|node| is_quarantined(group, **node));
        let outdated = group.members.iter().filter_map(|(node, member)| {
            let changed_settings = member.outdated_settings.as_ref()?;
            Some(format!("{} ({changed_settings})", cluster.node_name(*node)))
        });
        let outdated = outdated.collect_set(); // by name, as people expect
        let switched_off = group.members.keys().filter_map(|node| {
            let service = status?.service(*node)?;
            let ServiceCondition::SwitchedOff { reason } = &service.condition else { return None };
            Some((cluster.node_name(*node), format!("{} is {reason}", cluster.node_name(*node))))
        });
        let stopped = switched_off.collect_map();
        let alarms = group.health.alarms.iter().map(|alarm| {
            let (text, fixes) = explain_alarm(cluster, group_name, group, alarm);
            (*alarm.0, AlarmView { text, cause: alarm.1.cause.map(AlarmCauseView::from), fixes })
        });
        let alarms = alarms.collect_map();
        let failed_workers = group.members.keys().filter_map(|node| {
            let reason = status?.service(*node)?.worker_failure.as_ref()?;
            Some((cluster.node_name(*node), reason.lines().next()?.to_owned()))
        });
        let worker_failures = failed_workers.collect_map();
        let settling = (status.into_iter().flat_map(|it| it.all_balancer_entries()))
            .filter_map(|entry| {
                let is_settling = matches!(
                    entry.service?.condition,
                    ServiceCondition::Settling | ServiceCondition::Unseen
                );
                (entry.server.gets_requests && is_settling).then_some(entry.id.node)
            })
            .collect_set();
        let foreign_ports = group.members.keys().filter_map(|node| {
            let warning = status?.service(*node)?.foreign_port.clone()?;
            Some((cluster.node_name(*node), warning))
        });
        let partly_unadopted_members = group.members.keys().filter(|node| {
            status
                .and_then(|status| status.service(**node))
                .is_some_and(|it| it.is_unadopt_interrupted)
        });
        let unavailable = status.map(|status| {
            let unavailable_nodes =
                status.unavailable().into_iter().filter(|node| !status.is_in_use(*node));
            let reason = |node| status.unavailability_reason(node);
            unavailable_nodes.map(|node| (cluster.node_name(node), reason(node))).collect_map()
        });
        let mut other_versions = BTreeMap::new();
        for release in group.members.values().filter_map(|member| member.running) {
            if Some(release) != group.stable {
                *other_versions.entry(cluster.version_of(release)).or_default() += 1;
            }
        }
        let failed_transfers = group.members.keys().filter_map(|node| {
            let (report, release) = (status?.report(*node)?, group.active_rollout()?.target()?);
            let reason =
                report.fetch_errors.get(&release).filter(|_| !report.staged.contains(&release))?;
            Some(format!(
                "{} cannot fetch {}: {reason}",
                cluster.node_name(*node),
                cluster.version_of(release)
            ))
        });
        let states = group.members.keys().filter_map(|node| {
            let state = service_state(local_node, now, (group_name, group), *node);
            (status.is_some() && state != ServiceState::Serving)
                .then(|| (cluster.node_name(*node), state))
        });
        let wall_time = UnixTime(unix_time().as_secs());
        let jobs = group_jobs(cluster, (group_name, group), wall_time);
        let are_requests_counted = status.is_none_or(|status| {
            status.requests().is_some() || status.traffic().read_problem().is_some()
        });
        let orphaned_permits = cluster.permits_in(group_name).filter(|permit| {
            cluster.removed().contains_key(&permit.node)
                && cluster.disrupted(group_name, group).contains(&permit.node)
        });
        let overrides = group.members.keys().filter_map(|node| {
            let names = &status?.service(*node)?.settings.overrides;
            (!names.is_empty()).then(|| (cluster.node_name(*node), names.clone()))
        });
        let members_without_secrets =
            group.members.keys().filter(|node| cluster.is_denied_secrets(group_name, **node));
        GroupView {
            states: states.collect_map(),
            suspensions: suspension::suspensions(group),
            frozen: group.freeze_at(wall_time),
            lags: status.map(suspension::lags).unwrap_or_default(),
            once: status.and_then(suspension::once_workers),
            obstacles: member_blockers(local_node, now, (group_name, group)),
            settings: SettingsView::from_group(cluster, group),
            overrides: overrides.collect_map(),
            unadmitted: members_without_secrets.map(|node| cluster.node_name(*node)).collect(),
            alarms: alarms
                .iter()
                .map(|(kind, it)| (*kind, fix::explain(&it.text).with_fixes(it.fixes.clone()).text))
                .collect_map(),
            alarm_details: alarms,
            traffic: traffic::recent_traffic(local_node, now, (group_name, group)),
            is_plain,
            blind_spot: status
                .and_then(|status| status.uncounted_reason())
                .or_else(|| traffic::blind_spot(group, are_requests_counted).map(str::to_owned))
                .filter(|_| counted_members > 0 && !is_plain && !is_awaiting_files),
            foreign_ports: foreign_ports.collect_map(),
            trouble: status.and_then(|status| status.trouble()),
            half_given_back: partly_unadopted_members
                .map(|node| cluster.node_name(*node))
                .collect(),
            has_http_check: status.is_some_and(|status| status.traffic().has_http_check()),
            stale: status
                .into_iter()
                .flat_map(|status| status.stale_members())
                .map(|node| cluster.node_name(node))
                .collect(),
            orphaned_permits: orphaned_permits
                .map(|permit| (permit.id.to_string(), cluster.node_name(permit.node)))
                .collect_map(),
            failed_transfers: failed_transfers.collect(),
            job_problems: jobs.iter().filter_map(|job| job.problem(wall_time)).collect(),
            last_rollout: rollout_summary(local_node, now, group_name, None),
            switched_off: stopped.values().cloned().collect(),
            stopped,
            failed_workers: worker_failures
                .iter()
                .map(|(server, reason)| format!("on {server}, {reason}"))
                .collect(),
            worker_failures,
            settling: settling.len(),
            other_versions,
            held: group
                .members
                .keys()
                .filter_map(|node| {
                    cluster
                        .inconsistency(group, *node)
                        .map(|inconsistency| (cluster.node_name(*node), inconsistency))
                })
                .collect_map(),
            name: group_name.to_string(),
            service: group.service.as_ref().map(ToString::to_string),
            version: group.stable.map(|release| cluster.version_of(release)),
            origin: stable_release.and_then(|it| it.header.origin.clone()),
            untrusted: stable_release
                .and_then(|it| cluster.check_publisher(it).err())
                .map(|it| it.to_string()),
            counted: counted_members,
            serving: unavailable
                .as_ref()
                .map(|unavailable_members| counted_members - unavailable_members.len()),
            unavailable: unavailable.unwrap_or_default(),
            kept_in: {
                let outage = status
                    .and_then(|status| status.outage())
                    .filter(|outage| outage.is_last_resort);
                outage
                    .iter()
                    .flat_map(|outage| &outage.partly_failing)
                    .map(|node| cluster.node_name(*node))
                    .collect()
            },
            members: group.members.len(),
            quarantined: quarantined.map(|node| cluster.node_name(*node)).collect(),
            absent: group.absent_members().map(|node| cluster.node_name(node)).collect(),
            max_unavailable: group.document.policy.cap().to_string(),
            policy: PolicyView::from(&group.document.policy),
            limit: limit.as_ref().ok().copied(),
            obstacle: limit.err().map(|error| error.to_string()),
            permits: cluster.disrupted(group_name, group).len(),
            rollout: group.rollouts.last().map(|rollout| phase_and_reason(rollout).0),
            watchers: group
                .watchers
                .iter()
                .map(|node| cluster.node_name(*node))
                .collect_set()
                .into_iter()
                .collect(),
            front: FrontendView::for_group(local_node, now, (group_name, group)),
            outdated: outdated.into_iter().collect(),
        }
    };
    cluster.groups().iter().map(view).collect()
}
