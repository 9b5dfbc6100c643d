//! Repeats an adoption on the other servers of the group, and configures their balancer, over ssh.

use baton_api::exit::CommandError;
use baton_mesh::trust::certificate::MemberRole;
use baton_provision::adoption::AdoptOptions;

use super::Arguments;
use crate::laptop::Laptop;
use crate::laptop::relay::RelayedCommand;
use crate::ssh::{Input, SshSession, block_on};
use crate::terminal::output::{confirm_default_yes, print_line};

/// Path that the HAProxy packages of all distributions use.
const HAPROXY_CONFIG: &str = "/etc/haproxy/haproxy.cfg";

/// Shell command that succeeds if nginx runs and HAProxy does not. If both run, HAProxy is the
/// balancer.
const HAS_ONLY_NGINX: &str =
    "systemctl is-active --quiet nginx && ! systemctl is-active --quiet haproxy";

/// Open ssh connections to the other servers and to the balancer.
pub(super) struct RemoteServers {
    servers: Vec<SshSession>,
    balancer: Option<SshSession>,
}

impl RemoteServers {
    /// Logs in to each server, before anything is changed.
    pub(super) fn connect(arguments: &Arguments) -> Result<Self, CommandError> {
        let servers =
            arguments.with.iter().map(|host| SshSession::connect_unattended(host.as_str()));
        Ok(Self {
            servers: servers.collect::<Result<_, _>>()?,
            balancer: arguments
                .balancer
                .as_deref()
                .map(SshSession::connect_unattended)
                .transpose()?,
        })
    }

    /// Logs in to each server from a laptop. Returns the first server separately, because its files
    /// become the first release.
    pub(super) fn connect_from_laptop(
        laptop: &Laptop,
        arguments: &Arguments,
    ) -> Result<(SshSession, Self), CommandError> {
        let mut hosts = arguments.with.clone();
        if hosts.is_empty() {
            let client = laptop.connect(crate::ssh::Purpose::Scripts)?.client();
            let mut nodes = block_on(client.nodes())?;
            nodes.retain(|node| {
                node.role == MemberRole::Member && Some(&node.name) != arguments.balancer.as_ref()
            });
            // Put the server that the laptop relays to first, because it has a key to sign
            // releases.
            let entry_name = block_on(client.status())?.node;
            nodes.sort_by_key(|it| Some(&it.name) != entry_name.as_ref());
            hosts.extend(nodes.into_iter().map(|it| it.name));
        }
        let open = |host: &String| SshSession::open(laptop.login_for(host));
        let (first_host, other_hosts) = hosts.split_first().ok_or_else(|| {
            CommandError::refused("name the servers that run the service: --with")
        })?;
        let first_server = open(first_host)?;
        let servers = other_hosts.iter().map(open).collect::<Result<_, _>>()?;
        Ok((
            first_server,
            Self { servers, balancer: arguments.balancer.as_ref().map(open).transpose()? },
        ))
    }

    /// Adopts the service on each server, and then offers to configure the balancer so that it
    /// drains them.
    pub(super) fn adopt(&self, request: &AdoptOptions) -> Result<(), CommandError> {
        for server in &self.servers {
            run(server, &RelayedCommand::new(adopt_args(request)).shell_command())?;
        }
        let Some(balancer) = &self.balancer else { return Ok(()) };
        let group = &request.group;
        let (balancer_kind, diff_command, apply_command) =
            match balancer.run(HAS_ONLY_NGINX, Input::Empty)?.succeeded {
                true => (
                    "nginx",
                    format!("baton lb nginx -g {group} --sites"),
                    format!("baton lb nginx -g {group} --sites --apply"),
                ),
                false => {
                    let command =
                        |action| format!("baton lb haproxy -g {group} {action} {HAPROXY_CONFIG}");
                    ("HAProxy", command("--diff"), command("--apply"))
                }
            };
        run(balancer, &diff_command)?;
        if !confirm_default_yes(&format!("Apply this and reload {balancer_kind}?")) {
            print_line(&format!(
                "{balancer_kind} was not changed. To do it later, on {}: {apply_command}",
                balancer.host
            ));
            return Ok(());
        }
        run(balancer, &apply_command)
    }
}

/// Returns the `baton` arguments that repeat `request` on another server.
pub(super) fn adopt_args(request: &AdoptOptions) -> Vec<String> {
    let AdoptOptions {
        units,
        together,
        container,
        engine,
        group,
        directory,
        persist,
        port,
        ready,
        host,
        replace,
        dry_run,
        config: _,
    } = request;
    let mut args = vec!["adopt".to_owned(), format!("--group={group}")];
    args.extend(together.iter().map(|unit| format!("--together={unit}")));
    args.extend(engine.map(|engine| format!("--engine={engine}")));
    let text_options =
        [("container", container), ("directory", directory), ("ready", ready), ("host", host)];
    args.extend(
        text_options
            .into_iter()
            .filter_map(|(name, text)| Some(format!("--{name}={}", text.as_ref()?))),
    );
    args.extend(persist.iter().map(|path| format!("--persist={path}")));
    args.extend(port.map(|port| format!("--port={port}")));
    args.extend(replace.then(|| "--replace".to_owned()));
    args.extend(dry_run.then(|| "--dry-run".to_owned()));
    args.extend(units.iter().cloned());
    args
}

/// Runs a command, and prints its output with the name of the server.
fn run(server: &SshSession, command: &str) -> Result<(), CommandError> {
    let (host, output) = (&server.host, server.run(command, Input::Empty)?);
    output.stdout.lines().for_each(|line| print_line(&format!("{host}: {line}")));
    if output.succeeded {
        return Ok(());
    }
    let reason = output.stderr.trim().trim_start_matches("baton: ");
    let reason =
        if reason.is_empty() { "the adoption has stopped, for the reason above" } else { reason };
    Err(CommandError::error(format!("{host}: {reason}\nThen repeat this command")))
}
