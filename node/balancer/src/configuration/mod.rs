//! Configuration of HAProxy: the backend of a group, as the mesh knows it.
//!
//! * `syntax`, `settings`, `servers`: what a text says; `files`: the texts of one HAProxy; `edit`: the change of a text
//! * `backend`, `health_check`, `canary`: lines that baton writes; `additions`: those of people among them; `section`: their place in the file
//! * `existing`, `references`: backends of other people
//! * `installation`, `socket`, `hosts`: the HAProxy of this machine
//! * `apply`: changes a running HAProxy, with a `trial`; `reader`: lets the node read it from then on
//! * `handover`, `mandate`: the backend becomes the node's; `relist`, `server_list`: the node changes its servers

mod additions;
mod apply;
mod backend;
mod canary;
mod edit;
mod existing;
pub mod files;
pub(super) mod frontend;
pub(super) mod handover;
mod health_check;
mod hosts;
mod installation;
pub mod mandate;
pub(super) mod reader;
mod references;
pub mod relist;
mod section;
mod server_list;
mod servers;
mod settings;
mod socket;
mod syntax;
#[cfg(test)]
mod tests;
mod trial;

use std::path::{Path, PathBuf};

use super::{reach, state_file};
use baton_api::caller::Caller;
use baton_api::exit::Failed;
use baton_api::view::BalancerView;
use health_check::HealthCheck;
use installation::Installation;

pub use apply::{Applied, RELOAD, apply};
pub use edit::{Edit, Edited, Request};
pub use hosts::lookup;
pub(crate) use hosts::lookup_among;
pub use servers::Lookup;

/// Returns the text of the backend.
pub async fn backend(caller: &Caller, request: &Request) -> Result<String, Failed> {
    let (name, view) = (request.name(), request.view(caller, None).await?);
    let check = HealthCheck { asked: request.httpchk.as_deref(), ..HealthCheck::default() };
    let backend = backend::text(name, &view, &check).map_err(Failed::refused)?;
    Ok(canary::placed(&backend, name, &view, !request.no_cookie).trim_end().to_owned())
}

/// Returns how [`apply`] would change a configuration file.
pub async fn difference(caller: &Caller, request: &Request, file: &Path) -> Result<String, Failed> {
    let haproxy = Installation::of(file)?;
    let before = haproxy.read()?;
    let (view, _) = request.view_for(caller, &haproxy, &before, None).await?;
    let edited = request.edited(caller, &haproxy, &before, &view).await?;
    edited.warnings.iter().for_each(|warning| caller.console.warn(&format!("warning: {warning}")));
    Ok(haproxy.difference(&edited.text))
}

impl Request {
    /// Returns the group. Its servers keep the addresses of an `earlier` view.
    async fn view(
        &self,
        caller: &Caller,
        earlier: Option<&BalancerView>,
    ) -> Result<BalancerView, Failed> {
        let mut view = caller.client.balancer(&self.group).await?;
        view.is_http2 |= self.http2;
        let has = match earlier {
            Some(earlier) => reach::in_view(&BalancerView { read_here: true, ..earlier.clone() }),
            None => reach::in_view(&view),
        };
        reach::readdress(&mut view, &caller.client.nodes().await?, has).await;
        Ok(view)
    }

    /// Returns the group as this HAProxy is to know it, and its stats socket. `own` is the text of its file.
    async fn view_for(
        &self,
        caller: &Caller,
        haproxy: &Installation,
        own: &str,
        earlier: Option<&BalancerView>,
    ) -> Result<(BalancerView, Option<PathBuf>), Failed> {
        let mut view = self.view(caller, earlier).await?;
        view.watched |= reader::can_let_node_read(caller);
        let socket = socket::choose(haproxy, own, &view).await;
        // A node that reads HAProxy, and whose configuration stays, keeps the file beside its own socket.
        if let Some(socket) =
            socket.as_ref().filter(|_| !view.read_here || reader::can_let_node_read(caller))
        {
            view.state_file = state_file::path(socket, &self.group);
        }
        Ok((view, socket))
    }

    /// Returns the file with the group's backend.
    async fn edited(
        &self,
        caller: &Caller,
        haproxy: &Installation,
        before: &str,
        view: &BalancerView,
    ) -> Result<Edited, Failed> {
        let groups = Vec::from_iter(
            caller.client.status().await?.groups.into_iter().map(|group| group.name),
        );
        let lookup = &lookup_among(&caller.client.nodes().await?);
        Edit { request: self, files: &haproxy.files, view, groups: &groups, lookup }
            .of(before)
            .map_err(Failed::refused)
    }
}
