//! Mesh of a command that sets up or upgrades servers: it asks the daemon of its own machine, or from a laptop that of a server.

use std::sync::Arc;
use std::time::{Duration, Instant};

use baton_api::context::user_name;
use baton_api::document::DocumentRequest;
use baton_api::exit::{CommandError, Exit};
use baton_api::settings::SnippetsRequest;
use baton_api::view::{MeshStatus, NodeView};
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
use baton_rollout::cluster::settings::snippets::ConfigSnippets;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::task::block_in_place;

use super::{Input, SshSession};
use crate::laptop::relay;
use crate::options::global::GlobalOptions;
use crate::provision::replacement::{RoleAssignment, remove_dead_server};

/// Time limit for the new servers to connect to each other and to become voters.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(20);

/// Pause between two looks at the mesh.
pub const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Way to a daemon of the mesh. Cheap to clone.
#[derive(Clone)]
pub enum MeshHandle {
    Local(GlobalOptions),
    Ssh(Arc<SshSession>),
}

impl MeshHandle {
    /// Returns the mesh of this machine, or that of the laptop's project.
    pub fn connect(globals: &GlobalOptions) -> Result<Self, CommandError> {
        Ok(match &globals.laptop {
            Some(laptop) => Self::Ssh(Arc::new(laptop.connect()?)),
            None => Self::Local(globals.clone()),
        })
    }

    /// Returns the status. Every released baton answers this and [`Self::nodes`], so an upgrade needs nothing else.
    pub async fn status(&self) -> Result<MeshStatus, CommandError> {
        match self {
            Self::Local(globals) => globals.client().status().await,
            Self::Ssh(server) => server.run_json("status", Input::Empty),
        }
    }

    pub async fn nodes(&self) -> Result<Vec<NodeView>, CommandError> {
        match self {
            Self::Local(globals) => globals.client().nodes().await,
            Self::Ssh(server) => server.run_json("nodes", Input::Empty),
        }
    }

    /// Takes a step of the setup, and returns its result.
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
                super::progress::run_json(server, "setup-step", &json!(step).to_string())
            }
            // Its refusal is that of the mesh, whichever server is asked.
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

/// Step of a setup, which root takes on one server.
#[derive(Serialize, Deserialize)]
pub enum SetupStep {
    /// Says whether this server can let others in.
    CanAdmit,
    /// Gives the id of the mesh from which this one was imported, if any.
    Predecessor,
    /// Makes a token for one server.
    Token(MemberRole),
    /// Makes a signing key.
    Key(KeyName, Rights),
    /// Gives the id and the rights of this server's signing key, if it has one.
    OwnKey,
    /// Gives the servers that can deploy.
    Deployers,
    /// Lets a key deploy to a group. Says whether that is new.
    LetDeploy(KeyId, GroupName),
    /// Waits until all servers reach each other, and until enough of them vote. Gives the status.
    Complete,
    /// Like `Complete`, without these servers, which were silent before.
    CompleteWithout(Vec<String>),
    /// Gives what a group needs on this server.
    Describe(GroupName),
    /// Gives the certificate that a person has given to a group on this server, if any.
    Certificate(GroupName),
    /// Gives the roles of a dead or removed server.
    Roles(NodeName),
    /// Removes a dead server. Gives the permit that it still holds.
    MakeRoom(NodeName),
    /// Gives roles to the successor of a dead server. Gives the lines for a person.
    Succeed(RoleAssignment),
    /// Ends the build of an upload.
    CancelBuild(ChunkHash),
    /// Gives the changes that a request would make.
    Plan(Box<ProvisionRequest>),
    /// Makes those changes, if they still are the ones that were shown.
    Prepare { request: Box<ProvisionRequest>, shown: PlanSummary, reloads: bool },
    /// Undoes those for a removed group. Gives what stays.
    Undo(GroupName),
    /// Gives the own lines that the mesh has for a group, if this server can read them.
    StoredLines(GroupName),
    /// Gives those on this server's disk.
    LinesHere(GroupName),
    /// Replaces those of the mesh.
    StoreLines { group: GroupName, lines: ConfigSnippets, dry_run: bool },
    /// Gives the conversion of this server, in words.
    ProposeConversion(GroupName, ConversionTarget),
    /// Makes it, under a permit.
    Convert(GroupName, ConversionTarget, Box<ConversionProposal>),
    /// Gives the setup of each server that answers.
    LocalSetups,
    /// Gives the ports at which programs of this server listen.
    ListeningPorts,
    /// Gives the document of a group.
    Document(GroupName),
    /// Gives the effect of another one.
    Preview(Box<DocumentRequest>),
    /// Gives the effect of a group's settings on its servers.
    Effects(GroupName),
}

impl SetupStep {
    /// Takes the step on this server.
    pub async fn execute(self, globals: &GlobalOptions) -> Result<Value, CommandError> {
        let context = globals.client_context();
        Ok(match self {
            Self::CanAdmit => json!(token::can_issue(&context)),
            Self::Predecessor => {
                json!(import::predecessor(&globals.data_dir).map(|it| it.to_string()))
            }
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

/// Returns the lines that this server's daemon can read.
async fn stored_snippets(
    globals: &GlobalOptions,
    group: &GroupName,
) -> Result<Option<ConfigSnippets>, CommandError> {
    // The daemon would leave a file that this command can neither read nor delete.
    if !rustix::process::geteuid().is_root() {
        return Ok(None);
    }
    let Some(file) = globals.client().lines_file(group).await? else { return Ok(None) };
    let read = std::fs::read(&file).and_then(|bytes| std::fs::remove_file(&file).map(|()| bytes));
    read.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?))
        .map_err(|error| CommandError::error(format!("{}: {error}", file.display())))
}

async fn wait_until_converged(
    globals: &GlobalOptions,
    unreachable_servers: &[String],
) -> Result<MeshStatus, CommandError> {
    let deadline = Instant::now() + CONVERGE_TIMEOUT;
    loop {
        let observations = Observations::collect(&globals.client()).await?;
        let mut problems = connections::check(&observations);
        problems.retain(|problem| {
            !problem.servers.iter().all(|server| unreachable_servers.contains(server))
        });
        let has_enough_voters =
            observations.status.voters_to_spare > 0 || observations.status.members < 3;
        // A daemon that has restarted for its new key is connected a moment before the leader has its report.
        let all_reachable = observations
            .status
            .silent
            .iter()
            .flatten()
            .all(|server| unreachable_servers.contains(server));
        if problems.is_empty()
            && ((has_enough_voters && all_reachable) || Instant::now() >= deadline)
        {
            return Ok(observations.status);
        }
        if Instant::now() >= deadline {
            let problems: Vec<_> = problems
                .iter()
                .map(|problem| RenderedProblem::new(problem, relay::shell_context()).to_text())
                .collect();
            return Err(CommandError::error(format!(
                "{}\nThen check again: baton doctor",
                problems.join("\n")
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
