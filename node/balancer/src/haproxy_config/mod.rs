//! `baton lb haproxy`: writes a group's backend into HAProxy's configuration, and keeps its servers
//! up to date.
//!
//! There are two kinds of backend. A *generated* one stands between baton's marker comments, and
//! baton rewrites it. A *custom* one was written by an admin, and baton only adds what its servers
//! need to be drained.
//!
//! [`BackendEdit`] computes the new text. [`apply`] writes it, reloads HAProxy and verifies the
//! result.

mod additions;
mod apply;
mod backend;
pub(crate) mod cookie;
mod custom_backend;
mod edit;
pub mod files;
pub(super) mod frontend;
pub(super) mod handover;
mod health_check;
mod hosts;
mod installation;
pub mod managed_upstream;
mod markers;
pub(super) mod node_setup;
mod references;
mod server_lines;
mod server_list;
mod settings;
mod socket;
mod syntax;
#[cfg(test)]
mod tests;
mod trial;
pub mod update;

use std::path::{Path, PathBuf};

use super::{address_probe, state_file};
use baton_api::context::ClientContext;
use baton_api::exit::CommandError;
use baton_api::view::BalancerView;
use health_check::HealthCheck;
use installation::HaProxyInstallation;

pub use apply::{BalancerApplyReport, DEFAULT_RELOAD_COMMAND, apply};
pub use edit::{BackendEdit, EditedConfig, HaProxyRequest};
pub use hosts::resolver;
pub(crate) use hosts::resolver_with_nodes;
pub use server_lines::HostResolver;

/// Returns the text of a generated backend for the group.
pub async fn render_backend(
    context: &ClientContext,
    request: &HaProxyRequest,
) -> Result<String, CommandError> {
    let (name, view) = (request.backend_name(), request.fetch_view(context, None).await?);
    let check = HealthCheck { httpchk: request.httpchk.as_deref(), ..HealthCheck::default() };
    let backend = backend::render(name, &view, &check).map_err(CommandError::refused)?;
    Ok(cookie::update_lines(&backend, name, &view, !request.no_cookie).trim_end().to_owned())
}

/// Returns how [`apply`] would change a configuration file.
pub async fn diff(
    context: &ClientContext,
    request: &HaProxyRequest,
    file: &Path,
) -> Result<String, CommandError> {
    let haproxy = HaProxyInstallation::for_file(file)?;
    let file_text = haproxy.read()?;
    let (view, _) = request.fetch_view_and_socket(context, &haproxy, &file_text, None).await?;
    let edited = request.edit_file(context, &haproxy, &file_text, &view).await?;
    edited.warnings.iter().for_each(|warning| context.console.warn(&format!("warning: {warning}")));
    Ok(haproxy.diff(&edited.text))
}

impl HaProxyRequest {
    /// Returns the group's servers at addresses that this machine can reach. They keep their
    /// addresses from `earlier_view` where possible.
    async fn fetch_view(
        &self,
        context: &ClientContext,
        earlier_view: Option<&BalancerView>,
    ) -> Result<BalancerView, CommandError> {
        let mut view = context.client.balancer(&self.group).await?;
        view.is_http2 |= self.http2;
        let is_in_use = match earlier_view {
            Some(earlier) => {
                address_probe::hosts_in_use(&BalancerView { read_here: true, ..earlier.clone() })
            }
            None => address_probe::hosts_in_use(&view),
        };
        address_probe::choose_addresses(&mut view, &context.client.nodes().await?, is_in_use).await;
        Ok(view)
    }

    /// Returns the view of the group for this HAProxy, and its stats socket. `file_text` is the
    /// text of the file to edit.
    async fn fetch_view_and_socket(
        &self,
        context: &ClientContext,
        haproxy: &HaProxyInstallation,
        file_text: &str,
        earlier_view: Option<&BalancerView>,
    ) -> Result<(BalancerView, Option<PathBuf>), CommandError> {
        let mut view = self.fetch_view(context, earlier_view).await?;
        view.watched |= node_setup::can_configure_node(context);
        let socket = socket::choose(haproxy, file_text, &view).await;
        // If the node already reads HAProxy and baton cannot change the node's configuration, the
        // state file stays beside the node's socket.
        if let Some(socket) =
            socket.as_ref().filter(|_| !view.read_here || node_setup::can_configure_node(context))
        {
            view.state_file = state_file::path(socket, &self.group);
        }
        Ok((view, socket))
    }

    /// Returns the file with the group's backend added or updated.
    async fn edit_file(
        &self,
        context: &ClientContext,
        haproxy: &HaProxyInstallation,
        file_text: &str,
        view: &BalancerView,
    ) -> Result<EditedConfig, CommandError> {
        let groups = Vec::from_iter(
            context.client.status().await?.groups.into_iter().map(|group| group.name),
        );
        let lookup = &resolver_with_nodes(&context.client.nodes().await?);
        // `--diff` shows the lines that `--apply` writes once the node reads HAProxy.
        let read_here = view.read_here || node_setup::can_configure_node(context);
        let view = &BalancerView { read_here, ..view.clone() };
        BackendEdit { request: self, files: &haproxy.files, view, groups: &groups, lookup }
            .apply_to(file_text)
            .map_err(CommandError::refused)
    }
}
