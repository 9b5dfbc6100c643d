//! View of a group's frontend: the state of its load balancers and their TLS certificates.

use std::collections::BTreeMap;

use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId};
use baton_base::time::Instant;
use baton_protocol::node::Node;
use baton_rollout::balancer::trusted_proxies::ProxyRestart;
use baton_rollout::group::state::Group;
use baton_traffic::site::certificate::Urgency;
use serde::{Deserialize, Serialize};

/// Balancers of a group that need attention, and their certificates.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[cfg_attr(feature = "schemas", schemars(rename = "FrontView"))]
pub struct FrontendView {
    /// Balancers that cannot be read, each with the reason and the remedy; known to the leader alone.
    pub unread: BTreeMap<String, String>,
    /// Those of them whose reading is only a few seconds late, as on a busy machine.
    pub late: Vec<String>,
    /// Balancers that are off by a person's word.
    pub off: Vec<String>,
    /// Balancers that were removed from the mesh, and not replaced.
    pub lost: Vec<String>,
    /// Each domain on each balancer.
    pub certificates: Vec<CertificateView>,
    /// Whether a balancer that no node reads checks the health path of whole servers; known to the leader alone.
    pub checks_whole_servers: bool,
    /// Whether users come by HTTPS to a balancer that baton reads.
    pub is_https: bool,
    /// Servers whose service does not believe the headers of each balancer before it has restarted.
    pub lacking_proxies: Vec<String>,
    /// Verdict on that restart.
    pub proxy_restart: Option<ProxyRestart>,
    /// Servers whose site in nginx is still that of baton 0.5; known to the leader alone.
    pub old_sites: Vec<String>,
}

/// Certificate of one domain on one balancer.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct CertificateView {
    /// Server of the balancer.
    pub balancer: String,
    /// Domain.
    pub domain: String,
    /// End of the certificate in seconds since 1970, if there is one.
    pub valid_until: Option<u64>,
    /// Reason why a person is needed, with the remedy.
    pub problem: Option<String>,
    /// Urgency of that problem.
    pub urgency: Option<Urgency>,
    /// Whether the balancer has looked since the last order that has named domains or balancers.
    pub is_current: bool,
}

impl FrontendView {
    pub(super) fn for_group(
        local_node: &Node,
        now: Instant,
        (name, group): (&GroupName, &Group),
    ) -> Self {
        let (cluster, balancers) = (local_node.cluster(), &group.balancers);
        let status = local_node.group_status(now, name);
        let traffic = status.map(|it| it.traffic());
        let unreadable_balancers = traffic.into_iter().flat_map(|traffic| {
            let watchers = traffic.unreadable_watchers().into_iter();
            watchers.map(move |it| (cluster.node_name(it), traffic.describe_unreadable(it).text))
        });
        let mut certificates = Vec::new();
        for domain in group.domains() {
            let defined_balancers = group.document.balancers.iter();
            let domain_start_index = certificates.len();
            certificates.extend(defined_balancers.map(|node| {
                let report = balancers.certificates.get(node).map(|it| &it.report);
                let certificate = report.and_then(|it| it.domains.get(domain));
                let (urgency, problem) = certificate.and_then(|it| it.problem.clone()).unzip();
                CertificateView {
                    balancer: cluster.node_name(*node),
                    domain: domain.to_string(),
                    valid_until: certificate.and_then(|it| it.valid_until).map(|it| it.0),
                    problem,
                    urgency,
                    is_current: report
                        .is_some_and(|latest| latest.responds_to >= balancers.check_requested_at),
                }
            }));
            certificates
                .split_at_mut(domain_start_index)
                .1
                .sort_by(|a: &CertificateView, b| a.balancer.cmp(&b.balancer));
        }
        let site = status.and_then(|it| it.site());
        let missing_proxies =
            group.members_missing_proxies().map(|node| cluster.node_name(node)).collect_set();
        let has_old_site = |node: &&NodeId| {
            let report = status.and_then(|it| it.report(**node));
            report.is_some_and(|report| report.old_sites.contains(name))
        };
        let nodes_with_old_site = group.members.keys().chain(&group.watchers).filter(has_old_site);
        Self {
            old_sites: Vec::from_iter(
                nodes_with_old_site.map(|node| cluster.node_name(*node)).collect_set(),
            ),
            is_https: !group.domains().is_empty() || site.is_some_and(|site| site.is_https),
            lacking_proxies: Vec::from_iter(missing_proxies),
            proxy_restart: group.proxy_restart(),
            checks_whole_servers: group
                .counted_members()
                .filter_map(|node| status?.service(node))
                .any(|it| it.is_checked_as_whole),
            unread: unreadable_balancers.collect_map(),
            late: traffic
                .into_iter()
                .flat_map(|it| it.late_watchers())
                .map(|node| cluster.node_name(node))
                .collect(),
            off: balancers.off.iter().map(|it| cluster.node_name(*it)).collect(),
            lost: balancers.lost.iter().map(ToString::to_string).collect(),
            certificates,
        }
    }
}
