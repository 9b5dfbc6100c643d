//! `baton server replace`: transfers the roles of a dead server to a new machine.

use std::path::PathBuf;

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::fix::Fix;
use baton_api::health::LocalSetup;
use baton_api::shell::suggest;
use baton_api::view::{MeshStatus, NodeView};
use baton_base::id::{GroupName, NodeName};
use baton_mesh::membership::FULL_MESH_MAX;
use baton_mesh::trust::certificate::MemberRole;
use baton_provision::admission::token;
use baton_provision::provisioning::{GroupBlueprint, GroupRole, ProvisionRequest};
use serde::Serialize;
use serde_json::json;

use crate::options::global::GlobalOptions;
use crate::provision::replacement::{RoleAssignment, open_permit_hint, remove_dead_server};
use crate::provision::root;
use crate::provision::servers::fetch_certificate;
use crate::provision::servers::{self, ConfirmOptions, ProvisionConfirmation, ProvisionTarget};
use crate::provision::setup::SetupOptions;
use crate::provision::setup::server::replace_key;
use crate::provision::snippets::GroupSnippets;
use crate::ssh::{parse_destination, without_user};
use crate::terminal::output::{eprint_line, print_done, printable, show};

/// Replace a dead server by a new machine, which gets its groups, its work as a balancer, and its sites.
///
/// The command installs baton there over ssh, and can be repeated. With only a name, it removes the dead server and prints a token for a
/// machine that you set up yourself.
///
/// Examples:
///
///   baton server replace dev@lb1
///
///   baton server replace web2 dev@203.0.113.7
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Dead server to replace, or USER@SERVER if the new machine has the same name.
    #[arg(value_name = "SERVER", value_parser = parse_destination)]
    node: String,
    /// HOST or USER@HOST of a new machine with another name.
    #[arg(value_name = "HOST", value_parser = parse_destination)]
    machine: Option<String>,
    #[command(flatten)]
    consent: ConfirmOptions,
    /// File to install there instead of this binary: a .deb, an .rpm, a .tar.gz, or a directory with them.
    #[arg(long, value_name = "FILE")]
    package: Vec<PathBuf>,
}

impl Arguments {
    /// Returns whether the command logs in to the new machine.
    pub fn names_machine(&self) -> bool {
        self.machine.is_some() || self.node.contains('@')
    }
}

pub async fn run(globals: &GlobalOptions, arguments: Arguments) -> CommandResult {
    let name = without_user(&arguments.node).parse().map_err(CommandError::refused)?;
    match arguments.names_machine() {
        true => replace_over_ssh(globals, &name, arguments).await?,
        false => replace_with_token(globals, &name).await?,
    }
    Ok(Exit::Done)
}

async fn replace_over_ssh(
    globals: &GlobalOptions,
    name: &NodeName,
    Arguments { node, machine, consent, package }: Arguments,
) -> Result<(), CommandError> {
    let host = machine.unwrap_or(node);
    let (status, nodes) = (globals.client().status().await?, globals.client().nodes().await?);
    let existing_node = nodes.iter().find(|it| it.name == name.as_str());
    let roles = globals.client().roles(name).await;
    let roles = roles.map_err(|failed| match existing_node.map(|it| check_dead(&status, it)) {
        Some(Err(alive_error)) => alive_error,
        // An unknown name that looks like an address is probably the new machine, given without the
        // dead server.
        None if !name.as_str().starts_with(|it: char| it.is_ascii_alphabetic())
            || name.as_str().contains('.') =>
        {
            CommandError::refused(format!(
                "name the dead server first, as baton server list has it: {}",
                suggest(Fix::replace_server("SERVER", &host))
            ))
        }
        _ => failed,
    })?;
    let setup = SetupOptions::connect_to_admit(
        globals,
        SetupOptions::for_host(host.clone(), roles.role, package),
    )
    .await?;
    let mut hints = Vec::new();
    // If the name already belongs to the new machine, an earlier attempt has completed this step.
    let is_repeated = match (existing_node, setup.member_id(globals).await?) {
        (Some(old), Some(id)) if old.id == id && !old.connected => {
            return Err(CommandError::refused(format!(
                "{host} is the old {name}, whose baton runs again now; nothing was changed. If it stays silent: {}",
                suggest(Fix::doctor())
            )));
        }
        (Some(old), id) => id.as_ref() == Some(&old.id),
        (None, _) => true,
    };
    let dead_node = existing_node.filter(|_| !is_repeated);
    dead_node.map_or(Ok(()), |old| check_dead(&status, old))?;
    let (mut group_requests, mut confirmation, yes) =
        (Vec::new(), consent.confirmation(None), consent.yes);
    for group in &(&roles.serves | &roles.balances) | &roles.builds {
        let source = GroupSnippets { globals, status: &status, group: &group };
        let request =
            provisioning_request(source, &RoleAssignment::new(&roles, &group, name), &confirmation)
                .await?;
        group_requests.push((group, request));
    }
    let requests = Vec::from_iter(group_requests.iter().filter_map(|(_, request)| request.clone()));
    confirmation
        .confirm_in_advance(Vec::new(), (&setup, &requests), dead_node.map(|_| name))
        .await?;
    let lacks_key = roles.role == MemberRole::Member
        && roles.key.as_ref().is_none_or(|rights| rights.services.is_empty());
    let dead_name = dead_node.map(|_| name.as_str());
    let gives_key = lacks_key
        && crate::provision::deployers::confirm_new_key(globals, &host, dead_name, yes).await;
    if dead_node.is_some() {
        let permit = remove_dead_server(globals, name).await?;
        globals.print_progress(|| format!("the old {name} is out of the mesh"));
        hints.extend(permit.map(|it| open_permit_hint(name, &it)));
    }
    let added_server = setup.with_keys(roles.key.is_none()).add(globals).await?.pop();
    let (successor, access) = added_server
        .ok_or_else(|| CommandError::error(format!("{host} has not joined the mesh")))?;
    if let (Some(rights), Some(server)) = (&roles.key, &access.server) {
        if root::own_key(&access).await?.is_none() {
            replace_key(globals, server, rights.clone()).await?;
        }
        hints.push(format!("the key of the old {name} is still valid. If others may have its disk, read: baton key remove --help"));
    }
    if let Some(laptop) = globals.laptop.as_ref().filter(|_| successor != *name) {
        laptop.update_project(|project| project.forget(name.as_str()))?;
    }
    let server = ProvisionTarget { name: successor.to_string(), access, needs_reload: false };
    crate::provision::deployers::grant_key_or_hint(
        globals,
        std::slice::from_ref(&server),
        gives_key,
    )
    .await?;
    if let Some(setup) = dead_node.and(status.local_setups.get(name.as_str())) {
        // Print this now: a later step may fail, and the mesh forgets the old server's setup when
        // it is removed.
        lost_setup_warnings(globals, (name, &successor), setup)
            .await
            .iter()
            .for_each(|line| eprint_line(&printable(line)));
    }
    let mut messages = Vec::new();
    for (group, request) in group_requests {
        let assignment = RoleAssignment::new(&roles, &group, &successor);
        match request {
            Some(request) => {
                _ = servers::provision(
                    globals,
                    vec![server.clone()],
                    |_| request.clone(),
                    confirmation.clone(),
                )
                .await?
            }
            None => {
                hints.push(manual_step_hint(&group, &assignment));
                continue;
            }
        }
        messages.extend(assignment.apply(globals).await?);
    }
    messages.push(format!("{successor} has replaced the old {name}"));
    print_done(
        globals.output,
        json!({"replaced": name, "server": successor, "roles": roles}),
        &[messages, hints].concat().join("\n"),
    );
    Ok(())
}

/// Builds the provisioning request of the new machine for one group. Returns `None` if the group is
/// defined only in the `node.toml` of its servers.
async fn provisioning_request(
    source: GroupSnippets<'_>,
    old_roles: &RoleAssignment,
    confirmation: &ProvisionConfirmation,
) -> Result<Option<ProvisionRequest>, CommandError> {
    let Some(view) = source.status.group(&old_roles.group).filter(|view| view.settings.defined)
    else {
        return Ok(None);
    };
    let settings = view.settings.clone();
    let role = GroupRole {
        serves: old_roles.serves,
        builds: old_roles.builds,
        has_domains: old_roles.balances && settings.has_balancer_site(),
    };
    let certificate_sources = settings.balancers.iter().filter(|name| {
        *name != old_roles.server.as_str()
            && role.has_domains
            && settings.domains.has_own_certificate
    });
    let certificate =
        fetch_certificate(source.globals, &old_roles.group, certificate_sources).await;
    let mut blueprint = GroupBlueprint { settings, certificate, ..GroupBlueprint::default() };
    blueprint.snippets =
        source.for_new_servers(&blueprint.snippet_targets(role), confirmation).await?;
    Ok(Some(blueprint.request(&old_roles.group, role)))
}

/// Returns warnings about the followers and notifications of the old server. They cannot be
/// restored, because their tokens and addresses were only on its disk.
async fn lost_setup_warnings(
    globals: &GlobalOptions,
    (old, new): (&NodeName, &NodeName),
    setup: &LocalSetup,
) -> Vec<String> {
    let servers_with_key =
        globals.client().deployers().await.map(|deployers| deployers.with_key).unwrap_or_default();
    let deployer = servers_with_key
        .get(new.as_str())
        .or(servers_with_key.first())
        .map_or(new.as_str(), String::as_str);
    let follow_warnings = setup.follows.iter().map(|(group, args)| {
        let fix = Fix::follow(group, args.first().map_or("SOURCE", String::as_str))
            .with_options(args.iter().skip(1).cloned());
        format!(
            "warning: the old {old} has deployed each push to {group}; {}",
            fix.on(deployer).hint("to go on").to_text(baton_api::shell::context())
        )
    });
    let notification_warnings = setup.notifications.iter().map(|name| {
        format!(
            "warning: the old {old} has sent notifications to {name}, and {new} does not. Add [notifications.{name}] to its /etc/baton/node.toml, and try it there: {}",
            suggest(Fix::notify().on(new))
        )
    });
    follow_warnings.chain(notification_warnings).collect()
}

fn manual_step_hint(
    group: &GroupName,
    RoleAssignment { server, serves, .. }: &RoleAssignment,
) -> String {
    match serves {
        true => format!(
            "only the node.toml of each server describes {group}. To copy it: {}",
            suggest(Fix::add_server_to(server, group).option("--like", "SERVER"))
        ),
        false => format!(
            "{group} had its balancer there. Install nginx or HAProxy, and then: {}",
            suggest(Fix::create_group(group).option("--balancer", server))
        ),
    }
}

#[derive(Serialize)]
struct ReplaceResult {
    replaced: NodeName,
    /// Absent if this node does not hold the mesh's key.
    token: Option<String>,
    /// Open permit (permission to be out of service) of the dead node. It still counts against the
    /// limit on unavailable servers.
    permit: Option<String>,
}

/// Removes a dead server, and prints a join token for a machine that the admin sets up by hand.
async fn replace_with_token(globals: &GlobalOptions, name: &NodeName) -> Result<(), CommandError> {
    let client = globals.client();
    let status = client.status().await?;
    let nodes = client.nodes().await?;
    let node = nodes.iter().find(|node| node.name == name.as_str());
    let node = node.ok_or_else(|| CommandError::refused(format!("there is no server {name}")))?;
    check_dead(&status, node)?;
    // Issue the token before the removal, so that a failure here changes nothing.
    let token = match root::can_admit(globals).await? {
        true => {
            let token_options = token::JoinTokenOptions::for_one(node.role, &node.rights);
            Some(root::issue_token(globals, token_options).await?)
        }
        false => None,
    };
    let permit = remove_dead_server(globals, name).await?;
    show(globals.output, &ReplaceResult { replaced: name.clone(), token, permit }, next_steps);
    Ok(())
}

/// Refuses to replace a server that is alive. In a large mesh, only the leader is connected to
/// every node.
fn check_dead(status: &MeshStatus, node: &NodeView) -> Result<(), CommandError> {
    let name = &node.name;
    if node.connected {
        return Err(CommandError::refused(format!(
            "{name} is alive and in the mesh; nothing was changed. If it has just died, repeat this in half a minute. If another machine is to be called \
             {name} by mistake, change the `name` in its config"
        )));
    }
    match &status.leader {
        Some(leader) if status.members > FULL_MESH_MAX && status.node.as_ref() != Some(leader) => {
            Err(CommandError::refused(format!(
                "only {leader}, which leads, knows whether {name} is dead: run this there"
            )))
        }
        _ => Ok(()),
    }
}

fn next_steps(result: &ReplaceResult) -> String {
    let name = &result.replaced;
    let join_instructions = result.token.as_ref().map_or_else(
        || {
            format!(
                "baton join\nIt needs a token, which only the server that founded the mesh can make. Run {} there. \
                 If that was {name}: baton recover && baton token",
                suggest(Fix::new_token())
            )
        },
        |token| format!("baton join, with this token:\n{token}"        ),
    );
    let permit =
        result.permit.as_ref().map(|permit| format!("\n{}", open_permit_hint(name, permit)));
    format!(
        "the old {name} is out of the mesh\non the new machine, with name = \"{name}\" in its config: {join_instructions}{}\n\
         A signing key of the old {name} is still valid. If others may have its disk, read: baton key remove --help\n\
         To set up the new machine over ssh instead, with the groups and sites of the old one: {}",
        permit.unwrap_or_default(),
        suggest(Fix::replace_host(format!("USER@{name}")))
    )
}
