//! Keeps the server list of each balancer backend in step with the members of its group. This loop
//! runs on a node beside a balancer.
//!
//! `protocol` chooses the list, and `balancer/` edits the file. A member's address is listed only
//! after the member has proved its key at that address.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId, NodeName};
use baton_base::time::Instant;
use baton_mesh::membership::NodeAddress;
use baton_rollout::agent::address_choice::AddressPreference;
use baton_rollout::agent::server_list::{
    ListCandidate, ListDebouncer, ServerList, ServerListBlocker, allowed_ports, next_list,
};
use baton_rollout::cluster::group::Ports;
use futures::StreamExt as _;

use crate::driver::NodeHandle;
use baton_api::client::ApiClient;
use baton_balancer::LocalBalancer as _;
use baton_balancer::address_probe::ProbeTarget;
use baton_balancer::haproxy::HaProxyReader;
use baton_balancer::haproxy_config::managed_upstream::{self, ManagedUpstream};
use baton_balancer::haproxy_config::update::ServerListUpdate;
use baton_balancer::nginx::NginxController;
use baton_host::clock;
use baton_host::config::BalancerKind;
use baton_host::connection::identify_node;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long the result of a key proof at one host is reused. A host name may resolve differently
/// after that.
const KEY_PROOF_TTL: Duration = Duration::from_secs(5);

const CONCURRENT_PROOFS_MAX: usize = 32;

/// Starts the loop on a dedicated thread, because it blocks on the balancer's binary and on locks.
pub(crate) fn start(node: NodeHandle, socket: PathBuf) -> std::io::Result<()> {
    if node.balancer.groups().next().is_none() {
        return Ok(());
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let run = async move || {
        let client = ApiClient::Local(socket);
        let mut updaters = Vec::from_iter(node.balancer.groups().map(ServerListUpdater::new));
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            for updater in &mut updaters {
                let error = updater.poll(&node, &client).await.err();
                if let Some(error) = error.as_ref().filter(|_| error != updater.last_logged_error) {
                    tracing::error!(group = %updater.group, error, "the balancer's servers do not follow the group");
                }
                updater.last_logged_error = error;
            }
        }
    };
    std::thread::Builder::new()
        .name("listing".to_owned())
        .spawn(move || runtime.block_on(run()))
        .map(drop)
}

/// Keeps the server list of one group up to date.
struct ServerListUpdater {
    group: GroupName,
    balancer: BalancerKind,
    batch: ListDebouncer,
    /// The last attempt to verify each member: when it was made, the host tried, and the IP address
    /// at which the member proved its key.
    proofs: BTreeMap<NodeId, (Instant, String, Option<IpAddr>)>,
    /// The address last chosen for each member that has several, and when it was chosen.
    choices: BTreeMap<NodeId, (Instant, NodeAddress)>,
    /// Why the last change of the list failed.
    last_failure: Option<String>,
    last_logged_error: Option<String>,
}

impl ServerListUpdater {
    fn new((group, balancer): (&GroupName, BalancerKind)) -> Self {
        Self {
            group: group.clone(),
            balancer,
            batch: ListDebouncer::default(),
            proofs: BTreeMap::new(),
            choices: BTreeMap::new(),
            last_failure: None,
            last_logged_error: None,
        }
    }

    async fn poll(&mut self, node: &NodeHandle, client: &ApiClient) -> Result<(), String> {
        let (data_dir, group) = (&node.data_dir, self.group.clone());
        let load = || {
            ManagedUpstream::load(data_dir, &group)
                .map_err(|error| format!("its record of --apply: {error}"))
        };
        let Some(upstream) = load()?.filter(|it| it.balancer == self.balancer) else {
            return Ok(());
        };
        // An outdated log, such as one from a restored disk, would remove servers from the list.
        let (name, list, ports) = (group.clone(), upstream.list.clone(), upstream.ports.clone());
        let members = node.inspect(move |state, _| {
            let (mut members, group) = (
                ListCandidate::all(state.cluster(), &name, &list)?,
                state.cluster().groups().get(&name)?,
            );
            members
                .retain(|member| group.external_balancer().is_none() || member.node == state.id());
            let ports = allowed_ports(state.cluster(), state.id(), &name, (&list, &ports));
            let is_shared = group.shared_watchers().any(|it| it != state.id());
            let maintenance = group.maintenance().map(|suspension| suspension.id);
            state.agent().has_current_log().then_some((members, ports, is_shared, maintenance))
        });
        let Some((mut members, ports, is_shared, maintenance)) = members.await.flatten() else {
            return Ok(());
        };
        // Only nginx's hashing depends on the address.
        let is_shared = is_shared && self.balancer == BalancerKind::Nginx;
        if (is_shared, maintenance) != (upstream.is_shared, upstream.maintenance) {
            let _lock = managed_upstream::lock(data_dir).map_err(|error| error.to_string())?;
            let stored = load()?.map(|current| {
                ManagedUpstream { is_shared, maintenance, ..current }.store(data_dir, &group)
            });
            return stored.unwrap_or(Ok(())).map_err(|error| error.to_string());
        }
        if !node.balancer.manages_backends {
            return Ok(());
        }
        self.choose_addresses(&mut members, &upstream, &ports).await;
        let proven = self.verify_keys(&members, &upstream.list).await;
        let (next, blockers) = next_list((&upstream.list, &ports), &members, &proven);
        let is_due = self.batch.is_due(clock::now(), &upstream.list, &next);
        self.last_failure.take_if(|_| next == upstream.list);
        if !is_due
            && upstream.untried.is_none()
            && upstream.problems == self.problems(&upstream, &members, &blockers)
        {
            return Ok(());
        }
        let _lock = managed_upstream::lock(data_dir).map_err(|error| error.to_string())?;
        if load()?.as_ref() != Some(&upstream) {
            return Ok(()); // a person has run `--apply` meanwhile
        }
        let mut backend = ServerListUpdate { client, data_dir, group: &group, managed: upstream };
        backend.undo()?;
        if is_due {
            let change = describe_change(&backend.managed.list, &next);
            let changed = match self.balancer {
                BalancerKind::Haproxy => HaProxyReader::update_servers(&mut backend, &next).await,
                BalancerKind::Nginx => NginxController::update_servers(&mut backend, &next).await,
            };
            self.last_failure = changed.err().map(|reason| format!("cannot {change}: {reason}"));
            match &self.last_failure {
                None => tracing::info!(%group, change, "the balancer's servers follow the group"),
                Some(_) => self.batch.record_failure(clock::now()),
            }
        }
        let problems = self.problems(&backend.managed, &members, &blockers);
        for (problem, fix) in problems.iter().filter(|it| !backend.managed.problems.contains(it)) {
            tracing::warn!(%group, "{problem}; {fix}");
        }
        backend.managed.problems = problems;
        backend.store()
    }

    /// For each member with several addresses, chooses the one at which this node reaches it.
    async fn choose_addresses(
        &mut self,
        members: &mut [ListCandidate],
        mandate: &ManagedUpstream,
        ports: &[Ports],
    ) {
        let (now, mut earlier) = (clock::now(), std::mem::take(&mut self.choices));
        let claim = if mandate.is_shared {
            AddressPreference::Converge
        } else {
            AddressPreference::KeepCurrent
        };
        // A member that cannot get into the list must not make this node connect to an address of
        // its choice.
        let may_be_listed = |member: &ListCandidate| {
            (member.is_admitted || member.listed(&mandate.list).is_some())
                && ports.iter().any(|known| known.service == member.ports.service)
        };
        let attempts = members
            .iter_mut()
            .filter(|member| member.announced.len() > 1 && may_be_listed(member))
            .map(|member| {
                let recent = earlier.remove(&member.node).filter(|(at, chosen)| {
                    member.announced.contains(chosen) && now.since(*at) < KEY_PROOF_TTL
                });
                async move {
                    let choice = match recent {
                        Some(choice) => choice,
                        None => {
                            let announced =
                                member.announced.iter().map(NodeAddress::as_str).collect();
                            let target =
                                ProbeTarget { node: member.node, announced, ports: member.ports };
                            let at = target
                                .choose_address(member.listed_address_index(&mandate.list), claim)
                                .await;
                            (now, member.announced.get(at)?.clone())
                        }
                    };
                    member.address = Some(choice.1.clone());
                    Some((member.node, choice))
                }
            });
        let choices = futures::stream::iter(attempts).buffer_unordered(CONCURRENT_PROOFS_MAX);
        self.choices = choices.filter_map(std::future::ready).collect().await;
    }

    /// Returns the addresses at which members have proved their keys. Skips members that are
    /// already listed at their current IP address.
    async fn verify_keys(
        &mut self,
        members: &[ListCandidate],
        list: &ServerList,
    ) -> BTreeMap<NodeId, IpAddr> {
        let needs_proof = |member: &&ListCandidate| match member.listed(list) {
            Some(entry) => {
                Some(&*entry.host) != member.host()
                    || entry.ports != member.ports
                    || entry.host.trim_matches(['[', ']']).parse::<IpAddr>().is_err()
            }
            None => member.is_admitted && member.has_served,
        };
        let (now, mut earlier) = (clock::now(), std::mem::take(&mut self.proofs));
        let attempts = members.iter().filter(needs_proof).filter_map(|member| {
            let address = member.address.as_ref()?.to_string();
            let recent = earlier
                .remove(&member.node)
                .filter(|(at, tried, _)| *tried == address && now.since(*at) < KEY_PROOF_TTL);
            Some(async move {
                if let Some(proof) = recent {
                    return (member.node, proof);
                }
                let found = identify_node(&address).await.filter(|(node, _)| *node == member.node);
                (member.node, (now, address, found.map(|(_, at)| at.ip().to_canonical())))
            })
        });
        self.proofs =
            futures::stream::iter(attempts).buffer_unordered(CONCURRENT_PROOFS_MAX).collect().await;
        self.proofs.iter().filter_map(|(node, (.., ip))| Some((*node, (*ip)?))).collect_map()
    }

    /// Returns each reason why the list differs from the group, with its fix.
    fn problems(
        &self,
        mandate: &ManagedUpstream,
        members: &[ListCandidate],
        blockers: &BTreeMap<NodeName, ServerListBlocker>,
    ) -> Vec<(String, String)> {
        let (group, balancer) = (&self.group, self.balancer.name());
        let apply = self.balancer.apply_command(group.as_str(), &mandate.file);
        let problem = |(server, blocker): (&NodeName, &ServerListBlocker)| match blocker {
            ServerListBlocker::NotAdmitted => (
                format!(
                    "{server} has joined {group} by its own configuration, and so does not get into {balancer}"
                ),
                format!("if it belongs there: baton server allow {server} --group {group}"),
            ),
            ServerListBlocker::OtherPort => (
                format!(
                    "{server} names other ports than the servers of {group} have in {balancer}"
                ),
                format!("if they are right, beside {balancer}: {apply}"),
            ),
            ServerListBlocker::Unproven => (
                format!(
                    "{server} does not answer with its key at the address that it has announced ({}), so {balancer} does not get that address",
                    Vec::from_iter(
                        members
                            .iter()
                            .filter(|it| it.name == *server)
                            .flat_map(|it| &it.announced)
                            .map(NodeAddress::as_str)
                    )
                    .join(", ")
                ),
                format!(
                    "on {server}: start baton, open its port to {balancer}'s machine, or correct `advertise`"
                ),
            ),
        };
        let failure = self
            .last_failure
            .clone()
            .map(|reason| (reason, format!("correct that, then beside {balancer}: {apply}")));
        blockers.iter().map(problem).chain(failure).collect()
    }
}

/// Describes a change, as in "add web3, remove web1".
fn describe_change(old: &ServerList, new: &ServerList) -> String {
    let gone = old.keys().filter(|it| !new.contains_key(*it)).map(|name| format!("remove {name}"));
    let others = new.iter().filter_map(|(name, entry)| match old.get(name) {
        None => Some(format!("add {name}")),
        Some(old) => (old != entry).then(|| format!("move {name} to {}", entry.host)),
    });
    Vec::from_iter(others.chain(gone)).join(", ")
}
