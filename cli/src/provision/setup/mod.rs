//! `baton init --with` and `--inventory`: installs baton on servers over ssh, and joins them to the
//! mesh. It runs on the founder (the mesh's first server) or on a laptop.
//!
//! Each step first checks whether it is already done, so the command can be repeated after any
//! failure.

pub mod addresses;
mod arguments;
mod check;
mod config;
mod convergence;
mod founder;
mod host;
mod inventory;
mod preview;
pub mod saved_mesh;
pub mod server;

use std::sync::Arc;
use std::time::Duration;

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_api::view::{GroupView, MeshStatus, list_names};
use baton_api::wait::observe_until;
use baton_base::id::NodeName;
use baton_mesh::trust::certificate::MemberRole;
use baton_mesh::trust::credential::{Rights, Scope};
use serde::Serialize;

use super::parallel::run_on_all;
use crate::laptop::projects::ENTRY_SERVERS_MAX;
use crate::options::global::GlobalOptions;
use crate::package::{PackageSet, ServerPlatform};
use crate::ssh::SshSession;
use crate::ssh::login::Login;
use crate::terminal::output::{OutputFormat, print_line, show};
pub use arguments::SetupOptions;
use config::ConfigWriteResult;
use host::SetupHost;

/// How long a daemon that has just started may take to join the groups in its configuration.
const GROUP_JOIN_TIMEOUT: Duration = Duration::from_secs(8);

/// Next step to suggest if the mesh has no group yet.
const NO_GROUP_HINT: &str = "next, in your project's directory: baton new. Or, if your service runs under systemd already: baton adopt UNIT -g GROUP (for a \
                    container: --container NAME)";

/// The servers to set up, after a successful login on each.
pub struct ServerSetup {
    packages: Arc<PackageSet>,
    /// Inventory entries that refer to this machine.
    local_hosts: Vec<SetupHost>,
    servers: Vec<(SetupHost, SshSession)>,
    /// The server on which a laptop has created the mesh.
    founder: Option<JoinedServer>,
    /// Whether the new members get keys for operator commands.
    gives_keys: bool,
    /// Whether this machine stays outside the mesh.
    is_from_laptop: bool,
}

#[derive(Serialize)]
struct SetupSummary {
    mesh: Option<String>,
    members: usize,
    voters: Vec<String>,
    /// Number of voters that may fail.
    voters_to_spare: usize,
    /// Hosts on which anything was changed.
    changed: Vec<String>,
}

impl ServerSetup {
    /// Sets whether the new members get keys for operator commands.
    pub fn with_keys(self, gives_keys: bool) -> Self {
        Self { gives_keys, ..self }
    }

    /// Returns the first machine's node id, if it is a member.
    pub async fn member_id(&self, globals: &GlobalOptions) -> Result<Option<String>, CommandError> {
        match self.servers.first() {
            Some((_, remote)) if server::is_member(globals, remote).await? => {
                Ok(server::status(remote)?.map(|it| it.id))
            }
            Some(_) => Ok(None),
            None => Ok(Some(globals.client().status().await?.id)),
        }
    }

    /// Writes the inventory's configuration for this machine. Returns whether the daemon must
    /// reload it.
    pub fn configure_local(&self, globals: &GlobalOptions) -> Result<bool, CommandError> {
        let mut has_new_config = false;
        for host in &self.local_hosts {
            print_host_status(globals, host, "this server");
            has_new_config |= configure(globals, host, None)?;
        }
        Ok(has_new_config)
    }

    /// Installs baton on each server, and joins it to the mesh.
    async fn join_all(
        self,
        globals: &GlobalOptions,
    ) -> Result<(Vec<JoinedServer>, MeshStatus), CommandError> {
        let Self { packages: package_set, servers, founder, gives_keys, .. } = self;
        if let Some((_, new_server)) = servers.first().filter(|_| founder.is_none()) {
            addresses::keep_for_founder(globals, new_server).await?;
        }
        let set_up =
            |(host, remote)| set_up(globals.clone(), Arc::clone(&package_set), host, remote);
        let tasks = servers.into_iter().map(set_up).collect();
        let mut servers = run_on_all(tasks, "Then repeat this command").await?;
        // A laptop deploys through whichever of the first members responds, so they all need deploy
        // keys.
        let deployer_count = if founder.is_some() { ENTRY_SERVERS_MAX } else { 0 };
        servers.splice(..0, founder);
        let mut unreachable_servers = globals.client().status().await?.silent.unwrap_or_default();
        if !unreachable_servers.is_empty() {
            let new_logins = logins(&servers)?;
            unreachable_servers
                .retain(|name| new_logins.iter().all(|(new_name, _)| new_name != name));
        }
        // Ignore servers that were unreachable before: a server is often added because another one
        // has died.
        let converge = || convergence::wait_until_converged(globals, &unreachable_servers);
        let completion_result = converge().await;
        // Hand out the keys even if some servers cannot reach each other. The admin can fix that
        // without repeating this command.
        let key_recipients = if gives_keys { servers.as_slice() } else { &[] };
        let status =
            match (give_keys(globals, key_recipients, deployer_count).await, completion_result) {
                (Ok(true), _) => converge().await?,
                (Ok(false), completed) => completed?,
                // The first failure explains the second one.
                (Err(_), Err(failed)) | (Err(failed), Ok(_)) => return Err(failed),
            };
        Ok((servers, status))
    }

    /// Joins the servers to the mesh. Returns each one's name there, with the options for calls on it.
    pub async fn add(
        self,
        globals: &GlobalOptions,
    ) -> Result<Vec<(NodeName, GlobalOptions)>, CommandError> {
        let includes_local_server = !self.local_hosts.is_empty();
        let (servers, status) = self.join_all(globals).await?;
        let logins = logins(&servers)?;
        let members = Vec::from_iter(
            servers
                .iter()
                .filter(|it| it.host.role == MemberRole::Member)
                .map(|it| it.host.login.clone()),
        );
        let local_server =
            status.node.filter(|_| includes_local_server).map(|it| (it, globals.clone()));
        let remote_servers = logins
            .iter()
            .zip(servers)
            .map(|((name, _), server)| (name.clone(), globals.on(&server.remote)));
        let added_servers = local_server
            .into_iter()
            .chain(remote_servers)
            .map(|(name, access)| Ok((name.parse().map_err(CommandError::error)?, access)))
            .collect();
        if let Some(laptop) = &globals.laptop {
            laptop.update_project(|project| {
                project.logins.extend(logins);
                members.into_iter().for_each(|it| project.add_entry(it));
            })?;
        }
        added_servers
    }

    /// Joins the servers to the mesh, and prints a summary with the next step.
    pub async fn set_up(self, globals: &GlobalOptions) -> CommandResult {
        let (servers, status) = self.join_all(globals).await?;
        if globals.server.is_some() {
            founder::save_servers(globals, &servers)?;
        }
        let changed = servers.into_iter().filter(|server| server.is_changed);
        let changed = changed.map(|server| server.host.login.host).collect();
        let fault_tolerance = status.describe_fault_tolerance();
        let reachability = match status.silent.as_deref().unwrap_or_default() {
            [] if status.members == 1 => "the mesh has one server".to_owned(),
            [] => format!("all {} servers reach each other", status.members),
            unreachable_servers => {
                format!(
                    "no answer from {}; the other servers reach each other",
                    list_names(unreachable_servers)
                )
            }
        };
        let MeshStatus { mesh: name, members, voters, voters_to_spare, groups, id, .. } = status;
        let next_step_hint = match groups.first() {
            Some(group) => next_step(group, &ungrouped_members(globals, &id).await?.join(", ")),
            None => NO_GROUP_HINT.to_owned(),
        };
        let setup_summary = SetupSummary { mesh: name, members, voters, voters_to_spare, changed };
        show(globals.output, &setup_summary, |summary| {
            format!(
                "{reachability}\nvoters: {} ({fault_tolerance})\n{next_step_hint}",
                summary.voters.join(", ")
            )
        });
        Ok(Exit::Done)
    }
}

/// Returns the members that are in no group, after giving them time to join one. The founder is
/// left out, because it need not run a service.
async fn ungrouped_members(
    globals: &GlobalOptions,
    founder: &str,
) -> Result<Vec<String>, CommandError> {
    let observe = || async {
        let mut nodes = globals.client().nodes().await?;
        nodes.retain(|node| {
            node.id != founder && node.role == MemberRole::Member && node.groups.is_empty()
        });
        Ok(Vec::from_iter(nodes.into_iter().map(|node| node.name)))
    };
    observe_until(GROUP_JOIN_TIMEOUT, observe, |names| names.as_ref().map_or(true, Vec::is_empty))
        .await
}

fn next_step(
    GroupView { name, version, settings, watchers, .. }: &GroupView,
    ungrouped_names: &str,
) -> String {
    if !ungrouped_names.is_empty() && settings.defined {
        return format!(
            "in no group yet: {ungrouped_names}\nnext: {}",
            suggest(Fix::add_server_to(ungrouped_names.replace(", ", " "), name))
        );
    }
    if !ungrouped_names.is_empty() {
        return format!(
            "in no group yet: {ungrouped_names}\nnext: {}",
            suggest(
                Fix::add_server_to(ungrouped_names.replace(", ", " "), name)
                    .option("--like", "SERVER")
            )
        );
    }
    match version {
        None => format!("next: {}", suggest(Fix::deploy("DIRECTORY", name))),
        Some(_) if settings.defined => format!(
            "new servers install the present release\nto give {name} a {}balancer: {}",
            if watchers.is_empty() { "" } else { "further " },
            suggest(Fix::create_group(name).option("--balancer", "SERVER"))
        ),
        Some(_) => format!(
            "new servers install the present release\nnext, beside the balancer: {}, or: {}",
            suggest(Fix::apply_haproxy(name)),
            suggest(Fix::apply_nginx(name))
        ),
    }
}

struct JoinedServer {
    host: SetupHost,
    remote: SshSession,
    is_changed: bool,
}

/// Returns the login of each server, by its name in the mesh.
fn logins(servers: &[JoinedServer]) -> Result<Vec<(String, Login)>, CommandError> {
    servers
        .iter()
        .map(|joined| Ok((server::name(&joined.remote)?, joined.host.login.clone())))
        .collect()
}

/// Installs baton on a server. Returns whether it was missing.
fn install(
    globals: &GlobalOptions,
    packages: &PackageSet,
    host: &SetupHost,
    remote: &SshSession,
) -> Result<bool, CommandError> {
    let platform = ServerPlatform::detect_remote(remote)?;
    let package = packages.choose(&remote.host, &platform)?;
    let installed = server::install(remote, &platform, package)?;
    let state = if installed { "installed" } else { "was installed already" };
    print_host_status(globals, host, &format!("baton {} {state}", package.version));
    Ok(installed)
}

/// Installs baton on a server, configures it, and joins it to the mesh.
async fn set_up(
    globals: GlobalOptions,
    packages: Arc<PackageSet>,
    host: SetupHost,
    remote: SshSession,
) -> Result<JoinedServer, CommandError> {
    let installed = install(&globals, &packages, &host, &remote)?;
    // Check this first: it fails for a server of another mesh, whose configuration must not be
    // changed.
    let was_member = server::is_member(&globals, &remote).await?;
    let has_new_config = configure(&globals, &host, Some(&remote))?
        | addresses::keep_for_server(&globals, &remote).await?;
    if was_member {
        print_host_status(&globals, &host, "was in the mesh already");
    } else {
        server::join(&globals, &remote, host.role).await?;
        print_host_status(&globals, &host, &format!("joined as a {}", host.role));
    }
    Ok(JoinedServer { host, remote, is_changed: has_new_config || installed || !was_member })
}

/// Gives each member a key for operator commands. The keys of the first `deployer_count` members
/// can also sign releases. Returns whether any server got a key.
///
/// A new key restarts the daemon, so call this after the voters are chosen. If a server restarts
/// while it is becoming a voter, the next attempt comes half a minute later.
async fn give_keys(
    globals: &GlobalOptions,
    servers: &[JoinedServer],
    deployer_count: usize,
) -> Result<bool, CommandError> {
    let mut has_given_key = false;
    for (number, JoinedServer { host, remote, .. }) in
        servers.iter().filter(|it| it.host.role == MemberRole::Member).enumerate()
    {
        let (rights, message) = match number < deployer_count {
            true => {
                (Rights::all(), "may deploy and manage all groups, in place of the first server")
            }
            false => {
                (Rights::for_commands(Scope::All), "may manage all groups, for example roll back")
            }
        };
        if server::give_key(globals, remote, rights).await? {
            print_host_status(globals, host, message);
            has_given_key = true;
        }
    }
    Ok(has_given_key)
}

/// Writes the inventory's configuration for a server, and its new name if it needs one. Returns
/// whether the configuration is new.
fn configure(
    globals: &GlobalOptions,
    host: &SetupHost,
    server: Option<&SshSession>,
) -> Result<bool, CommandError> {
    let write_result = host
        .config
        .as_ref()
        .map_or(Ok(ConfigWriteResult::Same), |text| config::write(server, text))?;
    if let Some((server, name)) = server.zip(host.name.as_ref())
        && check::set_name(server, name)?
    {
        print_host_status(
            globals,
            host,
            &format!("is called {name}, because another server has its host name"),
        );
    }
    match write_result {
        ConfigWriteResult::New => {
            print_host_status(globals, host, "configured as in the inventory")
        }
        ConfigWriteResult::Kept => {
            print_host_status(
                globals,
                host,
                "keeps its /etc/baton/node.toml, which differs from the inventory",
            );
        }
        ConfigWriteResult::Same => {}
    }
    Ok(write_result == ConfigWriteResult::New)
}

fn print_host_status(globals: &GlobalOptions, host: &SetupHost, message: &str) {
    print_status(globals, &host.login.host, message);
}

fn print_status(globals: &GlobalOptions, host: &str, message: &str) {
    if globals.output == OutputFormat::Text {
        print_line(&format!("{host}: {message}"));
    }
}
