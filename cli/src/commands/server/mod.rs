//! `baton server`: lists, adds, replaces, removes and quarantines the servers of the mesh.

mod add;
mod prepare;
mod prepare_from_file;
mod replace;

use baton_api::client::ApiClient;
use baton_api::context::user_name;
use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::fix::Fix;
use baton_api::request::{AdminRequest, QuarantineRequest, RightsRequest};
use baton_api::shell::suggest;
use baton_api::view::NodeView;
use baton_base::id::{GroupName, NodeName};
use baton_mesh::trust::certificate::ServerRights;
use baton_provision::admission::token;
use baton_rollout::worker::leader::Placement;
use serde_json::json;

use crate::options::global::GlobalOptions;
use crate::options::group::GroupOption;
use crate::terminal::output::{
    joined_or_dash, or_dash, print_done, short_id, show, table, yes_or_no,
};
use crate::views::leftover_data::warning;

/// List the servers of the mesh, or add, replace, remove or quarantine one.
///
/// Example:  baton server list
#[derive(Debug, clap::Args)]
pub struct Arguments {
    #[command(subcommand)]
    pub command: Option<ServerSubcommand>,
}

#[derive(Debug, clap::Subcommand)]
pub enum ServerSubcommand {
    /// List the servers.
    List,
    /// Show one server.
    Show {
        /// Server to show.
        #[arg(value_name = "SERVER")]
        node: NodeName,
    },
    Add(add::Arguments),
    Prepare(prepare::Arguments),
    /// Remove a server from the mesh for good. All servers cut it off at once, and its join token is withdrawn. An open
    /// permit of the server counts until you override it.
    Remove {
        /// Server to remove.
        #[arg(value_name = "SERVER")]
        node: NodeName,
        /// Leave the token valid for other servers, because nobody has broken into this one. This needs a quorum.
        #[arg(long)]
        keep_token: bool,
    },
    Replace(replace::Arguments),
    /// State that a silent server is off. Rollouts then go on without its balancer, and its workers with once move to another server.
    ///
    /// If the machine does run, such a worker runs twice, and some requests to its nginx or HAProxy fail during each rollout.
    ///
    /// Example:  baton server off lb2
    Off {
        /// Server that is off.
        #[arg(value_name = "SERVER")]
        node: NodeName,
    },
    /// Let a server take part in more groups than its join token allows.
    ///
    /// A server that is named for a group, here or by its token, also gets the group's secrets, and enters its balancer.
    ///
    /// Example:  baton server allow web3 --group billing
    #[command(group = clap::ArgGroup::new("rights").required(true).multiple(true))]
    Allow {
        /// Server that gets the rights.
        #[arg(value_name = "SERVER")]
        node: NodeName,
        /// Group whose service the server may run; may be given more than once.
        #[arg(long = "group", group = "rights", value_delimiter = ',', value_parser = crate::options::value::parse_item::<GroupName>)]
        groups: Vec<GroupName>,
        /// Group whose load balancer the server may read; may be given more than once.
        #[arg(long = "balancer", group = "rights", value_delimiter = ',', value_parser = crate::options::value::parse_item::<GroupName>)]
        balancers: Vec<GroupName>,
    },
    /// Exclude a server with a lasting problem from the count of a group, or include it again.
    Quarantine {
        /// Server to exclude or include.
        #[arg(value_name = "SERVER")]
        node: NodeName,
        #[command(flatten)]
        group: GroupOption,
        /// Include the server again.
        #[arg(long)]
        end: bool,
    },
}

pub async fn run(globals: &GlobalOptions, arguments: Arguments) -> CommandResult {
    let client = globals.client();
    match arguments.command {
        Some(ServerSubcommand::Show { node }) => {
            let server = client.nodes().await?.into_iter().find(|it| it.name == node.as_str());
            let unknown_server_error = || {
                CommandError::refused(format!(
                    "there is no server {node}; to list them: {}",
                    suggest(Fix::list_servers())
                ))
            };
            show(globals.output, &server.ok_or_else(unknown_server_error)?, |view| {
                servers_table(std::slice::from_ref(view))
            });
        }
        None | Some(ServerSubcommand::List) => {
            let nodes = client.nodes().await?;
            show(globals.output, &nodes, |nodes| servers_table(nodes));
        }
        Some(ServerSubcommand::Remove { node, keep_token }) => {
            let (paths, data_warning) = user_data_on(&client, &node).await;
            let waits_for_quorum = match keep_token {
                true => client
                    .dismiss_node(&node, &AdminRequest { person: user_name() })
                    .await
                    .map(|_| false)?,
                false => remove(&client, &node).await?,
            };
            let text = match waits_for_quorum {
                false if keep_token => format!("removed {node}; its join token stays valid"),
                false => format!(
                    "removed {node}\nIts join token is withdrawn, so no further server can join with it. To keep a token that others share, remove a server with --keep-token"
                ),
                true => format!(
                    "all servers that can be reached have cut off {node}. The mesh has no majority of its voters, and records the \
                     removal once it has one. Start the silent voters. Only if they are lost for good: {}",
                    suggest(Fix::recover())
                ),
            };
            print_done(
                globals.output,
                json!({"removed": node, "waits_for_quorum": waits_for_quorum, "token_withdrawn": !keep_token, "data": paths}),
                &(text + &data_warning),
            );
            if let Some(laptop) = &globals.laptop {
                laptop.update_project(|project| project.forget(node.as_str()))?;
            }
        }
        Some(ServerSubcommand::Add(arguments)) => return add::run(globals, arguments).await,
        Some(ServerSubcommand::Prepare(arguments)) => {
            return prepare::run(globals, arguments).await;
        }
        Some(ServerSubcommand::Replace(arguments)) => {
            return replace::run(globals, arguments).await;
        }
        Some(ServerSubcommand::Off { node }) => {
            let status = client.status().await?;
            // Workers with `once` run on the one server that holds their lease. They are stranded
            // if that server is unreachable.
            let mut leases = status.groups.iter().filter_map(|group| group.once.as_ref());
            let holds_lease = leases.any(|lease| {
                lease.placement == Placement::Stranded
                    && lease.server.as_deref() == Some(node.as_str())
            });
            let is_balancer =
                status.groups.iter().any(|group| group.watchers.contains(&node.to_string()));
            // If the server is reachable, its daemon would revoke the statement within a second.
            if !holds_lease
                && status.silent.is_some_and(|it| !it.contains(&node.to_string()))
                && client.nodes().await?.iter().any(|it| it.name == node.as_str())
            {
                return Err(CommandError::refused(format!(
                    "{node} answers, so baton sees its balancer and its workers. If they do not work: {}",
                    suggest(Fix::doctor())
                )));
            }
            client.balancer_off(&node, &AdminRequest { person: user_name() }).await?;
            let balancer_message = format!(
                "rollouts go on without the balancer on {node}, until {node} is back. For a new machine: {}",
                suggest(Fix::replace_host(format!("USER@{node}")))
            );
            let workers_message = holds_lease
                .then(|| format!("the workers with once move from {node} to another server"));
            let message = Vec::from_iter(
                workers_message
                    .into_iter()
                    .chain((is_balancer || !holds_lease).then_some(balancer_message)),
            )
            .join("\n");
            print_done(globals.output, json!({"node": node, "off": true}), &message);
        }
        Some(ServerSubcommand::Allow { node, groups, balancers }) => {
            let rights = ServerRights {
                groups: token::scope_of(&groups),
                balancers: token::scope_of(&balancers),
            };
            let text = format!("{node} may also take part in {rights}");
            let request = RightsRequest { rights, person: user_name() };
            client.extend_rights(&node, &request).await?;
            print_done(globals.output, json!({"node": node}), &text);
        }
        Some(ServerSubcommand::Quarantine { node, group, end }) => {
            let group = group.resolve(&globals.client()).await?;
            let request = QuarantineRequest { group: group.clone(), on: !end, person: user_name() };
            client.quarantine(&node, &request).await?;
            let verb = if end { "counts again in" } else { "is out of the count of" };
            let result = json!({"node": node, "group": group, "quarantined": !end});
            print_done(globals.output, result, &format!("{node} {verb} {group}"));
        }
    }
    Ok(Exit::Done)
}

/// Returns the paths on a server that hold user data, and a message that lists them. Errors are
/// ignored: they must not block the removal, which reports its own errors.
async fn user_data_on(client: &ApiClient, node: &NodeName) -> (Vec<String>, String) {
    let data = client.server_data(node).await.unwrap_or_default();
    let lines = warning(node.as_str(), &data).unwrap_or_default();
    (data.places, lines)
}

/// Removes a server. Returns `true` if the mesh has no quorum to record the removal, in which case
/// its servers have only disconnected the node.
async fn remove(client: &ApiClient, node: &NodeName) -> Result<bool, CommandError> {
    let request = AdminRequest { person: user_name() };
    let accepted = client.remove_node(&node, &request).await?;
    Ok(accepted.waits_for_quorum)
}

fn servers_table(nodes: &[NodeView]) -> String {
    let row = |node: &NodeView| {
        vec![
            node.name.clone(),
            node.role.to_string(),
            joined_or_dash(&node.groups),
            or_dash(node.zone.as_ref()),
            yes_or_no(node.votes),
            yes_or_no(node.connected),
            joined_or_dash(&node.quarantined_in),
            node.addresses.join(" "),
            short_id(&node.id),
        ]
    };
    let rows: Vec<_> = nodes.iter().map(row).collect();
    let headings = [
        "NODE",
        "ROLE",
        "GROUPS",
        "ZONE",
        "VOTES",
        "CONNECTED",
        "QUARANTINED IN",
        "ADDRESSES",
        "ID",
    ];
    let maintenance =
        nodes.iter().filter_map(|node| Some((&node.name, node.maintenance.as_ref()?)));
    let maintenance = maintenance.map(|(name, state)| format!("\n{name} is {state}"));
    table(&headings, &rows) + &maintenance.collect::<String>()
}
