//! `baton lb`: the configuration of the load balancer in front of a group, as the mesh knows it.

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

use std::path::PathBuf;

use baton_node::api::view::BalancerView;
use baton_node::balancer::state_file;
use baton_protocol::id::GroupName;

use crate::context::Shared;
use crate::exit::{Exit, Failed, Outcome};
use crate::output::print_line;
use health_check::{HealthCheck, chooses_kind};
use installation::Installation;

/// Supported load balancers.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Print a group's backend for HAProxy, or write it into HAProxy's configuration.
    ///
    /// Run it on the machine of the balancer:
    ///
    ///   baton lb haproxy -g web --apply /etc/haproxy/haproxy.cfg
    Haproxy(Arguments),
}

/// Arguments of `baton lb haproxy`.
#[derive(Clone, Debug, clap::Args)]
pub struct Arguments {
    /// Group whose servers the backend contains.
    #[arg(short, long)]
    group: GroupName,
    /// Name of the backend [default: the backend that has the group's servers, or else the name of the group].
    #[arg(long)]
    backend: Option<String>,
    /// Path, or method and path, for an HTTP check in a backend that baton writes [default: the check that the backend has.
    /// In a new one, HAProxy only tries to connect, and baton's agent says whether the service is ready].
    #[arg(long)]
    httpchk: Option<String>,
    /// Set no cookie in a group with canaries. Each request may then reach either version.
    #[arg(long)]
    no_cookie: bool,
    /// Show how this configuration file would change, without changing it.
    #[arg(long, value_name = "FILE")]
    diff: Option<PathBuf>,
    /// Write the backend into this configuration file. HAProxy checks the file before it is replaced, and then
    /// loads it. If its checks then take a healthy server down, the old file is restored. The node on this machine reads HAProxy from then on.
    #[arg(long, value_name = "FILE", conflicts_with = "diff")]
    apply: Option<PathBuf>,
    /// Command that makes HAProxy load its configuration.
    #[arg(long, env = "BATON_HAPROXY_RELOAD", default_value = apply::RELOAD)]
    reload: String,
}

/// Prints, compares or applies the backend.
pub async fn run(shared: &Shared, command: Command) -> Outcome {
    let Command::Haproxy(arguments) = command;
    if let Some(file) = &arguments.apply {
        return apply::run(shared, &arguments, file).await;
    }
    if let Some(file) = &arguments.diff {
        let haproxy = Installation::of(file)?;
        let before = haproxy.read()?;
        let (view, _) = arguments.view_for(shared, &haproxy, &before).await?;
        print_line(&section::difference(&before, &arguments.changed(&haproxy, &before, &view)?.1));
    } else {
        let view = arguments.view(shared).await?;
        let check = HealthCheck { asked: arguments.httpchk.as_deref(), ..HealthCheck::default() };
        let backend = backend::text(arguments.name(), &view, &check).map_err(Failed::refused)?;
        print_line(
            canary::placed(&backend, arguments.name(), &view, !arguments.no_cookie).trim_end(),
        );
    }
    Ok(Exit::Done)
}

impl Arguments {
    fn name(&self) -> &str {
        self.backend.as_deref().unwrap_or(self.group.as_str())
    }

    async fn view(&self, shared: &Shared) -> Result<BalancerView, Failed> {
        let mut view: BalancerView =
            shared.client().get(&format!("/v1/balancers/{}", self.group)).await?;
        view.watched |= self.apply.is_some() && reader::can_let_node_read(shared);
        Ok(view)
    }

    /// Returns the group as this HAProxy is to know it, and its stats socket. `own` is the text of its file.
    async fn view_for(
        &self,
        shared: &Shared,
        haproxy: &Installation,
        own: &str,
    ) -> Result<(BalancerView, Option<PathBuf>), Failed> {
        let mut view = self.view(shared).await?;
        let socket = socket::choose(haproxy, own, &view).await;
        // A node that reads HAProxy, and whose configuration stays, keeps the file beside its own socket.
        if let Some(socket) =
            socket.as_ref().filter(|_| !view.read_here || reader::can_let_node_read(shared))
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
        if settings::lacks_http_mode(&empty, name) {
            text.insert_str(head.len(), "    mode http\n");
        }
        section::placed(before, name, &text)
    }
}
