//! Options that name the servers to set up, and the first login on each of them.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use baton_api::exit::CommandError;
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_mesh::trust::certificate::MemberRole;
use clap::ArgGroup;

use super::ServerSetup;
use super::host::SetupHost;
use super::inventory::Inventory;
use crate::options::global::GlobalOptions;
use crate::package::PackageSet;
use crate::provision::parallel::run_all;
use crate::provision::root;
use crate::ssh::login::UNKNOWN_HOST_KEY;
use crate::ssh::{Input, SshSession, parse_destination, run_local, sudo_user};

/// Other servers to set up.
#[derive(Debug, clap::Args)]
#[command(group = ArgGroup::new("hosts").args(["members", "witnesses", "inventory"]).multiple(true))]
pub struct SetupOptions {
    /// Server to install baton on over ssh, and to let into the mesh; separate several by commas.
    #[arg(long = "with", value_name = "HOST", value_delimiter = ',', value_parser = parse_destination)]
    members: Vec<String>,
    /// Like --with, for a machine that runs no service, such as the load balancer's. Beside two servers, it is the third voter.
    #[arg(long = "witness", value_name = "HOST", value_delimiter = ',', value_parser = parse_destination)]
    witnesses: Vec<String>,
    /// Ansible inventory that has the servers, or the output of `ansible-inventory --list`. A dash stands for standard
    /// input.
    #[arg(long, value_name = "FILE", conflicts_with = "members")]
    inventory: Option<PathBuf>,
    /// Groups and hosts of the inventory, as for Ansible: web,db1 or 'web*:!web3' [default: all].
    #[arg(long, value_name = "GROUP", value_delimiter = ',', requires = "inventory")]
    limit: Vec<String>,
    /// File to install there instead of this binary: a .deb, an .rpm, a .tar.gz, or a directory with them. Of several, each server gets
    /// the one for its system and CPU.
    #[arg(long, value_name = "FILE", requires = "hosts")]
    package: Vec<PathBuf>,
}

impl SetupOptions {
    /// Logs in to machines that are to become members, and checks their systems and names. Changes
    /// nothing.
    pub async fn connect_and_check(
        globals: &GlobalOptions,
        hosts: Vec<String>,
        package: Vec<PathBuf>,
    ) -> Result<ServerSetup, CommandError> {
        let taken_names =
            Vec::from_iter(globals.client().nodes().await?.into_iter().map(|it| it.name));
        let setup = Self::connect_to_admit(globals, Self::for_members(hosts, package))
            .await?
            .check(&taken_names)?;
        setup.check_names_are_free(globals).await?;
        Ok(setup)
    }

    /// Checks that the server can admit new members, and logs in to the machines that `options` names.
    /// Changes nothing.
    pub async fn connect_to_admit(
        globals: &GlobalOptions,
        options: Self,
    ) -> Result<ServerSetup, CommandError> {
        if !root::can_admit(globals).await? {
            return Err(CommandError::refused(match &globals.server {
                Some(server) => format!(
                    "only the server that founded the mesh can let a new one in, and {0} is another. If the founder is lost: baton --ssh {0} recover",
                    server.host
                ),
                None => format!(
                    "only the server that founded the mesh can let a new one in: run this there. If it is lost: {}",
                    suggest(Fix::recover())
                ),
            }));
        }
        if globals.laptop.is_some() {
            options.connect_from_laptop()
        } else {
            options.connect().await
        }
    }

    /// Returns the options for one host with this role.
    pub fn for_host(host: String, role: MemberRole, package: Vec<PathBuf>) -> Self {
        match role {
            MemberRole::Member => Self::for_members(vec![host], package),
            MemberRole::Witness => {
                Self { witnesses: vec![host], ..Self::for_members(Vec::new(), package) }
            }
        }
    }

    /// Returns the options that `--with` would give for these hosts.
    pub fn for_members(members: Vec<String>, package: Vec<PathBuf>) -> Self {
        Self { members, witnesses: Vec::new(), inventory: None, limit: Vec::new(), package }
    }

    /// Returns whether no other server is named.
    pub fn is_empty(&self) -> bool {
        self.members.is_empty() && self.witnesses.is_empty() && self.inventory.is_none()
    }

    pub fn prepend_members(&mut self, hosts: &[String]) {
        self.members.splice(..0, hosts.iter().cloned());
    }

    /// Like [`Self::connect`], on a laptop. Logs in to one server at a time, because each login may
    /// prompt the user.
    pub fn connect_from_laptop(self) -> Result<ServerSetup, CommandError> {
        let hosts = self.hosts()?;
        let packages = Arc::new(PackageSet::load(&self.package)?);
        let (mut servers, mut failures) = (Vec::new(), Vec::new());
        for host in hosts {
            match SshSession::open(host.login.clone()).and_then(|session| {
                session.sudo_password()?;
                Ok(session)
            }) {
                Ok(remote) => servers.push((host, remote)),
                Err(failed) => failures.push(failed.message),
            }
        }
        match failures.is_empty() {
            true => Ok(ServerSetup {
                packages,
                local_hosts: Vec::new(),
                servers,
                founder: None,
                gives_keys: true,
                is_from_laptop: true,
            }),
            false => {
                Err(CommandError::refused(format!("{}\nNothing was changed", failures.join("\n"))))
            }
        }
    }

    /// Loads the packages and logs in to each server. Changes nothing.
    pub async fn connect(self) -> Result<ServerSetup, CommandError> {
        let hosts = self.hosts()?;
        let packages = Arc::new(PackageSet::load(&self.package)?);
        let (connections, mut failures) = run_all(hosts.into_iter().map(connect).collect()).await;
        let (mut this_machine, mut servers) = (Vec::new(), Vec::new());
        for (host, remote) in connections {
            match remote {
                Some(remote) => servers.push((host, remote)),
                None => {
                    failures.extend(check_founder(&host).err());
                    this_machine.push(host);
                }
            }
        }
        if failures.is_empty() {
            return Ok(ServerSetup {
                packages,
                local_hosts: this_machine,
                servers,
                founder: None,
                gives_keys: true,
                is_from_laptop: false,
            });
        }
        let mut lines: Vec<_> = failures.into_iter().map(|failed| failed.message).collect();
        if lines.iter().filter(|line| line.contains(UNKNOWN_HOST_KEY)).count() > 1 {
            lines.push(known_hosts_advice());
        }
        if self.inventory.is_some() && self.limit.is_empty() && this_machine.is_empty() {
            lines.push(
                "No host of the inventory has the name or an address of this server. If one is this server, leave it \
                 out: --limit '!HOST'"
                    .to_owned(),
            );
        }
        Err(CommandError::refused(format!("{}\nNothing was changed", lines.join("\n"))))
    }

    /// Returns the servers from the options or the inventory, without duplicates.
    fn hosts(&self) -> Result<Vec<SetupHost>, CommandError> {
        let hosts_with_role = |names: &[String], role| {
            names.iter().map(|name| SetupHost::from_destination(name, role)).collect::<Vec<_>>()
        };
        let mut hosts = match &self.inventory {
            Some(path) => Inventory::read(path)?.hosts(&self.limit, &self.witnesses)?,
            None => {
                let members = hosts_with_role(&self.members, MemberRole::Member);
                members
                    .into_iter()
                    .chain(hosts_with_role(&self.witnesses, MemberRole::Witness))
                    .collect()
            }
        };
        let mut seen = BTreeSet::new();
        hosts.retain(|host| seen.insert((host.login.destination.clone(), host.login.port)));
        Ok(hosts)
    }
}

/// Prints ids that together identify one machine. No single id is enough: clones of a virtual
/// machine can share all but the boot id, and containers on one host share the boot id.
const IDENTITY_SCRIPT: &str =
    "cat /etc/machine-id /proc/sys/kernel/hostname /proc/sys/kernel/random/boot_id";

/// Logs in to a server. Returns no session if the server is this machine.
async fn connect(host: SetupHost) -> Result<(SetupHost, Option<SshSession>), CommandError> {
    if tokio::task::block_in_place(|| host.is_local()) {
        return Ok((host, None));
    }
    let remote = SshSession::connect_unattended(host.login.clone())?;
    // An address that is not local may still lead back to this machine.
    let remote_identity = remote.run(IDENTITY_SCRIPT, Input::Empty)?.stdout;
    let is_here = remote_identity == run_local(IDENTITY_SCRIPT, Input::Empty)?.stdout;
    Ok((host, (!is_here).then_some(remote)))
}

/// Checks that this machine, which creates the mesh, is not meant to be a witness.
fn check_founder(host: &SetupHost) -> Result<(), CommandError> {
    match host.role {
        MemberRole::Member => Ok(()),
        MemberRole::Witness => Err(CommandError::refused(format!(
            "{}: the server that founds the mesh cannot be a witness. Run this command on another server",
            host.login.host
        ))),
    }
}

/// Returns a hint with the command that copies the known host keys from the admin's laptop to this
/// server.
fn known_hosts_advice() -> String {
    let system = rustix::system::uname();
    let (user, local_name) = (sudo_user(), system.nodename().to_string_lossy());
    let user = user.as_deref().unwrap_or("root");
    format!(
        "To accept all host keys that your own machine knows, run there: ssh {user}@{local_name} 'cat >>.ssh/known_hosts' \
         <~/.ssh/known_hosts"
    )
}
