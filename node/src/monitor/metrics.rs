//! Prometheus metrics. Each node reports only what it knows itself.

use std::cell::RefCell;
use std::collections::BTreeMap;

use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use baton_base::id::GroupName;
use baton_base::time::Instant;
use baton_files::disk::free_bytes;
use baton_guard::request_counts::RequestCount;
use baton_operations::events::event::EventKind;
use baton_protocol::node::Node;
use baton_rollout::health::report::ServiceReport;
use prometheus::{CounterVec, GaugeVec, Opts, Registry, TEXT_FORMAT, TextEncoder};

use super::notifications::DeliveryStats;
use super::{Monitor, overview};
use baton_api::error::ApiError;
use baton_api::problems::Problem;
use baton_api::view::{
    self, GateState, GroupView, MaintenanceState, MeshStatus, RolloutState, RolloutView,
    ServiceState,
};

pub(crate) async fn scrape(State(monitor): State<Monitor>) -> Result<Response, ApiError> {
    let (status, mut local) =
        monitor.inspect(|node, now| (view::status(node, now), local_state(node, now))).await?;
    // Problems need a query to the leader. Only voters send it, so that thousands of servers do not
    // at every scrape.
    if local.is_voter {
        local.problems = Some(overview::status(&monitor).await?.problems);
    }
    local.free_bytes = free_bytes(&monitor.node.data_dir).ok().map(|bytes| bytes as f64);
    local.events = EventKind::ALL.map(|kind| (kind, monitor.events.count(kind))).into();
    local.deliveries = monitor.notifier.deliveries().clone();
    let mesh = status.mesh.clone().unwrap_or_default();
    let text = MetricsBuilder { mesh, ..MetricsBuilder::default() }
        .collect(&status, &local)
        .map_err(ApiError::busy)?;
    Ok(([(CONTENT_TYPE, TEXT_FORMAT)], text).into_response())
}

#[derive(Clone, Debug)]
pub struct MetricDescription {
    /// Name, without `baton_`.
    pub name: String,
    /// `gauge` or `counter`.
    pub kind: &'static str,
    /// Labels besides `mesh`.
    pub labels: Vec<String>,
    pub help: String,
}

/// Describes all metrics for the reference documentation.
///
/// # Errors
/// Prometheus would reject one of the metrics.
pub fn describe() -> prometheus::Result<Vec<MetricDescription>> {
    let metrics = MetricsBuilder::default();
    metrics.collect(&MeshStatus::default(), &LocalState::default())?;
    Ok(metrics.descriptions.take())
}

#[derive(Default)]
struct LocalState {
    is_leader: bool,
    is_voter: bool,
    services: BTreeMap<GroupName, ServiceReport>,
    bytes_to_fetch: u64,
    problems: Option<Vec<Problem>>,
    free_bytes: Option<f64>,
    events: Vec<(EventKind, u64)>,
    deliveries: BTreeMap<String, DeliveryStats>,
}

fn local_state(node: &Node, now: Instant) -> LocalState {
    let services = node.agent().report(now).services;
    let transfers = view::transfers(node).into_iter().filter(|it| !it.staged);
    LocalState {
        is_leader: node.is_leader(),
        is_voter: node.cluster().is_voter(node.id()),
        services,
        bytes_to_fetch: transfers
            .map(|transfer| transfer.bytes_total.saturating_sub(transfer.bytes_have))
            .sum(),
        ..LocalState::default()
    }
}

fn bool_value(flag: bool) -> f64 {
    f64::from(u8::from(flag))
}

type RegisterResult = prometheus::Result<()>;

#[derive(Default)]
struct MetricsBuilder {
    descriptions: RefCell<Vec<MetricDescription>>,
    registry: Registry,
    mesh: String,
}

impl MetricsBuilder {
    fn collect(&self, status: &MeshStatus, local: &LocalState) -> prometheus::Result<String> {
        let help =
            "Problems that `baton status` shows on this server; 0 if all is well. Only on voters.";
        self.gauge(
            "problems",
            help,
            local.problems.as_ref().map(|problems| problems.len() as f64),
        )?;
        let problem_samples = local.problems.iter().flatten().map(|problem| {
            let (group, server) = (problem.group.clone(), problem.servers.first().cloned());
            (
                [
                    problem.kind.to_string(),
                    problem.severity.to_string(),
                    group.unwrap_or_default(),
                    server.unwrap_or_default(),
                ],
                1.0,
            )
        });
        self.gauges(
            ("problem", "The same problems, by their kind and place. Only on voters."),
            ["kind", "severity", "group", "server"],
            problem_samples,
        )?;
        self.add_server_metrics(local)?;
        self.add_mesh_metrics(status)?;
        self.add_group_metrics(&status.groups)?;
        self.add_rollout_metrics(
            &status.groups.iter().flat_map(|it| &it.last_rollout).collect::<Vec<_>>(),
        )?;
        self.add_event_metrics(local)?;
        TextEncoder::new().encode_to_string(&self.registry.gather())
    }

    fn options(&self, kind: &'static str, (name, help): (&str, &str), labels: &[&str]) -> Opts {
        let labels = labels.iter().map(ToString::to_string).collect();
        let description =
            MetricDescription { name: name.to_owned(), kind, labels, help: help.to_owned() };
        self.descriptions.borrow_mut().push(description);
        Opts::new(name, help).namespace("baton").const_label("mesh", &self.mesh)
    }

    fn gauges<const N: usize>(
        &self,
        (name, help): (&str, &str),
        labels: [&str; N],
        samples: impl IntoIterator<Item = ([String; N], f64)>,
    ) -> RegisterResult {
        let family = GaugeVec::new(self.options("gauge", (name, help), &labels), &labels)?;
        for (labels, value) in samples {
            family.get_metric_with_label_values(&labels)?.add(value);
        }
        self.registry.register(Box::new(family))
    }

    fn counters<const N: usize>(
        &self,
        (name, help): (&str, &str),
        labels: [&str; N],
        samples: impl IntoIterator<Item = ([String; N], u64)>,
    ) -> RegisterResult {
        let family = CounterVec::new(self.options("counter", (name, help), &labels), &labels)?;
        for (labels, value) in samples {
            family.get_metric_with_label_values(&labels)?.inc_by(value as f64);
        }
        self.registry.register(Box::new(family))
    }

    /// Adds a gauge without labels. An unknown value is left out, because 0 would look like good
    /// news.
    fn gauge(&self, name: &str, help: &str, value: Option<f64>) -> RegisterResult {
        self.gauges((name, help), [], value.map(|value| ([], value)))
    }

    fn add_server_metrics(&self, local: &LocalState) -> RegisterResult {
        let version = [([crate::VERSION.to_owned()], 1.0)];
        self.gauges(("build_info", "Version of baton."), ["version"], version)?;
        self.gauge("is_leader", "Whether this server leads.", Some(bool_value(local.is_leader)))?;
        self.gauge("disk_free_bytes", "Free space for releases on this server.", local.free_bytes)?;
        let remaining_bytes = Some(local.bytes_to_fetch as f64);
        self.gauge(
            "transfer_remaining_bytes",
            "Bytes that this server still has to fetch.",
            remaining_bytes,
        )?;
        let crashes = local.services.iter().map(|(group, service)| {
            ([group.to_string()], service.crashes.as_ref().map_or(0, |it| it.count.into()))
        });
        self.counters(
            (
                "service_restarts_total",
                "Crashes of the service on this server since the daemon has started.",
            ),
            ["group"],
            crashes,
        )?;
        let services = local.services.iter().map(|(group, service)| {
            ([group.to_string()], bool_value(service.condition.is_available()))
        });
        self.gauges(
            ("service_available", "Whether the service on this server is ready."),
            ["group"],
            services,
        )
    }

    fn add_mesh_metrics(&self, status: &MeshStatus) -> RegisterResult {
        let count = |count: usize| Some(count as f64);
        self.gauge(
            "has_leader",
            "Whether this server knows a leader.",
            Some(bool_value(status.leader.is_some())),
        )?;
        self.gauge("members", "Servers in the mesh.", count(status.members))?;
        self.gauge(
            "connected_members",
            "Servers connected to this one, itself included.",
            count(status.connected),
        )?;
        self.gauge("voters", "Servers that vote.", count(status.voters.len()))?;
        self.gauge(
            "log_applied_index",
            "Last log entry that this server has applied.",
            Some(status.applied as f64),
        )?;
        let is_in_maintenance = |name: &&String| {
            status.maintenance.iter().any(|it| it.node == **name && it.permit.is_some())
        };
        let unreachable_count = status
            .silent
            .as_ref()
            .and_then(|names| count(names.iter().filter(|it| !is_in_maintenance(it)).count()));
        self.gauge(
            "silent_members",
            "Servers that do not answer, and are not in maintenance. Only on the leader.",
            unreachable_count,
        )?;
        let failed = status.maintenance.iter().filter(|it| it.state == MaintenanceState::Failed);
        self.gauge(
            "maintenance_members",
            "Servers in maintenance, or waiting for it.",
            count(status.maintenance.len()),
        )?;
        self.gauge(
            "failed_maintenance_members",
            "Servers whose maintenance has failed.",
            count(failed.count()),
        )
    }

    fn add_group_metrics(&self, groups: &[GroupView]) -> RegisterResult {
        let add_group_gauge = |name, help, value: fn(&GroupView) -> Option<usize>| {
            let samples = groups
                .iter()
                .filter_map(|group| Some(([group.name.clone()], value(group)? as f64)));
            self.gauges((name, help), ["group"], samples)
        };
        add_group_gauge(
            "group_members",
            "Servers of the group that count for its cap.",
            |group| Some(group.counted),
        )?;
        add_group_gauge(
            "group_cap_members",
            "Servers that may be out of service at once.",
            |group| Some(group.limit? as usize),
        )?;
        add_group_gauge(
            "group_alarms",
            "Alarms about failed requests, a crash loop or a shared failure.",
            |it| Some(it.alarms.len()),
        )?;
        let add_version_gauge = |name, help, value: fn(RequestCount) -> u64| {
            let group_traffic =
                groups.iter().flat_map(|group| group.traffic.iter().map(move |it| (group, it)));
            let samples = group_traffic.filter_map(|(group, traffic)| {
                Some((
                    [group.name.clone(), traffic.version.clone()],
                    value(traffic.requests?) as f64,
                ))
            });
            self.gauges((name, help), ["group", "version"], samples)
        };
        add_version_gauge(
            "version_recent_requests",
            "Requests that the balancers have sent to a version in the last minute. Only on the leader.",
            RequestCount::total,
        )?;
        add_version_gauge(
            "version_recent_failed_requests",
            "Those of them that got a status from 500 on, or no answer.",
            |it| it.failed,
        )?;
        add_version_gauge(
            "version_recent_refused_requests",
            "Those of them that got a status from 400 to 499.",
            |it| it.refused,
        )?;
        add_group_gauge("group_permits", "Open permits in the group.", |it| Some(it.permits))?;
        add_group_gauge(
            "group_serving_members",
            "Servers that are proven to serve. Only on the leader, and while it can read a balancer.",
            |it| it.known_serving(),
        )?;
        add_group_gauge(
            "group_down_members",
            "Servers whose service is down without a permit. Only on the leader.",
            |group| {
                group.serving.map(|_| {
                    group.states.values().filter(|state| **state == ServiceState::Down).count()
                })
            },
        )?;
        let versions = groups
            .iter()
            .filter_map(|group| Some(([group.name.clone(), group.version.clone()?], 1.0)));
        self.gauges(
            ("group_release_info", "Version of the last complete rollout."),
            ["group", "version"],
            versions,
        )
    }

    fn add_rollout_metrics(&self, rollouts: &[&RolloutView]) -> RegisterResult {
        let add_rollout_gauge = |name, help, value: fn(&RolloutView) -> Option<f64>| {
            let samples = rollouts.iter().filter_map(|it| Some(([it.group.clone()], value(it)?)));
            self.gauges((name, help), ["group"], samples)
        };
        add_rollout_gauge(
            "rollout_progress_ratio",
            "Share of the servers that are done with the last rollout.",
            |rollout| (rollout.total > 0).then(|| rollout.arrived as f64 / rollout.total as f64),
        )?;
        add_rollout_gauge(
            "rollout_start_timestamp_seconds",
            "Start of the last rollout.",
            |rollout| Some(rollout.created_at as f64),
        )?;
        add_rollout_gauge(
            "rollout_end_timestamp_seconds",
            "End of the last rollout.",
            |rollout| Some(rollout.ended_at? as f64),
        )?;
        let states = rollouts.iter().flat_map(|rollout| {
            RolloutState::ALL.map(|state| {
                ([rollout.group.clone(), state.to_string()], bool_value(rollout.phase == state))
            })
        });
        self.gauges(
            ("rollout_state", "State of the last rollout: 1 for the present one."),
            ["group", "state"],
            states,
        )?;
        let gates = rollouts.iter().flat_map(|rollout| {
            rollout.gates.iter().map(|gate| {
                (
                    [rollout.group.clone(), gate.name.clone()],
                    bool_value(gate.state != GateState::Passed),
                )
            })
        });
        let help =
            "Measurements of a gate that have not passed in the present stage. Only on the leader.";
        self.gauges(("gate_open_measurements", help), ["group", "gate"], gates)
    }

    fn add_event_metrics(&self, local: &LocalState) -> RegisterResult {
        let events = local.events.iter().map(|(kind, count)| ([kind.to_string()], *count));
        self.counters(("events_total", "Events that this server has seen."), ["kind"], events)?;
        let deliveries = &local.deliveries;
        let attempts = deliveries.iter().flat_map(|(name, stats)| {
            [("sent", stats.sent), ("failed", stats.failed)]
                .map(|(result, count)| ([name.clone(), result.to_owned()], count))
        });
        self.counters(
            ("notification_attempts_total", "Attempts to send a notification."),
            ["destination", "result"],
            attempts,
        )?;
        let failing = deliveries
            .iter()
            .map(|(name, stats)| ([name.clone()], bool_value(stats.error.is_some())));
        self.gauges(
            ("notification_failing", "Whether the last attempt has failed."),
            ["destination"],
            failing,
        )
    }
}
