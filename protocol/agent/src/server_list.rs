//! Computes a group's server list for the balancer on this node (see the rule "Listing" in
//! `docs/safety.md`).
//!
//! A member gets into the list only if it was admitted to the group, uses the group's ports, and
//! has proved its key, that is, authenticated at its address. Changes are batched, because each one
//! costs a reload of the balancer.

use core::net::IpAddr;
use core::time::Duration;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use baton_base::backoff::Backoff;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId, NodeName};
use baton_base::slot::{SideBySide, Slot};
use baton_base::time::Instant;
use baton_document::ports::slot_ports;
use baton_mesh::membership::NodeAddress;
use baton_rollout::group::state::{Group, MemberState};
use baton_rollout::state::ClusterState;
use baton_traffic::balancer::ports::Ports;
use baton_traffic::balancer::reading::BalancerStatus;

/// How long the desired list must stay unchanged, so that servers that join together cost one
/// reload.
const DEBOUNCE_DELAY: Duration = Duration::from_secs(2);

/// Longest wait for the desired list to stop changing.
const DEBOUNCE_DELAY_MAX: Duration = Duration::from_secs(10);

const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(30), Duration::from_secs(3600));

/// Member of the group that may belong in the server list, according to the replicated log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListCandidate {
    pub node: NodeId,
    pub name: NodeName,
    /// Addresses that the member has announced.
    pub announced_addresses: Vec<NodeAddress>,
    /// The announced address to put in the list. Initially the one that is listed already, or else
    /// the first.
    pub address: Option<NodeAddress>,
    /// Ports that the member has announced.
    pub ports: Ports,
    /// Whether an operator or a join token has admitted the member to this group.
    pub is_admitted: bool,
    /// Whether the member's service has ever been ready. A new member is not listed before that,
    /// because a balancer sends requests to a new server before its first health check.
    pub has_been_ready: bool,
}

/// Server in the balancer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerListEntry {
    pub node: NodeId,
    /// Host as the member has announced it.
    pub host: String,
    /// Address of that host, if it is known.
    pub ip: Option<IpAddr>,
    pub ports: Ports,
}

/// Servers in the balancer, by name.
pub type ServerList = BTreeMap<NodeName, ServerListEntry>;

/// Reason why a member cannot be added to the list, or its entry cannot be updated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServerListBlocker {
    /// The member joined the group only through its own config file; no operator or join token
    /// admitted it.
    NotAdmitted,
    /// The member announces ports that are not among the [`allowed_ports`].
    OtherPort,
    /// The member has not proved its key at its address.
    Unproven,
}

impl ListCandidate {
    /// Returns the candidates of a group, or `None` if there is no such group.
    ///
    /// Besides the members, these are the servers in `list` that have left the group but not the
    /// mesh, unless they were dismissed: after `baton unadopt`, such a server still serves
    /// requests.
    pub fn all_in_group(
        cluster: &ClusterState,
        group_name: &GroupName,
        list: &ServerList,
    ) -> Option<Vec<Self>> {
        let group = cluster.groups().get(group_name)?;
        let is_former_member = |entry: &&ServerListEntry| {
            !group.members.contains_key(&entry.node)
                && !cluster.has_left(entry.node)
                && !group.settings.edits.dismissed.contains(&entry.node)
        };
        let former_members = list.values().filter(is_former_member).filter_map(|entry| {
            let member = cluster.members().get(&entry.node)?;
            Some(Self {
                node: entry.node,
                name: member.name.clone(),
                announced_addresses: member.addresses.clone(),
                address: None,
                ports: entry.ports,
                is_admitted: false,
                has_been_ready: true,
            })
        });
        let members = group.members.iter().filter_map(|(node, membership)| {
            let member = cluster.members().get(node)?;
            Some(Self {
                node: *node,
                name: member.name.clone(),
                announced_addresses: member.addresses.clone(),
                address: None,
                // If both releases share one socket, the balancer sees a single server, so keep
                // `side_by_side` only if it is a second port.
                ports: Ports {
                    side_by_side: membership
                        .ports
                        .side_by_side
                        .filter(|_| membership.ports.has_second_port()),
                    ..membership.ports
                },
                is_admitted: member.is_admitted_to(group_name),
                has_been_ready: membership.state != MemberState::New,
            })
        });
        let with_address = |candidate: Self| Self {
            address: candidate
                .announced_addresses
                .get(candidate.listed_address_index(list).unwrap_or(0))
                .cloned(),
            ..candidate
        };
        Some(members.chain(former_members).map(with_address).collect())
    }

    /// Lets the new members that are held back for a failing page into the list, if the balancer is
    /// seen to send to no server. Their agent-check takes them out again when another server is
    /// back.
    pub fn add_last_resorts(
        members: &mut [Self],
        cluster: &ClusterState,
        group: &Group,
        status: &BalancerStatus,
    ) {
        if matches!(status, BalancerStatus::Seen(servers) if servers.values().all(|it| !it.gets_requests))
        {
            members
                .iter_mut()
                .for_each(|it| it.has_been_ready |= cluster.is_joining(group, it.node));
        }
    }

    /// Returns the index in `announced_addresses` of the address that `list` has for the member.
    pub fn listed_address_index(&self, list: &ServerList) -> Option<usize> {
        let entry = self.entry_in(list)?;
        self.announced_addresses.iter().position(|it| host_of(it.as_str()) == entry.host)
    }

    pub fn host(&self) -> Option<&str> {
        Some(host_of(self.address.as_ref()?.as_str()))
    }

    /// Returns the member's entry. `ip` is what its host resolves to.
    pub fn entry(&self, ip: Option<IpAddr>) -> Option<ServerListEntry> {
        Some(ServerListEntry {
            node: self.node,
            host: self.host()?.to_owned(),
            ip,
            ports: self.ports,
        })
    }

    /// Returns the member's entry in `list`, ignoring an entry of an earlier server with the same
    /// name.
    pub fn entry_in<'a>(&self, list: &'a ServerList) -> Option<&'a ServerListEntry> {
        list.get(&self.name).filter(|entry| entry.node == self.node)
    }
}

/// Returns the host part of `host:port`. An IPv6 host keeps its brackets.
pub fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// Returns the port combinations with which a server may be listed. They are built from the ports
/// that the servers had when an admin handed the list over to baton with `--apply`, those in
/// `list`, and those of the group's definition if it names this `balancer`.
///
/// Behind an external balancer, nginx serves only its local server, so only that server's ports are
/// allowed.
pub fn allowed_ports(
    cluster: &ClusterState,
    balancer: NodeId,
    group: &GroupName,
    (list, handover_ports): (&ServerList, &[Ports]),
) -> Vec<Ports> {
    if let Some(local_member) = cluster
        .groups()
        .get(group)
        .filter(|it| it.has_external_balancer())
        .and_then(|it| it.members.get(&balancer))
    {
        return vec![local_member.ports];
    }
    let layout =
        cluster.groups().get(group).filter(|it| it.lists_balancer(balancer)).map(|it| &it.document);
    // A server's two slots change their ports one at a time, so allow every mix of old and new
    // ports.
    let known_ports = Vec::from_iter(
        handover_ports.iter().copied().chain(list.values().map(|entry| entry.ports)),
    );
    let first_slot_ports = known_ports
        .iter()
        .map(|it| it.service)
        .chain(layout.and_then(|it| it.port).map(Some))
        .collect_set();
    let second_slot_ports = known_ports.iter().map(|it| Slot::Second.pick(slot_ports(*it)));
    let second_slot_ports =
        second_slot_ports.chain([None, layout.and_then(|it| it.second_port)]).collect_set();
    let mut allowed = Vec::new();
    for agent_check in handover_ports.iter().map(|it| it.agent_check).collect_set() {
        for service in &first_slot_ports {
            allowed.extend(second_slot_ports.iter().map(|second| Ports {
                service: *service,
                agent_check,
                side_by_side: second.map(SideBySide::Port),
            }));
        }
    }
    allowed
}

/// Returns the next list, and the reason for each member that is kept out of it or keeps its old
/// entry. `proven_ips` has the address at which each member has just proved its key.
pub fn next_list(
    (list, allowed_ports): (&ServerList, &[Ports]),
    members: &[ListCandidate],
    proven_ips: &BTreeMap<NodeId, IpAddr>,
) -> (ServerList, BTreeMap<NodeName, ServerListBlocker>) {
    let (mut new_list, mut blockers) = (ServerList::new(), BTreeMap::new());
    for member in members
        .iter()
        .filter(|candidate| candidate.has_been_ready || candidate.entry_in(list).is_some())
    {
        let (old_entry, ip) = (member.entry_in(list), proven_ips.get(&member.node).copied());
        let is_unchanged =
            |old: &ServerListEntry| Some(&*old.host) == member.host() && old.ports == member.ports;
        let blocker = match old_entry {
            Some(old) if is_unchanged(old) && ip.is_none() => None,
            None if !member.is_admitted => Some(ServerListBlocker::NotAdmitted),
            _ if !allowed_ports.contains(&member.ports) => Some(ServerListBlocker::OtherPort),
            _ => ip.is_none().then_some(ServerListBlocker::Unproven),
        };
        blockers.extend(blocker.map(|it| (member.name.clone(), it)));
        let new_entry = member.entry(ip).filter(|_| ip.is_some() && blocker.is_none());
        new_list.extend(
            new_entry.or_else(|| old_entry.cloned()).map(|entry| (member.name.clone(), entry)),
        );
    }
    // A new machine may reuse the address of a dead one. The dead server's entry would then send
    // users there under the wrong name.
    let endpoint = |entry: &ServerListEntry| Some((entry.ip?, entry.ports.service));
    let is_proven = |entry: &ServerListEntry| {
        entry.ip.is_some() && proven_ips.get(&entry.node) == entry.ip.as_ref()
    };
    let proven_endpoints =
        new_list.values().filter(|it| is_proven(it)).filter_map(endpoint).collect_set();
    new_list.retain(|_, entry| {
        is_proven(entry) || endpoint(entry).is_none_or(|it| !proven_endpoints.contains(&it))
    });
    // The current list stays if the new one would be empty.
    (if new_list.is_empty() { list.clone() } else { new_list }, blockers)
}

/// Decides when to apply changes to one server list: it batches them, and backs off after a
/// failure.
#[derive(Debug, Default)]
pub struct ListDebouncer(Option<PendingChange>);

#[derive(Debug)]
struct PendingChange {
    list: ServerList,
    first_seen: Instant,
    due_at: Instant,
    retry_backoff: Backoff,
}

impl ListDebouncer {
    /// Returns whether to change the list from `current` to `next` now.
    pub fn is_due(&mut self, now: Instant, current: &ServerList, next: &ServerList) -> bool {
        let previous_change = self.0.take().filter(|_| current != next);
        self.0 = match previous_change {
            Some(pending) if pending.list == *next => Some(pending),
            _ if current == next => None,
            previous_change => {
                let first_seen = previous_change.map_or(now, |it| it.first_seen);
                let due = now.after(DEBOUNCE_DELAY).min(first_seen.after(DEBOUNCE_DELAY_MAX));
                Some(PendingChange {
                    list: next.clone(),
                    first_seen,
                    due_at: due,
                    retry_backoff: RETRY_BACKOFF,
                })
            }
        };
        self.0.as_ref().is_some_and(|pending| now >= pending.due_at)
    }

    /// Records that the change has failed, or was undone.
    pub fn record_failure(&mut self, now: Instant) {
        if let Some(pending) = &mut self.0 {
            pending.due_at = now.after(pending.retry_backoff.fail());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PORTS: Ports = Ports { service: Some(8000), agent_check: Some(7401), side_by_side: None };

    fn member(number: u8, last_octet: u8) -> ListCandidate {
        ListCandidate {
            node: NodeId([number; 32]),
            name: format!("web{number}").parse().unwrap(),
            announced_addresses: Vec::new(),
            address: Some(format!("10.0.0.{last_octet}:7400").parse().unwrap()),
            ports: PORTS,
            is_admitted: true,
            has_been_ready: true,
        }
    }

    fn ip(member: &ListCandidate) -> IpAddr {
        member.host().unwrap().parse().unwrap()
    }

    fn list(members: &[ListCandidate]) -> ServerList {
        members
            .iter()
            .map(|candidate| {
                (candidate.name.clone(), candidate.entry(Some(ip(candidate))).unwrap())
            })
            .collect()
    }

    /// Computes the next list from a list of web1 and web2. `proves` says whether the last of
    /// `members` proves its key.
    fn next(members: &[ListCandidate], proves: bool) -> (ServerList, Vec<ServerListBlocker>) {
        let proven = members.last().filter(|_| proves).map(|it| (it.node, ip(it)));
        let current = list(&[member(1, 1), member(2, 2)]);
        let (list, blockers) =
            next_list((&current, &[PORTS]), members, &proven.into_iter().collect());
        (list, blockers.into_values().collect())
    }

    #[test]
    fn a_server_is_added_moved_and_removed() {
        for members in [
            vec![member(1, 1), member(2, 2), member(3, 3)],
            vec![member(1, 1), ListCandidate { is_admitted: false, ..member(2, 9) }],
            vec![member(1, 1)],
        ] {
            assert_eq!(next(&members, true), (list(&members), vec![]));
        }
    }

    #[test]
    fn new_server_needs_admission_allowed_ports_and_a_proven_address() {
        let (old, new) = ([member(1, 1), member(2, 2)], member(3, 3));
        let database = Ports { service: Some(5432), ..PORTS };
        for (new, proves, blockers) in [
            (
                ListCandidate { is_admitted: false, ..new.clone() },
                true,
                vec![ServerListBlocker::NotAdmitted],
            ),
            (
                ListCandidate { ports: database, ..new.clone() },
                true,
                vec![ServerListBlocker::OtherPort],
            ),
            (new.clone(), false, vec![ServerListBlocker::Unproven]),
            (ListCandidate { has_been_ready: false, ..new }, true, vec![]),
        ] {
            assert_eq!(next(&[&old[..], &[new]].concat(), proves), (list(&old), blockers));
        }
        assert_eq!(
            next(&[member(1, 1), member(2, 9)], false),
            (list(&old), vec![ServerListBlocker::Unproven])
        );
    }

    #[test]
    fn a_name_is_not_inherited_and_a_dead_server_loses_its_address() {
        let heir = ListCandidate { node: NodeId([9; 32]), is_admitted: false, ..member(2, 9) };
        assert_eq!(next(&[member(1, 1), heir], true).0, list(&[member(1, 1)]));
        let reused = next(&[member(1, 1), member(2, 2), member(3, 2)], true).0;
        assert_eq!(reused, list(&[member(1, 1), member(3, 2)]));
    }

    #[test]
    fn the_list_is_never_emptied() {
        assert_eq!(next(&[], false).0.len(), 2);
    }

    #[test]
    fn changes_are_batched_and_a_failed_one_waits() {
        let (mut debouncer, at) =
            (ListDebouncer::default(), |seconds| Instant::ZERO.after(Duration::from_secs(seconds)));
        let list_of = |count: u8| list(&Vec::from_iter((1..=count).map(|it| member(it, it))));
        let due = (0..20)
            .find(|second| debouncer.is_due(at(*second), &list_of(1), &list_of(2 + *second as u8)));
        assert_eq!(due, Some(DEBOUNCE_DELAY_MAX.as_secs()));
        debouncer.record_failure(at(10));
        assert_eq!(
            (10..99).find(|second| debouncer.is_due(at(*second), &list_of(1), &list_of(12))),
            Some(40)
        );
        assert!(!debouncer.is_due(at(50), &list_of(12), &list_of(12)));
        assert_eq!(
            (50..99).find(|second| debouncer.is_due(at(*second), &list_of(12), &list_of(3))),
            Some(52)
        );
    }
}
