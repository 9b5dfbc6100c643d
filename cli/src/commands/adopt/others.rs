//! Adoption on the other servers of a group, and at their balancer, over ssh.

use baton_api::exit::CommandError;
use baton_api::view::{MeshStatus, NodeView};
use baton_mesh::trust::certificate::MemberRole;
use baton_provision::adoption::AdoptOptions;

use super::Arguments;
use crate::laptop::Laptop;
use crate::laptop::relay::Relay;
use crate::ssh::{Input, Remote};
use crate::terminal::output::{is_confirmed, print_line};

/// Configuration of HAProxy in the packages of all distributions.
const HAPROXY_CONFIG: &str = "/etc/haproxy/haproxy.cfg";

/// Script that succeeds beside nginx. Where HAProxy runs, too, that is the balancer.
const HAS_ONLY_NGINX: &str =
    "systemctl is-active --quiet nginx && ! systemctl is-active --quiet haproxy";

/// Other servers that accept commands.
pub(super) struct Others {
    servers: Vec<Remote>,
    balancer: Option<Remote>,
}

impl Others {
    /// Logs in to each server, before anything is changed.
    pub(super) fn connect(arguments: &Arguments) -> Result<Self, CommandError> {
        let servers = arguments.with.iter().map(|host| Remote::connect(host.as_str()));
        Ok(Self {
            servers: servers.collect::<Result<_, _>>()?,
            balancer: arguments.balancer.as_deref().map(Remote::connect).transpose()?,
        })
    }

    /// Logs in to each server from a laptop. Also returns the first one, whose files become the first release.
    pub(super) fn open(
        laptop: &Laptop,
        arguments: &Arguments,
    ) -> Result<(Remote, Self), CommandError> {
        let mut hosts = arguments.with.clone();
        if hosts.is_empty() {
            let entry = laptop.enter()?;
            let mut nodes: Vec<NodeView> = entry.ask("nodes", Input::Nothing)?;
            nodes.retain(|it| {
                it.role == MemberRole::Member && Some(&it.name) != arguments.balancer.as_ref()
            });
            // That server has a key for releases.
            let here = entry.ask::<MeshStatus>("status", Input::Nothing)?.node;
            nodes.sort_by_key(|it| Some(&it.name) != here.as_ref());
            hosts.extend(nodes.into_iter().map(|it| it.name));
        }
        let open = |host: &String| Remote::open(laptop.login_of(host));
        let (first, others) = hosts.split_first().ok_or_else(|| {
            CommandError::refused("name the servers that run the service: --with")
        })?;
        let first = open(first)?;
        let servers = others.iter().map(open).collect::<Result<_, _>>()?;
        Ok((first, Self { servers, balancer: arguments.balancer.as_ref().map(open).transpose()? }))
    }

    /// Adopts the same service on each server. Then lets the balancer drain them.
    pub(super) fn adopt(&self, request: &AdoptOptions) -> Result<(), CommandError> {
        for server in &self.servers {
            run(server, &Relay::new(words(request)).line())?;
        }
        let Some(balancer) = &self.balancer else { return Ok(()) };
        let group = &request.group;
        let (name, show, apply) = match balancer.run(HAS_ONLY_NGINX, Input::Nothing)?.succeeded {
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
        run(balancer, &show)?;
        if !is_confirmed(&format!("Apply this and reload {name}?")) {
            print_line(&format!(
                "{name} was not changed. To do it later, on {}: {apply}",
                balancer.host
            ));
            return Ok(());
        }
        run(balancer, &apply)
    }
}

/// Returns the words that adopt the service on another server, with the same options.
pub(super) fn words(request: &AdoptOptions) -> Vec<String> {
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
    let mut words = vec!["adopt".to_owned(), format!("--group={group}")];
    words.extend(together.iter().map(|unit| format!("--together={unit}")));
    words.extend(engine.map(|engine| format!("--engine={engine}")));
    let texts =
        [("container", container), ("directory", directory), ("ready", ready), ("host", host)];
    words.extend(
        texts.into_iter().filter_map(|(name, text)| Some(format!("--{name}={}", text.as_ref()?))),
    );
    words.extend(persist.iter().map(|path| format!("--persist={path}")));
    words.extend(port.map(|port| format!("--port={port}")));
    words.extend(replace.then(|| "--replace".to_owned()));
    words.extend(dry_run.then(|| "--dry-run".to_owned()));
    words.extend(units.iter().cloned());
    words
}

/// Runs a command, and prints its output with the name of the server.
fn run(server: &Remote, command: &str) -> Result<(), CommandError> {
    let (host, ended) = (&server.host, server.run(command, Input::Nothing)?);
    ended.stdout.lines().for_each(|line| print_line(&format!("{host}: {line}")));
    if ended.succeeded {
        return Ok(());
    }
    let why = ended.stderr.trim().trim_start_matches("baton: ");
    let why = if why.is_empty() { "the adoption has stopped, for the reason above" } else { why };
    Err(CommandError::error(format!("{host}: {why}\nThen repeat this command")))
}
