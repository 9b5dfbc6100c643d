//! Loop of the node beside nginx for the domains of its groups. It keeps each site up to date with its certificates and the other
//! balancers, and tells the log how the certificates are. Without a current log, it still gets certificates.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, LogIndex, NodeId};
use baton_mesh::membership::NodeAddress;
use baton_protocol::node::{Node, Operation};
use baton_rollout::cluster::balancers::{CertificateReport, CertificateState, Urgency};
use baton_rollout::cluster::settings::definition::GroupDomains;
use baton_rollout::domain::Domain;
use futures::future::join_all;

use crate::driver::NodeHandle;
use baton_balancer::configuration::mandate::{self, Mandate};
use baton_balancer::domains::keeper::Keeper;
use baton_balancer::domains::{Grant, Site};
use baton_host::config::BalancerKind;
use baton_host::connection::who_answers;

/// Pause between two looks at the domains.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Pause before another balancer is asked for its key again, if it has not answered.
const PROVE_EVERY: Duration = Duration::from_secs(5);

/// Time in which certbot replaces the links to a certificate.
const RENEWED_WITHIN: Duration = Duration::from_secs(1);

/// Time for which certificates wait until the other balancers are known.
const OTHERS_KNOWN_WITHIN: Duration = Duration::from_secs(15);

/// Time for the site of another group to give up a domain.
const MOVES_WITHIN: Duration = Duration::from_secs(30);

/// Starts the loop on a thread of its own, because it waits for locks and for certbot.
pub(crate) fn start(node: NodeHandle) -> std::io::Result<()> {
    let of_nginx = node.balancer.groups().filter(|(_, kind)| *kind == BalancerKind::Nginx);
    let mut fronts = Vec::from_iter(of_nginx.map(|(group, _)| Front::new(&node, group)));
    if fronts.is_empty() {
        return Ok(());
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut run = async move || {
        loop {
            for front in &mut fronts {
                let error = front.look(&node).await.err();
                if let Some(error) = error.as_ref().filter(|_| error != front.logged) {
                    tracing::error!(group = %front.group, error, "the site does not follow its domains");
                }
                front.logged = error;
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    };
    std::thread::Builder::new()
        .name("domains".to_owned())
        .spawn(move || runtime.block_on(run()))
        .map(drop)
}

/// Part of the log for a balancer that an order has named.
struct Wish {
    domains: GroupDomains,
    asked_at: LogIndex,
    reported: CertificateReport,
    /// Other balancers that an order has named. One that has named itself could get certificates for the domains otherwise.
    others: BTreeMap<NodeId, Vec<NodeAddress>>,
}

impl Wish {
    fn of(this: &Node, name: &GroupName) -> Option<Self> {
        let (cluster, me) = (this.cluster(), this.id());
        let group = cluster
            .groups()
            .get(name)
            .filter(|it| it.lists_balancer(me) && this.agent().has_current_log())?;
        let (definition, state) = (group.settings.definition.as_ref()?, &group.balancers);
        let others = definition.balancers.iter().filter(|it| **it != me && !state.off.contains(it));
        Some(Self {
            domains: definition.domains.clone()?,
            asked_at: state.asked_at,
            reported: state.certificates.get(&me).map(|it| it.report.clone()).unwrap_or_default(),
            others: others
                .filter_map(|it| Some((*it, cluster.members().get(it)?.addresses.clone())))
                .collect_map(),
        })
    }
}

/// State of the site of one group.
struct Front {
    group: GroupName,
    keeper: Keeper,
    /// Time since which the site has a grant, and the other balancers are not all known.
    lacks_others_since: Option<Instant>,
    /// Time of the last change of the site.
    changed_at: Instant,
    /// Last order that the keeper knows of.
    asked_at: LogIndex,
    /// Last attempt to find each other balancer: the time, its addresses, and those at which its key has answered.
    proofs: BTreeMap<NodeId, (Instant, Vec<NodeAddress>, Vec<IpAddr>)>,
    /// Site without domains, as this machine and its nginx allow it.
    empty: Option<Site>,
    logged: Option<String>,
}

impl Front {
    fn new(node: &NodeHandle, group: &GroupName) -> Self {
        let keeper = Keeper::new(&node.data_dir, group);
        Self {
            group: group.clone(),
            keeper,
            lacks_others_since: None,
            changed_at: Instant::now(),
            asked_at: LogIndex::default(),
            proofs: BTreeMap::new(),
            empty: None,
            logged: None,
        }
    }

    async fn look(&mut self, node: &NodeHandle) -> Result<(), String> {
        let name = self.group.clone();
        let seen = node.look(move |this, _| {
            (
                Wish::of(this, &name),
                this.agent().has_current_log() && !this.cluster().groups().contains_key(&name),
            )
        });
        let Some((wish, is_removed)) = seen.await else { return Ok(()) };
        if is_removed {
            return self.end(node).await;
        }
        if let Some(wish) =
            wish.as_ref().filter(|it| it.asked_at > self.asked_at.max(it.reported.answers))
        {
            self.asked_at = wish.asked_at;
            self.keeper.hurry();
        }
        let states = self.work(node, wish.as_ref()).await;
        let Some(wish) = wish else { return states.map(drop) };
        let granted = Grant::load(&self.group).ok().flatten().map(|it| it.domains);
        let differs = granted.filter(|it| {
            it.has_own_certificate != wish.domains.has_own_certificate
                || it.names.iter().any(|it| !wish.domains.names.contains(it))
        });
        let state_of = |domain: &Domain| {
            let (urgency, words) = match &states {
                Ok(_) if differs.is_some() => (
                    Urgency::Awaited,
                    format!(
                        "nginx is prepared for other domains or another certificate than {0} has. Run there: baton server prepare -g {0} --domain {1} --certificate {2}",
                        self.group,
                        wish.domains.describe().replace(' ', ""),
                        if wish.domains.has_own_certificate { "FILE" } else { "none" }
                    ),
                ),
                Ok(states) if states.contains_key(domain) => {
                    return states.get(domain).cloned().flatten();
                }
                Ok(_) => (
                    Urgency::Awaited,
                    format!(
                        "nginx has no site for {domain}: baton group set {} --domain {}",
                        self.group,
                        wish.domains.describe().replace(' ', "")
                    ),
                ),
                Err(why) => (Urgency::Overdue, format!("baton cannot look after {domain}: {why}")),
            };
            Some(CertificateState { valid_until: None, trouble: Some((urgency, words)) })
        };
        let domains = wish
            .domains
            .names
            .iter()
            .map(|it| Some((it.clone(), state_of(it)?)))
            .collect::<Option<_>>();
        let report = domains.map(|domains| CertificateReport { answers: wish.asked_at, domains });
        if let Some(report) = report.filter(|it| *it != wish.reported) {
            // The next look repeats a report that has not reached the log.
            let _ = node.operate(Operation::ReportCertificates(self.group.clone(), report)).await;
        }
        states.map(drop)
    }

    /// Ends the site of a removed group with its grant, which a later group of this name must not inherit. A new grant waits for its group.
    async fn end(&mut self, node: &NodeHandle) -> Result<(), String> {
        let site = Mandate::load(&node.data_dir, &self.group).ok().flatten().and_then(|it| it.site);
        if site.is_some_and(|site| site.serves()) {
            Grant::withdraw(&self.group)?;
        }
        self.follow(node, None, None).await.map(drop)
    }

    /// Returns the state of each domain that root has granted; `None` for one whose state is about to change.
    async fn work(
        &mut self,
        node: &NodeHandle,
        wish: Option<&Wish>,
    ) -> Result<BTreeMap<Domain, Option<CertificateState>>, String> {
        let grant = Grant::load(&self.group)?;
        let is_changed = self.follow(node, grant.as_ref(), wish).await?;
        if is_changed {
            self.changed_at = Instant::now();
        }
        // This loop stands still while certbot runs. A site without the other balancers would refuse their challenges for that long.
        let knows_others = wish.is_some() && self.proofs.values().all(|(.., at)| !at.is_empty());
        let since = self.lacks_others_since.unwrap_or_else(Instant::now);
        self.lacks_others_since = (grant.is_some() && !knows_others).then_some(since);
        let awaits_others = !knows_others && since.elapsed() < OTHERS_KNOWN_WITHIN;
        let mut states = BTreeMap::new();
        for (grant, domain) in
            grant.iter().flat_map(|grant| grant.domains.names.iter().map(move |it| (grant, it)))
        {
            // nginx loads a new site first.
            let is_moving = Grant::of_others(&self.group)
                .iter()
                .any(|other| other.is_serving(domain) && self.changed_at.elapsed() < MOVES_WITHIN);
            let state = match is_changed || awaits_others || is_moving {
                true => None,
                false => self.keeper.step(grant, domain).await?,
            };
            states.insert(domain.clone(), state);
        }
        Ok(states)
    }

    /// Stores the site that nginx is to have. Returns whether it has changed.
    async fn follow(
        &mut self,
        node: &NodeHandle,
        grant: Option<&Grant>,
        wish: Option<&Wish>,
    ) -> Result<bool, String> {
        let group = self.group.clone();
        let load = || {
            Mandate::load(&node.data_dir, &group)
                .map_err(|error| format!("its record of --apply: {error}"))
        };
        let Some(before) = load()?.map(|it| it.site) else { return Ok(false) };
        let known = before.as_ref().map(|it| it.others.clone()).unwrap_or_default();
        let site = match grant {
            Some(grant) => {
                let others = match wish {
                    Some(wish) => self.find(&wish.others, &known).await,
                    None => known,
                };
                let empty =
                    Site { others, ..self.empty.get_or_insert_with(|| Site::empty(grant)).clone() };
                let served = |it: &Site| {
                    it.domains
                        .iter()
                        .filter(|(domain, it)| it.is_some() && grant.domains.names.contains(domain))
                        .count()
                };
                if served(&empty.clone().following(&group, grant))
                    < before.as_ref().map_or(0, served)
                {
                    tokio::time::sleep(RENEWED_WITHIN).await;
                }
                // A domain that moves stays until the site of its new group has it.
                let is_on_its_way = |domain: &Domain| {
                    !grant.domains.names.contains(domain)
                        && Grant::of_others(&group).iter().any(|other| {
                            other.domains.names.contains(domain) && !other.is_serving(domain)
                        })
                };
                let mut site = empty.following(&group, grant);
                site.domains.extend(
                    before
                        .iter()
                        .flat_map(|it| &it.domains)
                        .filter(|(domain, _)| is_on_its_way(domain))
                        .cloned(),
                );
                Some(site)
            }
            None => before.clone().map(|it| Site {
                domains: Vec::new(),
                behind: None,
                is_default_server: false,
                ..it
            }),
        };
        if site == before {
            return Ok(false);
        }
        let _lock = mandate::lock(&node.data_dir).map_err(|error| error.to_string())?;
        let stored = load()?.map(|it| Mandate { site, ..it }.store(&node.data_dir, &group));
        stored.unwrap_or(Ok(())).map(|()| true).map_err(|error| error.to_string())
    }

    /// Returns the addresses at which the other balancers have proved their keys. One that does not answer keeps its `known` ones.
    async fn find(
        &mut self,
        others: &BTreeMap<NodeId, Vec<NodeAddress>>,
        known: &BTreeMap<NodeId, Vec<IpAddr>>,
    ) -> BTreeMap<NodeId, Vec<IpAddr>> {
        let mut earlier = std::mem::take(&mut self.proofs);
        let attempts = others.iter().map(|(node, addresses)| {
            let kept = earlier.remove(node).filter(|(at, tried, found)| {
                tried == addresses && (!found.is_empty() || at.elapsed() < PROVE_EVERY)
            });
            async move {
                if let Some(proof) = kept {
                    return (*node, proof);
                }
                let answers = join_all(addresses.iter().map(|it| who_answers(it.as_str()))).await;
                let own = answers.into_iter().flatten().filter(|(who, _)| who == node);
                (
                    *node,
                    (
                        Instant::now(),
                        addresses.clone(),
                        own.map(|(_, at)| at.ip().to_canonical()).collect(),
                    ),
                )
            }
        });
        self.proofs = join_all(attempts).await.into_iter().collect_map();
        let addresses =
            |(node, (.., found)): (&NodeId, &(Instant, Vec<NodeAddress>, Vec<IpAddr>))| {
                Some((*node, Some(found).filter(|it| !it.is_empty()).or(known.get(node))?.clone()))
            };
        self.proofs.iter().filter_map(addresses).collect_map()
    }
}
