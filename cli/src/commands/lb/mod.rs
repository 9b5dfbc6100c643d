//! `baton lb`: the configuration of the load balancer in front of a group, as the mesh knows it.

mod apply;
mod backend;
mod canary;
mod existing;
mod section;

use std::path::{Path, PathBuf};

use baton_node::api::view::{BalancerView, Status};
use baton_protocol::id::GroupName;

use crate::commands::daemon;
use crate::commands::deploy::tell;
use crate::context::Shared;
use crate::exit::{Exit, Failed, Outcome};
use crate::output::{done, print_line};

/// Times that the backend is written if the group changes meanwhile, as just after a restart of its daemons.
const ATTEMPTS_MAX: usize = 3;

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
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Group whose servers the backend contains.
    #[arg(short, long)]
    group: GroupName,
    /// Name of the backend [default: the backend that has the group's servers, or else the name of the group].
    #[arg(long)]
    backend: Option<String>,
    /// Path, or method and path, of HAProxy's health check [default: the release's `ready.http`; without it,
    /// HAProxy only tries to connect].
    #[arg(long)]
    httpchk: Option<String>,
    /// Set no cookie in a group with canaries. Each request may then reach either version.
    #[arg(long)]
    no_cookie: bool,
    /// Show how this configuration file would change, without changing it.
    #[arg(long, value_name = "FILE")]
    diff: Option<PathBuf>,
    /// Write the backend into this configuration file. HAProxy checks the file before it is replaced, and then
    /// loads it. The node on this machine reads HAProxy from then on.
    #[arg(long, value_name = "FILE", conflicts_with = "diff")]
    apply: Option<PathBuf>,
    /// Command that makes HAProxy load its configuration.
    #[arg(
        long,
        env = "BATON_HAPROXY_RELOAD",
        default_value = "systemctl reload-or-restart haproxy"
    )]
    reload: String,
}

/// Prints, compares or applies the backend.
pub async fn run(shared: &Shared, command: Command) -> Outcome {
    let Command::Haproxy(arguments) = command;
    if let Some(file) = &arguments.apply {
        return apply_to(shared, &arguments, file).await;
    }
    let view = arguments.view(shared).await?;
    if let Some(file) = &arguments.diff {
        let before = read(file)?;
        print_line(&section::difference(&before, &arguments.changed(&before, &view)?.1));
    } else {
        print_line(
            canary::placed(
                &arguments.own_backend(&view)?,
                arguments.name(),
                &view,
                !arguments.no_cookie,
            )
            .trim_end(),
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
        view.watched |= self.apply.is_some() && apply::can_let_node_read(shared);
        Ok(view)
    }

    fn own_backend(&self, view: &BalancerView) -> Result<String, Failed> {
        let check_path = self.httpchk.as_deref().or(view.check_path.as_deref());
        backend::text(self.name(), view, check_path).map_err(Failed::refused)
    }

    /// Returns the name of the group's backend, and the configuration with it.
    fn changed(&self, before: &str, view: &BalancerView) -> Result<(String, String), Failed> {
        let (name, own) = (self.name(), self.own_backend(view)?);
        // Another backend may have the same servers, such as one for administrators.
        let is_own = section::exists(before, name) && existing::is_used(before, name);
        let wanted = if is_own { Some(name) } else { self.backend.as_deref() };
        let existing = existing::with_agents(before, wanted, view).map_err(Failed::refused)?;
        let is_meant = self.backend.is_some() || existing::is_used(before, name);
        let (name, after) = match (existing, existing::find_partial(before, view)) {
            (Some(found), _) => found,
            (None, Some(other)) if !is_meant || other == name => {
                return Err(Failed::refused(format!(
                    "the backend {other} has only some servers of {}. To add the others there, repeat this command with --backend {other}",
                    self.group
                )));
            }
            (None, _) => {
                (name.to_owned(), section::placed(before, name, &own).map_err(Failed::refused)?)
            }
        };
        existing::check_references(before, &after, &name).map_err(Failed::refused)?;
        let after = canary::placed(&after, &name, view, !self.no_cookie);
        Ok((name, after))
    }
}

async fn apply_to(shared: &Shared, arguments: &Arguments, file: &Path) -> Outcome {
    let (client, original) = (shared.client(), read(file)?);
    let mut view = arguments.view(shared).await?;
    let was_read = view.read_here;
    for _ in 0..ATTEMPTS_MAX {
        let before = read(file)?;
        let (name, after) = arguments.changed(&before, &view)?;
        let after = with_other_groups(shared, after, file).await?;
        if before != after {
            apply::write(file, &after)?;
            apply::reload(&arguments.reload)?;
        }
        let reads = apply::let_node_read(shared, &arguments.group, &name).await? || view.read_here;
        if reads {
            apply::wait_until_seen(&client, &view).await?;
            apply::wait_until_reported(&client, &arguments.group).await?;
        }
        view = arguments.view(shared).await?;
        if arguments.changed(&after, &view)?.1 == after {
            report(shared, file, &name, [&original, &after], reads && !was_read);
            return Ok(Exit::Done);
        }
    }
    Err(Failed::error(format!(
        "the servers of {} are still changing: repeat this command",
        arguments.group
    )))
}

/// Adds an empty backend for each other group that a frontend names. HAProxy would refuse the whole file without it.
async fn with_other_groups(
    shared: &Shared,
    mut config: String,
    file: &Path,
) -> Result<String, Failed> {
    let status: Status = shared.client().get("/v1/status").await?;
    for name in status.groups.iter().map(|group| &group.name) {
        if existing::is_used(&config, name)
            && existing::lines_of(&config.lines().collect::<Vec<_>>(), name).is_none()
        {
            config = section::placed(&config, name, &format!("backend {name}"))
                .map_err(Failed::refused)?;
            tell(shared, || {
                format!(
                    "backend {name} has no servers yet: baton lb haproxy -g {name} --apply {}",
                    file.display()
                )
            });
        }
    }
    Ok(config)
}

fn report(
    shared: &Shared,
    file: &Path,
    name: &str,
    [before, after]: [&str; 2],
    begins_to_read: bool,
) {
    let state = if before == after { "is unchanged" } else { "was written and loaded" };
    let mut words = format!("{}: backend {name} {state}", file.display());
    if begins_to_read {
        words += "; from now on, baton reads this HAProxy ([balancer] in /etc/baton/node.toml)";
    }
    for (old, new) in existing::renamed(before, after, name) {
        words += &format!("\nserver {old} is now called {new}, like its node");
    }
    for server in existing::list_undrained(after, name) {
        words += &format!(
            "\nwarning: server {server} has no agent-check. If it is a node of the group, its requests fail during restarts"
        );
    }
    if let Some(tool) = existing::manager(after).filter(|_| before != after) {
        words += &format!(
            "\nwarning: {tool} seems to manage this file, and would undo the change. Copy the backend {name} into your template"
        );
    }
    if daemon::systemctl(&["is-active", "haproxy"]).is_ok()
        && daemon::systemctl(&["is-enabled", "haproxy"]).is_err()
    {
        words += "\nwarning: HAProxy does not start at boot: systemctl enable haproxy";
    }
    let is_used = existing::is_used(after, name);
    if !is_used {
        words += &format!(
            "\nwarning: no frontend names this backend, and baton drains no other: requests through another one will fail. Add to \
             your frontend: default_backend {name}"
        );
    }
    done(
        shared.output,
        serde_json::json!({"backend": name, "changed": before != after, "used": is_used}),
        &words,
    );
}

fn read(file: &Path) -> Result<String, Failed> {
    let failed = |error| Failed::refused(format!("{} cannot be read: {error}", file.display()));
    std::fs::read_to_string(file).map_err(failed)
}
