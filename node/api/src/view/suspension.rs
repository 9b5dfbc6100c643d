//! Views of a group's suspensions (a maintenance or a freeze of the whole group), and of the server
//! that runs its `once` workers.
//!
//! A lag is a way in which a server has not yet followed the start or the end of a maintenance.

use std::collections::BTreeMap;

use crate::fix::Fix;
use crate::shell::suggest;
use baton_base::collect::CollectTree as _;
use baton_rollout::group::state::Group;
use baton_rollout::health::leader::status::GroupStatus;
use baton_rollout::settings::state::SuspensionKind;
use baton_rollout::worker::leader::Placement;
use baton_traffic::site::closure::SiteClosure;
use serde::{Deserialize, Serialize};

use super::{compare_names, list_names};

/// Maintenance or freeze in force.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct SuspensionView {
    /// Person who has given the reason.
    pub person: String,
    /// Reason.
    pub reason: String,
    /// Beginning, in seconds since 1970.
    pub since: u64,
}

/// Way in which a server differs from the beginning or the end of its group's maintenance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[cfg_attr(feature = "schemas", schemars(rename = "Lag"))]
pub enum MaintenanceLag {
    /// The server does not answer.
    Silent,
    /// The server's workers have not stopped.
    Workers,
    /// A job runs there.
    Job,
    /// The server's balancer does not show the page yet.
    Page,
    /// The server's balancer has connections from before.
    Connections,
    /// The server's balancer has a site that baton cannot close.
    OwnSite,
    /// Users come to it through no site of baton.
    NoSite,
    /// The maintenance has ended, but not there yet.
    Halted,
}

/// Place of the workers with `once`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "OnceView"))]
pub struct OnceWorkersView {
    /// Server that alone may run them.
    pub server: Option<String>,
    /// State.
    pub placement: Placement,
}

impl super::GroupView {
    /// Returns the maintenance of the whole group.
    pub fn maintenance(&self) -> Option<&SuspensionView> {
        self.suspensions.get(&SuspensionKind::Maintenance)
    }
}

impl MaintenanceLag {
    /// Returns whether the lag persists until an admin acts.
    pub fn is_permanent(self) -> bool {
        matches!(self, Self::OwnSite | Self::NoSite)
    }

    /// Describes the lag of these servers.
    pub fn describe(self, group: &str, servers: &[String]) -> String {
        let servers = list_names(servers);
        match self {
            Self::Silent => format!("no answer from {servers}, where workers and sites may be as before"),
            Self::Workers => format!("workers still run on {servers}"),
            Self::Job => format!("a job still runs on {servers}"),
            Self::Page => format!("the balancer on {servers} does not show the page yet"),
            Self::Connections => format!(
                "the balancer on {servers} still has connections from before. If they are WebSockets, end them: {}",
                suggest(Fix::restart(group))
            ),
            Self::OwnSite => format!(
                "users still reach the service through your own site on {servers}. Close it yourself, or beside nginx: {}",
                suggest(Fix::lb_nginx(group).flag("--sites").flag("--apply"))
            ),
            Self::NoSite => "users still reach the service, because they come through no site that baton can close. Close their way yourself".to_owned(),
            Self::Halted => format!("the maintenance has not ended yet on {servers}"),
        }
    }
}

pub(super) fn suspensions(group: &Group) -> BTreeMap<SuspensionKind, SuspensionView> {
    let suspensions = group.settings.suspensions.iter();
    suspensions
        .map(|(kind, suspension)| {
            (
                *kind,
                SuspensionView {
                    person: suspension.person.clone(),
                    reason: suspension.reason.clone(),
                    since: suspension.since.0,
                },
            )
        })
        .collect_map()
}

pub(super) fn once_workers(
    status @ GroupStatus { cluster, group, .. }: GroupStatus<'_>,
) -> Option<OnceWorkersView> {
    let placement = status.singleton_placement()?;
    Some(OnceWorkersView {
        server: group.settings.singleton_lease.map(|seat| cluster.node_name(seat.node)),
        placement,
    })
}

pub(super) fn lags(
    status @ GroupStatus { cluster, name, group, .. }: GroupStatus<'_>,
) -> BTreeMap<MaintenanceLag, Vec<String>> {
    let current_maintenance = group.maintenance().map(|suspension| suspension.id);
    let mut lagging_nodes = Vec::new();
    for node in group
        .members
        .keys()
        .chain(&group.watchers)
        .copied()
        .chain(group.settings.singleton_lease.map(|seat| seat.node))
    {
        let Some(report) = status.report(node) else {
            let was_closed = status
                .reports
                .last_report(node)
                .is_some_and(|report| report.site_closures.contains_key(name));
            lagging_nodes.extend(
                (current_maintenance.is_some() || was_closed)
                    .then_some((MaintenanceLag::Silent, node)),
            );
            continue;
        };
        // During a maintenance, a server stops its workers, and closes its site by showing a
        // maintenance page. It reports for which maintenance it has done each.
        let (workers_maintenance, site_closure) = (
            report.worker_limits.get(name).and_then(|workers| workers.maintenance),
            report.site_closures.get(name),
        );
        if current_maintenance.is_none() {
            lagging_nodes.extend(
                (workers_maintenance.is_some() || site_closure.is_some())
                    .then_some((MaintenanceLag::Halted, node)),
            );
            continue;
        }
        let member = group.members.get(&node);
        lagging_nodes.extend(
            member
                .filter(|_| workers_maintenance != current_maintenance)
                .map(|_| (MaintenanceLag::Workers, node)),
        );
        let has_page = group.is_watched()
            || (group.servers_show_maintenance_page() && !report.old_sites.contains(name));
        lagging_nodes.extend(
            member
                .and_then(|member| member.ports.service)
                .filter(|_| !has_page)
                .map(|_| (MaintenanceLag::NoSite, node)),
        );
        let site_lag = match site_closure.filter(|(id, _)| Some(*id) == current_maintenance) {
            None => group.watchers.contains(&node).then_some(MaintenanceLag::Page),
            Some((_, SiteClosure::Incomplete)) => Some(MaintenanceLag::OwnSite),
            Some((_, SiteClosure::Draining)) => Some(MaintenanceLag::Connections),
            Some((_, SiteClosure::Closed)) => None,
        };
        lagging_nodes.extend(site_lag.map(|lag| (lag, node)));
    }
    lagging_nodes.extend(
        cluster
            .open_runs()
            .filter(|(id, _)| current_maintenance.is_some() && id.group == *name)
            .map(|(_, run)| (MaintenanceLag::Job, run.node)),
    );
    let mut lags = BTreeMap::<_, Vec<_>>::new();
    lagging_nodes
        .into_iter()
        .for_each(|(lag, node)| lags.entry(lag).or_default().push(cluster.node_name(node)));
    for servers in lags.values_mut() {
        servers.sort_by(|a, b| compare_names(a, b));
        servers.dedup();
    }
    lags
}
