//! Runs setup steps as root on a server of the mesh, either on this machine or over ssh.
//!
//! A [`SetupStep`] is a small remote procedure call: over ssh, it is sent as JSON to the hidden
//! command `baton setup-step`.

use std::sync::Arc;
use std::time::Duration;

use baton_api::context::user_name;
use baton_api::document::DocumentRequest;
use baton_api::exit::{CommandError, Exit};
use baton_api::fix::Fix;
use baton_api::settings::SnippetsRequest;
use baton_api::shell::suggest;
use baton_api::view::{MeshStatus, NodeView};
use baton_api::wait::observe_until;
use baton_backup::import;
use baton_base::id::{ChunkHash, GroupName, KeyId, KeyName, NodeName};
use baton_host::keys;
use baton_mesh::trust::certificate::{MemberRole, ServerRights};
use baton_mesh::trust::credential::Rights;
use baton_node::monitor::rules::{Observations, RenderedProblem, connections};
use baton_provision::admission::{credential, token};
use baton_provision::conversion::{ConversionProposal, ConversionTarget, ServiceConverter};
use baton_provision::provisioning::server_template::ServerTemplate;
use baton_provision::provisioning::{PlanSummary, ProvisionRequest, apply, frontend, plan};
use baton_traffic::site::snippets::ConfigSnippets;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::task::block_in_place;

use crate::options::global::GlobalOptions;
use crate::provision::replacement::{RoleAssignment, remove_dead_server};
use crate::ssh::{Input, SshSession};

/// Time limit for the new servers to connect to each other and to become voters.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(20);

/// Access to baton on one server of the mesh: this machine, or another one over ssh. Cheap to
/// clone.
#[derive(Clone)]
pub enum MeshHandle {
    Local(GlobalOptions),
    Ssh(Arc<SshSession>),
}

impl MeshHandle {
    /// On a laptop, connects to a server of the current project. Otherwise returns this machine.
    pub fn connect(globals: &GlobalOptions) -> Result<Self, CommandError> {
        Ok(match &globals.laptop {
            Some(laptop) => Self::Ssh(Arc::new(laptop.connect()?)),
            None => Self::Local(globals.clone()),
        })
    }

    /// Every released version of baton supports this and [`Self::nodes`], and an upgrade relies on
    /// nothing else.
    pub async fn status(&self) -> Result<MeshStatus, CommandError> {
        match self {
            Self::Local(globals) => globals.client().status().await,
            Self::Ssh(server) => server.run_json("status", Input::Empty),
        }
    }

    pub async fn nodes(&self) -> Result<Vec<NodeView>, CommandError> {
        match self {
            Self::Local(globals) => globals.client().nodes().await,
            Self::Ssh(server) => server.run_json("server list", Input::Empty),
        }
    }

    /// Runs a step on the server, and returns its result.
    pub async fn run_step<T: DeserializeOwned>(&self, step: SetupStep) -> Result<T, CommandError> {
        match self {
            Self::Local(globals) => {
                serde_json::from_slice(step.execute(globals).await?.to_string().as_bytes())
                    .map_err(CommandError::error)
            }
            Self::Ssh(server)
                if matches!(
                    step,
                    SetupStep::Plan(_) | SetupStep::Prepare { .. } | SetupStep::Undo(_)
                ) =>
            {
                crate::ssh::progress::run_json(server, "setup-step", &json!(step).to_string())
            }
            // A rejection comes from the mesh and not from this particular server, so the server's
            // name is removed from the message.
            Self::Ssh(server) if matches!(step, SetupStep::Preview(_)) => server
                .run_json("setup-step", Input::Text(&json!(step).to_string()))
                .map_err(|mut failed| {
                    if matches!(failed.exit, Exit::Refused | Exit::Conflict) {
                        failed.message = failed
                            .message
                            .trim_start_matches(&format!("{}: ", server.host))
                            .to_owned();
                    }
                    failed
                }),
            Self::Ssh(server) => {
                server.run_json("setup-step", Input::Text(&json!(step).to_string()))
            }
        }
    }
}

/// An operation that root runs on one server during a setup. The variant names are the wire format
/// between versions of baton.
#[derive(Serialize, Deserialize)]
pub enum SetupStep {
    /// Returns whether this server can admit new members.
    CanAdmit,
    /// Returns the id of the mesh from which this one was imported, if any.
    Predecessor,
    /// Stores the address that NAT gives this server. Returns whether it is newly announced.
    KeepAddress(std::net::IpAddr),
    /// Creates a join token for one server.
    Token(MemberRole),
    /// Creates a signing key.
    Key(KeyName, Rights),
    /// Returns the id and the rights of this server's signing key, if it has one.
    OwnKey,
    /// Returns the CPU architecture of a group's servers.
    Architecture(GroupName),
    /// Returns the servers that can deploy.
    Deployers,
    /// Allows a key to deploy to a group. Returns whether that is a change.
    LetDeploy(KeyId, GroupName),
    /// Waits until all servers reach each other and enough of them are voters. Returns the status.
    Complete,
    /// Like `Complete`, but ignores these servers, which were already unreachable.
    CompleteWithout(Vec<String>),
    /// Returns what a group needs on this server, as a model for other servers.
    Describe(GroupName),
    /// Returns the group's custom certificate, if this server has one.
    Certificate(GroupName),
    /// Returns the roles of a dead or removed server.
    Roles(NodeName),
    /// Removes a dead server. Returns the permit that it still holds.
    MakeRoom(NodeName),
    /// Assigns roles to the replacement of a dead server. Returns the lines to print.
    Succeed(RoleAssignment),
    /// Cancels the build of an upload.
    CancelBuild(ChunkHash),
    /// Returns the changes that a provisioning request would make.
    Plan(Box<ProvisionRequest>),
    /// Provisions this server, if the changes are still those in `shown`.
    Prepare { request: Box<ProvisionRequest>, shown: PlanSummary, reloads: bool },
    /// Undoes the provisioning for a removed group. Returns what remains.
    Undo(GroupName),
    /// Returns the config snippets that the mesh stores for a group, if this server can read them.
    StoredLines(GroupName),
    /// Returns a group's config snippets from this server's disk.
    LinesHere(GroupName),
    /// Replaces the config snippets that the mesh stores for a group.
    StoreLines { group: GroupName, lines: ConfigSnippets, dry_run: bool },
    /// Describes how this server's units would be converted.
    ProposeConversion(GroupName, ConversionTarget),
    /// Converts this server's units as proposed, under a permit.
    Convert(GroupName, ConversionTarget, Box<ConversionProposal>),
    /// Takes the port of a converted service out of `node.toml`.
    HandPortOver(GroupName),
    /// Returns the local setup of each reachable server.
    LocalSetups,
    /// Returns the TCP ports that are listening on this server.
    ListeningPorts,
    /// Returns a group's document.
    Document(GroupName),
    /// Returns what replacing a group's document would change.
    Preview(Box<DocumentRequest>),
    /// Returns the effect of a group's settings on its servers.
    Effects(GroupName),
}

impl SetupStep {
    /// Runs the step on this machine.
    pub async fn execute(self, globals: &GlobalOptions) -> Result<Value, CommandError> {
        let context = globals.client_context();
        Ok(match self {
            Self::CanAdmit => json!(token::can_issue(&context)),
            Self::Predecessor => {
                json!(import::predecessor(&globals.data_dir).map(|it| it.to_string()))
            }
            Self::KeepAddress(ip) => json!(super::setup::addresses::keep_local(globals, ip).await?),
            Self::Token(role) => json!(
                token::issue(
                    &context,
                    token::JoinTokenOptions::for_one(role, &ServerRights::all())
                )
                .await?
                .to_string()
            ),
            Self::Key(name, rights) => {
                json!(credential::issue(&context, name, rights, None).await?.to_secret_text())
            }
            Self::OwnKey => json!(
                keys::local_signer(&context)?
                    .map(|signer| (signer.credential().key, signer.credential().rights.clone()))
            ),
            Self::Architecture(group) => {
                json!(baton_deploy::plan::server_architecture(&context, &group).await?)
            }
            Self::Deployers => json!(globals.client().deployers().await?),
            Self::LetDeploy(key, group) => {
                json!(credential::grant_deploy(&context, key, &group).await?)
            }
            Self::ListeningPorts => {
                let sockets = baton_host::tcp_table::listening().map_err(CommandError::error)?;
                json!(Vec::from_iter(sockets.iter().map(|socket| socket.local.port())))
            }
            Self::Document(group) => json!(context.client.document(&group).await?),
            Self::Effects(group) => json!(context.client.effects(&group).await?),
            Self::Preview(request) => {
                let request = DocumentRequest { person: user_name(), ..*request };
                json!(context.client.replace_document(&request.document.name, &request).await?)
            }
            Self::ProposeConversion(group, target) => json!(
                ServiceConverter::inspect(&group, target)
                    .await
                    .map_err(CommandError::refused)?
                    .proposal(target)
            ),
            Self::Convert(group, target, confirmed) => {
                crate::provision::conversion::convert_local(globals, &group, target, &confirmed)
                    .await
                    .map(|()| Value::Null)?
            }
            Self::HandPortOver(group) => {
                json!(crate::provision::conversion::hand_port_over(globals, &group).await?)
            }
            Self::Complete => json!(wait_until_converged(globals, &[]).await?),
            Self::CompleteWithout(unreachable_servers) => {
                json!(wait_until_converged(globals, &unreachable_servers).await?)
            }
            Self::Describe(group) => {
                json!(
                    block_in_place(|| ServerTemplate::from_this_server(&group))
                        .map_err(CommandError::refused)?
                )
            }
            Self::Certificate(group) => json!(frontend::local_certificate(&group)),
            Self::Roles(name) => json!(globals.client().roles(&name).await?),
            Self::MakeRoom(name) => json!(remove_dead_server(globals, &name).await?),
            Self::Succeed(assignment) => json!(assignment.apply(globals).await?),
            Self::CancelBuild(upload) => {
                baton_deploy::job::cancel(upload).await.map(|()| Value::Null)?
            }
            Self::Undo(group) => json!(
                crate::provision::removal::undo_local(globals, &group, Default::default()).await?
            ),
            Self::StoredLines(group) => json!(stored_snippets(globals, &group).await?),
            Self::LinesHere(group) => json!(baton_host::snippet_files::read_local(&group)),
            Self::StoreLines { group, lines, dry_run } => context
                .client
                .set_lines(&group, &SnippetsRequest { lines, dry_run, person: user_name() })
                .await
                .map(|_| Value::Null)?,
            Self::LocalSetups => {
                let servers = Observations::collect(&context.client).await?.health.nodes;
                Value::from_iter(
                    servers.into_iter().map(|server| (server.node, json!(server.local_setup))),
                )
            }
            Self::Plan(request) => {
                json!(block_in_place(|| plan(&request)).map_err(CommandError::refused)?)
            }
            Self::Prepare { request, shown, reloads } => {
                block_in_place(|| apply(&request, &shown, reloads)).map_err(CommandError::error)?;
                Value::Null
            }
        })
    }
}

/// Returns a group's config snippets, if this server's daemon can read them.
async fn stored_snippets(
    globals: &GlobalOptions,
    group: &GroupName,
) -> Result<Option<ConfigSnippets>, CommandError> {
    // The daemon hands the snippets over in a file that only root can read and delete.
    if !rustix::process::geteuid().is_root() {
        return Ok(None);
    }
    let Some(file) = globals.client().lines_file(group).await? else { return Ok(None) };
    let bytes_result =
        std::fs::read(&file).and_then(|bytes| std::fs::remove_file(&file).map(|()| bytes));
    bytes_result
        .and_then(|bytes| Ok(serde_json::from_slice(&bytes)?))
        .map_err(|error| CommandError::error(format!("{}: {error}", file.display())))
}

/// Waits until all servers except those in `unreachable_servers` reach each other, and enough of
/// them are voters.
async fn wait_until_converged(
    globals: &GlobalOptions,
    unreachable_servers: &[String],
) -> Result<MeshStatus, CommandError> {
    let observe = || async {
        let observations = Observations::collect(&globals.client()).await?;
        let mut problems = connections::check(&observations);
        problems.retain(|problem| {
            !problem.servers.iter().all(|server| unreachable_servers.contains(server))
        });
        // With fewer than three members, no voter can be spared anyway.
        let has_enough_voters =
            observations.status.voters_to_spare > 0 || observations.status.members < 3;
        // A daemon that has restarted for its new key is connected slightly before the leader has
        // its report.
        let all_reachable = observations
            .status
            .silent
            .iter()
            .flatten()
            .all(|server| unreachable_servers.contains(server));
        let is_complete = problems.is_empty() && has_enough_voters && all_reachable;
        Ok::<_, CommandError>((is_complete, problems, observations.status))
    };
    let (_, problems, status) =
        observe_until(CONVERGE_TIMEOUT, observe, |it| !matches!(it, Ok((false, ..)))).await?;
    if problems.is_empty() {
        return Ok(status);
    }
    let render = |problem| RenderedProblem::new(problem, baton_api::shell::context()).to_text();
    let problems = Vec::from_iter(problems.iter().map(render)).join("\n");
    Err(CommandError::error(format!("{problems}\nThen check again: {}", suggest(Fix::doctor()))))
}
