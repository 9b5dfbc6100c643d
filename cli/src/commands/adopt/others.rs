//! Adoption on the other servers of a group, and at their balancer, over ssh.

use baton_api::exit::Failed;
use baton_node::adoption::Request;
use baton_protocol::id::GroupName;

use super::Arguments;
use crate::output::{is_confirmed, print_line};
use crate::ssh::{Input, Remote, quoted};

/// Configuration of HAProxy in the packages of all distributions.
const HAPROXY_CONFIG: &str = "/etc/haproxy/haproxy.cfg";

/// Other servers that accept commands.
pub(super) struct Others {
    servers: Vec<Remote>,
    balancer: Option<Remote>,
}

impl Others {
    /// Logs in to each server, before anything is changed.
    pub(super) fn connect(arguments: &Arguments) -> Result<Self, Failed> {
        let servers = arguments.with.iter().map(|host| Remote::connect(host.as_str()));
        Ok(Self {
            servers: servers.collect::<Result<_, _>>()?,
            balancer: arguments.balancer.as_deref().map(Remote::connect).transpose()?,
        })
    }

    /// Adopts the same service on each server. Then lets the balancer drain them.
    pub(super) fn adopt(&self, request: &Request) -> Result<(), Failed> {
        for server in &self.servers {
            run(server, &command(request))?;
        }
        let Some(balancer) = &self.balancer else { return Ok(()) };
        let command = |action| balancer_command(&request.group, action);
        run(balancer, &command("--diff"))?;
        if !is_confirmed("Apply this and reload HAProxy?") {
            let (host, later) = (&balancer.host, command("--apply"));
            print_line(&format!("HAProxy was not changed. To do it later, on {host}: {later}"));
            return Ok(());
        }
        run(balancer, &command("--apply"))
    }
}

fn balancer_command(group: &GroupName, action: &str) -> String {
    format!("baton lb haproxy -g {group} {action} {HAPROXY_CONFIG}")
}

/// Returns the command that adopts the service on another server, with the same options.
fn command(request: &Request) -> String {
    let Request {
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
        ..
    } = request;
    let mut words = vec!["baton adopt".to_owned(), format!("-g {group}")];
    words.extend(units.iter().map(|unit| quoted(unit)));
    words.extend(together.iter().map(|unit| format!("--together {}", quoted(unit))));
    words.extend(engine.map(|engine| format!("--engine {engine}")));
    let texts =
        [("container", container), ("directory", directory), ("ready", ready), ("host", host)];
    let texts = texts.into_iter().filter_map(|(name, text)| Some((name, text.as_ref()?)));
    words.extend(texts.map(|(name, text)| format!("--{name} {}", quoted(text))));
    words.extend(persist.iter().map(|path| format!("--persist {}", quoted(path))));
    words.extend(port.map(|port| format!("--port {port}")));
    words.extend(replace.then(|| "--replace".to_owned()));
    words.join(" ")
}

/// Runs a command, and prints its output with the name of the server.
fn run(server: &Remote, command: &str) -> Result<(), Failed> {
    let (host, ended) = (&server.host, server.run(command, Input::Nothing)?);
    ended.stdout.lines().for_each(|line| print_line(&format!("{host}: {line}")));
    if ended.succeeded {
        return Ok(());
    }
    let why = ended.stderr.trim().trim_start_matches("baton: ");
    let why = if why.is_empty() { "the adoption has stopped, for the reason above" } else { why };
    Err(Failed::error(format!("{host}: {why}\nThen repeat this command")))
}
