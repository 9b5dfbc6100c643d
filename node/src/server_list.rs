//! Keeps the server list of each balancer backend in step with the members of its group. This loop
//! runs on a node beside a balancer.
//!
//! `protocol` chooses the list, and `balancer/` edits the file. A member's address is listed only
//! after the member has proved its key at that address.
//!
//! The list is not in the log: each such node derives it from the members of the group.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use baton_agent::server_list::{
    ListCandidate, ListDebouncer, ServerList, ServerListBlocker, allowed_ports, next_list,
};
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId, NodeName};
use baton_base::time::Instant;
use baton_mesh::membership::NodeAddress;
use baton_operations::address_choice::AddressPreference;
use baton_traffic::balancer::ports::Ports;
use futures::StreamExt as _;

use crate::driver::NodeHandle;
use baton_api::client::ApiClient;
use baton_api::fix::Fix;
use baton_api::shell::suggest;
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
    let update_loop = async move || {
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
        .spawn(move || runtime.block_on(update_loop()))
        .map(drop)
}

/// Keeps the server list of one group up to date.
struct ServerListUpdater {
    group: GroupName,
    balancer: BalancerKind,
    debouncer: ListDebouncer,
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
            debouncer: ListDebouncer::default(),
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
        let members = node.inspect(move |state, now| {
            let (mut members, group) = (
                ListCandidate::all_in_group(state.cluster(), &name, &list)?,
                state.cluster().groups().get(&name)?,
            );
            members.retain(|member| !group.has_external_balancer() || member.node == state.id());
            if members.iter().any(|member| !member.has_been_ready)
                && let Some(reading) = state.agent().report(now).balancers.get(&name)
            {
                ListCandidate::add_last_resorts(
                    &mut members,
                    state.cluster(),
                    group,
                    &reading.status,
                );
            }
            let ports = allowed_ports(state.cluster(), state.id(), &name, (&list, &ports));
            let is_shared = group.shared_watchers().any(|it| it != state.id());
            let maintenance = group.maintenance().map(|suspension| suspension.id);
            let settings = (is_shared, maintenance, group.has_affinity());
            state.agent().has_current_log().then_some((members, ports, settings))
        });
        let Some((mut members, ports, (is_shared, maintenance, has_affinity))) =
            members.await.flatten()
        else {
            return Ok(());
        };
        // Only nginx's hashing depends on the address.
        let is_shared = is_shared && self.balancer == BalancerKind::Nginx;
        if (is_shared, maintenance, has_affinity)
            != (upstream.is_shared, upstream.maintenance, upstream.has_affinity)
        {
            let _lock = managed_upstream::lock(data_dir).map_err(|error| error.to_string())?;
            let stored = load()?.map(|current| {
                ManagedUpstream { is_shared, maintenance, has_affinity, ..current }
                    .store(data_dir, &group)
            });
            return stored.unwrap_or(Ok(())).map_err(|error| error.to_string());
        }
        if !node.balancer.manages_backends {
            return Ok(());
        }
        self.choose_addresses(&mut members, &upstream, &ports).await;
        let proven_ips = self.verify_keys(&members, &upstream.list).await;
        let (new_list, blockers) = next_list((&upstream.list, &ports), &members, &proven_ips);
        let is_due = self.debouncer.is_due(clock::now(), &upstream.list, &new_list);
        self.last_failure.take_if(|_| new_list == upstream.list);
        if !is_due
            && upstream.unverified_edit.is_none()
            && upstream.problems == self.problems(&upstream, &members, &blockers)
        {
            return Ok(());
        }
        let _lock = managed_upstream::lock(data_dir).map_err(|error| error.to_string())?;
        if load()?.as_ref() != Some(&upstream) {
            return Ok(()); // a person has run `--apply` meanwhile
        }
        let mut update = ServerListUpdate { client, data_dir, group: &group, managed: upstream };
        update.undo()?;
        if is_due {
            let change = describe_change(&update.managed.list, &new_list);
            let update_result = match self.balancer {
                BalancerKind::Haproxy => {
                    HaProxyReader::update_servers(&mut update, &new_list).await
                }
                BalancerKind::Nginx => {
                    NginxController::update_servers(&mut update, &new_list).await
                }
            };
            self.last_failure =
                update_result.err().map(|reason| format!("cannot {change}: {reason}"));
            match &self.last_failure {
                None => tracing::info!(%group, change, "the balancer's servers follow the group"),
                Some(_) => self.debouncer.record_failure(clock::now()),
            }
        }
        let problems = self.problems(&update.managed, &members, &blockers);
        for (problem, fix) in problems.iter().filter(|it| !update.managed.problems.contains(it)) {
            tracing::warn!(%group, "{problem}; {fix}");
        }
        update.managed.problems = problems;
        update.store()
    }

    /// For each member with several addresses, chooses the one at which this node reaches it.
    async fn choose_addresses(
        &mut self,
        members: &mut [ListCandidate],
        upstream: &ManagedUpstream,
        ports: &[Ports],
    ) {
        let (now, mut old_choices) = (clock::now(), std::mem::take(&mut self.choices));
        let preference = if upstream.is_shared {
            AddressPreference::Converge
        } else {
            AddressPreference::KeepCurrent
        };
        // A member that cannot get into the list must not make this node connect to an address of
        // its choice.
        let may_be_listed = |member: &ListCandidate| {
            (member.is_admitted || member.entry_in(&upstream.list).is_some())
                && ports.iter().any(|known| known.service == member.ports.service)
        };
        let attempts = members
            .iter_mut()
            .filter(|member| member.announced_addresses.len() > 1 && may_be_listed(member))
            .map(|member| {
                let recent_choice = old_choices.remove(&member.node).filter(|(at, chosen)| {
                    member.announced_addresses.contains(chosen) && now.since(*at) < KEY_PROOF_TTL
                });
                async move {
                    let choice = match recent_choice {
                        Some(choice) => choice,
                        None => {
                            let announced = member
                                .announced_addresses
                                .iter()
                                .map(NodeAddress::as_str)
                                .collect();
                            let target =
                                ProbeTarget { node: member.node, announced, ports: member.ports };
                            let address_index = target
                                .choose_address(
                                    member.listed_address_index(&upstream.list),
                                    preference,
                                )
                                .await;
                            (now, member.announced_addresses.get(address_index)?.clone())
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
        let needs_proof = |member: &&ListCandidate| match member.entry_in(list) {
            Some(entry) => {
                Some(&*entry.host) != member.host()
                    || entry.ports != member.ports
                    || entry.host.trim_matches(['[', ']']).parse::<IpAddr>().is_err()
            }
            None => member.is_admitted && member.has_been_ready,
        };
        let (now, mut old_proofs) = (clock::now(), std::mem::take(&mut self.proofs));
        let attempts = members.iter().filter(needs_proof).filter_map(|member| {
            let address = member.address.as_ref()?.to_string();
            let recent_proof = old_proofs
                .remove(&member.node)
                .filter(|(at, tried, _)| *tried == address && now.since(*at) < KEY_PROOF_TTL);
            Some(async move {
                if let Some(proof) = recent_proof {
                    return (member.node, proof);
                }
                let identity =
                    identify_node(&address).await.filter(|(node, _)| *node == member.node);
                (member.node, (now, address, identity.map(|(_, at)| at.ip().to_canonical())))
            })
        });
        self.proofs =
            futures::stream::iter(attempts).buffer_unordered(CONCURRENT_PROOFS_MAX).collect().await;
        self.proofs.iter().filter_map(|(node, (.., ip))| Some((*node, (*ip)?))).collect_map()
    }

    /// Returns each reason why the list differs from the group, with its fix.
    fn problems(
        &self,
        upstream: &ManagedUpstream,
        members: &[ListCandidate],
        blockers: &BTreeMap<NodeName, ServerListBlocker>,
    ) -> Vec<(String, String)> {
        let (group, balancer) = (&self.group, self.balancer.name());
        let apply_command = self.balancer.apply_command(group.as_str(), &upstream.file);
        let problem = |(server, blocker): (&NodeName, &ServerListBlocker)| match blocker {
            ServerListBlocker::NotAdmitted => (
                format!(
                    "{server} has joined {group} by its own configuration, and so does not get into {balancer}"
                ),
                format!("if it belongs there: {}", suggest(Fix::admit(server, group))),
            ),
            ServerListBlocker::OtherPort => (
                format!(
                    "{server} names other ports than the servers of {group} have in {balancer}"
                ),
                format!("if they are right, beside {balancer}: {apply_command}"),
            ),
            ServerListBlocker::Unproven => (
                format!(
                    "{server} does not answer with its key at the address that it has announced ({}), so {balancer} does not get that address",
                    Vec::from_iter(
                        members
                            .iter()
                            .filter(|it| it.name == *server)
                            .flat_map(|it| &it.announced_addresses)
                            .map(NodeAddress::as_str)
                    )
                    .join(", ")
                ),
                format!("for the cause: {}", suggest(Fix::doctor())),
            ),
        };
        let failure = self.last_failure.clone().map(|reason| {
            (reason, format!("correct that, then beside {balancer}: {apply_command}"))
        });
        blockers.iter().map(problem).chain(failure).collect()
    }
}

/// Describes a change, as in "add web3, remove web1".
fn describe_change(old: &ServerList, new: &ServerList) -> String {
    let removals =
        old.keys().filter(|it| !new.contains_key(*it)).map(|name| format!("remove {name}"));
    let additions_and_moves = new.iter().filter_map(|(name, entry)| match old.get(name) {
        None => Some(format!("add {name}")),
        Some(old) => (old != entry).then(|| format!("move {name} to {}", entry.host)),
    });
    Vec::from_iter(additions_and_moves.chain(removals)).join(", ")
}
