//! Metrics for Prometheus. Each node reports what it knows itself, and no label names another server.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;

use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use baton_base::id::GroupName;
use baton_base::time::Instant;
use baton_protocol::node::Node;
use baton_rollout::agent::report::ServiceReport;
use baton_rollout::agent::request_counts::RequestCount;
use baton_rollout::monitor::event::EventKind;
use prometheus::{CounterVec, GaugeVec, Opts, Registry, TEXT_FORMAT, TextEncoder};

use super::notifications::Deliveries;
use super::{Monitor, overview};
use baton_api::finding::Finding;
use baton_api::problem::Problem;
use baton_api::view::{
    self, GateState, GroupView, MaintenanceState, RolloutState, RolloutView, ServiceState, Status,
};

/// Answers a request of Prometheus.
pub(crate) async fn scrape(State(monitor): State<Monitor>) -> Result<Response, Problem> {
    let (status, mut own) =
        monitor.look(|this, now| (view::status(this, now), own(this, now))).await?;
    // These need an answer of the leader, which thousands of servers must not ask for at each scrape.
    if own.votes {
        own.problems = Some(overview::status(&monitor).await?.problems);
    }
    own.free_bytes = free_bytes(&monitor.node.data_dir);
    own.events = EventKind::ALL.map(|kind| (kind, monitor.events.count(kind))).into();
    own.deliveries = monitor.notifier.deliveries().clone();
    let mesh = status.mesh.clone().unwrap_or_default();
    let text =
        Metrics { mesh, ..Metrics::default() }.collect(&status, &own).map_err(Problem::busy)?;
    Ok(([(CONTENT_TYPE, TEXT_FORMAT)], text).into_response())
}

/// Description of a metric.
#[derive(Clone, Debug)]
pub struct Description {
    /// Name, without `baton_`.
    pub name: String,
    /// `gauge` or `counter`.
    pub kind: &'static str,
    /// Labels besides `mesh`.
    pub labels: Vec<String>,
    /// Meaning.
    pub help: String,
}

/// Describes all metrics, for the reference.
///
/// # Errors
/// Prometheus would refuse a metric.
pub fn describe() -> prometheus::Result<Vec<Description>> {
    let metrics = Metrics::default();
    metrics.collect(&Status::default(), &Own::default())?;
    Ok(metrics.descriptions.take())
}

/// State of this server.
#[derive(Default)]
struct Own {
    leads: bool,
    votes: bool,
    services: BTreeMap<GroupName, ServiceReport>,
    bytes_to_fetch: u64,
    problems: Option<Vec<Finding>>,
    free_bytes: Option<f64>,
    events: Vec<(EventKind, u64)>,
    deliveries: BTreeMap<String, Deliveries>,
}

fn own(this: &Node, now: Instant) -> Own {
    let services = this.agent().report(now).services;
    let transfers = view::transfers(this).into_iter().filter(|it| !it.staged);
    Own {
        leads: this.is_leader(),
        votes: this.cluster().is_voter(this.id()),
        services,
        bytes_to_fetch: transfers.map(|it| it.bytes_total.saturating_sub(it.bytes_have)).sum(),
        ..Own::default()
    }
}

fn free_bytes(directory: &Path) -> Option<f64> {
    let disk = rustix::fs::statvfs(directory).ok()?;
    Some(disk.f_bavail.saturating_mul(disk.f_frsize) as f64)
}

fn number(is_so: bool) -> f64 {
    f64::from(u8::from(is_so))
}

type Done = prometheus::Result<()>;

#[derive(Default)]
struct Metrics {
    descriptions: RefCell<Vec<Description>>,
    registry: Registry,
    mesh: String,
}

impl Metrics {
    fn collect(&self, status: &Status, own: &Own) -> prometheus::Result<String> {
        let help =
            "Problems that `baton status` shows on this server; 0 if all is well. Only on voters.";
        self.gauge("problems", help, own.problems.as_ref().map(|all| all.len() as f64))?;
        let each = own.problems.iter().flatten().map(|problem| {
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
            each,
        )?;
        self.of_server(own)?;
        self.of_mesh(status)?;
        self.of_groups(&status.groups)?;
        self.of_rollouts(
            &status.groups.iter().flat_map(|it| &it.last_rollout).collect::<Vec<_>>(),
        )?;
        self.of_events(own)?;
        TextEncoder::new().encode_to_string(&self.registry.gather())
    }

    fn options(&self, kind: &'static str, (name, help): (&str, &str), labels: &[&str]) -> Opts {
        let labels = labels.iter().map(ToString::to_string).collect();
        let description =
            Description { name: name.to_owned(), kind, labels, help: help.to_owned() };
        self.descriptions.borrow_mut().push(description);
        Opts::new(name, help).namespace("baton").const_label("mesh", &self.mesh)
    }

    fn gauges<const N: usize>(
        &self,
        (name, help): (&str, &str),
        labels: [&str; N],
        samples: impl IntoIterator<Item = ([String; N], f64)>,
    ) -> Done {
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
    ) -> Done {
        let family = CounterVec::new(self.options("counter", (name, help), &labels), &labels)?;
        for (labels, value) in samples {
            family.get_metric_with_label_values(&labels)?.inc_by(value as f64);
        }
        self.registry.register(Box::new(family))
    }

    /// Adds a gauge without labels. An unknown value is left out, because 0 would look like good news.
    fn gauge(&self, name: &str, help: &str, value: Option<f64>) -> Done {
        self.gauges((name, help), [], value.map(|value| ([], value)))
    }

    fn of_server(&self, own: &Own) -> Done {
        let version = [([crate::VERSION.to_owned()], 1.0)];
        self.gauges(("build_info", "Version of baton."), ["version"], version)?;
        self.gauge("is_leader", "Whether this server leads.", Some(number(own.leads)))?;
        self.gauge("disk_free_bytes", "Free space for releases on this server.", own.free_bytes)?;
        let missing = Some(own.bytes_to_fetch as f64);
        self.gauge(
            "transfer_remaining_bytes",
            "Bytes that this server still has to fetch.",
            missing,
        )?;
        let crashes = own.services.iter().map(|(group, it)| {
            ([group.to_string()], it.crashes.as_ref().map_or(0, |it| it.count.into()))
        });
        self.counters(("service_restarts_total", "Crashes of the service on this server since the daemon has started. 0 below level 4."), ["group"], crashes)?;
        let services = own
            .services
            .iter()
            .map(|(group, it)| ([group.to_string()], number(it.condition.is_available())));
        self.gauges(
            ("service_available", "Whether the service on this server is ready."),
            ["group"],
            services,
        )
    }

    fn of_mesh(&self, status: &Status) -> Done {
        let count = |count: usize| Some(count as f64);
        self.gauge(
            "has_leader",
            "Whether this server knows a leader.",
            Some(number(status.leader.is_some())),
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
        let is_expected = |name: &&String| {
            status.maintenance.iter().any(|it| it.node == **name && it.permit.is_some())
        };
        let silent = status
            .silent
            .as_ref()
            .and_then(|it| count(it.iter().filter(|it| !is_expected(it)).count()));
        self.gauge(
            "silent_members",
            "Servers that do not answer, and are not in maintenance. Only on the leader.",
            silent,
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

    fn of_groups(&self, groups: &[GroupView]) -> Done {
        let each = |name, help, value: fn(&GroupView) -> Option<usize>| {
            let samples =
                groups.iter().filter_map(|it| Some(([it.name.clone()], value(it)? as f64)));
            self.gauges((name, help), ["group"], samples)
        };
        each("group_members", "Servers of the group that count for its cap.", |it| {
            Some(it.counted)
        })?;
        each("group_cap_members", "Servers that may be out of service at once.", |it| {
            Some(it.limit? as usize)
        })?;
        each(
            "group_alarms",
            "Alarms about failed requests, a crash loop or a shared failure.",
            |it| Some(it.alarms.len()),
        )?;
        let versions = |name, help, value: fn(RequestCount) -> u64| {
            let all =
                groups.iter().flat_map(|group| group.traffic.iter().map(move |it| (group, it)));
            let samples = all.filter_map(|(group, it)| {
                Some(([group.name.clone(), it.version.clone()], value(it.requests?) as f64))
            });
            self.gauges((name, help), ["group", "version"], samples)
        };
        versions(
            "version_recent_requests",
            "Requests that the balancers have sent to a version in the last minute. Only on the leader.",
            RequestCount::total,
        )?;
        versions(
            "version_recent_failed_requests",
            "Those of them that got a status from 500 on, or no answer.",
            |it| it.failed,
        )?;
        versions(
            "version_recent_refused_requests",
            "Those of them that got a status from 400 to 499.",
            |it| it.refused,
        )?;
        each("group_permits", "Open permits in the group.", |it| Some(it.permits))?;
        each(
            "group_serving_members",
            "Servers that are proven to serve. Only on the leader.",
            |it| it.serving,
        )?;
        each(
            "group_down_members",
            "Servers whose service is down without a permit. Only on the leader.",
            |it| {
                it.serving.map(|_| {
                    it.states.values().filter(|state| **state == ServiceState::Down).count()
                })
            },
        )?;
        let versions =
            groups.iter().filter_map(|it| Some(([it.name.clone(), it.version.clone()?], 1.0)));
        self.gauges(
            ("group_release_info", "Version of the last complete rollout."),
            ["group", "version"],
            versions,
        )
    }

    fn of_rollouts(&self, rollouts: &[&RolloutView]) -> Done {
        let each = |name, help, value: fn(&RolloutView) -> Option<f64>| {
            let samples = rollouts.iter().filter_map(|it| Some(([it.group.clone()], value(it)?)));
            self.gauges((name, help), ["group"], samples)
        };
        each(
            "rollout_progress_ratio",
            "Share of the servers that are done with the last rollout.",
            |it| (it.total > 0).then(|| it.arrived as f64 / it.total as f64),
        )?;
        each("rollout_start_timestamp_seconds", "Start of the last rollout.", |it| {
            Some(it.created_at as f64)
        })?;
        each("rollout_end_timestamp_seconds", "End of the last rollout.", |it| {
            Some(it.ended_at? as f64)
        })?;
        let states = rollouts.iter().flat_map(|it| {
            RolloutState::ALL
                .map(|state| ([it.group.clone(), state.to_string()], number(it.phase == state)))
        });
        self.gauges(
            ("rollout_state", "State of the last rollout: 1 for the present one."),
            ["group", "state"],
            states,
        )?;
        let gates = rollouts.iter().flat_map(|it| {
            it.gates.iter().map(|gate| {
                ([it.group.clone(), gate.name.clone()], number(gate.state != GateState::Passed))
            })
        });
        let help =
            "Measurements of a gate that have not passed in the present stage. Only on the leader.";
        self.gauges(("gate_open_measurements", help), ["group", "gate"], gates)
    }

    fn of_events(&self, own: &Own) -> Done {
        let events = own.events.iter().map(|(kind, count)| ([kind.to_string()], *count));
        self.counters(("events_total", "Events that this server has seen."), ["kind"], events)?;
        let deliveries = &own.deliveries;
        let attempts = deliveries.iter().flat_map(|(name, it)| {
            [("sent", it.sent), ("failed", it.failed)]
                .map(|(result, count)| ([name.clone(), result.to_owned()], count))
        });
        self.counters(
            ("notification_attempts_total", "Attempts to send a notification."),
            ["destination", "result"],
            attempts,
        )?;
        let failing =
            deliveries.iter().map(|(name, it)| ([name.clone()], number(it.error.is_some())));
        self.gauges(
            ("notification_failing", "Whether the last attempt has failed."),
            ["destination"],
            failing,
        )
    }
}
