//! Configuration of HAProxy: the backend of a group, as the mesh knows it.
//!
//! * `backend`, `health_check`, `canary`: lines that baton writes; `additions`: those of people among them; `section`: their place in the file; `existing`: backends of other people
//! * `installation`, `settings`, `socket`: what the files of this HAProxy say
//! * `apply`: changes a running HAProxy, with a `trial`; `reader`: lets the node read it from then on

mod additions;
mod apply;
mod backend;
mod canary;
mod existing;
mod health_check;
mod installation;
mod reader;
mod section;
mod settings;
mod socket;
mod trial;

use std::path::{Path, PathBuf};

use baton_protocol::id::GroupName;

use super::state_file;
use crate::api::view::BalancerView;
use crate::caller::Caller;
use crate::exit::Failed;
use health_check::{HealthCheck, chooses_kind};
use installation::Installation;

pub use apply::{Applied, RELOAD, apply};

/// Backend that a person wants for a group.
#[derive(Clone, Debug)]
pub struct Request {
    /// Group whose servers the backend contains.
    pub group: GroupName,
    /// Name of the backend. Without one, it is the backend that has the group's servers, or else the name of the group.
    pub backend: Option<String>,
    /// Path, or method and path, for an HTTP check in a backend that baton writes.
    pub httpchk: Option<String>,
    /// Whether a backend that baton writes speaks HTTP/2 to its servers, even if their release is not probed by gRPC.
    pub http2: bool,
    /// Whether a group with canaries gets no cookie.
    pub no_cookie: bool,
    /// Command that makes HAProxy load its configuration; `None` if the backend is only shown.
    pub reload: Option<String>,
}

/// Returns the text of the backend.
pub async fn backend(caller: &Caller, request: &Request) -> Result<String, Failed> {
    let (name, view) = (request.name(), request.view(caller).await?);
    let check = HealthCheck { asked: request.httpchk.as_deref(), ..HealthCheck::default() };
    let backend = backend::text(name, &view, &check).map_err(Failed::refused)?;
    Ok(canary::placed(&backend, name, &view, !request.no_cookie).trim_end().to_owned())
}

/// Returns how [`apply`] would change a configuration file.
pub async fn difference(caller: &Caller, request: &Request, file: &Path) -> Result<String, Failed> {
    let haproxy = Installation::of(file)?;
    let before = haproxy.read()?;
    let (view, _) = request.view_for(caller, &haproxy, &before).await?;
    Ok(section::difference(&before, &request.changed(&haproxy, &before, &view)?.1))
}

impl Request {
    fn name(&self) -> &str {
        self.backend.as_deref().unwrap_or(self.group.as_str())
    }

    async fn view(&self, caller: &Caller) -> Result<BalancerView, Failed> {
        let mut view = caller.client.balancer(&self.group).await?;
        view.is_http2 |= self.http2;
        view.watched |= self.reload.is_some() && reader::can_let_node_read(caller);
        Ok(view)
    }

    /// Returns the group as this HAProxy is to know it, and its stats socket. `own` is the text of its file.
    async fn view_for(
        &self,
        caller: &Caller,
        haproxy: &Installation,
        own: &str,
    ) -> Result<(BalancerView, Option<PathBuf>), Failed> {
        let mut view = self.view(caller).await?;
        let socket = socket::choose(haproxy, own, &view).await;
        // A node that reads HAProxy, and whose configuration stays, keeps the file beside its own socket.
        if let Some(socket) =
            socket.as_ref().filter(|_| !view.read_here || reader::can_let_node_read(caller))
        {
            view.state_file = state_file::path(socket, &self.group);
        }
        Ok((view, socket))
    }

    /// Returns the name of the group's backend, and the text of the file with it.
    fn changed(
        &self,
        haproxy: &Installation,
        before: &str,
        view: &BalancerView,
    ) -> Result<(String, String), Failed> {
        let name = self.name();
        // This refuses a group whose servers have no port, also for a backend that somebody else wrote.
        backend::text(name, view, &HealthCheck::default()).map_err(Failed::refused)?;
        let whole = haproxy.whole(before);
        let is_used = existing::is_used(&whole, name);
        // Another backend may have the same servers, such as one for administrators.
        let is_own =
            is_used && (section::exists(before, name) || !existing::has_backend(&whole, name));
        let wanted = if is_own { Some(name) } else { self.backend.as_deref() };
        let existing = existing::with_agents(before, wanted, view).map_err(Failed::refused)?;
        let is_meant = self.backend.is_some() || is_used;
        let (name, after) = match (existing, existing::find_partial(before, view)) {
            (Some(found), _) => found,
            (None, Some(other)) if !is_meant || other == name => {
                return Err(Failed::refused(format!(
                    "the backend {other} has only some servers of {}. To add the others there, repeat this command with --backend {other}",
                    self.group
                )));
            }
            (None, _) => {
                self.check_other_files(haproxy, view, is_meant)?;
                let after = self.with_own_backend(haproxy, before, view);
                (name.to_owned(), after.map_err(Failed::refused)?)
            }
        };
        existing::check_references(before, &after, &name).map_err(Failed::refused)?;
        let after = canary::placed(&after, &name, view, !self.no_cookie);
        Ok((name, after))
    }

    /// Refuses to add a backend if another file has one of its name, or the one that is meant.
    fn check_other_files(
        &self,
        haproxy: &Installation,
        view: &BalancerView,
        is_meant: bool,
    ) -> Result<(), Failed> {
        for (path, text) in haproxy.others() {
            let named = existing::has_backend(text, self.name()).then(|| self.name().to_owned());
            if let Some(name) = named.or(existing::find_partial(text, view).filter(|_| !is_meant)) {
                return Err(Failed::refused(format!(
                    "the backend {name} is in {}, which HAProxy loads, too. Repeat this command with that file",
                    path.display()
                )));
            }
        }
        Ok(())
    }

    /// Returns the text of the file with the backend that baton writes.
    fn with_own_backend(
        &self,
        haproxy: &Installation,
        before: &str,
        view: &BalancerView,
    ) -> Result<String, String> {
        let (name, head) = (self.name(), format!("backend {}\n", self.name()));
        // An empty backend shows which settings the real one would inherit at its place.
        let empty = haproxy.whole(&section::placed(before, name, &head)?);
        let (lines, present): (Vec<_>, Vec<_>) =
            (empty.lines().collect(), before.lines().collect());
        let place = existing::lines_of(&lines, name).unwrap_or_default().start;
        let own = existing::lines_of(&present, name).and_then(|own| present.get(own));
        let check = HealthCheck {
            asked: self.httpchk.as_deref(),
            present: section::inside(own.unwrap_or_default(), name),
            ready_path: view.check_path.as_deref(),
            is_inherited: settings::defaults(&lines, place).into_iter().any(chooses_kind),
        };
        let mut text = backend::text(name, view, &check)?;
        let has_mode = text.lines().any(|line| existing::words(line).next() == Some("mode"));
        if !has_mode && settings::lacks_http_mode(&empty, name) {
            text.insert_str(head.len(), "    mode http\n");
        }
        section::placed(before, name, &text)
    }
}
