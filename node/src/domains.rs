//! Keeps nginx's sites in step with the domains of their groups. This loop runs on a node beside
//! nginx.
//!
//! It updates each site with its certificates and the addresses of the other balancers, and reports
//! the state of the certificates to the Raft log. It obtains certificates even while the log is not
//! current. Routine renewal is left to certbot's own timer. A `SiteGrant` is the file in which root
//! allows the daemon to serve a group's domains.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, LogIndex, NodeId};
use baton_document::domains::GroupDomains;
use baton_mesh::membership::NodeAddress;
use baton_protocol::node::{Node, Operation};
use baton_traffic::balancer::state::{CertificateReport, CertificateState};
use baton_traffic::site::certificate::Urgency;
use baton_traffic::site::domain::Domain;
use futures::future::join_all;

use crate::driver::NodeHandle;
use baton_balancer::domains::manager::CertificateManager;
use baton_balancer::domains::{ManagedSite, SiteGrant};
use baton_balancer::haproxy_config::managed_upstream::{self, ManagedUpstream};
use baton_host::config::BalancerKind;
use baton_host::connection::identify_node;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Delay before a balancer that has not responded is asked again to prove its key.
const KEY_PROOF_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Time that certbot needs to replace the links to a certificate.
const RENEWAL_GRACE_PERIOD: Duration = Duration::from_secs(1);

/// How long certificate requests wait for the addresses of the other balancers.
const OTHER_BALANCERS_TIMEOUT: Duration = Duration::from_secs(15);

/// How long to wait for the site of another group to give up a domain.
const DOMAIN_MOVE_TIMEOUT: Duration = Duration::from_secs(30);

/// Starts the loop on a dedicated thread, because it blocks on locks and on certbot.
pub(crate) fn start(node: NodeHandle) -> std::io::Result<()> {
    let nginx_groups = node.balancer.groups().filter(|(_, kind)| *kind == BalancerKind::Nginx);
    let mut updaters =
        Vec::from_iter(nginx_groups.map(|(group, _)| SiteUpdater::new(&node, group)));
    if updaters.is_empty() {
        return Ok(());
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut update_loop = async move || {
        loop {
            for updater in &mut updaters {
                let error = updater.poll(&node).await.err();
                if let Some(error) = error.as_ref().filter(|_| error != updater.last_logged_error) {
                    tracing::error!(group = %updater.group, error, "the site does not follow its domains");
                }
                updater.last_logged_error = error;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    std::thread::Builder::new()
        .name("domains".to_owned())
        .spawn(move || runtime.block_on(update_loop()))
        .map(drop)
}

/// What the log says about a group's domains, for a balancer that an operator command has named.
struct DesiredDomains {
    domains: GroupDomains,
    requested_at: LogIndex,
    last_report: CertificateReport,
    /// The other balancers that an operator command has named. A balancer that has only named
    /// itself is left out, or it could obtain certificates for the domains.
    other_balancers: BTreeMap<NodeId, Vec<NodeAddress>>,
}

impl DesiredDomains {
    fn for_group(node_state: &Node, name: &GroupName) -> Option<Self> {
        let (cluster, local_id) = (node_state.cluster(), node_state.id());
        let group = cluster.groups().get(name).filter(|group| {
            group.lists_balancer(local_id) && node_state.agent().has_current_log()
        })?;
        let (document, state) = (&group.document, &group.balancers);
        let other_ids = document
            .balancers
            .iter()
            .filter(|balancer| **balancer != local_id && !state.off.contains(balancer));
        Some(Self {
            domains: document.has_had_domains().then(|| document.served_domains())?,
            requested_at: state.check_requested_at,
            last_report: state
                .certificates
                .get(&local_id)
                .map(|it| it.report.clone())
                .unwrap_or_default(),
            other_balancers: other_ids
                .filter_map(|balancer| {
                    Some((*balancer, cluster.members().get(balancer)?.addresses.clone()))
                })
                .collect_map(),
        })
    }
}

/// Keeps the nginx site of one group up to date.
struct SiteUpdater {
    group: GroupName,
    certificates: CertificateManager,
    /// Since when the site has had a grant while some of the other balancers are unknown.
    others_unknown_since: Option<Instant>,
    /// When the site last changed.
    changed_at: Instant,
    /// Log index of the last certificate request that was passed on to the `CertificateManager`.
    requested_at: LogIndex,
    /// The last attempt to verify each other balancer: when it was made, the addresses tried, and
    /// the IP addresses at which the balancer proved its key.
    proofs: BTreeMap<NodeId, (Instant, Vec<NodeAddress>, Vec<IpAddr>)>,
    /// The site without any domains, with the settings that this machine and its nginx support.
    empty_site: Option<ManagedSite>,
    last_logged_error: Option<String>,
}

impl SiteUpdater {
    fn new(node: &NodeHandle, group: &GroupName) -> Self {
        let certificate_manager = CertificateManager::new(&node.data_dir, group);
        Self {
            group: group.clone(),
            certificates: certificate_manager,
            others_unknown_since: None,
            changed_at: Instant::now(),
            requested_at: LogIndex::default(),
            proofs: BTreeMap::new(),
            empty_site: None,
            last_logged_error: None,
        }
    }

    async fn poll(&mut self, node: &NodeHandle) -> Result<(), String> {
        let name = self.group.clone();
        let snapshot = node.inspect(move |node_state, _| {
            (
                DesiredDomains::for_group(node_state, &name),
                node_state.agent().has_current_log()
                    && !node_state.cluster().groups().contains_key(&name),
            )
        });
        let Some((desired, is_removed)) = snapshot.await else { return Ok(()) };
        if is_removed {
            return self.remove_site(node).await;
        }
        if let Some(desired) = desired.as_ref().filter(|desired| {
            desired.requested_at > self.requested_at.max(desired.last_report.responds_to)
        }) {
            self.requested_at = desired.requested_at;
            self.certificates.reset_backoff();
        }
        let states = self.update_certificates(node, desired.as_ref()).await;
        let Some(desired) = desired else { return states.map(drop) };
        let granted_domains = SiteGrant::load(&self.group).ok().flatten().map(|it| it.domains);
        let mismatched_grant = granted_domains.filter(|granted| {
            granted.has_own_certificate != desired.domains.has_own_certificate
                || granted.names.iter().any(|it| !desired.domains.names.contains(it))
        });
        let state_of = |domain: &Domain| {
            let (urgency, message) = match &states {
                Ok(_) if mismatched_grant.is_some() => (
                    Urgency::Awaited,
                    format!(
                        "nginx is prepared for other domains or another certificate than {} has. Run there: {}",
                        self.group,
                        Fix::prepare(&self.group)
                            .option("--domain", desired.domains.describe().replace(' ', ""))
                            .option(
                                "--certificate",
                                if desired.domains.has_own_certificate { "FILE" } else { "none" }
                            )
                    ),
                ),
                Ok(states) if states.contains_key(domain) => {
                    return states.get(domain).cloned().flatten();
                }
                Ok(_) => (
                    Urgency::Awaited,
                    format!(
                        "nginx has no site for {domain}: {}",
                        suggest(
                            Fix::set_group(&self.group)
                                .option("--domain", desired.domains.describe().replace(' ', ""))
                        )
                    ),
                ),
                Err(reason) => {
                    (Urgency::Overdue, format!("baton cannot manage {domain}: {reason}"))
                }
            };
            Some(CertificateState { valid_until: None, problem: Some((urgency, message)) })
        };
        let domains = desired
            .domains
            .names
            .iter()
            .map(|it| Some((it.clone(), state_of(it)?)))
            .collect::<Option<_>>();
        let report =
            domains.map(|domains| CertificateReport { responds_to: desired.requested_at, domains });
        if let Some(report) = report.filter(|it| *it != desired.last_report) {
            // If the report does not reach the log, the next poll repeats it.
            let _ = node.submit(Operation::ReportCertificates(self.group.clone(), report)).await;
        }
        states.map(drop)
    }

    /// Removes the site of a removed group, and withdraws its grant so that a later group of the
    /// same name does not inherit it. A grant whose site has not served yet stays, because it waits
    /// for a new group.
    async fn remove_site(&mut self, node: &NodeHandle) -> Result<(), String> {
        let site = ManagedUpstream::load(&node.data_dir, &self.group)
            .ok()
            .flatten()
            .and_then(|it| it.site);
        if site.is_some_and(|site| site.serves_requests()) {
            SiteGrant::remove(&self.group)?;
        }
        self.update_site(node, None, None).await.map(drop)
    }

    /// Updates the site and its certificates. Returns the state of each domain that root has
    /// granted, or `None` for a domain whose state is about to change.
    async fn update_certificates(
        &mut self,
        node: &NodeHandle,
        desired: Option<&DesiredDomains>,
    ) -> Result<BTreeMap<Domain, Option<CertificateState>>, String> {
        let grant = SiteGrant::load(&self.group)?;
        let is_changed = self.update_site(node, grant.as_ref(), desired).await?;
        if is_changed {
            self.changed_at = Instant::now();
        }
        // This loop is blocked while certbot runs. A site that does not know the other balancers
        // would reject their ACME challenges for that long.
        let knows_other_balancers =
            desired.is_some() && self.proofs.values().all(|(.., at)| !at.is_empty());
        let since = self.others_unknown_since.unwrap_or_else(Instant::now);
        self.others_unknown_since = (grant.is_some() && !knows_other_balancers).then_some(since);
        let awaits_other_balancers =
            !knows_other_balancers && since.elapsed() < OTHER_BALANCERS_TIMEOUT;
        let mut states = BTreeMap::new();
        for (grant, domain) in
            grant.iter().flat_map(|grant| grant.domains.names.iter().map(move |it| (grant, it)))
        {
            // Wait until nginx has loaded the changed site.
            let is_moving = SiteGrant::load_others(&self.group).iter().any(|other| {
                other.is_serving(domain) && self.changed_at.elapsed() < DOMAIN_MOVE_TIMEOUT
            });
            let state = match is_changed || awaits_other_balancers || is_moving {
                true => None,
                false => self.certificates.step(grant, domain).await?,
            };
            states.insert(domain.clone(), state);
        }
        Ok(states)
    }

    /// Stores the site that nginx should have. Returns whether it has changed.
    async fn update_site(
        &mut self,
        node: &NodeHandle,
        grant: Option<&SiteGrant>,
        desired: Option<&DesiredDomains>,
    ) -> Result<bool, String> {
        let group = self.group.clone();
        let load = || {
            ManagedUpstream::load(&node.data_dir, &group)
                .map_err(|error| format!("its record of --apply: {error}"))
        };
        let Some(old_site) = load()?.map(|it| it.site) else { return Ok(false) };
        let known_addresses =
            old_site.as_ref().map(|it| it.other_balancers.clone()).unwrap_or_default();
        let site = match grant {
            Some(grant) => {
                let other_balancers = match desired {
                    Some(desired) => {
                        self.verify_balancers(&desired.other_balancers, &known_addresses).await
                    }
                    None => known_addresses,
                };
                let base_site = ManagedSite {
                    other_balancers,
                    ..self.empty_site.get_or_insert_with(|| ManagedSite::empty(grant)).clone()
                };
                let count_certificates = |site: &ManagedSite| {
                    site.domains
                        .iter()
                        .filter(|(domain, certificate)| {
                            certificate.is_some() && grant.domains.names.contains(domain)
                        })
                        .count()
                };
                // A certificate may be missing only because certbot is renewing it right now.
                if count_certificates(&base_site.clone().with_grant(&group, grant))
                    < old_site.as_ref().map_or(0, count_certificates)
                {
                    tokio::time::sleep(RENEWAL_GRACE_PERIOD).await;
                }
                // A domain that moves stays until the site of its new group has it.
                let is_moving = |domain: &Domain| {
                    !grant.domains.names.contains(domain)
                        && SiteGrant::load_others(&group).iter().any(|other| {
                            other.domains.names.contains(domain) && !other.is_serving(domain)
                        })
                };
                let mut site = base_site.with_grant(&group, grant);
                site.domains.extend(
                    old_site
                        .iter()
                        .flat_map(|it| &it.domains)
                        .filter(|(domain, _)| is_moving(domain))
                        .cloned(),
                );
                Some(site)
            }
            None => old_site.clone().map(|site| ManagedSite {
                domains: Vec::new(),
                external_balancer: None,
                is_default_server: false,
                ..site
            }),
        };
        if site == old_site {
            return Ok(false);
        }
        let _lock = managed_upstream::lock(&node.data_dir).map_err(|error| error.to_string())?;
        let stored = load()?
            .map(|upstream| ManagedUpstream { site, ..upstream }.store(&node.data_dir, &group));
        stored.unwrap_or(Ok(())).map(|()| true).map_err(|error| error.to_string())
    }

    /// Returns the addresses at which the other balancers have proved their keys. A balancer that
    /// does not respond keeps its entry from `known_addresses`.
    async fn verify_balancers(
        &mut self,
        other_balancers: &BTreeMap<NodeId, Vec<NodeAddress>>,
        known_addresses: &BTreeMap<NodeId, Vec<IpAddr>>,
    ) -> BTreeMap<NodeId, Vec<IpAddr>> {
        let mut old_proofs = std::mem::take(&mut self.proofs);
        let attempts = other_balancers.iter().map(|(node, addresses)| {
            let reusable_proof =
                old_proofs.remove(node).filter(|(at, tried_addresses, proven_ips)| {
                    tried_addresses == addresses
                        && (!proven_ips.is_empty() || at.elapsed() < KEY_PROOF_RETRY_INTERVAL)
                });
            async move {
                if let Some(proof) = reusable_proof {
                    return (*node, proof);
                }
                let responses =
                    join_all(addresses.iter().map(|it| identify_node(it.as_str()))).await;
                let matching =
                    responses.into_iter().flatten().filter(|(responder, _)| responder == node);
                (
                    *node,
                    (
                        Instant::now(),
                        addresses.clone(),
                        matching.map(|(_, at)| at.ip().to_canonical()).collect(),
                    ),
                )
            }
        });
        self.proofs = join_all(attempts).await.into_iter().collect_map();
        let addresses =
            |(node, (.., proven_ips)): (&NodeId, &(Instant, Vec<NodeAddress>, Vec<IpAddr>))| {
                Some((
                    *node,
                    Some(proven_ips)
                        .filter(|it| !it.is_empty())
                        .or(known_addresses.get(node))?
                        .clone(),
                ))
            };
        self.proofs.iter().filter_map(addresses).collect_map()
    }
}
