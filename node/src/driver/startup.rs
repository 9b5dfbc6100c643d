//! Creates the [`Node`] at startup: by founding a mesh, which happens once, or from the state on
//! disk.

use std::collections::BTreeMap;
use std::path::Path;

use baton_base::collect::CollectTree as _;
use baton_base::disk::{DiskKey, DiskValue};
use baton_base::id::GroupName;
use baton_base::level::Level;
use baton_base::limits::LOG_TAIL_ENTRIES;
use baton_mesh::membership::NodeAddress;
use baton_mesh::swarm::AnnounceTiming;
use baton_protocol::node::{Node, NodeConfig};
use baton_traffic::balancer::ports::Ports;

use super::identity::NodeIdentity;
use super::{NodeError, local_addresses, upgrade_time};
use crate::restore;
use baton_host::clock;
use baton_host::config::{Config, GroupConfig};
use baton_host::keys::{self, KeyFile};
use baton_net::NetHandle;
use baton_service::directory::persist;

pub(super) struct StartedNode {
    pub(super) node: Node,
    /// Whether this start founds the mesh. That is recorded once the first batch is stored.
    pub(super) is_founding: bool,
}

pub(super) fn start_node(
    config: &Config,
    identity: &NodeIdentity,
    net: &NetHandle,
    entries: &BTreeMap<DiskKey, DiskValue>,
) -> Result<StartedNode, NodeError> {
    let is_founding =
        should_found(&config.data_dir, identity, !entries.contains_key(&DiskKey::Incarnation))?;
    let node_config = node_config(config, identity, net)?;
    let (now, wall) = (clock::now(), clock::wall());
    let name = identity.mesh.name.clone();
    let node = match is_founding {
        true => match restore::load_inherited_state(&config.data_dir)? {
            Some(state) => {
                Node::found_mesh_with_state(node_config, (now, wall), name, entries, &state)?
            }
            None => Node::found_mesh(node_config, now, wall, name)?,
        },
        false => Node::start(node_config, now, wall, entries)?,
    };
    Ok(StartedNode { node, is_founding })
}

/// Returns whether the node should found its mesh. It does so only once, because a second log for
/// the same mesh would control the same services.
fn should_found(
    data_dir: &Path,
    identity: &NodeIdentity,
    is_state_empty: bool,
) -> Result<bool, NodeError> {
    let has_root_key = keys::load(data_dir, KeyFile::Root)?.is_some();
    if !has_root_key || !identity.mesh.contacts.voters.nodes.is_empty() {
        return Ok(false);
    }
    if keys::has_founded(data_dir)? {
        return Ok(false);
    }
    if !is_state_empty {
        // The daemon stopped after storing its first batch, but before writing the marker file.
        keys::mark_founded(data_dir)?;
    }
    Ok(is_state_empty)
}

fn node_config(
    config: &Config,
    identity: &NodeIdentity,
    net: &NetHandle,
) -> Result<NodeConfig, NodeError> {
    let parse = |text: &String| text.parse::<NodeAddress>().ok();
    let contact_addresses = identity.mesh.contacts.addresses.iter().chain(&config.bootstrap);
    let bootstrap: Vec<_> = contact_addresses.filter_map(parse).collect();
    let addresses = match config.advertise.is_empty() {
        true => local_addresses::discover(net.listen_addresses(), &bootstrap, &config.data_dir),
        false => config.advertise.iter().filter_map(parse).collect(),
    };
    let seed = keys::random_seed()?;
    let seed = seed.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
    Ok(NodeConfig {
        node: identity.node,
        key: identity.key.clone(),
        operator: identity.signer.clone(),
        recovery_key: keys::load(&config.data_dir, KeyFile::Root)?
            .filter(|it| it.public() == identity.mesh.mesh.0),
        mesh: identity.mesh.mesh,
        certificate: identity.mesh.certificate.clone(),
        boot: clock::boot_id()?,
        level: Level::HIGHEST,
        upgraded_at: upgrade_time::load_or_record(&config.data_dir),
        name: config.name.clone(),
        zone: config.zone.clone(),
        addresses,
        token_voters: identity.mesh.contacts.voters.clone(),
        bootstrap_addresses: bootstrap,
        groups: config
            .groups
            .iter()
            .map(|(name, it)| (name.clone(), ports(config, name, it)))
            .collect_map(),
        watched_groups: config.balancer.groups().map(|(group, _)| group.clone()).collect(),
        gates: config.gates.keys().cloned().collect_set(),
        groups_with_hooks: config.groups_with_hooks().cloned().collect_set(),
        groups_with_activation: config
            .groups
            .iter()
            .filter(|(_, group)| group.has_consumer())
            .map(|(name, _)| name.clone())
            .collect_set(),
        groups_with_check: config
            .groups
            .iter()
            .filter(|(_, group)| baton_service::consumer::is_observed(group))
            .map(|(name, _)| name.clone())
            .collect_set(),
        persist_paths: config
            .groups
            .iter()
            .map(|(name, group)| (name.clone(), persist::reported_paths(&group.unit)))
            .collect_map(),
        fixed_ports: config.sources.fixed_ports(),
        seed,
        log_tail: LOG_TAIL_ENTRIES,
        announce_timing: AnnounceTiming::default(),
        bandwidth: config.bandwidth,
    })
}

/// Returns the ports that a balancer needs. The variable `port` holds the port of the service.
fn ports(config: &Config, name: &GroupName, group: &GroupConfig) -> Ports {
    let port_variable = group.vars.get("port");
    let service = port_variable.and_then(|port| port.parse().ok());
    // A release may use the variable for something else, such as `:8000`, so this is only a
    // warning.
    if let (Some(port), None) = (port_variable, service) {
        tracing::warn!(
            group = %name,
            "the variable port is \"{port}\", and not a number from 1 to 65535: no balancer can be configured for this \
             server, and a drain counts connections only at drain.listen"
        );
    }
    Ports {
        service,
        agent_check: config.agent_check.map(|address| address.port()),
        side_by_side: group.side_by_side(),
    }
}
