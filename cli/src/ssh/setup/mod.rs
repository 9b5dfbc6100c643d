//! `baton init --with` and `--inventory`: sets up servers over ssh, from the founder or from a laptop.
//!
//! Every step first finds out whether it is done already, so the command can be repeated after any failure.

mod arguments;
mod check;
mod config;
mod founder;
mod host;
mod inventory;
pub mod known;
mod preview;
pub mod server;

use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::view::{GroupView, MeshStatus, list_names};
use baton_base::id::NodeName;
use baton_mesh::trust::certificate::MemberRole;
use baton_mesh::trust::credential::{Rights, Scope};
use futures::{StreamExt as _, stream};
use serde::Serialize;

use super::login::Login;
use super::mesh::{LOOK_EVERY, Mesh, Step};
use crate::laptop::projects::ENTRIES_MAX;
use crate::options::shared::Shared;
use crate::package::{Offer, System};
use crate::ssh::Remote;
use crate::terminal::output::{Format, print_line, show};
pub use arguments::Servers;
use config::Written;
use host::Host;

/// Number of servers that are set up at the same time. All get the package from this server.
const SERVERS_AT_ONCE: usize = 8;

/// Time in which a daemon that has just started joins the groups of its configuration.
const GROUPS_WITHIN: Duration = Duration::from_secs(8);

/// Next step if no server says yet what it runs.
const NEXT: &str = "next, in your project's directory: baton new. Or, if your service runs under systemd already: baton adopt UNIT -g GROUP (for a \
                    container: --container NAME)";

/// Runs tasks, a few at a time. Returns the results and the failures, both in the order of the tasks.
async fn run_all<T, F>(tasks: Vec<F>) -> (Vec<T>, Vec<CommandError>)
where
    T: Send + 'static,
    F: Future<Output = Result<T, CommandError>> + Send + 'static,
{
    let run =
        |task| async { tokio::spawn(task).await.unwrap_or_else(|it| Err(CommandError::error(it))) };
    let ended: Vec<_> = stream::iter(tasks).map(run).buffered(SERVERS_AT_ONCE).collect().await;
    let (mut results, mut failures) = (Vec::new(), Vec::new());
    for end in ended {
        match end {
            Ok(result) => results.push(result),
            Err(failed) => failures.push(failed),
        }
    }
    (results, failures)
}

/// Servers that accept commands.
pub struct Connected {
    offer: Arc<Offer>,
    /// Names of this server in the inventory.
    here: Vec<Host>,
    servers: Vec<(Host, Arc<Remote>)>,
    /// Server on which a laptop has founded the mesh.
    founder: Option<Joined>,
    /// Whether the new members get keys for orders.
    gives_keys: bool,
    /// Whether this machine stays outside the mesh.
    is_from_laptop: bool,
}

#[derive(Serialize)]
struct Completed {
    mesh: Option<String>,
    members: usize,
    voters: Vec<String>,
    /// Number of voters that may fail.
    voters_to_spare: usize,
    /// Hosts on which anything was changed.
    changed: Vec<String>,
}

impl Connected {
    /// Says whether the new members get keys for orders.
    pub fn with_keys(self, gives_keys: bool) -> Self {
        Self { gives_keys, ..self }
    }

    /// Returns the id that the first machine has in the mesh, if it is a member.
    pub async fn member_id(&self, mesh: &Mesh) -> Result<Option<String>, CommandError> {
        match self.servers.first() {
            Some((_, remote)) if server::is_member(mesh, remote).await? => {
                Ok(server::status(remote)?.map(|it| it.id))
            }
            Some(_) => Ok(None),
            None => Ok(Some(mesh.status().await?.id)),
        }
    }

    /// Writes the configuration that an inventory has for this server. Returns whether the daemon must read it.
    pub fn configure_here(&self, shared: &Shared) -> Result<bool, CommandError> {
        let mut is_new = false;
        for host in &self.here {
            tell(shared, host, "this server");
            is_new |= configure(shared, host, None)?;
        }
        Ok(is_new)
    }

    /// Installs baton on each server and lets it into the mesh.
    async fn join_all(
        self,
        shared: &Shared,
        mesh: &Mesh,
    ) -> Result<(Vec<Joined>, MeshStatus), CommandError> {
        let Self { offer, servers, founder, gives_keys, .. } = self;
        let set_up = |(host, remote)| {
            set_up((shared.clone(), mesh.clone()), Arc::clone(&offer), host, remote)
        };
        let (mut servers, failures) = run_all(servers.into_iter().map(set_up).collect()).await;
        if let Some(exit) = failures.first().map(|failed| failed.exit) {
            let lines: Vec<_> = failures.into_iter().map(|failed| failed.message).collect();
            let message = format!("{}\nThen repeat this command", lines.join("\n"));
            return Err(CommandError { message, exit });
        }
        // A laptop deploys through the first members, whichever of them answers.
        let deployers = if founder.is_some() { ENTRIES_MAX } else { 0 };
        servers.splice(..0, founder);
        let mut silent = mesh.status().await?.silent.unwrap_or_default();
        if !silent.is_empty() {
            let own = logins(&servers)?;
            silent.retain(|name| own.iter().all(|(own, _)| own != name));
        }
        // A server is often added because another one has died.
        let complete = || {
            if silent.is_empty() { Step::Complete } else { Step::CompleteWithout(silent.clone()) }
        };
        let completed = mesh.take(complete()).await;
        // Also if a server is not reached from everywhere: a person corrects that without repeating this command.
        let keyed = if gives_keys { servers.as_slice() } else { &[] };
        let status = match (give_keys(shared, mesh, keyed, deployers).await, completed) {
            (Ok(true), _) => mesh.take(complete()).await?,
            (Ok(false), completed) => completed?,
            // The first failure explains the second one.
            (Err(_), Err(failed)) | (Err(failed), Ok(_)) => return Err(failed),
        };
        Ok((servers, status))
    }

    /// Lets the servers into the mesh, and returns the name that each has there, with the way to it.
    pub async fn add(
        self,
        shared: &Shared,
        mesh: &Mesh,
    ) -> Result<Vec<(NodeName, Mesh)>, CommandError> {
        let has_this_one = !self.here.is_empty();
        let (servers, status) = self.join_all(shared, mesh).await?;
        let logins = logins(&servers)?;
        let members = Vec::from_iter(
            servers
                .iter()
                .filter(|it| it.host.role == MemberRole::Member)
                .map(|it| it.host.login.clone()),
        );
        let here = status.node.filter(|_| has_this_one).map(|it| (it, Mesh::Here(shared.clone())));
        let others = logins
            .iter()
            .zip(servers)
            .map(|((name, _), it)| (name.clone(), Mesh::There(it.remote)));
        let names = here
            .into_iter()
            .chain(others)
            .map(|(name, access)| Ok((name.parse().map_err(CommandError::error)?, access)))
            .collect();
        if let Some(laptop) = &shared.laptop {
            laptop.note(|project| {
                project.logins.extend(logins);
                members.into_iter().for_each(|it| project.enlist(it));
            })?;
        }
        names
    }

    /// Lets the servers into the mesh, and says what comes next.
    pub async fn set_up(self, shared: &Shared, mesh: &Mesh) -> CommandResult {
        let (servers, status) = self.join_all(shared, mesh).await?;
        if let Mesh::There(_) = mesh {
            founder::remember(shared, &servers)?;
        }
        let changed = servers.into_iter().filter(|server| server.is_changed);
        let changed = changed.map(|server| server.host.login.host).collect();
        let spare = status.describe_fault_tolerance();
        let reach = match status.silent.as_deref().unwrap_or_default() {
            [] if status.members == 1 => "the mesh has one server".to_owned(),
            [] => format!("all {} servers reach each other", status.members),
            silent => {
                format!("no answer from {}; the other servers reach each other", list_names(silent))
            }
        };
        let MeshStatus { mesh: name, members, voters, voters_to_spare, groups, id, .. } = status;
        let next = match groups.first() {
            Some(group) => next_step(group, &without_group(mesh, &id).await?.join(", ")),
            None => NEXT.to_owned(),
        };
        let completed = Completed { mesh: name, members, voters, voters_to_spare, changed };
        show(shared.output, &completed, |it| {
            format!("{reach}\nvoters: {} ({spare})\n{next}", it.voters.join(", "))
        });
        Ok(Exit::Done)
    }
}

/// Returns the members that are in no group, after they have had time to join theirs. The founder is left out, as it need not run a service.
async fn without_group(mesh: &Mesh, founder: &str) -> Result<Vec<String>, CommandError> {
    let until = Instant::now() + GROUPS_WITHIN;
    loop {
        let mut nodes = mesh.nodes().await?;
        nodes.retain(|node| {
            node.id != founder && node.role == MemberRole::Member && node.groups.is_empty()
        });
        if nodes.is_empty() || Instant::now() >= until {
            return Ok(nodes.into_iter().map(|node| node.name).collect());
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

fn next_step(
    GroupView { name, version, settings, watchers, .. }: &GroupView,
    idle: &str,
) -> String {
    if !idle.is_empty() && settings.defined {
        return format!(
            "in no group yet: {idle}\nnext: baton server add {} -g {name}",
            idle.replace(", ", " ")
        );
    }
    if !idle.is_empty() {
        return format!(
            "in no group yet: {idle}\nnext: baton server add {} -g {name} --like SERVER",
            idle.replace(", ", " ")
        );
    }
    match version {
        None => format!("next: baton deploy DIRECTORY -g {name}"),
        Some(_) if settings.defined => format!(
            "new servers install the present release\nto give {name} a {}balancer: baton group create {name} --balancer SERVER",
            if watchers.is_empty() { "" } else { "further " }
        ),
        Some(_) => format!(
            "new servers install the present release\nnext, beside the balancer: baton lb haproxy -g {name} --apply /etc/haproxy/haproxy.cfg, or: baton lb nginx -g {name} --apply"
        ),
    }
}

/// Server in the mesh.
struct Joined {
    host: Host,
    remote: Arc<Remote>,
    is_changed: bool,
}

/// Returns the login of each server, by its name in the mesh.
fn logins(servers: &[Joined]) -> Result<Vec<(String, Login)>, CommandError> {
    servers.iter().map(|it| Ok((server::name(&it.remote)?, it.host.login.clone()))).collect()
}

/// Installs baton on a server. Returns whether it was missing.
fn install(
    shared: &Shared,
    offer: &Offer,
    host: &Host,
    remote: &Remote,
) -> Result<bool, CommandError> {
    let system = System::of(remote)?;
    let package = offer.choose(&remote.host, &system)?;
    let installed = server::install(remote, &system, package)?;
    let state = if installed { "installed" } else { "was installed already" };
    tell(shared, host, &format!("baton {} {state}", package.version));
    Ok(installed)
}

/// Installs baton on a server, configures it, and lets the server into the mesh.
async fn set_up(
    (shared, mesh): (Shared, Mesh),
    offer: Arc<Offer>,
    host: Host,
    remote: Arc<Remote>,
) -> Result<Joined, CommandError> {
    let installed = install(&shared, &offer, &host, &remote)?;
    // This refuses a server of another mesh, whose configuration is not to be changed.
    let was_member = server::is_member(&mesh, &remote).await?;
    let configured = configure(&shared, &host, Some(&remote))?;
    if was_member {
        tell(&shared, &host, "was in the mesh already");
    } else {
        server::join(&mesh, &remote, host.role).await?;
        tell(&shared, &host, &format!("joined as a {}", host.role));
    }
    Ok(Joined { host, remote, is_changed: configured || installed || !was_member })
}

/// Gives the members a key for orders, and the first `deployers` of them one that signs releases, too. Returns whether any server got one.
///
/// The new key restarts the daemon, so the voters must have been chosen before: if a server restarts while it becomes a
/// voter, the next attempt is half a minute later.
async fn give_keys(
    shared: &Shared,
    mesh: &Mesh,
    servers: &[Joined],
    deployers: usize,
) -> Result<bool, CommandError> {
    let mut is_new = false;
    for (number, Joined { host, remote, .. }) in
        servers.iter().filter(|it| it.host.role == MemberRole::Member).enumerate()
    {
        let (rights, words) = match number < deployers {
            true => {
                (Rights::all(), "may deploy and manage all groups, in place of the first server")
            }
            false => {
                (Rights::for_commands(Scope::All), "may manage all groups, for example roll back")
            }
        };
        if server::give_key(mesh, remote, rights).await? {
            tell(shared, host, words);
            is_new = true;
        }
    }
    Ok(is_new)
}

/// Writes the configuration that an inventory has for a server. Returns whether it is new.
fn configure(shared: &Shared, host: &Host, server: Option<&Remote>) -> Result<bool, CommandError> {
    let written =
        host.config.as_ref().map_or(Ok(Written::Same), |text| config::write(server, text))?;
    if let Some((server, name)) = server.zip(host.name.as_ref())
        && check::give_name(server, name)?
    {
        tell(shared, host, &format!("is called {name}, because another server has its host name"));
    }
    match written {
        Written::New => tell(shared, host, "configured as in the inventory"),
        Written::Kept => {
            tell(shared, host, "keeps its /etc/baton/node.toml, which differs from the inventory");
        }
        Written::Same => {}
    }
    Ok(written == Written::New)
}

fn tell(shared: &Shared, host: &Host, what: &str) {
    if shared.output == Format::Text {
        print_line(&format!("{}: {what}", host.login.host));
    }
}
