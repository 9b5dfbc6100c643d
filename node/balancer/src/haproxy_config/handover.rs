//! Last step of `--apply`: hands the backend over to the local node, which then keeps its servers
//! up to date.

use baton_agent::server_list::{ServerList, ServerListEntry};
use baton_base::collect::CollectTree as _;
use baton_base::slot::{SideBySide, Slot};
use baton_traffic::balancer::ports::Ports;

use super::installation::HaProxyInstallation;
use super::managed_upstream::ManagedUpstream;
use super::{DEFAULT_RELOAD_COMMAND, EditedConfig, HaProxyRequest, resolver, syntax};
use baton_api::context::ClientContext;
use baton_api::exit::CommandError;
use baton_api::view::{BalancerView, NodeView};
use baton_host::config::BalancerKind;

/// Stores the [`ManagedUpstream`], and returns a note for the admin if the group had none. A file
/// that a tool such as Ansible manages is not handed over.
pub(super) async fn hand_over(
    context: &ClientContext,
    request: &HaProxyRequest,
    haproxy: &HaProxyInstallation,
    (view, edited): (&BalancerView, &EditedConfig),
) -> Result<Option<String>, CommandError> {
    let (data_dir, group) = (&context.data_dir, &request.group);
    let to_error = |error| CommandError::error(format!("{}: {error}", data_dir.display()));
    if !view.may_follow || syntax::managing_tool(&edited.text).is_some() {
        return ManagedUpstream::remove(data_dir, group).map(|()| None).map_err(to_error);
    }
    let list = server_list_from_view(view, &context.client.nodes().await?);
    let is_first = !matches!(ManagedUpstream::load(data_dir, group), Ok(Some(_)));
    let mut ports = Vec::from_iter(list.values().map(|entry| entry.ports));
    ports.dedup();
    let managed = ManagedUpstream {
        balancer: BalancerKind::Haproxy,
        server_options: Vec::new(),
        hash_weights: Vec::new(),
        is_shared: false,
        has_affinity: false,
        site: None,
        file: haproxy.file.clone(),
        backend: edited.backend.clone(),
        extra_backends: edited.extra_backends.clone(),
        no_cookie: request.no_cookie,
        reload: request.reload.clone().unwrap_or_else(|| DEFAULT_RELOAD_COMMAND.to_owned()),
        ports,
        list,
        unverified_edit: None,
        maintenance: None,
        unverified_ports: Default::default(),
        problems: Vec::new(),
    };
    managed.store(data_dir, group).map_err(to_error)?;
    Ok(is_first.then(|| {
        format!(
            "baton now adds, moves and removes the servers of {group} in this backend by itself"
        )
    }))
}

pub fn server_list_from_view(view: &BalancerView, nodes: &[NodeView]) -> ServerList {
    let lookup = resolver();
    let entry = |node: &NodeView| {
        let server_in_slot = |slot: Slot| {
            view.servers.iter().find(|server| server.name == slot.with_name(&node.name).to_string())
        };
        let (first_slot, second_port) =
            (server_in_slot(Slot::First)?, server_in_slot(Slot::Second).and_then(|it| it.port));
        let ports = Ports {
            service: first_slot.port,
            agent_check: first_slot.agent_port,
            side_by_side: second_port.map(SideBySide::Port),
        };
        let host = first_slot.host.clone()?;
        let ip = lookup(host.trim_matches(['[', ']'])).first().copied();
        Some((
            node.name.parse().ok()?,
            ServerListEntry { node: node.id.parse().ok()?, host, ip, ports },
        ))
    };
    nodes.iter().filter_map(entry).collect_map()
}
