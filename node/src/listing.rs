//! Loop of the node beside a balancer that lets the servers of each backend follow their group. `protocol` chooses the list, and
//! `balancer/` changes the file.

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
use baton_api::client::Client;
use baton_balancer::Balancer as _;
use baton_balancer::configuration::mandate::{self, Mandate};
use baton_balancer::configuration::relist::Relisting;
use baton_balancer::haproxy::Reader;
use baton_balancer::nginx::Steering;
use baton_balancer::reach::Target;
use baton_host::clock;
use baton_host::config::BalancerKind;
use baton_host::connection::who_answers;

/// Pause between two comparisons of a list with its group.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Pause before a member is asked for its key again at the same host. A name may lead elsewhere by then.
const PROVE_EVERY: Duration = Duration::from_secs(5);

/// Number of members that are asked at once.
const PROOFS_MAX: usize = 32;

/// Starts the loop on a thread of its own, because it waits for the balancer's program and for locks.
pub(crate) fn start(node: NodeHandle, socket: PathBuf) -> std::io::Result<()> {
    if node.balancer.groups().next().is_none() {
        return Ok(());
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let run = async move || {
        let client = Client::Local(socket);
        let mut keepers = Vec::from_iter(node.balancer.groups().map(Keeper::new));
        loop {
            tokio::time::sleep(LOOK_EVERY).await;
            for keeper in &mut keepers {
                let error = keeper.look(&node, &client).await.err();
                if let Some(error) = error.as_ref().filter(|_| error != keeper.logged) {
                    tracing::error!(group = %keeper.group, error, "the balancer's servers do not follow the group");
                }
                keeper.logged = error;
            }
        }
    };
    std::thread::Builder::new()
        .name("listing".to_owned())
        .spawn(move || runtime.block_on(run()))
        .map(drop)
}

/// State of the list of one group.
struct Keeper {
    group: GroupName,
    balancer: BalancerKind,
    batch: ListDebouncer,
    /// Last attempt to find each member at its host: the time, the host, and the address at which its key has answered.
    proofs: BTreeMap<NodeId, (Instant, String, Option<IpAddr>)>,
    /// Last choice among the addresses of each member that has several, with its time.
    choices: BTreeMap<NodeId, (Instant, NodeAddress)>,
    /// Reason why the last change has failed.
    failure: Option<String>,
    logged: Option<String>,
}

impl Keeper {
    fn new((group, balancer): (&GroupName, BalancerKind)) -> Self {
        Self {
            group: group.clone(),
            balancer,
            batch: ListDebouncer::default(),
            proofs: BTreeMap::new(),
            choices: BTreeMap::new(),
            failure: None,
            logged: None,
        }
    }

    async fn look(&mut self, node: &NodeHandle, client: &Client) -> Result<(), String> {
        let (data_dir, group) = (&node.data_dir, self.group.clone());
        let load = || {
            Mandate::load(data_dir, &group)
                .map_err(|error| format!("its record of --apply: {error}"))
        };
        let Some(seen) = load()?.filter(|it| it.balancer == self.balancer) else { return Ok(()) };
        // An old log, as from a restored disk, would remove servers.
        let (name, list, ports) = (group.clone(), seen.list.clone(), seen.ports.clone());
        let members = node.look(move |this, _| {
            let (mut members, group) = (
                ListCandidate::all(this.cluster(), &name, &list)?,
                this.cluster().groups().get(&name)?,
            );
            members.retain(|it| group.external_balancer().is_none() || it.node == this.id());
            let ports = allowed_ports(this.cluster(), this.id(), &name, (&list, &ports));
            let is_shared = group.shared_watchers().any(|it| it != this.id());
            let maintenance = group.maintenance().map(|suspension| suspension.id);
            this.agent().has_current_log().then_some((members, ports, is_shared, maintenance))
        });
        let Some((mut members, ports, is_shared, maintenance)) = members.await.flatten() else {
            return Ok(());
        };
        // Only nginx's hash goes by the address.
        let is_shared = is_shared && self.balancer == BalancerKind::Nginx;
        if (is_shared, maintenance) != (seen.is_shared, seen.maintenance) {
            let _lock = mandate::lock(data_dir).map_err(|error| error.to_string())?;
            let stored =
                load()?.map(|it| Mandate { is_shared, maintenance, ..it }.store(data_dir, &group));
            return stored.unwrap_or(Ok(())).map_err(|error| error.to_string());
        }
        if !node.balancer.follows {
            return Ok(());
        }
        self.choose(&mut members, &seen, &ports).await;
        let proven = self.prove(&members, &seen.list).await;
        let (next, obstacles) = next_list((&seen.list, &ports), &members, &proven);
        let is_due = self.batch.is_due(clock::now(), &seen.list, &next);
        self.failure.take_if(|_| next == seen.list);
        if !is_due
            && seen.untried.is_none()
            && seen.problems == self.problems(&seen, &members, &obstacles)
        {
            return Ok(());
        }
        let _lock = mandate::lock(data_dir).map_err(|error| error.to_string())?;
        if load()?.as_ref() != Some(&seen) {
            return Ok(()); // a person has run `--apply` meanwhile
        }
        let mut backend = Relisting { client, data_dir, group: &group, mandate: seen };
        backend.undo()?;
        if is_due {
            let change = in_words(&backend.mandate.list, &next);
            let changed = match self.balancer {
                BalancerKind::Haproxy => Reader::relist(&mut backend, &next).await,
                BalancerKind::Nginx => Steering::relist(&mut backend, &next).await,
            };
            self.failure = changed.err().map(|why| format!("cannot {change}: {why}"));
            match &self.failure {
                None => tracing::info!(%group, change, "the balancer's servers follow the group"),
                Some(_) => self.batch.record_failure(clock::now()),
            }
        }
        let problems = self.problems(&backend.mandate, &members, &obstacles);
        for (problem, fix) in problems.iter().filter(|it| !backend.mandate.problems.contains(it)) {
            tracing::warn!(%group, "{problem}; {fix}");
        }
        backend.mandate.problems = problems;
        backend.store()
    }

    /// Gives each member that has several addresses the one at which this node reaches it.
    async fn choose(&mut self, members: &mut [ListCandidate], mandate: &Mandate, ports: &[Ports]) {
        let (now, mut earlier) = (clock::now(), std::mem::take(&mut self.choices));
        let claim = if mandate.is_shared {
            AddressPreference::Converge
        } else {
            AddressPreference::KeepCurrent
        };
        // A member that cannot get into the list is not to make this node connect anywhere.
        let may_be_listed = |it: &ListCandidate| {
            (it.is_admitted || it.listed(&mandate.list).is_some())
                && ports.iter().any(|known| known.service == it.ports.service)
        };
        let attempts = members
            .iter_mut()
            .filter(|it| it.announced.len() > 1 && may_be_listed(it))
            .map(|member| {
                let recent = earlier.remove(&member.node).filter(|(at, chosen)| {
                    member.announced.contains(chosen) && now.since(*at) < PROVE_EVERY
                });
                async move {
                    let choice = match recent {
                        Some(choice) => choice,
                        None => {
                            let announced =
                                member.announced.iter().map(NodeAddress::as_str).collect();
                            let target =
                                Target { node: member.node, announced, ports: member.ports };
                            let at = target
                                .choose(member.listed_address_index(&mandate.list), claim)
                                .await;
                            (now, member.announced.get(at)?.clone())
                        }
                    };
                    member.address = Some(choice.1.clone());
                    Some((member.node, choice))
                }
            });
        let choices = futures::stream::iter(attempts).buffer_unordered(PROOFS_MAX);
        self.choices = choices.filter_map(std::future::ready).collect().await;
    }

    /// Returns the addresses at which members have proved their keys. Those that the list has at their present IP address are not asked.
    async fn prove(
        &mut self,
        members: &[ListCandidate],
        list: &ServerList,
    ) -> BTreeMap<NodeId, IpAddr> {
        let needs_proof = |it: &&ListCandidate| match it.listed(list) {
            Some(entry) => {
                Some(&*entry.host) != it.host()
                    || entry.ports != it.ports
                    || entry.host.trim_matches(['[', ']']).parse::<IpAddr>().is_err()
            }
            None => it.is_admitted && it.has_served,
        };
        let (now, mut earlier) = (clock::now(), std::mem::take(&mut self.proofs));
        let attempts = members.iter().filter(needs_proof).filter_map(|member| {
            let address = member.address.as_ref()?.to_string();
            let recent = earlier
                .remove(&member.node)
                .filter(|(at, tried, _)| *tried == address && now.since(*at) < PROVE_EVERY);
            Some(async move {
                if let Some(proof) = recent {
                    return (member.node, proof);
                }
                let found = who_answers(&address).await.filter(|(node, _)| *node == member.node);
                (member.node, (now, address, found.map(|(_, at)| at.ip().to_canonical())))
            })
        });
        self.proofs = futures::stream::iter(attempts).buffer_unordered(PROOFS_MAX).collect().await;
        self.proofs.iter().filter_map(|(node, (.., ip))| Some((*node, (*ip)?))).collect_map()
    }

    /// Returns each reason why the list differs from the group, with its remedy.
    fn problems(
        &self,
        mandate: &Mandate,
        members: &[ListCandidate],
        obstacles: &BTreeMap<NodeName, ServerListBlocker>,
    ) -> Vec<(String, String)> {
        let (group, balancer) = (&self.group, self.balancer.name());
        let apply = self.balancer.apply_command(group.as_str(), &mandate.file);
        let problem = |(server, obstacle): (&NodeName, &ServerListBlocker)| match obstacle {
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
            .failure
            .clone()
            .map(|why| (why, format!("correct that, then beside {balancer}: {apply}")));
        obstacles.iter().map(problem).chain(failure).collect()
    }
}

/// Describes a change, as in "add web3, remove web1".
fn in_words(old: &ServerList, new: &ServerList) -> String {
    let gone = old.keys().filter(|it| !new.contains_key(*it)).map(|name| format!("remove {name}"));
    let others = new.iter().filter_map(|(name, entry)| match old.get(name) {
        None => Some(format!("add {name}")),
        Some(old) => (old != entry).then(|| format!("move {name} to {}", entry.host)),
    });
    Vec::from_iter(others.chain(gone)).join(", ")
}
