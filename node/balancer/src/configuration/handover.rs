//! End of an `--apply`: the node beside HAProxy gets the backend, and keeps its servers up to date from then on.

use baton_base::collect::CollectTree as _;
use baton_rollout::agent::server_list::{ServerList, ServerListEntry};
use baton_rollout::cluster::group::Ports;
use baton_rollout::slot::{SideBySide, Slot};

use super::installation::Installation;
use super::mandate::Mandate;
use super::{Edited, RELOAD, Request, lookup, syntax};
use baton_api::caller::Caller;
use baton_api::exit::Failed;
use baton_api::view::{BalancerView, NodeView};
use baton_host::config::BalancerKind;

/// Writes the mandate, and returns what a person should know if it is the first one. A file that a tool manages gets none.
pub(super) async fn hand_over(
    caller: &Caller,
    request: &Request,
    haproxy: &Installation,
    (view, edited): (&BalancerView, &Edited),
) -> Result<Option<String>, Failed> {
    let (data_dir, group) = (&caller.data_dir, &request.group);
    let failed = |error| Failed::error(format!("{}: {error}", data_dir.display()));
    if !view.may_follow || syntax::manager(&edited.text).is_some() {
        return Mandate::withdraw(data_dir, group).map(|()| None).map_err(failed);
    }
    let list = list_of(view, &caller.client.nodes().await?);
    let is_first = !matches!(Mandate::load(data_dir, group), Ok(Some(_)));
    let mut ports = Vec::from_iter(list.values().map(|entry| entry.ports));
    ports.dedup();
    let mandate = Mandate {
        balancer: BalancerKind::Haproxy,
        server_options: Vec::new(),
        shares: Vec::new(),
        is_shared: false,
        site: None,
        file: haproxy.file.clone(),
        backend: edited.backend.clone(),
        further: edited.further.clone(),
        no_cookie: request.no_cookie,
        reload: request.reload.clone().unwrap_or_else(|| RELOAD.to_owned()),
        ports,
        list,
        untried: None,
        maintenance: None,
        untried_ports: Default::default(),
        problems: Vec::new(),
    };
    mandate.store(data_dir, group).map_err(failed)?;
    Ok(is_first.then(|| {
        format!(
            "this node now adds, moves and removes the servers of {group} in this backend by itself"
        )
    }))
}

/// Returns the servers of a view as a list.
pub fn list_of(view: &BalancerView, nodes: &[NodeView]) -> ServerList {
    let lookup = lookup();
    let entry = |node: &NodeView| {
        let of_slot = |slot: Slot| {
            view.servers.iter().find(|it| it.name == slot.with_name(&node.name).to_string())
        };
        let (first, second) = (of_slot(Slot::First)?, of_slot(Slot::Second).and_then(|it| it.port));
        let ports = Ports {
            service: first.port,
            agent_check: first.agent_port,
            side_by_side: second.map(SideBySide::Port),
        };
        let host = first.host.clone()?;
        let ip = lookup(host.trim_matches(['[', ']'])).first().copied();
        Some((
            node.name.parse().ok()?,
            ServerListEntry { node: node.id.parse().ok()?, host, ip, ports },
        ))
    };
    nodes.iter().filter_map(entry).collect_map()
}
