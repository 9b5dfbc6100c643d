//! Checks the platforms and the names of all servers before any of them is changed.

use std::collections::BTreeMap;

use baton_api::exit::CommandError;
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_base::id::NodeName;

use super::{ServerSetup, server};
use crate::options::global::GlobalOptions;
use crate::package::ServerPlatform;
use crate::ssh::{Input, SshSession, run_local, without_user};
use crate::terminal::output::eprint_line;

/// Prints the name that a daemon takes by default.
const HOST_NAME_SCRIPT: &str = "cut -d . -f 1 /proc/sys/kernel/hostname";

/// Prints the name in a server's `node.toml`, if any.
const CONFIGURED_NAME_SCRIPT: &str = r#"sed -n -e '/^ *\[/q' -e "s/^name *= *[\"']\([^\"']*\).*/\1/p" /etc/baton/node.toml 2>/dev/null"#;

/// Writes `$name` to `node.toml`, unless the server has a name or is already in a mesh.
const SET_NAME_SCRIPT: &str = r#"set -e
file=/etc/baton/node.toml
if [ -e /var/lib/baton/mesh ] || grep -qs '^name *=' "$file"; then exit; fi
mkdir -p /etc/baton
touch "$file"
cp -p "$file" "$file.new"
{ echo "name = \"$name\""; cat "$file"; } >"$file.new"
mv "$file.new" "$file"
echo written"#;

impl ServerSetup {
    /// Rejects servers for which there is no package. A server whose host name clashes with another
    /// new server, or with a name in `taken_names`, is named after the destination that the admin
    /// typed.
    pub fn check(mut self, taken_names: &[String]) -> Result<Self, CommandError> {
        let (mut failures, mut by_host_name) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
        let mut taken_names = taken_names.to_vec();
        if !self.is_from_laptop {
            taken_names
                .push(run_local(HOST_NAME_SCRIPT, Input::Empty)?.stdout.trim().to_lowercase());
        }
        for (host, remote) in &mut self.servers {
            failures.extend(
                ServerPlatform::detect_remote(remote)
                    .and_then(|platform| self.packages.choose(&remote.host, &platform).map(drop))
                    .err()
                    .map(|it| it.message),
            );
            by_host_name
                .entry(remote.run(HOST_NAME_SCRIPT, Input::Empty)?.stdout.trim().to_lowercase())
                .or_default()
                .push(host);
        }
        let (clashing_hosts, unique_hosts): (Vec<_>, Vec<_>) = by_host_name
            .into_iter()
            .partition(|(name, hosts)| hosts.len() > 1 || taken_names.contains(name));
        let mut assigned_names = Vec::from_iter(unique_hosts.into_iter().map(|(name, _)| name));
        for (host_name, hosts) in clashing_hosts {
            for host in hosts {
                host.name = name_from_destination(&host.login.host)
                    .filter(|name| !assigned_names.contains(&name.to_string()));
                match &host.name {
                    Some(name) => assigned_names.push(name.to_string()),
                    None => failures.push(format!("{}: another server has its host name, {host_name}. Give it its own, there: hostnamectl set-hostname NAME", host.login.host)),
                }
            }
        }
        match failures.is_empty() {
            true => Ok(self),
            false => {
                Err(CommandError::refused(format!("{}\nNothing was changed", failures.join("\n"))))
            }
        }
    }

    /// Rejects machines that the mesh would not admit, because a member already has their name.
    pub async fn check_names_are_free(&self, globals: &GlobalOptions) -> Result<(), CommandError> {
        let mut failures = Vec::new();
        for (host, remote) in &self.servers {
            // This also waits until the name of a server that has left is free.
            if server::is_member(globals, remote).await? {
                continue;
            }
            let read = |script| {
                remote.run(script, Input::Empty).map(|output| output.stdout.trim().to_lowercase())
            };
            let host_name = read(HOST_NAME_SCRIPT)?;
            let name = Some(read(CONFIGURED_NAME_SCRIPT)?).filter(|name| !name.is_empty());
            let name = name
                .or_else(|| host.name.as_ref().map(NodeName::to_string))
                .unwrap_or_else(|| host_name.clone());
            let (nodes, host_argument) = (globals.client().nodes().await?, &host.login.host);
            let replace_hint = |name: &str| {
                format!(
                    "If this machine is to take its place: {}",
                    suggest(Fix::replace_server(name, &host.login.destination))
                )
            };
            match nodes.iter().find(|node| node.name == name) {
                Some(node) if node.connected => failures.push(format!(
                    "{host_argument}: another server of the mesh is called {name}. Give this one its own name, there: hostnamectl set-hostname NAME"
                )),
                Some(_) => failures.push(format!("{host_argument}: the mesh still has a server {name}, which does not answer. {}", replace_hint(&name))),
                None if nodes.iter().any(|node| node.name == host_name && !node.connected) => eprint_line(&format!(
                    "warning: {host_argument} has the host name of {host_name}, which does not answer, and joins beside it as {name}. {}",
                    replace_hint(&host_name)
                )),
                None => {}
            }
        }
        match failures.is_empty() {
            true => Ok(()),
            false => {
                Err(CommandError::refused(format!("{}\nNothing was changed", failures.join("\n"))))
            }
        }
    }
}

/// Derives a node name from an ssh destination: the first DNS label, or the IP address with dashes.
fn name_from_destination(destination: &str) -> Option<NodeName> {
    let host = without_user(destination).to_lowercase();
    match host.parse::<std::net::IpAddr>() {
        Ok(_) => format!("ip-{}", host.replace(['.', ':'], "-")).parse().ok(),
        Err(_) => host.split('.').next()?.parse().ok(),
    }
}

/// Writes a server's name to its configuration. Returns `false` if the server keeps an existing
/// name.
pub(super) fn set_name(server: &SshSession, name: &NodeName) -> Result<bool, CommandError> {
    let output = server.run(&format!("name={name}\n{SET_NAME_SCRIPT}"), Input::Empty)?;
    if output.succeeded {
        Ok(!output.stdout.is_empty())
    } else {
        Err(output.to_error(&server.host))
    }
}
