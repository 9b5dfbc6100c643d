//! How far the distribution of a release to the servers has progressed.

use baton_base::collect::CollectTree as _;
use baton_base::id::{NodeId, ReleaseId};
use baton_base::time::Instant;
use baton_protocol::node::Node;
use baton_rollout::group::state::Group;
use baton_rollout::health::report::HealthReport;
use serde::{Deserialize, Serialize};

/// Progress of a release on the servers that need it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "Spread"))]
#[display("{percent} % copied, all of it on {complete} of {servers}")]
pub struct DistributionProgress {
    /// Servers that need the release, and answer.
    pub servers: usize,
    /// Servers that have all of it.
    pub complete: usize,
    /// Share of all copies that has arrived, in percent.
    pub percent: usize,
}

/// Release that servers are fetching.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "SpreadingRelease"))]
pub struct ReleaseDistribution {
    /// Service of the release.
    pub service: String,
    /// Version of the release.
    pub version: String,
    /// Bytes of its files.
    pub size_bytes: u64,
    /// Progress so far.
    pub spread: DistributionProgress,
}

/// Returns `None` if all of `nodes` have the release, or if this node is not the leader.
pub(super) fn distribution_progress(
    local_node: &Node,
    now: Instant,
    release: ReleaseId,
    nodes: impl Iterator<Item = NodeId>,
) -> Option<DistributionProgress> {
    let health_reports = local_node.coordinator()?.reports();
    let reports: Vec<_> = nodes
        .filter_map(|node| health_reports.fresh_report(now, local_node.cluster(), node))
        .collect();
    progress_from_reports(&reports, release)
}

fn progress_from_reports(
    reports: &[&HealthReport],
    release: ReleaseId,
) -> Option<DistributionProgress> {
    // A release is staged on a server once all of it has arrived there.
    let thousandths = |report: &&HealthReport| match report.staged.contains(&release) {
        true => 1_000,
        false => report.fetching.get(&release).map_or(0, |it| usize::from(*it).min(1_000)),
    };
    let complete = reports.iter().filter(|report| report.staged.contains(&release)).count();
    let percent = reports.iter().map(thousandths).sum::<usize>().checked_div(10 * reports.len())?;
    (complete < reports.len()).then_some(DistributionProgress {
        servers: reports.len(),
        complete,
        percent,
    })
}

/// Returns the releases that any server is fetching. Only the leader knows them.
pub(super) fn active_distributions(local_node: &Node, now: Instant) -> Vec<ReleaseDistribution> {
    let (cluster, Some(leader)) = (local_node.cluster(), local_node.coordinator()) else {
        return Vec::new();
    };
    let reports = cluster
        .members()
        .keys()
        .filter_map(|node| leader.reports().fresh_report(now, cluster, *node));
    let releases_being_fetched = reports.flat_map(|report| report.fetching.keys()).collect_set();
    let view = |release: &ReleaseId| {
        let header = &cluster.releases().get(release)?.header;
        let needs_release =
            |group: &&Group| group.service.as_ref().is_none_or(|name| *name == header.service);
        let groups = cluster.groups().values().filter(needs_release);
        let nodes = groups.flat_map(Group::present_members).collect_set();
        Some(ReleaseDistribution {
            service: header.service.to_string(),
            version: header.version.to_string(),
            size_bytes: header.size_bytes,
            spread: distribution_progress(local_node, now, *release, nodes.into_iter())?,
        })
    };
    releases_being_fetched.into_iter().filter_map(view).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partial_copies_count_towards_the_percentage() {
        let release = ReleaseId([1; 32]);
        let whole = HealthReport { staged: [release].into(), ..HealthReport::default() };
        let half = HealthReport { fetching: [(release, 500)].into(), ..HealthReport::default() };
        let spread = progress_from_reports(&[&whole, &half], release).unwrap();
        assert_eq!(spread.to_string(), "75 % copied, all of it on 1 of 2");
        assert_eq!(progress_from_reports(&[&whole], release), None);
        assert_eq!(progress_from_reports(&[], release), None);
    }
}
